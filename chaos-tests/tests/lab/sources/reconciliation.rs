//! Items that leave a source, return to it, or arrive from another one.

use vatra_client::reqwest::Method;

use super::*;

fn events(numbers: impl IntoIterator<Item = u64>) -> Vec<Value> {
    numbers
        .into_iter()
        .map(|number| event(number, 1_700_000_000, &["tlp:green"]))
        .collect()
}

#[test]
fn absent_item_is_withdrawn_only_after_a_complete_poll_and_can_return() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(&server, &events([1, 2]));
    add(&lab, "misp-feed", &server.url, "")?;

    serve_feed(&server, &events([2, 3]));
    server.respond(&format!("/{}.json", uuid(3)), 500, "");
    run(&lab, 0, 1)?;
    assert_eq!(active(&lab)?, ["Event 1", "Event 2"]);

    // A node that takes over has no inventory either.
    fs::remove_dir_all(lab.node(0).dir().join("inventories"))?;
    serve_feed(&server, &events([2, 3]));
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"new": 1, "withdrawn": 1}));
    assert_eq!(active(&lab)?, ["Event 2", "Event 3"]);

    serve_feed(&server, &events([1, 2, 3]));
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"new": 1}));
    assert_eq!(active(&lab)?.len(), 3);
    Ok(())
}

#[test]
fn mass_withdrawal_waits_for_review() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(&server, &events(1..=5));
    add(&lab, "misp-feed", &server.url, "")?;

    serve_feed(&server, &events([1]));
    assert_eq!(counts(&run(&lab, 0, 0)?), json!({"submitted": 4}));
    assert_eq!(active(&lab)?.len(), 5);

    serve_feed(&server, &events([1, 2]));
    run(&lab, 0, 0)?;
    assert_eq!(pending(&lab)?.len(), 3);

    lab.run(0, "inbox release --from feed")?;
    assert_eq!(active(&lab)?, ["Event 1", "Event 2"]);
    assert_eq!(run(&lab, 0, 0)?["problems"], json!([]));
    Ok(())
}

#[test]
fn blocklist_follows_a_polled_list() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let serve = |names: &str| {
        server.put(
            "/list.txt",
            String::from_iter(names.chars().map(|name| format!("{name}.example\n"))),
        )
    };
    serve("ab");
    add(
        &lab,
        "document",
        &format!("{}/list.txt", server.url),
        "--unlabelled-tlp clear",
    )?;

    for (served, expected) in [
        ("bc", "bc"),
        ("ab", "ab"),
        ("abcdefghijklm", "abcdefghijklm"),
        ("z", "abcdefghijklmz"),
    ] {
        serve(served);
        run(&lab, 0, 0)?;
        assert_eq!(blocked(&lab)?.concat(), expected);
    }

    lab.json(0, "inbox release --from feed")?;
    server.put("/list.txt", "<html>Blocked by proxy.example</html>");
    run(&lab, 0, 1)?;
    assert_eq!(blocked(&lab)?, ["z"]);
    Ok(())
}

#[test]
fn alert_belongs_to_its_source() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_feed(&server, &events([1]));
    add(&lab, "misp-feed", &server.url, "")?;

    let other = event(1, 1_700_000_009, &["tlp:green"])
        .to_string()
        .replace("Event 1", "Other");
    assert_eq!(import(&lab, &other, "")?["rejected"], 1);
    assert_eq!(active(&lab)?, ["Event 1"]);
    assert_eq!(import(&lab, &other, "--take-over")?["updated"], 1);
    Ok(())
}

#[test]
fn community_only_event_needs_an_option() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let mut event = event(1, 1_700_000_000, &["tlp:green"]);
    event["Event"]["distribution"] = json!("1");

    assert_eq!(import(&lab, &event.to_string(), "")?["new"], 0);
    assert_eq!(
        import(&lab, &event.to_string(), "--include-community")?["new"],
        1
    );
    Ok(())
}

#[test]
fn document_keeps_the_format_that_it_was_added_with() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let url = format!("{}/list.txt", server.url);
    let line = json!({
        "kind": "threat", "title": "Evacuate now", "severity": "extreme", "sectors": ["energy"], "tlp": "clear",
        "class": "flash", "writers": ["UA", "LT"], "indicators": [{"value": "z.example"}],
    });

    server.put("/alerts", &line);
    for (source, field) in [
        (
            json!({"kind": "document", "url": format!("{}/alerts", server.url), "tlp": "green"}),
            "url",
        ),
        (
            json!({"kind": "document", "url": format!("{}/missing", server.url), "tlp": "green"}),
            "url",
        ),
        (
            json!({"kind": "document", "url": url, "tlp": "green", "format": "ndjson"}),
            "format",
        ),
        (
            json!({"kind": "kev", "url": url, "tlp": "green", "format": "list"}),
            "format",
        ),
    ] {
        let body = json!({"source": source});
        let response = lab
            .client(0)
            .json(Method::PUT, "/api/v1/sources/feed", &body)?;
        let problem = response.expect_status(422)?;
        assert!(text(&problem, "field").ends_with(field), "{problem}");
    }
    assert_eq!(status(&lab, 0)?, Value::Null);

    server.put("/list.txt", "a.example\n");
    assert_eq!(
        add(&lab, "document", &url, "--unlabelled-tlp clear")?["format"],
        "list"
    );

    // A node that takes over has only the settings, and no inventory.
    lab.node_mut(0).kill()?;
    fs::remove_dir_all(lab.node(0).dir().join("inventories"))?;
    lab.start(0)?;
    lab.wait_until(SECONDS_MAX, "a poll", || run(&lab, 0, 0).map(|_| true))?;

    for other in [line, event(1, 1_700_000_000, &["tlp:green"])] {
        server.put("/list.txt", other);
        let reason = text(&run(&lab, 0, 1)?["failing"], "reason");
        assert!(reason.contains("format (list)"), "{reason}");
    }
    assert_eq!(active(&lab)?, ["feed"]);
    assert_eq!(blocked(&lab)?, ["a"]);

    let repeated =
        format!("source add document feed --url {url} --every 1h --unlabelled-tlp clear");
    assert_eq!(lab.json(0, &repeated)?["format"], "list");
    assert_eq!(add(&lab, "document", &url, "")?["format"], "misp");

    server.respond("/list.txt", 503, "");
    assert_eq!(
        add(&lab, "document", &url, "--format csv")?["format"],
        "csv"
    );
    Ok(())
}

#[test]
fn polled_table_keeps_its_columns_and_unblocks_a_row_that_is_taken_back() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let table = |state: &str| {
        format!(
            "\u{feff}Lista;;\nAdres;Stan;Dostawca\na.example;;isp.example\nb.example;{state};\n"
        )
    };
    server.put("/table", table(""));

    let url = format!("{}/table", server.url);
    let added = add(
        &lab,
        "document",
        &url,
        "--unlabelled-tlp clear --column Adres=value --column Dostawca=ignore",
    )?;
    assert_eq!(added["left_out"], json!({"column 'Dostawca'": 1}));
    assert_eq!(blocked(&lab)?, ["a", "b"]);

    lab.node_mut(0).kill()?;
    lab.start(0)?;
    server.put("/table", table("usunięty"));
    lab.wait_until(SECONDS_MAX, "a poll", || {
        lab.cli(0)
            .run(["source", "run", "feed"])
            .and_then(|_| Ok(blocked(&lab)? == ["a"]))
    })?;

    let status = status(&lab, 0)?;
    assert!(
        status["failing"].is_null() && status["problems"].to_string().contains("line 4"),
        "{status}"
    );
    Ok(())
}
