//! The thread that writes a running node's acts, so that no request and no round waits for that file.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::sync::oneshot;
use vatra_api::Act;

use crate::runtime::clock::wall;

/// Acts that wait; more are counted, and a line says how many.
const WAITING_MAX: usize = 16_384;
/// Time in which acts gather. Like ones of one caller then make one line, so that a flood does not push the past out.
const GATHER: Duration = Duration::from_millis(200);
/// Longest wait for the disk: an operator must be able to heal a cut while it hangs.
const FLUSH_MAX: Duration = Duration::from_millis(500);

enum Item {
    Act(Box<Act>),
    Flush(oneshot::Sender<()>),
}

/// The thread ends when this is dropped.
pub(crate) struct AuditWriter {
    queue: mpsc::SyncSender<Item>,
    lost: Arc<AtomicU64>,
    thread: Thread,
}

impl AuditWriter {
    pub(crate) fn start(dir: PathBuf) -> std::io::Result<AuditWriter> {
        let ((queue, items), lost) = (mpsc::sync_channel(WAITING_MAX), Arc::new(AtomicU64::new(0)));
        let count = lost.clone();
        let thread = thread::Builder::new().name("vatra-audit".into()).spawn(move || {
            while let Ok(first) = items.recv() {
                let (mut acts, mut waiting) = (Vec::new(), Vec::new());
                for item in [first].into_iter().chain(items.try_iter().take(WAITING_MAX)) {
                    match item {
                        Item::Act(act) => gather(&mut acts, *act),
                        Item::Flush(done) => waiting.push(done),
                    }
                }
                let (new, lost) =
                    (acts.iter().map(|act| act.subjects.len().max(1) as u64).sum(), count.load(Ordering::Relaxed));
                acts.extend((lost > 0).then(|| Act::done("node".into(), "loseActs", vec![lost.to_string()])));
                match super::append(&dir, wall(), &acts, !waiting.is_empty()) {
                    Ok(()) => drop(count.fetch_sub(lost, Ordering::Relaxed)),
                    Err(error) => {
                        if count.fetch_add(new, Ordering::Relaxed) == 0 {
                            tracing::error!(%error, "the audit log cannot be written; acts are counted until it can");
                        }
                    }
                }
                drop(waiting);
                thread::park_timeout(GATHER);
            }
        })?;
        Ok(AuditWriter { queue, lost, thread: thread.thread().clone() })
    }

    pub(crate) fn note(&self, act: Act) {
        if self.queue.try_send(Item::Act(Box::new(act))).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acts that are missing, and of which the log does not say so yet.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.queue.try_send(Item::Flush(done)).is_ok() {
            self.thread.unpark();
            // The thread tells of a failure.
            let _ = tokio::time::timeout(FLUSH_MAX, flushed).await;
        }
    }
}

fn gather(acts: &mut Vec<Act>, new: Act) {
    match acts.iter_mut().find(|act| (&act.by, &act.act, act.outcome) == (&new.by, &new.act, new.outcome)) {
        Some(act) if act.subjects.ends_with(&new.subjects) => {}
        Some(act) => act.subjects.extend(new.subjects),
        None => acts.push(new),
    }
}
