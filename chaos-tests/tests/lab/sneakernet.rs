//! Sneakernet: bundles carry entries between nodes that have never been connected.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, Topology, path_arg};
use serde_json::Value;

use crate::cutoffs::vatra;

const SECONDS_MAX: u64 = 30;
/// LT and PL are connected. UA has no peers and is no node's peer.
const LT: usize = 0;
const PL: usize = 1;
const UA: usize = 2;

/// Starts a lab in which UA is isolated.
fn lab() -> anyhow::Result<Lab> {
    let mut lab = Lab::new(&LabConfig::of(&["LT", "PL", "UA"]).with_topology(Topology::Line))?;
    keep_peers(lab.node(PL).dir(), 1)?;
    keep_peers(lab.node(UA).dir(), 0)?;
    lab.start_all()?;
    lab.wait_link_count(PL, 1, SECONDS_MAX)?;
    ensure!(
        lab.client(UA).status()?["links"] == Value::Array(vec![]),
        "UA has a peer"
    );

    Ok(lab)
}

/// Removes all but the first `count` peers from a node's configuration.
fn keep_peers(dir: &Path, count: usize) -> anyhow::Result<()> {
    let path = dir.join("node.toml");
    let text = fs::read_to_string(&path)?;
    let cut = text.match_indices("[[peer]]").nth(count).map(|(at, _)| at);
    fs::write(
        &path,
        &text[..cut.context("the configuration has no peer to remove")?],
    )?;
    Ok(())
}

fn bundle(lab: &Lab, index: usize, arguments: &[&str]) -> anyhow::Result<CommandOutput> {
    lab.cli(index).run(
        ["bundle", "--json"]
            .into_iter()
            .chain(arguments.iter().copied()),
    )
}

/// Exports a bundle from a node, and returns its path and the export summary.
fn export(lab: &Lab, index: usize, name: &str, more: &[&str]) -> anyhow::Result<(PathBuf, Value)> {
    let path = lab.dir().join(name);
    let file = path_arg(&path);
    let arguments: Vec<&str> = ["export", &file]
        .into_iter()
        .chain(more.iter().copied())
        .collect();
    Ok((
        path.clone(),
        bundle(lab, index, &arguments)?.expect_code(0)?.json()?,
    ))
}

fn import(lab: &Lab, index: usize, path: &Path) -> anyhow::Result<Value> {
    bundle(lab, index, &["import", &path_arg(path), "--force"])?
        .expect_code(0)?
        .json()
}

/// Writes the frontier file of a node by redirecting standard output, as a shell would.
fn frontier(lab: &Lab, index: usize) -> anyhow::Result<PathBuf> {
    let path = lab
        .dir()
        .join(format!("{}.frontier", lab.node(index).name()));
    let mut command = Command::new(lab.binary());
    command.args([
        "bundle",
        "frontier",
        "--dir",
        &path_arg(lab.node(index).dir()),
    ]);
    ensure!(
        command
            .stdin(Stdio::null())
            .stdout(File::create(&path)?)
            .status()?
            .success(),
        "failed to write the frontier file"
    );

    Ok(path)
}

/// Returns the parts of a node's status that a rejected bundle must not change.
fn state(lab: &Lab, index: usize) -> anyhow::Result<(Value, Value, Value, Value)> {
    let status = lab.client(index).status()?;
    let of = |name: &str| status[name].clone();
    Ok((
        of("digest"),
        of("position"),
        of("frontier"),
        of("charter_epoch"),
    ))
}

#[test]
fn bundles_sync_disconnected_nodes_and_replicate_onwards() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = lab()?;
    lab.publish(&corpus, UA, 0..40)?;
    lab.publish(&corpus, LT, 100..120)?;
    lab.publish(&corpus, PL, 200..210)?;
    lab.wait_converged(&[LT, PL], SECONDS_MAX)?;

    // UA sends a bundle to LT, which replicates it to PL over their link.
    let (there, exported) = export(&lab, UA, "ua.bundle", &[])?;
    let imported = import(&lab, LT, &there)?;
    assert_eq!(
        (&imported["new"], &imported["rejected"]),
        (&exported["entries"], &0.into()),
        "{imported}"
    );
    assert_eq!(
        lab.client(LT).alert_count()?,
        70,
        "the import returned before the alerts were visible"
    );
    lab.wait_until(SECONDS_MAX, "UA's alerts at PL", || {
        Ok(lab.client(PL).alert_count()? == 70)
    })?;
    assert_eq!(lab.client(LT).metric("vatra_bundles_imported_total")?, 1);

    // The receipt records which member imported which bundle.
    let receipt = lab.dir().join("ua.bundle.receipt");
    let charter = path_arg(&lab.node(UA).dir().join("charter.vatra"));
    let inspected = lab.vatra([
        "bundle",
        "inspect",
        "--json",
        &path_arg(&receipt),
        "--charter",
        &charter,
    ])?;
    let inspected = inspected.expect_code(0)?.json()?;
    assert_eq!(
        (&inspected["kind"], &inspected["issuer"]["member"]),
        (&"receipt".into(), &"LT".into())
    );
    assert_eq!(&inspected["import"]["bundle"], &exported["bundle"]);
    assert_eq!(&inspected["import"]["new"], &imported["new"]);

    // In the other direction, LT omits the entries covered by UA's frontier file, which are all of UA's own.
    let frontier = frontier(&lab, UA)?;
    let (back, exported_back) = export(&lab, LT, "lt.bundle", &["--since", &path_arg(&frontier)])?;
    let (_, all) = export(&lab, LT, "lt-all.bundle", &[])?;
    let number = |value: &Value| {
        value["entries"]
            .as_u64()
            .context("the summary has no entry count")
    };
    assert_eq!(
        number(&exported_back)?,
        number(&all)? - number(&exported)?,
        "the bundle contains UA's own entries"
    );
    let imported = import(&lab, UA, &back)?;
    assert_eq!(
        (&imported["new"], &imported["duplicate"]),
        (&exported_back["entries"], &0.into()),
        "{imported}"
    );
    lab.wait_alert_count(70, SECONDS_MAX)?;

    // The next bundle contains only the entries written since LT's receipt.
    lab.publish(&corpus, UA, 300..303)?;
    let (next, exported) = export(&lab, UA, "ua-2.bundle", &["--since", &path_arg(&receipt)])?;
    let imported = import(&lab, LT, &next)?;
    assert_eq!(
        (number(&exported)?, &imported["new"]),
        (3, &3.into()),
        "{imported}"
    );
    lab.wait_alert_count(73, SECONDS_MAX)?;
    assert_eq!(lab.client(UA).links_up()?, []);
    Ok(())
}

#[test]
fn bundle_import_is_idempotent() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = lab()?;
    lab.publish(&corpus, UA, 0..10)?;
    let (path, exported) = export(&lab, UA, "ua.bundle", &[])?;
    import(&lab, LT, &path)?;

    let before = state(&lab, LT)?;
    let again = import(&lab, LT, &path)?;
    assert_eq!(
        (&again["new"], &again["duplicate"]),
        (&0.into(), &exported["entries"]),
        "{again}"
    );
    assert_eq!(state(&lab, LT)?, before);

    // Importing an older bundle after a newer one, or a node's own bundle, is also harmless.
    lab.publish(&corpus, UA, 10..12)?;
    let (newer, _) = export(&lab, UA, "ua-2.bundle", &[])?;
    import(&lab, LT, &newer)?;
    assert_eq!(import(&lab, LT, &path)?["new"], 0);
    assert_eq!(import(&lab, UA, &path)?["new"], 0);
    lab.wait_alert_count(12, SECONDS_MAX)?;

    // The bundle for an up-to-date member is empty. LT knows PL's frontier from its beacons.
    lab.wait_until(SECONDS_MAX, "empty bundle for PL", || {
        let (_, empty) = export(&lab, LT, "pl.bundle", &["--for", "PL", "--force"])?;
        Ok(empty["entries"] == 0)
    })?;

    let (_, whole) = export(&lab, LT, "for-ua.bundle", &["--for", "UA"])?;
    ensure!(
        whole["entries"].as_u64() >= Some(12),
        "UA's frontier is unknown, so the bundle must be complete: {whole}"
    );
    Ok(())
}

#[test]
fn default_bundle_opens_for_every_member_and_for_no_courier() -> anyhow::Result<()> {
    let mut lab = lab()?;
    lab.publish(&Corpus::load()?, UA, 0..3)?;
    let (path, exported) = export(&lab, UA, "ua.bundle", &[])?;
    let file = fs::read(&path)?;
    assert_eq!(exported["bytes"], file.len());

    let courier = lab
        .vatra(["bundle", "inspect", &path_arg(&path)])?
        .expect_code(2)?;
    ensure!(courier.stderr.contains("is encrypted"), "{courier:?}");
    let inspected = bundle(&lab, LT, &["inspect", &path_arg(&path)])?.expect_code(0)?;
    assert_eq!(inspected.json()?["bundle"], exported["bundle"]);

    let cut = lab.dir().join("cut.bundle");
    fs::write(&cut, &file[..file.len() - 1])?;
    let refusal = bundle(&lab, LT, &["import", &path_arg(&cut)])?.expect_code(1)?;
    ensure!(
        refusal.stderr.contains("truncated; nothing was changed"),
        "{refusal:?}"
    );

    // A relay has no sealing key, so its operator decrypts the file.
    lab.node_mut(PL).stop()?;
    vatra(
        &lab,
        "node rotate-key --dir @pl-1 --member @members/pl --force --relay-only",
    )?;
    lab.start(PL)?;
    let refusal = bundle(&lab, PL, &["import", &path_arg(&path)])?.expect_code(1)?;
    ensure!(refusal.stderr.contains("--member"), "{refusal:?}");

    let keys = lab.keys_of("pl");
    let imported = bundle(&lab, PL, &["import", &path_arg(&path), "--member", &keys])?;
    let imported = imported.expect_code(0)?.json()?;
    assert_eq!(imported["new"], exported["entries"]);
    assert_eq!(import(&lab, LT, &path)?["rejected"], 0);
    Ok(())
}

#[test]
fn corrupt_and_foreign_bundles_are_rejected_without_side_effects() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let lab = lab()?;
    lab.publish(&corpus, UA, 0..20)?;
    let (path, _) = export(&lab, UA, "ua.bundle", &["--unencrypted"])?;
    let good = fs::read(&path)?;
    let before = state(&lab, LT)?;
    let expect_rejected = |name: &str, bytes: &[u8], expected: &str| -> anyhow::Result<()> {
        let bad = lab.dir().join(name);
        fs::write(&bad, bytes)?;
        let outcome = bundle(&lab, LT, &["import", &path_arg(&bad)])?.expect_code(1)?;
        ensure!(
            outcome.stderr.contains(expected),
            "{name}: {}",
            outcome.stderr
        );

        lab.vatra(["bundle", "inspect", &path_arg(&bad)])?
            .expect_code(1)?;
        ensure!(
            state(&lab, LT)? == before,
            "{name} changed the node's state"
        );
        ensure!(
            !lab.dir().join(format!("{name}.receipt")).exists(),
            "{name} produced a receipt"
        );
        Ok(())
    };

    for offset in [
        9,
        40,
        good.len() / 3,
        good.len() / 2,
        good.len() - 200,
        good.len() - 1,
    ] {
        let mut flipped = good.clone();
        flipped[offset] ^= 0x10;
        expect_rejected(
            &format!("flipped-{offset}"),
            &flipped,
            "nothing was changed",
        )?;
    }

    for len in [4, 500, good.len() / 2, good.len() - 1] {
        let expected = if len < 9 { "not a bundle" } else { "truncated" };
        expect_rejected(&format!("cut-{len}"), &good[..len], expected)?;
    }

    let doubled = [good.as_slice(), &good].concat();
    expect_rejected("doubled", &doubled, "data after the end of the bundle")?;
    expect_rejected(
        "other",
        b"PK\x03\x04 this is another kind of file",
        "not a bundle",
    )?;

    // A bundle from another federation is well-formed, but is rejected here.
    let mut others = Lab::new(&LabConfig::of(&["UA"]))?;
    others.start_all()?;
    others.publish(&corpus, 0, 0..3)?;
    let (foreign, _) = export(&others, 0, "foreign.bundle", &["--unencrypted"])?;
    others
        .vatra(["bundle", "inspect", &path_arg(&foreign)])?
        .expect_code(0)?;

    let outcome = bundle(&lab, LT, &["import", &path_arg(&foreign)])?.expect_code(1)?;
    ensure!(
        outcome.stderr.contains("another federation"),
        "{}",
        outcome.stderr
    );
    ensure!(
        state(&lab, LT)? == before,
        "a foreign bundle changed the node's state"
    );

    for (name, since, expected) in [
        ("foreign", frontier(&others, 0)?, "a different federation"),
        ("bundle", path.clone(), "not a receipt or frontier file"),
        ("own", frontier(&lab, LT)?, "was signed by this node"),
    ] {
        let file = lab.dir().join(name);
        let outcome = bundle(
            &lab,
            LT,
            &["export", &path_arg(&file), "--since", &path_arg(&since)],
        )?
        .expect_code(1)?;
        ensure!(
            outcome.stderr.contains(expected) && !file.exists(),
            "{name}: {}",
            outcome.stderr
        );
    }

    // The valid bundle can still be imported after the rejections, and no temporary file remains.
    import(&lab, LT, &path)?;
    lab.wait_until(SECONDS_MAX, "UA's alerts", || {
        Ok(lab.client(LT).alert_count()? == 20)
    })?;
    ensure!(
        !lab.node(LT).dir().join("bundle.spool").exists(),
        "the spool file was not removed"
    );
    assert_eq!(lab.client(LT).metric("vatra_bundles_refused_total")?, 13);
    Ok(())
}

#[test]
fn bundle_import_can_be_repeated_after_kill() -> anyhow::Result<()> {
    const ALERTS: u64 = 4_000;

    let corpus = Corpus::load()?;
    let mut lab = lab()?;
    for first in (0..ALERTS).step_by(1_000) {
        lab.client(UA).bulk(corpus.lines(first..first + 1_000))?;
    }

    let (path, exported) = export(&lab, UA, "ua.bundle", &[])?;
    let mut command = Command::new(lab.binary());
    command.args([
        "bundle",
        "import",
        &path_arg(&path),
        "--dir",
        &path_arg(lab.node(LT).dir()),
    ]);

    let mut importing = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let spool = lab.node(LT).dir().join("bundle.spool");

    // Once the import has started, any moment is suitable for the kill.
    lab.wait_until(SECONDS_MAX, "start of the import", || {
        Ok(spool.exists() || lab.client(LT).alert_count()? > 0)
    })?;
    lab.node_mut(LT).kill()?;
    importing.wait()?;
    lab.start(LT)?;

    let imported = import(&lab, LT, &path)?;
    let sum = imported["new"]
        .as_u64()
        .zip(imported["duplicate"].as_u64())
        .map(|(new, existing)| new + existing);
    assert_eq!(sum, exported["entries"].as_u64(), "{imported}");
    ensure!(
        !spool.exists(),
        "the spool file of the interrupted import was not removed"
    );

    lab.wait_alert_count(ALERTS, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn bundle_applies_newer_charter_before_entries() -> anyhow::Result<()> {
    let mut lab = lab()?;
    // The federation admits EE, but only UA has the new charter.
    let home = lab.dir().join("lab/members");
    let ee = home.join("ee");
    let draft = path_arg(&lab.dir().join("draft-2"));
    let charter = lab.node(UA).dir().join("charter.vatra");
    lab.vatra([
        "member",
        "new",
        "--code",
        "EE",
        "--name",
        "Estonia",
        "--out",
        &path_arg(&ee),
    ])?
    .expect_code(0)?;

    lab.vatra([
        "charter",
        "new",
        "--from",
        &path_arg(&charter),
        "--out",
        &draft,
    ])?
    .expect_code(0)?;
    lab.vatra(["charter", "add", &draft, &path_arg(&ee.join("member.toml"))])?
        .expect_code(0)?;

    for member in ["ua", "lt"] {
        lab.vatra([
            "charter",
            "sign",
            &draft,
            "--member",
            &path_arg(&home.join(member)),
        ])?
        .expect_code(0)?;
    }

    let next = lab.dir().join("charter-2.vatra");
    lab.vatra(["charter", "apply", &draft, "--out", &path_arg(&next)])?
        .expect_code(0)?;
    lab.node_mut(UA).stop()?;
    fs::copy(&next, &charter)?;
    lab.start(UA)?;
    lab.client(UA).publish(&Corpus::load()?.alert(1))?;

    let (path, exported) = export(&lab, UA, "ua.bundle", &[])?;
    assert_eq!(exported["charter_epoch"], 2);
    let imported = import(&lab, LT, &path)?;
    assert_eq!(
        (&imported["charter_advanced"], &imported["charter_epoch"]),
        (&true.into(), &2.into()),
        "{imported}"
    );
    assert_eq!(lab.client(LT).status()?["charter_epoch"], 2);
    lab.wait_until(SECONDS_MAX, "newer charter at PL", || {
        Ok(lab.client(PL).status()?["charter_epoch"] == 2)
    })?;
    // A bundle does not replace the charter with an older or equal one.
    let (old, _) = export(&lab, PL, "pl.bundle", &[])?;
    assert_eq!(import(&lab, UA, &old)?["charter_advanced"], false);
    Ok(())
}

#[test]
fn archive_is_readable_after_its_exporters_key_was_rotated() -> anyhow::Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["LT", "UA"]))?;
    let [lt, ua] = [0, 1];
    let alert = |tlp: &str| {
        serde_json::json!({
            "kind": "outage", "title": "Archived", "severity": "severe", "tlp": tlp, "sectors": ["energy"],
        })
    };

    // The nodes never run at the same time.
    lab.start(ua)?;
    let mut sealed_alert = alert("amber");
    sealed_alert["audience"] = serde_json::json!(["LT", "UA"]);
    let open = lab.client(ua).publish(&alert("green"))?.id;
    let restricted = lab.client(ua).publish(&sealed_alert)?.id;

    let (archive, _) = export(&lab, ua, "archive.bundle", &[])?;
    let (sealed, _) = export(&lab, ua, "sealed.bundle", &["--sealed", "--to", "LT"])?;
    let old_frontier = path_arg(&frontier(&lab, ua)?);
    lab.node_mut(ua).stop()?;

    vatra(
        &lab,
        "node rotate-key --dir @ua-1 --member @members/ua --force",
    )?;
    let charter = lab.node(ua).dir().join("charter.vatra");
    fs::copy(&charter, lab.node(lt).dir().join("charter.vatra"))?;

    let inspect = format!(
        "bundle inspect {} --charter @ua-1/charter.vatra --member @members/lt",
        archive.display()
    );
    let shown = vatra(&lab, &inspect)?.stdout;
    ensure!(
        shown.contains("NO LONGER ADMITS") && shown.contains("0 entries that"),
        "{shown}"
    );

    lab.start(lt)?;
    let imported = import(&lab, lt, &sealed)?;
    ensure!(imported["creator"]["revoked"] == true, "{imported}");
    ensure!(imported["new"] == imported["entries"], "{imported}");
    lab.wait_until(SECONDS_MAX, "the archived alerts at LT", || {
        Ok(lab.client(lt).has_alert(&open)? && lab.client(lt).has_alert(&restricted)?)
    })?;

    let again = lab.cli(lt).run(["bundle", "import", &path_arg(&archive)])?;
    let warning = again.expect_code(0)?.stderr;
    ensure!(warning.contains("no longer admits"), "{warning}");

    let next = path_arg(&lab.dir().join("next.bundle"));
    let since = ["bundle", "export", &next, "--since", &old_frontier];
    let error = lab.cli(lt).run(since)?.expect_code(1)?.stderr;
    ensure!(error.contains("is revoked"), "{error}");
    Ok(())
}
