//! Why an item about an alert appears. The rules read no clock and no store.
//!
//! Each rule compares the alert with the [knowledge](super::knowledge) of this member. The key of an item is `topic=value`.
//! Clearing an item stores that value under the topic in the member's response, so the item returns only when its value
//! changes.

use vatra_api_types::AttentionItem;
use vatra_config::AttentionConfig;
use vatra_protocol::WallMs;

use super::deadlines::Reader;
use super::subject::Subject;
use super::{changes, deadlines, lifecycle, requests, rescheduling};

/// Returns every item about the alert, apart from its [deliveries](super::deliveries).
///
/// `responders` are the other members that must acknowledge it.
pub(super) fn items(
    subject: &Subject<'_>,
    removal_cleared_at: Option<WallMs>,
    responders: &[Reader<'_>],
    config: AttentionConfig,
) -> Vec<AttentionItem> {
    let mut items = announcements(subject, removal_cleared_at);
    items.extend(changes::conflict(subject));
    items.extend(requests::addressed_to_us(subject, requests::QUESTIONS_MAX));
    items.extend(requests::false_positives(subject));
    items.extend(deadlines::overdue(subject, responders, config));
    items
}

/// Returns the items that an acknowledgement closes: what other members, or our systems, have written and we have not read.
///
/// `removal_cleared_at` is the time at which the desk took note that the alert was gone, if it has.
pub(super) fn announcements(
    subject: &Subject<'_>,
    removal_cleared_at: Option<WallMs>,
) -> Vec<AttentionItem> {
    let alert = subject.alert;
    let is_received = alert.owner != subject.own || subject.is_from_own_system();

    let mut items = Vec::new();
    if is_received && subject.knowledge.version.is_none() && !subject.is_copy_ended_by_source() {
        // Its item shows the current state, so no change needs another.
        items.extend(lifecycle::arrival(subject));
    } else if is_received || alert.writers.len() > 1 {
        items.extend(lifecycle::ending_or_reopening(subject));
        if !alert.status.is_terminal() {
            let unread = rescheduling::with_times(subject, changes::unread(subject));
            items.extend(unread.or_else(|| changes::correction(subject)));
        }
    }

    items.extend(removal_cleared_at.and_then(|at| lifecycle::return_after_removal(subject, at)));
    items
}

#[cfg(test)]
mod tests;
