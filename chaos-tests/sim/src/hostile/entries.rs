//! Attacks with crafted entries, which a hostile key signs directly because its core would never produce them.

use std::sync::Arc;

use vatra_core::local::LocalOp;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::entry::Slot;
use vatra_protocol::keys::LABEL_ENTRY;
use vatra_protocol::wire::{EntriesFrame, LogDescriptor, Message, Run, RunEntry, WireSlot};
use vatra_protocol::{
    ChangeId, CheckedEntry, Class, Entry, EntryDraft, EntryHash, ForkProof, Hlc, Lane, LogId,
    MemberCode, Realm, RecordId, Secret, Seq, SignedHeader,
};
use vatra_schema::change::{Initiator, Seen};
use vatra_schema::{Change, Edit, SectionId};

use super::{Act, FLOOD_ENTRIES, HostileNode};
use crate::workload;
use crate::world::World;

/// Header fields of the next crafted entry.
struct NextEntry {
    log: LogId,
    seq: u64,
    prev: EntryHash,
    hlc: Hlc,
}

/// Returns the encoded create of a new alert of `member`.
fn craft_alert_of(member: MemberCode, hostile: &mut HostileNode) -> Vec<u8> {
    hostile.count += 1;
    let number = 1_000_000 + hostile.count;
    match workload::alert(&mut hostile.rng, member, Class::Routine, number) {
        LocalOp::Create { create, .. } => Change::Create(*create).encode(),
        other => unreachable!("expected a create operation, got {other:?}"),
    }
}

impl World {
    /// Returns the header fields that follow the head of the node's own log, or its last crafted entry if that is
    /// newer.
    fn next_own_entry(&self, node: usize, hostile: &HostileNode) -> NextEntry {
        let replica = self.nodes[node]
            .replica()
            .expect("only a running node acts");
        let log = replica.own_log();
        let head = replica.head(&log);
        let wall = self.nodes[node].now(self.now_us).wall;
        let hlc = Hlc::default().tick(wall);
        match &hostile.last {
            Some(last) if last.header().log == log && last.header().seq.0 >= head.height => {
                NextEntry {
                    log,
                    seq: last.header().seq.0 + 1,
                    prev: last.hash(),
                    hlc: last.header().hlc.tick(wall),
                }
            }
            _ => NextEntry {
                log,
                seq: head.height,
                prev: head.head,
                hlc,
            },
        }
    }

    fn own_descriptor(&self, node: usize) -> LogDescriptor {
        let replica = self.nodes[node]
            .replica()
            .expect("only a running node acts");
        LogDescriptor {
            certificate: self.nodes[node].site.certificate.encode().into(),
            incarnation: replica.incarnation(),
        }
    }

    fn craft_alert(&mut self, node: usize, hostile: &mut HostileNode) -> Vec<u8> {
        craft_alert_of(self.nodes[node].site.member, hostile)
    }

    fn sign_crafted(
        &mut self,
        secret: &Secret,
        next: &NextEntry,
        changes: Vec<Vec<u8>>,
    ) -> Arc<CheckedEntry> {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: next.log,
            seq: Seq(next.seq),
            prev: next.prev,
            hlc: next.hlc,
            class: Class::Routine,
            key: None,
        };

        let entry =
            Entry::sign(&draft, changes, secret).expect("the changes are within the size limit");
        self.ledger
            .entry((next.log, next.seq))
            .or_default()
            .insert(entry.hash());
        Arc::new(entry)
    }

    /// Sends `message` directly, bypassing the replica and the durability check.
    pub(super) fn send_raw(&mut self, node: usize, to: usize, lane: Lane, message: Message) {
        let frame = self.encode(message);
        self.send_frame(node, to, lane, None, frame);
    }

    fn send_crafted_entries(&mut self, node: usize, to: usize, entries: &[&Entry]) {
        self.send_entries_of(node, to, self.own_descriptor(node), entries);
    }

    fn send_entries_of(&mut self, node: usize, to: usize, log: LogDescriptor, entries: &[&Entry]) {
        let runs = Run::of(entries).into_iter().collect();
        let message = Message::Entries(EntriesFrame {
            request: None,
            logs: vec![log],
            runs,
            newer_runs: Vec::new(),
        });
        self.send_raw(node, to, Lane::Routine, message);
    }

    fn send_to_all(&mut self, node: usize, entries: &[Arc<CheckedEntry>]) {
        let plain: Vec<&Entry> = entries.iter().map(|entry| entry.entry()).collect();
        for peer in self.peers_of(node) {
            self.send_crafted_entries(node, peer, &plain);
        }
    }

    /// Signs two entries with the same sequence number and sends each to half of the peers.
    pub(super) fn equivocate(&mut self, node: usize, hostile: &mut HostileNode) {
        let next = self.next_own_entry(node, hostile);
        let both = [0, 1].map(|_| {
            let change = self.craft_alert(node, hostile);
            self.sign_crafted(&hostile.secret, &next, vec![change])
        });
        for (index, peer) in self.peers_of(node).into_iter().enumerate() {
            self.send_crafted_entries(node, peer, &[both[index % 2].entry()]);
        }

        hostile.last = Some(both[0].clone());
    }

    /// Forks the node's log at a random earlier sequence number and sends the new branch to one peer.
    pub(super) fn fork_chain(&mut self, node: usize, hostile: &mut HostileNode) {
        let own = self.next_own_entry(node, hostile);
        let from = hostile.rng.below(own.seq);
        let disk = self.nodes[node].disk.durable();
        let before = from.checked_sub(1).and_then(|seq| disk.hash(own.log, seq));
        let mut next = NextEntry {
            log: own.log,
            seq: from,
            prev: before.unwrap_or(EntryHash::ZERO),
            hlc: own.hlc,
        };

        // Give up if the predecessor is not stored, because only the first entry may have a zero `prev`.
        if (next.seq == 0) != (next.prev == EntryHash::ZERO) {
            return;
        }

        let mut chain = Vec::new();
        for _ in 0..4 {
            let change = self.craft_alert(node, hostile);
            let entry = self.sign_crafted(&hostile.secret, &next, vec![change]);
            next = NextEntry {
                seq: next.seq + 1,
                prev: entry.hash(),
                ..next
            };
            chain.push(entry);
        }

        let peers = self.peers_of(node);
        let Some(&peer) = hostile.rng.pick(&peers) else {
            return;
        };

        let plain: Vec<&Entry> = chain.iter().map(|entry| entry.entry()).collect();
        self.send_crafted_entries(node, peer, &plain);
    }

    /// Signs a branch below the cutoff of a retired key. Sends it to one peer, and sometimes its fork proof to all.
    pub(super) fn backdate(&mut self, node: usize, hostile: &mut HostileNode) {
        let logs = Vec::from_iter(self.monitor.retired.iter());
        let Some(&(&log, retired)) = hostile.rng.pick(&logs) else {
            return;
        };
        let mut rivals = Vec::from_iter(retired.drafted.values());
        rivals.retain(|entry| entry.header().seq > Seq(0));
        let (Some(&genuine), Some(site)) = (hostile.rng.pick(&rivals), &retired.site) else {
            return;
        };

        let genuine = genuine.clone();
        let member = site.member;
        let descriptor = retired.descriptor.clone();
        let secret = Secret::from_seed(&site.secret).with_scheme(self.setup.scheme());
        let mut next = NextEntry {
            log,
            seq: genuine.header().seq.0,
            prev: genuine.header().prev,
            hlc: genuine.header().hlc,
        };
        if hostile.rng.permille(300) {
            next.prev = EntryHash([1; 32]);
        }

        let mut branch = Vec::new();
        for _ in 0..hostile.rng.between(1, 3) {
            let change = craft_alert_of(member, hostile);
            let entry = self.sign_crafted(&secret, &next, vec![change]);
            next.seq += 1;
            next.prev = entry.hash();
            branch.push(entry);
        }
        if let Some(retired) = self.monitor.retired.get_mut(&log) {
            retired.forged.extend(branch.iter().map(|it| it.hash()));
        }

        let mut peers = self.peers_of(node);
        peers.retain(|peer| self.is_up(node, *peer));
        let Some(&target) = hostile.rng.pick(&peers) else {
            return;
        };

        let plain = Vec::from_iter(branch.iter().map(|entry| entry.entry()));
        self.send_entries_of(node, target, descriptor.clone(), &plain);
        self.tally.count_fault(Act::Backdate.name());

        if hostile.rng.permille(300) {
            let first = SignedHeader::of(genuine.entry());
            let proof = ForkProof::new(descriptor, first, SignedHeader::of(plain[0]));
            for peer in peers {
                let message = Message::Fork(Box::new(proof.clone()));
                self.send_raw(node, peer, Lane::Control, message);
            }
        }
    }

    /// Sends an entry `by` sequence numbers beyond the head of the node's log.
    pub(super) fn jump(&mut self, node: usize, hostile: &mut HostileNode, by: u64) {
        let own = self.next_own_entry(node, hostile);
        let prev = EntryHash([hostile.rng.below(256) as u8; 32]);
        let next = NextEntry {
            seq: own.seq.saturating_add(by),
            prev,
            ..own
        };

        let change = self.craft_alert(node, hostile);
        let entry = self.sign_crafted(&hostile.secret, &next, vec![change]);
        self.send_to_all(node, &[entry]);
    }

    /// Sends an edit whose record and dependency do not exist.
    pub(super) fn send_missing_deps(&mut self, node: usize, hostile: &mut HostileNode) {
        let record = RecordId(hostile.rng.nonce());
        let deps = vec![ChangeId(hostile.rng.nonce())];
        let edit = Edit {
            record,
            section: SectionId::Core,
            deps,
            ops: Vec::new(),
            initiator: Initiator::Person,
            seen: Seen::default(),
            stamp: None,
            audience: None,
        };
        self.append(node, hostile, vec![Change::Edit(edit).encode()], None);
    }

    /// Sends an edit of a random known record in the node's own log, and an entry in another node's log.
    pub(super) fn write_others(&mut self, node: usize, hostile: &mut HostileNode) {
        let victims = self.nodes[node].oracle.ids();
        if let Some(record) = hostile.rng.pick(&victims).copied() {
            let deps = self.nodes[node]
                .oracle
                .record(&record)
                .map(|known| known.deps_for_edit(SectionId::Core));
            let edit = Edit {
                record,
                section: SectionId::Core,
                deps: deps.unwrap_or_default(),
                ops: Vec::new(),
                initiator: Initiator::Person,
                seen: Seen::default(),
                stamp: None,
                audience: None,
            };
            self.append(node, hostile, vec![Change::Edit(edit).encode()], None);
        }

        let disk = self.nodes[node].disk.durable();
        let key = self.nodes[node].key();
        let is_others = |log: &&LogId| disk.origin(log).is_some_and(|(_, origin)| origin != key);
        let logs: Vec<LogId> = disk.logs.keys().filter(is_others).copied().collect();
        let Some(log) = hostile.rng.pick(&logs).copied() else {
            return;
        };

        let own = self.next_own_entry(node, hostile);
        let row = &self.nodes[node].disk.durable().logs[&log];
        if row.head.height == 0 {
            return;
        }

        let descriptor = row.descriptor.clone();
        let next = NextEntry {
            log,
            seq: row.head.height,
            prev: row.head.head,
            hlc: own.hlc,
        };

        let change = self.craft_alert(node, hostile);
        let draft = EntryDraft {
            realm: Realm::OPS,
            log,
            seq: Seq(next.seq),
            prev: next.prev,
            hlc: next.hlc,
            class: Class::Routine,
            key: None,
        };

        // The entry is not added to the ledger, so the S3 checker reports any node that stores it.
        let entry = Entry::sign(&draft, vec![change], &hostile.secret)
            .expect("the change is within the size limit");
        let runs = Run::of(&[entry.entry()]).into_iter().collect();
        for peer in self.peers_of(node) {
            let frame = EntriesFrame {
                request: None,
                logs: vec![descriptor.clone()],
                runs: Vec::clone(&runs),
                newer_runs: Vec::new(),
            };
            self.send_raw(node, peer, Lane::Routine, Message::Entries(frame));
        }
    }

    /// Sends an entry with the highest or a near-zero HLC timestamp.
    pub(super) fn lie_about_time(&mut self, node: usize, hostile: &mut HostileNode) {
        let hlc = if hostile.rng.permille(500) {
            Hlc(u64::MAX)
        } else {
            Hlc(1)
        };
        let change = self.craft_alert(node, hostile);
        self.append(node, hostile, vec![change], Some(hlc));
    }

    /// Resends five random stored entries of any origin.
    pub(super) fn replay(&mut self, node: usize, hostile: &mut HostileNode) {
        let entries: Vec<_> = self.nodes[node]
            .disk
            .durable()
            .entries
            .values()
            .cloned()
            .collect();
        for _ in 0..5 {
            let Some(entry) = hostile.rng.pick(&entries).cloned() else {
                return;
            };
            for peer in self.peers_of(node) {
                self.send_entries(
                    node,
                    peer,
                    None,
                    Lane::from(entry.header().class),
                    None,
                    &[entry.entry()],
                );
            }
        }
    }

    /// Sends a burst of valid entries.
    pub(super) fn flood(&mut self, node: usize, hostile: &mut HostileNode) {
        for _ in 0..FLOOD_ENTRIES {
            let change = self.craft_alert(node, hostile);
            self.append(node, hostile, vec![change], None);
        }
    }

    /// Sends a valid entry, whether or not the node is still authorised to write.
    pub(super) fn keep_writing(&mut self, node: usize, hostile: &mut HostileNode) {
        let change = self.craft_alert(node, hostile);
        self.append(node, hostile, vec![change], None);
    }

    pub(super) fn append(
        &mut self,
        node: usize,
        hostile: &mut HostileNode,
        changes: Vec<Vec<u8>>,
        hlc: Option<Hlc>,
    ) {
        let own = self.next_own_entry(node, hostile);
        let next = NextEntry {
            hlc: hlc.unwrap_or(own.hlc),
            ..own
        };
        let entry = self.sign_crafted(&hostile.secret, &next, changes);
        hostile.last = Some(entry.clone());
        self.send_to_all(node, &[entry]);
    }

    /// Sends an alert as the first entry of a new log of another node, whose certificate and key the attacker has.
    pub(super) fn send_first_entry(
        &mut self,
        node: usize,
        hostile: &mut HostileNode,
        certificate: &SignedCertificate,
        secret: &Secret,
    ) {
        let descriptor = LogDescriptor {
            certificate: certificate.encode().into(),
            ..self.own_descriptor(node)
        };
        let log = certificate.certificate().log(descriptor.incarnation);
        let next = NextEntry {
            log,
            seq: 0,
            prev: EntryHash::ZERO,
            ..self.next_own_entry(node, hostile)
        };

        let change = self.craft_alert(node, hostile);
        let entry = self.sign_crafted(secret, &next, vec![change]);
        let runs = Run::of(&[entry.entry()]).into_iter().collect();
        let frame = EntriesFrame {
            request: None,
            logs: vec![descriptor],
            runs,
            newer_runs: Vec::new(),
        };
        for peer in self.peers_of(node) {
            self.send_raw(node, peer, Lane::Routine, Message::Entries(frame.clone()));
        }
    }

    /// Sends descriptors that attribute every stored log to the node's own member.
    pub(super) fn claim_nodes(&mut self, node: usize) {
        let rows = self.nodes[node].disk.durable().logs.values();
        let mut frame = EntriesFrame {
            request: None,
            logs: rows.map(|row| row.descriptor.clone()).collect(),
            runs: vec![],
            newer_runs: Vec::new(),
        };
        self.claim(node, &mut frame);

        for peer in self.peers_of(node) {
            self.send_raw(node, peer, Lane::Bulk, Message::Entries(frame.clone()));
        }
    }

    /// Replaces the certificates of other nodes in `frame` with certificates issued by the attacker's member.
    fn claim(&mut self, node: usize, frame: &mut EntriesFrame) {
        let member = self.nodes[node].site.member;
        let own = self.nodes[node].key();
        let is_connected = u64::from(self.has_connected_peer(node));
        for descriptor in &mut frame.logs {
            let signed = SignedCertificate::decode(&descriptor.certificate)
                .expect("the replica has validated the certificate");
            if signed.certificate().key != own {
                descriptor.certificate = self
                    .federation
                    .claim(member, signed.certificate())
                    .encode()
                    .into();
                self.tally
                    .count_faults(Act::ClaimNodes.name(), is_connected);
            }
        }
    }

    /// Attributes the relayed logs in `frame` to the sender's member, if `node` performs `Act::ClaimNodes`.
    pub(crate) fn rewrite_owners(&mut self, node: usize, frame: &mut EntriesFrame) {
        if self
            .hostile
            .get(&node)
            .is_some_and(|hostile| hostile.acts.contains(&Act::ClaimNodes))
        {
            self.claim(node, frame);
        }
    }

    /// Sends a correctly signed entry with an oversized change, too many changes or no changes.
    pub(super) fn send_oversized(&mut self, node: usize, hostile: &mut HostileNode) {
        let own = self.next_own_entry(node, hostile);
        let changes = match hostile.rng.below(3) {
            0 => vec![vec![7; 200 * 1024]],
            1 => vec![vec![7; 10]; 300],
            _ => Vec::new(),
        };
        let slots: Vec<_> = changes
            .iter()
            .map(|bytes| Slot::Present(bytes.as_slice().into()))
            .collect();

        let draft = EntryDraft {
            realm: Realm::OPS,
            log: own.log,
            seq: Seq(own.seq),
            prev: own.prev,
            hlc: own.hlc,
            class: Class::Routine,
            key: None,
        };

        let signature = hostile
            .secret
            .sign(LABEL_ENTRY, &draft.header_for(&slots).encode());
        let entry = RunEntry {
            hlc: own.hlc.0,
            class: Class::Routine as u8,
            sealed: None,
            signature,
            changes: changes
                .into_iter()
                .map(|bytes| WireSlot::Present(bytes.into()))
                .collect(),
            changes_len: None,
        };

        let run = Run {
            log: own.log,
            first: own.seq,
            prev: own.prev,
            entries: vec![entry],
        };

        let frame = EntriesFrame {
            request: None,
            logs: vec![self.own_descriptor(node)],
            runs: vec![run],
            newer_runs: Vec::new(),
        };
        for peer in self.peers_of(node) {
            self.send_raw(node, peer, Lane::Routine, Message::Entries(frame.clone()));
        }
    }

    /// Sends a log descriptor whose certificate names a random member and is signed with the node's key instead of a
    /// root key.
    pub(super) fn send_wrong_certificates(&mut self, node: usize, hostile: &mut HostileNode) {
        let mut certificate = self.nodes[node].site.certificate.certificate().clone();
        let others: Vec<_> = self
            .federation
            .charter()
            .current()
            .members
            .iter()
            .map(|member| member.code)
            .collect();
        certificate.member = *hostile.rng.pick(&others).expect("a federation has members");
        certificate.serial = u64::MAX;

        let forged = certificate
            .sign(&hostile.secret)
            .expect("the site and node names are valid")
            .encode();
        let descriptor = LogDescriptor {
            certificate: forged.as_slice().into(),
            ..self.own_descriptor(node)
        };

        let own = self.next_own_entry(node, hostile);
        let entry = {
            let change = self.craft_alert(node, hostile);
            self.sign_crafted(&hostile.secret, &own, vec![change])
        };
        let runs: Vec<Run> = Run::of(&[entry.entry()]).into_iter().collect();
        for peer in self.peers_of(node) {
            let frame = EntriesFrame {
                request: None,
                logs: vec![descriptor.clone()],
                runs: runs.clone(),
                newer_runs: Vec::new(),
            };
            self.send_raw(node, peer, Lane::Bulk, Message::Entries(frame));
            self.send_raw(
                node,
                peer,
                Lane::Control,
                Message::Charter {
                    bytes: forged.clone(),
                },
            );
        }
    }
}
