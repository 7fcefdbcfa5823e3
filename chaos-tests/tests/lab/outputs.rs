//! Integrations: feeds, TAXII and sinks against real third-party software, and the Python and Rust clients.

mod failover;

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use chaos_tests::clients::{run, source_path, tools_dir};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::blocking::{body_from, wait};
use vatra_client::reqwest::Method;
use vatra_client::types::{Event, EventData, StreamParameters, StreamStart, SubscriptionName};
use vatra_client::{Client, Error, Events, routes};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::View;

const SECONDS_MAX: u64 = 45;

fn script_command(lab: &Lab, name: &str) -> Option<Command> {
    let mut command = Command::new(tools_dir()?.join("python"));
    command
        .arg("-B")
        .arg(source_path("clients/outputs").join(name))
        .args([lab.binary(), lab.node(0).dir()]);
    command
        .args([&lab.client(0).url(), lab.client(0).token()])
        .current_dir(lab.dir());
    Some(command)
}

pub(crate) fn run_script(name: &str) -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    script_command(&lab, name).map_or(Ok(()), |mut command| run(&mut command).map(drop))
}

fn alert(title: &str, severity: &str) -> Value {
    json!({"kind": "outage", "title": title, "severity": severity, "sectors": ["energy"], "tlp": "green"})
}

fn sink(lab: &Lab, arguments: &str) -> anyhow::Result<String> {
    Ok(lab.run(0, &format!("sink {arguments}"))?.stdout)
}

#[test]
fn third_party_tools_read_feeds() -> anyhow::Result<()> {
    run_script("feeds.py")
}

#[test]
fn stix_from_misp_withholds_what_its_own_format_withholds() -> anyhow::Result<()> {
    run_script("misp_stix.py")
}

#[test]
fn sse_libraries_read_and_resume_the_stream() -> anyhow::Result<()> {
    run_script("sse.py")
}

#[test]
fn taxii_clients_receive_all_objects() -> anyhow::Result<()> {
    run_script("taxii.py")
}

#[test]
fn third_party_receivers_accept_sink_output() -> anyhow::Result<()> {
    // LT stays down. PL runs so that UA is not isolated, which would replace its pages about LT with a single one.
    let mut lab = Lab::first_running(&["UA", "LT", "PL"])?;
    lab.start(2)?;

    script_command(&lab, "sinks.py").map_or(Ok(()), |mut command| run(&mut command).map(drop))
}

#[test]
fn taxii_paging_resumes_after_kill_and_restarts_on_other_node() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.client(0).bulk(
        format!("{}\n", alert("One of many", "minor"))
            .repeat(30)
            .into(),
    )?;

    let path = "/api/ops/collections/alerts/manifest/?match[type]=report";
    let path = format!(
        "{path}&next={}",
        text(
            &lab.client(0).get(&format!("{path}&limit=10"))?.json(),
            "next"
        )
    );
    let rest = lab.client(0).read(&path)?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    assert_eq!(lab.client(0).get(&path)?.json(), rest);

    lab.wait_alert_count(30, SECONDS_MAX)?;
    assert_eq!(
        [rest, lab.client(1).get(&path)?.json()]
            .map(|page| page["objects"].as_array().map(Vec::len)),
        [Some(20), Some(30)]
    );
    Ok(())
}

#[test]
fn rejected_record_is_dead_lettered_and_redelivered() -> anyhow::Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(0), "siem", &[])?;
    receiver.respond_with(|body| {
        if body.contains("Indigestible") {
            422
        } else {
            200
        }
    });

    let rejected = lab.client(0).publish(&alert("Indigestible", "minor"))?.id;
    let ids = [
        lab.client(0).publish(&alert("Plain", "minor"))?.id,
        rejected,
    ];
    let code = text(&lab.client(0).alert(&ids[1])?, "code");
    lab.wait_until(SECONDS_MAX, "dead letter", || {
        Ok(receiver.has(&ids[..1]) && sink(&lab, "list")?.contains(&code))
    })?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    assert!(lab.client(0).doctor()?.contains("dead-letters"));

    receiver.respond_with(|_| 200);
    sink(&lab, "resume siem")?;
    lab.wait_until(SECONDS_MAX, "redelivery", || {
        Ok(receiver.has(&ids) && !sink(&lab, "list")?.contains("dead"))
    })?;
    Ok(())
}

#[test]
fn http_410_pauses_sink_and_flash_overtakes_backlog() -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let receiver = Receiver::start()?;
    receiver.subscribe(lab.client(0), "siem", &["sector=energy"])?;
    receiver.respond_with(|_| 410);
    lab.client(0).bulk(
        format!("{}\n", alert("Routine", "minor"))
            .repeat(300)
            .into(),
    )?;
    lab.wait_until(SECONDS_MAX, "pause", || {
        Ok(sink(&lab, "list")?.contains("410 Gone"))
    })?;

    let flash = lab.client(0).publish(&alert("Flash", "extreme"))?.id;
    lab.client(0)
        .update(&flash, &json!({"sectors": ["energy", "water"]}))?;
    receiver.respond_with(|_| 200);
    sink(&lab, "resume siem")?;

    let of_flash = || {
        Vec::from_iter(
            receiver
                .events()
                .into_iter()
                .filter(|event| event["subject"] == flash),
        )
    };
    lab.wait_until(SECONDS_MAX, "flash alert", || Ok(of_flash().len() == 2))?;

    // The backlog has its turn between the two.
    let events = receiver.events();
    assert_eq!(of_flash(), [events[0].clone(), events[2].clone()]);
    assert_eq!(events[2]["type"], "vatra.alert.updated");
    lab.wait_until(SECONDS_MAX, "backlog", || Ok(receiver.count() >= 302))?;

    let before = receiver.count();
    sink(
        &lab,
        &format!(
            "replay siem --since {}",
            text(&of_flash()[0], "recordedtime")
        ),
    )?;
    lab.wait_until(SECONDS_MAX, "replay", || Ok(of_flash().len() == 4))?;
    assert_eq!(receiver.count(), before + 2);
    Ok(())
}

#[test]
fn invalid_sink_is_rejected_with_field_name() -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let receiver = Receiver::start()?;
    let cases = [
        (json!({"url": "ftp://siem.example"}), "url"),
        (json!({"url": "https://a:b@siem.example"}), "url"),
        (json!({"allow_private": false}), "url"),
        (json!({"url": "http://siem.example", "tlp": "amber"}), "url"),
        (
            json!({"url": "http://siem.example", "headers": ["Authorization: Splunk 1"]}),
            "url",
        ),
        (
            json!({"tlp": "amber", "proxy": "http://proxy.example"}),
            "url",
        ),
        (
            json!({"kind": "syslog", "url": "tcp://siem.example", "tlp": "amber", "secrets": [], "allow_private": false}),
            "url",
        ),
        (json!({"headers": ["Host: other.example"]}), "headers"),
        (json!({"headers": ["X-Key: a\r\nX-Other: b"]}), "headers"),
        (json!({"proxy": "socks5://proxy.example"}), "proxy"),
        (json!({"url": "https://siem.example", "pin": "ab"}), "pin"),
        (json!({"template": "{"}), "template"),
        (json!({"preset": "slack", "binary": true}), "preset"),
        (json!({"secrets": ["whsec_AAAA"]}), "secrets"),
        (json!({"url": "https://siem.example", "ca": "none"}), "ca"),
        (json!({"subject": "a"}), "subject"),
        (json!({"kind": "pigeon"}), "sink.kind"),
    ];

    for (change, field) in cases {
        let mut sink = receiver.sink();
        for (name, value) in change.as_object().into_iter().flatten() {
            sink[name] = value.clone();
        }

        let problem = lab
            .client(0)
            .json(
                Method::PUT,
                "/api/v1/subscriptions/siem",
                &json!({"sink": sink}),
            )?
            .expect_status(422)?;
        assert_eq!(problem["field"], field, "{change}");
    }

    assert!(
        receiver
            .subscribe(lab.client(0), "siem", &["colour=red"])
            .is_err()
    );

    let low = lab.token(0, "--name low --role admin --tlp clear")?;
    assert!(
        receiver.subscribe(&low, "siem", &[]).is_err(),
        "the sink exceeds the token's clearance"
    );
    assert!(sink(&lab, "list")?.contains("no subscriptions"));
    Ok(())
}

#[test]
fn python_client_survives_node_kills() -> anyhow::Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let Some(mut command) = script_command(&lab, "example.py") else {
        return Ok(());
    };

    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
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

    assert!(child.wait()?.success());
    assert_eq!(lab.client(0).alert_count()?, 62);
    Ok(())
}

/// Returns a Rust client for the first node, whose first address refuses connections.
fn rust_client(lab: &Lab) -> Result<Client, Error> {
    Client::new(
        &["http://127.0.0.1:1", &lab.client(0).url()],
        lab.client(0).token(),
    )
}

fn draft(title: &str, severity: Severity) -> AlertDraft {
    AlertDraft::new(
        AlertKind::Outage,
        title.to_owned(),
        severity,
        vec![Sector::Energy],
        Tlp::Green,
    )
}

fn follow_named(client: &Client, name: &str) -> Events {
    client.follow(StreamParameters {
        name: Some(SubscriptionName(name.to_owned())),
        ..StreamParameters::default()
    })
}

/// Waits for the next event. The outer error is a timeout.
fn next_event(events: &mut Events) -> anyhow::Result<Result<Event, Error>> {
    Ok(wait(async {
        tokio::time::timeout(Duration::from_secs(SECONDS_MAX), events.next()).await
    })?)
}

fn is_severe(event: &Event) -> bool {
    matches!(&event.data, EventData::Record(View::Alert(alert)) if alert.severity == Severity::Severe)
}

#[test]
fn rust_client_fails_over_publishes_once_and_reports_problems() -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    assert_eq!(
        wait(rust_client(&lab)?.send(routes::ReadStatus {}))?
            .status
            .name,
        lab.node(0).name()
    );

    let client = rust_client(&lab)?;
    let first = wait(client.publish("key", draft("Grid", Severity::Severe)))?;
    let second = wait(client.publish("key", draft("Grid", Severity::Severe)))?;
    assert!(first.created);
    assert!(!second.created);
    assert_eq!(second.id, first.id);
    assert_eq!(lab.client(0).alert_count()?, 1);

    let invalid = wait(client.publish("long", draft(&"x".repeat(1_000), Severity::Minor)));
    let Err(Error::Rejected(problem)) = invalid else {
        panic!("expected a problem: {invalid:?}")
    };
    assert_eq!(problem.status.as_u16(), 422);
    assert_eq!(problem.field.as_deref(), Some("title"));

    // The node closes the connection while the client is still writing.
    let bytes = 1 << 30;
    let oversized = wait(
        lab.client(0)
            .typed()?
            .import_bundle(body_from(std::io::repeat(0).take(bytes)), bytes),
    );
    let Err(Error::Rejected(problem)) = oversized else {
        panic!("expected a problem: {oversized:?}")
    };
    assert_eq!(problem.status.as_u16(), 413);
    assert_eq!(problem.field.as_deref(), Some("limits.bundle_mib"));
    Ok(())
}

#[test]
fn rust_client_resumes_after_last_received_or_acknowledged_event() -> anyhow::Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    lab.run(0, "subscription add siem --for admin")?;
    let client = rust_client(&lab)?;
    let publish = |title| {
        wait(client.publish(title, draft(title, Severity::Minor))).map(|written| Some(written.id))
    };
    let first = publish("first")?;
    let second = publish("second")?;

    let mut named = follow_named(&client, "siem");
    let event = next_event(&mut named)??;
    assert_eq!(event.subject, first);
    assert!(wait(named.acknowledge(&event))?);
    drop(named);
    assert_eq!(
        next_event(&mut follow_named(&client, "siem"))??.subject,
        second
    );

    let mut events = client.follow(StreamParameters {
        from: Some(StreamStart::Beginning),
        ..Default::default()
    });
    assert_eq!(
        [
            next_event(&mut events)??.subject,
            next_event(&mut events)??.subject
        ],
        [first, second]
    );
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    let third = publish("third")?;
    assert_eq!(next_event(&mut events)??.subject, third);
    Ok(())
}

#[test]
fn rust_client_survives_node_kills_and_receives_replay() -> anyhow::Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    lab.run(
        0,
        "subscription add siem --for admin --filter severity=severe",
    )?;

    let client = rust_client(&lab)?;
    let mut events = follow_named(&client, "siem");
    let publishing = std::thread::spawn(move || {
        (0..120).try_for_each(|number| {
            let key = number.to_string();
            let severity = [Severity::Minor, Severity::Severe][number % 2];
            wait(client.publish(&key, draft(&key, severity))).map(drop)
        })
    });

    let mut received = BTreeSet::new();
    while received.len() < 60 {
        let event = next_event(&mut events)??;
        assert!(is_severe(&event), "{event:?}");
        wait(events.acknowledge(&event))?;
        if received.insert(event.subject) && received.len() % 25 == 5 {
            lab.node_mut(0).kill()?;
            lab.start(0)?;
        }
    }

    publishing.join().expect("the publisher panicked")?;
    assert_eq!(lab.client(0).alert_count()?, 120);

    lab.run(0, "subscription replay siem --from-start")?;
    while !received.is_empty() {
        received.remove(&next_event(&mut events)??.subject);
    }

    lab.run(0, "subscription remove siem")?;

    while let Ok(event) = next_event(&mut events)? {
        assert!(
            is_severe(&event),
            "the subscription was recreated without its filter"
        );
    }
    Ok(())
}
