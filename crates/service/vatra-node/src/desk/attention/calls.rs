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
use vatra_runtime::clock::wall;
use vatra_schema::draft::ResponseDraft;

use super::knowledge::{ATTEMPT_PREFIX, PAUSE_PREFIX};
use super::{CallLog, Seen};
use crate::desk::Desk;
use crate::desk::index::DeskIndex;
use crate::desk::roster::MemberRoster;
use crate::read::{RecordReader, VisibleRecords};

/// Time after an isolation in which the other members are expected to confirm what they have missed.
const RECONNECTION_GRACE_MS: u64 = 10_000;
/// Age, as a number of pauses, after which an unanswered call no longer counts: two hours by default.
const CALL_AGE_PAUSES_MAX: u64 = 8;
/// The line of a call by somebody who may read no number. A note without a line would count as an attempt at the first.
const NO_LINE: &str = "none";

/// Selects the items that a call concerns: those of its member, about one `alert` or all, that the caller has `seen`.
pub(in crate::desk) struct Concerned<'a> {
    pub(in crate::desk) call: CallOutcome,
    pub(in crate::desk) alert: Option<RecordId>,
    pub(in crate::desk) seen: &'a Seen,
}

impl Concerned<'_> {
    fn includes(&self, call: &AttentionItem) -> bool {
        call.member == Some(self.call.member)
            && self.alert.is_none_or(|alert| call.alert == Some(alert))
            && self.seen.contains(call)
    }
}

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

    /// Returns the calls that still count, as far as the caller sees their notes.
    pub(in crate::desk) fn call_log(
        &self,
        records: &VisibleRecords<'_>,
        index: &mut DeskIndex,
    ) -> CallLog {
        let pause_ms = u64::from(self.context.config().attention.flash_deadline_s) * 1000;
        let since = wall().0.saturating_sub(CALL_AGE_PAUSES_MAX * pause_ms);
        index.notes.call_log(records, WallMs(since))
    }

    /// Pauses the pages that a call concerns, unless it was answered. Returns the line that was then offered to the caller.
    pub(in crate::desk) async fn begin_call(
        &self,
        caller: &Caller,
        concerned: &Concerned<'_>,
    ) -> Result<Option<String>, ServiceError> {
        let CallOutcome { member, reached } = concerned.call;
        let items = self.current_items(caller).await?;
        let isolation = items.iter().find(|it| it.kind == AttentionKind::Isolated);
        let is_isolated = isolation.is_some() || self.context.health().is_isolated();

        // Whoever is making calls knows of the isolation, and must not be paged about the other members meanwhile.
        let seen = isolation.filter(|it| concerned.seen.contains(it));
        let mut paused = Vec::from_iter(calls_in(&items));
        paused.retain(|call| match call.kind {
            _ if concerned.includes(call) => !reached,
            AttentionKind::Overdue => is_isolated && call.urgent,
            _ => seen.is_some() && call.urgent && concerned.seen.contains(call),
        });
        self.clear_in_alerts(caller, PAUSE_PREFIX, paused).await?;

        if let Some(isolation) = seen.filter(|it| it.urgent) {
            self.store_clearing(caller, std::slice::from_ref(&isolation.key))
                .await?;
        }
        if reached {
            return Ok(None);
        }

        let (log, lines) = self.call_list(self.catalog.reader(caller), member).await?;
        let next = log.progress(member, &items, &lines).next;
        let line = next.map_or(NO_LINE, |index| &lines[index]);
        Ok(Some(line.to_owned()))
    }

    /// Closes the items that a recorded call concerns. If nobody answered, they stay listed, and stop paging once the
    /// member's list has been tried.
    pub(in crate::desk) async fn finish_call(
        &self,
        caller: &Caller,
        concerned: &Concerned<'_>,
    ) -> Result<(), ServiceError> {
        let CallOutcome { member, reached } = concerned.call;
        let items = self.current_items(caller).await?;
        let mut calls = Vec::from_iter(calls_in(&items).filter(|call| concerned.includes(call)));
        if reached {
            return self.clear_in_alerts(caller, "", calls).await;
        }

        // A caller who may not read every number must not end the pages of those who may.
        let (log, lines) = self
            .call_list(self.catalog.fully_cleared_reader(), member)
            .await?;
        calls.retain(|call| log.is_exhausted(member, call, &lines));
        self.clear_in_alerts(caller, ATTEMPT_PREFIX, calls).await
    }

    /// Returns the calls and the lines of `member` that `reader` sees.
    async fn call_list(
        &self,
        reader: RecordReader,
        member: MemberCode,
    ) -> Result<(CallLog, Vec<String>), ServiceError> {
        let desk = self.clone();
        reader
            .read_unaudited(move |records| {
                let contacts = desk.contacts(records, member)?;
                let roster = MemberRoster::new(member, contacts.iter().map(AsRef::as_ref));
                let list = roster.on_call(desk.context.judged_clock().trusted_time());

                let log = desk.call_log(records, &mut desk.current_index(records));
                Ok((log, roster.lines(&list.value)))
            })
            .await
    }

    /// Stops the calls of an isolated node from paging, as far as the caller has `seen` them. They stay listed, because nobody has made them.
    pub(in crate::desk) async fn silence_calls(
        &self,
        caller: &Caller,
        seen: &Seen,
    ) -> Result<(), ServiceError> {
        let items = self.current_items(caller).await?;
        if items
            .iter()
            .all(|item| item.kind != AttentionKind::Isolated)
        {
            return Ok(());
        }

        let paging = calls_in(&items)
            .filter(|call| seen.contains(call) && (call.urgent || call.paused_until.is_some()));
        self.clear_in_alerts(caller, ATTEMPT_PREFIX, paging.collect())
            .await
    }

    /// Stores the key of each item, after `prefix`, in our response to its alert.
    async fn clear_in_alerts(
        &self,
        caller: &Caller,
        prefix: &str,
        items: Vec<&AttentionItem>,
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

/// Adds the next number to call to the items that ask for a call, and raises their labels to cover all that they then show.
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
            && let Some(phone) = call.next.and_then(|next| call.phones.get(next))
        {
            let (owner, _) = call.owner_of(phone);
            item.phone = Some(phone.number.clone());
            item.phone_owner = owner.map(str::to_owned);
            item.unanswered = Some(call.unanswered).filter(|count| *count > 0);
            item.text.clone_from(&phone.comment);
            item.tlp = item.tlp.max(call.tlp.unwrap_or(item.tlp));
        }
    }
}

/// Returns the members that `items` ask to call.
pub(super) fn members_to_call(items: &[AttentionItem]) -> BTreeSet<MemberCode> {
    calls_in(items).filter_map(|call| call.member).collect()
}

/// Returns one item for each alert and member that `items` ask to call about.
fn calls_in(items: &[AttentionItem]) -> impl Iterator<Item = &AttentionItem> {
    let parts = items.iter().flat_map(AttentionItem::parts);
    parts.filter(|item| item.action == AttentionAction::Call && item.alert.is_some())
}
