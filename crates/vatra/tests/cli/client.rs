//! Tests of the client commands against a fake API server.

mod fake_node;
mod site;

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};
use vatra_testing::http::Response;

use self::fake_node::FakeNode;
use crate::program::{run, stderr, stdout};

fn vatra(node: &FakeNode, arguments: &[&str]) -> Output {
    let target = ["--api", node.url(), "--token", "t0ken"];
    run(Path::new("."), &[arguments, &target].concat())
}

const PUBLISH: [&str; 7] = [
    "alert",
    "publish",
    "--kind=outage",
    "--title=Grid",
    "--severity=severe",
    "--sector=energy,water",
    "--tlp=green",
];

/// Returns a complete alert whose id is `byte` repeated, with the fields of `changes`.
fn alert(byte: u8, changes: Value) -> Value {
    let time = "2026-12-20T10:00:00.000000Z";
    let mut alert = json!({
        "record": "alert", "id": hex::encode([byte; 16]), "code": "0000-0000", "owner": "UA", "writers": ["UA"],
        "kind": "outage", "status": "active", "class": "routine", "title": "Grid", "severity": "minor", "tlp": "green",
        "sectors": ["energy"], "issued_at": time, "modified_at": time, "received_at": time, "indicators_total": 0,
        "cancel_disputed": false, "newer_than_node": false, "version": [],
    });
    for (name, value) in changes.as_object().into_iter().flatten() {
        alert[name] = value.clone();
    }

    alert
}

fn write_result() -> Value {
    json!({"id": "ab".repeat(16), "position": 7, "log": "cd".repeat(16), "seq": 3, "created": true, "changed": true})
}

fn status() -> Value {
    serde_json::from_str(include_str!("client/status.json")).expect("the file is valid JSON")
}

fn problem(status: u16, detail: &str) -> Value {
    json!({"type": "about:blank", "title": "Rejected", "status": status, "detail": detail})
}

/// Asserts that `body` has the fields of `expected`, and that its other fields are null or empty.
#[track_caller]
fn assert_body(body: &[u8], expected: &Value) {
    let mut sent = if body.is_empty() {
        Value::Null
    } else {
        serde_json::from_slice(body).expect("the body is JSON")
    };
    if let Some(fields) = sent.as_object_mut() {
        let unset = [Value::Null, json!([]), json!({})];
        fields.retain(|name, value| expected.get(name).is_some() || !unset.contains(value));
    }
    assert_eq!(sent, *expected);
}

/// Responds to an import. The title `old` is unchanged, `bad` is rejected, and any other is new.
fn import_report(body: &[u8]) -> Response {
    let request: Value = serde_json::from_slice(body).expect("request is valid JSON");
    let items = request["items"].as_array().expect("request has items");
    let titled = |title: &'static str| {
        items
            .iter()
            .filter(move |item| item["content"]["alert"]["title"] == title)
    };
    let problems = Vec::from_iter(titled("bad").map(|item| json!({"kind": "rejected", "location": item["location"], "external_id": "", "problem": "title: is bad"})));
    let unchanged = titled("old").count();

    let report = json!({
        "new": items.len() - unchanged - problems.len(), "unchanged": unchanged,
        "rejected": problems.len(), "left_out": {}, "problems": problems,
    });
    Response::json(200, &report)
}

fn line(title: &str) -> String {
    json!({"kind": "outage", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green"}).to_string()
}

#[test]
fn publish_sends_fields_idempotency_key_and_token() {
    let id = "ab".repeat(16);
    let node = FakeNode::start(|_| Response::json(201, &write_result()));
    let output = vatra(&node, &PUBLISH);
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(
        stdout(&output),
        format!("published {id} (reference NENT-QAXB) on this node at position 7\n")
    );

    let request = node.requests().remove(0);
    assert_eq!(request.method.as_str(), "POST");
    assert_eq!(request.path.as_str(), "/api/v1/alerts");
    assert_eq!(request.header("authorization"), Some("Bearer t0ken"));
    assert!(
        request
            .header("idempotency-key")
            .is_some_and(|key| key.len() == 36)
    );

    let expected = json!({
        "kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy", "water"], "tlp": "green"});
    assert_body(&request.body, &expected);
}

#[test]
fn ambiguous_id_prefix_is_rejected() {
    let candidates = [
        alert(0x0b, json!({})),
        alert(0, json!({"id": "0b".repeat(15) + "0c", "title": "Port"})),
    ];
    let response = json!({"items": candidates, "next": null, "total": 2});
    let node = FakeNode::start(move |_| Response::json(200, &response));
    let output = vatra(&node, &["alert", "cancel", "0b0b0b0b"]);
    assert_eq!(output.status.code(), Some(1));

    for candidate in [
        &("0b".repeat(16) + "  Grid"),
        &("0b".repeat(15) + "0c  Port"),
    ] {
        assert!(stderr(&output).contains(candidate), "{}", stderr(&output));
    }

    let paths: Vec<String> = node
        .requests()
        .into_iter()
        .map(|request| request.path)
        .collect();
    assert_eq!(
        paths,
        ["/api/v1/alerts?limit=5&id=0b0b0b0b&realm=ops%2Cexercise"],
        "no cancel request may be sent"
    );
}

#[test]
fn problem_is_printed_with_field_detail_and_remedy() {
    let problem = json!({"type": "about:blank", "title": "Unprocessable", "status": 422, "field": "title",
        "detail": "is 300 characters, at most 256", "remedy": "shorten it"});
    let node = FakeNode::start(move |_| Response::json(422, &problem));
    let output = vatra(&node, &PUBLISH);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        stderr(&output),
        "error: --title: is 300 characters, at most 256 (HTTP 422)\nhint: shorten it\n"
    );
}

#[test]
fn untrusted_responses_are_sanitised_or_rejected() {
    let node = FakeNode::start(|_| Response::text(500, "\u{1b}[2Jboom"));
    let output = vatra(&node, &["status"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        !stderr(&output).contains('\u{1b}') && stderr(&output).contains("boom"),
        "{}",
        stderr(&output)
    );

    let alert = json!({"items": [alert(0, json!({"title": "a\u{1b}]0;x\u{7}b\u{202e}c"}))], "next": null, "total": 1});
    let node = FakeNode::start(move |_| Response::json(200, &alert));
    let output = vatra(&node, &["alert", "list"]);
    assert_eq!(output.status.code(), Some(0));
    assert!(
        !stdout(&output).contains(['\u{1b}', '\u{7}', '\u{202e}']),
        "{}",
        stdout(&output)
    );

    let node = FakeNode::start(|_| Response::text(200, "<html>"));
    assert!(stderr(&vatra(&node, &["status"])).contains("unexpected response"));
}

#[test]
fn import_exit_code_reflects_rejected_items() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("alerts.ndjson");
    let cases = [
        (
            vec![line("a"), line("b"), line("old")],
            0,
            "2 new, 0 updated, 1 unchanged\n",
        ),
        (vec![line("old")], 0, "0 new, 0 updated, 1 unchanged\n"),
        (
            vec![line("a"), "{broken".to_owned(), line("bad")],
            3,
            "1 new, 0 updated, 0 unchanged, 2 rejected\n",
        ),
        (
            vec!["{broken".to_owned()],
            1,
            "0 new, 0 updated, 0 unchanged, 1 rejected\n",
        ),
    ];
    for (lines, code, summary) in cases {
        fs::write(&path, lines.join("\n")).unwrap();
        let node = FakeNode::start(|request| import_report(&request.body));
        let output = vatra(&node, &["alert", "import", path.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(code), "{}", stderr(&output));
        assert_eq!(stdout(&output).as_str(), summary, "{}", stderr(&output));
    }

    fs::write(
        &path,
        [line("a"), "{broken".to_owned(), line("bad")].join("\n"),
    )
    .unwrap();

    let node = FakeNode::start(|request| import_report(&request.body));
    let errors = stderr(&vatra(&node, &["alert", "import", path.to_str().unwrap()]));
    assert!(
        errors.contains("error: line 2: ") && errors.contains("error: line 3: title: is bad"),
        "{errors}"
    );
}

#[test]
fn large_import_is_split_into_batches() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("alerts.ndjson");
    let lines: Vec<String> = (0..2_500)
        .map(|number| line(&format!("alert {number}")))
        .collect();
    fs::write(&path, lines.join("\n")).unwrap();

    let node = FakeNode::start(|request| import_report(&request.body));
    let output = vatra(
        &node,
        &["alert", "import", path.to_str().unwrap(), "--json"],
    );
    let summary: Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!(&summary["new"], &json!(2_500));
    assert_eq!(&summary["rejected"], &json!(0));

    let sizes: Vec<usize> = node
        .requests()
        .iter()
        .map(|request| {
            String::from_utf8_lossy(&request.body)
                .matches("\"location\"")
                .count()
        })
        .collect();
    assert_eq!(sizes, [2000, 500]);
}

#[test]
fn interrupted_import_exits_with_4() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("alerts.ndjson");
    let lines = Vec::from_iter((0..=2000).map(|number| line(&format!("alert {number}"))));
    fs::write(&path, lines.join("\n")).unwrap();
    let node = FakeNode::start(|request| {
        if request.body.len() > 10_000 {
            import_report(&request.body)
        } else {
            Response::truncated("{")
        }
    });

    let output = vatra(&node, &["alert", "import", path.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(4), "{}", stderr(&output));
    assert!(
        stdout(&output).starts_with("2000 new"),
        "{}",
        stdout(&output)
    );
    assert!(
        stderr(&output).contains("alerts imported so far: 2000"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn list_follows_page_cursors() {
    let node = FakeNode::start(|request| {
        let next = if request.path.contains("cursor=") {
            json!(null)
        } else {
            json!("c 1")
        };
        Response::json(
            200,
            &json!({"items": [alert(u8::from(next.is_null()), json!({}))], "next": next, "total": 2}),
        )
    });

    let output = vatra(
        &node,
        &["alert", "list", "--owner", "LT", "--text", "a b", "--json"],
    );
    let list: Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!(list["items"].as_array().unwrap().len(), 2);

    let paths: Vec<String> = node
        .requests()
        .into_iter()
        .map(|request| request.path)
        .collect();
    assert_eq!(
        paths[0],
        "/api/v1/alerts?limit=50&grouped=true&owner=LT&text=a+b"
    );
    assert_eq!(
        paths[1],
        "/api/v1/alerts?limit=49&cursor=c+1&grouped=true&owner=LT&text=a+b"
    );
}

#[test]
fn gravest_sorts_by_severity_with_one_line_per_alert() {
    let node = FakeNode::start(|request| {
        let severity = request
            .path
            .split(['?', '&'])
            .find_map(|pair| pair.strip_prefix("severity="))
            .unwrap();
        let changes = json!({"id": "0123456789abcdef".repeat(2), "severity": severity, "title": "long title ".repeat(20)});
        let alert = alert(0, changes);
        Response::json(200, &json!({"items": [alert], "next": null, "total": 7}))
    });

    let output = vatra(
        &node,
        &["alert", "list", "--gravest", "--since", "2026-12-20T08:00"],
    );
    let printed = stdout(&output);
    let severities: Vec<&str> = printed
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(2))
        .collect();
    assert_eq!(
        severities,
        ["extreme", "severe", "moderate", "minor", "unknown"],
        "{printed}"
    );
    assert!(
        printed
            .lines()
            .skip(1)
            .all(|line| line.starts_with("04HM-ASW9  ")),
        "{printed}"
    );
    assert!(
        stderr(&output).contains("5 of 35 alerts"),
        "{}",
        stderr(&output)
    );
    assert!(
        node.requests()[0]
            .path
            .contains("since=2026-12-20T08%3A00%3A00"),
        "{}",
        node.requests()[0].path
    );
}

#[test]
fn search_continues_past_empty_pages() {
    let node = FakeNode::start(|request| {
        let page = match request
            .path
            .split(['?', '&'])
            .find_map(|pair| pair.strip_prefix("cursor="))
        {
            None => {
                json!({"items": [alert(1, json!({"title": "first"}))], "next": "1", "total": 1})
            }
            Some("1") => json!({"items": [], "next": "2", "total": 0}),
            Some("2") => {
                json!({"items": [alert(3, json!({"title": "third"}))], "next": "3", "total": 1})
            }
            Some(_) => json!({"items": [], "next": "3", "total": 0}),
        };
        Response::json(200, &page)
    });

    let output = vatra(&node, &["alert", "list", "--text", "rare"]);
    assert!(
        stdout(&output).contains("first") && stdout(&output).contains("third"),
        "{}",
        stdout(&output)
    );
    assert!(
        stderr(&output).contains("2 alerts"),
        "a partial total must not be printed: {}",
        stderr(&output)
    );
    assert_eq!(
        node.requests().len(),
        4,
        "paging must stop when the cursor does not advance"
    );
}

#[test]
fn searches_warn_and_exit_with_3_if_index_is_behind() {
    let node = FakeNode::start(|_| {
        let empty = json!({"items": [], "next": null, "total": 0, "tlp": "clear", "unrecognised": [], "index_behind": true});
        Response::json(200, &empty)
    });

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("values.txt");
    fs::write(
        &file,
        String::from_iter((0..10_001).map(|number| format!("host{number}.example\n"))),
    )
    .unwrap();

    let searches: [&[&str]; 4] = [
        &["search", "--indicators", file.to_str().unwrap()],
        &["search", "two", "words", "--json"],
        &["search", "203.0.113.7"],
        &["alert", "list", "--text", "word"],
    ];
    for arguments in searches {
        let output = vatra(&node, arguments);
        assert_eq!(
            output.status.code(),
            Some(3),
            "{arguments:?}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).contains("warning: the search index is behind"),
            "{arguments:?}"
        );
    }

    let requests = node.requests();
    let batch = |index: usize| {
        serde_json::from_slice::<Value>(&requests[index].body).unwrap()["values"].take()
    };
    assert_eq!(batch(0).as_array().map(Vec::len), Some(10_000));
    assert_eq!(batch(1), json!(["host10000.example"]));
    assert!(
        requests[2].path.ends_with("&text=two+words"),
        "{}",
        requests[2].path
    );
}

#[test]
fn tail_reconnects_from_last_cursor() {
    let node = FakeNode::start(|request| {
        let event = |number: usize| {
            json!({
                "specversion": "1.0", "id": number.to_string(), "source": "vatra://UA/00", "type": "vatra.alert.created",
                "subject": "ab".repeat(16), "time": "2026-11-24T02:30:00.000Z", "datacontenttype": "application/json",
                "cursor": format!("s.{number}"), "data": alert(0xab, json!({"title": number.to_string()})),
            })
        };
        match request.path.as_str() {
            "/api/v1/stream.ndjson?from=start" => {
                Response::truncated(&format!("{}\n{}\n{{\"type", event(1), event(2)))
            }
            "/api/v1/stream.ndjson?cursor=s.2" => Response::text(200, &format!("{}\n", event(3))),
            "/api/v1/stream.ndjson?cursor=s.3" => Response::json(410, &problem(410, "too old")),
            other => Response::json(404, &problem(404, other)),
        }
    });
    let output = vatra(&node, &["tail", "--from-start", "--json", "--count", "3"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));

    let titles: Vec<Value> = stdout(&output)
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["data"]["title"].clone())
        .collect();
    assert_eq!(titles, ["1", "2", "3"]);

    let output = vatra(&node, &["tail", "--from-start", "--count", "4"]);
    assert_eq!(
        output.status.code(),
        Some(1),
        "a rejected cursor must not be retried"
    );
    assert!(stderr(&output).contains("too old"), "{}", stderr(&output));
}

/// Returns a minimal successful response of a route.
fn response_to(method: &str, path: &str) -> Value {
    match (method, &path.split('/').skip(3).collect::<Vec<_>>()[..]) {
        (_, ["status"]) => status(),
        (_, ["audiences"]) => json!({"items": []}),
        (_, ["links", "cut"]) => json!({"members": ["LT", "PL"], "seconds": 30, "reason": "drill"}),
        (_, ["links", "heal"]) => json!({"healed": 1}),
        (_, ["alerts", id, "reach"]) => json!({"id": id, "members": []}),
        (_, ["alerts", _, "history"]) => json!({"items": [], "next": null, "total": 0}),
        ("GET", ["alerts", _]) => alert(0xab, json!({})),
        // A contact has the same metadata as an alert.
        ("GET", ["contacts", _]) => alert(0xab, json!({"record": "contact", "name": "n"})),
        _ => write_result(),
    }
}

#[test]
fn commands_use_expected_api_routes() {
    let id = "ab".repeat(16);
    let alert = format!("/api/v1/alerts/{id}");
    let contact = format!("/api/v1/contacts/{id}");
    let cases: Vec<(Vec<&str>, &str, String, Value)> = vec![
        (
            vec!["alert", "update", &id, "--title=t"],
            "PATCH",
            alert.clone(),
            json!({"title": "t"}),
        ),
        (
            vec!["alert", "respond", &id, "--note=n"],
            "PUT",
            format!("{alert}/response"),
            json!({"note": "n"}),
        ),
        (
            vec!["alert", "cancel", &id, "--reason=r"],
            "POST",
            format!("{alert}/cancel"),
            json!({"reason": "r"}),
        ),
        (
            vec!["alert", "resolve", &id],
            "POST",
            format!("{alert}/resolve"),
            json!({}),
        ),
        (
            vec!["alert", "reach", &id],
            "GET",
            format!("{alert}/reach"),
            Value::Null,
        ),
        (
            vec!["alert", "show", &id],
            "GET",
            alert.clone(),
            Value::Null,
        ),
        (
            vec!["alert", "show", &id, "--history"],
            "GET",
            format!("{alert}/history"),
            Value::Null,
        ),
        (
            vec!["contact", "add", "--name=n"],
            "POST",
            "/api/v1/contacts".into(),
            json!({"name": "n"}),
        ),
        (
            vec!["contact", "update", &id, "--clear=note"],
            "PATCH",
            contact.clone(),
            json!({"note": null}),
        ),
        (
            vec!["contact", "show", &id],
            "GET",
            contact.clone(),
            Value::Null,
        ),
        (
            vec!["contact", "remove", &id],
            "DELETE",
            contact.clone(),
            Value::Null,
        ),
        (
            vec!["link", "cut", "LT,PL", "--for=30s", "--reason=drill"],
            "POST",
            "/api/v1/links/cut".into(),
            json!({"members": ["LT", "PL"], "seconds": 30, "reason": "drill"}),
        ),
        (
            vec!["link", "heal"],
            "POST",
            "/api/v1/links/heal".into(),
            Value::Null,
        ),
        (vec!["status"], "GET", "/api/v1/status".into(), Value::Null),
        (vec!["digest"], "GET", "/api/v1/status".into(), Value::Null),
    ];

    for (arguments, method, path, body) in cases {
        let node = FakeNode::start(|request| {
            Response::json(200, &response_to(&request.method, &request.path))
        });
        let output = vatra(&node, &arguments);
        assert_eq!(
            output.status.code(),
            Some(0),
            "{arguments:?}: {}",
            stderr(&output)
        );

        let request = node.requests().remove(0);
        assert_eq!(request.method.as_str(), method, "{arguments:?}");
        assert_eq!(&request.path, &path, "{arguments:?}");
        assert_body(&request.body, &body);
    }
}

#[test]
fn dir_option_supplies_api_address_and_token() {
    let node = FakeNode::start(|request| {
        Response::json(200, &response_to(&request.method, &request.path))
    });
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let created = Command::new(env!("CARGO_BIN_EXE_vatra"))
        .args([
            "lab",
            "new",
            "--members",
            "UA",
            "--base-port",
            "4500",
            "--dir",
        ])
        .arg(&dir)
        .output()
        .unwrap();
    assert_eq!(created.status.code(), Some(0), "{}", stderr(&created));

    let config = dir.join("ua-1/node.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(
        &config,
        text.replace("127.0.0.1:4501", node.url().trim_start_matches("http://")),
    )
    .unwrap();

    let output = Command::new(env!("CARGO_BIN_EXE_vatra"))
        .args(["digest", "--dir"])
        .arg(dir.join("ua-1"))
        .env("VATRA_API", "http://127.0.0.1:1")
        .output()
        .unwrap();
    assert_eq!(
        stdout(&output),
        "00ff".repeat(16) + "\n",
        "{}",
        stderr(&output)
    );

    let token = fs::read_to_string(dir.join("ua-1/admin.token")).unwrap();
    assert_eq!(
        node.requests()[0].header("authorization"),
        Some(format!("Bearer {}", token.trim()).as_str())
    );
}
