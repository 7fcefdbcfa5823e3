//! Write authorisation and concurrency control: no write is lost or overwritten silently.

use std::fs;

use anyhow::ensure;
use chaos_tests::lab::{Client, Lab, LabConfig, text};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use vatra_client::reqwest::Method;

fn alert(title: &str) -> Value {
    json!({"kind": "outage", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green"})
}

/// Starts one node with a token for each role, each cleared for TLP:CLEAR only.
fn lab_with_tokens() -> anyhow::Result<Lab> {
    let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
    let file = lab.node(0).dir().join("node.toml");
    let tokens: String = ["subscriber", "contributor", "operator", "admin"]
        .iter()
        .map(|role| {
            let hash = hex::encode(Sha256::digest(format!("clear-{role}")));
            format!(
                "[[api.token]]\nname = \"clear-{role}\"\nsha256 = \"{hash}\"\nrole = \"{role}\"\ntlp = \"clear\"\n\n"
            )
        })
        .collect();
    fs::write(
        &file,
        fs::read_to_string(&file)?.replacen("[store]", &format!("{tokens}[store]"), 1),
    )?;
    lab.start(0)?;
    Ok(lab)
}

#[test]
fn records_above_token_clearance_appear_nonexistent() -> anyhow::Result<()> {
    let lab = lab_with_tokens()?;
    let all = lab.client(0);
    let cleared = lab.client(0).with_token("clear-admin");
    let mut hidden = alert("hidden");
    hidden["external_id"] = "desk:7".into();

    let id = all.publish(&hidden)?.id;
    let contact = all
        .post(
            "/api/v1/contacts",
            &json!({"name": "Duty desk", "tlp": "green"}),
        )?
        .expect_status(201)?;
    let contact = format!("/api/v1/contacts/{}", text(&contact, "id"));
    let path = format!("/api/v1/alerts/{id}");
    let before = (all.alert(&id)?, all.get(&contact)?.json());

    let attempts = [
        (Method::GET, path.clone(), Value::Null),
        (Method::GET, format!("{path}/history"), Value::Null),
        (Method::GET, format!("{path}/reach"), Value::Null),
        (Method::PATCH, path.clone(), json!({"tlp": "clear"})),
        (Method::PATCH, path.clone(), json!({"title": "mine now"})),
        (
            Method::PUT,
            format!("{path}/response"),
            json!({"note": "x"}),
        ),
        (Method::POST, format!("{path}/cancel"), json!({})),
        (Method::POST, format!("{path}/resolve"), json!({})),
        (Method::GET, contact.clone(), Value::Null),
        (Method::PATCH, contact.clone(), json!({"tlp": "clear"})),
        (Method::DELETE, contact.clone(), Value::Null),
    ];

    let unknown = "0".repeat(32);
    for (method, path, body) in attempts {
        let body = if body.is_null() {
            Vec::new()
        } else {
            body.to_string().into_bytes()
        };
        let response = cleared.send(method.clone(), &path, "application/json", body.clone())?;
        ensure!(
            response.status == 404,
            "{method} {path}: {} {}",
            response.status,
            response.text
        );

        // The response must be identical to the one for a record that never existed.
        let other = path
            .replace(&id, &unknown)
            .replace(&text(&before.1, "id"), &unknown);
        let nonexistent = cleared.send(method.clone(), &other, "application/json", body)?;
        let same = response
            .text
            .replace(&id, &unknown)
            .replace(&text(&before.1, "id"), &unknown);
        ensure!(
            nonexistent.text == same,
            "{method} {path}: {same} differs from {}",
            nonexistent.text
        );
    }

    assert_eq!(
        cleared.post("/api/v1/alerts", &hidden)?.status,
        403,
        "a token cannot write above its clearance"
    );
    hidden["tlp"] = "clear".into();

    // The external ID neither reveals the hidden alert's ID nor allows changing the alert.
    let conflict = cleared.post("/api/v1/alerts", &hidden)?;
    ensure!(
        conflict.status == 409 && !conflict.text.contains(&id),
        "{} {}",
        conflict.status,
        conflict.text
    );

    let conflict = cleared.json(Method::PUT, "/api/v1/alerts/by-external-id/desk:7", &hidden)?;
    ensure!(
        conflict.status == 409 && !conflict.text.contains(&id),
        "{} {}",
        conflict.status,
        conflict.text
    );
    assert_eq!((all.alert(&id)?, all.get(&contact)?.json()), before);
    assert_eq!(all.alert_count()?, 1, "hidden alerts are not counted");
    assert_eq!(cleared.alert_count()?, 0, "hidden alerts are not counted");
    assert_eq!(
        cleared
            .send_with(Method::POST, "/api/v1/bundle/export", &[], Vec::new())?
            .status,
        403
    );
    Ok(())
}

#[test]
fn history_before_tlp_downgrade_stays_hidden() -> anyhow::Result<()> {
    let lab = lab_with_tokens()?;
    let all = lab.client(0);
    let cleared = lab.client(0).with_token("clear-subscriber");
    let id = all.publish(&alert("a name that few may know"))?.id;
    all.update(&id, &json!({"title": "a public name"}))?;

    let request = json!({"audience": ["@federation"], "tlp": "clear"});
    let copy = text(
        &all.post(&format!("/api/v1/alerts/{id}/readdress"), &request)?
            .expect_status(201)?,
        "id",
    );
    all.update(&copy, &json!({"severity": "severe"}))?;
    let history = |client: &Client, id: &str| client.get(&format!("/api/v1/alerts/{id}/history"));
    assert!(history(all, &id)?.text.contains("few may know"));

    history(&cleared, &id)?.expect_status(404)?;
    let open = history(&cleared, &copy)?.text;
    assert!(
        open.contains("a public name") && open.contains("severe") && !open.contains("few may know"),
        "{open}"
    );
    Ok(())
}

#[test]
fn cli_accepts_id_prefixes_and_reference_codes() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let alerts = [
        client.publish(&alert("one"))?.id,
        client.publish(&alert("two"))?.id,
    ];
    let run = |line: &[&str]| lab.cli(0).run(line)?.expect_code(0);
    for (id, title) in alerts.iter().zip(["one", "two"]) {
        let code = text(&client.alert(id)?, "code");
        for name in [id.as_str(), &id[..8], &code, &code.to_lowercase()] {
            assert_eq!(
                run(&["alert", "show", name, "--json"])?.json()?["title"],
                title,
                "{name}"
            );
        }

        run(&["alert", "update", &id[..8], "--severity", "severe"])?;
        run(&["alert", "respond", &code, "--note", "read"])?;
        run(&["alert", "reach", &code])?;
        run(&["alert", "resolve", &code])?;
        assert_eq!(client.alert(id)?["status"], "resolved");
    }

    let contact = client
        .post(
            "/api/v1/contacts",
            &json!({"name": "Duty desk", "tlp": "green"}),
        )?
        .expect_status(201)?;
    let id = text(&contact, "id");
    run(&["contact", "update", &id[..8], "--name", "Night desk"])?;
    run(&["contact", "remove", &id[..8]])?;

    // The prefix also resolves after the contact has been removed.
    assert_eq!(
        run(&["contact", "show", &id[..8], "--json"])?.json()?["name"],
        "Night desk"
    );

    let code_of = |id: &str| anyhow::Ok(text(&client.alert(id)?, "code"));
    let linking = client.publish(&alert("three"))?.id;
    let code = code_of(&linking)?;
    let first = code_of(&alerts[0])?;
    run(&["alert", "update", &code, "--supersedes", &first])?;
    run(&[
        "alert",
        "update",
        &code,
        "--add",
        &format!("related={first}"),
    ])?;
    let linked = client.alert(&linking)?;
    assert_eq!(linked["supersedes"], json!([alerts[0]]));
    assert_eq!(linked["related"], json!([alerts[0]]));

    // The code of an erased record is in no list, but still finds its erasure.
    let contact_code = text(&run(&["contact", "show", &id, "--json"])?.json()?, "code");
    for (code, id) in [(&code, &linking), (&contact_code, &id)] {
        run(&["erase", code, "--reason", "Personal data"])?;
        let erasure = run(&["erase", "status", code, "--json"])?.json()?;
        assert_eq!(erasure["id"], *id);
    }

    let unknown = lab
        .cli(0)
        .run(["alert", "show", "ZZZZ-ZZZZ"])?
        .expect_code(1)?;
    ensure!(
        unknown
            .stderr
            .contains("no alert matches ID ZZZZ-ZZZZ on this node"),
        "{}",
        unknown.stderr
    );
    Ok(())
}

fn with_header(
    client: &Client,
    method: Method,
    path: &str,
    body: &Value,
    header: (&str, &str),
) -> anyhow::Result<u16> {
    let body = body.to_string().into_bytes();
    Ok(client
        .send_with(
            method,
            path,
            &[("content-type", "application/json"), header],
            body,
        )?
        .status)
}

#[test]
fn if_match_prevents_lost_updates() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let id = client.publish(&alert("one"))?.id;
    let path = format!("/api/v1/alerts/{id}");
    let version = client.get(&path)?.etag;
    client.respond(&id, &json!({"note": "seen"}))?;

    let edit = |title: &str| {
        with_header(
            client,
            Method::PATCH,
            &path,
            &json!({"title": title}),
            ("If-Match", &version),
        )
    };

    assert_eq!(
        edit("first")?,
        200,
        "a member's response does not invalidate the first edit"
    );
    assert_eq!(
        edit("second")?,
        412,
        "a member's response does not invalidate the first edit"
    );
    assert_eq!(text(&client.alert(&id)?, "title"), "first");

    // Caddy 2.11.2 appends `-gzip` or `-zstd` to the tag of a compressed response, and Apache 2.4.72 `-gzip`. Both pass the
    // header on as it is.
    let compressed = |etag: &str| format!("{}-gzip\"", etag.trim_end_matches('"'));
    for (etag, status) in [(&version, 412), (&client.get(&path)?.etag, 200)] {
        let header = ("If-Match", &*compressed(etag));
        let patch = json!({"title": "third"});
        assert_eq!(
            with_header(client, Method::PATCH, &path, &patch, header)?,
            status
        );
    }

    let cancel = format!("{path}/cancel");
    assert_eq!(
        with_header(
            client,
            Method::POST,
            &cancel,
            &json!({}),
            ("If-Match", &version)
        )?,
        412
    );
    assert_eq!(
        with_header(client, Method::POST, &cancel, &json!({}), ("If-Match", "*"))?,
        200
    );
    assert_eq!(
        with_header(
            client,
            Method::PATCH,
            &path,
            &json!({}),
            ("If-Match", "no quotes")
        )?,
        400
    );

    Ok(())
}

#[test]
fn idempotency_key_is_bound_to_request_body() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let publish = |title: &str| {
        with_header(
            lab.client(0),
            Method::POST,
            "/api/v1/alerts",
            &alert(title),
            ("Idempotency-Key", "shift-1"),
        )
    };
    assert_eq!(publish("one")?, 201);
    assert_eq!(publish("one")?, 200);
    assert_eq!(publish("other")?, 422);
    assert_eq!(lab.client(0).alert_count()?, 1);
    Ok(())
}

#[test]
fn upsert_by_external_id_escalates_existing_alert() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let put = |draft: &Value| {
        client.json(
            Method::PUT,
            "/api/v1/alerts/by-external-id/grid%2F42",
            draft,
        )
    };
    let created = put(&alert("Grid"))?.expect_status(201)?;
    let mut escalated = alert("Grid");
    escalated["severity"] = "extreme".into();

    let raised = put(&escalated)?.expect_status(200)?;
    assert_eq!(&raised["id"], &created["id"]);
    assert_eq!(&raised["changed"], &json!(true));
    assert_eq!(
        put(&escalated)?.expect_status(200)?["changed"],
        json!(false)
    );

    let page = client.get("/api/v1/alerts?external_id=grid/42")?.json();
    assert_eq!(&page["total"], &json!(1));
    assert_eq!(&page["items"][0]["severity"], &json!("extreme"));
    Ok(())
}

#[test]
fn edit_beyond_size_limit_writes_nothing() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let id = client.publish(&alert("long"))?.id;
    let position = || anyhow::Ok(client.status()?["position"].clone());
    for number in 0..200 {
        let text = format!("{number} {}", "word ".repeat(3_000));
        let add = json!({"timeline": {"add": [{"at": "2026-12-18T00:00:00Z", "text": text}]}});
        let before = position()?;
        let response = client.json(Method::PATCH, &format!("/api/v1/alerts/{id}"), &add)?;
        if response.status == 409 {
            assert_eq!(position()?, before, "nothing was written");
            assert_eq!(client.status()?["suppressed"], json!(0));
            return Ok(());
        }

        response.expect_status(200)?;
    }

    anyhow::bail!("the alert never reached its size limit")
}
