//! Who may create, change and deliver a sink: nodes without the sealing key, revoked creators, key rotation and the allowlist.

use std::fs;

use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream::{Event, Start};
use chaos_tests::lab::text;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::backups;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen};

/// Runs a command on a node, with `@` for the lab's directory, and returns its standard output.
fn run(site: &SiteLab, index: usize, line: &str) -> anyhow::Result<String> {
    let output = site.lab.cli(index).run(site.lab.arguments(line))?;
    Ok(output.expect_code(0)?.stdout)
}

#[test]
fn sealed_delivery_does_not_depend_on_leader() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    let receiver = Receiver::start()?;
    let keyless = site.wait_for_group()?;
    let reader = 1 - keyless;
    site.while_stopped(keyless, |site| {
        Ok(fs::remove_dir_all(site.path(keyless, "sealing"))?)
    })?;
    site.wait_for_group()?;
    assert_eq!(
        site.wait_for_group()?,
        keyless,
        "the only voter leads again"
    );
    site.add_sink(site.client(reader), "siem", &receiver, "red")?;
    let id = site.deliver(&receiver, "First", "red")?;
    site.wait("the audit of the delivery", || {
        let log = site.run(reader, "audit export")?;
        Ok(log.contains("sink siem")
            && log.contains(&id)
            && log.contains(text(&receiver.sink(), "url").trim_end_matches('/')))
    })?;

    site.lab.node_mut(reader).stop()?;
    site.client(2).publish(&alert("Second", "red"))?;
    site.wait("the report that no node can deliver", || {
        site.reports(keyless, "sink-undeliverable")
    })?;
    site.lab.start(reader)?;
    site.wait("the alert that was held back", || {
        Ok(has_seen(&receiver, "Second"))
    })
}

#[test]
fn subscription_consumed_without_the_key_keeps_sealed_events() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    let reader = 0;
    let keyless = 1;
    site.while_stopped(keyless, |site| {
        Ok(fs::remove_dir_all(site.path(keyless, "sealing"))?)
    })?;
    site.wait_for_group()?;

    let publish = |title, tlp| {
        let id = site.client(2).publish(&alert(title, tlp))?.id;
        let frontier = |index: usize| anyhow::Ok(site.client(index).status()?["frontier"].take());
        site.wait("replication", || {
            Ok(site.client(reader).has_alert(&id)? && frontier(keyless)? == frontier(2)?)
        })?;
        anyhow::Ok(id)
    };

    let old = publish("Old", "red")?;
    let stream = site.client(keyless).follow(Start::Query("name=siem"))?;
    let sealed = publish("Sealed", "red")?;
    let public = publish("Public", "green")?;
    let has = |events: &[Event], id: &str| events.iter().any(|event| event.subject == id);
    stream.wait(SECONDS_MAX, "the unsealed alert", |events| {
        has(events, &public)
    })?;
    assert_eq!(stream.events()[0].kind, "vatra.incomplete");
    assert!(site.reports(keyless, "subscription-incomplete")?);

    let cursor = json!({"cursor": stream.cursor()});
    let acknowledged = site
        .client(keyless)
        .post("/api/v1/subscriptions/siem/acknowledge", &cursor)?
        .expect_status(200)?;
    site.wait("the cursor", || {
        Ok(site.subscription(reader, "siem")?["cursor"] == acknowledged["cursor"])
    })?;

    let stream = site.client(reader).follow(Start::Query("name=siem"))?;
    stream.wait(SECONDS_MAX, "the sealed alert", |events| {
        has(events, &sealed)
    })?;
    assert!(
        !has(&stream.events(), &old),
        "the subscription started after this alert"
    );
    assert!(
        !has(&stream.events(), &public),
        "the unsealed alert in the same log was already acknowledged"
    );
    Ok(())
}

#[test]
fn running_sink_of_a_retired_node_continues() -> anyhow::Result<()> {
    let mut site = SiteLab::start(3)?;
    let [running, paused] = [Receiver::start()?, Receiver::start()?];
    site.add_sink(site.client(2), "running", &running, "red")?;
    site.add_sink(site.client(2), "paused", &paused, "red")?;
    site.run(0, "sink pause paused")?;
    site.deliver(&running, "Before", "red")?;
    site.wait("the sibling's copies", || {
        Ok(fs::read(site.path(0, "accepted-sinks")).is_ok_and(|tags| tags.len() == 2 * 32))
    })?;

    site.lab.wait_replicated(&[0, 1, 2], SECONDS_MAX)?;
    site.lab.node_mut(2).stop()?;

    // The root key is offline.
    run(&site, 0, "node revoke ua-3 --retired --request @request")?;
    let sign = site
        .lab
        .arguments("member sign @request --member @members/ua --out @signed");
    let effects = site.lab.vatra(sign)?.expect_code(0)?.stderr;
    assert!(
        effects.contains("sinks and sources keep running"),
        "{effects}"
    );
    run(&site, 0, "node accept @signed")?;

    site.wait("the takeover", || {
        Ok(site.subscription(0, "running")?["sink"]["created_by"]["node"] != "ua-3")
    })?;
    site.deliver(&running, "After", "red")?;
    assert!(!site.subscription(0, "paused")?["paused"].is_null());
    Ok(())
}

#[test]
fn sink_continues_when_another_member_retires_its_node() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    let lt = 2;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(1), "pager", &receiver, "red")?;
    site.deliver(&receiver, "Before", "red")?;
    site.wait("the sibling's copy", || {
        Ok(fs::read(site.path(0, "accepted-sinks")).is_ok_and(|tags| !tags.is_empty()))
    })?;

    site.client(1)
        .publish(&alert("Introduces the node to LT", "green"))?;
    site.lab.wait_replicated(&[0, 1, lt], SECONDS_MAX)?;
    site.lab.node_mut(1).stop()?;

    run(&site, lt, "charter new --out @draft")?;
    let draft = run(&site, lt, "charter revoke @draft ua-2 --retired")?;
    assert!(draft.contains("sinks and sources keep running"), "{draft}");
    for member in ["ua", "lt"] {
        let sign = site
            .lab
            .arguments(&format!("charter sign @draft --member @members/{member}"));
        site.lab.vatra(sign)?.expect_code(0)?;
    }
    run(&site, lt, "charter apply @draft")?;

    site.wait("the takeover", || {
        Ok(site.subscription(0, "pager")?["sink"]["created_by"]["node"] == "ua-1")
    })?;
    site.deliver(&receiver, "After", "red").map(drop)
}

#[test]
fn sink_pauses_when_its_token_or_node_is_revoked() -> anyhow::Result<()> {
    let site = SiteLab::start(3)?;
    let [control, of_token, of_node] = [Receiver::start()?, Receiver::start()?, Receiver::start()?];
    site.add_sink(site.client(0), "control", &control, "red")?;
    site.add_sink(
        &site.token(1, "contractor", "admin", "red")?,
        "of-token",
        &of_token,
        "red",
    )?;
    site.add_sink(site.client(2), "of-node", &of_node, "red")?;
    site.deliver(&of_token, "Before", "red")?;
    site.wait("the other sink", || Ok(has_seen(&of_node, "Before")))?;

    site.run(1, "token remove contractor")?;
    // A new token with the same name is not the creator.
    site.token(1, "contractor", "admin", "red")?;
    site.client(2)
        .publish(&alert("Written by the third node", "green"))?;
    site.wait("its alert", || {
        Ok(has_seen(&control, "third node") && site.client(0).alert_count()? == 2)
    })?;
    site.run(0, "node revoke ua-3 --member KEYS")?;

    let needs_approval =
        |index, name| anyhow::Ok(site.subscription(index, name)?["sink"]["needs_approval"] == true);
    for (index, name) in [
        (0, "of-token"),
        (0, "of-node"),
        (1, "of-token"),
        (1, "of-node"),
    ] {
        site.wait("the pause", || needs_approval(index, name))?;
    }

    site.wait("the revoked node's isolation", || {
        Ok(site.client(2).links_up()?.is_empty())
    })?;
    site.deliver(&control, "After", "red")?;
    assert!(!has_seen(&of_token, "After") && !has_seen(&of_node, "After"));
    assert!(site.reports(0, "sink-needs-approval")?);

    let operator = site.token(0, "shift", "operator", "red")?;
    site.wait("the pause", || {
        Ok(operator
            .post("/api/v1/subscriptions/of-token/pause", &json!({}))?
            .status
            == 200)
    })?;
    operator
        .post("/api/v1/subscriptions/of-token/resume", &json!({}))?
        .expect_status(403)?;
    site.run(0, "sink resume of-token")?;
    site.wait("delivery after approval", || {
        Ok(has_seen(&of_token, "After"))
    })?;
    assert_eq!(
        site.subscription(0, "of-token")?["sink"]["created_by"],
        json!({"node": "ua-1", "token": "admin"})
    );
    assert!(!has_seen(&of_node, "After"));
    Ok(())
}

#[test]
fn routine_key_rotation_does_not_pause_sinks() -> anyhow::Result<()> {
    let mut site = SiteLab::start(3)?;
    let sealed = Receiver::start()?;
    let local = Receiver::start()?;
    site.make_relay_only(2)?;
    site.add_sink(site.client(0), "sealed", &sealed, "red")?;
    site.add_sink(site.client(2), "local", &local, "green")?;
    site.deliver(&local, "First", "green")?;
    for index in [0, 2] {
        site.while_stopped(index, |site| {
            site.run(index, "node rotate-key --member KEYS --force")
                .map(drop)
        })?;
        site.wait_for_group()?;
    }
    site.deliver(&local, "After rotation", "green")?;
    site.wait("the new signature", || {
        Ok(site.subscription(1, "sealed")?["sink"]["delivered_by"].is_string())
    })?;

    // The second node takes over under the new sealing key, without the creator and without the old key.
    site.lab.node_mut(0).stop()?;
    site.wait("the second node's takeover", || {
        Ok(site.subscription(1, "sealed")?["sink"]["delivered_by"] == "ua-2")
    })?;
    site.lab.node_mut(1).stop()?;

    let rekeyed: Value = serde_json::from_str(&site.run(1, "member rekey --json --member KEYS")?)?;
    site.lab.start(1)?;
    site.wait("the new key at LT", || {
        Ok(site
            .client(3)
            .get("/api/v1/charter")?
            .text
            .contains(&text(&rekeyed, "sealing")))
    })?;
    site.deliver(&sealed, "After rekey", "red")?;
    site.while_stopped(1, |site| {
        fs::remove_dir_all(site.path(1, "sealing"))?;
        site.run(1, &format!("node key add {}", text(&rekeyed, "file")))
            .map(drop)
    })?;
    site.deliver(&sealed, "Without the old key", "red")
        .map(drop)
}

#[test]
fn sink_secrets_are_in_no_file_or_backup() -> anyhow::Result<()> {
    fn count_in(path: &std::path::Path, marker: &[u8]) -> anyhow::Result<usize> {
        if path.is_dir() {
            return fs::read_dir(path)?
                .map(|item| count_in(&item?.path(), marker))
                .sum();
        }

        let bytes = fs::read(path).unwrap_or_default();
        let used = Vec::from_iter(bytes.chunks(512).filter(|block| *block != [0; 512])).concat();
        Ok(used
            .windows(marker.len())
            .filter(|window| *window == marker)
            .count())
    }

    if !chaos_tests::prerequisites::has_programs(backups::TOOLS) {
        return Ok(());
    }

    let site = SiteLab::start(1)?;
    backups::add_recipient(&site.lab, 0)?;

    let sink = json!({
        "kind": "email", "url": "smtp://127.0.0.1:2525", "tlp": "green", "from": "a@cert.example",
        "to": ["b@cert.example"], "secrets": ["user:MARKER-PASSWORD"],
    });
    site.client(0)
        .json(
            Method::PUT,
            "/api/v1/subscriptions/mail",
            &json!({"sink": sink}),
        )?
        .expect_status(200)?;
    site.back_up(0, "with-sink")?;

    let with_sink = backups::extract(&site.lab, "with-sink")?;
    let readable = b"smtp://127.0.0.1:2525";

    // The audit log, which a backup includes, keeps the receiver's address on purpose.
    let count_in_state = |backup: &std::path::Path| -> anyhow::Result<usize> {
        Ok(count_in(&backup.join("store"), readable)?
            + count_in(&backup.join("site-state"), readable)?)
    };
    assert!(
        count_in_state(&with_sink)? > 0,
        "the search finds the part of a sink that is not secret"
    );
    assert_eq!(
        count_in(&with_sink, b"MARKER")? + count_in(site.lab.node(0).dir(), b"MARKER")?,
        0
    );

    site.run(0, "sink remove mail")?;
    let mut attempts = 0..;
    site.wait("a backup without any trace of the sink", || {
        let name = format!("without-sink-{}", attempts.next().unwrap_or(0));
        site.back_up(0, &name)?;
        Ok(count_in_state(&backups::extract(&site.lab, &name)?)?
            + count_in(&site.path(0, "site-state"), readable)?
            == 0)
    })
}

#[test]
fn allowlist_restricts_new_and_existing_sinks() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let listed = Receiver::start()?;
    let unlisted = Receiver::start()?;
    site.add_sink(site.client(0), "listed", &listed, "red")?;
    site.add_sink(site.client(0), "unlisted", &unlisted, "red")?;
    let path = site.path(0, "node.toml");
    let address = text(&listed.sink(), "url")
        .replace("http:", "")
        .replace('/', "");
    let allow =
        format!("\n[sinks]\nallow = [\"{address}\", \"keyless.example\", \"@cert.example\"]\n");
    fs::write(&path, fs::read_to_string(&path)? + &allow)?;
    site.run(0, "node reload")?;
    site.deliver(&listed, "Restricted", "red")?;
    site.wait("the report", || site.reports(0, "sink-undeliverable"))?;
    assert!(!has_seen(&unlisted, "Restricted"));

    let email = |to| json!({"kind": "email", "url": "smtp://keyless.example", "tlp": "green", "from": "a@b.example", "to": [to]});
    let nats = json!({"kind": "nats", "url": "nats://other.example", "tlp": "green"});
    let put = |sink| {
        site.client(0).json(
            Method::PUT,
            "/api/v1/subscriptions/new",
            &json!({"sink": sink}),
        )
    };
    for (sink, field) in [
        (unlisted.sink(), "url"),
        (nats, "url"),
        (email("duty@other.example"), "to"),
    ] {
        assert_eq!(put(sink)?.expect_status(403)?["field"], field);
    }
    put(email("duty@cert.example"))?
        .expect_status(200)
        .map(drop)
}

#[test]
fn client_cannot_exhaust_subscriptions_or_block_sinks() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    let wallboard = site.token(0, "wallboard", "subscriber", "clear")?;
    for number in 0..10 {
        drop(wallboard.follow(Start::Query(format!("name=own-{number}").leak()))?);
    }
    assert_eq!(
        wallboard
            .get("/api/v1/stream?name=one-more")?
            .expect_status(409)?["limit"],
        10
    );
    site.wait("the audit", || {
        Ok(site.run(0, "audit export")?.contains("own-9"))
    })?;

    let path = site.path(0, "node.toml");
    fs::write(
        &path,
        fs::read_to_string(&path)? + "\n[limits]\nsubscribers = 1\n",
    )?;
    site.run(0, "node reload")?;
    let mut stream = None;
    site.wait("the only stream", || {
        wallboard
            .follow(Start::Now)
            .map(|opened| stream.replace(opened))
            .map(|_| true)
    })?;
    site.add_sink(site.client(0), "siem", &receiver, "green")?;
    site.deliver(&receiver, "Delivered", "green").map(drop)
}
