//! Fuzz targets: the properties that each decoder must satisfy for arbitrary input.
//!
//! The crate in `chaos-tests/fuzz/` includes this file and `seeds.rs` by path, so both may use only that crate's dependencies.

use std::fmt;
use std::sync::LazyLock;

use vatra_bundle::{BundleItem, BundleReader, ReadLimits, SignedReceipt};
use vatra_formats::import::icalendar::Names;
use vatra_formats::import::roster;
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{Charter, SignedEpoch};
use vatra_protocol::entry::{HEADER_LEN, Slot};
use vatra_protocol::limits::{
    CHANGE_BYTES_MAX, CHANGE_DEPS_MAX, CHANGE_OPS_MAX, ENTRY_CHANGES_MAX, FRAME_ENTRIES_MAX,
    FRAME_INFLATED_BYTES_MAX,
};
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{Beacon, Message, SignedBeacon};
use vatra_protocol::{
    ChangeId, Class, Entry, EntryDraft, EntryHash, EntryHeader, Hlc, Public, Realm, RecordId,
    WallMs, codec,
};
use vatra_record::{ApplyOutcome, AuthoredChange, Record};
use vatra_replica::{ReceivedDescriptors, Trust};
use vatra_schema::SectionId;
use vatra_schema::change::Change;
use vatra_schema::enums::Tlp;
use vatra_seal::{ContentKey, SealingKeys};

use super::seeds;

/// A decoder of untrusted input, together with the code that processes its output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// An entry: header, signature and changes.
    Entry,
    /// A compressed frame received on a link.
    Frame,
    /// A change, which is then applied to a record.
    Change,
    /// A charter, a signed epoch or a node certificate.
    Charter,
    /// The body of a beacon.
    Beacon,
    /// A bundle file or its receipt.
    Bundle,
    /// A saved record that was corrupted on disk.
    Saved,
    /// A third-party file, imported as alerts.
    Import,
    /// A key announcement, or a sealed change.
    Sealed,
}

impl Target {
    /// All targets.
    pub const ALL: [Target; 9] = [
        Target::Entry,
        Target::Frame,
        Target::Change,
        Target::Charter,
        Target::Beacon,
        Target::Bundle,
        Target::Saved,
        Target::Import,
        Target::Sealed,
    ];

    /// Returns the name of the target, which is also the name of its corpus directory.
    pub fn name(self) -> &'static str {
        match self {
            Target::Entry => "entry",
            Target::Frame => "frame",
            Target::Change => "change",
            Target::Charter => "charter",
            Target::Beacon => "beacon",
            Target::Bundle => "bundle",
            Target::Saved => "saved",
            Target::Import => "import",
            Target::Sealed => "sealed",
        }
    }

    /// Returns valid inputs for the target.
    pub fn seeds(self) -> Vec<Vec<u8>> {
        match self {
            Target::Entry => vec![
                entry_bytes(0, &seeds::changes()),
                entry_bytes(3, &seeds::changes()[2..4]),
            ],
            Target::Frame => seeds::messages()
                .iter()
                .map(|message| Packer::new().pack(&codec::encode(message)))
                .collect(),
            Target::Change => seeds::changes().iter().map(Change::encode).collect(),
            Target::Charter => vec![
                seeds::charter(1).encode(),
                seeds::charter(3).encode(),
                seeds::certificate().encode(),
                seeds::charter(1).epochs()[0].encode(),
            ],
            Target::Beacon => seeds::beacon_bodies(),
            Target::Bundle => vec![seeds::bundle(), seeds::receipt()],
            Target::Saved => vec![record_of(&[]).save(), record_of(&seeds::changes()).save()],
            Target::Sealed => seeds::sealed(),
            Target::Import => seeds::IMPORTS.iter().map(|file| file.to_vec()).collect(),
        }
    }

    /// Runs the target on one input.
    ///
    /// # Panics
    ///
    /// Panics if the input violates a property of the target.
    pub fn run(self, bytes: &[u8]) {
        match self {
            Target::Entry => entry(bytes),
            Target::Frame => frame(bytes),
            Target::Change => change(bytes),
            Target::Charter => charter(bytes),
            Target::Beacon => beacon(bytes),
            Target::Bundle => bundle(bytes),
            Target::Saved => saved(bytes),
            Target::Import => import(bytes),
            Target::Sealed => sealed(bytes),
        }
    }
}

/// Checks that any input that decrypts successfully yields the data that was originally sealed.
fn sealed(bytes: &[u8]) {
    static KEY: LazyLock<ContentKey> = LazyLock::new(seeds::content_key);

    if let Ok(change) = KEY.open(&mut Packer::new(), bytes) {
        assert_eq!(change, seeds::changes()[0].encode());
    }

    let log = KEY.log();
    let seq = KEY.reference().announced;
    let key = Some(KEY.reference());
    let prev = EntryHash([1; 32]);
    let changes = vec![Slot::Present(bytes.into())];
    let draft = EntryDraft {
        realm: Realm::OPS,
        log,
        seq,
        prev,
        hlc: Hlc(1),
        class: Class::Flash,
        key,
    };

    let entry = Entry {
        header: draft.header_for(&changes),
        signature: [0; 64],
        changes,
    };
    if let Ok(key) = ContentKey::unwrap(
        &SealingKeys::new([&seeds::SEALING_SECRET]),
        &entry,
        seeds::member(),
    ) {
        assert_eq!(key.readers(), KEY.readers());
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

fn entry_bytes(seq: u64, changes: &[Change]) -> Vec<u8> {
    let entry = seeds::entry(seq, changes.iter().map(Change::encode).collect())
        .expect("entry is within limits");
    let entry = entry.entry();
    [
        &entry.header.encode()[..],
        &entry.signature,
        &entry.encode_changes(),
    ]
    .concat()
}

fn entry(bytes: &[u8]) {
    let Some((head, rest)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return;
    };
    let Ok(header) = EntryHeader::decode(head) else {
        return;
    };
    assert_eq!(header.encode(), *head, "header encoding is not canonical");

    let Some((signature, rest)) = rest.split_first_chunk::<64>() else {
        return;
    };
    let Ok(changes) = Entry::decode_changes(rest, header.change_count) else {
        return;
    };

    let entry = Entry {
        header,
        signature: *signature,
        changes,
    };
    assert_eq!(
        entry.encode_changes(),
        rest,
        "change encoding is not canonical"
    );

    let public = Public::new(&seeds::node().node_key().0).expect("valid key");
    if let Ok(checked) = entry.check(&public) {
        assert!(checked.entry().changes.len() <= ENTRY_CHANGES_MAX);
        // The fuzzer cannot forge signatures, so this must be a seed, possibly with some changes erased.
        let good = Target::Entry.seeds();
        assert!(
            good.iter().any(|good| good[..HEADER_LEN] == *head),
            "a forged entry passed verification"
        );
    }

    // A member with a valid key can sign any change, so test the changes regardless of the signature.
    for slot in checked_changes(rest, header.change_count) {
        change(&slot);
    }
}

fn checked_changes(bytes: &[u8], count: u16) -> Vec<Vec<u8>> {
    let slots = Entry::decode_changes(bytes, count).unwrap_or_default();
    slots
        .iter()
        .take(8)
        .filter_map(|slot| slot.bytes().map(<[u8]>::to_vec))
        .collect()
}

fn frame(bytes: &[u8]) {
    let mut packer = Packer::new();
    let Ok(plain) = packer.unpack(bytes, FRAME_INFLATED_BYTES_MAX) else {
        return;
    };
    assert!(plain.len() <= FRAME_INFLATED_BYTES_MAX);

    let Ok(message) = Message::from_bytes(&plain) else {
        return;
    };

    assert_eq!(
        Message::from_bytes(&codec::encode(&message)).as_ref(),
        Ok(&message)
    );

    if message.check().is_err() {
        return;
    }

    match message {
        Message::Entries(frame) => {
            let trust = Trust::new(seeds::charter(1));
            let mut descriptors = ReceivedDescriptors::default();
            if let Ok(received) = descriptors.verify(&trust, frame) {
                assert!(received.entries.len() <= FRAME_ENTRIES_MAX);
            }
        }
        Message::Charter { bytes } => charter(&bytes),
        Message::Beacon(signed) => beacon(&signed.body),
        Message::Hello(hello) => certificate(&hello.certificate),
        _ => {}
    }
}

fn change(bytes: &[u8]) {
    let Ok(change) = Change::decode(bytes) else {
        return;
    };

    assert!(bytes.len() <= CHANGE_BYTES_MAX);
    let known = !change.has_unknown_form();
    let ops = match &change {
        Change::Create(create) => &create.ops[..],
        Change::Edit(edit) => {
            assert!(edit.deps.len() <= CHANGE_DEPS_MAX);
            &edit.ops[..]
        }
        Change::Open(_) | Change::Tombstone(_) | Change::Withdrawal(_) | Change::Unknown { .. } => {
            &[]
        }
    };
    assert!(vatra_schema::change::op_count(ops) <= CHANGE_OPS_MAX);

    let newer = ops
        .iter()
        .any(|op| matches!(op, vatra_schema::Op::Unknown { .. }));
    if known && !newer {
        assert_eq!(
            Change::decode(&change.encode()).as_ref(),
            Ok(&change),
            "change does not survive a round trip"
        );
    }

    let record = record_of(std::slice::from_ref(&change));
    let loaded = Record::load(&record.save()).expect("a saved record must load");
    assert_eq!(loaded.view(), record.view());
    assert_eq!(loaded.applied_changes(), record.applied_changes());
}

/// Builds the seed alert and applies `changes` to it.
fn record_of(changes: &[Change]) -> Record {
    let mut record = Record::new(seeds::record());
    let first = seeds::first_change();
    for (number, change) in std::iter::once(&first).chain(changes).enumerate() {
        let id = ChangeId([u8::try_from(number + 1).unwrap_or(u8::MAX); 16]);
        let author = seeds::member();
        let origin = seeds::node().node_key();
        let authored = AuthoredChange {
            id,
            author,
            origin,
            hlc: Hlc(1_000 + number as u64),
            class: Class::Routine,
            change,
        };
        let verdict = record.apply(authored);
        if number == 0 {
            assert_eq!(verdict, ApplyOutcome::Applied);
        }

        if verdict == ApplyOutcome::Applied {
            assert_eq!(
                record.apply(authored),
                ApplyOutcome::Duplicate,
                "a repeated change must be a duplicate"
            );
        }
    }

    let _ = (
        record.view(),
        record.members_near_limit(),
        record.deps_for_edit(SectionId::Core),
    );
    record
}

fn charter(bytes: &[u8]) {
    if let Ok(charter) = Charter::decode(bytes) {
        let again = Charter::decode(&charter.encode()).expect("an encoded charter must decode");
        assert_eq!(again.hash(), charter.hash());
        assert_eq!(again.founding_hash(), charter.founding_hash());
    }
    if let Ok(epoch) = SignedEpoch::decode(bytes) {
        assert_eq!(SignedEpoch::decode(&epoch.encode()).as_ref(), Ok(&epoch));
    }
    certificate(bytes);
}

fn certificate(bytes: &[u8]) {
    let Ok(certificate) = SignedCertificate::decode(bytes) else {
        return;
    };

    assert_eq!(
        SignedCertificate::decode(&certificate.encode()).as_ref(),
        Ok(&certificate)
    );

    // Only the seed certificate has a valid signature.
    let admitted = seeds::charter(1).admit(&certificate).is_ok();
    assert!(
        !admitted || certificate == seeds::certificate(),
        "a forged certificate was admitted"
    );
}

fn beacon(bytes: &[u8]) {
    let Ok(beacon) = codec::decode_extensible::<Beacon>(bytes, "a beacon") else {
        return;
    };

    assert_eq!(
        codec::decode::<Beacon>(&codec::encode(&beacon), "a beacon").as_ref(),
        Ok(&beacon)
    );

    let signed = SignedBeacon::sign(&beacon, &seeds::node());
    let trust = Trust::new(seeds::charter(1));
    if let Ok(Some(_)) = trust.check_beacon(signed) {
        assert_eq!(
            beacon.node,
            seeds::node().node_key(),
            "a beacon for another node was accepted"
        );
    }
}

fn bundle(bytes: &[u8]) {
    const INFLATED_BYTES_MAX: u64 = 16 << 20;

    let ours = seeds::charter(1);
    let limits = ReadLimits {
        inflated_bytes_max: INFLATED_BYTES_MAX,
    };
    if let Ok(mut reader) = BundleReader::open(bytes, Some(&ours), limits) {
        let mut entries = 0;
        let mut inflated = 0;
        let complete = loop {
            match reader.next_item() {
                Ok(Some(BundleItem::Entries(chunk))) => {
                    entries += chunk.entries.len() as u64;
                    inflated += chunk.inflated_bytes as u64;
                }
                Ok(Some(BundleItem::Forks(_) | BundleItem::Optional { .. })) => {}
                Ok(None) => break true,
                Err(_) => break false,
            }
        };

        assert!(inflated <= INFLATED_BYTES_MAX);
        assert!(
            !complete || (entries == reader.entry_count() && bytes.starts_with(&seeds::bundle())),
            "a forged bundle was read to the end"
        );
    }

    if let Ok(signed) = SignedReceipt::open(bytes) {
        assert_eq!(
            signed.receipt().sign(&seeds::node()),
            seeds::receipt(),
            "a forged receipt passed verification"
        );
    }
}

fn saved(bytes: &[u8]) {
    let Ok(mut record) = Record::load(bytes) else {
        return;
    };

    let _ = (record.view(), record.members_near_limit(), record.missing());
    let change = &seeds::changes()[3];
    let author = seeds::member();
    let origin = seeds::node().node_key();
    record.apply(AuthoredChange {
        id: ChangeId([0xaa; 16]),
        author,
        origin,
        hlc: Hlc(9),
        class: Class::Routine,
        change,
    });
    let _ = record.view();
}

fn import(bytes: &[u8]) {
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Clear),
        relabel_tlp: Some(Tlp::Green),
        include_unpublished: true,
        ..ImportDefaults::default()
    };

    // Only a panic would be a defect here.
    let names = Names::new("Desk", [("Olena Koval", RecordId([1; 16]))]);
    let _ = roster::contacts(bytes, &defaults.file, "file");
    let _ = roster::schedule(
        bytes,
        &defaults.file,
        "file",
        Some("UTC"),
        &names,
        WallMs(0),
    );

    for format in Format::ALL {
        let imported: Vec<Imported> = vatra_formats::import(bytes, format, &defaults).collect();
        assert!(
            vatra_formats::import(bytes, format, &defaults).eq(imported.iter().cloned()),
            "import is not deterministic"
        );

        for item in imported {
            let Ok(ImportedItem::Alert(mut draft)) = item.result else {
                continue;
            };
            assert_eq!(draft.check(), Ok(()));
            draft.indicators.clear();
            draft
                .clone()
                .into_creates(seeds::member(), [0; 16])
                .expect("an imported draft must be valid");

            // Only indicators and translations may need further changes.
            draft.translations.clear();
            draft
                .into_create(seeds::member(), [0; 16])
                .expect("an imported draft must fit in one change");
        }
    }
}
