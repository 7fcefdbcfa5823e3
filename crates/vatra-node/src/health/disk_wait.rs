//! Whether the driver waits for its disk. A disk may take minutes over a write, or never finish it: nothing can be taken
//! back then, but readers and callers need not wait along.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use vatra_api::{ServiceError, ServiceErrorKind};

use crate::health::metrics::Metrics;

/// How long a write takes before callers are told instead of waiting for it.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// Since when the present write is under way, and how long writes take.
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

    /// The same of a commit, which is counted.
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

    /// Writes, and lets others see meanwhile that this thread waits.
    pub(crate) fn track<T>(&self, write: impl FnOnce() -> T) -> T {
        self.set(Some(Instant::now()));
        let result = write();
        self.set(None);
        result
    }

    /// When the write under way began, if there is one.
    pub(crate) fn write_started_at(&self) -> Option<Instant> {
        *self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refuses what would have to wait for a disk that does not answer.
    ///
    /// # Errors
    /// The write under way has taken too long already.
    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        let Some(waited) =
            self.write_started_at().map(|since| since.elapsed()).filter(|waited| *waited > STALL_THRESHOLD)
        else {
            return Ok(());
        };
        let detail = format!("a disk write has been stalled for {} s; reads still work", waited.as_secs());
        Err(ServiceError::new(ServiceErrorKind::Unavailable, detail)
            .with_remedy("check the disk and the system log; the node resumes automatically when the disk recovers"))
    }

    fn set(&self, since: Option<Instant>) {
        *self.since.lock().unwrap_or_else(PoisonError::into_inner) = since;
    }
}
