//! Real processes as a backend of scenarios: the `vatra` binary, one in each network namespace, used over its API and its
//! command line.
//!
//! A run is a second process of this program, in new namespaces for networks, mounts and processes. Whatever it makes is in
//! them, so the kernel removes it however the run ends. It only writes a [`history`]; [`judge()`] makes the verdict of that.

mod checker;
mod clients;
mod director;
mod disk;
mod federation;
pub mod history;
mod machine;
mod run;
mod steps;
mod support;
mod system;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use indicatif::ProgressBar;

pub use self::checker::{CHECKED, check_history};
pub use self::director::run_inner;
pub use self::support::{Injector, check};
use super::batch::RunRequest;

/// What the second process is told.
#[derive(Debug, clap::Args)]
pub struct InnerArgs {
    /// Folder for the nodes; it has the scenario.
    work: PathBuf,
    /// Folder for the history and the nodes' logs.
    report: PathBuf,
    /// The line that runs it again.
    reproduce: String,
    /// The binary of the version before.
    previous: Option<PathBuf>,
}

/// Runs a scenario that has passed [`check`], and leaves its history and the logs of its nodes in a folder.
///
/// # Errors
/// The harness failed or was interrupted. No process, namespace, mount or store is left either way.
pub fn run(
    request: &RunRequest,
    report: &Path,
    previous: Option<&Path>,
    bar: &ProgressBar,
    interrupted: &AtomicBool,
) -> anyhow::Result<()> {
    let scenario = super::format::Scenario { seed: request.seed, ..request.scenario() };
    let work = tempfile::Builder::new().prefix("vatra-chaos-").tempdir()?;
    fs::write(work.path().join("scenario.toml"), scenario.to_string())?;
    let errors = work.path().join("errors");
    let mut reproduce = format!(
        "vatra-chaos run {} --backend netns --seed {}",
        request.file.as_deref().unwrap_or("FILE"),
        request.seed
    );
    reproduce.extend(previous.map(|binary| format!(" --previous {}", binary.display())));

    let seconds = scenario.duration.ms() / 1_000;
    let mut command = system::in_new_namespaces(seconds + 4 * scenario.settle.ms() / 1_000 + 600);
    command.arg(std::env::current_exe()?).arg("inside").args([work.path(), report]).arg(reproduce).args(previous);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&errors)?);
    // Ctrl-C is for this process, which removes the folder afterwards.
    let mut child = command.process_group(0).spawn().context("failed to run setpriv (from util-linux)")?;
    let notes = BufReader::new(child.stdout.take().context("standard output is piped")?);
    bar.set_length(seconds);
    let status = std::thread::scope(|scope| {
        scope.spawn(|| notes.lines().map_while(Result::ok).for_each(|note| bar.set_message(note)));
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
        // A loop device belongs to no namespace, and the run may have ended just as it had attached one.
        let devices =
            system::execute(&mut system::command("losetup --list --output NAME,BACK-FILE")).unwrap_or_default();
        let ours = devices.lines().filter(|line| line.contains(&*work.path().to_string_lossy()));
        ours.for_each(|line| drop(system::execute(system::command("losetup --detach").args(line.split(' ').next()))));
    }
    ensure!(!interrupted.load(Ordering::Relaxed), "interrupted");
    ensure!(status.success(), "the run exited with {status}: {}", fs::read_to_string(errors)?.trim());
    Ok(())
}
