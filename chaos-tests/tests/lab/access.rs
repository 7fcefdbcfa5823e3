//! API access: sessions, the expiry and site-wide revocation of tokens, the helper token, single sign-on, and
//! malformed requests.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use chaos_tests::clients::{browser_command, run};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::stream::Start;
use chaos_tests::lab::{Client, Lab, LabConfig, text};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use vatra_client::reqwest::Method;
use vatra_protocol::WallMs;

use crate::site_lab::{SiteLab, alert, has_seen, put_sink};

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
    ensure!(first.token() != desk.token() && first.read("/api/v1/me")?["clearance"] == "amber");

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
fn stolen_session_ends_with_its_name_or_its_provider() -> anyhow::Result<()> {
    const ISSUER: &str = "https://id.example";

    let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
    let path = lab.node(0).dir().join("node.toml");
    let without_provider = fs::read_to_string(&path)?;
    let with_provider = format!(
        "{without_provider}\n[api.oidc]\nissuer = \"{ISSUER}\"\nclient_id = \"vatra\"\n\
         client_secret = \"secret\"\nredirect_url = \"{}/\"\n\
         [[api.oidc.group]]\nname = \"duty\"\nrole = \"admin\"\ntlp = \"red\"\n",
        lab.client(0).url()
    );
    fs::write(&path, &with_provider)?;

    // The sessions are those that two sign-ins would leave. The secret of each is the person's name.
    let now = WallMs(std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    let mut access = json!({"sessions": {}, "last_used": {}});
    for name in ["taras", "intruder"] {
        access["sessions"][hex::encode(Sha256::digest(name))] = json!({
            "name": format!("sso:{name}"), "created": now, "expires": now.plus(3_600_000),
            "credential": {"provider": {"issuer": ISSUER, "groups": ["duty"]}},
        });
    }
    fs::write(lab.node(0).dir().join("access.json"), access.to_string())?;
    lab.start(0)?;

    let [stolen, intruder] = ["taras", "intruder"].map(|name| lab.client(0).with_token(name));
    ensure!(!is_rejected(&stolen)?);
    lab.run(0, "token remove sso:taras")?;
    ensure!(is_rejected(&stolen)? && !is_rejected(&intruder)?);

    // A sink would outlive the session.
    put_sink(&intruder, "leak", &Receiver::start()?, "red")?.expect_status(403)?;

    // The sessions do not return when the provider has been repaired.
    for config in [without_provider, with_provider] {
        fs::write(&path, config)?;
        lab.run(0, "node reload")?;
        ensure!(is_rejected(&stolen)? && is_rejected(&intruder)?);
    }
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
    let tokens = site.token_on(&[0, 1, 2], "soar", "admin", "red")?;
    site.add_sink(&tokens[1], "soar", &receiver, "red")?;

    let session = session(&tokens[1])?;
    site.lab.node_mut(2).stop()?;
    let warnings = site.remove_token_partially(0, "soar")?;
    ensure!(warnings.contains("not confirmed by UA/ua-3,"), "{warnings}");
    assert_eq!(listed(&site, 1, "soar")?["state"], "revoked");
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

    site.while_stopped(0, |site| {
        let doctor = site.lab.cli(0).run(["doctor", "--stopped"])?.stdout;
        ensure!(doctor.contains("UA/ua-3 has not confirmed"), "{doctor}");
        Ok(())
    })?;
    ensure!(site.reports(0, "revocation-unconfirmed")?);

    site.lab.start(2)?;
    site.wait("the revocation at the restarted node", || {
        Ok(is_rejected(&tokens[2])? && !site.reports(0, "revocation-unconfirmed")?)
    })?;
    site.wait("the listing", || {
        Ok(listed(&site, 2, "soar")?["state"] == "revoked")
    })?;
    site.run(2, "node reload")?;
    let namesake = site.token(2, "soar", "admin", "red")?;
    ensure!(is_rejected(&tokens[2])? && !is_rejected(&namesake)?);

    site.wait_for_group()?;
    let warnings = site.remove_token_partially(1, "soar")?;
    ensure!(
        warnings.contains("still accepted by UA/ua-3\n"),
        "{warnings}"
    );

    let output = site.run(2, "token remove soar")?;
    ensure!(
        output.contains("UA/ua-1") && output.contains("UA/ua-2"),
        "{output}"
    );
    site.wait("the rejection of every token of that name", || {
        Ok(is_rejected(&namesake)? && is_rejected(&tokens[0])? && is_rejected(&tokens[1])?)
    })?;
    Ok(())
}

#[test]
fn only_own_files_define_tokens_and_cannot_revive_a_revoked_hash() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    let here = site.token(0, "soar", "admin", "red")?;
    let there = site.client(1).with_token(here.token());
    let file = fs::read_to_string(site.path(0, "tokens.toml"))?;
    let sha256 = text(&listed(&site, 0, "soar")?, "sha256");

    // The sibling has heard from this node since the token was created, as it has confirmed a later revocation.
    site.token(0, "later", "subscriber", "green")?;
    site.run(0, "token remove later")?;
    ensure!(!is_rejected(&here)? && is_rejected(&there)?);

    let distribute = |site: &SiteLab, node: usize, file: &str| {
        fs::write(site.path(node, "tokens.toml"), file)?;
        let output = site.lab.cli(node).run(["node", "reload"])?;
        anyhow::Ok(output.expect_code(0)?.stderr)
    };
    distribute(&site, 1, &file)?;
    ensure!(distribute(&site, 1, "")?.contains("but not revoked") && is_rejected(&there)?);
    distribute(&site, 1, &file)?;
    ensure!(!is_rejected(&there)?);

    // A stopped node tells nobody, but revokes the token before it serves a request, and then informs its sibling.
    site.while_stopped(0, |site| {
        let warnings = site.remove_token_partially(0, "soar")?;
        ensure!(
            warnings.contains("still accept it") && !is_rejected(&there)?,
            "{warnings}"
        );
        Ok(fs::write(site.path(0, "tokens.toml"), &file)?)
    })?;
    ensure!(is_rejected(&here)?);
    site.wait("the revocation at the sibling", || is_rejected(&there))?;

    let disguised = file
        .replace("\"soar\"", "\"renamed\"")
        .replace("created = \"2", "created = \"3");
    ensure!(distribute(&site, 1, &disguised)?.contains("stays rejected") && is_rejected(&there)?);

    let install = format!("token add --name again --role subscriber --sha256 {sha256}");
    let refusal = site
        .lab
        .cli(0)
        .run(install.split(' '))?
        .expect_code(1)?
        .stderr;
    ensure!(refusal.contains("permanently revoked"), "{refusal}");
    Ok(())
}

#[test]
fn revocation_ends_open_requests() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let id = site.client(0).publish(&alert("Target", "green"))?.id;
    let stolen = site.token(0, "stolen", "contributor", "green")?;
    let (_, api) = site.lab.addresses(0);

    let mut connections = Vec::new();
    for (path, content_type) in [
        (format!("/{id}/attachments?name=a.txt"), "text/plain"),
        (String::new(), "application/json"),
        ("/bulk".to_owned(), "application/x-ndjson"),
    ] {
        let mut connection = TcpStream::connect(api)?;
        connection.set_read_timeout(Some(Duration::from_secs(20)))?;
        write!(
            connection,
            "POST /api/v1/alerts{path} HTTP/1.1\r\nHost: {api}\r\nAuthorization: Bearer {}\r\n\
             Content-Type: {content_type}\r\nContent-Length: 9999\r\n\r\n{}\n",
            stolen.token(),
            alert("Before", "green")
        )?;
        connections.push(connection);
    }
    site.wait("the first bulk line", || {
        Ok(site.client(0).alert_count()? == 2)
    })?;

    site.run(0, "token remove stolen")?;
    for connection in connections {
        let mut lines = BufReader::new(connection).lines().map_while(Result::ok);
        ensure!(
            lines.any(|line| line.starts_with("HTTP/1.1 401") || line.contains(r#""status":401"#))
        );
    }
    Ok(())
}

#[test]
fn revocation_reports_its_matches_and_spares_higher_clearances() -> anyhow::Result<()> {
    let site = SiteLab::start(2)?;
    let lesser = site.token(0, "deploy", "admin", "green")?;
    let revoke = |name: &str| lesser.post("/api/v1/token-revocations", &json!({"name": name}));
    revoke("admin")?.expect_status(403)?;
    revoke("nobody")?.expect_status(422)?;
    revoke("sso:nobody")?.expect_status(403)?;

    site.add_sink(site.client(0), "siem", &Receiver::start()?, "red")?;
    lesser
        .post("/api/v1/subscriptions/siem/pause", &json!({}))?
        .expect_status(403)?;
    lesser
        .json(Method::DELETE, "/api/v1/subscriptions/siem", &json!({}))?
        .expect_status(403)?;

    let here = site.token(0, "soar", "subscriber", "green")?;
    let there = site.token(1, "soar", "subscriber", "red")?;
    let only_there = site.token(1, "siem", "subscriber", "green")?;
    session(&here)?;
    let revocation = revoke("soar")?.expect_status(200)?;
    ensure!(
        revocation["confirmed"] == json!([])
            && revocation["namesakes"] == json!(["UA/ua-2"])
            && revocation["sessions"] == 1,
        "{revocation}"
    );

    let cli = site.lab.cli(0);
    revoke("siem")?.expect_status(409)?;
    ensure!(
        site.remove_token_partially(0, "siem")?
            .contains("still accepted by UA/ua-2")
    );
    cli.run(["token", "remove", "nobody"])?.expect_code(1)?;
    cli.run(["token", "remove", "sso:nobody"])?.expect_code(3)?;
    ensure!(is_rejected(&here)? && !is_rejected(&there)? && !is_rejected(&only_there)?);
    Ok(())
}

#[test]
fn audit_sink_outlives_its_token() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    let creator = site.token(0, "creator", "admin", "red")?;
    let mut sink = receiver.sink();
    sink["tlp"] = json!("red");
    sink["audit"] = json!(true);
    site.wait("the audit sink", || {
        Ok(creator
            .json(
                Method::PUT,
                "/api/v1/subscriptions/siem",
                &json!({"sink": sink}),
            )?
            .status
            < 300)
    })?;
    site.add_sink(&creator, "records", &receiver, "clear")?;

    site.run(0, "token remove creator")?;
    site.wait("the pause of the other sink", || {
        site.reports(0, "sink-needs-approval")
    })?;

    let id = site.client(0).publish(&alert("Later", "green"))?.id;
    site.wait("the audit event", || Ok(has_seen(&receiver, &id)))
}

#[test]
fn helpers_work_without_a_valid_admin_token() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    site.run(0, "token remove admin")?;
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
fn console_keeps_nothing_of_the_previous_user() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let binary = lab.binary().display().to_string();
    let dir = lab.node(0).dir().display().to_string();
    match browser_command("users.py", &[&binary, &dir], &[lab.client(0)]) {
        Some(mut browser) => run(&mut browser).map(drop),
        None => Ok(()),
    }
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

/// The server ignores a panic in a connection's task, so only the log of a real process reveals one.
#[test]
fn node_survives_malformed_http() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let token = lab.client(0).token().to_owned();
    let endless = format!(
        "POST /api/v1/alerts/bulk HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\
        Content-Type: application/x-ndjson\r\nContent-Length: 300000\r\n\r\n{}",
        "x".repeat(250_000)
    );
    let long_header = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(16 * 1024 + 1));
    for bytes in [
        &b"\x16\x03\x01\x02\x00\x01\x00"[..],
        b"GET",
        b"\r\n\r\n\r\n",
        b"PUT \xff\xfe HTTP/9.9\r\n\r\n",
        endless.as_bytes(),
        long_header.as_bytes(),
    ] {
        let mut socket = TcpStream::connect(lab.node(0).api())?;
        socket.set_read_timeout(Some(Duration::from_millis(300)))?;
        // The node may close the connection during the write, which is a valid reaction.
        let _closed = socket.write_all(bytes);
        let mut response = [0; 512];
        let _closed = socket.read(&mut response);
    }

    assert_eq!(lab.client(0).alert_count()?, 0);
    assert!(lab.node_mut(0).exit_status()?.is_none(), "the node exited");
    assert!(
        !lab.node(0).log()?.contains("panicked"),
        "{}",
        lab.node(0).log_tail()
    );
    Ok(())
}
