//! `vatra site` with a node that cannot serve it.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};
use vatra_testing::http::Response;

use super::fake_node::FakeNode;
use super::vatra;
use crate::program::stderr;

fn run(node: &FakeNode, command: &str) -> Output {
    let file = tempfile::NamedTempFile::new().expect("a temporary file is created");
    let text = "subscription.a.token = 'a'\nsubscription.b.token = 'b'";
    fs::write(&file, text).expect("the file is writable");
    vatra(node, &["site", command, &file.path().to_string_lossy()])
}

fn both_absent(has_quorum: bool) -> Response {
    let absent = |name: &str| -> Value {
        json!({
            "kind": "subscription", "name": name, "pager": false, "state": "absent", "fields": [],
            "created_by_client": false, "needs_approval": false,
        })
    };
    let diff = json!({"has_quorum": has_quorum, "items": [absent("a"), absent("b")]});
    Response::json(200, &diff)
}

fn problem(status: u16) -> Response {
    let problem =
        json!({"type": "about:blank", "title": "Failure", "status": status, "detail": "failure"});
    Response::json(status, &problem)
}

#[test]
fn node_of_an_earlier_release_is_named_as_the_cause() {
    let node = FakeNode::start(|_| problem(404));
    for output in [run(&node, "apply"), vatra(&node, &["site", "export"])] {
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
        assert!(stderr(&output).contains("0.5.0 or later"), "{output:?}");
    }
}

#[test]
fn nothing_is_written_without_a_quorum() {
    let node = FakeNode::start(|_| both_absent(false));
    for command in ["diff", "apply"] {
        let output = run(&node, command);
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains("majority"), "{output:?}");
    }
    assert_eq!(node.requests().len(), 2);
}

#[test]
fn apply_stops_when_the_site_becomes_unavailable() {
    let node = FakeNode::start(|request| match request.method.as_str() {
        "POST" => both_absent(true),
        _ => problem(503),
    });

    let output = run(&node, "apply");
    assert_eq!((output.status.code(), node.requests().len()), (Some(1), 2));
    assert!(
        stderr(&output).contains("skipped subscription b"),
        "{output:?}"
    );
}
