//! Ingestion of bundle entries. They are validated like entries from a peer, and the result is reported once the new
//! ones are durable.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_protocol::{CheckedEntry, Frontier, LogId, MemberCode};
use vatra_replica::{CheckedLog, Effect, Event, Input, Now};

use crate::metrics::reject_reason;
use crate::{NodeCore, Output};

/// The result of importing one batch of entries.
#[derive(Clone, Debug, Default)]
pub struct ImportResult {
    /// Number of entries that were not stored before.
    pub new: u64,
    /// Number of entries that were already stored.
    pub duplicates: u64,
    /// For each rejection reason, the number of entries and one example message.
    pub rejected: BTreeMap<&'static str, (u64, String)>,
    /// Number of entries that conflict with stored entries. Their outcome is known only after a fork check.
    pub fork_suspects: u64,
    /// Whether the new entries were committed. If not, nothing from the batch was stored.
    pub is_stored: bool,
}

/// The logs that this node stores and, optionally, the heights that another member stores.
#[derive(Clone, Debug, Default)]
pub struct LogInventory {
    /// This node's durable frontier.
    pub frontier: Frontier,
    /// All logs known to this node, including those for which it only has entries beyond a gap.
    pub logs: Vec<LogId>,
    /// For each log, the height that every node of the requested member is known to have reached.
    pub member_heights: BTreeMap<LogId, u64>,
}

impl NodeCore {
    pub(crate) fn import(
        &mut self,
        now: Now,
        number: u64,
        logs: Vec<CheckedLog>,
        entries: Vec<Arc<CheckedEntry>>,
        effects: &mut Vec<Effect>,
    ) {
        let offered = entries.len() as u64;
        let mut replica_effects = Vec::new();
        self.replica.handle(
            now,
            Input::Entries {
                peer: None,
                request: None,
                logs,
                entries,
            },
            &mut replica_effects,
        );

        let mut result = ImportResult::default();
        for effect in replica_effects {
            match effect {
                Effect::Event(Event::FileImported {
                    new,
                    duplicates: held,
                }) => {
                    // The replica emits this event only if it can accept entries. While a lost batch is unresolved, it
                    // writes no other batch.
                    result.is_stored = self.disk.lost_batch.is_none();
                    result.new = new;
                    result.duplicates = held;
                }
                // A bundle can cause thousands of rejections, so the importer reports them in aggregate.
                Effect::Event(Event::Rejected { peer: None, reject }) => {
                    self.metrics.count_rejection(&reject);
                    let rejected = result
                        .rejected
                        .entry(reject_reason(&reject))
                        .or_insert_with(|| (0, reject.to_string()));
                    rejected.0 += 1;
                }
                other => effects.push(other),
            }
        }

        let rejected: u64 = result.rejected.values().map(|(count, _)| count).sum();
        result.fork_suspects = offered.saturating_sub(result.new + result.duplicates + rejected);
        self.imports.insert(number, result);
    }

    /// Emits the results of this round's imports, after the commit has succeeded or failed.
    pub(crate) fn finish_imports(&mut self) {
        for (import, result) in std::mem::take(&mut self.imports) {
            self.outputs.push(Output::Imported { import, result });
        }
    }

    /// Returns the local frontier and, if `member` is given, the minimum heights across that member's nodes.
    #[must_use]
    pub fn inventory(&self, member: Option<MemberCode>) -> LogInventory {
        LogInventory {
            frontier: self.replica.frontier(),
            logs: self.replica.known_logs().collect(),
            member_heights: member
                .map(|member| self.common_heights(member))
                .unwrap_or_default(),
        }
    }

    /// Returns the height of each log that all nodes of `member` have reached, not counting this node.
    fn common_heights(&self, member: MemberCode) -> BTreeMap<LogId, u64> {
        let mut nodes = self
            .replica
            .trust()
            .nodes()
            .filter(|node| node.member == member && node.key != self.me.key);
        let Some(first) = nodes.next() else {
            return BTreeMap::new();
        };

        let mut common = self.replica.heights_of(&first.key);
        for node in nodes {
            let heights = self.replica.heights_of(&node.key);
            common.retain(|log, _| heights.contains_key(log));
            for (log, height) in &mut common {
                *height = heights[log].min(*height);
            }
        }
        common
    }
}
