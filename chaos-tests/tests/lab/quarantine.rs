//! Local quarantine of a member or a node.

use anyhow::{Context, Result};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, Start, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::cutoffs::vatra;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen};

const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;

/// Returns the types of the events about `record` in a replay of a node's stream up to the record `last`.
fn replayed(lab: &Lab, node: usize, record: &str, last: &str) -> Result<Vec<String>> {
    let stream = lab.client(node).follow(Start::First)?;
    stream.wait(SECONDS_MAX, "the last record", |events| {
        events.iter().any(|event| event.subject == last)
    })?;
    Ok(stream
        .events()
        .into_iter()
        .filter(|event| event.subject == record)
        .map(|event| event.kind)
        .collect())
}

/// Returns everything that UA serves about `alert` to people, firewalls, TAXII and MISP.
fn served(lab: &Lab, alert: &str) -> Result<String> {
    let mut paths = ["", "/history", "/comments", "/indicators"]
        .map(|part| format!("/api/v1/alerts/{alert}{part}"))
        .to_vec();
    paths.extend(
        [
            "/api/v1/attention",
            "/feeds/indicators/rpz.zone",
            "/api/ops/collections/alerts/objects/",
        ]
        .map(str::to_owned),
    );
    let manifest = lab.client(UA).read("/feeds/misp/manifest.json")?;
    for (uuid, _) in manifest.as_object().into_iter().flatten() {
        paths.push(format!("/feeds/misp/{uuid}.json"));
    }

    let mut text = String::new();
    for path in paths {
        text += &lab
            .client(UA)
            .send_with(Method::GET, &path, &[("accept", "*/*")], Vec::new())?
            .text;
    }
    Ok(text)
}

#[test]
fn new_records_of_a_quarantined_member_are_withheld_until_release() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let earlier = lab.client(LT).publish(&alert("Earlier", "green"))?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    for (origin, problem) in [
        ("XX", "neither a member nor a node"),
        ("UA", "includes this node"),
    ] {
        let output = lab.cli(UA).run(["quarantine", "add", origin])?;
        assert!(output.stderr.contains(problem), "{}", output.stderr);
    }

    lab.json(UA, "quarantine add LT --reason flood")?;

    // PL relays everything from here on.
    lab.client(UA).cut(json!(["LT"]), 600, "relay")?;
    let withheld = lab.client(LT).publish(&alert("Withheld", "green"))?.id;
    let sealed = lab
        .client(LT)
        .publish(&alert("Withheld and sealed", "amber"))?
        .id;
    let erased = lab
        .client(LT)
        .publish(&alert("Withheld and erased", "green"))?
        .id;
    lab.json(LT, &format!("erase {erased} --reason flood"))?;

    lab.client(LT)
        .update(&earlier, &json!({"title": "Withheld edit"}))?;
    lab.wait_alert(PL, &withheld, SECONDS_MAX)?;
    lab.client(PL)
        .respond(&withheld, &json!({"note": "Seen"}))?;
    lab.wait_replicated(&[UA, LT, PL], SECONDS_MAX)?;

    let check_hidden = |lab: &Lab| -> Result<()> {
        let last = lab.client(UA).publish(&alert("Own", "green"))?.id;
        assert_eq!(replayed(lab, UA, &withheld, &last)?, [""; 0]);
        assert_eq!(replayed(lab, UA, &erased, &last)?, [""; 0]);
        assert_eq!(replayed(lab, UA, &earlier, &last)?, ["vatra.alert.created"]);

        for path in [
            "",
            "/history",
            "/indicators",
            "/reach",
            "/comments",
            "/related",
            "/attachments",
        ] {
            lab.client(UA)
                .get(&format!("/api/v1/alerts/{withheld}{path}"))?
                .expect_status(404)?;
        }

        for path in [
            "/api/v1/alerts",
            "/api/v1/alerts?text=Withheld",
            "/api/v1/board",
            "/api/v1/duty",
            "/api/v1/attention",
        ] {
            let page = lab.client(UA).read(path)?.to_string();
            assert!(
                !page.contains(&withheld) && !page.contains(&sealed),
                "{path}: {page}"
            );
        }

        let feed = lab
            .client(UA)
            .read("/feeds/misp/manifest.json")?
            .to_string();
        assert!(
            feed.contains("Own") && !feed.contains("Withheld") && !feed.contains("Erased"),
            "{feed}"
        );
        // The count includes the withdrawal of the erased alert.
        assert_eq!(lab.json(UA, "quarantine list")?["items"][0]["withheld"], 6);
        assert!(
            lab.client(UA)
                .read("/api/v1/doctor")?
                .to_string()
                .contains("origin-quarantined")
        );
        Ok(())
    };
    check_hidden(&lab)?;
    lab.node_mut(UA).stop()?;
    lab.json(UA, "fsck")?;
    lab.json(UA, "node rebuild")?;
    lab.start(UA)?;
    check_hidden(&lab)?;

    let stream = lab.client(UA).follow(Start::Now)?;
    let wait_for = |kind: &str, record: &str| {
        stream.wait(SECONDS_MAX, kind, |events| {
            events
                .iter()
                .any(|event| event.kind == kind && event.subject == record)
        })
    };

    lab.client(LT)
        .post(&format!("/api/v1/alerts/{earlier}/cancel"), &json!({}))?
        .expect_status(200)?;
    wait_for("vatra.alert.cancelled", &earlier)?;
    lab.json(UA, "quarantine release LT")?;
    assert!(lab.client(UA).has_alert(&withheld)?);

    wait_for("vatra.alert.created", &sealed)?;
    wait_for("vatra.alert.created", &withheld)?;
    wait_for("vatra.alert.responded", &withheld)?;
    wait_for("vatra.alert.updated", &earlier)?;

    let history = |node| {
        lab.client(node)
            .read(&format!("/api/v1/alerts/{withheld}/history"))
    };
    assert_eq!(history(UA)?["items"].as_array().map(Vec::len), Some(2));
    Ok(())
}

#[test]
fn quarantine_of_a_node_applies_to_the_whole_site_and_survives_failover() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "hook", &receiver, "green")?;
    let earlier = site.deliver(&receiver, "Earlier", "green")?;
    site.wait("the first alert", || site.client(0).has_alert(&earlier))?;
    let name = site.client(2).status()?["name"]
        .as_str()
        .unwrap_or_default()
        .to_owned();
    site.run(0, &format!("quarantine add {name}"))?;
    site.wait("the rule at the sibling", || {
        site.reports(1, "origin-quarantined")
    })?;
    let withheld = site.client(2).publish(&alert("Withheld", "green"))?.id;
    site.lab.wait_replicated(&[0, 1, 2], SECONDS_MAX)?;

    // A node with a new disk receives both alerts during the quarantine, and must tell them apart.
    site.while_stopped(1, |site| {
        Ok(std::fs::remove_dir_all(site.path(1, "store"))?)
    })?;
    site.lab.wait_replicated(&[0, 1, 2], SECONDS_MAX)?;
    assert!(site.client(1).has_alert(&earlier)?);
    assert!(!site.client(1).has_alert(&withheld)?);
    let own = site.client(0).publish(&alert("Own", "green"))?.id;
    site.wait("a later alert", || Ok(has_seen(&receiver, "Own")))?;
    assert!(!has_seen(&receiver, "Withheld"));

    // The sink's portable cursor does not cover the withheld alert, so any other node would deliver it.
    site.wait("a cursor after the later alert", || {
        let cursor = site.subscription(0, "hook")?["portable_cursor"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let resumed = site.client(2).follow(Start::After(cursor.clone()))?;
        let marker = site.client(2).publish(&alert("Marker", "green"))?.id;
        resumed.wait(SECONDS_MAX, "the marker", |events| {
            events.iter().any(|event| event.subject == marker)
        })?;

        let has = |record: &str| {
            resumed
                .events()
                .iter()
                .any(|event| event.subject == record && event.is_new_alert())
        };
        assert!(
            has(&withheld),
            "the cursor {cursor} covers a withheld alert"
        );

        Ok(!has(&own))
    })?;

    // Release needs no quorum.
    site.lab.node_mut(0).kill()?;
    site.run(1, &format!("quarantine release {name}"))?;
    site.wait("the withheld alert", || Ok(has_seen(&receiver, "Withheld")))
}

#[test]
fn revocation_of_a_stolen_key_retracts_withheld_entries() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let genuine = lab.client(LT).publish(&alert("Genuine", "green"))?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    lab.json(UA, "quarantine add lt-1")?;
    let forged = lab.client(LT).publish(&alert("Forged", "green"))?.id;
    lab.wait_replicated(&[UA, LT], SECONDS_MAX)?;

    let revoke = format!("node revoke lt-1 --member {}", lab.keys_of("lt"));
    let refusal = lab.cli(UA).run(revoke.split(' '))?.expect_code(2)?.stderr;
    assert!(refusal.contains("--retired or --stolen"), "{refusal}");

    let warnings = lab.run(UA, &format!("{revoke} --dry-run"))?.stderr;
    let (_, limit) = warnings
        .lines()
        .find_map(|line| line.split_once("revoke it with "))
        .context("no warning about the withheld entries")?;

    // The signers of a new epoch get the same advice.
    let draft = lab.dir().join("draft").display().to_string();
    lab.run(UA, &format!("charter new --out {draft}"))?;
    let review = lab
        .run(UA, &format!("charter revoke {draft} lt-1 --retired"))?
        .stderr;
    assert!(review.contains(limit), "{review}");

    // A limit answers the question too.
    let preview = lab.run(UA, &format!("{revoke} {limit} --dry-run"))?.stderr;
    assert!(!preview.contains("--retired"), "{preview}");

    // The operator may learn of the theft only after the key has been revoked.
    lab.run(UA, &format!("{revoke} --retired"))?;
    let limited = lab.run(UA, &format!("{revoke} --stolen"))?.stderr;
    assert!(!limited.contains("WITHHELD"), "{limited}");

    lab.json(UA, "quarantine release lt-1")?;
    let last = lab.client(UA).publish(&alert("Last", "green"))?.id;
    assert!(replayed(&lab, UA, &forged, &last)?.is_empty());
    assert!(!lab.client(UA).has_alert(&forged)?);
    assert!(lab.client(UA).has_alert(&genuine)?);
    Ok(())
}

#[test]
fn withheld_edit_changes_only_the_label() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let mut draft = alert("Shared", "clear");
    draft["writers"] = json!(["LT", "PL"]);
    draft["indicators"] = json!([{"value": "kept.example"}]);
    let id = lab.client(PL).publish(&draft)?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    lab.json(UA, "quarantine add PL")?;

    let pl = lab.client(PL);
    pl.update(&id, &json!({"body": "marker", "severity": "extreme"}))?;
    pl.update(&id, &json!({"tlp": "green", "instruction": "marker", "indicators": {"add": [{"value": "marker.example"}]}}))?;
    pl.post(
        &format!("/api/v1/alerts/{id}/comments"),
        &json!({"text": "marker", "to": "UA"}),
    )?;
    lab.wait_replicated(&[PL, UA, LT], SECONDS_MAX)?;
    lab.wait_until(SECONDS_MAX, "the stricter label", || {
        Ok(lab.client(UA).get(&format!("/api/v1/alerts/{id}"))?.json()["tlp"] == "green")
    })?;

    lab.client(LT).update(&id, &json!({"title": "Corrected"}))?;
    lab.wait_until(SECONDS_MAX, "the co-writer's edit", || {
        Ok(served(&lab, &id)?.contains("Corrected"))
    })?;
    let text = served(&lab, &id)?;
    assert!(
        text.contains("kept.example") && !text.contains("marker"),
        "{text}"
    );

    lab.json(UA, "quarantine release PL")?;
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX)?;
    assert!(served(&lab, &id)?.contains("marker.example"));
    Ok(())
}

#[test]
fn backdated_quarantine_withdraws_indicators_and_release_restores_them() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut draft = alert("Suspect", "green");
    draft["indicators"] = json!([{"value": "marker.example"}]);
    let id = lab.client(LT).publish(&draft)?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    let indicator = || -> Result<Value> {
        let path = "/api/ops/collections/alerts/objects/?match[type]=indicator";
        let response =
            lab.client(UA)
                .send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?;
        Ok(response.expect_status(200)?["objects"][0].take())
    };
    let original = indicator()?;

    lab.json(UA, "quarantine add LT --since 1h")?;
    lab.wait_until(SECONDS_MAX, "the withdrawal", || {
        Ok(!served(&lab, &id)?.contains("marker"))
    })?;
    assert!(served(&lab, &id)?.contains(r#""deleted":true"#));
    let withdrawn = indicator()?;
    assert_eq!(withdrawn["id"], original["id"]);
    assert!(
        withdrawn["revoked"].is_null(),
        "a revocation is permanent: {withdrawn}"
    );

    lab.json(UA, "quarantine release LT")?;
    lab.wait_until(SECONDS_MAX, "the release", || {
        Ok(indicator()?["pattern"] == original["pattern"])
    })?;
    let restored = indicator()?;
    assert_eq!(restored["id"], original["id"]);
    assert!(text(&restored, "modified") > text(&withdrawn, "modified"));
    Ok(())
}

#[test]
fn ending_overrules_withheld_edits_at_every_member() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut shared = alert("Shared", "green");
    shared["writers"] = json!(["UA", "LT"]);
    let id = lab.client(UA).publish(&shared)?.id;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    lab.json(UA, "quarantine add LT")?;
    lab.client(LT).update(&id, &json!({"title": "Withheld"}))?;
    lab.wait_replicated(&[UA, LT], SECONDS_MAX)?;
    lab.client(UA)
        .post(&format!("/api/v1/alerts/{id}/cancel"), &json!({}))?
        .expect_status(200)?;

    lab.json(UA, "quarantine release LT")?;
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    assert_eq!(lab.client(LT).alert(&id)?["status"], "cancelled");
    Ok(())
}

#[test]
fn backdating_uses_the_first_arrival_after_a_release_and_a_rebuild() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let sealed = lab.client(LT).publish(&alert("Old", "amber"))?.id;
    lab.wait_alert(UA, &sealed, SECONDS_MAX)?;

    let rules = lab
        .client(UA)
        .post("/api/v1/quarantine/add", &json!({"origin": "LT"}))?
        .expect_status(200)?;
    let since = text(&rules["items"][0], "since");
    let is_kept_since = |lab: &Lab, since: &str| {
        lab.json(UA, "quarantine release LT")?;
        lab.json(UA, &format!("quarantine add LT --since {since}"))?;
        lab.client(UA).has_alert(&sealed)
    };

    assert!(!is_kept_since(&lab, "1h")?);
    assert!(is_kept_since(&lab, &since)?);

    lab.node_mut(UA).stop()?;
    lab.run(UA, "node rebuild")?;
    lab.start(UA)?;
    assert!(is_kept_since(&lab, &since)?);
    Ok(())
}

#[test]
fn operator_cannot_quarantine_without_clearance() -> Result<()> {
    let site = SiteLab::start(1)?;
    let token = site.run(UA, "token add --name desk --role operator --tlp green")?;
    let desk = site.client(UA).with_token(token.trim());

    for verb in ["add", "release"] {
        desk.post(
            &format!("/api/v1/quarantine/{verb}"),
            &json!({"origin": "LT"}),
        )?
        .expect_status(403)?;
    }
    Ok(())
}

#[test]
fn rebuild_keeps_the_retraction_of_an_ending_that_passed_the_quarantine() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let genuine = lab.client(LT).publish(&alert("Genuine", "green"))?;
    lab.wait_alert_count(1, SECONDS_MAX)?;

    let wait_for = |lab: &Lab, status: &str| {
        lab.wait_until(SECONDS_MAX, status, || {
            Ok(lab.client(UA).alert(&genuine.id)?["status"] == status)
        })
    };
    lab.json(UA, "quarantine add LT")?;
    lab.json(LT, &format!("alert cancel {}", genuine.id))?;
    wait_for(&lab, "cancelled")?;

    let keep = format!("--keep {}:{}", genuine.log, genuine.seq);
    vatra(
        &lab,
        &format!("node revoke lt-1 --member @members/lt --dir @ua-1 --force {keep}"),
    )?;
    wait_for(&lab, "active")?;

    lab.node_mut(UA).stop()?;
    vatra(&lab, "node rebuild --dir @ua-1")?;
    lab.start(UA)?;

    let last = lab.client(UA).publish(&alert("Last", "green"))?.id;
    let events = replayed(&lab, UA, &genuine.id, &last)?;
    assert!(
        events.iter().any(|kind| kind.ends_with("alert.retracted")),
        "{events:?}"
    );
    Ok(())
}
