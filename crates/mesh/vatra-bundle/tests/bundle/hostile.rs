//! Malicious bundles: sizes and counts above their limits, and repeated or missing sections.

use proptest::prelude::*;
use vatra_bundle::{BUNDLE_MAGIC, CHUNK_BYTES_MAX, FORMAT_VERSION, ReadError, ReadLimits};
use vatra_protocol::keys::LABEL_BUNDLE;
use vatra_protocol::limits::{FRAME_ENTRIES_MAX, FRAME_INFLATED_BYTES_MAX};
use vatra_protocol::pack::Packer;
use vatra_protocol::{Sha256, codec};

use crate::support::*;

/// Builder for arbitrary sections with a valid hash chain, which requires no key.
pub(crate) struct Forger {
    pub(crate) bytes: Vec<u8>,
    pub(crate) chain: [u8; 32],
}

impl Forger {
    pub(crate) fn new() -> Forger {
        let mut bytes = BUNDLE_MAGIC.to_vec();
        bytes.push(FORMAT_VERSION);
        let mut hash = Sha256::new();
        hash.update(LABEL_BUNDLE.as_bytes());
        hash.update(&bytes);
        Forger {
            chain: hash.finalize(),
            bytes,
        }
    }

    /// Starts with the manifest and charter sections of a valid bundle.
    pub(crate) fn with_valid_head() -> Forger {
        let (honest, _) = bundle(&charter(), &[]);
        let mut forger = Forger::new();
        let mut rest = &honest[forger.bytes.len()..];
        for _ in 0..2 {
            let len = u32::from_le_bytes(rest[1..5].try_into().unwrap()) as usize;
            forger.section(rest[0], &rest[5..5 + len]);
            rest = &rest[5 + len + 32..];
        }
        assert!(
            honest.starts_with(&forger.bytes),
            "the forger must reproduce the framing"
        );

        forger
    }

    pub(crate) fn section(&mut self, kind: u8, payload: &[u8]) {
        let mut head = vec![kind];
        head.extend(u32::try_from(payload.len()).unwrap().to_le_bytes());
        let mut hash = Sha256::new();
        for part in [&self.chain[..], &head, payload] {
            hash.update(part);
        }

        self.chain = hash.finalize();
        for part in [&head, payload, &self.chain] {
            self.bytes.extend_from_slice(part);
        }
    }

    fn read(&self) -> ReadError {
        read(&self.bytes, Some(&charter())).expect_err("the bundle must be rejected")
    }
}

#[test]
fn section_length_is_checked_before_allocation() {
    for (kind, limit) in [
        (1, 512 * 1024),
        (2, 8 << 20),
        (3, CHUNK_BYTES_MAX),
        (4, 512),
        (0x81, 1 << 20),
    ] {
        let mut forger = Forger::new();
        forger.bytes.push(kind);
        let length = u32::try_from(limit + 1).unwrap();
        forger.bytes.extend(length.to_le_bytes());
        let expected = (length, limit);
        match forger.read() {
            ReadError::TooLong { found, limit, .. } => assert_eq!((found, limit), expected),
            other => panic!("section {kind}: {other:?}"),
        }
    }
}

#[test]
fn decompressed_chunk_size_is_limited() {
    let mut packer = Packer::new();
    let mut forger = Forger::with_valid_head();
    forger.section(3, &packer.pack(&vec![0; FRAME_INFLATED_BYTES_MAX + 1]));

    match forger.read() {
        ReadError::Malformed { what, .. } => assert!(what.contains("4194304"), "{what}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn total_decompressed_size_is_limited() {
    let long: Vec<Vec<u8>> = (0..60).map(|number| vec![number; 60_000]).collect();
    let (bytes, _) = bundle(&charter(), &log(0, &long));
    assert!(bytes.len() < 50_000, "{} bytes", bytes.len());

    let limits = ReadLimits {
        inflated_bytes_max: 1_000_000,
    };
    let error = read_with_limits(&bytes, None, limits).unwrap_err();
    assert!(
        matches!(error, ReadError::DecompressedTooLarge { limit: 1_000_000 }),
        "{error:?}"
    );
}

#[test]
fn oversized_counts_and_empty_chunks_are_rejected() {
    let mut packer = Packer::new();

    // The frames have no request and no descriptors. They declare too many runs, too many entries, and no runs.
    let too_many = codec::encode(&(FRAME_ENTRIES_MAX + 1));
    let mut one_run = vec![0, 0, 1, vatra_protocol::entry::ENTRY_VERSION];
    one_run.extend([3; 16]);
    one_run.push(0);
    one_run.extend(&too_many);
    one_run.push(32);
    one_run.extend([0; 32]);

    for plain in [[vec![0, 0], too_many].concat(), one_run, vec![0, 0, 0]] {
        let mut forger = Forger::with_valid_head();
        forger.section(3, &packer.pack(&plain));
        assert!(matches!(forger.read(), ReadError::Malformed { .. }));
    }
}

#[test]
fn misplaced_and_unknown_sections_are_rejected() {
    let (honest, _) = bundle(&charter(), &log(0, &texts(1)));
    let manifest_len = u32::from_le_bytes(honest[10..14].try_into().unwrap()) as usize;
    let manifest = &honest[14..14 + manifest_len];
    let mut twice = Forger::with_valid_head();
    twice.section(1, manifest);
    assert!(matches!(twice.read(), ReadError::Misplaced { kind: 1, .. }));

    let mut no_manifest = Forger::new();
    no_manifest.section(2, &charter().encode());
    assert!(matches!(
        no_manifest.read(),
        ReadError::Misplaced { kind: 2, .. }
    ));

    let mut no_charter = Forger::new();
    no_charter.section(1, manifest);
    no_charter.section(3, b"");
    assert!(matches!(
        no_charter.read(),
        ReadError::Misplaced { kind: 3, .. }
    ));

    let mut newer = Forger::with_valid_head();
    newer.section(9, b"");
    assert!(matches!(
        newer.read(),
        ReadError::UnknownSection { kind: 9, .. }
    ));
    assert!(newer.read().remedy().starts_with("upgrade this node"));
}

#[test]
fn trailer_is_bound_to_its_bundle() {
    let entries = log(0, &texts(3));
    let (whole, _) = bundle(&charter(), &entries);
    let end_len = 5 + 32 + {
        let mut at = 9;
        loop {
            let len = u32::from_le_bytes(whole[at + 1..at + 5].try_into().unwrap()) as usize;
            if whole[at] == 4 {
                break len;
            }
            at += 5 + len + 32;
        }
    };

    // Drop the entries but keep the original trailer. Its signature is valid, but its chain hash no longer matches.
    let end = &whole[whole.len() - end_len + 5..whole.len() - 32];
    let manifest_len = u32::from_le_bytes(whole[10..14].try_into().unwrap()) as usize;
    let mut forger = Forger::new();
    forger.section(1, &whole[14..14 + manifest_len]);
    forger.section(2, &charter().encode());
    forger.section(4, end);
    assert!(matches!(
        forger.read(),
        ReadError::ContentMismatch { what: "sections" }
    ));

    // A signed manifest is not accepted as a trailer.
    let mut forger = Forger::with_valid_head();
    forger.section(4, &whole[14..14 + 400.min(manifest_len)]);
    assert!(matches!(forger.read(), ReadError::Malformed { .. }));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..400),
        kind in 0..6_u8,
    ) {
        let mut framed = BUNDLE_MAGIC.to_vec();
        framed.push(FORMAT_VERSION);
        framed.extend(&bytes);
        prop_assert!(read(&framed, None).is_err());

        let mut forger = Forger::new();
        forger.section(kind.clamp(1, 4), &bytes);
        prop_assert!(read(&forger.bytes, None).is_err());

        let mut forger = Forger::with_valid_head();
        forger.section(3 + kind % 2, &bytes);
        prop_assert!(read(&forger.bytes, None).is_err());
    }
}
