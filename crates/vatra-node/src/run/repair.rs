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
use crate::maintenance::{self, Repaired};

/// Variable of the environment by which a node orders itself to begin with a repair.
const ORDER: &str = "VATRA_REPAIR";
/// Time between looks whether a damaged row was met.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Time between two keep-alives during a repair and the start after it; the watchdog waits for 30 seconds.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(10);
/// Time that a keep-alive gives a start, in microseconds.
const START_US: u32 = 60_000_000;

/// What this process may still do about a damaged store.
pub(super) struct Repairs {
    /// It was started for a repair, which failed.
    has_failed: bool,
    /// As long as it is there, the service manager hears that this process goes on.
    keep_alive: Option<Sender<()>>,
}

impl Repairs {
    /// Makes the store anew, if this process was started for that. If it fails, the node goes on with what it has.
    pub(super) fn begin(config: &NodeConfig) -> Repairs {
        if std::env::var_os(ORDER).is_none() {
            return Repairs { has_failed: false, keep_alive: None };
        }
        let keep_alive = Some(keep_alive());
        Repairs { has_failed: !repair(config), keep_alive }
    }

    /// The node serves, and tells the watchdog by itself.
    pub(super) fn end_start(&mut self) {
        self.keep_alive = None;
    }

    /// Whether a store that does not open, or in which a damaged row was met, is to be made anew.
    fn may_help(&self, config: &NodeConfig) -> bool {
        // A disk that goes on to damage what it holds would be filled with copies.
        !self.has_failed && maintenance::earlier_repair(config).is_none()
    }

    /// Whether a repair helps a store that does not open.
    pub(super) fn can_open(&self, config: &NodeConfig) -> bool {
        self.may_help(config) && maintenance::is_damaged_beyond_entries(config)
    }

    /// Waits until a damaged row was met that is no entry, and a repair is to be tried.
    pub(super) async fn is_needed(&self, config: &NodeConfig, reader: &Reader) {
        let mut looks = tokio::time::interval(LOOK_EVERY);
        let mut is_told = false;
        loop {
            looks.tick().await;
            // An engine that met damage in its own structure takes no writes until the store is made anew.
            let takes_writes = !matches!(reader.health(), Health::ReadOnly { reason: ReadOnlyReason::Damaged, .. });
            if takes_writes && !reader.is_damaged_beyond_entries() {
                continue;
            }
            if self.may_help(config) {
                return;
            }
            if !is_told {
                let kept = maintenance::earlier_repair(config);
                tracing::error!(
                    kept = kept.map(|kept| tracing::field::display(kept.display().to_string())),
                    "more than entries is damaged after a repair: look at the disk, then run `vatra fsck --repair`"
                );
            }
            is_told = true;
        }
    }
}

/// Tells the service manager that this process goes on, until the result is dropped.
fn keep_alive() -> Sender<()> {
    let (sender, ended) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            notify(&[NotifyState::ExtendTimeoutUsec(START_US), NotifyState::Watchdog]);
            if ended.recv_timeout(KEEP_ALIVE_EVERY) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
    });
    sender
}

/// Makes the store anew; `false` if that failed, and the store is as it was.
fn repair(config: &NodeConfig) -> bool {
    tracing::warn!("the store is made anew from its entries");
    let started = Instant::now();
    match maintenance::repair(config, crate::wall(), |_, _| ()) {
        Ok(Repaired { kept, entries, lost }) => {
            let (took, kept) = (started.elapsed(), kept.display());
            tracing::warn!(entries, lost, ?took, %kept, "the store was made anew: look at the disk, then remove the old one");
            true
        }
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "the store could not be made anew and stays as it is");
            false
        }
    }
}

/// Starts this program again in this process, with the order to repair. Comes back only if that fails.
pub(super) fn start_again() -> anyhow::Error {
    let error = Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).env(ORDER, "1").exec();
    anyhow!(error).context("the node cannot start itself again to repair its store; run `vatra fsck --repair`")
}
