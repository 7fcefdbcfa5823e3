//! Attacks with stolen keys: forged erasures and checkpoints, and nodes certified with a stolen root key.

use vatra_protocol::erasure::{ChangeRef, Pruned, Statement};
use vatra_protocol::{Secret, Seq};

use super::HostileNode;
use crate::changes;
use crate::world::World;

/// Maximum number of entries that one forged statement names.
const NAMED_ENTRIES_MAX: usize = 8;

impl World {
    /// Signs an erasure of random changes of the attacker's own member and of other members.
    pub(super) fn forge_erasure(&mut self, node: usize, hostile: &mut HostileNode) {
        let disk = self.nodes[node].disk.durable();
        let mut entries = disk.all();
        hostile.rng.shuffle(&mut entries);

        let mut named = Vec::new();
        for entry in entries.iter().take(NAMED_ENTRIES_MAX) {
            let Some((member, origin)) = disk.origin(&entry.header().log) else {
                continue;
            };

            for decoded in changes::decode(entry, member, origin) {
                let index = entry
                    .changes()
                    .find(|(id, ..)| *id == decoded.id)
                    .map(|(_, index, _)| index);
                named.extend(index.map(|index| {
                    (
                        ChangeRef::of(entry.entry(), &entry.hash(), index),
                        decoded.record,
                    )
                }));
            }
        }

        self.send_statement(
            node,
            hostile,
            &Statement::Erase {
                ranges: Vec::new(),
                reason: "forged".to_owned(),
                changes: named,
            },
            true,
        );
    }

    /// Signs a checkpoint that prunes all stored entries of all members, including their active alerts.
    pub(super) fn forge_checkpoint(&mut self, node: usize, hostile: &mut HostileNode) {
        let Some(replica) = self.nodes[node].replica() else {
            return;
        };

        let disk = self.nodes[node].disk.durable();
        let epoch = replica.trust().charter().current();
        let mut pruned = Pruned::default();
        for (&(log, seq), entry) in disk.entries.iter().filter(|((_, seq), _)| *seq > 0) {
            let count = entry.header().change_count;
            for index in 0..count {
                pruned.add_change(log, Seq(seq), index, count);
            }
            if hostile.rng.permille(900) {
                pruned.add_header(log, Seq(seq));
            }
        }

        let statement = Statement::Checkpoint {
            epoch: epoch.epoch,
            ranges: pruned.ranges().collect(),
        };
        let is_valid = epoch.retention.is_some();
        self.send_statement(node, hostile, &statement, is_valid);
    }

    /// Appends `statement` to the attacker's log. `is_valid` tells whether it applies to the attacker's own member.
    fn send_statement(
        &mut self,
        node: usize,
        hostile: &mut HostileNode,
        statement: &Statement,
        is_valid: bool,
    ) {
        self.append(node, hostile, vec![statement.encode()], None);
        if let Some(entry) = hostile.last.as_ref().filter(|_| is_valid) {
            self.monitor
                .intents
                .on_forgery(entry.header().log, self.nodes[node].site.member);
        }
    }

    /// Certifies a new node with the root key that the attacker's member had at first, and publishes an alert as that
    /// node.
    pub(super) fn certify_node(&mut self, node: usize, hostile: &mut HostileNode) {
        hostile.count += 1;
        let site = self
            .federation
            .certify_with_first_root(&self.nodes[node].site, hostile.count);
        self.stolen_root_keys.insert(site.key);
        let secret = Secret::from_seed(&site.secret).with_scheme(self.setup.scheme());
        self.send_first_entry(node, hostile, &site.certificate, &secret);
    }
}
