//! What peers gave unasked and could not be written here.

use std::collections::BTreeMap;

use vatra_model::wire::{Want, WantClasses};
use vatra_model::{LogId, NodeKey};

use super::Fetcher;
use crate::input::{Effect, Now};
use crate::peer::BUDGET_MAX;

/// Peers and logs of which it is remembered what could not be written; a new link gives all anew.
const UNSAVED_MAX: usize = 256;
const UNSAVED_PER_PEER_MAX: usize = 16;

/// Whose, of which log, from where to where.
pub(super) type Unsaved = BTreeMap<(NodeKey, LogId), (u64, u64)>;

impl Fetcher<'_> {
    /// An entry that no height tells of came from a peer and could not be written. Nobody would ask for it and nobody
    /// gives it again, so that peer is asked once writing works.
    pub(crate) fn record_unsaved(&mut self, peer: NodeKey, log: LogId, seq: u64) {
        let is_reported = self.peers.highest(&log) > seq || self.logs.end(&log) <= seq;
        let unsaved = &mut self.fetch.unsaved;
        let others = (peer, LogId([0; 16]))..=(peer, LogId([0xff; 16]));
        let has_capacity = unsaved.contains_key(&(peer, log))
            || (unsaved.len() < UNSAVED_MAX && unsaved.range(others).count() < UNSAVED_PER_PEER_MAX);
        if !is_reported && has_capacity && seq < u64::MAX {
            let (from, to) = unsaved.entry((peer, log)).or_insert((seq, seq + 1));
            (*from, *to) = ((*from).min(seq), (*to).max(seq + 1));
        }
    }

    pub(super) fn request_unsaved(&mut self, now: Now, effects: &mut Vec<Effect>) {
        for ((peer, log), (from, to)) in std::mem::take(&mut self.fetch.unsaved) {
            let want = Want { request: 0, log, from, to, classes: WantClasses::All, budget: BUDGET_MAX };
            self.peers.request(now, peer, want, effects);
        }
    }
}
