//! The items about an active alert that differs from what we know.
//!
//! The [known state](super::knowledge) decides what differs. The history supplies the author and the time of a change, and
//! the earlier text.

use std::collections::BTreeSet;

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::Sha256;
use vatra_schema::brief::{Difference, Known, orders_field};
use vatra_schema::enums::Severity;
use vatra_schema::view::MATERIAL_FIELDS;

use super::diff::word_diff;
use super::history::Write;
use super::subject::Subject;

/// Returns the item about what differs from the state that we know.
pub(super) fn unread(subject: &Subject<'_>) -> Option<AttentionItem> {
    let Subject {
        alert, knowledge, ..
    } = subject;
    let outdating = outdating_writes(subject);
    let is_inferred = is_inferred(subject);
    let mut changed = if is_inferred {
        inferred_differences(subject)
    } else {
        knowledge.differences(alert)
    };

    // The disputes have items of their own.
    let is_writer = alert.writers.contains(&subject.own);
    changed.retain(|difference| match difference {
        Difference::DisputedEnding => false,
        Difference::Dispute => !is_writer,
        Difference::Restriction => !is_own_restriction(subject),
        _ => true,
    });

    // Some differences leave the content key as it is.
    let mut key = format!("changed={}", alert.content_key());
    if changed
        .iter()
        .any(|it| !it.wakes() || is_dispute(*it) || *it == Difference::Restriction)
    {
        key += &subject.circumstances_key();
    }

    if let Some(writes) = &outdating {
        explain_outdating(subject, writes, &mut changed);
    }
    if changed.is_empty() {
        return None;
    }

    // New orders that come with a lower severity or urgency still replace urgent ones.
    let knew_it_as_urgent = knowledge.version.as_ref().is_some_and(|it| it.urgent);
    let is_urgent = (wakes(&changed) && (alert.is_urgent() || knew_it_as_urgent))
        || (changed.iter().any(|it| it.changes_orders()) && subject.was_urgent());

    let mut item = subject.item(AttentionKind::Changed, key, None);
    item.set_urgent(is_urgent && !is_inferred);
    if changed.contains(&Difference::HigherSeverity) {
        item.previous_severity = previous_severity(subject);
    }

    let writes = outdating.unwrap_or_default();
    item.at = writes.last().map_or(item.at, |write| write.at);
    let first = writes.first().map_or(usize::MAX, |write| write.order);
    describe_change(subject, &mut item, changed, knowledge.state.as_ref(), first);
    Some(item)
}

/// Returns whether we have a valid acknowledgement that has recorded no state.
///
/// It then counts as knowledge of the content. Its other differences are inferred, and never page, because we may have seen them.
pub(super) fn is_inferred(subject: &Subject<'_>) -> bool {
    let knowledge = &subject.knowledge;
    knowledge.state.is_none() && knowledge.version.is_some() && outdating_writes(subject).is_none()
}

fn inferred_differences(subject: &Subject<'_>) -> Vec<Difference> {
    let Subject {
        alert,
        knowledge,
        history,
        ..
    } = subject;
    let is_unread = |field| {
        let last = history.changes(field, None).pop();
        last.is_some_and(|write| write.order > last_reaction(subject) && subject.is_news(write))
    };

    let mut differences = Vec::new();
    if alert.conflicts.contains_key(orders_field(alert)) {
        differences.push(Difference::Dispute);
    }

    // Most alerts have not been edited since, so their history need not be read.
    if let Some(seen) = knowledge
        .version
        .as_ref()
        .filter(|it| it.version != alert.version_tag())
    {
        let lowered = (alert.severity < seen.severity).then_some(Difference::LowerSeverity);
        let quiet = lowered
            .into_iter()
            .chain([Difference::Label, Difference::Handling]);
        differences.extend(quiet.filter(|it| is_unread(it.field())));
    }
    differences
}

/// Returns whether we have added every restriction since we last read the alert.
///
/// The state lacks such an edit if another writer's change of the restrictions was unread then.
fn is_own_restriction(subject: &Subject<'_>) -> bool {
    let read = subject.history.last_by(subject.own, &["cleared:read"]);
    let mut added = subject.history.changes("handling", None);
    added.retain(|write| read.is_some_and(|read| write.order > read.order));
    !added.is_empty() && added.iter().all(|write| !subject.is_news(write))
}

/// Returns the writes of others since our last reaction, or `None` if nobody awaits an acknowledgement of one.
///
/// The history can lack them, for example after a revocation.
fn outdating_writes<'a>(subject: &'a Subject<'_>) -> Option<Vec<&'a Write>> {
    let seen = subject.knowledge.version.as_ref();
    if seen.is_some_and(|seen| !subject.alert.has_changed_since(seen)) {
        return None;
    }

    let mut writes = subject.history.material_changes();
    let last = writes.last().copied();
    if last.is_some_and(|write| !subject.is_news(write)) {
        return None;
    }

    // A write can be older than our reaction and still have arrived after it.
    let last_order = last.map_or(0, |write| write.order);
    let first = last_order.min(last_reaction(subject) + 1).max(1);
    writes.retain(|write| write.order >= first && subject.is_news(write));
    Some(writes)
}

/// Adds to `changed` why our acknowledgement is outdated. The state does not show a change that was undone.
fn explain_outdating(subject: &Subject<'_>, writes: &[&Write], changed: &mut Vec<Difference>) {
    if !wakes(changed) {
        let differences = writes.iter().map(|write| write.difference());
        changed.extend(differences.filter(|it| {
            *it != Difference::HigherSeverity || previous_severity(subject).is_some()
        }));
    }

    let seen = subject.knowledge.version.as_ref();
    let has_become_urgent = subject.alert.is_urgent() && seen.is_some_and(|seen| !seen.urgent);
    if has_become_urgent && !changed.contains(&Difference::HigherSeverity) {
        changed.push(Difference::Urgency);
    }
    if !wakes(changed) {
        changed.push(Difference::Revision);
    }
}

/// Returns the severity from which the alert has risen.
fn previous_severity(subject: &Subject<'_>) -> Option<Severity> {
    let Subject {
        alert,
        knowledge,
        history,
        ..
    } = subject;

    // If it is back at the known level, the rise began at the one in between.
    let in_between = history.text_before("severity", usize::MAX, Some(alert.severity.as_str()));
    let candidates = [
        knowledge.state.as_ref().and_then(Known::severity),
        knowledge.version.as_ref().map(|seen| seen.severity),
        in_between.and_then(Severity::find),
    ];
    candidates
        .into_iter()
        .flatten()
        .find(|it| *it < alert.severity)
}

/// Returns the item about a minor correction that another member has made since our last reaction.
pub(super) fn correction(subject: &Subject<'_>) -> Option<AttentionItem> {
    let key = format!("corrected={:.16}", subject.alert.correction.as_ref()?);
    let write = subject.history.changes("correction", None).pop()?;
    if write.member == subject.own || write.order < last_reaction(subject) {
        return None;
    }

    let mut item = subject.open_item(AttentionKind::Corrected, key, write.member)?;
    let mut corrected = Vec::new();
    for field in MATERIAL_FIELDS {
        let writes = subject.history.changes(field, None).into_iter();
        corrected.extend(
            writes
                .filter(|it| it.order == write.order)
                .map(Write::difference),
        );
    }

    describe_change(subject, &mut item, corrected, None, write.order);
    item.at = write.at;
    Some(item)
}

/// Returns the item about contradictory edits of an alert that we can settle.
pub(super) fn conflict(subject: &Subject<'_>) -> Option<AttentionItem> {
    let alert = subject.alert;
    let mut fields = BTreeSet::from_iter(alert.conflicts.keys().map(|field| {
        field
            .split(|c: char| !c.is_ascii_alphabetic() && c != '_')
            .next()
            .unwrap_or(field)
    }));
    fields.remove("source_states");
    if alert.cancel_disputed {
        fields.insert("status");
    }
    if fields.is_empty() || alert.status.is_terminal() || !alert.writers.contains(&subject.own) {
        return None;
    }

    let key = format!(
        "conflict={}",
        hex::encode(&Sha256::digest(serde_json::json!(alert.conflicts).to_string())[..8])
    );
    let mut item = subject.open_item(AttentionKind::Conflict, key, alert.owner)?;
    item.fields = fields.into_iter().map(str::to_owned).collect();

    let changed = subject.knowledge.differences(alert);
    if changed.into_iter().any(is_dispute) {
        item.set_urgent(subject.was_urgent());
    }
    Some(item)
}

/// Gives `item` what has `changed`, and the diff of the first text among that. Its old value is the `known` one, or else
/// the one before the write `order`.
fn describe_change(
    subject: &Subject<'_>,
    item: &mut AttentionItem,
    mut changed: Vec<Difference>,
    known: Option<&Known>,
    order: usize,
) {
    changed.sort();
    changed.dedup();
    for difference in changed
        .iter()
        .filter(|it| **it != Difference::HigherSeverity)
    {
        if !item.fields.iter().any(|field| field == difference.field()) {
            item.fields.push(difference.field().to_owned());
        }
    }

    let alert = subject.alert;
    let body = alert.without_import_notes(alert.body.as_deref().unwrap_or_default());
    let first_text = changed.iter().find_map(|difference| match difference {
        Difference::Instruction => Some((
            "instruction",
            alert.instruction.as_deref().unwrap_or_default(),
        )),
        Difference::Title => Some(("title", alert.title.as_str())),
        Difference::Body => Some(("body", body.as_ref())),
        _ => None,
    });

    // A diff would present one of the disputed instructions as the new one.
    let is_disputed = |field| field == orders_field(alert) && alert.conflicts.contains_key(field);
    if let Some((field, current)) = first_text
        && !is_disputed(field)
        && let Some(earlier) = earlier_text(subject, field, current, known, order)
    {
        item.diff = word_diff(earlier, current);
    }

    if let Some(brief) = &mut item.brief {
        brief.changed = changed;
    }
}

/// Returns the text of `field` that we knew, or `None` if it has been retracted.
fn earlier_text<'a>(
    subject: &'a Subject<'_>,
    field: &str,
    current: &str,
    known: Option<&Known>,
    order: usize,
) -> Option<&'a str> {
    // The clearing of an outdated key records no state, but its author has read a later text than the known one.
    let last_read = subject
        .history
        .last_by(subject.own, &["cleared:changed", "cleared:read"]);
    let known = known.filter(|_| last_read.is_none_or(|write| write.field == "cleared:read"));

    let Some(known) = known.filter(|known| !known.has_text(field, current)) else {
        let before = subject.history.text_before(field, order, Some(current));
        return Some(before.unwrap_or_default());
    };

    let writes = subject.history.changes(field, None).into_iter();
    let texts = writes.filter_map(|write| write.text.as_deref());
    texts.chain([""]).find(|text| known.has_text(field, text))
}

/// Returns the order of our last acknowledgement, clearing or material change.
fn last_reaction(subject: &Subject<'_>) -> usize {
    let last = subject.history.last_by(
        subject.own,
        &["acknowledged", "cleared:new", "cleared:changed", "revision"],
    );
    last.map_or(0, |write| write.order)
}

fn wakes(changed: &[Difference]) -> bool {
    changed.iter().any(|difference| difference.wakes())
}

/// Returns whether `difference` is the beginning or the end of a dispute that wakes the desk.
fn is_dispute(difference: Difference) -> bool {
    matches!(
        difference,
        Difference::Dispute | Difference::Settlement | Difference::DisputedEnding
    )
}
