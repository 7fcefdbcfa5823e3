//! Alerts that monitoring systems raise: through a real Alertmanager, and under an external ID.

use std::process::{Child, Command, Stdio};

use chaos_tests::prerequisites::has_programs;
use vatra_protocol::WallMs;

use super::paging::{now, write};
use super::*;

const WEBHOOK: &str = "/api/v1/imports/alertmanager";

struct Alertmanager(Child);

impl Drop for Alertmanager {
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

#[test]
fn alarm_of_a_real_alertmanager_fires_resolves_and_fires_again() -> Result<()> {
    if !has_programs(&["prometheus-alertmanager"]) {
        return Ok(());
    }

    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let lt = lab.client(LT);
    let token = text(
        &vatra(&lab, UA, "token add --name monitoring --role contributor")?,
        "token",
    );

    // JSON is valid YAML.
    let webhook = json!({
        "url": format!("{}{WEBHOOK}?tlp=green&to=@federation&sector=energy", ua.url()),
        "http_config": {"authorization": {"credentials": token}},
    });
    let config = json!({
        "route": {"receiver": "vatra", "group_wait": "0s", "group_interval": "1s", "repeat_interval": "1s"},
        "receivers": [{"name": "vatra", "webhook_configs": [webhook]}],
    });
    let address = lab.spare_address()?;
    let process = Command::new("prometheus-alertmanager")
        .arg(format!(
            "--config.file={}",
            write(&lab, "alertmanager.yml", &config.to_string())?
        ))
        .arg(format!(
            "--storage.path={}",
            lab.dir().join("alertmanager").display()
        ))
        .arg(format!("--web.listen-address={address}"))
        .arg("--cluster.listen-address=")
        .stderr(Stdio::null())
        .spawn()?;
    let _alertmanager = Alertmanager(process);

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

    vatra(&lab, UA, &format!("alert resolve {}", text(&first, "id")))?;
    assert_eq!(fire(1, "93 %")?, [""; 0]);
    assert_eq!(fire(0, "90 %")?, [""; 0]);

    let second = fire(2, "94 %")?.remove(0);
    vatra(
        &lab,
        UA,
        &format!("erase {} --reason mistake", text(&second, "id")),
    )?;
    let repeat = ua.post(WEBHOOK, &json!({"alerts": [alarm(2, "95 %")]}))?;
    repeat.expect_status(200)?;
    assert_eq!(ua.alerts("status=active")?, [""; 0]);

    // A later start replaces an occurrence whose end was never reported.
    let third = fire(3, "96 %")?.remove(0);
    let active = fire(4, "97 %")?;
    assert!(active.len() == 1 && active[0]["id"] != third["id"]);

    // The same start after a resolution is a late retry at first, and then an alarm that has resumed.
    let resolved = with(alarm(4, ""), json!({"status": "resolved", "endsAt": now()}));
    ua.post(WEBHOOK, &json!({"alerts": [resolved]}))?
        .expect_status(200)?;
    wait_for(&lab, ua, &[])?;
    lab.wait_until(SECONDS_MAX, "the resumed alarm", || {
        Ok(fire(4, "98 %")?.len() == 1)
    })?;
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

    vatra(&lab, UA, &format!("alert cancel {second}"))?;
    report(5, None)?.expect_status(409)?;
    report(6, Some("resolved"))?.expect_status(200)?;
    assert_eq!(ua.alert(&second)?["status"], "cancelled");

    let third = text(&report(7, None)?.expect_status(201)?, "id");
    vatra(&lab, UA, &format!("erase {third} --reason mistake"))?;
    assert!(report(8, None)?.status >= 400);
    assert_eq!(ua.alerts("status=active")?, [""; 0]);
    Ok(())
}
