//! Invalid input over HTTP and on the command line is rejected with a clear error and changes no state.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

/// Returns a valid alert with the fields in `changes` replaced. A null value removes the field.
fn alert_with(changes: Value) -> String {
    let mut alert = json!({
        "kind": "incident", "title": "A title", "severity": "minor", "sectors": ["energy"], "tlp": "green",
    });
    for (field, value) in changes.as_object().expect("changes are an object") {
        if value.is_null() {
            alert
                .as_object_mut()
                .expect("an alert is an object")
                .remove(field);
        } else {
            alert[field] = value.clone();
        }
    }

    alert.to_string()
}

#[test]
fn http_rejects_invalid_input_and_names_field() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let client = lab.client(0);
    let id = client.publish(&Corpus::load()?.alert(1))?.id;
    let count = client.alert_count()?;
    let digest = client.digest()?;
    let alert = format!("/api/v1/alerts/{id}");
    let response = format!("/api/v1/alerts/{id}/response");
    let deep = format!("{}1{}", "[".repeat(5_000), "]".repeat(5_000));

    // Each case is a method, a path, a body and a word that the problem document must contain.
    let post = Method::POST;
    let drafts: Vec<(String, &str)> = vec![
        (alert_with(json!({"title": null})), "title"),
        (alert_with(json!({"title": "x".repeat(257)})), "256"),
        (alert_with(json!({"title": ""})), "title"),
        (alert_with(json!({"title": "two\nlines"})), "title"),
        (alert_with(json!({"title": 5})), "title"),
        (alert_with(json!({"kind": "rumour"})), "kind"),
        (alert_with(json!({"severity": "dreadful"})), "severity"),
        (alert_with(json!({"sectors": []})), "sectors"),
        (alert_with(json!({"sectors": ["gardening"]})), "sectors"),
        (alert_with(json!({"tlp": "red"})), "audience"),
        (alert_with(json!({"tlp": "purple"})), "tlp"),
        (alert_with(json!({"colour": "red"})), "colour"),
        (alert_with(json!({"body": "x".repeat(65 * 1024)})), "body"),
        (alert_with(json!({"class": "express"})), "class"),
        (alert_with(json!({"confidence": 101})), "confidence"),
        (alert_with(json!({"expires": "tomorrow"})), "expires"),
        (alert_with(json!({"countries": ["Utopia"]})), "countries"),
        (alert_with(json!({"writers": ["LT"]})), "writers"),
        (
            alert_with(json!({"external_id": "x".repeat(513)})),
            "external_id",
        ),
        (
            alert_with(json!({"indicators": [{"iid": "i", "kind": "x"}]})),
            "indicators",
        ),
        ("".to_owned(), ""),
        ("{".to_owned(), ""),
        ("[]".to_owned(), ""),
        ("null".to_owned(), ""),
        (deep, ""),
        ("\u{0}\u{1}\u{2}".to_owned(), ""),
    ];

    let mut cases: Vec<(Method, String, String, &str)> = drafts
        .into_iter()
        .map(|(body, word)| (post.clone(), "/api/v1/alerts".to_owned(), body, word))
        .collect();
    cases.extend([
        (
            Method::PATCH,
            alert.clone(),
            r#"{"severity":"dreadful"}"#.to_owned(),
            "severity",
        ),
        (
            Method::PATCH,
            alert.clone(),
            r#"{"kind":"outage"}"#.to_owned(),
            "kind",
        ),
        (
            Method::PATCH,
            alert.clone(),
            r#"{"colour":"red"}"#.to_owned(),
            "colour",
        ),
        (
            Method::PATCH,
            alert.clone(),
            r#"{"countries":{"plus":["UA"]}}"#.to_owned(),
            "countries",
        ),
        (
            Method::PATCH,
            "/api/v1/alerts/xyz".to_owned(),
            "{}".to_owned(),
            "",
        ),
        (
            Method::PATCH,
            format!("/api/v1/alerts/{}", "0".repeat(32)),
            r#"{"title":"x"}"#.to_owned(),
            "",
        ),
        (
            Method::PUT,
            response.clone(),
            r#"{"assessment":"fine"}"#.to_owned(),
            "assessment",
        ),
        (
            Method::PUT,
            response,
            r#"{"mood":"good"}"#.to_owned(),
            "mood",
        ),
        (
            Method::GET,
            "/api/v1/alerts/xyz".to_owned(),
            String::new(),
            "",
        ),
        (
            Method::GET,
            format!("/api/v1/alerts/{}", "f".repeat(32)),
            String::new(),
            "",
        ),
        (
            Method::GET,
            "/api/v1/alerts?severity=dreadful".to_owned(),
            String::new(),
            "severity",
        ),
        (
            Method::GET,
            "/api/v1/alerts?colour=red".to_owned(),
            String::new(),
            "colour",
        ),
        (
            Method::GET,
            "/api/v1/alerts?cursor=nonsense".to_owned(),
            String::new(),
            "cursor",
        ),
        (
            Method::GET,
            "/api/v1/stream?cursor=nonsense".to_owned(),
            String::new(),
            "cursor",
        ),
        (
            Method::GET,
            "/api/v1/stream?from=yesterday".to_owned(),
            String::new(),
            "from",
        ),
        (
            Method::GET,
            "/api/v1/roster/nowhere-at-all".to_owned(),
            String::new(),
            "",
        ),
        (Method::GET, "/api/v1/nothing".to_owned(), String::new(), ""),
        (
            Method::DELETE,
            "/api/v1/alerts".to_owned(),
            String::new(),
            "",
        ),
        (
            post.clone(),
            "/api/v1/links/cut".to_owned(),
            r#"{"members":"all","seconds":0,"reason":"x"}"#.to_owned(),
            "seconds",
        ),
        (
            post.clone(),
            "/api/v1/links/cut".to_owned(),
            r#"{"members":["lt"],"seconds":5,"reason":"x"}"#.to_owned(),
            "members",
        ),
        (
            post,
            "/api/v1/contacts".to_owned(),
            r#"{"nme":"x"}"#.to_owned(),
            "nme",
        ),
    ]);

    for (method, path, body, word) in cases {
        let excerpt: String = body.chars().take(80).collect();
        let case = format!("{method} {path} {excerpt}");
        let reply = client.send(method, &path, "application/json", body.into_bytes())?;
        ensure!(
            (400..500).contains(&reply.status),
            "{case}: HTTP {} {}",
            reply.status,
            reply.text
        );
        ensure!(
            reply.content_type.starts_with("application/problem+json"),
            "{case}: {reply:?}"
        );
        ensure!(
            reply.text.contains(word),
            "{case}: the error does not mention {word:?}: {}",
            reply.text
        );
        ensure!(
            reply.json()["status"] == reply.status,
            "{case}: {}",
            reply.text
        );
    }

    assert_eq!(client.alert_count()?, count);
    assert_eq!(client.digest()?, digest);
    assert_eq!(
        client.links_up()?.len(),
        1,
        "a rejected cut request must not affect any link"
    );
    Ok(())
}

/// A client that sends its whole body before reading must still receive the error response.
#[test]
fn oversized_body_receives_413() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let body = alert_with(json!({"body": "x".repeat(9 * 1024 * 1024)}));
    let head = format!(
        "POST /api/v1/alerts HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n",
        lab.client(0).token(),
        body.len()
    );
    let mut socket = TcpStream::connect(lab.node(0).api())?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.write_all(head.as_bytes())?;

    let sent = socket.write_all(body.as_bytes());
    let mut response = [0; 2_000];
    let length = socket
        .read(&mut response)
        .with_context(|| format!("no response; the send returned {sent:?}"))?;
    let response = String::from_utf8_lossy(&response[..length]);
    ensure!(response.starts_with("HTTP/1.1 413"), "{response}");
    assert_eq!(lab.client(0).alert_count()?, 0);
    Ok(())
}

#[test]
fn bulk_publish_accepts_valid_lines_and_reports_invalid() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let lines = [
        alert_with(json!({})),
        "{".to_owned(),
        alert_with(json!({"tlpp": "green"})),
        alert_with(json!({"title": "Another"})),
        "\u{fffd}".to_owned(),
    ];
    let results = lab.client(0).bulk(lines.join("\n").into_bytes())?;
    assert_eq!(results.len(), 5, "{results:?}");

    for (index, result) in results.iter().enumerate() {
        assert_eq!(result["line"], index + 1, "{result}");
        assert_eq!(
            result["id"].is_string(),
            [0, 3].contains(&index),
            "{result}"
        );
        assert_eq!(
            result["problem"].is_null(),
            [0, 3].contains(&index),
            "{result}"
        );
    }

    assert!(results[2].to_string().contains("tlpp"), "{}", results[2]);
    assert_eq!(lab.client(0).alert_count()?, 2);
    Ok(())
}

#[test]
fn routes_reject_invalid_tokens() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    for token in [
        "",
        "wrong",
        "admin",
        "0000000000000000000000000000000000000000000000000000000000000000",
    ] {
        let client = lab.client(0).with_token(token);
        for path in [
            "/api/v1/status",
            "/api/v1/alerts",
            "/api/v1/stream",
            "/metrics",
            "/api/v1/contacts",
        ] {
            let response = client.get(path)?;
            assert_eq!(
                response.status, 401,
                "{path} with token {token:?}: {}",
                response.text
            );
        }

        let response = client.post(
            "/api/v1/links/cut",
            &json!({"members": "all", "seconds": 5, "reason": "x"}),
        )?;
        assert_eq!(response.status, 401, "{}", response.text);
    }

    Ok(())
}

#[test]
fn node_survives_malformed_http() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let token = lab.client(0).token().to_owned();
    let endless = format!(
        "POST /api/v1/alerts/bulk HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\
        Content-Type: application/x-ndjson\r\nContent-Length: 300000\r\n\r\n{}",
        "x".repeat(250_000)
    );
    let long_header = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "a".repeat(500_000));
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

#[test]
fn cli_errors_use_documented_exit_codes() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let digest = lab.client(0).digest()?;
    let zeros = "0".repeat(32);
    let cases: Vec<(Vec<&str>, i32, &str)> = vec![
        (vec!["alert", "show", "xyz"], 2, "xyz"),
        (vec!["alert", "show", &zeros], 1, ""),
        (vec!["alert", "update", &zeros], 2, ""),
        (vec!["alert", "frobnicate"], 2, "frobnicate"),
        (
            vec!["link", "cut", "lt", "--for", "5s", "--reason", "x"],
            2,
            "lt",
        ),
        (
            vec!["link", "cut", "all", "--for", "soon", "--reason", "x"],
            2,
            "soon",
        ),
        (vec!["tail", "--cursor", "nonsense"], 1, "cursor"),
    ];

    for (arguments, code, word) in cases {
        let outcome = lab.cli(0).run(&arguments)?;
        assert_eq!(outcome.code, Some(code), "{arguments:?}: {outcome:?}");
        assert!(
            outcome.stderr.contains(word),
            "{arguments:?}: the error does not mention {word:?}: {}",
            outcome.stderr
        );
    }

    assert_eq!(lab.client(0).digest()?, digest);
    lab.node_mut(0).stop()?;
    lab.cli(0).run(["status"])?.expect_code(4)?;
    Ok(())
}

#[test]
fn invalid_configuration_error_names_file_and_key() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let path = lab.node(0).dir().join("node.toml");
    let good = std::fs::read_to_string(&path)?;
    lab.cli(0).run(["node", "check"])?.expect_code(0)?;

    let cases = [
        (
            good.replacen("[mesh]", "[mesh]\ncolour = \"red\"", 1),
            "colour",
        ),
        (
            good.replacen("listen = \"127.0.0.1:", "listen = \"127.0.0.1:9", 1),
            "listen",
        ),
        (
            good.replacen("member = \"UA\"", "member = \"LT\"", 1),
            "member",
        ),
        (good.replacen("[node]", "[nodes]", 1), "nodes"),
        (format!("{good}\n["), "node.toml"),
        (String::new(), "node.toml"),
    ];

    for (text, word) in cases {
        assert_ne!(
            text, good,
            "the case for {word:?} does not change the configuration"
        );

        std::fs::write(&path, text)?;
        for command in ["check", "run"] {
            let outcome = lab.cli(0).run(["node", command])?;
            assert!(matches!(outcome.code, Some(1 | 2)), "{word}: {outcome:?}");
            let output = format!("{}{}", outcome.stdout, outcome.stderr);
            assert!(
                output.contains(word) && output.contains("node.toml"),
                "{command}: the error does not mention {word:?}: {output}"
            );
        }
    }

    Ok(())
}
