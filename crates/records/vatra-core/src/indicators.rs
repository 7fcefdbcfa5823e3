//! Three-way merge of indicators when a large alert is updated from its source. The indicators of the core section and
//! of all parts are treated as one list.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::limits::SECTION_HISTORY_MAX;
use vatra_record::{IndicatorMerge, LocalEdits, Record};
use vatra_schema::Change;
use vatra_schema::alert_elements::{Indicator, read_element, write_element};
use vatra_schema::change::{Op, Value};
use vatra_schema::draft::{Placement, SetPatch, patch_indicators};
use vatra_schema::view::AlertView;
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::local::LocalError;
use crate::readdress::CopyFilter;

/// The set that holds the indicators of an alert or a part.
const INDICATORS: &str = "indicators";
/// The sets of an alert's core section that describe its indicators: the inline indicators, and references to the parts
/// that contain the rest.
pub(crate) const INDICATOR_SETS: [&str; 2] = [INDICATORS, "parts"];
/// Length of the core's history from which an import stores new indicators in parts.
const CORE_HISTORY_MAX: usize = SECTION_HISTORY_MAX / 10;

/// The indicator changes that result from a new source state.
#[derive(Debug, Default)]
pub(crate) struct IndicatorChanges {
    /// Creates and edits of parts.
    pub(crate) parts: Vec<Change>,
    /// The name of the indicators field, if the source and a user changed the same indicator differently. The user's
    /// version is kept.
    pub(crate) kept_field: Option<String>,
}

/// The indicators of a new source state.
pub(crate) struct SourceIndicators<'a> {
    /// The create ops of that state.
    pub(crate) ops: Vec<&'a Op>,
    /// Whether the indicators that `ops` omit are kept.
    pub(crate) is_partial: bool,
    /// Present if the alert is a readdressed copy.
    pub(crate) filter: Option<&'a mut CopyFilter>,
}

/// Returns whether an op on an alert's core section affects its indicators.
pub(crate) fn is_indicator_op(op: &Op) -> bool {
    matches!(op, Op::Add { set, .. } | Op::Remove { set, .. } if INDICATOR_SETS.contains(&set.as_str()))
}

/// Returns where an import stores new indicators. Even a short list fills the core if it changes for long enough.
pub(crate) fn placement(record: &Record) -> Placement {
    if record.history_len() < CORE_HISTORY_MAX {
        Placement::CoreFirst
    } else {
        Placement::Parts
    }
}

impl NodeCore {
    /// Returns the changes that give `alert` the source's indicators, except for those that people have edited.
    ///
    /// The ops for the core section are appended to `core`, which has those for the other fields.
    pub(crate) fn merge_indicators(
        &self,
        snapshot: &Snapshot,
        record: &Record,
        alert: &AlertView,
        source: SourceIndicators<'_>,
        core: &mut Vec<Op>,
    ) -> Result<IndicatorChanges, LocalError> {
        let SourceIndicators {
            ops,
            is_partial,
            mut filter,
        } = source;
        let parts = self.views().stored_parts(snapshot, alert)?;
        let is_newer = alert.newer_than_node || parts.iter().any(|part| part.view.newer_than_node);

        // Every edit of a part also edits the core, so most alerts need no search for local edits.
        let edits = if record.is_automatic() && !is_newer {
            LocalEdits::default()
        } else {
            self.views().local_edits(snapshot, alert)?
        };

        // Concurrent imports can add an indicator to different parts. The first copy is shown.
        let mut current = BTreeMap::new();
        let mut duplicates = BTreeSet::new();
        let in_parts = parts.iter().flat_map(|part| &part.view.indicators);
        for indicator in alert.indicators.iter().chain(in_parts).rev() {
            if current.insert(&*indicator.iid, indicator).is_some() {
                duplicates.insert(&*indicator.iid);
            }
        }

        let mut changes = IndicatorChanges::default();
        let mut takes_source = |iid: &str, present: Option<&Indicator>, new: Option<&Indicator>| {
            // A person has created the parts of a copy, so `edits` would keep all their indicators.
            if let Some(filter) = &mut filter {
                return !is_newer && filter.admits(&indicator_op(iid, new));
            }

            let merge = edits.merge(iid, present, new);
            if merge == IndicatorMerge::Conflict && present != new {
                changes.kept_field = Some(INDICATORS.to_owned());
            }
            merge == IndicatorMerge::TakeSource
        };

        let mut add = Vec::new();
        for new in ops.into_iter().filter_map(added_indicator) {
            let present = current.remove(&*new.iid);

            // Adding an indicator again removes its other copies, which count towards the limit of the alert.
            let is_outdated = present != Some(&new) || duplicates.contains(&*new.iid);
            if is_outdated && takes_source(&new.iid, present, Some(&new)) {
                add.push(new);
            }
        }

        let mut remove = Vec::new();
        for (iid, present) in current {
            if !is_partial && takes_source(iid, Some(present), None) {
                remove.push(iid.to_owned());
            }
        }

        if add.is_empty() && remove.is_empty() {
            return Ok(changes);
        }

        changes.parts = patch_indicators(
            self.me.member,
            alert,
            &parts,
            &SetPatch::Change { add, remove },
            placement(record),
            core,
        )
        .map_err(LocalError::Invalid)?;
        Ok(changes)
    }
}

/// Returns the op that gives the indicator `iid` its `new` version, or removes it.
fn indicator_op(iid: &str, new: Option<&Indicator>) -> Op {
    let (set, key) = (INDICATORS.to_owned(), iid.to_owned());
    match new {
        Some(indicator) => Op::Add {
            set,
            key,
            value: Value::Text(write_element(indicator)),
        },
        None => Op::Remove { set, key },
    }
}

fn added_indicator(op: &Op) -> Option<Indicator> {
    match op {
        Op::Add {
            set,
            value: Value::Text(json),
            ..
        } if set == INDICATORS => read_element(json).map(|(indicator, _)| indicator),
        _ => None,
    }
}
