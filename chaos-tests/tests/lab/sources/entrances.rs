//! One table of STIX requests, sent as files, through a polled source and through the inbox.

use vatra_client::reqwest::Method;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Entrance {
    File,
    Source,
    ReviewedSource,
    Inbox,
}

const PAGE: &str = "/objects/?limit=1000";

/// Returns the version `version` of the indicator `number`. It is revoked if `name` is empty.
fn indicator(number: u64, version: u8, name: &str) -> Value {
    json!({
        "type": "indicator", "spec_version": "2.1", "id": format!("indicator--{}", uuid(number)),
        "created": "2026-01-01T00:00:00Z", "modified": format!("2026-01-0{version}T00:00:00Z"),
        "valid_from": "2026-01-01T00:00:00Z", "valid_until": "2099-01-01T00:00:00Z",
        "pattern_type": "stix", "pattern": format!("[domain-name:value = '{name}.example']"),
        "labels": ["tlp:green"], "revoked": name.is_empty(),
    })
}

fn send(lab: &Lab, server: &Server, entrance: Entrance, objects: &[Value]) -> Result<()> {
    let envelope = json!({"objects": objects}).to_string();
    match entrance {
        Entrance::File => {
            import(lab, &envelope, "--format stix")?;
        }
        Entrance::Source | Entrance::ReviewedSource => {
            server.put(PAGE, envelope);
            lab.cli(0).run(["source", "run", "feed"])?;
        }
        Entrance::Inbox => {
            let media_type = "application/taxii+json;version=2.1";
            let headers = [("accept", media_type), ("content-type", media_type)];
            lab.client(0)
                .send_with(
                    Method::POST,
                    "/api/ops/collections/inbox/objects/",
                    &headers,
                    envelope.into_bytes(),
                )?
                .expect_status(202)?;
        }
    }

    for submission in pending(lab)? {
        let id = text(&submission, "id");
        if lab.json(0, &format!("inbox release {id}")).is_err() {
            lab.json(0, &format!("inbox reject {id} --reason refused"))?;
        }
    }

    Ok(())
}

#[test]
fn every_entrance_blocks_the_same_values() -> Result<()> {
    let mut future = indicator(3, 1, "future");
    future["modified"] = json!("2098-01-01T00:00:00Z");
    let table = [
        (
            "first page",
            vec![
                indicator(1, 1, "a"),
                indicator(2, 1, "b"),
                indicator(3, 1, "c"),
            ],
            "a b c",
        ),
        (
            "revocation and update",
            vec![
                indicator(1, 3, ""),
                indicator(2, 3, "d"),
                indicator(4, 3, "e"),
            ],
            "c d e",
        ),
        (
            "stale versions",
            vec![indicator(1, 2, "a"), indicator(2, 2, "b")],
            "c d e",
        ),
        ("future date", vec![future], "c d e"),
        ("single revocation", vec![indicator(4, 4, "")], "c d"),
    ];

    for entrance in [
        Entrance::File,
        Entrance::Source,
        Entrance::ReviewedSource,
        Entrance::Inbox,
    ] {
        let lab = Lab::first_running(&["UA", "LT"])?;
        let server = Server::start()?;
        server.put(PAGE, "{}");
        let options = if matches!(entrance, Entrance::ReviewedSource) {
            "--review"
        } else {
            ""
        };
        add(&lab, "taxii", &server.url, options)?;

        for (case, objects, expected) in &table {
            send(&lab, &server, entrance, objects)?;
            assert_eq!(blocked(&lab)?.join(" "), *expected, "{entrance:?}: {case}");
        }

        for alert in lab.client(0).alerts("")? {
            lab.json(0, &format!("erase {} --reason mistake", text(&alert, "id")))?;
        }
        send(
            &lab,
            &server,
            entrance,
            &[indicator(3, 5, "c"), indicator(5, 5, "f")],
        )?;
        assert_eq!(
            blocked(&lab)?,
            ["f"],
            "{entrance:?}: erased item in another batch"
        );

        let report = import(
            &lab,
            &indicator(2, 6, "d").to_string(),
            "--format stix --to LT",
        )?;
        assert_eq!(
            report["skipped"], 1,
            "{entrance:?}: erased item for another audience"
        );
    }

    Ok(())
}
