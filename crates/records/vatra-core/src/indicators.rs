//! Three-way merge of indicators when a large alert is updated from its source. The indicators of the core section and
//! of all parts are treated as one list.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::Change;
use vatra_schema::alert_elements::{Indicator, read_element};
use vatra_schema::change::{Op, Value};
use vatra_schema::draft::{AlertPatch, SetPatch};
use vatra_schema::view::AlertView;
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::local::LocalError;

/// The set that holds the indicators of an alert or a part.
const INDICATORS: &str = "indicators";
/// The sets of an alert's core section that describe its indicators: the inline indicators, and references to the parts
/// that contain the rest.
pub(crate) const INDICATOR_SETS: [&str; 2] = [INDICATORS, "parts"];

/// The indicator changes that result from a new source state.
#[derive(Debug, Default)]
pub(crate) struct IndicatorChanges {
    /// Ops for the core section, one list per edit.
    pub(crate) core: Vec<Vec<Op>>,
    /// Creates and edits of parts.
    pub(crate) parts: Vec<Change>,
    /// The name of the indicators field, if the source and a user changed the same indicator differently. The user's
    /// version is kept.
    pub(crate) kept_field: Option<String>,
}

/// Returns whether an op on an alert's core section affects its indicators.
pub(crate) fn is_indicator_op(op: &Op) -> bool {
    matches!(op, Op::Add { set, .. } | Op::Remove { set, .. } if INDICATOR_SETS.contains(&set.as_str()))
}

impl NodeCore {
    /// Merges the source's new indicators with its previous ones and the alert's current ones.
    ///
    /// `new_ops` are the create ops of the new source state. If `is_partial` is set, indicators that they omit are not
    /// removed.
    pub(crate) fn merge_indicators<'a>(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        new_ops: impl IntoIterator<Item = &'a Op>,
        is_partial: bool,
    ) -> Result<IndicatorChanges, LocalError> {
        let views = &self.projector.views;
        let stored_parts = views.stored_parts(snapshot, alert)?;
        let records =
            std::iter::once(alert.id).chain(alert.all_parts().into_iter().map(|part| part.id));
        let before = replay_indicators(&views.source_ops(snapshot, records)?);
        let current = alert
            .indicators
            .iter()
            .chain(stored_parts.iter().flat_map(|part| &part.view.indicators));

        // Of two copies of an indicator, the first is shown.
        let current: BTreeMap<&str, &Indicator> = current
            .rev()
            .map(|indicator| (indicator.iid.as_str(), indicator))
            .collect();
        let new_ops = replay_indicators(new_ops);
        let mut add = Vec::new();
        let mut remove = Vec::new();
        let mut kept = None;
        for iid in before.keys().chain(new_ops.keys()).collect::<BTreeSet<_>>() {
            let old = before.get(iid);
            let new = new_ops.get(iid);
            let present = current.get(iid.as_str()).copied();
            let is_omitted = is_partial && new.is_none();
            if old == new || present == new || is_omitted {
                continue;
            }

            let is_edited_by_user = present != old;
            if is_edited_by_user {
                kept = Some(INDICATORS.to_owned());
            } else if let Some(new) = new {
                add.push(new.clone());
            } else {
                remove.push(iid.clone());
            }
        }

        if add.is_empty() && remove.is_empty() {
            return Ok(IndicatorChanges {
                kept_field: kept,
                ..IndicatorChanges::default()
            });
        }

        let patch = AlertPatch {
            indicators: SetPatch::Change { add, remove },
            ..AlertPatch::default()
        };
        let changes = patch
            .into_changes(self.me.member, alert, &stored_parts)
            .map_err(LocalError::Invalid)?;
        Ok(IndicatorChanges {
            core: changes.core,
            parts: changes.parts,
            kept_field: kept,
        })
    }
}

/// Replays `ops` and returns the resulting indicators by ID.
fn replay_indicators<'a>(ops: impl IntoIterator<Item = &'a Op>) -> BTreeMap<String, Indicator> {
    let mut listed = BTreeMap::new();
    for op in ops {
        match op {
            Op::Add {
                set,
                key,
                value: Value::Text(json),
            } if set == INDICATORS => {
                if let Some((indicator, _)) = read_element::<Indicator>(json) {
                    listed.insert(key.clone(), indicator);
                }
            }
            Op::Remove { set, key } if set == INDICATORS => {
                listed.remove(key);
            }
            _ => {}
        }
    }

    listed
}
