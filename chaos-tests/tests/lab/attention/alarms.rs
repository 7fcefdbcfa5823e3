//! Alerts that monitoring systems raise: through a real Alertmanager, and under an external ID.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use chaos_tests::prerequisites::has_programs;
use vatra_protocol::WallMs;

use super::paging::now;
use super::*;

const WEBHOOK: &str = "/api/v1/imports/alertmanager";

/// A third-party program, which is killed on drop.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until `client` has this many active and resolved alerts, and returns the active ones.
fn wait_for_alerts(
    lab: &Lab,
    client: &Client,
    active: usize,
    resolved: usize,
) -> Result<Vec<Value>> {
    lab.wait_until(
        SECONDS_MAX,
        &format!("{active} active and {resolved} resolved alerts"),
        || {
            Ok(client.alerts("status=active")?.len() == active
                && client.alerts("status=resolved")?.len() == resolved)
        },
    )?;
    client.alerts("status=active")
}

/// Starts an Alertmanager without state at `address`, which notifies UA with `token` every second.
fn start_alertmanager(lab: &Lab, address: SocketAddr, token: &str) -> Result<Program> {
    // JSON is valid YAML.
    let webhook = json!({
        "url": format!("{}{WEBHOOK}?tlp=green&to=@federation&sector=energy", lab.client(UA).url()),
        "http_config": {"authorization": {"credentials": token}},
    });
    let config = json!({
        "route": {"receiver": "vatra", "group_wait": "0s", "group_interval": "1s", "repeat_interval": "1s"},
        "receivers": [{"name": "vatra", "webhook_configs": [webhook]}],
    });
    let config = lab.write("alertmanager.yml", &config.to_string())?;
    let storage = lab.dir().join("alertmanager");

    let process = Command::new("prometheus-alertmanager")
        .arg(format!("--config.file={config}"))
        .arg(format!("--storage.path={}", storage.display()))
        .arg(format!("--web.listen-address={address}"))
        .arg("--cluster.listen-address=")
        .stderr(Stdio::null())
        .spawn()?;
    Ok(Program(process))
}

/// Starts a Prometheus whose only rule always fires, and which sends to the Alertmanager at `address`.
fn start_prometheus(lab: &Lab, name: &str, address: SocketAddr) -> Result<Program> {
    let rule = json!({"alert": "Link", "expr": "vector(1)"});
    let rules = json!({"groups": [{"name": name, "interval": "500ms", "rules": [rule]}]});
    let config = json!({
        "rule_files": [lab.write(&format!("{name}.rules"), &rules.to_string())?],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [address]}]}]},
    });
    let config = lab.write(&format!("{name}.yml"), &config.to_string())?;
    let storage = lab.dir().join(name);

    // Each post is valid for four times the delay, which must outlast a stall of the machine.
    let process = Command::new("prometheus")
        .arg(format!("--config.file={config}"))
        .arg(format!("--storage.tsdb.path={}", storage.display()))
        .arg("--web.listen-address=127.0.0.1:0")
        .arg("--rules.alert.resend-delay=6s")
        .stderr(Stdio::null())
        .spawn()?;
    Ok(Program(process))
}

fn add_token(lab: &Lab) -> Result<String> {
    let command = "token add --name monitoring --role alarm-sender --may-address @federation";
    let added = lab.json(UA, command)?;
    Ok(text(&added, "token"))
}

#[test]
fn alarm_of_two_prometheus_replicas_stays_one_alert_across_a_restart() -> Result<()> {
    if !has_programs(&["prometheus", "prometheus-alertmanager"]) {
        return Ok(());
    }

    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let token = add_token(&lab)?;
    let address = lab.spare_address()?;
    let alertmanager = Client::new(address, "none");

    // Runs all three programs until a notification is complete. Returns the start of the alarm, and all alerts.
    let run = || -> Result<(Value, Vec<Value>)> {
        let _programs = [
            start_alertmanager(&lab, address, &token)?,
            start_prometheus(&lab, "first", address)?,
            start_prometheus(&lab, "second", address)?,
        ];
        lab.wait_until(SECONDS_MAX, "the second notification", || {
            let metric = r#"alertmanager_notifications_total{integration="webhook"} "#;
            let metrics = alertmanager.get("/metrics").map(|it| it.text);
            let metrics = metrics.unwrap_or_default();
            let count = metrics.lines().find_map(|line| line.strip_prefix(metric));
            Ok(count.is_some_and(|count| !["0", "1"].contains(&count)))
        })?;

        let mut alarms = alertmanager.read("/api/v2/alerts")?;
        Ok((alarms[0]["startsAt"].take(), lab.client(UA).alerts("")?))
    };

    let (first_start, before) = run()?;
    let (second_start, after) = run()?;
    assert_ne!(first_start, second_start);
    assert_eq!((before.len(), after.len()), (1, 1));
    assert_eq!(after[0]["status"], "active");
    Ok(())
}

#[test]
fn siblings_that_cannot_reach_each_other_agree_on_one_alert_and_on_its_ending() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]).with_site_size(2))?;
    let notify = |lab: &Lab, node: usize, status: &str| {
        let alarm = json!({"status": status, "labels": {"alertname": "Link"}, "startsAt": now(), "endsAt": now()});
        let client = lab.client(node);
        let response = client.post(WEBHOOK, &json!({"alerts": [alarm]}))?;
        response.expect_status(200)?;
        client.alerts("status=active")
    };

    // Each sibling is told another start while the other is down.
    lab.node_mut(1).kill()?;
    let id = text(&notify(&lab, 0, "firing")?[0], "id");
    notify(&lab, 0, "resolved")?;
    lab.node_mut(0).kill()?;
    lab.start(1)?;
    assert_eq!(notify(&lab, 1, "firing")?[0]["id"], id);

    // The resolution wins, and is not taken for the ending of a person, although it is the older version.
    lab.start(0)?;
    wait_for_alerts(&lab, lab.client(1), 0, 1)?;
    let second = text(&notify(&lab, 1, "firing")?[0], "id");

    lab.json(1, &format!("alert cancel {second}"))?;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;
    assert_eq!(notify(&lab, 0, "firing")?, [""; 0]);
    notify(&lab, 0, "resolved")?;
    lab.wait_until(SECONDS_MAX, "the next occurrence", || {
        Ok(notify(&lab, 1, "firing")?.len() == 1)
    })?;
    Ok(())
}

#[test]
fn alarm_of_a_real_alertmanager_fires_resolves_and_fires_again() -> Result<()> {
    if !has_programs(&["prometheus-alertmanager"]) {
        return Ok(());
    }

    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let address = lab.spare_address()?;
    let _alertmanager = start_alertmanager(&lab, address, &add_token(&lab)?)?;

    let report = |started: WallMs, ends: WallMs| {
        let alarm = json!([{
            "labels": {"alertname": "Frequency", "severity": "critical"},
            "annotations": {"summary": "Grid frequency out of range"},
            "startsAt": started,
            "endsAt": ends,
        }]);
        lab.wait_until(SECONDS_MAX, "Alertmanager", || {
            let response = Client::new(address, "none").post("/api/v2/alerts", &alarm);
            Ok(response.is_ok_and(|response| response.status == 200))
        })
    };

    let started = now();
    report(started, started.plus(600_000))?;
    let first = wait_for_alerts(&lab, lt, 1, 0)?.remove(0);
    assert_eq!(
        json!([first["title"], first["severity"], first["sectors"]]),
        json!(["Grid frequency out of range", "severe", ["energy"]])
    );
    assert_eq!(wait_for(&lab, ua, &["new"])?[0]["urgent"], true);

    report(started, now())?;
    wait_for_alerts(&lab, lt, 0, 1)?;
    report(now(), started.plus(600_000))?;
    assert_ne!(wait_for_alerts(&lab, lt, 1, 1)?[0]["id"], first["id"]);
    Ok(())
}

#[test]
fn notification_stays_at_home_and_revives_nothing_that_a_person_ended() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let hour_ago = WallMs(now().0 - 3_600_000);
    let alarm = |minute: u64, value: &str| {
        json!({
            "status": "firing", "labels": {"alertname": "Disk", "severity": "critical"},
            "annotations": {"description": value}, "startsAt": hour_ago.plus(minute * 60_000),
        })
    };
    let fire = |minute, value| {
        ua.post(WEBHOOK, &json!({"alerts": [alarm(minute, value)]}))?;
        ua.alerts("status=active")
    };

    let invalid = ua.post(
        WEBHOOK,
        &json!({"alerts": [alarm(0, ""), with(alarm(0, ""), json!({"startsAt": "soon"}))]}),
    )?;
    assert!(text(&invalid.expect_status(422)?, "detail").starts_with("alerts[1].startsAt"));
    assert_eq!(ua.alert_count()?, 0);

    let first = fire(1, "91 %")?.remove(0);
    assert_eq!(
        json!([first["tlp"], first["audience"]]),
        json!(["amber", ["UA"]])
    );
    acknowledge(ua, &text(&first, "id"))?;
    assert_eq!(fire(1, "92 %")?[0]["id"], first["id"]);
    wait_for(&lab, ua, &[])?;

    let elsewhere = ua.post(
        &format!("{WEBHOOK}?to=LT"),
        &json!({"alerts": [alarm(1, "92 %")]}),
    )?;
    elsewhere.expect_status(422)?;

    lab.json(UA, &format!("alert resolve {}", text(&first, "id")))?;
    assert_eq!(fire(1, "93 %")?, [""; 0]);
    assert_eq!(fire(0, "90 %")?, [""; 0]);

    assert_eq!(fire(2, "94 %")?, [""; 0]);

    let resolve = || {
        let resolved = with(alarm(2, ""), json!({"status": "resolved", "endsAt": now()}));
        ua.post(WEBHOOK, &json!({"alerts": [resolved]}))?
            .expect_status(200)
    };
    resolve()?;
    let second = text(&fire(2, "94 %")?[0], "id");
    assert_eq!(wait_for(&lab, ua, &["new"])?[0]["urgent"], true);

    lab.json(UA, &format!("erase {second} --reason mistake"))?;
    assert_eq!(fire(3, "95 %")?, [""; 0]);

    resolve()?;
    assert_eq!(fire(2, "96 %")?.len(), 1);
    Ok(())
}

#[test]
fn alarm_under_an_external_id_recurs_only_after_its_source_has_resolved_it() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let ua = lab.client(UA);
    let hour_ago = WallMs(now().0 - 3_600_000);
    let report = |minute: u64, status: Option<&str>| {
        let fields = json!({"source_modified": hour_ago.plus(minute * 60_000), "source_status": status, "body": minute.to_string()});
        ua.json(
            Method::PUT,
            "/api/v1/alerts/by-external-id/link",
            &with(alert("Link down", "green"), fields),
        )
    };

    let first = text(&report(1, None)?.expect_status(201)?, "id");
    assert_eq!(wait_for(&lab, ua, &["new"])?[0]["urgent"], true);
    report(2, Some("resolved"))?.expect_status(200)?;
    assert_eq!(report(1, None)?.expect_status(200)?["changed"], false);

    let second = text(&report(3, None)?.expect_status(201)?, "id");
    assert_ne!(first, second);
    assert_eq!(
        report(2, Some("resolved"))?.expect_status(200)?["changed"],
        false
    );
    assert_eq!(report(4, None)?.expect_status(200)?["id"], second);

    lab.json(UA, &format!("alert cancel {second}"))?;
    report(5, None)?.expect_status(409)?;
    report(6, Some("resolved"))?.expect_status(200)?;
    assert_eq!(ua.alert(&second)?["status"], "cancelled");

    let third = text(&report(7, None)?.expect_status(201)?, "id");
    lab.json(UA, &format!("erase {third} --reason mistake"))?;
    assert!(report(8, None)?.status >= 400);
    assert_eq!(ua.alerts("status=active")?, [""; 0]);
    Ok(())
}

fn alarm(status: &str, name: &str) -> Value {
    let start = "2026-01-01T00:00:00Z";
    let end = "2026-01-02T00:00:00Z";
    json!({"status": status, "labels": {"alertname": name}, "startsAt": start, "endsAt": end})
}

#[test]
fn alarm_sender_pages_other_members_only_if_its_token_names_them() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT", "PL"]))?;
    lab.start(UA)?;

    let tokens = [
        ("own", [200, 422, 422, 422]),
        ("named --may-address LT", [200, 200, 422, 422]),
        ("any --may-address @federation", [200; 4]),
    ];
    for (options, statuses) in tokens {
        let sender = lab.token(UA, &format!("--role alarm-sender --name {options}"))?;

        for (to, status) in ["UA", "LT", "@all", "@federation"]
            .into_iter()
            .zip(statuses)
        {
            let alarm = alarm("firing", &format!("{options} {to}"));
            let path = format!("/api/v1/imports/alertmanager?to={to}");
            sender
                .post(&path, &json!({"alerts": [alarm]}))?
                .expect_status(status)?;
        }
    }
    Ok(())
}

#[test]
fn alarm_sender_resolves_the_copy_that_a_person_has_readdressed() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    lab.start(UA)?;
    let ua = lab.client(UA);
    let sender = lab.token(UA, "--role alarm-sender --name own")?;

    let notify = |status: &str| {
        let alarm = alarm(status, "Disk");
        let path = "/api/v1/imports/alertmanager";
        sender
            .post(path, &json!({"alerts": [alarm]}))?
            .expect_status(200)
    };

    notify("firing")?;
    let id = text(&ua.alerts("status=active")?[0], "id");
    let readdressed = ua.post(
        &format!("/api/v1/alerts/{id}/readdress"),
        &json!({"audience": ["LT"]}),
    )?;
    let copy = text(&readdressed.json(), "id");

    notify("resolved")?;
    assert_eq!(ua.alert(&copy)?["status"], "resolved");
    Ok(())
}
