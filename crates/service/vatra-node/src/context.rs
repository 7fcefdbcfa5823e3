//! The part of the runtime that every feature of the node may use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_config::{NodeConfig, is_sibling};
use vatra_core::StreamPoint;
use vatra_core::local::{CallOptions, LocalOp, LocalResult};
use vatra_formats::export::cap::NodeSender;
use vatra_projection::origins::Origins;
use vatra_projection::suppression::Suppressions;
use vatra_protocol::{MemberCode, NodeKey, Position};
use vatra_replica::{Now, Replica, ReplicaStatus, Trust};
use vatra_runtime::audit::AuditWriter;
use vatra_runtime::clock::{Clock, JudgedClock};
use vatra_runtime::errors::{service_error, shutdown_error, store_read_error};
use vatra_runtime::threads::driver::{
    CoreStatus, DriverHandle, DriverInput, EpochHeights, ROUND_CHANGES_MAX,
};
use vatra_runtime::threads::links::Links;
use vatra_runtime::threads::mailbox::{Producer, Urgency, Weight};
use vatra_runtime::threads::node_runtime::NodeRuntime;
use vatra_runtime::threads::trace;
use vatra_seal::Readers;
use vatra_site::{Command, NoMajority, Outcome, Site};
use vatra_store::Health;
use vatra_stream::StoreId;

use crate::cap_sender;
use crate::health::NodeHealth;
use crate::windows::Windows;

/// Interval at which a request that is waiting for the driver checks for a stalled disk.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a round after which the driver counts as blocked. An idle driver runs one every second.
const DRIVER_SILENCE_MAX: Duration = Duration::from_secs(5);

/// The node's identity and configuration, and access to its core, its site and its audit log.
///
/// It gives no access to records, which are available only through [`crate::read`].
pub(crate) struct Context {
    pub(crate) name: String,
    pub(crate) member: MemberCode,
    pub(crate) key: NodeKey,
    pub(crate) store_id: StoreId,
    pub(crate) cap_node_sender: Option<NodeSender>,
    pub(crate) clock: Clock,
    pub(crate) started: Now,
    config: watch::Receiver<Arc<NodeConfig>>,
    driver: Arc<DriverHandle>,
    health: Arc<NodeHealth>,
    windows: Windows,
}

/// The place of a call in the driver's mailbox.
#[derive(Clone, Copy)]
pub(crate) struct Queue {
    pub(crate) urgency: Urgency,
    pub(crate) producer: Producer,
}

impl Context {
    pub(crate) fn new(runtime: &NodeRuntime, config: watch::Receiver<Arc<NodeConfig>>) -> Context {
        let initial = config.borrow().clone();
        Context {
            name: initial.name.clone(),
            member: initial.member,
            key: initial.certificate.certificate().key,
            store_id: runtime.store_id,
            cap_node_sender: cap_sender::load(&initial, runtime.store_id),
            clock: runtime.clock,
            started: runtime.clock.now(),
            config,
            driver: runtime.shared.clone(),
            health: Arc::default(),
            windows: Windows::new(initial.certificate.certificate().clone(), runtime.clock),
        }
    }

    /// Returns the active configuration.
    pub(crate) fn config(&self) -> Arc<NodeConfig> {
        self.config.borrow().clone()
    }

    pub(crate) fn config_changes(&self) -> watch::Receiver<Arc<NodeConfig>> {
        self.config.clone()
    }

    /// Returns the current charter and the admitted nodes.
    pub(crate) fn trust(&self) -> Arc<Trust> {
        self.driver.trust.read().clone()
    }

    /// Returns the heights of the logs when this node adopted `epoch`, or when it started if it had that epoch then.
    pub(crate) fn heights_at_epoch(&self, epoch: u64) -> Option<EpochHeights> {
        let by_epoch = self.driver.heights_at_epochs.read();
        let (_, heights) = by_epoch.range(epoch..).next()?;
        Some(heights.clone())
    }

    /// Returns the clock with the verdict on it.
    pub(crate) fn judged_clock(&self) -> &JudgedClock {
        &self.driver.clock
    }

    pub(crate) fn site(&self) -> &Arc<Site> {
        &self.driver.site
    }

    /// Checks that a decision of this node would apply to its whole site.
    ///
    /// # Errors
    /// Fails with `NotCleared` at a relay whose site has reading nodes, because they accept nothing from it.
    pub(crate) fn check_site_authority(&self) -> Result<(), ServiceError> {
        let config = self.config();
        let own = config.certificate.certificate();
        if !own.is_relay {
            return Ok(());
        }

        let trust = self.trust();
        let Some(reader) = trust.nodes().find(|other| {
            is_sibling(own, other)
                && !other.is_relay
                && !trust.charter().is_revoked(other.member, &other.key)
        }) else {
            return Ok(());
        };

        let error = ServiceError::forbidden("a relay-only node cannot decide for its site");
        Err(error.with_remedy(format!("use a reading node, such as {}", reader.node)))
    }

    pub(crate) fn audit(&self) -> &AuditWriter {
        &self.driver.audit
    }

    pub(crate) fn origins(&self) -> &Arc<Origins> {
        &self.driver.origins
    }

    pub(crate) fn links(&self) -> &Links {
        &self.driver.links
    }

    /// Returns the changes that could not be applied.
    pub(crate) fn suppressed_changes(&self) -> &Suppressions {
        &self.driver.suppressions
    }

    /// Returns the flag that is set while the sinks of a node that was rolled back have not been paused.
    pub(crate) fn has_unchecked_sinks(&self) -> &AtomicBool {
        &self.driver.has_unchecked_sinks
    }

    /// Returns whether the store was lost or replaced, and has not caught up yet.
    pub(crate) fn is_recovering(&self) -> bool {
        self.driver.is_recovering.load(Ordering::Acquire)
    }

    /// Returns whether prioritised changes are still to arrive. See [`vatra_core::NodeCore::is_catching_up`].
    pub(crate) async fn is_catching_up(&self) -> Result<bool, ServiceError> {
        let started = self.started.mono;
        self.query(move |core, now| core.is_catching_up(now.mono.since(started)))
            .await
    }

    /// Returns the position of the last durable event.
    pub(crate) fn last_position(&self) -> Position {
        *self.driver.durable.borrow()
    }

    pub(crate) fn position_changes(&self) -> watch::Receiver<Position> {
        self.driver.durable.subscribe()
    }

    /// Returns the findings of the latest health check.
    pub(crate) fn health(&self) -> &Arc<NodeHealth> {
        &self.health
    }

    /// Returns the maintenance windows of all nodes.
    pub(crate) fn windows(&self) -> &Windows {
        &self.windows
    }

    /// Returns the state of replication and of the store.
    pub(crate) async fn replica_status(&self) -> Result<(ReplicaStatus, Health), ServiceError> {
        self.query(|core, now| (core.replica().status(now), core.health()))
            .await
    }

    /// Runs `read` on the driver thread.
    pub(crate) async fn query_replica<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        self.query(|core, _| read(core.replica())).await
    }

    /// Returns the current end of the stream and the log heights that it covers.
    pub(crate) async fn stream_point(&self) -> Result<StreamPoint, ServiceError> {
        let point = self.query(|core, _| core.stream_point()).await?;
        point.map_err(|error| store_read_error(&error.into()))
    }

    /// Checks that this node could seal a new record for `readers`.
    pub(crate) async fn check_readers(&self, readers: Readers) -> Result<(), ServiceError> {
        let checked = self
            .query(move |core, _| core.check_readers(&readers, true))
            .await?;
        checked.map_err(service_error)
    }

    /// Runs `read` on the driver thread. Fails instead of waiting for a stalled disk, which can block the driver for hours.
    async fn query<T: Send + 'static>(
        &self,
        read: impl FnOnce(CoreStatus<'_>, Now) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        self.check_driver()?;
        let mut response = self.driver.query(read).ok_or_else(shutdown_error)?;

        loop {
            match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut response).await {
                Ok(response) => return response.map_err(|_| shutdown_error()),
                Err(_) => self.check_driver()?,
            }
        }
    }

    /// Checks that the driver is not blocked, by a write or by anything else.
    fn check_driver(&self) -> Result<(), ServiceError> {
        self.driver.disk.check()?;

        // The pulse alone is also old for a moment after the process has been suspended.
        let is_silent = self.driver.pulse.borrow().elapsed() > DRIVER_SILENCE_MAX;
        match self.health().check_failure() {
            Some(failure) if is_silent => {
                let error = ServiceError::new(
                    ServiceErrorKind::Unavailable,
                    "the node's core does not respond",
                );
                Err(error.with_remedy(failure.remedy))
            }
            _ => Ok(()),
        }
    }

    /// Submits operations to the core, and returns their results once they are durable.
    pub(crate) async fn submit(
        &self,
        ops: Vec<LocalOp>,
        options: CallOptions,
        queue: Queue,
    ) -> Result<Vec<LocalResult>, ServiceError> {
        self.check_driver()?;

        // No byte weight is needed, because both the number and the size of operations are already bounded.
        let changes = ops.iter().map(LocalOp::change_count).sum();
        let weight = Weight {
            changes,
            ..Weight::small(queue.producer)
        };

        let (reply, response) = oneshot::channel();
        let call = DriverInput::Call {
            ops,
            options,
            reply,
        };
        if self
            .driver
            .mailbox
            .try_post(queue.urgency, weight, call)
            .is_err()
        {
            let error = ServiceError::new(ServiceErrorKind::Busy, "the node is overloaded");
            return Err(error.with_remedy("retry shortly"));
        }

        let results = response.await.map_err(|_| shutdown_error())?;
        trace::published(&self.driver, &results);
        Ok(results)
    }

    /// Queues an operation with the lowest urgency, so that a round runs at most `per_round` of its kind. Does not wait
    /// for the result, and drops the operation if the node is overloaded.
    pub(crate) fn submit_in_background(&self, op: LocalOp, options: CallOptions, per_round: usize) {
        let weight = Weight {
            changes: ROUND_CHANGES_MAX / per_round,
            ..Weight::SMALL
        };
        let call = DriverInput::Call {
            ops: vec![op],
            options,
            reply: oneshot::channel().0,
        };
        let _ = self.driver.mailbox.try_post(Urgency::Bulk, weight, call);
    }

    /// Commits a command in the site's Raft group. Fails with `Unavailable` if the site has no quorum.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, ServiceError> {
        self.site().write(command).await.map_err(|error: NoMajority| {
            ServiceError::new(ServiceErrorKind::Unavailable, error.to_string()).with_remedy(
                "retry once this site's nodes can store and reach each other; alerts, responses and streams are not affected",
            )
        })
    }
}

/// Converts an unsuccessful outcome of a site command about `resource`.
pub(crate) fn outcome_error(outcome: &Outcome, resource: &str) -> ServiceError {
    match outcome {
        Outcome::Full { limit } => ServiceError::new(
            ServiceErrorKind::Conflict,
            format!("the site has reached its limit of {limit} {resource}"),
        )
        .with_limit(*limit as u64)
        .with_remedy(format!("remove {resource} that are no longer needed")),
        _ => ServiceError::new(
            ServiceErrorKind::Fault,
            "the site returned an unexpected result for this command",
        ),
    }
}
