//! Scheduling of sinks and sources: offers to run those that this node can verify, and runs those for which it is
//! selected.
//!
//! Alerts must never wait for a quorum, so each partition of a site selects its own node. A receiver may then get
//! duplicate events (docs/design/delivery.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tracing::Instrument;
use vatra_api_types::SourceConfig;
use vatra_runtime::audit::AuditEvent;
use vatra_site::{Deliverer, Standby, Subscription};

use super::audit_sinks::{self, AuditSinkTask};
use super::bookmark::SharedHistory;
use super::lateness::Lateness;
use super::paging::{PagerMemory, PagerTask};
use super::record_sinks::{FINISH_TIMEOUT, RecordSinkTask};
use super::selected_sink::SelectedSink;
use super::{Connectors, ProgressStore, Turn, repairs};
use crate::context::Context;
use crate::desk::Desk;
use crate::read::Catalog;
use crate::sink_trust::{Connector, Inspection, Kind, ROLLED_BACK, source_name};
use crate::unshared_pages::UnsharedPages;

pub(crate) struct Scheduler {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    desk: Desk,
    connectors: Arc<Connectors>,
    progress: Arc<ProgressStore>,
    lateness: Arc<Lateness>,
    unshared_pages: Arc<UnsharedPages>,
    /// Whether the node is stopping. Each task that must save its progress first has a receiver.
    is_stopping: watch::Sender<bool>,
}

/// This node's part in one generation of a sink or source.
struct Job {
    kind: JobKind,
    turn: Arc<Turn>,
    task: Task,
    /// Whether no sibling had responded at the last review.
    was_alone: bool,
}

/// The kind of a job, with what this node remembers between its tasks.
#[derive(Clone)]
enum JobKind {
    RecordSink(Arc<SharedHistory>),
    Pager(Arc<PagerMemory>),
    AuditSink,
    Source,
}

#[derive(Default)]
enum Task {
    #[default]
    Idle,
    Running(AbortHandle),
    /// Another node has the job. The task only saves its progress, or closes its pages.
    Displaced(AbortHandle),
}

impl Scheduler {
    pub(super) fn new(
        context: &Arc<Context>,
        catalog: &Arc<Catalog>,
        desk: &Desk,
        connectors: &Arc<Connectors>,
        progress: &Arc<ProgressStore>,
        lateness: &Arc<Lateness>,
    ) -> Scheduler {
        Scheduler {
            context: context.clone(),
            catalog: catalog.clone(),
            desk: desk.clone(),
            connectors: connectors.clone(),
            progress: progress.clone(),
            lateness: lateness.clone(),
            unshared_pages: Arc::new(UnsharedPages::load(&context.config().dir)),
            is_stopping: watch::Sender::default(),
        }
    }

    /// Starts and stops sinks and sources as they change and as nodes come and go. Never returns; dropping the future
    /// stops them all.
    ///
    /// `poll_source` receives the key, the generation, the settings and this node's turn of a source, and returns the
    /// task that polls it.
    pub(crate) async fn run<F>(
        self: Arc<Self>,
        poll_source: impl Fn(String, u64, SourceConfig, Arc<Turn>) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let site = self.context.site();
        let mut changes = site.subscription_changes();
        let mut offers = site.offer_changes();
        let mut config = self.context.config_changes();

        let mut tasks = JoinSet::new();
        let mut jobs = BTreeMap::<(String, u64), Job>::new();
        tasks.spawn(self.unshared_pages.writer());
        tasks.spawn(repairs::offer_stored(
            self.context.clone(),
            self.connectors.clone(),
        ));

        loop {
            self.pause_after_rollback();
            self.unshared_pages
                .retain(|name| self.connectors.find(name).is_ok());

            let mut outdated = std::mem::take(&mut jobs);
            let rank_as_judge = |it: &Subscription| self.lateness.rank_as_judge(it);
            let offered = self.connectors.offer(rank_as_judge).await;
            for (name, entry, inspection) in offered {
                // A changed sink has a new generation, so it gets a new task.
                let generation = entry.version.generation;
                let id = (name.clone(), generation);
                let mut job = outdated.remove(&id).unwrap_or_else(|| {
                    let earlier = outdated.iter().find(|((it, _), _)| *it == name);
                    self.new_job(&name, &entry, earlier.map(|(_, job)| job))
                });
                if let JobKind::RecordSink(history) = &job.kind {
                    history.learn_from(&entry);
                }

                let span = span_of(&name);
                let _entered = span.enter();
                self.review_turn(&name, &mut job);

                let kind = job.kind.clone();
                let turn = job.turn.clone();
                let spawn = || match inspection.opened.as_ref()?.connector() {
                    Connector::Source(source) => {
                        let task = poll_source(name.clone(), generation, *source.clone(), turn);
                        Some(tasks.spawn(task.in_current_span()))
                    }
                    Connector::Sink(config) => {
                        let sink = SelectedSink {
                            context: self.context.clone(),
                            connectors: self.connectors.clone(),
                            name: name.clone(),
                            generation,
                            config: *config.clone(),
                            inspection: inspection.clone(),
                            turn,
                        };
                        self.spawn_sink(&mut tasks, sink, kind)
                    }
                };
                self.reconcile(&name, &inspection, &mut job, spawn);
                jobs.insert(id, job);
            }

            for ((name, _), job) in outdated {
                let _entered = span_of(&name).entered();
                match job.task {
                    Task::Idle => {}
                    Task::Running(task) => self.abort(&name, &job.kind, &task),
                    Task::Displaced(task) => task.abort(),
                }
            }
            while tasks.try_join_next().is_some() {}

            // While there are subscriptions, the site polls for offers continuously, which also covers changes to the charter,
            // to the health of this node and to its turns.
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = offers.changed() => {}
                Ok(()) = config.changed() => {}
                else => return,
            }
        }
    }

    /// Lets the sinks finish their requests and pass their progress on. Takes at most two seconds.
    pub(crate) async fn stop_sinks(&self) {
        self.is_stopping.send_replace(true);
        let _ = timeout(2 * FINISH_TIMEOUT, self.is_stopping.closed()).await;
    }

    /// `earlier` is the job for the previous generation of `entry`.
    fn new_job(&self, name: &str, entry: &Subscription, earlier: Option<&Job>) -> Job {
        let kind = match Kind::of(name, entry) {
            Kind::RecordSink | Kind::Subscription => {
                let history = match earlier.map(|job| &job.kind) {
                    Some(JobKind::RecordSink(history)) => history.successor(entry),
                    _ => SharedHistory::default(),
                };
                JobKind::RecordSink(Arc::new(history))
            }
            Kind::Pager => {
                let open_pages = self.unshared_pages.take_inherited(name);
                JobKind::Pager(Arc::new(PagerMemory::new(open_pages)))
            }
            Kind::AuditSink => JobKind::AuditSink,
            Kind::Source => JobKind::Source,
        };

        Job {
            kind,
            turn: Arc::default(),
            task: Task::Idle,
            was_alone: true,
        }
    }

    fn spawn_sink(
        &self,
        tasks: &mut JoinSet<()>,
        sink: SelectedSink,
        kind: JobKind,
    ) -> Option<AbortHandle> {
        let handle = match kind {
            JobKind::RecordSink(history) => {
                let task = RecordSinkTask {
                    writer: self.progress.writer(&sink.name, sink.generation),
                    sink: Arc::new(sink),
                    catalog: self.catalog.clone(),
                    lateness: self.lateness.clone(),
                    history,
                    is_stopping: self.is_stopping.clone(),
                };
                tasks.spawn(task.run().in_current_span())
            }
            JobKind::Pager(memory) => {
                let task = PagerTask {
                    writer: self.progress.writer(&sink.name, sink.generation),
                    reader: self.catalog.reader(&sink.caller()),
                    sink,
                    desk: self.desk.clone(),
                    lateness: self.lateness.clone(),
                    unshared_pages: self.unshared_pages.clone(),
                    memory,
                };
                tasks.spawn(task.run().in_current_span())
            }
            JobKind::AuditSink => tasks.spawn(AuditSinkTask::new(sink).run().in_current_span()),
            JobKind::Source => return None,
        };
        Some(handle)
    }

    /// Notices a task that has ended, and moves this node back in the queue if a sibling should go first.
    fn review_turn(&self, name: &str, job: &mut Job) {
        let site = self.context.site();
        if matches!(&job.task, Task::Running(task) if task.is_finished()) {
            job.task = Task::Idle;
        }

        if !matches!(job.task, Task::Running(_)) {
            job.turn.restart();
        } else if job.turn.end_if_over(Instant::now()) {
            tracing::debug!("attempts keep failing; letting a sibling try");
            site.hand_over(name);
        }

        // A node that returns would deliver everything that it fetches. A pager follows the attention list instead.
        let is_alone = site
            .standbys(name)
            .values()
            .all(|it| *it == Standby::Absent);
        if job.was_alone && !is_alone && matches!(job.kind, JobKind::RecordSink(_)) {
            site.rejoin_queue(name);
        }
        job.was_alone = is_alone;
    }

    /// Starts or stops the task of `job`, according to the site's selection. `spawn` fails if this node cannot decrypt the
    /// settings.
    fn reconcile(
        &self,
        name: &str,
        inspection: &Inspection,
        job: &mut Job,
        spawn: impl FnOnce() -> Option<AbortHandle>,
    ) {
        let is_running = matches!(job.task, Task::Running(_));
        let is_selected = self.is_selected(name, inspection, is_running);

        job.task = match std::mem::take(&mut job.task) {
            Task::Idle if is_selected => {
                tracing::debug!("this node is selected; starting");
                spawn().map_or(Task::Idle, Task::Running)
            }
            Task::Idle if self.must_close_pages(name, inspection, job) => {
                tracing::debug!("closing the pages of an earlier process");
                job.turn.set_displaced(true);
                spawn().map_or(Task::Idle, Task::Displaced)
            }
            Task::Running(task) if !is_selected => {
                tracing::debug!("this node is no longer selected; stepping down");
                self.step_down(name, job, task)
            }
            Task::Displaced(task) if is_selected => {
                tracing::debug!("this node is selected again; restarting");
                task.abort();
                job.turn.set_displaced(false);
                spawn().map_or(Task::Idle, Task::Running)
            }
            unchanged => unchanged,
        };
    }

    fn step_down(&self, name: &str, job: &Job, task: AbortHandle) -> Task {
        // Otherwise the job would follow a disk that keeps failing and recovering.
        if !self.context.health().is_ready() {
            self.context.site().hand_over(name);
        }

        if matches!(job.kind, JobKind::AuditSink | JobKind::Source) {
            self.abort(name, &job.kind, &task);
            return Task::Idle;
        }

        job.turn.set_displaced(true);
        self.audit_stop(name);
        Task::Displaced(task)
    }

    fn abort(&self, name: &str, kind: &JobKind, task: &AbortHandle) {
        tracing::debug!("stopping");
        task.abort();

        // The sink may have replaced an audit sink.
        if !matches!(kind, JobKind::Source) {
            audit_sinks::clean_up(&self.connectors, name);
            self.audit_stop(name);
        }
    }

    /// Returns whether this node has pages or statements left, although a sibling delivers the pager `name`.
    fn must_close_pages(&self, name: &str, inspection: &Inspection, job: &Job) -> bool {
        let JobKind::Pager(memory) = &job.kind else {
            return false;
        };

        let is_sibling = matches!(self.context.site().deliverer(name), Deliverer::Sibling(_));
        is_sibling && inspection.rank > 0 && memory.has_work()
    }

    fn audit_stop(&self, name: &str) {
        self.context.audit().record(AuditEvent::done(
            "node".into(),
            "stopSink",
            vec![name.to_owned()],
        ));
    }

    /// Returns whether this node should run the sink or source `name`.
    fn is_selected(&self, name: &str, inspection: &Inspection, is_running: bool) -> bool {
        let is_able = inspection.rank > 0;

        match self.context.site().deliverer(name) {
            Deliverer::Me => true,
            Deliverer::Undecided => is_running && is_able,
            // Every node that can forwards its own audit log.
            Deliverer::Sibling(_) => is_able && inspection.kind == Kind::AuditSink,
            Deliverer::NoCandidate | Deliverer::Outdated => false,
        }
    }

    /// Pauses all sinks except audit sinks if the site's only node has turned out to be an old copy.
    fn pause_after_rollback(&self) {
        let has_unchecked_sinks = self.context.has_unchecked_sinks();
        if !has_unchecked_sinks.load(Ordering::Relaxed) {
            return;
        }

        for (name, sink) in self
            .context
            .site()
            .read(|state| state.subscriptions.clone())
        {
            if Kind::of(&name, &sink) != Kind::AuditSink {
                self.connectors
                    .pause_automatically(&name, sink.version.generation, ROLLED_BACK);
            }
        }
        has_unchecked_sinks.store(false, Ordering::Relaxed);
    }
}

/// Returns the span for the logs of the sink or source `key`. In JSON logs, the key `name` holds the name of the span.
fn span_of(key: &str) -> tracing::Span {
    match source_name(key) {
        Some(source) => tracing::warn_span!("source", source),
        None => tracing::warn_span!("sink", sink = key),
    }
}
