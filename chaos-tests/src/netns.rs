//! The `netns` backend, which runs scenarios on real `vatra` processes, each in its own network namespace.
//!
//! Nodes are driven through their API and CLI. A run executes in a second process of this binary, inside new network,
//! mount and PID namespaces, so the kernel releases its resources however it ends. That process only records a
//! [`history`], which [`check_history`] evaluates afterwards.

mod checker;
mod clients;
mod consumers;
mod director;
mod disk;
mod effects;
mod federation;
pub mod history;
mod machine;
mod officer;
mod outages;
mod recovery;
mod run;
mod sinks;
mod steps;
mod support;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use indicatif::ProgressBar;
use vatra_sim::scenario::batch::RunRequest;

pub use self::checker::{CHECKED, check_history};
pub use self::director::run_inner;
pub use self::support::{Injector, check};
use crate::lab::system;

/// Arguments of the inner process of a run.
#[derive(Debug, clap::Args)]
pub struct InnerArgs {
    /// Working directory for the nodes; contains the scenario.
    work: PathBuf,
    /// Directory for the history and the node logs.
    report: PathBuf,
    /// Command line that reproduces the run.
    reproduce: String,
    /// Binary of the previous version.
    previous: Option<PathBuf>,
}

/// Runs a scenario that has passed [`check`], and writes its history and node logs to the directory `report`.
///
/// # Errors
///
/// Fails if the harness fails or is interrupted. No process, namespace, mount or store is left behind in any case.
pub fn run(
    request: &RunRequest,
    report: &Path,
    previous: Option<&Path>,
    bar: &ProgressBar,
    interrupted: &AtomicBool,
) -> anyhow::Result<()> {
    let scenario = vatra_sim::scenario::format::Scenario {
        seed: request.seed,
        ..request.scenario()
    };
    let work = tempfile::Builder::new().prefix("vatra-chaos-").tempdir()?;
    fs::write(work.path().join("scenario.toml"), scenario.to_string())?;
    let errors = work.path().join("errors");
    let mut reproduce = format!(
        "vatra-chaos run {} --backend netns --seed {}",
        request.file.as_deref().unwrap_or("FILE"),
        request.seed
    );
    if let Some(binary) = previous {
        reproduce.push_str(&format!(" --previous {}", binary.display()));
    }

    let seconds = scenario.duration.ms() / 1_000;
    let mut command = system::in_new_namespaces(seconds + 4 * scenario.settle.ms() / 1_000 + 600);
    command
        .arg(std::env::current_exe()?)
        .arg("inside")
        .args([work.path(), report])
        .arg(reproduce)
        .args(previous);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(File::create(&errors)?);

    // Use a separate process group, so that Ctrl-C reaches only this process, which then removes the directory.
    let mut child = command
        .process_group(0)
        .spawn()
        .context("failed to run setpriv (from util-linux)")?;
    let notes = BufReader::new(child.stdout.take().context("standard output is piped")?);
    bar.set_length(seconds);

    let status = std::thread::scope(|scope| {
        scope.spawn(|| {
            for note in notes.lines().map_while(Result::ok) {
                bar.set_message(note);
            }
        });

        loop {
            if interrupted.load(Ordering::Relaxed) {
                child.kill()?;
            }
            if let Some(status) = child.try_wait()? {
                return anyhow::Ok(status);
            }
            bar.set_position(bar.elapsed().as_secs().min(seconds));
            std::thread::sleep(Duration::from_millis(100));
        }
    })?;

    if !status.success() {
        // Loop devices are not namespaced, and the run may have ended just after attaching one.
        detach_loop_devices(work.path());
    }

    ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
    ensure!(
        status.success(),
        "the run exited with {status}: {}",
        fs::read_to_string(errors)?.trim()
    );
    Ok(())
}

/// Detaches the loop devices whose backing file is in `work`. Ignores errors.
fn detach_loop_devices(work: &Path) {
    let mut list = system::command("losetup --list --output NAME,BACK-FILE");
    let devices = system::execute(&mut list).unwrap_or_default();

    for line in devices.lines() {
        if line.contains(&*work.to_string_lossy()) {
            let device = line.split(' ').next();
            drop(system::execute(
                system::command("losetup --detach").args(device),
            ));
        }
    }
}
