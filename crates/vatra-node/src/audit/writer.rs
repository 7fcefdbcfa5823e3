//! Background writer for the audit log, so that requests and core rounds never block on the log file.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use vatra_api::AuditEvent;

use crate::runtime::clock::wall;

/// Maximum number of queued items. Further events are dropped, and their count is recorded in the log.
const QUEUE_MAX: usize = 16_384;
/// Batching interval. Similar events from one client within a batch are merged into one line, so that a flood of
/// requests cannot rotate older events out of the log.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum time that a flush waits for the disk. An operator must be able to heal a link cut even while the disk hangs.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

enum Item {
    Event(Box<AuditEvent>),
    Flush(oneshot::Sender<()>),
}

/// Handle to the audit writer thread. The thread exits when the handle is dropped.
pub(crate) struct AuditWriter {
    queue: mpsc::SyncSender<Item>,
    lost: Arc<AtomicU64>,
    thread: Thread,
}

impl AuditWriter {
    pub(crate) fn start(dir: PathBuf) -> std::io::Result<AuditWriter> {
        let ((queue, items), lost) = (mpsc::sync_channel(QUEUE_MAX), Arc::new(AtomicU64::new(0)));
        let count = lost.clone();
        let thread = thread::Builder::new().name("vatra-audit".into()).spawn(move || {
            while let Ok(first) = items.recv() {
                let (mut events, mut flush_waiters) = (Vec::new(), Vec::new());
                for item in [first].into_iter().chain(items.try_iter().take(QUEUE_MAX)) {
                    match item {
                        Item::Event(act) => merge_event(&mut events, *act),
                        Item::Flush(done) => flush_waiters.push(done),
                    }
                }
                let (new, lost) =
                    (events.iter().map(|act| act.subjects.len().max(1) as u64).sum(), count.load(Ordering::Relaxed));
                events.extend((lost > 0).then(|| AuditEvent::done("node".into(), "loseActs", vec![lost.to_string()])));
                match super::append(&dir, wall(), &events, !flush_waiters.is_empty()) {
                    Ok(()) => drop(count.fetch_sub(lost, Ordering::Relaxed)),
                    Err(error) => {
                        if count.fetch_add(new, Ordering::Relaxed) == 0 {
                            tracing::error!(%error, "failed to write audit log; dropping and counting events until writes succeed");
                        }
                    }
                }
                // Dropping the senders wakes the tasks that are waiting in `flush`.
                drop(flush_waiters);
                thread::park_timeout(BATCH_INTERVAL);
            }
        })?;
        Ok(AuditWriter { queue, lost, thread: thread.thread().clone() })
    }

    pub(crate) fn record(&self, event: AuditEvent) {
        if self.queue.try_send(Item::Event(Box::new(event))).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of dropped events whose loss has not been recorded in the log yet.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.queue.try_send(Item::Flush(done)).is_ok() {
            self.thread.unpark();
            // The writer thread logs failures.
            let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
        }
    }
}

fn merge_event(events: &mut Vec<AuditEvent>, new: AuditEvent) {
    match events
        .iter_mut()
        .find(|event| (&event.actor, &event.action, event.outcome) == (&new.actor, &new.action, new.outcome))
    {
        Some(event) if event.subjects.ends_with(&new.subjects) => {}
        Some(event) => event.subjects.extend(new.subjects),
        None => events.push(new),
    }
}
