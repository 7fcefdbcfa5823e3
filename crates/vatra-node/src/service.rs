//! The node as the API sees it: writes go to the driver, reads to snapshots of the store.

mod administration;
mod archive;
mod audiences;
mod bundles;
mod doctor;
mod duty_desk;
mod indicators;
pub(crate) mod lists;
mod logs;
mod members;
mod publication;
mod reach;
pub(crate) mod recent;
mod roster;
mod sinks;
mod site;
pub(crate) mod source;
mod status;
mod subscriptions;

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::{Arc, Mutex};

use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use vatra_api::{
    Archive, AudienceStatus, BundleDownload, BundleIntake, BundleOrder, BundleProgress, BundleUpload, Caller,
    CharterStatus, Claim, ClaimOrder, ClaimedAlert, Closing, ConflictWriters, CutOrder, CutTarget, Diagnosis, Duty,
    HistoryItem, HistoryQuery, Identity, IfMatch, Indicators, IndicatorsQuery, ListQuery, LogHead, LogsQuery,
    MeshStatus, NamedMember, NewAlert, NewContact, Page, Preview, Reach, ReaddressOrder, Readdressed, Readiness,
    Receipt, Refusal, RefusalKind, Reloaded, Roster, Service, Status, ViewJson,
};
use vatra_model::charter::CharterMember;
use vatra_model::draft::{AlertDraft, AlertPatch, ContactPatch, Patched, ResponseDraft, SetPatch};
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::{MemberCode, RecordId, RecordKind, WallMs};
use vatra_site::{Command, Outcome};
use vatra_store::ReadOnlyReason;
use vatra_store::engine::EngineError;
use vatra_stream::StoreId;
use vatra_transport::Mesh;

use self::audiences::check_clearance;
use crate::bundles::Bundles;
use crate::config::NodeConfig;
use crate::core::boot::random;
use crate::core::local::{self, LocalError, LocalOp, Terms};
use crate::run::{Node, ReloadReply};
use crate::runtime::clock::{Clock, wall};
use crate::runtime::drill::Drills;
use crate::runtime::driver::{DriverHandle, Item};
use crate::runtime::mailbox::{Source, Urgency, Weight};
use crate::site::Places;

/// Operations of local callers with the driver at a time, of imports and of others each; further callers wait their turn.
const OPS_WAITING_MAX: usize = 8_192;

/// The node's side of the API.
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
    /// What the node runs with.
    config: watch::Receiver<Arc<NodeConfig>>,
    reloads: mpsc::Sender<ReloadReply>,
    room: Semaphore,
    /// Apart from that, so that no alert waits for an import to make room.
    import_room: Semaphore,
    /// How far named subscriptions have come.
    places: Places,
    /// The generation in which each was last opened here.
    opened: Mutex<BTreeMap<String, u64>>,
    store_id: StoreId,
    bundles: Arc<Bundles>,
}

impl Inner {
    /// Who has an alert now.
    fn claim_of(&self, alert: RecordId) -> Option<Claim> {
        self.shared.site.read(|state| state.claim(alert, wall()).cloned()).map(site::shown)
    }

    /// Who has which alert now, of those that a reader may know of.
    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert> {
        let now = wall();
        let claims: Vec<_> = self.shared.site.read(|state| state.claims.clone().into_iter().collect());
        let listing = self.shared.listing.read().unwrap_or_else(PoisonError::into_inner);
        let is_open = |alert: &RecordId| listing.get(*alert).is_some_and(|row| row.summary.tlp <= clearance);
        let shown = claims.into_iter().filter(|(alert, claim)| claim.until > now && is_open(alert));
        shown.map(|(alert, claim)| ClaimedAlert { alert, claim: site::shown(claim) }).collect()
    }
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
            room: Semaphore::new(OPS_WAITING_MAX),
            import_room: Semaphore::new(OPS_WAITING_MAX),
            places: Places::default(),
            opened: Mutex::default(),
            store_id: node.store_id,
            bundles: Arc::new(Bundles::new(node.shared.clone(), running.clone())),
            config: running,
            reloads,
        };
        NodeService { inner: Arc::new(inner) }
    }

    /// Has operations done, together where possible. They wait in a queue of the driver's mailbox, as one of its sources.
    async fn call(
        &self,
        ops: Vec<LocalOp>,
        terms: Terms,
        (urgency, source): (Urgency, Source),
    ) -> Vec<Result<Receipt, Refusal>> {
        let count = ops.len();
        let changes: usize = ops.iter().map(LocalOp::change_count).sum();
        let places = u32::try_from(changes.clamp(1, OPS_WAITING_MAX)).expect("clamped to a small number");
        let room = if source == Source::IMPORTS { &self.inner.import_room } else { &self.inner.room };
        let Ok(_room) = room.acquire_many(places).await else {
            return vec![Err(stopping()); count];
        };
        if count > 1 {
            // For all that is under way: an alert that gets its number later costs a second change.
            self.inner.shared.serials.stock_up(OPS_WAITING_MAX - room.available_permits()).await;
        }
        if let Err(refusal) = self.inner.shared.disk.check() {
            return vec![Err(refusal); count];
        }
        let (reply, answer) = oneshot::channel();
        let item = Item::Call { ops, terms, reply };
        // The number of waiting operations is bounded above, and so is the size of each.
        let weight = Weight { changes, ..Weight::small(source) };
        if self.inner.shared.mailbox.try_post(urgency, weight, item).is_err() {
            let busy = Refusal::new(RefusalKind::Busy, "the node has too much to do").with_remedy("try again soon");
            return vec![Err(busy); count];
        }
        match answer.await {
            Ok(results) => results.into_iter().map(|result| result.map(receipt).map_err(refusal)).collect(),
            Err(_) => vec![Err(stopping()); count],
        }
    }

    async fn call_one(&self, op: LocalOp, terms: Terms) -> Result<Receipt, Refusal> {
        let urgency = if op.is_urgent() { Urgency::Urgent } else { Urgency::Local };
        self.call(vec![op], terms, (urgency, Source::OURS)).await.pop().unwrap_or_else(|| Err(stopping()))
    }

    /// Reads the store off the runtime's threads.
    async fn read<T: Send + 'static>(
        &self,
        work: impl Fn(&Inner) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, Refusal> {
        let inner = self.inner.clone();
        let read = move || match work(&inner) {
            // A disk that began or ceased to fail just then; what is there can be read.
            Err(error) if matches!(disk_error(&error), Some(EngineError::Reopened)) => work(&inner),
            result => result,
        };
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => {
                tracing::error!(error = format!("{error:#}"), "a read failed");
                Err(unreadable(&error))
            }
            Err(_) => Err(stopping()),
        }
    }

    async fn view(&self, id: RecordId, kind: RecordKind) -> Result<Option<ViewJson>, Refusal> {
        self.read(move |inner| {
            let snapshot = inner.shared.views.reader.snapshot()?;
            let view = inner.shared.views.present(&snapshot, id)?.map(|item| lists::view_json(&item));
            Ok(view.filter(|view| view.summary.record_kind == kind))
        })
        .await
    }
}

impl Service for NodeService {
    async fn create_alert(&self, caller: &Caller, alert: NewAlert, if_match: IfMatch) -> Result<Receipt, Refusal> {
        self.publish_one(caller, alert, terms(caller, if_match)).await
    }

    async fn create_alerts(&self, caller: &Caller, alerts: Vec<NewAlert>) -> Vec<Result<Receipt, Refusal>> {
        self.publish_group(caller, alerts).await
    }

    async fn preview_alert(&self, caller: &Caller, draft: AlertDraft) -> Result<Preview, Refusal> {
        self.preview_of(caller, draft).await
    }

    async fn readdress_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        order: ReaddressOrder,
        if_match: IfMatch,
    ) -> Result<Readdressed, Refusal> {
        self.readdress(caller, id, order, if_match).await
    }

    async fn audiences(&self, clearance: Tlp) -> Result<Vec<AudienceStatus>, Refusal> {
        self.read(move |inner| audiences::sums(inner, clearance)).await
    }

    async fn update_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: AlertPatch,
        if_match: IfMatch,
    ) -> Result<Receipt, Refusal> {
        check_clearance(caller, patch.tlp.as_new())?;
        self.check_control(caller, id).await?;
        self.call_one(LocalOp::PatchAlert { record: id, patch: Box::new(patch) }, terms(caller, if_match)).await
    }

    async fn respond(&self, caller: &Caller, id: RecordId, response: ResponseDraft) -> Result<Receipt, Refusal> {
        let terms = Terms::cleared_for(caller.clearance());
        self.call_one(LocalOp::Respond { record: id, draft: Box::new(response) }, terms).await
    }

    async fn close_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        closing: Closing,
        reason: Option<String>,
        if_match: IfMatch,
    ) -> Result<Receipt, Refusal> {
        let status = match closing {
            Closing::Cancel => AlertStatus::Cancelled,
            Closing::Resolve => AlertStatus::Resolved,
        };
        let mut patch = AlertPatch { status: Patched::To(status), ..AlertPatch::default() };
        if let Some(text) = reason {
            let entry = TimelineEntry { at: wall(), author: Some(caller.name().to_owned()), text };
            patch.timeline = SetPatch::Change { add: vec![entry], remove: Vec::new() };
        }
        patch.check()?;
        self.check_control(caller, id).await?;
        self.call_one(LocalOp::PatchAlert { record: id, patch: Box::new(patch) }, terms(caller, if_match)).await
    }

    async fn create_contact(&self, caller: &Caller, mut contact: NewContact) -> Result<Receipt, Refusal> {
        check_clearance(caller, Some(&contact.draft.tlp.unwrap_or(Tlp::Green)))?;
        self.resolve(caller, &mut contact.draft.audience)?;
        let class = contact.draft.class();
        let nonce = nonce(contact.nonce)?;
        let create = contact.draft.into_create(self.inner.member, nonce)?;
        let terms = Terms::cleared_for(caller.clearance());
        self.call_one(LocalOp::Create { create: Box::new(create), parts: Vec::new(), class }, terms).await
    }

    async fn update_contact(
        &self,
        caller: &Caller,
        id: RecordId,
        patch: ContactPatch,
        if_match: IfMatch,
    ) -> Result<Receipt, Refusal> {
        check_clearance(caller, patch.tlp.as_new())?;
        self.call_one(LocalOp::PatchContact { record: id, patch: Box::new(patch) }, terms(caller, if_match)).await
    }

    async fn remove_contact(&self, caller: &Caller, id: RecordId, if_match: IfMatch) -> Result<Receipt, Refusal> {
        let patch = Box::new(ContactPatch::left());
        self.call_one(LocalOp::PatchContact { record: id, patch }, terms(caller, if_match)).await
    }

    async fn alert(&self, id: RecordId) -> Result<Option<ViewJson>, Refusal> {
        self.view(id, RecordKind::Alert).await
    }

    async fn contact(&self, id: RecordId) -> Result<Option<ViewJson>, Refusal> {
        self.view(id, RecordKind::Contact).await
    }

    async fn alerts(&self, query: ListQuery) -> Result<Page<ViewJson>, Refusal> {
        self.read(move |inner| lists::records(inner, RecordKind::Alert, &query)).await
    }

    async fn contacts(&self, query: ListQuery) -> Result<Page<ViewJson>, Refusal> {
        self.read(move |inner| lists::records(inner, RecordKind::Contact, &query)).await
    }

    async fn roster(&self, member: MemberCode, query: ListQuery) -> Result<Roster, Refusal> {
        let trust = self.inner.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone();
        if trust.charter().current().member(member).is_none() {
            return Err(Refusal::new(RefusalKind::NotFound, format!("{member} is not a member of this federation")));
        }
        let heard_at = self.heard_of(member).await?;
        let page = self.read(move |inner| lists::records(inner, RecordKind::Contact, &query)).await?;
        Ok(Roster { page, heard_at })
    }

    async fn indicators(&self, id: RecordId, query: IndicatorsQuery) -> Result<Option<Indicators>, Refusal> {
        self.read(move |inner| indicators::page(inner, id, &query)).await
    }

    async fn history(&self, id: RecordId, query: HistoryQuery) -> Result<Page<HistoryItem>, Refusal> {
        let page = self.read(move |inner| lists::history(inner, id, query)).await?;
        page.ok_or_else(|| Refusal::new(RefusalKind::NotFound, format!("record {id} is not known here")))
    }

    async fn claim_alert(&self, id: RecordId, order: ClaimOrder) -> Result<Claim, Refusal> {
        self.claim(id, order).await
    }

    async fn release_alert(&self, id: RecordId, token: u64) -> Result<(), Refusal> {
        match self.agree(Command::Release { alert: id, token }).await? {
            Outcome::Done => Ok(()),
            _ => Err(Refusal::new(RefusalKind::NotFound, format!("claim {token} of this alert is over"))),
        }
    }

    fn claim_of(&self, id: RecordId) -> Option<Claim> {
        self.inner.claim_of(id)
    }

    fn claims(&self, clearance: Tlp) -> Vec<ClaimedAlert> {
        self.inner.claims(clearance)
    }

    fn archive(&self) -> Arc<dyn Archive> {
        self.inner.clone()
    }

    async fn reach(&self, id: RecordId) -> Result<Reach, Refusal> {
        self.reach_of(id).await
    }

    async fn status(&self, caller: &Caller) -> Result<Status, Refusal> {
        let mut status = self.report().await?;
        if caller.clearance() < Tlp::Red {
            let clearance = caller.clearance();
            let counts = self.read(move |inner| Ok(lists::counts(inner, clearance))).await?;
            (status.alerts, status.contacts) = counts;
        }
        Ok(status)
    }

    async fn diagnosis(&self, caller: &Caller) -> Result<Diagnosis, Refusal> {
        self.diagnose(caller.clearance()).await
    }

    async fn reload(&self, _caller: &Caller) -> Result<Reloaded, Refusal> {
        let (reply, answer) = oneshot::channel();
        self.inner.reloads.send(reply).await.map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    async fn write_snapshot(&self) -> Result<(), Refusal> {
        let config = self.inner.config.borrow().clone();
        let written =
            self.read(move |inner| Ok(crate::maintenance::write_snapshot(&config, &inner.shared.views.reader))).await?;
        written.map_err(|error| Refusal::new(RefusalKind::Conflict, format!("no snapshot was written: {error:#}")))
    }

    async fn logs(&self, query: LogsQuery) -> Result<Vec<LogHead>, Refusal> {
        self.log_heads(query).await
    }

    fn identity(&self) -> Identity {
        Identity { node: self.inner.name.clone(), member: self.inner.member }
    }

    async fn charter(&self) -> Result<CharterStatus, Refusal> {
        let trust = self.trust();
        let current = trust.charter().current();
        let member = |member: &CharterMember| NamedMember {
            code: member.code,
            name: member.name.clone(),
            role: member.role.as_str(),
            sealing_key: hex::encode(trust.charter().sealing_key(member.code).unwrap_or(member.sealing)),
        };
        Ok(CharterStatus {
            federation: current.federation.clone(),
            epoch: current.epoch,
            hash: hex::encode(trust.charter().hash()),
            members: current.members.iter().map(member).collect(),
            groups: current.groups.clone(),
            founding_hash: hex::encode(trust.charter().founding_hash()),
        })
    }

    async fn mesh(&self) -> Result<MeshStatus, Refusal> {
        self.mesh_status().await
    }

    async fn board(&self, query: ListQuery) -> Result<Page<ViewJson>, Refusal> {
        self.board_page(query).await
    }

    async fn duty(&self, caller: &Caller, since: Option<WallMs>) -> Result<Duty, Refusal> {
        self.duty_report(caller.clearance(), since).await
    }

    async fn conflict_writers(&self, id: RecordId, clearance: Tlp) -> Result<ConflictWriters, Refusal> {
        self.read(move |inner| lists::conflict_writers(inner, id, clearance)).await
    }

    async fn readiness(&self) -> Readiness {
        match self.report().await {
            Ok(status) => {
                let behind_seconds = status.behind.values().map(|behind| behind.seconds).max().unwrap_or(0);
                Readiness { is_serving: true, behind_seconds }
            }
            Err(_) => Readiness { is_serving: false, behind_seconds: 0 },
        }
    }

    async fn cut_links(&self, caller: &Caller, order: CutOrder) -> Result<(), Refusal> {
        let members = match order.target {
            CutTarget::All => Vec::new(),
            CutTarget::Members(members) => members,
        };
        let trust = self.inner.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone();
        for member in &members {
            let known = trust.charter().current().member(*member).is_some();
            if !known || *member == self.inner.member {
                let what = if known { "is this node's own member" } else { "is not a member of this federation" };
                return Err(Refusal::new(RefusalKind::Invalid, format!("{member} {what}")).with_field("members"));
            }
        }
        let by = caller.name().to_owned();
        self.inner.drills.cut(members.into_iter().collect(), order.seconds, order.reason, by);
        Ok(())
    }

    async fn heal_links(&self, _caller: &Caller) -> Result<usize, Refusal> {
        Ok(usize::from(self.inner.drills.heal()))
    }

    async fn export_bundle(&self, caller: &Caller, order: BundleOrder) -> Result<BundleDownload, Refusal> {
        // What is stricter is sealed in the bundle too.
        if caller.clearance() < Tlp::Green {
            let detail =
                format!("a bundle holds alerts up to tlp:green, the token is cleared for {}", caller.clearance());
            return Err(Refusal::new(RefusalKind::NotCleared, detail).with_remedy("use a token with tlp = \"green\""));
        }
        self.start_export(order).await
    }

    async fn import_bundle(
        &self,
        _caller: &Caller,
        upload: BundleUpload,
        progress: BundleProgress,
    ) -> Result<BundleIntake, Refusal> {
        self.import_bundle(upload, progress).await
    }

    async fn frontier_file(&self, _caller: &Caller) -> Result<Vec<u8>, Refusal> {
        self.with_bundles(|bundles| bundles.receipt(None)).await
    }
}

fn terms(caller: &Caller, IfMatch(versions): IfMatch) -> Terms {
    Terms { clearance: caller.clearance(), versions }
}

/// What the store's disk did to a read, unless what was read is damaged.
fn disk_error(error: &anyhow::Error) -> Option<&EngineError> {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<EngineError>());
    causes.find(|error| !matches!(error, EngineError::Damaged { .. }))
}

fn unreadable(error: &anyhow::Error) -> Refusal {
    if let Some(error) = disk_error(error) {
        let detail = format!("the store cannot be read at present: {error}");
        return Refusal::new(RefusalKind::Unavailable, detail).with_remedy(ReadOnlyReason::Io.remedy());
    }
    Refusal::new(RefusalKind::Fault, format!("the store could not be read: {error:#}"))
        .with_remedy("stop the node and run `vatra fsck`")
}

fn nonce(given: Option<[u8; 16]>) -> Result<[u8; 16], Refusal> {
    match given {
        Some(nonce) => Ok(nonce),
        None => random().map_err(|error| Refusal::new(RefusalKind::Fault, error.to_string())),
    }
}

fn receipt(receipt: local::Receipt) -> Receipt {
    Receipt {
        id: receipt.record,
        position: receipt.position,
        log: receipt.log,
        seq: receipt.seq,
        created: receipt.created,
        changed: receipt.changed,
        kept: receipt.kept,
        without_key: receipt.without_key,
    }
}

fn refusal(error: LocalError) -> Refusal {
    let kind = match &error {
        LocalError::Invalid(draft) => return Refusal::from(draft.clone()),
        LocalError::Unknown(_) => RefusalKind::NotFound,
        LocalError::NotWriter { .. } | LocalError::Observer(_) | LocalError::NotAdmitted(_) => RefusalKind::NotOwner,
        LocalError::Ended(_) | LocalError::NoEffect | LocalError::Taken => RefusalKind::Conflict,
        LocalError::Erased(_) | LocalError::TooManyErased | LocalError::TooManyAudiences | LocalError::NotSealed => {
            RefusalKind::Conflict
        }
        LocalError::NoSealingKey => RefusalKind::Unavailable,
        LocalError::KeyReused => RefusalKind::Invalid,
        LocalError::Stale(_) => RefusalKind::Stale,
        LocalError::StoreFull => RefusalKind::StoreFull,
        LocalError::StoreReadOnly(_) | LocalError::NotStored => RefusalKind::Unavailable,
        LocalError::Unreadable(_) => RefusalKind::Fault,
    };
    let refusal = Refusal::new(kind, error.to_string());
    match error {
        LocalError::NotAdmitted(error) => refusal.with_remedy(error.remedy()),
        LocalError::NoSealingKey => {
            refusal.with_remedy("give it with `vatra node key add`, or write at a node that has it")
        }
        LocalError::TooManyAudiences => refusal
            .with_field("audience")
            .with_remedy("use one of `vatra audience list`, write at another node, or run `vatra node rotate-key`"),
        LocalError::NotSealed => refusal.with_field("tlp").with_remedy("readdress it to those who may read on"),
        LocalError::Taken | LocalError::Erased(_) => refusal.with_field("external_id"),
        LocalError::KeyReused => refusal.with_field("Idempotency-Key").with_remedy("use a new key for new content"),
        LocalError::Stale(_) => {
            refusal.with_field("If-Match").with_remedy("look at it again, then repeat with its ETag")
        }
        LocalError::StoreFull => refusal.with_remedy(ReadOnlyReason::Full.remedy()),
        LocalError::StoreReadOnly(reason) => refusal.with_remedy(reason.remedy()),
        LocalError::NotStored => refusal.with_remedy("try again; the node's log says what was in the way"),
        _ => refusal,
    }
}

pub(crate) fn stopping() -> Refusal {
    Refusal::new(RefusalKind::Unavailable, "the node is stopping").with_remedy("try again when it is back")
}
