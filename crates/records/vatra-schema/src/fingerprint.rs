//! The fingerprint of everything that determines which records a node derives from its entries.

use std::sync::{LazyLock, OnceLock};

use vatra_protocol::Sha256;

use crate::enums;
use crate::fields::{Rules, SectionSchema};

/// Version of the projection. Increase it with every change to views or derived rows, other than to the tables of
/// fields and to the vocabularies. That includes the order of JSON fields, the paging policy and the text merge, and
/// any new type of statement or form of sealing: only the rebuild evaluates those that are already stored.
const PROJECTION_VERSION: u32 = 8;

static OMITTED: OnceLock<Vec<String>> = OnceLock::new();

/// Returns a hash of the fields, merge rules and vocabularies of this version.
///
/// A store that was derived under another fingerprint must be rebuilt, and its digest is not comparable.
pub fn fingerprint() -> [u8; 32] {
    static FINGERPRINT: LazyLock<[u8; 32]> =
        LazyLock::new(|| fingerprint_of(SectionSchema::ALL.map(SectionSchema::rules)));

    *FINGERPRINT
}

/// Returns the fingerprint that this version would have with these tables, in the order of [`SectionSchema::ALL`].
pub fn fingerprint_of(tables: [&Rules; 4]) -> [u8; 32] {
    let mut hash = Sha256::new().chain_update(PROJECTION_VERSION.to_be_bytes());
    for (section, rules) in tables.iter().enumerate() {
        for (field, rule) in rules.iter().filter(|(field, _)| !is_omitted(field)) {
            hash.update(format!("{section} {field} {}\n", rule.as_str()));
        }
    }

    for (vocabulary, values) in enums::VOCABULARIES.iter().enumerate() {
        for value in values.iter().filter(|value| !is_omitted(value)) {
            hash.update(format!("{vocabulary} {value}\n"));
        }
    }

    hash.finalize()
}

/// Makes this process behave like an earlier version that lacks the fields and values in the comma-separated `names`.
///
/// Call this once, at startup. It exists only in builds with debug assertions, for tests of upgrades.
#[cfg(debug_assertions)]
pub fn omit_for_test(names: &str) {
    OMITTED.get_or_init(|| names.split(',').map(str::to_owned).collect());
}

pub(crate) fn is_omitted(name: &str) -> bool {
    cfg!(debug_assertions)
        && OMITTED
            .get()
            .is_some_and(|names| names.iter().any(|omitted| omitted == name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::alert_elements::write_element;
    use crate::brief::tests::alert;
    use crate::enums::{AlertKind, Severity, Urgency};

    /// `outdated` is part of a view, and so of the digest, but the fingerprint cannot see the code that computes it.
    #[test]
    fn what_outdates_an_acknowledgement_changes_only_with_the_projection_version() {
        let original = alert(&json!({"external_id": "cap:1"}));
        let answered = original.coverage();
        let correction = original.correction_to("Wipers", original.body.as_deref());

        let mut edits = vec![
            json!({"title": "Wipers", "correction": correction}),
            json!({"body": "In two grids.\n\nImport notes:\nAn area was left out."}),
            json!({"title": "Worm", "body": null, "instruction": "Wait.", "revision": 2}),
            json!({"areas": [{"description": "Rivne", "codes": ["UA-56"]}], "countries": ["UA"]}),
            json!({"handling": ["pap:red"], "tlp": "red", "onset": null, "expires": "2027-01-05T00:00:00Z"}),
            json!({"cancel_disputed": true, "conflicts": {"instruction": ["Disconnect.", "Wait."]}}),
            json!({"status": "cancelled", "event": "Storm", "sectors": ["water"]}),
        ];
        for kind in AlertKind::ALL {
            for severity in Severity::ALL {
                for urgency in Urgency::ALL.iter().map(Some).chain([None]) {
                    for class in ["flash", "bulk"] {
                        edits.push(json!({"kind": kind, "severity": severity, "urgency": urgency, "class": class}));
                    }
                }
            }
        }

        let mut hash = Sha256::new();
        for mut edit in edits {
            edit["external_id"] = "cap:1".into();
            let view = alert(&edit);
            hash.update(write_element(&view.coverage()));
            hash.update([
                view.attention_level() as u8,
                view.has_changed_since(&answered).into(),
            ]);
        }

        assert_eq!(
            (
                PROJECTION_VERSION,
                hex::encode(&hash.finalize()[..8]).as_str()
            ),
            (8, "9dbe22452ffd3f08"),
            "a change of `content_tag`, `attention_level` or `Answered` needs a new version, and a rebuild of every store"
        );
    }
}
