//! The task of one sink: it delivers events and checkpoints its progress in the site's replicated state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_sinks::{Attempt, Progress, Sink, SinkConfig, SinkStopReason};
use vatra_site::Subscription;
use vatra_stream::{Filter, PositionSet, Receipts, Start};

use super::sink_changes::audit_subjects;
use super::subscriptions::{is_readable, report};
use super::{Subscriptions, Turn};
use crate::read::RecordReader;
use crate::sink_trust::{Inspection, Settings};

/// Interval between checkpoints of a sink's cursor. Events since the last checkpoint are delivered again after a crash.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum checkpoint rate across all sinks. Each checkpoint is a disk write, so the interval grows with the number of
/// sinks.
const CHECKPOINTS_PER_SECOND: usize = 20;
/// Interval between checkpoints while a sink only skips events that do not match its filter.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before restarting a sink that failed to start or to read events.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Subscriptions {
    /// Runs a sink until it may no longer deliver. Dropping the future stops it.
    pub(super) async fn run_sink(
        self: Arc<Self>,
        name: String,
        mut subscription: Subscription,
        inspection: Arc<Inspection>,
        turn: Arc<Turn>,
    ) {
        let Some(config) = inspection
            .opened
            .as_ref()
            .and_then(|opened| opened.config())
        else {
            return;
        };

        // Delivery would replace the report, with its dead letters or open pages. A newer sibling may be able to read it.
        while !is_readable(&subscription) {
            turn.record(Attempt {
                started: Instant::now(),
                is_success: false,
            });
            sleep(RETRY_DELAY).await;

            match self
                .connectors
                .in_generation(&name, subscription.version.generation)
            {
                Some(current) => subscription = current,
                None => return,
            }
        }

        let mut subjects = audit_subjects(&name, config);
        if let Some(sink) = &inspection.settings.sink {
            subjects.push(format!("creator={}@{}", sink.token, inspection.creator));
        }
        self.context
            .audit()
            .record(AuditEvent::done("node".into(), "startSink", subjects));

        if config.audit {
            return self.run_audit_sink(name, &subscription, config).await;
        }

        let start = self.start_at(&subscription.place);
        let progress = Progress {
            report: report(&subscription),
            ..Progress::default()
        };
        let task = SinkTask {
            subscriptions: &self,
            name: &name,
            generation: subscription.version.generation,
            config,
            settings: &inspection.settings,
            turn,
            reader: self.catalog.reader(&Caller::of_sink(&name, config.tlp)),
            saved: Mutex::new(progress.clone()),
            progress: watch::Sender::new(progress),
            receipts: Mutex::default(),
        };

        tokio::select! {
            biased;
            () = task.checkpoint_progress() => {}
            () = task.deliver(start) => {}
        }
    }
}

/// One generation of a sink that is running on this node.
struct SinkTask<'a> {
    subscriptions: &'a Subscriptions,
    name: &'a str,
    generation: u64,
    config: &'a SinkConfig,
    settings: &'a Settings,
    turn: Arc<Turn>,
    reader: RecordReader,
    progress: watch::Sender<Progress>,
    /// The progress at the last checkpoint.
    saved: Mutex<Progress>,
    /// The receipts of the latest stream.
    receipts: Mutex<Receipts>,
}

impl Drop for SinkTask<'_> {
    /// Records what the receiver has accepted since the last checkpoint, so that an orderly restart does not repeat it.
    fn drop(&mut self) {
        let current = self.progress.borrow();
        if current.delivered == self.saved.lock().delivered {
            return;
        }

        // This fails if the sink has been changed, which then resumes from its last checkpoint.
        let report = serde_json::json!(current.report).to_string();
        let _ = self.subscriptions.record_progress(
            self.name,
            self.generation,
            self.done(),
            None,
            report,
        );
    }
}

impl SinkTask<'_> {
    /// Delivers events from `start`, and restarts after failures.
    async fn deliver(&self, mut start: Start) {
        loop {
            let reason = match self.deliver_from(&start).await {
                Ok(SinkStopReason::Closed) => return,
                Ok(SinkStopReason::Gone) => break,
                Ok(SinkStopReason::Unreadable(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            self.progress.send_modify(|progress| {
                progress.report.record_failure(&reason);
            });
            self.turn.record(Attempt {
                started: Instant::now(),
                is_success: false,
            });

            if let Some(done) = self.done() {
                start = Start::Saved(self.subscriptions.progress_of(done));
            }
            sleep(RETRY_DELAY).await;
        }

        tracing::warn!("receiver responded with 410 Gone; pausing sink");
        self.subscriptions.pause_automatically(
            self.name,
            self.generation,
            "the receiver responded with 410 Gone",
        );
    }

    async fn deliver_from(&self, start: &Start) -> anyhow::Result<SinkStopReason> {
        let sink = self.guarded_sink()?;
        if self.config.attention.is_some() {
            let paging = self.subscriptions.run_pager(
                self.name,
                self.generation,
                sink,
                self.config,
                self.filter()?,
                &self.turn,
            );
            match paging.await {}
        }

        let receipts = self.subscriptions.lateness.open(self.name, self.generation);
        *self.receipts.lock() = receipts.clone();

        let events = self.reader.subscribe_sink(start, self.filter()?);
        let mut events = events.with_receipts(receipts);
        if self.subscriptions.context.site().has_siblings() {
            events = events.after_failover();
        }

        let Err(reason) = sink.deliver(events, &self.progress).await;
        Ok(reason)
    }

    /// Builds a sink that audits the restricted records that it sends, and stops as soon as it may no longer deliver.
    fn guarded_sink(&self) -> anyhow::Result<Sink> {
        let context = self.subscriptions.context.clone();
        let sink = Sink::new(self.config, &context.name)?;

        // The scheduler would stop the sink too, but possibly only after one more event.
        let connectors = self.subscriptions.connectors.clone();
        let name = self.name.to_owned();
        let generation = self.generation;
        let is_permitted = move || {
            !context.has_unchecked_sinks().load(Ordering::Relaxed)
                && connectors
                    .in_generation(&name, generation)
                    .is_some_and(|sink| connectors.inspect(&name, &sink).rank > 0)
        };

        let turn = self.turn.clone();
        let sink = self.reader.audit_deliveries(sink).only_while(is_permitted);
        Ok(sink.on_attempt(move |attempt| turn.record(attempt)))
    }

    /// Returns the positions that are done, or `None` if the latest stream has completed none.
    fn done(&self) -> Option<PositionSet> {
        self.receipts.lock().done()
    }

    fn filter(&self) -> anyhow::Result<Filter> {
        Ok(Filter::default().with(&self.settings.filter)?)
    }

    async fn checkpoint_progress(&self) {
        let mut progress = self.progress.subscribe();
        let mut saved_at = Instant::now();

        while progress.changed().await.is_ok() {
            let saved = self.saved.lock().clone();

            // A new failure is saved at once, because a handover may end this task.
            let has_new_failure = |current: &Progress| {
                current.report.failing.is_some() && saved.report.failing.is_none()
            };
            let _ = timeout(
                self.checkpoint_interval(),
                progress.wait_for(has_new_failure),
            )
            .await;

            let current = progress.borrow_and_update().clone();
            let has_changed =
                current.delivered != saved.delivered || current.report != saved.report;
            let is_due =
                has_changed || (current != saved && saved_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL);
            if !is_due {
                continue;
            }

            // A failed checkpoint is retried after the stream next reports progress.
            let report = serde_json::json!(current.report).to_string();
            let result = self
                .subscriptions
                .save_progress(self.name, self.generation, self.done(), report)
                .await;
            if result.is_ok() {
                *self.saved.lock() = current;
                saved_at = Instant::now();
            }
        }
    }

    fn checkpoint_interval(&self) -> Duration {
        let count = self
            .subscriptions
            .context
            .site()
            .read(|state| state.subscriptions.len());
        let factor = u32::try_from(count.div_ceil(CHECKPOINTS_PER_SECOND)).unwrap_or(1);
        CHECKPOINT_INTERVAL * factor.max(1)
    }
}
