//! Simulated charter changes: members that join or leave, and key revocation.

use vatra_model::charter::{CharterMember, MemberRole};

use crate::scenario::simulated::simulation::Simulation;

impl Simulation {
    /// Installs the latest charter on one running node other than `excluded`, from which it replicates.
    fn spread_charter(&mut self, excluded: usize) {
        let node = self.operator(excluded);
        self.world.install_charter(node);
    }

    /// Returns the node on which a new charter is installed: a running honest node other than `excluded`, if there is
    /// one.
    fn operator(&self, excluded: usize) -> usize {
        let runs = |node: &usize| *node != excluded && self.is_started(*node) && !self.is_hostile(*node);
        (0..self.names.len()).find(runs).unwrap_or(excluded)
    }

    /// Adds a member to the charter and starts its node with the new epoch.
    pub(super) fn join(&mut self, node: usize) {
        if self.members[node] {
            return;
        }
        (self.members[node], self.world.nodes[node].is_retired) = (true, false);
        self.count("joined", 1);
        let member = self.world.federation.listing(node);
        self.world.federation.next_epoch(|epoch| {
            if !epoch.members.iter().any(|other| other.code == member.code) {
                epoch.members.push(member);
                epoch.members.sort_by_key(|member| member.code);
            }
        });
        self.world.nodes[node].site.charter = self.world.federation.charter().clone();
        self.spread_charter(node);
        self.world.start(node);
    }

    /// Removes a member from the charter and stops its node. The last full member cannot leave.
    pub(super) fn leave(&mut self, node: usize) {
        if !self.members[node] {
            return;
        }
        let code = self.world.nodes[node].site.member;
        let is_full = |member: &CharterMember| member.role == MemberRole::Member;
        if !self.world.federation.charter().current().members.iter().any(|other| other.code != code && is_full(other)) {
            return self.log(&format!("{} cannot leave: it is the last full member", self.names[node]));
        }
        self.members[node] = false;
        self.count("left", 1);
        self.world.remove_member(node, self.operator(node));
    }

    /// Revokes a node's key. With an odd seed, the node's own member revokes it without a new epoch.
    ///
    /// Only the entries that the operator's node has stored remain valid, even if later ones have reached other nodes.
    /// An honest node stops; a Byzantine node keeps running.
    pub(super) fn revoke(&mut self, node: usize) {
        if !self.members[node] {
            return;
        }
        self.members[node] = false;
        self.count("revoked", 1);
        self.world.revoke_key(node, self.operator(node));
    }
}
