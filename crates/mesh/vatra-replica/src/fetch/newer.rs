//! Catch-up around entries that need a later version.
//!
//! Such entries cannot be verified, so any peer can invent them. They are therefore remembered per link: that peer is
//! neither blamed for them nor asked again, but other peers still are. A restart or an upgrade requests them again.
//! Only the finding outlives the link, in [`crate::Refusals`].

use std::collections::BTreeMap;

use vatra_protocol::wire::{NewerEntries, NewerFormat};
use vatra_protocol::{LogId, NodeKey, SeqRange};

use super::Fetcher;
use crate::log::Logs;
use crate::peer::{Peer, Peers};

/// Maximum number of members that are reported. A certificate of a later version can name any member.
const REPORTED_MEMBERS_MAX: usize = 32;

impl Fetcher<'_> {
    /// Records entries that `peer` has sent, and that this version cannot read.
    pub(crate) fn record_newer(
        &mut self,
        peer: NodeKey,
        request: Option<u32>,
        runs: Vec<NewerEntries>,
    ) {
        let Some(peer) = self.peers.get_mut(&peer) else {
            return;
        };

        for run in runs {
            let NewerEntries { log, range, .. } = run;
            let is_recorded = peer.heights.newer.add(run);
            if is_recorded && let Some(request) = request {
                peer.requests.mark_newer(request, log, range);
            }
        }
    }
}

/// Returns one format per member whose missing entries need a later version, with a node that has sent it.
///
/// `recorded` has the formats from bundles and from earlier links.
pub(crate) fn newer_formats(
    logs: &Logs,
    peers: &Peers,
    recorded: Vec<(NewerFormat, NodeKey)>,
) -> Vec<(NewerFormat, NodeKey)> {
    let mut members = BTreeMap::new();
    for (format, sender) in recorded {
        members.insert(format.member, (format, sender));
    }

    for (key, peer) in peers.iter() {
        for (log, format) in peer.heights.newer.formats() {
            // If another peer has supplied the entries, they were not of a later version.
            if newer_count(logs, peer, log, u64::MAX) > 0 {
                members.insert(format.member, (format.clone(), *key));
            }
        }
    }

    members.into_values().take(REPORTED_MEMBERS_MAX).collect()
}

/// Returns the number of missing entries below `top` that `peer` has sent in a format of a later version.
pub(super) fn newer_count(logs: &Logs, peer: &Peer, log: &LogId, top: u64) -> u64 {
    let below = SeqRange::new(0, top);
    let missing = |range: SeqRange| match logs.get(log) {
        Some(state) => state.gaps(range.from, range.to).map(SeqRange::len).sum(),
        None => range.len(),
    };

    let ranges = peer.heights.newer.overlapping(*log, below);
    ranges.map(|range| missing(range.intersection(below))).sum()
}

/// Returns whether `range` has missing entries other than those that `peer` has sent in a format of a later version.
pub(super) fn lacks_readable(logs: &Logs, peer: &Peer, log: &LogId, range: SeqRange) -> bool {
    let is_readable = |gap: SeqRange| !peer.heights.newer.readable(*log, gap).is_empty();
    match logs.get(log) {
        Some(state) => state.gaps(range.from, range.to).any(is_readable),
        None => is_readable(range),
    }
}
