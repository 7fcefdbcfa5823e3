//! Simulated charter changes: members that join or leave, and key revocation.

use vatra_model::Seq;
use vatra_model::charter::{CharterMember, MemberRole, Revocation};

use crate::scenario::simulated::simulation::Simulation;
use crate::sim::Federation;
use crate::sim::disk::Keep;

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
        self.members[node] = true;
        self.count("joined", 1);
        let seed = self.world.setup.seed;
        let full = Federation::new("simulated", seed, self.names.len());
        let member = full.charter().current().members[node].clone();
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
        self.world.federation.next_epoch(|epoch| epoch.members.retain(|member| member.code != code));
        self.world.crash(node, Keep::Unsynced);
        self.spread_charter(node);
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
        let key = self.world.nodes[node].key();
        let disk = self.world.nodes[self.operator(node)].disk.durable();
        let own = disk.logs.keys().filter(|log| disk.origin(log).is_some_and(|(_, origin)| origin == key));
        let seen = own.map(|log| (*log, disk.trunk(log))).filter(|(_, head)| head.height > 0);
        let last_valid = seen.map(|(log, head)| (log, Seq(head.height - 1), head.head)).collect();
        if self.world.setup.seed % 2 == 1 {
            self.world.federation.revoke_own_key(node, last_valid);
        } else {
            self.world.federation.next_epoch(|epoch| {
                epoch.revocations.push(Revocation { name: String::new(), only_of: None, key, last_valid });
                epoch.revocations.sort_by_key(|revocation| revocation.key);
            });
        }
        if self.world.is_honest(node) {
            self.world.crash(node, Keep::Unsynced);
        }
        self.spread_charter(node);
        self.world.drop_unrecoverable();
    }
}
