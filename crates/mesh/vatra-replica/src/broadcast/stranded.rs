//! Dissemination of stranded entries: those beyond a gap that no linked peer can fill, for example after a disk was
//! lost or restored from a backup.
//!
//! No height covers such entries, so no peer would request them. They are sent unsolicited to every peer, a few at a
//! time and once per link. Receivers apply them independently of the gap, which may still be filled later.
//!
//! On a congested link, urgent entries overtake the others, and the resulting gaps look permanent. An entry is therefore
//! not sent to a peer that supplied it, and one that was pushed to a peer is repeated only much later.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, MonoMs, SeqRange};

use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{BUDGET_MAX, Peers};

/// The request ID of an unsolicited response. Real request IDs are never 0.
pub const UNSOLICITED: u32 = 0;
/// Maximum number of logs whose entries are sent in one round.
const LOGS_PER_ROUND: usize = 16;
/// Maximum number of entries per log and peer in one round. They fit in one budget even at the maximum entry size.
const ENTRIES_PER_ROUND: usize = 32;
/// Time to wait without progress for a peer that claims it can fill a gap, in milliseconds.
const CLAIMED_MS: u64 = 15_000;
/// Time to wait without progress before spare links get the entries too, in milliseconds. On a busy uplink, the entries
/// of a gap can be queued for that long, and these links would add one copy of those beyond it for each member.
const SPARE_MS: u64 = 60_000;
/// Interval between rounds while entries remain to be sent, in milliseconds. It gives the previous round time to become
/// durable.
const ROUND_MS: u64 = 500;
/// Time to wait without progress before pushed entries are sent again, in milliseconds. The peer may have dropped them.
const PUSHED_MS: u64 = 30_000;
/// The same if a peer claims that it can fill the gap, as it does while a congested link holds up the missing entries.
const PUSHED_CLAIMED_MS: u64 = 300_000;
/// Maximum number of entries that one link remembers as supplied or pushed. Further ones may cross it again.
const EXCHANGED_MAX: usize = 4_096;

/// The stranded entries of one log: for each sequence number, the round that found the entry.
type Found = BTreeMap<u64, u64>;

/// What has crossed one link of the entries beyond gaps.
#[derive(Clone, Debug, Default)]
pub(crate) struct StrandedLink {
    progress: BTreeMap<LogId, Progress>,
    /// The entries that have crossed the link in another way. Passes skip them.
    exchanged: BTreeMap<(LogId, u64), Exchange>,
}

/// The way in which an entry beyond a gap has crossed a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exchange {
    /// It was pushed to the peer, and may have been dropped on the way.
    Pushed,
    /// It was pushed, and later sent again.
    Repeated,
    /// The peer has sent it.
    Supplied,
}

/// Progress in sending one log's stranded entries on one link.
///
/// A pass sends the entries that a range of rounds has found, in ascending order. The next pass sends those found since.
#[derive(Clone, Debug, Default)]
struct Progress {
    /// The sequence number at which this pass continues.
    next: u64,
    /// The rounds whose entries belong to this pass.
    rounds: Range<u64>,
}

/// The entries of one log that one round sends to one peer.
struct Batch {
    /// The sequence numbers, in ascending order. There is at least one.
    seqs: Vec<u64>,
    /// The progress after them, or `None` if they repeat pushes.
    progress: Option<Progress>,
}

/// A log whose entries beyond a gap count as stranded in this round.
struct StrandedLog {
    log: LogId,
    uses_spare_links: bool,
    repeats_pushes: bool,
}

impl StrandedLink {
    /// Records that the entry `seq` of `log`, which is beyond a gap, has crossed this link.
    pub(crate) fn record(&mut self, log: LogId, seq: u64, exchange: Exchange) {
        if let Some(known) = self.exchanged.get_mut(&(log, seq)) {
            *known = exchange.max(*known);
        } else if self.exchanged.len() < EXCHANGED_MAX {
            self.exchanged.insert((log, seq), exchange);
        }
    }

    /// Returns the number of tracked logs and entries.
    pub(crate) fn len(&self) -> usize {
        self.progress.len() + self.exchanged.len()
    }

    /// Returns the next entries to send in `round`, or `None` if all are sent.
    fn next_batch(&self, stranded: &StrandedLog, found: &Found, round: u64) -> Option<Batch> {
        let log = stranded.log;
        let current = self.progress.get(&log).cloned().unwrap_or_default();
        let next_pass = Progress {
            next: 0,
            rounds: current.rounds.end..round + 1,
        };

        for pass in [current, next_pass] {
            let unsent = found
                .range(pass.next..)
                .filter(|(_, round)| pass.rounds.contains(round))
                .map(|(seq, _)| *seq)
                .filter(|seq| !self.exchanged.contains_key(&(log, *seq)));
            let seqs = Vec::from_iter(unsent.take(ENTRIES_PER_ROUND));
            if let Some(last) = seqs.last() {
                let next = last.saturating_add(1);
                let progress = Some(Progress { next, ..pass });
                return Some(Batch { seqs, progress });
            }
        }

        if !stranded.repeats_pushes {
            return None;
        }

        let is_pushed = |seq: &u64| self.exchanged.get(&(log, *seq)) == Some(&Exchange::Pushed);
        let pushed = found.keys().copied().filter(is_pushed);
        let seqs = Vec::from_iter(pushed.take(ENTRIES_PER_ROUND));
        (!seqs.is_empty()).then_some(Batch {
            seqs,
            progress: None,
        })
    }

    fn record_sent(&mut self, log: LogId, batch: Batch) {
        if let Some(progress) = batch.progress {
            self.progress.insert(log, progress);
            return;
        }

        for seq in batch.seqs {
            self.record(log, seq, Exchange::Repeated);
        }
    }
}

impl Batch {
    /// Returns ranges that contain the entries of this batch and no other of `found`, because a response has every stored
    /// entry of its range.
    fn ranges(&self, found: &Found) -> Vec<SeqRange> {
        let mut ranges: Vec<SeqRange> = Vec::new();
        for &seq in &self.seqs {
            let end = seq.saturating_add(1);
            match ranges.last_mut() {
                Some(last) if found.range(last.to..seq).next().is_none() => last.to = end,
                _ => ranges.push(SeqRange::new(seq, end)),
            }
        }

        ranges
    }
}

/// The last observed state of a log with entries beyond a gap.
#[derive(Clone, Copy, Debug)]
struct GapState {
    /// The contiguous height and the number of entries beyond the gap, or `None` until the next round counts them.
    counts: Option<(u64, usize)>,
    /// The time at which `counts` last changed.
    since: MonoMs,
    /// Whether the entries are known to be stranded, and need no further wait.
    is_known: bool,
}

impl GapState {
    /// Returns the state of a log whose entries are known to be stranded.
    fn known(now: Now) -> GapState {
        GapState {
            counts: None,
            since: now.mono,
            is_known: true,
        }
    }
}

/// The logs that had entries beyond a gap at the last scan.
#[derive(Debug, Default)]
pub(crate) struct StrandedEntries {
    logs: BTreeMap<LogId, GapState>,
    /// The entries of those logs that have counted as stranded.
    found: BTreeMap<LogId, Found>,
    /// The number of the latest round.
    round: u64,
    /// The time of the next round.
    due: Option<MonoMs>,
}

impl StrandedEntries {
    /// Schedules the forwarding of entries that arrived unsolicited. Call it before they are added to `logs`.
    pub(crate) fn record_unsolicited(
        &mut self,
        now: Now,
        request: Option<u32>,
        entries: &[Arc<CheckedEntry>],
        logs: &Logs,
    ) {
        if request != Some(UNSOLICITED) {
            return;
        }

        for header in entries.iter().map(|entry| entry.header()) {
            // While we catch up, a peer behind us sees gaps that nobody fills, and returns the entries that we relayed
            // to it. They are no evidence that our own gap is permanent.
            let state = logs.get(&header.log);
            if state.is_some_and(|state| state.contains(header.seq.0)) {
                continue;
            }

            self.logs.insert(header.log, GapState::known(now));
            self.schedule_round(now);
        }
    }

    /// Restarts sending a log's stranded entries to every peer, because more of them have become readable.
    pub(crate) fn resend(&mut self, now: Now, log: LogId, peers: &mut Peers) {
        for (_, peer) in peers.iter_mut() {
            peer.stranded.progress.remove(&log);
            peer.stranded
                .exchanged
                .retain(|(other, _), _| *other != log);
        }
        self.logs.insert(log, GapState::known(now));
        self.schedule_round(now);
    }

    pub(crate) fn schedule_round(&mut self, now: Now) {
        let due = now.mono.plus(ROUND_MS);
        self.due = Some(self.due.map_or(due, |at| at.min(due)));
    }

    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Runs one round: finds the logs with stranded entries, and sends each peer its next batch.
    pub(crate) fn send_round(
        &mut self,
        now: Now,
        logs: &Logs,
        peers: &mut Peers,
        effects: &mut Vec<Effect>,
    ) {
        self.due = None;
        self.round += 1;

        let mut beyond_gap = BTreeMap::new();
        let mut stranded = Vec::new();
        for (log, state) in logs.iter().filter(|(_, state)| state.ahead_count() > 0) {
            let counts = (state.accepted().height, state.ahead_count());
            let before = self.logs.get(log).copied();
            let same = before.filter(|before| before.counts.is_none_or(|before| before == counts));
            let is_claimed = peers.highest(log).min(state.end()) > counts.0;

            let gap = GapState {
                counts: Some(counts),
                since: same.map_or(now.mono, |same| same.since),
                is_known: same.is_some_and(|same| same.is_known),
            };
            beyond_gap.insert(*log, gap);

            // Skip a gap the first time it is seen, because a push or announcement may be in flight. Wait longer if a
            // peer claims that it can fill the gap.
            let stalled_ms = now.mono.since(gap.since);
            let (is_stranded, pushed_ms) = if is_claimed {
                (gap.is_known || stalled_ms >= CLAIMED_MS, PUSHED_CLAIMED_MS)
            } else {
                (before.is_some(), PUSHED_MS)
            };
            if is_stranded {
                stranded.push(StrandedLog {
                    log: *log,
                    uses_spare_links: gap.is_known || stalled_ms >= SPARE_MS,
                    repeats_pushes: stalled_ms >= pushed_ms,
                });
            }
        }

        self.found.retain(|log, _| beyond_gap.contains_key(log));
        self.logs = beyond_gap;
        for (_, peer) in peers.iter_mut() {
            let exchanged = &mut peer.stranded.exchanged;
            exchanged.retain(|(log, seq), _| logs.is_beyond_gap(log, *seq));
        }

        let mut sent_logs = 0;
        let mut is_more = false;
        for log in &stranded {
            if sent_logs >= LOGS_PER_ROUND {
                is_more = true;
                break;
            }

            let round = self.send_log(log, logs, peers, effects);
            if round.is_sent {
                sent_logs += 1;
            }
            is_more |= round.is_more;
        }

        if is_more {
            self.schedule_round(now);
        }
    }

    /// Sends the next stranded entries of a log to every peer.
    fn send_log(
        &mut self,
        stranded: &StrandedLog,
        logs: &Logs,
        peers: &mut Peers,
        effects: &mut Vec<Effect>,
    ) -> LogRound {
        let log = stranded.log;
        let Some(state) = logs.get(&log) else {
            return LogRound::default();
        };

        // On a congested link, entries keep arriving below those already sent. Sending all of them again would starve the
        // entries that fill the gap, so each is remembered.
        let known = self.found.remove(&log).unwrap_or_default();
        let found = self.found.entry(log).or_default();
        for seq in state.ahead_durable() {
            let round = known.get(&seq).copied().unwrap_or(self.round);
            found.insert(seq, round);
        }

        let mut is_sent = false;
        let mut is_more = false;
        for (key, peer) in peers.iter_mut().filter(|(_, peer)| peer.greeted) {
            if peer.is_spare() && !stranded.uses_spare_links {
                continue;
            }

            // A slow catch-up looks like a gap that nobody fills. Do not burden its link with what the peer already has.
            let peer_height = peer.heights.credible(&log);
            if state.ahead_last().is_none_or(|last| last < peer_height) {
                continue;
            }

            let Some(batch) = peer.stranded.next_batch(stranded, found, self.round) else {
                continue;
            };

            let ranges = batch.ranges(found);
            let wants = Vec::from_iter(ranges.into_iter().map(|range| Want {
                request: UNSOLICITED,
                log,
                from: range.from,
                to: range.to,
                classes: WantClasses::All,
                budget: BUDGET_MAX,
            }));

            // The entries are sent only once, so the peer must be able to accept those whose changes are deleted. Lanes are
            // not ordered relative to each other, so the entries wait for the next round.
            if wants
                .iter()
                .any(|want| peer.send_statements(*key, state, want, ENTRIES_PER_ROUND, effects))
            {
                is_more = true;
                continue;
            }

            peer.stranded.record_sent(log, batch);
            is_more |= peer
                .stranded
                .next_batch(stranded, found, self.round)
                .is_some();
            effects.extend(wants.into_iter().map(|want| Effect::Serve {
                peer: *key,
                want,
                omits_keys: false,
            }));
            is_sent = true;
        }

        LogRound { is_sent, is_more }
    }
}

/// The result of one round for one log.
#[derive(Default)]
struct LogRound {
    /// Whether entries were sent to any peer.
    is_sent: bool,
    /// Whether entries remain for a later round.
    is_more: bool,
}
