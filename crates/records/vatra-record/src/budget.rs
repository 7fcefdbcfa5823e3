//! Section limits: each member's current content and the length of its history (docs/design/merging.md).
//!
//! Both are measured over the member's own changes among the ancestors of a change. All replicas therefore reach the
//! same verdict, and a co-writer cannot use up another member's budget by adding or removing changes.

use std::collections::BTreeMap;

use vatra_protocol::MemberCode;
use vatra_protocol::limits::{SECTION_BYTES_MAX, SECTION_HISTORY_MAX, SECTION_WARNING_PERCENT};

use crate::effect::KeyHash;
use crate::graph::{Graph, Node};

/// Allowance beyond the limits for changes that end a record, so that a full alert can still be cancelled.
const ENDING_RESERVE: Usage = Usage {
    bytes: 128 * 1024,
    history: 1024,
};

/// One member's use of the limits of a section.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Size of the values that the member has written and not replaced or removed.
    ///
    /// In a [`Node`], this is only an upper bound while it is below the warning threshold.
    pub(crate) bytes: usize,
    /// Number of changes, writes and version vector entries.
    pub(crate) history: usize,
}

impl Usage {
    /// Returns the use of the limit that is closest to being reached, in percent.
    pub(crate) fn percent(self) -> usize {
        let share = |used: usize, limit| used.saturating_mul(100) / limit;
        share(self.bytes, SECTION_BYTES_MAX).max(share(self.history, SECTION_HISTORY_MAX))
    }

    /// Returns the usage after a change that frees nothing.
    fn plus(self, node: &Node) -> Usage {
        let added: usize = node.writes.iter().map(|write| write.bytes as usize).sum();
        Usage {
            bytes: self.bytes.saturating_add(added),
            history: self.history.saturating_add(history_of(node)),
        }
    }
}

fn history_of(node: &Node) -> usize {
    1 + node.writes.len() + node.seen.len()
}

impl Graph {
    /// Returns the author's usage after the new change `node`, or `None` if the change exceeds a limit.
    ///
    /// A change that does not increase the content is accepted even if concurrent changes have exceeded the limit.
    pub(crate) fn admit(&self, node: &Node, is_ending: bool) -> Option<Usage> {
        let reserve = if is_ending {
            ENDING_RESERVE
        } else {
            Usage::default()
        };
        let in_history = |usage: &Usage| usage.history <= SECTION_HISTORY_MAX + reserve.history;

        // Most changes extend their author's last one and stay far below the limit, so an upper bound is enough.
        if let [dep] = node.deps[..]
            && self.nodes[dep].author == node.author
        {
            let bound = self.nodes[dep].usage.plus(node);
            if (Usage {
                history: 0,
                ..bound
            })
            .percent()
                < SECTION_WARNING_PERCENT
            {
                return Some(bound).filter(in_history);
            }
        }

        let (before, sizes) = self.usage(node.author, &node.deps);
        let mut after = before.plus(node);
        after.bytes -= node
            .writes
            .iter()
            .filter_map(|write| sizes.get(&write.key))
            .sum::<usize>();

        let in_bytes = after.bytes <= before.bytes.max(SECTION_BYTES_MAX + reserve.bytes);
        Some(after).filter(|after| in_bytes && in_history(after))
    }

    /// Returns the author's usage after the suppressed change `node`, which has no writes.
    pub(crate) fn usage_after_suppressed(&self, node: &Node) -> Usage {
        match node.deps[..] {
            [dep] if self.nodes[dep].author == node.author => self.nodes[dep].usage.plus(node),
            _ => self.usage(node.author, &node.deps).0.plus(node),
        }
    }

    /// Returns the exact usage of `member` as of the changes `deps`, and the size of each of its keys.
    pub(crate) fn usage(
        &self,
        member: MemberCode,
        deps: &[usize],
    ) -> (Usage, BTreeMap<KeyHash, usize>) {
        let ancestors = self.ancestors(deps);
        let mut own: Vec<&Node> = self
            .marked(&ancestors)
            .filter(|node| node.author == member)
            .collect();

        // This order extends causality and is the same on all replicas. The last write of each key counts.
        own.sort_by_key(|node| (node.depth, node.id));
        let mut sizes = BTreeMap::new();
        sizes.extend(
            own.iter()
                .flat_map(|node| &node.writes)
                .map(|write| (write.key, write.bytes as usize)),
        );

        (
            Usage {
                bytes: sizes.values().sum(),
                history: own.into_iter().map(history_of).sum(),
            },
            sizes,
        )
    }
}
