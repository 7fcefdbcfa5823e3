//! Golden-file tests that keep existing bundles and receipts readable.

use vatra_bundle::{BundleId, ImportCounts, SignedReceipt};

use crate::receipts::receipt;
use crate::support::*;

#[test]
fn bundle_matches_golden_file() {
    let mut entries = log(0, &[b"first".to_vec(), b"second".to_vec()]);
    entries.extend(log(1, &[b"third".to_vec()]));
    let golden = include_str!("../golden/bundle-v2.hex").trim();
    let (bytes, _) = bundle(&charter(), &entries);

    // Compare only the uncompressed manifest and charter. The output of zstd may change between versions, but old
    // chunks must remain readable.
    let head = head_len(&bytes);
    assert_eq!(
        hex::encode(&bytes[..head]),
        golden.get(..2 * head).unwrap_or_default(),
        "actual: {}",
        hex::encode(&bytes)
    );

    let read: Vec<_> = read(&hex::decode(golden).unwrap(), Some(&charter())).unwrap();
    assert_eq!(
        read.into_iter()
            .map(|entry| entry.entry().clone())
            .collect::<Vec<_>>(),
        entries
    );
}

/// Returns the offset of the end of the second section.
fn head_len(bytes: &[u8]) -> usize {
    (0..2).fold(9, |at, _| {
        let len = u32::from_le_bytes(bytes[at + 1..at + 5].try_into().unwrap());
        at + 5 + len as usize + 32
    })
}

#[test]
fn receipt_matches_golden_file() {
    let counts = ImportCounts {
        bundle: BundleId([9; 32]),
        new: 5,
        duplicate: 6,
        rejected: 7,
    };
    let receipt = receipt(2, Some(counts));
    let golden = include_str!("../golden/receipt-v2.hex").trim();
    assert_eq!(hex::encode(receipt.sign(&node(1))), golden);
    assert_eq!(
        SignedReceipt::open(&hex::decode(golden).unwrap())
            .unwrap()
            .receipt(),
        &receipt
    );
}
