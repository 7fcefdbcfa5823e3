//! Background writer for the audit log, so that requests and core rounds never block on the log file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use vatra_api_types::Failure;

use super::event::request_address;
use super::queue::{Now, Queue, Reads};
use super::{Appender, Entry};
use crate::audit::{AuditClass, AuditEvent};
use crate::clock::wall;

/// Batching interval. The record ids of one client and action within a batch share a line.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before a batch that could not be written is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time that a flush waits for the disk. An operator must be able to heal a link cut even while the disk hangs.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of records that are checked before the lock is released, so that a large export does not block the driver.
const RECORDS_PER_LOCK: usize = 1_024;

/// The state of the audit log that `vatra doctor` reports.
#[derive(Clone, Debug, Default)]
pub struct AuditHealth {
    /// The error of the last write, if it failed.
    pub error: Option<String>,
    /// Actors that have reached a bound in the current window.
    pub limited_actors: Vec<String>,
    /// Number of files beyond the usual maximum, which are kept because their lines are too recent to delete.
    pub excess_files: usize,
}

struct State {
    queue: Queue,
    /// Dropping these senders wakes the tasks that are waiting in [`AuditWriter::flush`].
    flush_waiters: Vec<oneshot::Sender<()>>,
    error: Option<String>,
    excess_files: usize,
}

/// Handle to the audit writer thread. The thread exits when the handle is dropped.
pub struct AuditWriter {
    state: Arc<Mutex<State>>,
    sink_failures: Mutex<BTreeMap<String, Failure>>,
    thread: Thread,
}

impl AuditWriter {
    pub(crate) fn start(dir: PathBuf) -> std::io::Result<AuditWriter> {
        let queue = Queue::new(Instant::now());
        let state = Arc::new(Mutex::new(State {
            queue,
            flush_waiters: Vec::new(),
            error: None,
            excess_files: 0,
        }));

        let weak = Arc::downgrade(&state);
        let thread = thread::Builder::new()
            .name("vatra-audit".into())
            .spawn(move || run(Appender::new(dir), &weak))?;
        Ok(AuditWriter {
            state,
            sink_failures: Mutex::default(),
            thread: thread.thread().clone(),
        })
    }

    /// Queues an event. If the current task is handling an API request, the event carries the client's address.
    pub fn record(&self, event: AuditEvent) {
        let class = event.class();
        self.record_request(event, class, request_address());
    }

    /// Queues an event of `class` that a request from `address` has caused.
    pub fn record_request(&self, event: AuditEvent, class: AuditClass, address: Option<IpAddr>) {
        self.state.lock().queue.push(
            Entry {
                at: wall(),
                address,
                event,
            },
            class,
        );
    }

    /// Queues the events for restricted records that a client has received.
    pub fn record_reads(&self, reads: Reads<'_>) {
        let now = now();
        for records in reads.records.chunks(RECORDS_PER_LOCK) {
            self.state
                .lock()
                .queue
                .push_reads(Reads { records, ..reads }, now);
        }
    }

    /// Queues the counts of all omitted events, without waiting until they are due.
    pub fn summarise(&self) {
        self.state.lock().queue.summarise(now(), true);
    }

    /// Returns the state of the log, for the health rules.
    pub fn health(&self) -> AuditHealth {
        let State {
            queue,
            error,
            excess_files,
            ..
        } = &*self.state.lock();
        AuditHealth {
            error: error.clone(),
            limited_actors: queue.limited_actors(),
            excess_files: *excess_files,
        }
    }

    /// Returns the failure that is blocking each audit sink on this node, by sink name.
    pub fn sink_failures(&self) -> MutexGuard<'_, BTreeMap<String, Failure>> {
        self.sink_failures.lock()
    }

    /// Waits until the queued events are durable, or for at most half a second.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        {
            let waiters = &mut self.state.lock().flush_waiters;
            waiters.retain(|waiter| !waiter.is_closed());
            waiters.push(done);
        }

        self.thread.unpark();

        // The writer thread logs failures.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
    }
}

/// Writes batches until the handle is dropped. A batch that fails is retried before the next one is taken.
fn run(mut appender: Appender, state: &Weak<Mutex<State>>) {
    let mut batch = Vec::new();
    while let Some(state) = state.upgrade() {
        let mut flush_waiters = Vec::new();
        if batch.is_empty() {
            let mut state = state.lock();
            batch = state.queue.take(now());
            flush_waiters = std::mem::take(&mut state.flush_waiters);
        }

        if !batch.is_empty() || !flush_waiters.is_empty() {
            let result = appender.append(&batch, wall(), !flush_waiters.is_empty());
            if result.is_ok() {
                batch = Vec::new();
            }

            let mut state = state.lock();
            if let Err(error) = &result
                && state.error.is_none()
            {
                tracing::error!(%error, "failed to write audit log; retrying");
            }
            state.error = result.err().map(|error| error.to_string());
            state.excess_files = appender.excess_files;
        }

        drop(flush_waiters);
        drop(state);
        let delay = if batch.is_empty() {
            BATCH_INTERVAL
        } else {
            RETRY_DELAY
        };
        thread::park_timeout(delay);
    }
}

fn now() -> Now {
    Now {
        instant: Instant::now(),
        wall: wall(),
    }
}
