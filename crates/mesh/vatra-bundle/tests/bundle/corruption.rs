//! Detection and classification of corrupt, truncated, forged and foreign bundles.

use proptest::prelude::*;
use vatra_bundle::ReadError;
use vatra_protocol::{Secret, VerifyError};

use crate::support::*;

fn sample() -> Vec<u8> {
    let mut entries = log(0, &texts(6));
    entries.extend(log(1, &texts(4)));
    bundle(&charter(), &entries).0
}

fn read_error(bytes: &[u8]) -> ReadError {
    read(bytes, Some(&charter())).expect_err("the bundle must be rejected")
}

#[test]
fn bundle_from_other_federation_is_rejected() {
    let entries = log(0, &texts(2));
    let (bytes, _) = bundle(&foreign_charter(), &entries);
    assert!(read(&bytes, None).is_ok(), "the bundle is self-consistent");
    assert!(matches!(
        read_error(&bytes),
        ReadError::OtherFederation { .. }
    ));
}

#[test]
fn diverged_charter_is_rejected() {
    let (bytes, _) = bundle(&next_charter(|_| {}), &log(0, &texts(2)));
    let other = next_charter(|epoch| epoch.federation = "renamed".into());
    assert!(matches!(
        read(&bytes, Some(&other)),
        Err(ReadError::CharterDiverged)
    ));
    assert!(read(&bytes, Some(&charter())).is_ok());
}

#[test]
fn charter_not_matching_manifest_is_rejected() {
    let entries = log(0, &texts(2));
    let manifest = manifest(&charter(), &entries);
    let (bytes, _) = bundle_of(&next_charter(|_| {}), &manifest, &entries);
    assert!(matches!(
        read_error(&bytes),
        ReadError::ContentMismatch { what: "charter" }
    ));
}

#[test]
fn unknown_exporter_and_stolen_certificate_are_rejected() {
    let entries = log(1, &texts(2));
    let mut manifest = manifest(&charter(), &entries);

    // PL is not a member in this charter.
    manifest.certificate = certificate(2).encode();
    let error = read(
        &bundle_signed_by(&node(2), &manifest, &entries),
        Some(&charter()),
    )
    .unwrap_err();
    assert!(matches!(error, ReadError::Exporter(_)), "{error:?}");

    // The certificate is LT's, but the signature is UA's.
    manifest.certificate = certificate(1).encode();
    let error = read(
        &bundle_signed_by(&node(0), &manifest, &entries),
        Some(&charter()),
    )
    .unwrap_err();
    let bad = VerifyError::BadSignature;
    assert!(
        matches!(error, ReadError::Signature { what: "manifest", source } if source == bad),
        "{error:?}"
    );
}

fn bundle_signed_by(
    secret: &Secret,
    manifest: &vatra_bundle::Manifest,
    entries: &[vatra_protocol::Entry],
) -> Vec<u8> {
    let charter = charter().encode();
    let mut writer =
        vatra_bundle::BundleWriter::begin(Vec::new(), secret, manifest, &charter).unwrap();
    for entry in entries {
        writer.add(entry.clone(), &descriptor(1)).unwrap();
    }
    writer.finish().unwrap().0
}

#[test]
fn entry_with_invalid_signature_is_rejected() {
    let mut entries = log(1, &texts(3));
    entries[1].signature = entries[2].signature;
    let (bytes, _) = bundle(&charter(), &entries);
    assert!(matches!(
        read_error(&bytes),
        ReadError::Entry { seq: 1, .. }
    ));
}

#[test]
fn trailing_bytes_are_rejected() {
    let mut bytes = sample();
    let len = bytes.len() as u64;
    bytes.push(0);
    assert!(matches!(read_error(&bytes), ReadError::Trailing { offset } if offset == len));
}

#[test]
fn wrong_magic_and_version_are_reported() {
    for other in [&b""[..], b"PK\x03\x04", b"\x89VTR\r\n\x1a\n\x01", &[0; 300]] {
        assert!(matches!(read_error(other), ReadError::NotABundle));
    }

    // Simulate a transfer in text mode.
    let text: Vec<u8> = sample().into_iter().filter(|byte| *byte != b'\r').collect();
    assert!(matches!(read_error(&text), ReadError::NotABundle));

    let mut newer = sample();
    newer[8] = 4;
    assert!(matches!(
        read_error(&newer),
        ReadError::Version { found: 4 }
    ));
}

#[test]
#[ignore = "slow"]
fn bit_flip_in_any_byte_is_rejected() {
    let bytes = sample();
    for offset in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[offset] ^= 1 << (offset % 8);
        assert!(
            read(&flipped, Some(&charter())).is_err(),
            "byte {offset} of {}",
            bytes.len()
        );
    }
}

#[test]
#[ignore = "slow"]
fn truncation_is_reported_with_offset() {
    let bytes = sample();
    for len in 9..bytes.len() {
        match read_error(&bytes[..len]) {
            ReadError::Truncated { offset } => assert_eq!(offset, len as u64),
            other => panic!("truncated to {len} bytes: {other:?}"),
        }
    }
}

proptest! {
    #[test]
    fn reordered_bytes_are_rejected(at in 9..2000_usize, len in 1..200_usize, to in 9..2000_usize) {
        let bytes = sample();
        let at = at % bytes.len();
        let to = to % bytes.len();
        let len = len.min(bytes.len() - at);
        let mut mixed = bytes.clone();
        let part: Vec<u8> = mixed.drain(at..at + len).collect();
        let to = to.min(mixed.len());
        mixed.splice(to..to, part);
        prop_assume!(mixed != bytes);
        prop_assert!(read(&mixed, Some(&charter())).is_err());
    }
}
