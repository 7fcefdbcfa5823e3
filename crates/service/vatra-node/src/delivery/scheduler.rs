//! Scheduling of sinks and sources: offers to run those that this node can verify, and runs those for which it is
//! selected.
//!
//! Alerts must never wait for a quorum, so each partition of a site selects its own node. A receiver may then get
//! duplicate events (ADR 0101).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tracing::Instrument;
use vatra_api_types::SourceConfig;
use vatra_runtime::audit::AuditEvent;
use vatra_sinks::MessageKeys;
use vatra_site::{Deliverer, Standby, Subscription};

use super::{Subscriptions, Turn};
use crate::sink_trust::{Inspection, Kind, ROLLED_BACK, source_name};

/// This node's part in one generation of a sink or source.
struct Job {
    kind: Kind,
    turn: Arc<Turn>,
    task: Task,
    /// Whether no sibling had responded at the last review.
    was_alone: bool,
}

#[derive(Default)]
enum Task {
    #[default]
    Idle,
    Running(AbortHandle),
    /// Another node has the job. The task only saves its progress, or closes its pages.
    Displaced(AbortHandle),
}

impl Subscriptions {
    /// Starts and stops sinks and sources as they change and as nodes come and go. Never returns; dropping the future
    /// stops them all.
    ///
    /// `poll_source` receives the key, the generation, the settings and this node's turn of a source, and returns the
    /// task that polls it.
    pub(crate) async fn run_connectors<F>(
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
        tasks.spawn(self.clone().offer_stored());
        loop {
            self.pause_after_rollback();
            self.unshared_pages
                .retain(|name| self.connectors.find(name).is_ok());

            let mut outdated = std::mem::take(&mut jobs);
            let offered = self.connectors.offer(|it| self.rank_as_judge(it)).await;
            for (name, entry, inspection) in offered {
                // A changed sink has a new generation, so it gets a new task.
                let generation = entry.version.generation;
                let id = (name.clone(), generation);
                let mut job = outdated.remove(&id).unwrap_or_else(|| {
                    let earlier = outdated.iter().find(|((it, _), _)| *it == name);
                    let accepted = earlier.and_then(|(_, it)| it.turn.accepted_for(&entry));
                    self.new_job(&name, inspection.kind, accepted.unwrap_or_default())
                });
                job.turn.learn_from(&entry);
                self.review_turn(&name, &mut job);

                let source = inspection.opened.as_ref().and_then(|it| it.source());
                let turn = job.turn.clone();
                let spawn = || match source {
                    Some(source) => {
                        let span = tracing::warn_span!("source", source = source_name(&name));
                        let task = poll_source(name.clone(), generation, source.clone(), turn);
                        tasks.spawn(task.instrument(span))
                    }
                    None => {
                        // In JSON logs, the key `name` holds the name of the span.
                        let span = tracing::warn_span!("sink", sink = name);
                        let task =
                            self.clone()
                                .run_sink(name.clone(), entry, inspection.clone(), turn);
                        tasks.spawn(task.instrument(span))
                    }
                };
                self.reconcile(&name, &inspection, &mut job, spawn);
                jobs.insert(id, job);
            }

            for ((name, _), job) in outdated {
                match job.task {
                    Task::Idle => {}
                    Task::Running(task) => self.abort(&name, job.kind, &task),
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

    fn new_job(&self, name: &str, kind: Kind, accepted: MessageKeys) -> Job {
        let mut turn = Turn::default();
        turn.accepted = accepted;
        *turn.open_pages.lock() = self.unshared_pages.take_inherited(name);
        Job {
            kind,
            turn: Arc::new(turn),
            task: Task::Idle,
            was_alone: true,
        }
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
            site.hand_over(name);
        }

        // A node that returns would deliver everything that it fetches. A pager follows the attention list instead.
        let is_alone = site
            .standbys(name)
            .values()
            .all(|it| *it == Standby::Absent);
        if job.was_alone && !is_alone && job.kind == Kind::RecordSink {
            site.rejoin_queue(name);
        }
        job.was_alone = is_alone;
    }

    /// Starts or stops the task of `job`, according to the site's selection.
    fn reconcile(
        &self,
        name: &str,
        inspection: &Inspection,
        job: &mut Job,
        spawn: impl FnOnce() -> AbortHandle,
    ) {
        let is_running = matches!(job.task, Task::Running(_));
        let is_selected = self.is_selected(name, inspection, is_running);

        job.task = match std::mem::take(&mut job.task) {
            Task::Idle if is_selected => Task::Running(spawn()),
            Task::Idle if self.must_close_pages(name, inspection, &job.turn) => {
                job.turn.set_displaced(true);
                Task::Displaced(spawn())
            }
            Task::Running(task) if !is_selected => self.step_down(name, job, task),
            Task::Displaced(task) if is_selected => {
                task.abort();
                job.turn.set_displaced(false);
                Task::Running(spawn())
            }
            unchanged => unchanged,
        };
    }

    fn step_down(&self, name: &str, job: &Job, task: AbortHandle) -> Task {
        // Otherwise the job would follow a disk that keeps failing and recovering.
        if !self.context.health().is_ready() {
            self.context.site().hand_over(name);
        }

        if !matches!(job.kind, Kind::RecordSink | Kind::Pager) {
            self.abort(name, job.kind, &task);
            return Task::Idle;
        }

        job.turn.set_displaced(true);
        self.audit_stop(name);
        Task::Displaced(task)
    }

    fn abort(&self, name: &str, kind: Kind, task: &AbortHandle) {
        task.abort();
        if kind != Kind::Source {
            self.clean_up_audit_sink(name);
            self.audit_stop(name);
        }
    }

    /// Returns whether this node has left pages open in an earlier process, although a sibling delivers the pager `name`.
    fn must_close_pages(&self, name: &str, inspection: &Inspection, turn: &Turn) -> bool {
        let is_sibling = matches!(self.context.site().deliverer(name), Deliverer::Sibling(_));
        is_sibling && inspection.rank > 0 && turn.open_pages.lock().has_pages()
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
                self.pause_automatically(&name, sink.version.generation, ROLLED_BACK);
            }
        }
        has_unchecked_sinks.store(false, Ordering::Relaxed);
    }

    pub(super) fn pause_automatically(&self, name: &str, generation: u64, reason: &str) {
        let Some(sink) = self.connectors.in_generation(name, generation) else {
            return;
        };
        let inspection = self.connectors.inspect(name, &sink);
        let Some(opened) = inspection.trusted() else {
            return;
        };

        let paused = sink.paused.clone().or_else(|| Some(reason.to_owned()));
        let mut revised = Subscription {
            version: sink.version.revised(),
            paused,
            ..sink
        };
        self.connectors
            .authority()
            .authenticate(name, &mut revised, opened);
        self.context.site().revise(name.to_owned(), revised);
    }
}
