//! The task of one sink: it delivers events and checkpoints its progress in the site's replicated state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::ServiceError;
use vatra_core::StreamPoint;
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_sinks::{Attempt, Progress, Sink, SinkConfig, SinkStopReason};
use vatra_site::{SiteState, Standby, Subscription};
use vatra_stream::{Filter, PositionSet, Receipts, Start};

use super::bookmark::Bookmark;
use super::repairs::{Decision, RepairSchedule};
use super::sink_changes::audit_subjects;
use super::subscriptions::is_readable;
use super::{Subscriptions, Turn};
use crate::read::RecordReader;
use crate::sink_trust::{Inspection, Kind, Settings};

/// Interval between checkpoints of a sink's cursor. Events since the last checkpoint are delivered again after a crash.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum checkpoint rate across all sinks. Each checkpoint is a disk write, so the interval grows with the number of
/// sinks.
const CHECKPOINTS_PER_SECOND: usize = 20;
/// Interval between checkpoints while a sink only skips events that do not match its filter.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before restarting a sink that failed to start or to read events.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Time that a sink has to finish its request when it is handed over, and then to save its progress.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a successor waits for that. It includes one poll of the offers by each of the two nodes.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval at which a sink looks at the runs of its siblings.
const REPAIR_CHECK_INTERVAL: Duration = Duration::from_millis(200);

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

        let generation = subscription.version.generation;
        let follows_stream = inspection.kind == Kind::RecordSink;
        if follows_stream {
            self.await_handover(&name, &subscription).await;
            match self.connectors.in_generation(&name, generation) {
                Some(current) => subscription = current,
                None => return,
            }
        }

        // Delivery would replace the report, with its dead letters or open pages. A newer sibling may be able to read it.
        while !is_readable(&subscription) {
            turn.record(Attempt {
                started: Instant::now(),
                is_success: false,
            });
            sleep(RETRY_DELAY).await;

            match self.connectors.in_generation(&name, generation) {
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

        if inspection.kind == Kind::AuditSink {
            return self.run_audit_sink(name, &subscription, config).await;
        }

        let start = self.start_at(&subscription);
        let task = SinkTask {
            subscriptions: &self,
            name: &name,
            generation,
            config,
            settings: &inspection.settings,
            turn,
            reader: self.catalog.reader(&Caller::of_sink(&name, config.tlp)),
            progress: watch::Sender::new(Progress {
                report: Bookmark::of(&subscription).report(),
                ..Progress::default()
            }),
            receipts: Mutex::default(),
            own_state: Mutex::new(subscription),
            sibling_stores: Arc::default(),
        };

        if follows_stream {
            task.follow_stream(start).await;
        } else {
            tokio::select! {
                () = task.checkpoint_progress() => {}
                () = task.deliver(start) => {}
            }
        }
    }

    /// Lets the sinks finish their requests and pass their progress on. Takes at most two seconds.
    pub(crate) async fn stop_sinks(&self) {
        self.is_stopping.send_replace(true);
        let _ = timeout(2 * FINISH_TIMEOUT, self.is_stopping.closed()).await;
    }

    /// Gives a sibling that still delivers the sink `name` time to pass its progress on.
    async fn await_handover(&self, name: &str, sink: &Subscription) {
        let site = self.context.site();
        let mut offers = site.offer_changes();

        // The first offer of a sibling for a new sink would otherwise look like its return, and cause a repair.
        let expects_offers = sink.acknowledgements == 0 && site.unlinked_siblings().is_empty();
        let is_awaited = |standby| match standby {
            Standby::Running => true,
            Standby::Absent => expects_offers,
            Standby::Idle { .. } => false,
        };

        let must_wait = || site.standbys(name).into_values().any(is_awaited);
        let handover = async { while must_wait() && offers.changed().await.is_ok() {} };
        let _ = timeout(HANDOVER_TIMEOUT, handover).await;
    }
}

/// One generation of a sink that is running on this node.
struct SinkTask<'a> {
    subscriptions: &'a Arc<Subscriptions>,
    name: &'a str,
    generation: u64,
    config: &'a SinkConfig,
    settings: &'a Settings,
    turn: Arc<Turn>,
    reader: RecordReader,
    progress: watch::Sender<Progress>,
    /// The receipts of the latest stream.
    receipts: Mutex<Receipts>,
    /// The sink as this run has found or last saved it.
    own_state: Mutex<Subscription>,
    /// The portable cursors of what the siblings store, while changes may be [settled](Decision::Settle).
    sibling_stores: Arc<Mutex<Option<Vec<Arc<str>>>>>,
}

impl SinkTask<'_> {
    /// Delivers events from `start` until the sink stops or moves, and then passes its progress to the siblings.
    async fn follow_stream(&self, start: Start) {
        let site = self.subscriptions.context.site();
        let run = site.begin_run(self.name);
        let mut is_stopping = self.subscriptions.is_stopping.subscribe();

        // No new request begins once either is true. See `guarded_sink`.
        let finish_request = async {
            tokio::select! {
                () = self.turn.displaced() => {}
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            }

            let mut progress = self.progress.subscribe();
            let _ = timeout(FINISH_TIMEOUT, progress.wait_for(|it| !it.is_sending)).await;
        };
        tokio::select! {
            biased;
            () = finish_request => {}
            () = self.checkpoint_progress() => {}
            () = self.deliver(start) => {}
        }

        // If this fails, the successor repeats the events since the last checkpoint.
        if self.progress.borrow().result_count > 0 {
            let _ = timeout(FINISH_TIMEOUT, self.save_progress()).await;
            site.share_progress(self.name);
        }
        drop(run);

        // The scheduler would start a task that has ended again.
        if *is_stopping.borrow() {
            drop(is_stopping);
            std::future::pending().await
        }
    }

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

        if sink.is_for_people() {
            return self.deliver_to_people(sink, events).await;
        }

        let sink = sink.with_repairs(self.repairs()?);
        let Err(reason) = sink.deliver(events, &self.progress).await;
        Ok(reason)
    }

    async fn deliver_to_people(
        &self,
        sink: Sink,
        events: vatra_stream::Subscription,
    ) -> anyhow::Result<SinkStopReason> {
        // People are better served by a stale edit than by a repeated one, so all that they get is settled at once.
        *self.sibling_stores.lock() = Some(Vec::new());

        let site = self.subscriptions.context.site().clone();
        let sink = sink.with_releases(move || site.read(SiteState::last_release));

        let due = Arc::new(Mutex::new(None));
        let sink = sink.with_repairs({
            let due = due.clone();
            let reader = self.reader.clone();
            let filter = self.filter()?;
            move || {
                let start = due.lock().take()?;
                Some(
                    reader
                        .subscribe_sink(&start, filter.clone())
                        .after_failover(),
                )
            }
        });

        tokio::select! {
            Err(reason) = sink.deliver(events, &self.progress) => Ok(reason),
            never = self.subscriptions.schedule_repairs_for_people(self.name, &due) => match never {},
        }
    }

    /// Returns the function that opens the replay for a repair, whenever one is due.
    fn repairs(
        &self,
    ) -> anyhow::Result<impl FnMut() -> Option<vatra_stream::Subscription> + use<>> {
        let site = self.subscriptions.context.site().clone();
        let name = self.name.to_owned();
        let reader = self.reader.clone();
        let filter = self.filter()?;
        let sibling_stores = self.sibling_stores.clone();

        let mut schedule = RepairSchedule::default();
        let mut next_check = Instant::now();
        Ok(move || {
            let now = Instant::now();
            if now < next_check {
                return None;
            }
            next_check = now + REPAIR_CHECK_INTERVAL;

            let decision = schedule.decide(&site.standbys(&name), now);
            *sibling_stores.lock() = match &decision {
                Decision::Settle(stores) => Some(stores.clone()),
                Decision::Repair | Decision::Wait => None,
            };
            if decision != Decision::Repair {
                return None;
            }

            let sink = site.read(|state| state.subscriptions.get(&name).cloned())?;
            let start = Bookmark::of(&sink).start_beyond_settled()?;
            Some(
                reader
                    .subscribe_sink(&start, filter.clone())
                    .after_failover(),
            )
        })
    }

    /// Builds a sink that audits the restricted records that it sends, and stops as soon as it may no longer deliver.
    fn guarded_sink(&self) -> anyhow::Result<Sink> {
        let context = self.subscriptions.context.clone();
        let sink = Sink::new(self.config, &context.name)?;
        let sink = sink.with_keys(self.turn.accepted.clone(), self.turn.set_aside.clone());

        // The scheduler would stop the sink too, but possibly only after one more event.
        let connectors = self.subscriptions.connectors.clone();
        let name = self.name.to_owned();
        let generation = self.generation;
        let is_pager = self.config.attention.is_some();
        let is_stopping = self.subscriptions.is_stopping.clone();
        let turn = self.turn.clone();
        let is_permitted = move || {
            let Some(sink) = connectors.in_generation(&name, generation) else {
                return false;
            };
            turn.learn_from(&sink);

            // A pager closes its own pages after a handover.
            let has_job = is_pager || !(turn.is_displaced() || *is_stopping.borrow());
            has_job
                && !context.has_unchecked_sinks().load(Ordering::Relaxed)
                && connectors.inspect(&name, &sink).rank > 0
        };

        let turn = self.turn.clone();
        let sink = self
            .reader
            .audit_deliveries(sink, turn.failed.clone())
            .only_while(is_permitted);
        Ok(sink.on_attempt(move |attempt| turn.record(attempt)))
    }

    /// Returns the positions that are done, or `None` if the latest stream has completed none.
    fn done(&self) -> Option<PositionSet> {
        self.receipts.lock().done()
    }

    fn filter(&self) -> anyhow::Result<Filter> {
        Ok(Filter::default().with(&self.settings.filter)?)
    }

    /// Saves the progress whenever the site's state lacks some of it. Never returns.
    async fn checkpoint_progress(&self) {
        let mut progress = self.progress.subscribe();
        let mut saved = progress.borrow().clone();
        let mut saved_at = Instant::now();
        let mut saved_stores = None;
        let mut written = self.saved_state();

        loop {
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
                current.result_count != saved.result_count || current.report != saved.report;
            let has_skipped = current.position != saved.position
                && saved_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL;

            // A sibling that has delivered during a split can replace both the cursors and the report. A pager restores
            // its report itself.
            let known = self.saved_state();
            let is_replaced = known != written && self.config.attention.is_none();

            let stores = self.settling_stores();
            let is_unsettled = known
                .as_ref()
                .is_some_and(|it| Bookmark::of(it).is_unsettled());
            let may_settle = is_unsettled && stores.is_some() && stores != saved_stores;
            if stores.is_none() {
                saved_stores = None;
            }
            if !(has_changed || has_skipped || is_replaced || may_settle) {
                continue;
            }

            if self.save_progress().await.is_err() {
                sleep(CHECKPOINT_INTERVAL).await;
                continue;
            }

            saved = current;
            saved_at = Instant::now();
            saved_stores = stores;
            written = self.saved_state();
        }
    }

    /// Returns [`SinkTask::sibling_stores`], unless a repair may be among the parked records.
    fn settling_stores(&self) -> Option<Vec<Arc<str>>> {
        let stores = self.sibling_stores.lock().clone()?;
        let has_parked = self.progress.borrow().report.parked.is_some();
        (stores.is_empty() || !has_parked).then_some(stores)
    }

    fn saved_state(&self) -> Option<Subscription> {
        let connectors = &self.subscriptions.connectors;
        connectors.in_generation(self.name, self.generation)
    }

    async fn save_progress(&self) -> Result<(), ServiceError> {
        let end = self.subscriptions.context.stream_point().await?;

        self.drop_progress_with_unknown_letters();

        // These are read together, so that no event is done whose dead letter the report lacks.
        let report = self.progress.borrow().report.clone();
        let done = self.done();

        let point = end.clone();
        let set_state = |known: &Subscription, portable: Option<&str>, new: &mut Bookmark| {
            if portable.is_some() && self.settling_stores().is_some() {
                new.handover.settled_expired_to = new.handover.expired_to;
            }

            self.turn.learn_from(known);
            let settle = |bytes_max| self.settle(&Bookmark::of(known), portable, point, bytes_max);
            let turn = &self.turn;
            new.set_sink_state(
                report,
                self.generation,
                settle,
                &turn.accepted,
                &turn.set_aside,
            );
        };
        self.subscriptions
            .record_progress(self.name, self.generation, done, end, set_state)?;

        if let Some(saved) = self.saved_state() {
            *self.own_state.lock() = saved;
        }
        Ok(())
    }

    /// Returns to this run's own progress if that of a sibling, with other dead letters, has replaced it after a split.
    ///
    /// In mid-backlog, a checkpoint keeps the portable cursor and replaces the report. The cursor would then cover records
    /// that nobody has delivered or remembers.
    fn drop_progress_with_unknown_letters(&self) {
        let Some(known) = self.saved_state() else {
            return;
        };

        let own = self.own_state.lock();
        let own_letters = Bookmark::of(&own).report().dead_letters;
        let known_letters = Bookmark::of(&known).report().dead_letters;
        if known_letters
            .keys()
            .any(|record| !own_letters.contains_key(record))
        {
            let site = self.subscriptions.context.site();
            site.acknowledge(
                self.name,
                self.generation,
                own.place.clone(),
                own.report.clone(),
            );
        }
    }

    /// Returns the new value of [`Report::settled`](vatra_sinks::Report::settled), in at most `bytes_max` bytes. `portable` is the cursor that this run
    /// is about to save in place of that of `known`, if it has one, and `point` is the end of the stream.
    fn settle(
        &self,
        known: &Bookmark,
        portable: Option<&str>,
        mut point: StreamPoint,
        bytes_max: usize,
    ) -> Option<String> {
        point.carry_over(known.place.portable.as_deref());
        match (portable, &self.settling_stores()) {
            (Some(_), Some(stores)) if stores.is_empty() => return None,
            (Some(portable), Some(stores)) => {
                point.limit_to(portable);
                for stored in stores {
                    point.limit_to(stored);
                }
            }
            (None, _) if known.report().settled.is_none() => return None,
            _ => {
                // This node may lack entries that are settled, so it encodes the cursor again only if it must.
                let settled = known.settled_cursor()?;
                if settled.len() <= bytes_max {
                    return Some(settled);
                }
                point.limit_to(&settled);
            }
        }

        let settled = point.portable_within(bytes_max);
        settled.filter(|settled| Some(settled.as_str()) != portable)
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
