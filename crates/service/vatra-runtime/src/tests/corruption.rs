//! Tests of detection and repair of bit flips in the store.

use std::collections::BTreeMap;
use std::path::Path;

use vatra_protocol::{ChangeId, LogId, Position, RecordId, Seq};
use vatra_store::Space;

use super::*;
use crate::maintenance::{FsckOutcome, fsck};
use crate::startup;

fn check(dir: &Path) -> FsckOutcome {
    fsck(
        &NodeConfig::load(dir).expect("lab node configuration loads"),
        |_, _| (),
    )
    .expect("store opens")
}

/// Flips one bit in the middle of every occurrence of `bytes` in the store's files.
fn flip(dir: &Path, bytes: &[u8]) {
    let mut found = 0;
    for file in std::fs::read_dir(dir.join("store")).expect("store directory exists") {
        let path = file.expect("directory entry is readable").path();
        let mut content = std::fs::read(&path).expect("readable");
        let offsets: Vec<usize> = content
            .windows(bytes.len())
            .enumerate()
            .filter(|(_, w)| *w == bytes)
            .map(|(at, _)| at)
            .collect();
        for at in &offsets {
            content[at + bytes.len() / 2] ^= 1;
        }

        if !offsets.is_empty() {
            std::fs::write(&path, content).expect("writable");
        }
        found += offsets.len();
    }

    assert!(
        found > 0,
        "the bytes to corrupt were not found in the store"
    );
}

/// Fills a store with alerts, edits, a response, a cancellation and a contact, then closes it.
async fn populate_store(dir: &Path) {
    let node = start(dir).await;
    let made = call(
        &node,
        (0..20).map(|n| draft(&format!("alert {n}"))).collect(),
    )
    .await;
    let records: Vec<_> = made
        .iter()
        .map(|made| made.as_ref().expect("operation succeeds").record)
        .collect();

    let patch = |json: &str| {
        Box::new(
            vatra_schema::draft::AlertPatch::from_json(json.as_bytes()).expect("patch is valid"),
        )
    };

    let response = vatra_schema::draft::ResponseDraft::from_json(br#"{"assessment":"affected"}"#)
        .expect("response is valid");
    let contact = vatra_schema::draft::ContactDraft::from_json(br#"{"name":"Duty desk"}"#);
    let contact = contact
        .expect("contact is valid")
        .into_create("UA".parse().expect("member code is valid"), [7; 16])
        .expect("small");
    let ops = vec![
        LocalOp::PatchAlert {
            record: records[1],
            patch: patch(r#"{"title":"edited"}"#),
        },
        LocalOp::PatchAlert {
            record: records[2],
            patch: patch(r#"{"status":"cancelled"}"#),
        },
        LocalOp::Respond {
            record: records[3],
            draft: Box::new(response),
        },
        LocalOp::Create {
            create: Box::new(contact),
            parts: Vec::new(),
            class: vatra_protocol::Class::Routine,
        },
    ];
    let done = call(&node, ops).await;
    assert!(done.iter().all(Result::is_ok), "{done:?}");

    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsck_passes_clean_store_and_detects_bit_flip() {
    let dir = lab_directory();
    let ua = dir.path().join("lab/ua-1");
    populate_store(&ua).await;
    // Include the writes of a restart in the check.
    start(&ua).await.stop().await;
    let clean = check(&ua);
    assert!(
        clean.report.is_clean() && clean.global_findings.is_empty(),
        "{:?} {:?}",
        clean.report.findings,
        clean.global_findings
    );
    // Three headers, three segments of core sections and one of a response.
    assert!(clean.entries >= 3 && clean.report.rows_of(Space::Documents) == 7);

    let config = NodeConfig::load(&ua).expect("lab node configuration loads");
    let entry = {
        let reader = startup::open_store(&config).expect("store opens").reader();
        let row = reader.log_rows().expect("readable").rows.remove(0);
        let limits = vatra_store::PageLimits::rows(2);
        let entries = reader
            .entries(row.0, Seq(1), Seq(1), limits)
            .expect("readable");
        entries.rows[0].bytes.clone()
    };
    flip(&ua, &entry);

    let corrupt = check(&ua);
    let spaces: Vec<Space> = corrupt
        .report
        .findings
        .iter()
        .map(|finding| finding.space)
        .collect();
    assert!(
        spaces.contains(&Space::Entries),
        "{:?}",
        corrupt.report.findings
    );
}

/// Corrupts the bytes that `choose` selects from a populated store, and asserts that the next alert is written to a new
/// log. `is_entry` is whether those bytes are an entry.
async fn assert_log_is_abandoned(
    is_entry: bool,
    choose: impl FnOnce(&vatra_store::Reader, LogId, Vec<u8>) -> Vec<u8>,
) {
    let dir = lab_directory();
    let ua = dir.path().join("lab/ua-1");
    populate_store(&ua).await;

    let config = NodeConfig::load(&ua).expect("lab node configuration loads");
    let (log, target) = {
        let reader = startup::open_store(&config).expect("store opens").reader();
        let (log, row) = reader.log_rows().expect("readable").rows.remove(0);
        (log, choose(&reader, log, row))
    };
    flip(&ua, &target);
    assert_eq!(check(&ua).is_repairable(), is_entry);

    let node = start(&ua).await;
    let after = call(&node, vec![draft("after")]).await;
    let written = after[0]
        .as_ref()
        .expect("a node with a corrupt store still accepts alerts");
    assert_ne!(
        written.log, log,
        "a log whose end is unknown must be abandoned"
    );

    node.stop().await;
}

/// Returns the packed bytes of the given entries of `log` in a closed store.
fn packed(dir: &Path, log: LogId, seqs: &[u64]) -> Vec<Vec<u8>> {
    let config = NodeConfig::load(dir).expect("lab node configuration loads");
    let reader = startup::open_store(&config).expect("store opens").reader();
    let bytes = |seq: &u64| {
        reader
            .entry(log, Seq(*seq))
            .expect("readable")
            .expect("entry exists")
    };
    seqs.iter().map(bytes).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn corrupt_entries_are_refetched_from_peer() {
    let dir = lab_directory();
    let [ua_dir, lt_dir] = ["ua-1", "lt-1"].map(|name| dir.path().join("lab").join(name));
    let ua = start(&ua_dir).await;
    let lt = start(&lt_dir).await;
    let state = |node: &NodeRuntime| *node.shared.state.borrow();
    call(&ua, vec![draft("first")]).await;
    wait_until("the nodes are linked", || state(&lt).alerts == 1).await;

    // Entry 0 opens the log, and the log row records the height in steps of 256.
    let mut written = None;
    for number in 1..300 {
        written = call(&ua, vec![draft(&format!("alert {number}"))])
            .await
            .remove(0)
            .ok();
    }

    let log = written.expect("operation succeeds").log;
    wait_until("all alerts have replicated", || {
        state(&lt).digest == state(&ua).digest
    })
    .await;
    let digest = state(&lt).digest;
    lt.stop().await;
    ua.stop().await;

    // Corrupt adjacent and isolated entries below the recorded height, one entry above it, and the newest entry.
    for bytes in packed(&lt_dir, log, &[5, 6, 7, 100, 280, 300]) {
        flip(&lt_dir, &bytes);
    }
    // Also corrupt entries on the node that wrote them.
    for bytes in packed(&ua_dir, log, &[50, 51]) {
        flip(&ua_dir, &bytes);
    }

    let corrupt = check(&lt_dir);
    assert!(
        corrupt.is_repairable(),
        "{:?} {:?}",
        corrupt.report.findings,
        corrupt.global_findings
    );

    let ua = start(&ua_dir).await;
    let lt = start(&lt_dir).await;
    wait_until("the origin has repaired its own entries", || {
        ua.shared.metrics.repaired.get() == 2
    })
    .await;
    wait_until("entries below the recorded height are repaired", || {
        lt.shared.metrics.repaired.get() == 4
    })
    .await;
    wait_until("the remaining entries are repaired", || {
        lt.shared.views.reader.corrupt_count() == 0
    })
    .await;
    assert_eq!(ua.shared.views.reader.corrupt_count(), 0);
    assert_eq!(state(&lt).digest, digest);

    let after = call(&ua, vec![draft("after")]).await;
    assert_eq!(
        after[0].as_ref().expect("operation succeeds").log,
        log,
        "the origin must continue in the same log"
    );

    wait_until("replication resumes", || {
        state(&lt).alerts == 301 && state(&lt).digest == state(&ua).digest
    })
    .await;
    lt.stop().await;
    ua.stop().await;

    for dir in [&ua_dir, &lt_dir] {
        let clean = check(dir);
        assert!(
            clean.report.is_clean() && clean.global_findings.is_empty(),
            "{:?} {:?}",
            clean.report.findings,
            clean.global_findings
        );
    }
}

/// Reads all events after a position from the store. Returns their change IDs and the end position.
fn read_events(node: &NodeRuntime, mut after: Position) -> (Vec<ChangeId>, Position) {
    let mut read = Vec::new();
    loop {
        let (events, end) = node
            .shared
            .views
            .events(after, 64)
            .expect("store is readable");
        read.extend(events.iter().map(|event| event.change));
        if end == after {
            return (read, end);
        }

        after = end;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn skipped_events_are_reemitted_after_repair() {
    let dir = lab_directory();
    let [ua_dir, lt_dir] = ["ua-1", "lt-1"].map(|name| dir.path().join("lab").join(name));
    let ua = start(&ua_dir).await;
    let lt = start(&lt_dir).await;
    let mut made = Vec::new();
    for number in 0..300 {
        made.push(
            call(&ua, vec![draft(&format!("alert {number}"))])
                .await
                .remove(0)
                .expect("operation succeeds"),
        );
    }

    // Entry 0 opens the log, so the fifth alert is in entry 5.
    let record = made[4].record;
    let log = made[4].log;
    let patch = vatra_schema::draft::AlertPatch::from_json(br#"{"status":"cancelled"}"#)
        .expect("patch is valid");
    call(
        &ua,
        vec![LocalOp::PatchAlert {
            record,
            patch: Box::new(patch),
        }],
    )
    .await
    .remove(0)
    .expect("operation succeeds");

    let digest = |node: &NodeRuntime| node.shared.state.borrow().digest;
    wait_until("all alerts have replicated", || digest(&lt) == digest(&ua)).await;

    // The digest and the metrics change shortly before the driver notifies subscribers.
    let is_announced = |node: &NodeRuntime| {
        node.shared.views.reader.last_position().ok() == Some(*node.shared.durable.borrow())
    };
    wait_until("subscribers are notified", || is_announced(&lt)).await;

    let (all, end) = read_events(&lt, Position(0));
    assert_eq!(all.len() as u64, 301);
    assert_eq!(end, *lt.shared.durable.borrow());

    lt.stop().await;
    ua.stop().await;
    let seqs = [5, 6, 100];
    for bytes in packed(&lt_dir, log, &seqs) {
        flip(&lt_dir, &bytes);
    }

    // Without a peer, nothing can be repaired. The subscriber reads the intact events, and the node restarts before it
    // is linked.
    let lt = start(&lt_dir).await;
    let (before, cursor) = read_events(&lt, Position(0));
    assert_eq!(
        before.len(),
        298,
        "corruption must not block the subscriber"
    );
    assert_eq!(cursor, end, "corruption must not block the subscriber");

    lt.stop().await;
    let ua = start(&ua_dir).await;
    let lt = start(&lt_dir).await;
    wait_until("the events are re-emitted", || {
        lt.shared.metrics.core.reemitted.get() == seqs.len() as u64
    })
    .await;
    wait_until("subscribers are notified again", || is_announced(&lt)).await;

    let (mut again, end) = read_events(&lt, cursor);
    let mut skipped: Vec<ChangeId> = all
        .iter()
        .filter(|change| !before.contains(change))
        .copied()
        .collect();

    // An event is re-emitted when its entry is repaired, and entries are repaired in the order in which they are read.
    again.sort_unstable();
    skipped.sort_unstable();
    assert_eq!(
        again, skipped,
        "exactly the skipped events must be re-emitted"
    );
    assert_eq!(
        *lt.shared.durable.borrow(),
        end,
        "subscribers must be notified"
    );

    let snapshot = lt.shared.views.reader.snapshot().expect("readable");
    for position in cursor.0 + 1..=end.0 {
        let row = snapshot
            .stream_row(Position(position))
            .expect("readable")
            .expect("row was re-emitted");
        let view = lt
            .shared
            .views
            .view(&snapshot, row.record)
            .expect("readable")
            .expect("record is visible");
        assert_eq!(
            row.summary,
            view.summary().to_bytes(),
            "the summary must reflect the current view"
        );
    }

    let due = vatra_projection::reemit::due(&snapshot, Position(0), 10).expect("readable");
    assert_eq!((due, digest(&lt)), ((Vec::new(), false), digest(&ua)));

    drop(snapshot);
    lt.stop().await;
    ua.stop().await;

    let clean = check(&lt_dir);
    assert!(
        clean.report.is_clean() && clean.global_findings.is_empty(),
        "{:?} {:?}",
        clean.report.findings,
        clean.global_findings
    );
}

/// The digest item and arrival time of each record.
type Records = BTreeMap<RecordId, (Vec<u8>, u64)>;

/// Returns a node's visible records and its state digest.
fn visible_state(node: &NodeRuntime) -> (Records, [u8; 32]) {
    let snapshot = node.shared.views.reader.snapshot().expect("readable");
    let mut records = BTreeMap::new();
    for position in (1..=node.shared.durable.borrow().0).map(Position) {
        let row = snapshot
            .stream_row(position)
            .expect("readable")
            .expect("stream has no gaps");
        let view = node
            .shared
            .views
            .view(&snapshot, row.record)
            .expect("readable")
            .expect("record is visible");
        records
            .entry(row.record)
            .or_insert((view.digest_item().to_vec(), row.received.0));
    }

    (records, node.shared.state.borrow().digest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_is_rebuilt_from_entries() {
    let dir = lab_directory();
    let ua = dir.path().join("lab/ua-1");
    populate_store(&ua).await;
    let node = start(&ua).await;
    let before = visible_state(&node);
    node.stop().await;
    let config = NodeConfig::load(&ua).expect("lab node configuration loads");
    let targets = {
        let reader = startup::open_store(&config).expect("store opens").reader();
        let log = reader.log_rows().expect("readable").rows.remove(0).1;
        let document = before
            .0
            .keys()
            .find_map(|record| reader.document(*record).expect("readable"));
        [log, document.expect("an edited record has a document")]
    };
    for row in targets {
        flip(&ua, &row);
    }
    assert!(!check(&ua).is_clean() && !check(&ua).is_repairable());

    let repaired = crate::maintenance::rebuild(
        &config,
        crate::maintenance::Reading::Engine,
        crate::clock::wall(),
        &mut |_, _| (),
    )
    .expect("rebuild succeeds");
    assert!(repaired.loss.is_empty(), "{:?}", repaired.loss);
    assert_eq!(repaired.kept, None);

    let clean = check(&ua);
    assert!(
        clean.is_clean(),
        "{:?} {:?}",
        clean.report.findings,
        clean.global_findings
    );

    let node = start(&ua).await;
    let after = visible_state(&node);
    assert_eq!(after.1, before.1, "the digest must be unchanged");
    assert!(after.0.keys().eq(before.0.keys()));

    for (record, (view, received)) in &after.0 {
        let (view_before, received_before) = &before.0[record];
        assert_eq!(view, view_before);
        assert!(
            received.abs_diff(*received_before) <= 1_000,
            "the arrival time must be preserved"
        );
    }
    let new = call(&node, vec![draft("after")]).await;
    assert!(new[0].is_ok(), "{new:?}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_log_row_does_not_cause_fork() {
    assert_log_is_abandoned(false, |_, _, row| row).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_newest_entry_does_not_cause_fork() {
    assert_log_is_abandoned(true, |reader, log, _| {
        let limits = vatra_store::PageLimits::rows(1);
        let newest = reader.snapshot().expect("readable").entries_reverse(
            log,
            Seq(0),
            Seq(u64::MAX),
            limits,
        );
        newest.expect("readable").rows.remove(0).bytes
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_with_a_log_of_a_later_version_is_refused_by_name_and_kept() {
    use vatra_protocol::{Head, Incarnation, codec};

    use crate::maintenance::{Reading, inspect, is_damaged, is_other_schema, rebuild};

    let dir = lab_directory();
    let ua = dir.path().join("lab/ua-1");
    start(&ua).await.stop().await;
    let config = NodeConfig::load(&ua).expect("lab node configuration loads");

    // Appends the critical extension 7 to the body. It is refused before the signature is checked.
    let mut certificate = config.certificate.encode();
    let body_end = 3 + usize::from(certificate[2]);
    certificate[2] += 4;
    certificate[3] += 2;
    certificate.splice(body_end..body_end, [0xf4, 0xa1, 7, 0]);

    let descriptor = vatra_protocol::wire::LogDescriptor {
        certificate: certificate.into(),
        incarnation: Incarnation(1),
    };
    let (log, _) = descriptor.newer_format().expect("extension is critical");
    let row = vatra_replica::LogRow {
        descriptor,
        head: Head::EMPTY,
    };
    let commit = vatra_store::Commit {
        logs: vec![(log, codec::encode(&row))],
        meta: vec![(vatra_projection::rows::SCHEMA, b"later".to_vec())],
        ..Default::default()
    };
    let mut store = startup::open_store(&config).expect("store opens");
    store.commit(&commit).expect("store is writable");
    drop(store);

    let platform = start_transport(&config).await;
    let started = NodeRuntime::start(&config, platform, "test", &mut Registry::default());

    let now = crate::clock::wall();
    for error in [
        started.err(),
        rebuild(&config, Reading::Engine, now, &mut |_, _| ()).err(),
        fsck(&config, |_, _| ()).err(),
        inspect(&config).err(),
    ] {
        let error = error.expect("store is refused");
        let message = format!("{error:#}");
        assert!(message.contains("with extension 7"), "{message}");
        assert!(message.contains("install that version"), "{message}");
        assert!(!is_other_schema(&error));
    }
    assert!(!is_damaged(&config));
}
