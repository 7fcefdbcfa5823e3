//! Bundles whose charter has an epoch of a later version.

use vatra_bundle::{BundleItem, BundleReader, BundleWriter, Manifest, ReadError};
use vatra_protocol::Sha256;

use crate::support::*;

/// Returns a bundle of the node of `exporter`, with two entries each of the members 0 and 2. Only its unreadable second
/// epoch could list member 2.
fn bundle_with_newer_epoch(exporter: u8) -> Vec<u8> {
    let mut encoded = charter().encode();
    encoded[0] += 1;
    encoded.extend([0x44, 0x82, 0x41, 0x8c, 0x80]);

    let manifest = Manifest {
        certificate: certificate(exporter).encode(),
        charter_hash: Sha256::digest(&encoded),
        ..manifest(&charter(), &[])
    };
    let secret = node(exporter);
    let mut writer = BundleWriter::begin(Vec::new(), &secret, &manifest, &encoded).unwrap();
    for member in [0, 2] {
        for entry in log(member, &texts(2)) {
            writer.add(entry, &descriptor(member)).unwrap();
        }
    }

    writer.finish().unwrap().0
}

#[test]
fn bundle_yields_the_entries_that_the_readable_epochs_admit() {
    let bytes = bundle_with_newer_epoch(0);
    let mut reader =
        BundleReader::open(bytes.as_slice(), Some(&charter()), GENEROUS_LIMITS).unwrap();
    let unread = reader.unread_charter().unwrap().to_string();
    assert!(unread.contains("item 12"), "{unread}");

    let Some(BundleItem::Entries(chunk)) = reader.next_item().unwrap() else {
        panic!("the bundle has one chunk");
    };
    assert_eq!(chunk.entries.len(), 2);
    assert_eq!(chunk.newer.len(), 1);
    assert_eq!(chunk.newer[0].log, log_of(2));
    assert!(reader.next_item().unwrap().is_none());
}

#[test]
fn exporter_that_needs_the_unreadable_epoch_asks_for_an_upgrade() {
    let error = read(&bundle_with_newer_epoch(2), Some(&charter())).unwrap_err();
    assert!(matches!(error, ReadError::Charter(_)), "{error}");
    assert!(error.remedy().starts_with("upgrade"), "{error}");
}
