//! Fixtures: a small federation, its logs, and bundles exported from them.

use std::sync::Arc;

use vatra_bundle::{
    BundleItem, BundleReader, BundleWriter, LogRange, Manifest, ReadError, ReadLimits, WriteSummary,
};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    CheckedEntry, Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, LogId, Realm, Secret, Seq,
    Sha256, WallMs,
};

/// Limits that no test bundle exceeds.
pub(crate) const GENEROUS_LIMITS: ReadLimits = ReadLimits {
    inflated_bytes_max: 1 << 30,
};

/// Returns the root key of the member with this index.
pub(crate) fn root(member: u8) -> Secret {
    Secret::from_seed(&[100 + member; 32])
}

/// Returns the node key of the member with this index.
pub(crate) fn node(member: u8) -> Secret {
    Secret::from_seed(&[member; 32])
}

fn code(member: u8) -> vatra_protocol::MemberCode {
    ["UA", "LT", "PL"][usize::from(member)].parse().unwrap()
}

pub(crate) fn certificate(member: u8) -> SignedCertificate {
    let certificate = NodeCertificate {
        member: code(member),
        site: "main".into(),
        node: "one".into(),
        key: node(member).node_key(),
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };
    certificate.sign(&root(member)).unwrap()
}

fn epoch(number: u64, previous: [u8; 32], members: u8) -> CharterEpoch {
    let mut members: Vec<CharterMember> = (0..members)
        .map(|member| CharterMember {
            code: code(member),
            name: format!("member {member}"),
            role: MemberRole::Member,
            root: root(member).root_key(),
            sealing: SealingPublicKey::new([member; _]),
            addresses: vec![],
        })
        .collect();
    members.sort_by_key(|member| member.code);

    CharterEpoch {
        epoch: number,
        previous,
        federation: "test".into(),
        members,
        revocations: vec![],
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    }
}

/// Returns a charter with the members UA and LT.
pub(crate) fn charter() -> Charter {
    founded(epoch(1, [0; 32], 2))
}

/// Returns the charter of another federation that has the same members.
pub(crate) fn foreign_charter() -> Charter {
    founded(CharterEpoch {
        federation: "elsewhere".into(),
        ..epoch(1, [0; 32], 2)
    })
}

fn founded(epoch: CharterEpoch) -> Charter {
    let mut first = SignedEpoch::draft(epoch).unwrap();
    first.sign(&root(0));
    first.sign(&root(1));
    Charter::from_first_epoch(first).unwrap()
}

/// Returns the charter extended by an epoch that adds PL and is then modified by `change`.
pub(crate) fn next_charter(change: impl FnOnce(&mut CharterEpoch)) -> Charter {
    let mut charter = charter();
    let mut next = epoch(2, charter.hash(), 3);
    change(&mut next);

    let mut next = SignedEpoch::draft(next).unwrap();
    next.sign(&root(0));
    next.sign(&root(1));
    charter.extend(next).unwrap();
    charter
}

pub(crate) fn descriptor(member: u8) -> LogDescriptor {
    LogDescriptor {
        certificate: certificate(member).encode().into(),
        incarnation: Incarnation(7),
    }
}

pub(crate) fn log_of(member: u8) -> LogId {
    LogId::derive(code(member), &node(member).node_key(), Incarnation(7))
}

/// Builds a member's log with one entry per element of `texts`.
pub(crate) fn log(member: u8, texts: &[Vec<u8>]) -> Vec<Entry> {
    let mut prev = EntryHash::ZERO;
    let mut entries = Vec::new();
    for (seq, text) in (0..).zip(texts) {
        let draft = EntryDraft {
            realm: Realm::OPS,
            log: log_of(member),
            seq: Seq(seq),
            prev,
            hlc: Hlc(1000 + seq),
            class: Class::ALL[text.len() % 4],
            key: None,
        };
        let entry = Entry::sign(&draft, vec![text.clone()], &node(member)).unwrap();
        prev = entry.hash();
        entries.push(entry.into_entry());
    }

    entries
}

/// Builds the manifest of UA's node for `entries`.
pub(crate) fn manifest(charter: &Charter, entries: &[Entry]) -> Manifest {
    let mut logs: Vec<LogRange> = Vec::new();
    for entry in entries {
        let range = LogRange {
            log: entry.header.log,
            from: 0,
            height: entry.header.seq.0 + 1,
            head: entry.header.hash(),
        };
        match logs.iter_mut().find(|existing| existing.log == range.log) {
            Some(existing) if existing.height < range.height => *existing = range,
            Some(_) => {}
            None => logs.push(range),
        }
    }

    logs.sort_by_key(|range| range.log);
    Manifest {
        founding: charter.founding_hash(),
        certificate: certificate(0).encode(),
        created: WallMs(1_764_000_000_000),
        charter_hash: Sha256::digest(charter.encode()),
        software: "test".into(),
        receiver: None,
        logs,
    }
}

/// Exports a bundle from UA's node.
pub(crate) fn bundle(charter: &Charter, entries: &[Entry]) -> (Vec<u8>, WriteSummary) {
    bundle_of(charter, &manifest(charter, entries), entries)
}

/// Exports a bundle from UA's node with a custom manifest.
pub(crate) fn bundle_of(
    charter: &Charter,
    manifest: &Manifest,
    entries: &[Entry],
) -> (Vec<u8>, WriteSummary) {
    let secret = node(0);
    let mut writer = BundleWriter::begin(Vec::new(), &secret, manifest, &charter.encode()).unwrap();
    for entry in entries {
        let member = u8::from(entry.header.log != log_of(0));
        writer.add(entry.clone(), &descriptor(member)).unwrap();
    }
    writer.finish().unwrap()
}

/// Reads a whole bundle and returns its entries.
pub(crate) fn read(
    bytes: &[u8],
    ours: Option<&Charter>,
) -> Result<Vec<Arc<CheckedEntry>>, ReadError> {
    read_with_limits(bytes, ours, GENEROUS_LIMITS)
}

pub(crate) fn read_with_limits(
    bytes: &[u8],
    ours: Option<&Charter>,
    limits: ReadLimits,
) -> Result<Vec<Arc<CheckedEntry>>, ReadError> {
    let mut reader = BundleReader::open(bytes, ours, limits)?;
    let mut entries = Vec::new();
    while let Some(part) = reader.next_item()? {
        if let BundleItem::Entries(chunk) = part {
            entries.extend(chunk.entries);
        }
    }
    assert_eq!(reader.entry_count(), entries.len() as u64);
    assert_eq!(reader.bytes_read(), bytes.len() as u64);

    Ok(entries)
}

pub(crate) fn texts(count: usize) -> Vec<Vec<u8>> {
    (0..count)
        .map(|number| format!("change number {number}").into_bytes())
        .collect()
}
