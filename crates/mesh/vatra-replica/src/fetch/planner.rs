//! Anti-entropy planner: decides which missing range to request from which peer.
//!
//! Each range is requested from one peer at a time. It moves to another peer only when the first stalls or finishes its
//! response (see `responses`). The prioritised classes of a gap are requested first. A *sweep* requests the other
//! classes separately, so that no entry is transferred twice. See docs/design/gossip.md.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::vec;

use vatra_protocol::limits::{AHEAD_ENTRIES_MAX, AHEAD_RESERVE};
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{LogId, MemberCode, MonoMs, NodeKey, SeqRange};

use super::prioritised::Coverage;
use super::ranges::{Ranges, newest, oldest, without};
use super::responses::Completion;
use super::spare_links::{must_wait_for, requestable_height};
use super::{Fetch, Fetcher};
use crate::input::{Effect, Now};
use crate::log::LogState;
use crate::peer::{OpenRequest, Peer};

/// Maximum number of full-sized requests in flight per peer and pass. Each pass has its own limits, so that urgent
/// requests never wait for others.
const FULL_WANTS_PER_PASS: u64 = 3;
/// Maximum number of requests in flight per peer and pass, however short their ranges are.
const WANTS_PER_PASS: u64 = 8;
/// Maximum number of requests that one plan issues across all peers.
const WANTS_PER_PLAN: usize = 64;
/// Minimum number of consecutive stored entries for which a sweep is split in two.
const STORED_RUN_MIN: u64 = 32;
/// Maximum time to defer a fetch while pushes keep extending the log, in milliseconds.
const PUSHES_WAIT_MS_MAX: u64 = 10_000;
/// Maximum number of gaps per log that the planner considers for one request.
const GAPS_MAX: usize = 16;

/// One of the two passes of a plan. Each has its own request slots at every peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// Requests whose responses are sent ahead of the bulk lane.
    Prioritised,
    /// Requests for everything else.
    Backlog,
}

/// The part of a log that one request asks for.
pub(super) struct Part {
    pub(super) range: SeqRange,
    pub(super) classes: WantClasses,
    /// See [`Want::budget`].
    pub(super) budget: u32,
}

/// Catch-up state of one log.
#[derive(Clone, Debug, Default)]
pub(crate) struct FetchState {
    /// The height below which entries may be requested.
    fetch_below: u64,
    /// An announced height that may be requested once its grace period ends.
    grace: Option<GracePeriod>,
    pub(super) coverage: Coverage,
    /// Ranges whose routine and bulk entries have yet to be requested.
    sweeps: Vec<SeqRange>,
    /// The ranges that have been added to `sweeps`.
    swept: Ranges,
    /// The time of the last request for this log. The log that has waited longest is requested first.
    last_requested: MonoMs,
}

/// A delay that lets announced entries arrive by push before they are requested.
#[derive(Clone, Copy, Debug)]
struct GracePeriod {
    height: u64,
    due: MonoMs,
    /// The limit to which `due` can be extended while pushes keep arriving.
    latest: MonoMs,
}

impl FetchState {
    /// Returns the next range to sweep between our height and the peer's, taken from the oldest or the newest end.
    fn next_sweep(
        &self,
        height: u64,
        top: u64,
        max_entries: u64,
        oldest_first: bool,
    ) -> Option<SeqRange> {
        let open = self
            .sweeps
            .iter()
            .map(|sweep| sweep.intersection(SeqRange::new(height, top)))
            .collect();
        if oldest_first {
            oldest(open, max_entries)
        } else {
            newest(open, max_entries)
        }
    }

    /// Records that a request completed or was cancelled. The unserved remainder of a sweep is queued again.
    pub(super) fn record_response(&mut self, request: &OpenRequest, completion: Completion) {
        self.coverage.record_response(request, completion);

        let want = request.want;
        let served_to = completion.served(request).to;
        if matches!(want.classes, WantClasses::Rest | WantClasses::Bulk) && served_to < want.to {
            self.sweeps.push(SeqRange::new(served_to, want.to));
        }
    }

    /// Returns the number of tracked ranges.
    pub(crate) fn ranges(&self) -> usize {
        self.coverage.len() + self.sweeps.len() + self.swept.0.len()
    }

    pub(crate) fn clear_sweeps(&mut self) {
        self.sweeps.clear();
    }

    /// Discards sweeps and coverage, but keeps the fetch limit and the timers.
    pub(crate) fn clear_responses(&mut self) {
        *self = FetchState {
            fetch_below: self.fetch_below,
            grace: self.grace,
            last_requested: self.last_requested,
            ..FetchState::default()
        };
    }

    fn remove_sweep(&mut self, range: SeqRange) {
        self.sweeps = without(std::mem::take(&mut self.sweeps), range);
    }
}

impl Fetch {
    /// Returns the time at which the next grace period ends.
    pub(crate) fn next_grace_end(&self) -> Option<MonoMs> {
        self.states
            .values()
            .filter_map(|fetch| fetch.grace.map(|grace| grace.due))
            .min()
    }
}

impl Fetcher<'_> {
    /// Gives the announced entries below `height` up to `wait_ms` to arrive by push before they are requested.
    pub(crate) fn expect_push(&mut self, now: Now, log: LogId, height: u64, wait_ms: u64) {
        if self.fetch.rejected_logs.contains_key(&log) {
            return;
        }

        let fetch = self.fetch.states.entry(log).or_default();
        if height <= fetch.fetch_below {
            self.fetch.is_plan_stale = true;
            self.fetch.changed.insert(log);
        } else if fetch.grace.is_none() {
            // A running period is not restarted, or a stream of announcements could postpone the request forever.
            let latest = now.mono.plus(PUSHES_WAIT_MS_MAX);
            fetch.grace = Some(GracePeriod {
                height,
                due: now.mono.plus(wait_ms),
                latest,
            });
        }
    }

    /// Allows all entries of a log that peers are known to have to be requested immediately.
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

    /// Ends expired grace periods.
    ///
    /// A period is extended while pushes are still arriving, so that a slow link does not carry the same entries twice.
    pub(crate) fn end_grace_periods(&mut self, now: Now) {
        if self.fetch.next_grace_end().is_none_or(|due| due > now.mono) {
            return;
        }

        let wait = self.peers.push_wait_ms();
        let mut expired = Vec::new();
        for (log, fetch) in &mut self.fetch.states {
            let Some(grace) = fetch.grace.filter(|grace| grace.due <= now.mono) else {
                continue;
            };

            if now.mono < grace.latest && is_growing(self.logs.get(log), now.mono, wait) {
                fetch.grace = Some(GracePeriod {
                    due: now.mono.plus(wait).min(grace.latest),
                    ..grace
                });
                continue;
            }

            fetch.fetch_below = fetch.fetch_below.max(grace.height);
            fetch.grace = None;
            self.fetch.is_plan_stale = true;
            self.fetch.changed.insert(*log);
            expired.push(*log);
        }

        // Heights announced during a grace period get a grace period of their own.
        for log in expired {
            let target = self.target(&log);
            if target > self.fetch.states[&log].fetch_below {
                self.expect_push(now, log, target, wait);
            }
        }
    }

    /// Allows every lagging log to be requested. Logs that are still receiving pushes get a grace period first.
    pub(crate) fn allow_fetch_of_all(&mut self, now: Now) {
        let wait = self.peers.push_wait_ms();
        let mut ahead = BTreeSet::new();
        for (_, peer) in self.peers.iter() {
            // Both sides are sorted by log, so one pass compares them.
            let mut ours = self.logs.iter().peekable();
            for (log, height) in peer.heights.iter() {
                while ours.next_if(|(other, _)| *other < log).is_some() {}
                let state = ours
                    .next_if(|(other, _)| *other == log)
                    .map(|(_, state)| state);
                if *height > accepted_height(state) {
                    ahead.insert(*log);
                }
            }
        }

        for log in ahead {
            let target = self.target(&log);
            if target <= accepted_height(self.logs.get(&log)) {
                continue;
            }

            // This node may have lost entries since it had what a spare peer reported.
            for key in Vec::from_iter(self.peers.spare()) {
                self.record_claim(now, key, log);
            }

            if is_growing(self.logs.get(&log), now.mono, wait) {
                self.expect_push(now, log, target, wait);
            } else {
                self.allow_fetch(log);
            }
        }

        self.fetch.is_plan_stale = true;
    }

    /// Returns the highest height of a log reported by any linked peer, capped at the log's end.
    fn target(&self, log: &LogId) -> u64 {
        self.peers.highest(log).min(self.logs.end(log))
    }

    /// Cancels stalled requests and, if the store accepts writes, requests missing ranges that are not in flight.
    pub(crate) fn plan(&mut self, now: Now, takes_writes: bool, effects: &mut Vec<Effect>) {
        self.fetch.is_plan_stale = false;
        self.drop_stalled(now);
        if !takes_writes {
            return;
        }

        // The passes below request only entries below a reported height, and would miss some of these.
        self.request_unsaved(now, effects);
        self.request_dependencies(now, effects);
        self.review_claims(now, effects);

        let mut left = WANTS_PER_PLAN;
        for pass in [Pass::Prioritised, Pass::Backlog] {
            // Each pass excludes peers that have no free request slot, so planning stays cheap however many logs they
            // claim.
            while left > 0 && self.request_round_robin(now, pass, &mut left, effects) {}
        }

        self.remove_completed();
    }

    /// Requests up to one range per log, so that a long backlog does not starve other logs.
    ///
    /// The pass ends early when a peer runs out of request slots. Returns whether any request was sent.
    fn request_round_robin(
        &mut self,
        now: Now,
        pass: Pass,
        left: &mut usize,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut is_sent = false;
        let mut turns = self.turns_of_members(self.lagging_logs(pass));
        while *left > 0
            && let Some(mut logs) = turns.pop_front()
        {
            let Some(key) = logs.find_map(|log| self.request_range(now, log, pass, effects)) else {
                continue;
            };
            is_sent = true;
            *left -= 1;

            let peer = self.peers.get(&key);
            if !peer.is_some_and(|peer| has_free_slot(peer, pass)) {
                break;
            }
            turns.push_back(logs);
        }

        is_sent
    }

    /// Groups `logs` by member, starting with the member that has waited longest. Unknown logs form one group.
    ///
    /// Members take turns, because one that floods the mesh can open any number of logs.
    fn turns_of_members(&self, logs: BTreeSet<(MonoMs, LogId)>) -> VecDeque<vec::IntoIter<LogId>> {
        let mut members: BTreeMap<Option<MemberCode>, (MonoMs, Vec<LogId>)> = BTreeMap::new();
        for (last_requested, log) in logs {
            let member = self.logs.get(&log).map(LogState::member);
            let (latest, logs) = members.entry(member).or_default();

            // The set is in ascending order of time, so the last assignment is the member's latest request.
            *latest = last_requested;
            logs.push(log);
        }

        let mut turns = Vec::from_iter(members.into_values());
        turns.sort_by_key(|(latest, _)| *latest);
        turns
            .into_iter()
            .map(|(_, logs)| logs.into_iter())
            .collect()
    }

    /// Returns the logs on which a peer with a free request slot is ahead, each with the time of its last request.
    fn lagging_logs(&self, pass: Pass) -> BTreeSet<(MonoMs, LogId)> {
        let mut open = BTreeSet::new();
        for (_, peer) in self.peers.iter() {
            if !has_free_slot(peer, pass) {
                continue;
            }

            let mut consider = |log: &LogId| {
                if let Some(fetch) = self.fetch.states.get(log)
                    && fetch.fetch_below.min(requestable_height(peer, log))
                        > accepted_height(self.logs.get(log))
                {
                    open.insert((fetch.last_requested, *log));
                }
            };

            // Iterate over the smaller set, so that old logs do not slow down every commit.
            if self.fetch.states.len() < peer.heights.iter().len() {
                for log in self.fetch.states.keys() {
                    consider(log);
                }
            } else {
                for (log, _) in peer.heights.iter() {
                    consider(log);
                }
            }
        }

        open
    }

    /// Drops the catch-up state of changed logs that have nothing left to request, or no peer to ask.
    fn remove_completed(&mut self) {
        for log in std::mem::take(&mut self.fetch.changed) {
            let Some(fetch) = self
                .fetch
                .states
                .get(&log)
                .filter(|fetch| fetch.grace.is_none())
            else {
                continue;
            };

            let state = self.logs.get(&log);
            let height = accepted_height(state);
            if fetch.fetch_below.min(self.target(&log)) > height {
                continue;
            }

            let has_gap = state.is_some_and(|state| state.ahead_count() > 0);
            let removed = self.fetch.states.remove(&log).filter(|_| has_gap);
            if let Some(coverage) = removed.and_then(|fetch| fetch.coverage.into_resumable(height))
            {
                self.fetch.states.entry(log).or_default().coverage = coverage;
            }
        }
    }

    /// Requests one range of a log from the best available peer, and returns that peer.
    ///
    /// Returns `None` if no peer has a missing range that is not already in flight. Each peer is considered only up to
    /// its own reported height, so a peer that overstates its height does not block requests to others.
    fn request_range(
        &mut self,
        now: Now,
        log: LogId,
        pass: Pass,
        effects: &mut Vec<Effect>,
    ) -> Option<NodeKey> {
        let height = accepted_height(self.logs.get(&log));
        let fetch_below = self.fetch.states[&log].fetch_below.min(self.logs.end(&log));
        self.begin_sweep(&log, SeqRange::new(height, fetch_below));

        let is_free =
            |peer: &Peer| has_free_slot(peer, pass) && requestable_height(peer, &log) > height;
        let rank = |peer: &Peer| {
            (
                peer.heights.newer.has_log(&log),
                peer.requests.stalls(),
                peer.path.cost(),
                peer.is_spare() && !peer.claims.is_announced(&log),
                peer.requests.iter().len(),
                peer.path.rtt_ms(),
            )
        };

        let mut free: Vec<_> = self
            .peers
            .iter()
            .filter(|(_, peer)| is_free(peer))
            .map(|(key, peer)| (rank(peer), *key, peer))
            .collect();
        free.sort_unstable_by_key(|(rank, key, _)| (*rank, *key));

        let found = free.into_iter().find_map(|(_, key, peer)| {
            let top = fetch_below.min(requestable_height(peer, &log));
            let part = match pass {
                Pass::Prioritised => self.prioritised_part(&log, top, &key),
                Pass::Backlog => self.backlog_part(&log, top, &key),
            };
            part.map(|part| (key, part))
        });

        let (
            key,
            Part {
                range,
                classes,
                budget,
            },
        ) = found?;
        debug_assert!(!range.is_empty(), "an empty request would waste a slot");
        debug_assert!(range.from >= height, "the prefix is not requested again");
        debug_assert!(
            range.to <= fetch_below,
            "nothing is requested during its grace period or past the end"
        );
        debug_assert!(
            self.peers.get(&key).is_some_and(
                |peer| range.to <= peer.heights.of(&log) && budget <= peer.requests.budget()
            ),
            "a request stays within the peer's height and the link's budget"
        );

        self.peers.request(
            now,
            key,
            Want {
                request: 0,
                log,
                from: range.from,
                to: range.to,
                classes,
                budget,
            },
            effects,
        )?;

        let fetch = self.fetch.states.entry(log).or_default();
        fetch.last_requested = now.mono;
        if pass == Pass::Backlog {
            fetch.remove_sweep(range);
        }

        Some(key)
    }

    /// Queues a sweep for the part of `range` that has not had one, omitting long runs of stored entries.
    fn begin_sweep(&mut self, log: &LogId, range: SeqRange) {
        let Some(fetch) = self.fetch.states.get_mut(log) else {
            return;
        };

        let mut unswept = fetch.swept.0.iter().copied().fold(vec![range], without);
        if unswept.is_empty() {
            return;
        }
        fetch.swept.add(range);

        // An erasure restarts the catch-up of its member's logs, but the requests that are in flight continue.
        for (_, peer) in self.peers.iter() {
            for want in peer.requests.iter().map(|request| request.want) {
                if want.log == *log && !want.classes.is_prioritised() {
                    unswept = without(unswept, want.range());
                }
            }
        }

        for range in unswept {
            let parts = match self.logs.get(log) {
                Some(state) => coalesce_gaps(state.gaps_across_prioritised(range)),
                None => vec![range],
            };
            fetch.sweeps.extend(parts);
        }
    }

    /// Returns the in-flight requests for `log` whose ranges must not also be requested from `peer`.
    ///
    /// Requests to peers with more stalls than `peer` are excluded. A peer that claims entries and never serves them
    /// therefore delays the others by only one timeout.
    pub(crate) fn blocking_requests(&self, log: &LogId, peer: &Peer) -> Vec<Want> {
        let others = self
            .peers
            .iter()
            .filter(|(_, other)| must_wait_for(peer, other, log))
            .map(|(_, other)| &other.requests)
            .filter(|other| other.stalls() <= peer.requests.stalls());
        others
            .flat_map(|other| other.iter())
            .map(|request| request.want)
            .filter(|want| want.log == *log)
            .collect()
    }

    /// Returns the next range below `top` to request from a peer on the bulk lane.
    ///
    /// The newest range is preferred, or the oldest if many entries are stored or expected beyond the gap. Sweeps take
    /// precedence, because they skip the prioritised entries that have already arrived.
    fn backlog_part(&self, log: &LogId, top: u64, key: &NodeKey) -> Option<Part> {
        // The origin is over its quota, so ordinary entries would be transferred only to be rejected.
        if self.logs.is_blocked(log) {
            return None;
        }

        let peer = self.peers.get(key)?;
        let state = self.logs.get(log);
        let max_entries = peer.requests.entries_per_request();
        let in_flight = self.blocking_requests(log, peer);
        let on_bulk_lane = in_flight
            .iter()
            .filter(|want| !want.classes.is_prioritised());
        let coming: u64 = on_bulk_lane
            .map(|want| want.to.saturating_sub(want.from))
            .sum();
        let ahead = state.map_or(0, LogState::ahead_count) as u64;
        let expected = ahead.saturating_add(coming);

        // Newer entries land beyond the gap, where room is limited. Only the oldest ones raise the height and free it.
        let is_full = state
            .is_some_and(|state| ahead > 0 && self.logs.is_ahead_quota_reached(state.member()));
        let oldest_first = is_full || expected >= AHEAD_ENTRIES_MAX as u64 / 2;

        let lowest = accepted_height(state);
        let is_lowest_in_flight = in_flight
            .iter()
            .any(|want| !want.classes.is_prioritised() && want.from <= lowest && lowest < want.to);
        if expected + max_entries > AHEAD_ENTRIES_MAX as u64 && is_lowest_in_flight {
            // The oldest missing entry is in flight. Until it arrives, no more entries fit beyond the gap.
            return None;
        }

        // If the oldest missing entry needs a later version, the room beyond the gap is never freed.
        let newer = &peer.heights.newer;
        let oldest_entry = SeqRange::new(lowest, top).truncated(1);
        let is_stuck = newer.overlapping(*log, oldest_entry).next().is_some();
        let has_room = expected + max_entries <= (AHEAD_ENTRIES_MAX - AHEAD_RESERVE) as u64;
        if is_stuck && (is_full || !has_room) {
            return None;
        }

        let part = |range, classes| Part {
            range,
            classes,
            budget: peer.requests.budget(),
        };

        // An empty response to a request for one class is legitimate, so it cannot expose an invented log. Request one
        // entry regardless of its class, which an honest peer must have.
        let fetch = &self.fetch.states[log];
        if peer.requests.needs_proof() && !newer.has_log(log) {
            let mut probe = oldest_entry;

            // The oldest entry of a long history would show an alert as active until its ending arrives, which is last.
            if fetch.coverage.has_urgent_backlog
                && let Some(gap) = state.and_then(|state| state.gaps(0, top).next_back())
            {
                probe = SeqRange::new(gap.to - 1, gap.to);
            }

            let is_in_flight = in_flight.iter().any(|want| {
                !want.classes.is_prioritised() && (want.from..want.to).contains(&probe.from)
            });
            return (!is_in_flight && !probe.is_empty()).then(|| part(probe, WantClasses::All));
        }

        if self.awaits_urgent(log, top, key) {
            return None;
        }

        // Without room beyond the gap, only a request for all classes of the oldest entries can raise the height.
        let is_out_of_room = self.is_out_of_room(log, top, key);
        if !is_out_of_room
            && let Some(sweep) = fetch.next_sweep(lowest, top, max_entries, oldest_first)
        {
            let classes = if fetch.coverage.has_bulk {
                WantClasses::Bulk
            } else {
                WantClasses::Rest
            };
            return Some(part(sweep, classes));
        }

        let readable = |gap| newer.readable(*log, gap);
        let mut gaps = match state.map(|state| state.gaps(0, top).flat_map(readable)) {
            None => readable(SeqRange::new(0, top)),
            Some(gaps) if oldest_first => gaps.take(GAPS_MAX).collect(),
            Some(gaps) => gaps.rev().take(GAPS_MAX).collect(),
        };

        let mut excluded = Vec::from_iter(in_flight.iter().map(Want::range));
        if !is_out_of_room {
            // When many logs lag, some wait for a prioritised request slot. A request for all classes would put their
            // urgent entries on the bulk lane, behind the backlog.
            excluded.extend(&fetch.sweeps);
            excluded.extend(self.unrequested_prioritised(log, top, key));
        }
        for excluded in excluded {
            gaps = without(gaps, excluded);
        }

        let range = if oldest_first {
            oldest(gaps, max_entries)
        } else {
            newest(gaps, max_entries)
        };
        Some(part(range?, WantClasses::All))
    }
}

/// If there are many gaps, merges those that are separated by fewer than `STORED_RUN_MIN` stored entries.
///
/// Merging saves requests, but transfers the stored entries again unless they are prioritised, and they may be large.
fn coalesce_gaps(gaps: Vec<SeqRange>) -> Vec<SeqRange> {
    if gaps.len() <= GAPS_MAX {
        return gaps;
    }

    let mut sweeps: Vec<SeqRange> = Vec::new();
    for gap in gaps {
        match sweeps.last_mut() {
            Some(last) if gap.from - last.to < STORED_RUN_MIN => last.to = gap.to,
            _ => sweeps.push(gap),
        }
    }
    sweeps
}

/// Returns whether `peer` can be sent another request in `pass`.
pub(super) fn has_free_slot(peer: &Peer, pass: Pass) -> bool {
    if !peer.greeted || peer.requests.backoff_until().is_some() {
        return false;
    }

    let wants = peer.requests.iter().map(|request| request.want);
    let wants = wants.filter(|want| want.classes.is_prioritised() == (pass == Pass::Prioritised));

    // After a partition, many logs lag by a few entries each. If each took a whole slot, a link with a long round trip
    // would be idle most of the time, and the last log's flash entries would wait for many round trips.
    let full_size = peer.requests.entries_per_request();
    let mut count = 0;
    let mut entries = 0;
    for want in wants {
        count += 1;

        // A small window takes only its share of a slot, however long its range is.
        let budget = peer.requests.budget();
        let size = if want.classes.is_newest_first() && want.budget < budget {
            full_size * u64::from(want.budget) / u64::from(budget)
        } else {
            full_size
        };
        entries += want.range().len().min(size);
    }

    // A peer that has not served its claims gets fewer requests, which limits the traffic that false claims cause.
    let is_in_doubt = peer.requests.is_in_doubt() || peer.heights.has_failures();
    let count_max = if is_in_doubt {
        FULL_WANTS_PER_PASS
    } else {
        WANTS_PER_PASS
    };

    count < count_max && entries + full_size <= FULL_WANTS_PER_PASS * full_size
}

/// Returns whether pushes have recently extended the contiguous part of a log.
pub(crate) fn is_growing(state: Option<&LogState>, now: MonoMs, within_ms: u64) -> bool {
    state.is_some_and(|state| state.is_growing(now, within_ms))
}

pub(crate) fn accepted_height(state: Option<&LogState>) -> u64 {
    state.map_or(0, |state| state.accepted().height)
}
