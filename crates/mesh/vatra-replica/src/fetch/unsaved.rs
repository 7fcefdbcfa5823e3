//! Recovery of unsolicited entries that arrived while the store could not be written.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::erasure::Statement;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, NodeKey, SeqRange};

use super::Fetcher;
use crate::input::{Effect, Now};
use crate::peer::BUDGET_MAX;

/// Maximum number of tracked (peer, log) pairs. Untracked entries are sent again on the peer's next link.
const UNSAVED_MAX: usize = 256;
/// Maximum number of tracked logs per peer.
const UNSAVED_PER_PEER_MAX: usize = 16;
/// Maximum number of entries with statements that wait in memory for the store.
const HELD_STATEMENTS_MAX: usize = 64;

/// The range of dropped entries for each peer and log.
pub(super) type Unsaved = BTreeMap<(NodeKey, LogId), SeqRange>;

impl Fetcher<'_> {
    /// Records a dropped entry that no reported height covers, to request it from `peer` once writes succeed again.
    ///
    /// Ordinary catch-up would never request such an entry, and the peer sends it only once per link.
    pub(crate) fn record_unsaved(&mut self, peer: NodeKey, log: LogId, seq: u64) {
        let is_reported = seq < self.peers.highest(&log);
        let is_past_end = seq >= self.logs.end(&log);
        if is_reported || is_past_end {
            return;
        }

        let unsaved = &mut self.fetch.unsaved;
        let of_peer = (peer, LogId([0; 16]))..=(peer, LogId([0xff; 16]));
        let has_capacity = unsaved.contains_key(&(peer, log))
            || (unsaved.len() < UNSAVED_MAX
                && unsaved.range(of_peer).count() < UNSAVED_PER_PEER_MAX);
        if has_capacity {
            // `seq + 1` cannot overflow, because `seq` is below the end of the log.
            let range = unsaved
                .entry((peer, log))
                .or_insert(SeqRange::new(seq, seq + 1));
            *range = SeqRange::new(range.from.min(seq), range.to.max(seq + 1));
        }
    }

    /// Keeps a dropped entry if it has an erasure or pruning statement.
    ///
    /// A peer sends a statement ahead only once per link, and the entries that need it are rejected without it. It must
    /// not take effect yet: other nodes can only learn it from a stored entry.
    pub(crate) fn hold_statements(&mut self, peer: NodeKey, entry: &Arc<CheckedEntry>) {
        let has_statement = entry
            .entry()
            .changes
            .iter()
            .any(|slot| slot.bytes().and_then(Statement::decode).is_some());
        let held = &mut self.fetch.held_statements;
        let is_held = held.iter().any(|(_, other)| other.hash() == entry.hash());
        if has_statement && !is_held && held.len() < HELD_STATEMENTS_MAX {
            held.push((peer, entry.clone()));
        }
    }

    pub(super) fn request_unsaved(&mut self, now: Now, effects: &mut Vec<Effect>) {
        for ((peer, log), SeqRange { from, to }) in std::mem::take(&mut self.fetch.unsaved) {
            let want = Want {
                request: 0,
                log,
                from,
                to,
                classes: WantClasses::All,
                budget: BUDGET_MAX,
            };
            self.peers.request(now, peer, want, effects);
        }
    }
}
