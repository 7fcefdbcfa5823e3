//! Progress, completion and timeout of in-flight range requests.

use std::collections::BTreeMap;

use vatra_protocol::limits::AHEAD_ENTRIES_MAX;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{LogId, MemberCode, NodeKey, SeqRange};

use super::Fetcher;
use super::newer::lacks_readable;
use super::planner::accepted_height;
use super::spare_links::omits_keys;
use crate::input::Now;
use crate::peer::OpenRequest;

/// The way in which a request ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Completion {
    /// A peer of the member `by` responded up to the end of the range.
    Whole { by: Option<MemberCode> },
    /// The response stopped early, or the request was cancelled.
    Partial,
}

impl Completion {
    /// Returns the part of the range of `request` that was served.
    pub(super) fn served(self, request: &OpenRequest) -> SeqRange {
        match self {
            Completion::Whole { .. } => request.want.range(),
            Completion::Partial => request.served,
        }
    }
}

impl Fetcher<'_> {
    /// Cancels requests that have timed out. Their peers rank last until they have served as many requests as they
    /// stalled.
    pub(super) fn drop_stalled(&mut self, now: Now) {
        let mut dropped: Vec<OpenRequest> = Vec::new();
        for (_, peer) in self.peers.iter_mut() {
            let stalled = peer.drop_stalled(now.mono);
            // Count one failure per log, however many requests for it timed out together.
            let unanswered = stalled.iter().filter(|request| !request.has_delivered);
            let logs: BTreeMap<LogId, Want> = unanswered
                .map(|request| (request.want.log, request.want))
                .collect();
            let known = logs
                .values()
                .filter(|want| self.logs.get(&want.log).is_some());
            for want in known {
                peer.heights.record_failure(want);
            }

            dropped.extend(stalled);
        }

        for request in &dropped {
            self.clear_behind(&request.want.log);
        }

        self.release(&dropped);
    }

    /// Cancels all in-flight requests.
    pub(crate) fn drop_requests(&mut self) {
        let dropped: Vec<OpenRequest> = self
            .peers
            .iter_mut()
            .flat_map(|(_, peer)| peer.requests.drain())
            .collect();
        self.release(&dropped);
    }

    /// Makes the unserved part of each cancelled request available to other peers.
    pub(super) fn release(&mut self, dropped: &[OpenRequest]) {
        for request in dropped {
            if let Some(state) = self.fetch.states.get_mut(&request.want.log) {
                state.record_response(request, Completion::Partial);
            }
        }
    }

    /// Records that a requested entry arrived, which makes the peer's reported height for the log credible again.
    pub(crate) fn record_delivery(&mut self, now: Now, peer: &NodeKey, request: u32) {
        let Some(peer) = self.peers.get_mut(peer) else {
            return;
        };
        if let Some(want) = peer.requests.mark_delivered(request) {
            peer.heights.record_delivery(&want.log);
            self.mark_behind(now, want.log);
        }
    }

    /// Handles the `Done` that ends a response. `more` means that the peer stopped before the end of the range.
    pub(crate) fn finish_request(&mut self, now: Now, key: NodeKey, request: u32, more: bool) {
        let Some(mut request) = self.peers.finish(now, &key, request, more) else {
            return;
        };

        let want = request.want;
        let log = request.want.log;
        let may_be_empty = self.may_be_empty(&key, &want);
        let Some(peer) = self.peers.get_mut(&key) else {
            return;
        };

        // Asking again at once could repeat forever. The peer is not at fault if we rejected the log ourselves.
        let is_refused = request.newer.is_some() || self.fetch.rejected_logs.contains_key(&log);
        if request.received == 0 && more && !is_refused {
            peer.requests.defer(now.mono);
        }

        // Such a response says nothing about the rest of its range, which must be requested again for its keys.
        let is_conclusive = !omits_keys(peer, &want);

        // Entries that we rejected still show that the peer had data.
        let is_of_use = request.received > 0 || request.bytes > 0 || more;
        let repairs = self.fetch.repair.is_repair_request(key, want.request);

        // Do not penalise empty responses that are expected. Repair requests also go to peers that never claimed to
        // have the entry.
        let is_expected = may_be_empty || repairs || request.newer.is_some();
        if request.received > 0 || (is_of_use && !want.classes.is_prioritised()) {
            peer.requests.record_useful();
        } else if !is_expected {
            peer.requests.record_empty(now.mono);
        }

        if repairs {
            if !more {
                self.fetch
                    .repair
                    .record_response(key, want.request, |log| peer.heights.of(log));
            }
            // Leave the peer's height unchanged: a peer that is missing this entry may still have all the others.
            self.fetch.repair.schedule_poll(now.mono);
        } else if request.newer.is_none() {
            self.learn_from_response(&key, &request, more, may_be_empty);
        }

        self.clear_behind(&log);

        let mut is_partial = more;
        if more && let Some(newer) = request.newer {
            // The next request must continue after the refused entries.
            request.served = request.served.hull(newer);

            // They prove nothing, so they count as an empty response for their part, which others must confirm.
            if request.received == 0 && want.classes.is_newest_first() {
                request.want.from = request.served.from;
                is_partial = false;
            }
        }

        let completion = if is_partial {
            Completion::Partial
        } else {
            Completion::Whole {
                by: self.trust.member(&key),
            }
        };
        if is_conclusive && let Some(state) = self.fetch.states.get_mut(&log) {
            state.record_response(&request, completion);
        }
        self.fetch.is_plan_stale = true;
    }

    /// Returns whether a peer that has all entries of the range can respond to `want` without any.
    fn may_be_empty(&self, key: &NodeKey, want: &Want) -> bool {
        match want.classes {
            WantClasses::All => false,
            // The range may contain only other classes, whose entries are then stored or still to come.
            WantClasses::Rest | WantClasses::Bulk => {
                let is_complete = |peer| !lacks_readable(self.logs, peer, &want.log, want.range());
                self.peers.get(key).is_some_and(is_complete)
                    || self.may_await_prioritised(key, want)
            }
            WantClasses::Urgent
            | WantClasses::Flash
            | WantClasses::FollowUp
            | WantClasses::Priority
            | WantClasses::Routine
            | WantClasses::Expedited => true,
        }
    }

    /// Returns whether the other classes in the range of `want` are in flight, or have yet to be requested from `key`.
    fn may_await_prioritised(&self, key: &NodeKey, want: &Want) -> bool {
        let Some(peer) = self.peers.get(key) else {
            return false;
        };

        let in_flight = self.blocking_requests(&want.log, peer);
        let prioritised = in_flight
            .iter()
            .filter(|other| other.classes.is_prioritised());
        let mut awaited = prioritised
            .map(Want::range)
            .chain(self.unrequested_prioritised(&want.log, want.to, key));
        awaited.any(|range| !range.intersection(want.range()).is_empty())
    }

    /// Revises the peer's reported height and credibility after a completed response.
    fn learn_from_response(
        &mut self,
        peer: &NodeKey,
        request: &OpenRequest,
        more: bool,
        may_be_empty: bool,
    ) {
        let want = request.want;
        let log = request.want.log;
        let Some(peer) = self.peers.get_mut(peer) else {
            return;
        };

        if !request.has_delivered && self.logs.get(&log).is_some() {
            if more {
                peer.heights.record_failure(&want);
            } else if !may_be_empty {
                peer.heights.discredit(&want);
            }
        }

        if request.received > 0 || more {
            return;
        }

        if want.classes == WantClasses::All {
            // The peer overstated its height, or none of its entries are acceptable. For an unknown log, assume that it
            // has nothing. Otherwise halve the distance to the requested range, capped at the number of entries that
            // fit beyond a gap, so that few requests are wasted. The peer's next announcement restores its true height.
            let left = self.logs.get(&log).map_or(0, |state| {
                let height = accepted_height(Some(state));
                height + (want.from.saturating_sub(height) / 2).min(AHEAD_ENTRIES_MAX as u64)
            });
            peer.heights.lower(&log, left);
            self.fetch.changed.insert(log);
        }

        // The sweep returned nothing although the range is still incomplete, so the peer overstated its height. Fall
        // back to requesting the gaps individually, which reveals how much the peer has.
        if matches!(want.classes, WantClasses::Rest | WantClasses::Bulk)
            && !may_be_empty
            && let Some(state) = self.fetch.states.get_mut(&log)
        {
            state.clear_sweeps();
        }
    }
}
