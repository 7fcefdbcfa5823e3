//! The site's sources: changes to them, and their status (ADR 0084).
//!
//! A source is stored, authenticated and assigned to a node like a sink. Its key in the site's state has a prefix that
//! is not valid in the name of a subscription, so the routes for subscriptions cannot reach it.

mod intake;
mod polling;
mod report;

use vatra_api::{AuditEvent, Caller, SourceService};
use vatra_api_types::{
    Failure, ServiceError, ServiceErrorKind, SinkCreator, SourceConfig, SourceRequest, SourceStatus,
};
use vatra_model::schema::enums::Tlp;
use vatra_site::{Deliverer, StreamPosition, Subscription};
use vatra_sources::Source;

use self::report::Report;
use super::sink_changes::{USE_READING_NODE, forbidden};
use super::subscriptions::{Update, successor};
use super::{NodeService, shutdown_error};
use crate::runtime::clock::wall;
use crate::site::sink_trust::{Connector, ConnectorKind};

/// Prefix of the keys of sources among the site's subscriptions.
const KEY_PREFIX: &str = "source:";

/// Returns the name of the source that has this key in the site's state, or `None` for a subscription or sink.
pub(super) fn source_name(key: &str) -> Option<&str> {
    key.strip_prefix(KEY_PREFIX)
}

impl SourceService for NodeService {
    fn sources(&self) -> Vec<SourceStatus> {
        let sources = self.inner.shared.site.read(|state| {
            let sources = state
                .subscriptions
                .iter()
                .filter(|(key, _)| source_name(key).is_some());
            Vec::from_iter(sources.map(|(key, source)| (key.clone(), source.clone())))
        });
        sources
            .iter()
            .filter_map(|(key, source)| self.describe_source(key, source).ok())
            .collect()
    }

    async fn put_source(
        &self,
        caller: &Caller,
        name: String,
        request: SourceRequest,
    ) -> Result<SourceStatus, ServiceError> {
        let SourceRequest {
            source: mut config,
            replace,
        } = request;
        // An alert's ID depends on its audience, so a later change to a group must not change the audience.
        self.resolve_audience(caller, &mut config.audience)?;
        let checked = config.clone();
        tokio::task::spawn_blocking(move || Source::new(checked, None))
            .await
            .map_err(|_| shutdown_error())??;
        let authority = self.sink_authority();
        if authority.current_key().is_none() && (config.audience.is_some() || !authority.is_relay())
        {
            let detail = "this node does not have the member's current sealing key, so it cannot add this source";
            return Err(forbidden(detail).with_remedy(USE_READING_NODE));
        }
        let (key, connector) = (
            format!("{KEY_PREFIX}{name}"),
            Connector::Source(Box::new(config.clone())),
        );
        let put = |known: Option<&Subscription>, version| {
            if let Some(known) = known {
                let inspection = self.inspect_sink(&key, known);
                let is_same = inspection
                    .opened
                    .as_ref()
                    .and_then(|opened| opened.source())
                    == Some(&config);
                match (replace, is_same) {
                    (true, _) => self.check_may_change(&key, known)?,
                    (false, true) => return Ok(Update::Keep),
                    (false, false) => {
                        let detail =
                            format!("source {name} already exists with different settings");
                        return Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                            .with_remedy("choose another name, or pass --replace"));
                    }
                }
            }
            // The cursor is reset, so that the new policy also applies to the items that the old one rejected.
            let mut new = successor(None, version, &StreamPosition::default());
            self.create_sink(caller, &key, &mut new, Vec::new(), &connector)?;
            Ok(Update::Put(Box::new(new)))
        };
        let source = self.update(&key, put).await?;
        self.inner.shared.audit.record(AuditEvent::done(
            caller.actor(),
            "configureSource",
            audit_subjects(&name, &config),
        ));
        self.describe_source(&key, &source)
    }

    /// Starts a new generation. Whichever node is selected for it polls at once, and a poll in progress is cancelled.
    async fn run_source(
        &self,
        name: String,
        approver: Option<&Caller>,
    ) -> Result<SourceStatus, ServiceError> {
        let key = format!("{KEY_PREFIX}{name}");
        let restart = |known: Option<&Subscription>, version| {
            let known = known.ok_or_else(|| not_found_error(&name))?;
            let inspection = self.inspect_sink(&key, known);
            if let Some(reason) = inspection.hold.as_ref().or(known.paused.as_ref()) {
                if let Some((caller, config)) = approver.zip(
                    inspection
                        .opened
                        .as_ref()
                        .and_then(|opened| opened.source()),
                ) {
                    self.check_may_change(&key, known)?;
                    self.resolve_audience(caller, &mut config.audience.clone())?;
                    let mut new = Subscription {
                        paused: None,
                        is_unconfirmed: false,
                        ..successor(Some(known), version, &known.place)
                    };
                    self.create_sink(
                        caller,
                        &key,
                        &mut new,
                        Vec::new(),
                        &Connector::Source(Box::new(config.clone())),
                    )?;
                    let event = AuditEvent::done(
                        caller.actor(),
                        "approveSource",
                        audit_subjects(&name, config),
                    );
                    self.inner.shared.audit.record(event);
                    return Ok(Update::Put(Box::new(new)));
                }
                return Err(ServiceError::new(
                    ServiceErrorKind::Conflict,
                    format!("source {name} is paused: {reason}"),
                )
                .with_remedy(
                    "approve it with `vatra source run --approve`, or add it again with --replace",
                ));
            }
            let Some(opened) = inspection
                .opened
                .as_ref()
                .filter(|opened| opened.is_trusted)
            else {
                let reason = inspection.obstacle.as_deref().unwrap_or_default();
                return Err(
                    forbidden(format!("this node cannot run source {name}: {reason}"))
                        .with_remedy("send the request to the node that polls the source"),
                );
            };
            let mut new = successor(Some(known), version, &known.place);
            self.sink_authority().authenticate(&key, &mut new, opened);
            Ok(Update::Put(Box::new(new)))
        };
        let source = self.update(&key, restart).await?;
        self.describe_source(&key, &source)
    }

    async fn remove_source(&self, name: String) -> Result<SourceStatus, ServiceError> {
        let key = format!("{KEY_PREFIX}{name}");
        let remove = |known: Option<&Subscription>, _| {
            self.check_may_change(&key, known.ok_or_else(|| not_found_error(&name))?)
                .map(|()| Update::Remove)
        };
        let source = self.update(&key, remove).await?;
        self.describe_source(&key, &source)
    }
}

impl NodeService {
    fn describe_source(
        &self,
        key: &str,
        source: &Subscription,
    ) -> Result<SourceStatus, ServiceError> {
        let (name, inspection) = (
            source_name(key).unwrap_or(key),
            self.inspect_sink(key, source),
        );
        let summary = inspection
            .settings
            .sink
            .clone()
            .ok_or_else(|| not_found_error(name))?;
        let ConnectorKind::Source(kind) = summary.kind else {
            return Err(not_found_error(name));
        };
        let config = inspection
            .opened
            .as_ref()
            .and_then(|opened| opened.source());
        let deliverer = self.inner.shared.site.deliverer(key);
        // After a key rotation, the creator has a version with its new key before the other nodes do.
        let paused = inspection
            .hold
            .clone()
            .filter(|_| deliverer != Deliverer::Outdated)
            .or(source.paused.clone());
        let (polled_by, obstacle) = match deliverer {
            _ if paused.is_some() => (None, None),
            Deliverer::Me => (Some(self.inner.name.clone()), None),
            Deliverer::Sibling(node) => {
                (self.trust().node(&node).map(|node| node.node.clone()), None)
            }
            Deliverer::NoCandidate => (None, inspection.obstacle.clone()),
            Deliverer::Unconfirmed => (
                None,
                Some("polling waits until the restored node has rejoined its site".to_owned()),
            ),
            Deliverer::Outdated | Deliverer::Undecided => (None, None),
        };
        let mut report = Report::of(source);
        report.expire_problems(wall());
        Ok(SourceStatus {
            name: name.to_owned(),
            kind,
            origin: summary.receiver,
            tlp: summary.tlp,
            audience: config.and_then(|config| config.audience.clone()),
            review: config.map(|config| config.review),
            created_by: SinkCreator {
                node: inspection.creator.clone(),
                token: summary.token,
            },
            polled_by,
            paused,
            pending: report.generation != source.version.generation,
            stalled: obstacle.is_some(),
            failing: obstacle
                .map(|reason| Failure {
                    since: inspection.at,
                    reason,
                    withdrawal: None,
                })
                .or(report.failing),
            last_success: report.last_success,
            next_poll: report.next_poll,
            last_poll: report.counts,
            problems: report.problems,
        })
    }
}

/// Returns the name, origin and policy of a source, for the audit log.
fn audit_subjects(name: &str, config: &SourceConfig) -> Vec<String> {
    let label =
        |option: &str, tlp: Option<Tlp>| tlp.map(|tlp| format!("{option}={}", tlp.as_str()));
    let subjects = [
        Some(name.to_owned()),
        Some(format!("from={}", config.origin())),
        label("tlp", Some(config.tlp)),
        label("unlabelled", config.unlabelled_tlp),
        label("relabel", config.relabel_tlp),
        config
            .audience
            .as_ref()
            .map(|members| format!("to={}", members.join(","))),
        config.review.then(|| "review".to_owned()),
    ];
    let accepted = config
        .accepted_markings
        .iter()
        .map(|marking| format!("accept={marking}"));
    subjects.into_iter().flatten().chain(accepted).collect()
}

fn not_found_error(name: &str) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::NotFound,
        format!("this site has no source named {name}"),
    )
    .with_remedy("run `vatra source list` to see the existing sources")
}
