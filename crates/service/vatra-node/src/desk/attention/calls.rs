//! The items that ask for a telephone call, and the calls that close them.
//!
//! The rules derive one such item for each alert and member. An officer makes one call to a member, so the list has one
//! item for each member, or a single one while the node is isolated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    AttentionAction, AttentionItem, AttentionKind, CallOutcome, IfMatch, OnCall, ServiceError,
};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_schema::draft::ResponseDraft;

use super::Seen;
use super::rules::ATTEMPT_PREFIX;
use crate::desk::Desk;

/// Time after an isolation in which the other members are expected to confirm what they have missed.
const RECONNECTION_GRACE_MS: u64 = 10_000;

impl Desk {
    /// Returns whether `item` asks for a call only about changes that predate the recent end of an isolation.
    ///
    /// The first link ends an isolation before anything has arrived, which must not open a page for each member.
    pub(super) fn may_be_in_transit(&self, item: &AttentionItem, now: WallMs) -> bool {
        let Some(reconnected_at) = self.context.health().reconnected_at() else {
            return false;
        };

        let grace_period = reconnected_at..reconnected_at.plus(RECONNECTION_GRACE_MS);
        item.kind == AttentionKind::Undelivered
            && grace_period.contains(&now)
            && item.calls.iter().all(|call| call.at < reconnected_at)
    }

    /// Closes the items that ask for a call to a member, either about one `alert` or about all, as far as the caller
    /// has `seen` them. If nobody answered, they stay listed but stop paging.
    pub(in crate::desk) async fn record_call(
        &self,
        caller: &Caller,
        call: CallOutcome,
        alert: Option<RecordId>,
        seen: &Seen,
    ) -> Result<(), ServiceError> {
        let items = self.current_items(caller).await?;

        let is_concerned = |item: &&AttentionItem| {
            matches!(
                item.kind,
                AttentionKind::Overdue | AttentionKind::Undelivered
            ) && item.member == Some(call.member)
                && alert.is_none_or(|alert| item.alert == Some(alert))
                && seen.contains(item)
        };
        let prefix = if call.reached { "" } else { ATTEMPT_PREFIX };
        let concerned = items
            .iter()
            .flat_map(AttentionItem::parts)
            .filter(is_concerned);
        self.clear_in_alerts(caller, prefix, concerned).await?;

        // Whoever is making calls knows of the isolation.
        let isolation = items
            .iter()
            .find(|item| item.kind == AttentionKind::Isolated && item.urgent);
        if let Some(isolation) = isolation.filter(|item| seen.contains(item)) {
            self.silence_calls(caller, seen).await?;
            self.store_clearing(caller, std::slice::from_ref(&isolation.key))
                .await?;
        }

        Ok(())
    }

    /// Stops the `seen` calls of an isolated node from paging. They stay listed, because nobody has made them.
    pub(in crate::desk) async fn silence_calls(
        &self,
        caller: &Caller,
        seen: &Seen,
    ) -> Result<(), ServiceError> {
        let mut items = self.current_items(caller).await?;
        items.retain(|item| item.kind == AttentionKind::Isolated);

        let calls = items.iter().flat_map(|item| &item.calls);
        let silenced = calls.filter(|call| call.urgent && seen.contains(call));
        self.clear_in_alerts(caller, ATTEMPT_PREFIX, silenced).await
    }

    /// Stores the key of each item, after `prefix`, in our response to its alert.
    async fn clear_in_alerts(
        &self,
        caller: &Caller,
        prefix: &str,
        items: impl Iterator<Item = &AttentionItem>,
    ) -> Result<(), ServiceError> {
        let mut keys = BTreeMap::<RecordId, Vec<String>>::new();
        for item in items {
            if let Some(alert) = item.alert {
                keys.entry(alert)
                    .or_default()
                    .push(format!("{prefix}{}", item.key));
            }
        }

        for (alert, keys) in keys {
            let draft = ResponseDraft::clearing(&keys)?;
            self.records
                .respond(caller, alert, draft, IfMatch::default())
                .await?;
        }

        Ok(())
    }
}

/// Replaces the `undelivered` items with one for each member, or moves them into the item about `isolation`.
///
/// That item is not urgent if it has been cleared. It is then listed only for its calls.
pub(super) fn combine(
    items: &mut Vec<AttentionItem>,
    isolation: Option<AttentionItem>,
    now: WallMs,
) {
    let mut by_member = BTreeMap::<_, Vec<_>>::new();
    for call in items.extract_if(.., |item| item.kind == AttentionKind::Undelivered) {
        by_member.entry(call.member).or_default().push(call);
    }
    for calls in by_member.values_mut() {
        calls.sort_by_key(|call| Reverse((call.urgent, call.severity, call.at)));
    }

    if let Some(mut isolation) = isolation {
        // The grace period only delays an isolation that has no consequences yet.
        if by_member.len() > 1 {
            isolation.at = isolation.at.min(now);
        }
        if isolation.is_due(now) {
            isolation.calls = std::mem::take(&mut by_member)
                .into_values()
                .flatten()
                .collect();
        }

        if isolation.calls.is_empty() {
            isolation.action = AttentionAction::Clear;
        } else if isolation.calls.iter().any(|call| call.urgent) {
            isolation.set_urgent(true);
        }
        if isolation.urgent || !isolation.calls.is_empty() {
            items.push(isolation);
        }
    }

    for calls in by_member.into_values() {
        let first = calls[0].clone();
        items.push(AttentionItem { calls, ..first });
    }
}

/// Adds the number to call to the items that ask for a call, and raises their labels to cover all that they then show.
pub(in crate::desk) fn add_phones(items: &mut [AttentionItem], on_call: &[OnCall]) {
    for item in items {
        add_phones(&mut item.calls, on_call);
        item.tlp = item
            .calls
            .iter()
            .map(|call| call.tlp)
            .fold(item.tlp, Ord::max);

        if item.action == AttentionAction::Call
            && let Some(call) = on_call.iter().find(|call| Some(call.member) == item.member)
            && let Some(phone) = call.phones.first()
        {
            item.phone = Some(phone.number.clone());
            item.text.clone_from(&phone.comment);
            item.tlp = item.tlp.max(call.tlp.unwrap_or(item.tlp));
        }
    }
}

/// Returns the members that `items` ask to call.
pub(super) fn members_to_call(items: &[AttentionItem]) -> BTreeSet<MemberCode> {
    let calls = items
        .iter()
        .flat_map(AttentionItem::parts)
        .filter(|item| item.action == AttentionAction::Call);
    calls.filter_map(|item| item.member).collect()
}
