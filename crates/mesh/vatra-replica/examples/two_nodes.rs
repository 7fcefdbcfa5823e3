//! Replicates plain bytes between two nodes, using only the crates of the mesh.
//!
//! A [`Replica`] performs no I/O, so this example is its driver: a vector is the disk, and a queue is the link. One
//! message is published before the link exists and arrives by catch-up. The other arrives by push.
//!
//! ```sh
//! cargo run -p vatra-replica --example two_nodes
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;

use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::wire::{LogDescriptor, Message};
use vatra_protocol::{
    CheckedEntry, Class, Hlc, Incarnation, LogId, MonoMs, NodeKey, Secret, WallMs,
};
use vatra_replica::{
    Cost, Effect, Input, Now, ReceivedDescriptors, Replica, ReplicaConfig, Restored,
    SentDescriptors,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const MEMBERS: [&str; 2] = ["LT", "UA"];
/// No timer needs to fire, so time stands still.
const NOW: Now = Now {
    mono: MonoMs(1_000),
    wall: WallMs(1_800_000_000_000),
};

fn main() -> Result<()> {
    let charter = found_federation()?;
    let mut lt = Node::new(0, &charter)?;
    let mut ua = Node::new(1, &charter)?;

    lt.publish(b"written while apart");

    lt.link_up(ua.key);
    ua.link_up(lt.key);
    exchange(&mut lt, &mut ua)?;

    ua.publish(b"written while linked");
    exchange(&mut lt, &mut ua)?;

    for (name, node) in MEMBERS.iter().zip([&lt, &ua]) {
        let messages = node.messages();
        println!("{name} has {messages:?}");
        assert_eq!(messages, ["written while apart", "written while linked"]);
    }
    Ok(())
}

/// Delivers messages in both directions until neither node has any left.
fn exchange(first: &mut Node, second: &mut Node) -> Result<()> {
    while !first.outbox.is_empty() || !second.outbox.is_empty() {
        if let Some(message) = first.outbox.pop_front() {
            second.receive(first.key, message)?;
        }
        if let Some(message) = second.outbox.pop_front() {
            first.receive(second.key, message)?;
        }
    }
    Ok(())
}

struct Node {
    key: NodeKey,
    replica: Replica,
    /// The stored logs and their entries. `vatra-store` keeps them on disk.
    logs: BTreeMap<LogId, LogDescriptor>,
    entries: Vec<Arc<CheckedEntry>>,
    /// The messages for the only peer. `vatra-transport` sends them over QUIC.
    outbox: VecDeque<Message>,
    sent: SentDescriptors,
    received: ReceivedDescriptors,
}

impl Node {
    fn new(index: u8, charter: &Charter) -> Result<Node> {
        let secret = Secret::from_seed(&[10 + index; 32]);
        let key = secret.node_key();
        let certificate = NodeCertificate {
            member: MEMBERS[usize::from(index)].parse()?,
            site: "example".into(),
            node: format!("node-{index}"),
            key,
            not_before: WallMs(0),
            serial: 1,
            is_relay: false,
        };

        let config = ReplicaConfig {
            secret,
            certificate: certificate.sign(&root_key(index))?,
            charter: charter.clone(),
            certificates: Vec::new(),
            software: "example".into(),
            seed: [20 + index; 32],
        };
        let empty_store = Restored {
            incarnation: Incarnation(1),
            opened: NOW.wall,
            boot: 1,
            hlc: Hlc::default(),
            logs: Vec::new(),
        };

        Ok(Node {
            key,
            replica: Replica::new(config, empty_store, NOW)?,
            logs: BTreeMap::new(),
            entries: Vec::new(),
            outbox: VecDeque::new(),
            sent: SentDescriptors::default(),
            received: ReceivedDescriptors::default(),
        })
    }

    fn publish(&mut self, bytes: &[u8]) {
        self.handle(Input::Publish {
            token: 0,
            readers: None,
            class: Class::Routine,
            changes: vec![bytes.to_vec()],
        });
    }

    fn link_up(&mut self, peer: NodeKey) {
        let cost = Cost::Wan;
        self.handle(Input::LinkUp { peer, cost });
    }

    /// Verifies the signatures in a message, and passes it to the replica.
    fn receive(&mut self, peer: NodeKey, message: Message) -> Result<()> {
        let trust = self.replica.trust();
        let input = match message {
            Message::Entries(frame) => {
                let verified = self.received.verify(trust, frame)?;
                Input::Entries {
                    peer: Some(peer),
                    request: verified.request,
                    logs: self.received.logs_of(&verified.entries),
                    entries: verified.entries,
                }
            }
            Message::Beacon(signed) => {
                let beacon = trust.check_beacon(signed)?.ok_or("unknown node")?;
                let beacon = Box::new(beacon);
                Input::Beacon { peer, beacon }
            }
            message => {
                let message = Box::new(message);
                Input::Message { peer, message }
            }
        };

        self.handle(input);
        Ok(())
    }

    /// Passes an input to the replica, and performs the effects in order.
    fn handle(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.replica.handle(NOW, input, &mut effects);
        self.replica.flush(NOW, &mut effects);

        for effect in effects {
            match effect {
                Effect::Persist(batch) => {
                    for (log, row) in &batch.logs {
                        self.logs.insert(*log, row.descriptor.clone());
                    }
                    self.entries.extend(batch.entries.iter().cloned());
                    self.handle(Input::Persisted { batch: batch.id });
                }
                Effect::Send { message, .. } => self.outbox.push_back(message),
                Effect::Push { entries, .. } => self.send_entries(None, &entries),
                Effect::Serve { want, .. } => {
                    let mut wanted = self.entries.clone();
                    wanted.retain(|entry| {
                        let header = entry.header();
                        header.log == want.log
                            && (want.from..want.to).contains(&header.seq.0)
                            && want.classes.include(header.class)
                    });

                    let request = want.request;
                    self.send_entries(Some(request), &wanted);
                    self.outbox.push_back(Message::Done {
                        request,
                        more: false,
                    });
                }
                // The other effects concern forks, failures and reports to the operator.
                _ => {}
            }
        }
    }

    fn send_entries(&mut self, request: Option<u32>, entries: &[Arc<CheckedEntry>]) {
        let entries = entries.iter().map(|checked| checked.entry());
        let frame = self
            .sent
            .frame(request, entries, |log| self.logs.get(log).cloned());

        self.sent.mark_sent(&frame);
        self.outbox.push_back(Message::Entries(frame));
    }

    /// Returns the published bytes of both nodes as text, in alphabetical order.
    fn messages(&self) -> Vec<String> {
        let mut messages = Vec::new();
        for checked in &self.entries {
            // Entry 0 of each log only identifies its writer.
            if checked.header().seq.0 > 0 {
                let changes = checked.entry().changes.iter();
                let bytes = changes.filter_map(|change| change.bytes());
                messages.extend(bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned()));
            }
        }

        messages.sort();
        messages
    }
}

/// Returns the root key of a member. Real keys and seeds must be random.
fn root_key(index: u8) -> Secret {
    Secret::from_seed(&[index; 32])
}

/// Returns a charter that both members have signed.
fn found_federation() -> Result<Charter> {
    let mut members = Vec::new();
    for (index, code) in (0..).zip(MEMBERS) {
        members.push(CharterMember {
            code: code.parse()?,
            name: code.into(),
            role: MemberRole::Member,
            root: root_key(index).root_key(),
            sealing: SealingPublicKey::new([1; _]),
            addresses: Vec::new(),
        });
    }

    let mut epoch = SignedEpoch::draft(CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "example".into(),
        members,
        revocations: Vec::new(),
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    })?;
    epoch.sign(&root_key(0));
    epoch.sign(&root_key(1));

    Ok(Charter::from_first_epoch(epoch)?)
}

#[test]
fn both_nodes_get_both_messages() -> Result<()> {
    main()
}
