//! Trust boundary around Automerge: no bytes from a peer, a client or a file reach its parser.
//!
//! A few crafted bytes can make the parser hang, exhaust memory or abort the process. Records are therefore derived
//! from typed changes, and text is merged in documents that exist only in memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chaos_tests::lab::usage;
use sha2::{Digest, Sha256};
use vatra_protocol::Entry;
use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::Message;
use vatra_record::Record;
use vatra_schema::change::{Change, Initiator, Op, Seen, Value};

/// The items in Automerge's API that parse bytes .
const PARSERS: &[&str] = &[
    "load(",
    "load_with(",
    "load_with_options(",
    "load_incremental(",
    "load_incremental_log_patches(",
    "load_unverified_heads(",
    "from_bytes(",
    "Change::try_from(",
    "import(",
    "import_obj(",
    "rescue(",
    "apply_changes(",
    "apply_encoded_changes(",
    "apply_changes_batch(",
    "receive_sync_message(",
    "SyncDoc",
    "ExpandedChange",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the crate is inside the workspace")
}

fn collect_sources(dir: &Path, files: &mut Vec<(PathBuf, String)>) {
    let mut items: Vec<_> = fs::read_dir(dir)
        .expect("the directory is readable")
        .map(|item| item.expect("the directory entry is readable").path())
        .collect();
    items.sort();

    for path in items {
        if path.is_dir() {
            collect_sources(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path).expect("the source file is readable");
            let code = code
                .lines()
                .map(|line| line.split("//").next().unwrap_or_default())
                .collect::<Vec<_>>();
            files.push((
                path.strip_prefix(root())
                    .expect("the path is inside the workspace")
                    .to_owned(),
                code.join("\n"),
            ));
        }
    }
}

fn all_sources() -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for folder in ["mesh", "records", "service"] {
        let crates = fs::read_dir(root().join("crates").join(folder));
        for item in crates.expect("the directory is readable") {
            let path = item.expect("the directory entry is readable").path();
            if path.is_dir() {
                collect_sources(&path.join("src"), &mut files);
            }
        }
    }

    collect_sources(&root().join("crates/vatra/src"), &mut files);
    collect_sources(&root().join("chaos-tests/src"), &mut files);
    collect_sources(&root().join("chaos-tests/sim/src"), &mut files);
    assert!(files.len() > 100, "only {} sources were found", files.len());

    files
}

#[test]
fn automerge_is_used_in_one_file_and_parses_nothing() {
    let mut users = all_sources();
    users.retain(|(_, code)| code.contains("automerge::"));

    let paths = Vec::from_iter(users.iter().map(|(path, _)| path));
    assert_eq!(
        paths,
        [Path::new(
            "crates/records/vatra-record/src/text/three_way.rs"
        )]
    );
    for parser in PARSERS {
        assert!(!users[0].1.contains(parser), "{parser}");
    }
}

/// Builds an Automerge chunk: magic number, checksum, type, length and body.
fn chunk(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut length = Vec::new();
    let mut rest = body.len();
    while rest >= 0x80 {
        length.push(u8::try_from(rest & 0x7f).expect("the value fits in a byte") | 0x80);
        rest >>= 7;
    }

    length.push(u8::try_from(rest).expect("the value fits in a byte"));
    let content = [&[kind][..], &length, body].concat();
    [
        &[0x85, 0x6f, 0x4a, 0x83][..],
        &Sha256::digest(&content)[..4],
        &content,
    ]
    .concat()
}

/// Builds a change of a few bytes whose run-length encoded action column claims ten million operations.
fn operations_bomb() -> Vec<u8> {
    let head = [&[0, 16][..], &[7; 16], &[1, 1, 0, 0, 0]].concat();
    let run = [0x80, 0xad, 0xe2, 0x04, 0x01];
    let columns = [
        &[
            1,
            0x42,
            u8::try_from(run.len()).expect("the value fits in a byte"),
        ][..],
        &run,
    ]
    .concat();
    chunk(1, &[head, columns].concat())
}

fn hostile_chunks() -> Vec<Vec<u8>> {
    let deflated = [0xff; 4096];
    vec![
        operations_bomb(),
        chunk(0, &deflated),
        chunk(2, &deflated),
        chunk(3, &deflated),
        chunk(1, &[]),
    ]
}

#[test]
fn automerge_chunks_are_rejected_or_treated_as_text() {
    let before = usage::of_process(std::process::id())
        .unwrap()
        .rss_peak_bytes;
    let begin = Instant::now();
    for chunk in hostile_chunks() {
        assert!(Change::decode(&chunk).is_err(), "as a change");

        // As a value: CBOR text must be UTF-8, and byte strings are not valid values.
        let as_value = |head: &[u8]| {
            let mut bytes = vec![0xa3, 0x00, 0x01, 0x01, 0x50];
            bytes.extend_from_slice(&[9; 16]);
            bytes.extend_from_slice(head);
            bytes.extend_from_slice(&chunk);
            bytes
        };
        assert!(
            Change::decode(&as_value(&[
                0x18, 0x06, 0x81, 0x83, 0x01, 0x61, b'a', 0x59, 0xff, 0xff
            ]))
            .is_err()
        );
        assert!(
            matches!(
                Message::from_bytes(&chunk),
                Err(_) | Ok(Message::Unknown { .. })
            ),
            "as a message"
        );
        assert!(
            Packer::new()
                .unpack(&chunk, FRAME_INFLATED_BYTES_MAX)
                .is_err(),
            "as a frame"
        );
        assert!(
            Entry::decode_changes(&chunk, 1).is_err(),
            "as the changes of an entry"
        );
        assert!(Record::load(&chunk).is_err(), "as a stored record");

        // As text, the chunk is opaque and is never parsed.
        let text: String = chunk.iter().map(|byte| char::from(*byte)).collect();
        let op = Op::Set {
            field: "title".into(),
            value: Value::Text(text.clone()),
        };
        let edit = vatra_schema::change::Edit {
            initiator: Initiator::Person,
            seen: Seen::default(),
            audience: None,
            record: vatra_protocol::RecordId([1; 16]),
            section: vatra_schema::SectionId::Core,
            deps: Vec::new(),
            ops: vec![op],
        };
        let change = Change::Edit(edit);
        assert_eq!(Change::decode(&change.encode()), Ok(change));
    }

    let grown = usage::of_process(std::process::id())
        .unwrap()
        .rss_peak_bytes
        .saturating_sub(before);
    assert!(
        grown < 64 << 20,
        "the hostile chunks increased peak memory by {grown} bytes"
    );
    assert!(
        begin.elapsed() < Duration::from_secs(10),
        "{:?}",
        begin.elapsed()
    );
}
