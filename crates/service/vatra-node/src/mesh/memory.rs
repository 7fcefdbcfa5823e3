//! What the desk remembers about other members across a restart (docs/design/trust.md).
//!
//! This only spares telephone calls. It is no evidence for pruning, erasure or revocation, because a node may have restored
//! a backup since its last report.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_config::state_file::StateFile;
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_runtime::threads::driver::EpochHeights;

use super::frontiers::{Heights, Holdings};
use crate::windows::LastWindows;

/// The content of the file.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedState {
    /// The newest epoch that `joins` covers, or `None` before the first.
    epoch: Option<u64>,
    joins: BTreeMap<MemberCode, Join>,
    /// The last report of each node.
    reports: BTreeMap<NodeKey, Holdings>,
    /// The start of the current isolation, which can precede the start of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) isolated_since: Option<WallMs>,
    /// The last maintenance window of each node, including this one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) windows: LastWindows,
}

/// The entries that this node had before a member took part. The default has none.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Join {
    /// Those from before its admission, which were not meant for it.
    pub(crate) before_admission: Heights,
    /// Those from before it could acknowledge.
    pub(crate) before_full_membership: Heights,
}

/// The state, and what has been derived from it.
#[derive(Default)]
pub(super) struct Memory {
    pub(super) state: SavedState,
    /// The nodes whose remembered report has been used in place of a current one.
    recalled: BTreeSet<NodeKey>,
    /// Increases whenever conclusions from the earlier state may be wrong.
    pub(super) revision: u64,
}

impl StateFile for SavedState {
    const BYTES_MAX: usize = 64 << 20;
    const IS_CACHE: bool = true;

    fn parse(bytes: &[u8]) -> Option<SavedState> {
        serde_json::from_slice(bytes).ok()
    }
}

impl Memory {
    pub(super) fn new(state: SavedState) -> Memory {
        Memory {
            state,
            ..Memory::default()
        }
    }

    pub(super) fn epoch(&self) -> Option<u64> {
        self.state.epoch
    }

    pub(super) fn joins(&self) -> BTreeMap<MemberCode, Join> {
        self.state.joins.clone()
    }

    /// Records the admissions and promotions since the last call. `heights_at` returns the heights when this node adopted an
    /// epoch.
    pub(super) fn follow(
        &mut self,
        charter: &Charter,
        heights_at: impl Fn(u64) -> Option<EpochHeights>,
    ) {
        let current = charter.current();

        // Nothing is known about the entries from before the first start with this file.
        let known = *self.state.epoch.get_or_insert(current.epoch);
        if current.epoch <= known {
            return;
        }

        for pair in charter.epochs().windows(2) {
            let previous = pair[0].epoch();
            let next = pair[1].epoch();

            // The other founders enter by the second epoch.
            let is_founding = previous.epoch == 1 && previous.members.len() == 1;
            if next.epoch <= known || is_founding {
                continue;
            }

            let heights = self.preceding(heights_at(next.epoch).unwrap_or_default());
            for code in next.members.iter().map(|member| member.code) {
                if previous.member(code).is_none() {
                    let join = self.state.joins.entry(code).or_default();
                    join.before_admission.clone_from(&heights);
                }
                if next.is_full_member(code) && !previous.is_full_member(code) {
                    let join = self.state.joins.entry(code).or_default();
                    join.before_full_membership.clone_from(&heights);
                }
            }
        }

        self.state
            .joins
            .retain(|code, _| current.member(*code).is_some());
        self.state.epoch = Some(current.epoch);
        self.revision += 1;
    }

    /// Returns the entries that certainly precede an epoch: those that one of its signers had too.
    ///
    /// A node that was cut off adopts an epoch late, and has gone on writing meanwhile.
    fn preceding(&self, at_adoption: EpochHeights) -> Heights {
        let EpochHeights { mut own, signers } = at_adoption;
        if signers.is_empty() {
            return own;
        }

        let remembered = signers
            .keys()
            .filter_map(|node| self.state.reports.get(node));
        let reports = Vec::from_iter(signers.values().chain(remembered.map(|it| &it.heights)));
        for (log, height) in &mut own {
            let reported = reports.iter().filter_map(|heights| heights.get(log)).max();
            *height = reported.map_or(0, |reported| *reported.min(height));
        }
        own
    }

    /// Gives each node in `current` that has reported nothing its remembered report.
    pub(super) fn complete(&mut self, current: &mut BTreeMap<NodeKey, Holdings>) {
        for (node, holdings) in current {
            let Some(remembered) = self.state.reports.get_mut(node) else {
                continue;
            };

            if holdings.is_empty() {
                holdings.clone_from(remembered);
                self.recalled.insert(*node);
            } else if self.recalled.remove(node) {
                // The node may have restored a backup, and lack what counted as delivered.
                self.revision += u64::from(!holdings.includes(remembered));
                remembered.clone_from(holdings);
            }
        }
    }

    /// Replaces the remembered reports with those of the admitted nodes in `current`.
    pub(super) fn remember(&mut self, mut current: BTreeMap<NodeKey, Holdings>) {
        self.complete(&mut current);
        current.retain(|_, holdings| !holdings.is_empty());

        self.recalled.retain(|node| current.contains_key(node));
        self.state.reports = current;
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::LogId;

    use super::*;

    const NODE: NodeKey = NodeKey([1; 32]);

    fn report(height: Option<u64>) -> BTreeMap<NodeKey, Holdings> {
        let holdings = Holdings {
            heights: Heights::from_iter(height.map(|height| (LogId([2; 16]), height))),
            beyond_gaps: Vec::new(),
        };
        BTreeMap::from([(NODE, holdings)])
    }

    fn restarted_with(height: u64) -> Memory {
        let mut memory = Memory::default();
        memory.remember(report(Some(height)));

        let file = serde_json::to_vec(&memory.state).unwrap();
        Memory::new(SavedState::parse(&file).unwrap())
    }

    fn completed(memory: &mut Memory, height: Option<u64>) -> BTreeMap<NodeKey, Holdings> {
        let mut current = report(height);
        memory.complete(&mut current);
        current
    }

    #[test]
    fn lower_report_replaces_the_saved_one_and_voids_its_conclusions() {
        let mut memory = restarted_with(7);
        assert!(completed(&mut memory, None) == report(Some(7)));
        assert_eq!(memory.revision, 0);

        assert!(completed(&mut memory, Some(3)) == report(Some(3)));
        assert_eq!(memory.revision, 1);
        assert!(completed(&mut memory, None) == report(Some(3)));
    }

    #[test]
    fn only_what_a_signer_had_precedes_its_epoch() {
        let heights = |height| report(height).remove(&NODE).unwrap().heights;
        for (mut memory, reported, expected) in [
            (Memory::default(), Some(9), 9),
            (Memory::default(), Some(12), 9),
            (Memory::default(), Some(4), 4),
            (Memory::default(), None, 0),
            (restarted_with(7), None, 7),
        ] {
            let mut at_adoption = EpochHeights {
                own: heights(Some(9)),
                signers: BTreeMap::from([(NODE, heights(reported))]),
            };
            assert_eq!(
                memory.preceding(at_adoption.clone()),
                heights(Some(expected))
            );

            at_adoption.signers.clear();
            memory.state.reports.clear();
            assert_eq!(memory.preceding(at_adoption), heights(Some(9)));
        }
    }

    #[test]
    fn higher_report_voids_nothing() {
        let mut memory = restarted_with(7);
        completed(&mut memory, None);
        completed(&mut memory, Some(8));

        assert_eq!(memory.revision, 0);
    }

    #[test]
    fn node_that_is_no_longer_admitted_is_forgotten() {
        let mut memory = restarted_with(7);
        memory.remember(BTreeMap::new());

        assert!(completed(&mut memory, None) == report(None));
    }
}
