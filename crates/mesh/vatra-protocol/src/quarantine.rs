//! Rules by which a site withholds the entries of an origin (docs/design/trust.md).
//!
//! The nodes of a site agree on the rules, and each node's core applies them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{LogId, MemberCode, NodeKey, Seq, SeqRange, WallMs};

/// Maximum number of ranges that a rule keeps.
pub const QUARANTINE_RANGES_MAX: usize = 128;

/// The active rules of a site.
pub type QuarantineRules = BTreeMap<QuarantinedOrigin, QuarantineRule>;

/// The writers that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuarantinedOrigin {
    /// All present and future nodes of a member.
    Member(MemberCode),
    /// One node key.
    Node(NodeKey),
}

impl QuarantinedOrigin {
    /// Returns whether this origin includes the node `node` of `member`.
    #[must_use]
    pub fn includes(self, member: MemberCode, node: NodeKey) -> bool {
        self == QuarantinedOrigin::Member(member) || self == QuarantinedOrigin::Node(node)
    }
}

/// An operator's decision to quarantine or release an origin. The greater of two rules wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuarantineRule {
    /// Hybrid logical timestamp of the decision.
    pub generation: u64,
    /// Whether the origin is in quarantine. A released origin keeps its rule as a tombstone, with no other fields.
    pub is_active: bool,
    /// The time from which arriving entries are withheld. It precedes the decision if the rule is backdated.
    pub since: WallMs,
    /// The name of the token that made the decision.
    pub by: String,
    /// The operator's reason, which may be empty.
    pub reason: String,
    /// The entries that stay in effect, even on a node that receives them later. All others are withheld.
    pub kept: KeptEntries,
}

/// Up to [`QUARANTINE_RANGES_MAX`] ranges of entries, sorted by log and sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeptEntries(Vec<(LogId, SeqRange)>);

impl KeptEntries {
    /// Returns the kept ranges of `log` in ascending order.
    pub fn ranges(&self, log: LogId) -> impl Iterator<Item = SeqRange> {
        let start = self.0.partition_point(|(other, _)| *other < log);
        self.0[start..]
            .iter()
            .take_while(move |(other, _)| *other == log)
            .map(|(_, range)| *range)
    }

    /// Returns whether the entry `seq` of `log` is kept.
    #[must_use]
    pub fn contains(&self, log: LogId, seq: Seq) -> bool {
        self.ranges(log)
            .any(|range| (range.from..range.to).contains(&seq.0))
    }

    /// Returns the lowest sequence number of `log` that is not kept.
    #[must_use]
    pub fn first_withheld(&self, log: LogId) -> u64 {
        match self.ranges(log).next() {
            Some(range) if range.from == 0 => range.to,
            _ => 0,
        }
    }

    /// Returns these entries together with `more`.
    ///
    /// The result can exceed [`QUARANTINE_RANGES_MAX`], so it must not be sent to other nodes.
    #[must_use]
    pub fn with(&self, more: impl IntoIterator<Item = (LogId, Seq)>) -> KeptEntries {
        let mut ranges = self.0.clone();
        for (log, seq) in more {
            ranges.push((log, SeqRange::new(seq.0, seq.0.saturating_add(1))));
        }
        ranges.sort_unstable();

        let mut merged: Vec<(LogId, SeqRange)> = Vec::new();
        for (log, range) in ranges {
            match merged.last_mut() {
                Some((last_log, last)) if *last_log == log && range.from <= last.to => {
                    last.to = last.to.max(range.to);
                }
                _ => merged.push((log, range)),
            }
        }
        KeptEntries(merged)
    }

    /// Returns the kept entries below the given height of each log. A log without a height keeps none.
    #[must_use]
    pub fn below(&self, heights: &BTreeMap<LogId, u64>) -> KeptEntries {
        let mut ranges = self.0.clone();
        for (log, range) in &mut ranges {
            range.to = range.to.min(heights.get(log).copied().unwrap_or(0));
        }
        KeptEntries::from_iter(ranges)
    }
}

impl FromIterator<(LogId, SeqRange)> for KeptEntries {
    /// Collects disjoint ranges. If there are too many, the shortest are left out, and so are withheld.
    fn from_iter<I: IntoIterator<Item = (LogId, SeqRange)>>(ranges: I) -> KeptEntries {
        let mut ranges = Vec::from_iter(ranges);
        ranges.retain(|(_, range)| range.from < range.to);
        ranges.sort_by_key(|(_, range)| std::cmp::Reverse(range.to - range.from));
        ranges.truncate(QUARANTINE_RANGES_MAX);

        ranges.sort_unstable();
        KeptEntries(ranges)
    }
}
