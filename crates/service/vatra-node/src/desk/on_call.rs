//! Whom to call at each member, given the calls that the desk has already made.

use vatra_api_types::{AttentionItem, OnCall};
use vatra_protocol::{MemberCode, WallMs};
use vatra_runtime::clock::wall;

use super::Desk;
use super::call_log::CallLog;
use super::index::DeskIndex;
use super::roster::MemberRoster;
use crate::read::{Disclosed, VisibleRecords};

/// Age, as a number of pauses, after which an unanswered call no longer counts: two hours by default.
const CALL_AGE_PAUSES_MAX: u64 = 8;

impl Desk {
    /// Returns who is on call at each of `members`, and whom to try next about the open `items`.
    pub(super) fn on_call_at(
        &self,
        records: &VisibleRecords<'_>,
        unreachable: &[MemberCode],
        members: impl IntoIterator<Item = MemberCode>,
        items: &[AttentionItem],
    ) -> anyhow::Result<Disclosed<Vec<OnCall>>> {
        let log = self.call_log(records, &mut self.current_index(records));
        let mut calls = Disclosed {
            value: Vec::new(),
            records: Vec::new(),
        };
        for member in members {
            let contacts = self.contacts(records, member)?;
            let now = self.context.judged_clock().trusted_time();
            let roster = MemberRoster::new(member, contacts.iter().map(AsRef::as_ref));
            let call = roster.on_call(now);

            let progress = log.progress(member, items, &roster.lines(&call.value));
            calls.value.push(OnCall {
                phone_order: roster.phone_order(),
                next: progress.next,
                unanswered: progress.unanswered,
                unreachable: unreachable.contains(&member),
                ..call.value
            });
            calls.records.extend(call.records);
        }

        Ok(calls)
    }

    /// Returns the calls that still count, as far as the caller sees their notes.
    pub(super) fn call_log(&self, records: &VisibleRecords<'_>, index: &mut DeskIndex) -> CallLog {
        let pause_ms = u64::from(self.context.config().attention.flash_deadline_s) * 1000;
        let since = wall().0.saturating_sub(CALL_AGE_PAUSES_MAX * pause_ms);
        index.notes.call_log(records, WallMs(since))
    }
}
