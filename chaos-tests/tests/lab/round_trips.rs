//! Imports that meet existing alerts: returning exports, partial results and chains of CAP messages.

use anyhow::{Context, Result};
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};

use crate::erasure::alert;

const UUID: &str = "5bad1dfe-05bc-4c68-a9f3-50e00a016219";

/// Imports a document, and returns the numbers of new, updated, withdrawn and skipped items.
fn import(lab: &Lab, node: usize, document: &impl ToString) -> Result<Value> {
    let file = lab.write("document", &document.to_string())?;
    let summary = lab.json(node, &format!("alert import --include-community {file}"))?;
    Ok(json!([
        summary["new"],
        summary["updated"],
        summary["withdrawn"],
        summary["skipped"]
    ]))
}

fn misp_events(lab: &Lab, node: usize) -> Result<Vec<Value>> {
    let manifest = lab.client(node).read("/feeds/misp/manifest.json")?;
    let uuids = manifest
        .as_object()
        .context("the manifest is not an object")?
        .keys();
    uuids
        .map(|uuid| lab.client(node).read(&format!("/feeds/misp/{uuid}.json")))
        .collect()
}

fn stix_objects(lab: &Lab) -> Result<Value> {
    lab.client(0).read("/api/ops/collections/alerts/objects/")
}

fn newest(lab: &Lab) -> Result<Value> {
    Ok(lab.client(0).read("/api/v1/alerts?limit=1")?["items"][0].clone())
}

#[test]
fn own_alerts_are_skipped_even_if_unreadable_or_erased() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let other = Lab::running(&LabConfig::of(&["EE"]))?;
    let mut draft = alert("Public");
    draft["indicators"] = json!([{"value": "203.0.113.5"}]);

    let id = lab.client(0).publish(&draft)?.id;
    let public = [json!(misp_events(&lab, 0)?), stix_objects(&lab)?];
    draft["tlp"] = json!("amber");
    draft["audience"] = json!(["LT"]);
    lab.client(0).publish(&draft)?;

    let both = [json!(misp_events(&lab, 0)?), stix_objects(&lab)?];
    lab.json(0, &format!("erase {id} --reason personal"))?;
    for (node, document) in [0, 2]
        .into_iter()
        .flat_map(|node| both.iter().map(move |document| (node, document)))
    {
        assert_eq!(
            import(&lab, node, document)?,
            json!([0, 0, 0, 2]),
            "{document}"
        );
    }

    for document in &public {
        assert_eq!(
            import(&other, 0, document)?,
            json!([1, 0, 0, 0]),
            "{document}"
        );
    }
    for document in [json!(misp_events(&other, 0)?), stix_objects(&other)?] {
        assert_eq!(
            import(&lab, 1, &document)?[0],
            0,
            "an alert came back through another federation: {document}"
        );
    }
    Ok(())
}

#[test]
fn imported_event_follows_its_source_without_a_loop() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let attribute = |value: &str| json!({"type": "domain", "value": value, "to_ids": true});
    let mut event = json!({
        "uuid": UUID, "info": "Phishing", "timestamp": 1_763_600_000, "Orgc": {"name": "Partner", "uuid": UUID},
        "Tag": [{"name": "tlp:green"}], "EventReport": [{"uuid": UUID, "content": "What is known."}],
        "Attribute": [attribute("a.example"), attribute("b.example")],
    });
    assert_eq!(import(&lab, 0, &event)?, json!([1, 0, 0, 0]));
    let first = newest(&lab)?;
    let mut metadata = event.clone();
    metadata["Attribute"] = Value::Null;
    metadata["EventReport"] = Value::Null;
    metadata["info"] = json!("Renamed");
    assert_eq!(import(&lab, 0, &metadata)?, json!([0, 1, 0, 0]));
    let renamed = newest(&lab)?;
    assert_eq!(&renamed["indicators"], &first["indicators"]);
    assert_eq!(&renamed["body"], &first["body"]);

    assert_eq!(
        import(&lab, 0, &json!(misp_events(&lab, 0)?))?,
        json!([0, 0, 0, 1]),
        "the feed itself is a copy"
    );

    assert_ne!(misp_events(&lab, 0)?[0]["Event"]["uuid"], UUID);

    event["Attribute"][0] = attribute("c.example");
    event["timestamp"] = json!(1_763_700_000);
    assert_eq!(import(&lab, 0, &event)?, json!([0, 1, 0, 0]));

    let last = newest(&lab)?;
    let listed = last["indicators"].to_string();
    assert!(
        last["indicators_total"] == 2
            && listed.contains("c.example")
            && !listed.contains("a.example"),
        "{last}"
    );
    assert_eq!(last["body"], first["body"]);
    Ok(())
}

/// Returns the CAP message `m<number>`, which references only its predecessor.
fn cap(number: u8, kind: &str) -> String {
    let previous = number - 1;
    format!(
        "<alert xmlns=\"urn:oasis:names:tc:emergency:cap:1.2\"><identifier>m{number}</identifier><sender>desk</sender>\
         <sent>2026-11-02T0{number}:00:00Z</sent><status>Actual</status><msgType>{kind}</msgType><scope>Public</scope>\
         <references>desk,m{previous},2026-11-02T0{previous}:00:00Z</references><info><event>Outage {number}</event>\
         <area><areaDesc>District {number}</areaDesc><polygon>1,1 2,2 3,1 1,1</polygon></area></info></alert>"
    )
}

#[test]
fn chain_of_cap_messages_is_one_alert_across_restarts() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    assert_eq!(import(&lab, 0, &cap(1, "Alert"))?, json!([1, 0, 0, 0]));
    assert_eq!(import(&lab, 0, &cap(2, "Update"))?, json!([0, 1, 0, 0]));
    lab.node_mut(0).stop()?;
    lab.start(0)?;
    for number in 3..=5 {
        assert_eq!(
            import(&lab, 0, &cap(number, "Update"))?,
            json!([0, 1, 0, 0])
        );
    }

    assert_eq!(
        import(&lab, 0, &cap(3, "Update"))?,
        json!([0, 0, 0, 0]),
        "an old message changes nothing"
    );

    let id = text(&newest(&lab)?, "id");
    let areas = json!([{"description": "District 5", "polygons": ["1,1 2,2 3,1 1,1"]}]);
    lab.wait_until(30, "the areas at LT", || {
        Ok(lab.client(1).has_alert(&id)? && lab.client(1).alert(&id)?["areas"] == areas)
    })?;

    let shown = lab.run(1, &format!("alert show {id}"))?.stdout;
    assert!(
        shown.contains("District 5 (polygon with 3 corners)"),
        "{shown}"
    );

    assert_eq!(
        import(
            &lab,
            0,
            &cap(6, "Cancel").replace("<sender>desk", "<sender>other")
        )?,
        json!([1, 0, 0, 0])
    );
    assert_eq!(import(&lab, 0, &cap(6, "Cancel"))?, json!([0, 0, 1, 0]));
    assert_eq!(&lab.client(0).alert(&id)?["status"], &json!("cancelled"));
    assert_eq!(lab.client(0).alert_count()?, 2);
    Ok(())
}
