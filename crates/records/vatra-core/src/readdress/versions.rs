//! Lookup of the versions of a readdressed alert: the original, and the copies that have replaced it.
//!
//! Labels, imports, alarms and erasure all treat these records as one alert.

use std::collections::BTreeMap;

use vatra_projection::follow_up::{self, FollowUp, copies_of};
use vatra_projection::views::Views;
use vatra_protocol::{MemberCode, RecordId};
use vatra_schema::view::{AlertView, View};
use vatra_store::{PAGE_ROWS_MAX, Snapshot};

use crate::local::LocalError;

/// One step in a chain of copies.
pub(super) struct Readdressing {
    pub(super) original: RecordId,
    pub(super) copy: RecordId,
    /// The copy, or `None` if it was erased or pruned.
    pub(super) alert: Option<AlertView>,
}

/// Returns the steps that lead from `original` to the copies that `owner` has made of it, each after its predecessor.
///
/// Only the nodes of a copy's writers keep the index in which it is found.
pub(super) fn readdressings(
    views: &Views,
    snapshot: &Snapshot,
    owner: MemberCode,
    original: RecordId,
) -> Result<Vec<Readdressing>, LocalError> {
    let mut steps = Vec::new();

    // The ID of a copy is a hash over that of its original, so there are no cycles.
    let mut pending = vec![original];
    while let Some(original) = pending.pop() {
        for copy in copies_of(snapshot, original)? {
            let alert = match views.view(snapshot, copy)? {
                Some(View::Alert(alert)) if alert.owner == owner => Some(*alert),
                Some(_) => continue,
                // An erased copy can have copies of its own.
                None => None,
            };

            pending.push(copy);
            steps.push(Readdressing {
                original,
                copy,
                alert,
            });
        }
    }

    Ok(steps)
}

/// Returns the stored copies that `owner` has made of `original`, directly or through others, each after its original.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn later_versions(
    views: &Views,
    snapshot: &Snapshot,
    owner: MemberCode,
    original: RecordId,
) -> Result<Vec<AlertView>, LocalError> {
    let steps = readdressings(views, snapshot, owner, original)?;
    Ok(steps.into_iter().filter_map(|step| step.alert).collect())
}

/// Returns the IDs from which `copy` was readdressed, newest first, including those of erased and pruned alerts.
///
/// This reads the whole follow-up index, which is ordered by the original.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn earlier_versions(snapshot: &Snapshot, copy: RecordId) -> Result<Vec<RecordId>, LocalError> {
    let mut originals = BTreeMap::new();
    let mut after = None;
    loop {
        let (rows, next) = follow_up::page(snapshot, after.as_deref(), PAGE_ROWS_MAX)?;
        for row in rows {
            if let FollowUp::Copy { original, copy } = row {
                originals.insert(copy, original);
            }
        }

        after = next;
        if after.is_none() {
            break;
        }
    }

    let chain = std::iter::successors(Some(copy), |id| originals.remove(id));
    Ok(chain.skip(1).collect())
}

/// Returns the copies that stand for the imported alert `id` now: the active ones, or else the last one.
///
/// `original` is that alert, unless it was erased or pruned. Only active copies count then. Each view also has the
/// source states of the earlier versions, so that it tells which versions of the item are outdated.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn current_copies(
    views: &Views,
    snapshot: &Snapshot,
    owner: MemberCode,
    id: RecordId,
    original: Option<&AlertView>,
) -> Result<Vec<AlertView>, LocalError> {
    let copies = later_versions(views, snapshot, owner, id)?;
    let (mut ended, mut current): (Vec<_>, Vec<_>) = copies
        .into_iter()
        .partition(|copy| copy.status.is_terminal());
    if current.is_empty() && original.is_some() {
        current.extend(ended.pop());
    }

    for copy in &mut current {
        let earlier = original.into_iter().chain(&ended);
        let states = earlier.flat_map(|alert| &alert.source_states);

        // An ending that only an earlier version has recorded must still reach the copy.
        let is_active = !copy.status.is_terminal();
        let known = states.filter(|state| !(is_active && state.ended));
        copy.source_states.extend(known.cloned());
    }

    Ok(current)
}
