//! Indicators from their input at the command line to searches and to the MISP and TAXII outputs.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::Result;
use chaos_tests::lab::{Client, CommandOutput, Lab, elements, text};
use chaos_tests::prerequisites::has_programs;
use serde_json::{Value, json};

use crate::blocklists::get_if_changed;
use crate::search::{look_up, with};
use crate::site_lab::alert;

const PUBLISH: &str =
    "alert publish --kind threat --severity severe --sector energy --tlp green --title Pasted";

fn run(lab: &Lab, command: &str, code: i32) -> Result<CommandOutput> {
    lab.cli(0).run(command.split(' '))?.expect_code(code)
}

/// Asserts that `output` has each of the `expected` lines, ignoring the padding of tables.
#[track_caller]
fn assert_lines(output: &str, expected: &[&str]) {
    let lines = Vec::from_iter(
        output
            .lines()
            .map(|line| Vec::from_iter(line.split_whitespace()).join(" ")),
    );
    for line in expected {
        assert!(
            lines.iter().any(|found| found == line),
            "{line:?} is not in:\n{output}"
        );
    }
}

/// Returns an object that maps each indicator value of an alert to whether it is meant for detection.
fn flags(client: &Client, id: &str) -> Result<Value> {
    let alert = client.alert(id)?;
    Ok(elements(&alert["indicators"])
        .map(|item| (text(item, "value"), item["to_ids"] != false))
        .collect())
}

#[test]
fn pasted_text_is_published_only_after_confirmation() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);
    let report = "Mail links to hxxps://bad[.]example/login (CVE-2024-21762).\nSent to 10.1.2.3 from 203.0.113.999.\n";
    let report = lab.write("report.txt", report)?;
    let refused = run(&lab, &format!("{PUBLISH} --paste {report}"), 1)?;
    assert_lines(
        &refused.stdout,
        &[
            "1 url https://bad.example/login",
            "2 ipv4-addr 10.1.2.3 context only: private range",
            "vulnerabilities: CVE-2024-21762",
        ],
    );
    assert!(
        refused.stdout.contains("rejected on line 2: 203.0.113.999")
            && refused.stderr.contains("--yes")
    );
    let invalid = run(&lab, &format!("{PUBLISH} --indicator 203.0.113.999"), 1)?;
    assert!(invalid.stderr.contains("203.0.113.999"), "{invalid:?}");
    assert_eq!(client.alert_count()?, 0);

    let victim = r#"{"value":"victim.example","to_ids":false}"#;
    let id = text(
        &lab.json(
            0,
            &format!("{PUBLISH} --indicator {victim} --paste {report} --yes"),
        )?,
        "id",
    );
    let mut expected =
        json!({"https://bad.example/login": true, "10.1.2.3": false, "victim.example": false});
    assert_eq!(flags(client, &id)?, expected);
    assert_eq!(
        client.alert(&id)?["vulnerabilities"],
        json!(["CVE-2024-21762"])
    );

    if !has_programs(&["script"]) {
        return Ok(());
    }
    // The text is on standard input, so the response must be read from the controlling terminal.
    let binary = lab.binary().display();
    let dir = lab.node(0).dir().display();
    let update = format!(
        "echo victim.example 203.0.113.7 CVE-2024-21762 | {binary} alert update {id} --paste - --dir {dir}"
    );
    for (response, code) in [("n", 1), ("y", 0)] {
        let session = format!("echo {response} | SHELL=/bin/sh script -qec '{update}' /dev/null");
        let output = Command::new("sh").args(["-c", &session]).output()?;
        let screen = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.code() == Some(code) && screen.contains("[y/N]"),
            "{screen}"
        );
        assert_lines(
            &screen,
            &["1 domain victim.example already in the alert, unchanged"],
        );

        if code == 0 {
            expected["203.0.113.7"] = json!(true);
        }
        assert_eq!(flags(client, &id)?, expected);
    }
    Ok(())
}

#[test]
fn list_is_identified_by_its_content_unless_imported_by_name() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let import = |content: &str, options: &str| {
        let file = lab.write("iocs.txt", content)?;
        anyhow::Ok(
            run(
                &lab,
                &format!("alert import {file} --unlabelled-tlp green{options}"),
                0,
            )?
            .stdout,
        )
    };

    let list =
        "# seen today\n203.0.113.9\nbad[.]example\nhxxps://bad[.]example/login\n203.0.113.999\n";
    assert_eq!(
        import(list, "")?,
        "1 new, 0 updated, 0 unchanged, 1 incomplete\n"
    );

    for (content, options, summary) in [
        (
            "Type,Indicator,Context\nip,203.0.113.10,Server\ndomain,worse[.]example,Phishing\n",
            "",
            "1 new",
        ),
        (list, "", "0 new, 0 updated, 1 unchanged"),
        ("a.example\nb.example\n", " --by-name", "1 new"),
        ("c.example\n", " --by-name", "0 new, 1 updated"),
    ] {
        let output = import(content, options)?;
        assert!(output.starts_with(summary), "{content}: {output}");
    }

    let page = lab.client(0).read("/api/v1/alerts")?;
    assert_eq!(
        Value::from_iter(elements(&page["items"]).map(|alert| alert["indicators_total"].clone())),
        json!([1, 2, 3])
    );
    Ok(())
}

#[test]
fn search_command_finds_text_and_values() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);
    let indicators = json!([
        {"iid": "net", "value": "203.0.113.0/24"}, {"iid": "victim", "value": "victim.example", "to_ids": false},
        {"iid": "file", "type": "filename", "value": "loader.exe"},
    ]);
    let id = client
        .publish(&with(
            alert("Wiper at 330 kV substation", "amber"),
            json!({"indicators": indicators}),
        ))?
        .id;
    client.publish(&with(
        alert("Mention", "green"),
        json!({"body": "A wiper, 330 MW, scans from 203.0.113.7"}),
    ))?;
    let sightings = json!([{"id": "1", "of": "net", "count": 3}, {"id": "2", "of": "victim", "kind": "false-positive"}]);
    client.respond(&id, &json!({"sightings": sightings}))?;
    look_up(&lab, client, "", &["victim.example"])?;

    let search = |arguments: &str| {
        lab.cli(0)
            .run(["search"].into_iter().chain(arguments.split(' ')))
    };
    let found = search("wiper \"330 kV\"")?.stdout;
    assert!(
        found.contains("[AMBER] Wiper at") && !found.contains("Mention"),
        "{found}"
    );
    let code = text(&client.alert(&id)?, "code");
    let network = format!("covers (203.0.113.0/24) {code} active UA UA");
    let found = search("203.0.113[.]7")?.stdout;
    assert_lines(&found, &["TLP:AMBER", &format!("203.0.113[.]7 {network}")]);
    assert!(
        found.contains("Wiper at") && found.contains("Mention"),
        "{found}"
    );

    let log = "12:30:45 src=203.0.113.7 host=victim.example dst=192.0.2.1\n203.0.113.999\nloader.exe\nnonsense\n";
    let log = lab.write("proxy.log", log)?;
    let found = search(&format!("--indicators {log}"))?;
    let exact = format!("exact {code} active UA");
    let victim =
        format!("victim.example {exact} context only, negative sighting by UA (false-positive)");
    assert_lines(
        &found.stdout,
        &[
            &format!("203.0.113.7 {network}"),
            &victim,
            &format!("loader.exe {exact}"),
        ],
    );
    assert_lines(
        &found.stderr,
        &[
            "3 of 6 values match",
            "warning: unrecognised value: 203.0.113.999",
        ],
    );

    let filtered = search(&format!("--indicators {log} --owner LT --json"))?.json()?;
    assert_eq!(
        (&filtered["items"], &filtered["tlp"]),
        (&json!([]), &json!("clear"))
    );

    let shown = run(&lab, &format!("alert show {id}"), 0)?.stdout;
    assert!(
        shown.contains(", sighting (count 3")
            && shown.contains(", negative sighting (clearance red, id 2"),
        "{shown}"
    );
    Ok(())
}

#[test]
fn misp_and_taxii_agree_on_what_is_for_detection() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);
    let time = "2025-11-02T08:00:00.000Z";
    let common =
        json!({"spec_version": "2.1", "created": time, "modified": time, "labels": ["tlp:green"]});
    let indicator = json!({
        "type": "indicator", "id": "indicator--0b9f6c1e-58a1-4d0b-8a55-6f1b7c2d9e01", "pattern_type": "stix",
        "valid_from": time, "pattern": "[domain-name:value = 'from-stix.example']",
    });
    let bundle = json!({"type": "bundle", "id": "bundle--1", "objects": [with(indicator, common)]});

    let event = json!({"Event": {
        "uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01", "info": "Server", "published": true, "Tag": [{"name": "tlp:green"}],
        "Attribute": [{"type": "ip-dst", "value": "203.0.113.9", "to_ids": true, "last_seen": time}],
    }});
    for document in [bundle, event] {
        run(
            &lab,
            &format!(
                "alert import {}",
                lab.write("feed.json", &document.to_string())?
            ),
            0,
        )?;
    }

    let manifest = "/feeds/misp/manifest.json";
    let etag = client.get(manifest)?.etag;
    let context = [
        "192.0.2.53",
        "2001:db8::53",
        "https://victim.example/",
        "desk@victim.example",
        &"ab".repeat(32),
    ];
    let mut indicators = Vec::from_iter(
        context
            .iter()
            .map(|value| json!({"value": value, "to_ids": false})),
    );
    indicators.push(json!({"iid": "c2", "value": "by-hand.example"}));

    let fields = json!({
        "indicators": indicators, "vulnerabilities": ["CVE-2024-21762"], "instruction": "Patch.", "countries": ["UA"],
        "translations": {"uk": {"title": "Завантажувач"}}, "timeline": [{"at": time, "text": "First seen."}],
    });
    let id = client.publish(&with(alert("Loader", "green"), fields))?.id;
    let fields =
        json!({"handling": ["no-automated-action"], "indicators": [{"value": "hospital.example"}]});
    client.publish(&with(alert("Watch only", "green"), fields))?;

    let events = get_if_changed(client, manifest, &etag)?.expect_status(200)?;
    let mut for_ids = BTreeSet::new();
    for uuid in events
        .as_object()
        .into_iter()
        .flat_map(|events| events.keys())
    {
        let event = client.read(&format!("/feeds/misp/{uuid}.json"))?;
        let attributes =
            elements(&event["Event"]["Attribute"]).filter(|attribute| attribute["to_ids"] == true);
        for_ids.extend(attributes.map(|attribute| text(attribute, "value")));
    }
    let actionable = ["203.0.113.9", "by-hand.example", "from-stix.example"];
    assert_eq!(Vec::from_iter(for_ids), actionable);

    let objects = |path: &str| {
        anyhow::Ok(client.get(&format!("/api/ops/collections/{path}"))?.json()["objects"].take())
    };
    let live = objects("alerts/objects/?match[type]=indicator")?;
    assert!(
        elements(&live).all(|indicator| indicator["valid_until"].is_null()),
        "{live}"
    );
    let values =
        elements(&live).filter_map(|indicator| indicator["pattern"].as_str()?.split('\'').nth(1));
    assert_eq!(BTreeSet::from_iter(values), BTreeSet::from(actionable));

    // A type filter skips records by their summary, which must not hide any object.
    let sightings = json!([{"id": "1", "of": "c2", "kind": "false-positive"}, {"id": "2", "of": "c2", "kind": "not-seen"}]);
    for is_edited in [false, true] {
        if is_edited {
            client.respond(&id, &json!({"note": "Checked.", "sightings": sightings}))?;
        }

        for collection in ["alerts", "responses", "sightings"] {
            let mut ids = BTreeMap::<String, BTreeSet<String>>::new();
            for object in elements(&objects(&format!("{collection}/objects/"))?) {
                ids.entry(text(object, "type"))
                    .or_default()
                    .insert(text(object, "id"));
            }
            assert!(
                collection != "alerts" || ids.len() >= 14,
                "{:?}",
                ids.keys()
            );

            for (kind, expected) in ids {
                let found = objects(&format!("{collection}/objects/?match[type]={kind}"))?;
                assert_eq!(
                    BTreeSet::from_iter(elements(&found).map(|object| text(object, "id"))),
                    expected,
                    "{kind}"
                );
            }
        }
    }

    let sightings = objects("sightings/objects/?match[type]=sighting")?;
    let is_negative = |sighting: &&Value| sighting["x_opencti_negative"] == true;
    assert_eq!(elements(&sightings).count(), 2, "{sightings}");
    assert_eq!(
        elements(&sightings).filter(is_negative).count(),
        2,
        "{sightings}"
    );
    Ok(())
}
