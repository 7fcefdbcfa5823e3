//! Catch-up: what is missing here, and which peer is asked for it. That goes for entries that were never held, for
//! those that the disk has damaged, and for those that it could not take.

mod lag;
mod planner;
mod ranges;
mod rate;
mod rejected_logs;
mod repair;
mod responses;
mod unsaved;
mod urgent;

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::{LogId, MonoMs, NodeKey};

use crate::gossip::Beacons;
use crate::log::Logs;
use crate::peer::{Peer, Peers};
use crate::replica::Replica;
use crate::trust::Trust;

use planner::FetchState;
pub(crate) use planner::{accepted_height, is_growing};
use rate::IngestRates;
use rejected_logs::RejectedLogs;
pub(crate) use rejected_logs::is_void_log;
use repair::Repair;
use unsaved::Unsaved;

/// What is known of entries that are missing.
#[derive(Debug, Default)]
pub(crate) struct Fetch {
    states: BTreeMap<LogId, FetchState>,
    /// Logs that grew or turned out shorter: nothing more may be left to ask for.
    changed: BTreeSet<LogId>,
    /// Something came to light since requests were last planned.
    is_plan_stale: bool,
    rejected_logs: RejectedLogs,
    behind_since: BTreeMap<LogId, MonoMs>,
    /// How fast entries of each member come in.
    pub(crate) rates: IngestRates,
    /// Entries that the store cannot read any more.
    pub(crate) repair: Repair,
    unsaved: Unsaved,
}

/// Catch-up at work: it changes what is known of missing entries and what peers are asked for, and nothing else.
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
    /// A link is gone: what its peer was asked for may be asked of others.
    pub(crate) fn handle_link_down(&mut self, key: &NodeKey, peer: &Peer) {
        self.fetch.changed.extend(peer.heights.iter().map(|(log, _)| *log));
        self.release(&peer.requests.iter().copied().collect::<Vec<_>>());
        // Over the next link it gives all anew.
        self.fetch.unsaved.retain(|(from, _), _| from != key);
        for (log, _) in peer.heights.iter() {
            self.clear_behind(log);
        }
        self.fetch.is_plan_stale = true;
    }
}

impl Fetch {
    /// Requests are planned anew at the end of this round.
    pub(crate) fn invalidate_plan(&mut self) {
        self.is_plan_stale = true;
    }

    pub(crate) fn is_plan_stale(&self) -> bool {
        self.is_plan_stale
    }

    /// A log grew, or less of it is to be had than was said.
    pub(crate) fn log_changed(&mut self, log: LogId) {
        self.changed.insert(log);
    }

    /// What came was lost again.
    pub(crate) fn clear_responses(&mut self) {
        self.states.values_mut().for_each(FetchState::clear_responses);
    }

    /// How many logs are being fetched, and how many ranges are remembered of them.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.states.len(), self.states.values().map(FetchState::ranges).sum())
    }
}
