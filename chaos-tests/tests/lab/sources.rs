//! Sources on real nodes: each protocol, cursors, failures, proxies, untrusted links, failover and review.

mod disclosure;
mod entrances;
mod lifetime;
mod reconciliation;
pub(crate) mod server;
mod warnings;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use chaos_tests::lab::{Lab, LabConfig, elements, text};
use serde_json::{Value, json};

use self::server::Server;
use crate::site_lab::{SECONDS_MAX, SiteLab};

const SECRET: &str = "MARKER0123456789";

fn sample(name: &str) -> Result<String> {
    Ok(fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../crates/service/vatra-formats/data")
            .join(name),
    )?)
}

fn status(lab: &Lab, node: usize) -> Result<Value> {
    Ok(lab.client(node).read("/api/v1/sources")?["items"][0].clone())
}

/// Adds the source `feed`, which polls only on request, and returns its status after the first poll. `SECRET` in
/// `options` is replaced with the path of a credentials file.
fn add(lab: &Lab, kind: &str, url: &str, options: &str) -> Result<Value> {
    let secret = lab.dir().join("secret");
    fs::write(&secret, SECRET)?;

    let options = options.replace("SECRET", &secret.display().to_string());
    let command = format!("source add {kind} feed --url {url} --every 1h --replace {options}");
    lab.wait_until(SECONDS_MAX, "the source to be added", || {
        lab.json(0, command.trim()).map(|_| true)
    })?;
    lab.wait_until(SECONDS_MAX, "the first poll", || {
        Ok(status(lab, 0)?["pending"] == false)
    })?;
    status(lab, 0)
}

/// Polls the source and checks the exit code.
fn run(lab: &Lab, node: usize, code: i32) -> Result<Value> {
    lab.cli(node)
        .run(["source", "run", "feed", "--json"])?
        .expect_code(code)?
        .json()
}

/// Returns the outcomes of the last poll that have occurred.
fn counts(status: &Value) -> Value {
    let counts = status["last_poll"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, count)| **count != 0);
    Value::Object(
        counts
            .map(|(outcome, count)| (outcome.clone(), count.clone()))
            .collect(),
    )
}

fn reports(lab: &Lab, code: &str) -> Result<bool> {
    Ok(lab.client(0).doctor()?.contains(&format!("\"{code}\"")))
}

/// Imports `content` from a file, and returns the report.
fn import(lab: &Lab, content: &str, options: &str) -> Result<Value> {
    let path = lab.write("input", content)?;
    let command = format!("alert import {path} --json {options}");
    lab.cli(0).run(command.split_whitespace())?.json()
}

/// Returns the sorted titles of the active alerts.
fn active(lab: &Lab) -> Result<Vec<String>> {
    let mut titles = Vec::from_iter(
        lab.client(0)
            .alerts("status=active")?
            .iter()
            .map(|alert| text(alert, "title")),
    );
    titles.sort();
    Ok(titles)
}

/// Returns the first label of each blocked domain.
fn blocked(lab: &Lab) -> Result<Vec<String>> {
    let list = lab.client(0).get("/feeds/indicators/domain.txt")?.text;
    let names = list
        .lines()
        .filter_map(|line| line.strip_suffix(".example"));
    Ok(names.map(str::to_owned).collect())
}

fn pending(lab: &Lab) -> Result<Vec<Value>> {
    let mut all: Vec<Value> = serde_json::from_value(lab.json(0, "inbox list")?)?;
    all.retain(|submission| submission["state"] == "pending");
    Ok(all)
}

fn uuid(number: u64) -> String {
    format!("5bad1dfe-05bc-4c68-a9f3-{number:012}")
}

fn event(number: u64, timestamp: u64, tags: &[&str]) -> Value {
    json!({"Event": {
        "uuid": uuid(number), "info": format!("Event {number}"), "timestamp": timestamp.to_string(), "published": true,
        "publish_timestamp": timestamp.to_string(), "distribution": "3",
        "Tag": Vec::from_iter(tags.iter().map(|name| json!({"name": name}))),
        "Attribute": [{"uuid": uuid(number + 100), "type": "domain", "value": "bad.example", "to_ids": true}],
    }})
}

fn serve_feed(server: &Server, events: &[Value]) {
    let mut manifest = json!({});
    for event in events {
        let uuid = text(&event["Event"], "uuid");
        server.put(&format!("/{uuid}.json"), event);
        manifest[uuid] = json!({"timestamp": event["Event"]["timestamp"]});
    }
    server.put("/manifest.json", manifest);
}

#[test]
fn catalogue_cursor_survives_restart_and_failures() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    server.put("/kev.json", sample("cases/kev-v1.json")?);
    assert_eq!(
        counts(&add(&lab, "kev", &format!("{}/kev.json", server.url), "")?),
        json!({"new": 1})
    );
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({}));
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    lab.wait_until(SECONDS_MAX, "a poll", || run(&lab, 0, 0).map(|_| true))?;
    let log = server.take_log();
    assert!(
        log.len() >= 3 && log[1..].iter().all(|line| line == "304 /kev.json"),
        "{log:?}"
    );

    let newer = sample("cases/kev-v2.json")?;
    let truncated = &newer[..newer.rfind(']').context("the catalogue has a list")?];
    for (status, body, reason) in [
        (503, "", "HTTP 503"),
        (200, truncated, "invalid JSON at line"),
        (200, "{}", "kev"),
    ] {
        server.respond("/kev.json", status, body);
        // The second poll would get 304 if the first had advanced the cursor.
        for _ in 0..2 {
            assert!(
                text(&run(&lab, 0, 1)?["failing"], "reason").contains(reason),
                "{reason}"
            );
        }
    }

    assert!(
        reports(&lab, "source-failing")?
            && lab
                .cli(0)
                .run(["source", "list"])?
                .stdout
                .contains("failing since")
    );
    assert!(
        lab.client(0)
            .metrics()?
            .contains("vatra_source_failing{source=\"feed\"} 1")
    );
    server.put("/kev.json", newer);
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"updated": 1}));
    assert!(!reports(&lab, "source-failing")?);

    server.put(
        "/kev.json",
        sample("cases/kev-v2.json")?.replace("99901", "99902"),
    );
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"new": 1, "withdrawn": 1}));
    assert_eq!(lab.json(0, "subscription list")?, json!([]));

    lab.json(0, "source remove feed")?;
    assert_eq!(status(&lab, 0)?, Value::Null);

    // Whoever controls the feed can no longer publish.
    server.put(
        "/kev.json",
        sample("cases/kev-v2.json")?.replace("99901", "99903"),
    );
    lab.cli(0).run(["source", "run", "feed"])?.expect_code(1)?;
    assert_eq!(lab.client(0).alert_count()?, 2);

    let audit = lab.json(0, "audit list --limit 1000")?.to_string();
    for expected in [
        "configureSource",
        "pollSource",
        "source feed",
        "runSource",
        "removeSource",
    ] {
        assert!(audit.contains(expected), "{expected} in {audit}");
    }
    Ok(())
}

#[test]
fn misp_feed_follows_late_changed_and_broken_events() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let sampled: Value = serde_json::from_str(&sample("misp/backdoor.json")?)?;
    let mut events = vec![
        json!({"Event": sampled["Event"]}),
        event(1, 1_700_000_900, &["tlp:green"]),
    ];
    serve_feed(&server, &events);
    let added = add(
        &lab,
        "misp-feed",
        &server.url,
        "--include-unpublished --unlabelled-tlp green",
    )?;
    assert_eq!(counts(&added), json!({"new": 2}));

    // These events are older than one that has been imported.
    events.extend(
        [
            (2, "tlp:green"),
            (3, "tlp:green"),
            (4, "tlp:green"),
            (5, "tlp:red"),
        ]
        .map(|(number, tag)| event(number, 1_700_000_000 + number, &[tag])),
    );
    serve_feed(&server, &events);

    let [late, broken] = [2, 3].map(|number| format!("/{}.json", uuid(number)));
    server.respond(&late, 500, "");
    server.put(&broken, "<html>");
    assert_eq!(counts(&run(&lab, 0, 1)?), json!({"new": 1, "rejected": 1}));

    server.put(&late, &events[2]);
    assert_eq!(counts(&run(&lab, 0, 1)?), json!({"new": 1}));

    run(&lab, 0, 1)?;
    run(&lab, 0, 1)?;
    let skipped = run(&lab, 0, 3)?;
    assert_eq!(skipped["problems"][0]["item"], format!("misp:{}", uuid(5)));
    assert!(
        skipped["problems"][1]["item"] == broken[1..] && reports(&lab, "source-items")?,
        "{skipped}"
    );

    server.take_log();
    events[1] = event(1, 1_700_001_000, &["tlp:amber"]);
    serve_feed(&server, &events);
    run(&lab, 0, 3)?;
    assert!(!active(&lab)?.contains(&"Event 1".to_owned()));
    assert_eq!(
        server.take_log(),
        [
            "200 /manifest.json".to_owned(),
            format!("200 /{}.json", uuid(1))
        ]
    );
    run(&lab, 0, 0)?;
    assert_eq!(server.take_log(), ["304 /manifest.json"]);
    Ok(())
}

#[test]
fn misp_search_without_content_is_empty() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    server.respond("/events/restSearch", 204, "");
    add(&lab, "misp", &server.url, "--secret-file SECRET")?;

    run(&lab, 0, 0)?;
    assert_eq!(counts(&status(&lab, 0)?), json!({}));
    Ok(())
}

#[test]
fn misp_server_is_searched_with_its_key_and_sealed_for_the_audience() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let events = [
        event(1, 1_700_000_001, &["tlp:amber"]),
        event(2, 1_700_000_002, &["tlp:red"]),
    ];
    server.put("/events/restSearch", json!({"response": events}));

    for event in &events {
        server.put(
            &format!("/events/restSearch#{}", text(&event["Event"], "uuid")),
            json!({"response": [event]}),
        );
    }

    let added = add(
        &lab,
        "misp",
        &format!("{}/?tags=energy", server.url),
        "--secret-file SECRET --to LT",
    )?;
    assert_eq!(counts(&added), json!({"new": 1, "rejected": 1}));

    let alert = lab.client(0).get("/api/v1/alerts")?.json()["items"][0].take();
    assert_eq!(&alert["tlp"], &json!("amber"));
    assert_eq!(&alert["audience"], &json!(["LT", "UA"]));

    let requests = server.take_requests();
    assert!(
        requests
            .iter()
            .all(|request| request.authorization.as_deref() == Some(SECRET))
    );
    assert_eq!(&requests[0].body["metadata"], &json!(true));
    assert_eq!(&requests[0].body["tags"], &json!("energy"));
    run(&lab, 0, 0)?;
    assert_eq!(server.take_log(), ["200 /events/restSearch"; 2]);

    let token = |options: &str| lab.token(0, &format!("--name {options}"));
    let listed = token("green --role operator --tlp green")?.read("/api/v1/sources")?;
    assert!(added.to_string().contains(&uuid(2)) && !listed.to_string().contains(&uuid(2)));
    let stored =
        String::from_utf8_lossy(&fs::read(lab.node(0).dir().join("site-state"))?).into_owned();
    assert!(stored.contains("source:feed"));
    assert!(
        [stored, added.to_string(), lab.node(0).log()?]
            .iter()
            .all(|text| !text.contains(SECRET))
    );

    let source = json!({"kind": "kev", "url": server.url, "tlp": "amber", "audience": ["LT"]});
    let put = |client: &chaos_tests::lab::Client| {
        let body = json!({"source": source, "replace": true});
        client.json(
            vatra_client::reqwest::Method::PUT,
            "/api/v1/sources/feed",
            &body,
        )
    };
    put(&token("uncleared --role admin --tlp green")?)?.expect_status(403)?;
    // The source that is replaced has a stricter label than the new one.
    put(&token("lesser --role admin --tlp amber")?)?.expect_status(403)?;
    put(&token("leaving --role admin --tlp amber+strict")?)?.expect_status(200)?;
    lab.json(0, "token remove leaving")?;
    lab.wait_until(SECONDS_MAX, "the pause", || reports(&lab, "source-paused"))?;
    lab.cli(0)
        .run(["source", "run", "feed"])?
        .expect_code(1)
        .map(drop)
}

#[test]
fn csaf_provider_is_read_through_a_proxy() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let proxy = Server::start()?;
    let metadata = "http://csaf.invalid/.well-known/csaf/provider-metadata.json";
    proxy.put(
        metadata,
        json!({"distributions": [{"directory_url": "http://csaf.invalid/white"}]}),
    );
    proxy.put(
        "http://csaf.invalid/white/changes.csv",
        "\"2026/a.json\",\"2026-11-20T08:00:00Z\"\n\"old.json\",\"2020-01-01T00:00:00Z\"\n",
    );
    proxy.put(
        "http://csaf.invalid/white/2026/a.json",
        sample("cases/csaf.json")?,
    );

    let added = add(
        &lab,
        "csaf",
        "http://csaf.invalid",
        &format!("--proxy {} --since 2026-01-01T00:00", proxy.url),
    )?;
    assert_eq!(counts(&added), json!({"new": 1}));
    assert_eq!(&added["failing"], &Value::Null);

    let feeds = ["WHITE", "AMBER"]
        .map(|label| json!({"tlp_label": label, "url": format!("/{label}.json")}));
    proxy.put(
        metadata,
        json!({"distributions": [{"rolie": {"feeds": feeds}}]}),
    );
    let entry = json!({"updated": "2026-11-21T08:00:00Z", "content": {"src": "http://csaf.invalid/b.json"}});
    proxy.put(
        "http://csaf.invalid/WHITE.json",
        json!({"feed": {"entry": [entry]}}),
    );
    proxy.put(
        "http://csaf.invalid/b.json",
        sample("cases/csaf.json")?.replace("PSA-2026 01", "PSA-2026-02"),
    );
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"new": 1, "withdrawn": 1}));
    Ok(())
}

#[test]
fn cap_messages_inside_a_feed_are_imported() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    server.put("/", sample("cap/embedded.atom")?);

    let added = add(&lab, "cap", &server.url, "--unlabelled-tlp clear")?;
    assert!(
        added["last_poll"]["new"].as_u64() > Some(0) && added["failing"].is_null(),
        "{added}"
    );
    Ok(())
}

fn cap_message(id: &str, kind: &str, references: &str) -> String {
    format!(
        "<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\"><identifier>{id}</identifier><sender>met.example</sender>\
         <sent>2026-11-20T0{}:00:00+00:00</sent><status>Actual</status><msgType>{kind}</msgType><scope>Public</scope>\
         {references}<info><category>Met</category><event>Storm</event><urgency>Expected</urgency>\
         <severity>Severe</severity><certainty>Likely</certainty><headline>Storm</headline></info></alert>",
        u8::from(kind == "Cancel") + 1
    )
}

fn cap_feed(links: &[&str]) -> String {
    let entry = |link: &&str| {
        format!(
            "<entry><id>{link}</id><link type=\"application/cap+xml\" href=\"{link}\"/></entry>"
        )
    };
    format!(
        "<feed xmlns=\"http://www.w3.org/2005/Atom\">{}</feed>",
        String::from_iter(links.iter().map(entry))
    )
}

#[test]
fn cap_feed_cancels_alerts_and_its_links_are_not_trusted() -> Result<()> {
    let server = Server::start()?;
    let proxy = Server::start()?;
    let internal = Server::start()?;
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    lab.node_mut(0).set_environment("HTTP_PROXY", &proxy.url);
    lab.start(0)?;
    server.put("/feed", cap_feed(&["moved", "a.xml"]));
    server.put("/a.xml", cap_message("a", "Alert", ""));
    server.respond("/moved", 302, "http://mirror.invalid/b.xml");
    proxy.put("http://mirror.invalid/b.xml", cap_message("b", "Alert", ""));

    let added = add(
        &lab,
        "cap",
        &format!("{}/feed", server.url),
        "--secret-file SECRET --unlabelled-tlp clear",
    )?;
    assert_eq!(counts(&added), json!({"new": 2}));

    let credentials = |server: &Server| {
        Vec::from_iter(
            server
                .take_requests()
                .into_iter()
                .map(|it| it.authorization),
        )
    };
    assert_eq!(
        credentials(&server),
        vec![Some(format!("Bearer {SECRET}")); 3]
    );
    assert_eq!(credentials(&proxy), vec![None]);

    let references = "<references>met.example,a,2026-11-20T01:00:00+00:00</references>";
    server.put("/cancel.xml", cap_message("c", "Cancel", references));
    server.respond("/inward", 302, &internal.url);
    server.put(
        "/feed",
        cap_feed(&["cancel.xml", &internal.url, "inward", "moved", "a.xml"]),
    );
    let polled = run(&lab, 0, 1)?;
    assert_eq!(counts(&polled), json!({"withdrawn": 1}));
    assert!(
        text(&polled["failing"], "reason").contains("private address"),
        "{polled}"
    );
    assert!(internal.take_log().is_empty() && proxy.take_log().is_empty());
    Ok(())
}

#[test]
fn source_fails_over_with_its_cursor() -> Result<()> {
    let mut site = SiteLab::start(3)?;
    let server = Server::start()?;
    let mut events = vec![event(1, 1_700_000_001, &["tlp:green"])];
    serve_feed(&server, &events);
    site.run(
        0,
        &format!("source add misp-feed feed --url {} --every 1s", server.url),
    )?;

    for node in 0..3 {
        site.wait("the cursor to replicate", || {
            Ok(status(&site.lab, node)?["last_success"].is_string())
        })?;
    }

    let mut poller = None;
    site.wait("a poller", || {
        let name = status(&site.lab, 0)?["polled_by"].take();
        poller = (0..3).find(|node| name == site.lab.node(*node).name());
        Ok(poller.is_some())
    })?;
    site.wait("the alert to replicate", || {
        Ok(site.client(3).alert_count()? == 1)
    })?;
    site.lab.node_mut(poller.context("a node polls")?).kill()?;

    server.take_log();
    events.push(event(2, 1_700_000_002, &["tlp:green"]));
    serve_feed(&server, &events);
    site.wait("another node to poll", || {
        Ok(site.client(3).alert_count()? == 2)
    })?;
    assert!(!server.take_log().iter().any(|line| line.contains(&uuid(1))));
    Ok(())
}

#[test]
fn reviewed_source_publishes_nothing_until_release() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(&server, &[event(1, 1_700_000_001, &["tlp:green"])]);
    assert_eq!(
        counts(&add(&lab, "misp-feed", &server.url, "--review")?),
        json!({"submitted": 1})
    );

    serve_feed(&server, &[event(1, 1_700_000_002, &["tlp:green"])]);
    run(&lab, 0, 0)?;
    let inbox = lab.client(0).read("/api/v1/inbox")?["items"].take();
    let pending = Vec::from_iter(elements(&inbox).filter(|item| item["state"] == "pending"));
    assert_eq!(pending.len(), 1);
    assert_eq!(lab.client(0).alert_count()?, 0);

    lab.json(0, &format!("inbox release {}", text(pending[0], "id")))?;
    assert_eq!(lab.client(0).alert_count()?, 1);
    Ok(())
}

#[test]
fn restricted_item_leaves_the_inbox() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(&server, &[event(1, 1_700_000_001, &["tlp:green"])]);
    assert_eq!(
        counts(&add(&lab, "misp-feed", &server.url, "--review")?),
        json!({"submitted": 1})
    );

    serve_feed(&server, &[event(1, 1_700_000_002, &["tlp:red"])]);
    run(&lab, 0, 3)?;
    assert_eq!(lab.client(0).read("/api/v1/inbox")?["items"], json!([]));
    Ok(())
}

#[test]
fn wider_audience_gets_no_erased_or_cancelled_item() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(
        &server,
        &[1, 2].map(|number| event(number, 1_700_000_001, &["tlp:green"])),
    );
    assert_eq!(
        counts(&add(&lab, "misp-feed", &server.url, "--to LT")?),
        json!({"new": 2})
    );

    let alerts = || anyhow::Ok(lab.client(0).read("/api/v1/alerts")?["items"].take());
    let items = alerts()?;
    let keys = lab.keys_of("ua");
    lab.json(
        0,
        &format!(
            "erase {} --reason personal --now --member {keys}",
            text(&items[0], "id")
        ),
    )?;
    lab.json(
        0,
        &format!("alert cancel {} --reason false", text(&items[1], "id")),
    )?;
    lab.wait_until(SECONDS_MAX, "the erasure", || Ok(alerts()?[1].is_null()))?;

    for options in ["", "--review"] {
        assert_eq!(
            counts(&add(&lab, "misp-feed", &server.url, options)?),
            json!({"skipped": 2}),
            "{options}"
        );
    }
    Ok(())
}

#[test]
fn document_postpones_its_source_only_once() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(
        &server,
        &[1, 2].map(|number| event(number, 1_700_000_000 + number, &["tlp:green"])),
    );
    server.respond(&format!("/{}.json", uuid(1)), 429, "");
    assert_eq!(counts(&add(&lab, "misp-feed", &server.url, "")?), json!({}));
    assert_eq!(counts(&run(&lab, 0, 1)?), json!({"new": 1}));
    Ok(())
}

#[test]
fn taxii_poll_fails_on_unreadable_references_and_oversized_pages() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let indicator = format!("indicator--{}", uuid(1));
    let time = "2026-01-01T00:00:00.000Z";
    let report = json!({
        "type": "report", "spec_version": "2.1", "id": format!("report--{}", uuid(2)), "name": "Campaign",
        "created": time, "modified": time, "published": time, "object_refs": [indicator],
    });

    let page = "/objects/?limit=1000";
    let references = format!("{page}&match%5Bid%5D={indicator}");
    server.put(page, json!({"objects": [report]}));
    server.put(&references, "<html>");

    let added = add(&lab, "taxii", &server.url, "--unlabelled-tlp green")?;
    assert!(
        counts(&added) == json!({}) && added["failing"].is_object(),
        "{added}"
    );

    server.respond(&references, 404, "");
    assert_eq!(
        counts(&run(&lab, 0, 0)?),
        json!({"new": 1, "incomplete": 1})
    );

    server.put(page, json!({"objects": vec![0; 500_001]}));
    assert!(text(&run(&lab, 0, 1)?["failing"], "reason").contains("more than 500000 objects"));
    Ok(())
}

#[test]
fn taxii_collection_of_medallion_is_imported() -> Result<()> {
    crate::outputs::run_script("sources.py")
}
