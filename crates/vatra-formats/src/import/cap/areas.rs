//! Mapping of the `area` blocks of a CAP message to affected areas and countries.

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::Node;
use vatra_model::schema::area::{Area, check_circle, check_code, check_polygon};
use vatra_model::schema::{ELEMENTS_MAX, LINE_CHARS_MAX, check};

use super::xml::{content, text};
use crate::import::builder::DraftBuilder;
use crate::import::count;
use crate::import::text::single_line;

/// Maximum number of areas. They share the 256 values of a change with all other fields.
const AREAS_MAX: usize = 150;
/// Maximum total size of the polygons and circles, in bytes.
const SHAPES_BYTES_MAX: usize = 28 * 1024;

/// Adds the areas of `infos` to the draft. Blocks with the same description become one area.
pub(super) fn read(
    builder: &mut DraftBuilder,
    infos: &[Node<'_, '_>],
    skipped: &mut BTreeMap<String, usize>,
) {
    let mut collector = Collector::default();
    for info in infos {
        let mut current = None;
        for child in info.children() {
            let is_area = child.tag_name().name() == "area";
            if is_area {
                current = Some(description(child));
            }

            // Some libraries write the geometry after the end of its `area`.
            let Some(description) = &current else {
                continue;
            };
            if is_area {
                for part in child.children() {
                    collector.add(description, part, skipped);
                }
            }
            collector.add(description, child, skipped);
        }
    }

    // Vatra exports the affected countries as an area of this name.
    let countries = Vec::from_iter(collector.countries);
    let listed = Area {
        description: countries.join(", "),
        ..Area::default()
    };
    collector.areas.retain(|_, area| *area != listed);
    for country in &countries {
        builder.add_country(country);
    }

    builder.add_count_note(
        collector.dropped,
        "polygons, circles or codes were invalid or too large; see the source.",
    );
    builder.add_count_note(
        collector.areas.len().saturating_sub(AREAS_MAX),
        "more areas are affected; see the source.",
    );
    builder.areas = collector.areas.into_values().take(AREAS_MAX).collect();
}

fn description(area: Node<'_, '_>) -> String {
    let written = text(area, "areaDesc").unwrap_or_default();
    let line = single_line(&written, LINE_CHARS_MAX).text;
    if line.is_empty() {
        "Unnamed area".to_owned()
    } else {
        line
    }
}

#[derive(Default)]
struct Collector {
    areas: BTreeMap<String, Area>,
    countries: BTreeSet<String>,
    shape_bytes: usize,
    dropped: usize,
}

impl Collector {
    /// Adds an element of an `area` block to the area with this description.
    fn add(
        &mut self,
        description: &str,
        part: Node<'_, '_>,
        skipped: &mut BTreeMap<String, usize>,
    ) {
        let name = part.tag_name().name();
        if !matches!(name, "area" | "polygon" | "circle" | "geocode") {
            if matches!(name, "altitude" | "ceiling") {
                count(skipped, name, 1);
            }
            return;
        }

        let new = || Area {
            description: description.to_owned(),
            ..Area::default()
        };
        let area = self.areas.entry(description.to_owned()).or_insert_with(new);
        let (list, value, is_valid) = match (name, content(part)) {
            ("polygon", Some(points)) => {
                let polygon = closed_polygon(&points);
                let is_valid = check_polygon(&polygon).is_ok();
                (&mut area.polygons, polygon, is_valid)
            }
            ("circle", Some(circle)) => {
                let circle = Vec::from_iter(circle.split_whitespace()).join(" ");
                let is_valid = check_circle(&circle).is_ok();
                (&mut area.circles, circle, is_valid)
            }
            ("geocode", _) => {
                let Some(code) = iso_code(part) else {
                    return count(skipped, "geocode", 1);
                };
                self.countries.insert(code[..2].to_owned());
                if is_country(&code) {
                    return;
                }
                (&mut area.codes, code, true)
            }
            _ => return,
        };

        if list.contains(&value) {
            return;
        }

        let bytes = if name == "geocode" { 0 } else { value.len() };
        if is_valid && list.len() < ELEMENTS_MAX && self.shape_bytes + bytes <= SHAPES_BYTES_MAX {
            self.shape_bytes += bytes;
            list.push(value);
        } else {
            self.dropped += 1;
        }
    }
}

/// Returns the value of a `geocode` element if it is the ISO 3166 code of a country or of a subdivision.
fn iso_code(geocode: Node<'_, '_>) -> Option<String> {
    let scheme = text(geocode, "valueName")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let code = text(geocode, "value")
        .unwrap_or_default()
        .to_ascii_uppercase();

    let is_iso = scheme.contains("3166") || scheme.contains("iso.org");
    let is_valid = is_country(&code) || check_code(&code).is_ok();
    if is_iso && is_valid { Some(code) } else { None }
}

fn is_country(code: &str) -> bool {
    check::country("", code).is_ok()
}

/// Separates the points of a polygon by single spaces, and repeats the first point at the end if the source does not.
fn closed_polygon(text: &str) -> String {
    let mut points = Vec::from_iter(text.split_whitespace());
    if points.first() != points.last() {
        points.push(points[0]);
    }
    points.join(" ")
}
