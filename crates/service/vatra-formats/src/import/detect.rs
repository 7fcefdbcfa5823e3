//! Format detection from the first bytes and the name of a file.

use std::borrow::Cow;

use crate::encoding::{self, Encoding};
use crate::import::file::{self, FileOptions};
use crate::import::{Format, ImportProblem, cap, list};

/// Number of leading bytes that [`detect`] inspects.
pub const DETECT_HEAD_BYTES: usize = 64 * 1024;

/// Maximum number of nested strings that are collected.
const NESTED_STRINGS_MAX: usize = 64;

/// Detects the format of a file from its first bytes (`head`) and its `name`. Returns `None` if no supported format
/// matches.
///
/// The extensions `.ndjson`, `.jsonl`, `.csv`, `.tsv` and `.xlsx` are decisive. Otherwise detection uses the keys of the
/// top-level object, or of the first element if the file is an array, or the first lines if it is not JSON.
#[must_use]
pub fn detect(head: &[u8], name: &str) -> Option<Format> {
    detect_text(&decode_head(head, None), name)
}

fn decode_head<'a>(bytes: &'a [u8], encoding: Option<&'static Encoding>) -> Cow<'a, str> {
    encoding::decode_lossy(&bytes[..bytes.len().min(DETECT_HEAD_BYTES)], encoding)
}

fn detect_text(head: &str, name: &str) -> Option<Format> {
    let head = head.trim_ascii_start();
    let lower = name.to_ascii_lowercase();
    match lower.rsplit_once('.') {
        Some((_, "ndjson" | "jsonl")) => return Some(Format::Ndjson),
        Some((_, "csv" | "tsv" | "xlsx")) => return Some(Format::Csv),
        _ if cap::is_cap(head) => return Some(Format::Cap),
        _ => {}
    }

    match Outline::scan(head.as_bytes()) {
        Some(outline) => detect_json(&outline),
        None => list::detect(head),
    }
}

/// Like [`detect`], for a file that is imported in the detected format without anyone confirming it.
///
/// # Errors
/// Fails for a file that may have values that must not be blocked: a document, a response policy zone, or a table without
/// a known heading.
pub fn detect_for_import(
    bytes: &[u8],
    name: &str,
    options: &FileOptions,
) -> Result<Option<Format>, ImportProblem> {
    // The start of a download does not show that an archive is a workbook.
    if file::is_workbook(bytes) || name.to_ascii_lowercase().ends_with(".xlsx") {
        return Ok(Some(Format::Csv));
    }
    file::refuse_binary(bytes, options.encoding)?;

    let head = decode_head(bytes, options.encoding);
    let format = detect_text(&head, name);
    if !matches!(format, None | Some(Format::List | Format::Csv)) {
        return Ok(format);
    }

    file::refuse_document(bytes, options.encoding)?;
    if format.is_none() && Outline::scan(head.trim_ascii_start().as_bytes()).is_some() {
        return Ok(None);
    }
    list::confirm(&head, format, options)
}

/// Fails if `text`, which is to be read as a list or a table, is a document in a JSON format.
pub(super) fn refuse_json(text: &str) -> Result<(), ImportProblem> {
    let head = &text[..text.floor_char_boundary(DETECT_HEAD_BYTES)];
    let outline = Outline::scan(head.trim_ascii_start().as_bytes());
    let Some(format) = outline.as_ref().and_then(detect_json) else {
        return Ok(());
    };

    let detail = format!("the file is in the format {format}, whose labels a list would lose");
    Err(ImportProblem::new("", detail).with_remedy(format!("import it with --format {format}")))
}

/// Detects a JSON format from the keys that are characteristic of it.
fn detect_json(outline: &Outline) -> Option<Format> {
    let has = |key: &str| outline.keys.iter().any(|(candidate, _)| candidate == key);
    let value = |key: &str| {
        outline
            .keys
            .iter()
            .find(|(candidate, _)| candidate == key)
            .and_then(|(_, value)| value.as_deref())
    };

    let has_misp_key = [
        "Event",
        "Attribute",
        "Object",
        "Orgc",
        "threat_level_id",
        "event_id",
        "to_ids",
        "response",
    ]
    .iter()
    .any(|key| has(key));

    let is_stix_id = value("id").is_some_and(|id| id.contains("--"));
    if has("objects") || value("type") == Some("bundle") || (is_stix_id && has("type")) {
        Some(Format::Stix)
    } else if has("document") || has("product_tree") {
        Some(Format::Csaf)
    } else if has("catalogVersion") || has("cveID") || (has("dateReleased") && has("count")) {
        Some(Format::Kev)
    } else if has_misp_key {
        Some(Format::Misp)
    } else if has("vulnerabilities") && outline.nested_strings.iter().any(|key| key == "cveID") {
        // The `vulnerabilities` array precedes the catalogue's metadata and extends beyond `head`.
        Some(Format::Kev)
    } else if (has("kind") && has("title"))
        || (!outline.is_list && (has("severity") || has("tlp") || has("sectors")))
    {
        Some(Format::Ndjson)
    } else if has("vulnerabilities") && !outline.nested_strings.is_empty() {
        Some(Format::Csaf)
    } else {
        None
    }
}

/// The keys of the top-level object, with their values where those are strings.
struct Outline {
    is_list: bool,
    keys: Vec<(String, Option<String>)>,
    /// The first strings found at deeper levels.
    nested_strings: Vec<String>,
}

impl Outline {
    /// Scans `head`, which may be truncated at any byte. Returns `None` unless it starts with an object or array.
    fn scan(head: &[u8]) -> Option<Outline> {
        let is_list = match head.first()? {
            b'{' => false,
            b'[' => true,
            _ => return None,
        };
        let wanted_depth = 1 + usize::from(is_list);
        let mut outline = Outline {
            is_list,
            keys: Vec::new(),
            nested_strings: Vec::new(),
        };

        let mut depth = 0_usize;
        let mut at = 0;
        while let Some(&byte) = head.get(at) {
            match byte {
                b'{' | b'[' => depth += 1,
                b'}' | b']' => {
                    depth = depth.saturating_sub(1);
                    if depth < wanted_depth && !outline.keys.is_empty() {
                        break;
                    }
                }
                b'"' => {
                    let end = string_end(head, at + 1);
                    let string = &head[at + 1..end.min(head.len())];
                    if depth == wanted_depth {
                        let rest = head.get(end + 1..).unwrap_or_default();
                        outline.record_string(string, rest);
                    } else if depth > wanted_depth
                        && outline.nested_strings.len() < NESTED_STRINGS_MAX
                    {
                        outline
                            .nested_strings
                            .push(String::from_utf8_lossy(string).into_owned());
                    }

                    at = end;
                }
                _ => {}
            }

            at += 1;
        }

        Some(outline)
    }

    /// Records a top-level string: as a key if a colon follows it, otherwise as the value of the preceding key.
    fn record_string(&mut self, string: &[u8], rest: &[u8]) {
        let text = String::from_utf8_lossy(string).into_owned();
        if rest.trim_ascii_start().first() == Some(&b':') {
            self.keys.push((text, None));
        } else if let Some((_, value)) = self.keys.last_mut() {
            value.get_or_insert(text);
        }
    }
}

/// Returns the offset of the closing quote of the string that starts at `at`, or `head.len()` if the string is
/// unterminated.
fn string_end(head: &[u8], mut at: usize) -> usize {
    while let Some(&byte) = head.get(at) {
        match byte {
            b'"' => return at,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    head.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_detected_from_top_level_keys() {
        let cases: [(&str, &str, Option<Format>); 19] = [
            (
                r#"{"kind":"threat","title":"x","sev"#,
                "a.json",
                Some(Format::Ndjson),
            ),
            ("whatever", "alerts.NDJSON", Some(Format::Ndjson)),
            (
                r#"{ "title": "t", "catalogVersion": "1", "vulner"#,
                "",
                Some(Format::Kev),
            ),
            (r#"{"Event": {"id": 1}}"#, "", Some(Format::Misp)),
            (r#"[ {"Event": {"id": 1}}, "#, "", Some(Format::Misp)),
            (r#"{"response": ["#, "", Some(Format::Misp)),
            (r#"{"Attribute": [{"severity": "#, "", Some(Format::Misp)),
            (
                r#"{"id": "bundle--1", "type" : "bundle", "#,
                "",
                Some(Format::Stix),
            ),
            (
                r#"{"objects": [{"type": "indicator", "severity": "#,
                "",
                Some(Format::Stix),
            ),
            (r#"{"more": false, "objects": []}"#, "", Some(Format::Stix)),
            (
                r#"[{"type": "bundle", "id": "bundle--1"}]"#,
                "",
                Some(Format::Stix),
            ),
            (
                r#"{"type": "indicator", "id": "indicator--1", "#,
                "",
                Some(Format::Stix),
            ),
            (
                r#"{"document":{"tlp":1},"vulnerabilities":[]}"#,
                "csaf.json",
                Some(Format::Csaf),
            ),
            (
                r#"{"vulnerabilities":[{"notes": [{"text": "#,
                "",
                Some(Format::Csaf),
            ),
            (
                r#"{"vulnerabilities":[{"vendorProject": "x", "cveID": "#,
                "",
                Some(Format::Kev),
            ),
            (r#"{"a\"kind":"title","b":["kind","severity"]}"#, "", None),
            ("[1,2]", "", None),
            ("<alert/>", "", None),
            ("", "", None),
        ];
        for (head, name, format) in cases {
            assert_eq!(detect(head.as_bytes(), name), format, "{head} {name}");
        }
        assert_eq!(detect(b"\xef\xbb\xbf{\"Event\":", ""), Some(Format::Misp));
        assert_eq!(detect(b"{\"\\", ""), None);
    }
}
