//! Catch-up (anti-entropy): tracks missing entries and requests them from peers.
//!
//! An entry can be missing because it was never received (`planner`), because its stored copy is corrupt (`repair`),
//! because it arrived while the store could not be written (`unsaved`), or because it was deleted under a statement that
//! is now void (`refetch`). See docs/design/gossip.md.

mod dependencies;
mod lag;
mod newer;
mod planner;
mod prioritised;
mod ranges;
mod rate;
mod refetch;
mod rejected_logs;
mod repair;
mod responses;
mod spare_links;
mod unsaved;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::{CheckedEntry, LogId, MonoMs, NodeKey};

use crate::gossip::Beacons;
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::replica::Replica;
use crate::trust::Trust;
pub(crate) use newer::newer_formats;
use planner::FetchState;
pub(crate) use planner::{accepted_height, is_growing};
use rate::IngestRates;
use rejected_logs::RejectedLogs;
pub(crate) use rejected_logs::is_void_log;
use repair::Repair;
pub(crate) use spare_links::{Claims, omits_keys};
use unsaved::Unsaved;

/// Catch-up state for all logs.
#[derive(Debug, Default)]
pub(crate) struct Fetch {
    states: BTreeMap<LogId, FetchState>,
    /// Logs that grew, or whose reported height fell, since the last plan. Their catch-up may be complete.
    changed: BTreeSet<LogId>,
    /// Whether anything that affects the plan has changed since requests were last planned.
    is_plan_stale: bool,
    /// The time at which a spare link may next be asked for something.
    pub(crate) claims_due: Option<MonoMs>,
    /// The time at which a key announcement last crossed an uplink on a listed link.
    key_arrived_at: MonoMs,
    rejected_logs: RejectedLogs,
    /// The time at which each lagging log fell behind.
    behind_since: BTreeMap<LogId, MonoMs>,
    /// The rate at which each member's entries arrive.
    pub(crate) rates: IngestRates,
    /// Corrupt entries awaiting repair.
    pub(crate) repair: Repair,
    pub(crate) refetch: refetch::Refetch,
    unsaved: Unsaved,
    /// Entries with statements that could not be stored, and their senders. They are ingested before the next entries.
    pub(crate) held_statements: Vec<(NodeKey, Arc<CheckedEntry>)>,
    pub(crate) dependencies: dependencies::Dependencies,
}

/// The parts of a replica that catch-up borrows. It mutates only its own state and the state of peers.
pub(crate) struct Fetcher<'r> {
    fetch: &'r mut Fetch,
    peers: &'r mut Peers,
    logs: &'r Logs,
    beacons: &'r Beacons,
    trust: &'r Trust,
}

impl Replica {
    pub(crate) fn fetcher(&mut self) -> Fetcher<'_> {
        Fetcher {
            fetch: &mut self.fetch,
            peers: &mut self.peers,
            logs: &self.logs,
            beacons: self.gossip.beacons(),
            trust: &self.trust,
        }
    }
}

impl Fetcher<'_> {
    /// Releases the requests that were in flight on a closed link, so that other peers can be asked for their ranges.
    pub(crate) fn handle_link_down(&mut self, key: &NodeKey, peer: &Peer) {
        self.fetch
            .changed
            .extend(peer.heights.iter().map(|(log, _)| *log));
        self.release(&peer.requests.iter().copied().collect::<Vec<_>>());

        // The peer sends its stranded entries again on the next link.
        self.fetch.unsaved.retain(|(from, _), _| from != key);
        for (log, _) in peer.heights.iter() {
            self.clear_behind(log);
        }

        self.fetch.is_plan_stale = true;
    }
}

impl Fetch {
    /// Schedules request planning for the next flush.
    pub(crate) fn invalidate_plan(&mut self) {
        self.is_plan_stale = true;
    }

    pub(crate) fn is_plan_stale(&self) -> bool {
        self.is_plan_stale
    }

    /// Records that a log grew, or that peers have less of it than they reported.
    pub(crate) fn log_changed(&mut self, log: LogId) {
        self.changed.insert(log);
    }

    /// Discards the record of which ranges were already served, so that they can be requested again.
    pub(crate) fn clear_responses(&mut self) {
        for state in self.states.values_mut() {
            state.clear_responses();
        }
    }

    /// Like [`Fetch::clear_responses`], but for one log, whose rejected entries may now be valid.
    pub(crate) fn clear_responses_of(&mut self, log: &LogId) {
        let Some(state) = self.states.get_mut(log) else {
            return;
        };

        let coverage = std::mem::take(&mut state.coverage);
        state.clear_responses();

        // Each erasure in a history would otherwise restart every class at its newest entry, and fetch it all again.
        if !coverage.has_rejections {
            state.coverage = coverage;
        }
    }

    /// Returns the number of logs being fetched.
    pub(crate) fn log_count(&self) -> usize {
        self.states.len()
    }

    /// Returns the number of ranges tracked for the logs being fetched.
    pub(crate) fn range_count(&self) -> usize {
        self.states.values().map(FetchState::ranges).sum()
    }
}
