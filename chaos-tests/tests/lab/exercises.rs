//! Exercises on real nodes.

use anyhow::Result;
use chaos_tests::lab::{Lab, LabConfig, Start, Topology};
use serde_json::json;
use vatra_client::reqwest::Method;

use crate::erasure::alert;

const UA: usize = 0;
const PL: usize = 1;
const LT: usize = 2;

/// Starts an exercise between UA and LT. PL relays between them without taking part.
pub(crate) fn lab_with_exercise() -> Result<Lab> {
    let lab = Lab::running(&LabConfig::of(&["UA", "PL", "LT"]).with_topology(Topology::Line))?;
    lab.json(UA, "exercise start lantern --members LT --until 1h")?;
    lab.wait_until(30, "exercise", || {
        Ok(lab.json(LT, "exercise status")?[0]["name"] == "LANTERN")
    })?;
    Ok(lab)
}

#[test]
fn exercise_alert_fetched_at_startup_is_confirmed() -> Result<()> {
    let mut lab = lab_with_exercise()?;
    lab.node_mut(LT).stop()?;
    let mut draft = alert("Blackout");
    draft["exercise"] = "lantern".into();
    let id = lab.client(UA).publish(&draft)?.id;

    lab.start(LT)?;
    lab.wait_until(60, "arrival", || {
        Ok(lab.client(UA).alert(&id)?["responses"]["LT"]["received_at"].is_string())
    })?;
    Ok(())
}

#[test]
fn exercise_alerts_are_opt_in_and_marked() -> Result<()> {
    let mut lab = lab_with_exercise()?;
    let mut draft = alert("Blackout");
    draft["exercise"] = "lantern".into();
    let id = lab.client(LT).publish(&draft)?.id;
    lab.wait_until(30, "arrival", || {
        Ok(lab.client(LT).alert(&id)?["responses"]["UA"]["received_at"].is_string())
    })?;
    lab.node_mut(UA).stop()?;
    lab.json(UA, "fsck")?;
    lab.start(UA)?;

    let ua = lab.client(UA);
    let real = ua.publish(&alert("Real"))?.id;
    let read = |path: &str| {
        ua.send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())
            .map(|response| response.text)
    };
    for path in [
        "/api/v1/alerts",
        "/api/v1/board",
        "/api/v1/duty",
        "/api/ops/collections/alerts/objects/",
        "/feeds/cap.atom",
        "/feeds/misp/manifest.json",
    ] {
        let text = read(path)?;
        assert!(
            text.contains("Real") && !text.contains("Blackout"),
            "{path}: {text}"
        );
    }

    let platform = lab.token(
        UA,
        "--name platform --role subscriber --tlp amber --exercises",
    )?;
    for (path, mark) in [
        ("/api/v1/alerts?exercise=lantern", r#""name":"LANTERN""#),
        (
            "/api/exercise/collections/alerts/objects/",
            "exercise:LANTERN",
        ),
        ("/feeds/exercise/misp/manifest.json", "exercise:LANTERN"),
        (
            &format!("/feeds/exercise/cap/{id}.xml"),
            "<status>Exercise<",
        ),
    ] {
        let text = platform
            .send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?
            .text;
        assert!(
            text.contains("EXERCISE Blackout") && text.contains(mark) && !text.contains("Real"),
            "{path}: {text}"
        );
    }

    let stream = ua.follow(Start::First)?;
    stream.wait(30, "the real alert", |events| {
        format!("{events:?}").contains(&real)
    })?;
    assert!(!format!("{:?}", stream.events()).contains(&id));

    assert!(!lab.client(PL).has_alert(&id)?);
    lab.client(PL)
        .post("/api/v1/alerts", &draft)?
        .expect_status(404)?;
    lab.client(LT)
        .post(
            &format!("/api/v1/alerts/{id}/readdress"),
            &json!({"audience": ["@federation"]}),
        )?
        .expect_status(422)?;
    lab.cli(LT)
        .run(["exercise", "stop", "lantern"])?
        .expect_code(1)?;
    lab.json(UA, "exercise stop lantern")?;
    ua.post("/api/v1/alerts", &draft)?
        .expect_status(409)
        .map(drop)
}

const SCRIPT: &str = r#"
cut = [{ id = "cable", at = "0s", member = "UA", for = "5m", reason = "An anchor" }]

[[inject]]
id = "grid"
at = "0s"
member = "UA"
title = "Grid <down>"
severity = "severe"
sectors = ["energy"]
targets = ["received by LT within 1 minute", "acknowledged by all within 2h"]
answers.LT = { acknowledged = "10s", assessed = "20s", assessment = "affected", note = "Ours too" }

[[inject]]
id = "rail"
at = "1m"
member = "LT"
title = "Signals"
severity = "minor"
sectors = ["transport"]
"#;

#[test]
fn exercise_script_runs_and_report_scores_targets() -> Result<()> {
    let lab = lab_with_exercise()?;
    let [script, page] =
        ["script.toml", "report.html"].map(|name| lab.dir().join(name).display().to_string());
    std::fs::write(&script, SCRIPT)?;
    lab.cli(UA)
        .run(["exercise", "run", "lantern", &script])?
        .expect_code(1)?;
    lab.json(UA, "exercise skip lantern rail")?;

    for node in [UA, LT, UA] {
        lab.run(
            node,
            &format!("exercise run lantern {script} --speed 60 --allow-cuts 1m"),
        )?;
    }

    lab.json(UA, "exercise pause lantern")?;
    let report = || {
        lab.json(
            UA,
            &format!("exercise report lantern --script {script} --out {page}"),
        )
    };
    lab.wait_until(30, "response", || {
        Ok(report()?["injects"][0]["members"]["LT"]["comments"] == json!(["Ours too"]))
    })?;

    let report = report()?;
    let page = std::fs::read_to_string(&page)?;
    assert_eq!(
        [0, 1].map(|nth| &report["injects"][0]["targets"][nth]["result"]),
        ["missed", "met"],
        "{report}"
    );
    assert_eq!(&report["not_played"], &json!({"rail": "skipped"}));
    assert_eq!(&report["injects"][1], &json!(null));
    assert!(
        report["cuts"][0]["to"]["time"].as_u64() >= Some(299_000)
            && page.contains("EXERCISE Grid &#60;down&#62;")
    );
    assert_eq!(
        report["generated"]["time"],
        lab.json(UA, "exercise report lantern")?["generated"]["time"],
        "the exercise clock is paused"
    );
    Ok(())
}
