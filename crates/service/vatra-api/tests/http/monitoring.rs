//! Tests of what a node reports about alerts that have not arrived (guarantee P11).

use std::time::Duration;

use serde_json::json;

use crate::client::alert;
use crate::harness::{Server, TestConfig, wait_until};

#[test]
fn urgent_event_counts_as_waiting_until_it_is_acknowledged() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let mut events = client.follow("/api/v1/stream?name=siem", &[]);
    wait_until("the subscription is measured", || {
        server.delivery_delay("siem").is_some()
    });

    let mut flash = alert("one");
    flash["severity"] = json!("extreme");
    assert_eq!(client.json("POST", "/api/v1/alerts", &flash).status, 201);
    let event = events.next_record();
    wait_until("the event waits", || {
        server.delivery_delay("siem") > Some(Duration::ZERO)
    });

    let body = json!({"cursor": event["cursor"]});
    let response = client.json("POST", "/api/v1/subscriptions/siem/acknowledge", &body);
    assert_eq!(response.status, 200);
    wait_until("no event waits", || {
        server.delivery_delay("siem") == Some(Duration::ZERO)
    });
}
