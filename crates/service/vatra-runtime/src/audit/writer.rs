//! Background writer for the audit log, with group commit.
//!
//! Recording an event only queues it, so no thread blocks on the log file. Whoever is about to acknowledge an action or
//! release a record awaits its [`PendingLines`]. All lines that arrive during one write share the next.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use vatra_api_types::Failure;

use super::event::request_address;
use super::queue::{Actors, LineScope, Now, Queue, Reads};
use super::{Appender, Entry};
use crate::audit::{AuditClass, AuditEvent};
use crate::clock::wall;

/// Batching interval while nobody waits. The record ids of one client and action within a batch share a line.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before a batch that could not be written is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time that anybody waits for the log. Alerts must be delivered, and link cuts healed, even while its disk hangs.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Duration after which a write that has not returned is reported as a failure.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of records that are checked before the lock is released, so that a large export does not block the driver.
const RECORDS_PER_LOCK: usize = 1_024;

/// The state of the audit log that `vatra doctor` reports.
#[derive(Clone, Debug, Default)]
pub struct AuditHealth {
    /// The error of the last write, if it failed or hangs.
    pub error: Option<String>,
    /// Actors that have reached a bound in the current window.
    pub limited_actors: Vec<String>,
    /// Number of files beyond the usual maximum, which are kept because their lines are too recent to delete.
    pub excess_files: usize,
}

struct State {
    queue: Queue,
    /// Number of batches that have been taken from the queue.
    taken: u64,
    /// The last of those batches, until it is durable.
    in_flight: Option<InFlight>,
    error: Option<String>,
    excess_files: usize,
}

struct InFlight {
    actors: Actors,
    started: Instant,
}

impl State {
    fn new(now: Instant) -> State {
        State {
            queue: Queue::new(now),
            taken: 0,
            in_flight: None,
            error: None,
            excess_files: 0,
        }
    }

    /// Starts the next batch, and returns its entries.
    fn take(&mut self, now: Now) -> Vec<Entry> {
        let batch = self.queue.take(now);
        self.taken += 1;
        self.in_flight = (!batch.entries.is_empty()).then_some(InFlight {
            actors: batch.actors,
            started: now.instant,
        });
        batch.entries
    }

    /// Returns why the log cannot be written, if a write has failed or hangs.
    fn failure(&self, now: Instant) -> Option<String> {
        if self.error.is_some() {
            return self.error.clone();
        }

        let started = self.in_flight.as_ref()?.started;
        let is_stalled = now >= started + STALL_TIMEOUT;
        is_stalled.then(|| "its disk does not respond, or another process has locked it".to_owned())
    }

    /// Returns the number of the last batch with lines of `actor` that are not durable.
    ///
    /// Returns `None` if there is none, or if the disk fails or hangs, in which case each wait would only time out.
    fn awaited_batch(&self, actor: &str, scope: LineScope, now: Instant) -> Option<u64> {
        let in_flight = self.in_flight.as_ref();
        let is_hanging = in_flight.is_some_and(|batch| now >= batch.started + FLUSH_TIMEOUT);
        if self.error.is_some() || is_hanging {
            return None;
        }

        if self.queue.actors().contains(actor, scope) {
            return Some(self.taken + 1);
        }
        in_flight?
            .actors
            .contains(actor, scope)
            .then_some(self.taken)
    }
}

/// Lines that have been recorded, but are not durable yet.
#[must_use]
pub struct PendingLines {
    batch: u64,
    /// Fixed in advance, so that the timeouts do not add up when a sink awaits the lines of several messages in turn.
    deadline: tokio::time::Instant,
    durable_batches: watch::Receiver<u64>,
    writer: Thread,
}

impl PendingLines {
    /// Waits until the lines are durable, or until half a second after this value was created.
    pub async fn flush(mut self) {
        self.writer.unpark();

        // The writer thread logs failures and delays.
        let durable = self.durable_batches.wait_for(|count| *count >= self.batch);
        let _ = tokio::time::timeout_at(self.deadline, durable).await;
    }
}

/// Handle to the audit writer thread. The thread exits when the handle is dropped.
pub struct AuditWriter {
    state: Arc<Mutex<State>>,
    sink_failures: Mutex<BTreeMap<String, Failure>>,
    durable_batches: watch::Receiver<u64>,
    thread: Thread,
    /// Whether the node runs in paused time, which does not wait for the writer thread.
    is_simulated: bool,
}

impl AuditWriter {
    pub(crate) fn start(dir: PathBuf, is_simulated: bool) -> std::io::Result<AuditWriter> {
        let state = Arc::new(Mutex::new(State::new(Instant::now())));
        let (progress, durable_batches) = watch::channel(0);

        let weak = Arc::downgrade(&state);
        let thread = thread::Builder::new()
            .name("vatra-audit".into())
            .spawn(move || run(Appender::new(dir), &weak, &progress))?;
        Ok(AuditWriter {
            state,
            sink_failures: Mutex::default(),
            durable_batches,
            thread: thread.thread().clone(),
            is_simulated,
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
        let state = self.state.lock();
        AuditHealth {
            error: state.failure(Instant::now()),
            limited_actors: state.queue.limited_actors(),
            excess_files: state.excess_files,
        }
    }

    /// Returns the failure that is blocking each audit sink on this node, by sink name.
    pub fn sink_failures(&self) -> MutexGuard<'_, BTreeMap<String, Failure>> {
        self.sink_failures.lock()
    }

    /// Returns the lines of `actor` in `scope` that are not durable yet, or `None` if there is nothing to wait for.
    ///
    /// They include the earlier line that stands for a repeated read. Nobody waits while the log fails or hangs.
    pub fn pending_lines(&self, actor: &str, scope: LineScope) -> Option<PendingLines> {
        if self.is_simulated {
            return None;
        }

        let now = Instant::now();
        let batch = self.state.lock().awaited_batch(actor, scope, now)?;
        Some(self.lines_up_to(batch))
    }

    /// Waits until the queued events of all actors are durable, or for at most half a second.
    pub async fn flush(&self) {
        let batch = self.state.lock().taken + 1;
        self.lines_up_to(batch).flush().await;
    }

    fn lines_up_to(&self, batch: u64) -> PendingLines {
        PendingLines {
            batch,
            deadline: tokio::time::Instant::now() + FLUSH_TIMEOUT,
            durable_batches: self.durable_batches.clone(),
            writer: self.thread.clone(),
        }
    }
}

/// Writes batches until the handle is dropped. A batch that fails is retried before the next one is taken.
fn run(mut appender: Appender, state: &Weak<Mutex<State>>, durable_batches: &watch::Sender<u64>) {
    let mut batch = Vec::new();
    while let Some(state) = state.upgrade() {
        let is_retry = !batch.is_empty();
        if !is_retry {
            batch = state.lock().take(now());
        }

        let is_durable = batch.is_empty() || write(&mut appender, &batch, &state);
        if is_durable {
            batch = Vec::new();
            durable_batches.send_modify(|count| *count += 1);
        }
        drop(state);

        if !is_durable {
            thread::park_timeout(RETRY_DELAY);
        } else if !is_retry {
            thread::park_timeout(BATCH_INTERVAL);
        }
    }
}

/// Makes one attempt to write the batch that is in flight. Returns whether it is durable.
fn write(appender: &mut Appender, batch: &[Entry], state: &Mutex<State>) -> bool {
    let started = Instant::now();
    let result = appender.append(batch, wall(), true);
    let elapsed = started.elapsed();
    if elapsed >= FLUSH_TIMEOUT {
        tracing::warn!(?elapsed, "audit log is slow; responses did not wait for it");
    }

    let mut state = state.lock();
    match &result {
        Ok(()) => state.in_flight = None,
        Err(error) if state.error.is_none() => {
            tracing::error!(%error, "failed to write audit log; retrying");
        }
        Err(_) => {}
    }
    state.error = result.err().map(|error| error.to_string());
    state.excess_files = appender.excess_files;
    state.error.is_none()
}

fn now() -> Now {
    Now {
        instant: Instant::now(),
        wall: wall(),
    }
}

#[cfg(test)]
mod tests {
    use vatra_api_types::Role;
    use vatra_protocol::RecordId;
    use vatra_schema::enums::Tlp;

    use super::*;
    use crate::audit::Disclosure;
    use crate::caller::Caller;

    fn read(state: &mut State, token: &str, now: Now) {
        let reads = Reads {
            caller: &Caller::new(token, Role::Subscriber, Tlp::Red),
            disclosure: Disclosure::Read,
            action: "readAlert",
            records: &[RecordId([1; RecordId::LEN])],
        };
        state.queue.push_reads(reads, now);
    }

    #[test]
    fn actor_waits_only_for_its_own_lines() {
        let now = now();
        let mut state = State::new(now.instant);
        read(&mut state, "reader", now);

        let entry = Entry {
            at: now.wall,
            address: None,
            event: AuditEvent::done("token writer".into(), "publishAlert", Vec::new()),
        };
        state.queue.push(entry, AuditClass::Essential);

        for (actor, scope, batch) in [
            ("token reader", LineScope::Reads, Some(1)),
            ("token reader", LineScope::All, Some(1)),
            ("token writer", LineScope::All, Some(1)),
            ("token writer", LineScope::Reads, None),
            ("token other", LineScope::All, None),
        ] {
            let awaited = state.awaited_batch(actor, scope, now.instant);
            assert_eq!(awaited, batch, "{actor} {scope:?}");
        }
    }

    #[test]
    fn repeated_read_waits_for_the_first_unless_the_disk_hangs_or_fails() {
        let now = now();
        let mut state = State::new(now.instant);
        read(&mut state, "reader", now);
        assert_eq!(state.take(now).len(), 1);
        read(&mut state, "reader", now);

        let awaited = |state: &State, at| state.awaited_batch("token reader", LineScope::Reads, at);
        assert_eq!(awaited(&state, now.instant), Some(1));
        assert_eq!(awaited(&state, now.instant + FLUSH_TIMEOUT), None);

        state.error = Some("no space left on device".to_owned());
        assert_eq!(awaited(&state, now.instant), None);
    }

    #[test]
    fn write_that_does_not_return_is_a_failure() {
        let now = now();
        let mut state = State::new(now.instant);
        read(&mut state, "reader", now);
        assert_eq!(state.take(now).len(), 1);

        assert!(state.failure(now.instant + FLUSH_TIMEOUT).is_none());
        assert!(state.failure(now.instant + STALL_TIMEOUT).is_some());
    }

    #[tokio::test]
    async fn waits_for_a_hanging_disk_do_not_add_up() {
        let dir = tempfile::tempdir().unwrap();
        let writer = AuditWriter::start(dir.path().to_owned(), false).unwrap();
        let first = writer.lines_up_to(u64::MAX);
        let second = writer.lines_up_to(u64::MAX);

        first.flush().await;
        let waited = tokio::time::timeout(FLUSH_TIMEOUT / 2, second.flush()).await;
        waited.unwrap();
    }
}
