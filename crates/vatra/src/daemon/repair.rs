//! Automatic rebuild of the store from its entries when derived data is corrupt.
//!
//! All other rows are derived from entries, and a corrupt one would cause wrong responses indefinitely. A node that
//! finds such a row shuts down and re-executes itself with a repair flag, which guarantees that nothing in the process
//! still has the store open.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use sd_notify::NotifyState;
use vatra_node::Node;
use vatra_node::config::NodeConfig;
use vatra_node::maintenance::{self, RepairOutcome};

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

/// State of automatic store repair in this process.
pub(super) struct AutoRepair {
    /// Whether this process was started for a rebuild that then failed.
    has_failed: bool,
    /// Guard that keeps sending keep-alive notifications to the service manager until it is dropped.
    keep_alive: Option<Sender<()>>,
}

impl AutoRepair {
    /// Rebuilds the store if this process was started for that purpose. After a failure, the node continues with the
    /// existing store.
    pub(super) fn begin(config: &NodeConfig) -> AutoRepair {
        if std::env::var_os(REPAIR_ENV_VAR).is_none() {
            return AutoRepair {
                has_failed: false,
                keep_alive: None,
            };
        }

        let keep_alive = Some(keep_alive());
        AutoRepair {
            has_failed: !repair(config),
            keep_alive,
        }
    }

    /// Stops the keep-alive notifications. The node is now serving and notifies the watchdog itself.
    pub(super) fn finish_startup(&mut self) {
        self.keep_alive = None;
    }

    /// Returns whether an automatic rebuild may be attempted.
    fn may_rebuild(&self, config: &NodeConfig) -> bool {
        // Each rebuild keeps the old store, so repeated rebuilds would fill a disk that keeps corrupting data.
        !self.has_failed && maintenance::earlier_repair(config).is_none()
    }

    /// Returns whether a store that failed to open should be rebuilt.
    pub(super) fn can_fix_open_failure(&self, config: &NodeConfig) -> bool {
        self.may_rebuild(config) && maintenance::has_non_entry_corruption(config)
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
                let old_store = maintenance::earlier_repair(config);
                tracing::error!(
                    old_store = old_store
                        .map(|old_store| tracing::field::display(old_store.display().to_string())),
                    "store is corrupt and a rebuild was already attempted; check the disk, then run `vatra fsck \
                         --repair`"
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

/// Rebuilds the store. Returns `false` on failure, in which case the store is unchanged.
fn repair(config: &NodeConfig) -> bool {
    tracing::warn!("rebuilding store from its entries");
    let started = Instant::now();
    match maintenance::repair(config, vatra_node::wall(), |_, _| ()) {
        Ok(RepairOutcome {
            kept,
            entries,
            lost,
        }) => {
            let elapsed = started.elapsed();
            let old_store = kept.display();
            tracing::warn!(entries, lost, ?elapsed, %old_store, "rebuilt store; check the disk, then delete the old store");
            true
        }
        Err(error) => {
            tracing::error!(
                error = format!("{error:#}"),
                "failed to rebuild store; it is unchanged"
            );
            false
        }
    }
}

/// Re-executes the current binary with the repair flag set. Returns only on failure.
pub(super) fn restart_for_repair() -> anyhow::Error {
    let arguments = std::env::args_os()
        .skip(1)
        .map(|argument| vatra_node::privileges::alias(argument.as_ref()));
    let error = Command::new("/proc/self/exe")
        .args(arguments)
        .env(REPAIR_ENV_VAR, "1")
        .exec();
    anyhow!(error)
        .context("failed to restart the node to rebuild its store; run `vatra fsck --repair`")
}
