//! Rules for the alerts of earlier imports whose items have since been withdrawn, restricted or removed at the source.
//!
//! `vatra alert import` and the node's sources both apply these rules, each with its own access to the alerts.

use std::collections::BTreeSet;

use vatra_model::WallMs;
use vatra_model::view::AlertView;

use crate::{Catalogue, ImportProblem, ProblemCause};

/// Maximum length of the reason for a withdrawal, in characters.
const REASON_CHARS_MAX: usize = 200;

fn modified_at(alert: &AlertView) -> Option<WallMs> {
    alert
        .newest_source_state()
        .and_then(|state| state.modified_at)
}

/// Returns whether a withdrawal at the time `at` applies to `alert`. It does not if the source has modified the item
/// since.
#[must_use]
pub fn is_withdrawn(alert: &AlertView, at: Option<WallMs>) -> bool {
    at.is_none() || modified_at(alert) <= at
}

/// Returns the source's reason for a withdrawal as one line for the alert's timeline.
#[must_use]
pub fn withdrawal_reason(reason: Option<&str>) -> String {
    let reason: String = reason
        .unwrap_or("withdrawn by its source")
        .chars()
        .take(REASON_CHARS_MAX)
        .collect();
    Vec::from_iter(reason.split_whitespace()).join(" ")
}

/// Returns whether an item was rejected for its label, so that an earlier version may be more widely shared than the
/// source now allows.
#[must_use]
pub fn is_restricted(problem: &ImportProblem) -> bool {
    matches!(
        problem.cause,
        ProblemCause::TooStrict | ProblemCause::UnknownMarking
    )
}

/// Describes an active alert whose item [is restricted](is_restricted).
#[must_use]
pub fn still_active(alert: &AlertView) -> String {
    format!(
        "an earlier version is still active as TLP:{}: {}",
        alert.tlp.as_str().to_uppercase(),
        alert.id
    )
}

/// Returns the sorted external IDs of those `active` alerts of a catalogue that are not among its `listed` IDs.
///
/// Ignores alerts that were imported from a newer release of the catalogue.
#[must_use]
pub fn delisted(
    catalogue: &Catalogue,
    listed: &BTreeSet<String>,
    active: Vec<AlertView>,
) -> Vec<String> {
    let older = active
        .into_iter()
        .filter(|alert| modified_at(alert) <= catalogue.released);
    let mut ids = Vec::from_iter(
        older
            .filter_map(|alert| alert.external_id)
            .filter(|id| !listed.contains(id)),
    );
    ids.sort_unstable();
    ids
}
