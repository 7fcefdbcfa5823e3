//! Imports through the CLI are idempotent, and valid lines are imported even if others are invalid.

use std::fs;

use chaos_tests::corpus::{Corpus, extracts_dir};
use chaos_tests::lab::{Lab, LabConfig, elements, text};
use serde_json::{Value, json};

const SECONDS_MAX: u64 = 20;

#[test]
fn repeated_import_is_idempotent() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let import = |file: &str| {
        let command = "alert import --unlabelled-tlp green --include-unpublished";
        lab.cli(0)
            .run(command.split(' ').chain([file]))?
            .expect_code(0)
    };

    for name in [
        "kev/kev-extract.json",
        "misp/backdoor.json",
        "stix/report.json",
    ] {
        let file = extracts_dir().join(name).display().to_string();
        let before = lab.client(0).alert_count()?;
        import(&file)?;

        let alerts = lab.client(0).alert_count()?;
        let digest = lab.client(0).digest()?;
        assert!(alerts > before, "{name} imported no alerts");

        import(&file)?;
        assert_eq!(lab.client(0).alert_count()?, alerts, "{name}");
        assert_eq!(lab.client(0).digest()?, digest, "{name}");
    }

    Ok(())
}

/// Builds a KEV catalogue from pairs of CVE ID and due date.
fn catalogue(released: &str, entries: &[(&str, &str)]) -> String {
    let entry = |(cve, due): &(&str, &str)| {
        json!({
            "cveID": cve, "vendorProject": "Example", "product": "Gateway", "vulnerabilityName": "Command injection",
            "dateAdded": "2026-12-01", "shortDescription": "In the console.", "requiredAction": "Apply updates.",
            "dueDate": due, "knownRansomwareCampaignUse": "Unknown", "notes": "", "cwes": ["CWE-78"],
        })
    };
    let entries: Vec<Value> = entries.iter().map(entry).collect();
    json!({"title": "Known exploited", "catalogVersion": released, "dateReleased": format!("{released}T10:00:00Z"),
        "count": entries.len(), "vulnerabilities": entries})
    .to_string()
}

#[test]
fn reimport_updates_alerts_and_preserves_manual_edits() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let client = lab.client(0);
    let file = lab.dir().join("feed.json");
    let import = |text: &str, code: i32| -> anyhow::Result<Value> {
        fs::write(&file, text)?;
        let arguments = [
            "alert".as_ref(),
            "import".as_ref(),
            "--json".as_ref(),
            file.as_os_str(),
        ];
        let summary = lab.cli(0).run(arguments)?.expect_code(code)?.json()?;
        let problems = elements(&summary["problems"]);
        let undecided = problems.filter(|problem| problem["kind"] == "undecided");
        Ok(json!([
            summary["new"],
            summary["updated"],
            summary["unchanged"],
            summary["kept"],
            Vec::from_iter(undecided.map(|problem| &problem["external_id"]))
        ]))
    };

    let one = "CVE-2026-99901";
    let two = "CVE-2026-99902";
    let three = "CVE-2026-99903";
    let first = catalogue(
        "2026-12-01",
        &[
            (one, "2026-12-22"),
            (two, "2026-12-22"),
            (three, "2026-12-22"),
        ],
    );
    assert_eq!(import(&first, 0)?, json!([3, 0, 0, 0, []]));

    let id = |cve: &str| -> anyhow::Result<String> {
        let page = client.read(&format!("/api/v1/alerts?external_id=kev:{cve}"))?;
        Ok(text(&page["items"][0], "id"))
    };
    client.update(
        &id(one)?,
        &json!({"title": "Our own words", "severity": "extreme"}),
    )?;
    client
        .post(&format!("/api/v1/alerts/{}/cancel", id(two)?), &json!({}))?
        .expect_status(200)?;

    // The first two entries get a new due date, and the third is removed from the catalogue.
    let second = catalogue("2026-12-05", &[(one, "2026-12-08"), (two, "2026-12-08")]);
    assert_eq!(
        import(&second, 3)?,
        json!([0, 1, 0, 1, [format!("kev:{three}")]])
    );
    let alert = client.alert(&id(one)?)?;
    assert_eq!(text(&alert, "title").as_str(), "Our own words");
    assert_eq!(text(&alert, "severity").as_str(), "extreme");
    assert!(
        text(&alert, "instruction").contains("2026-12-08"),
        "{alert}"
    );
    assert_eq!(text(&client.alert(&id(two)?)?, "status"), "cancelled");

    // An older catalogue reverts nothing and reports no later entry as removed.
    let digest = client.digest()?;
    assert_eq!(import(&first, 0)?, json!([0, 0, 3, 0, []]));
    assert_eq!(client.digest()?, digest);
    Ok(())
}

#[test]
fn reimport_after_partition_creates_no_duplicates() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;

    // Two nodes of one member would share records. Different members each own the records that they import.
    let file = extracts_dir()
        .join("kev/kev-extract.json")
        .display()
        .to_string();
    lab.node_mut(1).stop()?;
    lab.run(0, &format!("alert import {file}"))?;

    let alone = lab.client(0).alert_count()?;
    lab.start(1)?;
    lab.wait_alert_count(alone, SECONDS_MAX)?;
    lab.run(0, &format!("alert import {file}"))?;
    assert_eq!(lab.client(0).alert_count()?, alone);
    Ok(())
}

#[test]
fn partitioned_nodes_of_one_member_import_same_records() -> anyhow::Result<()> {
    let mut plan = LabConfig::of(&["UA"]);
    plan.nodes_per_site = 2;
    let lab = Lab::running(&plan)?;
    let file = extracts_dir()
        .join("kev/kev-extract.json")
        .display()
        .to_string();

    lab.client(0).cut(
        serde_json::json!("all"),
        60,
        "both desks import while cut apart",
    )?;
    lab.wait_link_count(0, 0, SECONDS_MAX)?;

    for index in [0, 1] {
        lab.run(index, &format!("alert import {file}"))?;
    }

    let alone = lab.client(0).alert_count()?;
    lab.client(0).heal()?;
    lab.wait_link_count(0, 1, SECONDS_MAX)?;
    lab.wait_alert_count(alone, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn partly_invalid_file_imports_valid_lines() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let mut lines: Vec<String> = (0..6)
        .map(|number| corpus.alert(number).to_string())
        .collect();
    lines[1] = "{\"kind\": \"incident\"".to_owned();
    lines[3] = lines[3].replace("\"tlp\"", "\"tlpp\"");
    lines[4] = lines[4]
        .replace("\"vulnerability\",\"ref", "\"nonsense\",\"ref")
        .replace("\"severity\":\"", "\"severity\":\"x");

    let file = lab.dir().join("half.ndjson");
    fs::write(&file, lines.join("\n"))?;
    let outcome = lab
        .cli(0)
        .run(["alert".as_ref(), "import".as_ref(), file.as_os_str()])?
        .expect_code(3)?;
    assert_eq!(lab.client(0).alert_count()?, 3);

    let output = format!("{}{}", outcome.stdout, outcome.stderr);
    for number in ["2", "4", "5"] {
        assert!(
            output.contains(number),
            "line {number} is not reported: {output}"
        );
    }

    assert!(
        output.contains("tlpp") && output.contains("severity"),
        "the invalid fields are not reported: {output}"
    );
    Ok(())
}

#[test]
fn unparsable_file_is_rejected() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let digest = lab.client(0).digest()?;
    let file = lab.dir().join("nothing");
    for content in [
        &b""[..],
        b"\x00\xff\xfe garbage",
        b"[1,2,3]",
        b"{\"a\":",
        &[b'[', 200],
    ] {
        fs::write(&file, content)?;
        let outcome = lab
            .cli(0)
            .run(["alert".as_ref(), "import".as_ref(), file.as_os_str()])?;
        let code = outcome.code.unwrap_or(-1);
        assert!(
            code == 1 || code == 3 || (content.is_empty() && code == 0),
            "code {code}: {outcome:?}"
        );
        assert!(!outcome.stderr.contains("panicked"), "{outcome:?}");
    }

    let missing = lab.dir().join("missing").display().to_string();
    lab.cli(0)
        .run(["alert", "import", &missing])?
        .expect_code(1)?;
    assert_eq!(lab.client(0).digest()?, digest);
    Ok(())
}

/// Builds a STIX bundle with a report and some of its indicators. On an incremental poll, a threat-intelligence server
/// returns only the objects that changed.
fn report(modified: &str, fields: &Value, indicators: &[(u8, &str, &str)]) -> String {
    let id =
        |kind: &str, number: u8| format!("{kind}--00000000-0000-4000-8000-0000000000{number:02}");
    let clear = "marking-definition--94868c89-83c2-464b-929b-a1a8aa3c8487";
    let object = |kind: &str, number: u8, modified: &str| {
        json!({"type": kind, "spec_version": "2.1", "id": id(kind, number), "created": "2026-12-01T00:00:00Z",
            "modified": modified, "object_marking_refs": [clear]})
    };
    let joined = |mut object: Value, fields: &Value| {
        for (name, value) in fields.as_object().into_iter().flatten() {
            object[name] = value.clone();
        }
        object
    };

    let refs = json!({"name": "Campaign", "object_refs": [id("indicator", 1), id("indicator", 2)]});
    let mut objects = vec![joined(joined(object("report", 1, modified), &refs), fields)];
    for (number, modified, address) in indicators {
        let pattern =
            json!({"pattern_type": "stix", "pattern": format!("[ipv4-addr:value = '{address}']")});
        objects.push(joined(object("indicator", *number, modified), &pattern));
    }

    json!({"type": "bundle", "id": id("bundle", 1), "objects": objects}).to_string()
}

#[test]
fn stale_and_partial_imports_remove_no_data() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let client = lab.client(0);
    let file = lab.dir().join("feed.json");
    let import = |text: &str, more: &[&str]| -> anyhow::Result<Value> {
        fs::write(&file, text)?;
        let file = file.display().to_string();
        let arguments = ["alert", "import", "--json", &file]
            .into_iter()
            .chain(more.iter().copied());
        let summary = lab.cli(0).run(arguments)?.expect_code(0)?.json()?;
        Ok(json!([
            summary["new"],
            summary["updated"],
            summary["withdrawn"],
            summary["unchanged"]
        ]))
    };

    let only = || -> anyhow::Result<Value> {
        Ok(client.read("/api/v1/alerts?external_id=report*")?["items"][0].clone())
    };

    let first = "2026-12-01T00:00:00Z";
    let fifth = "2026-12-05T00:00:00Z";
    let ninth = "2026-12-09T00:00:00Z";
    let both = [(1, first, "203.0.113.1"), (2, fifth, "203.0.113.2")];
    let writers = ["--writer", "UA,LT"];
    assert_eq!(
        import(&report(first, &json!({}), &both), &writers)?,
        json!([1, 0, 0, 0])
    );

    // An outdated version of an indicator that was later corrected.
    let wrong = [(1, first, "203.0.113.1"), (2, first, "203.0.113.99")];
    assert_eq!(
        import(&report(first, &json!({}), &wrong), &writers)?,
        json!([0, 0, 0, 1])
    );

    // Only the report has changed, so it arrives without its indicators.
    assert_eq!(
        import(&report(ninth, &json!({"name": "Renamed"}), &[]), &writers)?,
        json!([0, 1, 0, 0])
    );

    let alert = only()?;
    assert_eq!(text(&alert, "title").as_str(), "Renamed", "{alert}");
    assert_eq!(&alert["indicators_total"], &json!(2), "{alert}");

    // An outdated revocation of a report that was later reinstated.
    assert_eq!(
        import(&report(fifth, &json!({"revoked": true}), &[]), &[])?,
        json!([0, 0, 0, 1])
    );
    assert_eq!(text(&only()?, "status"), "active");

    let last = report("2026-12-11T00:00:00Z", &json!({"revoked": true}), &[]);
    assert_eq!(
        import(&last, &[])?,
        json!([0, 0, 1, 0]),
        "a revocation withdraws the alert regardless of its other writers"
    );

    let line = |title: &str, modified: &str| {
        json!({"kind": "outage", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "clear",
            "external_id": "desk:1", "source_modified": modified})
        .to_string()
    };
    assert_eq!(
        import(&line("new", ninth), &["--format", "ndjson"])?,
        json!([1, 0, 0, 0])
    );
    assert_eq!(
        import(&line("old", first), &["--format", "ndjson"])?,
        json!([0, 0, 0, 1])
    );
    Ok(())
}
