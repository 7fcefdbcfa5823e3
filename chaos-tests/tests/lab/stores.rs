//! Restored, wiped and corrupt stores. The member can always keep writing, and no acknowledged write is lost.

use std::fs;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, text};
use vatra_store::engine::{Batch, Direction, KeyRange};
use vatra_store::{OpenOptions, Space, Store};

use crate::incarnations::incarnation;

const SECONDS_MAX: u64 = 20;

/// Copies a directory recursively, even while its node is running.
pub(crate) fn copy_dir(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for item in fs::read_dir(from).with_context(|| from.display().to_string())? {
        let item = item?;
        let target = to.join(item.file_name());
        if item.file_type()?.is_dir() {
            copy_dir(&item.path(), &target)?;
        } else if let Err(error) = fs::copy(item.path(), &target) {
            // A running node can rename a temporary file after it was listed.
            ensure!(
                error.kind() == ErrorKind::NotFound,
                "failed to copy {}: {error}",
                item.path().display()
            );
        }
    }

    Ok(())
}

#[test]
fn restored_store_directory_starts_new_incarnation() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let store = lab.node(0).dir().join("store");
    let backup = lab.dir().join("backup");
    lab.publish(&corpus, 0, 0..10)?;
    lab.node_mut(0).stop()?;
    copy_dir(&store, &backup)?;
    lab.start(0)?;
    lab.publish(&corpus, 0, 10..20)?;
    lab.wait_alert_count(20, SECONDS_MAX)?;
    let before = incarnation(&lab, 0)?;
    lab.node_mut(0).stop()?;

    fs::remove_dir_all(&store)?;
    copy_dir(&backup, &store)?;
    lab.start(0)?;
    // Write immediately, before the lost tail of the log is fetched from LT.
    lab.publish(&corpus, 0, 20..30)?;
    lab.wait_alert_count(30, SECONDS_MAX)?;
    assert_ne!(
        incarnation(&lab, 0)?,
        before,
        "the rolled-back store kept its incarnation"
    );
    Ok(())
}

#[test]
fn wiped_store_is_refilled_by_peers() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.publish(&corpus, 0, 0..20)?;
    lab.wait_alert_count(20, SECONDS_MAX)?;

    let before = incarnation(&lab, 0)?;
    lab.node_mut(0).kill()?;
    fs::remove_dir_all(lab.node(0).dir().join("store"))?;
    lab.start(0)?;
    lab.publish(&corpus, 0, 20..25)?;
    lab.wait_alert_count(25, SECONDS_MAX)?;
    assert_ne!(incarnation(&lab, 0)?, before);
    Ok(())
}

#[test]
fn fsck_passes_intact_store_and_reports_corruption() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.client(0).bulk(corpus.lines(0..2_000))?;
    lab.node_mut(0).kill()?;
    lab.run(0, "fsck")?;

    // Flip bits throughout the engine's file, except in its header.
    let path = lab.node(0).dir().join("store/store.redb");
    let mut bytes = fs::read(&path)?;
    for offset in (64 * 1024..bytes.len()).step_by(509) {
        if bytes[offset] != 0 {
            bytes[offset] ^= 0x55;
        }
    }
    fs::write(&path, bytes)?;
    let outcome = lab.cli(0).run(["fsck"])?;
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(
        format!("{}{}", outcome.stdout, outcome.stderr).contains("corrupt"),
        "the corruption is not reported: {outcome:?}"
    );
    Ok(())
}

/// Flips one bit in every occurrence of `bytes` in the store file of a stopped node.
fn flip(lab: &Lab, node: usize, bytes: &[u8]) -> anyhow::Result<()> {
    let path = lab.node(node).dir().join("store/store.redb");
    let mut content = fs::read(&path)?;
    let offsets: Vec<usize> = (0..content.len())
        .filter(|at| content[*at..].starts_with(bytes))
        .collect();
    anyhow::ensure!(!offsets.is_empty(), "the store has no such row");

    for at in &offsets {
        content[at + bytes.len() / 2] ^= 1;
    }

    Ok(fs::write(&path, content)?)
}

/// Flips one bit in the ID rows of the latest commit that has any, without updating their checksum.
fn corrupt_recent_ids(store: &Path) -> anyhow::Result<()> {
    let store = Store::open(store, OpenOptions::default())?;
    let mut batch = Batch::new();
    store.engine().snapshot()?.scan(
        Space::Recent,
        KeyRange::ALL,
        Direction::Reverse,
        &mut |key, stored| {
            let mut flipped = stored.to_vec();
            flipped[stored.len() / 2] ^= 1;
            batch.put(Space::Recent, key, &flipped);
            ControlFlow::Break(())
        },
    )?;
    anyhow::ensure!(!batch.is_empty(), "the store has no recent ID rows");

    Ok(store.engine().commit(&batch)?)
}

#[test]
fn node_rebuilds_store_after_corruption_of_metadata_or_id_rows() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.publish(&corpus, 0, 0..20)?;
    lab.wait_alert_count(20, SECONDS_MAX)?;
    let digest = lab.client(1).digest()?;
    let store = lab.node(1).dir().join("store");

    // Stop the peer, so that the repair cannot rely on it.
    lab.node_mut(0).stop()?;

    for (round, space) in (1..).zip([Space::Logs, Space::Logs, Space::Recent]) {
        lab.node_mut(1).stop()?;
        if space == Space::Recent {
            corrupt_recent_ids(&store)?;
        } else {
            let rows = Store::open(&store, OpenOptions::default())?
                .reader()
                .log_rows()?
                .rows;
            for (_, row) in rows {
                flip(&lab, 1, &row)?;
            }
        }

        lab.start(1)?;

        // The API is briefly unavailable during the repair.
        let is_repaired = || {
            let rebuilds = lab.node(1).log()?.matches("rebuilt store").count();
            Ok(rebuilds == round && lab.client(1).digest().is_ok_and(|now| now == digest))
        };
        lab.wait_until(SECONDS_MAX, "rebuilt store", is_repaired)?;
        assert_eq!(lab.client(1).status()?["store"]["corrupt_rows"], 0);
    }

    Ok(())
}

#[test]
fn second_process_cannot_open_locked_store() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let outcome = lab.cli(0).run(["node", "run"])?.expect_code(1)?;
    assert!(
        !text(&lab.client(0).status()?, "digest").is_empty(),
        "the first process was affected"
    );
    assert!(!outcome.stderr.contains("panicked"), "{outcome:?}");
    Ok(())
}

#[test]
fn sled_nodes_converge_after_partition_kill_and_restart() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]).with_engine("sled"))?;
    for index in 0..lab.len() {
        assert_eq!(lab.client(index).status()?["store"]["engine"], "sled");
    }
    let mut ids = lab.publish(&corpus, 0, 0..10)?;
    lab.wait_alert_count(10, SECONDS_MAX)?;

    // LT holds the partition, so that it outlasts the restart of UA.
    lab.client(1).cut(serde_json::json!("all"), 600, "drill")?;
    lab.wait_link_count(0, 0, SECONDS_MAX)?;
    ids.extend(lab.publish(&corpus, 1, 10..20)?);
    ids.extend(lab.publish(&corpus, 0, 20..30)?);

    // The last ten alerts exist only in the store of UA, so no peer can hide their loss.
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    lab.wait_until(SECONDS_MAX, "the recovered alerts", || {
        Ok(lab.client(0).alert_count()? == 20)
    })?;
    assert_eq!(
        lab.client(1).alert_count()?,
        20,
        "an alert crossed the partition"
    );
    ids.extend(lab.publish(&corpus, 0, 30..35)?);

    lab.client(1).heal()?;
    lab.wait_alert_count(35, SECONDS_MAX)?;
    lab.check_everywhere(&ids)?;

    let digest = lab.client(0).digest()?;
    for index in 0..lab.len() {
        assert_eq!(lab.node_mut(index).stop()?.0.code(), Some(0));
        lab.run(index, "fsck")?;
    }
    lab.start(1)?;
    assert_eq!(
        lab.client(1).digest()?,
        digest,
        "a clean restart changed the store"
    );
    Ok(())
}
