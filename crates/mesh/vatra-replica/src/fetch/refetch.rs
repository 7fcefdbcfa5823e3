//! Refetching of entries that were deleted, or never fetched, under a statement that has become void
//! (docs/design/erasure.md).
//!
//! These entries lie below heights that were already advertised, and no height shows which peer still has their bytes.
//! Every peer is therefore asked. The caller owns the set of missing entries and the retry timer.

use vatra_protocol::erasure::Pruned;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{CheckedEntry, LogId, NodeKey};

use super::Fetcher;
use crate::input::{Effect, Now};
use crate::log::LogState;
use crate::peer::BUDGET_MAX;
use crate::replica::Replica;

/// Maximum number of entries in one request.
const RUN_MAX: u64 = 256;
/// Maximum number of in-flight refetch and repair requests per peer.
const REQUESTS_PER_PEER: usize = 2;
/// Maximum number of gaps per log that [`Replica::unserved_gaps`] returns.
const GAPS_MAX: usize = 64;

/// The entries to refetch.
#[derive(Debug, Default)]
pub(crate) struct Refetch {
    missing: Pruned,
    /// The position after the last request. Rotating it keeps entries that no peer has from blocking the others.
    cursor: Option<(LogId, u64)>,
}

impl Refetch {
    /// Returns whether `entry` is missing although its log counts it as stored.
    pub(crate) fn is_wanted(&self, state: &LogState, entry: &CheckedEntry) -> bool {
        let log = entry.header().log;
        let seq = entry.header().seq.0;
        self.missing.has_entry(log, seq)
            && seq < state.end()
            && state.contains_durable(seq)
            && state.covers(seq, entry.hash())
    }

    /// Returns the next range to request, or `None` at the end of a pass.
    fn next_run(&mut self) -> Option<(LogId, u64, u64)> {
        let cursor = self.cursor.take();
        let (log, from, to) = self
            .missing
            .entry_ranges()
            .find(|(log, _, to)| Some((*log, *to)) > cursor)?;
        let from = cursor
            .filter(|(last, _)| *last == log)
            .map_or(from, |(_, seq)| seq.max(from));
        let to = to.min(from.saturating_add(RUN_MAX));
        self.cursor = Some((log, to));
        Some((log, from, to))
    }
}

impl Fetcher<'_> {
    /// Handles [`crate::Input::Refetch`].
    pub(crate) fn refetch(&mut self, now: Now, missing: Pruned, effects: &mut Vec<Effect>) {
        self.fetch.refetch.missing = missing;

        // These requests are tracked as repairs, so that an empty response is not held against the peer.
        let requests = &mut self.fetch.repair.requests;
        requests.retain(|(peer, id)| {
            self.peers
                .get(peer)
                .is_some_and(|peer| peer.requests.get(*id).is_some())
        });

        for nth in 0..REQUESTS_PER_PEER {
            let refetch = &mut self.fetch.refetch;
            let mut run = refetch.next_run();

            // Wrap around only for the first request. A later one could repeat a range that was just requested.
            if run.is_none() && nth == 0 {
                run = refetch.next_run();
            }
            let Some((log, from, to)) = run else {
                return;
            };

            let greeted: Vec<NodeKey> = self.peers.greeted().map(|(key, _)| *key).collect();
            for peer in greeted {
                if requests.range((peer, 0)..=(peer, u32::MAX)).count() < REQUESTS_PER_PEER {
                    let want = Want {
                        request: 0,
                        log,
                        from,
                        to,
                        classes: WantClasses::All,
                        budget: BUDGET_MAX,
                    };
                    requests.extend(
                        self.peers
                            .request(now, peer, want, effects)
                            .map(|id| (peer, id)),
                    );
                }
            }
        }
    }
}

impl Replica {
    /// Returns the peers whose hello was accepted.
    pub fn linked_peers(&self) -> impl Iterator<Item = NodeKey> {
        self.peers.greeted().map(|(key, _)| *key)
    }

    /// Returns the sequence number below which entries of `log` are known to exist, from the store or a peer's frontier.
    #[must_use]
    pub fn extent(&self, log: &LogId) -> u64 {
        let Some(state) = self.logs.get(log) else {
            return 0;
        };
        if state.fork.is_some() {
            return u64::MAX;
        }

        let stored = state
            .ahead_last()
            .map_or(0, |seq| seq.saturating_add(1))
            .max(state.accepted().height);
        stored
            .max(self.peers.highest_in_frontiers(log))
            .min(state.end())
    }

    /// Returns the gaps in this member's logs that lie below the height in a linked peer's frontier.
    ///
    /// Such a gap normally closes soon. It stays if the peers have deleted the entries under a void statement.
    #[must_use]
    pub fn unserved_gaps(&self) -> Pruned {
        let mut gaps = Pruned::default();
        let own = self
            .logs
            .iter()
            .filter(|(_, state)| state.member() == self.identity.member());

        // Entries that this node refuses because of the quota are not lost.
        for (log, state) in own.filter(|(log, _)| !self.logs.is_blocked(log)) {
            let claimed = self.peers.highest_in_frontiers(log).min(state.end());
            for gap in state.gaps(0, claimed).take(GAPS_MAX) {
                gaps.insert_entries(*log, gap.from, gap.to);
            }
        }

        gaps
    }
}
