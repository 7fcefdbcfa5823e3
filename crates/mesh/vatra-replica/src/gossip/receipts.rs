//! Receipts: pulses that confirm entries for which another member is waiting (docs/design/gossip.md).
//!
//! A receipt is signed early, and does not wait for the next batch on the metered links that lead to the members that it
//! names. Only headers and statements decide which entries are confirmed. If the contents did, a receipt would reveal
//! who can read a sealed entry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::erasure::Statement;
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::wire::{Message, PULSE_AHEAD_MAX, SignedPulse};
use vatra_protocol::{CheckedEntry, Class, LogId, MemberCode, MonoMs, NodeKey, SeqRange, WallMs};

use super::schedule::PULSE_DELAY_MS;
use super::{Cost, Gossiper};
use crate::input::{Effect, Now};
use crate::log::Logs;
use crate::peer::METERED_MS;

/// Minimum interval between receipts, in milliseconds.
const RECEIPT_GAP_MS: u64 = 1_500;
/// Target receipt traffic received by a member that keeps writing flash entries, in bytes per second.
const RECEIPT_BYTES_PER_S: u64 = 512;
/// Time for which an unused rate accumulates, in milliseconds.
const RECEIPT_BURST_MS: u64 = 120_000;
/// Maximum interval between receipts once the burst is spent, in milliseconds.
const RECEIPT_GAP_MS_MAX: u64 = 20_000;
/// Age from which an entry is history and causes no receipt, in milliseconds. A catch-up must not spend the burst.
const HISTORY_MS: u64 = 24 * 3_600_000;
/// Maximum number of entries beyond gaps whose ranges pulses list ahead of the others.
pub(super) const AWAITED_MAX: usize = 256;

/// The receipts that this node owes, and their pacing.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// The members that wait for an urgent receipt.
    urgent: Owed,
    /// The members that wrote other entries. They get a receipt only if an ordinary pulse could be held several times.
    deferred: Owed,
    /// The entries that no height covers yet.
    awaited: BTreeMap<(LogId, u64), Awaited>,
    /// The time until which the rate of urgent receipts is spent.
    spent_until: MonoMs,
    /// The earliest time of the next urgent receipt.
    not_before: MonoMs,
}

/// The members that the next receipt of one kind names.
#[derive(Debug, Default)]
struct Owed {
    members: BTreeSet<MemberCode>,
    due: Option<MonoMs>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    member: MemberCode,
    stage: Stage,
    written_at: WallMs,
    /// The counter of the last pulse that listed the entry, or 0.
    listed_in: u64,
}

/// The progress of an awaited entry, in the order in which pulses list the stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// It is stored, and needs an urgent receipt.
    Unconfirmed,
    /// An urgent receipt has listed it.
    Confirmed,
    /// It needs no urgent receipt.
    Ordinary,
    /// It needs an urgent receipt when it arrives.
    Missing,
}

impl Owed {
    fn add(&mut self, member: MemberCode, due: MonoMs) {
        self.members.insert(member);
        self.due.get_or_insert(due);
    }
}

impl Receipts {
    /// Returns the time at which the next receipt may be due.
    pub(super) fn deadline(&self) -> Option<MonoMs> {
        self.urgent.due.into_iter().chain(self.deferred.due).min()
    }

    /// Schedules the receipts for an entry of another node that has become durable.
    pub(crate) fn record(&mut self, now: Now, entry: &CheckedEntry, logs: &Logs) {
        let header = entry.header();
        let Some(state) = logs.get(&header.log) else {
            return;
        };

        let place = (header.log, header.seq.0);
        if let Some(awaited) = self.awaited.get(&place).copied()
            && awaited.stage == Stage::Missing
        {
            self.confirm(now, place, awaited, logs);
        }
        if header.class == Class::Bulk {
            return;
        }

        let awaited = Awaited {
            member: state.member(),
            stage: Stage::Ordinary,
            written_at: header.hlc.wall().min(now.wall),
            listed_in: 0,
        };
        if header.seq.0 >= state.durable().height {
            self.awaited.entry(place).or_insert(awaited);
        }

        if !is_history(now, awaited.written_at) {
            self.deferred.add(awaited.member, now.mono.plus(METERED_MS));
            for place in urgent_places(entry) {
                self.confirm(now, place, awaited, logs);
            }
        }
    }

    /// Schedules another receipt for the urgent entries of `member` beyond gaps, when a metered link to it has come up.
    ///
    /// The first receipt may have been lost with the previous link, and a frontier does not show those entries.
    pub(crate) fn repeat_for(&mut self, now: Now, member: MemberCode) {
        let mut is_owed = false;
        for awaited in self.awaited.values_mut() {
            if awaited.member == member
                && matches!(awaited.stage, Stage::Unconfirmed | Stage::Confirmed)
            {
                awaited.stage = Stage::Unconfirmed;
                is_owed = true;
            }
        }

        if is_owed {
            self.schedule(now, member);
        }
    }

    /// Forgets the oldest entries above [`AWAITED_MAX`], starting with those that need no urgent receipt.
    pub(crate) fn trim(&mut self) {
        let excess = self.awaited.len().saturating_sub(AWAITED_MAX);
        if excess == 0 {
            return;
        }

        let mut ranked = Vec::new();
        for (place, awaited) in &self.awaited {
            let is_urgent = awaited.stage != Stage::Ordinary;
            ranked.push((is_urgent, awaited.written_at, *place));
        }

        ranked.sort_unstable();
        for (_, _, place) in ranked.into_iter().take(excess) {
            self.awaited.remove(&place);
        }
    }

    /// Schedules an urgent receipt for the entry at `place`, or arranges for one when it arrives.
    fn confirm(&mut self, now: Now, place: (LogId, u64), awaited: Awaited, logs: &Logs) {
        let (log, seq) = place;
        let stage = if logs.get(&log).is_some_and(|it| it.contains_durable(seq)) {
            self.schedule(now, awaited.member);
            Stage::Unconfirmed
        } else {
            Stage::Missing
        };

        if seq >= logs.durable_height(&log) {
            self.awaited.insert(place, Awaited { stage, ..awaited });
        } else {
            self.awaited.remove(&place);
        }
    }

    fn schedule(&mut self, now: Now, member: MemberCode) {
        let due = now.mono.plus(PULSE_DELAY_MS).max(self.not_before);
        self.urgent.add(member, due);
    }

    /// Charges an urgent receipt of `bytes` to the rate, assuming that all `node_count` nodes send one like it.
    ///
    /// Schedules another receipt if this one had no room for all ranges.
    pub(super) fn charge(&mut self, now: Now, bytes: u64, node_count: u64) {
        let cost_ms = (node_count * bytes * 1000 / RECEIPT_BYTES_PER_S).min(RECEIPT_GAP_MS_MAX);
        self.spent_until = self.spent_until.max(now.mono).plus(cost_ms);

        let overdraft_ms = self.spent_until.since(now.mono.plus(RECEIPT_BURST_MS));
        self.not_before = now.mono.plus(overdraft_ms.max(RECEIPT_GAP_MS));

        for awaited in self.awaited.values() {
            if awaited.stage == Stage::Unconfirmed {
                self.urgent.add(awaited.member, self.not_before);
            }
        }
    }

    /// Selects the ranges with awaited entries for the pulse with `counter`. If they do not fit, pulses take turns.
    ///
    /// `stored` has the ranges beyond gaps of each log, newest first.
    pub(super) fn select_ranges(
        &mut self,
        now: Now,
        stored: &BTreeMap<LogId, Vec<SeqRange>>,
        counter: u64,
        is_urgent_receipt: bool,
    ) -> Vec<(LogId, u64, u64)> {
        let range_of = |(log, seq): (LogId, u64)| {
            let ranges = stored.get(&log)?;
            let range = ranges.get(ranges.partition_point(|range| range.from > seq))?;
            (seq < range.to).then_some((log, range.from, range.to))
        };

        self.awaited.retain(|place, awaited| match awaited.stage {
            Stage::Missing => !is_history(now, awaited.written_at),
            _ => range_of(*place).is_some(),
        });

        let mut ranked = Vec::from_iter(self.awaited.iter_mut());
        ranked
            .sort_by_key(|(place, it)| (it.stage, it.listed_in, Reverse((it.written_at, **place))));

        let mut listed = Vec::new();
        for (place, awaited) in ranked {
            let Some(range) = range_of(*place) else {
                continue;
            };
            if !listed.contains(&range) {
                if listed.len() == PULSE_AHEAD_MAX {
                    continue;
                }
                listed.push(range);
            }

            awaited.listed_in = counter;
            if is_urgent_receipt && awaited.stage == Stage::Unconfirmed {
                awaited.stage = Stage::Confirmed;
            }
        }

        listed
    }
}

/// What a pulse confirms. The default is an ordinary pulse.
#[derive(Debug, Default)]
pub(super) struct DueReceipt {
    pub(super) members: Vec<MemberCode>,
    pub(super) is_urgent: bool,
}

impl Gossiper<'_> {
    /// Removes and returns the receipts that are due.
    pub(super) fn take_due_receipt(&mut self, now: Now) -> DueReceipt {
        let take_if_due = |owed: &mut Owed| {
            if owed.due.is_some_and(|due| due <= now.mono) {
                std::mem::take(owed).members
            } else {
                BTreeSet::new()
            }
        };

        let mut members = take_if_due(&mut self.gossip.receipts.urgent);
        let deferred = take_if_due(&mut self.gossip.receipts.deferred);
        let is_urgent = !members.is_empty();

        // Each metered link can hold an ordinary pulse for a minute, and a desk is told to telephone after two.
        if !deferred.is_empty() {
            let me = self.identity.key();
            for route in self.gossip.topology(me, self.peers).routes(&me) {
                if route.metered_links > 1 {
                    let member = self.trust.member(&route.to);
                    members.extend(member.filter(|member| deferred.contains(member)));
                }
            }
        }

        DueReceipt {
            members: members.into_iter().take(MEMBERS_MAX).collect(),
            is_urgent,
        }
    }

    /// Sends the receipt of `node` at once to those of `children` that are on a metered link and lead to one of `members`.
    ///
    /// The caller has queued it like any other pulse. It stays queued for a link whose limit is exhausted.
    pub(super) fn expedite_receipt(
        &mut self,
        now: Now,
        node: NodeKey,
        members: &[MemberCode],
        signed: &SignedPulse,
        children: &[NodeKey],
        effects: &mut Vec<Effect>,
    ) {
        let is_metered = |child: &NodeKey| {
            let peer = self.peers.get(child);
            peer.is_some_and(|peer| peer.greeted && peer.path.cost() == Cost::Metered)
        };
        let mut metered = Vec::from_iter(children.iter().copied().filter(is_metered));
        if members.is_empty() || metered.is_empty() {
            return;
        }

        let mut unrouted = BTreeSet::from_iter(members.iter().copied());
        let mut next_hops = BTreeSet::new();
        let topology = self.gossip.topology(self.identity.key(), self.peers);
        for route in topology.routes(&node) {
            if let Some(member) = self.trust.member(&route.to)
                && members.contains(&member)
            {
                unrouted.remove(&member);
                next_hops.extend(route.next_hop);
            }
        }

        // After a partition, entries arrive before the beacons that show the way back to their origin.
        if unrouted.is_empty() {
            metered.retain(|child| next_hops.contains(child));
        }

        self.send_receipt(now, node, signed, metered, effects);
    }

    /// Sends the receipt of `node` to `peers` ahead of their next batches, within the limits of their links.
    pub(super) fn send_receipt(
        &mut self,
        now: Now,
        node: NodeKey,
        signed: &SignedPulse,
        peers: Vec<NodeKey>,
        effects: &mut Vec<Effect>,
    ) {
        for peer in peers {
            let Some(state) = self.peers.get_mut(&peer) else {
                continue;
            };
            if !state.outgoing.admit_early(now.mono, signed.wire_bytes()) {
                continue;
            }
            state.outgoing.pulses.remove(&node);

            // A peer ignores a pulse until it has the beacon of the same start.
            if state.outgoing.beacons.remove(&node)
                && let Some(beacon) = self.unseen_beacon(now, peer, node, true)
            {
                let message = Message::Beacon(beacon);
                effects.push(Effect::Send { peer, message });
            }

            let pulses = vec![signed.clone()];
            let message = Message::Pulses { pulses };
            effects.push(Effect::Send { peer, message });
        }
    }
}

fn is_history(now: Now, written_at: WallMs) -> bool {
    written_at.plus(HISTORY_MS) <= now.wall
}

/// Returns the entries that need an urgent receipt because of `entry`.
///
/// These are a flash entry with its dependencies, and whatever a [`Statement::Confirm`] lists.
fn urgent_places(entry: &CheckedEntry) -> Vec<(LogId, u64)> {
    let header = entry.header();

    // A key is confirmed with the entry that needs it.
    let is_flash = header.class == Class::Flash && !header.is_announcement();

    let mut places = Vec::new();
    if is_flash {
        places.push((header.log, header.seq.0));
        places.extend(header.key.map(|key| (header.log, key.announced.0)));
    }
    if header.key.is_some() {
        return places;
    }

    for slot in &entry.entry().changes {
        match slot.bytes().and_then(Statement::decode) {
            Some(Statement::Confirm { entries }) => places.extend(entries),
            Some(Statement::Expedite { entries }) if is_flash => places.extend(entries),
            _ => {}
        }
    }

    places.truncate(AWAITED_MAX);
    places
}
