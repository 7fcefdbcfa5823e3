//! The telephone calls that a desk has recorded, and which numbers they have tried (docs/design/attention.md).
//!
//! The log is read from the notes, so it is the same at every node of the member.

use vatra_api_types::{AttentionAction, AttentionItem, CallOutcome};
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::{MemberCode, WallMs};

use super::dialled::Dialled;

/// Number of unanswered calls after which an item stops paging, even if the member has more numbers.
const ATTEMPTS_MAX: usize = 5;

/// A call that a note records.
#[derive(Clone)]
pub(super) struct RecordedCall {
    pub(super) at: WallMs,
    pub(super) outcome: CallOutcome,
    pub(super) dialled: Dialled,
}

/// The recent calls, oldest first.
pub(super) struct CallLog(Vec<RecordedCall>);

/// How far the desk has got with the list of one member.
pub(super) struct Progress {
    /// The index of the number to call next.
    pub(super) next: Option<usize>,
    pub(super) unanswered: usize,
}

impl CallLog {
    pub(super) fn new(mut calls: Vec<RecordedCall>) -> CallLog {
        calls.sort_by_key(|call| call.at);
        CallLog(calls)
    }

    /// Returns the time of the last call to any member. A note from a clock that is ahead must not prolong a pause.
    pub(super) fn last_call_at(&self, now: WallMs) -> Option<WallMs> {
        let mut times = self.0.iter().map(|call| call.at);
        times.rfind(|at| *at <= now.plus(CLOCK_SKEW_FLAG_MS))
    }

    /// Returns which of the `lines` of `member` to try about the open `items`: the first that has not been tried, or else the
    /// one that was tried longest ago.
    pub(super) fn progress(
        &self,
        member: MemberCode,
        items: &[AttentionItem],
        lines: &[String],
    ) -> Progress {
        let mut calls = Vec::from_iter(items.iter().flat_map(AttentionItem::parts));
        calls.retain(|call| call.action == AttentionAction::Call && call.member == Some(member));

        // An urgent alert starts at the head of the list, whatever was tried about a routine one or before giving up.
        let pages = |call: &&AttentionItem| call.urgent || call.paused_until.is_some();
        if calls.iter().any(pages) {
            calls.retain(pages);
        }

        // An officer can also call about something that is not listed. Every call in the log counts then.
        let since = calls.into_iter().map(start_of).min();
        let attempts = self.attempts(member, since.unwrap_or(WallMs(0)), lines);
        let last_attempt = |index: &usize| attempts.iter().rposition(|it| *it == Some(*index));
        Progress {
            next: (0..lines.len()).min_by_key(last_attempt),
            unanswered: attempts.len(),
        }
    }

    /// Returns whether all `lines` of `member`, or enough of them, have been tried about the item `call`.
    pub(super) fn is_exhausted(
        &self,
        member: MemberCode,
        call: &AttentionItem,
        lines: &[String],
    ) -> bool {
        let attempts = self.attempts(member, start_of(call), lines);
        attempts.len() >= ATTEMPTS_MAX || (0..lines.len()).all(|it| attempts.contains(&Some(it)))
    }

    /// Returns the index in `lines` of each unanswered call to `member` that follows both `since` and its last answered one.
    fn attempts(&self, member: MemberCode, since: WallMs, lines: &[String]) -> Vec<Option<usize>> {
        let mut attempts = Vec::new();
        for call in self
            .0
            .iter()
            .filter(|it| it.outcome.member == member && it.at >= since)
        {
            match &call.dialled.line {
                _ if call.outcome.reached => attempts.clear(),
                Some(line) => attempts.push(lines.iter().position(|other| other == line)),
                None => attempts.push(Some(0)),
            }
        }

        attempts
    }
}

/// Returns the time from which calls count for an item. An edit of its alert does not undo them.
fn start_of(call: &AttentionItem) -> WallMs {
    call.calls_since.map_or(call.at, |since| since.min(call.at))
}
