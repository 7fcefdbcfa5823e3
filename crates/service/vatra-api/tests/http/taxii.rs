//! Tests of TAXII paging through alerts whose indicators have different dates, and of the inbox.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};

use crate::client::{Client, alert};
use crate::federation::Federation;
use crate::harness::{Server, TestConfig, wait_until};

fn domains(numbers: Range<usize>) -> Value {
    let domain = |number| json!({"iid": format!("d{number}.example"), "value": format!("d{number}.example")});
    numbers.map(domain).collect()
}

fn patch(client: &Client, id: &str, indicators: Value) {
    let body = json!({"indicators": indicators});
    let response = client.json("PATCH", &format!("/api/v1/alerts/{id}"), &body);
    assert_eq!(response.status, 200, "{}", response.text());
}

/// Returns the names on a page of indicators, and both kinds of cursor for the next page.
fn read_page(client: &Client, query: &str) -> (Vec<String>, [String; 2]) {
    let path = format!("/api/ops/collections/alerts/objects/?match[type]=indicator&{query}");
    let response = client
        .open("GET", &path, &[("Accept", "*/*")], b"")
        .into_response();
    let page = response.json();

    let objects = page["objects"].as_array().unwrap().iter();
    let names = objects.map(|object| object["name"].as_str().unwrap().to_owned());
    let next = page["next"].as_str().unwrap_or_default();
    let last = response.header("x-taxii-date-added-last").unwrap();
    (
        names.collect(),
        [format!("next={next}"), format!("added_after={last}")],
    )
}

#[test]
fn removal_between_pages_hides_no_other_indicator() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let mut draft = alert("List");
    draft["indicators"] = domains(0..40);
    let created = client.json("POST", "/api/v1/alerts", &draft).json();

    let (first, cursors) = read_page(&client, "limit=20");
    patch(
        &client,
        created["id"].as_str().unwrap(),
        json!({"remove": first}),
    );

    for cursor in cursors {
        let (rest, _) = read_page(&client, &cursor);
        let (live, withdrawn) = rest.split_at(40 - first.len());
        assert_eq!(BTreeSet::from_iter(first.iter().chain(live)).len(), 40);
        assert_eq!(withdrawn, vec!["Withdrawn"; first.len()]);
    }
}

#[test]
fn interleaved_revisions_are_listed_in_order() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let ids = [client.publish("Even"), client.publish("Odd")];
    for number in 0..9 {
        patch(
            &client,
            &ids[number % 2],
            json!({"add": domains(number..number + 1)}),
        );
    }

    let mut all = Vec::new();
    let mut cursor = String::new();
    for _ in 0..3 {
        let (names, [next, _]) = read_page(&client, &format!("limit=3&{cursor}"));
        all.extend(names);
        cursor = next;
    }
    assert_eq!(
        all,
        Vec::from_iter((0..9).map(|number| format!("d{number}.example")))
    );
}

/// Returns the names of all indicators, in pages of five.
fn walk(client: &Client) -> Vec<String> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    while cursor != "next=" {
        let (names, [next, _]) = read_page(client, &format!("limit=5&{cursor}"));
        all.extend(names);
        cursor = next;
    }
    all
}

fn publish_list(client: &Client, fields: &Value) -> String {
    let mut draft = alert("List");
    draft["indicators"] = domains(0..20);
    for (name, value) in fields.as_object().unwrap() {
        draft[name] = value.clone();
    }

    let created = client.json("POST", "/api/v1/alerts", &draft);
    assert_eq!(created.status, 201, "{}", created.text());
    created.json()["id"].as_str().unwrap().to_owned()
}

#[test]
fn pages_of_one_alert_do_not_load_it_again() {
    let server = Server::start(&TestConfig::default());
    let client = server.red_admin();
    publish_list(&client, &json!({"tlp": "amber", "audience": ["UA"]}));
    let first = walk(&client);
    assert_eq!(first.len(), 20);

    // The node's own tasks can load the alert too, but not during every walk.
    wait_until("a walk loads nothing", || {
        let before = server.view_load_count();
        walk(&client) == first && server.view_load_count() == before
    });
}

#[test]
fn cached_alert_follows_clearance_label_and_erasure() {
    let server = Server::start(&TestConfig::default());
    let (red, green) = (server.red_admin(), server.admin());
    let withdrawn = vec!["Withdrawn"; 20];
    let id = publish_list(&red, &json!({"audience": ["UA"]}));
    let live = walk(&green);

    let path = format!("/api/v1/alerts/{id}");
    let raised = red.json("PATCH", &path, &json!({"tlp": "amber"}));
    assert_eq!(raised.status, 200, "{}", raised.text());
    assert_eq!(walk(&red), live);
    assert_eq!(walk(&green), withdrawn);
    assert_eq!(walk(&red), live);

    let path = format!("/api/v1/erasures/{id}");
    let erased = red.json("POST", &path, &json!({"reason": "Mistake"}));
    assert_eq!(erased.status, 200, "{}", erased.text());
    assert_eq!(walk(&red), withdrawn);
}

#[test]
fn cached_alert_follows_a_quarantine() {
    let federation = Federation::new();
    let author = Server::start_lt(&federation, "vilnius");
    let fields = json!({"tlp": "amber", "audience": ["LT", "UA"]});
    publish_list(&author.red_admin(), &fields);

    let config = TestConfig {
        peers: vec![author.as_peer()],
        ..TestConfig::default()
    };
    let server = Server::start_ua(&federation, &config);
    let client = server.red_admin();
    wait_until("the alert has arrived", || {
        client.get("/api/v1/alerts").json()["total"] == 1
    });
    let live = walk(&client);

    let body = json!({"origin": "LT", "reason": "Test", "since": "2026-01-01T00:00:00Z"});
    for (action, expected) in [("add", vec!["Withdrawn".to_owned(); 20]), ("release", live)] {
        let response = client.json("POST", &format!("/api/v1/quarantine/{action}"), &body);
        assert_eq!(response.status, 200, "{}", response.text());
        wait_until(action, || walk(&client) == expected);
    }
}

#[test]
fn snapshot_for_a_backup_empties_the_journal_of_the_inbox() {
    let server = Server::start(&TestConfig::default());
    let client = server.red_admin();

    let at = "2027-01-08T00:00:00.000Z";
    let body = json!({"objects": [{
        "type": "indicator", "spec_version": "2.1", "id": "indicator--a6b4877f-2dcb-429f-a24e-4d21b95eea0c",
        "created": at, "modified": at, "valid_from": at,
        "pattern_type": "stix", "pattern": "[domain-name:value = 'bad.example']",
    }]});
    let body = body.to_string();
    let path = "/api/ops/collections/inbox/objects/";
    let headers = [
        ("Content-Type", "application/taxii+json;version=2.1"),
        ("Accept", "*/*"),
    ];
    let exchange = client.open("POST", path, &headers, body.as_bytes());
    assert_eq!(exchange.into_response().status, 202);

    let exchange = client.open("POST", "/api/v1/snapshot", &[], b"");
    assert_eq!(exchange.into_response().status, 200);
    assert!(!server.has_inbox_journal());
}
