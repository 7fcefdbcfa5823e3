//! Sink scheduling: runs the site's sinks on one node and checkpoints their progress in the site's replicated state.
//!
//! The Raft leader normally delivers. Alerts must never wait for a quorum, so if there is no leader, the first of the
//! mutually reachable nodes delivers instead. A receiver may then get duplicate events (ADR 0055).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;
use vatra_sinks::{Progress, Sink, SinkConfig, SinkStopReason};
use vatra_site::{Subscription, SubscriptionChange};
use vatra_stream::{Cursor, Filter, Hub, ResumePoint, Start};

use super::NodeService;
use super::subscriptions::{report, settings};

/// Interval between leadership checks.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Time without a leader after which an election is no longer expected soon.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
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
    /// Starts and stops sinks as leadership and subscriptions change. Never returns; dropping the future stops the
    /// sinks.
    pub(crate) async fn run_sinks(self, hub: Hub) {
        let (site, me) = (&self.inner.shared.site, self.inner.config.borrow().certificate.certificate().key);
        let (mut changes, mut leader_seen_at) = (site.subscription_changes(), Instant::now());
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<u64, AbortHandle>::new());
        loop {
            let should_deliver = match site.status().leader {
                Some(leader) => {
                    leader_seen_at = Instant::now();
                    leader == me
                }
                None if leader_seen_at.elapsed() >= LEADERLESS_AFTER => site.has_smallest_linked_key(),
                None => !running.is_empty(),
            };
            let has_any = site.subscriptions(|all| {
                // A generation identifies one version of one subscription, so a changed subscription gets a new task.
                let mut stale = std::mem::take(&mut running);
                for (name, subscription) in
                    all.iter().filter(|(_, subscription)| should_deliver && subscription.paused.is_none())
                {
                    let start = || {
                        tasks.spawn(
                            self.clone()
                                .run_sink(hub.clone(), name.clone(), subscription.clone())
                                .instrument(tracing::warn_span!("sink", name)),
                        )
                    };
                    running
                        .insert(subscription.generation, stale.remove(&subscription.generation).unwrap_or_else(start));
                }
                stale.values().for_each(AbortHandle::abort);
                !all.is_empty()
            });
            while tasks.try_join_next().is_some() {}
            // Check again after either a change or the timeout.
            let _ = timeout(if has_any { LEADER_CHECK_INTERVAL } else { LEADERLESS_AFTER }, changes.changed()).await;
        }
    }

    async fn run_sink(self, hub: Hub, name: String, subscription: Subscription) {
        let settings = settings(&subscription);
        // Audit sinks run on every node, in `run_audit_sinks`.
        let Some(config) = settings.sink.as_ref().filter(|sink| !sink.audit) else { return };
        let mut start = self.start_at(&subscription.place);
        let position = match &start {
            Start::After(ResumePoint::Cursor(cursor)) if cursor.store == hub.store_id() => cursor.position,
            _ => Default::default(),
        };
        let progress = watch::Sender::new(Progress { position, delivered: 0, report: report(&subscription) });
        let deliver = async {
            loop {
                let reason = match self.deliver(&hub, config, &settings.filter, &start, &progress).await {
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
            while self
                .change(&name, SubscriptionChange::Paused(Some("the receiver responded with 410 Gone".to_owned())))
                .await
                .is_err()
            {
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = self.checkpoint_progress(&name, subscription.generation, progress.subscribe()) => {}
            () = deliver => {}
        }
    }

    async fn deliver(
        &self,
        hub: &Hub,
        config: &SinkConfig,
        filter: &[String],
        start: &Start,
        progress: &watch::Sender<Progress>,
    ) -> anyhow::Result<SinkStopReason> {
        let events = hub.subscribe(start, Filter::default().with(filter)?, config.tlp)?;
        let Err(reason) = Sink::new(config, &self.inner.name)?.deliver(events, progress).await;
        Ok(reason)
    }

    async fn checkpoint_progress(&self, name: &str, generation: u64, mut progress: watch::Receiver<Progress>) {
        let (mut saved, mut saved_at) = (progress.borrow().clone(), Instant::now());
        while progress.changed().await.is_ok() {
            let subscriptions = self.inner.shared.site.subscriptions(BTreeMap::len);
            sleep(
                CHECKPOINT_INTERVAL * u32::try_from(subscriptions.div_ceil(CHECKPOINTS_PER_SECOND)).unwrap_or(1).max(1),
            )
            .await;
            let current = progress.borrow_and_update().clone();
            let has_changed = (current.delivered, &current.report) != (saved.delivered, &saved.report);
            let is_due = has_changed || (current != saved && saved_at.elapsed() >= IDLE_CHECKPOINT_INTERVAL);
            // A failed checkpoint is retried after the stream next reports progress.
            if is_due
                && self
                    .save_progress(name, generation, current.position, serde_json::json!(current.report).to_string())
                    .await
                    .is_ok()
            {
                (saved, saved_at) = (current, Instant::now());
            }
        }
    }
}
