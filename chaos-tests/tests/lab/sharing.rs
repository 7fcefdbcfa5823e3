//! Imports publish only what their source would share, and exercises reach only the tools that are meant for them.

use std::fs;

use anyhow::{Context, Result};
use chaos_tests::lab::{Client, Lab, LabConfig, elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::erasure::alert;
use crate::exercises::lab_with_exercise;
use crate::search::with;

/// Writes a MISP event with the given additional fields, and returns the path of the file.
fn write_event(lab: &Lab, fields: Value) -> Result<String> {
    let event = json!({"uuid": "5bad1dfe-05bc-4c68-a9f3-50e00a016219", "info": "Botnet", "Tag": ["tlp:green"]});
    let document = json!({"Event": with(event, fields)});
    lab.write("event.json", &document.to_string())
}

#[test]
fn misp_import_skips_and_counts_local_tags() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let tags = json!([{"name": "tlp:green"}, {"name": "shared"}, {"name": "customer:acme", "local": true}]);
    let file = write_event(&lab, json!({"Tag": tags}))?;
    assert_eq!(
        lab.json(0, &format!("alert import {file}"))?["left_out"],
        json!({"local tag": 1})
    );

    let alerts = lab.client(0).get("/api/v1/alerts")?;
    assert_eq!(
        alerts.json()["items"][0]["classification"],
        json!(["shared"])
    );
    assert!(!alerts.text.contains("acme"), "{}", alerts.text);
    Ok(())
}

#[test]
fn intelmq_record_labels_are_honoured() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let record = |address: &str, tlp: &str| {
        json!({"name": "intelmq_event", "Attribute": [
            {"object_relation": "source.ip", "type": "ip-src", "value": address},
            {"object_relation": "tlp", "type": "text", "value": tlp},
        ]})
    };
    let records = [record("192.0.2.1", "WHITE"), record("192.0.2.2", "AMBER")];
    let file = write_event(&lab, json!({"Tag": null, "Object": records}))?;
    let summary = lab.json(0, &format!("alert import {file} --unlabelled-tlp green"))?;
    assert_eq!(summary["left_out"], json!({"restricted attribute": 2}));

    let alerts = lab.client(0).get("/api/v1/alerts")?.text;
    assert!(
        alerts.contains("192.0.2.1") && !alerts.contains("192.0.2.2"),
        "{alerts}"
    );
    Ok(())
}

#[test]
fn unpublished_event_is_skipped_unless_included() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let file = write_event(&lab, json!({"published": false}))?;
    let output = lab.run(0, &format!("alert import {file}"))?;
    assert!(
        output.stdout.contains("1 skipped as unpublished")
            && output.stderr.contains("--include-unpublished")
    );

    assert_eq!(lab.client(0).alert_count()?, 0);
    lab.run(0, &format!("alert import {file} --include-unpublished"))?;
    assert_eq!(lab.client(0).alert_count()?, 1);
    Ok(())
}

fn read(client: &Client, path: &str) -> Result<(u16, String)> {
    let response = client.send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?;
    Ok((response.status, response.text))
}

#[test]
fn indicator_that_becomes_pap_red_is_no_longer_offered_for_blocking() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let path = lab.dir().join("bundle.json");
    let green = "marking-definition--bab4a63c-aed9-4cf5-a766-dfca5abac2bb";
    let pap_red = "marking-definition--740d36e5-7714-4c30-961a-3ae632ceee0e";
    let indicator = |name: &str, markings: &[&str]| {
        json!({
            "type": "indicator", "id": format!("indicator--{name}"), "object_marking_refs": markings,
            "modified": "2026-01-01T00:00:00Z", "pattern": format!("[domain-name:value = '{name}.example']"),
        })
    };

    for objects in [
        json!([indicator("a", &[green]), indicator("b", &[green])]),
        json!([indicator("a", &[green, pap_red])]),
    ] {
        fs::write(&path, json!({"objects": objects}).to_string())?;
        lab.cli(0)
            .run(["alert", "import", &path.display().to_string()])?
            .expect_code(0)?;
    }

    let mut rows = Vec::new();
    for alert in lab.client(0).alerts("")? {
        let table = lab
            .cli(0)
            .run(["alert", "indicators", &text(&alert, "id"), "--csv"])?;
        for line in table.stdout.lines().skip(1) {
            let cells = Vec::from_iter(line.split(','));
            rows.push([cells[2], cells[6], cells[11]].join(","));
        }
    }

    rows.sort();
    assert_eq!(
        rows,
        ["a.example,false,", "a.example,false,pap:red", "b.example,,"]
    );
    Ok(())
}

/// Returns the objects of every readable collection in every API root that discovery lists.
fn crawl(client: &Client) -> Result<String> {
    let list = |path: &str, field: &str| -> Result<Vec<Value>> {
        Ok(serde_json::from_value(
            serde_json::from_str::<Value>(&read(client, path)?.1)?[field].take(),
        )?)
    };

    let mut objects = String::new();
    for root in list("/taxii2/", "api_roots")? {
        let root = root
            .as_str()
            .and_then(|root| root.strip_prefix(&client.url()));
        let path = format!(
            "{}collections/",
            root.context("an API root is an absolute URL")?
        );
        for collection in list(&path, "collections")?
            .iter()
            .filter(|collection| collection["can_read"] == true)
        {
            objects += &read(
                client,
                &format!("{path}{}/objects/", text(collection, "id")),
            )?
            .1;
        }
    }

    Ok(objects)
}

#[test]
fn taxii_and_feeds_serve_each_token_one_realm() -> Result<()> {
    let lab = lab_with_exercise()?;
    let admin = lab.client(0);
    let mut draft = alert("Simulated");
    draft["exercise"] = "lantern".into();
    let id = admin.publish(&draft)?.id;
    admin.publish(&alert("Genuine"))?;
    let add = |options: &str| lab.token(0, &format!("--role subscriber --name {options}"));
    let ordinary = add("ordinary")?;
    let training = add("training --exercises")?;

    let listed = lab.json(0, "token list")?;
    let flagged = elements(&listed).filter(|token| token["exercises"] == true);
    assert_eq!(
        Vec::from_iter(flagged.map(|token| text(token, "name"))),
        ["training"]
    );

    for (client, is_exercise) in [(admin, false), (&ordinary, false), (&training, true)] {
        assert_eq!(client.get("/api/v1/me")?.json()["exercises"], is_exercise);
        let objects = crawl(client)?;
        assert_eq!(objects.contains("Simulated"), is_exercise);
        assert_eq!(objects.contains("Genuine"), !is_exercise);

        let realms = [
            ("/api/ops/", "/feeds/"),
            ("/api/exercise/", "/feeds/exercise/"),
        ];
        let [own, (root, feeds)] = if is_exercise {
            [realms[1], realms[0]]
        } else {
            realms
        };

        let taxii = [
            "",
            "collections/",
            "collections/alerts/",
            "collections/alerts/objects/",
            "collections/alerts/manifest/",
        ];

        let files = [
            "cap.atom",
            "misp/manifest.json",
            "misp/hashes.csv",
            "csaf/index.txt",
            "csaf/changes.csv",
            "roster.vcf",
        ];
        let paths = |(root, feeds): (&str, &str)| {
            taxii
                .map(|path| format!("{root}{path}"))
                .into_iter()
                .chain(files.map(|file| format!("{feeds}{file}")))
        };
        for path in paths(own) {
            assert_eq!(read(client, &path)?.0, 200, "{path}");
        }

        for path in paths((root, feeds)).chain([
            format!("{root}status/{id}/"),
            format!("{feeds}cap/{id}.xml"),
        ]) {
            let (status, body) = read(client, &path)?;
            assert!(
                status == 403 && body.contains("--exercises"),
                "{path}: {status} {body}"
            );
        }

        let media = [
            ("accept", "*/*"),
            ("content-type", "application/taxii+json"),
        ];
        let inbox = format!("{root}collections/inbox/objects/");
        assert_eq!(
            client
                .send_with(Method::POST, &inbox, &media, b"{}".to_vec())?
                .status,
            403
        );
    }
    assert_eq!(read(&ordinary, &format!("/feeds/cap/{id}.xml"))?.0, 404);
    Ok(())
}
