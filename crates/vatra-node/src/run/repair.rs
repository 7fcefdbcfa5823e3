//! Making the store anew from its entries when anything else in it is damaged.
//!
//! All else follows from entries, so wrong rows would give wrong answers for ever. A running node that meets such a row stops
//! and starts itself again with the order to repair: nothing of the old process is left that could hold the store.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use anyhow::anyhow;
use sd_notify::NotifyState;
use vatra_store::{Health, ReadOnlyReason, Reader};

use super::notify;
use crate::config::NodeConfig;
use crate::maintenance::{self, RepairOutcome};

/// Variable of the environment by which a node orders itself to begin with a repair.
const REPAIR_ENV_VAR: &str = "VATRA_REPAIR";
/// Time between looks whether a damaged row was met.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two keep-alives during a repair and the start after it; the watchdog waits for 30 seconds.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Time that a keep-alive gives a start, in microseconds.
const START_TIMEOUT_EXTENSION_US: u32 = 60_000_000;

/// What this process may still do about a damaged store.
pub(super) struct AutoRepair {
    /// It was started for a repair, which failed.
    has_failed: bool,
    /// As long as it is there, the service manager hears that this process goes on.
    keep_alive: Option<Sender<()>>,
}

impl AutoRepair {
    /// Makes the store anew, if this process was started for that. If it fails, the node goes on with what it has.
    pub(super) fn begin(config: &NodeConfig) -> AutoRepair {
        if std::env::var_os(REPAIR_ENV_VAR).is_none() {
            return AutoRepair { has_failed: false, keep_alive: None };
        }
        let keep_alive = Some(keep_alive());
        AutoRepair { has_failed: !repair(config), keep_alive }
    }

    /// The node serves, and tells the watchdog by itself.
    pub(super) fn finish_startup(&mut self) {
        self.keep_alive = None;
    }

    /// Whether a store that does not open, or in which a damaged row was met, is to be made anew.
    fn may_rebuild(&self, config: &NodeConfig) -> bool {
        // A disk that goes on to damage what it holds would be filled with copies.
        !self.has_failed && maintenance::earlier_repair(config).is_none()
    }

    /// Whether a repair helps a store that does not open.
    pub(super) fn can_fix_open_failure(&self, config: &NodeConfig) -> bool {
        self.may_rebuild(config) && maintenance::has_non_entry_corruption(config)
    }

    /// Waits until a damaged row was met that is no entry, and a repair is to be tried.
    pub(super) async fn wait_until_needed(&self, config: &NodeConfig, reader: &Reader) {
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        let mut is_logged = false;
        loop {
            ticks.tick().await;
            // An engine that met damage in its own structure takes no writes until the store is made anew.
            let is_engine_intact = !matches!(reader.health(), Health::ReadOnly { reason: ReadOnlyReason::Corrupt, .. });
            if is_engine_intact && !reader.needs_rebuild() {
                continue;
            }
            if self.may_rebuild(config) {
                return;
            }
            if !is_logged {
                let old_store = maintenance::earlier_repair(config);
                tracing::error!(
                    kept = old_store.map(|old_store| tracing::field::display(old_store.display().to_string())),
                    "store is corrupt and a rebuild was already attempted; check the disk, then run `vatra fsck \
                         --repair`"
                );
            }
            is_logged = true;
        }
    }
}

/// Tells the service manager that this process goes on, until the result is dropped.
fn keep_alive() -> Sender<()> {
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            notify(&[NotifyState::ExtendTimeoutUsec(START_TIMEOUT_EXTENSION_US), NotifyState::Watchdog]);
            if ended.recv_timeout(KEEP_ALIVE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
    });
    sender
}

/// Makes the store anew; `false` if that failed, and the store is as it was.
fn repair(config: &NodeConfig) -> bool {
    tracing::warn!("rebuilding store from its entries");
    let started = Instant::now();
    match maintenance::repair(config, crate::wall(), |_, _| ()) {
        Ok(RepairOutcome { kept, entries, lost }) => {
            let (took, kept) = (started.elapsed(), kept.display());
            tracing::warn!(entries, lost, ?took, %kept, "rebuilt store; check the disk, then delete the old store");
            true
        }
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "failed to rebuild store; it is unchanged");
            false
        }
    }
}

/// Starts this program again in this process, with the order to repair. Comes back only if that fails.
pub(super) fn restart_for_repair() -> anyhow::Error {
    let error = Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).env(REPAIR_ENV_VAR, "1").exec();
    anyhow!(error).context("failed to restart the node to rebuild its store; run `vatra fsck --repair`")
}
