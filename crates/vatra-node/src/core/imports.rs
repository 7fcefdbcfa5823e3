//! Entries that came in a file: taken in like a peer's, answered when what was new of them is durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::{CheckedEntry, Frontier, LogId, MemberCode};
use vatra_replica::{CheckedLog, Effect, Event, Input, Now};

use super::{NodeCore, Output};
use crate::health::metrics::reject_reason;

/// What became of a portion.
#[derive(Clone, Debug, Default)]
pub struct ImportResult {
    /// Entries that were not held before.
    pub new: u64,
    /// Entries that were.
    pub duplicates: u64,
    /// How many were refused for each reason, and one of them in words.
    pub rejected: BTreeMap<&'static str, (u64, String)>,
    /// Entries that contradict what is held: what comes of them is known when the store was looked through.
    pub fork_suspects: u64,
    /// Whether the store took what was new; if not, nothing of the portion is kept.
    pub is_stored: bool,
}

/// What is held, here and elsewhere.
#[derive(Clone, Debug, Default)]
pub struct LogInventory {
    /// Durable contiguous heights here.
    pub frontier: Frontier,
    /// All logs known here, also those of which only entries beyond a gap are held.
    pub logs: Vec<LogId>,
    /// Heights that every node of the member that was asked about is known to hold.
    pub member_heights: BTreeMap<LogId, u64>,
}

impl NodeCore {
    pub(super) fn import(
        &mut self,
        now: Now,
        number: u64,
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) {
        let offered = entries.len() as u64;
        let mut replica_effects = Vec::new();
        self.replica.handle(now, Input::Entries { peer: None, request: None, logs, entries }, &mut replica_effects);
        let mut result = ImportResult::default();
        for effect in replica_effects {
            match effect {
                Effect::Event(Event::FileImported { new, duplicates: held }) => {
                    // The replica says so only if it could take anything at all. While a batch is lost, it writes no other one.
                    result.is_stored = self.disk.lost_batch.is_none();
                    (result.new, result.duplicates) = (new, held);
                }
                // A file may hold thousands of them: its importer tells them together.
                Effect::Event(Event::Rejected { peer: None, reject }) => {
                    self.metrics.count_rejection(&reject);
                    let rejected =
                        result.rejected.entry(reject_reason(&reject)).or_insert_with(|| (0, reject.to_string()));
                    rejected.0 += 1;
                }
                other => effects.push(other),
            }
        }
        let rejected: u64 = result.rejected.values().map(|(count, _)| count).sum();
        result.fork_suspects = offered.saturating_sub(result.new + result.duplicates + rejected);
        self.imports.insert(number, result);
    }

    /// The round is over: what it was to store is stored, or was lost.
    pub(super) fn finish_imports(&mut self) {
        let done = std::mem::take(&mut self.imports).into_iter();
        self.outputs.extend(done.map(|(import, result)| Output::Imported { import, result }));
    }

    /// What is held here, and of a member's nodes what all are known to hold.
    #[must_use]
    pub fn inventory(&self, member: Option<MemberCode>) -> LogInventory {
        let of_member = |code: MemberCode| {
            let nodes = self.replica.trust().nodes().filter(|node| node.member == code && node.key != self.me.key);
            let heights = nodes.map(|node| self.replica.heights_of(&node.key));
            heights.reduce(|least, other| least.into_iter().filter_map(|item| min_height(item, &other)).collect())
        };
        LogInventory {
            frontier: self.replica.frontier(),
            logs: self.replica.known_logs().collect(),
            member_heights: member.and_then(of_member).unwrap_or_default(),
        }
    }
}

/// The lower of a log's height and another node's, if that one holds any of the log.
fn min_height((log, height): (LogId, u64), other: &BTreeMap<LogId, u64>) -> Option<(LogId, u64)> {
    other.get(&log).map(|other_height| (log, height.min(*other_height)))
}
