//! The items about an alert's arrival, its ending and its return.

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::WallMs;
use vatra_schema::brief::{Difference, brief};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::AttentionLevel;

use super::diff::truncated;
use super::history::Write;
use super::subject::Subject;

/// Returns the item about an alert that we have neither acknowledged nor cleared.
pub(super) fn arrival(subject: &Subject<'_>) -> Option<AttentionItem> {
    let alert = subject.alert;
    let is_urgent = subject.has_urgent_orders();
    if alert.attention_level() == AttentionLevel::None && !is_urgent {
        return None;
    }

    // An alarm that flaps would leave an item each time.
    let is_own_all_clear = alert.owner == subject.own && alert.status == AlertStatus::Resolved;
    if is_own_all_clear || has_own_ending(subject) {
        return None;
    }

    let mut at = subject.received_at;
    if alert.revision > 0
        && let Some(write) = subject.history.material_changes().pop()
    {
        at = at.max(write.at);
    }

    let mut key = format!("new={}.{}", subject.alert.content_key(), alert.status);
    if has_unrevised_circumstances(subject) {
        key += &subject.circumstances_key();
    }

    let mut item = subject.item(AttentionKind::New, key, None);
    item.at = at;
    item.set_urgent(is_urgent);
    Some(item)
}

/// Returns the item about a status that differs from the one that we know.
pub(super) fn ending_or_reopening(subject: &Subject<'_>) -> Option<AttentionItem> {
    let Subject {
        alert, knowledge, ..
    } = subject;
    let key = format!("ended={}", alert.status);

    if alert.status.is_terminal() {
        if knowledge.status == alert.status
            || has_own_ending(subject)
            || is_own_resolved_alarm(subject)
        {
            return None;
        }

        let mut item = subject.item(AttentionKind::Ended, key, None);
        item.text = reason_for_ending(subject);
        item.set_urgent(subject.was_urgent());
        return Some(item);
    }

    // Its writers get an item about the conflict instead.
    let is_newly_disputed = knowledge.misses_disputed_ending(alert);
    let is_reopened = knowledge.status.is_terminal() || is_newly_disputed;
    if !is_reopened || (alert.cancel_disputed && alert.writers.contains(&subject.own)) {
        return None;
    }

    let mut item = subject.item(AttentionKind::Reopened, key, None);
    if is_newly_disputed && knowledge.state.is_some() {
        item.set_urgent(subject.was_urgent());
    }
    Some(item)
}

/// Returns the item for an active alert that is back although we cleared its removal at `cleared_at`.
pub(super) fn return_after_removal(
    subject: &Subject<'_>,
    cleared_at: WallMs,
) -> Option<AttentionItem> {
    let acknowledgement = subject
        .knowledge
        .response
        .and_then(|it| it.acknowledged.as_ref());
    if subject.alert.status.is_terminal() || acknowledgement.is_some_and(|it| it.at >= cleared_at) {
        return None;
    }

    let key = format!("returned={}", cleared_at.0);
    subject.open_item(AttentionKind::Reopened, key, subject.alert.owner)
}

/// Returns whether the alert has a dispute or an added restriction. Either can arrive without a higher revision.
fn has_unrevised_circumstances(subject: &Subject<'_>) -> bool {
    let is_restriction = |write: &&Write| write.difference() == Difference::Restriction;
    brief(subject.alert, None).is_disputed()
        || (subject.alert.revision > 0
            && subject
                .history
                .material_changes()
                .iter()
                .any(is_restriction))
}

/// Returns whether a person at this member has ended the alert.
fn has_own_ending(subject: &Subject<'_>) -> bool {
    let alert = subject.alert;

    // A source withdraws an item with the same request as a person.
    if !alert.status.is_terminal() || alert.source().is_some() {
        return false;
    }

    let last = subject.history.changes("status", None).pop();
    last.is_some_and(|write| {
        write.text.as_deref() == Some(alert.status.as_str()) && !subject.is_news(write)
    })
}

/// Returns whether the alert is our own alarm, and its system or a person at this member has resolved it.
fn is_own_resolved_alarm(subject: &Subject<'_>) -> bool {
    let alert = subject.alert;

    // A source relays the warnings of others, and people may be acting on one until they learn of its end.
    let is_own_alarm = subject.is_from_own_system() && alert.source().is_none();
    if !is_own_alarm || alert.status != AlertStatus::Resolved {
        return false;
    }

    let last = subject.history.changes("status", None).pop();
    last.is_none_or(|write| write.member == subject.own)
}

/// Returns the last timeline entry if it was written together with the ending.
fn reason_for_ending(subject: &Subject<'_>) -> Option<String> {
    let entry = subject.alert.timeline.last()?;
    (entry.at.0.abs_diff(subject.alert.modified_at.to_ms().0) < 60_000)
        .then(|| truncated(&entry.text))
}
