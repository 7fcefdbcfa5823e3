//! Tests of alarms, through the webhook of Alertmanager and under an external ID: refusals, recurrences, and alerts
//! that a person has relabelled, readdressed or erased.

mod status;

use serde_json::{Value, json};
use vatra_api_types::Role;
use vatra_api_types::limits::BODY_BYTES_MAX;
use vatra_config::{TokenConfig, TokenRole};
use vatra_protocol::{Sha256, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

use crate::client::{Client, Response, alert};
use crate::harness::{Server, TestConfig, wait_until};

const WEBHOOK: &str = "/api/v1/imports/alertmanager";
const LINK: &str = "/api/v1/alerts/by-external-id/link";

/// A node, a TLP:GREEN token of a monitoring system, and an officer who may do everything.
struct Site {
    server: Server,
    monitor: Client,
    officer: Client,
    hour_ago: WallMs,
}

impl Site {
    fn start() -> Site {
        let token = |name: &str, role| TokenConfig {
            name: name.to_owned(),
            sha256: Sha256::digest(format!("token-{name}")),
            role,
            tlp: Tlp::Green,
            may_address: None,
            exercises: false,
            created: None,
            expires: None,
        };
        let server = Server::start(&TestConfig {
            node_tokens: vec![
                token("subscriber", TokenRole::Subscriber),
                token("contributor", TokenRole::Contributor),
            ],
            ..TestConfig::default()
        });

        Site {
            monitor: server.client(Role::Contributor),
            officer: server.red_admin(),
            hour_ago: WallMs(wall().0 - 3_600_000),
            server,
        }
    }

    fn at(&self, minute: u64) -> WallMs {
        self.hour_ago.plus(minute * 60_000)
    }

    fn firing(&self, name: &str, minute: u64) -> Value {
        json!({"status": "firing", "labels": {"alertname": name}, "startsAt": self.at(minute)})
    }

    fn resolved(&self, name: &str, minute: u64) -> Value {
        let mut alarm = self.firing(name, minute);
        alarm["status"] = "resolved".into();
        alarm["endsAt"] = json!(self.at(minute + 1));
        alarm
    }

    fn notify(&self, alarms: &[Value]) -> Response {
        self.monitor.json(
            "POST",
            WEBHOOK,
            &json!({"alerts": alarms, "groupKey": "all"}),
        )
    }

    /// Returns a version of the item `link` whose source changed it at `minute`.
    fn version(&self, minute: u64, status: Option<&str>) -> Value {
        let mut draft = alert("Link down");
        draft["external_id"] = "link".into();
        draft["audience"] = json!(["UA"]);
        draft["body"] = minute.to_string().into();
        draft["source_modified"] = json!(self.at(minute));
        draft["source_status"] = json!(status);
        draft
    }

    fn put(&self, draft: &Value) -> Response {
        self.monitor.json("PUT", LINK, draft)
    }

    /// Sends `drafts` as a bulk update, and returns the result of each.
    fn put_in_bulk(&self, drafts: &[Value]) -> Vec<Value> {
        let body = String::from_iter(drafts.iter().map(|draft| format!("{draft}\n")));
        let headers = [("Content-Type", "application/x-ndjson")];
        let path = "/api/v1/alerts/bulk?update=true";

        let text = self
            .monitor
            .send("POST", path, &headers, body.as_bytes())
            .text();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    /// Makes a request as the officer, which must succeed.
    fn act(&self, method: &str, path: &str, body: &Value) -> Value {
        let response = self.officer.json(method, path, body);
        assert!(response.status < 300, "{}", response.text());
        response.json()
    }

    /// Readdresses an alert, and returns the ID of its copy.
    fn readdress(&self, id: &str, request: &Value) -> String {
        id_of(&self.act("POST", &format!("{}/readdress", path_of(id)), request))
    }

    fn erase(&self, id: &str) {
        let reason = json!({"reason": "mistake", "versions": "this"});
        self.act("POST", &format!("/api/v1/erasures/{id}"), &reason);
    }

    /// Returns the IDs of the active alerts, newest first.
    fn active(&self) -> Vec<String> {
        let page = self.officer.get("/api/v1/alerts?status=active").json();
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(id_of)
            .collect()
    }

    fn read(&self, id: &str) -> Value {
        self.officer.get(&path_of(id)).json()
    }

    /// Returns the messages of the findings about refused notifications.
    fn refusals(&self) -> Vec<String> {
        let diagnosis = self.officer.get("/api/v1/doctor").json();
        let findings = diagnosis["findings"].as_array().unwrap().iter();
        findings
            .filter(|finding| finding["code"] == "alarms-refused")
            .map(|finding| finding["message"].as_str().unwrap().to_owned())
            .collect()
    }

    #[track_caller]
    fn assert_refusal(&self, cause: &str) {
        let refusals = self.refusals();
        assert_eq!(refusals.len(), 1, "{refusals:?}");

        let message = &refusals[0];
        assert!(message.contains("token contributor"), "{message}");
        assert!(message.ends_with(cause), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

fn id_of(value: &Value) -> String {
    value["id"].as_str().unwrap().to_owned()
}

fn path_of(id: &str) -> String {
    format!("/api/v1/alerts/{id}")
}

#[test]
fn alarm_sender_follows_its_alarm_and_touches_no_other_alert() {
    let site = Site::start();
    let sender = site.server.client(Role::AlarmSender);
    let notify = |alarm: Value| {
        let response = sender.json("POST", WEBHOOK, &json!({"alerts": [alarm]}));
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    };

    let first_report = notify(site.firing("Disk", 1));
    let original = site.active().remove(0);
    let alarm = site.read(&original);

    // An ordinary alert cannot have the external ID of an alarm, and no other likeness counts.
    let mut ordinary = alert("Link");
    ordinary["kind"] = "outage".into();
    ordinary["audience"] = json!(["UA"]);
    ordinary["external_id"] = alarm["external_id"].clone();
    let refusal = site.officer.json("POST", "/api/v1/alerts", &ordinary);
    assert_eq!(refusal.status, 422);
    ordinary["external_id"] = "Link".into();
    let ordinary = id_of(&site.act("POST", "/api/v1/alerts", &ordinary));
    let before = site.read(&ordinary);

    let imitate = |mut alarm: Value| {
        alarm["fingerprint"] = "Link".into();
        alarm["labels"]["external_id"] = "Link".into();
        alarm["labels"]["id"] = ordinary.clone().into();
        alarm
    };
    assert_eq!(notify(imitate(site.firing("Link", 1))), first_report);
    assert_eq!(notify(imitate(site.resolved("Link", 1)))["withdrawn"], 1);

    let request = json!({"audience": ["@federation"]});
    let copy = site.readdress(&original, &request);
    assert_eq!(notify(site.firing("Disk", 1))["new"], 0);
    notify(site.resolved("Disk", 1));
    assert_eq!(site.read(&copy)["status"], "resolved");

    assert_eq!(site.read(&ordinary), before);
    assert_eq!(site.active(), [ordinary]);
}

#[test]
fn refused_notification_of_a_token_is_a_finding_without_its_content() {
    let site = Site::start();
    let valid = json!({"alerts": [site.firing("secret", 1)]});

    let stranger = site.server.with_token("unknown");
    assert_eq!(stranger.json("POST", WEBHOOK, &valid).status, 401);
    let subscriber = site.server.client(Role::Subscriber);
    assert_eq!(subscriber.json("POST", WEBHOOK, &valid).status, 403);
    assert!(site.refusals().is_empty());

    let invalid = json!({"alerts": "secret"});
    for (query, body, cause) in [
        (
            "?sector=secret",
            &valid,
            "a parameter of the URL is invalid",
        ),
        ("", &invalid, "the body is invalid"),
        ("?tlp=red", &valid, "are not allowed"),
    ] {
        let response = site
            .monitor
            .json("POST", &format!("{WEBHOOK}{query}"), body);
        assert!(response.status >= 400, "{}", response.text());
        site.assert_refusal(cause);
    }

    // The notification of another group says nothing about the refused one.
    assert_eq!(site.notify(&[site.firing("Disk", 1)]).status, 200);
    site.assert_refusal("are not allowed");
}

#[test]
fn oversized_group_is_an_urgent_item_until_that_group_is_accepted() {
    let site = Site::start();
    let notify = |group: &str, padding: usize| {
        let alarms = json!([site.firing(group, 1)]);
        let padding = " ".repeat(padding);
        let body = format!(r#"{{"alerts":{alarms}{padding},"groupKey":"{group}"}}"#);

        let headers = [("Content-Type", "application/json")];
        let response = site
            .monitor
            .send("POST", WEBHOOK, &headers, body.as_bytes());
        response.status
    };
    let has_item = || {
        let attention = site.officer.get("/api/v1/attention").json();
        let mut items = attention["items"].as_array().unwrap().iter();
        items.any(|item| item["kind"] == "feed_failed" && item["urgent"] == true)
    };

    assert_eq!(notify("Fan", 0), 200);
    assert_eq!(notify("Disk", BODY_BYTES_MAX), 413);
    assert_eq!(notify("Fan", 0), 200);
    site.assert_refusal("a group of alarms is too large");
    wait_until("the item is listed", has_item);

    assert_eq!(notify("Disk", 0), 200);
    assert!(site.refusals().is_empty());
    wait_until("the item is closed", || !has_item());
}

#[test]
fn relabelled_alarm_is_refused_and_reported_without_blocking_others() {
    let site = Site::start();
    site.notify(&[site.firing("Disk", 1)]);
    let hidden = site.active().remove(0);
    site.act("PATCH", &path_of(&hidden), &json!({"tlp": "red"}));

    let refused = site.notify(&[site.resolved("Disk", 1), site.firing("Fan", 1)]);
    assert_eq!(refused.status, 409, "{}", refused.text());
    assert!(!refused.text().contains(&hidden));
    site.assert_refusal("an alert that the token may not change");
    assert_eq!(site.active().len(), 2);

    // Whatever its start, the alarm is not published again at the old label.
    for minute in [0, 1, 5] {
        assert_eq!(site.notify(&[site.firing("Disk", minute)]).status, 409);
        assert_eq!(site.active().len(), 2);
    }
    assert_eq!(site.read(&hidden)["tlp"], "red");

    site.act("POST", &format!("{}/resolve", path_of(&hidden)), &json!({}));
    assert_eq!(site.notify(&[site.resolved("Disk", 5)]).status, 200);
    assert_eq!(site.active().len(), 1);
    assert!(site.refusals().is_empty());
}

#[test]
fn resolution_of_a_relabelled_recurrence_is_refused() {
    let site = Site::start();
    site.put(&site.version(1, None));
    site.put(&site.version(2, Some("resolved")));
    let second = id_of(&site.put(&site.version(3, None)).json());
    site.act("PATCH", &path_of(&second), &json!({"tlp": "red"}));

    assert_eq!(site.put(&site.version(4, Some("resolved"))).status, 409);
    assert_eq!(site.active(), [second]);
}

#[test]
fn item_fires_again_after_its_ended_alert_was_relabelled() {
    let site = Site::start();
    let first = id_of(&site.put(&site.version(1, None)).json());
    let copy = site.readdress(&first, &json!({"audience": ["UA"], "tlp": "red"}));
    assert_eq!(site.monitor.get(&path_of(&first)).status, 404);

    // The copy is still in force, and the token cannot end it.
    assert_eq!(site.put(&site.version(2, Some("resolved"))).status, 409);
    site.act("POST", &format!("{}/resolve", path_of(&copy)), &json!({}));

    assert_eq!(site.put(&site.version(2, None)).status, 409);
    assert_eq!(site.put(&site.version(3, Some("resolved"))).status, 200);
    assert_eq!(site.put(&site.version(4, None)).status, 201);
}

#[test]
fn source_raises_the_label_of_an_ended_alert() {
    let site = Site::start();
    let id = id_of(&site.put(&site.version(1, None)).json());
    site.act("POST", &format!("{}/resolve", path_of(&id)), &json!({}));

    let mut stricter = site.version(2, None);
    stricter["tlp"] = "red".into();
    let result = site.act("PUT", LINK, &stricter);
    assert_eq!(result["kept"], json!(["body", "status"]));

    let view = site.read(&id);
    let state = json!([view["tlp"], view["status"], view["body"]]);
    assert_eq!(state, json!(["red", "resolved", "1"]));

    // A token that never saw an alert cannot report its end.
    stricter["external_id"] = "secret".into();
    let path = "/api/v1/alerts/by-external-id/secret";
    let secret = id_of(&site.act("PUT", path, &stricter));
    site.act("POST", &format!("{}/resolve", path_of(&secret)), &json!({}));

    let mut ending = site.version(3, Some("resolved"));
    ending["external_id"] = "secret".into();
    assert_eq!(site.monitor.json("PUT", path, &ending).status, 409);
}

#[test]
fn future_or_earlier_onset_silences_no_recurrence() {
    let site = Site::start();
    let version = |minute, onset, status| {
        let mut draft = site.version(minute, status);
        draft["onset"] = json!(site.at(onset));
        draft
    };

    // The first onset is a day ahead, the third is earlier than the second, and the last is that of the second.
    for (minute, onset) in [(1, 1500), (3, 20), (5, 10), (7, 20)] {
        assert_eq!(site.put(&version(minute, onset, None)).status, 201);
        site.put(&version(minute + 1, onset, Some("resolved")));
        assert!(site.active().is_empty());
    }

    // A later onset does not make an older version new.
    assert_eq!(site.put(&version(1, 1500, None)).status, 200);
    assert!(site.active().is_empty());

    let results = site.put_in_bulk(&[version(9, 5, None)]);
    site.erase(&id_of(&results[0]));
    assert_eq!(site.put(&version(10, 5, None)).status, 409);
    assert_eq!(site.put(&version(11, 4, None)).status, 201);

    site.put(&version(12, 4, Some("resolved")));
    let mut undated = version(0, 3, None);
    undated["source_modified"] = Value::Null;
    assert_eq!(site.put_in_bulk(&[undated])[0]["created"], true);
}

#[test]
fn bulk_update_applies_each_line_to_its_occurrence() {
    let site = Site::start();
    let results = site.put_in_bulk(&[
        site.version(1, None),
        site.version(2, Some("resolved")),
        site.version(3, None),
        alert("Unrelated"),
        site.version(4, Some("resolved")),
        site.version(5, None),
    ]);

    let created = Vec::from_iter(results.iter().map(|result| result["created"].clone()));
    assert_eq!(
        created,
        [true, false, true, true, false, true],
        "{results:?}"
    );
    assert_eq!(results[4]["id"], results[2]["id"]);
    assert_eq!(site.active(), [id_of(&results[5]), id_of(&results[3])]);
}

#[test]
fn retried_bulk_update_announces_no_ended_item_again() {
    let site = Site::start();
    let line = |item: &str, onset: Option<u64>, status| {
        let mut draft = site.version(0, status);
        draft["external_id"] = item.into();
        draft["source_modified"] = Value::Null;
        draft["onset"] = json!(onset.map(|minute| site.at(minute)));
        draft
    };
    let request = [
        line("link", None, None),
        line("link", None, Some("resolved")),
        line("disk", Some(1), None),
        line("disk", Some(1), Some("resolved")),
        line("fan", Some(1), None),
        line("fan", None, Some("resolved")),
    ];

    for _ in 0..3 {
        site.put_in_bulk(&request);
        assert_eq!(site.server.alert_count(), 3);
        assert!(site.active().is_empty());
    }

    let later = site.put_in_bulk(&[line("disk", Some(2), None)]);
    assert_eq!(later[0]["created"], true, "{later:?}");
    assert_eq!(site.put(&line("link", None, None)).status, 201);
}

#[test]
fn recurrence_may_have_another_kind() {
    let site = Site::start();
    for (minute, status) in [(1, None), (2, Some("resolved"))] {
        let mut draft = site.version(minute, status);
        draft["kind"] = "vulnerability".into();
        assert!(site.put(&draft).status < 300);
    }

    let late_retry = site.put(&site.version(1, None));
    assert_eq!(late_retry.json()["changed"], false, "{}", late_retry.text());

    // Without a date, only its predecessor shows that this is a recurrence.
    let mut undated = site.version(3, None);
    undated["source_modified"] = Value::Null;
    let second = site.put(&undated);
    assert_eq!(second.status, 201, "{}", second.text());

    let resolved = site.put(&site.version(4, Some("resolved")));
    assert_eq!(resolved.json()["id"], second.json()["id"]);
    assert!(site.active().is_empty());
}

#[test]
fn copy_of_an_erased_alert_follows_its_alarm() {
    let site = Site::start();

    // The second occurrence has a stored predecessor.
    site.notify(&[site.firing("Disk", 1)]);
    site.notify(&[site.resolved("Disk", 1)]);

    for name in ["Fan", "Disk"] {
        site.notify(&[site.firing(name, 5)]);
        let original = site.active().remove(0);
        let copy = site.readdress(&original, &json!({"audience": ["LT"]}));
        site.erase(&original);

        site.act("PATCH", &path_of(&copy), &json!({"expires": site.at(120)}));
        assert_eq!(site.notify(&[site.firing(name, 5)]).status, 200);

        let expires: WallMs = serde_json::from_value(site.read(&copy)["expires"].take()).unwrap();
        assert!(expires > site.at(24 * 60), "{name}");

        assert_eq!(site.notify(&[site.resolved(name, 5)]).status, 200);
        assert_eq!(site.read(&copy)["status"], "resolved", "{name}");
    }
}

#[test]
fn hidden_copy_of_an_erased_alert_is_not_revealed() {
    let site = Site::start();
    site.notify(&[site.firing("Disk", 1)]);
    let original = site.active().remove(0);
    let copy = site.readdress(&original, &json!({"audience": ["LT"], "tlp": "red"}));
    site.erase(&original);

    assert_eq!(site.notify(&[site.resolved("Disk", 1)]).status, 200);
    assert_eq!(site.active(), [copy]);
}

#[test]
fn readdressed_copy_follows_its_alarm() {
    let site = Site::start();
    site.notify(&[site.firing("Disk", 1)]);
    let first_copy = site.readdress(&site.active()[0], &json!({"audience": ["LT"]}));
    let copy = site.readdress(&first_copy, &json!({"audience": ["@federation"]}));

    let soon = json!({"expires": site.at(120)});
    site.act("PATCH", &path_of(&copy), &soon);
    assert_eq!(site.notify(&[site.firing("Disk", 1)]).status, 200);

    let expires: WallMs = serde_json::from_value(site.read(&copy)["expires"].take()).unwrap();
    assert!(expires > site.at(24 * 60));

    assert_eq!(site.notify(&[site.resolved("Disk", 1)]).status, 200);
    assert_eq!(site.read(&copy)["status"], "resolved");

    assert_eq!(site.notify(&[site.firing("Disk", 1)]).status, 200);
    assert_eq!(site.active().len(), 1);
}
