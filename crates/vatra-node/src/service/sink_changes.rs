//! Authorisation of changes to sinks, and their status. `site::sink_trust` explains why a node that bypasses these
//! checks still cannot make another node deliver sealed records.

use vatra_api::{AuditEvent, Caller, SubscriptionAction};
use vatra_api_types::{Role, ServiceError, ServiceErrorKind, SinkCreator, SinkStatus};
use vatra_model::schema::enums::Tlp;
use vatra_sinks::{Failure, Report, SinkConfig};
use vatra_site::{Deliverer, Subscription};

use super::NodeService;
use super::sources::source_name;
use super::subscriptions::{Update, report};
use crate::site::sink_trust::{Connector, ConnectorKind, Settings};

pub(super) const USE_READING_NODE: &str =
    "send the request to a node of this site that has the member's current sealing key";

/// Returns the name, destinations and clearance of a sink, for the audit log. A URL's path is omitted, because it is
/// often secret.
pub(super) fn audit_subjects(name: &str, config: &SinkConfig) -> Vec<String> {
    let destinations = [config.receiver()]
        .into_iter()
        .chain(config.to.iter().cloned())
        .map(|to| format!("to={to}"));
    [name.to_owned()]
        .into_iter()
        .chain(destinations)
        .chain([format!("tlp={}", config.tlp.as_str())])
        .collect()
}

pub(super) fn forbidden(detail: impl Into<String>) -> ServiceError {
    ServiceError::new(ServiceErrorKind::NotCleared, detail)
}

impl NodeService {
    pub(super) fn audit_sink(
        &self,
        caller: &Caller,
        action: &str,
        name: &str,
        config: &SinkConfig,
    ) {
        let event = AuditEvent::done(caller.actor(), action, audit_subjects(name, config));
        self.inner.shared.audit.record(event);
    }

    /// Checks that this node may create a sink with `config`.
    pub(super) fn check_new_sink(&self, config: &SinkConfig) -> Result<(), ServiceError> {
        let authority = self.sink_authority();
        // A relay-only node may forward its own audit log, which names no sealed record.
        if authority.is_relay() && config.tlp > Tlp::Green && !config.audit {
            let detail = format!(
                "a relay-only node cannot create a sink for tlp {}",
                config.tlp.as_str()
            );
            return Err(forbidden(detail)
                .with_field("tlp")
                .with_remedy(USE_READING_NODE));
        }
        if !authority.is_relay() && authority.current_key().is_none() {
            let detail = "this node does not have the member's current sealing key, so it cannot create a sink";
            return Err(forbidden(detail)
                .with_field("sink")
                .with_remedy("install the key with `vatra node key add`"));
        }
        let allowed = authority.config.allowed_destinations.as_deref();
        allowed
            .map_or(Ok(()), |allowed| {
                vatra_sinks::check_destinations(config, allowed)
            })
            .map_err(|error| {
                forbidden(format!("{} {}", error.field, error.problem))
                    .with_field(error.field)
                    .with_remedy(error.remedy)
            })
    }

    /// Checks that this node may change or remove `known` at all.
    pub(super) fn check_may_change(
        &self,
        name: &str,
        known: &Subscription,
    ) -> Result<(), ServiceError> {
        let is_local = Settings::of(known).sink.is_some_and(|sink| sink.is_local);
        if known.is_sink() && !is_local && self.sink_authority().current_key().is_none() {
            let detail = match source_name(name) {
                Some(name) => format!(
                    "source {name} is encrypted, and this node lacks the current sealing key"
                ),
                None => format!(
                    "sink {name} can receive sealed records, and this node lacks the current sealing key"
                ),
            };
            return Err(forbidden(detail)
                .with_field("name")
                .with_remedy(USE_READING_NODE));
        }
        Ok(())
    }

    /// Makes `sink` a sink that this node and the client's token have created.
    pub(super) fn create_sink(
        &self,
        caller: &Caller,
        name: &str,
        sink: &mut Subscription,
        filter: Vec<String>,
        config: &Connector,
    ) -> Result<(), ServiceError> {
        let authority = self.sink_authority();
        let token = authority
            .config
            .api
            .tokens
            .iter()
            .find(|token| token.name == caller.name());
        if caller.name().starts_with(vatra_api::SSO_PREFIX) {
            let detail = "a sink or source belongs to the token that created it, so it cannot be created with single sign-on";
            return Err(forbidden(detail).with_remedy("use an admin token from `vatra token add`"));
        }
        let token = token
            .ok_or_else(|| forbidden("the token was removed while the request was in progress"))?;
        // A rollback that was revealed while the site had no sinks does not concern this one.
        if self
            .inner
            .shared
            .site
            .read(|state| !state.subscriptions.values().any(Subscription::is_sink))
        {
            self.inner
                .shared
                .has_unchecked_sinks
                .store(false, std::sync::atomic::Ordering::Relaxed);
        }
        authority.create(name, sink, filter, config, token);
        Ok(())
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
        let inspection = self.inspect_sink(name, known);
        let is_local = inspection
            .settings
            .sink
            .as_ref()
            .is_some_and(|sink| sink.is_local);
        let untrusted = inspection
            .opened
            .as_ref()
            .filter(|opened| !opened.is_trusted)
            .and(inspection.obstacle.as_ref());
        let cannot_open = || {
            let reason = inspection.obstacle.as_deref().unwrap_or_default();
            forbidden(format!("this node cannot change sink {name}: {reason}")).with_field("name").with_remedy(
                "send the request to a node that can deliver the sink, or remove the sink and add it again",
            )
        };
        let Some(reason) = inspection.hold.as_ref().or(untrusted) else {
            match &inspection.opened {
                Some(opened) => self.sink_authority().authenticate(name, &mut new, opened),
                // The version and paused state of a local sink are not authenticated.
                None if is_local => {}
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
                if caller.role() < Role::Admin || caller.clearance() < config.tlp {
                    let remedy = format!(
                        "use an admin token that is cleared for tlp {}",
                        config.tlp.as_str()
                    );
                    return Err(forbidden(format!("sink {name} needs approval: {reason}"))
                        .with_remedy(remedy));
                }
                self.check_new_sink(config)?;
                new.is_unconfirmed = false;
                self.create_sink(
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
            .with_remedy(format!(
                "run `vatra sink resume {name}` or `vatra sink remove {name}`"
            ))),
        }
    }

    /// Returns the status of a sink and the reason why it needs approval, or `None` if `sink` is not a sink.
    pub(super) fn describe_sink(
        &self,
        name: &str,
        sink: &Subscription,
    ) -> Option<(SinkStatus, Option<String>)> {
        let inspection = sink.is_sink().then(|| self.inspect_sink(name, sink))?;
        let summary = inspection.settings.sink.clone()?;
        let ConnectorKind::Sink(kind) = summary.kind else {
            return None;
        };
        let deliverer = self.inner.shared.site.deliverer(name);
        // After a key rotation, the creator has a version with its new key before the other nodes do.
        let hold = inspection
            .hold
            .clone()
            .filter(|_| deliverer != Deliverer::Outdated);
        let is_running = hold.is_none() && sink.paused.is_none();
        let obstacle = match deliverer {
            _ if !is_running => None,
            Deliverer::Unconfirmed => {
                Some("delivery waits until the restored node has rejoined its site".to_owned())
            }
            _ => inspection
                .obstacle
                .clone()
                .filter(|_| deliverer == Deliverer::NoCandidate || summary.audit),
        };
        let Report {
            failing,
            dead_letters,
        } = report(sink);
        let failing = if summary.audit {
            self.inner.shared.audit.sink_failures().get(name).cloned()
        } else {
            failing
        };
        // A node is not expected to forward its log to the audit sinks of nodes that it cannot trust or decrypt.
        let is_expected = summary.audit
            && inspection.opened.is_none()
            && (summary.is_local || self.sink_authority().is_relay());
        let delivered_by = match deliverer {
            _ if summary.audit => None,
            Deliverer::Me => Some(self.inner.name.clone()),
            Deliverer::Sibling(key) => self.trust().node(&key).map(|node| node.node.clone()),
            Deliverer::NoCandidate
            | Deliverer::Outdated
            | Deliverer::Undecided
            | Deliverer::Unconfirmed => None,
        };
        let status = SinkStatus {
            kind,
            receiver: summary.receiver,
            tlp: summary.tlp,
            audit: summary.audit,
            sealed: !summary.is_local,
            created_by: SinkCreator {
                node: inspection.creator.clone(),
                token: summary.token,
            },
            delivered_by: delivered_by.filter(|_| is_running),
            needs_approval: hold.is_some(),
            undeliverable: obstacle.is_some(),
            failing: obstacle
                .filter(|_| !is_expected)
                .map(|reason| Failure {
                    since: inspection.at,
                    reason,
                    withdrawal: None,
                })
                .or(failing),
            dead_letters,
        };
        Some((status, hold))
    }
}
