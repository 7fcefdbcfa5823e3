//! Valid seed inputs for the fuzzer: the charter, entries and protocol messages of a one-member federation.

use sha2::{Digest, Sha256};
use vatra_bundle::{BundleId, BundleWriter, ImportCounts, Manifest, Receipt};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, Revocation, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::control::LogOpen;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{
    Beacon, EntriesFrame, FrontierDigest, Hello, LogDescriptor, Message, Neighbour,
    PROTOCOL_VERSION, Run, SignedBeacon, Want, WantClasses,
};
use vatra_protocol::{
    ChangeId, CheckedEntry, Class, Entry, EntryDraft, EntryHash, Frontier, Head, Hlc, Incarnation,
    LogId, MemberCode, NodeKey, Realm, RecordId, Secret, Seq, WallMs, codec,
};
use vatra_schema::SectionId;
use vatra_schema::change::{
    Change, Create, Edit, IdSeed, Initiator, Op, RecordKind, Seen, Value, record_id,
};
use vatra_seal::{ContentKey, Readers, public_key};

/// Sample import files, covering every format.
pub(super) const IMPORTS: &[&[u8]] = &[
    include_bytes!("../../../../crates/service/vatra-formats/data/cases/kev-v1.json"),
    include_bytes!("../../../../crates/service/vatra-formats/data/cases/misp-v2.json"),
    include_bytes!(
        "../../../../crates/service/vatra-formats/data/cases/misp-attribute-search.json"
    ),
    include_bytes!("../../../../crates/service/vatra-formats/data/cases/stix-case-incident.json"),
    include_bytes!(
        "../../../../crates/service/vatra-formats/data/cases/stix-report-observables.json"
    ),
    include_bytes!("../../../../crates/service/vatra-formats/data/cases/csaf.json"),
];

/// Incarnation used in all seeds.
const INCARNATION: Incarnation = Incarnation(7);

pub(super) fn member() -> MemberCode {
    "UA".parse().expect("valid member code")
}

fn root() -> Secret {
    Secret::from_seed(&[1; 32])
}

/// Returns the node key that signs entries and beacons.
pub(super) fn node() -> Secret {
    Secret::from_seed(&[2; 32])
}

pub(super) fn log() -> LogId {
    LogId::derive(member(), &node().node_key(), INCARNATION)
}

pub(super) fn certificate() -> SignedCertificate {
    let certificate = NodeCertificate {
        member: member(),
        site: "kyiv".into(),
        node: "kyiv-1".into(),
        key: node().node_key(),
        not_before: WallMs(1),
        serial: 1,
        is_relay: false,
    };
    certificate.sign(&root()).expect("valid certificate names")
}

pub(super) fn charter(epochs: u64) -> Charter {
    let member = CharterMember {
        code: member(),
        name: "Ukraine".into(),
        role: MemberRole::Member,
        root: root().root_key(),
        sealing: SealingPublicKey::new([3; _]),
        addresses: vec!["ua.example:4001".into()],
    };
    let mut epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "a federation".into(),
        members: vec![member],
        revocations: Vec::new(),
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };

    let sign = |epoch: &CharterEpoch| {
        let mut signed = SignedEpoch::draft(epoch.clone()).expect("valid epoch");
        signed.sign(&root());
        signed
    };
    let mut charter = Charter::from_first_epoch(sign(&epoch)).expect("all members have signed");
    for number in 2..=epochs {
        let last_valid = vec![(LogId([4; 16]), Seq(5), EntryHash([6; 32]))];
        epoch.revocations = vec![Revocation {
            name: String::new(),
            only_of: None,
            key: NodeKey([9; 32]),
            cutoff: last_valid.into_iter().collect(),
        }];
        epoch.epoch = number;
        epoch.previous = charter.hash();
        charter
            .extend(sign(&epoch))
            .expect("the epoch extends the charter");
    }

    charter
}

fn set(field: &str, value: Value) -> Op {
    Op::Set {
        field: field.into(),
        value,
    }
}

fn text(field: &str, value: &str) -> Op {
    set(field, Value::Text(value.into()))
}

fn create() -> Create {
    let ops = vec![
        text("kind", "outage"),
        text("title", "Grid control down"),
        text("severity", "severe"),
        text("tlp", "green"),
        Op::Add {
            set: "sectors".into(),
            key: "energy".into(),
            value: Value::Bool(true),
        },
        Op::Add {
            set: "indicators".into(),
            key: "ip 192.0.2.1".into(),
            value: Value::Text("{}".into()),
        },
        set("starts", Value::Int(1_800_000_000_000)),
    ];
    Create {
        kind: RecordKind::Alert,
        writers: vec![member()],
        id_seed: IdSeed::Nonce([8; 16]),
        ops,
        initiator: Initiator::Person,
        audience: None,
    }
}

/// Returns the ID of the record that the seed changes apply to.
pub(super) fn record() -> RecordId {
    record_id(member(), &create())
}

/// Returns the create change that the seed edits depend on.
pub(super) fn first_change() -> Change {
    Change::Create(create())
}

pub(super) fn changes() -> Vec<Change> {
    let edit = |section, deps, ops| {
        Change::Edit(Edit {
            record: record(),
            section,
            deps,
            ops,
            initiator: Initiator::Person,
            seen: Seen::default(),
            stamp: None,
            audience: None,
        })
    };

    let contact = Create {
        kind: RecordKind::Contact,
        writers: vec![member()],
        id_seed: IdSeed::External("urn:contact:1".into()),
        ops: vec![text("name", "Duty officer"), text("role", "duty")],
        initiator: Initiator::Person,
        audience: None,
    };
    vec![
        first_change(),
        Change::Create(contact),
        edit(
            SectionId::Core,
            vec![ChangeId([1; 16])],
            vec![text("status", "cancelled"), set("title", Value::Null)],
        ),
        edit(
            SectionId::Core,
            Vec::new(),
            vec![Op::Remove {
                set: "sectors".into(),
                key: "energy".into(),
            }],
        ),
        edit(
            SectionId::Response(member()),
            Vec::new(),
            vec![text("note", "seen"), set("acknowledged", Value::Bool(true))],
        ),
        edit(
            SectionId::Core,
            vec![ChangeId([1; 16]), ChangeId([2; 16])],
            vec![Op::Unknown { code: 99 }],
        ),
        Change::Open(LogOpen {
            certificate: certificate().encode(),
            incarnation: INCARNATION,
            predecessors: vec![(LogId([1; 16]), 3)],
        }),
    ]
}

/// Signs an entry with `changes` at sequence number `seq`. Returns `None` if signing rejects the entry.
pub(super) fn entry(seq: u64, changes: Vec<Vec<u8>>) -> Option<CheckedEntry> {
    let draft = EntryDraft {
        realm: Realm::OPS,
        log: log(),
        seq: Seq(seq),
        prev: if seq == 0 {
            EntryHash::ZERO
        } else {
            EntryHash([1; 32])
        },
        hlc: Hlc(1_800_000_000_000 << 16),
        class: Class::Routine,
        key: None,
    };
    Entry::sign(&draft, changes, &node()).ok()
}

fn descriptor() -> LogDescriptor {
    LogDescriptor {
        certificate: certificate().encode().into(),
        incarnation: INCARNATION,
    }
}

pub(super) fn beacon() -> Beacon {
    Beacon {
        node: node().node_key(),
        incarnation: INCARNATION,
        opened: WallMs(1),
        boot: 2,
        counter: 3,
        clock: WallMs(4),
        charter_epoch: 1,
        charter_hash: [0; 8],
        charter_state: [0; 8],
        addresses: vec![std::net::SocketAddr::from(([192, 0, 2, 7], 4100))],
        lan_addresses: vec![std::net::SocketAddr::from(([10, 0, 1, 2], 4100))],
        recovering: false,
        software: String::new(),
        neighbours: vec![Neighbour {
            node: NodeKey([5; 32]),
            rtt_ms: 20,
            cost: 1,
        }],
        writable: true,
        frontier_hash: [6; 32],
        heights: vec![(log(), 9)],
        complete: true,
        certificate: Some(certificate().encode()),
        appended: vatra_protocol::wire::Appended {
            window: Some(vatra_protocol::wire::Window {
                until: WallMs(5),
                is_for_site: true,
            }),
            sealed_addresses: vec![vec![7; 110]],
        },
    }
}

pub(super) fn messages() -> Vec<Message> {
    let hello = Hello {
        version: PROTOCOL_VERSION,
        version_min: PROTOCOL_VERSION,
        certificate: certificate().encode(),
        founding: charter(1).founding_hash(),
        charter_epoch: 1,
        charter_hash: charter(1).hash(),
        frontier_hash: [0; 32],
        clock: WallMs(9),
        uplink: Default::default(),
    };

    let want = Want {
        request: 1,
        log: log(),
        from: 0,
        to: 100,
        classes: WantClasses::Expedited,
        budget: 1 << 20,
    };

    let encoded = changes().iter().map(Change::encode).collect();
    let entry = entry(0, encoded).expect("entry is within limits");
    let run = Run::of(&[entry.entry()]).expect("a single entry forms a run");
    vec![
        Message::Hello(hello),
        Message::WantCharter { after: 3 },
        Message::Charter {
            bytes: charter(2).encode(),
        },
        Message::Frontier(FrontierDigest {
            complete: true,
            heads: vec![(log(), 4, EntryHash([7; 32]))],
        }),
        Message::Beacon(SignedBeacon::sign(&beacon(), &node())),
        Message::Have {
            heights: vec![(log(), 4)],
        },
        Message::Want(want),
        Message::Entries(EntriesFrame {
            request: Some(1),
            logs: vec![descriptor()],
            runs: vec![run],
            newer_runs: Vec::new(),
        }),
        Message::Done {
            request: 1,
            more: true,
        },
        Message::Rejected {
            reason: "LT is not a member".into(),
        },
    ]
}

/// Returns a bundle that contains one entry.
pub(super) fn bundle() -> Vec<u8> {
    let charter = charter(1).encode();
    let manifest = Manifest {
        founding: self::charter(1).founding_hash(),
        certificate: certificate().encode(),
        created: WallMs(9),
        charter_hash: Sha256::digest(&charter).into(),
        software: "vatra 0.1.0".into(),
        receiver: None,
        logs: Vec::new(),
    };

    let secret = node();
    let mut writer = BundleWriter::begin(Vec::new(), &secret, &manifest, &charter)
        .expect("writing to memory cannot fail");
    let entry =
        entry(0, changes().iter().map(Change::encode).collect()).expect("entry is within limits");
    writer
        .add(entry.into_entry(), &descriptor())
        .expect("writing to memory cannot fail");
    writer.finish().expect("writing to memory cannot fail").0
}

/// Returns a signed receipt for an imported bundle.
pub(super) fn receipt() -> Vec<u8> {
    let receipt = Receipt {
        founding: charter(1).founding_hash(),
        certificate: certificate().encode(),
        issued: WallMs(9),
        frontier: Frontier(
            [(
                log(),
                Head {
                    height: 1,
                    head: EntryHash([7; 32]),
                },
            )]
            .into(),
        ),
        import: Some(ImportCounts {
            bundle: BundleId([1; 32]),
            new: 1,
            duplicate: 0,
            rejected: 0,
        }),
    };
    receipt.sign(&node())
}

/// Returns the encoded bodies of two valid beacons.
pub(super) fn beacon_bodies() -> Vec<Vec<u8>> {
    vec![
        codec::encode(&beacon()),
        codec::encode(&Beacon {
            certificate: None,
            complete: false,
            ..beacon()
        }),
    ]
}

/// Secret sealing key of the seed member.
pub(super) const SEALING_SECRET: [u8; 32] = [5; 32];

/// Returns a content key whose only reader is the seed member.
pub(super) fn content_key() -> ContentKey {
    let audience = vec![member()].try_into().expect("valid audience");
    let readers = Readers::with_keys(&audience, |_| Some(public_key(&SEALING_SECRET)));
    ContentKey::derive(&[6; 32], vatra_protocol::LogId([7; 16]), Seq(1), readers)
}

/// Returns the announcement of the content key, and one sealed change.
pub(super) fn sealed() -> Vec<Vec<u8>> {
    let key = content_key();
    vec![
        key.announcement().encode(),
        key.seal(&mut Packer::new(), &changes()[0].encode()),
    ]
}
