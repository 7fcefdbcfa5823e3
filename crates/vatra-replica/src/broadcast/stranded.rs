//! Entries beyond a gap that no linked peer can fill: the disk that held what is missing was lost or put back.
//!
//! Heights tell nothing of such entries, so nobody would ask for them. They are given to every peer unasked, a few at a
//! time and once on each link, and apply there alone; what is still missing may come later all the same.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::wire::{Want, WantClasses};
use vatra_model::{CheckedEntry, LogId, MonoMs};

use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::{BUDGET_MAX, Peers};

/// Number of the request that an unasked answer names; real requests begin at 1.
pub const UNSOLICITED: u32 = 0;
/// Logs of which entries are given in one round.
const LOGS_PER_ROUND: usize = 16;
/// Entries of one log given to one peer in one round: not more than a budget holds, however large they are.
const ENTRIES_PER_ROUND: usize = 32;
/// Time for which a peer that says that it can fill a gap is waited for, in milliseconds, while nothing comes.
const CLAIMED_MS: u64 = 15_000;
/// Time between two rounds while there is something to give, in milliseconds; what was given is durable by then.
const ROUND_MS: u64 = 500;
/// Time after which a log is given from its beginning again, if entries came that lie below what was given, in
/// milliseconds; twice as long each time up to the second, or one entry now and then would make all be sent again.
const RESEND_MS: u64 = 10_000;
const RESEND_MS_MAX: u64 = 640_000;
/// Entries beyond a gap up to which that time stays short: so few cost little.
const FEW_ENTRIES: usize = 2 * ENTRIES_PER_ROUND;

/// How far a peer was given the stranded entries of a log on this link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StrandedProgress {
    /// The place after the last one.
    next: u64,
    /// How many were given, and how many were contiguous when that began.
    count: u64,
    /// When they were given from the beginning.
    started: MonoMs,
    /// How long after that they may be again.
    resend_ms: u64,
}

/// A log of which entries lie beyond a gap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GapState {
    /// Contiguous entries and those beyond the gap, at the last look; `None` if it need not be waited for more.
    counts: Option<(u64, usize)>,
    /// Since when these are the same.
    since: MonoMs,
}

impl GapState {
    /// Whatever is held, it need not be waited for.
    const STRANDED: GapState = GapState { counts: None, since: MonoMs(0) };
}

/// Logs with entries beyond a gap, as they were at the last look.
#[derive(Debug, Default)]
pub(crate) struct StrandedEntries {
    logs: BTreeMap<LogId, GapState>,
    /// When some of them are to be given.
    due: Option<MonoMs>,
}

impl StrandedEntries {
    /// A peer gave entries unasked: they are given onward soon.
    pub(crate) fn record_unsolicited(&mut self, now: Now, request: Option<u32>, entries: &[Arc<CheckedEntry>]) {
        if request == Some(UNSOLICITED) {
            for log in entries.iter().map(|entry| entry.header().log).collect::<BTreeSet<_>>() {
                self.logs.insert(log, GapState::STRANDED);
            }
            self.schedule(now.mono.plus(ROUND_MS));
        }
    }

    /// More of a log can be given than before: every peer gets it from the beginning.
    pub(crate) fn resend(&mut self, now: Now, log: LogId, peers: &mut Peers) {
        for (_, peer) in peers.iter_mut() {
            peer.stranded_progress.remove(&log);
        }
        self.logs.insert(log, GapState::STRANDED);
        self.schedule(now.mono.plus(ROUND_MS));
    }

    fn schedule(&mut self, due: MonoMs) {
        self.due = Some(self.due.map_or(due, |at| at.min(due)));
    }

    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Gives entries from beyond gaps to peers that were not given them.
    pub(crate) fn send_round(&mut self, now: Now, logs: &Logs, peers: &mut Peers, effects: &mut Vec<Effect>) {
        self.due = None;
        let mut beyond_gap = BTreeMap::new();
        let mut stranded = Vec::new();
        for (log, state) in logs.iter().filter(|(_, state)| state.ahead_count() > 0) {
            let counts = (state.accepted().height, state.ahead_count());
            let before = self.logs.get(log).copied();
            let same = before.filter(|before| before.counts.is_none_or(|before| before == counts));
            let is_claimed = peers.highest(log).min(state.end()) > counts.0;
            // Not at the first look: a push or an announcement may just be on its way. And what a peer says that it
            // has, and does not give, is waited for some time longer.
            let is_stranded = match is_claimed {
                false => before.is_some(),
                true => same.is_some_and(|same| now.mono.since(same.since) >= CLAIMED_MS),
            };
            if is_stranded {
                stranded.push(*log);
            }
            beyond_gap.insert(*log, GapState { counts: Some(counts), since: same.map_or(now.mono, |same| same.since) });
        }
        self.logs = beyond_gap;
        let (mut sent_logs, mut is_more) = (0, false);
        for log in stranded {
            if sent_logs >= LOGS_PER_ROUND {
                is_more = true;
                break;
            }
            let (is_sent, more) = send_log(now, log, logs, peers, effects);
            sent_logs += usize::from(is_sent);
            is_more |= more;
        }
        if is_more {
            self.schedule(now.mono.plus(ROUND_MS));
        }
    }
}

/// Gives the next entries of a log to every peer; whether any peer was given some, and is to be given more.
fn send_log(now: Now, log: LogId, logs: &Logs, peers: &mut Peers, effects: &mut Vec<Effect>) -> (bool, bool) {
    let Some(state) = logs.get(&log) else { return (false, false) };
    let (mut is_sent, mut is_more) = (false, false);
    for (key, peer) in peers.iter_mut().filter(|(_, peer)| peer.greeted) {
        let height = state.accepted().height;
        let fresh = StrandedProgress { next: 0, count: height, started: now.mono, resend_ms: RESEND_MS };
        let mut progress = peer.stranded_progress.get(&log).copied().unwrap_or(fresh);
        // Together with what is contiguous: a gap that closed takes some away from beyond it, while others come.
        let beyond = state.ahead_durable().take_while(|seq| *seq < progress.next).count() as u64;
        let below = height.min(progress.next) + beyond;
        if below != progress.count && now.mono.since(progress.started) >= progress.resend_ms {
            let longest = if state.ahead_count() <= FEW_ENTRIES { RESEND_MS } else { RESEND_MS_MAX };
            progress = StrandedProgress { resend_ms: progress.resend_ms.saturating_mul(2).min(longest), ..fresh };
        }
        let mut seqs = state.ahead_durable().skip_while(|seq| *seq < progress.next);
        let Some(from) = seqs.next() else { continue };
        let others = seqs.by_ref().take(ENTRIES_PER_ROUND - 1);
        let (more, last) = others.fold((1_u64, from), |(count, _), seq| (count + 1, seq));
        is_more |= seqs.next().is_some();
        let to = last.saturating_add(1);
        // Not how many lie below now: those that came since were not given.
        peer.stranded_progress.insert(log, StrandedProgress { next: to, count: progress.count + more, ..progress });
        let want = Want { request: UNSOLICITED, log, from, to, classes: WantClasses::All, budget: BUDGET_MAX };
        effects.push(Effect::Serve { peer: *key, want });
        is_sent = true;
    }
    (is_sent, is_more)
}
