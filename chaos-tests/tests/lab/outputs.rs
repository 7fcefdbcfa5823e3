//! Integrations: feeds, TAXII and sinks against real third-party software, and the Python and Rust clients.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use chaos_tests::clients::{run, scripts_dir, tools_dir};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};
use ureq::http::Method;

const SECONDS_MAX: u64 = 45;

/// Creates two members and starts only the first.
fn lab() -> anyhow::Result<Lab> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    lab.start(0)?;
    Ok(lab)
}

fn script_command(lab: &Lab, name: &str) -> Option<Command> {
    let mut command = Command::new(tools_dir()?.join("python"));
    command.arg("-B").arg(scripts_dir().join("outputs").join(name)).args([lab.binary(), lab.node(0).dir()]);
    command.args([&lab.client(0).url(), lab.client(0).token()]).current_dir(lab.dir());
    Some(command)
}

fn run_script(name: &str) -> anyhow::Result<()> {
    let lab = lab()?;
    script_command(&lab, name).map_or(Ok(()), |mut command| run(&mut command).map(drop))
}

fn alert(title: &str, severity: &str) -> Value {
    json!({"kind": "outage", "title": title, "severity": severity, "sectors": ["energy"], "tlp": "green"})
}

fn sink(lab: &Lab, arguments: &str) -> anyhow::Result<String> {
    Ok(lab.cli(0).run(["sink"].into_iter().chain(arguments.split(' ')))?.expect_code(0)?.stdout)
}

#[test]
fn third_party_tools_read_feeds() -> anyhow::Result<()> {
    run_script("feeds.py")
}

#[test]
fn taxii_clients_receive_all_objects() -> anyhow::Result<()> {
    run_script("taxii.py")
}

#[test]
fn third_party_receivers_accept_sink_output() -> anyhow::Result<()> {
    run_script("sinks.py")
}

#[test]
fn taxii_paging_resumes_after_kill_and_restarts_on_other_node() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.client(0).bulk(format!("{}\n", alert("One of many", "minor")).repeat(30).into())?;
    let path = "/api/ops/collections/alerts/manifest/?match[type]=report";
    let path = format!("{path}&next={}", text(&lab.client(0).get(&format!("{path}&limit=10"))?.json(), "next"));
    let rest = lab.client(0).get(&path)?.expect_status(200)?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    assert_eq!(lab.client(0).get(&path)?.json(), rest);
    lab.wait_alert_count(30, SECONDS_MAX)?;
    assert_eq!(
        [rest, lab.client(1).get(&path)?.json()].map(|page| page["objects"].as_array().map(Vec::len)),
        [Some(20), Some(30)]
    );
    Ok(())
}

#[test]
fn rejected_record_is_dead_lettered_and_redelivered() -> anyhow::Result<()> {
    let (mut lab, receiver) = (lab()?, Receiver::start()?);
    receiver.subscribe(lab.client(0), "siem", &[])?;
    receiver.respond_with(|body| if body.contains("Indigestible") { 422 } else { 200 });
    let rejected = lab.client(0).publish(&alert("Indigestible", "minor"))?.id;
    let ids = [lab.client(0).publish(&alert("Plain", "minor"))?.id, rejected];
    lab.wait_until(SECONDS_MAX, "dead letter", || {
        Ok(receiver.has(&ids[..1]) && sink(&lab, "list")?.contains(&ids[1][..8]))
    })?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    assert!(lab.client(0).get("/api/v1/doctor")?.text.contains("dead-letters"));
    receiver.respond_with(|_| 200);
    sink(&lab, "redeliver siem")?;
    lab.wait_until(SECONDS_MAX, "redelivery", || Ok(receiver.has(&ids) && !sink(&lab, "list")?.contains("dead")))?;
    Ok(())
}

#[test]
fn http_410_pauses_sink_and_flash_overtakes_backlog() -> anyhow::Result<()> {
    let (lab, receiver) = (lab()?, Receiver::start()?);
    receiver.subscribe(lab.client(0), "siem", &["sector=energy"])?;
    receiver.respond_with(|_| 410);
    lab.client(0).bulk(format!("{}\n", alert("Routine", "minor")).repeat(300).into())?;
    lab.wait_until(SECONDS_MAX, "pause", || Ok(sink(&lab, "list")?.contains("410 Gone")))?;
    let flash = lab.client(0).publish(&alert("Flash", "extreme"))?.id;
    lab.client(0).update(&flash, &json!({"sectors": ["energy", "water"]}))?;
    receiver.respond_with(|_| 200);
    sink(&lab, "resume siem")?;
    let of_flash = || Vec::from_iter(receiver.events().into_iter().filter(|event| event["subject"] == flash));
    lab.wait_until(SECONDS_MAX, "backlog", || Ok(of_flash().len() == 2))?;
    assert_eq!((&receiver.events()[0], text(&of_flash()[1], "type")), (&of_flash()[0], "vatra.alert.updated".into()));

    let before = receiver.count();
    sink(&lab, &format!("replay siem --since {}", text(&of_flash()[0], "recordedtime")))?;
    lab.wait_until(SECONDS_MAX, "replay", || Ok(of_flash().len() == 4))?;
    assert!(before >= 302 && receiver.count() == before + 2);
    Ok(())
}

#[test]
fn invalid_sink_is_rejected_with_field_name() -> anyhow::Result<()> {
    let (lab, receiver) = (lab()?, Receiver::start()?);
    let cases = [
        (json!({"url": "ftp://siem.example"}), "url"),
        (json!({"url": "https://a:b@siem.example"}), "url"),
        (json!({"allow_private": false}), "url"),
        (json!({"url": "http://siem.example", "tlp": "amber"}), "url"),
        (json!({"secrets": []}), "secrets"),
        (json!({"secrets": ["whsec_AAAA"]}), "secrets"),
        (json!({"url": "https://siem.example", "ca": "none"}), "ca"),
        (json!({"subject": "a"}), "subject"),
        (json!({"kind": "pigeon"}), "sink.kind"),
    ];
    for (change, field) in cases {
        let mut sink = receiver.sink();
        change.as_object().into_iter().flatten().for_each(|(name, value)| sink[name] = value.clone());
        let problem = lab
            .client(0)
            .json(Method::PUT, "/api/v1/subscriptions/siem", &json!({"sink": sink}))?
            .expect_status(422)?;
        assert_eq!(problem["field"], field, "{change}");
    }
    assert!(receiver.subscribe(lab.client(0), "siem", &["colour=red"]).is_err());
    let added =
        lab.cli(0).run(["token", "add", "--name", "low", "--role", "admin", "--tlp", "clear", "--json"])?.json()?;
    assert!(
        receiver.subscribe(&lab.client(0).with_token(&text(&added, "token")), "siem", &[]).is_err(),
        "the sink exceeds the token's clearance"
    );
    assert!(sink(&lab, "list")?.contains("no subscriptions"));
    Ok(())
}

#[test]
fn python_client_survives_node_kills() -> anyhow::Result<()> {
    let mut lab = lab()?;
    let Some(mut command) = script_command(&lab, "example.py") else { return Ok(()) };
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    for line in BufReader::new(child.stdout.take().context("stdout is not piped")?).lines() {
        match &*line? {
            "10" | "30" => {
                lab.node_mut(0).kill()?;
                lab.start(0)?;
            }
            "50" => drop(child.stdin.take()),
            _ => {}
        }
    }
    assert_eq!((child.wait()?.success(), lab.client(0).alert_count()?), (true, 61));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn rust_client_survives_node_kills_and_receives_replay() -> anyhow::Result<()> {
    let mut lab = lab()?;
    lab.cli(0).run(["subscription", "add", "siem", "--for", "admin", "--filter", "severity=severe"])?.expect_code(0)?;
    let client = vatra_client::Client::new(&["http://127.0.0.1:1", &lab.client(0).url()], lab.client(0).token(), None)?;
    assert!(matches!(client.publish("bad", &json!({})).await, Err(vatra_client::Error::Rejected { status: 422, .. })));
    let mut events = client.follow("siem", &[]);
    let publishing = tokio::spawn(async move {
        for number in 0..120 {
            client.publish(&number.to_string(), &alert(&number.to_string(), ["minor", "severe"][number % 2])).await?;
        }
        anyhow::Ok(())
    });
    let (mut received, deadline) = (std::collections::BTreeSet::new(), Duration::from_secs(SECONDS_MAX));
    while received.len() < 60 {
        let event = tokio::time::timeout(deadline, events.next()).await??;
        assert_eq!(event.data["severity"], "severe");
        events.acknowledge(&event).await?;
        if received.insert(event.subject) && received.len() % 25 == 5 {
            lab.node_mut(0).kill()?;
            lab.start(0)?;
        }
    }
    publishing.await??;
    assert_eq!(lab.client(0).alert_count()?, 120);
    lab.cli(0).run(["subscription", "replay", "siem", "--from-start"])?.expect_code(0)?;
    while !received.is_empty() {
        received.remove(&tokio::time::timeout(deadline, events.next()).await??.subject);
    }
    lab.cli(0).run(["subscription", "remove", "siem"])?.expect_code(0)?;
    while let Ok(event) = tokio::time::timeout(deadline, events.next()).await? {
        assert_eq!(event.data["severity"], "severe", "the subscription was recreated without its filter");
    }
    Ok(())
}
