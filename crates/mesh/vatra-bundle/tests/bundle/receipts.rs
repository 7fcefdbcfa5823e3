//! Tests for receipts and frontier files.

use proptest::prelude::*;
use vatra_bundle::{BundleId, ImportCounts, Receipt, ReceiptError, SignedReceipt};
use vatra_protocol::{EntryHash, Frontier, Head, LogId, WallMs};

use crate::support::*;

pub(crate) fn receipt(logs: u8, import: Option<ImportCounts>) -> Receipt {
    let head = |log: u8| {
        (
            LogId([log; 16]),
            Head {
                height: u64::from(log) + 1,
                head: EntryHash([log; 32]),
            },
        )
    };

    Receipt {
        founding: charter().founding_hash(),
        certificate: certificate(1).encode(),
        issued: WallMs(1_764_000_000_000),
        frontier: Frontier((0..logs).map(head).collect()),
        import,
    }
}

#[test]
fn receipt_round_trips_with_issuer_certificate() {
    let counts = ImportCounts {
        bundle: BundleId([9; 32]),
        new: 5,
        duplicate: 6,
        rejected: 7,
    };
    for receipt in [receipt(3, Some(counts)), receipt(0, None)] {
        let read = SignedReceipt::open(&receipt.sign(&node(1))).unwrap();
        assert_eq!(read.receipt(), &receipt);
        assert_eq!(read.certificate().certificate().member.as_str(), "LT");
    }
}

#[test]
fn receipt_of_too_many_logs_omits_the_shortest() {
    let head = |number: u64| {
        (
            LogId(u128::from(number).to_be_bytes()),
            Head {
                height: u64::MAX - number,
                head: EntryHash([7; 32]),
            },
        )
    };

    let frontier = |count: usize| Frontier((0..count as u64).map(head).collect());
    let signed = Receipt {
        frontier: frontier(vatra_bundle::RECEIPT_LOGS_MAX + 5),
        ..receipt(0, None)
    }
    .sign(&node(1));
    assert!(
        SignedReceipt::open(&signed).unwrap().receipt().frontier
            == frontier(vatra_bundle::RECEIPT_LOGS_MAX)
    );
}

#[test]
fn receipt_signed_by_other_node_is_rejected() {
    let error = SignedReceipt::open(&receipt(3, None).sign(&node(0))).unwrap_err();
    assert!(matches!(error, ReceiptError::Signature(_)), "{error:?}");
}

#[test]
fn wrong_magic_and_version_are_reported() {
    let mut bytes = receipt(1, None).sign(&node(1));
    assert!(matches!(
        SignedReceipt::open(b""),
        Err(ReceiptError::NotAReceipt)
    ));
    assert!(matches!(
        SignedReceipt::open(&bundle(&charter(), &[]).0),
        Err(ReceiptError::NotAReceipt)
    ));

    bytes[8] = 9;
    assert!(matches!(
        SignedReceipt::open(&bytes),
        Err(ReceiptError::Version { found: 9 })
    ));
}

proptest! {
    #[test]
    fn corrupt_receipt_is_rejected(
        offset in any::<prop::sample::Index>(),
        bit in 0..8_u32,
        is_truncated in any::<bool>(),
    ) {
        let mut bytes = receipt(4, None).sign(&node(1));
        let offset = offset.index(bytes.len());
        if is_truncated {
            bytes.truncate(offset);
        } else {
            bytes[offset] ^= 1 << bit;
        }
        prop_assert!(SignedReceipt::open(&bytes).is_err());
    }
}
