//! TLP labels on terminal output and on the files that commands write.
//!
//! A document starts with the strictest label of its content. In a list, each restricted row has its own label.

use serde_json::Value;
use vatra_formats::export::tlp_label;
use vatra_model::schema::enums::Tlp;

use super::print;

/// Returns the `tlp` field of an API resource. A missing or unknown label counts as TLP:RED.
pub(super) fn of(resource: &Value) -> Tlp {
    resource["tlp"].as_str().and_then(Tlp::find).unwrap_or(Tlp::Red)
}

/// Formats the line that labels a whole document, such as `TLP:AMBER`.
pub(super) fn heading(tlp: Tlp) -> String {
    print::bold(&tlp_label(tlp))
}

/// Returns `text`, prefixed with the record's label if the record is sealed or stricter than TLP:GREEN.
pub(super) fn labelled(record: &Value, text: &str) -> String {
    match record["tlp"].as_str().and_then(Tlp::find) {
        Some(tlp) if record.get("audience").is_some() => prefixed(tlp, text),
        Some(tlp) => labelled_as(tlp, text),
        None => text.to_owned(),
    }
}

/// Returns `text`, prefixed with `tlp` if that is stricter than TLP:GREEN.
pub(super) fn labelled_as(tlp: Tlp, text: &str) -> String {
    if tlp > Tlp::Green { prefixed(tlp, text) } else { text.to_owned() }
}

fn prefixed(tlp: Tlp, text: &str) -> String {
    format!("[{}] {text}", tlp.as_str().to_uppercase())
}
