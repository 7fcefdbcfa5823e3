//! Tests of the bulk route: result order, grouping, partial failure and slow clients.

use std::io::Write;
use std::time::Duration;

use serde_json::Value;
use vatra_api::ApiConfig;
use vatra_api_types::Role;
use vatra_api_types::limits::{
    BULK_GROUP_LINES, BULK_LINE_BYTES_MAX, BULK_LINES_MAX, JSON_DEPTH_MAX,
};

use crate::client::{Client, Response, alert};
use crate::federation::Federation;
use crate::harness::{Server, TestConfig};

const PATH: &str = "/api/v1/alerts/bulk";
const NDJSON: (&str, &str) = ("Content-Type", "application/x-ndjson");

fn lines(count: usize) -> String {
    (0..count)
        .map(|number| format!("{}\n", alert(&format!("number {number}"))))
        .collect()
}

fn post(client: &Client, body: &[u8]) -> Vec<Value> {
    results_of(&client.send("POST", PATH, &[NDJSON], body))
}

fn results_of(response: &Response) -> Vec<Value> {
    assert_eq!(response.status, 200, "{}", response.text());
    response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
#[ignore = "slow"]
fn client_that_reads_after_sending_gets_all_results_in_order() {
    let server = Server::start(&TestConfig::default());
    let count = 100_000;
    let client = server.client(Role::Contributor);
    let response = client.send("POST", PATH, &[NDJSON], lines(count).as_bytes());

    let results = results_of(&response);
    assert_eq!(results.len(), count);
    for (index, result) in results.iter().enumerate() {
        assert_eq!(result["line"], index + 1, "{result}");
        assert!(
            result["id"].is_string() && result["created"] == true,
            "{result}"
        );
    }
    assert_eq!(server.alert_count(), count);

    // The results of each group are sent as one chunk.
    let line_count = |chunk: &Vec<u8>| chunk.split_inclusive(|byte| *byte == b'\n').count();
    let groups: Vec<usize> = response.chunks.iter().map(line_count).collect();
    assert_eq!(groups.iter().sum::<usize>(), count);
    assert!(groups.iter().all(|size| *size <= BULK_GROUP_LINES));
    assert!(
        groups.len() < count / BULK_GROUP_LINES * 4,
        "too many groups: {}",
        groups.len()
    );
}

#[test]
fn valid_lines_are_accepted_despite_invalid_lines_and_retry_is_idempotent() {
    let server = Server::start_ua(&Federation::with_smallest_quota(), &TestConfig::default());
    server.red_admin().exhaust_quota();
    let earlier = server.alert_count();

    // Only flash alerts may use the quota's reserve.
    let flash = |title| {
        let mut flash = alert(title);
        flash["class"] = "flash".into();
        flash.to_string()
    };

    let mut long = alert("long");
    long["body"] = "x".repeat(BULK_LINE_BYTES_MAX).into();
    let mut unknown = alert("unknown");
    unknown["colour"] = "red".into();

    let texts = [
        flash("one"),
        "{".to_owned(),
        String::new(),
        unknown.to_string(),
        alert("full").to_string(),
        "\u{fffd}".to_owned(),
        long.to_string(),
        "[".repeat(JSON_DEPTH_MAX + 1) + &"]".repeat(JSON_DEPTH_MAX + 1),
        flash("last"),
    ];

    let body = texts.join("\r\n");
    let headers = [NDJSON, ("Idempotency-Key", "import-7")];
    let send = || -> Vec<Value> {
        let response = server.admin().send("POST", PATH, &headers, body.as_bytes());
        response
            .text()
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    let results = send();
    let statuses: Vec<(u64, Option<u64>)> = results
        .iter()
        .map(|a| (a["line"].as_u64().unwrap(), a["problem"]["status"].as_u64()))
        .collect();

    let expected = [
        (1, None),
        (2, Some(400)),
        (4, Some(422)),
        (5, Some(507)),
        (6, Some(400)),
        (7, Some(413)),
    ];
    assert_eq!(statuses[..6], expected);
    assert_eq!(statuses[6..], [(8, Some(400)), (9, None)]);
    assert_eq!(results[2]["problem"]["field"], "colour");
    for result in &results {
        let is_accepted = result["problem"].is_null();
        assert_eq!(result["id"].is_string(), is_accepted, "{result}");
    }
    assert_eq!(server.alert_count(), earlier + 2);

    let again = send();
    assert_eq!(&again[0]["created"], &Value::Bool(false));
    assert_eq!(&again[0]["id"], &results[0]["id"]);
    assert_eq!(server.alert_count(), earlier + 2);
}

#[test]
fn results_are_streamed_while_request_is_open() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let head = client.head("POST", PATH, &[NDJSON, ("Transfer-Encoding", "chunked")]);
    let mut exchange = crate::client::Exchange::open(server.address, &format!("{head}\r\n"));
    for number in 0..5 {
        let line = format!("{}\n", alert("x"));
        write!(exchange.socket, "{:x}\r\n{line}\r\n", line.len()).unwrap();
        if number == 0 {
            assert_eq!(exchange.head().0, 200);
        }
        let result: Value = serde_json::from_slice(&exchange.chunk().unwrap()).unwrap();
        assert_eq!(result["line"], number + 1);
    }

    exchange.socket.write_all(b"0\r\n\r\n").unwrap();
    assert!(exchange.chunk().is_none());
}

#[test]
#[ignore = "slow"]
fn line_limit_is_enforced_and_reported() {
    let server = Server::start(&TestConfig::default());

    // Use the shortest lines that produce a result, so that the line limit is reached before the size limit.
    let body = "1\n".repeat(BULK_LINES_MAX as usize + 10);
    let exchange = server
        .admin()
        .open("POST", PATH, &[NDJSON], body.as_bytes());
    let response = exchange.into_response();
    let last: Value = serde_json::from_str(response.text().lines().last().unwrap()).unwrap();
    assert_eq!(last["problem"]["status"], 413, "{last}");

    let line = last["line"].as_u64().unwrap();
    assert!(line <= BULK_LINES_MAX + 1);
    assert_eq!(
        response.text().lines().count() as u64,
        line,
        "every earlier line must have a result"
    );

    let large = server
        .admin()
        .send("POST", PATH, &[NDJSON, ("Content-Length", "99999999")], b"");
    assert_eq!(large.status, 413);
    assert_eq!(large.problem_field(), None);
}

#[test]
fn stalled_body_is_reported_at_its_line() {
    let api = ApiConfig {
        body_timeout: Duration::from_millis(200),
        ..TestConfig::default().api
    };
    let server = Server::start(&TestConfig {
        api,
        ..TestConfig::default()
    });
    let client = server.admin();
    let head = client.head("POST", PATH, &[NDJSON, ("Content-Length", "1000")]);
    let text = format!("{head}\r\n{}\n{{\"kind\":", alert("one"));
    let response = crate::client::Exchange::open(server.address, &text).into_response();
    let results: Vec<Value> = response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(results.len(), 2, "{results:?}");
    assert!(results[0]["id"].is_string());
    assert_eq!(&results[1]["line"], &Value::from(2));
    assert_eq!(&results[1]["problem"]["status"], &Value::from(408));
    assert_eq!(server.alert_count(), 1);
}

#[test]
fn panic_fails_every_line_of_its_group() {
    let server = Server::start(&TestConfig::default());
    let body = format!("{}\n{}\n", alert("panic"), alert("beside"));
    let results = server
        .panics
        .during(|| post(&server.admin(), body.as_bytes()));
    assert_eq!(results.len(), 2);
    assert!(
        results
            .iter()
            .all(|result| result["problem"]["status"] == 500),
        "{results:?}"
    );
    assert_eq!(
        post(&server.admin(), lines(3).as_bytes()).len(),
        3,
        "the next request must be served"
    );
}
