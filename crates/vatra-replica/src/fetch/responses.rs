//! Requests under way: how they move on, end and stall.

use std::collections::BTreeMap;

use vatra_model::limits::AHEAD_ENTRIES_MAX;
use vatra_model::wire::{Want, WantClasses};
use vatra_model::{LogId, NodeKey};

use super::Fetcher;
use super::planner::accepted_height;
use crate::input::Now;
use crate::log::Logs;
use crate::peer::OpenRequest;

impl Fetcher<'_> {
    /// A request without progress is given up, and its peer asked last until it has made up for it.
    pub(super) fn drop_stalled(&mut self, now: Now) {
        let mut dropped: Vec<OpenRequest> = Vec::new();
        for (_, peer) in self.peers.iter_mut() {
            let stalled = peer.drop_stalled(now.mono);
            // However many requests for a log are left open at once, they are one failure.
            let unanswered = stalled.iter().filter(|request| !request.has_delivered);
            let logs: BTreeMap<LogId, Want> = unanswered.map(|request| (request.want.log, request.want)).collect();
            for want in logs.values().filter(|want| self.logs.get(&want.log).is_some()) {
                peer.heights.record_failure(want, false);
            }
            dropped.extend(stalled);
        }
        for request in &dropped {
            self.clear_behind(&request.want.log);
        }
        self.release(&dropped);
    }

    /// Gives up every request.
    pub(crate) fn drop_requests(&mut self) {
        let dropped: Vec<OpenRequest> = self.peers.iter_mut().flat_map(|(_, peer)| peer.requests.drain()).collect();
        self.release(&dropped);
    }

    /// Requests that will not be answered to their end: what is left of them may be asked of others.
    pub(super) fn release(&mut self, dropped: &[OpenRequest]) {
        for request in dropped {
            if let Some(state) = self.fetch.states.get_mut(&request.want.log) {
                state.record_response(request, false, None);
            }
        }
    }

    /// An entry came that was asked for: the peer has some of what it tells of the log.
    pub(crate) fn record_delivery(&mut self, now: Now, peer: &NodeKey, request: u32) {
        let Some(peer) = self.peers.get_mut(peer) else { return };
        if let Some(want) = peer.requests.mark_delivered(request) {
            peer.heights.record_delivery(&want.log);
            self.mark_behind(now, want.log);
        }
    }

    /// A request was answered to its end, with `more` to be had.
    pub(crate) fn finish_request(&mut self, now: Now, key: NodeKey, request: u32, more: bool) {
        let Some(request) = self.peers.finish(now, &key, request, more) else { return };
        let Some(peer) = self.peers.get_mut(&key) else { return };
        let (want, log) = (request.want, request.want.log);
        if request.received == 0 && more && !self.fetch.rejected_logs.contains_key(&log) {
            peer.requests.defer(now.mono);
        }
        // Entries that are refused here were there all the same.
        let is_of_use = request.received > 0 || request.bytes > 0 || more;
        let repairs = self.fetch.repair.is_repair_request(key, want.request);
        // Most ranges hold no urgent entry, and for what was lost whoever might have it is asked.
        if !want.classes.is_urgent() && (is_of_use || !repairs) {
            peer.requests.count_empty(!is_of_use);
        }
        peer.requests.back_off_if_empty(now.mono);
        if repairs {
            if !more {
                self.fetch.repair.record_response(key, want.request, |log| peer.heights.of(log));
            }
            // Who has lost the same entry may hold all others.
            self.fetch.repair.schedule_poll(now.mono);
        } else {
            self.learn_from_response(&key, &request, more);
        }
        self.clear_behind(&log);
        let member = self.trust.member(&key);
        if let Some(state) = self.fetch.states.get_mut(&log) {
            state.record_response(&request, !more, member);
        }
        self.fetch.is_plan_stale = true;
    }

    /// What an answer tells of what its peer holds.
    fn learn_from_response(&mut self, peer: &NodeKey, request: &OpenRequest, more: bool) {
        let (want, log) = (request.want, request.want.log);
        let Some(peer) = self.peers.get_mut(peer) else { return };
        let is_complete = is_range_complete(self.logs, &want);
        if !request.has_delivered && self.logs.get(&log).is_some() {
            let is_at_last = match want.classes {
                WantClasses::All => !more,
                // The range may be held, or hold nothing but urgent entries.
                WantClasses::Rest => !more && !is_complete,
                WantClasses::Flash | WantClasses::Priority | WantClasses::Urgent => false,
            };
            if more || is_at_last {
                peer.heights.record_failure(&want, is_at_last);
            }
        }
        if request.received > 0 || more {
            return;
        }
        if want.classes == WantClasses::All {
            // It does not hold what it said, or nothing of it can be accepted. Of a log that nobody has told of it holds
            // nothing; otherwise what lies too far to be taken is forgotten and the rest halved, so that few requests
            // are wasted. What it does hold it says again.
            let left = self.logs.get(&log).map_or(0, |state| {
                let height = accepted_height(Some(state));
                height + (want.from.saturating_sub(height) / 2).min(AHEAD_ENTRIES_MAX as u64)
            });
            peer.heights.lower(&log, left);
            self.fetch.changed.insert(log);
        }
        // If the range is not held, it was not all urgent either: the peer claims too much, and gaps are asked for one by
        // one, which finds out what it holds.
        if want.classes == WantClasses::Rest
            && !is_complete
            && let Some(state) = self.fetch.states.get_mut(&log)
        {
            state.clear_sweeps();
        }
    }
}

/// Whether all of a range is held.
fn is_range_complete(logs: &Logs, want: &Want) -> bool {
    match logs.get(&want.log) {
        Some(state) => state.gaps(want.from, want.to).next().is_none(),
        None => want.to <= want.from,
    }
}
