//! Requests for entries that a peer has not finished answering, and how much it is asked for at once.

use std::collections::BTreeMap;

use vatra_model::MonoMs;
use vatra_model::wire::Want;

use crate::gossip::Cost;

/// Smallest budget of one request, in bytes; the first on a metered link.
pub(crate) const BUDGET_MIN: u32 = 64 * 1024;
/// First budget on another link: nothing is known of its rate yet, and answers that are too large for it would
/// look like a stall.
const BUDGET_START: u32 = 128 * 1024;
/// Largest budget of one request.
pub(crate) const BUDGET_MAX: u32 = 4 * 1024 * 1024;
/// Entries in a row that one request asks for, at least and at most.
const WANT_ENTRIES: (u64, u64) = (1, 4096);
/// Bytes of an entry before any came.
const ENTRY_BYTES_START: u64 = 512;
/// Time over which the rate of answers is counted at least, in milliseconds.
const RATE_WINDOW_MS: u64 = 500;
/// Time that a slow rate adds to patience at most, in milliseconds.
const TRANSFER_MS_MAX: u64 = 30_000;
/// A full answer that comes within this time, and two round trips, may be twice as large next time, in milliseconds.
const QUICK_MS: u64 = 500;
/// One that takes longer than this, and four round trips, half as large.
const SLOW_MS: u64 = 3_000;
/// A peer that promised more and gave nothing is left alone for this long, in milliseconds.
const BUSY_BACKOFF_MS: u64 = 1_000;
/// Answers without an entry in a row after which a peer is left alone after each.
const EMPTY_RESPONSES_MAX: u32 = 8;
/// For how long, in milliseconds: twice as long each time, up to the second.
const EMPTY_BACKOFF_MS: u64 = 200;
const EMPTY_BACKOFF_MS_MAX: u64 = 3_200;
/// Stalls that are counted against a peer at most.
const STALLS_MAX: u32 = 16;

/// A request under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenRequest {
    pub(crate) want: Want,
    pub(super) sent_at: MonoMs,
    pub(super) progress_at: MonoMs,
    /// An entry of what was asked for came, whether it could be kept or not.
    pub(crate) has_delivered: bool,
    /// Entries that came and are held now; what was refused does not count.
    pub(crate) received: u64,
    /// The place after the last of them.
    pub(crate) next: u64,
    /// Bytes that came.
    pub(crate) bytes: u64,
}

/// What a peer is asked for, and how well it answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    open: BTreeMap<u32, OpenRequest>,
    /// Bytes that one request may bring; grows while answers are quick.
    budget: u32,
    /// Requests that it let go without progress, less those that it answered since: others are asked first.
    stalls: u32,
    /// Nothing is asked of it before this.
    backoff_until: Option<MonoMs>,
    /// Answers in a row without an entry.
    empty_responses: u32,
    /// Uncompressed bytes a second that its answers bring, smoothed; 0 before the first.
    rate: u64,
    /// Bytes that came since, for the next look at the rate.
    sample: (MonoMs, u64),
    /// Bytes of one entry of its answers, smoothed.
    entry_bytes: u64,
}

impl Requests {
    pub(super) fn new(cost: Cost, since: MonoMs) -> Requests {
        let budget = if cost == Cost::Metered { BUDGET_MIN } else { BUDGET_START };
        Requests { budget, sample: (since, 0), entry_bytes: ENTRY_BYTES_START, ..Requests::default() }
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &OpenRequest> {
        self.open.values()
    }

    pub(crate) fn get(&self, request: u32) -> Option<&OpenRequest> {
        self.open.get(&request)
    }

    /// Bytes that the next request may bring.
    pub(crate) fn budget(&self) -> u32 {
        self.budget
    }

    pub(crate) fn stalls(&self) -> u32 {
        self.stalls
    }

    pub(crate) fn backoff_until(&self) -> Option<MonoMs> {
        self.backoff_until
    }

    /// How many entries in a row one request asks for: as many as its budget is likely to bring, so that several
    /// requests share a gap and the link never waits for the next.
    pub(crate) fn entries_per_request(&self) -> u64 {
        (u64::from(self.budget) / self.entry_bytes.max(1)).clamp(WANT_ENTRIES.0, WANT_ENTRIES.1)
    }

    /// How long all that is asked for takes at the rate at which answers come, twice, in milliseconds.
    pub(super) fn transfer_ms(&self) -> u64 {
        let budgets: u64 = self.open.values().map(|request| u64::from(request.want.budget)).sum();
        budgets.saturating_mul(2_000).checked_div(self.rate).unwrap_or(0).min(TRANSFER_MS_MAX)
    }

    /// A request is sent.
    pub(super) fn begin(&mut self, now: MonoMs, want: Want) {
        if self.open.is_empty() {
            self.sample = (now, 0);
        }
        let next = want.from;
        let request =
            OpenRequest { want, sent_at: now, progress_at: now, has_delivered: false, received: 0, next, bytes: 0 };
        self.open.insert(want.request, request);
    }

    /// An entry came that a request asked for; that request.
    pub(crate) fn mark_delivered(&mut self, request: u32) -> Option<Want> {
        let request = self.open.get_mut(&request)?;
        request.has_delivered = true;
        Some(request.want)
    }

    /// A part of an answer came, with so many entries and bytes. `held` of its entries are held now, `next` is the
    /// place after the last of them.
    pub(crate) fn record_progress(
        &mut self,
        now: MonoMs,
        request: u32,
        (accepted, next): (u64, u64),
        (entries, bytes): (u64, u64),
    ) {
        self.update_averages(now, entries, bytes);
        if accepted > 0 {
            // On a slow link several answers share the rate: any of them moving means that the link moves.
            self.open.values_mut().for_each(|request| request.progress_at = now);
        }
        if let Some(request) = self.open.get_mut(&request) {
            request.received += accepted;
            request.bytes = request.bytes.saturating_add(bytes);
            request.next = request.next.max(next.min(request.want.to));
        }
    }

    fn update_averages(&mut self, now: MonoMs, entries: u64, bytes: u64) {
        if let Some(each) = bytes.checked_div(entries) {
            self.entry_bytes = (3 * self.entry_bytes + each) / 4;
        }
        let (from, counted) = (self.sample.0, self.sample.1.saturating_add(bytes));
        let ms = now.since(from);
        self.sample.1 = counted;
        if ms >= RATE_WINDOW_MS {
            let rate = counted.saturating_mul(1000) / ms;
            self.rate = if self.rate == 0 { rate } else { (3 * self.rate + rate) / 4 };
            self.sample = (now, 0);
        }
    }

    /// A request was answered to its end, with `more` to be had. The next may bring more or less, by how long it took.
    pub(super) fn finish(&mut self, now: MonoMs, request: u32, rtt_ms: u64, more: bool) -> Option<OpenRequest> {
        let request = self.open.remove(&request)?;
        let took = now.since(request.sent_at);
        let is_full = (more && request.received > 0) || request.bytes >= u64::from(request.want.budget) / 2;
        if is_full && took < QUICK_MS + 2 * rtt_ms {
            self.budget = self.budget.saturating_mul(2).min(BUDGET_MAX);
        } else if took > SLOW_MS + 4 * rtt_ms {
            self.budget = (self.budget / 2).max(BUDGET_MIN);
        }
        self.stalls = self.stalls.saturating_sub(u32::from(request.received > 0));
        Some(request)
    }

    /// The peer says that it has something, and gives nothing: it is busy, or lies.
    pub(crate) fn defer(&mut self, now: MonoMs) {
        self.stalls = (self.stalls + 1).min(STALLS_MAX);
        self.backoff_until = Some(now.plus(BUSY_BACKOFF_MS));
    }

    /// An answer brought something, or nothing. Heights are said without a signature: however many are, asking for what
    /// is not there must take little.
    pub(crate) fn count_empty(&mut self, is_empty: bool) {
        self.empty_responses = if is_empty { self.empty_responses.saturating_add(1) } else { 0 };
    }

    /// Lets a peer rest whose answers are empty.
    pub(crate) fn back_off_if_empty(&mut self, now: MonoMs) {
        if let Some(times) = self.empty_responses.checked_sub(EMPTY_RESPONSES_MAX) {
            let backoff = now.plus((EMPTY_BACKOFF_MS << times.min(16)).min(EMPTY_BACKOFF_MS_MAX));
            self.backoff_until = Some(self.backoff_until.map_or(backoff, |until| until.max(backoff)));
        }
    }

    /// Gives up requests that made no progress, and ends a rest that is over.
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

    /// Gives up all requests.
    pub(crate) fn drain(&mut self) -> Vec<OpenRequest> {
        std::mem::take(&mut self.open).into_values().collect()
    }
}
