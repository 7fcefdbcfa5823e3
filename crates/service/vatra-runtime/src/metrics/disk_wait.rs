//! Detection of stalled disk writes.
//!
//! A write can take minutes or never finish, and it cannot be cancelled. Tracking its duration lets other threads
//! reject new requests instead of queueing them behind it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_core::DiskObserver;

use crate::metrics::Metrics;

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
    /// What to do about a stalled write.
    pub const REMEDY: &str =
        "check the disk and the system log; the node resumes automatically when the disk recovers";

    pub(crate) fn new(metrics: &Metrics) -> DiskWait {
        DiskWait {
            since: Mutex::default(),
            commits: metrics.commits.clone(),
            commits_failed: metrics.commits_failed.clone(),
            commit_seconds: metrics.commit_seconds.clone(),
        }
    }

    /// Returns the start time of the write in progress, if there is one.
    pub fn write_started_at(&self) -> Option<Instant> {
        *self.since.lock()
    }

    /// Returns the duration of the write in progress, if it exceeds the stall threshold.
    pub fn stalled_for(&self) -> Option<Duration> {
        let waited = self.write_started_at()?.elapsed();
        (waited > STALL_THRESHOLD).then_some(waited)
    }

    /// Checks that the disk is responsive.
    ///
    /// # Errors
    /// Fails if the current write has taken longer than the stall threshold.
    pub fn check(&self) -> Result<(), ServiceError> {
        let Some(waited) = self.stalled_for() else {
            return Ok(());
        };

        let detail = format!(
            "a disk write has been stalled for {} s; reads still work",
            waited.as_secs()
        );
        Err(ServiceError::new(ServiceErrorKind::Unavailable, detail).with_remedy(DiskWait::REMEDY))
    }
}

impl DiskObserver for DiskWait {
    fn write_started(&self) {
        *self.since.lock() = Some(Instant::now());
    }

    fn commit_finished(&self, is_durable: bool) {
        let started = self.since.lock().take();
        if !is_durable {
            self.commits_failed.inc();
            return;
        }

        self.commits.inc();
        if let Some(started) = started {
            self.commit_seconds.observe(started.elapsed().as_secs_f64());
        }
    }

    fn file_write_finished(&self) {
        *self.since.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn slow_write_is_stalled_until_it_ends() {
        let disk = DiskWait::new(&Metrics::register(&mut Registry::default()));
        let endings: [fn(&DiskWait); 3] = [
            |disk| disk.commit_finished(true),
            |disk| disk.commit_finished(false),
            DiskWait::file_write_finished,
        ];

        for end in endings {
            disk.write_started();
            *disk.since.lock().as_mut().unwrap() -= Duration::from_secs(6);
            assert!(disk.check().is_err());

            end(&disk);
            assert!(disk.check().is_ok());
        }
    }
}
