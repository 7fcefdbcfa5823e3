//! Tracing: a record can be followed through the JSON logs of two nodes, which contain none of its content.

use anyhow::{Context, Result};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, Topology, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_protocol::WallMs;

use crate::attention::paging::now;
use crate::site_lab::SECONDS_MAX;
use crate::sources::server::Server;

const UA: usize = 0;
const LT: usize = 1;

/// Text that is part of every title, body, external ID and query.
const MARKER: &str = "m4rk3r";

/// Starts two linked nodes that log JSON at the debug level.
fn lab() -> Result<Lab> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    for node in [UA, LT] {
        lab.node_mut(node).use_json_log();
        lab.node_mut(node)
            .set_environment("VATRA_LOG", "vatra=debug,info");
    }

    lab.start_all()?;
    lab.wait_linked(Topology::Full)?;
    Ok(lab)
}

/// Publishes an alert on UA under an external ID, and returns the result.
fn publish(lab: &Lab, audience: &Value) -> Result<Value> {
    let alert = json!({
        "kind": "outage", "severity": "severe", "sectors": ["energy"], "tlp": "green", "audience": audience,
        "title": format!("Title {MARKER}"), "body": format!("Body {MARKER}"),
    });
    let path = format!("/api/v1/alerts/by-external-id/{MARKER}");
    lab.client(UA)
        .json(Method::PUT, &path, &alert)?
        .expect_status(201)
}

/// Waits until `node` has logged each of `steps`, given as `span: message`, with all the fields in `fields`.
fn wait_for_steps(lab: &Lab, node: usize, fields: &Value, steps: &[&str]) -> Result<()> {
    let fields = fields.as_object().context("the fields are an object")?;

    lab.wait_until(SECONDS_MAX, &format!("the steps {steps:?}"), || {
        let mut logged = Vec::new();
        for line in lab.node(node).log()?.lines() {
            let event: Value = serde_json::from_str(line)?;
            if fields.iter().all(|(name, value)| event[name] == *value) {
                logged.push(format!(
                    "{}: {}",
                    text(&event["span"], "name"),
                    text(&event, "message")
                ));
            }
        }

        Ok(steps.iter().all(|step| logged.iter().any(|it| it == step)))
    })?;
    Ok(())
}

fn assert_not_logged(lab: &Lab, secret: &str) -> Result<()> {
    for node in lab.nodes() {
        let log = node.log()?;
        let leak = log.lines().find(|line| line.contains(secret));
        assert_eq!(leak, None, "{} has logged {secret}", node.name());
    }
    Ok(())
}

#[test]
fn record_is_followed_from_request_or_poll_to_delivery() -> Result<()> {
    let lab = lab()?;
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(LT), "siem", &[])?;
    let at_receiver = ["link: received", "round: committed", "delivery: delivered"];

    let published = json!({"record": publish(&lab, &Value::Null)?["id"]});
    wait_for_steps(
        &lab,
        UA,
        &published,
        &["request: published", "round: committed", "link: sent"],
    )?;
    wait_for_steps(&lab, LT, &published, &at_receiver)?;

    let server = Server::start()?;
    let event = json!({
        "uuid": "5bad1dfe-05bc-4c68-a9f3-000000000001", "info": format!("Imported {MARKER}"), "timestamp": "1700000000",
        "published": true, "distribution": "3", "Tag": [{"name": "tlp:green"}],
    });
    let uuid = text(&event, "uuid");
    server.put(
        "/manifest.json",
        json!({&uuid: {"timestamp": event["timestamp"]}}),
    );
    server.put(&format!("/{uuid}.json"), json!({"Event": event}));
    lab.json(
        UA,
        &format!("source add misp-feed feed --url {} --every 1h", server.url),
    )?;
    lab.wait_alert_count(2, SECONDS_MAX)?;

    let found = lab
        .client(UA)
        .read(&format!("/api/v1/alerts?text=Imported+{MARKER}"))?;
    let imported = json!({"record": text(&found["items"][0], "id")});
    wait_for_steps(
        &lab,
        UA,
        &imported,
        &["poll: published", "round: committed", "link: sent"],
    )?;
    wait_for_steps(&lab, LT, &imported, &at_receiver)?;

    // A parser keeps only one value of a repeated key, so a line with one would shrink.
    for node in lab.nodes() {
        for line in node
            .log()?
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            let parsed = serde_json::from_str::<Value>(line)?.to_string();
            assert_eq!(
                parsed.matches("\":").count(),
                line.matches("\":").count(),
                "{line}"
            );
        }
    }

    for secret in [MARKER, &uuid, lab.client(UA).token()] {
        assert_not_logged(&lab, secret)?;
    }
    Ok(())
}

#[test]
fn sealed_record_is_followed_by_its_entry_and_its_id_is_not_logged() -> Result<()> {
    let lab = lab()?;
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(LT), "siem", &[])?;

    let written = publish(&lab, &json!(["LT"]))?;
    let id = text(&written, "id");
    let entry = json!({"log": written["log"], "seq": written["seq"]});
    wait_for_steps(
        &lab,
        UA,
        &entry,
        &["request: published", "round: committed", "link: sent"],
    )?;
    wait_for_steps(&lab, LT, &entry, &["link: received", "round: committed"])?;

    lab.wait_alert_count(1, SECONDS_MAX)?;
    let history = lab
        .client(LT)
        .read(&format!("/api/v1/alerts/{id}/history"))?;
    let event = json!({"position": history["items"][0]["position"]});
    wait_for_steps(&lab, LT, &event, &["delivery: delivered"])?;

    assert_not_logged(&lab, &id)?;
    assert_not_logged(&lab, MARKER)
}

#[test]
fn recipe_in_the_manual_shows_who_was_paged() -> Result<()> {
    let lab = lab()?;
    let officer = text(&lab.json(UA, "contact add --name Olena")?, "id");
    let shift = json!({"id": "a", "person": "Olena", "from": WallMs(now().0 - 60_000), "to": now().plus(3_600_000)});
    let desk = json!({"name": "Desk", "tlp": "green", "shifts": [shift]});
    lab.client(UA)
        .post("/api/v1/contacts", &desk)?
        .expect_status(201)?;

    let gateway = Receiver::start()?;
    gateway.respond_with(|_| 503);
    let recipients = lab.write("recipients", "Olena = +15550101")?;
    let url = text(&gateway.sink(), "url");
    let add = format!(
        "sink add webhook sms --attention urgent --url {url} --allow-private --recipients-file {recipients}"
    );
    lab.wait_until(SECONDS_MAX, "the pager", || {
        lab.json(UA, &add).map(|_| true)
    })?;

    let siem = Receiver::start()?;
    siem.respond_with(|_| 403);
    siem.subscribe(lab.client(UA), "siem", &[])?;
    let draft = json!({"kind": "outage", "severity": "extreme", "sectors": ["energy"], "tlp": "green", "title": MARKER});
    let alert = lab.client(LT).publish(&draft)?.id;

    let manual =
        include_str!("../../../docs/operations/troubleshooting.md").replace("76afbfab", &alert);
    let commands = Vec::from_iter(manual.lines().filter_map(|line| {
        let (options, _) = line
            .strip_prefix("vatra audit list")?
            .split_once(" --dir")?;
        Some(format!("audit list{options}"))
    }));
    let expect = |command: &str, row: &str| {
        lab.wait_until(SECONDS_MAX, row, || {
            let table = lab.run(UA, command)?.stdout;
            anyhow::ensure!(
                Vec::from_iter(table.split_whitespace())
                    .join(" ")
                    .contains(row),
                "{table}"
            );
            Ok(true)
        })
    };

    expect(
        &commands[0],
        &format!("sink sms openPage failed duty=primary contact={officer} status=503"),
    )?;
    gateway.respond_with(|_| 200);
    expect(
        &commands[0],
        &format!("sink sms openPage done duty=primary contact={officer} status=200"),
    )?;
    expect(
        &commands[1],
        "sink siem deliver rejected event=created status=403",
    )?;
    expect(&commands[2], "sink sms sinkFailure ended")?;

    let lines = lab.json(UA, "audit list --actor sms")?.to_string();
    for content in [MARKER, "Olena", "+1555"] {
        assert!(!lines.contains(content), "{lines}");
    }
    Ok(())
}
