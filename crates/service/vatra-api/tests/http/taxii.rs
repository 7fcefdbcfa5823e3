//! Tests of TAXII paging through alerts whose indicators have different dates.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};

use crate::client::{Client, alert};
use crate::harness::{Server, TestConfig};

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
