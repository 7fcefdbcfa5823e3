//! Simulated charter changes: members that join or leave, the rotation and revocation of keys, and retention.

use vatra_protocol::charter::{CharterMember, MemberRole, Retention};

use crate::scenario::format::quantity::Span;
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
        let runs = |node: &usize| {
            *node != excluded
                && self.members[*node]
                && self.is_started(*node)
                && !self.is_hostile(*node)
        };
        (0..self.names.len())
            .find(runs)
            .unwrap_or(excluded.min(self.names.len() - 1))
    }

    /// Adds a member to the charter and starts its node with the new epoch.
    pub(super) fn join(&mut self, node: usize) {
        if self.members[node] {
            return;
        }

        self.members[node] = true;
        self.world.nodes[node].is_retired = false;
        self.count("joined", 1);

        let code = self.world.nodes[node].site.member;
        self.world
            .monitor
            .cutoffs
            .retain(|cutoff| cutoff.member != code);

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

    /// Removes a member from the charter and stops its nodes. The last full member cannot leave.
    pub(super) fn leave(&mut self, node: usize) {
        if !self.members[node] {
            return;
        }

        let code = self.world.nodes[node].site.member;
        let is_full = |member: &CharterMember| member.role == MemberRole::Member;
        if !self
            .world
            .federation
            .charter()
            .current()
            .members
            .iter()
            .any(|other| other.code != code && is_full(other))
        {
            return self.log(&format!(
                "{} cannot leave: it is the last full member",
                self.names[node]
            ));
        }

        for sibling in self.world.nodes_of_member(node) {
            self.members[sibling] = false;
        }
        self.count("left", 1);
        self.world.remove_member(node, self.operator(node));
    }

    /// Replaces a member's root key. An honest node restarts with a new key; a Byzantine node is no longer admitted.
    ///
    /// The other members must sign the epoch, and one alone is no majority.
    pub(super) fn replace_root(&mut self, node: usize) {
        let code = self.world.nodes[node].site.member;
        let members = &self.world.federation.charter().current().members;
        let can_sign = |it: &&CharterMember| it.code != code && it.role == MemberRole::Member;
        if members.iter().filter(can_sign).count() < 2 {
            let name = &self.names[node];
            return self.log(&format!(
                "the root key of {name} cannot be replaced: too few members remain to sign"
            ));
        }

        if self.members[node] {
            self.world.replace_root(node, self.operator(node));
            for sibling in self.world.nodes_of_member(node) {
                self.members[sibling] &= self.world.is_honest(sibling);
            }
        }
    }

    /// Installs the newest charter on those of `nodes` that reject a certificate from a new root key.
    ///
    /// They cannot learn the epoch from the node that has this certificate, so their operators must install it.
    pub(super) fn admit_new_roots(&mut self, nodes: &[usize]) {
        if self.world.tally.fault_count("replaced_roots") == 0 {
            return;
        }

        for &node in nodes {
            let Some(replica) = self.world.nodes[node].replica() else {
                continue;
            };

            let is_rejected = |peer: &usize| {
                let certificate = &self.world.nodes[*peer].site.certificate;
                self.members[*peer] && replica.trust().charter().admit(certificate).is_err()
            };
            if nodes.iter().any(is_rejected) {
                self.world.install_charter(node);
            }
        }
    }

    /// Rotates the key of an honest node.
    pub(super) fn rotate_key(&mut self, node: usize) {
        if self.members[node] && self.world.is_honest(node) && !self.world.rotate_key(node) {
            self.log(&format!(
                "key rotation skipped: {} cannot confirm that its logs are complete",
                self.names[node]
            ));
        }
    }

    /// Rotates the sealing key of a member.
    pub(super) fn rekey(&mut self, node: usize) {
        if self.members[node] {
            self.world.rekey(node);
        }
    }

    /// Sets the retention period, and the grace period if one is given.
    pub(super) fn set_retention(&mut self, period: Span, grace: Option<Span>) {
        let seconds = |span: Span| {
            u32::try_from(span.ms().div_ceil(1_000))
                .unwrap_or(u32::MAX)
                .max(1)
        };
        self.world
            .amend_charter(self.operator(usize::MAX), |epoch| {
                epoch.retention = Some(Retention {
                    seconds: seconds(period),
                    waived: Vec::new(),
                });
                epoch.grace_seconds = grace.map(seconds).or(epoch.grace_seconds);
            });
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
