//! In-flight range requests to one peer, with adaptive request sizing and backoff (docs/design/gossip.md).
//!
//! The byte budget of a request doubles after a fast, full response, and halves after a slow one or a timeout.

use std::collections::BTreeMap;

use vatra_protocol::pacing::Backoff;
use vatra_protocol::wire::Want;
use vatra_protocol::{EntryHeader, MonoMs, SeqRange};

use crate::gossip::Cost;

/// Minimum budget of a request, in bytes. It is small because a response waits for all earlier ones on its lane.
/// This size takes two seconds at 64 kbit/s.
pub(crate) const BUDGET_MIN: u32 = 16 * 1024;
/// Initial budget on a metered link, in bytes.
const BUDGET_START_METERED: u32 = 64 * 1024;
/// Initial budget on an unmetered link, in bytes. The link's throughput is still unknown, and too large a response
/// would look like a stall.
const BUDGET_START: u32 = 128 * 1024;
/// Maximum budget of a request, in bytes.
pub(crate) const BUDGET_MAX: u32 = 4 * 1024 * 1024;
/// Maximum number of consecutive entries in one request.
const WANT_ENTRIES_MAX: u64 = 4096;
/// Entry size assumed until the first response, in bytes.
const ENTRY_BYTES_START: u64 = 512;
/// Minimum length of a throughput sample, in milliseconds.
const RATE_WINDOW_MS: u64 = 500;
/// Maximum time that low throughput adds to a request's timeout, in milliseconds.
const TRANSFER_MS_MAX: u64 = 30_000;
/// Response time, in milliseconds plus two RTTs, below which a full response doubles the budget.
const QUICK_MS: u64 = 500;
/// Response time, in milliseconds plus four RTTs, above which a response halves the budget.
const SLOW_MS: u64 = 3_000;
/// Backoff after a peer responds with `more` but no entries, in milliseconds.
const BUSY_BACKOFF_MS: u64 = 1_000;
/// Number of empty responses from which each one triggers a backoff.
const EMPTY_RESPONSES_MAX: u32 = 8;
/// Number of responses without any entry after which the peer is asked for an entry that it must have.
const FRUITLESS_RESPONSES_MAX: u32 = 8;
/// Backoff after empty responses.
const EMPTY_BACKOFF: Backoff = Backoff {
    min_ms: 200,
    max_ms: 3_200,
};
/// Time after the end of a link for which that backoff applies to the next one, in milliseconds.
const PENALTY_MS: u64 = 10_000;
/// Maximum value of a peer's stall counter.
const STALLS_MAX: u32 = 16;

/// An in-flight range request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    pub(crate) want: Want,
    pub(super) sent_at: MonoMs,
    pub(super) progress_at: MonoMs,
    /// Whether any entry in the requested range has arrived, even if it was rejected.
    pub(crate) has_delivered: bool,
    /// Number of entries received in the requested range, excluding rejected ones.
    pub(crate) received: u64,
    /// The part of the range that the response has passed: from the end at which it starts to the furthest entry counted
    /// in `received`.
    pub(crate) served: SeqRange,
    /// Whether the response has contained a bulk entry.
    pub(crate) has_bulk: bool,
    /// Whether the response has contained an entry that was not accepted.
    pub(crate) has_rejections: bool,
    /// The shortest range that contains the requested entries that arrived in a format of a later version.
    pub(crate) newer: Option<SeqRange>,
    /// Number of bytes received.
    pub(crate) bytes: u64,
}

/// The backoff that a peer had earned with empty responses when its link ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Penalty {
    empty_responses: u32,
    backoff_until: Option<MonoMs>,
    expires: MonoMs,
}

/// What one frame of a response contained.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameProgress {
    /// Number of entries, including the rejected ones.
    pub(crate) entries: u64,
    /// Their size in bytes.
    pub(crate) bytes: u64,
    /// Number of requested entries that were not rejected.
    pub(crate) accepted: u64,
    /// The shortest range that contains those.
    pub(crate) span: Option<SeqRange>,
    pub(crate) has_bulk: bool,
}

/// The in-flight requests to one peer, and statistics on its responses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    open: BTreeMap<u32, OpenRequest>,
    /// The byte budget of the next request.
    budget: u32,
    /// Number of stalls, less the requests served since. Peers with fewer stalls are preferred.
    stalls: u32,
    /// The time before which no request is sent.
    backoff_until: Option<MonoMs>,
    /// Number of responses that were empty although the peer had claimed their entries, less the useful ones since.
    empty_responses: u32,
    /// Number of empty responses since an entry last arrived, including the legitimate ones.
    fruitless_responses: u32,
    /// Moving average of the response throughput in uncompressed bytes per second, or 0 before the first sample.
    rate: u64,
    /// The start time of the current throughput sample.
    sample_started: MonoMs,
    /// Number of bytes received in the current throughput sample.
    sample_bytes: u64,
    /// Moving average of the entry size in responses, in bytes.
    entry_bytes: u64,
}

impl Requests {
    pub(super) fn new(cost: Cost, since: MonoMs) -> Requests {
        let budget = if cost == Cost::Metered {
            BUDGET_START_METERED
        } else {
            BUDGET_START
        };
        Requests {
            budget,
            sample_started: since,
            entry_bytes: ENTRY_BYTES_START,
            ..Requests::default()
        }
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &OpenRequest> {
        self.open.values()
    }

    pub(crate) fn get(&self, request: u32) -> Option<&OpenRequest> {
        self.open.get(&request)
    }

    /// Returns the byte budget of the next request.
    pub(crate) fn budget(&self) -> u32 {
        self.budget
    }

    pub(crate) fn stalls(&self) -> u32 {
        self.stalls
    }

    pub(crate) fn backoff_until(&self) -> Option<MonoMs> {
        self.backoff_until
    }

    /// Returns the number of consecutive entries that the budget is expected to cover.
    ///
    /// Requests of this size split a gap between them, which keeps the link busy while the next one is issued.
    pub(crate) fn entries_per_request(&self) -> u64 {
        (u64::from(self.budget) / self.entry_bytes.max(1)).clamp(1, WANT_ENTRIES_MAX)
    }

    /// Returns twice the expected transfer time of all in-flight budgets, in milliseconds, up to `TRANSFER_MS_MAX`.
    pub(super) fn transfer_ms(&self) -> u64 {
        let budgets: u64 = self
            .open
            .values()
            .map(|request| u64::from(request.want.budget))
            .sum();
        budgets
            .saturating_mul(2_000)
            .checked_div(self.rate)
            .unwrap_or(0)
            .min(TRANSFER_MS_MAX)
    }

    /// Records that a request was sent.
    pub(super) fn begin(&mut self, now: MonoMs, want: Want) {
        debug_assert!(
            !self.open.contains_key(&want.request),
            "requests in flight have distinct IDs"
        );
        debug_assert!(want.from <= want.to, "a peer rejects a reversed range");
        debug_assert!(
            (BUDGET_MIN..=BUDGET_MAX).contains(&want.budget),
            "a peer would serve another budget than the timeout assumes"
        );

        // Time without a request says nothing about the link's throughput.
        if self.open.is_empty() {
            self.begin_sample(now);
        }

        let start = if want.classes.is_newest_first() {
            want.to
        } else {
            want.from
        };
        let request = OpenRequest {
            want,
            sent_at: now,
            progress_at: now,
            has_delivered: false,
            received: 0,
            served: SeqRange::new(start, start),
            has_bulk: false,
            has_rejections: false,
            newer: None,
            bytes: 0,
        };
        self.open.insert(want.request, request);
    }

    /// Records that an entry in a request's range has arrived, and returns that request.
    pub(crate) fn mark_delivered(&mut self, request: u32) -> Option<Want> {
        let request = self.open.get_mut(&request)?;
        request.has_delivered = true;
        Some(request.want)
    }

    /// Records that a response contained `range` of `log` in a format of a later version.
    ///
    /// This does not postpone the timeout, because a peer can invent such entries.
    pub(crate) fn mark_newer(&mut self, request: u32, log: vatra_protocol::LogId, range: SeqRange) {
        let Some(request) = self.open.get_mut(&request) else {
            return;
        };

        let range = range.intersection(request.want.range());
        if request.want.log == log && !range.is_empty() {
            request.newer = Some(request.newer.map_or(range, |newer| newer.hull(range)));
            self.fruitless_responses = 0;
        }
    }

    /// Records one frame of a response.
    pub(crate) fn record_progress(&mut self, now: MonoMs, request: u32, frame: FrameProgress) {
        debug_assert!(frame.accepted <= frame.entries);

        self.update_averages(now, frame.entries, frame.bytes);
        if frame.entries > 0 {
            self.fruitless_responses = 0;
        }

        if frame.accepted > 0 {
            // Responses share the bandwidth of a slow link, so progress on one resets the timeouts of all.
            for request in self.open.values_mut() {
                request.progress_at = now;
            }
        }

        if let Some(request) = self.open.get_mut(&request) {
            request.received += frame.accepted;
            request.bytes = request.bytes.saturating_add(frame.bytes);
            request.has_bulk |= frame.has_bulk;
            request.has_rejections |= frame.accepted < frame.entries;
            if let Some(span) = frame.span {
                debug_assert_eq!(
                    span.intersection(request.want.range()),
                    span,
                    "only requested entries count as served"
                );
                request.served = request.served.hull(span);
            }
        }
    }

    /// Postpones the timeouts of the backlog requests whose responses are queued behind the pushed entry `header`.
    ///
    /// Each repetition of such a request would add another copy of its entries to that queue.
    pub(crate) fn record_push(&mut self, now: MonoMs, header: &EntryHeader) {
        for request in self.open.values_mut() {
            let want = request.want;
            if want.log == header.log && header.seq.0 < want.to && !want.classes.is_prioritised() {
                request.progress_at = now;
            }
        }
    }

    fn update_averages(&mut self, now: MonoMs, entries: u64, bytes: u64) {
        if let Some(each) = bytes.checked_div(entries) {
            self.entry_bytes = (3 * self.entry_bytes + each) / 4;
        }

        self.sample_bytes = self.sample_bytes.saturating_add(bytes);

        let ms = now.since(self.sample_started);
        if ms >= RATE_WINDOW_MS {
            let rate = self.sample_bytes.saturating_mul(1000) / ms;
            self.rate = if self.rate == 0 {
                rate
            } else {
                (3 * self.rate + rate) / 4
            };
            self.begin_sample(now);
        }
    }

    fn begin_sample(&mut self, now: MonoMs) {
        self.sample_started = now;
        self.sample_bytes = 0;
    }

    /// Completes a request, and adjusts the budget according to the size and duration of its response.
    pub(super) fn finish(
        &mut self,
        now: MonoMs,
        request: u32,
        rtt_ms: u64,
        more: bool,
    ) -> Option<OpenRequest> {
        let request = self.open.remove(&request)?;
        let took = now.since(request.sent_at);

        // A small response is fast on any link, so it is no reason to raise the budget.
        let is_full =
            (more && request.received > 0) || request.bytes >= u64::from(request.want.budget) / 2;
        let is_small_window =
            request.want.classes.is_newest_first() && request.want.budget < self.budget;
        if is_full && !is_small_window && took < QUICK_MS + 2 * rtt_ms {
            self.budget = self.budget.saturating_mul(2).min(BUDGET_MAX);
        } else if took > SLOW_MS + 4 * rtt_ms {
            self.budget = (self.budget / 2).max(BUDGET_MIN);
        }

        if request.received > 0 {
            self.stalls = self.stalls.saturating_sub(1);
        }
        if request.bytes == 0 {
            self.fruitless_responses = self.fruitless_responses.saturating_add(1);
        }

        Some(request)
    }

    /// Counts a stall and backs off after a response with `more` but no entries. The peer is either busy or lying.
    pub(crate) fn defer(&mut self, now: MonoMs) {
        self.stalls = (self.stalls + 1).min(STALLS_MAX);
        self.backoff_until = Some(now.plus(BUSY_BACKOFF_MS));
    }

    /// Counts a response that was empty although the peer had claimed its entries, and backs off exponentially after too
    /// many. Heights are unsigned, so false claims must stay cheap to disprove.
    pub(crate) fn record_empty(&mut self, now: MonoMs) {
        // The count is capped, so that an honest peer can make up for a burst of empty responses.
        self.empty_responses = (self.empty_responses + 1).min(2 * EMPTY_RESPONSES_MAX);

        if let Some(times) = self.empty_responses.checked_sub(EMPTY_RESPONSES_MAX) {
            let backoff = now.plus(EMPTY_BACKOFF.delay_ms(times));
            self.backoff_until = self.backoff_until.max(Some(backoff));
        }
    }

    /// Returns the penalty that the peer must not escape by reconnecting, if its link ends `now`.
    pub(super) fn penalty(&self, now: MonoMs) -> Option<Penalty> {
        (self.empty_responses >= EMPTY_RESPONSES_MAX).then_some(Penalty {
            empty_responses: self.empty_responses,
            backoff_until: self.backoff_until,
            expires: now.plus(PENALTY_MS),
        })
    }

    /// Applies the penalty of the previous link, unless it has expired.
    pub(super) fn resume_penalty(&mut self, now: MonoMs, penalty: Penalty) {
        if now < penalty.expires {
            self.empty_responses = penalty.empty_responses;
            self.backoff_until = penalty.backoff_until.filter(|until| *until > now);
        }
    }

    /// Counts a useful response. It makes up for only one empty response, because a malicious peer can mix true and
    /// false claims.
    pub(crate) fn record_useful(&mut self) {
        self.empty_responses = self.empty_responses.saturating_sub(1);
    }

    /// Returns whether the peer has stalled or has failed to serve an entry that it claimed, and has not made up for it.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.empty_responses > 0 || self.stalls > 0
    }

    /// Returns whether so many responses in a row had no entries that the peer's claims should be tested.
    pub(crate) fn needs_proof(&self) -> bool {
        self.fruitless_responses >= FRUITLESS_RESPONSES_MAX
    }

    /// Removes timed-out requests and halves the budget if there were any. Also clears an expired backoff.
    pub(super) fn cancel_stalled(&mut self, now: MonoMs, stalled: &[OpenRequest]) {
        self.backoff_until = self.backoff_until.filter(|until| *until > now);
        for request in stalled {
            self.open.remove(&request.want.request);
        }
        if !stalled.is_empty() {
            self.budget = (self.budget / 2).max(BUDGET_MIN);
            self.stalls = (self.stalls + 1).min(STALLS_MAX);
        }
    }

    /// Removes and returns all in-flight requests.
    pub(crate) fn drain(&mut self) -> Vec<OpenRequest> {
        std::mem::take(&mut self.open).into_values().collect()
    }
}
