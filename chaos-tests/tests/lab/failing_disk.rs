//! Disks that reject writes. The node rejects writes with the reason and keeps serving, even after a restart, and
//! recovers automatically.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::faults::{FLUSHES, FailingCalls, set_writable};
use chaos_tests::lab::{Lab, LabConfig, Start};
use chaos_tests::prerequisites::{has_programs, skip};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use vatra_projection::incarnations::describe_reason;
use vatra_replica::IncarnationReason;

use crate::full_disk::run;

const SECONDS_MAX: u64 = 20;

/// Serialises the tests in this file, because child processes inherit the resource limits of their parent.
fn serialise_tests() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock()
}

/// Returns the status that node 1 reports for the only node of `member`.
fn peer_status(lab: &Lab, member: &str) -> anyhow::Result<Value> {
    let status = lab.client(1).status()?;
    let members = status["members"].as_array().context("members")?;
    let member = members
        .iter()
        .find(|known| known["member"] == member)
        .context("the member is not in the status")?;
    Ok(member["nodes"][0].clone())
}

/// Checks the behaviour of node 0 while its disk rejects writes.
fn check_read_only(lab: &Lab, corpus: &Corpus, count: &str, status: u16) -> anyhow::Result<()> {
    let client = lab.client(0);
    let rejected = client.post("/api/v1/alerts", &corpus.alert(900_000))?;
    assert_eq!(rejected.status, status, "{}", rejected.text);
    assert!(rejected.json()["remedy"].is_string(), "{}", rejected.text);
    ensure!(client.has_alert(count)?);

    client.read("/api/v1/alerts?limit=10")?;
    let store = client.status()?["store"].clone();
    assert_eq!(store["state"], "read-only", "{store}");

    let doctor = lab.cli(0).run(["doctor"])?;
    ensure!(
        doctor.stdout.contains("store-read-only"),
        "{}",
        doctor.stdout
    );

    let reason = store["reason"].as_str().unwrap_or_default();
    ensure!(
        !reason.is_empty() && doctor.stdout.contains(reason),
        "{reason:?}: {}",
        doctor.stdout
    );
    Ok(())
}

#[test]
fn node_with_unwritable_disk_keeps_serving_across_restarts() -> anyhow::Result<()> {
    let _guard = serialise_tests();
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let first = lab.client(0).publish(&corpus.alert(1))?;
    lab.wait_alert(1, &first.id, SECONDS_MAX)?;
    let follower = lab.client(0).follow(Start::Now)?;
    set_writable(lab.node(0).pid(), false)?;
    for _ in 0..3 {
        check_read_only(&lab, &corpus, &first.id, 507)?;
    }
    assert_eq!(follower.ended(), None, "the stream ended");
    // Node 0 cannot store this alert now, so it must request it again later.
    let elsewhere = lab.client(1).publish(&corpus.alert(2))?;

    for _ in 0..2 {
        lab.node_mut(0).stop()?;
        let last_seen = peer_status(&lab, "UA")?;
        set_writable(None, false)?;

        let started = lab.start(0);
        set_writable(None, true)?;
        started?;
        check_read_only(&lab, &corpus, &first.id, 507)?;
        lab.wait_until(SECONDS_MAX, "status update from the restarted node", || {
            let now = peer_status(&lab, "UA")?;
            Ok(now["writable"] == false && now["last_seen_at"] != last_seen["last_seen_at"])
        })?;

        let second = lab.cli(0).run(["fsck"])?;
        ensure!(
            second.code != Some(0) && second.stderr.contains("open in another process"),
            "{}",
            second.stderr
        );
    }

    set_writable(lab.node(0).pid(), true)?;
    lab.wait_until(SECONDS_MAX, "write after the disk recovered", || {
        Ok(lab
            .client(0)
            .post("/api/v1/alerts", &corpus.alert(3))?
            .status
            == 201)
    })?;
    lab.wait_alert(0, &elsewhere.id, SECONDS_MAX)?;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let held = lab.client(0).alert_count()?;
    lab.node_mut(0).stop()?;
    lab.start(0)?;
    assert_eq!(lab.client(0).alert_count()?, held);

    // A write that is due before the peer has reconnected rightly opens an incarnation.
    let unconfirmed = describe_reason(IncarnationReason::Unconfirmed);
    let status = lab.client(0).status()?;
    for incarnation in status["incarnations"].as_array().context("incarnations")? {
        assert!(
            incarnation["reason"].is_null() || incarnation["reason"] == unconfirmed,
            "the store was mistaken for a backup or clone: {incarnation}"
        );
    }
    Ok(())
}

/// A directory bind-mounted over itself, so that it can be made read-only on its own. Unmounted on drop.
struct BindMount(PathBuf);

impl BindMount {
    fn over(dir: &Path) -> anyhow::Result<BindMount> {
        ensure!(rustix::process::geteuid().is_root(), "not root");
        let path = dir.to_string_lossy();
        run("mount", &["--bind", &path, &path])?;
        Ok(BindMount(dir.to_owned()))
    }

    fn set_writable(&self, is_allowed: bool) -> anyhow::Result<()> {
        let access = if is_allowed {
            "remount,bind,rw"
        } else {
            "remount,bind,ro"
        };
        run("mount", &["-o", access, &self.0.to_string_lossy()])
    }
}

impl Drop for BindMount {
    fn drop(&mut self) {
        // Unmount lazily, because the node may still have files open.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn mount_point_at_store_is_refused() -> anyhow::Result<()> {
    if !has_programs(&["mount"]) {
        return Ok(());
    }

    let lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let store = lab.node(0).dir().join("store");
    std::fs::create_dir_all(&store)?;

    // A bind mount is the hardest case, because it has the device number of the node directory.
    let disk = match BindMount::over(&store) {
        Ok(disk) => disk,
        Err(error) => {
            skip(format_args!(
                "cannot create a bind mount on this host ({error:#})"
            ));
            return Ok(());
        }
    };

    for command in ["check", "run"] {
        let error = lab.cli(0).run(["node", command])?.expect_code(1)?.stderr;
        ensure!(
            error.contains("store is a mount point"),
            "{command}: {error}"
        );
    }

    drop(disk);
    lab.run(0, "node check")?;
    Ok(())
}

#[test]
fn node_starts_on_read_only_mount_and_recovers_after_remount() -> anyhow::Result<()> {
    if !has_programs(&["mount"]) {
        return Ok(());
    }

    let _guard = serialise_tests();
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let first = lab.client(0).publish(&corpus.alert(1))?;

    let disk = match BindMount::over(lab.node(0).dir()) {
        Ok(disk) => disk,
        Err(error) => {
            skip(format_args!(
                "cannot create a read-only mount on this host ({error:#})"
            ));
            return Ok(());
        }
    };

    let lock = lab.node(0).dir().join("store/LOCK");
    for is_copied_without_lock in [false, true] {
        // As after a power loss, the file is not closed cleanly, so opening it requires recovery.
        lab.node_mut(0).kill()?;
        if is_copied_without_lock {
            std::fs::remove_file(&lock)?;
        }

        disk.set_writable(false)?;
        lab.start(0)?;
        check_read_only(&lab, &corpus, &first.id, 503)?;

        let second = lab.cli(0).run(["fsck"])?;
        ensure!(
            second.code != Some(0) && second.stderr.contains("open in another process"),
            "{}",
            second.stderr
        );

        disk.set_writable(true)?;
        let second = lab.cli(0).run(["fsck"])?;
        ensure!(
            second.code != Some(0) && second.stderr.contains("open in another process"),
            "{}",
            second.stderr
        );

        lab.wait_until(SECONDS_MAX, "write after the disk recovered", || {
            let alert = corpus.alert(10 + u64::from(is_copied_without_lock));
            Ok(lab.client(0).post("/api/v1/alerts", &alert)?.status == 201)
        })?;
    }

    lab.wait_converged(&[0, 1], SECONDS_MAX)?;
    assert_eq!(lab.client(1).alert_count()?, 3);

    lab.node_mut(0).stop()?;
    drop(disk);
    Ok(())
}

const FLUSHES_AND_READS: &str = "fsync,fdatasync,pread64";

#[test]
fn fsync_failures_lose_no_acknowledged_write() -> anyhow::Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let _guard = serialise_tests();
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut acknowledged = vec![lab.client(0).publish(&corpus.alert(1))?.id];
    for (round, calls) in (0..).zip([FLUSHES, FLUSHES, FLUSHES_AND_READS, FLUSHES]) {
        let failing = match FailingCalls::begin(
            lab.node(0).pid().context("the node is not running")?,
            calls,
            "error=EIO",
        ) {
            Ok(failing) => failing,
            Err(error) => {
                skip(format_args!(
                    "cannot inject fsync failures on this host ({error:#})"
                ));
                return Ok(());
            }
        };

        for _ in 0..3 {
            if calls == FLUSHES {
                check_read_only(&lab, &corpus, &acknowledged[0], 503)?;
            } else {
                assert_eq!(
                    lab.client(0)
                        .post("/api/v1/alerts", &corpus.alert(900_000))?
                        .status,
                    503
                );
            }
        }

        drop(failing);
        lab.wait_until(SECONDS_MAX, "write after the disk recovered", || {
            let response = lab
                .client(0)
                .post("/api/v1/alerts", &corpus.alert(10 + round))?;
            acknowledged.extend(response.json()["id"].as_str().map(str::to_owned));
            Ok(response.status == 201)
        })?;
    }

    lab.wait_converged(&[0, 1], SECONDS_MAX)?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;

    for id in &acknowledged {
        ensure!(
            lab.client(0).has_alert(id)? && lab.client(1).has_alert(id)?,
            "the acknowledged alert {id} was lost"
        );
    }

    assert_eq!(
        lab.client(0).alert_count()?,
        acknowledged.len() as u64,
        "a rejected alert was stored"
    );
    Ok(())
}

#[test]
fn replaced_file_is_synced_before_and_after_its_rename() -> anyhow::Result<()> {
    if !has_programs(&["strace"]) {
        return Ok(());
    }

    let _guard = serialise_tests();
    let lab = Lab::new(&LabConfig::of(&["UA"]))?;
    let output = Command::new("strace")
        .args(["-e", "trace=/sync$|^rename"])
        .arg(lab.binary())
        .args("token add --name desk --role subscriber --dir".split(' '))
        .arg(lab.node(0).dir())
        .output()?;

    let trace = String::from_utf8(output.stderr)?;
    let calls = Vec::from_iter(trace.lines());
    let is_durable = |calls: &[&str]| {
        calls[0].starts_with("fsync(")
            && calls[1].starts_with("rename")
            && calls[2].starts_with("fsync(")
    };
    assert!(calls.windows(3).any(is_durable), "{trace}");
    Ok(())
}
