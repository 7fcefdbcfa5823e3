//! Non-interference: TLP:RED data changes no response to a TLP:GREEN caller, apart from listed metadata. Neither do
//! people, responses and sealed alerts change a response to a constituent.
//!
//! The two states are those of one node before and after it receives the RED data, so all IDs and keys are equal.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::{SocketAddr, TcpListener};

use anyhow::Result;
use chaos_tests::lab::client::Client;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Start, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::search::look_up;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen};

/// Routes that describe logs and traffic, which a relay sees too. They must only be free of RED content.
const LOG_ROUTES: [&str; 4] = ["/api/v1/logs", "/api/v1/mesh", "/api/v1/doctor", "/metrics"];

/// Fields that follow the clock, the traffic or the length of the logs. The threat model lists them.
const METADATA: &[&str] = &[
    "cursor",
    "position",
    "frontier",
    "links",
    "store",
    "last_seen_at",
    "clock_ahead_ms",
    "duty.body.at",
    "duty.body.since",
    "site.body.has_quorum",
    "outages.body.since",
    "outages.body.until",
    "outages.body.availability",
];

/// Read routes that the OpenAPI document does not list, and searches for words of both labels.
const OTHER_PATHS: [&str; 15] = [
    "/api/v1/alerts?text=shared",
    "/api/v1/alerts?text=secret*",
    "/api/v1/alerts?text=%22shared%20s*%22",
    "/api/v1/alerts?limit=1",
    "/api/ops/collections/alerts/objects/",
    "/api/ops/collections/sightings/objects/",
    "/api/ops/collections/responses/objects/",
    "/api/ops/collections/alerts/manifest/",
    "/feeds/misp/manifest.json",
    "/feeds/cap.atom",
    "/feeds/csaf/changes.csv",
    "/feeds/roster.vcf",
    "/feeds/shifts.ics",
    "/feeds/indicators/domain.txt",
    "/feeds/indicators/excluded.json",
];

/// Requests every GET route of the API except the streams and the binary frontier, with `id` as the record.
fn read_all(client: &Client, id: &str) -> Result<BTreeMap<String, Value>> {
    let document = client.read("/api/v1/openapi.json")?;
    let mut paths = OTHER_PATHS.map(str::to_owned).to_vec();
    for (path, methods) in document["paths"].as_object().into_iter().flatten() {
        if methods["get"].is_object() && !path.contains("/stream") && !path.ends_with("/frontier") {
            paths.push(path.clone());
        }
    }

    let mut responses = BTreeMap::new();
    for path in paths {
        let target = path
            .replace("{id}", id)
            .replace("{member}", "UA")
            .replace("{sha256}", &"0".repeat(64))
            .replace("{submission}", "none");
        let response = client.send_with(Method::GET, &target, &[("accept", "*/*")], Vec::new())?;
        assert!(!response.text.contains("secretword"), "{path}");

        let text = response.text.replace(id, "ID");
        let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
        if !LOG_ROUTES.contains(&path.as_str()) {
            responses.insert(path, json!({"status": response.status, "body": body}));
        }
    }
    Ok(responses)
}

/// Adds the location of each difference between two values to `found`, except within metadata.
fn compare(at: &str, before: &Value, after: &Value, found: &mut Vec<String>) {
    match (before, after) {
        (Value::Object(left), Value::Object(right)) => {
            for key in BTreeSet::from_iter(left.keys().chain(right.keys())) {
                let at = format!("{at}.{key}");
                if !METADATA.iter().any(|suffix| at.ends_with(suffix)) {
                    compare(&at, &before[key], &after[key], found);
                }
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (left, right) in left.iter().zip(right) {
                compare(at, left, right, found);
            }
        }
        _ if before != after => found.push(format!("{at}: {before} became {after}")),
        _ => {}
    }
}

#[test]
fn red_data_changes_no_response_to_a_green_caller() -> Result<()> {
    let site = SiteLab::start(1)?;
    let admin = site.client(0);
    let green = site.token(0, "green", "admin", "green")?;

    let mut draft = alert("Shared substation", "green");
    draft["indicators"] = json!([{"value": "shared.example"}]);
    let public = admin.publish(&draft)?.id;
    let observe = |hidden: &str| -> Result<Value> {
        site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
        site.wait("the delivery", || {
            let reach = admin.read(&format!("/api/v1/alerts/{public}/reach"))?;
            let members = reach["members"].as_array().expect("a list of members");
            Ok(members.iter().all(|member| member["delivered"] == true))
        })?;
        Ok(
            json!({"public": read_all(&green, &public)?, "hidden": read_all(&green, hidden)?, "lookup": look_up(&site.lab, &green, "", &["shared.example", "secretword.example"])?}),
        )
    };
    let before = observe(&"ab".repeat(16))?;

    let mut draft = alert("Shared secretword", "red");
    draft["severity"] = json!("extreme");
    draft["indicators"] = json!([{"value": "shared.example"}, {"value": "secretword.example"}]);
    draft["supersedes"] = json!([public]);
    site.client(1).publish(&draft)?;
    let red = admin.publish(&draft)?.id;
    admin
        .post(
            &format!("/api/v1/alerts/{red}/claim"),
            &json!({"by": "secretword"}),
        )?
        .expect_status(200)?;
    admin.respond(&red, &json!({"note": "secretword"}))?;
    let contact = json!({"name": "secretword", "role": "duty-officer", "tlp": "red", "audience": ["UA"], "phones": [{"number": "+380000000001"}]});
    admin
        .post("/api/v1/contacts", &contact)?
        .expect_status(201)?;

    let mut differences = Vec::new();
    compare("", &before, &observe(&red)?, &mut differences);
    assert!(differences.is_empty(), "{differences:#?}");

    let last = admin.publish(&alert("Last", "green"))?.id;
    let stream = green.follow(Start::First)?;
    stream.wait(SECONDS_MAX, "the last alert", |events| {
        events.iter().any(|event| event.subject == last)
    })?;
    for event in stream.events().iter().filter(|event| {
        event.kind.starts_with("vatra.alert") || event.kind.starts_with("vatra.contact")
    }) {
        assert!(
            [&public, &last].contains(&&event.subject),
            "{}",
            text(&event.body, "type")
        );
    }
    Ok(())
}

/// What a constituent must not find in any response. Each is in [`add_internal_data`].
const INTERNAL_WORD: &str = "secretword";

/// Adds everything that concerns the open alert `id` and is withheld from a constituent. Returns a sealed alert.
fn add_internal_data(site: &SiteLab, id: &str) -> Result<String> {
    let own = site.client(0);
    let other = site.client(1);

    let mut draft = alert("Shared secretword", "green");
    draft["audience"] = json!(["@all"]);
    draft["indicators"] = json!([{"value": "shared.example"}, {"value": "secretword.example"}]);
    draft["supersedes"] = json!([id]);
    let sealed = own.publish(&draft)?.id;
    let erased = other.publish(&draft)?.id;
    let keys = site.lab.keys_of("lt");
    let erase = format!("erase {erased} --reason personal --now --member {keys}");
    site.run(1, &erase)?;

    let response = json!({
        "acknowledged": {"by": INTERNAL_WORD},
        "assessment": "affected",
        "note": INTERNAL_WORD,
        "sightings": [{"id": INTERNAL_WORD, "count": 3}],
    });
    own.respond(id, &response)?;
    other.respond(id, &response)?;
    site.run(1, &format!("alert comment {id} {INTERNAL_WORD}"))?;
    site.run(0, &format!("duty note {INTERNAL_WORD} --alert {id}"))?;

    let claim = json!({"by": INTERNAL_WORD});
    own.post(&format!("/api/v1/alerts/{id}/claim"), &claim)?
        .expect_status(200)?;
    let contact = json!({"name": INTERNAL_WORD, "role": "duty-officer", "tlp": "green", "phones": [{"number": "+380000000001"}]});
    other
        .post("/api/v1/contacts", &contact)?
        .expect_status(201)?;

    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
    Ok(sealed)
}

/// Returns the events about records that `client` receives from `start` until it has caught up.
fn replay(client: &Client, start: Start) -> Result<Vec<Value>> {
    let stream = client.follow(start)?;
    stream.wait(SECONDS_MAX, "the end of the stream", |events| {
        events.iter().any(|it| it.body["data"]["caught_up"] == true)
    })?;

    let mut events = stream.events();
    events.retain(|event| event.kind != "vatra.checkpoint");
    Ok(Vec::from_iter(events.into_iter().map(|event| event.body)))
}

#[test]
fn people_responses_and_sealed_alerts_change_nothing_for_a_constituent() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let company = site.token(0, "grid", "constituent", "green")?;
    let subscriber = site.token(0, "siem", "subscriber", "green")?;

    let mut draft = alert("Shared substation", "green");
    draft["kind"] = json!("vulnerability");
    draft["indicators"] = json!([{"value": "shared.example"}]);
    draft["timeline"] =
        json!([{"at": "2026-01-01T00:00:00Z", "author": INTERNAL_WORD, "text": "First seen"}]);
    let id = site.client(1).publish(&draft)?.id;
    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;

    let manifest = company.read("/feeds/misp/manifest.json")?;
    let event = manifest.as_object().and_then(|it| it.keys().next());
    let documents = [
        format!("/feeds/misp/{}.json", event.expect("the alert is listed")),
        format!("/feeds/cap/{id}.xml"),
        "/feeds/indicators/intelmq.json".to_owned(),
        "/api/v1/alerts?grouped=true".to_owned(),
        "/api/v1/alerts?indicator=shared.example".to_owned(),
    ];
    let observe = |hidden: &str| -> Result<Value> {
        let mut texts = Vec::new();
        for path in &documents {
            let response = company.send_with(Method::GET, path, &[], Vec::new())?;
            assert_eq!(response.status, 200, "{path}");
            texts.push(response.text);
        }

        let seen = json!({
            "open": read_all(&company, &id)?,
            "hidden": read_all(&company, hidden)?,
            "documents": texts,
            "events": replay(&company, Start::First)?,
        });
        assert!(!seen.to_string().contains(INTERNAL_WORD), "{seen}");
        Ok(seen)
    };

    let before = observe(&"ab".repeat(16))?;
    let taxii = &before["open"]["/api/ops/collections/alerts/objects/"];
    assert!(taxii.to_string().contains("First seen"), "{taxii}");
    assert_eq!(before["events"][0]["subject"], id);

    let sealed = add_internal_data(&site, &id)?;
    assert!(subscriber.alert(&id)?.to_string().contains(INTERNAL_WORD));

    let mut differences = Vec::new();
    compare("", &before, &observe(&sealed)?, &mut differences);

    // After a restart, an erased alert has only a masked summary.
    site.lab.node_mut(0).kill()?;
    site.lab.start(0)?;
    compare("", &before, &observe(&sealed)?, &mut differences);
    assert!(differences.is_empty(), "{differences:#?}");

    // The one exception.
    let report = json!({"sightings": [{"id": "wrong", "values": ["shared.example"], "kind": "false-positive"}]});
    site.client(0).respond(&id, &report)?;
    site.wait("the end of the block", || {
        let list = company.get("/feeds/indicators/domain.txt")?;
        Ok(list.status == 200 && !list.text.contains("shared.example"))
    })
}

/// A replay merges an update into a later event of its alert, but a constituent receives no response.
#[test]
fn constituent_receives_an_update_that_a_response_has_followed() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let company = site.token(0, "grid", "constituent", "green")?;
    let id = site.client(0).publish(&alert("Wiper", "green"))?.id;
    let cursor = text(&replay(&company, Start::First)?[0], "cursor");

    let patch = json!({"indicators": {"add": [{"value": "later.example"}]}});
    site.client(0).update(&id, &patch)?;
    site.client(0)
        .respond(&id, &json!({"note": INTERNAL_WORD}))?;

    // Only the events that are read from the store are merged.
    site.lab.node_mut(0).kill()?;
    site.lab.start(0)?;
    let events = replay(&company, Start::After(cursor))?;
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["type"], "vatra.alert.updated");
    assert!(events[0].to_string().contains("later.example"));
    Ok(())
}

#[test]
fn constituent_follows_only_a_subscription_that_was_created_for_it() -> Result<()> {
    let site = SiteLab::start(1)?;
    let company = site.token(0, "grid", "constituent", "green")?;

    for (path, status) in [
        ("/api/v1/stream?name=grid", 404),
        ("/api/v1/stream?status_changes=true", 403),
        ("/api/v1/stream?awaiting=LT", 403),
        ("/api/v1/alerts?awaiting=LT", 403),
        ("/api/v1/alerts?since=2026-01-01T00:00:00Z", 403),
        ("/feeds/indicators/domain.txt?awaiting=LT", 403),
    ] {
        assert_eq!(company.get(path)?.status, status, "{path}");
    }

    let inbox = "/api/ops/collections/inbox/objects/";
    assert_eq!(company.post(inbox, &json!({"objects": []}))?.status, 403);

    for option in ["--tlp amber", "--exercises", "--may-address LT"] {
        let add = format!("token add --name other --role constituent {option}");
        site.run(0, &add).expect_err(option);
    }

    let unusable = "subscription add grid --for grid --filter text=wiper";
    site.run(0, unusable).expect_err(unusable);

    site.run(0, "subscription add grid --for grid")?;
    let stream = company.follow(Start::Query("name=grid"))?;
    let id = site.client(1).publish(&alert("Wiper", "green"))?.id;
    stream.wait(SECONDS_MAX, "the alert", |events| {
        events.iter().any(|event| event.subject == id)
    })?;

    let body = json!({"cursor": stream.events().last().map(|event| &event.cursor)});
    let response = company.post("/api/v1/subscriptions/grid/acknowledge", &body)?;
    assert!(response.expect_status(200)?["portable_cursor"].is_null());
    assert!(site.subscription(0, "grid")?["portable_cursor"].is_string());
    Ok(())
}

/// Starts a mail relay that refuses every connection. A sink stores the text of a greeting, as older versions store that
/// of any reply.
fn start_refusing_relay() -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"421 secretword\r\n");
        }
    });
    Ok(address)
}

/// Adds TLP:RED sinks of every kind that cannot deliver, and returns their names.
fn add_failing_sinks(site: &SiteLab) -> Result<Vec<&'static str>> {
    let relay = format!("smtp://{}", start_refusing_relay()?);
    let mail = json!({"kind": "email", "url": relay, "from": "vatra@cert.example", "to": ["duty@cert.example"]});
    let mut pager = mail.clone();
    pager["attention"] = json!({"escalate_seconds": 600});

    let mut names = Vec::new();
    for (name, mut sink) in [
        ("mail", mail),
        ("pager", pager),
        (
            "webhook",
            json!({"kind": "webhook", "url": "https://secretword.invalid"}),
        ),
        (
            "syslog",
            json!({"kind": "syslog", "url": "tls://secretword.invalid"}),
        ),
        (
            "nats",
            json!({"kind": "nats", "url": "tls://secretword.invalid"}),
        ),
    ] {
        sink["tlp"] = json!("red");
        let path = format!("/api/v1/subscriptions/{name}");
        let response = site
            .client(0)
            .json(Method::PUT, &path, &json!({"sink": sink}))?;
        response.expect_status(200)?;
        names.push(name);
    }
    Ok(names)
}

#[test]
fn failing_red_sinks_reveal_only_that_they_fail() -> Result<()> {
    let site = SiteLab::start(1)?;
    let admin = site.client(0);
    let rejecting = Receiver::start()?;
    rejecting.respond_with(|_| 422);
    site.add_sink(admin, "rejecting", &rejecting, "red")?;
    let failing = add_failing_sinks(&site)?;

    let pages = Receiver::start()?;
    let mut request = json!({"sink": pages.sink()});
    request["sink"]["attention"] = json!({"escalate_seconds": 600});
    admin
        .json(Method::PUT, "/api/v1/subscriptions/spare", &request)?
        .expect_status(200)?;

    let red = site.client(1).publish(&alert("secretword", "red"))?.id;
    for name in failing {
        site.wait(&format!("the failure of {name}"), || {
            Ok(site.subscription(0, name)?["sink"]["failing"].is_object())
        })?;
    }
    site.wait("the page about the pager", || {
        Ok(has_seen(&pages, "page_failed"))
    })?;

    let cancel = format!("/api/v1/alerts/{red}/cancel");
    site.client(1)
        .post(&cancel, &json!({"reason": "secretword"}))?
        .expect_status(200)?;
    site.wait("the rejected cancellation", || {
        let listed = site.subscription(0, "rejecting")?;
        Ok(listed["sink"]["dead_letters"][&red]["withdrawal"].is_string())
    })?;
    assert!(admin.doctor()?.contains("(421): secretword"));

    for (role, tlp) in [("admin", "green"), ("subscriber", "clear")] {
        let outsider = site.token(0, tlp, role, tlp)?;
        let responses = read_all(&outsider, &red)?;
        assert!(
            responses["/api/v1/status"]
                .to_string()
                .contains("sink-failing")
        );

        let listed = outsider.read("/api/v1/subscriptions")?.to_string();
        for detail in [red.as_str(), "HTTP 422", "cancelled"] {
            assert!(!listed.contains(detail), "{listed}");
        }
    }

    assert!(!has_seen(&pages, "secretword"));

    let log = site.lab.node(0).log()?;
    assert!(log.contains("status=422"), "{log}");
    assert!(!log.contains("secretword"));
    assert!(!site.run(0, "audit export")?.contains("(421)"));
    Ok(())
}

/// Publishes a TLP:GREEN alert at LT that should have been TLP:RED.
fn publish_mislabelled(site: &SiteLab) -> Result<String> {
    let mut draft = alert("Shared secretword", "green");
    draft["audience"] = json!(["LT", "UA"]);
    draft["indicators"] = json!([{"value": "secretword.example"}]);
    Ok(site.client(1).publish(&draft)?.id)
}

#[test]
fn raised_label_hides_the_past_from_a_green_caller() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let green = site.token(0, "green", "admin", "green")?;
    let receiver = Receiver::start()?;
    receiver.respond_with(|_| 503);
    site.add_sink(site.client(0), "retrying", &receiver, "green")?;

    // The first alert enters every cache, and the sink's retries, under the wrong label.
    let cached = publish_mislabelled(&site)?;
    let live = green.follow(Start::First)?;
    live.wait(SECONDS_MAX, "the mislabelled alert", |events| {
        events.iter().any(|event| event.subject == cached)
    })?;
    drop(live);
    for path in OTHER_PATHS {
        green.send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?;
    }
    site.wait("a failed delivery", || {
        Ok(site
            .subscription(0, "retrying")?
            .to_string()
            .contains("503"))
    })?;
    site.client(1).update(&cached, &json!({"tlp": "red"}))?;
    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;

    receiver.respond_with(|_| 200);
    site.deliver(&receiver, "After the correction", "green")?;
    assert!(!has_seen(&receiver, "secretword"));
    assert_hidden(&site, &green, &cached)?;

    // The second alert arrives together with its correction.
    site.lab.node_mut(0).kill()?;
    let late = publish_mislabelled(&site)?;
    site.client(1).update(&late, &json!({"tlp": "red"}))?;
    site.lab.start(0)?;
    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
    assert_hidden(&site, &green, &late)
}

/// Checks that no route, including a replay of the stream, shows `green` the text of the alert `id`.
fn assert_hidden(site: &SiteLab, green: &Client, id: &str) -> Result<()> {
    read_all(green, id)?;

    let last = site.client(0).publish(&alert("Last", "green"))?.id;
    let replay = green.follow(Start::First)?;
    replay.wait(SECONDS_MAX, "the last alert", |events| {
        events.iter().any(|event| event.subject == last)
    })?;
    for event in replay.events() {
        assert!(!event.body.to_string().contains("secretword"));
    }
    Ok(())
}

#[test]
fn erasure_removes_claimants_names_and_desk_notes() -> Result<()> {
    let site = SiteLab::start(1)?;
    let ua = site.client(0);
    let id = site.client(1).publish(&alert("Claimed", "red"))?.id;
    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
    let has_name = || -> Result<bool> {
        let ledger = std::fs::read(site.path(0, "site-state"))?;
        Ok(String::from_utf8_lossy(&ledger).contains("Olena"))
    };

    let claim = json!({"by": "Olena"});
    ua.post(&format!("/api/v1/alerts/{id}/claim"), &claim)?
        .expect_status(200)?;
    site.wait("the saved claim", has_name)?;
    let note = site.run(0, &format!("duty note secretword --alert {id} --json"))?;
    let note = text(&serde_json::from_str(&note)?, "id");

    // During the grace period, the note is hidden but can still come back with its alert.
    site.run(1, &format!("erase {id} --reason personal"))?;
    site.wait("the removal of the name", || Ok(!has_name()?))?;
    read_all(ua, &note)?;
    let notes = ua.get("/api/v1/alerts?kind=note&status=resolved")?;
    assert!(!notes.text.contains("secretword"));
    let erasure = format!("/api/v1/erasures/{note}");
    ua.get(&erasure)?.expect_status(404)?;

    let keys = site.lab.keys_of("lt");
    let now = format!("erase {id} --reason personal --now --member {keys}");
    site.run(1, &now)?;
    site.wait("the erasure of the note", || {
        Ok(ua.get(&erasure)?.status == 200)
    })
}
