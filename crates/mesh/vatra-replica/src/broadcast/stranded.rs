//! Dissemination of stranded entries: those beyond a gap that no linked peer can fill, for example after a disk was
//! lost or restored from a backup.
//!
//! No height covers such entries, so no peer would request them. They are sent unsolicited to every peer, a few at a
//! time and once per link. Receivers apply them independently of the gap, which may still be filled later.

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

/// The stranded entries of one log: for each sequence number, the round that found the entry.
type Found = BTreeMap<u64, u64>;

/// Progress in sending one log's stranded entries on one link.
///
/// A pass sends the entries that a range of rounds has found, in ascending order. The next pass sends those found since.
#[derive(Clone, Debug, Default)]
pub(crate) struct StrandedProgress {
    /// The sequence number at which this pass continues.
    next: u64,
    /// The rounds whose entries belong to this pass.
    rounds: Range<u64>,
}

impl StrandedProgress {
    /// Returns the next range to send in `round`, and the progress after it. Returns `None` if all entries are sent.
    fn next_batch(&self, found: &Found, round: u64) -> Option<(SeqRange, StrandedProgress)> {
        let next_pass = StrandedProgress {
            next: 0,
            rounds: self.rounds.end..round + 1,
        };

        [self.clone(), next_pass].into_iter().find_map(|pass| {
            // A response has every stored entry of its range, so the range must end before one of another pass.
            let mut seqs = found
                .range(pass.next..)
                .skip_while(|(_, round)| !pass.rounds.contains(round))
                .take_while(|(_, round)| pass.rounds.contains(round))
                .take(ENTRIES_PER_ROUND)
                .map(|(seq, _)| *seq);
            let from = seqs.next()?;
            let next = seqs.last().unwrap_or(from).saturating_add(1);

            Some((SeqRange::new(from, next), StrandedProgress { next, ..pass }))
        })
    }
}

/// The last observed state of a log with entries beyond a gap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GapState {
    /// The contiguous height and the number of entries beyond the gap, or `None` if the entries are known to be
    /// stranded.
    counts: Option<(u64, usize)>,
    /// The time at which `counts` last changed.
    since: MonoMs,
}

impl GapState {
    /// The state of a log whose entries are known to be stranded and need no further wait.
    const STRANDED: GapState = GapState {
        counts: None,
        since: MonoMs(0),
    };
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

            self.logs.insert(header.log, GapState::STRANDED);
            self.schedule_round(now);
        }
    }

    /// Restarts sending a log's stranded entries to every peer, because more of them have become readable.
    pub(crate) fn resend(&mut self, now: Now, log: LogId, peers: &mut Peers) {
        for (_, peer) in peers.iter_mut() {
            peer.stranded_progress.remove(&log);
        }
        self.logs.insert(log, GapState::STRANDED);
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

            // Skip a gap the first time it is seen, because a push or announcement may be in flight. Wait longer if a
            // peer claims that it can fill the gap.
            let is_stranded = if is_claimed {
                same.is_some_and(|same| now.mono.since(same.since) >= CLAIMED_MS)
            } else {
                before.is_some()
            };
            let since = same.map_or(now.mono, |same| same.since);
            if is_stranded {
                stranded.push((*log, since));
            }

            beyond_gap.insert(
                *log,
                GapState {
                    counts: Some(counts),
                    since,
                },
            );
        }

        self.found.retain(|log, _| beyond_gap.contains_key(log));
        self.logs = beyond_gap;

        let mut sent_logs = 0;
        let mut is_more = false;
        for (log, since) in stranded {
            if sent_logs >= LOGS_PER_ROUND {
                is_more = true;
                break;
            }

            let round = self.send_log(now, log, since, logs, peers, effects);
            if round.is_sent {
                sent_logs += 1;
            }
            is_more |= round.is_more;
        }

        if is_more {
            self.schedule_round(now);
        }
    }

    /// Sends the next stranded entries of `log`, which has made no progress `since` that time, to every peer.
    fn send_log(
        &mut self,
        now: Now,
        log: LogId,
        since: MonoMs,
        logs: &Logs,
        peers: &mut Peers,
        effects: &mut Vec<Effect>,
    ) -> LogRound {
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
            if peer.is_spare() && now.mono.since(since) < SPARE_MS {
                continue;
            }

            // A slow catch-up looks like a gap that nobody fills. Do not burden its link with what the peer already has.
            let peer_height = peer.heights.credible(&log);
            if state.ahead_last().is_none_or(|last| last < peer_height) {
                continue;
            }

            let progress = peer.stranded_progress.get(&log).cloned();
            let batch = progress.unwrap_or_default().next_batch(found, self.round);
            let Some((range, progress)) = batch else {
                continue;
            };

            let want = Want {
                request: UNSOLICITED,
                log,
                from: range.from,
                to: range.to,
                classes: WantClasses::All,
                budget: BUDGET_MAX,
            };

            // The entries are sent only once, so the peer must be able to accept those whose changes are deleted. Lanes are
            // not ordered relative to each other, so the entries wait for the next round.
            if peer.send_statements(*key, state, &want, ENTRIES_PER_ROUND, effects) {
                is_more = true;
                continue;
            }

            is_more |= progress.next_batch(found, self.round).is_some();
            peer.stranded_progress.insert(log, progress);
            effects.push(Effect::Serve {
                peer: *key,
                want,
                omits_keys: false,
            });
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
