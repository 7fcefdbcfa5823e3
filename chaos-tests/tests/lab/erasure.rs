//! Erasure, pruning and the audit log on real nodes.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::{Value, json};

const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;

pub(crate) fn alert(title: &str) -> Value {
    json!({"kind": "outage", "title": title, "severity": "extreme", "sectors": ["energy"], "tlp": "green"})
}

fn files_contain(path: &Path, bytes: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(items) => items
            .flatten()
            .any(|item| files_contain(&item.path(), bytes)),
        Err(_) => fs::read(path).is_ok_and(|file| {
            file.windows(bytes.len())
                .any(|window| window[0] == bytes[0] && window == bytes)
        }),
    }
}

/// Returns the last 32 bytes of the entry that created `alert` on a stopped node, in its compressed on-disk form.
fn creating_entry(store: &Path, engine: &str, alert: &str) -> Result<Vec<u8>> {
    let options = vatra_store::OpenOptions {
        engine: engine.parse()?,
        ..Default::default()
    };
    let store = vatra_store::Store::open(store, options)?;
    let snapshot = store.reader().snapshot()?;
    let created = snapshot
        .id(alert.parse()?)?
        .context("the alert is not stored")?
        .created;
    let row = snapshot
        .stream_row(created)?
        .context("the stream row is missing")?;
    let bytes = store.reader().entry(row.log, row.seq)?.unwrap_or_default();
    let shorter = vatra_projection::entry_codec::compress_entry(
        &mut vatra_protocol::pack::Packer::default(),
        &bytes,
    );
    anyhow::ensure!(shorter.is_none(), "the node did not compress the entry");

    Ok(bytes[bytes.len() - 32..].to_vec())
}

test_each_engine!(erased_alert_is_removed_everywhere_and_stays_erased_after_restore);

fn erased_alert_is_removed_everywhere_and_stays_erased_after_restore(
    engine: &'static str,
) -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]).with_engine(engine))?;
    lab.client(UA).publish(&alert("It stays"))?;
    let id = lab
        .client(UA)
        .publish(&alert("Home address of the dispatcher"))?
        .id;
    lab.wait_alert_count(2, 30)?;
    lab.node_mut(PL).stop()?;
    let backup = lab.dir().join("backup");
    let stored = creating_entry(&lab.node(PL).dir().join("store"), engine, &id)?;
    lab.json(PL, &format!("node backup --to {}", backup.display()))?;
    // The journal stores the entry uncompressed and the engine compresses it later. Both forms must be erased.
    let forms = [b"Home address of the dispatcher".as_slice(), &stored];
    // sled has no journal.
    let written = if engine == "sled" {
        &forms[1..]
    } else {
        &forms[..]
    };
    lab.wait_until(30, "the entry on disk", || {
        Ok(written
            .iter()
            .all(|form| files_contain(lab.node(LT).dir(), form)))
    })?;
    lab.client(LT)
        .respond(&id, &json!({"note": "We know the dispatcher"}))?;

    lab.cli(LT)
        .run(["erase", &id, "--reason", "not ours"])?
        .expect_code(1)?;
    let keys = lab.keys_of("ua");
    lab.json(
        UA,
        &format!("erase {id} --reason personal --now --member {keys}"),
    )?;

    let status = |lab: &Lab| lab.json(UA, &format!("erase status {id}"));
    lab.wait_until(30, "two confirmations", || {
        status(&lab).map(|status| {
            status["confirmed"] == 2 && status.to_string().contains("PL unreachable since")
        })
    })?;

    let stream = lab.client(LT).follow(chaos_tests::lab::Start::First)?;
    stream.wait(30, "the retraction", |events| {
        format!("{events:?}").contains("vatra.alert.retracted")
    })?;
    assert!(!format!("{:?}", stream.events()).contains("dispatcher"));

    let feed = lab
        .client(LT)
        .read("/feeds/misp/manifest.json")?
        .to_string();
    assert!(
        feed.contains("Erased by its owner") && !feed.contains("dispatcher"),
        "{feed}"
    );

    lab.start(PL)?;
    lab.wait_until(30, "three confirmations", || {
        Ok(status(&lab)?["confirmed"] == 3)
    })?;
    for node in [UA, LT, PL] {
        lab.wait_until(60, "compaction", || {
            Ok(lab.node(node).log()?.contains("compacted store"))
        })?;
        lab.node_mut(node).kill()?;

        let found = forms.map(|form| files_contain(lab.node(node).dir(), form));
        assert_eq!(
            found,
            [false; 2],
            "plain and compressed form at node {node}:\n{}",
            lab.node(node).log()?
        );
        lab.json(node, "fsck")?;
    }

    // On the same host, the erasure list next to the fence survives a restore. A new host must learn of the erasure
    // from peers.
    for is_new_host in [false, true] {
        fs::remove_dir_all(lab.node(PL).dir().join("store"))?;
        if is_new_host {
            fs::remove_file(lab.node(PL).dir().join("erasures"))?;
        }
        lab.json(PL, &format!("node restore --from {}", backup.display()))?;

        lab.start(PL)?;
        assert_eq!(lab.client(PL).has_alert(&id)?, is_new_host);
        assert!(lab.client(PL).finding("recovering")?.is_some());
        lab.node_mut(PL).stop()?;
    }
    lab.start_all()?;
    lab.wait_alert_count(1, 30).map(drop)
}

#[test]
fn ended_alerts_are_pruned_and_bundle_restores_remainder() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    for number in 0..9 {
        let id = lab.client(UA).publish(&alert("Grid"))?.id;
        if number % 3 != 1 {
            lab.client(UA)
                .post(&format!("/api/v1/alerts/{id}/resolve"), &json!({}))?
                .expect_status(200)?;
        }
    }

    lab.amend_charter("grace", &["1s"])?;
    lab.amend_charter("retention", &["1s"])?;
    lab.wait_alert_count(3, 120)?;

    let bundle = lab.dir().join("all.bundle");
    let digest = lab.client(UA).digest()?;
    lab.json(UA, &format!("bundle export {}", bundle.display()))?;
    for node in [UA, LT] {
        lab.node_mut(node).stop()?;
        lab.json(node, "fsck")?;
    }

    fs::remove_dir_all(lab.node(LT).dir().join("store"))?;
    fs::remove_file(lab.node(LT).dir().join("erasures"))?;
    lab.start(LT)?;
    lab.json(LT, &format!("bundle import {}", bundle.display()))?;
    assert_eq!(lab.client(LT).digest()?, digest);
    Ok(())
}

#[test]
fn audit_log_hash_chain_detects_tampering() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let id = lab.client(UA).publish(&alert("Not for the log"))?.id;
    let token = text(
        &lab.json(
            UA,
            &format!(
                "token add --name olena --role subscriber --token {}",
                lab.client(UA).token()
            ),
        )?,
        "token",
    );

    let olena = lab.client(UA).with_token(&token);
    olena.read("/api/v1/me")?;
    olena
        .post("/api/v1/links/heal", &json!({}))?
        .expect_status(403)?;
    lab.amend_charter("retention", &["400d"])?;
    lab.client(UA).cut(json!("all"), 1, "cable works")?;
    lab.wait_until(30, "last line", || {
        Ok(lab.json(UA, "audit list --text cable")?[0]["act"] == "cutLinks")
    })?;

    let head = text(&lab.json(UA, "audit verify")?, "head");
    let log = lab.run(UA, "audit export")?.stdout;
    for expected in [
        &id,
        "token add",
        r#""token olena","act":"signIn""#,
        r#""healLinks","outcome":"forbidden""#,
        "charter apply",
        "applyCharter",
    ] {
        assert!(log.contains(expected), "{expected} is missing from {log}");
    }

    assert!(
        ![&token, lab.client(UA).token(), "Not for the log"]
            .iter()
            .any(|secret| log.contains(secret)),
        "{log}"
    );

    let without = |word: &str| {
        String::from_iter(
            log.split_inclusive('\n')
                .filter(|line| !line.contains(word)),
        )
    };
    for (copy, code) in [
        (log.clone(), 0),
        (log.replace("olena", "taras"), 1),
        (without("signIn"), 1),
        (without(&head), 1),
    ] {
        let file = lab.dir().join("copy").display().to_string();
        fs::write(&file, copy)?;
        lab.vatra(["audit", "verify", &file, "--head", &head])?
            .expect_code(code)?;
    }
    Ok(())
}
