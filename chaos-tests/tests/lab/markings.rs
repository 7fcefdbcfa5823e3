//! Derived output carries the strictest TLP label of its content, or only the alert's code.

use std::fs;

use anyhow::Result;
use chaos_tests::clients::{browser_command, run};
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::erasure::alert;
use crate::exercises::lab_with_exercise;

const UA: usize = 0;
const LT: usize = 1;

fn sealed(title: &str, tlp: &str) -> Value {
    let mut draft = alert(title);
    draft["tlp"] = tlp.into();
    draft["audience"] = json!(["LT"]);
    draft
}

fn stdout(lab: &Lab, command: &str) -> Result<String> {
    Ok(lab.run(UA, command)?.stdout)
}

#[test]
fn console_prints_strictest_label_and_notifies_by_code() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let Some(mut desk) = browser_command("markings.py", &[], &[lab.client(UA), lab.client(LT)])
    else {
        return Ok(());
    };
    run(&mut desk).map(drop)
}

/// Runs a browser test with the nodes of UA and LT, in a federation that also has PL.
fn run_with_three_members(script: &str) -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let clients = [lab.client(UA), lab.client(LT)];
    match browser_command(script, &[], &clients) {
        Some(mut desk) => run(&mut desk).map(drop),
        None => Ok(()),
    }
}

#[test]
fn console_publishes_with_restrictions_and_follows_the_call_list() -> Result<()> {
    run_with_three_members("calls.py")
}

#[test]
fn console_actions_cover_what_they_show() -> Result<()> {
    run_with_three_members("actions.py")
}

#[test]
fn console_forms_lose_no_input_and_write_once() -> Result<()> {
    run_with_three_members("forms.py")
}

#[test]
fn duty_summary_and_handover_carry_strictest_label() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let expect = |label: &str, content: &str| -> Result<()> {
        let summary = stdout(&lab, "duty")?;
        let handover = stdout(&lab, "duty handover")?;
        assert!(
            summary.starts_with(&format!("{label}\n")) && summary.contains(content),
            "{summary}"
        );
        assert!(
            handover.starts_with(&format!("# {label} ")) && handover.contains(content),
            "{handover}"
        );
        assert_eq!(handover.lines().last(), Some(label));
        Ok(())
    };
    lab.client(UA).publish(&alert("Outage"))?;
    expect("TLP:GREEN", "Outage")?;

    let contact = json!({"name": "Vault", "tlp": "amber", "audience": ["UA"], "phones": [{"number": "+37055500100"}]});
    lab.client(LT)
        .post("/api/v1/contacts", &contact)?
        .expect_status(201)?;
    lab.wait_until(30, "the contact", || {
        Ok(stdout(&lab, "contact list")?.contains("[AMBER] Vault"))
    })?;
    expect("TLP:AMBER", "[AMBER] Vault")?;

    lab.client(UA).publish(&sealed("Mole", "red"))?;
    expect("TLP:RED", "[RED] Mole")?;
    let duty = lab.json(UA, "duty")?;
    assert_eq!(
        [
            &duty["tlp"],
            &duty["incidents"][0]["tlp"],
            &duty["on_call"][0]["tlp"]
        ],
        ["red", "red", "amber"]
    );
    Ok(())
}

#[test]
fn listings_and_feeds_carry_label_and_diagnostics_have_no_content() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(UA);
    let mut draft = sealed("Mole", "amber");
    draft["indicators"] = json!([{"iid": "1", "type": "domain", "value": "mole.example"}]);
    let id = ua.publish(&draft)?.id;
    ua.update(&id, &json!({"tlp": "red"}))?;
    ua.publish(&alert("Outage"))?;
    for (command, expected) in [
        ("alert list".to_owned(), "[RED] Mole"),
        (format!("alert show {id}"), "[RED] Mole"),
        (format!("alert show {id} --history"), "TLP:RED\n"),
        (format!("alert indicators {id}"), "TLP:RED\n"),
        (format!("alert indicators {id} --csv"), ",TLP:RED,"),
        (format!("alert indicators {id} --json"), r#""tlp": "red""#),
    ] {
        let output = stdout(&lab, &command)?;
        assert!(output.contains(expected), "{command}: {output}");
    }

    let feed = |path: &str| ua.send_with(Method::GET, path, &[], Vec::new());
    let atom = feed("/feeds/cap.atom")?.text;
    let (head, entries) = atom.split_once("<entry>").unwrap_or_default();
    assert!(
        head.contains("<rights>TLP:RED<") && entries.contains("<title>TLP:RED Mole<"),
        "{atom}"
    );
    // The MISP feed replaces a TLP:RED alert with a TLP:AMBER placeholder.
    for (path, label) in [
        ("/feeds/cap.atom", "TLP:RED"),
        ("/feeds/misp/hashes.csv", "TLP:AMBER"),
    ] {
        assert_eq!(feed(path)?.tlp, label, "{path}");
    }

    let reports = ["/api/v1/doctor", "/api/v1/status", "/metrics"]
        .map(|path| ua.get(path).map(|report| report.text));
    for report in reports.into_iter().chain([Ok(lab.diagnostics())]) {
        assert!(!report?.to_lowercase().contains("mole"));
    }
    Ok(())
}

#[test]
fn exercise_report_carries_strictest_label_of_alerts_and_script() -> Result<()> {
    let lab = lab_with_exercise()?;
    let [script, page] =
        ["script.toml", "report.html"].map(|name| lab.dir().join(name).display().to_string());
    let expect = |options: &str, tlp: &str| -> Result<()> {
        let command = format!("exercise report lantern --out {page}{options}");
        let label = format!("TLP:{}", tlp.to_uppercase());
        assert_eq!(stdout(&lab, &command)?.lines().next(), Some(&*label));
        assert_eq!(lab.json(UA, &command)?["tlp"], tlp);

        let html = fs::read_to_string(&page)?;
        assert!(
            html.contains(&format!("<title>{label} "))
                && html.contains(&format!("\"marking\">{label}<")),
            "{html}"
        );
        Ok(())
    };
    expect("", "green")?;

    let mut draft = alert("Blackout");
    draft["exercise"] = "lantern".into();
    draft["tlp"] = "amber".into();
    lab.client(UA).publish(&draft)?;
    expect("", "amber")?;

    let step = r#"id = "mole", at = "1h", member = "UA", title = "Mole", tlp = "red", severity = "minor", sectors = ["energy"]"#;
    fs::write(&script, format!("inject = [{{ {step} }}]"))?;
    expect(&format!(" --script {script}"), "red")?;
    assert!(
        stdout(&lab, &format!("exercise status lantern --script {script}"))?.contains("[RED] ")
    );
    Ok(())
}
