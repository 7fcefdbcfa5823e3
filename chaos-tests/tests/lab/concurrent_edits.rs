//! Concurrent imports and edits on real nodes: people's changes stand, counts are exact, and limits are announced.

use std::collections::BTreeSet;

use chaos_tests::lab::{Client, Lab, LabConfig, Start, elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::search::with;
use crate::site_lab::alert;

const SECONDS_MAX: u64 = 40;

/// The requests that one node receives during a partition.
type Edits<'a, T> = &'a dyn Fn(&Client) -> anyhow::Result<T>;

fn draft(fields: &Value) -> Value {
    with(alert("Feed", "green"), fields.clone())
}

fn indicators(numbers: std::ops::Range<usize>) -> Vec<Value> {
    numbers.map(|n| json!({"iid": format!("i{n:04}"), "type": "domain", "value": format!("h{n}.example")})).collect()
}

fn import(client: &Client, item: &str, fields: &Value) -> anyhow::Result<String> {
    let response = client.json(
        Method::PUT,
        &format!("/api/v1/alerts/by-external-id/{item}"),
        &draft(fields),
    )?;
    anyhow::ensure!(response.status < 300, "{}", response.text);
    Ok(text(&response.json(), "id"))
}

/// Runs the edits of each node while the other is stopped, then waits until both have converged.
fn partitioned<T>(lab: &mut Lab, edits: [Edits<'_, T>; 2]) -> anyhow::Result<T> {
    lab.node_mut(1).stop()?;
    let result = edits[0](lab.client(0))?;
    lab.node_mut(0).stop()?;
    lab.start(1)?;
    edits[1](lab.client(1))?;
    lab.start(0)?;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;
    Ok(result)
}

/// Returns the IDs of all indicators of an alert, read in small pages.
fn listed(client: &Client, id: &str) -> anyhow::Result<Vec<String>> {
    let mut iids = Vec::new();
    let mut after = String::new();
    loop {
        let page = client.read(&format!("/api/v1/alerts/{id}/indicators?limit=170{after}"))?;
        iids.extend(elements(&page["items"]).map(|item| text(item, "iid")));

        let Some(next) = page["next"].as_str() else {
            return Ok(iids);
        };
        after = format!("&cursor={next}");
    }
}

#[test]
fn import_at_a_second_node_leaves_manual_changes_alone() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]).with_site_size(2))?;

    let fields = json!({"countries": ["LT", "UA"], "indicators": indicators(0..300)});
    let import_all = |client: &Client| {
        ["a", "b", "c"]
            .iter()
            .map(|item| import(client, item, &fields))
            .collect()
    };
    let import_and_edit = |client: &Client| {
        let ids: anyhow::Result<Vec<String>> = import_all(client);
        let ids = ids?;
        client
            .post(&format!("/api/v1/alerts/{}/cancel", ids[0]), &json!({}))?
            .expect_status(200)?;

        let removals = json!({"remove": ["i0001", "i0200"]});
        client.update(
            &ids[1],
            &json!({"title": "Ours", "severity": "minor", "countries": ["UA"], "indicators": removals}),
        )?;
        Ok(ids)
    };

    let ids = partitioned(&mut lab, [&import_and_edit, &import_all])?;
    for client in [lab.client(0), lab.client(1)] {
        let views: Vec<Value> = ids
            .iter()
            .map(|id| client.alert(id))
            .collect::<anyhow::Result<_>>()?;
        assert!(
            views.iter().all(|view| view.get("conflicts").is_none()),
            "{views:?}"
        );
        assert_eq!(views[0]["status"], "cancelled");

        let edited =
            ["title", "severity", "countries", "indicators_total"].map(|field| &views[1][field]);
        assert_eq!(json!(edited), json!(["Ours", "minor", ["UA"], 298]));
    }

    let history = lab
        .client(1)
        .read(&format!("/api/v1/alerts/{}/history", ids[0]))?;
    let initiators: BTreeSet<String> = elements(&history["items"])
        .map(|item| text(item, "initiator"))
        .collect();
    assert!(
        initiators.contains("import") && initiators.contains("person"),
        "{initiators:?}"
    );
    Ok(())
}

#[test]
fn indicator_count_is_exact_after_concurrent_edits_by_two_writers() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let id = lab
        .client(0)
        .publish(&draft(
            &json!({"writers": ["UA", "LT"], "indicators": indicators(0..400)}),
        ))?
        .id;
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let patch = |add, remove| json!({"indicators": {"add": indicators(add), "remove": remove}});
    let ua = patch(1000..1300, ["i0150", "i0151"]);
    let lt = patch(1290..1600, ["i0151", "i0152"]);
    partitioned(
        &mut lab,
        [&|client| client.update(&id, &ua), &|client| {
            client.update(&id, &lt)
        }],
    )?;

    for client in [lab.client(0), lab.client(1)] {
        let iids = listed(client, &id)?;
        assert_eq!(iids.len(), 997);
        assert_eq!(BTreeSet::from_iter(&iids).len(), 997);
        assert_eq!(client.alert(&id)?["indicators_total"], 997);
        assert_eq!(
            client.get("/api/v1/alerts")?.json()["items"][0]["indicators_total"],
            997
        );
    }

    let follower = lab.client(0).follow(Start::Now)?;
    lab.client(1)
        .update(&id, &json!({"indicators": {"remove": ["i1295"]}}))?;

    follower.wait(SECONDS_MAX, "an event with the new count", |events| {
        events
            .last()
            .is_some_and(|event| event.body["data"]["indicators_total"] == 996)
    })
}

#[test]
fn only_current_content_counts_and_the_limit_is_announced() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let long = "x".repeat(60_000);
    let mut id = String::new();
    for n in 0..40 {
        id = import(client, "report", &json!({"body": format!("{n} {long}")}))?;
    }
    assert_eq!(
        client.alert(&id)?["source_states"].as_array().map(Vec::len),
        Some(32)
    );

    let has_finding = || anyhow::Ok(client.doctor()?.contains("record-near-limit"));

    let lang = |n: u8| {
        format!(
            "a{}-{}a",
            char::from(b'a' + n / 26),
            char::from(b'a' + n % 26)
        )
    };
    let translate = |n| {
        let patch = json!({"translations": {lang(n): {"title": "T", "body": long}}});
        client.json(Method::PATCH, &format!("/api/v1/alerts/{id}"), &patch)
    };
    assert!(!has_finding()?);

    for n in 0..33 {
        let written = translate(n)?.expect_status(200)?;
        assert_eq!(
            written.get("limit_used_percent").is_some(),
            n >= 26,
            "translation {n}: {written}"
        );
    }

    translate(33)?.expect_status(409)?;
    assert!(has_finding()?);

    let removals: serde_json::Map<String, Value> =
        (0..20).map(|n| (lang(n), Value::Null)).collect();
    client.update(&id, &json!({"translations": removals}))?;
    assert!(
        translate(33)?
            .expect_status(200)?
            .get("limit_used_percent")
            .is_none()
            && !has_finding()?
    );
    Ok(())
}
