//! The site's sources: changes to them, and their status (docs/design/imports.md).
//!
//! A source is stored, authenticated and assigned to a node like a sink.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use vatra_api_types::{
    DocumentFormat, Failure, ServiceError, ServiceErrorKind, SinkCreator, SourceConfig, SourceKind,
    SourceRequest, SourceStatus,
};
use vatra_protocol::{Audience, Position, RecordId};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::shutdown_error;
use vatra_site::{Deliverer, StreamPosition, Subscription};
use vatra_sources::Source;

use super::polling::progress_of;
use super::source_report::Report;
use super::{Imports, Inbox};
use crate::context::Context;
use crate::delivery::{
    Connectors, Delivery, Fields, ProgressStore, USE_READING_NODE, Update, successor,
};
use crate::read::Catalog;
use crate::records::{Keep, Records};
use crate::sink_trust::{Connector, ConnectorKind, Settings, UNREADABLE, source_key, source_name};

/// The sources that the site polls for alerts. Changes require a quorum, but listing and polling do not.
pub struct Sources {
    pub(super) context: Arc<Context>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) records: Arc<Records>,
    pub(super) connectors: Arc<Connectors>,
    pub(super) progress: Arc<ProgressStore>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) imports: Arc<Imports>,
    /// For each source, the position up to which the stream has no import by a sibling that its inventory lacks.
    pub(super) checked_positions: Mutex<BTreeMap<String, Position>>,
    /// For each source, the fingerprints of the desk's recent erasures that a poll has taken into account.
    pub(super) desk_erasures: Mutex<BTreeMap<String, BTreeSet<u64>>>,
}

impl Sources {
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        records: Arc<Records>,
        delivery: &Delivery,
        inbox: Arc<Inbox>,
        imports: Arc<Imports>,
    ) -> Sources {
        Sources {
            context,
            catalog,
            records,
            connectors: delivery.connectors.clone(),
            progress: delivery.progress.clone(),
            inbox,
            imports,
            checked_positions: Mutex::default(),
            desk_erasures: Mutex::default(),
        }
    }

    /// Lists all sources, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<SourceStatus> {
        let sources = self.context.site().read(|state| {
            let sources = state
                .subscriptions
                .iter()
                .filter(|(key, _)| source_name(key).is_some());
            Vec::from_iter(sources.map(|(key, source)| (key.clone(), source.clone())))
        });

        sources
            .iter()
            .filter_map(|(key, source)| self.describe(key, source).ok())
            .collect()
    }

    /// Returns the names of the sources that this version cannot read.
    pub(crate) fn unreadable(&self) -> Vec<String> {
        let mut names = Vec::new();
        self.context.site().read(|state| {
            for (key, source) in &state.subscriptions {
                if let Some(name) = source_name(key)
                    && (Settings::of(source).is_none() || progress_of(source).is_none())
                {
                    names.push(name.to_owned());
                }
            }
        });

        names
    }

    /// Returns the names of the lists whose alerts will soon be slow or full.
    pub(crate) fn due_for_renewal(&self) -> Vec<String> {
        let mut reports = self.reports();
        reports.retain(|_, report| report.needs_renewal);
        reports.into_keys().collect()
    }

    /// Returns the alert that ages first of each list with review, by the name of its source.
    pub(crate) fn oldest_releases(&self) -> BTreeMap<String, RecordId> {
        let reports = self.reports().into_iter();
        reports
            .filter_map(|(name, report)| Some((name, report.oldest_release?)))
            .collect()
    }

    pub(super) fn reports(&self) -> BTreeMap<String, Report> {
        let mut reports = BTreeMap::new();
        self.context.site().read(|state| {
            for (key, source) in &state.subscriptions {
                if let Some(name) = source_name(key)
                    && let Some(report) = Report::of(source)
                {
                    reports.insert(name.to_owned(), report);
                }
            }
        });

        reports
    }

    /// Validates `config`, and expands the groups in its audience. Does not contact the source.
    pub(crate) async fn prepare(
        &self,
        caller: &Caller,
        name: &str,
        config: &mut SourceConfig,
    ) -> Result<Source, ServiceError> {
        if !caller.is_cleared_for(config.tlp) {
            let (tlp, clearance) = (config.tlp, caller.clearance());
            let detail = format!("tlp {tlp} exceeds the token's clearance of {clearance}");
            return Err(ServiceError::forbidden(detail).with_field("tlp"));
        }

        // An alert's ID depends on its audience, so a later change to a group must not change the audience.
        let names = config.audience.as_deref();
        let audiences = self.records.item_audiences(caller, names, Keep::Any)?;
        config.audience = audiences.requested.as_ref().map(Audience::codes);

        let checked = config.clone();
        let checked_name = name.to_owned();
        let source = tokio::task::spawn_blocking(move || Source::new(&checked_name, checked, None))
            .await
            .map_err(|_| shutdown_error())??;

        let authority = self.connectors.authority();
        if authority.current_key().is_none()
            || (config.audience.is_some() && authority.config.is_relay_only)
        {
            let detail = "this node does not have the member's current sealing key, so it cannot add this source";
            return Err(ServiceError::forbidden(detail).with_remedy(USE_READING_NODE));
        }

        Ok(source)
    }

    /// Validates a source, and adds or replaces it. Downloads the start of a `document` whose format is not given.
    pub async fn put(
        &self,
        caller: &Caller,
        name: String,
        request: SourceRequest,
    ) -> Result<SourceStatus, ServiceError> {
        let SourceRequest {
            source: mut config,
            replace,
        } = request;
        let mut source = self.prepare(caller, &name, &mut config).await?;

        let key = source_key(&name);
        if config.kind == SourceKind::Document && config.format.is_none() {
            // A repeated request must succeed whatever the server responds now.
            config.format = match self.stored_format(&key) {
                Some(format) if !replace => Some(format),
                _ => Some(source.detect_format().await?),
            };
        }

        let connector = Connector::Source(Box::new(config.clone()));
        let put = |known: Option<&Subscription>, version| {
            match known {
                Some(known) if replace => self.connectors.check_may_change(caller, &key, known)?,
                Some(known) => {
                    self.connectors.check_is_repeated(
                        caller,
                        &key,
                        known,
                        &Fields::from(&config),
                    )?;
                    return Ok(Update::Keep);
                }
                None => {}
            }

            // The cursor is reset, so that the new policy also applies to the items that the old one rejected.
            let mut new = successor(None, version, &StreamPosition::default());
            self.connectors
                .create(caller, &key, &mut new, Vec::new(), &connector)?;
            Ok(Update::Put(Box::new(new)))
        };
        let source = self.connectors.update(&key, put).await?;

        self.audit(caller, "configureSource", &name, &config);
        self.describe(&key, &source)
    }

    pub(crate) fn stored_format(&self, key: &str) -> Option<DocumentFormat> {
        let known = self.connectors.find(key).ok()?;
        let inspection = self.connectors.inspect(key, &known);
        inspection.opened.as_ref()?.source()?.format
    }

    /// Starts a new generation of a source. Whichever node is selected for it polls at once, and a poll in progress is
    /// cancelled.
    ///
    /// If the source waits for approval, `approver` approves it and becomes its creator.
    pub async fn run(
        &self,
        name: String,
        approver: Option<&Caller>,
    ) -> Result<SourceStatus, ServiceError> {
        let key = source_key(&name);
        let restart = |known: Option<&Subscription>, version| {
            let known = known.ok_or_else(|| not_found_error(&name))?;
            let inspection = self.connectors.inspect(&key, known);
            let mut new = successor(Some(known), version, &known.place);

            if let Some(reason) = inspection.hold.as_ref().or(known.paused.as_ref()) {
                let config = inspection
                    .opened
                    .as_ref()
                    .and_then(|opened| opened.source());
                let (Some(caller), Some(config)) = (approver, config) else {
                    let detail = format!("source {name} is paused: {reason}");
                    return Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                        .with_remedy("approve it with `vatra source run --approve`, or add it again with --replace"));
                };

                self.connectors.check_may_change(caller, &key, known)?;
                self.approve(caller, &name, &mut new, config)?;
                return Ok(Update::Put(Box::new(new)));
            }

            let Some(opened) = inspection
                .opened
                .as_ref()
                .filter(|opened| opened.is_trusted)
            else {
                let reason = inspection.obstacle.as_deref().unwrap_or_default();
                return Err(ServiceError::forbidden(format!(
                    "this node cannot run source {name}: {reason}"
                ))
                .with_remedy("send the request to the node that polls the source"));
            };

            self.connectors
                .authority()
                .authenticate(&key, &mut new, opened);
            Ok(Update::Put(Box::new(new)))
        };

        let source = self.connectors.resume(&key, restart).await?;
        self.describe(&key, &source)
    }

    fn approve(
        &self,
        caller: &Caller,
        name: &str,
        source: &mut Subscription,
        config: &SourceConfig,
    ) -> Result<(), ServiceError> {
        self.records
            .item_audiences(caller, config.audience.as_deref(), Keep::Any)?;

        source.paused = None;
        source.is_unconfirmed = false;
        let connector = Connector::Source(Box::new(config.clone()));
        self.connectors
            .create(caller, &source_key(name), source, Vec::new(), &connector)?;

        self.audit(caller, "approveSource", name, config);
        Ok(())
    }

    /// Removes a source and returns its last status. Its alerts are kept.
    pub async fn remove(
        &self,
        caller: &Caller,
        name: String,
    ) -> Result<SourceStatus, ServiceError> {
        let key = source_key(&name);
        let remove = |known: Option<&Subscription>, _| {
            let known = known.ok_or_else(|| not_found_error(&name))?;
            self.connectors.check_may_change(caller, &key, known)?;
            Ok(Update::Remove)
        };

        let source = self.connectors.update(&key, remove).await?;

        // Only a node that has polled the source has this file.
        let _ = tokio::fs::remove_file(self.inventory_path(&name)).await;
        self.describe(&key, &source).map_err(|_| {
            let detail = format!("source {name} was removed, but has no status: {UNREADABLE}");
            ServiceError::new(ServiceErrorKind::Conflict, detail)
        })
    }

    fn describe(&self, key: &str, source: &Subscription) -> Result<SourceStatus, ServiceError> {
        let name = source_name(key).unwrap_or(key);
        let inspection = self.connectors.inspect(key, source);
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
        let deliverer = self.context.site().deliverer(key);

        // After a key rotation, the creator has a version with its new key before the other nodes do.
        let paused = inspection
            .hold
            .clone()
            .filter(|_| deliverer != Deliverer::Outdated)
            .or(source.paused.clone());
        let (mut report, paused) = match progress_of(source) {
            Some((_, report)) => (report, paused),
            None => (Report::default(), Some(UNREADABLE.to_owned())),
        };
        let (polled_by, obstacle) = match deliverer {
            _ if paused.is_some() => (None, None),
            Deliverer::Me => (Some(self.context.name.clone()), None),
            Deliverer::Sibling(node) => (
                self.context
                    .trust()
                    .node(&node)
                    .map(|node| node.node.clone()),
                None,
            ),
            Deliverer::NoCandidate => (None, inspection.obstacle.clone()),
            Deliverer::Outdated | Deliverer::Undecided => (None, None),
        };

        report.expire_problems(wall());
        Ok(SourceStatus {
            name: name.to_owned(),
            kind,
            format: config.and_then(|config| config.format),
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
            left_out: report.left_out,
            problems: report.problems,
        })
    }

    /// Audits `action` with the name, origin and policy of a source.
    fn audit(&self, caller: &Caller, action: &str, name: &str, config: &SourceConfig) {
        let mut subjects = vec![
            name.to_owned(),
            format!("from={}", config.origin()),
            format!("tlp={}", config.tlp.as_str()),
        ];

        if let Some(format) = config.format {
            subjects.push(format!("format={}", format.as_str()));
        }
        if let Some(tlp) = config.unlabelled_tlp {
            subjects.push(format!("unlabelled={}", tlp.as_str()));
        }
        if let Some(tlp) = config.relabel_tlp {
            subjects.push(format!("relabel={}", tlp.as_str()));
        }
        if let Some(members) = &config.audience {
            subjects.push(format!("to={}", members.join(",")));
        }
        let options = [
            (config.review, "review"),
            (config.include_community, "include-community"),
            (config.take_over, "take-over"),
        ];
        for (is_set, option) in options {
            if is_set {
                subjects.push(option.to_owned());
            }
        }
        for marking in &config.accepted_markings {
            subjects.push(format!("accept={marking}"));
        }

        self.context
            .audit()
            .record(AuditEvent::done(caller.actor(), action, subjects));
    }
}

fn not_found_error(name: &str) -> ServiceError {
    ServiceError::not_found(format!("this site has no source named {name}"))
        .with_remedy("run `vatra source list` to see the existing sources")
}
