//! Automatic rebuild of a store that is damaged, or that another version has derived.
//!
//! The node shuts down and re-executes itself with a flag, which guarantees that nothing in the process still has the
//! store open. The rebuild runs in a child process, because a damaged file can crash a storage engine.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Output};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use rustix::process::Signal;
use sd_notify::NotifyState;
use vatra_config::NodeConfig;
use vatra_node::Node;
use vatra_runtime::maintenance;

use super::notify;

/// Environment variable that tells a re-executed node to rebuild its store first.
const REPAIR_ENV_VAR: &str = "VATRA_REPAIR";
/// Interval between checks for corrupt rows.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between keep-alive notifications during a rebuild and the following startup. The watchdog timeout is 30
/// seconds.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Extension of the startup timeout that each keep-alive requests, in microseconds.
const START_TIMEOUT_EXTENSION_US: u32 = 60_000_000;

/// Minimum time between rebuilds, so that a node on a failing disk still serves most of the time.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// State of automatic store repair in this process.
pub(super) struct AutoRepair {
    /// The time at which this process finished a rebuild, successfully or not.
    attempted: Option<Instant>,
    /// Guard that keeps sending keep-alive notifications to the service manager until it is dropped.
    keep_alive: Option<Sender<()>>,
}

impl AutoRepair {
    /// Rebuilds the store if this process was started for that purpose, or if damage has crashed the previous one. After a
    /// failure, the node continues with the existing store.
    pub(super) fn begin(config: &NodeConfig) -> AutoRepair {
        if let Err(error) = maintenance::clean_up_rebuild(config, vatra_runtime::clock::wall()) {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to clean up after an interrupted rebuild"
            );
        }

        let is_requested = std::env::var_os(REPAIR_ENV_VAR).is_some();
        if !is_requested && !vatra_node::has_aborted(config) {
            return AutoRepair {
                attempted: None,
                keep_alive: None,
            };
        }

        let keep_alive = Some(keep_alive());
        let mut attempted = None;
        if is_requested || run_command(config, &["fsck"]).is_ok_and(|check| !check.status.success())
        {
            repair(config);
            attempted = Some(Instant::now());
        }

        AutoRepair {
            attempted,
            keep_alive,
        }
    }

    /// Stops the keep-alive notifications. The node is now serving and notifies the watchdog itself.
    pub(super) fn finish_startup(&mut self) {
        self.keep_alive = None;
    }

    /// Returns whether an automatic rebuild may be attempted.
    pub(super) fn may_rebuild(&self, config: &NodeConfig) -> bool {
        self.attempted
            .is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
            && maintenance::can_rebuild(config).is_ok()
    }

    /// Returns whether a store that failed to open should be rebuilt.
    pub(super) fn can_fix_open_failure(&self, config: &NodeConfig) -> bool {
        self.may_rebuild(config) && maintenance::is_damaged(config)
    }

    /// Waits until corruption outside the entries is detected and a rebuild may be attempted.
    pub(super) async fn wait_until_needed(&self, config: &NodeConfig, node: &Node) {
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        let mut is_logged = false;
        loop {
            ticks.tick().await;
            if !node.needs_rebuild() {
                continue;
            }
            if self.may_rebuild(config) {
                return;
            }

            if !is_logged {
                tracing::error!(
                    "store must be rebuilt, but there is no space or a rebuild was just attempted; check the disk"
                );
            }
            is_logged = true;
        }
    }
}

/// Sends keep-alive notifications to the service manager until the returned sender is dropped.
fn keep_alive() -> Sender<()> {
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            notify(&[
                NotifyState::ExtendTimeoutUsec(START_TIMEOUT_EXTENSION_US),
                NotifyState::Watchdog,
            ]);
            if ended.recv_timeout(KEEP_ALIVE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
    });
    sender
}

/// Rebuilds the store, and logs the result. After a failure, the store is unchanged.
fn repair(config: &NodeConfig) {
    tracing::warn!("rebuilding store from its entries");
    let started = Instant::now();

    let mut result = run_command(config, &["node", "rebuild"]);
    if result.as_ref().is_ok_and(has_crashed) {
        tracing::warn!("rebuild crashed; searching the raw files of the store instead");
        result = run_command(config, &["node", "rebuild", "--raw"]);
    }

    match result {
        Ok(output) if output.status.success() => {
            let report = String::from_utf8_lossy(&output.stdout);
            tracing::warn!(report = report.trim(), elapsed = ?started.elapsed(), "rebuilt store");
        }
        Ok(output) => {
            let error = String::from_utf8_lossy(&output.stderr);
            tracing::error!(error = error.trim(), status = %output.status, "failed to rebuild store");
        }
        Err(error) => tracing::error!(%error, "failed to rebuild store"),
    }
}

fn has_crashed(output: &Output) -> bool {
    let signal = output.status.signal().and_then(Signal::from_named_raw);
    signal.is_some_and(|signal| {
        [Signal::ABORT, Signal::SEGV, Signal::BUS, Signal::ILL].contains(&signal)
    })
}

/// Runs a command of this binary on the node directory.
fn run_command(config: &NodeConfig, arguments: &[&str]) -> std::io::Result<Output> {
    Command::new("/proc/self/exe")
        .args(arguments)
        .arg("--dir")
        .arg(vatra_config::privileges::alias(&config.dir))
        .output()
}

/// Re-executes the current binary with the repair flag set. Returns only on failure.
pub(super) fn restart_for_repair() -> anyhow::Error {
    let arguments = std::env::args_os()
        .skip(1)
        .map(|argument| vatra_config::privileges::alias(argument.as_ref()));
    let error = Command::new("/proc/self/exe")
        .args(arguments)
        .env(REPAIR_ENV_VAR, "1")
        .exec();
    anyhow!(error)
        .context("failed to restart the node to rebuild its store; run `vatra node rebuild`")
}
