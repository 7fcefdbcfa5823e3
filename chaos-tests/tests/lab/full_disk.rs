//! A full disk. The node rejects writes with the reason, keeps serving, and recovers automatically.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{bail, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Start};
use chaos_tests::prerequisites::{has_programs, skip};

const SECONDS_MAX: u64 = 20;
/// Initial size of the node's file system, in MiB.
const SMALL_MIB: u64 = 24;
/// Size of the file system after it is enlarged, in MiB.
const LARGE_MIB: u64 = 256;

/// A small tmpfs, unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts the file system on `dir`, and copies the files of `dir` to it. Fails if this host does not permit it.
    fn mount(dir: &Path) -> anyhow::Result<SmallDisk> {
        ensure!(rustix::process::geteuid().is_root(), "not root");
        let saved = tempfile::tempdir()?;
        copy_contents(dir, saved.path())?;

        run(
            "mount",
            &[
                "-t",
                "tmpfs",
                "-o",
                &format!("size={SMALL_MIB}m,mode=700"),
                "tmpfs",
                &dir.to_string_lossy(),
            ],
        )?;
        let disk = SmallDisk(dir.to_owned());

        copy_contents(saved.path(), dir)?;
        Ok(disk)
    }

    fn enlarge(&self) -> anyhow::Result<()> {
        run(
            "mount",
            &[
                "-o",
                &format!("remount,size={LARGE_MIB}m"),
                &self.0.to_string_lossy(),
            ],
        )
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because the node may still have files open.
        if let Err(error) = run("umount", &["-l", &self.0.to_string_lossy()]) {
            eprintln!("failed to unmount {}: {error:#}", self.0.display());
        }
    }
}

/// Copies the contents of the directory `from` into `to`, with their modes.
fn copy_contents(from: &Path, to: &Path) -> anyhow::Result<()> {
    let contents = format!("{}/.", from.display());
    run("cp", &["-a", &contents, &to.to_string_lossy()])
}

pub(crate) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(arguments).output()?;
    if !output.status.success() {
        bail!(
            "{program}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}

#[test]
fn full_disk_rejects_writes_and_recovers_automatically() -> anyhow::Result<()> {
    if !has_programs(&["mount"]) {
        return Ok(());
    }
    let corpus = Corpus::load()?;
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let disk = match SmallDisk::mount(lab.node(0).dir()) {
        Ok(disk) => disk,
        Err(error) => {
            skip(format_args!(
                "cannot mount a tmpfs on this host ({error:#})"
            ));
            return Ok(());
        }
    };
    lab.start_all()?;
    let first = lab.client(0).publish(&corpus.alert(1))?;
    let follower = lab.client(0).follow(Start::Now)?;

    // Fill the disk through the API.
    let mut rejected = None;
    for number in (0..400_000u64).step_by(2_000) {
        let lines = corpus.lines(1_000 + number..1_000 + number + 2_000);
        match lab.client(0).bulk(lines) {
            Ok(results) if results.iter().all(|response| response["id"].is_string()) => {}
            Ok(_) | Err(_) => {
                let response = lab
                    .client(0)
                    .post("/api/v1/alerts", &corpus.alert(900_000))?;
                if response.status != 201 {
                    rejected = Some(response);
                    break;
                }
            }
        }
    }

    let Some(rejected) = rejected else {
        bail!("the {SMALL_MIB} MiB disk never filled up")
    };

    assert_eq!(
        rejected.status, 507,
        "a full disk must return HTTP 507: {}",
        rejected.text
    );

    // Reads, streams and links keep working.
    let count_when_full = lab.client(0).alert_count()?;
    assert!(lab.client(0).has_alert(&first.id)?);
    lab.client(0).read("/api/v1/alerts?limit=10")?;
    assert_eq!(follower.ended(), None, "the stream ended");
    assert_eq!(lab.client(0).links_up()?.len(), 1);
    let elsewhere = lab.client(1).publish(&corpus.alert(900_001))?;
    let status = lab.client(0).status()?["store"].to_string();
    assert!(
        !status.contains("\"ok\""),
        "the status does not report the full store: {status}"
    );

    // Add space without restarting the node.
    disk.enlarge()?;
    let mut later = None;
    lab.wait_until(SECONDS_MAX, "write after the disk was enlarged", || {
        let response = lab
            .client(0)
            .post("/api/v1/alerts", &corpus.alert(900_002))?;
        later = response.json()["id"].as_str().map(str::to_owned);
        Ok(response.status == 201)
    })?;
    lab.wait_alert(0, &elsewhere.id, SECONDS_MAX)?;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let after = lab.client(0).alert_count()?;
    ensure!(
        after >= count_when_full + 2,
        "{count_when_full} alerts when full, {after} afterwards"
    );

    let later = later.unwrap_or_default();
    ensure!(
        lab.client(1).has_alert(&later)?,
        "the first alert after recovery did not replicate"
    );

    follower.wait(SECONDS_MAX, "the first alert after recovery", |events| {
        events.iter().any(|event| event.subject == later)
    })?;
    lab.node_mut(0).stop()?;
    lab.start(0)?;
    assert_eq!(lab.client(0).alert_count()?, after);
    // Unmount the directory before the lab removes it.
    lab.node_mut(0).stop()?;
    drop(disk);
    Ok(())
}
