//! Entries that the store holds but can no longer read: they are fetched again and put back as they were.
//!
//! A damaged row leaves a hole below a height that was told to others, so the height stays. What belongs into the hole
//! is known before anybody is asked: the entry after it names its hash, or the log's head does. Whatever else comes for
//! that place is no repair, whoever signed it. Holes that touch are asked for together and filled from the top.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_model::wire::{Want, WantClasses};
use vatra_model::{CheckedEntry, EntryHash, Head, LogId, MonoMs, NodeKey, Seq, SignedHeader};

use super::Fetcher;
use crate::input::{Effect, Event, Now};
use crate::peer::{BUDGET_MAX, Peer};

/// Damaged entries that are kept in mind; a later look through the store finds the others.
const HOLES_MAX: usize = 4096;
/// Entries that one request asks for at most.
const RUN_MAX: u64 = 64;
/// Requests of this kind that one peer has at once.
const REQUESTS_PER_PEER: usize = 2;
/// Runs of holes that are looked at in one go.
const RUNS_PER_LOOK: usize = 64;
/// While there are holes, peers that have come are found within this time, in milliseconds.
const LOOK_MS: u64 = 2_000;
/// Time until all peers are asked anew when none of them had an entry, in milliseconds; twice as long each time.
const AGAIN_MS: u64 = 4_000;
/// The longest such time, and that while holes are so few that asking often costs next to nothing.
const AGAIN_MS_MAX: u64 = 300_000;
const AGAIN_FEW_MS_MAX: u64 = 30_000;
const FEW_HOLES: usize = 16;
/// How often all are asked anew, over about a minute, before an entry of our own log counts as lost although nobody
/// told that it has it.
const ROUNDS_BEHIND: u32 = 4;

/// All holes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Repair {
    damaged_entries: BTreeMap<(LogId, u64), DamagedEntry>,
    /// Requests for what belongs into them.
    requests: BTreeSet<(NodeKey, u32)>,
    /// When to look what can be asked of whom.
    due: Option<MonoMs>,
}

/// A place whose entry cannot be read.
#[derive(Clone, Debug, Default)]
struct DamagedEntry {
    /// The hash of what belongs here, once it is known.
    expected: Option<EntryHash>,
    /// The entry that named that hash is pruned: whatever its origin signed for the place will do.
    is_unchained: bool,
    /// What came for it before that was known.
    candidate: Option<Arc<CheckedEntry>>,
    /// Who has said that it does not hold it, since the last time that all were asked; whether its height told
    /// otherwise then.
    asked: BTreeMap<NodeKey, bool>,
    /// It was asked for before, with a run below it, and did not come: it is asked for alone.
    is_alone: bool,
    /// Where the request is that it waits for.
    request: Option<(NodeKey, u32)>,
    /// Nobody has it: all are asked anew at this time.
    again: Option<MonoMs>,
    /// How often all were asked anew.
    rounds: u32,
    /// What belongs here is being written.
    is_found: bool,
}

impl Repair {
    /// How many entries wait for their repair.
    pub(crate) fn len(&self) -> usize {
        self.damaged_entries.len()
    }

    /// Whether any of them are in a part of a log.
    pub(crate) fn has_holes(&self, log: &LogId, places: std::ops::Range<u64>) -> bool {
        self.damaged_entries.range((*log, places.start)..(*log, places.end)).next().is_some()
    }

    /// What came and is not known to belong here yet.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Arc<CheckedEntry>> {
        self.damaged_entries.values().filter_map(|damaged| damaged.candidate.as_ref())
    }

    /// When to look again.
    pub(crate) fn due(&self) -> Option<MonoMs> {
        self.due
    }

    /// Whether it is time to look what can be asked of whom.
    pub(crate) fn begin_look(&mut self, now: MonoMs) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = Some(now.plus(LOOK_MS));
        }
        is_due
    }

    /// Whether a request is for what is to be put back.
    pub(crate) fn is_asked(&self, peer: NodeKey, request: u32) -> bool {
        self.requests.contains(&(peer, request))
    }

    /// Whether there is room for one more; of a run the upper end is worth more, as it is filled from there.
    fn makes_room(&mut self, log: LogId, place: u64) -> bool {
        if self.damaged_entries.len() < HOLES_MAX {
            return true;
        }
        let below = self.damaged_entries.range((log, 0)..(log, place));
        let idle =
            |damaged: &DamagedEntry| damaged.expected.is_none() && damaged.request.is_none() && !damaged.is_found;
        let lowest = below.filter(|(_, damaged)| idle(damaged)).map(|(place, _)| *place).next();
        lowest.is_some_and(|lowest| self.damaged_entries.remove(&lowest).is_some())
    }

    /// A peer that tells these heights has answered a request whole.
    pub(crate) fn answered(&mut self, peer: NodeKey, request: u32, height: impl Fn(&LogId) -> u64) {
        for ((log, seq), damaged) in
            self.damaged_entries.iter_mut().filter(|(_, damaged)| damaged.request == Some((peer, request)))
        {
            // It gave what it has of a run, although not all of that is known to belong there yet.
            if !damaged.is_found && damaged.candidate.is_none() {
                damaged.asked.insert(peer, height(log) > *seq);
            }
        }
    }

    /// There is a new link with a peer, which may hold more than before.
    pub(crate) fn forget_asked(&mut self, peer: &NodeKey) {
        for damaged in self.damaged_entries.values_mut() {
            damaged.asked.remove(peer);
        }
    }

    /// Nothing of what was found has been written.
    pub(crate) fn lost_batch(&mut self, now: MonoMs) {
        for damaged in self.damaged_entries.values_mut().filter(|damaged| damaged.is_found) {
            damaged.is_found = false;
            damaged.asked.clear();
        }
        self.look_at(now);
    }

    /// An entry may be what belongs into a hole; `None` if it is not. Else what is to be put back now: it, and those
    /// below it that were known only by it.
    pub(crate) fn fill(&mut self, now: MonoMs, entry: &Arc<CheckedEntry>) -> Option<Vec<Arc<CheckedEntry>>> {
        let header = entry.header();
        let damaged = self.damaged_entries.get_mut(&(header.log, header.seq.0))?;
        match damaged.expected {
            Some(expected) if expected == entry.hash() => {}
            None if damaged.is_unchained => {}
            None if damaged.request.is_some() => {
                damaged.candidate = Some(entry.clone());
                return Some(Vec::new());
            }
            _ => return None,
        }
        let (mut found, mut next) = (Vec::new(), Some(entry.clone()));
        while let Some(entry) = next {
            let (log, seq, prev) = (entry.header().log, entry.header().seq.0, entry.header().prev);
            let Some(damaged) = self.damaged_entries.get_mut(&(log, seq)) else { break };
            if !std::mem::replace(&mut damaged.is_found, true) {
                found.push(entry);
            }
            // The hole below is known by this entry now.
            let below = seq.checked_sub(1).and_then(|below| self.damaged_entries.get_mut(&(log, below)));
            next = below.and_then(|below| {
                below.expected = Some(prev);
                below.candidate.take().filter(|candidate| candidate.hash() == prev)
            });
        }
        self.look_at(now);
        Some(found)
    }

    /// What was found for a place is on disk; `false` if it was no hole.
    pub(crate) fn filled(&mut self, log: LogId, seq: Seq) -> bool {
        self.damaged_entries.remove(&(log, seq.0)).is_some()
    }

    /// Something may be asked for at this time.
    pub(crate) fn look_at(&mut self, at: MonoMs) {
        self.due = (!self.damaged_entries.is_empty()).then(|| self.due.map_or(at, |due| due.min(at)));
    }
}

impl Fetcher<'_> {
    /// The store cannot read entries that it holds.
    pub(crate) fn handle_damage(&mut self, now: Now, log: LogId, places: &[Seq], effects: &mut Vec<Effect>) {
        let Some(state) = self.logs.get(&log) else { return };
        for place in places.iter().map(|seq| seq.0) {
            // What is past a gap or a fork, and was found damaged at the start, counts as missing and is fetched.
            let is_held = place < state.end() && state.holds_durably(place);
            if !is_held
                || self.fetch.repair.damaged_entries.contains_key(&(log, place))
                || !self.fetch.repair.makes_room(log, place)
            {
                continue;
            }
            self.fetch.repair.damaged_entries.insert((log, place), DamagedEntry::default());
            effects.push(Effect::Event(Event::Damaged { log, seq: Seq(place) }));
        }
        self.fetch.repair.look_at(now.mono);
    }

    /// A peer told what it holds: it may have what others did not.
    pub(crate) fn peer_may_repair(&mut self, now: Now, key: NodeKey) {
        let Some(peer) = self.peers.get(&key) else { return };
        let news = |((log, seq), damaged): (&(LogId, u64), &DamagedEntry)| {
            let was_told = damaged.asked.get(&key).copied();
            let is_news = was_told.is_none() || (peer.heights.of(log) > *seq && was_told == Some(false));
            (damaged.again.is_some() && is_news).then_some((*log, *seq))
        };
        let news: Vec<(LogId, u64)> = self.fetch.repair.damaged_entries.iter().filter_map(news).collect();
        for place in news {
            self.fetch.repair.damaged_entries.entry(place).and_modify(|damaged| {
                damaged.again = None;
                damaged.asked.remove(&key);
            });
        }
        self.fetch.repair.look_at(now.mono);
    }

    /// The store was looked through from a place on: its entry, if it can be read, tells what belongs before it. If it
    /// cannot, it is a hole as well, and so is what lies between it and the next that can.
    pub(crate) fn learn_expected(
        &mut self,
        now: Now,
        log: LogId,
        from: u64,
        headers: &[SignedHeader],
        effects: &mut Vec<Effect>,
    ) {
        let Some(below) = from.checked_sub(1) else { return };
        let Some(damaged) = self.fetch.repair.damaged_entries.get_mut(&(log, below)) else { return };
        if damaged.expected.is_some() || damaged.is_unchained {
            return;
        }
        match headers.first().and_then(|signed| signed.header().ok()) {
            Some(header) if header.seq.0 == from => {
                damaged.expected = Some(header.prev);
                self.fetch.repair.look_at(now.mono);
            }
            next => {
                // Others are looked at meanwhile.
                damaged.again = Some(now.mono.plus(AGAIN_MS));
                let end = next.map_or(from + 1, |header| header.seq.0);
                let unknown: Vec<Seq> = (from..end).rev().take(RUN_MAX as usize).map(Seq).collect();
                self.handle_damage(now, log, &unknown, effects);
            }
        }
    }

    /// Asks for what belongs into holes, each of one peer at a time. Gives the logs of which an entry is lost: nobody has
    /// it.
    pub(crate) fn ask_for_holes(&mut self, now: Now, effects: &mut Vec<Effect>) -> Vec<LogId> {
        let logs = self.logs;
        let is_held =
            |log: &LogId, seq: u64| logs.get(log).is_some_and(|state| seq < state.end() && state.holds_durably(seq));
        self.fetch.repair.damaged_entries.retain(|(log, seq), _| is_held(log, *seq));
        let is_open = |(peer, request): &(NodeKey, u32)| {
            self.peers.get(peer).is_some_and(|peer| peer.requests.get(*request).is_some())
        };
        self.fetch.repair.requests.retain(is_open);
        for damaged in self.fetch.repair.damaged_entries.values_mut() {
            damaged.request = damaged.request.filter(|request| self.fetch.repair.requests.contains(request));
            if damaged.request.is_none() {
                damaged.candidate = None;
            }
            if damaged.again.is_some_and(|again| again <= now.mono) {
                damaged.again = None;
                damaged.rounds = damaged.rounds.saturating_add(u32::from(!damaged.asked.is_empty()));
                damaged.asked.clear();
            }
        }
        let mut lost = Vec::new();
        for (log, top) in self.tops() {
            lost.extend(self.ask_for_run(now, log, top, effects).then_some(log));
        }
        self.fetch.repair.look_at(now.mono.plus(LOOK_MS));
        lost
    }

    /// The upper ends of runs of holes that nobody is being asked for.
    fn tops(&self) -> Vec<(LogId, u64)> {
        let damaged_entries = &self.fetch.repair.damaged_entries;
        let is_top = |(log, seq): &(LogId, u64)| !damaged_entries.contains_key(&(*log, seq + 1));
        let is_free =
            |damaged: &DamagedEntry| damaged.request.is_none() && damaged.again.is_none() && !damaged.is_found;
        let tops = damaged_entries
            .iter()
            .filter(|(place, damaged)| is_free(damaged) && (damaged.expected.is_some() || is_top(place)));
        tops.map(|(place, _)| *place).take(RUNS_PER_LOOK).collect()
    }

    /// Asks one peer for a hole and those below it; `true` if nobody has what belongs there.
    fn ask_for_run(&mut self, now: Now, log: LogId, top: u64, effects: &mut Vec<Effect>) -> bool {
        let expected =
            self.fetch.repair.damaged_entries[&(log, top)].expected.or_else(|| self.expected_by_log(&log, top));
        let damaged = self.fetch.repair.damaged_entries.get_mut(&(log, top)).expect("one of the holes");
        damaged.expected = expected;
        damaged.is_unchained = self.logs.get(&log).is_some_and(|state| state.is_pruned(top.saturating_add(1)));
        if expected.is_none() && !damaged.is_unchained {
            effects.push(Effect::Recall { log, from: top.saturating_add(1), count_max: 1, stray: None });
            return false;
        }
        let asked = damaged.asked.clone();
        let Some(key) = self.who_may_hold(&log, top, &asked) else {
            return self.is_lost(now, log, top);
        };
        let damaged_entries = &self.fetch.repair.damaged_entries;
        let is_open = |seq: &u64| {
            damaged_entries.get(&(log, *seq)).is_some_and(|damaged| damaged.request.is_none() && !damaged.is_found)
        };
        // Answers begin at the lower end: that of a run may never get to the top, which all below wait for.
        let others = if damaged_entries[&(log, top)].is_alone { 0 } else { RUN_MAX as usize - 1 };
        let from = (0..top).rev().take(others).take_while(is_open).last().unwrap_or(top);
        let want = Want { request: 0, log, from, to: top + 1, classes: WantClasses::All, budget: BUDGET_MAX };
        let Some(request) = self.peers.request(now, key, want, effects) else { return false };
        for seq in from..=top {
            let damaged = self.fetch.repair.damaged_entries.get_mut(&(log, seq)).expect("looked at above");
            damaged.request = Some((key, request));
        }
        let damaged = self.fetch.repair.damaged_entries.get_mut(&(log, top)).expect("one of the holes");
        damaged.is_alone = true;
        self.fetch.repair.requests.insert((key, request));
        false
    }

    /// The hash at a place, if the log's own state tells it.
    fn expected_by_log(&self, log: &LogId, place: u64) -> Option<EntryHash> {
        let state = self.logs.get(log)?;
        let Head { height, head } = state.accepted();
        if height == place + 1 && head != EntryHash::ZERO {
            return Some(head);
        }
        state.hash_ahead(place)
    }

    /// The best peer that may hold an entry and was not asked for it. One whose height tells nothing of it comes last:
    /// it may hold the entry beyond a gap of its own, which only this may close.
    fn who_may_hold(&self, log: &LogId, place: u64, asked: &BTreeMap<NodeKey, bool>) -> Option<NodeKey> {
        let busy =
            |key: &NodeKey| self.fetch.repair.requests.range((*key, 0)..=(*key, u32::MAX)).count() >= REQUESTS_PER_PEER;
        let fits = |(key, peer): &(&NodeKey, &Peer)| {
            peer.greeted && peer.requests.rests_until().is_none() && !asked.contains_key(*key)
        };
        let free = self.peers.iter().filter(fits).filter(|(key, _)| !busy(key));
        free.min_by_key(|(key, peer)| {
            (
                peer.heights.of(log) <= place,
                peer.requests.stalls(),
                peer.path.cost(),
                peer.requests.iter().len(),
                peer.path.rtt_ms(),
                **key,
            )
        })
        .map(|(key, _)| *key)
    }

    /// No peer at hand has what belongs into a hole: all are asked anew after a while. Whether it counts as lost.
    fn is_lost(&mut self, now: Now, log: LogId, place: u64) -> bool {
        let is_few = self.fetch.repair.damaged_entries.len() <= FEW_HOLES;
        let damaged = self.fetch.repair.damaged_entries.get_mut(&(log, place)).expect("one of the holes");
        if self.peers.greeted().any(|(key, _)| !damaged.asked.contains_key(key)) {
            // Some peer is busy, or rests.
            return false;
        }
        // While nobody is known to hold it, nobody is asked in vain either: heights may come any time.
        let rounds = if damaged.asked.is_empty() { 0 } else { damaged.rounds };
        let most = if is_few { AGAIN_FEW_MS_MAX } else { AGAIN_MS_MAX };
        damaged.again = Some(now.mono.plus(AGAIN_MS.saturating_mul(1 << rounds.min(16)).min(most)));
        // One that told no such height may only be behind.
        let is_vain = damaged.rounds >= ROUNDS_BEHIND && !damaged.asked.is_empty();
        is_vain || damaged.asked.values().any(|was_told| *was_told)
    }
}
