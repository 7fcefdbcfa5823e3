//! Tests of the read routes: lists, views, history, status and logs.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::client::{Client, alert};
use crate::harness::{Server, TestConfig, wait_until};

/// Reads all pages of a list, calling `between` before each page after the first.
fn pages(client: &Client, path: &str, mut between: impl FnMut()) -> Vec<Value> {
    let mut items = Vec::new();
    let mut next = format!("{path}limit=7");
    loop {
        let page = client.get(&next).json();
        items.extend(page["items"].as_array().unwrap().clone());
        let Some(cursor) = page["next"].as_str() else {
            return items;
        };
        next = format!("{path}limit=7&cursor={cursor}");
        between();
    }
}

/// Returns the element of `list` that describes `member`.
fn of_member<'v>(list: &'v Value, member: &str) -> &'v Value {
    let mut elements = list.as_array().unwrap().iter();
    elements
        .find(|element| element["member"] == member)
        .unwrap()
}

/// Waits until a lagging server has stopped accepting LT's entries.
fn wait_for_quota_issue(server: &Server) {
    wait_until("LT's quota is reported", || {
        let status = server.status();
        status["issues"][0]["severity"] == "critical"
            && status["behind"]["LT"]["seconds"].as_u64() > Some(0)
    });
}

#[test]
fn pagination_is_stable_while_alerts_arrive() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let before: BTreeSet<String> = (0..50)
        .map(|number| client.publish(&format!("before {number}")))
        .collect();
    let mut arriving = 0;
    let items = pages(&client, "/api/v1/alerts?", || {
        arriving += 1;
        client.publish(&format!("meanwhile {arriving}"));
    });

    let ids: Vec<String> = items
        .iter()
        .map(|item| item["id"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(
        ids.len(),
        50,
        "each earlier alert must appear once, and no later alert"
    );
    assert_eq!(ids.into_iter().collect::<BTreeSet<_>>(), before);
    assert!(arriving >= 7);
    assert_eq!(
        client.get("/api/v1/alerts?limit=1").json()["total"],
        50 + arriving
    );
}

#[test]
fn lists_are_filtered_and_sorted_newest_first() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();

    // The record IDs that UA derives from these two external IDs have the same reference code.
    let mut minor = alert("Grid down");
    minor["external_id"] = "case-2421553".into();
    assert_eq!(client.json("POST", "/api/v1/alerts", &minor).status, 201);

    let mut extreme = alert("Water plant");
    extreme["external_id"] = "case-2825035".into();
    extreme["severity"] = "extreme".into();
    extreme["sectors"] = json!(["water"]);
    assert_eq!(client.json("POST", "/api/v1/alerts", &extreme).status, 201);

    let titles = |query: &str| -> Vec<String> {
        let page = client.get(&format!("/api/v1/alerts{query}")).json();
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["title"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(titles(""), ["Water plant", "Grid down"]);
    assert_eq!(titles("?min_severity=severe"), ["Water plant"]);
    assert_eq!(titles("?sector=energy"), ["Grid down"]);
    assert_eq!(titles("?text=GRID"), ["Grid down"]);
    assert_eq!(titles("?since=1"), ["Water plant"]);
    assert_eq!(titles("?owner=LT"), Vec::<String>::new());

    let id = client.get("/api/v1/alerts").json()["items"][0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(titles(&format!("?id={id}")), ["Water plant"]);
    assert_eq!(titles("?id=Q2EP-R0ND").len(), 2);
}

#[test]
fn removed_contacts_are_listed_only_with_status_filter() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let id = client
        .json("POST", "/api/v1/contacts", &json!({"name": "Duty officer"}))
        .json()["id"]
        .clone();
    let path = format!("/api/v1/contacts/{}", id.as_str().unwrap());
    assert_eq!(
        client
            .json("PATCH", &path, &json!({"agency": "CERT"}))
            .status,
        200
    );

    let roster = client.get("/api/v1/roster/UA").json();
    assert_eq!(&roster["member"], &json!("UA"));
    assert_eq!(&roster["items"][0]["agency"], &json!("CERT"));
    assert!(roster["last_seen_at"].is_string());
    assert_eq!(client.send("DELETE", &path, &[], b"").status, 200);
    assert_eq!(client.get("/api/v1/contacts").json()["total"], 0);
    assert_eq!(
        client.get("/api/v1/contacts?status=left").json()["total"],
        1
    );
    assert_eq!(client.get(&path).json()["status"], "left");
}

#[test]
fn alert_view_history_and_reach_are_served() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let id = client.publish("One");
    let path = format!("/api/v1/alerts/{id}");
    assert_eq!(
        client.json("PATCH", &path, &json!({"title": "Two"})).status,
        200
    );
    assert_eq!(
        client
            .json("PUT", &format!("{path}/response"), &json!({"note": "seen"}))
            .status,
        200
    );
    assert_eq!(
        client
            .send("POST", &format!("{path}/resolve"), &[], b"")
            .status,
        200
    );

    let view = client.get(&path).json();
    assert_eq!(&view["title"], &json!("Two"));
    assert_eq!(&view["status"], &json!("resolved"));

    let first = client.get(&format!("{path}/history?limit=3")).json();
    assert_eq!(first["items"].as_array().unwrap().len(), 3);
    assert_eq!(&first["total"], &json!(4));
    assert_eq!(
        first["items"][1]["ops"][1],
        json!({"op": "set", "field": "title", "value": "Two"})
    );

    let rest = client
        .get(&format!(
            "{path}/history?cursor={}",
            first["next"].as_str().unwrap()
        ))
        .json();
    assert_eq!(rest["items"].as_array().unwrap().len(), 1);
    assert_eq!(&rest["next"], &Value::Null);

    let reach = client.get(&format!("{path}/reach")).json();
    assert_eq!(of_member(&reach["members"], "UA")["delivered"], true);
    assert_eq!(of_member(&reach["members"], "LT")["delivered"], false);
}

#[test]
#[ignore = "slow"]
fn status_has_expected_fields() {
    let (server, _peers) = Server::start_lagging();
    wait_for_quota_issue(&server);

    let status = server.status();
    for field in [
        "node",
        "member",
        "incarnation",
        "digest",
        "alerts",
        "contacts",
        "links",
        "behind",
        "charter_epoch",
    ] {
        assert!(!status[field].is_null(), "{field} is missing in {status}");
    }

    let incarnation = status["incarnation"].as_str().unwrap();
    assert!(
        incarnation.len() == 16 && u64::from_str_radix(incarnation, 16).is_ok(),
        "{incarnation}"
    );
    assert_eq!(status["incarnations"][0]["incarnation"], incarnation);

    assert_eq!(status["links"][0]["state"], "up");
    let lag = &status["behind"]["LT"];
    assert!(
        lag["entries"].as_u64() > Some(0) && lag["seconds"].as_u64() > Some(0),
        "{lag}"
    );
    assert_eq!(status["behind"]["UA"], json!({"entries": 0, "seconds": 0}));
    let member = of_member(&status["members"], "LT");
    assert_eq!(member["behind"], *lag);
    assert_eq!(member["reachability"], "linked");

    assert_eq!(status["healthy"], false);
    let issue = &status["issues"][0];
    assert!(issue["message"].is_string(), "{issue}");
    assert_eq!(
        *issue,
        json!({"severity": "critical", "code": "quota-reached", "message": issue["message"]})
    );
    let mut issues = status["issues"].as_array().unwrap().iter();
    assert!(issues.all(|issue| issue["severity"] != "note"), "{status}");

    assert_eq!(status["digest"].as_str().unwrap().len(), 64);
    assert_eq!(status["streams"]["subscribers"], 0);
}

#[test]
#[ignore = "slow"]
fn diagnosis_lists_most_severe_finding_first() {
    let (server, _peers) = Server::start_lagging();
    wait_for_quota_issue(&server);

    // A quarantine adds a warning.
    let quarantine = json!({"origin": "LT", "reason": "Flood"});
    let response = server
        .red_admin()
        .json("POST", "/api/v1/quarantine/add", &quarantine);
    assert_eq!(response.status, 200, "{}", response.text());

    let diagnosis = server.admin().get("/api/v1/doctor").json();
    assert_eq!(diagnosis["healthy"], false);
    let findings = diagnosis["findings"].as_array().unwrap();
    assert_eq!(findings[0]["code"], "quota-reached");
    assert_eq!(findings[0]["severity"], "critical");

    let rank = |finding: &Value| {
        ["critical", "warning", "note"]
            .iter()
            .position(|severity| finding["severity"] == *severity)
            .unwrap()
    };
    let ranks: Vec<usize> = findings.iter().map(rank).collect();
    assert!(ranks.is_sorted() && ranks.contains(&1), "{diagnosis}");
}

#[test]
fn logs_are_filtered_by_node_or_entry() {
    let server = Server::start(&TestConfig::default());
    // The log's opening entry precedes the alert.
    server.admin().publish("One");

    let logs = server.admin().get("/api/v1/logs").json();
    let log = &logs["logs"][0];
    let id = log["log"].as_str().unwrap().to_owned();
    let node = log["node"].as_str().unwrap().to_owned();
    assert_eq!(&log["entries"], &json!(2));
    assert_eq!(&log["incarnation"], &server.status()["incarnation"]);

    let hash = log["last"]["hash"].as_str().unwrap();
    assert_eq!(hex::decode(hash).unwrap().len(), 32);
    assert_eq!(log["last"], json!({"seq": 1, "hash": hash}));
    assert_eq!(
        server
            .admin()
            .get(&format!("/api/v1/logs?node={node}"))
            .json()["logs"],
        logs["logs"]
    );

    let other = "ab".repeat(32);
    assert_eq!(
        server
            .admin()
            .get(&format!("/api/v1/logs?node={other}"))
            .json()["logs"],
        json!([])
    );

    let one = server
        .admin()
        .get(&format!("/api/v1/logs?log={id}&seq=0"))
        .json();
    assert_eq!(one["logs"][0]["last"]["seq"], 0);

    for (query, status, field) in [
        (format!("log={id}"), 400, "seq"),
        ("seq=3".to_owned(), 400, "log"),
        (format!("log={id}&seq=9"), 404, "seq"),
        ("node=xyz".to_owned(), 400, "node"),
        ("member=UA".to_owned(), 400, "member"),
    ] {
        let response = server.admin().get(&format!("/api/v1/logs?{query}"));
        assert_eq!(
            (response.status, response.json()["field"].as_str()),
            (status, Some(field)),
            "{query}"
        );
    }
}
