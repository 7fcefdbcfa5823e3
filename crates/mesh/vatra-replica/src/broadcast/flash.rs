//! What flash entries get in addition to a push: a head start on a new link, and a second route
//! (docs/design/gossip.md).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, MonoMs, NodeKey, Seq};

use crate::ingest::entry_bytes;
use crate::input::{Effect, Now};
use crate::peer::{AHEAD_OF_REQUEST, BUDGET_MAX};
use crate::replica::Replica;

/// Maximum size of the entries that a new link gets without a request, in bytes. A satellite link carries it within one
/// round trip.
const HEAD_START_BYTES_MAX: u64 = 16 << 10;
/// Number of own flash entries that are remembered.
const RECENT_MAX: usize = 64;
/// Time for which a flash entry is a reason to dial more often, in milliseconds. A retired node never confirms it.
const AWAITED_MS: u64 = 24 * 3_600_000;

/// Sustained rate of one origin's entries on second routes, in bytes per millisecond.
const SECOND_ROUTE_BYTES_PER_MS: u64 = 4;
/// Time for which an unused rate accumulates, in milliseconds.
const SECOND_ROUTE_BURST_MS: u64 = 16_000;

/// The newest flash entries that this process has written to its current log, oldest first.
///
/// Only their positions are kept. They are read from the store, so that an erasure in the meantime applies.
#[derive(Debug, Default)]
pub(crate) struct RecentFlash(VecDeque<FlashEntry>);

#[derive(Clone, Copy, Debug)]
struct FlashEntry {
    log: LogId,
    seq: Seq,
    bytes: u64,
    written_at: MonoMs,
}

impl RecentFlash {
    pub(super) fn record(&mut self, now: Now, entry: &CheckedEntry) {
        let header = entry.header();
        self.0.retain(|older| older.log == header.log);
        if self.0.len() == RECENT_MAX {
            self.0.pop_front();
        }

        self.0.push_back(FlashEntry {
            log: header.log,
            seq: header.seq,
            bytes: entry_bytes(entry),
            written_at: now.mono,
        });
    }
}

/// The limit on each origin's traffic on second routes.
#[derive(Debug, Default)]
pub(crate) struct SecondRouteBudget {
    /// For each origin, the time until which its rate is spent.
    spent_until: BTreeMap<NodeKey, MonoMs>,
    /// Number of entries that their origins could not afford.
    refused: u64,
}

impl SecondRouteBudget {
    /// Charges `entry` to its origin. Returns `false`, and charges nothing, if the origin cannot afford it.
    pub(super) fn spend(&mut self, now: Now, origin: NodeKey, entry: &CheckedEntry) -> bool {
        self.spent_until
            .retain(|_, spent_until| *spent_until > now.mono);

        let cost_ms = entry_bytes(entry) / SECOND_ROUTE_BYTES_PER_MS;
        let spent_until = self
            .spent_until
            .get(&origin)
            .unwrap_or(&now.mono)
            .plus(cost_ms);
        if spent_until > now.mono.plus(SECOND_ROUTE_BURST_MS) {
            self.refused += 1;
            return false;
        }

        self.spent_until.insert(origin, spent_until);
        true
    }
}

impl Replica {
    /// Returns the number of flash entries that took no second route because their origin had used up its budget.
    #[must_use]
    pub fn second_routes_refused(&self) -> u64 {
        self.second_route_budget.refused
    }

    /// Returns the nodes that have not confirmed the newest flash entry of this node. The driver dials them more often.
    #[must_use]
    pub fn nodes_awaiting_flash(&self, now: Now) -> BTreeSet<NodeKey> {
        match self.recent_flash.0.back() {
            Some(newest) if now.mono.since(newest.written_at) < AWAITED_MS => {
                BTreeSet::from_iter(self.reach(&newest.log, newest.seq).others)
            }
            _ => BTreeSet::new(),
        }
    }

    /// Sends an admitted peer the newest flash entries of this node that it has not confirmed. Catch-up would need two more
    /// round trips for them.
    pub(crate) fn send_recent_flash(&mut self, key: NodeKey, effects: &mut Vec<Effect>) {
        let mut bytes = 0;
        let mut missing = Vec::new();
        for entry in self.recent_flash.0.iter().rev() {
            bytes += entry.bytes;
            let is_confirmed = self.reach(&entry.log, entry.seq).holders.contains(&key);
            if is_confirmed || bytes > HEAD_START_BYTES_MAX {
                break;
            }
            missing.push(*entry);
        }

        // The newest entry must not share a frame with the others, for which it would wait on a very slow link.
        let (newest, older) = missing.split_at(missing.len().min(1));
        for entries in [newest, older] {
            let (Some(last), Some(first)) = (entries.first(), entries.last()) else {
                continue;
            };
            let want = Want {
                request: AHEAD_OF_REQUEST,
                log: first.log,
                from: first.seq.0,
                to: last.seq.0 + 1,
                classes: WantClasses::Flash,
                budget: BUDGET_MAX,
            };
            self.respond(key, want, effects);
        }
    }
}
