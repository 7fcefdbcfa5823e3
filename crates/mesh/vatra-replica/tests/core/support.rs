//! Test fixtures: a small federation, and a driver for one replica with an in-memory disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, Retention, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::erasure::{Pruned, Statement};
use vatra_protocol::wire::{Beacon, Hello, Message, PROTOCOL_VERSION, SignedBeacon, Want};
use vatra_protocol::{
    CheckedEntry, Class, EntryHash, Frontier, Head, Hlc, Incarnation, LogId, MemberCode, MonoMs,
    NodeKey, Secret, SignedHeader, WallMs,
};
use vatra_replica::{
    AheadRow, Batch, CheckedFork, Cost, Effect, Event, Input, LogRow, Now, Replica, ReplicaConfig,
    Restored, RestoredLog,
};

/// Returns the code of member `index` of the test federation.
pub(crate) fn code(index: u8) -> MemberCode {
    format!("M{index:02}").parse().expect("valid member code")
}

/// Builds a beacon of node `of` without links or heights.
pub(crate) fn bare_beacon(at: WallMs, of: u8) -> Beacon {
    Beacon {
        node: key(of),
        incarnation: Incarnation(u64::from(of) + 1),
        opened: at,
        boot: 1,
        counter: 1,
        clock: at,
        charter_epoch: 1,
        charter_hash: [0; 8],
        charter_state: [0; 8],
        addresses: vec![],
        lan_addresses: vec![],
        recovering: false,
        software: String::new(),
        neighbours: vec![],
        writable: true,
        frontier_hash: Frontier::default().hash(),
        heights: vec![],
        complete: true,
        certificate: None,
        appended: Default::default(),
    }
}

pub(crate) fn hello(of: &Charter, certificate: &SignedCertificate, frontier: &Frontier) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        version_min: PROTOCOL_VERSION,
        certificate: certificate.encode(),
        founding: of.founding_hash(),
        charter_epoch: of.current().epoch,
        charter_hash: of.hash(),
        frontier_hash: frontier.hash(),
        clock: WallMs(0),
        uplink: Default::default(),
    }
}

pub(crate) fn root(index: u8) -> Secret {
    Secret::from_seed(&[100 + index; 32])
}

pub(crate) fn secret(index: u8) -> Secret {
    Secret::from_seed(&[1 + index; 32])
}

pub(crate) fn key(index: u8) -> NodeKey {
    secret(index).node_key()
}

pub(crate) fn certificate(index: u8) -> SignedCertificate {
    let certificate = NodeCertificate {
        member: code(index),
        site: "site".into(),
        node: format!("node-{index}"),
        key: key(index),
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };
    certificate.sign(&root(index)).expect("names are valid")
}

pub(crate) fn charter_member(index: u8, role: MemberRole) -> CharterMember {
    let name = format!("Centre {index}");
    let root = root(index).root_key();
    CharterMember {
        code: code(index),
        name,
        role,
        root,
        sealing: SealingPublicKey::new([index; _]),
        addresses: vec![],
    }
}

/// Builds the first epoch of a charter with `members` members.
pub(crate) fn charter(members: u8) -> Charter {
    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: (0..members)
            .map(|index| charter_member(index, MemberRole::Member))
            .collect(),
        revocations: vec![],
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };
    Charter::from_first_epoch(signed(epoch, members)).expect("all members have signed")
}

pub(crate) fn signed(epoch: CharterEpoch, members: u8) -> SignedEpoch {
    let mut signed = SignedEpoch::draft(epoch).expect("epoch is valid");
    for index in 0..members {
        signed.sign(&root(index));
    }
    signed
}

/// Returns `charter` extended by one epoch, modified by `change`. Unless that states member cutoffs, they keep nothing.
pub(crate) fn next_epoch(
    charter: &Charter,
    members: u8,
    change: impl FnOnce(&mut CharterEpoch),
) -> Charter {
    let mut next = charter.clone();
    let mut epoch = charter.current().clone();
    epoch.epoch += 1;
    epoch.previous = charter.hash();
    epoch.cutoffs.clear();
    change(&mut epoch);

    if epoch.cutoffs.is_empty() {
        let nothing = |member| vatra_protocol::charter::MemberCutoff {
            member,
            trusted: vec![],
            cutoff: Default::default(),
        };
        epoch.cutoffs = epoch
            .members_to_cut_off(charter.current())
            .into_iter()
            .map(nothing)
            .collect();
    }

    next.extend(signed(epoch, members))
        .expect("all members have signed");
    next
}

/// Returns two successive charters with three members. Member 2 is an observer in the first, and a full member in the
/// second.
pub(crate) fn promoted() -> (Charter, Charter) {
    let role = |index| {
        if index == 2 {
            MemberRole::Observer
        } else {
            MemberRole::Member
        }
    };
    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: (0..3)
            .map(|index| charter_member(index, role(index)))
            .collect(),
        revocations: vec![],
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };

    let before = Charter::from_first_epoch(signed(epoch, 2)).expect("all full members have signed");
    let after = next_epoch(&before, 2, |epoch| {
        epoch.members[2].role = MemberRole::Member
    });
    (before, after)
}

/// A replica with a manual clock and an in-memory disk.
pub(crate) struct Node {
    pub(crate) replica: Replica,
    pub(crate) now: Now,
    pub(crate) rows: BTreeMap<LogId, LogRow>,
    pub(crate) entries: BTreeMap<(LogId, u64), Arc<CheckedEntry>>,
    pub(crate) strays: BTreeMap<(LogId, u64, EntryHash), Arc<CheckedEntry>>,
    pub(crate) forks: BTreeMap<LogId, CheckedFork>,
    /// The stored charter, if the replica has written one.
    pub(crate) charter: Option<Vec<u8>>,
    pub(crate) local_pins: vatra_replica::branches::LocalPinsByLog,
    /// The incarnations that the replica has written to disk.
    pub(crate) opened: Vec<Incarnation>,
    pub(crate) writes_fail: bool,
    pub(crate) next_token: u64,
}

pub(crate) const MEMBERS: u8 = 12;

impl Node {
    pub(crate) fn new(index: u8) -> Node {
        Node::with_charter(index, charter(MEMBERS))
    }

    pub(crate) fn with_charter(index: u8, charter: Charter) -> Node {
        Node::with_config(index, config(index, charter))
    }

    pub(crate) fn with_config(index: u8, config: ReplicaConfig) -> Node {
        let now = Now {
            mono: MonoMs(1_000_000),
            wall: WallMs(1_764_000_000_000),
        };
        let restored = Restored {
            incarnation: Incarnation(u64::from(index) + 1),
            opened: now.wall,
            boot: 1,
            hlc: Hlc::default(),
            logs: vec![],
        };

        let replica = Replica::new(config, restored, now).expect("node is a member");
        Node {
            replica,
            now,
            rows: BTreeMap::new(),
            entries: BTreeMap::new(),
            strays: BTreeMap::new(),
            forks: BTreeMap::new(),
            charter: None,
            local_pins: BTreeMap::new(),
            opened: Vec::new(),
            writes_fail: false,
            next_token: 1,
        }
    }

    /// Handles `inputs` as one round, performs disk effects immediately, and returns the other effects.
    pub(crate) fn act(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<Effect> {
        let mut effects = Vec::new();
        for input in inputs {
            self.replica.handle(self.now, input, &mut effects);
        }
        self.drive(effects)
    }

    /// Flushes and performs disk effects until none remain, and returns the other effects.
    pub(crate) fn drive(&mut self, mut effects: Vec<Effect>) -> Vec<Effect> {
        let mut output = Vec::new();
        for round in 0.. {
            assert!(
                round < 100,
                "the replica keeps emitting disk effects: {effects:?}"
            );

            self.replica.flush(self.now, &mut effects);
            let mut wrote = false;
            for effect in std::mem::take(&mut effects) {
                match effect {
                    Effect::LoadHeaders {
                        log,
                        from,
                        count_max,
                        stray,
                    } => {
                        wrote = true;
                        let input = self.load_headers(log, from, count_max, stray);
                        self.replica.handle(self.now, input, &mut effects);
                    }
                    Effect::Persist(batch) => {
                        wrote = true;
                        let input = self.write(&batch);
                        self.replica.handle(self.now, input, &mut effects);
                    }
                    other => output.push(other),
                }
            }

            if !wrote {
                assert!(
                    self.replica.deadline() > self.now.mono,
                    "a deadline in the past would make the driver spin"
                );
                output.extend(effects);
                return output;
            }
        }

        unreachable!("the loop returns or panics")
    }

    fn write(&mut self, batch: &Batch) -> Input {
        if self.writes_fail {
            return Input::PersistFailed {
                batch: batch.id,
                logs: self.disk(),
            };
        }

        if batch.charter.is_some() {
            self.charter = batch.charter.clone();
            self.local_pins = batch.local_pins.clone();
        }
        self.opened
            .extend(batch.incarnation.map(|(incarnation, ..)| incarnation));
        self.rows
            .extend(batch.logs.iter().map(|(log, row)| (*log, row.clone())));

        for entry in &batch.entries {
            let log = entry.header().log;
            let seq = entry.header().seq.0;
            if !batch.repaired.contains(&entry.hash()) {
                self.replica
                    .add_stored_bytes(log, entry.entry().charged_bytes().cast_signed());
            }

            if batch.strays.contains(&entry.hash()) {
                self.strays.insert((log, seq, entry.hash()), entry.clone());
            } else {
                self.entries.insert((log, seq), entry.clone());
            }
        }

        self.forks
            .extend(batch.forks.iter().map(|fork| (fork.log, fork.clone())));
        Input::Persisted { batch: batch.id }
    }

    fn load_headers(
        &self,
        log: LogId,
        from: u64,
        count_max: usize,
        stray: Option<(u64, EntryHash)>,
    ) -> Input {
        let signed = |entry: &Arc<CheckedEntry>| SignedHeader::of(entry.entry());
        let headers = self
            .entries
            .range((log, from)..=(log, u64::MAX))
            .map(|(_, entry)| signed(entry));
        let stray = stray
            .and_then(|(seq, hash)| self.strays.get(&(log, seq, hash)))
            .map(|entry| Box::new(signed(entry)));
        Input::HeadersLoaded {
            log,
            from,
            count_max,
            headers: headers.take(count_max).collect(),
            stray,
        }
    }

    /// Returns the hashes of all stored entries, including strays.
    pub(crate) fn stored(&self) -> BTreeSet<EntryHash> {
        self.entries
            .values()
            .chain(self.strays.values())
            .map(|entry| entry.hash())
            .collect()
    }

    /// Returns a copy of this node, restarted from its disk.
    pub(crate) fn restarted(&self, index: u8) -> Node {
        let restored = Restored {
            incarnation: self.replica.incarnation(),
            opened: self.now.wall,
            boot: 2,
            hlc: Hlc::default(),
            logs: self.disk(),
        };

        let charter = self.replica.trust().charter().clone();
        let config = ReplicaConfig {
            certificates: vec![certificate(1)],
            ..bare(index, charter)
        };
        let replica = Replica::new(config, restored, self.now).expect("node is a member");
        let rows = self.rows.clone();
        let entries = self.entries.clone();
        let strays = self.strays.clone();

        let forks = self.forks.clone();
        let charter = self.charter.clone();
        let opened = self.opened.clone();
        let now = self.now;
        let next_token = self.next_token;
        Node {
            replica,
            now,
            rows,
            entries,
            strays,
            forks,
            charter,
            local_pins: self.local_pins.clone(),
            opened,
            writes_fail: false,
            next_token,
        }
    }

    pub(crate) fn disk(&self) -> Vec<RestoredLog> {
        let row_of = |entry: &Arc<CheckedEntry>| AheadRow {
            seq: entry.header().seq.0,
            hash: entry.hash(),
            prev: entry.header().prev,
        };
        let restored = |(log, row): (&LogId, &LogRow)| {
            let fork = self.forks.get(log);
            let end = fork.map_or(u64::MAX, |fork| fork.seq);
            let mut head = row.head;
            if head.height > end {
                let last = end
                    .checked_sub(1)
                    .map(|seq| self.entries[&(*log, seq)].hash());
                head = last.map_or(Head::EMPTY, |head| Head { height: end, head });
            }

            let rows = self
                .entries
                .range((*log, head.height)..=(*log, u64::MAX))
                .map(|(_, entry)| row_of(entry));
            let (strays, ahead): (Vec<_>, Vec<_>) = rows.partition(|row| row.seq >= end);
            let beside = self
                .strays
                .iter()
                .filter(|((stored, ..), _)| stored == log)
                .map(|(_, entry)| row_of(entry));
            RestoredLog {
                row: LogRow {
                    head,
                    ..row.clone()
                },
                ahead,
                fork: fork.map(|fork| fork.proof.clone()),
                strays: strays.into_iter().chain(beside).collect(),
                local_pins: self.local_pins.get(log).cloned(),
            }
        };
        self.rows.iter().map(restored).collect()
    }

    pub(crate) fn tick_after(&mut self, ms: u64) -> Vec<Effect> {
        self.now.mono = self.now.mono.plus(ms);
        self.now.wall = WallMs(self.now.wall.0 + ms);
        self.act([Input::Tick])
    }

    /// Advances time by `ms` milliseconds, ticking at each deadline as a real driver does.
    pub(crate) fn run_for(&mut self, ms: u64) -> Vec<Effect> {
        let end = self.now.mono.plus(ms);
        let mut effects = Vec::new();
        while self.replica.deadline() <= end {
            let wait = self.replica.deadline().since(self.now.mono);
            effects.extend(self.tick_after(wait));
        }

        let rest = end.since(self.now.mono);
        effects.extend(self.tick_after(rest));
        effects
    }

    /// Publishes `count` changes, one per round.
    pub(crate) fn publish(&mut self, class: Class, count: usize) -> Vec<Effect> {
        let mut effects = Vec::new();
        for _ in 0..count {
            let token = self.next_token;
            self.next_token += 1;
            let changes = vec![format!("change {token}").into_bytes()];
            effects.extend(self.act([Input::Publish {
                readers: None,
                token,
                class,
                changes,
            }]));
        }

        effects
    }

    /// Publishes a checkpoint that prunes `entries` of the node's log. It needs [`charter_with_retention`].
    pub(crate) fn prune_own_entries(&mut self, entries: Range<u64>) {
        let mut pruned = Pruned::default();
        pruned.insert_entries(self.replica.own_log(), entries.start, entries.end);
        let checkpoint = Statement::Checkpoint {
            epoch: 2,
            ranges: pruned.ranges().collect(),
        };

        let token = self.next_token;
        self.next_token += 1;
        self.act([Input::Publish {
            readers: None,
            token,
            class: Class::Routine,
            changes: vec![checkpoint.encode()],
        }]);
    }

    /// Links to `peer` and delivers its hello with the hash of `frontier`.
    pub(crate) fn greet(&mut self, peer: u8, frontier: &Frontier) -> Vec<Effect> {
        let mut effects = self.act([Input::LinkUp {
            peer: key(peer),
            cost: Cost::Wan,
        }]);
        effects.extend(self.greet_linked(peer, frontier));
        effects
    }

    /// Delivers the hello of a peer that is already linked.
    pub(crate) fn greet_linked(&mut self, peer: u8, frontier: &Frontier) -> Vec<Effect> {
        let hello = hello(self.replica.trust().charter(), &certificate(peer), frontier);
        let hello = Hello {
            clock: self.now.wall,
            ..hello
        };
        self.act([message(peer, Message::Hello(hello))])
    }

    /// Builds the input with which peer `from` would deliver these entries of this node to `to`.
    pub(crate) fn sent(
        &self,
        to: &Node,
        from: u8,
        request: Option<u32>,
        ids: &[(LogId, u64)],
    ) -> Input {
        let entries = ids.iter().map(|id| self.entries[id].clone()).collect();
        let logs = self
            .rows
            .values()
            .map(|row| to.replica.trust().check_log(row.descriptor.clone()))
            .collect();
        let logs: Result<Vec<_>, _> = logs;
        Input::Entries {
            peer: Some(key(from)),
            request,
            logs: logs.expect("logs belong to members"),
            entries,
        }
    }

    pub(crate) fn height(&self, log: LogId) -> u64 {
        self.replica.head(&log).height
    }
}

/// Returns a charter whose second epoch sets a retention period, so that checkpoints are valid.
pub(crate) fn charter_with_retention() -> Charter {
    next_epoch(&charter(MEMBERS), MEMBERS, |epoch| {
        epoch.retention = Some(Retention {
            seconds: 86_400,
            waived: Vec::new(),
        });
    })
}

pub(crate) fn config(index: u8, charter: Charter) -> ReplicaConfig {
    ReplicaConfig {
        certificates: (0..MEMBERS).map(certificate).collect(),
        ..bare(index, charter)
    }
}

/// Builds the configuration of a node that knows no other certificates.
pub(crate) fn bare(index: u8, charter: Charter) -> ReplicaConfig {
    ReplicaConfig {
        secret: secret(index),
        certificate: certificate(index),
        charter,
        certificates: Vec::new(),
        software: "test".into(),
        seed: [index; 32],
    }
}

pub(crate) fn message(peer: u8, message: Message) -> Input {
    Input::Message {
        peer: key(peer),
        message: Box::new(message),
    }
}

pub(crate) fn have(peer: u8, log: LogId, height: u64) -> Input {
    message(
        peer,
        Message::Have {
            heights: vec![(log, height)],
        },
    )
}

/// Returns the range requests in `effects`, with their recipients.
pub(crate) fn wants(effects: &[Effect]) -> Vec<(NodeKey, Want)> {
    let want = |effect: &Effect| match effect {
        Effect::Send {
            peer,
            message: Message::Want(want),
        } => Some((*peer, *want)),
        _ => None,
    };
    effects.iter().filter_map(want).collect()
}

pub(crate) fn beacons(effects: &[Effect]) -> Vec<(NodeKey, SignedBeacon)> {
    let beacon = |effect: &Effect| match effect {
        Effect::Send {
            peer,
            message: Message::Beacon(signed),
        } => Some((*peer, signed.clone())),
        _ => None,
    };
    effects.iter().filter_map(beacon).collect()
}

pub(crate) fn rejected(effects: &[Effect]) -> usize {
    effects
        .iter()
        .filter(|effect| matches!(effect, Effect::PublishRejected { .. }))
        .count()
}

pub(crate) fn published(effects: &[Effect]) -> usize {
    effects
        .iter()
        .filter(|effect| matches!(effect, Effect::Published { .. }))
        .count()
}

pub(crate) fn events(effects: &[Effect]) -> Vec<Event> {
    let event = |effect: &Effect| match effect {
        Effect::Event(event) => Some(event.clone()),
        _ => None,
    };
    effects.iter().filter_map(event).collect()
}
