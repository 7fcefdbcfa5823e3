//! Tests of bundle export and import: streaming, size limits, early rejection and truncation.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use vatra_api::ApiConfig;
use vatra_api_types::Role;

use crate::client::{Client, Exchange, Response};
use crate::federation::Federation;
use crate::harness::{Server, TestConfig};

const EXPORT: &str = "/api/v1/bundle/export";
const IMPORT: &str = "/api/v1/bundle/import";
const BUNDLE: (&str, &str) = ("Content-Type", "application/vnd.vatra.bundle");
const RECEIPT: (&str, &str) = ("Content-Type", "application/vnd.vatra.receipt");
const FRONTIER: &str = "/api/v1/bundle/frontier";

/// Starts a node of LT with `count` large alerts.
fn exporter(federation: &Federation, count: usize) -> Server {
    let server = Server::start_lt(federation, "vilnius");
    for number in 0..count {
        server.admin().publish_large(&format!("number {number}"));
    }
    server
}

/// Exports the entries that `receipt` does not cover, or all entries if it is empty.
fn export(server: &Server, receipt: &[u8]) -> Response {
    let headers: &[_] = if receipt.is_empty() { &[] } else { &[RECEIPT] };
    let response = server
        .client(Role::Operator)
        .send("POST", EXPORT, headers, receipt);
    assert_eq!(response.status, 200, "{}", response.text());
    response
}

fn entry_count(export: &Response) -> u64 {
    export
        .header("vatra-bundle-entries")
        .unwrap()
        .parse()
        .unwrap()
}

fn import(client: &Client, body: &[u8]) -> Vec<Value> {
    let response = client.send("POST", IMPORT, &[BUNDLE], body);
    assert_eq!(response.status, 200, "{}", response.text());
    response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn export_is_streamed_with_entry_count() {
    let federation = Federation::new();
    let server = exporter(&federation, 10);
    let importer = Server::start_ua(&federation, &TestConfig::default());
    let frontier = importer.admin().get(FRONTIER).body;
    let entries = &server.status()["frontier"]["entries"];

    for receipt in [&[][..], &frontier] {
        let response = export(&server, receipt);
        assert_eq!(response.header("content-type"), Some(BUNDLE.1));
        assert_eq!(*entries, entry_count(&response));
        assert!(response.chunks.len() > 1, "the bundle must be streamed");

        // An import verifies every byte.
        let lines = import(&importer.admin(), &response.body);
        assert_eq!(lines.last().unwrap()["result"]["entries"], *entries);
        assert_eq!(importer.alert_count(), 10);
    }
}

#[test]
#[ignore = "slow"]
fn failed_export_omits_final_chunk() {
    // The bundle is larger than the socket buffers, so the export is still reading when the store fails.
    let server = exporter(&Federation::new(), 300);
    let mut exchange =
        server
            .client(Role::Operator)
            .open("POST", &format!("{EXPORT}?for=UA"), &[], b"");
    assert_eq!(exchange.head().0, 200);
    server.destroy_store();

    let mut bytes = Vec::new();
    // A complete chunked body ends with an empty chunk, which a failed export must not send.
    let _broken = std::io::Read::read_to_end(&mut exchange.socket, &mut bytes);
    assert!(
        !bytes.ends_with(b"0\r\n\r\n"),
        "a failed export must not look complete"
    );
}

#[test]
fn invalid_export_requests_are_rejected_before_streaming() {
    let server = Server::start(&TestConfig::default());
    let operator = server.client(Role::Operator);
    for (path, header, body, status, field) in [
        (
            format!("{EXPORT}?for=nobody"),
            RECEIPT,
            &b""[..],
            400,
            Some("for"),
        ),
        (
            format!("{EXPORT}?for=LT"),
            RECEIPT,
            b"a receipt",
            400,
            Some("for"),
        ),
        (
            format!("{EXPORT}?colour=red"),
            RECEIPT,
            b"",
            400,
            Some("colour"),
        ),
        (
            EXPORT.to_owned(),
            ("Content-Type", "text/plain"),
            b"a receipt",
            415,
            Some("Content-Type"),
        ),
        (EXPORT.to_owned(), RECEIPT, b"foreign", 422, Some("since")),
    ] {
        let response = operator.send("POST", &path, &[header], body);
        assert_eq!(response.status, status, "{path}");
        assert_eq!(response.problem_field().as_deref(), field, "{path}");
    }
}

#[test]
fn import_reports_progress_then_result() {
    let federation = Federation::new();
    let exporter = exporter(&federation, 70);
    let bundle = export(&exporter, b"");
    assert!(bundle.body.len() > 3_000_000);
    let server = Server::start_ua(&federation, &TestConfig::default());
    let operator = server.client(Role::Operator);

    let lines = import(&operator, &bundle.body);
    let result = &lines.last().unwrap()["result"];
    assert_eq!(result["entries"], entry_count(&bundle));
    let receipt = BASE64_STANDARD
        .decode(result["receipt"].as_str().unwrap())
        .unwrap();
    assert_eq!(entry_count(&export(&exporter, &receipt)), 0);

    // An upload that pauses outlasts the progress interval.
    let (start, rest) = bundle.body.split_at(4);
    let length = bundle.body.len().to_string();
    let head = operator.head("POST", IMPORT, &[BUNDLE, ("Content-Length", &length)]);
    let mut slow = Exchange::open(server.address, &format!("{head}\r\n"));
    slow.socket.write_all(start).unwrap();
    assert_eq!(slow.head().0, 200);
    let first: Value = serde_json::from_slice(&slow.chunk().unwrap()).unwrap();
    assert_eq!(
        first["progress"],
        json!({"stage": "receive", "done": 4, "total": 0})
    );

    slow.socket.write_all(rest).unwrap();
    let last = std::iter::from_fn(|| slow.chunk()).last().unwrap();
    let last: Value = serde_json::from_slice(&last).unwrap();
    assert_eq!(last["result"]["entries"], entry_count(&bundle));
}

#[test]
fn rejected_import_drains_body_and_reports_problem() {
    let server = Server::start(&TestConfig::default());
    server.block_bundle_spool();

    let body = vec![0; 5_000_000];
    let lines = import(&server.client(Role::Operator), &body);
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert_eq!(
        (&lines[0]["problem"]["status"], &lines[0]["problem"]["type"]),
        (&503.into(), &"urn:vatra:problem:unavailable".into())
    );
}

#[test]
fn oversized_bundle_is_rejected_by_declared_or_actual_length() {
    let federation = Federation::new();
    let bundle = export(&exporter(&federation, 0), b"");
    let limit = bundle.body.len();
    let mut config = TestConfig::default();
    config.api.bundle_bytes_max = limit as u64;
    let server = Server::start_ua(&federation, &config);
    let operator = server.client(Role::Operator);

    let declared = operator.send("POST", IMPORT, &[BUNDLE], &vec![0; limit + 1]);
    assert_eq!(
        (declared.status, &declared.json()["limit"]),
        (413, &limit.into())
    );
    assert_eq!(declared.json()["field"], "limits.bundle_mib");
    assert!(
        declared.json()["remedy"]
            .as_str()
            .is_some_and(|remedy| remedy.contains("--since"))
    );

    assert_eq!(
        import(&operator, &bundle.body).last().unwrap()["result"]["entries"],
        entry_count(&bundle)
    );

    let head = operator.head("POST", IMPORT, &[BUNDLE, ("Transfer-Encoding", "chunked")]);
    let chunk = "x".repeat(limit + 2);
    let request = format!("{head}\r\n{:x}\r\n{chunk}\r\n0\r\n\r\n", chunk.len());
    let response = Exchange::open(server.address, &request).into_response();
    let line: Value = serde_json::from_str(response.text().lines().last().unwrap()).unwrap();
    assert_eq!(
        (&line["problem"]["limit"], &line["problem"]["field"]),
        (&limit.into(), &"limits.bundle_mib".into())
    );
}

#[test]
fn import_supports_expect_100_continue() {
    let plan = TestConfig {
        api: ApiConfig {
            bundle_bytes_max: 1000,
            ..TestConfig::default().api
        },
        ..TestConfig::default()
    };
    let server = Server::start(&plan);
    let first_line = |length: usize| {
        let head = format!(
            "POST {IMPORT} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer token-operator\r\nContent-Type: {}\r\n\
             Expect: 100-continue\r\nContent-Length: {length}\r\n\r\n",
            BUNDLE.1
        );
        let mut stream = TcpStream::connect(server.address).unwrap();
        stream.write_all(head.as_bytes()).unwrap();

        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line).unwrap();
        line
    };

    assert!(
        first_line(1000).starts_with("HTTP/1.1 100 "),
        "100 Continue must precede the response"
    );
    assert!(
        first_line(1001).starts_with("HTTP/1.1 413 "),
        "an oversized bundle must be rejected before its body is sent"
    );
}

#[test]
fn concurrent_bundle_transfers_are_limited() {
    let plan = TestConfig {
        api: ApiConfig {
            bundles_max: 1,
            ..TestConfig::default().api
        },
        ..TestConfig::default()
    };
    let server = Server::start(&plan);
    let operator = server.client(Role::Operator);

    // An upload that sends less than its declared length keeps its slot.
    let head = format!(
        "POST {IMPORT} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer token-operator\r\nContent-Type: {}\r\n\
         Content-Length: 10\r\n\r\n12345",
        BUNDLE.1
    );
    let mut waiting = Exchange::open(server.address, &head);
    assert_eq!(waiting.head().0, 200);
    assert_eq!(operator.send("POST", EXPORT, &[], b"").status, 503);
    drop(waiting);
}

#[test]
fn frontier_file_is_served_as_receipt_type() {
    let federation = Federation::new();
    let server = Server::start_ua(&federation, &TestConfig::default());

    let response = server.client(Role::Operator).get(FRONTIER);
    assert_eq!(response.status, 200);
    assert_eq!(response.header("content-type"), Some(RECEIPT.1));

    // An export verifies the file's signature.
    assert!(!response.body.is_empty());
    export(&exporter(&federation, 0), &response.body);
}
