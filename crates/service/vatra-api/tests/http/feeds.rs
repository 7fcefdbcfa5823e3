//! Tests of the feeds that are built without loading whole alerts: the MISP manifest and the list for IntelMQ.

use serde_json::json;
use vatra_formats::export::blocklist::Format;
use vatra_runtime::clock::wall;
use vatra_schema::fields::INDICATORS_MAX;

use crate::client::{Client, Response, alert};
use crate::harness::{Server, TestConfig, wait_until};

/// Fetches a file of the MISP feed, which the OpenAPI document does not describe.
fn feed(client: &Client, file: &str) -> Response {
    let path = format!("/feeds/misp/{file}");
    client.open("GET", &path, &[], b"").into_response()
}

/// Publishes an alert that needs a part, with `last` as its last indicator.
fn publish_with_part(client: &Client, last: serde_json::Value) {
    let indicator = |number| json!({"type": "domain", "value": format!("host{number}.example")});
    let mut indicators = Vec::from_iter((0..INDICATORS_MAX).map(indicator));
    indicators.push(last);

    let mut draft = alert("Campaign");
    draft["indicators"] = indicators.into();
    let response = client.json("POST", "/api/v1/alerts", &draft);
    assert_eq!(response.status, 201, "{}", response.text());
}

#[test]
fn hash_list_is_complete_after_the_manifest_was_cached() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    publish_with_part(&client, json!({"type": "domain", "value": "last.example"}));

    let manifest = feed(&client, "manifest.json").text();
    let hashes = feed(&client, "hashes.csv").text();
    assert_eq!(hashes.lines().count(), INDICATORS_MAX + 1);
    assert_eq!(feed(&client, "manifest.json").text(), manifest);
}

#[test]
fn manifest_follows_a_validity_period_in_a_part() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let until = wall().plus(1_000);
    publish_with_part(
        &client,
        json!({"type": "domain", "value": "last.example", "valid_until": until}),
    );

    wait_until("the manifest has the end of the period", || {
        let manifest = feed(&client, "manifest.json").json();
        let mut events = manifest.as_object().unwrap().values();
        events.any(|event| event["timestamp"].as_u64() >= Some(until.0 / 1_000))
    });
}

#[test]
fn intelmq_list_hides_a_title_that_is_restricted_during_the_download() {
    let server = Server::start(&TestConfig::default());
    let client = server.red_admin();

    let mut ids = Vec::new();
    for title in ["Kept", "Raised", "Erased"] {
        let domain =
            |number| json!({"type": "domain", "value": format!("{title}.h{number}-c2.com")});
        let mut draft = alert(title);
        draft["indicators"] = (0..150).map(domain).collect();
        if title == "Raised" {
            draft["audience"] = json!(["UA"]);
        }

        let created = client.json("POST", "/api/v1/alerts", &draft).json();
        ids.push(created["id"].as_str().unwrap().to_owned());
    }

    let has_title = |text: &str, title| text.contains(&format!(r#"text":"{title}""#));
    let mut chunks = server.blocklist(Format::Intelmq);
    let first = chunks.next().unwrap();
    assert!(has_title(&first, "Raised") && has_title(&first, "Erased"));

    let path = format!("/api/v1/alerts/{}", ids[1]);
    let raised = client.json("PATCH", &path, &json!({"tlp": "amber"}));
    assert_eq!(raised.status, 200, "{}", raised.text());
    let path = format!("/api/v1/erasures/{}", ids[2]);
    let erased = client.json("POST", &path, &json!({"reason": "Mistake"}));
    assert_eq!(erased.status, 200, "{}", erased.text());

    let rest = String::from_iter(chunks);
    assert!(has_title(&rest, "Kept") && has_title(&rest, ids[1].as_str()));
    assert!(!has_title(&rest, "Raised") && !has_title(&rest, "Erased"));
}
