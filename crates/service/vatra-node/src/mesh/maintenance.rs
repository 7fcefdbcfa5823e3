//! Connects the maintenance windows to the state of the mesh.

use std::collections::BTreeMap;

use vatra_api_types::{
    CutStatus, MaintenanceRequest, MaintenanceWindow, MemberStatus, Reachability,
};
use vatra_protocol::WallMs;
use vatra_replica::{ReplicaStatus, Trust};
use vatra_runtime::clock::wall;

use super::MeshView;
use crate::windows::{Coverage, NodeView};

impl MeshView {
    /// Records the windows in the beacons of other nodes. `drill` has the links that this node has cut.
    pub(crate) fn follow_windows(&self, replica: &ReplicaStatus, drill: Option<&CutStatus>) {
        let trust = self.context.trust();
        let nodes = self.node_views(replica, &trust);
        self.context.windows().follow(&nodes, drill);
    }

    /// Opens the window that the token named `by` has requested.
    pub(crate) fn open_window(
        &self,
        replica: &ReplicaStatus,
        request: MaintenanceRequest,
        by: &str,
    ) -> MaintenanceWindow {
        let trust = self.context.trust();
        let nodes = self.node_views(replica, &trust);
        self.context.windows().open(request, by, &nodes)
    }

    pub(crate) fn coverage(&self) -> Coverage {
        self.context.windows().coverage(&self.context.trust())
    }

    /// Adds the ends of the open windows to the status of each member and node that they excuse.
    pub(super) fn add_windows(&self, members: &mut [MemberStatus]) {
        let coverage = self.coverage();
        let now = wall();
        let if_open = |end: Option<&WallMs>| end.copied().filter(|end| *end > now);

        for member in members {
            if member.reachability == Reachability::Unreachable {
                member.excused_until = if_open(coverage.excused_members.get(&member.member));
            }
            for node in &mut member.nodes {
                node.maintenance_until = if_open(coverage.covered_nodes.get(&node.node));
            }
        }
    }

    fn node_views<'a>(&self, replica: &'a ReplicaStatus, trust: &'a Trust) -> Vec<NodeView<'a>> {
        let by_key = BTreeMap::from_iter(replica.nodes.iter().map(|it| (it.node, it)));

        let mut views = Vec::new();
        for (_, status) in self.node_statuses(replica, trust) {
            let gossip = by_key.get(&status.node).copied();
            views.extend(trust.node(&status.node).map(|certificate| NodeView {
                certificate,
                is_reachable: status.reachability != Reachability::Unreachable,
                since: status.since,
                report: gossip.and_then(|it| it.window),
                neighbours: gossip.map_or(&[][..], |it| &it.neighbours),
            }));
        }
        views
    }
}
