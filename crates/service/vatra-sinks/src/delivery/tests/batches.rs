//! Batches for Splunk's HTTP Event Collector, which reads the JSON objects of a request one after another.
//!
//! The refusals have the codes of "Troubleshoot HTTP Event Collector" in Splunk's manual.

use std::collections::BTreeSet;

use http_body_util::Full;

use super::*;

/// The `webhook-id` of each request, and the numbers of its alerts.
type Requests = Arc<Mutex<Vec<(String, Vec<u64>)>>>;

/// Starts a sink with a backlog of `alerts`, and a collector that refuses the requests for which `is_invalid` holds.
fn start(
    alerts: u64,
    report: Report,
    is_invalid: impl Fn(&[u64], &Alerts) -> bool + Send + Sync + 'static,
) -> (Delivery, Requests) {
    let mut delivery = Delivery::with_preset(Some("splunk-hec"), alerts, report, |hub| {
        let events = hub.subscribe_sink(&Start::Beginning, Filter::default(), Tlp::Green);
        (events.with_receipts(Receipts::default()), None)
    });

    let listener = delivery.socket.take().unwrap().listen(8).unwrap();
    let requests = Requests::default();
    let log = requests.clone();
    let stream = delivery.alerts.clone();
    tokio::spawn(async move {
        let respond = |request: Request<Incoming>| async {
            let id = request.headers()["webhook-id"].to_str().unwrap().to_owned();
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let objects = serde_json::Deserializer::from_slice(&body).into_iter::<Value>();
            let numbers = objects.filter_map(|it| it.ok()?["event"]["data"]["number"].as_u64());
            let numbers = Vec::from_iter(numbers);

            let (status, reply) = if is_invalid(&numbers, &stream) {
                (400, r#"{"code":6,"invalid-event-number":1}"#)
            } else {
                (200, r#"{"code":0}"#)
            };
            log.lock().push((id, numbers));
            Response::builder()
                .status(status)
                .body(Full::<Bytes>::from(reply))
        };
        while let Ok((stream, _)) = listener.accept().await {
            let _ = http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service_fn(&respond))
                .await;
        }
    });
    (delivery, requests)
}

fn numbers(requests: &Requests) -> Vec<Vec<u64>> {
    requests.lock().iter().map(|it| it.1.clone()).collect()
}

#[tokio::test]
async fn backlog_is_sent_in_bounded_batches_and_in_order() {
    let (mut delivery, requests) = start(300, Report::default(), |_, _| false);
    let progress = delivery.wait_for(|it| it.position == Position(300)).await;
    assert_eq!(progress.delivered, 300);

    let batches = numbers(&requests);
    assert_eq!(batches.concat(), Vec::from_iter(1..=300));
    assert!(batches.len() < 10 && batches.iter().all(|it| it.len() <= 128));
}

#[tokio::test]
async fn every_record_of_a_batch_is_audited() {
    let (mut delivery, requests) = start(4, Report::default(), |_, _| false);
    delivery.wait_for(|it| it.position == Position(4)).await;

    assert_eq!(numbers(&requests)[1], [2, 3, 4]);
    let disclosed = delivery.host.disclosed.lock().clone();
    assert_eq!(disclosed, [1, 2, 3, 4].map(record));
}

#[tokio::test]
async fn refused_batch_blames_only_its_invalid_event() {
    let (mut delivery, requests) = start(5, Report::default(), |batch, _| batch.contains(&3));
    let progress = delivery.wait_for(|it| it.position == Position(5)).await;
    assert_eq!(progress.delivered, 4);
    assert!(progress.report.dead_letters.keys().eq([&record(3)]));

    let mut batches = numbers(&requests);
    assert_eq!(batches.remove(1), [2, 3, 4, 5]);
    batches.retain(|it| *it != [3]);
    assert_eq!(batches, [[1], [2], [4], [5]]);

    // A receiver that discards repeated IDs must not take an event for its batch.
    let requests = requests.lock();
    let ids = BTreeSet::from_iter(requests.iter().map(|it| &it.0));
    assert_eq!(ids.len(), 6);
}

#[tokio::test]
async fn record_that_is_erased_during_a_refused_batch_is_not_sent_again() {
    let (mut delivery, requests) = start(4, Report::default(), |batch, alerts| {
        if batch.len() > 1 {
            alerts.new_labels.lock().insert(record(3), None);
        }
        batch.len() > 1
    });

    delivery.wait_for(|it| it.position == Position(4)).await;
    assert_eq!(numbers(&requests)[2..], [[2], [4]]);
}

#[tokio::test]
async fn record_with_a_dead_letter_spoils_no_batch() {
    let report = dead_letters([4].into_iter());
    let (mut delivery, requests) = start(7, report, |batch, _| batch.contains(&4));
    let progress = delivery.wait_for(|it| it.position == Position(7)).await;
    assert_eq!(progress.delivered, 6);

    let mut batches = numbers(&requests);
    batches.retain(|it| *it != [4]);
    assert_eq!(batches.concat(), [1, 2, 3, 5, 6, 7]);
}
