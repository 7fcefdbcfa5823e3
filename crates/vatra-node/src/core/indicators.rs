//! Indicators of large alerts that follow their source: those of the core and of all parts as one list.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::Change;
use vatra_model::change::{Op, Value};
use vatra_model::draft::{AlertPatch, SetPatch};
use vatra_model::schema::alert_elements::{Indicator, read_element};
use vatra_model::view::AlertView;
use vatra_store::Snapshot;

use vatra_projection::ProjectionError;

use super::NodeCore;
use super::local::LocalError;

/// The sets of an alert's core that say what there is to look for: the first indicators, and where the others stand.
pub(super) const INDICATOR_SETS: [&str; 2] = ["indicators", "parts"];

/// What a new state of a source comes to for the indicators of an alert.
#[derive(Debug, Default)]
pub(super) struct IndicatorChanges {
    /// Ops of edits of the core.
    pub(super) core: Vec<Vec<Op>>,
    /// Creates and edits of parts.
    pub(super) parts: Vec<Change>,
    /// Names the indicators if source and people changed one differently: it stays as people wrote it.
    pub(super) kept_field: Option<String>,
}

/// Whether an op of an alert's core is about its indicators.
pub(super) fn is_indicator_op(op: &Op) -> bool {
    matches!(op, Op::Add { set, .. } | Op::Remove { set, .. } if INDICATOR_SETS.contains(&set.as_str()))
}

impl NodeCore {
    /// Compares what the source lists now with what it listed before and with what is here. `now` are
    /// the ops of creates of the new state, or of a part of it.
    pub(super) fn merge_indicators<'a>(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        new_ops: impl IntoIterator<Item = &'a Op>,
        is_partial: bool,
    ) -> Result<IndicatorChanges, LocalError> {
        let unreadable = |error: ProjectionError| LocalError::Unreadable(format!("{error:#}"));
        let views = &self.projector.views;
        let stored_parts = views.stored_parts(snapshot, alert).map_err(unreadable)?;
        let records = std::iter::once(alert.id).chain(alert.all_parts().into_iter().map(|part| part.id));
        let before = replay_indicators(&views.source_ops(snapshot, records).map_err(unreadable)?);
        let current = alert.indicators.iter().chain(stored_parts.iter().flat_map(|part| &part.view.indicators));
        let current: BTreeMap<&str, &Indicator> =
            current.map(|indicator| (indicator.iid.as_str(), indicator)).collect();
        let new_ops = replay_indicators(new_ops);
        let (mut add, mut remove, mut kept) = (Vec::new(), Vec::new(), None);
        for iid in before.keys().chain(new_ops.keys()).collect::<BTreeSet<_>>() {
            let (old, new, present) = (before.get(iid), new_ops.get(iid), current.get(iid.as_str()).copied());
            if old == new || present == new || (is_partial && new.is_none()) {
                continue;
            }
            match new {
                _ if present != old => kept = Some(INDICATOR_SETS[0].to_owned()),
                Some(new) => add.push(new.clone()),
                None => remove.push(iid.clone()),
            }
        }
        if add.is_empty() && remove.is_empty() {
            return Ok(IndicatorChanges { kept_field: kept, ..IndicatorChanges::default() });
        }
        let patch = AlertPatch { indicators: SetPatch::Change { add, remove }, ..AlertPatch::default() };
        let changes = patch.into_changes(self.me.member, alert, &stored_parts).map_err(LocalError::Invalid)?;
        Ok(IndicatorChanges { core: changes.core, parts: changes.parts, kept_field: kept })
    }
}

/// The indicators that ops leave.
fn replay_indicators<'a>(ops: impl IntoIterator<Item = &'a Op>) -> BTreeMap<String, Indicator> {
    let mut listed = BTreeMap::new();
    for op in ops {
        match op {
            Op::Add { set, key, value: Value::Text(json) } if set == INDICATOR_SETS[0] => {
                listed.extend(read_element::<Indicator>(json).map(|(indicator, _)| (key.clone(), indicator)));
            }
            Op::Remove { set, key } if set == INDICATOR_SETS[0] => drop(listed.remove(key)),
            _ => {}
        }
    }
    listed
}
