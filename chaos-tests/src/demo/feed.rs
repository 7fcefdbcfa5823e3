//! Background load for the demo: a steady stream of alerts published on every node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use crate::corpus::Corpus;
use crate::lab::{Client, Lab};

/// Interval between two alerts on one node.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(150);
/// Size of the range of corpus numbers reserved for each node.
const NUMBERS_PER_NODE: u64 = 100_000;

/// An alert that a node has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct AckedAlert {
    /// Index of the publishing node.
    pub(super) node: usize,
    /// ID of the alert.
    pub(super) id: String,
    /// Latency from the request to the acknowledgement.
    pub(super) latency: Duration,
}

/// Threads that publish on all nodes until stopped.
pub(super) struct Feed {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<anyhow::Result<Vec<AckedAlert>>>>,
}

impl Feed {
    pub(super) fn start(lab: &Lab, corpus: &Corpus, first_number: u64) -> anyhow::Result<Feed> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::with_capacity(lab.len());
        for (index, node) in lab.nodes().iter().enumerate() {
            let client = node.client().clone();
            let corpus = corpus.clone();
            let stop = Arc::clone(&stop);
            let first = first_number + NUMBERS_PER_NODE * index as u64;
            let thread = std::thread::Builder::new().name(format!("feed {}", node.name()));
            threads.push(thread.spawn(move || publish(&client, &corpus, index, first, &stop))?);
        }

        Ok(Feed { stop, threads })
    }

    /// Stops publishing and returns the acknowledged alerts. Fails if any publish request failed.
    pub(super) fn stop(mut self) -> anyhow::Result<Vec<AckedAlert>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut acked = Vec::new();
        for thread in self.threads.drain(..) {
            acked.extend(
                thread
                    .join()
                    .map_err(|_| anyhow!("publisher thread panicked"))??,
            );
        }

        Ok(acked)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn publish(
    client: &Client,
    corpus: &Corpus,
    node: usize,
    first: u64,
    stop: &AtomicBool,
) -> anyhow::Result<Vec<AckedAlert>> {
    let mut acked = Vec::new();
    let begin = Instant::now();
    for number in 0u32.. {
        let due = begin + PUBLISH_INTERVAL * number;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        if stop.load(Ordering::Relaxed) {
            break;
        }

        let sent = Instant::now();
        let published = client
            .publish(&corpus.alert(first + u64::from(number)))
            .with_context(|| format!("failed to publish on {}", client.url()))?;
        acked.push(AckedAlert {
            node,
            id: published.id,
            latency: sent.elapsed(),
        });
    }

    Ok(acked)
}
