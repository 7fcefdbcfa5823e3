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
const AGAIN_MS: u64 = 10_000;
const AGAIN_MS_MAX: u64 = 640_000;
/// Entries beyond a gap up to which that time stays short: so few cost little.
const FEW: usize = 2 * ENTRIES_PER_ROUND;

/// How far a peer was given the stranded entries of a log on this link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentUpTo {
    /// The place after the last one.
    next: u64,
    /// How many were given, and how many were contiguous when that began.
    count: u64,
    /// When they were given from the beginning.
    begun: MonoMs,
    /// How long after that they may be again.
    again_ms: u64,
}

/// A log of which entries lie beyond a gap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BeyondGap {
    /// Contiguous entries and those beyond the gap, at the last look; `None` if it need not be waited for more.
    held: Option<(u64, usize)>,
    /// Since when these are the same.
    since: MonoMs,
}

impl BeyondGap {
    /// Whatever is held, it need not be waited for.
    const FOR_LONG: BeyondGap = BeyondGap { held: None, since: MonoMs(0) };
}

/// Logs with entries beyond a gap, as they were at the last look.
#[derive(Debug, Default)]
pub(crate) struct EntriesBeyondGaps {
    logs: BTreeMap<LogId, BeyondGap>,
    /// When some of them are to be given.
    due: Option<MonoMs>,
}

impl EntriesBeyondGaps {
    /// A peer gave entries unasked: they are given onward soon.
    pub(crate) fn note_unsolicited(&mut self, now: Now, request: Option<u32>, entries: &[Arc<CheckedEntry>]) {
        if request == Some(UNSOLICITED) {
            for log in entries.iter().map(|entry| entry.header().log).collect::<BTreeSet<_>>() {
                self.logs.insert(log, BeyondGap::FOR_LONG);
            }
            self.give_by(now.mono.plus(ROUND_MS));
        }
    }

    /// More of a log can be given than before: every peer gets it from the beginning.
    pub(crate) fn give_again(&mut self, now: Now, log: LogId, peers: &mut Peers) {
        for (_, peer) in peers.iter_mut() {
            peer.sent_up_to.remove(&log);
        }
        self.logs.insert(log, BeyondGap::FOR_LONG);
        self.give_by(now.mono.plus(ROUND_MS));
    }

    fn give_by(&mut self, due: MonoMs) {
        self.due = Some(self.due.map_or(due, |at| at.min(due)));
    }

    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Gives entries from beyond gaps to peers that were not given them.
    pub(crate) fn give(&mut self, now: Now, logs: &Logs, peers: &mut Peers, effects: &mut Vec<Effect>) {
        self.due = None;
        let mut beyond_gap = BTreeMap::new();
        let mut lasting = Vec::new();
        for (log, state) in logs.iter().filter(|(_, state)| state.ahead_count() > 0) {
            let held = (state.accepted().height, state.ahead_count());
            let before = self.logs.get(log).copied();
            let same = before.filter(|before| before.held.is_none_or(|before| before == held));
            let is_claimed = peers.highest(log).min(state.end()) > held.0;
            // Not at the first look: a push or an announcement may just be on its way. And what a peer says that it
            // has, and does not give, is waited for some time longer.
            let lasts = match is_claimed {
                false => before.is_some(),
                true => same.is_some_and(|same| now.mono.since(same.since) >= CLAIMED_MS),
            };
            if lasts {
                lasting.push(*log);
            }
            beyond_gap.insert(*log, BeyondGap { held: Some(held), since: same.map_or(now.mono, |same| same.since) });
        }
        self.logs = beyond_gap;
        let (mut given, mut is_more) = (0, false);
        for log in lasting {
            if given >= LOGS_PER_ROUND {
                is_more = true;
                break;
            }
            let (gave, more) = give_log(now, log, logs, peers, effects);
            given += usize::from(gave);
            is_more |= more;
        }
        if is_more {
            self.give_by(now.mono.plus(ROUND_MS));
        }
    }
}

/// Gives the next entries of a log to every peer; whether any peer was given some, and is to be given more.
fn give_log(now: Now, log: LogId, logs: &Logs, peers: &mut Peers, effects: &mut Vec<Effect>) -> (bool, bool) {
    let Some(state) = logs.get(&log) else { return (false, false) };
    let (mut gave, mut is_more) = (false, false);
    for (key, peer) in peers.iter_mut().filter(|(_, peer)| peer.greeted) {
        let height = state.accepted().height;
        let fresh = SentUpTo { next: 0, count: height, begun: now.mono, again_ms: AGAIN_MS };
        let mut given = peer.sent_up_to.get(&log).copied().unwrap_or(fresh);
        // Together with what is contiguous: a gap that closed takes some away from beyond it, while others come.
        let beyond = state.ahead_durable().take_while(|seq| *seq < given.next).count() as u64;
        let below = height.min(given.next) + beyond;
        if below != given.count && now.mono.since(given.begun) >= given.again_ms {
            let longest = if state.ahead_count() <= FEW { AGAIN_MS } else { AGAIN_MS_MAX };
            given = SentUpTo { again_ms: given.again_ms.saturating_mul(2).min(longest), ..fresh };
        }
        let mut places = state.ahead_durable().skip_while(|seq| *seq < given.next);
        let Some(from) = places.next() else { continue };
        let others = places.by_ref().take(ENTRIES_PER_ROUND - 1);
        let (more, last) = others.fold((1_u64, from), |(count, _), seq| (count + 1, seq));
        is_more |= places.next().is_some();
        let to = last.saturating_add(1);
        // Not how many lie below now: those that came since were not given.
        peer.sent_up_to.insert(log, SentUpTo { next: to, count: given.count + more, ..given });
        let want = Want { request: UNSOLICITED, log, from, to, classes: WantClasses::All, budget: BUDGET_MAX };
        effects.push(Effect::Serve { peer: *key, want });
        gave = true;
    }
    (gave, is_more)
}
