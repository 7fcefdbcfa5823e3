//! The node's implementation of the API's `Service` trait. Writes are submitted to the driver, and reads use store
//! snapshots.

mod administration;
mod archive;
mod attention;
mod attention_mail;
mod audiences;
mod audit_sinks;
mod auditing;
mod bundles;
mod cap_chains;
mod doctor;
mod duty_desk;
mod incidents;
mod indicators;
mod labels;
pub(crate) mod lists;
mod logs;
mod members;
mod origin_quarantine;
mod publication;
mod reach;
pub(crate) mod recent;
mod roster;
mod search;
mod sink_changes;
mod sinks;
mod site;
pub(crate) mod source;
mod sources;
mod status;
mod subscriptions;
mod token_revocations;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use vatra_api::{
    AlertService, Archive, ArchiveService, BundleDownload, BundleProgressSender, BundleRequest,
    BundleService, BundleUpload, Caller, ClaimRequest, ClaimService, CloseAction, HealthService,
    HistoryQuery, IndicatorsQuery, LinkService, ListQuery, LogsQuery, LookupQuery,
    MaintenanceService, NewAlert, Page, Readiness, ViewJson,
};
use vatra_api_types::{
    BundleImportResult, Claim, ClaimedAlert, ConflictWriters, CutRequest, CutTarget, Diagnosis,
    HistoryItem, IfMatch, IndicatorPage, LogHead, LookupResult, Preview, Reach, ReaddressRequest,
    ReaddressResult, Receipt, ReloadResult, ServiceError, ServiceErrorKind, Status,
};
use vatra_core::local::{self, CallOptions, LocalError, LocalOp};
use vatra_model::draft::{AlertDraft, AlertPatch, CommentDraft, Patched, ResponseDraft, SetPatch};
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{MemberCode, Position, RecordId, RecordKind};
use vatra_site::{Command, Outcome};
use vatra_store::ReadOnlyReason;
use vatra_store::engine::EngineError;
use vatra_stream::StoreId;
use vatra_transport::Mesh;

use self::audiences::{call_options, check_clearance};
use crate::bundles::Bundles;
use crate::config::NodeConfig;
use crate::run::{Node, ReloadReply};
use crate::runtime::clock::{Clock, wall};
use crate::runtime::drill::Drills;
use crate::runtime::driver::{DriverHandle, DriverInput};
use crate::runtime::mailbox::{Source, Urgency, Weight};
use crate::runtime::startup::random;
use crate::site::PortableCursors;
use crate::site::sink_trust::SinkInspector;

/// Maximum number of local changes in flight, applied separately to imports and to other calls. Further clients wait.
const OPS_IN_FLIGHT_MAX: usize = 8_192;

/// The backend of the HTTP API. Cheap to clone.
#[derive(Clone)]
pub(crate) struct NodeService {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<DriverHandle>,
    mesh: Mesh,
    drills: Arc<Drills>,
    clock: Clock,
    started: vatra_replica::Now,
    version: &'static str,
    name: String,
    site: String,
    member: MemberCode,
    /// The active configuration.
    config: watch::Receiver<Arc<NodeConfig>>,
    reloads: mpsc::Sender<ReloadReply>,
    op_permits: Semaphore,
    /// Separate permits for imports, so that a large import never blocks an alert.
    import_permits: Semaphore,
    /// Local progress of the named subscriptions.
    cursors: PortableCursors,
    /// The generation in which each named subscription was last opened on this node.
    opened: Mutex<BTreeMap<String, u64>>,
    sinks: SinkInspector,
    store_id: StoreId,
    source_events: Mutex<archive::SourceEvents>,
    bundles: Arc<Bundles>,
    attention: attention::AttentionCache,
}

impl NodeService {
    pub(crate) fn new(
        node: &Node,
        running: watch::Receiver<Arc<NodeConfig>>,
        reloads: mpsc::Sender<ReloadReply>,
    ) -> NodeService {
        let config = running.borrow().clone();
        let inner = Inner {
            shared: node.shared.clone(),
            mesh: node.mesh.clone(),
            drills: node.drills.clone(),
            clock: node.clock,
            started: node.clock.now(),
            version: node.version,
            name: config.name.clone(),
            site: config.site.clone(),
            member: config.member,
            op_permits: Semaphore::new(OPS_IN_FLIGHT_MAX),
            import_permits: Semaphore::new(OPS_IN_FLIGHT_MAX),
            cursors: PortableCursors::default(),
            opened: Mutex::default(),
            sinks: SinkInspector::new(&config),
            store_id: node.store_id,
            source_events: Mutex::default(),
            bundles: Arc::new(Bundles::new(node.shared.clone(), running.clone())),
            attention: Default::default(),
            config: running,
            reloads,
        };
        NodeService {
            inner: Arc::new(inner),
        }
    }

    /// Submits operations to the driver's mailbox under the given urgency and source, and waits for their results. They
    /// are committed together where possible.
    async fn call(
        &self,
        ops: Vec<LocalOp>,
        options: CallOptions,
        (urgency, source): (Urgency, Source),
    ) -> Vec<Result<Receipt, ServiceError>> {
        let count = ops.len();
        let changes: usize = ops.iter().map(LocalOp::change_count).sum();
        let permits = u32::try_from(changes.clamp(1, OPS_IN_FLIGHT_MAX))
            .expect("value is clamped to fit in u32");
        let semaphore = if source == Source::IMPORTS {
            &self.inner.import_permits
        } else {
            &self.inner.op_permits
        };
        let Ok(_permits) = semaphore.acquire_many(permits).await else {
            return vec![Err(shutdown_error()); count];
        };
        if count > 1 {
            // Reserve serial numbers for all operations in flight, because numbering an alert later costs a second
            // change.
            self.inner
                .shared
                .serials
                .reserve(OPS_IN_FLIGHT_MAX - semaphore.available_permits())
                .await;
        }
        if let Err(error) = self.inner.shared.disk.check() {
            return vec![Err(error); count];
        }
        let (reply, response) = oneshot::channel();
        let item = DriverInput::Call {
            ops,
            options,
            reply,
        };
        // No byte weight is needed, because both the number and the size of operations are already bounded.
        let weight = Weight {
            changes,
            ..Weight::small(source)
        };
        if self
            .inner
            .shared
            .mailbox
            .try_post(urgency, weight, item)
            .is_err()
        {
            let busy = ServiceError::new(ServiceErrorKind::Busy, "the node is overloaded")
                .with_remedy("retry shortly");
            return vec![Err(busy); count];
        }
        match response.await {
            Ok(results) => results
                .into_iter()
                .map(|result| result.map(api_receipt).map_err(api_error))
                .collect(),
            Err(_) => vec![Err(shutdown_error()); count],
        }
    }

    async fn call_one(&self, op: LocalOp, options: CallOptions) -> Result<Receipt, ServiceError> {
        let urgency = if op.is_urgent() {
            Urgency::Urgent
        } else {
            Urgency::Local
        };
        self.call(vec![op], options, (urgency, Source::LOCAL))
            .await
            .pop()
            .unwrap_or_else(|| Err(shutdown_error()))
    }

    /// Runs a store read on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        work: impl Fn(&Inner) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let inner = self.inner.clone();
        let read = move || match work(&inner) {
            // The engine was reopened during the read because the disk failed or recovered. Retry once.
            Err(error) if matches!(disk_error(&error), Some(EngineError::Reopened)) => work(&inner),
            result => result,
        };
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => {
                tracing::error!(error = format!("{error:#}"), "failed to read store");
                Err(store_read_error(&error))
            }
            Err(_) => Err(shutdown_error()),
        }
    }

    async fn view(&self, id: RecordId, kind: RecordKind) -> Result<Option<ViewJson>, ServiceError> {
        self.read(move |inner| {
            let snapshot = inner.shared.views.reader.snapshot()?;
            let is_withheld = inner
                .shared
                .origin_filter
                .rule_for(&inner.shared.views, &snapshot, id, Position(0))?
                .is_some();
            let view = inner
                .shared
                .views
                .current_item(&snapshot, id)?
                .map(|item| lists::view_json(&item));
            Ok(view.filter(|view| view.summary.record_kind == kind && !is_withheld))
        })
        .await
    }
}

impl AlertService for NodeService {
    async fn create_alert(
        &self,
        caller: &Caller,
        alert: NewAlert,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.publish_one(caller, alert, call_options(caller, if_match))
            .await
    }

    async fn create_alerts(
        &self,
        caller: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<Receipt, ServiceError>> {
        self.publish_group(caller, alerts).await
    }

    async fn preview_alert(
        &self,
        caller: &Caller,
        draft: AlertDraft,
    ) -> Result<Preview, ServiceError> {
        self.preview_of(caller, draft).await
    }

    async fn readdress_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        request: ReaddressRequest,
        if_match: IfMatch,
    ) -> Result<ReaddressResult, ServiceError> {
        self.readdress(caller, id, request, if_match).await
    }

    async fn update_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: AlertPatch,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.check_exercise_control(caller, id).await?;
        let tlp = patch.tlp.as_new().copied();
        self.patch(
            caller,
            LocalOp::PatchAlert {
                record: id,
                patch: Box::new(patch),
            },
            tlp,
            if_match,
        )
        .await
    }

    async fn respond(
        &self,
        caller: &Caller,
        id: RecordId,
        mut response: ResponseDraft,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        // A note replaces the previous one, so keep each in the thread too.
        if let Some(text) = response.note.as_new().cloned() {
            let by = response
                .acknowledged
                .as_new()
                .map_or(caller.name(), |it| &it.by)
                .to_owned();
            response.comment = Some(CommentDraft {
                id: None,
                by,
                to: None,
                text,
            });
        }
        if let Some(to) = response.comment.as_ref().and_then(|comment| comment.to)
            && self.trust().charter().current().member(to).is_none()
        {
            let detail = format!("{to} is not a member of this federation");
            return Err(ServiceError::new(ServiceErrorKind::Invalid, detail)
                .with_field("to")
                .with_remedy("correct the code"));
        }
        let options = call_options(caller, if_match);
        self.call_one(
            LocalOp::Respond {
                record: id,
                draft: Box::new(response),
            },
            options,
        )
        .await
    }

    async fn close_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        closing: CloseAction,
        reason: Option<String>,
        if_match: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        let status = match closing {
            CloseAction::Cancel => AlertStatus::Cancelled,
            CloseAction::Resolve => AlertStatus::Resolved,
        };
        let mut patch = AlertPatch {
            status: Patched::To(status),
            ..AlertPatch::default()
        };
        if let Some(text) = reason {
            let entry = TimelineEntry {
                at: wall(),
                author: Some(caller.name().to_owned()),
                text,
            };
            patch.timeline = SetPatch::Change {
                add: vec![entry],
                remove: Vec::new(),
            };
        }
        patch.check()?;
        self.check_exercise_control(caller, id).await?;
        self.call_one(
            LocalOp::PatchAlert {
                record: id,
                patch: Box::new(patch),
            },
            call_options(caller, if_match),
        )
        .await
    }

    async fn alert(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        self.view(id, RecordKind::Alert).await
    }

    async fn alerts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        self.read(move |inner| lists::records(inner, RecordKind::Alert, &query))
            .await
    }

    async fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> Result<Option<IndicatorPage>, ServiceError> {
        self.read(move |inner| indicators::page(inner, id, &query))
            .await
    }

    async fn look_up(&self, query: LookupQuery) -> Result<LookupResult, ServiceError> {
        self.read(move |inner| search::lookup(inner, &query))
            .await?
    }

    async fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> Result<Page<HistoryItem>, ServiceError> {
        let page = self
            .read(move |inner| lists::history(inner, id, query))
            .await?;
        page.ok_or_else(|| {
            ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("record {id} was not found on this node"),
            )
        })
    }

    async fn reach(&self, id: RecordId) -> Result<Reach, ServiceError> {
        self.reach_of(id).await
    }

    async fn conflict_writers(
        &self,
        id: RecordId,
        clearance: Tlp,
    ) -> Result<ConflictWriters, ServiceError> {
        self.read(move |inner| lists::conflict_writers(inner, id, clearance))
            .await
    }
}

impl ClaimService for NodeService {
    async fn claim_alert(
        &self,
        id: RecordId,
        request: ClaimRequest,
    ) -> Result<Claim, ServiceError> {
        self.claim(id, request).await
    }

    async fn release_alert(&self, id: RecordId, token: u64) -> Result<(), ServiceError> {
        match self.propose(Command::Release { alert: id, token }).await? {
            Outcome::Done => Ok(()),
            _ => Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("claim {token} on this alert is no longer active"),
            )),
        }
    }

    fn claim_of(&self, id: RecordId) -> Option<Claim> {
        self.inner.claim_of(id)
    }

    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert> {
        self.inner.claims(clearance)
    }
}

impl ArchiveService for NodeService {
    fn archive(&self) -> Arc<dyn Archive> {
        self.inner.clone()
    }
}

impl HealthService for NodeService {
    async fn status(&self, caller: &Caller) -> Result<Status, ServiceError> {
        let mut status = self.report().await?;
        if caller.clearance() < Tlp::Red {
            let clearance = caller.clearance();
            let counts = self
                .read(move |inner| Ok(lists::counts(inner, clearance)))
                .await?;
            (status.alerts, status.contacts) = counts;
        }
        Ok(status)
    }

    async fn diagnosis(&self, caller: &Caller) -> Result<Diagnosis, ServiceError> {
        self.diagnose(caller.clearance()).await
    }

    async fn logs(&self, query: LogsQuery) -> Result<Vec<LogHead>, ServiceError> {
        self.log_heads(query).await
    }

    async fn readiness(&self) -> Readiness {
        match self.report().await {
            Ok(status) => {
                let behind_seconds = status
                    .behind
                    .values()
                    .map(|behind| behind.seconds)
                    .max()
                    .unwrap_or(0);
                Readiness {
                    is_serving: true,
                    behind_seconds,
                }
            }
            Err(_) => Readiness {
                is_serving: false,
                behind_seconds: 0,
            },
        }
    }
}

impl MaintenanceService for NodeService {
    async fn reload(&self, _caller: &Caller) -> Result<ReloadResult, ServiceError> {
        let (reply, response) = oneshot::channel();
        self.inner
            .reloads
            .send(reply)
            .await
            .map_err(|_| shutdown_error())?;
        response.await.unwrap_or_else(|_| Err(shutdown_error()))
    }

    async fn revoke_token(&self, name: String) -> Result<vatra_model::WallMs, ServiceError> {
        self.revoke_for_site(name).await
    }

    async fn write_snapshot(&self) -> Result<(), ServiceError> {
        let config = self.inner.config.borrow().clone();
        let written = self
            .read(move |inner| {
                Ok(crate::maintenance::write_snapshot(
                    &config,
                    &inner.shared.views.reader,
                ))
            })
            .await?;
        written.map_err(|error| {
            ServiceError::new(
                ServiceErrorKind::Conflict,
                format!("failed to write the snapshot: {error:#}"),
            )
        })
    }
}

impl LinkService for NodeService {
    async fn cut_links(&self, caller: &Caller, request: CutRequest) -> Result<(), ServiceError> {
        let members = match request.members {
            CutTarget::All => Vec::new(),
            CutTarget::Members(members) => members,
        };
        let trust = self.inner.shared.trust.read().clone();
        for member in &members {
            let known = trust.charter().current().member(*member).is_some();
            if !known || *member == self.inner.member {
                let problem = if known {
                    "is this node's own member"
                } else {
                    "is not a member of this federation"
                };
                return Err(ServiceError::new(
                    ServiceErrorKind::Invalid,
                    format!("{member} {problem}"),
                )
                .with_field("members"));
            }
        }
        let by = caller.name().to_owned();
        self.inner.drills.cut(
            members.into_iter().collect(),
            request.seconds,
            request.reason,
            by,
        );
        Ok(())
    }

    async fn heal_links(&self, _caller: &Caller) -> Result<usize, ServiceError> {
        Ok(usize::from(self.inner.drills.heal()))
    }
}

impl BundleService for NodeService {
    async fn export_bundle(
        &self,
        caller: &Caller,
        request: BundleRequest,
    ) -> Result<BundleDownload, ServiceError> {
        // Records above TLP:GREEN remain sealed inside a bundle, so green clearance is sufficient.
        if caller.clearance() < Tlp::Green {
            let detail = format!(
                "a bundle contains alerts up to tlp:green, but the token is only cleared for {}",
                caller.clearance()
            );
            return Err(ServiceError::new(ServiceErrorKind::NotCleared, detail)
                .with_remedy("use a token created with --tlp green"));
        }
        self.start_export(caller, request).await
    }

    async fn import_bundle(
        &self,
        _caller: &Caller,
        upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        self.import_bundle(upload, progress).await
    }

    async fn frontier_file(&self, _caller: &Caller) -> Result<Vec<u8>, ServiceError> {
        self.with_bundles(|bundles| bundles.receipt(None)).await
    }
}

/// Returns the engine error behind `error`, unless it reports corrupt data rather than a disk failure.
fn disk_error(error: &anyhow::Error) -> Option<&EngineError> {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<EngineError>());
    causes.find(|error| !matches!(error, EngineError::Corrupt { .. }))
}

fn store_read_error(error: &anyhow::Error) -> ServiceError {
    if let Some(error) = disk_error(error) {
        let detail = format!("the store is temporarily unreadable: {error}");
        return ServiceError::new(ServiceErrorKind::Unavailable, detail)
            .with_remedy(ReadOnlyReason::Io.remedy());
    }
    ServiceError::new(
        ServiceErrorKind::Fault,
        format!("failed to read the store: {error:#}"),
    )
    .with_remedy("stop the node and run `vatra fsck`")
}

fn nonce(given: Option<[u8; 16]>) -> Result<[u8; 16], ServiceError> {
    match given {
        Some(nonce) => Ok(nonce),
        None => {
            random().map_err(|error| ServiceError::new(ServiceErrorKind::Fault, error.to_string()))
        }
    }
}

fn api_receipt(receipt: local::Receipt) -> Receipt {
    Receipt {
        id: receipt.record,
        position: receipt.position,
        log: receipt.log,
        seq: receipt.seq,
        created: receipt.created,
        changed: receipt.changed,
        kept: receipt.kept_fields,
        without_key: receipt.without_key,
        limit_used_percent: receipt.limit_used_percent,
    }
}

fn api_error(error: LocalError) -> ServiceError {
    let kind = match &error {
        LocalError::Invalid(draft) => return ServiceError::from(draft.clone()),
        LocalError::Forbidden(draft) => return audiences::forbidden(draft.clone()),
        LocalError::NotFound(_) => ServiceErrorKind::NotFound,
        LocalError::NotWriter { .. } | LocalError::Observer(_) | LocalError::NotAdmitted(_) => {
            ServiceErrorKind::NotOwner
        }
        LocalError::Ended(_) | LocalError::NoEffect | LocalError::ExternalIdTaken => {
            ServiceErrorKind::Conflict
        }
        LocalError::Erased(_) | LocalError::Tombstoned(_) => ServiceErrorKind::Gone,
        LocalError::TooManyErased | LocalError::NotSealed => ServiceErrorKind::Conflict,
        LocalError::NoSealingKey => ServiceErrorKind::Unavailable,
        LocalError::KeyReused | LocalError::DeletionUnauthorised => ServiceErrorKind::Invalid,
        LocalError::Stale(_) => ServiceErrorKind::Stale,
        LocalError::StoreFull => ServiceErrorKind::StoreFull,
        LocalError::QuotaExceeded(_) => ServiceErrorKind::QuotaExceeded,
        LocalError::StoreReadOnly(_) | LocalError::NotStored => ServiceErrorKind::Unavailable,
        LocalError::Unreadable(_) => ServiceErrorKind::Fault,
    };
    let rejection = ServiceError::new(kind, error.to_string());
    match error {
        LocalError::NotAdmitted(error) => rejection.with_remedy(error.remedy()),
        LocalError::NoSealingKey => {
            rejection.with_remedy("install the key with `vatra node key add`, or publish on a node that has it")
        }
        LocalError::NotSealed => {
            rejection.with_field("tlp").with_remedy("readdress the alert to the members that may still read it")
        }
        LocalError::ExternalIdTaken => rejection.with_field("external_id"),
        LocalError::Erased(_) => rejection.with_field("external_id").with_remedy("publish it without an external id"),
        LocalError::Tombstoned(_) => rejection
            .with_field("external_id")
            .with_remedy("to publish it again, use `vatra alert publish --republish`, or `?republish=true` in the API"),
        LocalError::KeyReused => rejection.with_field("Idempotency-Key").with_remedy("use a new key for new content"),
        LocalError::Stale(_) => {
            rejection.with_field("If-Match").with_remedy("fetch the record again, then retry with its current ETag")
        }
        LocalError::QuotaExceeded(full) => rejection
            .with_limit(full.limit_bytes)
            .with_remedy("raise the quota with `vatra charter quota`, or set a retention period"),
        LocalError::StoreFull => rejection.with_remedy(ReadOnlyReason::Full.remedy()),
        LocalError::StoreReadOnly(reason) => rejection.with_remedy(reason.remedy()),
        LocalError::NotStored => rejection.with_remedy("retry the request; the node's log shows the cause"),
        _ => rejection,
    }
}

pub(crate) fn shutdown_error() -> ServiceError {
    ServiceError::new(ServiceErrorKind::Unavailable, "the node is stopping")
        .with_remedy("retry once it has restarted")
}
