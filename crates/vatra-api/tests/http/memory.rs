//! In-memory fake of the node's `Service`.

mod desk;
mod outputs;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::sync::watch;
use vatra_api::*;
use vatra_api_types::*;
use vatra_model::draft::{AlertDraft, AlertPatch, ContactPatch, ResponseDraft};
use vatra_model::schema::alert_elements::Indicator;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{View, with_field};
use vatra_model::{ChangeId, LogId, MemberCode, NodeKey, Position, RecordId, Seq, WallMs};
use vatra_store::ReadError;
use vatra_stream::{EventBatch, EventSource, EventType, Origin, StoreId, StoredEvent};

/// Storage time of every record.
const RECEIVED_AT: WallMs = WallMs(2);

pub(crate) const STORE: StoreId = StoreId([7; 16]);

pub(crate) fn member(code: &str) -> MemberCode {
    code.parse().unwrap()
}

pub(crate) fn origin() -> Origin {
    Origin {
        member: member("UA"),
        node: NodeKey([1; 32]),
    }
}

struct Record {
    created: Position,
    json: Value,
    /// Cached view and the JSON it was built from. Every list request visits all records.
    view: std::cell::RefCell<Option<(Value, ViewJson)>>,
}

#[derive(Default)]
struct State {
    records: HashMap<RecordId, Record>,
    order: Vec<RecordId>,
    events: Vec<StoredEvent>,
    names: HashMap<String, RecordId>,
    /// Size of each batch of created alerts.
    groups: Vec<usize>,
    cuts: Vec<CutRequest>,
}

/// State of the fake node.
pub(crate) struct Memory {
    state: Mutex<State>,
    durable: watch::Sender<Position>,
    next_id: AtomicUsize,
    /// Length of the `body` added to each event's view, in bytes.
    pub(crate) padding: AtomicUsize,
    claim: Mutex<Option<Claim>>,
}

impl Memory {
    pub(crate) fn new() -> Arc<Memory> {
        Arc::new(Memory {
            state: Mutex::default(),
            durable: watch::Sender::new(Position(0)),
            next_id: AtomicUsize::new(1),
            padding: AtomicUsize::new(0),
            claim: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn groups(&self) -> Vec<usize> {
        self.state().groups.clone()
    }

    pub(crate) fn alert_count(&self) -> usize {
        self.state()
            .records
            .values()
            .filter(|record| record.json["record"] == "alert")
            .count()
    }

    pub(crate) fn cuts(&self) -> Vec<CutRequest> {
        self.state().cuts.clone()
    }

    /// Creates a record, or returns the existing record with the same name.
    fn create(&self, name: Option<String>, fields: Value, event_type: EventType) -> Receipt {
        let mut state = self.state();
        if let Some(id) = name.as_ref().and_then(|name| state.names.get(name)) {
            return Receipt {
                changed: false,
                ..receipt(*id, state.records[id].created)
            };
        }
        let number = self.next_id.fetch_add(1, Ordering::Relaxed) as u128;
        let id = RecordId(number.to_be_bytes());
        state.names.extend(name.map(|name| (name, id)));
        let mut view = json!({
            "id": id, "code": "AAAA-AAAA", "owner": "UA", "writers": ["UA"], "status": "active",
            "cancel_disputed": false, "class": "routine", "issued_at": WallMs(1), "version": [],
            "modified_at": "2026-11-24T02:30:00.000000Z", "newer_than_node": false
        });
        for (key, value) in fields
            .as_object()
            .unwrap()
            .iter()
            .filter(|(_, value)| !value.is_null())
        {
            view[key] = value.clone();
        }
        let position = Position(state.events.len() as u64 + 1);
        state.records.insert(
            id,
            Record {
                view: None.into(),
                created: position,
                json: view,
            },
        );
        state.order.push(id);
        self.emit(&mut state, id, event_type);
        Receipt {
            created: true,
            ..receipt(id, position)
        }
    }

    fn edit(
        &self,
        id: RecordId,
        fields: Value,
        event_type: EventType,
    ) -> Result<Receipt, ServiceError> {
        let mut state = self.state();
        let Some(record) = state.records.get_mut(&id) else {
            return Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("record {id} not found"),
            ));
        };
        for (key, value) in fields.as_object().unwrap() {
            // For set patches, the fake applies only additions.
            match (value["add"].as_array(), value["remove"].is_array()) {
                (None, false) => record.json[key] = value.clone(),
                (added, _) => {
                    let mut elements = record.json[key].as_array().cloned().unwrap_or_default();
                    elements.extend(added.into_iter().flatten().cloned());
                    record.json[key] = elements.into();
                }
            }
        }
        let position = self.emit(&mut state, id, event_type);
        Ok(receipt(id, position))
    }

    fn emit(&self, state: &mut State, id: RecordId, event_type: EventType) -> Position {
        let position = Position(state.events.len() as u64 + 1);
        let ViewJson { summary, json, .. } = self.view(&state.records[&id]);
        let padding = self.padding.load(Ordering::Relaxed);
        let view = match padding {
            0 => json,
            padding => {
                let mut value: Value = serde_json::from_slice(&json).unwrap();
                value["body"] = "x".repeat(padding).into();
                value.to_string().into_bytes().into()
            }
        };
        let is_new = matches!(
            event_type,
            EventType::AlertCreated | EventType::ContactCreated
        );
        let earlier = if is_new { &[] } else { &state.events[..] };
        let before = earlier
            .iter()
            .rev()
            .find(|event| event.record == id)
            .and_then(|event| event.summary);
        state.events.push(StoredEvent {
            position,
            event_type,
            record: id,
            change: ChangeId(u128::from(position.0).to_be_bytes()),
            origin: origin(),
            made_at: WallMs(1),
            received_at: WallMs(2),
            is_notice: false,
            is_void: false,
            summary: Some(summary),
            earlier: [before.filter(|before| *before != summary), None],
            view,
        });
        self.durable.send_replace(position);
        position
    }

    fn view(&self, record: &Record) -> ViewJson {
        if let Some((_, view)) = record
            .view
            .borrow()
            .as_ref()
            .filter(|(json, _)| *json == record.json)
        {
            return view.clone();
        }
        let view: View = serde_json::from_value(record.json.clone()).unwrap();
        let view = outputs::view_json(
            &view,
            with_field(view.canonical_bytes(), "received_at", &RECEIVED_AT),
        );
        record
            .view
            .replace(Some((record.json.clone(), view.clone())));
        view
    }

    fn get(&self, id: RecordId, kind: &str) -> Option<ViewJson> {
        let state = self.state();
        state
            .records
            .get(&id)
            .filter(|record| record.json["record"] == kind)
            .map(|record| self.view(record))
    }

    fn list(&self, query: &ListQuery, kind: &str) -> Page<ViewJson> {
        let state = self.state();
        let all = state.order.iter().rev().map(|id| &state.records[id]);
        let all = all.filter(|record| record.json["record"] == kind);
        let matching: Vec<(Position, ViewJson)> = all
            .filter(|record| {
                query.id.is_none_or(|id| {
                    id.matches(record.json["id"].as_str().unwrap().parse().unwrap())
                })
            })
            .map(|record| (record.created, self.view(record)))
            .filter(|(_, view)| query.filter.matches(&view.summary, &view.json))
            .filter(|(_, view)| view.summary.tlp <= query.clearance)
            .filter(|(created, _)| {
                query
                    .since
                    .is_none_or(|since| since.includes(*created, RECEIVED_AT))
            })
            .collect();
        let total = matching.len() as u64;
        let mut rest = matching
            .into_iter()
            .filter(|(created, _)| query.before.is_none_or(|before| *created < before));
        let items = take_page(&mut rest, query.limit, query.bytes_max, |(_, view)| {
            view.json.len()
        });
        let next = rest.next().and(items.last().map(|(created, _)| *created));
        Page::new(items, next, total).map(|(_, view)| view)
    }
}

/// Takes at most `limit` items, stopping after the item that reaches `bytes_max`.
fn take_page<T>(
    rest: &mut impl Iterator<Item = T>,
    limit: usize,
    bytes_max: usize,
    bytes: fn(&T) -> usize,
) -> Vec<T> {
    let (mut items, mut taken) = (Vec::new(), 0);
    while items.len() < limit && taken < bytes_max {
        let Some(item) = rest.next() else { break };
        taken += bytes(&item);
        items.push(item);
    }
    items
}

impl EventSource for Memory {
    fn store_id(&self) -> StoreId {
        STORE
    }

    fn pruned_to(&self) -> Position {
        Position(0)
    }

    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError> {
        let state = self.state();
        let from = usize::try_from(after.0).unwrap();
        let events: Vec<_> = state
            .events
            .iter()
            .skip(from)
            .take(limit)
            .cloned()
            .collect();
        let end = events.last().map_or(after, |event| event.position);
        Ok(EventBatch { events, end })
    }

    fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }
}

/// The fake node's `Service` implementation.
#[derive(Clone)]
pub(crate) struct Node(pub(crate) Arc<Memory>);

impl AlertService for Node {
    async fn create_alert(
        &self,
        caller: &Caller,
        alert: NewAlert,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.create_alerts(caller, vec![alert]).await.remove(0)
    }

    async fn create_alerts(
        &self,
        _: &Caller,
        alerts: Vec<NewAlert>,
    ) -> Vec<Result<Receipt, ServiceError>> {
        self.0.state().groups.push(alerts.len());
        let mut results = Vec::new();
        for NewAlert { draft, nonce, .. } in alerts {
            match draft.title.as_str() {
                "panic" => panic!("injected panic"),
                "slow" => tokio::time::sleep(Duration::from_secs(60)).await,
                "full" => {
                    results.push(Err(ServiceError::new(
                        ServiceErrorKind::StoreFull,
                        "the disk is full",
                    )));
                    continue;
                }
                _ => {}
            }
            let name = draft.external_id.clone().or(nonce.map(hex::encode));
            let mut fields = serde_json::to_value(&draft).unwrap();
            fields["record"] = "alert".into();
            results.push(Ok(self.0.create(name, fields, EventType::AlertCreated)));
        }
        results
    }

    async fn update_alert(
        &self,
        _: &Caller,
        id: RecordId,
        patch: AlertPatch,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.0.edit(
            id,
            serde_json::to_value(&patch).unwrap(),
            EventType::AlertUpdated,
        )
    }

    async fn respond(
        &self,
        _: &Caller,
        id: RecordId,
        _: ResponseDraft,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.0.edit(id, json!({}), EventType::AlertResponded)
    }

    async fn close_alert(
        &self,
        _: &Caller,
        id: RecordId,
        closing: CloseAction,
        _: Option<String>,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        let (status, event_type) = match closing {
            CloseAction::Cancel => ("cancelled", EventType::AlertCancelled),
            CloseAction::Resolve => ("resolved", EventType::AlertResolved),
        };
        self.0.edit(id, json!({"status": status}), event_type)
    }

    async fn alert(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        Ok(self.0.get(id, "alert"))
    }

    async fn alerts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        Ok(self.0.list(&query, "alert"))
    }

    async fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> Result<Option<IndicatorPage>, ServiceError> {
        let state = self.0.state();
        let Some(record) = state.records.get(&id) else {
            return Ok(None);
        };
        let all: Vec<Indicator> =
            serde_json::from_value(record.json["indicators"].clone()).unwrap_or_default();
        let cursor_of = |indicator: &Indicator| IndicatorCursor {
            part: None,
            iid: indicator.iid.clone(),
        };
        let (total, missing) = (all.len() as u64, 0);
        let after = all
            .into_iter()
            .filter(|indicator| Some(cursor_of(indicator)) > query.after);
        let mut items: Vec<Indicator> = after.take(query.limit + 1).collect();
        let has_more = items.len() > query.limit;
        items.truncate(query.limit);
        let next = items.last().map(cursor_of).filter(|_| has_more);
        Ok(Some(IndicatorPage {
            tlp: query.clearance,
            items,
            next,
            total,
            missing,
        }))
    }

    async fn look_up(&self, query: LookupQuery) -> Result<LookupResult, ServiceError> {
        Ok(LookupResult {
            tlp: Tlp::Clear,
            items: Vec::new(),
            unrecognised: query.values,
            index_behind: true,
        })
    }

    async fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> Result<Page<HistoryItem>, ServiceError> {
        let state = self.0.state();
        let events = state.events.iter().filter(|event| event.record == id);
        let all: Vec<HistoryItem> = events
            .map(|event| HistoryItem {
                change: event.change,
                position: event.position,
                at: event.made_at,
                received_at: event.received_at,
                member: member("UA"),
                node: origin().node,
                token: None,
                source: vatra_model::change::Source::Person,
                log: LogId([9; 16]),
                seq: Seq(event.position.0),
                section: "core".to_owned(),
                action: "edit".into(),
                ops: vec![HistoryOp::Set {
                    field: "title".to_owned(),
                    value: "x".into(),
                }],
            })
            .collect();
        let total = all.len() as u64;
        let mut rest = all
            .into_iter()
            .filter(|item| query.after.is_none_or(|after| item.position > after));
        let items = take_page(&mut rest, query.limit, query.bytes_max, |_| 200);
        let next = rest.next().and(items.last().map(|item| item.position));
        Ok(Page::new(items, next, total))
    }

    async fn preview_alert(&self, _: &Caller, _: AlertDraft) -> Result<Preview, ServiceError> {
        Ok(Preview::default())
    }

    async fn readdress_alert(
        &self,
        caller: &Caller,
        id: RecordId,
        _: ReaddressRequest,
        if_match: IfMatch,
    ) -> Result<ReaddressResult, ServiceError> {
        let receipt = self
            .close_alert(caller, id, CloseAction::Cancel, None, if_match)
            .await?;
        Ok(ReaddressResult {
            receipt,
            already_delivered_to: vec![member("PL")],
            left_out: Vec::new(),
        })
    }

    async fn conflict_writers(&self, _: RecordId, _: Tlp) -> Result<ConflictWriters, ServiceError> {
        Ok(ConflictWriters::new())
    }

    async fn reach(&self, id: RecordId) -> Result<Reach, ServiceError> {
        let heard_at = Some(WallMs(5));
        let members = vec![MemberReach {
            member: member("UA"),
            holds: true,
            nodes: vec![origin().node],
            heard_at,
            delivery: Vec::new(),
            reads: true,
        }];
        Ok(Reach { id, members })
    }
}

impl ContactService for Node {
    async fn create_contact(
        &self,
        _: &Caller,
        contact: NewContact,
    ) -> Result<Receipt, ServiceError> {
        let name = contact
            .draft
            .external_id
            .clone()
            .or(contact.nonce.map(hex::encode));
        let mut fields = serde_json::to_value(&contact.draft).unwrap();
        fields["record"] = "contact".into();
        fields["tlp"] = json!(contact.draft.tlp.unwrap_or(Tlp::Green));
        Ok(self.0.create(name, fields, EventType::ContactCreated))
    }

    async fn update_contact(
        &self,
        _: &Caller,
        id: RecordId,
        patch: ContactPatch,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.0.edit(
            id,
            serde_json::to_value(&patch).unwrap(),
            EventType::ContactUpdated,
        )
    }

    async fn remove_contact(
        &self,
        _: &Caller,
        id: RecordId,
        _: IfMatch,
    ) -> Result<Receipt, ServiceError> {
        self.0
            .edit(id, json!({"status": "left"}), EventType::ContactRemoved)
    }

    async fn contact(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        Ok(self.0.get(id, "contact"))
    }

    async fn contacts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        Ok(self.0.list(&query, "contact"))
    }

    async fn roster(&self, member: MemberCode, query: ListQuery) -> Result<Roster, ServiceError> {
        if member.as_str() == "ZZ" {
            return Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                "the charter has no member ZZ",
            ));
        }
        Ok(Roster {
            page: self.0.list(&query, "contact"),
            heard_at: Some(WallMs(5)),
        })
    }
}

impl DeskService for Node {
    fn identity(&self) -> Identity {
        Identity {
            node: "kyiv-1".to_owned(),
            member: member("UA"),
        }
    }

    async fn charter(&self) -> Result<CharterStatus, ServiceError> {
        Ok(desk::charter())
    }

    async fn mesh(&self) -> Result<MeshStatus, ServiceError> {
        Ok(desk::mesh())
    }

    async fn board(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        Ok(desk::with_progress(self.0.list(&query, "alert")))
    }

    async fn duty(&self, _: &Caller, since: Option<WallMs>) -> Result<DutyReport, ServiceError> {
        Ok(desk::duty(since))
    }

    async fn audiences(&self, _: Tlp) -> Result<Vec<AudienceStatus>, ServiceError> {
        Ok(Vec::new())
    }
}

impl ClaimService for Node {
    async fn claim_alert(&self, _: RecordId, request: ClaimRequest) -> Result<Claim, ServiceError> {
        let mut claim = self.0.claim.lock();
        match &*claim {
            Some(current)
                if current.by != request.by && request.takes_over != Some(current.token) =>
            {
                Err(ServiceError::new(
                    ServiceErrorKind::Conflict,
                    format!("claimed by {}", current.by),
                ))
            }
            current => {
                let token = current.as_ref().map_or(1, |current| current.token + 1);
                let (by, node) = (request.by, "ua-1".to_owned());
                Ok(claim
                    .insert(Claim {
                        by,
                        node,
                        since: WallMs(1),
                        until: WallMs(2),
                        token,
                    })
                    .clone())
            }
        }
    }

    async fn release_alert(&self, _: RecordId, token: u64) -> Result<(), ServiceError> {
        let claim = self.0.claim.lock().take_if(|claim| claim.token == token);
        claim
            .map(drop)
            .ok_or_else(|| ServiceError::new(ServiceErrorKind::NotFound, "claim not found"))
    }

    fn claim_of(&self, _: RecordId) -> Option<Claim> {
        self.0.claim.lock().clone()
    }

    fn claims(&self, _: Tlp) -> Vec<ClaimedAlert> {
        let claim = self.0.claim.lock().clone();
        claim
            .into_iter()
            .map(|claim| ClaimedAlert {
                alert: RecordId([0; 16]),
                claim,
            })
            .collect()
    }
}

impl ArchiveService for Node {
    fn archive(&self) -> Arc<dyn Archive> {
        unreachable!("feeds are tested against real nodes")
    }
}

impl HealthService for Node {
    async fn status(&self, _: &Caller) -> Result<Status, ServiceError> {
        Ok(desk::status(&self.0))
    }

    async fn diagnosis(&self, _caller: &Caller) -> Result<Diagnosis, ServiceError> {
        Ok(desk::diagnosis())
    }

    async fn logs(&self, query: LogsQuery) -> Result<Vec<LogHead>, ServiceError> {
        let (log, seq) = (LogId([5; 16]), query.entry.map_or(Seq(1), |(_, seq)| seq));
        if query
            .entry
            .is_some_and(|(requested, seq)| requested != log || seq > Seq(1))
        {
            return Err(
                ServiceError::new(ServiceErrorKind::NotFound, "entry not found").with_field("seq"),
            );
        }
        let head = desk::log_head(log, seq);
        Ok([head]
            .into_iter()
            .filter(|head| query.node.is_none_or(|node| node == head.node))
            .collect())
    }

    async fn readiness(&self) -> Readiness {
        Readiness {
            is_serving: true,
            behind_seconds: 2,
        }
    }
}

impl LinkService for Node {
    async fn cut_links(&self, _: &Caller, request: CutRequest) -> Result<(), ServiceError> {
        self.0.state().cuts.push(request);
        Ok(())
    }

    async fn heal_links(&self, _: &Caller) -> Result<usize, ServiceError> {
        Ok(std::mem::take(&mut self.0.state().cuts).len())
    }
}

impl MaintenanceService for Node {
    async fn reload(&self, _: &Caller) -> Result<ReloadResult, ServiceError> {
        Ok(ReloadResult {
            changed: vec!["peer".to_owned()],
            ..ReloadResult::default()
        })
    }

    async fn revoke_token(&self, _: String) -> Result<WallMs, ServiceError> {
        Ok(WallMs(1))
    }

    async fn write_snapshot(&self) -> Result<(), ServiceError> {
        Ok(())
    }
}

impl BundleService for Node {
    async fn export_bundle(
        &self,
        _: &Caller,
        request: BundleRequest,
    ) -> Result<BundleDownload, ServiceError> {
        if request.since.as_deref() == Some(b"foreign".as_slice()) {
            return Err(
                ServiceError::new(ServiceErrorKind::Invalid, "invalid receipt").with_field("since"),
            );
        }
        let (sender, chunks) = tokio::sync::mpsc::channel(1);
        let fails_midway = request.receiver == Some(member("PL"));
        tokio::spawn(async move {
            for number in 0..100_u8 {
                if fails_midway && number == 50 {
                    let error = ServiceError::new(ServiceErrorKind::Fault, "disk read failed");
                    return sender.send(Err(error)).await;
                }
                sender.send(Ok(vec![number; 1000].into())).await?;
            }
            Ok(())
        });
        Ok(BundleDownload {
            entries_max: 100,
            chunks,
        })
    }

    async fn import_bundle(
        &self,
        _: &Caller,
        mut upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        let mut bytes = 0;
        while let Some(chunk) = upload.chunks.recv().await {
            let chunk = chunk?;
            if chunk.starts_with(b"full") {
                return Err(ServiceError::new(
                    ServiceErrorKind::StoreFull,
                    "the disk is full",
                ));
            }
            bytes += chunk.len() as u64;
        }
        progress.send_replace(Some(BundleImportProgress {
            stage: BundleStage::Check,
            done: 0,
            total: bytes,
        }));
        if bytes == 4 {
            // Outlast the progress interval.
            tokio::time::sleep(Duration::from_millis(1500)).await;
        }
        Ok(BundleImportResult {
            bundle: "ab".repeat(32),
            maker: BundleCreator {
                member: member("LT"),
                name: "vilnius-1".to_owned(),
                node: origin().node,
            },
            created: WallMs(1),
            charter_epoch: 1,
            charter_advanced: false,
            entries: bytes,
            new: bytes,
            held: 0,
            refused: 0,
            reasons: vec![],
            receipt: b"receipt".to_vec(),
        })
    }

    async fn frontier_file(&self, _: &Caller) -> Result<Vec<u8>, ServiceError> {
        Ok(b"frontier".to_vec())
    }
}

/// Returns the receipt of an update at `position`.
fn receipt(id: RecordId, position: Position) -> Receipt {
    let (log, seq, kept, without_key) = (LogId([9; 16]), Seq(position.0), Vec::new(), Vec::new());
    Receipt {
        id,
        position,
        log,
        seq,
        created: false,
        changed: true,
        kept,
        without_key,
        limit_used_percent: None,
    }
}
