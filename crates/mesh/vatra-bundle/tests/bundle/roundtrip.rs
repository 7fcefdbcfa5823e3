//! Round-trip tests: the reader verifies and returns the writer's input in order.

use proptest::prelude::*;
use vatra_bundle::{BundleItem, BundleReader, BundleWriter, ReadError};
use vatra_protocol::charter::Revocation;
use vatra_protocol::{Entry, ForkProof, SignedHeader};

use crate::support::*;

#[test]
fn empty_bundle_carries_charter() {
    let newer = next_charter(|_| {});
    let (bytes, written) = bundle(&newer, &[]);
    assert_eq!(written.entries, 0);
    assert_eq!(written.sections, 2);
    assert_eq!(written.bytes, bytes.len() as u64);

    let reader = BundleReader::open(bytes.as_slice(), Some(&charter()), GENEROUS_LIMITS).unwrap();
    assert_eq!(reader.newer_charter(), Some(newer.encode().as_slice()));
    assert_eq!(reader.charter(), &newer);
    assert_eq!(reader.id(), written.id);
    assert_eq!(reader.exporter().member.as_str(), "UA");
    assert!(read(&bytes, Some(&charter())).unwrap().is_empty());
}

#[test]
fn older_charter_is_not_reported_as_newer() {
    let (bytes, _) = bundle(&charter(), &log(0, &texts(2)));
    let newer = next_charter(|_| {});
    let reader = BundleReader::open(bytes.as_slice(), Some(&newer), GENEROUS_LIMITS).unwrap();
    assert_eq!(reader.newer_charter(), None);
    assert_eq!(
        reader.charter(),
        &newer,
        "the newer local charter must apply"
    );
    assert_eq!(read(&bytes, Some(&newer)).unwrap().len(), 2);
}

#[test]
fn multiple_chunks_preserve_order_and_both_fork_branches() {
    let long = |byte: u8| {
        (0..40)
            .map(|number| vec![byte ^ number; 30_000])
            .collect::<Vec<_>>()
    };
    let mut entries = log(0, &long(1));
    entries.extend(log(0, &long(200)));
    entries.extend(log(1, &texts(50)));
    let (bytes, written) = bundle(&charter(), &entries);
    assert!(written.sections > 5, "{} sections", written.sections);

    let read: Vec<Entry> = read(&bytes, None)
        .unwrap()
        .into_iter()
        .map(|entry| entry.entry().clone())
        .collect();
    assert!(read == entries, "the entries differ");
}

#[test]
fn optional_sections_can_be_skipped_or_read() {
    let secret = node(0);
    let entries = log(0, &texts(3));
    let manifest = manifest(&charter(), &entries);
    let mut writer =
        BundleWriter::begin(Vec::new(), &secret, &manifest, &charter().encode()).unwrap();
    writer.add(entries[0].clone(), &descriptor(0)).unwrap();
    writer
        .add_optional(0x90, b"a part of a later version")
        .unwrap();
    writer.add(entries[1].clone(), &descriptor(0)).unwrap();
    writer.add_optional(0xff, b"").unwrap();

    let (bytes, written) = writer.finish().unwrap();
    assert_eq!(written.entries, 2);
    assert_eq!(written.sections, 6);
    assert_eq!(read(&bytes, None).unwrap().len(), 2);

    let mut reader = BundleReader::open(bytes.as_slice(), None, GENEROUS_LIMITS).unwrap();
    let mut optional = Vec::new();
    while let Some(part) = reader.next_item().unwrap() {
        if let BundleItem::Optional { kind, payload } = part {
            optional.push((kind, payload));
        }
    }
    assert_eq!(
        optional,
        [
            (0x90, b"a part of a later version".to_vec()),
            (0xff, vec![])
        ]
    );
}

#[test]
fn fork_proofs_round_trip_and_are_verified() {
    let one = log(1, &texts(3));
    let other = log(1, &[b"another first".to_vec()]);
    let proof = |a: &Entry, b: &Entry| {
        ForkProof::new(descriptor(1), SignedHeader::of(a), SignedHeader::of(b))
    };
    let bundle_with = |proofs: &[ForkProof]| {
        let secret = node(0);
        let manifest = manifest(&charter(), &one);
        let mut writer =
            BundleWriter::begin(Vec::new(), &secret, &manifest, &charter().encode()).unwrap();
        writer.add_fork_proofs(proofs).unwrap();
        writer.add(one[0].clone(), &descriptor(1)).unwrap();
        writer.finish().unwrap().0
    };

    let good = vec![proof(&one[0], &other[0]); 600];
    let bytes = bundle_with(&good);
    let mut reader = BundleReader::open(bytes.as_slice(), None, GENEROUS_LIMITS).unwrap();
    let mut found = Vec::new();
    while let Some(part) = reader.next_item().unwrap() {
        match part {
            BundleItem::Forks(proofs) => found.extend(proofs),
            BundleItem::Entries(chunk) => {
                assert_eq!(chunk.entries.len(), 1);
                assert_eq!(chunk.logs.len(), 1);
            }
            BundleItem::Optional { kind, .. } => panic!("section {kind}"),
        }
    }

    assert_eq!(found, good);

    // Neither two consecutive entries nor a header with an invalid signature prove a fork.
    let mut forged = good[0].clone();
    forged.second.signature = forged.first.signature;
    for bad in [proof(&one[0], &one[1]), forged] {
        let error = read(&bundle_with(&[bad]), None).unwrap_err();
        assert!(matches!(error, ReadError::Fork { .. }), "{error:?}");
    }
}

#[test]
fn revoked_exporter_is_reported_and_revoked_origin_is_accepted() {
    let entries = log(1, &texts(3));
    let (bytes, _) = bundle(&charter(), &entries);
    let revoke = |member: u8| {
        next_charter(|epoch| {
            epoch.revocations = vec![Revocation {
                name: String::new(),
                only_of: None,
                key: node(member).node_key(),
                cutoff: Default::default(),
            }];
        })
    };

    assert_eq!(
        read(&bytes, Some(&revoke(1))).unwrap().len(),
        3,
        "the replica, not the reader, enforces log ends"
    );

    for (member, is_revoked) in [(0, true), (1, false)] {
        let local = revoke(member);
        let reader = BundleReader::open(bytes.as_slice(), Some(&local), GENEROUS_LIMITS).unwrap();
        assert_eq!(reader.is_exporter_revoked(), is_revoked);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn entries_round_trip_in_any_order(
        ours in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3000), 1..12),
        theirs in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..12),
        order in any::<u64>(),
    ) {
        let mut entries = log(0, &ours);
        entries.extend(log(1, &theirs));

        // The format allows any order, so that an exporter can put urgent entries first.
        entries.sort_by_key(|entry| entry.header.changes_root[0].wrapping_mul(order as u8 | 1));
        let (bytes, written) = bundle(&charter(), &entries);
        prop_assert_eq!(written.entries, entries.len() as u64);

        let read: Vec<Entry> = read(&bytes, Some(&charter()))
            .unwrap()
            .into_iter()
            .map(|e| e.entry().clone())
            .collect();
        prop_assert_eq!(read, entries);
    }
}
