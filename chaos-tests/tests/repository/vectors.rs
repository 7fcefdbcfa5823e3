//! Checks the implementation against the vectors of the frozen corpus, which another encoder wrote from the specification.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde::Deserialize;
use vatra_bundle::{BundleItem, BundleReader, ReadError, ReadLimits, ReceiptError, SignedReceipt};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::Charter;
use vatra_protocol::control::LogOpen;
use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_protocol::pack::{Packer, UnpackError};
use vatra_protocol::wire::{
    Beacon, CharterPart, EntriesFrame, FrontierDigest, Hello, LogDescriptor, Message, Neighbour,
    Pulse, Run, SignedBeacon, SignedPulse, StateDigest, StoreReport, StrayList, Want, WantClasses,
};
use vatra_protocol::{
    CheckedEntry, Class, Entry, EntryDraft, EntryHash, ForkProof, Frontier, Head, Hlc, Incarnation,
    LogId, Realm, Secret, Seq, Sha256, SignedHeader, WallMs, codec,
};
use vatra_schema::change::{Change, Create, IdSeed, Initiator, Op, RecordKind, Value};

use crate::docs::read;
use crate::root;

const INCARNATION: Incarnation = Incarnation(7);
const NOW: WallMs = WallMs(1_800_000_000_000);

fn path(name: &str) -> PathBuf {
    root().join("chaos-tests/corpus/1").join(name)
}

/// Returns the bytes of a file of commented hexadecimal lines.
fn vector(name: &str) -> Vec<u8> {
    let text = read(&path(name));
    let lines = text.lines().map(str::trim);
    let digits: String = lines.filter(|line| !line.starts_with('#')).collect();
    hex::decode(digits).expect("the vector is hexadecimal")
}

fn secret(seed: u8) -> Secret {
    Secret::from_seed(&[seed; 32])
}

fn node() -> Secret {
    secret(2)
}

fn certificate() -> SignedCertificate {
    let certificate = NodeCertificate {
        member: "UA".parse().expect("valid member code"),
        site: "kyiv".into(),
        node: "kyiv-1".into(),
        key: node().node_key(),
        not_before: NOW,
        serial: 1,
        is_relay: false,
    };
    certificate.sign(&secret(1)).expect("valid names")
}

fn log() -> LogId {
    certificate().certificate().log(INCARNATION)
}

fn first_charter() -> Charter {
    let bytes = fs::read(path("inputs/charter.vatra")).expect("the file is readable");
    Charter::decode(&bytes).expect("the charter is valid")
}

fn entry(seq: u64, prev: EntryHash, class: Class, change: &Change) -> CheckedEntry {
    let draft = EntryDraft {
        realm: Realm::OPS,
        log: log(),
        seq: Seq(seq),
        prev,
        hlc: Hlc((NOW.0 + seq) << 16),
        class,
        key: None,
    };
    Entry::sign(&draft, vec![change.encode()], &node()).expect("the entry is small")
}

fn opening() -> CheckedEntry {
    let open = LogOpen {
        certificate: certificate().encode(),
        incarnation: INCARNATION,
        predecessors: Vec::new(),
    };
    entry(0, EntryHash::ZERO, Class::Priority, &Change::Open(open))
}

/// Returns an entry 1 that creates an alert.
fn alert(title: &str) -> CheckedEntry {
    let fields = [
        ("kind", "outage"),
        ("title", title),
        ("severity", "severe"),
        ("tlp", "green"),
    ];
    let ops = fields.map(|(field, value)| Op::Set {
        field: field.into(),
        value: Value::Text(value.into()),
    });

    let hash = Sha256::digest(title.as_bytes());
    let create = Create {
        kind: RecordKind::Alert,
        writers: vec![certificate().certificate().member],
        id_seed: IdSeed::Nonce(*hash.first_chunk().expect("a hash has 32 bytes")),
        ops: ops.into(),
        initiator: Initiator::Person,
        audience: None,
    };
    entry(1, opening().hash(), Class::Flash, &Change::Create(create))
}

fn beacon(frontier_hash: [u8; 32]) -> SignedBeacon {
    let neighbour = Neighbour {
        node: secret(3).node_key(),
        rtt_ms: 20,
        cost: 2,
    };
    let beacon = Beacon {
        node: node().node_key(),
        incarnation: INCARNATION,
        opened: WallMs(NOW.0 - 1000),
        boot: 3,
        counter: 70_000,
        clock: NOW,
        charter_epoch: 2,
        charter_hash: [0x11; 8],
        charter_state: [0x22; 8],
        addresses: vec!["192.0.2.7:4100".parse().expect("valid address")],
        lan_addresses: vec!["[2001:db8::7]:4101".parse().expect("valid address")],
        neighbours: vec![neighbour],
        writable: true,
        recovering: false,
        software: "corpus".into(),
        frontier_hash,
        heights: vec![(log(), 2)],
        complete: true,
        certificate: Some(certificate().encode()),
        appended: Default::default(),
    };
    SignedBeacon::sign(&beacon, &node())
}

fn pulse(frontier_hash: [u8; 32]) -> SignedPulse {
    let digest = StateDigest {
        inputs: [0x33; 8],
        views: [0x44; 8],
    };
    let pulse = Pulse {
        node: node().node_key(),
        incarnation: INCARNATION,
        boot: 3,
        counter: 70_001,
        clock: NOW,
        receipt_for: vec!["LT".parse().expect("valid member code")],
        writable: true,
        frontier_hash,
        heights: vec![(log(), 2)],
        report: StoreReport {
            ahead: vec![(log(), 5, 9)],
            digest: Some(digest),
        },
    };
    SignedPulse::sign(&pulse, &node())
}

/// Returns the charter in the vector of the message Charter.
fn second_charter() -> Charter {
    let message = Message::from_bytes(&vector("messages/02-charter.hex"));
    let Ok(Message::Charter { bytes }) = message else {
        panic!("the vector is {message:?}");
    };
    Charter::decode(&bytes).expect("the charter is valid")
}

/// Returns the value that the comments of each vector describe, in the order of the message numbers.
fn messages() -> Vec<Message> {
    let log = log();
    let first = opening();
    let second = alert("Grid control down");
    let rival = alert("Grid control restored");

    let head = Head {
        height: 2,
        head: second.hash(),
    };
    let frontier_hash = Frontier([(log, head)].into()).hash();
    let descriptor = LogDescriptor {
        certificate: certificate().encode().into(),
        incarnation: INCARNATION,
    };
    let run = Run::of(&[first.entry(), second.entry()]).expect("the run has entries");
    let header = SignedHeader::of(second.entry());
    let fork = ForkProof::new(descriptor.clone(), header, SignedHeader::of(rival.entry()));

    vec![
        Message::Hello(Hello {
            version: 6,
            version_min: 6,
            certificate: certificate().encode(),
            founding: first_charter().founding_hash(),
            charter_epoch: 2,
            charter_hash: second_charter().hash(),
            frontier_hash,
            clock: NOW,
            uplink: Default::default(),
        }),
        Message::WantCharter { after: 1 },
        Message::Charter {
            bytes: second_charter().encode(),
        },
        Message::Frontier(FrontierDigest {
            complete: true,
            heads: vec![(log, 2, second.hash())],
        }),
        Message::Beacon(beacon(frontier_hash)),
        Message::Have {
            heights: vec![(log, 2)],
        },
        Message::Want(Want {
            request: 9,
            log,
            from: 1,
            to: 300,
            classes: WantClasses::Urgent,
            budget: 1 << 20,
        }),
        Message::Entries(EntriesFrame {
            request: Some(9),
            logs: vec![descriptor],
            runs: vec![run],
            newer_runs: Vec::new(),
        }),
        Message::Done {
            request: 9,
            more: true,
        },
        Message::Fork(Box::new(fork)),
        Message::Probe { log, seq: 1 },
        Message::Header {
            log,
            seq: 1,
            header: Some(SignedHeader::of(second.entry())),
        },
        Message::WantStrayList { log },
        Message::StrayList(StrayList {
            log,
            fork_point: 1,
            trunk: Some(first.hash()),
            head: EntryHash([0x55; 32]),
            complete: true,
            items: vec![(1, rival.hash())],
        }),
        Message::WantStrays {
            request: 10,
            log,
            items: vec![(1, rival.hash())],
        },
        Message::Resume {
            last_frontier: frontier_hash,
        },
        Message::Pulses {
            pulses: vec![pulse(frontier_hash)],
        },
        Message::Rejected {
            reason: "LT is not a member".into(),
        },
        Message::Site {
            bytes: vec![0xff, 1],
        },
        Message::CharterPart(CharterPart {
            state: first_charter().hash(),
            offset: 786_432,
            is_last: true,
            bytes: vec![1, 2, 3],
        }),
        Message::WantCharterPart { offset: 786_432 },
    ]
}

fn file_names(directory: &str) -> Vec<String> {
    let mut names = Vec::new();
    for item in fs::read_dir(path(directory)).expect("the directory is readable") {
        let item = item.expect("the directory entry is readable");
        names.push(item.file_name().to_string_lossy().into_owned());
    }

    names.sort();
    names
}

#[test]
fn every_message_matches_its_vector() {
    let names = file_names("messages");
    let messages = messages();
    assert_eq!(names.len(), messages.len());

    for (name, message) in names.iter().zip(messages) {
        let bytes = vector(&format!("messages/{name}"));
        assert_eq!(codec::encode(&message), bytes, "{name}");
        assert_eq!(Message::from_bytes(&bytes), Ok(message), "{name}");
    }
}

/// Removes the first frame from `stream`, and returns its payload.
fn take_frame<'a>(stream: &mut &'a [u8]) -> &'a [u8] {
    let (length, rest) = stream.split_first_chunk().expect("a frame has a length");
    let (payload, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
    *stream = rest;
    payload
}

// The transport's own tests check the stream hello and its replies.
#[test]
fn every_packing_in_the_framing_vector_gives_the_same_message() {
    let bytes = vector("framing/control-stream.hex");
    let mut stream = bytes.as_slice();
    take_frame(&mut stream);

    let reason = "node key is revoked; ".repeat(4);
    let expected = codec::encode(&Message::Rejected { reason });
    for tag in 0..3 {
        let packed = take_frame(&mut stream);
        let unpacked = Packer::new().unpack(packed, FRAME_INFLATED_BYTES_MAX);
        assert_eq!(packed[0], tag);
        assert_eq!(unpacked.unwrap(), expected);
    }

    assert!(stream.is_empty());
}

/// Reads a whole bundle, and returns whether it was accepted in full.
fn read_bundle(bytes: &[u8]) -> Result<bool, ReadError> {
    let limits = ReadLimits {
        inflated_bytes_max: 1 << 20,
    };
    let mut reader = BundleReader::open(bytes, Some(&first_charter()), limits)?;

    let mut is_complete = reader.unread_charter().is_none();
    let mut accepted = 0;
    while let Some(item) = reader.next_item()? {
        if let BundleItem::Entries(chunk) = item {
            accepted += chunk.entries.len();
            is_complete &= chunk.newer.is_empty();
        }
    }

    assert!(accepted >= 2, "only {accepted} entries were accepted");
    Ok(is_complete)
}

fn bundle_outcome(bytes: &[u8]) -> &'static str {
    match read_bundle(bytes) {
        Ok(true) => "accepted",
        Ok(false) => "partial",
        Err(ReadError::NotABundle) => "magic",
        Err(ReadError::Version { .. } | ReadError::UnknownSection { .. }) => "later",
        Err(ReadError::Truncated { .. }) => "truncated",
        Err(ReadError::Trailing { .. }) => "trailing",
        Err(ReadError::Corrupt { .. } | ReadError::ContentMismatch { .. }) => "chain",
        Err(ReadError::Misplaced { .. } | ReadError::UndescribedLog { .. }) => "malformed",
        Err(ReadError::Signature { .. }) => "signature",
        Err(ReadError::OtherFederation { .. }) => "federation",
        Err(ReadError::Charter(_)) => "charter",
        Err(ReadError::Exporter(_) | ReadError::Origin { .. }) => "admission",
        Err(ReadError::Entry { .. }) => "entry",
        Err(ReadError::Fork { .. }) => "fork",
        Err(error) => panic!("no input has this outcome: {error}"),
    }
}

fn receipt_outcome(bytes: &[u8]) -> &'static str {
    match SignedReceipt::open(bytes) {
        Ok(_) => "accepted",
        Err(ReceiptError::Version { .. }) => "later",
        Err(ReceiptError::Signature(_)) => "signature",
        Err(error) => panic!("no input has this outcome: {error}"),
    }
}

fn frame_outcome(mut bytes: &[u8]) -> &'static str {
    let packed = take_frame(&mut bytes);
    let unpacked = match Packer::new().unpack(packed, FRAME_INFLATED_BYTES_MAX) {
        Ok(unpacked) => unpacked,
        Err(UnpackError::Tag(_)) => return "later",
        Err(UnpackError::Corrupt { .. }) => return "malformed",
    };

    match Message::from_bytes(&unpacked) {
        Err(_) => "malformed",
        Ok(Message::IncompatibleHello { .. }) => "later",
        Ok(Message::Unknown { .. }) => "ignored",
        Ok(message) if message.check().is_err() => "limit",
        Ok(_) => "accepted",
    }
}

fn change_outcome(bytes: &[u8]) -> &'static str {
    match Change::decode(bytes) {
        Ok(_) => "accepted",
        Err(_) => "malformed",
    }
}

#[derive(Deserialize)]
struct Expected {
    outcome: String,
    reason: String,
}

#[test]
fn every_input_has_its_stated_outcome() {
    let outcomes = read(&path("inputs/outcomes.json"));
    let outcomes: BTreeMap<String, Expected> = serde_json::from_str(&outcomes).unwrap();
    // The two other files are the list itself and the charter.
    assert_eq!(outcomes.len() + 2, file_names("inputs").len());

    let mut differences = Vec::new();
    for (name, Expected { outcome, reason }) in outcomes {
        let bytes = fs::read(path(&format!("inputs/{name}"))).unwrap();
        let actual = match name.rsplit('.').next() {
            Some("bundle") => bundle_outcome(&bytes),
            Some("receipt") => receipt_outcome(&bytes),
            Some("frame") => frame_outcome(&bytes),
            Some("change") => change_outcome(&bytes),
            _ => panic!("{name} has an unknown type"),
        };

        if actual != outcome {
            differences.push(format!("{name}: {actual}, not {outcome} ({reason})"));
        }
    }

    assert!(differences.is_empty(), "{differences:#?}");
}
