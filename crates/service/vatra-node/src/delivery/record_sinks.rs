//! The task of a sink for the events of records: it follows the stream, and checkpoints its progress.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::ServiceError;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_sinks::{
    AlertVersion, Attempt, AuditFuture, Evidence, HistoryFuture, Progress, Sink, SinkHost,
    SinkKind, SinkStopReason, stream_filter,
};
use vatra_site::{SiteState, Standby};
use vatra_stream::{Filter, Parked, Receipts, Start, Subscription};

use super::bookmark::{Bookmark, SharedHistory};
use super::checkpoints::{self, CHECKPOINT_INTERVAL, Checkpoints, Observation, Reason};
use super::lateness::Lateness;
use super::passed::Passed;
use super::portable_cursors::PortableCursors;
use super::progress::{ProgressWriter, SinkProgress, kind};
use super::repairs::Repairs;
use super::selected_sink::{RETRY_DELAY, SelectedSink};
use crate::read::{Catalog, RecordReader};

/// Time that a sink has to finish its request when it is handed over, and then to save its progress.
pub(super) const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a successor waits for that. It includes one poll of the offers by each of the two nodes.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct RecordSinkTask {
    pub(super) sink: Arc<SelectedSink>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) lateness: Arc<Lateness>,
    pub(super) writer: ProgressWriter<kind::RecordSink>,
    pub(super) history: Arc<SharedHistory>,
    /// Whether the node is stopping. It waits until no task has a receiver.
    pub(super) is_stopping: watch::Sender<bool>,
}

/// The part of the task that delivers, and what the checkpoints read of it.
struct Run<'a> {
    task: &'a RecordSinkTask,
    progress: watch::Sender<Progress>,
    /// The receipts of the latest stream.
    receipts: Mutex<Receipts>,
    /// The progress beyond the parked records, as this run has found it.
    inherited: Option<Passed>,
    /// The point that this progress reaches next.
    passed_points: Mutex<PortableCursors>,
    repairs: Arc<Repairs>,
}

/// What the node provides to a record sink.
struct Host {
    sink: Arc<SelectedSink>,
    reader: RecordReader,
    /// The filter of its stream.
    filter: Filter,
    has_default_mail_filter: bool,
    history: Arc<SharedHistory>,
    repairs: Arc<Repairs>,
    is_stopping: watch::Sender<bool>,
}

impl RecordSinkTask {
    /// Delivers events until the sink stops or moves, and then passes its progress to the siblings. Dropping the future
    /// stops the sink at once.
    pub(super) async fn run(self) {
        self.await_handover().await;
        let Some(found) = self.sink.begin().await else {
            return;
        };

        let start = self.writer.start_at(&found);
        let progress = Progress {
            report: Bookmark::of(&found).report(),
            ..Progress::default()
        };
        let inherited = Bookmark::of(&found).handover.passed;
        let mut checkpoints = Checkpoints::new(progress.clone(), found, Instant::now());
        let run = Run {
            task: &self,
            progress: watch::Sender::new(progress),
            receipts: Mutex::default(),
            inherited,
            passed_points: Mutex::default(),
            repairs: Arc::new(Repairs::new(&self.sink, &self.catalog)),
        };

        let announcement = self.sink.context.site().begin_run(&self.sink.name);
        let mut is_stopping = self.is_stopping.subscribe();
        tokio::select! {
            biased;
            () = run.finish_request(&mut is_stopping) => {}
            never = run.keep_saved(&mut checkpoints) => match never {},
            () = run.deliver(start) => {}
        }

        // If this fails, the successor repeats the events since the last checkpoint.
        if run.progress.borrow().result_count > 0 {
            let _ = timeout(FINISH_TIMEOUT, run.save(&mut checkpoints, Reason::Handover)).await;
            self.writer.share();
        }
        drop(announcement);

        // The scheduler would start a task that has ended again.
        if *is_stopping.borrow() {
            drop(is_stopping);
            std::future::pending().await
        }
    }

    /// Gives a sibling that still delivers the sink time to pass its progress on.
    async fn await_handover(&self) {
        let site = self.sink.context.site();
        let mut offers = site.offer_changes();

        // The first offer of a sibling for a new sink would otherwise look like its return, and cause a repair.
        let current = self.sink.current();
        let is_new = current.is_some_and(|it| it.acknowledgements == 0);
        let expects_offers = is_new && site.unlinked_siblings().is_empty();
        let is_awaited = |standby| match standby {
            Standby::Running => true,
            Standby::Absent => expects_offers,
            Standby::Idle { .. } => false,
        };

        let must_wait = || site.standbys(&self.sink.name).into_values().any(is_awaited);
        let handover = async { while must_wait() && offers.changed().await.is_ok() {} };
        let _ = timeout(HANDOVER_TIMEOUT, handover).await;
    }
}

impl Run<'_> {
    /// Waits until the node stops or the sink moves, and then for the request in flight. [`Host`] permits no new one.
    async fn finish_request(&self, is_stopping: &mut watch::Receiver<bool>) {
        tokio::select! {
            () = self.task.sink.turn.displaced() => {}
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }

        let mut progress = self.progress.subscribe();
        let _ = timeout(FINISH_TIMEOUT, progress.wait_for(|it| !it.is_sending)).await;
    }

    /// Delivers events from `start`, and restarts after failures.
    async fn deliver(&self, mut start: Start) {
        let sink = &self.task.sink;
        loop {
            let reason = match self.deliver_from(&start).await {
                Ok(SinkStopReason::Closed) => return,
                Ok(SinkStopReason::Gone) => break,
                Ok(SinkStopReason::Unreadable(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };

            tracing::debug!("failed to start or to read events; retrying");
            self.progress.send_modify(|progress| {
                progress.report.record_failure(&reason);
            });
            sink.turn.record_failure();

            let done = self.receipts.lock().done();
            if let Some(done) = done {
                start = self.task.writer.start_after(done);
            }
            sleep(RETRY_DELAY).await;
        }

        tracing::warn!("receiver responded with 410 Gone; pausing sink");
        let reason = "the receiver responded with 410 Gone";
        sink.connectors
            .pause_automatically(&sink.name, sink.generation, reason);
    }

    async fn deliver_from(&self, start: &Start) -> anyhow::Result<SinkStopReason> {
        let task = self.task;
        let selected = &task.sink;
        let filter = selected.filter()?;
        let host = Arc::new(Host {
            sink: selected.clone(),
            reader: task.catalog.reader(&selected.caller()),
            filter: stream_filter(&filter)?,
            has_default_mail_filter: filter == Filter::default_for_mail(),
            history: task.history.clone(),
            repairs: self.repairs.clone(),
            is_stopping: task.is_stopping.clone(),
        });
        let node = &selected.context.name;
        let sink = Sink::new(&selected.config, node, &task.history.messages, host.clone())?;

        let receipts = task.lateness.open(&selected.name, selected.generation);
        *self.receipts.lock() = receipts.clone();

        let events = host.subscribe(start, self.inherited.as_ref());
        let mut events = events.with_receipts(receipts);
        if selected.context.site().has_siblings() {
            events = events.after_failover();
        }

        self.repairs.restart();
        tokio::select! {
            never = self.repairs.schedule_for_people() => match never {},
            Err(reason) = sink.deliver(events, &self.progress) => Ok(reason),
        }
    }

    /// Saves the progress whenever the site's state lacks some of it.
    async fn keep_saved(&self, checkpoints: &mut Checkpoints) -> ! {
        let sink = &self.task.sink;
        let mut progress = self.progress.subscribe();
        loop {
            let count = sink.context.site().read(|state| state.subscriptions.len());
            let failure = progress.wait_for(|it| checkpoints.has_new_failure(it));
            let _ = timeout(checkpoints::interval(count), failure).await;

            // The scheduler is about to stop a sink that has left its generation.
            let Some(known) = sink.current() else {
                std::future::pending::<!>().await;
            };
            let Some(reason) = checkpoints.decide(&self.observe(), &known, Instant::now()) else {
                continue;
            };

            if let Err(error) = self.save(checkpoints, reason).await {
                tracing::debug!(%error, "failed to save progress; retrying");
                sleep(CHECKPOINT_INTERVAL).await;
            }
        }
    }

    async fn save(
        &self,
        checkpoints: &mut Checkpoints,
        reason: Reason,
    ) -> Result<(), ServiceError> {
        let task = self.task;
        let before = self.observe();
        let end = task.sink.context.stream_point().await?;

        if let Some(known) = task.sink.current()
            && let Some(own_state) = checkpoints.state_to_restore(&known)
        {
            tracing::debug!("a sibling has saved other dead letters; restoring own progress");
            task.writer.restore(own_state);
        }

        // These are read together, so that no event is done whose dead letter the report lacks.
        let current = self.observe();
        let done = self.receipts.lock().done();
        let passed = task.writer.pass(
            &mut self.passed_points.lock(),
            self.parked(),
            current.stores_beyond_parked.as_ref(),
            &end,
        );

        let positions = done.clone().unwrap_or_default();
        let progress = SinkProgress {
            report: current.progress.report,
            done,
            stores: current.stores,
            passed,
        };
        task.writer.save(progress, end, &task.history)?;
        tracing::debug!(?reason, done = %positions, "saved progress");

        // The portable cursor covers only what was delivered before `end` was read, so later results need another save.
        if let Some(written) = task.sink.current() {
            checkpoints.record_save(before, written, Instant::now());
        }
        Ok(())
    }

    /// Returns the parked records, if a sibling can continue beyond them.
    fn parked(&self) -> Option<Parked> {
        // Syslog parks a whole batch under the name of one record.
        let sink = &self.task.sink;
        if sink.config.kind == SinkKind::Syslog || !sink.context.site().has_siblings() {
            return None;
        }
        self.receipts.lock().parked()
    }

    fn observe(&self) -> Observation {
        let progress = self.progress.borrow().clone();
        Observation::new(progress, self.repairs.sibling_stores())
    }
}

impl Host {
    /// Opens a stream. One that follows a portable cursor also skips what has `passed` the parked records.
    fn subscribe(&self, start: &Start, passed: Option<&Passed>) -> Subscription {
        let events = self.reader.subscribe_sink(start, self.filter.clone());
        match (start, passed) {
            (Start::Beyond(_), Some(passed)) => passed.skip_in(events),
            _ => events,
        }
    }
}

impl SinkHost for Host {
    fn is_permitted(&self) -> bool {
        let Some(current) = self.sink.current() else {
            return false;
        };
        self.history.learn_from(&current);

        let is_leaving = self.sink.turn.is_displaced() || *self.is_stopping.borrow();
        !is_leaving && self.sink.is_trusted(&current)
    }

    fn on_sent(&self, record: RecordId, label: Tlp) -> Option<AuditFuture> {
        self.reader.audit_disclosure(record, label)
    }

    fn on_evidence(&self, evidence: &Evidence) {
        self.reader.audit_delivery(evidence);
    }

    fn on_attempt(&self, attempt: Attempt) {
        self.sink.turn.record(attempt);
    }

    fn next_repair(&self) -> Option<Subscription> {
        let start = self.repairs.take_due()?;
        let passed = Bookmark::of(&self.sink.current()?).handover.passed;
        Some(self.subscribe(&start, passed.as_ref()).after_failover())
    }

    fn last_release(&self) -> Option<WallMs> {
        self.sink.context.site().read(SiteState::last_release)
    }

    fn alert_versions(&self, alert: RecordId) -> HistoryFuture<'_, AlertVersion> {
        // The versions only decide whether an event is sent, and that is audited.
        let read = self
            .reader
            .read_unaudited(move |records| records.alert_versions(alert));
        Box::pin(async { read.await.ok() })
    }

    fn alert_summaries(&self, alert: RecordId) -> HistoryFuture<'_, Summary> {
        let read = self
            .reader
            .read_unaudited(move |records| Ok(records.known_summaries(alert)));
        Box::pin(async { read.await.ok() })
    }

    fn has_default_mail_filter(&self) -> bool {
        self.has_default_mail_filter
    }
}
