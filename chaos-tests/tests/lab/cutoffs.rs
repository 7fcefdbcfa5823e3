//! Cutoffs: replacement of a root key, removal and readmission of a member, and revocation of a key with many logs.

use std::fs::File;

use anyhow::{Context, ensure};
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, Start, text};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use vatra_bundle::{BundleWriter, Manifest};
use vatra_client::reqwest::Method;
use vatra_config::NodeConfig;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, Realm, Seq, WallMs};
use vatra_schema::change::{Create, IdSeed};
use vatra_schema::{Change, Op, RecordKind};

const SECONDS_MAX: u64 = 30;
const UA: usize = 0;
const LT: usize = 1;
const PL: usize = 2;

/// Runs a command line, in which `@` stands for the directory of the federation, and expects it to succeed.
pub(crate) fn vatra(lab: &Lab, line: &str) -> anyhow::Result<CommandOutput> {
    lab.command(line)?
        .expect_code(0)
        .with_context(|| line.to_owned())
}

pub(crate) fn sign(lab: &Lab, draft: &str, members: &[&str]) -> anyhow::Result<()> {
    for member in members {
        vatra(
            lab,
            &format!("charter sign {draft} --member @members/{member}"),
        )?;
    }
    Ok(())
}

fn publish(lab: &Lab, node: usize, writers: &[&str]) -> anyhow::Result<String> {
    let alert = json!({
        "kind": "outage", "title": "Outage", "severity": "extreme", "tlp": "green", "sectors": ["energy"],
        "writers": writers,
    });
    Ok(lab.client(node).publish(&alert)?.id)
}

fn wait_for(lab: &Lab, node: usize, id: &str, is_shown: bool) -> anyhow::Result<()> {
    let what = format!("alert {id} at node {node}, shown: {is_shown}");
    lab.wait_until(SECONDS_MAX, &what, || {
        Ok(lab.client(node).has_alert(id)? == is_shown)
    })
    .map(drop)
}

#[test]
fn replaced_root_key_has_no_effect_through_lagging_node() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let before_draft = publish(&lab, UA, &["UA"])?;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    vatra(&lab, "member new --code UA --name UA --out @members/ua-new")?;

    let draft = vatra(
        &lab,
        "charter new --dir @lt-1 --member @members/ua-new/member.toml --out @draft",
    )?
    .stdout;
    ensure!(
        draft.contains("ua-1 of UA (key ") && draft.contains("REMAINS TRUSTED"),
        "{draft}"
    );

    let after_draft = publish(&lab, UA, &["UA"])?;
    lab.wait_alert_count(2, SECONDS_MAX)?;
    sign(&lab, "@draft", &["lt", "pl"])?;
    for node in [UA, LT] {
        lab.node_mut(node).stop()?;
    }

    vatra(&lab, "charter apply @draft --out @lt-1/next.vatra")?;
    std::fs::rename(
        lab.node(LT).dir().join("next.vatra"),
        lab.node(LT).dir().join("charter.vatra"),
    )?;

    // PL lags. The thief certifies a node, publishes through it, and revokes the genuine node.
    let (mesh, api) = lab.addresses(lab.len());
    let place = format!("--dir @ua-9 --charter @charter.vatra --mesh {mesh} --api {api}");
    vatra(
        &lab,
        &format!("node init --member @members/ua --site x --node ua-9 {place}"),
    )?;

    let thief = lab.adopt("ua-9", "UA", &lab.dir().join("lab/ua-9"))?;
    lab.start(thief)?;
    let forged = publish(&lab, thief, &["UA"])?;
    wait_for(&lab, PL, &forged, true)?;

    let log = text(
        &lab.client(PL)
            .get(&format!("/api/v1/alerts/{before_draft}/history"))?
            .json()["items"][0],
        "log",
    );
    vatra(
        &lab,
        &format!("node revoke ua-1 --member @members/ua --dir @pl-1 --keep {log}:none --force"),
    )?;
    wait_for(&lab, PL, &before_draft, false)?;

    let review = vatra(&lab, "charter show @draft --dir @pl-1 --json")?.json()?;
    ensure!(
        review["voided"]["records"] == 1 && review["warnings"].to_string().contains("lapses"),
        "{review}"
    );

    // A draft made now includes the thief's revocation. Without it, the genuine node is trusted again.
    vatra(
        &lab,
        "charter new --dir @pl-1 --member @members/ua-new/member.toml --out @second",
    )?;

    let path = lab.dir().join("lab/second");
    let mut second: toml::Table = std::fs::read_to_string(&path)?.parse()?;
    second
        .remove("revoked")
        .context("the draft omits the revocation")?;
    std::fs::write(&path, second.to_string())?;

    let trusted =
        vatra(&lab, "charter show @second --json")?.json()?["cutoffs"][0]["trusted"].to_string();
    ensure!(trusted.contains("ua-1"), "{trusted}");
    vatra(
        &lab,
        "bundle export @forged.bundle --unencrypted --dir @ua-9",
    )?;

    lab.start(LT)?;
    wait_for(&lab, PL, &forged, false)?;
    lab.cli(LT).run([
        "bundle",
        "import",
        &format!("{}/lab/forged.bundle", lab.dir().display()),
    ])?;
    lab.start(UA)?;
    lab.wait_until(SECONDS_MAX, "epoch 2 at UA", || {
        Ok(lab.client(UA).status()?["charter_epoch"] == 2)
    })?;

    let after_epoch = publish(&lab, UA, &["UA"])?;
    lab.node_mut(UA).stop()?;
    vatra(
        &lab,
        "node rotate-key --dir @ua-1 --member @members/ua-new --force",
    )?;
    lab.start(UA)?;

    let under_new_root = publish(&lab, UA, &["UA"])?;
    for node in [UA, LT, PL] {
        for id in [&before_draft, &after_draft, &after_epoch, &under_new_root] {
            wait_for(&lab, node, id, true)?;
        }
        ensure!(!lab.client(node).has_alert(&forged)? && lab.client(node).alert_count()? == 4);
    }
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX)?;
    lab.node_mut(PL).stop()?;
    vatra(&lab, "fsck --dir @pl-1").map(drop)
}

#[test]
fn removal_ends_alerts_and_contacts_and_readmission_does_not_revive_them() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let own = publish(&lab, PL, &["PL"])?;
    let shared = publish(&lab, PL, &["LT", "PL"])?;
    let sealed = json!({
        "kind": "outage", "title": "Sealed", "severity": "severe", "tlp": "amber", "sectors": ["energy"],
        "audience": ["LT", "UA"],
    });
    let sealed = lab.client(PL).publish(&sealed)?.id;
    let contact = lab.client(PL).post(
        "/api/v1/contacts",
        &json!({"name": "Duty desk", "tlp": "green"}),
    )?;
    let contact = text(&contact.expect_status(201)?, "id");
    wait_for(&lab, UA, &sealed, true)?;
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX)?;

    // The heads come from the store of a stopped node, and the draft is edited and signed offline.
    lab.node_mut(UA).stop()?;
    vatra(&lab, "charter new --dir @ua-1 --out @draft")?;
    ensure!(vatra(&lab, "charter remove @draft PL")?.stderr.is_empty());
    sign(&lab, "@draft", &["ua", "lt"])?;
    vatra(&lab, "charter new --from @charter.vatra --out @headless")?;
    ensure!(
        vatra(&lab, "charter remove @headless PL")?
            .stderr
            .contains("ALL RECORDS OF PL ARE RETRACTED")
    );
    lab.start(UA)?;
    let late = publish(&lab, PL, &["PL"])?;
    wait_for(&lab, UA, &late, true)?;
    // A removed node that keeps dialling is banned for 30 seconds, which would delay its readmission.
    lab.node_mut(PL).stop()?;
    let review = vatra(&lab, "charter show @draft --dir @ua-1")?.stdout;
    ensure!(review.contains("this draft voids 1 records"), "{review}");

    let taxii = |lab: &Lab| -> anyhow::Result<Vec<Value>> {
        let path = "/api/ops/collections/alerts/objects/?match[type]=report";
        let page = lab
            .client(UA)
            .send_with(Method::GET, path, &[("accept", "*/*")], Vec::new())?
            .expect_status(200)?;
        Ok(page["objects"].as_array().context("no objects")?.clone())
    };
    let reports = taxii(&lab)?;
    let follower = lab.client(UA).follow_lines(Start::Now)?;
    vatra(&lab, "charter apply @draft --dir @ua-1")?;

    for (subject, kind, field, value) in [
        (
            &own,
            "vatra.alert.cancelled",
            "end_reason",
            json!("member_removed"),
        ),
        (
            &sealed,
            "vatra.alert.cancelled",
            "end_reason",
            json!("member_removed"),
        ),
        (
            &contact,
            "vatra.contact.removed",
            "end_reason",
            json!("member_removed"),
        ),
        (
            &shared,
            "vatra.alert.updated",
            "owner_status",
            json!("removed"),
        ),
        (&late, "vatra.alert.retracted", "shown", json!(false)),
    ] {
        follower.wait(SECONDS_MAX, kind, |events| {
            events.iter().any(|event| {
                event.subject == *subject
                    && event.kind == kind
                    && event.body["data"][field] == value
            })
        })?;
    }

    let report_of = |reports: &[Value]| {
        reports
            .iter()
            .find(|report| report.to_string().contains(&own))
            .cloned()
    };
    let (before, after) = report_of(&reports)
        .zip(report_of(&taxii(&lab)?))
        .context("no TAXII report")?;
    ensure!(
        after["revoked"] == true && text(&after, "modified") > text(&before, "modified"),
        "{before} {after}"
    );

    let cap = lab.client(UA).get(&format!("/feeds/cap/{own}.xml"))?.text;
    ensure!(
        cap.contains("<msgType>Cancel</msgType>") && cap.contains("<references>"),
        "no new revision: {cap}"
    );
    ensure!(
        !lab.client(UA)
            .get("/feeds/roster.vcf")?
            .text
            .contains("Duty desk")
    );
    lab.node_mut(UA).stop()?;
    vatra(&lab, "fsck --dir @ua-1")?;
    lab.start(UA)?;

    vatra(
        &lab,
        "charter new --dir @ua-1 --member @members/pl/member.toml --out @back",
    )?;
    sign(&lab, "@back", &["ua", "lt"])?;
    for node in ["ua-1", "pl-1"] {
        vatra(&lab, &format!("charter apply @back --dir @{node}"))?;
    }

    lab.wait_until(SECONDS_MAX, "epoch 3 at LT", || {
        Ok(lab.client(LT).status()?["charter_epoch"] == 3)
    })?;
    lab.start(PL)?;

    let new = publish(&lab, PL, &["PL"])?;
    for node in [UA, LT, PL] {
        wait_for(&lab, node, &new, true)?;
        lab.wait_until(
            SECONDS_MAX,
            "only the new and the shared alert active",
            || {
                let active = lab.client(node).read("/api/v1/alerts?status=active")?;
                let active = active["items"].as_array().context("no items")?;
                Ok(active.len() == 2
                    && active
                        .iter()
                        .all(|alert| [&new, &shared].contains(&&text(alert, "id"))))
            },
        )?;
        ensure!(lab.client(node).alert(&shared)?["owner_status"].is_null());
    }
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX).map(drop)
}

#[test]
fn extended_cutoff_closes_gap_left_by_deletion_during_removal() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let deleted = publish(&lab, PL, &["PL"])?;
    let erased = publish(&lab, PL, &["PL"])?;
    let kept = publish(&lab, PL, &["PL"])?;
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX)?;
    vatra(&lab, "charter new --dir @ua-1 --out @draft")?;
    vatra(&lab, "charter remove @draft PL")?;
    sign(&lab, "@draft", &["ua", "lt"])?;
    vatra(
        &lab,
        &format!("erase {deleted} --reason personal --now --member @members/pl --dir @pl-1"),
    )?;
    vatra(
        &lab,
        &format!("erase {erased} --reason personal --dir @pl-1"),
    )?;
    lab.wait_converged(&[UA, LT, PL], SECONDS_MAX)?;
    lab.node_mut(PL).stop()?;
    vatra(&lab, "charter apply @draft --dir @ua-1")?;

    let wait_for_gap = |lab: &Lab, node: usize, is_reported: bool| {
        lab.wait_until(
            SECONDS_MAX,
            &format!("gap at node {node}: {is_reported}"),
            || Ok(lab.client(node).doctor()?.contains("charter extend-cut") == is_reported),
        )
    };
    for node in [UA, LT] {
        wait_for(&lab, node, &erased, true)?;
        wait_for_gap(&lab, node, true)?;
    }

    // A node with an empty store has never received the statements.
    let (mesh, api) = lab.addresses(lab.len());
    let location = format!("--dir @lt-9 --charter @ua-1/charter.vatra --mesh {mesh} --api {api}");
    vatra(
        &lab,
        &format!("node init --member @members/lt --site new --node lt-9 {location}"),
    )?;
    let new = lab.adopt("lt-9", "LT", &lab.dir().join("lab/lt-9"))?;
    lab.start(new)?;

    vatra(&lab, "charter new --dir @ua-1 --out @extension")?;
    ensure!(vatra(&lab, "charter extend-cut @extension LT --dir @ua-1").is_err());
    let review = vatra(&lab, "charter extend-cut @extension PL --dir @ua-1")?;
    ensure!(
        review.stdout.contains("THE CUT OF PL IS EXTENDED") && review.stderr.is_empty(),
        "{review:?}"
    );
    ensure!(
        review.stdout.matches("BECOMES VALID").count() == 2,
        "{review:?}"
    );

    sign(&lab, "@extension", &["ua", "lt"])?;
    vatra(&lab, "charter apply @extension --dir @ua-1")?;
    for node in [UA, LT, new] {
        wait_for(&lab, node, &kept, true)?;
        wait_for(&lab, node, &erased, false)?;
        wait_for_gap(&lab, node, false)?;
        ensure!(lab.client(node).alert(&kept)?["end_reason"] == "member_removed");
    }
    lab.wait_converged(&[UA, LT, new], SECONDS_MAX)?;
    lab.node_mut(LT).stop()?;
    vatra(&lab, "fsck --dir @lt-1").map(drop)
}

/// Imports into the node `index` one alert in each of `count` earlier incarnations of that node.
fn import_incarnations(lab: &Lab, index: usize, count: u64) -> anyhow::Result<()> {
    let config = NodeConfig::load(lab.node(index).dir())?;
    let secret = config.key.secret();
    let charter = config.charter.encode();
    let certificate = config.certificate.encode();
    let manifest = Manifest {
        founding: config.charter.founding_hash(),
        certificate: certificate.clone(),
        created: WallMs(1),
        charter_hash: Sha256::digest(&charter).into(),
        software: "test".into(),
        receiver: None,
        logs: Vec::new(),
    };

    let path = lab.dir().join(format!("incarnations-{index}"));
    let mut bundle = BundleWriter::begin(File::create(&path)?, &secret, &manifest, &charter)?;
    for incarnation in (0..count).map(Incarnation) {
        let descriptor = LogDescriptor {
            certificate: certificate.clone().into(),
            incarnation,
        };

        let log = config.certificate.certificate().log(incarnation);
        let fields = [
            ("kind", "outage"),
            ("title", "Outage"),
            ("severity", "minor"),
            ("tlp", "green"),
        ];
        let ops = fields.map(|(field, text)| Op::Set {
            field: field.into(),
            value: vatra_schema::Value::Text(text.into()),
        });
        let create = Change::Create(Create {
            kind: RecordKind::Alert,
            writers: vec![config.member],
            id_seed: IdSeed::Nonce(log.0),
            ops: ops.into(),
            audience: None,
            initiator: Default::default(),
        });

        let draft = EntryDraft {
            realm: Realm::OPS,
            log,
            seq: Seq(0),
            prev: EntryHash::ZERO,
            hlc: Hlc(1 << 56),
            class: Class::Routine,
            key: None,
        };
        bundle.add(
            Entry::sign(&draft, vec![create.encode()], &secret)?.into_entry(),
            &descriptor,
        )?;
    }

    bundle.finish()?;
    lab.cli(index)
        .run(["bundle", "import", &path.display().to_string()])?
        .expect_code(0)
        .map(drop)
}

#[test]
fn key_with_many_logs_is_rotated_and_revoked_without_loss() -> anyhow::Result<()> {
    const LOGS: u64 = 70;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    for node in [UA, PL] {
        import_incarnations(&lab, node, LOGS)?;
    }
    let erased = publish(&lab, UA, &["UA"])?;
    vatra(
        &lab,
        &format!("erase {erased} --reason personal --dir @ua-1"),
    )?;
    lab.wait_alert_count(2 * LOGS, SECONDS_MAX)?;

    lab.node_mut(UA).stop()?;
    vatra(&lab, "node rotate-key --dir @ua-1 --member @members/ua")?;
    lab.start(UA)?;
    lab.node_mut(PL).stop()?;
    vatra(&lab, "node revoke pl-1 --member @members/pl --dir @lt-1")?;
    let latest = publish(&lab, UA, &["UA"])?;
    wait_for(&lab, LT, &latest, true)?;
    let charter = vatra(&lab, "charter show --dir @lt-1 --json")?.json()?;
    let length = |list: &Value| list.as_array().map_or(0, |list| list.len() as u64);
    let revoked = charter["revoked"].as_array().context("no revocations")?;
    let mut cutoffs = Vec::from_iter(
        revoked
            .iter()
            .map(|cutoff| (length(&cutoff["last_valid"]), length(&cutoff["statements"]))),
    );
    cutoffs.sort_unstable();
    ensure!(cutoffs == [(LOGS, 0), (LOGS + 1, 1)], "{cutoffs:?}");
    lab.wait_converged(&[UA, LT], SECONDS_MAX)?;
    ensure!(lab.client(LT).alert_count()? == 2 * LOGS + 1 && !lab.client(LT).has_alert(&erased)?);
    Ok(())
}

#[test]
fn pending_erasure_is_kept_for_a_retired_key_and_void_for_a_stolen_one() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let id = publish(&lab, UA, &["UA"])?;
    wait_for(&lab, LT, &id, true)?;
    vatra(&lab, &format!("erase {id} --reason personal --dir @ua-1"))?;
    wait_for(&lab, LT, &id, false)?;
    let logs = lab.client(LT).read("/api/v1/logs")?;
    let log = logs["logs"]
        .as_array()
        .and_then(|logs| logs.iter().find(|log| log["name"] == "ua-1"));
    let statement = text(&log.context("no log of ua-1")?["statements"][0], "id");

    vatra(&lab, "charter new --dir @lt-1 --out @draft")?;
    let revoke = "node revoke ua-1 --member @members/ua --dir @lt-1";
    for undecided in [revoke, "charter revoke @draft ua-1 --dir @lt-1"] {
        let refusal = lab.command(undecided)?.expect_code(2)?.stderr;
        ensure!(refusal.contains("--retired or --stolen"), "{refusal}");
    }
    for (options, kept) in [
        ("--stolen", 0),
        ("--stolen --keep-statement all", 1),
        ("--retired", 1),
    ] {
        let plan = vatra(&lab, &format!("{revoke} {options} --dry-run --json"))?.json()?;
        assert_eq!(
            plan["statements"].as_array().map(Vec::len),
            Some(kept),
            "{options}"
        );
    }

    let kept = vatra(
        &lab,
        &format!("charter revoke @draft ua-1 --keep-statement {statement} --dir @lt-1"),
    )?
    .stdout;
    ensure!(
        kept.contains(&format!("erasure {statement} by ua-1 of UA remains valid")),
        "{kept}"
    );
    let voided = vatra(&lab, "charter revoke @draft ua-1 --stolen --dir @lt-1")?.stderr;
    ensure!(
        voided.contains(&format!("this draft voids erasure {statement}")),
        "{voided}"
    );

    // A second revocation does not void what the first one kept, unless that is requested.
    vatra(&lab, &format!("{revoke} --retired"))?;
    let repeated = vatra(&lab, revoke)
        .err()
        .context("the second revocation changed the cut")?;
    ensure!(
        format!("{repeated:#}").contains("already revoked") && !lab.client(LT).has_alert(&id)?,
        "{repeated:#}"
    );
    vatra(&lab, &format!("{revoke} --void-statement {statement}"))?;
    wait_for(&lab, LT, &id, true)
}
