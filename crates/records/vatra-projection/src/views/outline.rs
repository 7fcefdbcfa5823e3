//! Views for readers that need no indicators, except to learn when a validity period begins or ends.
//!
//! Parsing and checking its indicators is most of the cost of an alert's view.

use vatra_protocol::RecordId;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::change::{Op, Value};
use vatra_schema::view::View;
use vatra_store::Snapshot;

use super::Views;
use crate::Result;

/// How much of an alert a reader needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Everything.
    Whole,
    /// Indicators without a validity period may be missing, and the number of indicators may be too low.
    Outline,
}

impl Views {
    /// Like [`Views::whole_view`], but reads only what `detail` requires.
    pub fn detailed_view(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        detail: Detail,
    ) -> Result<Option<View>> {
        if detail == Detail::Whole {
            return self.whole_view(snapshot, record);
        }

        let view = self.shown_view_in(snapshot, record, detail)?;
        let Some(View::Alert(alert)) = &view else {
            return Ok(view);
        };

        // An indicator that was omitted may hide one with the same ID in a later part.
        for part in alert.active_parts() {
            if let Some(View::Part(part)) = self.view_in(snapshot, part.id, detail)?
                && part.indicators.iter().any(has_validity_period)
            {
                return self.whole_view(snapshot, record);
            }
        }

        Ok(view)
    }
}

fn has_validity_period(indicator: &Indicator) -> bool {
    indicator.valid_from.is_some() || indicator.valid_until.is_some()
}

/// Removes the indicators from the operations of a create, unless one of them may have a validity period.
///
/// All or none are removed, because a later operation can replace the indicator of an earlier one.
pub(super) fn omit_timeless_indicators(ops: &mut Vec<Op>) {
    let mut indicators = ops.iter().filter_map(indicator_json);
    if !indicators.any(may_have_validity_period) {
        ops.retain(|op| indicator_json(op).is_none());
    }
}

fn indicator_json(op: &Op) -> Option<&str> {
    match op {
        Op::Add {
            set,
            value: Value::Text(json),
            ..
        } if set == "indicators" => Some(json),
        _ => None,
    }
}

/// Judges an indicator without parsing it. Another writer may escape the names of its fields, or list them in an array.
fn may_have_validity_period(json: &str) -> bool {
    json.contains("\"valid_") || json.contains("\\u") || !json.starts_with('{')
}

#[cfg(test)]
mod tests {
    use vatra_schema::alert_elements::read_element;

    use super::*;

    fn add(set: &str, json: &str) -> Op {
        Op::Add {
            set: set.to_owned(),
            key: "a".to_owned(),
            value: Value::Text(json.to_owned()),
        }
    }

    #[test]
    fn indicators_are_omitted_only_if_none_has_a_validity_period() {
        let timeless = r#"{"iid":"a","type":"domain","value":"a.example"}"#;
        let reference = add("references", r#"{"url":"https://a.example/"}"#);
        let mut ops = vec![add("indicators", timeless), reference.clone()];
        omit_timeless_indicators(&mut ops);
        assert_eq!(ops, [reference]);

        for json in [
            r#"{"iid":"a","type":"domain","value":"a.example","valid_from":"2026-01-01T00:00:00.000Z"}"#,
            r#"{"iid":"a","type":"domain","value":"a.example","valid_until":"2026-01-01T00:00:00.000Z"}"#,
            r#"{"iid":"a","type":"domain","value":"a.example","\u0076alid_until":"2026-01-01T00:00:00.000Z"}"#,
            r#"["a","domain","a.example",null,"2026-01-01T00:00:00.000Z"]"#,
        ] {
            let (indicator, _) = read_element::<Indicator>(json).unwrap();
            assert!(has_validity_period(&indicator), "{json}");

            let mut ops = vec![add("indicators", json), add("indicators", timeless)];
            omit_timeless_indicators(&mut ops);
            assert_eq!(ops.len(), 2, "{json}");
        }
    }
}
