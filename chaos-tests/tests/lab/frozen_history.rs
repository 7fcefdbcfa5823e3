//! The history and the backup in the frozen corpus, which every release must read.
//!
//! These tests must pass on any date. docs/reference/corpus.md describes the files.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use chaos_tests::lab::{Client, Lab, text};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::site_lab::SECONDS_MAX;

/// The members of a view whose keys are data, and not the names of fields.
const MAPS: [&str; 4] = ["/cleared", "/conflicts", "/responses", "/translations"];

/// Returns the path of a file of the first generation.
fn frozen(name: &str) -> String {
    format!("{}/corpus/1/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the path of the member `name` of the object at `parent`. All members of a map have the same path.
fn member_path(parent: &str, name: &str) -> String {
    let is_map = MAPS.iter().any(|map| parent.ends_with(map));
    let name = if is_map { "*" } else { name };
    format!("{parent}/{name}")
}

/// Adds the paths of all members of objects in `value` to `fields`.
fn collect_fields(value: &Value, path: &str, fields: &mut BTreeSet<String>) {
    for item in items(value) {
        collect_fields(item, path, fields);
    }

    for (name, member) in value.as_object().into_iter().flatten() {
        let path = member_path(path, name);
        collect_fields(member, &path, fields);
        fields.insert(path);
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(_) => false,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

/// Reduces a served `value` to the form of the expected records, keeping only `fields`.
fn reduce(value: &Value, path: &str, fields: &BTreeSet<String>) -> Value {
    match value {
        Value::Array(items) => items.iter().map(|it| reduce(it, path, fields)).collect(),
        Value::Object(members) => {
            let mut kept = Map::new();
            for (name, member) in members {
                let path = member_path(path, name);
                let member = reduce(member, &path, fields);
                // An absent `to_ids` means true.
                let has_meaning = name == "to_ids" || !is_empty(&member);
                if fields.contains(&path) && has_meaning {
                    kept.insert(name.clone(), member);
                }
            }
            Value::Object(kept)
        }
        Value::String(time) if path.ends_with("/modified_at") => {
            let milliseconds = &time[.."2026-01-01T00:00:00.000".len()];
            format!("{milliseconds}Z").into()
        }
        other => other.clone(),
    }
}

/// Checks that the node serves the `expected` records of one kind, `alerts` or `contacts`, and no others.
fn check_views(client: &Client, kind: &str, expected: &Value) -> Result<()> {
    let count = client.status()?[kind].take();
    ensure!(count == items(expected).len(), "{count} {kind}");

    // The corpus uses every normative field. Any other is not normative, or was added by a later version.
    let mut fields = BTreeSet::from(["/newer_than_node".to_owned()]);
    collect_fields(expected, "", &mut fields);

    for record in items(expected) {
        let path = format!("/api/v1/{kind}/{}", text(record, "id"));
        let mut served = client.read(&path)?;

        if record["indicators"].is_array() {
            let page = client.get(&format!("{path}/indicators?limit=1000"))?;
            served["indicators"] = page.expect_status(200)?["items"].take();
        }

        served["unspecified"] = record["unspecified"].clone();
        for name in items(&record["unspecified"])
            .iter()
            .filter_map(Value::as_str)
        {
            served[name] = Value::Null;
            served["conflicts"][name] = Value::Null;
        }

        let served = reduce(&served, "", &fields);
        ensure!(served == *record, "served {served}\nexpected {record}");
    }

    Ok(())
}

/// Checks that the only node of `lab` serves exactly the records in the file `name`, which it returns.
fn check_records_of(lab: &Lab, name: &str) -> Result<Value> {
    let expected: Value = serde_json::from_slice(&fs::read(frozen(name))?)?;
    let client = lab.client(0);

    lab.wait_until(SECONDS_MAX, "the expected records", || {
        check_views(client, "alerts", &expected["alerts"])?;
        check_views(client, "contacts", &expected["contacts"])?;
        Ok(true)
    })?;
    Ok(expected)
}

/// Checks that the only node of `lab` serves exactly the expected records and files, once it has decrypted them.
fn check_records(lab: &Lab) -> Result<()> {
    let expected = check_records_of(lab, "records.json")?;
    let client = lab.client(0);

    ensure!(!items(&expected["files"]).is_empty());
    for file in items(&expected["files"]) {
        let alert = text(file, "alert");
        let sha256 = text(file, "sha256");

        let content = client.get(&format!("/api/v1/alerts/{alert}/attachments/{sha256}"))?;
        assert_eq!(hex::encode(Sha256::digest(&content.text)), sha256);
    }

    Ok(())
}

/// Copies the keys in `from` to `to`. Git does not keep the permissions that a key file needs.
fn copy_keys(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        let copy = to.join(file.file_name());
        fs::copy(file.path(), &copy)?;
        fs::set_permissions(&copy, Permissions::from_mode(0o600))?;
    }

    Ok(())
}

/// Starts a new node of UA, and imports the bundle `name` at it. Returns the lab and the result of the import.
fn import_at_new_node(name: &str) -> Result<(Lab, Value)> {
    let mut lab = Lab::empty(1, None)?;
    let (mesh, api) = lab.addresses(0);
    let [keys, dir, receipt] = ["keys", "reader", "receipt"].map(|it| lab.dir().join(it));

    // Each history has a federation of its own.
    let bundle = frozen(name);
    let beside = |name| Path::new(&bundle).with_file_name(name);
    copy_keys(&beside("keys/ua"), &keys)?;

    let options = [
        ["--member", &keys.display().to_string()],
        ["--dir", &dir.display().to_string()],
        ["--charter", &beside("charter.vatra").display().to_string()],
        ["--mesh", &mesh.to_string()],
        ["--api", &api.to_string()],
        ["--site", "archive"],
        ["--node", "new-reader"],
    ];
    lab.vatra(["node", "init"].iter().chain(options.as_flattened()))?
        .expect_code(0)?;

    lab.adopt("new-reader", "UA", &dir)?;
    lab.start(0)?;

    let receipt = receipt.display().to_string();
    let import = ["bundle", "import", &bundle, "--receipt", &receipt, "--json"];
    let imported = lab.cli(0).run(import)?.expect_code(0)?.json()?;

    ensure!(imported["rejected"] == 0, "{imported}");
    Ok((lab, imported))
}

/// Verifies and restores the backup, and starts its node as the only one of a lab.
fn start_restored_node() -> Result<Lab> {
    let mut lab = Lab::empty(1, None)?;
    let dir = lab.dir().join("ua-1");

    let options = [
        ["--from", &frozen("site.age")],
        ["--identity", &frozen("site.identity")],
        ["--dir", &dir.display().to_string()],
    ];
    for command in [&["node", "backup", "--verify"][..], &["node", "restore"]] {
        let output = lab.vatra(command.iter().chain(options.as_flattened()))?;
        let printed = output.expect_code(0)?.stdout;
        ensure!(!printed.contains("left out"), "{printed}");
    }

    let (mesh, api) = lab.addresses(0);
    let config = fs::read_to_string(dir.join("node.toml"))?
        .replace("127.0.0.1:9400", &mesh.to_string())
        .replace("127.0.0.1:9401", &api.to_string());
    fs::write(dir.join("node.toml"), config)?;

    lab.adopt("ua-1", "UA", &dir)?;
    lab.start(0)?;
    Ok(lab)
}

#[test]
fn frozen_bundle_gives_expected_records_and_matches_its_receipt() -> Result<()> {
    let (lab, imported) = import_at_new_node("history.bundle")?;
    check_records(&lab)?;

    let receipt = frozen("history.receipt");
    let charter = frozen("charter.vatra");
    let inspect = [
        "bundle",
        "inspect",
        &receipt,
        "--charter",
        &charter,
        "--json",
    ];
    let inspected = lab.vatra(inspect)?.expect_code(0)?.json()?;
    assert_eq!(inspected["import"]["bundle"], imported["bundle"]);
    assert_eq!(inspected["import"]["new"], imported["entries"]);

    // The receipt covers the whole history, so an export has at most the log of the new node.
    let rest = lab.dir().join("rest.bundle").display().to_string();
    let export = [
        "bundle",
        "export",
        &rest,
        "--unencrypted",
        "--since",
        &receipt,
    ];
    lab.cli(0).run(export)?.expect_code(0)?;

    let exported = lab.vatra(["bundle", "inspect", &rest, "--json"])?;
    for log in items(&exported.expect_code(0)?.json()?["logs"]) {
        assert_eq!(log["node"], "new-reader");
    }

    Ok(())
}

#[test]
fn frozen_forks_give_expected_records() -> Result<()> {
    let (lab, _) = import_at_new_node("forks/history.bundle")?;
    check_records_of(&lab, "forks/records.json").map(drop)
}

#[test]
fn frozen_sealed_bundle_gives_expected_records_and_revoked_one_changes_none() -> Result<()> {
    let (lab, _) = import_at_new_node("sealed.bundle")?;
    check_records(&lab)?;

    let bundle = frozen("revoked.bundle");
    let receipt = lab.dir().join("revoked.receipt").display().to_string();
    let import = ["bundle", "import", &bundle, "--receipt", &receipt, "--json"];
    let imported = lab.cli(0).run(import)?.json()?;

    assert_eq!(imported["new"], 0, "{imported}");
    assert_ne!(imported["rejected"], 0, "{imported}");
    check_records(&lab)
}

#[test]
fn frozen_backup_restores_records_and_site_state() -> Result<()> {
    let lab = start_restored_node()?;
    let client = lab.client(0);
    check_records(&lab)?;

    for (path, pointer, expected) in [
        ("subscriptions", "/0/name", "siem"),
        ("subscriptions", "/0/filter/0", "owner=LT"),
        ("subscriptions", "/1/name", "soar"),
        ("subscriptions", "/1/sink/receiver", "https://soar.example"),
        ("sources", "/0/origin", "https://feeds.example"),
        ("quarantine", "/0/origin", "PL"),
        ("quarantine", "/0/reason", "Flood of false alerts"),
    ] {
        let listed = client.read(&format!("/api/v1/{path}"))?;
        let found = listed["items"].pointer(pointer).and_then(Value::as_str);
        assert_eq!(found, Some(expected), "{listed}");
    }

    let token = fs::read_to_string(frozen("site.token"))?;
    let subscriber = client.with_token(token.trim());
    subscriber.read("/api/v1/me")?;

    lab.run(0, "audit verify")?;

    let doctor = client.read("/api/v1/doctor")?;
    let findings = items(&doctor["findings"]);
    let codes = BTreeSet::from_iter(findings.iter().map(|finding| text(finding, "code")));
    ensure!(codes.contains("sink-needs-approval"), "{doctor}");
    ensure!(!codes.contains("state-unreadable"), "{doctor}");
    ensure!(!codes.contains("node-outdated"), "{doctor}");
    Ok(())
}
