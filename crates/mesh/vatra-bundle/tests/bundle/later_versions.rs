//! Files of a later version: what is appended is ignored, and what may restrict access is refused by name.

use minicbor::{Decoder, Encoder};
use vatra_bundle::{BundleItem, BundleReader, Chunk, RECEIPT_MAGIC, ReadError, SignedReceipt};
use vatra_protocol::keys::{LABEL_BUNDLE, LABEL_RECEIPT};
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{EntriesFrame, LogDescriptor, Run};
use vatra_protocol::{Secret, SeqRange, codec};

use crate::hostile::Forger;
use crate::receipts::receipt;
use crate::support::*;

/// Appends an item to the array `body`, and signs the result.
fn extended(body: &[u8], label: &str, secret: &Secret) -> Vec<u8> {
    let mut body = body.to_vec();
    body[0] += 1;
    body.extend([0x82, 1, 2]);

    let mut encoder = Encoder::new(Vec::new());
    encoder.array(2).unwrap().bytes(&body).unwrap();
    encoder.bytes(&secret.sign(label, &body)).unwrap();
    encoder.into_writer()
}

/// Returns the body of the signed statement at the start of `bytes`.
fn body_of(bytes: &[u8]) -> &[u8] {
    let mut decoder = Decoder::new(bytes);
    decoder.array().unwrap();
    decoder.bytes().unwrap()
}

/// Builds a bundle with one chunk, and appends something to its manifest, its chunk and its trailer.
fn extended_bundle(frame: &EntriesFrame) -> Vec<u8> {
    let honest = Forger::with_valid_head().bytes;
    let mut forger = Forger::new();
    let manifest = body_of(&honest[forger.bytes.len() + 5..]);
    forger.section(1, &extended(manifest, LABEL_BUNDLE, &node(0)));
    forger.section(2, &charter().encode());

    let chunk = [&codec::encode(frame)[..], b"appended"].concat();
    forger.section(3, &Packer::new().pack(&chunk));

    let trailer = [&[0x82, 2, 0x58, 32][..], &forger.chain].concat();
    forger.section(4, &extended(&trailer, LABEL_BUNDLE, &node(0)));
    forger.bytes
}

/// Returns a member's certificate with an item after the signature.
fn newer_certificate(member: u8) -> Vec<u8> {
    let mut bytes = certificate(member).encode();
    bytes[0] += 1;
    bytes.push(0);
    bytes
}

/// Reads a bundle to its end, and returns its only chunk and its number of entries.
fn read_chunk(bytes: &[u8]) -> (Chunk, u64) {
    let mut reader = BundleReader::open(bytes, Some(&charter()), GENEROUS_LIMITS).unwrap();
    let Some(BundleItem::Entries(chunk)) = reader.next_item().unwrap() else {
        panic!("expected a chunk");
    };

    assert!(reader.next_item().unwrap().is_none());
    (chunk, reader.entry_count())
}

#[test]
fn later_header_version_refuses_only_its_run() {
    let entries = log(0, &texts(4));
    let mut newer = Run::of(&[&entries[1], &entries[2]]).unwrap().encode();
    newer.version += 1;

    let (chunk, count) = read_chunk(&extended_bundle(&EntriesFrame {
        request: None,
        logs: vec![descriptor(0)],
        runs: vec![Run::from_first(&entries[0]), Run::from_first(&entries[3])],
        newer_runs: vec![newer],
    }));

    let read = Vec::from_iter(chunk.entries.iter().map(|entry| entry.entry()));
    assert_eq!(read, [&entries[0], &entries[3]]);
    assert_eq!((chunk.newer[0].range, count), (SeqRange::new(1, 3), 4));

    let reason = chunk.newer[0].format.to_string();
    assert!(reason.contains("UA have header version 4"), "{reason}");
}

#[test]
fn later_certificate_refuses_only_its_log() {
    let newer = LogDescriptor {
        certificate: newer_certificate(1).into(),
        ..descriptor(1)
    };
    let run_of = |member| Run::from_first(&log(member, &texts(1))[0]);

    let (chunk, count) = read_chunk(&extended_bundle(&EntriesFrame {
        request: None,
        logs: vec![newer, descriptor(0)],
        runs: vec![run_of(1), run_of(0)],
        newer_runs: Vec::new(),
    }));

    assert_eq!((chunk.entries.len(), count), (1, 2));
    assert_eq!(chunk.newer[0].log, log_of(1));

    let reason = chunk.newer[0].format.to_string();
    assert!(reason.contains("LT have a certificate with"), "{reason}");
}

#[test]
fn later_certificate_of_the_exporter_asks_for_an_upgrade() {
    let mut manifest = manifest(&charter(), &[]);
    manifest.certificate = newer_certificate(0);
    let (bytes, _) = bundle_of(&charter(), &manifest, &[]);

    let error = read(&bytes, Some(&charter())).unwrap_err();
    assert!(matches!(error, ReadError::Exporter(_)), "{error}");
    assert!(error.remedy().starts_with("upgrade this node"), "{error}");
}

#[test]
fn item_appended_to_a_receipt_is_ignored() {
    let receipt = receipt(2, None);
    let file = receipt.sign(&node(1));
    let (head, statement) = file.split_at(RECEIPT_MAGIC.len() + 1);

    let statement = extended(body_of(statement), LABEL_RECEIPT, &node(1));
    let read = SignedReceipt::open(&[head, &statement].concat()).unwrap();
    assert_eq!(read.receipt(), &receipt);
}
