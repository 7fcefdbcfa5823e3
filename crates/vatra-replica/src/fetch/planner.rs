//! Catch-up: which missing range is asked of which peer. [`super::answers`] follows what becomes of it.
//!
//! A missing range is asked of exactly one peer at a time; another gets it only when the first stops making
//! progress or says it is done. Urgent entries of a large gap are asked for first; then the rest of it is swept,
//! newest first, without them.

use std::collections::BTreeSet;

use vatra_model::limits::AHEAD_ENTRIES_MAX;
use vatra_model::wire::{Want, WantClasses};
use vatra_model::{LogId, MemberCode, MonoMs, NodeKey};

use super::ranges::{newest, without};
use super::urgent::UrgentCoverage;
use super::{Fetch, Fetcher};
use crate::input::{Effect, Now};
use crate::log::LogState;
use crate::peer::{OpenRequest, Peer};

/// Requests under way per peer; and those for urgent entries alone, which never wait for the others.
const WANTS_PER_PEER: usize = 3;
const URGENT_WANTS_PER_PEER: usize = 3;
/// Requests given out by one planning, over all peers.
const WANTS_PER_PLAN: usize = 64;
/// Held entries in a row that are worth being left out of a sweep.
const STORED_RUN_MIN: u64 = 32;
/// How long a push is waited on at most while pushes of the log keep coming, in milliseconds.
const PUSHES_WAIT_MS_MAX: u64 = 10_000;
/// Gaps of one log that a planning looks at.
const GAPS_MAX: usize = 16;

/// Heights announced and given time to come by push before they are pulled.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchState {
    /// Entries below this may be pulled.
    fetch_below: u64,
    /// A height that becomes ripe after a while.
    grace: Option<GracePeriod>,
    pub(crate) urgent: UrgentCoverage,
    /// Ranges of which the urgent entries were asked for and the rest was not.
    sweeps: Vec<(u64, u64)>,
    /// Ranges below this were put into `sweeps` before.
    swept_to: u64,
    /// When something of this log was asked for last: the longest waiting comes first.
    last_requested: MonoMs,
}

/// An announced height that pushes may still bring.
#[derive(Clone, Copy, Debug)]
struct GracePeriod {
    height: u64,
    due: MonoMs,
    /// However long pushes keep coming, it is not waited on after this.
    latest: MonoMs,
}

impl FetchState {
    /// Urgent entries of a range are asked for: the rest of it is to be swept, but for long runs that are held.
    fn begin_sweep(&mut self, (from, to): (u64, u64), state: Option<&LogState>) {
        let from = from.max(self.swept_to);
        if from < to {
            match state {
                Some(state) => self.sweeps.extend(coalesce_gaps(state.gaps(from, to))),
                None => self.sweeps.push((from, to)),
            }
            self.swept_to = to;
        }
    }

    /// The next part to sweep: above what is held, below what the peer holds; the newest, or the oldest.
    fn next_sweep(&self, height: u64, top: u64, max_entries: u64, oldest: bool) -> Option<(u64, u64)> {
        let clipped = self.sweeps.iter().map(|(from, to)| ((*from).max(height), (*to).min(top)));
        let open = clipped.filter(|(from, to)| from < to);
        if oldest {
            let (from, to) = open.min()?;
            Some((from, to.min(from.saturating_add(max_entries))))
        } else {
            newest(open.collect(), max_entries)
        }
    }

    /// A request was answered to its end by a node of a member, or will not be; what is left of it may be asked for
    /// again.
    pub(super) fn record_response(&mut self, request: &OpenRequest, is_whole: bool, by: Option<MemberCode>) {
        self.urgent.record_response(request, is_whole, by);
        let served_to = if is_whole { request.want.to } else { request.next.min(request.want.to) };
        if request.want.classes == WantClasses::Rest && served_to < request.want.to {
            self.sweeps.push((served_to, request.want.to));
        }
    }

    /// How many ranges are remembered.
    pub(crate) fn ranges(&self) -> usize {
        self.urgent.len() + self.sweeps.len()
    }

    pub(crate) fn clear_sweeps(&mut self) {
        self.sweeps.clear();
    }

    /// What came was lost again.
    pub(crate) fn clear_responses(&mut self) {
        *self = FetchState {
            fetch_below: self.fetch_below,
            grace: self.grace,
            last_requested: self.last_requested,
            ..FetchState::default()
        };
    }

    fn remove_sweep(&mut self, range: (u64, u64)) {
        self.sweeps = without(std::mem::take(&mut self.sweeps), range);
    }
}

impl Fetch {
    /// When the next announcement ripens.
    pub(crate) fn next_grace_end(&self) -> Option<MonoMs> {
        self.states.values().filter_map(|fetch| fetch.grace.map(|grace| grace.due)).min()
    }
}

impl Fetcher<'_> {
    /// Entries below `height` were announced; those that have not come by `due` are pulled.
    pub(crate) fn expect_push(&mut self, now: Now, log: LogId, height: u64, wait_ms: u64) {
        if self.fetch.rejected_logs.contains_key(&log) {
            return;
        }
        let fetch = self.fetch.states.entry(log).or_default();
        if height <= fetch.fetch_below {
            self.fetch.is_plan_stale = true;
            self.fetch.changed.insert(log);
        } else if fetch.grace.is_none() {
            let latest = now.mono.plus(PUSHES_WAIT_MS_MAX);
            fetch.grace = Some(GracePeriod { height, due: now.mono.plus(wait_ms), latest });
        }
    }

    /// Everything that peers are known to hold of a log may be pulled now.
    pub(crate) fn allow_fetch(&mut self, log: LogId) {
        if self.fetch.rejected_logs.contains_key(&log) {
            return;
        }
        let target = self.target(&log);
        let fetch = self.fetch.states.entry(log).or_default();
        fetch.fetch_below = fetch.fetch_below.max(target);
        fetch.grace = None;
        self.fetch.changed.insert(log);
    }

    /// Ends the grace periods whose time has come. What pushes are just bringing is given more time, so that a
    /// slow link does not carry it twice.
    pub(crate) fn end_grace_periods(&mut self, now: Now) {
        if self.fetch.next_grace_end().is_none_or(|due| due > now.mono) {
            return;
        }
        let wait = self.peers.push_wait_ms();
        let mut expired = Vec::new();
        for (log, fetch) in &mut self.fetch.states {
            let Some(grace) = fetch.grace.filter(|grace| grace.due <= now.mono) else { continue };
            if now.mono < grace.latest && is_growing(self.logs.get(log), now.mono, wait) {
                fetch.grace = Some(GracePeriod { due: now.mono.plus(wait).min(grace.latest), ..grace });
                continue;
            }
            fetch.fetch_below = fetch.fetch_below.max(grace.height);
            fetch.grace = None;
            self.fetch.is_plan_stale = true;
            self.fetch.changed.insert(*log);
            expired.push(*log);
        }
        for log in expired {
            let target = self.target(&log);
            if target > self.fetch.states[&log].fetch_below {
                self.expect_push(now, log, target, wait);
            }
        }
    }

    /// Everything that peers are known to hold and no push is just bringing may be pulled now.
    pub(crate) fn allow_fetch_of_all(&mut self, now: Now) {
        let wait = self.peers.push_wait_ms();
        let known: BTreeSet<LogId> =
            self.peers.iter().flat_map(|(_, peer)| peer.heights.iter().map(|(log, _)| *log)).collect();
        for log in known {
            let target = self.target(&log);
            if target <= accepted_height(self.logs.get(&log)) {
                continue;
            }
            if is_growing(self.logs.get(&log), now.mono, wait) {
                self.expect_push(now, log, target, wait);
            } else {
                self.allow_fetch(log);
            }
        }
        self.fetch.is_plan_stale = true;
    }

    /// The greatest height of a log that any linked peer is known to hold.
    fn target(&self, log: &LogId) -> u64 {
        self.peers.highest(log).min(self.logs.end(log))
    }

    /// Drops requests without progress; then, if what comes can be written, asks for what is missing and free.
    pub(crate) fn plan(&mut self, now: Now, takes_writes: bool, effects: &mut Vec<Effect>) {
        self.fetch.is_plan_stale = false;
        self.drop_stalled(now);
        if !takes_writes {
            return;
        }
        self.request_unsaved(now, effects);
        let mut left = WANTS_PER_PLAN;
        for urgent in [true, false] {
            // Once a peer takes no more, its claims are left out: however many it makes, looking at them takes little.
            while left > 0 && self.request_round_robin(now, urgent, &mut left, effects) {}
        }
        self.remove_completed();
    }

    /// Asks for one range of each log in turn, so that one with a long backlog delays no other, until a peer takes no
    /// more requests or all had their turn; whether anything was asked for.
    fn request_round_robin(&mut self, now: Now, urgent: bool, left: &mut usize, effects: &mut Vec<Effect>) -> bool {
        let mut is_sent = false;
        for log in self.lagging_logs(urgent) {
            if *left == 0 {
                break;
            }
            if let Some(key) = self.request_range(now, log, urgent, effects) {
                (is_sent, *left) = (true, *left - 1);
                if !self.peers.get(&key).is_some_and(|peer| has_free_slot(peer, urgent)) {
                    break;
                }
            }
        }
        is_sent
    }

    /// Logs of which peers that take requests hold more, the longest waiting first.
    fn lagging_logs(&self, urgent: bool) -> Vec<LogId> {
        let mut open = BTreeSet::new();
        for peer in self.peers.iter().map(|(_, peer)| peer).filter(|peer| has_free_slot(peer, urgent)) {
            for (log, height) in peer.heights.iter() {
                if let Some(fetch) = self.fetch.states.get(log)
                    && fetch.fetch_below.min(*height) > accepted_height(self.logs.get(log))
                {
                    open.insert((fetch.last_requested, *log));
                }
            }
        }
        open.into_iter().map(|(_, log)| log).collect()
    }

    /// Of logs that grew, or of which peers hold less than was said, nothing more may be left to ask for.
    fn remove_completed(&mut self) {
        for log in std::mem::take(&mut self.fetch.changed) {
            let Some(fetch) = self.fetch.states.get(&log).filter(|fetch| fetch.grace.is_none()) else { continue };
            if fetch.fetch_below.min(self.target(&log)) <= accepted_height(self.logs.get(&log)) {
                self.fetch.states.remove(&log);
            }
        }
    }

    /// Asks one peer for one range of a log; that peer, or `None` when nothing of it is both missing and free.
    ///
    /// Each peer is only considered for what it is known to hold, so that one that claims too much keeps nobody
    /// else from being asked.
    fn request_range(&mut self, now: Now, log: LogId, urgent: bool, effects: &mut Vec<Effect>) -> Option<NodeKey> {
        let height = accepted_height(self.logs.get(&log));
        let fetch_below = self.fetch.states[&log].fetch_below.min(self.logs.end(&log));
        let is_free = |peer: &Peer| has_free_slot(peer, urgent) && peer.heights.of(&log) > height;
        let rank =
            |peer: &Peer| (peer.requests.stalls(), peer.path.cost(), peer.requests.iter().len(), peer.path.rtt_ms());
        let free = self.peers.iter().filter(|(_, peer)| is_free(peer));
        let mut free: Vec<_> = free.map(|(key, peer)| (rank(peer), *key, peer)).collect();
        free.sort_unstable_by_key(|(rank, key, _)| (*rank, *key));
        let found = free.into_iter().find_map(|(_, key, peer)| {
            let top = fetch_below.min(peer.heights.of(&log));
            let part = if urgent { self.urgent_range(&log, top, &key) } else { self.next_range(&log, top, peer) };
            part.map(|part| (key, part))
        });
        let (key, ((from, to), classes)) = found?;
        let budget = self.peers.get(&key)?.requests.budget();
        self.peers.request(now, key, Want { request: 0, log, from, to, classes, budget }, effects)?;
        let fetch = self.fetch.states.entry(log).or_default();
        fetch.last_requested = now.mono;
        match classes {
            WantClasses::Priority | WantClasses::Urgent => fetch.begin_sweep((from, to), self.logs.get(&log)),
            WantClasses::Rest => fetch.remove_sweep((from, to)),
            WantClasses::Flash | WantClasses::All => {}
        }
        Some(key)
    }

    /// Requests for a log that keep a peer from being asked for the same: those of peers that let no more requests go
    /// than it. One that claims much and gives nothing delays others by one time-out.
    pub(crate) fn blocking_requests(&self, log: &LogId, peer: &Peer) -> Vec<Want> {
        let others = self.peers.iter().map(|(_, other)| &other.requests);
        let others = others.filter(|other| other.stalls() <= peer.requests.stalls());
        others.flat_map(|other| other.iter()).map(|request| request.want).filter(|want| want.log == *log).collect()
    }

    /// The newest missing range below `top` that is not being asked for; the oldest while much is held beyond
    /// the gap, or will be. What is to be swept comes first, as it has holes where urgent entries came already.
    fn next_range(&self, log: &LogId, top: u64, peer: &Peer) -> Option<((u64, u64), WantClasses)> {
        let (state, max_entries) = (self.logs.get(log), peer.requests.entries_per_request());
        let in_flight = self.blocking_requests(log, peer);
        let non_urgent = in_flight.iter().filter(|want| !want.classes.is_urgent());
        let coming: u64 = non_urgent.map(|want| want.to.saturating_sub(want.from)).sum();
        let ahead = state.map_or(0, LogState::ahead_count) as u64;
        let expected = ahead.saturating_add(coming);
        let is_full = state.is_some_and(|state| ahead > 0 && self.logs.is_ahead_quota_reached(state.member()));
        let oldest_first = is_full || expected >= AHEAD_ENTRIES_MAX as u64 / 2;
        let lowest = accepted_height(state);
        if expected + max_entries > AHEAD_ENTRIES_MAX as u64
            && in_flight.iter().any(|want| !want.classes.is_urgent() && want.from <= lowest && lowest < want.to)
        {
            // The oldest missing entry is on its way; until it comes there is no room for more.
            return None;
        }
        let fetch = &self.fetch.states[log];
        if let Some(sweep) = fetch.next_sweep(accepted_height(state), top, max_entries, oldest_first) {
            return Some((sweep, WantClasses::Rest));
        }
        let mut gaps = match state {
            None => vec![(0, top)],
            Some(state) if oldest_first => state.gaps(0, top).take(GAPS_MAX).collect(),
            Some(state) => state.gaps(0, top).rev().take(GAPS_MAX).collect(),
        };
        let excluded = in_flight.iter().map(|want| (want.from, want.to)).chain(fetch.sweeps.iter().copied());
        for excluded in excluded {
            gaps = without(gaps, excluded);
        }
        if oldest_first {
            let (from, to) = gaps.into_iter().filter(|(from, to)| from < to).min()?;
            return Some(((from, to.min(from.saturating_add(max_entries))), WantClasses::All));
        }
        Some((newest(gaps, max_entries)?, WantClasses::All))
    }
}

/// Missing ranges, with what is held between them where that is not worth being left out.
fn coalesce_gaps(gaps: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut sweeps: Vec<(u64, u64)> = Vec::new();
    for (from, to) in gaps {
        match sweeps.last_mut() {
            Some(last) if from - last.1 < STORED_RUN_MIN => last.1 = to,
            _ => sweeps.push((from, to)),
        }
    }
    sweeps
}

/// Whether a peer may be asked for something more.
fn has_free_slot(peer: &Peer, urgent: bool) -> bool {
    let same = || peer.requests.iter().filter(|request| request.want.classes.is_urgent() == urgent).count();
    let limit = if urgent { URGENT_WANTS_PER_PEER } else { WANTS_PER_PEER };
    peer.greeted && peer.requests.backoff_until().is_none() && same() < limit
}

/// Whether pushes have lately made the contiguous part of a log longer.
pub(crate) fn is_growing(state: Option<&LogState>, now: MonoMs, within_ms: u64) -> bool {
    state.is_some_and(|state| state.is_growing(now, within_ms))
}

pub(crate) fn accepted_height(state: Option<&LogState>) -> u64 {
    state.map_or(0, |state| state.accepted().height)
}
