//! Sources that keep changing, that never change, or that outgrow their alerts.

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::ensure;
use chaos_tests::lab::Client;
use chaos_tests::lab::feed_consumers::{Firewall, Misp, Platform};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::*;
use crate::clocks::set_clock;

const TLP_GREEN: &str = "marking-definition--34098fce-860f-48ae-8e50-ebd3cc5e41da";
/// The sources of the property test, each with its kind and path.
const SOURCES: [(&str, &str, &str); 3] = [
    ("list", "document", "/list"),
    ("misp", "misp-feed", "/"),
    ("stix", "document", "/stix"),
];

fn host(source: &str, number: u64) -> String {
    format!("{source}{number}.example")
}

fn serve_list(server: &Server, numbers: Range<u64>) {
    let lines = numbers.map(|number| host("list", number) + "\n");
    server.put("/list", String::from_iter(lines));
}

/// Serves an event in which `numbers` are for detection, and the next ten values are not.
fn serve_event(server: &Server, numbers: Range<u64>, at: Timestamp) {
    let attribute = |number| json!({"uuid": uuid(number + 100), "type": "domain", "value": host("misp", number), "to_ids": number < numbers.end});

    let mut event = event(1, at.as_second().unsigned_abs(), &["tlp:green"]);
    event["Event"]["Attribute"] = (numbers.start..numbers.end + 10).map(attribute).collect();
    serve_feed(server, &[event]);
}

fn serve_report(server: &Server, numbers: Range<u64>, at: Timestamp) {
    let at = format!("{at:.3}");
    let object = |kind: &str, number| {
        json!({
            "type": kind, "spec_version": "2.1", "id": format!("{kind}--{}", uuid(number)), "created": at, "modified": at,
            "object_marking_refs": [TLP_GREEN],
        })
    };

    let mut objects = Vec::new();
    for number in numbers {
        let mut indicator = object("indicator", number);
        indicator["pattern"] = json!(format!("[domain-name:value = '{}']", host("stix", number)));
        indicator["pattern_type"] = json!("stix");
        indicator["valid_from"] = json!(at);
        objects.push(indicator);
    }

    let mut report = object("report", 0);
    report["name"] = json!("Campaign");
    report["published"] = json!(at);
    report["object_refs"] = objects.iter().map(|it| it["id"].clone()).collect();
    objects.push(report);

    let id = format!("bundle--{}", uuid(0));
    server.put(
        "/stix",
        json!({"type": "bundle", "id": id, "objects": objects}),
    );
}

fn add_list(lab: &Lab, server: &Server, options: &str) -> Result<Value> {
    let url = format!("{}/list", server.url);
    add(
        lab,
        "document",
        &url,
        &format!("--unlabelled-tlp clear {options}"),
    )
}

/// Polls the source `name`. The attempt is repeated while the site elects a leader or a poller.
fn poll(lab: &Lab, node: usize, name: &str) -> Result<()> {
    lab.wait_until(SECONDS_MAX, "a poll", || {
        let output = lab.cli(node).run(["source", "run", name, "--json"])?;
        let status = output.json()?;
        Ok(status["pending"] == false && status["failing"].is_null())
    })?;
    Ok(())
}

fn wait_for_blocked(lab: &Lab, count: usize) -> Result<()> {
    lab.wait_until(SECONDS_MAX, &format!("{count} blocked names"), || {
        Ok(blocked(lab)?.len() == count)
    })?;
    Ok(())
}

/// The consumers of one member, which keep their copies from one version to the next.
#[derive(Default)]
struct Consumers {
    firewall: Firewall,
    platform: Platform,
    misp: Misp,
}

impl Consumers {
    fn check(&mut self, client: &Client, expected: &BTreeSet<String>) -> Result<()> {
        self.firewall.pull(client)?;
        self.platform.pull(client)?;
        self.misp.pull(client)?;

        for (name, held) in [
            ("firewall", self.firewall.blocked.clone()),
            ("TAXII client", self.platform.detections()),
            ("MISP server", self.misp.ids_export()),
        ] {
            let wrong = Vec::from_iter(held.symmetric_difference(expected));
            ensure!(wrong.is_empty(), "the {name} is wrong about {wrong:?}");
        }
        Ok(())
    }
}

#[test]
fn consumers_follow_any_sequence_of_versions() -> Result<()> {
    // The sizes are on both sides of those of the core and of a part. The ranges overlap, so that values return.
    let sizes = Just(vec![20, 99, 240, 251, 400, 620]).prop_shuffle();
    let firsts = prop::collection::vec(0..200_u64, 6);
    let (sizes, firsts) = (sizes, firsts)
        .new_tree(&mut TestRunner::default())
        .expect("nothing is rejected")
        .current();
    let mut versions = vec![0..20, 0..400];
    versions.extend(
        firsts
            .into_iter()
            .zip(sizes)
            .map(|(first, size)| first..first + size),
    );
    println!("versions: {versions:?}");

    let mut site = SiteLab::start(3)?;
    let server = Server::start()?;
    let start = Timestamp::now() - SignedDuration::from_hours(1);
    let mut consumers = Consumers::default();
    let mut running = vec![0, 1, 2];

    for (step, numbers) in (0..).zip(versions) {
        // One poller hands over and returns. The next one crashes.
        if step == 3 || step == 6 {
            let name = status(&site.lab, running[0])?["polled_by"].take();
            let poller = (0..3).find(|node| name == site.lab.node(*node).name());
            let poller = poller.context("a node polls")?;
            if step == 3 {
                site.lab.node_mut(poller).stop()?;
                site.lab.start(poller)?;
            } else {
                site.lab.node_mut(poller).kill()?;
                running.retain(|node| *node != poller);
            }
        }

        serve_list(&server, numbers.clone());
        serve_event(
            &server,
            numbers.clone(),
            start + SignedDuration::from_secs(step),
        );
        serve_report(&server, numbers.clone(), start);

        let mut expected = BTreeSet::new();
        for (name, kind, path) in SOURCES {
            if step == 0 {
                let url = format!("{}{path}", server.url);
                site.run(
                    0,
                    &format!("source add {kind} {name} --url {url} --unlabelled-tlp clear"),
                )?;
            }
            poll(&site.lab, running[0], name)?;
            expected.extend(numbers.clone().map(|number| host(name, number)));
        }

        for &node in &running {
            let inbox = site.lab.json(node, "inbox list")?;
            if elements(&inbox).any(|it| it["state"] == "pending") {
                site.run(node, "inbox release --from list")?;
            }
        }

        site.wait(&format!("the consumers of version {step}"), || {
            consumers.check(site.client(3), &expected)?;
            Ok(true)
        })?;
        site.lab
            .wait_converged(&[&running[..], &[3]].concat(), SECONDS_MAX)?;
    }
    Ok(())
}

/// Returns the indicator of the alert `id` that has the value of each of `numbers`.
fn indicators(lab: &Lab, id: &str, numbers: Range<u64>) -> Result<Vec<Value>> {
    let values = BTreeSet::from_iter(numbers.map(|number| host("list", number)));
    let path = format!("/api/v1/alerts/{id}/indicators?limit=1000");
    let page = lab.client(0).read(&path)?;
    let found = elements(&page["items"]).filter(|it| values.contains(&text(it, "value")));
    Ok(found.cloned().collect())
}

/// Removes the values 0 to 19 from the alert `id`, makes the next ten context, and reports ten more as false positives.
fn unblock_forty_values(lab: &Lab, id: &str) -> Result<()> {
    let remove = Value::from_iter(indicators(lab, id, 0..20)?.iter().map(|it| text(it, "iid")));
    let mut add = indicators(lab, id, 20..30)?;
    for indicator in &mut add {
        indicator["to_ids"] = json!(false);
    }
    let patch = json!({"indicators": {"add": add, "remove": remove}});
    lab.client(0).update(id, &patch)?;

    let report = |it: &Value| json!({"id": it["iid"], "of": it["iid"], "kind": "false-positive"});
    let reports = Value::from_iter(indicators(lab, id, 30..40)?.iter().map(report));
    lab.client(0).respond(id, &json!({"sightings": reports}))?;
    Ok(())
}

/// Waits until `node` blocks exactly the list's values `numbers`, and those in `others`.
fn wait_for_values(lab: &Lab, node: usize, numbers: Range<u64>, others: &[&str]) -> Result<()> {
    let mut expected = BTreeSet::from_iter(numbers.map(|number| host("list", number)));
    expected.extend(others.iter().map(|&it| it.to_owned()));

    lab.wait_until(SECONDS_MAX, "the blocklist", || {
        let list = lab.client(node).get("/feeds/indicators/domain.txt")?.text;
        let names = list.lines().filter(|line| !line.starts_with('#'));
        let names = BTreeSet::from_iter(names.map(str::to_owned));
        let wrong = Vec::from_iter(names.symmetric_difference(&expected).take(20));
        ensure!(wrong.is_empty(), "it is wrong about {wrong:?}");
        Ok(true)
    })?;
    Ok(())
}

#[test]
fn renewed_list_keeps_the_edits_when_its_predecessor_is_gone() -> Result<()> {
    for options in ["", "--to LT --tlp amber --unlabelled-tlp amber"] {
        let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
        let server = Server::start()?;
        serve_list(&server, 0..50);

        let options = if options.is_empty() {
            "--unlabelled-tlp clear"
        } else {
            options
        };
        let url = format!("{}/list", server.url);
        add(&lab, "document", &url, options)?;
        let old = text(&lab.client(0).alerts("")?[0], "id");
        unblock_forty_values(&lab, &old)?;
        let addition = json!({"indicators": {"add": [{"value": "added.example"}]}});
        lab.client(0).update(&old, &addition)?;

        lab.run(
            0,
            &format!("source add document feed-2 --url {url} {options}"),
        )?;
        poll(&lab, 0, "feed-2")?;
        lab.run(0, "source remove feed")?;
        lab.run(0, &format!("erase {old} --reason Renewed"))?;
        wait_for_values(&lab, 1, 40..50, &["added.example"])?;

        serve_list(&server, 0..60);
        poll(&lab, 0, "feed-2")?;
        wait_for_values(&lab, 1, 40..60, &["added.example"])?;
        assert_eq!(elements(&status(&lab, 0)?["problems"]).count(), 0);

        // No version of the new alert has listed a removed value.
        let new = text(&lab.client(0).alerts("status=active")?[0], "id");
        let history = lab
            .client(0)
            .get(&format!("/api/v1/alerts/{new}/history"))?
            .text;
        assert!(history.contains(&host("list", 40)) && !history.contains(&host("list", 0)));
    }
    Ok(())
}

#[test]
fn list_for_more_readers_inherits_removals_but_no_text() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let server = Server::start()?;
    serve_list(&server, 0..50);
    add_list(&lab, &server, "--to UA")?;

    let old = text(&lab.client(0).alerts("")?[0], "id");
    unblock_forty_values(&lab, &old)?;
    let mut add = indicators(&lab, &old, 40..41)?;
    add[0]["comment"] = json!("internal");
    add.push(json!({"value": "internal.example"}));
    lab.client(0)
        .update(&old, &json!({"indicators": {"add": add}}))?;

    let url = format!("{}/list", server.url);
    lab.run(
        0,
        &format!("source add document open --url {url} --unlabelled-tlp clear"),
    )?;
    poll(&lab, 0, "open")?;
    wait_for_values(&lab, 1, 40..50, &[])?;

    let new = text(&lab.client(1).alerts("")?[0], "id");
    assert!(!lab.client(1).alert(&new)?.to_string().contains("internal"));
    Ok(())
}

#[test]
fn divided_list_keeps_its_edits_and_is_reviewed_when_truncated() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let server = Server::start()?;
    serve_list(&server, 0..40);
    add_list(&lab, &server, "")?;

    let id = text(&lab.client(0).alerts("")?[0], "id");
    unblock_forty_values(&lab, &id)?;
    lab.client(0).update(&id, &json!({"tlp": "green"}))?;

    serve_list(&server, 0..100);
    poll(&lab, 0, "feed")?;
    wait_for_blocked(&lab, 60)?;

    serve_list(&server, 0..16_001);
    poll(&lab, 0, "feed")?;
    wait_for_values(&lab, 1, 40..16_001, &[])?;
    let shards = lab.client(0).alerts("")?;
    assert!(shards.iter().all(|shard| shard["tlp"] == "green"));

    serve_list(&server, 40..4_040);
    poll(&lab, 0, "feed")?;
    assert_eq!(active(&lab)?.len(), 2);
    assert_eq!(pending(&lab)?.len(), 2);
    lab.wait_until(SECONDS_MAX, "the whole list", || {
        Ok(blocked(&lab)?.len() > 15_900)
    })?;

    lab.run(0, "inbox release --from feed")?;
    wait_for_blocked(&lab, 4_000)
}

#[test]
fn unchanged_list_does_not_age_and_needs_no_further_review() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    server.put("/list", "203.0.113.1\n");
    add_list(&lab, &server, "--review")?;
    lab.run(0, "inbox release --from feed")?;

    for clock in ["+60d", "+91d"] {
        lab.node_mut(0).stop()?;
        if !set_clock(lab.node_mut(0), clock) {
            return Ok(());
        }
        lab.start(0)?;
        poll(&lab, 0, "feed")?;

        let list = lab.client(0).get("/feeds/indicators/ip.txt")?.text;
        assert!(list.contains("203.0.113.1"), "{clock}: {list}");
        assert!(pending(&lab)?.is_empty());
    }
    Ok(())
}

#[test]
fn rejected_version_is_not_resubmitted_but_its_ageing_list_is_reported() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_list(&server, 0..1);
    add_list(&lab, &server, "--review")?;
    lab.run(0, "inbox release --from feed")?;

    serve_list(&server, 0..2);
    poll(&lab, 0, "feed")?;
    let submission = text(&pending(&lab)?[0], "id");
    lab.run(0, &format!("inbox reject {submission} --reason Wrong"))?;
    assert!(!reports(&lab, "source-ageing")?);

    lab.node_mut(0).stop()?;
    if !set_clock(lab.node_mut(0), "+31d") {
        return Ok(());
    }
    lab.start(0)?;
    poll(&lab, 0, "feed")?;
    assert!(pending(&lab)?.is_empty());
    assert!(reports(&lab, "source-ageing")?);

    add_list(&lab, &server, "--review")?;
    lab.run(0, "inbox release --from feed")?;
    assert!(!reports(&lab, "source-ageing")?);
    Ok(())
}

#[test]
fn doctor_names_the_source_of_a_truncated_event_until_it_fits() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    let now = Timestamp::now();
    serve_event(&server, 0..20_001, now - SignedDuration::from_mins(1));
    add(&lab, "misp-feed", &server.url, "")?;

    let finding = lab.client(0).finding("source-truncated")?;
    assert_eq!(finding.context("no finding")?["subject"], "feed");

    serve_event(&server, 0..10, now);
    poll(&lab, 0, "feed")?;
    assert!(!reports(&lab, "source-truncated")?);
    Ok(())
}

#[test]
fn list_is_reported_before_and_when_it_is_full_and_can_be_renewed() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    serve_list(&server, 0..1);
    add_list(&lab, &server, "")?;

    // Edits by hand use up the history of the core as years of polls would.
    let old = text(&lab.client(0).alerts("")?[0], "id");
    let mut round = 0;
    let mut use_history = |count| {
        round += 1;
        let item = |it: u32| json!({"iid": it.to_string(), "type": "mutex", "value": format!("m{it}-{round}")});
        let add = Vec::from_iter((0..count).map(item));
        lab.client(0)
            .update(&old, &json!({"indicators": {"add": add}}))
    };
    for _ in 0..440 {
        use_history(240)?;
    }

    // A change of the label reaches the core, but gives the alert no parts.
    server.put("/list", "# TLP:GREEN\nlist0.example\n");
    poll(&lab, 0, "feed")?;
    assert!(reports(&lab, "source-renewal-due")? && !reports(&lab, "source-failing")?);

    for count in [240, 16, 1] {
        while use_history(count).is_ok() {}
    }
    serve_list(&server, 1..2);
    run(&lab, 0, 1)?;
    assert!(reports(&lab, "source-failing")?);

    let url = format!("{}/list", server.url);
    lab.run(
        0,
        &format!("source add document feed-2 --url {url} --unlabelled-tlp clear"),
    )?;
    poll(&lab, 0, "feed-2")?;
    lab.run(0, "source remove feed")?;
    lab.run(0, &format!("alert resolve {old} --reason Renewed"))?;

    assert_eq!(blocked(&lab)?, ["list1"]);
    for code in ["source-renewal-due", "source-failing", "record-near-limit"] {
        assert!(!reports(&lab, code)?, "{code}");
    }
    Ok(())
}
