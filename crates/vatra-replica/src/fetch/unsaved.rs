//! Recovery of unsolicited entries that arrived while the store could not be written.

use std::collections::BTreeMap;

use vatra_model::wire::{Want, WantClasses};
use vatra_model::{LogId, NodeKey, SeqRange};

use super::Fetcher;
use crate::input::{Effect, Now};
use crate::peer::BUDGET_MAX;

/// Maximum number of tracked (peer, log) pairs. Untracked entries are sent again on the peer's next link.
const UNSAVED_MAX: usize = 256;
/// Maximum number of tracked logs per peer.
const UNSAVED_PER_PEER_MAX: usize = 16;

/// The range of dropped entries for each peer and log.
pub(super) type Unsaved = BTreeMap<(NodeKey, LogId), SeqRange>;

impl Fetcher<'_> {
    /// Records a dropped entry that no reported height covers, to request it from `peer` once writes succeed again.
    ///
    /// Ordinary catch-up would never request such an entry, and the peer sends it only once per link.
    pub(crate) fn record_unsaved(&mut self, peer: NodeKey, log: LogId, seq: u64) {
        let is_reported = self.peers.highest(&log) > seq || self.logs.end(&log) <= seq;
        let unsaved = &mut self.fetch.unsaved;
        let others = (peer, LogId([0; 16]))..=(peer, LogId([0xff; 16]));
        let has_capacity = unsaved.contains_key(&(peer, log))
            || (unsaved.len() < UNSAVED_MAX
                && unsaved.range(others).count() < UNSAVED_PER_PEER_MAX);
        if !is_reported && has_capacity && seq < u64::MAX {
            let range = unsaved
                .entry((peer, log))
                .or_insert(SeqRange::new(seq, seq + 1));
            *range = SeqRange::new(range.from.min(seq), range.to.max(seq + 1));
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
