//! Typed values in indicators and in free text.

mod extraction;
pub(crate) mod hazards;
pub(crate) mod pattern;

use vatra_schema::alert_elements::Indicator;
use vatra_schema::observable::{Observable, ValueType};

pub use extraction::{Extraction, Found, Rejected, extract};

/// Returns every valid typed value that an indicator mentions, sorted and distinct.
///
/// These are its value, both halves of a composite value, and the equality comparisons in its STIX pattern. Use them
/// for searching, not for blocking: the indicator may apply only to their combination.
#[must_use]
pub fn observables(indicator: &Indicator) -> Vec<Observable> {
    let mut all = Vec::from_iter(indicator.typed_values());
    if !indicator.has_known_type() {
        // Types such as `imphash` have searchable values too. Any dotted word would pass for a domain name.
        let value = indicator.value.as_deref().and_then(Observable::detect);
        all.extend(value.filter(|value| value.value_type() != ValueType::Domain));
    }

    if let Some(text) = &indicator.pattern {
        all.extend(
            pattern::parse(text)
                .equalities
                .iter()
                .filter_map(pattern::Equality::observable),
        );
    }

    all.sort_unstable();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_are_read_from_composites_and_patterns() {
        let pattern = "[domain-name:value='A.example' AND domain-name:resolves_to_refs[*].value IN ('192.0.2.1', 'x')] \
                       OR [url:value != 'http://b.example/' OR domain-name:value NOT IN ('c.example')]";
        for (indicator, expected) in [
            (
                json!({"type": "domain|ip", "value": "A[.]example|192.0.2.1"}),
                "192.0.2.1 a.example",
            ),
            (
                json!({"type": "ip-dst|port", "value": "192.0.2.1|443"}),
                "192.0.2.1",
            ),
            (
                json!({"type": "stix", "pattern": pattern}),
                "192.0.2.1 a.example",
            ),
            (
                json!({"type": "stix", "pattern": r"[file:name = 'it\'s = \'a\'']"}),
                "it's = 'a'",
            ),
            (
                json!({"type": "imphash", "value": "AB".repeat(16)}),
                &"ab".repeat(16),
            ),
            (json!({"type": "ipv4-addr", "value": "203.0.113.999"}), ""),
            (json!({"type": "mutex", "value": "global.lock"}), ""),
        ] {
            let found = observables(&serde_json::from_value(indicator).unwrap());
            assert_eq!(
                Vec::from_iter(found.iter().map(Observable::to_string)).join(" "),
                expected
            );
        }
    }
}
