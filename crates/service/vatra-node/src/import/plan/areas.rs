//! Comparison of the areas of two CAP messages, by geocode, name or identical shape.
//!
//! Shapes are not intersected. In doubt, an area stays under its warning.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::area::Area;

/// Separator of the names of an area that consists of several.
const SEPARATOR: &str = "; ";
/// The key of [`Area::codes`] among the schemes of geocodes.
const SUBDIVISIONS: &str = "ISO 3166-2";

/// Returns whether two messages have a place in common. One without areas applies everywhere.
pub(super) fn overlap(one: &[Area], other: &[Area]) -> bool {
    one.is_empty() || subtract(one, other) != one
}

/// Returns whether two messages name the same places, in any order.
pub(super) fn are_equal(one: &[Area], other: &[Area]) -> bool {
    one.len() == other.len() && one.iter().all(|area| other.contains(area))
}

/// Returns what remains of `areas` after an all-clear for `cleared`. An all-clear without areas leaves nothing.
pub(super) fn subtract(areas: &[Area], cleared: &[Area]) -> Vec<Area> {
    if cleared.is_empty() {
        return Vec::new();
    }

    let mut places = Places::default();
    for area in cleared {
        places.names.extend(area.description.split(SEPARATOR));
        places
            .shapes
            .extend(area.polygons.iter().chain(&area.circles));
        for (scheme, codes) in codes_of(area) {
            places.codes.entry(scheme).or_default().extend(codes);
        }
    }

    areas
        .iter()
        .filter_map(|area| places.remainder_of(area))
        .collect()
}

#[derive(Default)]
struct Places<'a> {
    codes: BTreeMap<&'a str, BTreeSet<&'a String>>,
    names: BTreeSet<&'a str>,
    shapes: BTreeSet<&'a String>,
}

impl Places<'_> {
    fn remainder_of(&self, area: &Area) -> Option<Area> {
        let names = Vec::from_iter(
            area.description
                .split(SEPARATOR)
                .filter(|name| !self.names.contains(name)),
        );
        let mut rest = area.clone();
        rest.polygons.retain(|shape| !self.shapes.contains(shape));
        rest.circles.retain(|shape| !self.shapes.contains(shape));
        let are_shapes_cleared =
            rest != *area && rest.polygons.is_empty() && rest.circles.is_empty();

        let has_other_shapes = rest != *area && !are_shapes_cleared;

        // A scheme can be coarser than the area, so all schemes that both messages use must agree.
        let mut is_cleared_by_codes = None;
        for (scheme, codes) in codes_of(area) {
            let Some(cleared) = self.codes.get(scheme) else {
                continue;
            };
            let left = Vec::from_iter(codes.iter().filter(|code| !cleared.contains(code)).cloned());
            if left == *codes {
                return Some(area.clone());
            }

            *is_cleared_by_codes.get_or_insert(true) &= left.is_empty();
            match rest.geocodes.get_mut(scheme) {
                _ if left.is_empty() => {}
                Some(codes) => *codes = left,
                None => rest.codes = left,
            }
        }

        // A subdivision is often only the state in which a named place lies.
        let has_own_codes = area
            .geocodes
            .keys()
            .any(|scheme| self.codes.contains_key(scheme.as_str()));
        let is_cleared = match is_cleared_by_codes {
            _ if has_other_shapes => false,
            Some(true) if has_own_codes => true,
            Some(false) => false,
            _ => names.is_empty() || are_shapes_cleared,
        };
        if is_cleared {
            return None;
        }

        if are_shapes_cleared {
            rest.polygons.clone_from(&area.polygons);
            rest.circles.clone_from(&area.circles);
        }
        if !names.is_empty() {
            rest.description = names.join(SEPARATOR);
        }
        Some(rest)
    }
}

fn codes_of(area: &Area) -> impl Iterator<Item = (&str, &Vec<String>)> {
    let geocodes = area
        .geocodes
        .iter()
        .map(|(scheme, codes)| (scheme.as_str(), codes));
    geocodes
        .chain([(SUBDIVISIONS, &area.codes)])
        .filter(|(_, codes)| !codes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn area(name: &str, zones: &[&str]) -> Area {
        let zones = Vec::from_iter(zones.iter().map(|zone| (*zone).to_owned()));
        let geocodes = (!zones.is_empty()).then(|| ("UGC".to_owned(), zones));
        Area {
            description: name.to_owned(),
            codes: vec!["US-TX".to_owned()],
            geocodes: geocodes.into_iter().collect(),
            ..Area::default()
        }
    }

    #[test]
    fn all_clear_removes_only_its_own_zones() {
        let warned = [area("Delta; Upland", &["Z1", "Z2"])];
        assert_eq!(
            subtract(&warned, &[area("Delta", &["Z1"])]),
            [area("Upland", &["Z2"])]
        );
        assert_eq!(subtract(&warned, &[area("Both", &["Z1", "Z2"])]), []);
        assert_eq!(subtract(&warned, &[]), []);
        assert!(!overlap(&warned, &[area("Delta", &["Z9"])]));
    }

    #[test]
    fn common_subdivision_does_not_clear_another_place() {
        let warned = [area("Delta", &[]), area("Upland", &[])];
        assert_eq!(subtract(&warned, &warned[..1]), warned[1..]);
    }
}
