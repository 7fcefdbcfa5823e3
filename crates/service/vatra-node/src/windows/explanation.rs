//! The absences that work at this node, or its drill, can have caused.

use std::collections::BTreeSet;

use vatra_api_types::CutStatus;
use vatra_protocol::certificate::NodeCertificate;

use super::NodeView;

/// Returns whether the node `own` reaches no other member.
pub(super) fn is_isolated(own: &NodeCertificate, nodes: &[NodeView<'_>]) -> bool {
    let mut reached = nodes.iter().filter(|node| node.is_reachable);
    reached.all(|node| node.certificate.member == own.member)
}

/// Returns the unreachable `nodes` whose absence the node `own` has not caused.
///
/// A `drill` explains the nodes that it cuts off, and those that lie behind them. Other work explains every absence, but only
/// while no other member is reachable.
pub(super) fn unexplained_absences<'a>(
    own: &NodeCertificate,
    nodes: &[NodeView<'a>],
    drill: Option<&CutStatus>,
) -> Vec<&'a NodeCertificate> {
    let mut absent = Vec::from_iter(nodes.iter().filter(|node| !node.is_reachable));
    match drill {
        Some(drill) => remove_cut_off(&mut absent, nodes, drill),
        None if is_isolated(own, nodes) => absent.clear(),
        None => {}
    }

    absent.iter().map(|node| node.certificate).collect()
}

/// Removes from `absent` the nodes that `drill` names, and those whose last known links lead here only through them.
fn remove_cut_off(absent: &mut Vec<&NodeView<'_>>, nodes: &[NodeView<'_>], drill: &CutStatus) {
    let reached = nodes.iter().filter(|node| node.is_reachable);
    let reached = BTreeSet::from_iter(reached.map(|node| node.certificate.key));

    let mut cut_off = BTreeSet::new();
    loop {
        let is_cut_off = |node: &mut &NodeView<'_>| {
            // If a node had a link on this side of the cut, that link has failed, or the node itself.
            let was_near = node.neighbours.iter().any(|key| reached.contains(key));
            let is_behind = node.neighbours.iter().any(|key| cut_off.contains(key));
            names(drill, node.certificate) || (is_behind && !was_near)
        };

        let found = Vec::from_iter(absent.extract_if(.., is_cut_off));
        if found.is_empty() {
            return;
        }
        cut_off.extend(found.iter().map(|node| node.certificate.key));
    }
}

fn names(drill: &CutStatus, node: &NodeCertificate) -> bool {
    // A node keeps its name when its key is rotated.
    let mut single = drill.nodes.iter();
    drill.members.contains(node.member)
        || single.any(|cut| cut.node == node.key || cut.name == node.node)
}
