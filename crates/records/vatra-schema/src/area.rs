//! Geographic areas that an alert affects, in the notation of CAP 1.2 (section 3.2.4).
//!
//! Coordinates stay decimal text, so that all nodes derive identical views and an export repeats the source's digits.

mod countries;

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::FieldError;
use vatra_protocol::text::{excerpt, truncate};

pub use self::countries::countries_of;
use crate::ErrorCode;
use crate::alert_elements::{Element, Keyed};
use crate::check::{self, CheckResult};
use crate::fields::ELEMENTS_MAX;
use crate::string_schemas::{Circle, Line, Polygon};

/// Maximum size of one polygon or circle in bytes. A polygon of this size has about 3,000 points.
pub const SHAPE_BYTES_MAX: usize = 48 * 1024;
/// Maximum number of polygons of one area.
pub const POLYGONS_MAX: usize = 1000;
/// Maximum radius of a circle in kilometres: half the circumference of the Earth.
const RADIUS_KM_MAX: f64 = 20_040.0;
/// Separator of the names of an area that consists of several.
pub const NAME_SEPARATOR: &str = "; ";
/// Maximum length of the names in a [`summary`], in characters.
const SUMMARY_CHARS_MAX: usize = 150;
/// Start of the scheme in which Environment Canada gives the state of a threat area: `issued`, `continued` or `ended`.
const THREAT_STATE_SCHEME: &str = "layer:EC-MSC-SMC:DLC:";
/// End of the scheme of its forecast zones.
const ZONE_SCHEME: &str = ":CLC";

/// Affected area: the union of its subdivisions, polygons and circles. Coordinates are WGS 84 decimal degrees.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Area {
    /// Name of the area, unique within the alert.
    #[schemars(with = "Line")]
    pub description: String,
    /// ISO 3166-2 codes of country subdivisions, such as `UA-63`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = ELEMENTS_MAX), inner(regex(pattern = "^[A-Z]{2}-[A-Z0-9]{1,3}$")))]
    pub codes: Vec<String>,
    /// Codes in other schemes, by the name of the scheme, such as `{"EMMA_ID": ["PL803"]}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<Line, Vec<Line>>")]
    pub geocodes: BTreeMap<String, Vec<String>>,
    /// Polygons, each as four or more `latitude,longitude` points separated by spaces. The last point repeats the first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Polygon>", length(max = POLYGONS_MAX))]
    pub polygons: Vec<String>,
    /// Circles, each as `latitude,longitude radius`, with the radius in kilometres.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Circle>", length(max = ELEMENTS_MAX))]
    pub circles: Vec<String>,
}

impl Area {
    /// Returns the countries in which the area lies, or `None` if it can be anywhere. See [`countries_of`].
    #[must_use]
    pub fn countries(&self) -> Option<BTreeSet<&str>> {
        countries_of(&self.codes, &self.geocodes)
    }

    /// Removes the codes that show a country, so that the area can be anywhere.
    pub fn forget_countries(&mut self) {
        self.codes.clear();
        self.geocodes
            .retain(|scheme, _| !countries::shows_country(scheme));
    }

    /// Returns whether this is only the outline of a storm, which Environment Canada draws across the zones of a warning.
    #[must_use]
    pub fn is_threat_area(&self) -> bool {
        let schemes = || self.geocodes.keys();
        schemes().any(|it| it.starts_with(THREAT_STATE_SCHEME))
            && !schemes().any(|it| it.ends_with(ZONE_SCHEME))
    }
}

/// Returns the first names of `areas` in about 150 characters, as in `Delta; Upland and 3 more`, or `None` if there are none.
///
/// `translations` has other names by their original ones.
#[must_use]
pub fn summary(areas: &[Area], translations: Option<&BTreeMap<String, String>>) -> Option<String> {
    // The name of a threat area says nothing about its place.
    let has_zones = areas.iter().any(|area| !area.is_threat_area());

    let mut names = Vec::new();
    for area in areas.iter().filter(|it| !has_zones || !it.is_threat_area()) {
        let translated = translations.and_then(|it| it.get(&area.description));
        names.extend(
            translated
                .unwrap_or(&area.description)
                .split(NAME_SEPARATOR),
        );
    }

    // An import cuts a long list of names, so their number is not known.
    let is_cut = names.iter().any(|name| name.ends_with('…'));

    let (first, others) = names.split_first()?;
    let mut text = truncate(first, SUMMARY_CHARS_MAX);
    for (index, name) in others.iter().enumerate() {
        let longer = format!("{text}{NAME_SEPARATOR}{name}");
        if longer.chars().count() > SUMMARY_CHARS_MAX {
            let bound = if is_cut { "at least " } else { "" };
            return Some(format!("{text} and {bound}{} more", others.len() - index));
        }
        text = longer;
    }
    Some(text)
}

impl Element for Area {
    const FIELDS: &'static [&'static str] =
        &["description", "codes", "geocodes", "polygons", "circles"];
    const ESSENTIAL: &'static [&'static str] = &["description"];

    fn check(&self) -> CheckResult {
        check::line("description", &self.description)?;
        check::each("codes", &self.codes, |code| check_code(code))?;
        for (scheme, codes) in &self.geocodes {
            for text in codes.iter().chain([scheme]) {
                check::line("geocodes", text)?;
            }
        }

        check::each_up_to("polygons", &self.polygons, POLYGONS_MAX, |polygon| {
            check_polygon(polygon)
        })?;
        check::each("circles", &self.circles, |circle| check_circle(circle))
    }
}

impl Keyed for Area {
    fn key(&self) -> String {
        self.description.clone()
    }
}

/// Validates the syntax of an ISO 3166-2 code. The code is not looked up.
///
/// # Errors
/// Fails unless the code has two letters, a hyphen, and one to three letters or digits, in upper case.
pub fn check_code(text: &str) -> CheckResult {
    let is_valid = text.split_once('-').is_some_and(|(country, part)| {
        let is_plain = part
            .bytes()
            .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
        check::country("", country).is_ok() && (1..=3).contains(&part.len()) && is_plain
    });
    require(
        is_valid,
        text,
        "an ISO 3166-2 code",
        "use an upper-case code such as UA-63",
    )
    .map_err(|error| error.with_code(ErrorCode::NotSubdivision))
}

/// Validates a polygon.
///
/// # Errors
/// Fails if it exceeds [`SHAPE_BYTES_MAX`], has an invalid point or fewer than four, or is not closed.
pub fn check_polygon(text: &str) -> CheckResult {
    check::text("", text, SHAPE_BYTES_MAX)?;
    let points: Option<Vec<_>> = text.split(' ').map(point).collect();
    let is_valid =
        points.is_some_and(|points| points.len() >= 4 && points.first() == points.last());
    let remedy = "write four or more latitude,longitude points, separated by single spaces, and end with the first";
    require(is_valid, text, "a closed polygon", remedy)
}

/// Validates a circle.
///
/// # Errors
/// Fails if it exceeds [`SHAPE_BYTES_MAX`], or has an invalid centre or radius.
pub fn check_circle(text: &str) -> CheckResult {
    check::text("", text, SHAPE_BYTES_MAX)?;
    let is_valid = text.split_once(' ').is_some_and(|(centre, radius)| {
        point(centre).is_some()
            && decimal(radius).is_some_and(|km| (0.0..=RADIUS_KM_MAX).contains(&km))
    });
    require(
        is_valid,
        text,
        "a circle",
        "write latitude,longitude and the radius in kilometres, such as 50.0,36.2 15",
    )
}

fn require(is_valid: bool, text: &str, expected: &str, remedy: &str) -> CheckResult {
    if is_valid {
        return Ok(());
    }
    Err(FieldError::new(
        "",
        format!("is not {expected}: {:?}", excerpt(text)),
        remedy,
    ))
}

/// Parses `latitude,longitude`. Returns `None` if either is malformed or out of range.
#[must_use]
pub fn point(text: &str) -> Option<(f64, f64)> {
    let (latitude, longitude) = text.split_once(',')?;
    let latitude = decimal(latitude)?;
    let longitude = decimal(longitude)?;
    (latitude.abs() <= 90.0 && longitude.abs() <= 180.0).then_some((latitude, longitude))
}

/// Parses a number without an exponent. `f64` alone would also accept `NaN` and `inf`.
fn decimal(text: &str) -> Option<f64> {
    text.parse().ok().filter(|_| {
        text.bytes()
            .all(|byte| byte.is_ascii_digit() || b"+-.".contains(&byte))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::alert_elements::write_element;
    use crate::draft::AlertDraft;

    fn draft(areas: &Value) -> Result<AlertDraft, FieldError> {
        let draft = json!({
            "kind": "outage", "title": "t", "severity": "minor", "sectors": ["energy"], "tlp": "clear", "areas": areas,
        });
        AlertDraft::from_json(draft.to_string().as_bytes())
    }

    #[test]
    fn invalid_geometry_is_rejected_with_its_path() {
        let valid = json!({
            "description": "North", "codes": ["UA-63"], "polygons": ["50,36 50.2,36 50.2,-36.4 50.0,36.0"],
            "circles": ["-50,36 0.0"],
        });
        assert_eq!(
            draft(&json!([valid])).map(|draft| json!(draft.areas)),
            Ok(json!([valid]))
        );

        let long = format!("{}1,1", "1,1 ".repeat(SHAPE_BYTES_MAX / 4));
        for (field, value) in [
            ("codes", "UA"),
            ("codes", "ua-63"),
            ("polygons", "1,1 2,2 1,1"),
            ("polygons", "1,1 2,2 3,1 1,2"),
            ("polygons", "91,1 2,2 3,1 91,1"),
            ("polygons", long.as_str()),
            ("circles", "1,181 5"),
            ("circles", "1,1 -5"),
            ("circles", "1e1,1 5"),
            ("circles", "1,1"),
        ] {
            let error = draft(&json!([{"description": "North", field: [value]}])).unwrap_err();
            assert_eq!(error.field, format!("areas[0].{field}[0]"), "{value:.40}");
        }
    }

    #[test]
    fn draft_without_areas_does_not_hash_the_field() {
        let text = write_element(&draft(&json!([])).unwrap());
        assert!(
            !text.contains("areas") && !text.contains("source_status"),
            "{text}"
        );
    }

    #[test]
    fn summary_has_the_first_names_and_counts_the_others() {
        let named = |description: &str| Area {
            description: description.to_owned(),
            ..Area::default()
        };
        let threat = Area {
            geocodes: BTreeMap::from([(format!("{THREAT_STATE_SCHEME}1.1"), Vec::new())]),
            ..named("new active threat area")
        };
        let long = "x".repeat(140);

        let few = [named("Delta; Upland"), threat, named("Київ")];
        let english = BTreeMap::from([("Київ".to_owned(), "Kyiv".to_owned())]);
        assert_eq!(
            summary(&few, Some(&english)).unwrap(),
            "Delta; Upland; Kyiv"
        );

        let many = [named(&format!("{long}; Delta; Upland")), named("Coast")];
        assert_eq!(
            summary(&many, None).unwrap(),
            format!("{long}; Delta and 2 more")
        );
        assert_eq!(
            summary(&[named(&format!("{long}; Delta; Upl…"))], None).unwrap(),
            format!("{long}; Delta and at least 1 more")
        );
        assert_eq!(summary(&[], None), None);
    }
}
