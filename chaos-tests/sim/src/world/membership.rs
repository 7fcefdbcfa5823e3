//! Charter operations: retention, sealing key and node key rotation, revocation, root key replacement and the removal of
//! a member.
//!
//! An operation that ends a right to write takes its cutoff from the disk of the node `via`, as an operator does with that
//! node's directory, and installs the new charter there. The charter replicates from that node.

use vatra_core::CoreInput;
use vatra_protocol::charter::{CharterEpoch, Cutoff, LogEnd, MemberCutoff, Retention, Revocation};
use vatra_protocol::erasure::Statement;
use vatra_protocol::{LogId, MemberCode, NodeKey, Seq};
use vatra_replica::Input;

use crate::checks::s1_acknowledged;
use crate::checks::s11_revocation::IntendedCutoff;
use crate::disk::Keep;
use crate::injected_bugs::Bug;
use crate::world::World;

impl World {
    /// Appends an epoch, edited by `change` and signed by all members, and installs it on `via`.
    pub fn amend_charter(&mut self, via: usize, change: impl FnOnce(&mut CharterEpoch)) {
        self.federation.next_epoch(change);
        self.install_charter(via);
    }

    /// Sets or removes the federation's retention policy.
    pub fn set_retention(&mut self, via: usize, retention: Option<Retention>) {
        self.amend_charter(via, |epoch| epoch.retention = retention);
    }

    /// Rotates the sealing key of the member of `node`, and restarts its running nodes with the additional key.
    pub fn rekey(&mut self, node: usize) {
        let secret = self
            .federation
            .rekey(self.federation.index_of(self.nodes[node].site.member));
        self.tally.count_fault("rekeys");
        for sibling in self.nodes_of_member(node) {
            self.nodes[sibling].site.sealing.push(secret);
            self.reconfigure(sibling);
        }
    }

    /// Replaces the key of `node`, revokes the old key after its last entry, and restarts the node.
    ///
    /// Like `vatra node rotate-key`, this requires that other nodes have confirmed that it has all its own entries.
    /// Returns `false` and changes nothing otherwise.
    pub fn rotate_key(&mut self, node: usize) -> bool {
        let state = &self.nodes[node];
        let is_complete = state
            .core
            .as_ref()
            .is_some_and(|core| core.recovery().has_own_logs());
        if !is_complete || !state.is_running() || state.disk.is_full {
            return false;
        }

        self.crash(node, Keep::Unsynced);
        let member = self.nodes[node].site.member;
        let key = self.nodes[node].key();
        let cutoff = self.cutoff_of(node, |owner, origin| (owner, origin) == (member, key));
        self.federation.revoke_key_of(member, key, cutoff);
        self.replace_node_key(node);
        self.start(node);
        self.tally.count_fault("rotated_keys");
        true
    }

    /// Revokes the key of `node` after the entries that `via` stores. An honest node stops for good; a Byzantine node
    /// keeps running.
    ///
    /// With an odd seed, the node's own member revokes the key without a new epoch.
    pub fn revoke_key(&mut self, node: usize, via: usize) {
        let member = self.nodes[node].site.member;
        let key = self.nodes[node].key();
        let cutoff = self.cutoff_of(via, |_, origin| origin == key);
        if self.setup.seed % 2 == 1 {
            self.federation.revoke_key_of(member, key, cutoff);
        } else {
            self.federation.next_epoch(|epoch| {
                epoch.revocations.push(Revocation {
                    name: String::new(),
                    only_of: None,
                    key,
                    cutoff,
                });
                epoch.revocations.sort_by_key(|revocation| revocation.key);
            });
        }

        self.expel(&[node], via);
    }

    /// Replaces the root key and the sealing key of the member of `node`. The keys of its honest nodes remain trusted, and
    /// its other logs end.
    ///
    /// The honest nodes restart with the new charter. With an odd seed, they also get new keys under the new root key.
    pub fn replace_root(&mut self, node: usize, via: usize) {
        let member = self.nodes[node].site.member;
        let honest = self
            .nodes_of_member(node)
            .into_iter()
            .filter(|sibling| self.is_honest(*sibling));
        let mut trusted =
            Vec::from_iter(honest.map(|sibling| self.nodes[sibling].site.certificate.clone()));
        trusted.retain(|certificate| self.federation.charter().admit(certificate).is_ok());

        let is_trusted = |key| {
            trusted
                .iter()
                .any(|certificate| certificate.certificate().key == key)
        };
        let cutoff = self.cutoff_of(via, |owner, key| owner == member && !is_trusted(key));
        let cutoff = MemberCutoff {
            member,
            trusted,
            cutoff,
        };
        self.intend_cutoff(node, &cutoff);

        let sealing = self.federation.replace_root(cutoff);
        self.tally.count_fault("replaced_roots");
        for sibling in self.nodes_of_member(node) {
            if !self.is_honest(sibling) || self.nodes[sibling].is_retired {
                continue;
            }

            let was_started = self.nodes[sibling].core.is_some();
            self.crash(sibling, Keep::Unsynced);
            self.nodes[sibling].site.sealing.push(sealing);
            self.reconfigure(sibling);
            if self.setup.seed % 2 == 1 {
                self.replace_node_key(sibling);
            }
            if was_started {
                self.start(sibling);
            }
        }

        self.expel(&[], via);
    }

    /// Removes the member of `node` from the charter. Its honest nodes stop for good; Byzantine nodes keep running.
    pub fn remove_member(&mut self, node: usize, via: usize) {
        let member = self.nodes[node].site.member;
        let cutoff = MemberCutoff {
            member,
            trusted: Vec::new(),
            cutoff: self.cutoff_of(via, |owner, _| owner == member),
        };
        self.intend_cutoff(node, &cutoff);
        self.federation.next_epoch(|epoch| {
            epoch.members.retain(|listed| listed.code != member);
            epoch.cutoffs = vec![cutoff];
        });
        self.expel(&self.nodes_of_member(node), via);
    }

    /// Tells the S11 checker that the next epoch states `cutoff` for the member of `node`.
    fn intend_cutoff(&mut self, node: usize, cutoff: &MemberCutoff) {
        let keys = self
            .nodes_of_member(node)
            .into_iter()
            .map(|node| self.nodes[node].key());
        let keys = keys
            .filter(|key| {
                cutoff
                    .trusted
                    .iter()
                    .all(|trusted| trusted.certificate().key != *key)
            })
            .collect();

        let epoch = self.federation.charter().current().epoch + 1;
        self.monitor.cutoffs.push(IntendedCutoff {
            epoch,
            member: cutoff.member,
            keys,
            kept: cutoff.cutoff.clone(),
        });
    }

    /// Retires the honest nodes among `nodes`, and installs the charter that ends their right to write on `via`.
    fn expel(&mut self, nodes: &[usize], via: usize) {
        for &node in nodes {
            if self.is_honest(node) {
                self.retire(node);
            }
        }
        self.install_charter(via);
        self.drop_unrecoverable();
    }

    /// Returns a cutoff that keeps what `via` stores of each log whose origin is selected.
    fn cutoff_of(
        &mut self,
        via: usize,
        is_selected: impl Fn(MemberCode, NodeKey) -> bool,
    ) -> Cutoff {
        let disk = self.nodes[via].disk.durable();
        let logs: Vec<LogId> = disk
            .logs
            .keys()
            .copied()
            .filter(|log| {
                disk.origin(log)
                    .is_some_and(|(member, key)| is_selected(member, key))
            })
            .collect();

        let mut cutoff = Cutoff::default();
        for log in &logs {
            let mut end = disk.stored_ranges(log);
            if self.has_bug(Bug::LogEndsAtFirstGap) {
                end = LogEnd::from_iter(end.prefix().copied());
            }
            cutoff.keep(*log, end);
        }

        let gaps = cutoff.logs.values().flat_map(LogEnd::gaps).count();
        self.tally.count_faults("cutoff_gaps", gaps as u64);
        let forks = cutoff.logs.values().filter_map(LogEnd::first_kept_fork);
        self.tally
            .count_faults("cutoff_forks", forks.count() as u64);
        if let Some(violation) = s1_acknowledged::retracted_by(self, via, &logs, &cutoff) {
            self.violation(violation);
        }

        for log in logs {
            self.record_retired_log(via, log);
        }

        self.with_statements(via, cutoff)
    }

    /// Adds to `cutoff` the statements that `via` stores in its entries.
    ///
    /// The signers review the list and void all statements of Byzantine keys.
    fn with_statements(&self, via: usize, mut cutoff: Cutoff) -> Cutoff {
        let disk = self.nodes[via].disk.durable();
        let hostile = self.hostile_logs();
        for (log, seq, hash) in disk
            .entry_keys()
            .into_iter()
            .filter(|(log, ..)| !hostile.contains(log))
        {
            let is_kept = cutoff.end_of(&log).contains(Seq(seq));
            let Some(entry) = disk.entry(log, seq, hash).filter(|_| is_kept) else {
                continue;
            };
            let statements = entry
                .changes()
                .filter(|(_, _, bytes)| bytes.and_then(Statement::decode).is_some());
            cutoff.statements.extend(statements.map(|(id, ..)| id));
        }

        cutoff
    }

    /// Returns all nodes of the member of `node`, including that node.
    pub(crate) fn nodes_of_member(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|other| self.nodes[*other].site.member == self.nodes[node].site.member)
            .collect()
    }

    /// Puts the newest charter in the configuration of `node`, and restarts the node if its process is alive.
    fn reconfigure(&mut self, node: usize) {
        self.nodes[node].site.charter = self.federation.charter().clone();
        if self.nodes[node].core.is_some() {
            self.restart(node);
        }
    }

    /// Gives a stopped node a new key, a certificate from its member's current root key, and the newest charter.
    fn replace_node_key(&mut self, node: usize) {
        // Links are identified by node index, so peers must see the old key's link close before the key changes.
        for peer in self.peers_of(node) {
            if self.is_up(peer, node) {
                self.close_connection(peer, node);
                if self.nodes[peer].is_paused {
                    let link_down = Input::LinkDown {
                        peer: self.nodes[node].key(),
                    };
                    self.nodes[peer].inputs.push(CoreInput::Replica(link_down));
                }
            }
        }

        self.drain();
        let state = &mut self.nodes[node];
        let old_key = state.key();
        state.site = self.federation.with_new_key(&state.site, state.run);
        state.disk.request_incarnation();
        self.index.insert(state.key(), node);

        match self.twins.get_mut(&old_key) {
            Some(twins) => {
                twins.retain(|twin| *twin != node);
                self.index
                    .extend(twins.first().map(|twin| (old_key, *twin)));
            }
            None => drop(self.index.remove(&old_key)),
        }
    }
}
