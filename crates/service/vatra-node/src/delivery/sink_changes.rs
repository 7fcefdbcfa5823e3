//! Authorisation of changes to sinks, and their status.

use vatra_api_types::{Role, ServiceError, ServiceErrorKind, SinkCreator, SinkStatus};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;
use vatra_sinks::{Failure, Report, SinkConfig};
use vatra_site::{Deliverer, Subscription};

use super::SubscriptionAction;
use super::bookmark::Bookmark;
use super::connectors::{Connectors, USE_READING_NODE, Update};
use crate::sink_trust::{ConnectorKind, approval};

/// Returns the name, destinations and clearance of a sink, for the audit log. A URL's path is omitted, because it is
/// often secret.
pub(super) fn audit_subjects(name: &str, config: &SinkConfig) -> Vec<String> {
    let mut subjects = vec![name.to_owned(), format!("to={}", config.receiver())];
    for recipient in &config.to {
        subjects.push(format!("to={recipient}"));
    }

    subjects.push(format!("tlp={}", config.tlp.as_str()));
    subjects
}

impl Connectors {
    pub(super) fn audit_sink(
        &self,
        caller: &Caller,
        action: &str,
        name: &str,
        config: &SinkConfig,
    ) {
        let event = AuditEvent::done(caller.actor(), action, audit_subjects(name, config));
        self.context.audit().record(event);
    }

    /// Checks that this node may create a sink with `config`.
    pub(super) fn check_new_sink(&self, config: &SinkConfig) -> Result<(), ServiceError> {
        let authority = self.authority();
        // A relay-only node may forward its own audit log, which names no sealed record.
        if authority.config.is_relay_only && config.tlp > Tlp::Green && !config.audit {
            let detail = format!(
                "a relay-only node cannot create a sink for tlp {}",
                config.tlp.as_str()
            );
            return Err(ServiceError::forbidden(detail)
                .with_field("tlp")
                .with_remedy(USE_READING_NODE));
        }

        if authority.current_key().is_none() {
            let detail = "this node does not have the member's current sealing key, so it cannot create a sink";
            return Err(ServiceError::forbidden(detail)
                .with_field("sink")
                .with_remedy("install the key with `vatra node key add`"));
        }

        let Some(allowed) = &authority.config.allowed_destinations else {
            return Ok(());
        };

        vatra_sinks::check_destinations(config, allowed).map_err(|error| {
            ServiceError::forbidden(format!("{} {}", error.field, error.problem))
                .with_field(error.field)
                .with_remedy(error.remedy)
        })
    }

    /// Authorises and authenticates `new`, the result of applying `action` to the sink `known`.
    pub(super) fn control_sink(
        &self,
        caller: &Caller,
        name: &str,
        known: &Subscription,
        mut new: Subscription,
        action: SubscriptionAction,
    ) -> Result<Update, ServiceError> {
        let inspection = self.inspect(name, known);
        let untrusted = match &inspection.opened {
            Some(opened) if !opened.is_trusted => inspection.obstacle.as_ref(),
            _ => None,
        };

        let cannot_open = || {
            let reason = inspection.obstacle.as_deref().unwrap_or_default();
            let remedy = "send the request to a node that can deliver the sink, or remove the sink and add it again";
            ServiceError::forbidden(format!("this node cannot change sink {name}: {reason}"))
                .with_field("name")
                .with_remedy(remedy)
        };

        let Some(reason) = inspection.hold.as_ref().or(untrusted) else {
            match &inspection.opened {
                Some(opened) => self.authority().authenticate(name, &mut new, opened),

                None => return Err(cannot_open()),
            }
            return Ok(Update::Put(Box::new(new)));
        };

        match action {
            SubscriptionAction::Pause if inspection.hold.is_some() => Ok(Update::Keep),
            SubscriptionAction::Resume => {
                let config = inspection
                    .opened
                    .as_ref()
                    .and_then(|opened| opened.config())
                    .ok_or_else(cannot_open)?;
                if !caller.role().includes(Role::Admin) || !caller.is_cleared_for(config.tlp) {
                    let remedy = format!(
                        "use an admin token that is cleared for tlp {}",
                        config.tlp.as_str()
                    );
                    return Err(ServiceError::forbidden(format!(
                        "sink {name} needs approval: {reason}"
                    ))
                    .with_remedy(remedy));
                }

                self.check_new_sink(config)?;
                new.is_unconfirmed = false;
                self.create(
                    caller,
                    name,
                    &mut new,
                    inspection.settings.filter.clone(),
                    &config.into(),
                )?;
                self.audit_sink(caller, "approveSink", name, config);
                Ok(Update::Put(Box::new(new)))
            }
            _ => Err(ServiceError::new(
                ServiceErrorKind::Conflict,
                format!("sink {name} needs approval: {reason}"),
            )
            .with_remedy(approval::sink_remedy(name, reason))),
        }
    }

    /// Returns the status of a sink and the reason why it needs approval, or `None` if `sink` is not a sink.
    pub(super) fn describe_sink(
        &self,
        name: &str,
        sink: &Subscription,
    ) -> Option<(SinkStatus, Option<String>)> {
        let inspection = self.inspect(name, sink);
        let summary = inspection.settings.sink.clone()?;
        let ConnectorKind::Sink(kind) = summary.kind else {
            return None;
        };

        let deliverer = self.context.site().deliverer(name);
        // After a key rotation, the creator has a version with its new key before the other nodes do.
        let hold = if deliverer == Deliverer::Outdated {
            None
        } else {
            inspection.hold.clone()
        };
        let is_running = hold.is_none() && sink.paused.is_none();

        let obstacle = if !is_running {
            None
        } else if deliverer == Deliverer::NoCandidate || summary.audit {
            inspection.obstacle.clone()
        } else {
            None
        };

        let Report {
            failing,
            dead_letters,
            parked,
            mut dropped,
            is_dropped_by_rejection,
            ..
        } = Bookmark::of(sink).report();

        // Such a mailbox is that of an officer on call, or it was only deferred and may be.
        let lost_page = dropped.take_if(|_| summary.pager && !is_dropped_by_rejection);
        let failing = if summary.audit {
            self.context.audit().sink_failures().get(name).cloned()
        } else {
            failing.or(parked).or(lost_page)
        };

        let undeliverable = obstacle.is_some();
        let failing = match obstacle {
            Some(reason) => Some(Failure {
                since: inspection.at,
                reason,
                withdrawal: None,
            }),
            None => failing,
        };

        let delivered_by = if is_running && !summary.audit {
            match deliverer {
                Deliverer::Me => Some(self.context.name.clone()),
                Deliverer::Sibling(key) => self
                    .context
                    .trust()
                    .node(&key)
                    .map(|node| node.node.clone()),
                Deliverer::NoCandidate | Deliverer::Outdated | Deliverer::Undecided => None,
            }
        } else {
            None
        };

        let status = SinkStatus {
            kind,
            receiver: summary.receiver,
            tlp: summary.tlp,
            audit: summary.audit,
            pager: summary.pager,
            sealed: !self.context.config().is_relay_only,
            created_by: SinkCreator {
                node: inspection.creator.clone(),
                token: summary.token,
            },
            delivered_by,
            needs_approval: hold.is_some(),
            undeliverable,
            failing,
            dropped,
            dead_letters,
        };
        Some((status, hold))
    }
}
