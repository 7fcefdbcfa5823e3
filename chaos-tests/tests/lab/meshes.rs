//! Mesh topologies: all connected nodes converge, whatever the link graph.

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, Start, Topology};
use serde_json::json;

const SECONDS_MAX: u64 = 20;

/// Publishes `per_node` alerts at each node, in one bulk request per node.
fn publish_everywhere(lab: &Lab, corpus: &Corpus, per_node: u64) -> anyhow::Result<()> {
    for index in 0..lab.len() {
        let first = index as u64 * per_node;
        let results = lab
            .client(index)
            .bulk(corpus.lines(first..first + per_node))?;
        ensure!(
            results.iter().all(|result| result["id"].is_string()),
            "an alert was rejected: {results:?}"
        );
    }
    Ok(())
}

#[test]
fn three_nodes_serve_identical_views() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let mut ids = Vec::new();
    for number in 0..30 {
        ids.push(
            lab.client(number % 3)
                .publish(&corpus.alert(number as u64))?
                .id,
        );
    }
    let contact = json!({"name": "Duty desk", "role": "duty-officer", "tlp": "green"});
    lab.client(1)
        .post("/api/v1/contacts", &contact)?
        .expect_status(201)?;
    lab.wait_alert_count(30, SECONDS_MAX)?;

    // Responses and edits replicate like alerts.
    lab.client(2)
        .respond(&ids[0], &json!({"assessment": "not-affected"}))?;
    lab.client(0)
        .update(&ids[0], &json!({"severity": "severe"}))?;
    lab.wait_until(SECONDS_MAX, "response and the edit at all nodes", || {
        let views: Vec<_> = (0..3)
            .map(|index| lab.client(index).alert(&ids[0]))
            .collect::<Result<_, _>>()?;
        Ok(views
            .iter()
            .all(|view| view["severity"] == "severe" && view["responses"]["PL"].is_object()))
    })?;
    lab.wait_converged(&[0, 1, 2], SECONDS_MAX)?;

    for id in &ids {
        let path = format!("/api/v1/alerts/{id}");

        // Only `received_at` differs between nodes.
        let shared = |text: String| {
            text.split_once(",\"received_at\"")
                .map(|(shared, _)| shared.to_owned())
        };
        let bodies: Vec<Option<String>> = (0..3)
            .map(|index| Ok(shared(lab.client(index).get(&path)?.text)))
            .collect::<anyhow::Result<_>>()?;
        assert!(bodies[0].is_some());
        assert_eq!(bodies[0], bodies[1]);
        assert_eq!(bodies[1], bodies[2]);
    }
    let roster = lab.client(0).read("/api/v1/roster/LT")?;
    assert!(roster.to_string().contains("Duty desk"), "{roster}");
    Ok(())
}

#[test]
fn reach_lists_members_that_store_alert() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    lab.node_mut(2).stop()?;

    let id = lab.client(0).publish(&corpus.alert(1))?.id;
    let path = format!("/api/v1/alerts/{id}/reach");
    let reach = || Ok::<_, anyhow::Error>(lab.client(0).read(&path)?.to_string());
    lab.wait_until(SECONDS_MAX, "reach to LT", || Ok(reach()?.contains("LT")))?;
    lab.start(2)?;
    lab.wait_alert(2, &id, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn line_topology_relays_end_to_end() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab =
        Lab::running(&LabConfig::of(&["AA", "BB", "CC", "DD"]).with_topology(Topology::Line))?;
    publish_everywhere(&lab, &corpus, 50)?;
    lab.wait_alert_count(200, SECONDS_MAX)?;
    let neighbours: Vec<String> = lab
        .client(0)
        .links_up()?
        .into_iter()
        .map(|link| link.member)
        .collect();
    assert_eq!(neighbours, ["BB"], "each end of a line has one link");

    // Without CC, the line is partitioned. Alerts written in the meantime arrive when CC returns.
    lab.node_mut(2).kill()?;
    let at_the_start = lab.client(0).publish(&corpus.alert(1_000))?;
    let at_the_end = lab.client(3).publish(&corpus.alert(1_001))?;
    lab.wait_alert(1, &at_the_start.id, SECONDS_MAX)?;
    assert!(
        !lab.client(3).has_alert(&at_the_start.id)?,
        "an alert crossed the partition"
    );
    lab.start(2)?;
    lab.wait_alert_count(202, SECONDS_MAX)?;
    assert!(lab.client(0).has_alert(&at_the_end.id)?);
    Ok(())
}

#[test]
fn ring_topology_routes_around_failed_node() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab =
        Lab::running(&LabConfig::of(&["AA", "BB", "CC", "DD"]).with_topology(Topology::Ring))?;
    publish_everywhere(&lab, &corpus, 20)?;
    lab.wait_alert_count(80, SECONDS_MAX)?;
    lab.node_mut(1).kill()?;

    let first = lab.client(0).publish(&corpus.alert(1_000))?;
    let second = lab.client(2).publish(&corpus.alert(1_001))?;
    lab.wait_alert(2, &first.id, SECONDS_MAX)?;
    lab.wait_alert(0, &second.id, SECONDS_MAX)?;
    lab.wait_converged(&[0, 2, 3], SECONDS_MAX)?;
    Ok(())
}

#[test]
fn star_topology_relays_through_hub() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab =
        Lab::running(&LabConfig::of(&["AA", "BB", "CC", "DD"]).with_topology(Topology::Star))?;
    publish_everywhere(&lab, &corpus, 20)?;
    lab.wait_alert_count(80, SECONDS_MAX)?;
    lab.node_mut(0).stop()?;

    let apart = lab.client(1).publish(&corpus.alert(1_000))?;
    lab.start(0)?;
    lab.wait_alert(3, &apart.id, SECONDS_MAX)?;
    lab.wait_converged(&[0, 1, 2, 3], SECONDS_MAX)?;
    Ok(())
}

#[test]
fn flash_alert_overtakes_backlog() -> anyhow::Result<()> {
    const BACKLOG: usize = 1_500;

    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    lab.client(0).cut(json!("all"), 120, "backlog")?;
    lab.wait_link_count(1, 0, SECONDS_MAX)?;

    // Publish one at a time, so that each alert is a separate entry. Skip the few flash alerts in the corpus.
    let routine = (0..)
        .map(|number| corpus.alert(number))
        .filter(|alert| alert["severity"] != "severe");
    for alert in routine.take(BACKLOG) {
        lab.client(0).publish(&alert)?;
    }

    let urgent = json!({
        "kind": "outage", "title": "Written last, read first", "severity": "extreme", "sectors": ["energy"],
        "tlp": "green",
    });
    let urgent = lab.client(0).publish(&urgent)?.id;
    let follower = lab.client(1).follow(Start::Now)?;
    lab.client(0).heal()?;
    follower.wait(SECONDS_MAX, "backlog and flash", |events| {
        events.iter().filter(|event| event.is_new_alert()).count() > BACKLOG
    })?;

    let rank = follower
        .events()
        .iter()
        .filter(|event| event.is_new_alert())
        .position(|event| event.subject == urgent);
    assert!(
        rank.is_some_and(|rank| rank < BACKLOG / 10),
        "the flash alert arrived at position {rank:?} of {BACKLOG}"
    );
    Ok(())
}

#[test]
fn duty_desk_lists_members_missing_alert_update() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let ua = lab.client(0);
    let id = ua.publish(&json!({
        "kind": "outage", "title": "Substation tripped", "severity": "moderate", "sectors": ["energy"], "tlp": "green",
    }))?;
    let mark = || -> anyhow::Result<String> {
        let board = ua.read("/api/v1/board")?;
        Ok(board["items"][0]["members"]["LT"]["mark"]
            .as_str()
            .unwrap_or_default()
            .to_owned())
    };
    lab.wait_until(SECONDS_MAX, "alert at LT", || Ok(mark()? == "received"))?;

    ua.cut(json!("all"), 60, "exercise")?;
    lab.wait_until(SECONDS_MAX, "cut", || Ok(ua.links_up()?.is_empty()))?;
    ua.update(&id.id, &json!({"severity": "extreme"}))?;
    assert_eq!(
        mark()?,
        "missing",
        "LT has only the version with moderate severity"
    );
    let duty = ua.read("/api/v1/duty")?;
    assert_eq!(duty["not_reached"][0]["missing"], json!(["LT"]), "{duty}");

    ua.heal()?;
    lab.wait_until(SECONDS_MAX, "change at LT", || Ok(mark()? == "received"))?;
    Ok(())
}
