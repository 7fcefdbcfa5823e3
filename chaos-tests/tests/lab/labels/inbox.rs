//! The labels and audiences of inbox submissions, and submissions that would change an existing alert.

use chaos_tests::lab::{Client, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use super::{UA, lone_node, token, wait_audited};

const RED: &str = "marking-definition--5e57c739-391a-4eb3-b6be-7d15ca92d5ed";
const CLEAR: &str = "marking-definition--613f2e26-407d-48c7-9eca-b8e91df99dc9";

/// Returns the version of one STIX indicator that was modified on `day`.
fn indicator(name: &str, day: u8, marking: &str) -> Value {
    json!({
        "type": "indicator", "spec_version": "2.1", "id": "indicator--8e2e2d2b-17d4-4cbf-938f-98ee46b3cd3f", "name": name,
        "created": "2026-01-01T00:00:00.000Z", "modified": format!("2026-01-{day:02}T00:00:00.000Z"),
        "valid_from": "2026-01-01T00:00:00Z", "pattern_type": "stix", "pattern": "[domain-name:value = 'bad.example']",
        "object_marking_refs": [marking],
    })
}

/// Submits `object` and returns the submission id.
fn submit(tool: &Client, object: Value) -> anyhow::Result<String> {
    let headers = [
        ("content-type", "application/taxii+json;version=2.1"),
        ("accept", "*/*"),
    ];
    let envelope = json!({"objects": [object]}).to_string().into_bytes();
    let status = tool.send_with(
        Method::POST,
        "/api/ops/collections/inbox/objects/",
        &headers,
        envelope,
    )?;
    Ok(text(&status.expect_status(202)?, "id"))
}

fn release(
    reviewer: &Client,
    submission: &str,
    audience: &str,
    status: u16,
) -> anyhow::Result<Value> {
    reviewer
        .post(
            &format!("/api/v1/inbox/{submission}/release"),
            &json!({"audience": [audience]}),
        )?
        .expect_status(status)
}

#[test]
fn submission_cannot_overwrite_or_relabel_a_restricted_alert() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let platform = token(&lab, UA, "platform --role subscriber --tlp red")?;
    let wallboard = token(&lab, UA, "wallboard --role subscriber --tlp clear")?;
    let junior = token(&lab, UA, "junior --role contributor --tlp green")?;

    let released = release(
        ua,
        &submit(&platform, indicator("Secret", 1, RED))?,
        "LT",
        200,
    )?;
    let id = released["alerts"][0].as_str().unwrap_or_default();
    let mut withdrawal = indicator("Harmless", 3, CLEAR);
    withdrawal["revoked"] = true.into();

    for (object, action) in [
        (indicator("Harmless", 2, CLEAR), "update"),
        (withdrawal, "cancel"),
    ] {
        let submission = submit(&wallboard, object)?;
        let shown = lab.cli(UA).run(["inbox", "show", &submission])?.stdout;
        assert!(
            shown.contains(&format!("would {action} existing alert {id}"))
                && shown.contains("cannot be released"),
            "{shown}"
        );
        assert_eq!(release(ua, &submission, "LT", 403)?["field"], "tlp");

        let preview = junior.read(&format!("/api/v1/inbox/{submission}"))?;
        let seen = json!([preview, release(&junior, &submission, "LT", 409)?]).to_string();
        assert!(!seen.contains(id) && !seen.contains("Secret"), "{seen}");
    }

    let state = || {
        ua.alert(id)
            .map(|view| json!([view["title"], view["tlp"], view["status"]]))
    };
    assert_eq!(state()?, json!(["Secret", "red", "active"]));
    wait_audited(&lab, UA, &["forbidden", id, "from=red", "to=clear"])?;

    let submission = submit(&platform, indicator("Revised", 4, CLEAR))?;
    let target = ua.get(&format!("/api/v1/inbox/{submission}"))?.json()["changes"][0].take();
    assert_eq!(
        json!([
            target["id"],
            target["tlp"],
            target["draft_tlp"],
            target["refusal"]
        ]),
        json!([id, "red", "clear", null])
    );
    release(ua, &submission, "@all", 409)?;
    assert_eq!(
        release(ua, &submission, "LT", 200)?["kept"][id],
        json!(["tlp"])
    );
    assert_eq!(state()?, json!(["Revised", "red", "active"]));
    assert!(!junior.get("/api/v1/inbox")?.text.contains(id));
    Ok(())
}

#[test]
fn submission_is_bound_by_the_submitting_token() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let tool = token(
        &lab,
        UA,
        "tool --role subscriber --tlp clear --may-address LT",
    )?;
    let submission = submit(&tool, indicator("First", 1, RED))?;
    assert_eq!(release(ua, &submission, "PL", 403)?["field"], "audience");
    assert_eq!(ua.alert_count()?, 0);

    let first = release(ua, &submission, "LT", 200)?;
    let second = release(ua, &submit(&tool, indicator("Second", 2, RED))?, "LT", 200)?;
    assert_eq!(
        first["alerts"], second["alerts"],
        "a tool may revise its own submission"
    );
    Ok(())
}

#[test]
fn each_draft_is_announced_and_released_with_its_own_audience() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let ua = lab.client(UA);
    let tool = token(&lab, UA, "tool --role subscriber --tlp red")?;
    let junior = token(&lab, UA, "junior --role contributor --tlp green")?;
    let mut secret = indicator("Secret", 1, RED);
    secret["id"] = "indicator--8e2e2d2b-17d4-4cbf-938f-000000000002".into();
    secret["pattern"] = "[domain-name:value = 'secret.example']".into();

    let bundle = json!({"type": "bundle", "objects": [indicator("Open", 1, CLEAR), secret]})
        .to_string()
        .into_bytes();
    let headers = [
        ("content-type", "application/stix+json; version=2.1"),
        ("accept", "*/*"),
    ];
    let status = tool.send_with(
        Method::POST,
        "/api/ops/collections/inbox/objects/",
        &headers,
        bundle,
    )?;
    let status = format!(
        "/api/ops/status/{}/",
        text(&status.expect_status(202)?, "id")
    );

    let waiting = |client: &Client| {
        client
            .get("/api/v1/attention")
            .map(|it| it.json()["inbox"][0]["drafts"].clone())
    };
    assert_eq!(
        json!([waiting(ua)?, waiting(&junior)?, waiting(&tool)?]),
        json!([2, 1, null])
    );
    for command in [&["duty"][..], &["duty", "handover"]] {
        let shown = lab.cli(UA).run(command)?.stdout;
        assert!(
            shown.contains("Inbox: 2 drafts from tool") && !shown.contains("Secret"),
            "{shown}"
        );
    }
    assert!(!ua.doctor()?.contains("old-copy"));

    let items = ua.get("/api/v1/inbox")?.json()["items"].take();
    let [open, secret] = [0, 1].map(|index| text(&items[index], "id"));
    ua.post(&format!("/api/v1/inbox/{secret}/release"), &json!({}))?
        .expect_status(422)?;

    let open = junior
        .post(&format!("/api/v1/inbox/{open}/release"), &json!({}))?
        .expect_status(200)?;
    let status = tool
        .send_with(Method::GET, &status, &[("accept", "*/*")], Vec::new())?
        .expect_status(200)?;
    assert_eq!(
        json!([
            status["status"],
            status["success_count"],
            status["pending_count"]
        ]),
        json!(["pending", 1, 1])
    );

    let secret = release(ua, &secret, "LT", 200)?;
    let audience = |it: &Value| {
        ua.alert(it["alerts"][0].as_str().unwrap_or_default())
            .map(|it| it["audience"].clone())
    };
    assert_eq!(
        json!([audience(&open)?, audience(&secret)?, waiting(ua)?]),
        json!([null, ["LT", "UA"], null])
    );
    Ok(())
}

#[test]
fn inbox_follows_the_raised_label_and_the_erasure_of_an_alert() -> anyhow::Result<()> {
    let lab = lone_node()?;
    let admin = lab.client(UA);
    let reviewer = token(&lab, UA, "reviewer --role contributor --tlp green")?;
    let shows = |client: &Client, word: &str| -> anyhow::Result<bool> {
        Ok(client.get("/api/v1/inbox")?.text.contains(word))
    };

    let first = submit(admin, indicator("Informant", 1, CLEAR))?;
    let released = release(admin, &first, "LT", 200)?;
    let id = released["alerts"][0].as_str().unwrap_or_default();
    assert!(shows(&reviewer, "Informant")?);
    admin.update(id, &json!({"tlp": "red"}))?;
    let update = submit(admin, indicator("Informant again", 2, CLEAR))?;
    assert!(!shows(&reviewer, "Informant")?);
    reviewer
        .get(&format!("/api/v1/inbox/{update}"))?
        .expect_status(404)?;

    assert!(shows(admin, "Informant again")?);
    lab.run(UA, &format!("erase {id} --reason personal"))?;
    lab.wait_until(super::SECONDS_MAX, "the removal of the drafts", || {
        Ok(!shows(admin, "Informant")?)
    })?;
    Ok(())
}
