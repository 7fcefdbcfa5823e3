//! Retries, ordering and dead letters, against a webhook receiver on a local socket.
//!
//! Its statuses follow Standard Webhooks, section "Delivery success and failure".

mod batches;
mod replies;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use vatra_protocol::{ChangeId, Class, NodeKey, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::{AlertKind, AlertStatus, Severity};
use vatra_schema::view::Summary;
use vatra_store::ReadError;
use vatra_stream::{
    Doubt, EventBatch, EventProvider, EventType, Filter, Hub, HubConfig, Origin, Receipts,
    ResumePoint, Start, StoreId, StoredEvent,
};

use super::policy::{REJECTIONS_MAX, redelivery_delay};
use super::*;
use crate::message::SizeLimits;
use crate::report::Failure;

const DEADLINE: Duration = Duration::from_secs(60);
/// In a receiver's script, closes the connection without a response.
const HANG_UP: u16 = 0;

/// The first position that is an edit.
const FIRST_EDIT: u64 = 1_001;

/// A stream in which position `n` creates the alert `record(n)`, or edits it from [`FIRST_EDIT`] on.
struct Alerts {
    durable: watch::Sender<Position>,
    /// The labels that have changed since the events were read. An erased record has `None`.
    new_labels: Mutex<BTreeMap<RecordId, Option<Tlp>>>,
}

fn record(number: u64) -> RecordId {
    RecordId(u128::from(number).to_be_bytes())
}

fn origin() -> Origin {
    Origin {
        member: "UA".parse().unwrap(),
        node: NodeKey([1; 32]),
    }
}

fn event(number: u64) -> StoredEvent {
    StoredEvent {
        position: Position(number),
        event_type: if number < FIRST_EDIT {
            EventType::AlertCreated
        } else {
            EventType::AlertUpdated
        },
        record: record(number),
        change: ChangeId(record(number).0),
        origin: origin(),
        made_at: WallMs(1),
        received_at: WallMs(2),
        is_notice: false,
        is_void: false,
        is_precaution: false,
        urgent_class: None,
        doubt: Doubt::NONE,
        earlier: [None; 2],
        summary: Some(Summary {
            record_kind: RecordKind::Alert,
            tlp: Tlp::Green,
            alert_kind: Some(AlertKind::Outage),
            severity: Severity::Minor,
            status: AlertStatus::Active,
            cancel_disputed: false,
            has_conflicts: false,
            class: Some(Class::Routine),
            sectors: 1,
            owner: origin().member,
            item: None,
            is_expired: false,
            text_hash: 0,
            ack_hash: 0,
            content_hash: 0,
            attention: vatra_schema::view::AttentionLevel::None,
            contents: Default::default(),
            is_sealed: false,
            is_exercise: false,
        }),
        view: json!({"number": number, "tlp": "green"})
            .to_string()
            .into_bytes()
            .into(),
    }
}

impl EventProvider for Alerts {
    fn label(&self, record: RecordId) -> Option<Tlp> {
        let new_label = self.new_labels.lock().get(&record).copied();
        new_label.unwrap_or(Some(Tlp::Clear))
    }

    fn stale_to(&self) -> Position {
        if self.new_labels.lock().is_empty() {
            return Position(0);
        }
        *self.durable.borrow()
    }

    fn store_id(&self) -> StoreId {
        StoreId([7; 16])
    }

    fn pruned_to(&self) -> Position {
        Position(0)
    }

    fn events_after(&self, after: Position, limit: usize) -> Result<EventBatch, ReadError> {
        let end = self.durable.borrow().0.min(after.0 + limit as u64);
        Ok(EventBatch {
            events: (after.0 + 1..=end).map(event).collect(),
            end: Position(end),
        })
    }

    fn event_at(&self, position: Position, _: Position) -> Result<Option<StoredEvent>, ReadError> {
        Ok(Some(event(position.0)))
    }

    fn latest(&self, record: RecordId) -> Result<Option<StoredEvent>, ReadError> {
        Ok(Some(event(
            u128::from_be_bytes(record.0).try_into().unwrap(),
        )))
    }

    fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }
}

/// A request that reached the receiver.
struct Received {
    number: u64,
    webhook_id: String,
    at: Instant,
}

#[derive(Default)]
struct TestHost {
    /// Whether the sink has lost its permission to deliver.
    is_revoked: AtomicBool,
    /// Whether each attempt has succeeded, according to the sink.
    outcomes: Mutex<Vec<bool>>,
    /// The records that the sink has announced before sending them.
    disclosed: Mutex<Vec<RecordId>>,
    /// The replay for one repair.
    replay: Mutex<Option<Subscription>>,
}

impl SinkHost for TestHost {
    fn is_permitted(&self) -> bool {
        !self.is_revoked.load(Ordering::Relaxed)
    }

    fn on_sent(&self, record: RecordId, _: Tlp) -> Option<crate::AuditFuture> {
        self.disclosed.lock().push(record);
        None
    }

    fn on_evidence(&self, _: &Evidence) {}

    fn on_attempt(&self, attempt: Attempt) {
        self.outcomes.lock().push(attempt.is_success);
    }

    fn next_repair(&self) -> Option<Subscription> {
        self.replay.lock().take()
    }

    fn last_release(&self) -> Option<WallMs> {
        None
    }

    fn alert_versions(&self, _: RecordId) -> HistoryFuture<'_, AlertVersion> {
        Box::pin(std::future::ready(None))
    }

    fn alert_summaries(&self, _: RecordId) -> HistoryFuture<'_, Summary> {
        Box::pin(std::future::ready(None))
    }

    fn has_default_mail_filter(&self) -> bool {
        false
    }
}

fn sink_with(config: Value, host: Arc<TestHost>) -> Sink {
    let config = serde_json::from_value(config).unwrap();
    Sink::new(&config, "ua-1", &MessageHistory::default(), host).unwrap()
}

/// A sink that delivers a fixed number of alerts, and its receiver.
struct Delivery {
    /// The receiver's socket. It refuses connections until [`Delivery::listen`] is called.
    socket: Option<TcpSocket>,
    attempts: Arc<Mutex<Vec<Received>>>,
    progress: watch::Receiver<Progress>,
    sink: JoinHandle<SinkStopReason>,
    alerts: Arc<Alerts>,
    host: Arc<TestHost>,
    _hub: Hub,
}

impl Delivery {
    fn start(alerts: u64, start: &Start, report: Report) -> Delivery {
        Delivery::with_hub(alerts, report, |hub| {
            (
                hub.subscribe_sink(start, Filter::default(), Tlp::Green),
                None,
            )
        })
    }

    /// Like [`Delivery::start`]. `subscribe` returns the sink's subscription, and the replay for one repair.
    fn with_hub(
        alerts: u64,
        report: Report,
        subscribe: impl FnOnce(&Hub) -> (Subscription, Option<Subscription>),
    ) -> Delivery {
        Delivery::with_preset(None, alerts, report, subscribe)
    }

    /// Like [`Delivery::with_hub`], for a sink that may have a `preset`.
    fn with_preset(
        preset: Option<&str>,
        alerts: u64,
        report: Report,
        subscribe: impl FnOnce(&Hub) -> (Subscription, Option<Subscription>),
    ) -> Delivery {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let config = json!({
            "kind": "webhook",
            "url": format!("http://{}/hook", socket.local_addr().unwrap()),
            "tlp": "green",
            "secrets": ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"],
            "allow_private": true,
            "preset": preset,
        });

        let alerts = Arc::new(Alerts {
            durable: watch::Sender::new(Position(alerts)),
            new_labels: Mutex::default(),
        });
        let hub = Hub::start(alerts.clone(), origin(), HubConfig::default());
        let (subscription, replay) = subscribe(&hub);
        let host = Arc::new(TestHost {
            replay: Mutex::new(replay),
            ..TestHost::default()
        });
        let sink = sink_with(config, host.clone());

        let (sender, progress) = watch::channel(Progress {
            report,
            ..Progress::default()
        });
        let sink =
            tokio::spawn(async move { sink.deliver(subscription, &sender).await.unwrap_err() });
        Delivery {
            socket: Some(socket),
            attempts: Arc::default(),
            progress,
            sink,
            alerts,
            host,
            _hub: hub,
        }
    }

    fn with_responses(alerts: u64, script: &[u16]) -> Delivery {
        let mut delivery = Delivery::start(alerts, &Start::Beginning, Report::default());
        delivery.listen(script);
        delivery
    }

    /// Returns a sink with two alerts that waits to retry the first. Its receiver has seen nothing, and now works.
    ///
    /// The sink runs on the test's thread, so it cannot retry before the caller's next `await`.
    async fn in_backoff() -> Delivery {
        let mut delivery = Delivery::start(2, &Start::Beginning, Report::default());
        delivery
            .wait_for(|it| it.report.failing.is_some() && !it.is_sending)
            .await;
        delivery.listen(&[]);
        delivery
    }

    /// Starts the receiver. It responds with the statuses in `script`, and then with 200.
    fn listen(&mut self, script: &[u16]) {
        let listener = self.socket.take().unwrap().listen(8).unwrap();
        let attempts = self.attempts.clone();
        let script = Mutex::new(VecDeque::from(script.to_vec()));
        tokio::spawn(async move {
            let respond = |request: Request<Incoming>| async {
                let webhook_id = request.headers()["webhook-id"].to_str().unwrap().to_owned();
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let event: Value = serde_json::from_slice(&body).unwrap();

                // A panic here would leave every test waiting until its deadline.
                let number = event["data"]["number"].as_u64().unwrap_or_default();
                attempts.lock().push(Received {
                    number,
                    webhook_id,
                    at: Instant::now(),
                });

                // `HANG_UP` is not a valid status, and hyper closes the connection if the service fails.
                let status = script.lock().pop_front().unwrap_or(200);
                Response::builder()
                    .status(status)
                    .body(Empty::<Bytes>::new())
            };
            while let Ok((stream, _)) = listener.accept().await {
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service_fn(&respond))
                    .await;
            }
        });
    }

    async fn wait_for(&mut self, condition: impl FnMut(&Progress) -> bool) -> Progress {
        timeout(DEADLINE, self.progress.wait_for(condition))
            .await
            .expect("in time")
            .expect("the sink runs")
            .clone()
    }

    /// Returns the number of the alert in each request so far.
    fn numbers(&self) -> Vec<u64> {
        self.attempts
            .lock()
            .iter()
            .map(|attempt| attempt.number)
            .collect()
    }
}

fn dead_letters(numbers: impl Iterator<Item = u64>) -> Report {
    let failure = Failure {
        since: WallMs(1),
        reason: "HTTP 400".to_owned(),
        withdrawal: None,
    };
    Report {
        dead_letters: numbers
            .map(|number| (record(number), failure.clone()))
            .collect(),
        ..Report::default()
    }
}

#[tokio::test]
async fn accepted_events_are_sent_once_and_in_order() {
    let mut delivery = Delivery::with_responses(3, &[200, 202, 204]);
    let progress = delivery
        .wait_for(|progress| progress.position == Position(3))
        .await;
    assert_eq!(delivery.numbers(), vec![1, 2, 3]);
    assert_eq!(progress.delivered, 3);
    assert_eq!(progress.report, Report::default());
}

#[tokio::test]
async fn outage_is_retried_with_backoff_and_blocks_later_events() {
    // As many failures as would make a dead letter if they were rejections.
    let script: [u16; REJECTIONS_MAX as usize] = [HANG_UP, 503, 502, 429];
    let mut delivery = Delivery::with_responses(2, &script);
    let progress = delivery
        .wait_for(|progress| progress.position == Position(2))
        .await;
    assert_eq!(delivery.numbers(), [1, 1, 1, 1, 1, 2]);
    assert_eq!(progress.delivered, 2);
    assert_eq!(progress.report, Report::default());

    let attempts = delivery.attempts.lock();
    for (pair, delay_ms) in attempts.windows(2).zip([250, 500, 1_000, 2_000]) {
        assert!(
            pair[1].at - pair[0].at >= Duration::from_millis(delay_ms),
            "retried before {delay_ms} ms"
        );
        assert_eq!(
            pair[0].webhook_id, pair[1].webhook_id,
            "the receiver must be able to deduplicate"
        );
    }

    assert_ne!(attempts[4].webhook_id, attempts[5].webhook_id);
}

#[tokio::test]
async fn refused_connection_is_reported_and_retried() {
    let mut delivery = Delivery::start(2, &Start::Beginning, Report::default());
    let progress = delivery
        .wait_for(|progress| progress.report.failing.is_some())
        .await;
    assert_eq!(progress.position, Position(0));
    assert_eq!(progress.delivered, 0);

    delivery.listen(&[]);
    let progress = delivery
        .wait_for(|progress| progress.position == Position(2))
        .await;
    assert_eq!(delivery.numbers(), vec![1, 2]);
    assert_eq!(progress.report, Report::default());
}

#[tokio::test]
async fn record_that_is_erased_or_relabelled_during_the_backoff_is_not_sent() {
    for (label, expected) in [
        (None, vec![2]),
        (Some(Tlp::Amber), vec![2]),
        (Some(Tlp::Green), vec![1, 2]),
    ] {
        let mut delivery = Delivery::in_backoff().await;
        delivery.alerts.new_labels.lock().insert(record(1), label);

        delivery.wait_for(|it| it.position == Position(2)).await;
        assert_eq!(delivery.numbers(), expected, "{label:?}");
    }
}

/// A sibling that has missed the withdrawal must still send the event.
#[tokio::test]
async fn withdrawn_event_is_not_done_before_the_events_that_follow_it() {
    let receipts = Receipts::default();
    let mut delivery = Delivery::with_hub(2, Report::default(), |hub| {
        let subscription = hub.subscribe_sink(&Start::Beginning, Filter::default(), Tlp::Green);
        (subscription.with_receipts(receipts.clone()), None)
    });
    let is_done = || receipts.done().is_some_and(|it| it.contains(Position(1)));

    delivery.wait_for(|it| it.report.failing.is_some()).await;
    delivery.alerts.new_labels.lock().insert(record(1), None);
    delivery.wait_for(|it| it.position == Position(1)).await;
    assert!(!is_done());

    delivery.listen(&[]);
    delivery.wait_for(|it| it.position == Position(2)).await;
    assert!(is_done());
}

/// An edit may have to correct the state that a lagging node has sent in between.
#[test]
fn only_a_creation_counts_as_a_repetition_for_a_machine() {
    let config = json!({"kind": "webhook", "url": "http://a.example", "tlp": "green"});
    let sink = sink_with(config, Arc::default());

    for (number, has_key) in [(1, true), (FIRST_EDIT, false)] {
        let encoded = Arc::new(EncodedEvent::new(&event(number), StoreId([7; 16])));
        let message = sink.message(&encoded).unwrap();
        assert_eq!(message.key_for_machines().is_some(), has_key);
    }
}

#[tokio::test]
async fn sink_that_is_revoked_during_the_backoff_sends_nothing() {
    let mut delivery = Delivery::in_backoff().await;
    delivery.host.is_revoked.store(true, Ordering::Relaxed);

    let reason = timeout(DEADLINE, &mut delivery.sink)
        .await
        .expect("in time")
        .unwrap();
    assert!(matches!(reason, SinkStopReason::Closed), "{reason:?}");
    assert!(delivery.numbers().is_empty());
}

/// A site moves a sink to another node on the basis of these outcomes.
#[tokio::test]
async fn outcome_of_every_attempt_is_reported() {
    let mut delivery = Delivery::with_responses(1, &[503, 403]);
    delivery.wait_for(|it| it.delivered == 1).await;
    assert_eq!(*delivery.host.outcomes.lock(), [false, false, true]);
}

#[tokio::test]
async fn only_a_lost_route_counts_towards_a_handover_in_mid_backlog() {
    for (status, is_counted) in [(HANG_UP, true), (502, true), (429, false), (403, false)] {
        // The client repeats a request once if a reused connection fails.
        let mut delivery = Delivery::with_responses(2, &[200, status, status]);
        delivery
            .wait_for(|it| it.report.failing.is_some() || it.delivered == 2)
            .await;

        let has_failure = delivery.host.outcomes.lock().contains(&false);
        assert_eq!(has_failure, is_counted, "status {status}");
    }
}

#[tokio::test]
async fn revoked_sink_retries_no_dead_letter() {
    let mut delivery = Delivery::start(1, &Start::Now, dead_letters(1..=1));
    delivery.host.is_revoked.store(true, Ordering::Relaxed);
    delivery.listen(&[]);

    // The wait also ends when the sink stops.
    let delivered = delivery.progress.wait_for(|it| it.delivered > 0);
    let has_stopped = timeout(DEADLINE, delivered)
        .await
        .expect("in time")
        .is_err();
    assert!(has_stopped);
    assert!(delivery.numbers().is_empty());
}

#[tokio::test]
async fn dead_letter_whose_label_was_raised_is_not_retried() {
    let mut delivery = Delivery::start(2, &Start::Now, dead_letters(1..=2));
    delivery
        .alerts
        .new_labels
        .lock()
        .insert(record(1), Some(Tlp::Amber));
    delivery.listen(&[]);

    delivery.wait_for(|it| it.delivered > 0).await;
    assert_eq!(delivery.numbers(), [2]);
}

#[tokio::test]
async fn repeatedly_rejected_record_becomes_dead_letter() {
    let mut delivery = Delivery::with_responses(2, &[400, 500, 403, 422]);
    let progress = delivery
        .wait_for(|progress| progress.position == Position(2))
        .await;
    assert_eq!(delivery.numbers(), vec![1, 1, 1, 1, 2]);
    assert_eq!(progress.delivered, 1);

    let letters = Vec::from_iter(
        progress
            .report
            .dead_letters
            .iter()
            .map(|(id, failure)| (*id, &*failure.reason)),
    );
    assert_eq!(letters, [(record(1), "HTTP 422 Unprocessable Entity")]);
    assert_eq!(progress.report.failing, None);
}

#[tokio::test]
async fn alert_that_was_rejected_during_a_brief_outage_is_delivered_soon() {
    let mut delivery = Delivery::with_responses(1, &[500, 500, 403, 403]);
    let progress = delivery.wait_for(|progress| progress.delivered == 1).await;
    assert_eq!(progress.report, Report::default());
}

#[test]
fn dead_letter_is_retried_less_often_as_it_ages() {
    let failure = &dead_letters(1..=1).dead_letters[&record(1)];
    let delay_at = |seconds: u64| redelivery_delay(failure, failure.since.plus(seconds * 1000));

    let delays = [5, 600, 86_400].map(|seconds| delay_at(seconds).as_secs());
    assert_eq!(delays, [2, 60, 300]);
}

#[tokio::test]
async fn dead_letters_get_one_attempt_on_resume() {
    let mut delivery = Delivery::start(2, &Start::Now, dead_letters(1..=2));
    delivery.listen(&[400]);
    let progress = delivery.wait_for(|progress| progress.delivered == 1).await;
    assert_eq!(delivery.numbers(), vec![1, 2]);
    assert_eq!(progress.report, dead_letters(1..=1));
}

#[tokio::test]
async fn sink_waits_while_too_many_records_are_parked() {
    // These records are ahead of the cursor, so they are not redelivered.
    let full = dead_letters((100..).take(DEAD_LETTERS_MAX));
    let mut delivery = Delivery::start(3, &Start::Beginning, full.clone());
    delivery.listen(&[400; REJECTIONS_MAX as usize + 1]);

    let progress = delivery.wait_for(|it| it.position == Position(2)).await;
    let reason = progress.report.parked.unwrap().reason;
    assert!(
        reason.ends_with("(2 records are parked, and all others wait)"),
        "{reason}"
    );

    let progress = delivery.wait_for(|it| it.delivered == 3).await;
    assert_eq!(delivery.numbers()[..6], [1, 1, 1, 1, 2, 1]);
    assert_eq!(progress.report, full);
}

#[tokio::test]
async fn gone_stops_sink_without_retry() {
    let mut delivery = Delivery::with_responses(2, &[410]);
    let reason = timeout(DEADLINE, &mut delivery.sink)
        .await
        .expect("in time")
        .unwrap();
    assert!(matches!(reason, SinkStopReason::Gone), "{reason:?}");
    assert_eq!(
        (delivery.numbers(), delivery.progress.borrow().position),
        (vec![1], Position(0))
    );
}

#[test]
fn sealed_record_has_its_content_only_if_whole() {
    let at = "2027-01-04T20:00:00.000000Z";
    let thin = json!({
        "id": record(1), "code": "108M-SBXH", "owner": "UA", "status": "active", "severity": "severe", "tlp": "amber",
        "modified_at": at, "thin": true,
    });
    let view = json!({
        "id": record(1), "code": "108M-SBXH", "owner": "UA", "status": "active", "severity": "severe", "tlp": "amber",
        "modified_at": at, "issued_at": at, "audience": ["UA"], "writers": ["UA"], "kind": "incident", "title": "Wiper",
        "class": "flash", "sectors": ["energy"], "version": [], "cancel_disputed": false, "newer_than_node": false,
    });
    let stored = StoredEvent {
        view: view.to_string().into_bytes().into(),
        ..event(1)
    };
    let encoded = Arc::new(EncodedEvent::new(&stored, StoreId([7; 16])));

    for (whole, expected) in [(false, thin), (true, view)] {
        let config =
            json!({"kind": "webhook", "url": "https://a.example", "tlp": "amber", "whole": whole});
        let message = sink_with(config, Arc::default()).message(&encoded).unwrap();
        assert_eq!(message.event["data"], expected);
        assert_eq!(message.brief().is_some(), whole);
    }
}

#[test]
fn only_a_record_above_the_limit_is_shortened_and_never_a_whole_one() {
    let view = json!({"tlp": "green", "indicators": [{"value": "bad.example"}]}).to_string();
    let stored = StoredEvent {
        view: view.as_bytes().into(),
        ..event(1)
    };
    let encoded = Arc::new(EncodedEvent::new(&stored, StoreId([7; 16])));

    for (whole, limit, has_indicators) in [
        (false, view.len(), true),
        (false, view.len() - 1, false),
        (true, view.len() - 1, true),
    ] {
        let limits = SizeLimits {
            with_indicators: limit,
            total: usize::MAX,
        };
        let message = Message::from_event(&encoded, whole, limits).unwrap();
        let indicators = &message.event["data"]["indicators"];
        assert_eq!(indicators.is_array(), has_indicators, "{whole}, {limit}");
    }
}

#[test]
fn creation_is_notable_and_a_minor_edit_is_not() {
    let config = json!({"kind": "webhook", "url": "https://a.example", "tlp": "green"});
    let sink = sink_with(config, Arc::default());

    for (number, is_notable) in [(1, true), (FIRST_EDIT, false)] {
        let encoded = Arc::new(EncodedEvent::new(&event(number), StoreId([7; 16])));
        assert_eq!(sink.message(&encoded).unwrap().is_notable, is_notable);
    }
}

#[test]
fn large_record_keeps_its_text_and_links_to_its_indicators() {
    let mut view = json!({
        "tlp": "green", "title": "Botnet", "body": "я".repeat(15_000), "sectors": ["energy"],
        "indicators": vec![json!({"value": "bad.example"}); 900], "indicators_total": 900,
    });
    let data = |view: &Value, kind: &str, url: &str| {
        let config = json!({"kind": kind, "url": url, "tlp": "green"});
        let stored = StoredEvent {
            view: view.to_string().into_bytes().into(),
            ..event(1)
        };
        let encoded = Arc::new(EncodedEvent::new(&stored, StoreId([7; 16])));
        sink_with(config, Arc::default())
            .message(&encoded)
            .unwrap()
            .event["data"]
            .clone()
    };

    let webhook = data(&view, "webhook", "http://a.example");
    let syslog = data(&view, "syslog", "tcp://a.example");
    assert_eq!(&webhook["body"], &view["body"]);
    assert_eq!(&webhook["omitted"], &json!(["indicators"]));
    assert_eq!(syslog["omitted"], json!(["indicators", "body"]));
    assert!(
        (6_000..=7_000).contains(&syslog.to_string().len()),
        "{syslog}"
    );

    for data in [webhook, syslog] {
        assert_eq!(
            data["indicators_url"],
            format!("/api/v1/alerts/{}/indicators", record(1))
        );
        assert_eq!(
            json!([data["title"], data["sectors"], data["indicators"]]),
            json!(["Botnet", ["energy"], null])
        );
    }

    view["audience"] = json!(["LT"]);
    assert_eq!(
        data(&view, "webhook", "http://a.example"),
        json!({"tlp": "green", "thin": true})
    );
}

#[tokio::test]
async fn repair_follows_new_events_and_repeats_neither_them_nor_creations() {
    let last = FIRST_EDIT + 2;
    let mut delivery = Delivery::with_hub(last, Report::default(), |hub| {
        let after = |position| {
            let start = Start::After(ResumePoint::Cursor(hub.cursor(Position(position))));
            hub.subscribe_sink(&start, Filter::default(), Tlp::Green)
        };
        (after(last - 1), Some(after(FIRST_EDIT - 3)))
    });
    delivery.listen(&[]);

    delivery.wait_for(|progress| progress.delivered == 3).await;
    assert_eq!(delivery.numbers(), [last, FIRST_EDIT, FIRST_EDIT + 1]);
}

#[tokio::test]
async fn inherited_failure_ends_if_no_event_waits() {
    let mut report = Report::default();
    report.record_failure("inherited");

    let mut delivery = Delivery::start(3, &Start::Now, report);
    delivery.wait_for(|it| it.report.failing.is_none()).await;
}
