//! The rules by which maintenance windows excuse an absence.
//!
//! A node is *covered* by its own window, or by a site window from its site. A member is *excused* if each of its nodes is
//! covered, or was already unreachable when the window arrived. An absence is *planned* if the absent party is covered or
//! excused, or if this node is covered and has caused the absence (`explanation.rs`).

use std::collections::BTreeMap;

use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::{MemberCode, NodeKey, WallMs};

use super::LastWindows;

/// The time until which each absence is, or was, excused. A time in the past is the start of an overrun.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) covered_nodes: BTreeMap<NodeKey, WallMs>,
    pub(crate) excused_members: BTreeMap<MemberCode, WallMs>,
    pub(crate) planned_nodes: BTreeMap<NodeKey, WallMs>,
    pub(crate) planned_members: BTreeMap<MemberCode, WallMs>,
    /// An isolation is planned if this node is covered and has caused it, or if every other member is excused.
    pub(crate) planned_isolation: Option<WallMs>,
}

impl Coverage {
    /// `nodes` are the admitted nodes of all `members`.
    pub(super) fn of(
        windows: &LastWindows,
        own: &NodeCertificate,
        members: &[MemberCode],
        nodes: &[&NodeCertificate],
    ) -> Coverage {
        let mut coverage = Coverage::default();
        let ours = Vec::from_iter(windows.iter().filter(|(key, it)| it.covers(key, own)));

        let mut own_isolation = None;
        for node in nodes {
            let covering = windows.iter().filter(|(key, it)| it.covers(key, node));
            let covered = covering.map(|(_, window)| window.end()).max();
            extend(&mut coverage.covered_nodes, node.key, covered);

            let earlier = ours.iter().filter(|(_, it)| !it.absent.contains(&node.key));
            let by_us = earlier.clone().map(|(_, window)| window.end()).max();
            extend(&mut coverage.planned_nodes, node.key, covered.max(by_us));
            extend(&mut coverage.planned_members, node.member, by_us);
            if node.member != own.member {
                let causing = earlier.filter(|(_, it)| !it.has_unplanned_isolation);
                own_isolation = own_isolation.max(causing.map(|(_, it)| it.end()).max());
            }
        }

        for window in windows.values() {
            let of_member = nodes.iter().filter(|node| node.member == window.member);
            let needed = of_member.filter(|node| !window.absent.contains(&node.key));

            // `None` is the minimum, so one node that is not covered leaves the member unexcused.
            let ends = needed.map(|node| coverage.covered_nodes.get(&node.key).copied());
            let excused = ends.min().flatten();
            extend(&mut coverage.excused_members, window.member, excused);
            extend(&mut coverage.planned_members, window.member, excused);
        }

        let others = members.iter().filter(|member| **member != own.member);
        let ends = others.map(|member| coverage.excused_members.get(member).copied());
        coverage.planned_isolation = own_isolation.max(ends.min().flatten());
        coverage
    }
}

/// Raises the end that `ends` has for `key` to `end`.
fn extend<K: Ord>(ends: &mut BTreeMap<K, WallMs>, key: K, end: Option<WallMs>) {
    if let Some(end) = end {
        let known = ends.entry(key).or_insert(end);
        *known = end.max(*known);
    }
}
