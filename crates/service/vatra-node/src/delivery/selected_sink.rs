//! What the tasks of all kinds of sink have in common.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_sinks::{SinkConfig, sink_filter};
use vatra_site::Subscription;
use vatra_stream::{Filter, Origin};

use super::bookmark::is_readable;
use super::sink_changes::audit_subjects;
use super::{Connectors, Turn};
use crate::context::Context;
use crate::sink_trust::Inspection;

/// Delay before restarting a sink that failed to start or to read events.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(5);

/// One generation of a sink, which the site has selected this node to deliver.
pub(super) struct SelectedSink {
    pub(super) context: Arc<Context>,
    pub(super) connectors: Arc<Connectors>,
    pub(super) name: String,
    pub(super) generation: u64,
    pub(super) config: SinkConfig,
    pub(super) inspection: Arc<Inspection>,
    pub(super) turn: Arc<Turn>,
}

impl SelectedSink {
    /// Returns the sink as the site has it now, or `None` if it has left this generation.
    pub(super) fn current(&self) -> Option<Subscription> {
        self.connectors.in_generation(&self.name, self.generation)
    }

    /// Waits until this version can read the sink, audits its start, and returns its [current](Self::current) state.
    pub(super) async fn begin(&self) -> Option<Subscription> {
        // Delivery would replace the report, with its dead letters or open pages. A newer sibling may be able to read it.
        let mut current = self.current()?;
        while !is_readable(&current) {
            tracing::debug!("saved progress is unreadable; waiting");
            self.turn.record_failure();
            sleep(RETRY_DELAY).await;
            current = self.current()?;
        }

        let mut subjects = audit_subjects(&self.name, &self.config);
        if let Some(sink) = &self.inspection.settings.sink {
            let node = &self.inspection.creator;
            subjects.push(format!("creator={}@{node}", sink.token));
        }

        let event = AuditEvent::done("node".into(), "startSink", subjects);
        self.context.audit().record(event);
        Some(current)
    }

    /// Returns whether this node still trusts the sink in its `current` state.
    ///
    /// The scheduler would stop it too, but possibly only after one more event.
    pub(super) fn is_trusted(&self, current: &Subscription) -> bool {
        let is_unchecked = self.context.has_unchecked_sinks().load(Ordering::Relaxed);
        !is_unchecked && self.connectors.inspect(&self.name, current).rank > 0
    }

    /// Returns the identity under which the sink reads and is audited.
    pub(super) fn caller(&self) -> Caller {
        Caller::of_sink(&self.name, self.config.tlp)
    }

    pub(super) fn filter(&self) -> anyhow::Result<Filter> {
        let is_pager = self.config.attention.is_some();
        let conditions = &self.inspection.settings.filter;
        Ok(sink_filter(self.config.kind, is_pager, conditions)?)
    }

    /// Returns the source of the events that this node creates.
    pub(super) fn origin(&self) -> Origin {
        Origin {
            member: self.context.member,
            node: self.context.key,
        }
    }
}
