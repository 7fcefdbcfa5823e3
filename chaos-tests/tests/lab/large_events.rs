//! Events with thousands of indicators replicate completely, track their source, and appear as one alert on every node.

use std::collections::BTreeSet;

use chaos_tests::lab::{Client, Lab, LabConfig, Start, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

const SECONDS_MAX: u64 = 30;

fn indicator(number: usize, state: &str) -> Value {
    json!({"iid": format!("i-{number:05}"), "type": "domain", "value": format!("h{number}.{state}.example"), "to_ids": true})
}

fn event(indicators: Vec<Value>) -> Value {
    json!({"kind": "threat", "title": "Botnet", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "external_id": "misp:botnet", "indicators": indicators})
}

/// Pages through the indicators of an alert. Returns their values, the total count and the number not yet received.
fn values(client: &Client, id: &str) -> anyhow::Result<(BTreeSet<String>, u64, u64)> {
    let mut values = BTreeSet::new();
    let mut cursor = String::new();
    loop {
        let page = client.read(&format!("/api/v1/alerts/{id}/indicators?limit=700{cursor}"))?;
        let items = page["items"].as_array().expect("items is an array");
        for item in items {
            assert!(
                values.insert(text(item, "value")),
                "{item} was listed twice"
            );
        }

        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => {
                return Ok((
                    values,
                    page["total"].as_u64().unwrap_or(0),
                    page["missing"].as_u64().unwrap_or(0),
                ));
            }
        }
    }
}

fn expected(indicators: &[Value]) -> BTreeSet<String> {
    indicators
        .iter()
        .map(|indicator| text(indicator, "value"))
        .collect()
}

#[test]
fn five_thousand_indicators_replicate_as_one_alert() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(0);
    let lt = lab.client(1);
    let follower = lt.follow(Start::Now)?;
    let indicators: Vec<Value> = (0..5000).map(|number| indicator(number, "one")).collect();
    let lines = format!(
        "{}\n{}\n",
        event(indicators.clone()),
        event(Vec::new()).to_string().replace("botnet", "other")
    );
    let results = ua.bulk(lines.into_bytes())?;
    let id = text(&results[0], "id");
    let view = ua.alert(&id)?;
    assert_eq!(view["indicators_total"], 5000, "{}", results[0]);
    assert_eq!(
        values(ua, &id)?,
        (expected(&indicators), 5000, 0),
        "the response is sent only after all parts are stored"
    );

    lab.wait_until(SECONDS_MAX, "all indicators at LT", || {
        Ok(lt.has_alert(&id)? && values(lt, &id)?.2 == 0)
    })?;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;
    assert_eq!(values(lt, &id)?, (expected(&indicators), 5000, 0));
    assert_eq!(
        (
            lt.alert_count()?,
            lt.get("/api/v1/alerts")?.json()["total"].as_u64()
        ),
        (2, Some(2))
    );
    let reach = ua.read(&format!("/api/v1/alerts/{id}/reach"))?;
    assert_eq!(reach["members"].as_array().map(Vec::len), Some(2));

    // Subscribers receive only alert events. The large alert is emitted again if one of its parts arrives later.
    follower.wait(SECONDS_MAX, "both alerts", |events| {
        events.iter().filter(|event| event.is_new_alert()).count() == 2
    })?;
    for event in follower
        .events()
        .iter()
        .filter(|event| !event.subject.is_empty())
    {
        assert_eq!(event.body["data"]["record"], "alert", "{}", event.body);
    }

    let output = lab.run(1, &format!("alert show {id}"))?;
    assert!(
        output.stdout.contains("5,000 indicators"),
        "{}",
        output.stdout
    );
    let table = lab.run(1, &format!("alert indicators {id} --csv"))?;
    assert_eq!(table.stdout.lines().count(), 5001);

    // The indicators of an unknown alert return 404, as do those of an alert that the token may not read.
    let unknown = lt.get(&format!("/api/v1/alerts/{}/indicators", "0".repeat(32)))?;
    assert_eq!(unknown.status, 404);
    ua.post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;
    assert_eq!(ua.alert(&id)?["status"], "cancelled");
    Ok(())
}

#[test]
fn large_event_tracks_source_and_preserves_manual_edits() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let put = |indicators: &[Value]| {
        client.json(
            Method::PUT,
            "/api/v1/alerts/by-external-id/misp:botnet",
            &event(indicators.to_vec()),
        )
    };
    let mut source: Vec<Value> = (0..2000).map(|number| indicator(number, "one")).collect();
    let id = text(&put(&source)?.expect_status(201)?, "id");
    assert_eq!(put(&source)?.expect_status(200)?["changed"], false);

    // An analyst removes a false positive and adds an indicator.
    let own = json!({"iid": "own", "type": "ipv4-addr", "value": "192.0.2.7"});
    let patch = json!({"indicators": {"add": [own], "remove": ["i-01500"]}});
    client.update(&id, &patch)?;
    let mut here = expected(&source);
    here.remove("h1500.one.example");
    here.insert("192.0.2.7".to_owned());
    assert_eq!(values(client, &id)?, (here.clone(), 2000, 0));

    // The source changes one indicator, removes one and adds several.
    source[1700] = indicator(1700, "two");
    source.remove(1800);
    source.extend((3000..3300).map(|number| indicator(number, "one")));
    assert_eq!(put(&source)?.expect_status(200)?["changed"], true);
    here.remove("h1700.one.example");
    here.remove("h1800.one.example");
    here.extend(
        (3000..3300)
            .map(|number| format!("h{number}.one.example"))
            .chain(["h1700.two.example".to_owned()]),
    );
    assert_eq!(values(client, &id)?, (here.clone(), here.len() as u64, 0));
    assert_eq!(put(&source)?.expect_status(200)?["changed"], false);

    let history = client.read(&format!("/api/v1/alerts/{id}/history?limit=1000"))?;
    let sections: BTreeSet<String> = history["items"]
        .as_array()
        .expect("items is an array")
        .iter()
        .map(|item| text(item, "section"))
        .collect();
    assert!(
        sections.contains("core") && sections.contains("part(UA.1)"),
        "{sections:?}"
    );
    Ok(())
}
