//! Credentials: sessions, the expiry and site-wide revocation of tokens, the helper token, and single sign-on.

use std::fs;

use anyhow::{Context, ensure};
use chaos_tests::clients::{browser_command, run};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream::Start;
use chaos_tests::lab::{Client, Lab, LabConfig, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::site_lab::SiteLab;

/// Opens a console session with the token of `client`.
fn session(client: &Client) -> anyhow::Result<Client> {
    let code = json!({"code": client.post("/api/v1/login-codes", &json!({}))?.expect_status(200)?["code"]});
    let secret = text(
        &client
            .with_token("")
            .post("/login", &code)?
            .expect_status(200)?,
        "token",
    );
    client
        .with_token("")
        .post("/login", &code)?
        .expect_status(401)?;
    Ok(client.with_token(&secret))
}

fn is_rejected(client: &Client) -> anyhow::Result<bool> {
    Ok(client.get("/api/v1/me")?.status == 401)
}

fn listed(site: &SiteLab, node: usize, name: &str) -> anyhow::Result<Value> {
    let tokens: Vec<Value> = serde_json::from_str(&site.run(node, "token list --json")?)?;
    tokens
        .into_iter()
        .find(|token| token["name"] == name)
        .context("the token is not listed")
}

#[test]
fn session_survives_a_restart_and_ends_with_sign_out_or_its_token() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let desk = site.token(0, "desk", "contributor", "amber")?;
    assert_eq!(listed(&site, 0, "desk")?["last_used"], Value::Null);

    let first = session(&desk)?;
    let second = session(&desk)?;
    ensure!(
        first.token() != desk.token()
            && first.get("/api/v1/me")?.expect_status(200)?["clearance"] == "amber"
    );

    first
        .post("/api/v1/login-codes", &json!({}))?
        .expect_status(403)?;
    first
        .send_with(Method::DELETE, "/api/v1/session", &[], Vec::new())?
        .expect_status(200)?;
    site.lab.node_mut(0).kill()?;
    site.lab.start(0)?;
    ensure!(
        is_rejected(&first)?
            && !is_rejected(&second)?
            && listed(&site, 0, "desk")?["last_used"].is_string()
    );

    site.run(0, "token remove desk")?;
    ensure!(is_rejected(&second)?);
    Ok(())
}

#[test]
fn expired_token_is_rejected_audited_and_loses_its_streams() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let token = site.run(
        0,
        "token add --name guest --role subscriber --expires-in 8s",
    )?;
    let guest = site.client(0).with_token(token.trim());
    let stream = guest.follow(Start::Now)?;
    site.wait("the end of the stream", || Ok(stream.ended().is_some()))?;
    ensure!(text(&guest.get("/api/v1/me")?.expect_status(401)?, "detail").contains("expired"));
    assert_eq!(listed(&site, 0, "guest")?["state"], "expired");
    ensure!(
        site.lab
            .cli(0)
            .run(["doctor"])?
            .stdout
            .contains("token-expiry")
    );

    site.wait("the audit line", || {
        Ok(site.run(0, "audit export")?.contains("expired token"))
    })
}

#[test]
fn site_revocation_reaches_a_stopped_node_and_pauses_sinks() -> anyhow::Result<()> {
    let mut site = SiteLab::start(3)?;
    let receiver = Receiver::start()?;
    let tokens: Vec<Client> = (0..3)
        .map(|node| site.token(node, "soar", "admin", "red"))
        .collect::<Result<_, _>>()?;
    site.add_sink(&tokens[1], "soar", &receiver, "red")?;

    let session = session(&tokens[1])?;
    site.lab.node_mut(2).stop()?;
    site.run(0, "token remove soar --site")?;
    ensure!(is_rejected(&tokens[0])?);

    site.wait("the revocation at the running node", || {
        Ok(is_rejected(&tokens[1])? && is_rejected(&session)?)
    })?;
    site.wait("the pause", || {
        Ok(site
            .lab
            .cli(0)
            .run(["sink", "list", "--json"])?
            .stdout
            .contains("token that created it"))
    })?;

    site.lab.start(2)?;
    site.wait("the revocation at the restarted node", || {
        is_rejected(&tokens[2])
    })?;
    site.wait("the listing", || {
        Ok(listed(&site, 2, "soar")?["state"] == "revoked")
    })?;
    site.run(2, "node reload")?;
    ensure!(is_rejected(&tokens[2])? && !is_rejected(&site.token(0, "soar", "admin", "red")?)?);
    Ok(())
}

#[test]
fn helpers_work_without_a_valid_admin_token() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    site.run(0, "token remove admin --site")?;
    ensure!(
        is_rejected(site.client(0))?
            && !is_rejected(&site.token(0, "emergency", "admin", "red")?)?
    );

    for _ in ["with a revoked token", "without a token"] {
        site.wait("a healthy node", || Ok(site.run(0, "status").is_ok()))?;
        for command in &["doctor", "node reload"] {
            site.run(0, command)?;
        }
        let _absent_in_second_round = fs::remove_file(site.path(0, "admin.token"));
    }

    let denied = site
        .lab
        .cli(0)
        .run(["alert", "list"])?
        .expect_code(1)?
        .stderr;
    ensure!(denied.contains("VATRA_TOKEN"), "{denied}");
    Ok(())
}

#[test]
fn people_sign_in_through_a_real_identity_provider() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let binary = lab.binary().display().to_string();
    let dir = lab.node(0).dir().display().to_string();
    let Some(mut browser) = browser_command("sso.py", &[&binary, &dir], &[lab.client(0)]) else {
        return Ok(());
    };

    lab.client(0).publish(&json!({
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
    }))?;
    run(&mut browser).map(drop)
}
