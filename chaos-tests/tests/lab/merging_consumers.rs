//! The MISP feed and TAXII against models of consumers that merge each pull into what they already hold.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use chaos_tests::lab::feed_consumers::{Misp, Platform};
use chaos_tests::lab::{Client, Lab, LabConfig, text};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::clock_faults::{set_offset, use_adjustable_clock};
use crate::search::with;
use crate::site_lab::{SiteLab, alert};

const SECONDS_MAX: u64 = 30;
const SOURCE: &str = "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01";

/// Both kinds of consumer.
#[derive(Default)]
struct Consumers(Misp, Platform);

impl Consumers {
    fn with_conditions(conditions: &'static str) -> Consumers {
        Consumers(
            Misp::with_conditions(conditions),
            Platform::with_conditions(conditions),
        )
    }

    /// Pulls, and returns whether both consumers now act on exactly the `expected` values.
    fn act_on(&mut self, client: &Client, expected: &BTreeSet<String>) -> Result<bool> {
        self.0.pull(client)?;
        self.1.pull(client)?;
        Ok(self.0.ids_export() == *expected && self.1.detections() == *expected)
    }
}

/// Returns the domains that are actionable according to the blocklist.
fn actionable(client: &Client) -> Result<BTreeSet<String>> {
    let list = client.get("/feeds/indicators/domain.txt")?.text;
    Ok(list
        .lines()
        .filter(|line| line.ends_with(".example.org"))
        .map(str::to_owned)
        .collect())
}

fn domains(prefix: &str, numbers: std::ops::Range<usize>) -> Value {
    numbers
        .map(|number| json!({"type": "domain", "value": format!("{prefix}{number}.example.org")}))
        .collect()
}

fn publish(client: &Client, title: &str, tlp: &str, fields: Value) -> Result<String> {
    Ok(client.publish(&with(alert(title, tlp), fields))?.id)
}

fn reader(lab: &Lab, tlp: &str) -> Result<Client> {
    lab.token(0, &format!("--name {tlp} --role subscriber --tlp {tlp}"))
}

#[derive(Clone, Debug)]
enum Step {
    /// Replaces the indicators. Maps each iid to a value and a detection flag.
    Rewrite(BTreeMap<u8, (u8, bool)>),
    /// Replaces the indicators with enough for several parts, starting at this number.
    Large(usize),
    Patch(Value),
    Acknowledge,
    End(&'static str),
    Erase,
    Pull,
}

fn step() -> impl Strategy<Value = Step> {
    let patches = vec![
        json!({"title": "Renamed"}),
        json!({"severity": "extreme"}),
        json!({"handling": ["no-automated-action"]}),
        json!({"handling": []}),
        json!({"expires": "2026-02-01T00:00:00Z"}),
        json!({"expires": "2099-01-01T00:00:00Z"}),
    ];
    prop_oneof![
        8 => prop::collection::btree_map(0_u8..4, (0_u8..5, prop::bool::weighted(0.8)), 0..4).prop_map(Step::Rewrite),
        1 => (0_usize..40).prop_map(Step::Large),
        4 => prop::sample::select(patches).prop_map(Step::Patch),
        1 => Just(Step::Acknowledge),
        1 => prop::sample::select(vec!["cancel", "resolve"]).prop_map(Step::End),
        1 => Just(Step::Erase),
        8 => Just(Step::Pull),
    ]
}

#[test]
fn ids_export_equals_actionable_indicators_after_any_edits_and_pulls() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let mut runner = TestRunner::deterministic();
    let mut consumers = Consumers::default();
    let mut edits = 0;
    for case in 0..24 {
        let steps = prop::collection::vec(step(), 4..16)
            .new_tree(&mut runner)
            .expect("nothing is rejected")
            .current();
        let prefix = format!("c{case}-");
        let id = publish(
            client,
            "Case",
            "green",
            json!({"indicators": domains(&prefix, 0..2)}),
        )?;
        let path = format!("/api/v1/alerts/{id}");

        // An edit may be refused, for example after a cancellation. That leaves the property intact.
        let mut patch = |patch: Value| edits += usize::from(client.update(&id, &patch).is_ok());
        for step in steps.iter().chain([&Step::Pull]) {
            match step {
                Step::Rewrite(list) => {
                    let item = |(iid, (value, to_ids)): (&u8, &(u8, bool))| json!({"iid": format!("i{iid}"), "value": format!("{prefix}{value}.example.org"), "to_ids": to_ids});
                    patch(json!({"indicators": Vec::from_iter(list.iter().map(item))}));
                }
                Step::Large(first) => {
                    patch(json!({"indicators": domains(&prefix, *first..first + 400)}))
                }
                Step::Patch(fields) => patch(fields.clone()),
                Step::Acknowledge => {
                    drop(client.respond(&id, &json!({"acknowledged": {"by": "Desk"}})))
                }
                Step::End(action) => drop(client.post(&format!("{path}/{action}"), &json!({}))?),
                Step::Erase => {
                    client.post(
                        &format!("/api/v1/erasures/{id}"),
                        &json!({"reason": "test"}),
                    )?;
                    lab.wait_until(SECONDS_MAX, "the erasure", || Ok(!client.has_alert(&id)?))?;
                }
                Step::Pull => {
                    let description = format!("the consumers to agree in {steps:?}");
                    lab.wait_until(SECONDS_MAX, &description, || {
                        consumers.act_on(client, &actionable(client)?)
                    })?;
                }
            }
        }
    }

    ensure!(
        edits >= 30 && !consumers.0.ids_export().is_empty(),
        "only {edits} edits were accepted"
    );
    Ok(())
}

#[test]
fn erased_alert_is_withdrawn_after_deletion_and_restart() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let fields = json!({"indicators": domains("secret", 0..600), "instruction": "secret", "vulnerabilities": ["CVE-2026-0001"]});
    let open = publish(
        lab.client(0),
        "secret",
        "green",
        with(fields, json!({"external_id": format!("misp:{SOURCE}")})),
    )?;

    let sealed = publish(
        lab.client(0),
        "secret",
        "amber",
        json!({"indicators": domains("secret-sealed", 0..2)}),
    )?;

    // Quick edits push the timestamp ahead of the clock.
    for edit in 0..40 {
        lab.client(0)
            .update(&open, &json!({"body": format!("secret {edit}")}))?;
    }
    let mut consumers = Consumers::default();
    let values = actionable(lab.client(0))?;
    ensure!(values.len() == 602 && consumers.act_on(lab.client(0), &values)?);

    let keys = lab.keys_of("ua");
    for id in [&open, &sealed] {
        lab.json(
            0,
            &format!("erase {id} --reason personal --now --member {keys}"),
        )?;
    }

    let manifest = |client: &Client| anyhow::Ok(client.get("/feeds/misp/manifest.json")?.text);
    lab.wait_until(SECONDS_MAX, "the stubs", || {
        Ok(!manifest(lab.client(0))?.contains("secret"))
    })?;
    ensure!(lab.client(0).get("/feeds/misp/hashes.csv")?.text.is_empty());

    lab.wait_until(60, "the deletion", || {
        Ok(lab.node(0).log()?.contains("compacted store"))
    })?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;

    ensure!(consumers.act_on(lab.client(0), &BTreeSet::new())?);
    let Consumers(misp, platform) = consumers;
    assert_eq!(
        misp.titles(),
        BTreeSet::from(["CANCELLED: Erased by its owner"])
    );
    assert!(
        misp.events.len() == 2
            && misp
                .events
                .values()
                .flat_map(|event| event.attributes.values())
                .all(|it| it["deleted"] == true)
    );
    assert!(!json!(platform.objects).to_string().contains("secret"));
    assert_eq!(
        manifest(&reader(&lab, "green")?)?.matches("Erased").count(),
        1
    );
    Ok(())
}

#[test]
fn new_disk_withdraws_alerts_that_it_never_stores() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let mut ids = Vec::new();
    // The first alert needs more than one withdrawal.
    for (tlp, count) in [("green", 3_100), ("amber", 1)] {
        let fields = json!({"indicators": domains(tlp, 0..count)});
        ids.push(publish(site.client(0), "Erased", tlp, fields)?);
    }

    let values = actionable(site.client(0))?;
    let mut consumers = Consumers::default();
    site.wait("the indicators", || {
        consumers.act_on(site.client(1), &values)
    })?;

    site.while_stopped(1, |site| {
        for id in &ids {
            site.run(
                0,
                &format!("erase {id} --reason personal --now --member KEYS"),
            )?;
        }
        site.replace_disk(1)
    })?;
    site.wait("the withdrawals", || {
        consumers.act_on(site.client(1), &BTreeSet::new())
    })?;

    let mut green = Misp::default();
    green.pull(&site.token(1, "green", "subscriber", "green")?)?;
    assert_eq!(green.events.len(), 1);
    Ok(())
}

#[test]
fn only_changed_objects_get_a_new_version() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let id = publish(
        lab.client(0),
        "Large",
        "clear",
        json!({"indicators": domains("d", 0..600)}),
    )?;
    let Consumers(mut misp, mut platform) = Consumers::default();
    assert_eq!(platform.pull(lab.client(0))?, (600, 600));
    misp.pull(lab.client(0))?;
    // An analyst disables every attribute.
    let attributes = misp
        .events
        .values_mut()
        .flat_map(|event| event.attributes.values_mut());
    for attribute in attributes {
        attribute["to_ids"] = false.into();
    }

    let etag = lab.client(0).get("/feeds/misp/manifest.json")?.etag;
    lab.client(0)
        .respond(&id, &json!({"acknowledged": {"by": "Desk"}}))?;
    assert_eq!(lab.client(0).get("/feeds/misp/manifest.json")?.etag, etag);
    assert_eq!(platform.pull(lab.client(0))?, (0, 0));
    lab.client(0)
        .update(&id, &json!({"title": "Renamed", "sectors": ["water"]}))?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    assert_eq!(platform.pull(lab.client(0))?, (0, 0));
    assert!(
        platform
            .objects
            .values()
            .any(|object| object["name"] == "Renamed")
    );
    lab.client(0)
        .update(&id, &json!({"indicators": {"add": domains("new", 0..1)}}))?;
    assert_eq!(platform.pull(lab.client(0))?, (1, 1));

    lab.client(0).update(&id, &json!({"tlp": "green"}))?;
    misp.pull(lab.client(0))?;
    assert_eq!(Vec::from_iter(misp.ids_export()), ["new0.example.org"]);
    let tags = Vec::from_iter(
        misp.events
            .values()
            .flat_map(|event| &event.tags)
            .filter(|tag| !tag.contains("origin")),
    );
    assert_eq!(
        tags,
        [
            "nis2:impact-sectors-impacted=\"drinking-water\"",
            "tlp:green",
            "vatra:kind=\"threat\""
        ]
    );
    Ok(())
}

#[test]
fn changed_list_brings_another_member_only_its_changes() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let file = lab.dir().join("list.txt");
    let import = |numbers: std::ops::Range<usize>| {
        let lines = String::from_iter(numbers.map(|number| format!("d{number}.example.org\n")));
        std::fs::write(&file, lines)?;
        lab.run(
            0,
            &format!(
                "alert import {} --by-name --unlabelled-tlp clear",
                file.display()
            ),
        )?;
        lab.wait_until(SECONDS_MAX, "the list", || {
            Ok(lab.client(0).digest()? == lab.client(1).digest()?)
        })
    };

    let mut platform = Platform::default();
    for first in [0, 100, 200] {
        import(first..first + 400)?;
    }
    assert_eq!(platform.pull(lab.client(1))?, (600, 600));

    import(200..601)?;
    assert_eq!(platform.pull(lab.client(1))?, (1, 1));

    // These values need a new part.
    import(200..901)?;
    assert_eq!(platform.pull(lab.client(1))?, (300, 300));
    assert_eq!(platform.detections(), actionable(lab.client(1))?);
    Ok(())
}

#[test]
fn only_lists_drop_their_withdrawals_after_30_days() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
    if !use_adjustable_clock(&mut lab, 0)? {
        return Ok(());
    }
    lab.start_all()?;

    let client = lab.client(0);
    let mut ids = Vec::new();
    for (external_id, count) in [("list:scanners", 3), ("ticket:1", 2)] {
        let fields = json!({"external_id": external_id, "indicators": domains("d", 0..count)});
        let id = publish(client, "Values", "green", fields)?;
        client.update(&id, &json!({"indicators": domains("d", 0..1)}))?;
        ids.push(id);
    }

    for (offset, count) in [("+29d", 5), ("+31d", 3)] {
        set_offset(&lab, 0, offset)?;
        for id in &ids {
            client.update(id, &json!({"title": offset}))?;
        }

        let Consumers(mut misp, mut platform) = Consumers::default();
        misp.pull(client)?;
        let attributes = misp.events.values().flat_map(|event| &event.attributes);
        assert_eq!(attributes.count(), count, "{offset}");
        assert_eq!(platform.pull(client)?, (count, count), "{offset}");
    }
    Ok(())
}

#[test]
fn cursor_between_revisions_misses_nothing_after_an_upgrade() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let id = publish(
        client,
        "List",
        "green",
        json!({"indicators": domains("d", 0..5)}),
    )?;
    publish(client, "Other", "green", json!({}))?;
    client.update(&id, &json!({"indicators": {"add": domains("d", 5..6)}}))?;

    // Version 0.1.0 listed none of the indicators before the report of the other alert.
    let objects = "/api/ops/collections/alerts/objects/?match%5Btype%5D";
    let cursor = client.get(&format!("{objects}=report&limit=1"))?.added_last;
    lab.node_mut(0).kill()?;
    lab.start(0)?;

    let page = lab
        .client(0)
        .read(&format!("{objects}=indicator&added_after={cursor}"))?;
    assert_eq!(page["objects"].as_array().map(Vec::len), Some(6));
    Ok(())
}

#[test]
fn imported_event_is_not_exported_under_its_source_uuid() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    publish(
        lab.client(0),
        "Imported",
        "green",
        json!({"external_id": format!("misp:{SOURCE}")}),
    )?;

    let mut misp = Misp::default();
    misp.pull(lab.client(0))?;
    assert_eq!(misp.titles(), BTreeSet::from(["Imported"]));
    assert!(!misp.events.contains_key(SOURCE));
    Ok(())
}

#[test]
fn alert_that_has_matched_a_filter_stays_in_it() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let mut consumers = Consumers::with_conditions("/sector=water");
    let id = publish(
        client,
        "Enters",
        "green",
        json!({"indicators": domains("a", 0..1)}),
    )?;

    publish(
        client,
        "Never",
        "green",
        json!({"indicators": domains("b", 0..1)}),
    )?;
    publish(client, "Always", "green", json!({"sectors": ["water"]}))?;
    let value = BTreeSet::from(["a0.example.org".to_owned()]);
    ensure!(consumers.act_on(client, &BTreeSet::new())?);

    for sector in ["water", "energy"] {
        client.update(&id, &json!({"sectors": [sector]}))?;
        ensure!(consumers.act_on(client, &value)?, "{sector}");
    }

    client
        .post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;
    ensure!(consumers.act_on(client, &BTreeSet::new())?);
    assert_eq!(
        consumers.0.titles(),
        BTreeSet::from(["Always", "CANCELLED: Enters"])
    );

    assert_eq!(
        client.read("/taxii2/sector=water/")?["default"],
        format!("{}/api/ops/sector=water/", client.url())
    );
    let feed = client.get("/feeds/cap.atom?sector=water&days=1")?.text;
    assert!(feed.contains("Always") && !feed.contains("Never"), "{feed}");
    assert_eq!(
        client
            .get("/feeds/misp/status=active/manifest.json")?
            .expect_status(400)?["field"],
        "status"
    );
    Ok(())
}

#[test]
fn raised_label_withdraws_an_alert_from_a_filter_and_after_an_erasure() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let id = publish(
        lab.client(0),
        "Raised",
        "clear",
        json!({"indicators": domains("a", 0..1)}),
    )?;

    let token = text(
        &lab.json(0, "token add --name low --role subscriber --tlp clear")?,
        "token",
    );
    let mut low = Consumers::default();
    let mut filtered = Consumers::with_conditions("/tlp=clear");
    let value = BTreeSet::from(["a0.example.org".to_owned()]);
    let none = BTreeSet::new();
    ensure!(
        low.act_on(&lab.client(0).with_token(&token), &value)?
            && filtered.act_on(lab.client(0), &value)?
    );

    lab.client(0)
        .update(&id, &json!({"tlp": "green", "title": "secret"}))?;
    ensure!(filtered.act_on(lab.client(0), &none)?);
    assert_eq!(
        filtered.0.titles(),
        BTreeSet::from(["SUPERSEDED: No longer shared with this recipient"])
    );

    lab.client(0).post(
        &format!("/api/v1/erasures/{id}"),
        &json!({"reason": "test"}),
    )?;
    lab.wait_until(SECONDS_MAX, "the erasure", || {
        Ok(!lab.client(0).has_alert(&id)?)
    })?;
    lab.node_mut(0).kill()?;
    lab.start(0)?;
    let client = lab.client(0).with_token(&token);
    lab.wait_until(SECONDS_MAX, "the withdrawal", || low.act_on(&client, &none))
        .map(drop)
}

#[test]
fn stub_obeys_the_owner_filter() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let id = publish(
        client,
        "Claim",
        "green",
        json!({"external_id": format!("misp:{SOURCE}")}),
    )?;
    client.post(
        &format!("/api/v1/erasures/{id}"),
        &json!({"reason": "test"}),
    )?;

    let manifest = |owner: &str| client.read(&format!("/feeds/misp/owner={owner}/manifest.json"));
    lab.wait_until(SECONDS_MAX, "the stub", || {
        Ok(manifest("UA")?.to_string().contains("Erased"))
    })?;
    assert_eq!(manifest("LT")?, json!({}));
    Ok(())
}

#[test]
fn csaf_metadata_leads_only_to_public_documents() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let advisory = |tlp: &str, audience: Value| {
        let fields = json!({"kind": "vulnerability", "vulnerabilities": ["CVE-2026-10001"], "audience": audience});
        publish(client, "Flaw", tlp, fields)
    };
    let public = advisory("clear", Value::Null)?;
    advisory("clear", json!(["UA"]))?;
    advisory("green", Value::Null)?;
    advisory("red", json!(["UA"]))?;
    assert_eq!(client.get("/feeds/csaf/index.txt")?.text.lines().count(), 4);

    let origin = client.url().trim_end_matches('/').to_owned();
    for (query, directory, count) in [
        ("", "/feeds/csaf/tlp=clear/", 1),
        ("?days=7", "/feeds/csaf/days=7/tlp=clear/", 1),
        ("?tlp=clear", "/feeds/csaf/tlp=clear/", 1),
        ("?tlp=red", "/feeds/csaf/tlp=red/tlp=clear/", 0),
    ] {
        let metadata = client.read(&format!("/feeds/csaf/provider-metadata.json{query}"))?;
        assert_eq!(
            metadata["distributions"],
            json!([{"directory_url": format!("{origin}{directory}")}])
        );
        assert_eq!(metadata.get("role"), None);

        let changes = client.get(&format!("{directory}changes.csv"))?.text;
        let index = client.get(&format!("{directory}index.txt"))?.text;
        assert_eq!(
            [index.lines().count(), changes.lines().count()],
            [count; 2],
            "{query}"
        );

        for path in index.lines() {
            let document = client.read(&format!("{directory}{path}"))?;
            assert_eq!(document["document"]["tracking"]["id"], public);
            assert_eq!(document["document"]["publisher"], metadata["publisher"]);
        }
    }

    // The stub that replaces a relabelled advisory is public too.
    let path = format!("/api/v1/alerts/{public}");
    client
        .json(Method::PATCH, &path, &json!({"tlp": "green"}))?
        .expect_status(200)?;
    let index = client.get("/feeds/csaf/tlp=clear/index.txt")?.text;
    let stub = client.read(&format!("/feeds/csaf/tlp=clear/{}", index.trim()))?;
    assert_eq!(stub["document"]["distribution"]["tlp"]["label"], "WHITE");
    assert!(!stub.to_string().contains("Flaw"), "{stub}");
    Ok(())
}
