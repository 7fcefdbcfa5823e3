//! Geographic areas that an alert affects, in the notation of CAP 1.2 (section 3.2.4).
//!
//! Coordinates stay decimal text, so that all nodes derive identical views and an export repeats the source's digits.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::FieldError;
use vatra_protocol::text::excerpt;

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
}
