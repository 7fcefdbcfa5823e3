//! Detection of stalled disk writes.
//!
//! A write can take minutes or never finish, and it cannot be cancelled. Tracking its duration lets other threads
//! reject new requests instead of queueing them behind it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use vatra_api_types::{ServiceError, ServiceErrorKind};

use crate::health::metrics::Metrics;

/// Duration after which a write counts as stalled and new write requests are rejected.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Tracker for the start time of the current write, and for commit metrics.
#[derive(Debug)]
pub struct DiskWait {
    since: Mutex<Option<Instant>>,
    commits: Counter,
    commits_failed: Counter,
    commit_seconds: Histogram,
}

impl DiskWait {
    pub(crate) fn new(metrics: &Metrics) -> DiskWait {
        DiskWait {
            since: Mutex::default(),
            commits: metrics.commits.clone(),
            commits_failed: metrics.commits_failed.clone(),
            commit_seconds: metrics.commit_seconds.clone(),
        }
    }

    /// Runs a commit like `track`, and records its outcome and duration in the metrics.
    pub(crate) fn commit<E>(&self, write: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let began = Instant::now();
        let written = self.track(write);
        match written {
            Ok(()) => {
                self.commits.inc();
                self.commit_seconds.observe(began.elapsed().as_secs_f64());
            }
            Err(_) => drop(self.commits_failed.inc()),
        }

        written
    }

    /// Runs `write` and exposes its start time to other threads until it returns.
    pub(crate) fn track<T>(&self, write: impl FnOnce() -> T) -> T {
        self.set(Some(Instant::now()));
        let result = write();
        self.set(None);
        result
    }

    /// Returns the start time of the write in progress, if there is one.
    pub(crate) fn write_started_at(&self) -> Option<Instant> {
        *self.since.lock()
    }

    /// Checks that the disk is responsive.
    ///
    /// # Errors
    /// Fails if the current write has taken longer than the stall threshold.
    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        let Some(waited) = self
            .write_started_at()
            .map(|since| since.elapsed())
            .filter(|waited| *waited > STALL_THRESHOLD)
        else {
            return Ok(());
        };

        let detail = format!(
            "a disk write has been stalled for {} s; reads still work",
            waited.as_secs()
        );
        Err(ServiceError::new(ServiceErrorKind::Unavailable, detail)
            .with_remedy("check the disk and the system log; the node resumes automatically when the disk recovers"))
    }

    fn set(&self, since: Option<Instant>) {
        *self.since.lock() = since;
    }
}
