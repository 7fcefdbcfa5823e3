//! The audit log on real nodes: reads, refusals, floods, tampering and forwarding.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, HttpResponse, Lab, LabConfig, Start, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_protocol::WallMs;

use crate::search::look_up;

const SECONDS_MAX: u64 = 45;
const HOUR_MS: u64 = 3_600_000;
const TAXII: &str = "application/taxii+json;version=2.1";
const SECRET: &str = "Classified title";

fn token(lab: &Lab, name: &str, role: &str, tlp: &str) -> Result<Client> {
    lab.token(0, &format!("--name {name} --role {role} --tlp {tlp}"))
}

fn alert(tlp: &str) -> Value {
    let mut alert = json!({
        "kind": "vulnerability", "title": SECRET, "severity": "severe", "sectors": ["energy"], "tlp": tlp,
        "vulnerabilities": ["CVE-2026-12345"],
        "indicators": [{"iid": "a", "type": "domain", "value": "bad.example", "to_ids": true}],
    });
    if tlp != "green" {
        alert["audience"] = json!(["LT"]);
    }
    alert
}

fn get(client: &Client, path: &str) -> Result<HttpResponse> {
    client.send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())
}

/// Sends a `POST` without a body, because the node closes a connection on which it has rejected an unread body.
fn expect_forbidden(client: &Client, path: &str) -> Result<()> {
    client
        .send_with(Method::POST, path, &[("content-length", "0")], Vec::new())?
        .expect_status(403)
        .map(drop)
}

/// Returns the lines that `vatra audit list` selects with `options`, after all earlier events have been written.
fn list(lab: &Lab, options: &str) -> Result<Vec<Value>> {
    // The log is written in order, so a unique event marks the end of the earlier events.
    let marker = format!("marker-{}", std::time::UNIX_EPOCH.elapsed()?.as_nanos());
    lab.client(0).cut(json!("all"), 1, &marker)?;
    lab.wait_until(SECONDS_MAX, "marker", || {
        Ok(lab.json(0, &format!("audit list --text {marker}"))? != json!([]))
    })?;

    Ok(serde_json::from_value(lab.json(
        0,
        &format!("audit list --limit 100000 {options}"),
    )?)?)
}

fn actions(lines: &[Value]) -> BTreeSet<String> {
    lines.iter().map(|line| text(line, "act")).collect()
}

fn words(text: &str) -> BTreeSet<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Submits an AMBER report to the TAXII inbox and returns the id of the submission.
fn submit(client: &Client) -> Result<String> {
    let time = "2026-03-04T05:06:07.000Z";
    let id = "4f0c2a91-d3b8-4e67-a1c0-5e7f29b6d4e1";
    let indicator = json!({
        "type": "indicator", "spec_version": "2.1", "id": format!("indicator--{id}"), "created": time, "modified": time,
        "valid_from": time, "pattern": "[domain-name:value = 'sent.example']", "pattern_type": "stix",
    });
    let report = json!({
        "type": "report", "spec_version": "2.1", "id": format!("report--{id}"), "created": time, "modified": time,
        "published": time, "name": SECRET, "object_refs": [indicator["id"]],
        "object_marking_refs": ["marking-definition--f88d31f6-486f-44da-b317-01333bde0b82"],
    });

    let body = json!({"objects": [indicator, report]})
        .to_string()
        .into_bytes();
    let headers = [("accept", TAXII), ("content-type", TAXII)];
    let status = client.send_with(
        Method::POST,
        "/api/ops/collections/inbox/objects/",
        &headers,
        body,
    )?;
    Ok(text(&status.expect_status(202)?, "id"))
}

/// Returns the STIX id of the only alert that `client` can read.
fn report_id(client: &Client) -> Result<String> {
    let page = get(
        client,
        "/api/ops/collections/alerts/manifest/?match[type]=report",
    )?
    .expect_status(200)?;
    Ok(text(&page["objects"][0], "id"))
}

/// Returns the UUID of the first event in the MISP feed.
fn misp_uuid(client: &Client) -> Result<String> {
    let manifest = get(client, "/feeds/misp/manifest.json")?.expect_status(200)?;
    manifest
        .as_object()
        .and_then(|events| events.keys().next())
        .cloned()
        .context("the MISP feed is empty")
}

#[test]
fn every_read_path_logs_restricted_records() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let admin = lab.client(0);
    let reader = token(&lab, "reader", "admin", "red")?;
    let id = admin.publish(&alert("amber"))?.id;
    let report = report_id(admin)?;
    let event = misp_uuid(admin)?;

    let [strict, red, green] =
        ["amber+strict", "red", "green"].map(|tlp| admin.publish(&alert(tlp)));
    let strict = strict?.id;
    let red = red?.id;
    let green = green?.id;
    let contact = json!({"name": SECRET, "tlp": "amber", "audience": ["LT"]});
    let contact = text(
        &admin
            .post("/api/v1/contacts", &contact)?
            .expect_status(201)?,
        "id",
    );

    let submission = submit(admin)?;
    let path = format!("/api/v1/alerts/{id}");
    lab.wait_until(SECONDS_MAX, "claim", || {
        Ok(admin.post(&format!("{path}/claim"), &json!({}))?.status == 200)
    })?;

    let paths = format!(
        "{path} {path}/history {path}/indicators {path}/reach /api/v1/alerts /api/v1/board /api/v1/duty /api/v1/claims
         /api/v1/contacts /api/v1/contacts/{contact} /api/v1/roster/UA /api/v1/inbox /api/v1/inbox/{submission}
         /api/ops/collections/alerts/objects/ /api/ops/collections/alerts/manifest/ /api/ops/collections/roster/objects/
         /api/ops/collections/alerts/objects/{report}/versions/ /feeds/misp/manifest.json /feeds/misp/hashes.csv
         /feeds/misp/{event}.json /feeds/cap.atom /feeds/cap/{id}.xml /feeds/csaf/index.txt /feeds/csaf/changes.csv
         /feeds/csaf/2026/{id}.json /feeds/roster.vcf /feeds/indicators/domain.txt /api/v1/alerts/{green}"
    );
    for path in paths.split_whitespace() {
        assert_eq!(get(&reader, path)?.status, 200, "{path}");
    }

    look_up(&lab, &reader, "", &["bad.example"])?;
    let headers = [
        ("content-type", "application/json"),
        ("if-match", "\"old\""),
    ];
    reader
        .send_with(Method::PATCH, &path, &headers, br#"{"body": "x"}"#.to_vec())?
        .expect_status(412)?;

    for stream in [
        reader.follow(Start::First)?,
        reader.follow_lines(Start::First)?,
    ] {
        stream.wait(SECONDS_MAX, "all records", |events| {
            events.iter().any(|event| event.subject == contact)
        })?;
    }

    let [bundle, backup] =
        ["ua.bundle", "backup"].map(|name| lab.dir().join(name).display().to_string());
    lab.json(
        0,
        &format!("bundle export {bundle} --token {}", reader.token()),
    )?;

    reader
        .send(
            Method::POST,
            "/api/v1/snapshot",
            "application/json",
            Vec::new(),
        )?
        .expect_status(200)?;

    let of = |record: &str| list(&lab, &format!("--actor reader --record {record}"));
    let everywhere = "followStream followStreamLines readTaxiiObjects exportBundle writeSnapshot";
    let lists = "listAlerts readBoard readDuty readTaxiiManifest readCapFeed readCsafIndex readCsafChanges \
                 readBlocklist lookUpIndicators";
    let single = "readAlert readAlertHistory readAlertIndicators readAlertReach listClaims readCurrentVersion \
                  readTaxiiVersions readMispManifest readMispHashes readMispEvent readCapMessage readCsafDocument";
    assert_eq!(
        actions(&of(&id)?),
        words(&format!("{everywhere} {lists} {single}"))
    );
    assert_eq!(
        actions(&of(&strict)?),
        words(&format!("{everywhere} {lists}"))
    );
    assert_eq!(
        actions(&of(&red[..8])?),
        words(&format!("{everywhere} {lists}"))
    );
    assert_eq!(
        actions(&of(&contact)?),
        words(&format!(
            "{everywhere} listContacts readContact readRoster readRosterFeed"
        ))
    );
    assert!(of(&green)?.is_empty());
    assert!(
        of(&id)?
            .iter()
            .all(|line| line["from"] == "127.0.0.1" && line["outcome"] == "done")
    );
    assert_eq!(
        actions(&list(&lab, &format!("--actor reader --text {submission}"))?),
        words("listSubmissions readSubmission")
    );

    let before = of(&id)?;
    for _ in 0..20 {
        reader.get("/api/v1/alerts")?;
    }
    assert_eq!(of(&id)?, before, "repeated reads are logged once");
    assert!(list(&lab, &format!("--record {id} --until 1h"))?.is_empty());

    lab.run(0, &format!("node backup --to {backup}"))?;

    let table = lab.run(0, &format!("audit list --record {red}"))?.stdout;
    assert!(
        [
            "reader",
            "127.0.0.1",
            "listAlerts",
            "backup",
            &red.parse::<vatra_protocol::RecordId>()?.code()
        ]
        .iter()
        .all(|text| table.contains(text)),
        "{table}"
    );
    assert!(!lab.cli(0).run(["audit", "export"])?.stdout.contains(SECRET));
    Ok(())
}

#[test]
fn grouped_row_logs_every_alert_that_it_names() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let ids = [
        lab.client(0).publish(&alert("amber"))?.id,
        lab.client(0).publish(&alert("amber"))?.id,
    ];
    let page = lab.client(0).read("/api/v1/alerts?grouped=true")?;
    assert_eq!(
        page["items"][0]["same_item"].as_array().map(Vec::len),
        Some(1),
        "{page}"
    );

    for id in ids {
        assert_eq!(
            actions(&list(&lab, &format!("--record {id}"))?),
            words("publishAlert listAlerts")
        );
    }
    Ok(())
}

#[test]
fn streamed_backlog_leaves_budget_for_later_reads() -> Result<()> {
    const BACKLOG: usize = 1_000;

    let lab = Lab::first_running(&["UA", "LT"])?;
    let admin = lab.client(0);
    let reader = token(&lab, "reader", "subscriber", "red")?;
    let line = format!("{}\n", alert("amber"));
    admin.bulk(line.repeat(BACKLOG).into())?;
    let last = admin.publish(&alert("amber"))?.id;

    let stream = reader.follow_lines(Start::First)?;
    stream.wait(SECONDS_MAX, "the backlog", |events| {
        events.iter().any(|event| event.subject == last)
    })?;
    get(&reader, &format!("/api/v1/alerts/{last}"))?.expect_status(200)?;

    let lines = list(&lab, "--actor reader")?;
    assert_eq!(actions(&lines), words("followStreamLines readAlert"));
    Ok(())
}

#[test]
fn shift_report_logs_contacts_by_their_own_labels() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    lab.start(1)?;
    let reader = token(&lab, "reader", "operator", "red")?;
    let add_contact = |contact: Value| -> Result<String> {
        let response = lab.client(1).post("/api/v1/contacts", &contact)?;
        Ok(text(&response.expect_status(201)?, "id"))
    };

    let person = add_contact(json!({
        "name": "Officer on shift", "tlp": "amber", "audience": ["UA"], "phones": [{"number": "+37060000001"}],
    }))?;
    let now = WallMs(std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let desk = add_contact(json!({
        "name": "Duty desk", "tlp": "green", "role": "duty-officer", "phones": [{"number": "+37060000002"}],
        "shifts": [{"id": "day", "person": person, "from": WallMs(now.0 - HOUR_MS), "to": WallMs(now.0 + HOUR_MS)}],
    }))?;

    lab.wait_until(SECONDS_MAX, "the shift", || {
        let report = reader.read("/api/v1/duty")?;
        Ok(report["on_call"][0]["people"][0]["name"] == "Officer on shift")
    })?;

    let logged = |record: &str| list(&lab, &format!("--actor reader --record {record}"));
    assert_eq!(actions(&logged(&person)?), words("readDuty"));
    assert!(logged(&desk)?.is_empty());
    Ok(())
}

#[test]
fn refusals_and_failed_authentication_are_logged() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let admin = lab.client(0);
    let low = token(&lab, "low", "operator", "green")?;
    let reader = token(&lab, "reader", "subscriber", "red")?;
    let upsert = |client: &Client, draft| {
        client.json(Method::PUT, "/api/v1/alerts/by-external-id/case-1", &draft)
    };
    let id = text(&upsert(admin, alert("amber"))?.expect_status(201)?, "id");
    let report = report_id(admin)?;
    let event = misp_uuid(admin)?;
    let submission = submit(admin)?;

    let path = format!("/api/v1/alerts/{id}");
    let hidden = format!(
        "{path} {path}/history {path}/indicators {path}/reach /feeds/cap/{id}.xml /feeds/misp/{event}.json
         /api/ops/collections/alerts/objects/{report}/ /api/v1/inbox/{submission} /api/v1/alerts/{:032}",
        0
    );
    for path in hidden.split_whitespace() {
        assert_eq!(get(&low, path)?.status, 404, "{path}");
    }

    low.post(
        &format!("/api/v1/erasures/{id}"),
        &json!({"reason": "cover-up"}),
    )?
    .expect_status(404)?;
    low.json(Method::PATCH, &path, &json!({"body": "x"}))?
        .expect_status(404)?;
    low.bulk(format!("{}\n", alert("red")).into())?;

    let mut guess = alert("green");
    guess["audience"] = json!(["LT"]);
    upsert(&low, guess)?.expect_status(409)?;

    let refused = |actor: &str| -> Result<Vec<String>> {
        let lines = list(&lab, &format!("--actor {actor}"))?;
        assert!(
            lines.iter().all(|line| line["from"] == "127.0.0.1"),
            "{lines:?}"
        );

        let events = lines.iter().flat_map(|line| {
            let head = format!("{} {}", text(line, "act"), text(line, "outcome"));
            let subjects = &line["subjects"];
            match subjects
                .as_array()
                .filter(|ids| ids.len() > 1 && ids.iter().all(|subject| *subject == id))
            {
                Some(merged) => vec![format!("{head} {}", json!([id])); merged.len()],
                None => vec![format!("{head} {subjects}")],
            }
        });

        Ok(events
            .map(|event| {
                event
                    .replace(&id, "ID")
                    .replace(&submission, "SUBMISSION")
                    .replace('"', "")
            })
            .collect())
    };

    let expected = [
        "readAlert forbidden [ID]",
        "readAlertHistory forbidden [ID]",
        "readAlertIndicators forbidden [ID]",
        "readAlertReach forbidden [ID]",
        "feed forbidden [ID]",
        "feed forbidden [ID]",
        "taxii forbidden [ID]",
        "readSubmission forbidden [SUBMISSION]",
        "erase forbidden [ID]",
        "updateAlert forbidden [ID]",
        "changeLabel forbidden [ID,from=amber,to=green]",
        "createAlerts done []",
        "createAlerts forbidden []",
        "publishAlert forbidden [ID]",
        "putAlert failed []",
    ];

    let mut found = refused("low")?;
    let mut expected = expected;
    found.sort();
    expected.sort();
    assert_eq!(found, expected);

    expect_forbidden(&reader, &format!("{path}/cancel"))?;
    reader.get("/api/v1/doctor")?.expect_status(403)?;
    let spoofed = [
        ("x-forwarded-for", "203.0.113.7"),
        ("forwarded", "for=203.0.113.7"),
    ];
    let injected = "/api/v1/subscriptions/a%0A%22by%22:%22token%20admin%1B";
    reader
        .send_with(Method::DELETE, injected, &spoofed, Vec::new())?
        .expect_status(403)?;
    let expected = [
        "cancelAlert forbidden [ID]",
        "diagnose forbidden []",
        "removeSubscription forbidden [(invalid)]",
    ];
    assert_eq!(refused("reader")?, expected);

    admin
        .with_token("almost-a-token")
        .get(&path)?
        .expect_status(401)?;
    get(&admin.with_token(""), "/taxii2/")?.expect_status(401)?;
    admin
        .with_token("")
        .post("/login", &json!({"code": "guess"}))?
        .expect_status(401)?;
    admin
        .send_with(
            Method::GET,
            &path,
            &[("origin", "https://evil.example")],
            Vec::new(),
        )?
        .expect_status(403)?;

    let reasons = [
        "readAlert,invalid token",
        "taxii,no token",
        "login,invalid login code",
        "readAlert,origin not allowed",
    ];
    assert_eq!(
        refused("anonymous")?,
        reasons.map(|reason| format!("authenticate failed [{reason}]"))
    );
    Ok(())
}

#[test]
fn flood_is_summarised_and_hides_no_read() -> Result<()> {
    const REQUESTS: usize = 2_000;
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let spy = token(&lab, "spy", "subscriber", "red")?;
    let other = token(&lab, "other", "subscriber", "red")?;
    let decoys = lab
        .client(0)
        .bulk(format!("{}\n", alert("amber")).repeat(500).into())?;
    let target = lab.client(0).publish(&alert("red"))?.id;

    for id in decoys.iter().filter_map(|line| line["id"].as_str()) {
        for view in ["", "/indicators"] {
            spy.read(&format!("/api/v1/alerts/{id}{view}"))?;
        }
    }

    for number in 0..REQUESTS {
        expect_forbidden(&spy, &format!("/api/v1/subscriptions/junk-{number}/pause"))?;
    }

    for client in [&spy, &other] {
        client.alert(&target)?;
        expect_forbidden(client, &format!("/api/v1/alerts/{target}/cancel"))?;
    }

    let of = |actor| {
        list(&lab, &format!("--actor {actor} --record {target}")).map(|lines| actions(&lines))
    };
    assert!(of("spy")?.is_superset(&words("readAlert cancelAlert")));
    assert_eq!(of("other")?, words("readAlert cancelAlert"));
    assert!(
        lab.client(0)
            .doctor()?
            .contains("only counting some events of token spy\"")
    );

    lab.node_mut(0).stop()?;
    let lines: Vec<Value> =
        serde_json::from_value(lab.json(0, "audit list --actor spy --limit 100000")?)?;
    let summaries = lines.iter().filter(|line| line["act"] == "omitEvents");
    let summaries = Vec::from_iter(
        summaries
            .flat_map(|line| line["subjects"].as_array())
            .flatten()
            .flat_map(Value::as_str),
    );
    let omitted = |suffix: &str| -> usize {
        summaries
            .iter()
            .filter_map(|summary| summary.strip_suffix(suffix)?.parse::<usize>().ok())
            .sum()
    };

    let logged = lines
        .iter()
        .filter(|line| line["act"] == "pauseSubscription")
        .count();
    assert!(
        logged < REQUESTS / 2 && omitted(" readAlertIndicators done (over budget)") > 0,
        "{summaries:?}"
    );
    assert_eq!(
        logged + omitted(" pauseSubscription forbidden (over budget)"),
        REQUESTS
    );
    Ok(())
}

#[test]
fn verify_fails_if_any_lines_were_removed() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    for _ in 0..8 {
        lab.client(0).heal()?;
    }

    lab.node_mut(0).stop()?;
    let head = text(&lab.json(0, "audit verify")?, "head");
    let log = lab.run(0, "audit export")?.stdout;
    let lines = Vec::from_iter(log.split_inclusive('\n'));
    let dir = lab.node(0).dir().join("audit");
    let end = lines.len();

    // Each file has three lines, so these are: nothing, three single lines, three whole files and everything.
    for removed in [
        0..0,
        0..1,
        4..5,
        end - 1..end,
        0..3,
        3..6,
        (end - 1) / 3 * 3..end,
        0..end,
    ] {
        fs::remove_dir_all(&dir)?;
        fs::create_dir(&dir)?;
        for first in (0..end).step_by(3) {
            let kept = (first..end.min(first + 3)).filter(|index| !removed.contains(index));
            let file = String::from_iter(kept.map(|index| lines[index]));
            if !file.is_empty() {
                fs::write(dir.join(format!("{:012}.jsonl", first + 1)), file)?;
            }
        }

        let verified = lab
            .cli(0)
            .run(["audit", "verify", "--head", &head, "--json"])?;
        let verified = verified
            .expect_code(i32::from(!removed.is_empty()))
            .with_context(|| format!("{removed:?}"))?;
        assert_eq!(verified.json()?["valid"], removed.is_empty());
    }

    Ok(())
}

#[test]
fn events_are_kept_while_log_cannot_be_written() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    list(&lab, "--actor node")?;
    let dir = lab.node(0).dir().join("audit");
    let aside = lab.dir().join("aside");
    fs::rename(&dir, &aside)?;
    fs::write(&dir, "")?;

    let id = lab.client(0).publish(&alert("red"))?.id;
    lab.client(0).alert(&id)?;
    let is_reported = || Ok(lab.client(0).doctor()?.contains("audit-failed"));
    lab.wait_until(SECONDS_MAX, "finding", is_reported)?;

    // Renaming a directory cannot replace a file, and the node would create an empty directory in the gap.
    lab.node(0).pause()?;
    fs::remove_file(&dir)?;
    fs::rename(&aside, &dir)?;
    lab.node(0).resume()?;
    assert_eq!(
        actions(&list(&lab, &format!("--record {id}"))?),
        words("publishAlert readAlert")
    );
    assert!(!is_reported()?);

    lab.json(0, "audit verify").map(drop)
}

#[test]
fn every_node_forwards_its_own_log_at_least_once() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]).with_site_size(2))?;

    let receiver = Receiver::start()?;
    let put = |client: &Client, changes: Value, filter: &[&str]| {
        let mut sink = receiver.sink();
        sink["audit"] = json!(true);
        sink["tlp"] = json!("red");
        for (name, value) in changes.as_object().into_iter().flatten() {
            sink[name] = value.clone();
        }

        client.json(
            Method::PUT,
            "/api/v1/subscriptions/siem",
            &json!({"sink": sink, "filter": filter}),
        )
    };

    assert_eq!(
        put(lab.client(0), json!({"tlp": "green"}), &[])?.expect_status(422)?["field"],
        "tlp"
    );
    assert_eq!(
        put(lab.client(0), json!({}), &["sector=energy"])?.expect_status(422)?["field"],
        "filter"
    );

    put(&token(&lab, "low", "admin", "amber")?, json!({}), &[])?.expect_status(403)?;
    lab.wait_until(SECONDS_MAX, "sink", || {
        Ok(put(lab.client(0), json!({}), &[])?.status == 200)
    })?;
    expect_forbidden(
        &token(&lab, "operator", "operator", "red")?,
        "/api/v1/subscriptions/siem/pause",
    )?;

    // Returns whether the receiver has exactly the lines of the node's log, ignoring duplicates.
    let has_log = |lab: &Lab, node: usize| -> Result<bool> {
        let log = lab.run(node, "audit export")?.stdout;
        let log: Vec<Value> = log
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;

        let mut seen = BTreeSet::new();
        let events = receiver
            .events()
            .into_iter()
            .filter(|event| event["subject"] == lab.node(node).name());
        Ok(events
            .filter(|event| seen.insert(text(event, "id")))
            .map(|event| event["data"].clone())
            .eq(log))
    };
    lab.wait_until(SECONDS_MAX, "both logs", || {
        Ok(has_log(&lab, 0)? && has_log(&lab, 1)?)
    })?;

    // A rejected line is retried, even across a crash and while the site has no quorum.
    receiver.respond_with(|_| 422);
    let id = lab.client(1).publish(&alert("green"))?.id;
    lab.wait_until(SECONDS_MAX, "failure", || {
        Ok(lab.client(1).doctor()?.contains("sink-failing"))
    })?;
    lab.node_mut(0).kill()?;
    lab.node_mut(1).kill()?;
    receiver.respond_with(|_| 200);
    lab.start(1)?;
    lab.wait_until(SECONDS_MAX, "backlog", || {
        Ok(receiver.has(std::slice::from_ref(&id)) && has_log(&lab, 1)?)
    })?;

    let events = receiver.events();
    assert!(
        events.iter().all(
            |event| event["type"] == "vatra.audit.logged" && event["data"]["by"] != "sink siem"
        )
    );

    let is_first =
        |event: &&Value| event["subject"] == lab.node(1).name() && event["data"]["n"] == 1;
    assert_eq!(
        events.iter().filter(is_first).count(),
        1,
        "the cursor did not survive the restart"
    );
    Ok(())
}
