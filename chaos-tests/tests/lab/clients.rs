//! Third-party clients that know the API only from its OpenAPI document, and the console in a browser.
//!
//! Schemathesis sends valid and invalid requests, and a generated client runs a duty desk workflow. `make test-all`
//! installs the tools. Without them, these tests are skipped.

use std::fs;
use std::process::Command;

use chaos_tests::clients::{browser_command, run, source_path, tools_dir};
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::json;

fn lab() -> anyhow::Result<Lab> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    client.publish(&json!({
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
    }))?;
    client
        .post(
            "/api/v1/contacts",
            &json!({"name": "Duty desk", "tlp": "green"}),
        )?
        .expect_status(201)?;
    Ok(lab)
}

#[test]
fn api_conforms_to_openapi_document() -> anyhow::Result<()> {
    let Some(programs) = tools_dir() else {
        return Ok(());
    };

    let lab = lab()?;
    let scratch = tempfile::tempdir()?;
    let client = lab.client(0);
    run(Command::new(programs.join("st"))
        .arg("--config-file")
        .arg(source_path("clients/schemathesis.toml"))
        .args([
            "run",
            &format!("{}/api/v1/openapi.json", client.url()),
            "--max-examples",
            "10",
            "--warnings",
            "off",
        ])
        .arg("--header")
        .arg(format!("Authorization: Bearer {}", client.token()))
        // Otherwise the client searches the whole environment for a proxy before each request.
        .env("no_proxy", "127.0.0.1")
        .env("PYTHONPATH", source_path("clients"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(scratch.path()))?;
    Ok(())
}

#[test]
fn generated_client_runs_duty_desk_workflow() -> anyhow::Result<()> {
    let Some(programs) = tools_dir() else {
        return Ok(());
    };

    let lab = lab()?;
    let scratch = tempfile::tempdir()?;
    let client = lab.client(0);
    fs::write(
        scratch.path().join("vatra.json"),
        client.get("/api/v1/openapi.json")?.text,
    )?;
    run(Command::new(programs.join("openapi-python-client"))
        .args([
            "generate",
            "--path",
            "vatra.json",
            "--meta",
            "none",
            "--output-path",
            "vatra_client",
        ])
        .current_dir(scratch.path()))?;

    run(Command::new(programs.join("python"))
        .arg(source_path("clients/generated.py"))
        .args([&client.url(), client.token()])
        .env("PYTHONPATH", scratch.path())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(scratch.path()))?;
    Ok(())
}

#[test]
fn two_duty_desks_use_console_in_browser() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let Some(mut desks) = browser_command("console.py", &[], &[lab.client(0), lab.client(1)])
    else {
        return Ok(());
    };

    lab.client(0).publish(&json!({
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
    }))?;
    lab.wait_alert_count(1, 20)?;
    run(&mut desks)?;
    Ok(())
}

#[test]
fn open_alert_page_equals_a_fresh_one() -> anyhow::Result<()> {
    // The script restarts a node, so it runs the nodes itself.
    let lab = Lab::empty(3, None)?;
    let binary = lab.binary().display().to_string();
    let base_port = lab.addresses(0).0.port().to_string();
    let seed = std::env::var("CONSOLE_SEED").unwrap_or_else(|_| "1".to_owned());

    if let Some(mut page) = browser_command("live_page.py", &[&binary, &base_port, &seed], &[]) {
        run(&mut page)?;
    }
    Ok(())
}

#[test]
fn console_shows_and_settles_what_is_wrong_in_the_roster() -> anyhow::Result<()> {
    // The script restarts the nodes, so it runs them itself.
    let lab = Lab::empty(2, None)?;
    let binary = lab.binary().display().to_string();
    let base_port = lab.addresses(0).0.port().to_string();

    if let Some(mut page) = browser_command("roster.py", &[&binary, &base_port], &[]) {
        run(&mut page)?;
    }
    Ok(())
}

#[test]
fn console_edits_a_contact_with_its_numbers_and_shifts() -> anyhow::Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    if let Some(mut page) = browser_command("contacts.py", &[], &[lab.client(0)]) {
        run(&mut page)?;
    }
    Ok(())
}

#[test]
fn calls_in_the_console_pause_and_end_the_pages() -> anyhow::Result<()> {
    // The script configures the nodes, so it runs them itself.
    let lab = Lab::empty(3, None)?;
    let binary = lab.binary().display().to_string();
    let base_port = lab.addresses(0).0.port().to_string();

    if let Some(mut page) = browser_command("paging.py", &[&binary, &base_port], &[]) {
        run(&mut page)?;
    }
    Ok(())
}

#[test]
fn two_duty_desks_work_an_incident_across_a_partition() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let Some(mut desks) = browser_command("incident.py", &[], &[lab.client(0), lab.client(1)])
    else {
        return Ok(());
    };

    let data = source_path("../crates/service/vatra-formats/data");
    for feed in [
        "kev/kev-extract.json",
        "misp/wiper.json",
        "misp/espionage.json",
    ] {
        let path = data.join(feed).display().to_string();
        let import = [
            "alert",
            "import",
            path.as_str(),
            "--unlabelled-tlp",
            "clear",
            "--include-unpublished",
        ];
        lab.cli(1).run(import)?.expect_code(0)?;
    }

    run(&mut desks)?;
    Ok(())
}
