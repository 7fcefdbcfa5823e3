//! Fork (equivocation) handling: detection, proofs, and convergence of forked logs across nodes (docs/design/logs.md).

mod bisection;
mod detector;
mod strays;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_protocol::{CheckedEntry, EntryHash, LogId};

pub(crate) use self::detector::HeaderQuery;
use crate::log::Logs;
use crate::peer::Peers;
use crate::replica::Replica;
use bisection::ForkBisections;
use detector::HeaderLookup;
pub(crate) use detector::{PAIR, REOPENED_PAGE};
use strays::StraySync;

/// Pending fork checks, bisections and stray synchronisation.
#[derive(Debug, Default)]
pub(crate) struct Forks {
    /// Entries that may conflict with stored entries.
    suspects: BTreeMap<(LogId, u64, EntryHash), Arc<CheckedEntry>>,
    /// Header lookups to issue once the staged entries that they cover are durable.
    lookups: BTreeSet<HeaderLookup>,
    /// Revoked logs whose last valid entry must be looked up again after the in-flight write.
    after_write: BTreeSet<LogId>,
    bisections: ForkBisections,
    pub(crate) strays: StraySync,
}

/// The parts of a replica that fork-related messages need. It mutates only fork state and the request ID counter.
pub(crate) struct ForkExchange<'r> {
    forks: &'r mut Forks,
    peers: &'r mut Peers,
    logs: &'r Logs,
    /// Whether the store accepts writes.
    is_writable: bool,
}

impl Replica {
    pub(crate) fn fork_exchange(&mut self) -> ForkExchange<'_> {
        ForkExchange {
            forks: &mut self.forks,
            peers: &mut self.peers,
            logs: &self.logs,
            is_writable: self.writes.is_writable(),
        }
    }
}
