//! Sink scheduling: offers to deliver the sinks that this node can verify, runs those for which it is selected, and
//! checkpoints their progress in the site's replicated state.
//!
//! Alerts must never wait for a quorum, so each partition of a site selects its own node. A receiver may then get
//! duplicate events (ADR 0061). Sources are scheduled in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tracing::Instrument;
use vatra_api::{Api, AuditEvent};
use vatra_model::schema::enums::Tlp;
use vatra_sinks::{Progress, Sink, SinkConfig, SinkStopReason};
use vatra_site::{Deliverer, Subscription};
use vatra_stream::{Cursor, Filter, Hub, ResumePoint, Start};

use super::NodeService;
use super::sink_changes::audit_subjects;
use super::sources::source_name;
use super::subscriptions::report;
use crate::site::sink_trust::{Inspection, ROLLED_BACK, Settings, SinkAuthority};

/// Interval between checkpoints of a sink's cursor. Events since the last checkpoint are delivered again after a crash.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum checkpoint rate across all sinks. Each checkpoint is a disk write, so the interval grows with the number of
/// sinks.
const CHECKPOINTS_PER_SECOND: usize = 20;
/// Interval between checkpoints while a sink only skips events that do not match its filter.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before restarting a sink that failed to start or to read events.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl NodeService {
    pub(super) fn sink_authority(&self) -> Arc<SinkAuthority> {
        let config = self.inner.config.borrow().clone();
        self.inner.sinks.authority(config, self.trust())
    }

    pub(super) fn inspect_sink(&self, name: &str, sink: &Subscription) -> Arc<Inspection> {
        self.inner.sinks.inspect(&self.sink_authority(), name, sink)
    }

    /// Starts and stops sinks as they change and as nodes come and go. Never returns; dropping the future stops the
    /// sinks.
    pub(crate) async fn run_sinks(self, hub: Hub, api: Api<NodeService>) {
        let site = &self.inner.shared.site;
        let (mut changes, mut offers, mut config) = (
            site.subscription_changes(),
            site.offer_changes(),
            self.inner.config.clone(),
        );
        let (mut tasks, mut running) = (
            JoinSet::new(),
            BTreeMap::<(String, u64), AbortHandle>::new(),
        );
        loop {
            let mut stale = std::mem::take(&mut running);
            self.pause_after_rollback();
            let sinks = self.offer_sinks();
            self.inner.sinks.remember(&sinks).await;
            for (name, sink, inspection) in sinks {
                // A changed sink has a new generation, so it gets a new task.
                let id = (name.clone(), sink.version.generation);
                let task = stale.remove(&id).filter(|task| !task.is_finished());
                let is_audit = inspection
                    .opened
                    .as_ref()
                    .and_then(|opened| opened.config())
                    .is_some_and(|it| it.audit);
                let is_wanted = match site.deliverer(&name) {
                    Deliverer::Me => true,
                    Deliverer::Undecided => task.is_some() && inspection.rank > 0,
                    // Every node that can forwards its own audit log.
                    Deliverer::Sibling(_) if is_audit => inspection.rank > 0,
                    Deliverer::Sibling(_)
                    | Deliverer::NoCandidate
                    | Deliverer::Outdated
                    | Deliverer::Unconfirmed => false,
                };
                if is_wanted {
                    let span = match source_name(&name) {
                        Some(name) => tracing::warn_span!("source", name),
                        None => tracing::warn_span!("sink", name),
                    };
                    let start = || {
                        tasks.spawn(
                            self.clone()
                                .run_sink(hub.clone(), api.clone(), name, sink, inspection)
                                .instrument(span),
                        )
                    };
                    running.insert(id, task.unwrap_or_else(start));
                } else {
                    stale.extend(task.map(|task| (id, task)));
                }
            }
            for ((name, _), task) in stale {
                task.abort();
                if source_name(&name).is_some() {
                    continue;
                }
                self.clean_up_audit_sink(&name);
                self.inner.shared.audit.record(AuditEvent::done(
                    "node".into(),
                    "stopSink",
                    vec![name],
                ));
            }
            while tasks.try_join_next().is_some() {}
            // While there are sinks, the site polls for offers continuously, which also covers changes to the charter.
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Ok(()) = offers.changed() => {}
                Ok(()) = config.changed() => {}
                else => return,
            }
        }
    }

    /// Inspects all sinks, applies the automatic changes that they need, and offers to deliver those that this node can.
    fn offer_sinks(&self) -> Vec<(String, Subscription, Arc<Inspection>)> {
        let (site, authority) = (&self.inner.shared.site, self.sink_authority());
        let mut all = site.read(|state| state.subscriptions.clone());
        all.retain(|_, subscription| subscription.is_sink());
        let inspect = |(name, mut sink): (String, Subscription)| {
            let mut inspection = self.inner.sinks.inspect(&authority, &name, &sink);
            if let Some(revised) = authority.revision(&name, &sink, &inspection) {
                site.revise(name.clone(), revised.clone());
                inspection = self.inner.sinks.inspect(&authority, &name, &revised);
                sink = revised;
            }
            (name, sink, inspection)
        };
        let sinks: Vec<_> = all.into_iter().map(inspect).collect();
        site.offer(
            sinks
                .iter()
                .map(|(name, sink, inspection)| (name.clone(), (sink.version, inspection.rank)))
                .collect(),
        );
        sinks
    }

    /// Pauses all sinks if the site's only node has turned out to be an old copy.
    fn pause_after_rollback(&self) {
        let shared = &self.inner.shared;
        if shared.has_unchecked_sinks.load(Ordering::Relaxed) {
            for (name, sink) in shared.site.read(|state| state.subscriptions.clone()) {
                self.pause_automatically(&name, sink.version.generation, ROLLED_BACK);
            }
            shared.has_unchecked_sinks.store(false, Ordering::Relaxed);
        }
    }

    /// Returns the sink `name` if it is still in `generation`.
    pub(super) fn sink_in_generation(&self, name: &str, generation: u64) -> Option<Subscription> {
        self.find_subscription(name)
            .ok()
            .filter(|sink| sink.version.generation == generation)
    }

    async fn run_sink(
        self,
        hub: Hub,
        api: Api<NodeService>,
        name: String,
        subscription: Subscription,
        inspection: Arc<Inspection>,
    ) {
        let (opened, generation) = (inspection.opened.as_ref(), subscription.version.generation);
        if let Some(config) = opened.and_then(|opened| opened.source()) {
            return self.poll_source(&api, &name, generation, config).await;
        }
        let Some(config) = opened.and_then(|opened| opened.config()) else {
            return;
        };
        let mut subjects = audit_subjects(&name, config);
        subjects.extend(
            inspection
                .settings
                .sink
                .iter()
                .map(|sink| format!("creator={}@{}", sink.token, inspection.creator)),
        );
        self.inner
            .shared
            .audit
            .record(AuditEvent::done("node".into(), "startSink", subjects));
        if config.audit {
            return self.run_audit_sink(name, &subscription, config).await;
        }
        let mut start = self.start_at(&subscription.place);
        let position = match &start {
            Start::After(ResumePoint::Cursor(cursor)) if cursor.store == hub.store_id() => {
                cursor.position
            }
            _ => Default::default(),
        };
        let progress = watch::Sender::new(Progress {
            position,
            delivered: 0,
            report: report(&subscription),
        });
        let deliver = async {
            loop {
                let delivery = async {
                    let sink = self.guarded_sink(&name, generation, config)?;
                    let events =
                        hub.subscribe_sink(&start, filter_of(&inspection.settings)?, config.tlp);
                    let Err(reason) = sink.deliver(events, &progress).await;
                    anyhow::Ok(reason)
                };
                let reason = match delivery.await {
                    Ok(SinkStopReason::Closed) => return,
                    Ok(SinkStopReason::Gone) => break,
                    Ok(SinkStopReason::Unreadable(error)) => error.to_string(),
                    Err(error) => error.to_string(),
                };
                progress.send_modify(|progress| {
                    progress.report.record_failure(&reason);
                    if progress.position != position {
                        start = Start::After(ResumePoint::Cursor(Cursor {
                            store: hub.store_id(),
                            position: progress.position,
                        }));
                    }
                });
                sleep(RETRY_DELAY).await;
            }
            tracing::warn!("receiver responded with 410 Gone; pausing sink");
            self.pause_automatically(&name, generation, "the receiver responded with 410 Gone");
        };
        let mail = async {
            match (
                self.guarded_sink(&name, generation, config),
                filter_of(&inspection.settings),
            ) {
                (Ok(sink), Ok(filter)) if config.kind == vatra_sinks::SinkKind::Email => {
                    self.mail_attention(sink, filter, config.tlp).await
                }
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            never = mail => match never {},
            () = self.checkpoint_progress(&name, generation, progress.subscribe()) => {}
            () = deliver => {}
        }
    }

    /// Builds a sink that audits the restricted records that it sends, and stops as soon as it may no longer deliver.
    fn guarded_sink(
        &self,
        name: &str,
        generation: u64,
        config: &SinkConfig,
    ) -> anyhow::Result<Sink> {
        let (service, actor) = (self.clone(), format!("sink {name}"));
        let audit = move |record: vatra_model::RecordId, tlp| {
            if tlp > Tlp::Green {
                service.inner.shared.audit.record(AuditEvent::done(
                    actor.clone(),
                    "deliver",
                    vec![record.to_string()],
                ));
            }
        };
        // The scheduler would stop the sink too, but possibly only after one more event.
        let (service, name) = (self.clone(), name.to_owned());
        let is_permitted = move || {
            !service
                .inner
                .shared
                .has_unchecked_sinks
                .load(Ordering::Relaxed)
                && service
                    .sink_in_generation(&name, generation)
                    .is_some_and(|sink| service.inspect_sink(&name, &sink).rank > 0)
        };
        Ok(Sink::new(config, &self.inner.name)?
            .on_sent(audit)
            .only_while(is_permitted))
    }

    fn pause_automatically(&self, name: &str, generation: u64, reason: &str) {
        let Some(sink) = self
            .sink_in_generation(name, generation)
            .filter(Subscription::is_sink)
        else {
            return;
        };
        if let Some(opened) = self
            .inspect_sink(name, &sink)
            .opened
            .as_ref()
            .filter(|opened| opened.is_trusted)
        {
            let paused = sink.paused.clone().or_else(|| Some(reason.to_owned()));
            let mut revised = Subscription {
                version: sink.version.revised(),
                paused,
                ..sink
            };
            self.sink_authority()
                .authenticate(name, &mut revised, opened);
            self.inner.shared.site.revise(name.to_owned(), revised);
        }
    }

    async fn checkpoint_progress(
        &self,
        name: &str,
        generation: u64,
        mut progress: watch::Receiver<Progress>,
    ) {
        let (mut saved, mut saved_at) = (progress.borrow().clone(), Instant::now());
        while progress.changed().await.is_ok() {
            let subscriptions = self
                .inner
                .shared
                .site
                .read(|state| state.subscriptions.len());
            sleep(
                CHECKPOINT_INTERVAL
                    * u32::try_from(subscriptions.div_ceil(CHECKPOINTS_PER_SECOND))
                        .unwrap_or(1)
                        .max(1),
            )
            .await;
            let current = progress.borrow_and_update().clone();
            let has_changed =
                (current.delivered, &current.report) != (saved.delivered, &saved.report);
            let is_due =
                has_changed || (current != saved && saved_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL);
            // A failed checkpoint is retried after the stream next reports progress.
            if is_due
                && self
                    .save_progress(
                        name,
                        generation,
                        current.position,
                        serde_json::json!(current.report).to_string(),
                    )
                    .await
                    .is_ok()
            {
                (saved, saved_at) = (current, Instant::now());
            }
        }
    }
}

/// Returns the filter of a sink. A local sink is denied sealed records even if its node is later given the sealing key.
fn filter_of(settings: &Settings) -> anyhow::Result<Filter> {
    let filter = Filter::default().with(&settings.filter)?;
    Ok(
        if settings.sink.as_ref().is_some_and(|sink| !sink.is_local) {
            filter
        } else {
            filter.without_sealed()
        },
    )
}
