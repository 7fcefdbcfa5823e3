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
use vatra_site::{Deliverer, Subscription};

use super::{Subscriptions, Turn};
use crate::sink_trust::{Inspection, ROLLED_BACK, SinkSummary, source_name};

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
        let mut running = BTreeMap::<(String, u64), AbortHandle>::new();
        let mut displaced = BTreeMap::<(String, u64), AbortHandle>::new();
        let mut turns = BTreeMap::<(String, u64), Arc<Turn>>::new();
        tasks.spawn(self.unshared_pages.writer());
        tasks.spawn(self.clone().offer_stored());
        loop {
            self.pause_after_rollback();
            self.unshared_pages
                .retain(|name| self.connectors.find(name).is_ok());

            let mut stale = std::mem::take(&mut running);
            let mut earlier_displaced = std::mem::take(&mut displaced);
            let mut earlier_turns = std::mem::take(&mut turns);
            let offered = self.connectors.offer(|it| self.rank_as_judge(it)).await;
            for (name, sink, inspection) in offered {
                // A changed sink has a new generation, so it gets a new task.
                let generation = sink.version.generation;
                let id = (name.clone(), generation);
                let task = stale.remove(&id).filter(|task| !task.is_finished());

                let turn = earlier_turns.remove(&id).unwrap_or_else(|| {
                    let turn = Turn::default();
                    *turn.open_pages.lock() = self.unshared_pages.take_inherited(&name);
                    Arc::new(turn)
                });
                turns.insert(id.clone(), turn.clone());
                if task.is_none() {
                    turn.restart();
                } else if turn.end_if_over(Instant::now()) {
                    site.hand_over(&name);
                }

                let mut closing = earlier_displaced.remove(&id);
                if !self.is_selected(&name, &inspection, task.is_some()) {
                    let settings = inspection.settings.sink.as_ref();
                    let is_sink =
                        source_name(&name).is_none() && settings.is_some_and(|it| !it.audit);
                    if let Some(task) = task {
                        // Otherwise the job would follow a disk that keeps failing and recovering.
                        if !self.context.health().is_ready() {
                            site.hand_over(&name);
                        }

                        if is_sink {
                            turn.set_displaced(true);
                            self.audit_stop(name);
                            closing = Some(task);
                        } else {
                            stale.insert(id.clone(), task);
                        }
                    } else if closing.is_none() && self.must_close_pages(&name, &inspection, &turn)
                    {
                        turn.set_displaced(true);
                        closing = Some(self.spawn_sink(&mut tasks, name, sink, inspection, turn));
                    }

                    displaced.extend(closing.map(|task| (id, task)));
                    continue;
                }

                if let Some(closing) = closing {
                    closing.abort();
                    turn.set_displaced(false);
                }

                let source = inspection
                    .opened
                    .as_ref()
                    .and_then(|opened| opened.source());
                let task = match (task, source) {
                    (Some(task), _) => task,
                    (None, Some(source)) => {
                        let span = tracing::warn_span!("source", name = source_name(&name));
                        tasks.spawn(
                            poll_source(name, generation, source.clone(), turn).instrument(span),
                        )
                    }
                    (None, None) => self.spawn_sink(&mut tasks, name, sink, inspection, turn),
                };
                running.insert(id, task);
            }

            for ((name, _), task) in stale {
                task.abort();
                if source_name(&name).is_none() {
                    self.clean_up_audit_sink(&name);
                    self.audit_stop(name);
                }
            }
            earlier_displaced.values().for_each(AbortHandle::abort);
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

    fn spawn_sink(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        name: String,
        sink: Subscription,
        inspection: Arc<Inspection>,
        turn: Arc<Turn>,
    ) -> AbortHandle {
        let span = tracing::warn_span!("sink", name);
        let task = self.clone().run_sink(name, sink, inspection, turn);
        tasks.spawn(task.instrument(span))
    }

    /// Returns whether this node has left pages open in an earlier process, although a sibling delivers the pager `name`.
    fn must_close_pages(&self, name: &str, inspection: &Inspection, turn: &Turn) -> bool {
        let is_sibling = matches!(self.context.site().deliverer(name), Deliverer::Sibling(_));
        is_sibling && inspection.rank > 0 && turn.open_pages.lock().has_pages()
    }

    fn audit_stop(&self, name: String) {
        self.context
            .audit()
            .record(AuditEvent::done("node".into(), "stopSink", vec![name]));
    }

    /// Returns whether this node should run the sink or source `name`.
    fn is_selected(&self, name: &str, inspection: &Inspection, is_running: bool) -> bool {
        let config = inspection
            .opened
            .as_ref()
            .and_then(|opened| opened.config());
        let is_able = inspection.rank > 0;

        match self.context.site().deliverer(name) {
            Deliverer::Me => true,
            Deliverer::Undecided => is_running && is_able,
            // Every node that can forwards its own audit log.
            Deliverer::Sibling(_) => is_able && config.is_some_and(|config| config.audit),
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
            if SinkSummary::of(&sink).is_none_or(|summary| !summary.audit) {
                self.pause_automatically(&name, sink.version.generation, ROLLED_BACK);
            }
        }
        has_unchecked_sinks.store(false, Ordering::Relaxed);
    }

    pub(super) fn pause_automatically(&self, name: &str, generation: u64, reason: &str) {
        let Some(sink) = self
            .connectors
            .in_generation(name, generation)
            .filter(Subscription::is_sink)
        else {
            return;
        };
        let inspection = self.connectors.inspect(name, &sink);
        let Some(opened) = inspection
            .opened
            .as_ref()
            .filter(|opened| opened.is_trusted)
        else {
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
