//! The IDs and versions of pages. They derive from the items alone, so every node and every version has the same.

use std::collections::BTreeSet;

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::{RecordId, Sha256};
use vatra_schema::enums::AlertStatus;

pub(super) fn reference_of(item: &AttentionItem) -> String {
    let realm = if item.exercise { "EXERCISE " } else { "" };
    format!("{realm}{:.20}", item.code)
}

/// Returns what `items` and their calls are about: the reference of an alert, or the topic of an item about the site.
pub(super) fn subjects_of<'a>(items: impl Iterator<Item = &'a AttentionItem>) -> BTreeSet<String> {
    // All items about the site have the name of the node as their reference.
    let subject_of = |item: &AttentionItem| match item.alert {
        Some(_) => reference_of(item),
        None => item.topic().to_owned(),
    };

    items
        .flat_map(AttentionItem::parts)
        .map(subject_of)
        .collect()
}

/// Returns `item` as it paged before its alert was cancelled, if it announces such an alert.
pub(super) fn before_cancellation(item: &AttentionItem) -> Option<AttentionItem> {
    let is_cancelled = item.kind == AttentionKind::New && item.status == AlertStatus::Cancelled;
    is_cancelled.then(|| AttentionItem {
        urgent: true,
        escalates: true,
        ..item.clone()
    })
}

/// Returns the ID of the page that `item` shares with others of its origin, if it gets none of its own.
pub(super) fn shared_page_id(item: &AttentionItem) -> String {
    hash(&format!(
        "{} {} {} {} {} {}",
        item.origin(),
        item.urgent,
        item.is_extreme(),
        item.escalates,
        item.exercise,
        item.alert.is_some()
    ))
}

pub(super) fn item_id(item: &AttentionItem) -> String {
    match (item.kind, item.alert) {
        // These items are about a member, and move from alert to alert.
        (AttentionKind::Undelivered, _) => {
            hash(&format!("undelivered {:?} {}", item.member, item.urgent))
        }
        (AttentionKind::OverBudget, _) | (_, None) => hash(&format!(
            "{} {} {}",
            item.origin(),
            item.topic(),
            item.urgent
        )),
        (_, Some(alert)) => alert_item_id(alert, item.topic(), item.urgent),
    }
}

/// Returns the kind and the topic of the urgent item about `alert` whose own page has the ID `page`, if it is one that
/// announces the alert, a change or its end.
pub(super) fn item_of_page(page: &str, alert: RecordId) -> Option<(AttentionKind, &'static str)> {
    let mut candidates = [
        (AttentionKind::New, "new"),
        (AttentionKind::Changed, "changed"),
        (AttentionKind::Ended, "ended"),
    ]
    .into_iter();
    candidates.find(|(_, topic)| alert_item_id(alert, topic, true) == page)
}

fn alert_item_id(alert: RecordId, topic: &str, is_urgent: bool) -> String {
    hash(&format!("{alert} {topic} {is_urgent}"))
}

pub(super) fn version_of(item: &AttentionItem) -> u16 {
    let key = if item.kind == AttentionKind::OverBudget {
        ""
    } else {
        &item.key
    };
    let digest = Sha256::digest(item_id(item) + key);
    u16::from_be_bytes([digest[0], digest[1]])
}

pub(super) fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}
