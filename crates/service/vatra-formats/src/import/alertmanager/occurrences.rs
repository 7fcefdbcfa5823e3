//! The names under which the occurrences of an alarm are stored, and the time for which each counts as firing.
//!
//! Occurrences are counted, so that siblings that cannot reach each other create the same alert, whatever start they
//! were told. Each label has its own count, so that no token can take or observe a number above its clearance.

use vatra_protocol::WallMs;
pub use vatra_schema::brief::alarm_expiry as expiry;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use crate::identity::OCCURRENCE_SEPARATOR;

const HOUR_MS: u64 = 3_600_000;

const HOLD_SUFFIX: &str = "#hold";

/// Returns each [`expiry`] that has not passed at `now`, allowing for a sibling whose clock is slightly ahead.
pub fn pending_expiries(now: WallMs) -> impl Iterator<Item = WallMs> {
    let first = now.0 / HOUR_MS + 1;
    let last = expiry(now).0 / HOUR_MS + 1;
    (first..=last).map(|hour| WallMs(hour * HOUR_MS))
}

/// Returns whether `alert` records that the source has resolved its alarm.
#[must_use]
pub fn is_resolved(alert: &AlertView) -> bool {
    // A sibling that has not heard of the resolution can add a newer state.
    alert.source_states.iter().any(|state| state.ended)
}

/// Returns the [`expiry`] of the last notification that `alert` records, unless its alarm is known to be over.
#[must_use]
pub fn firing_until(alert: &AlertView) -> Option<WallMs> {
    if is_resolved(alert) || alert.end_reason.is_some() {
        return None;
    }

    alert.source_modified().map(expiry)
}

/// Returns the external ID of the occurrence `number` among those of `item` that are published with `label`.
#[must_use]
pub fn alert_id(item: &str, label: Tlp, number: u64) -> String {
    format!("{item}{OCCURRENCE_SEPARATOR}{number}-{label}")
}

/// Returns the external ID of the private note that records the notifications about the occurrence `id`.
#[must_use]
pub fn hold_id(id: &str) -> String {
    format!("{id}{HOLD_SUFFIX}")
}

/// Returns the item that is marked as erased if the occurrence `id` had `label` and was firing `until` that time.
#[must_use]
pub fn erasure_mark(id: &str, label: Tlp, until: WallMs) -> String {
    format!("{id}#{label}-until-{}", until.0)
}

/// The parts of an [`alert_id`] or a [`hold_id`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    /// The external ID of the occurrence.
    pub id: &'a str,
    /// Its number.
    pub number: u64,
    /// The label with which it was published, if the ID has one.
    pub label: Option<Tlp>,
    /// Whether this is the name of its private note.
    pub is_hold: bool,
}

impl Name<'_> {
    /// Splits `external_id`. Returns `None` if it does not name an occurrence.
    #[must_use]
    pub fn parse(external_id: &str) -> Option<Name<'_>> {
        let held = external_id.strip_suffix(HOLD_SUFFIX);
        let id = held.unwrap_or(external_id);

        let (_, occurrence) = id.split_once(OCCURRENCE_SEPARATOR)?;
        let (number, label) = occurrence.split_once('-').unwrap_or((occurrence, ""));
        Some(Name {
            id,
            number: number.parse().ok()?,
            label: Tlp::find(label),
            is_hold: held.is_some(),
        })
    }
}
