//! Backup archives: the loss of a machine, what a restore keeps, and damaged, forged and foreign archives.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use chaos_tests::clients::run;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, text};
use chaos_tests::prerequisites::has_programs;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::revocations::try_stolen_node;
use crate::site_lab::{SiteLab, alert, has_seen};

/// The programs with which an operator opens a backup without Vatra.
pub(crate) const TOOLS: &[&str] = &["age", "age-keygen", "tar", "zstd"];

/// Runs a shell script in `dir`, and returns its output.
fn shell(dir: &Path, script: &str) -> anyhow::Result<String> {
    run(Command::new("bash")
        .args(["-eo", "pipefail", "-c", script])
        .current_dir(dir))
}

/// Creates the identity `backup.key` in the lab's directory, and makes it a recipient of the node's backups.
pub(crate) fn add_recipient(lab: &Lab, node: usize) -> anyhow::Result<PathBuf> {
    let recipient = shell(
        lab.dir(),
        "age-keygen -o backup.key; age-keygen -y backup.key",
    )?;
    let config = lab.node(node).dir().join("node.toml");
    fs::write(
        &config,
        format!(
            "{}\n[backup]\nrecipients = [{:?}]\n",
            fs::read_to_string(&config)?,
            recipient.trim()
        ),
    )?;
    Ok(lab.dir().join("backup.key"))
}

/// Extracts the backup `name` in the lab's directory with the real age and tar, and returns the new directory.
pub(crate) fn extract(lab: &Lab, name: &str) -> anyhow::Result<PathBuf> {
    shell(
        lab.dir(),
        &format!("mkdir {name}.files; age -d -i backup.key {name} | tar --zstd -x -C {name}.files"),
    )?;
    Ok(lab.dir().join(format!("{name}.files")))
}

fn expect_error(site: &SiteLab, node: usize, command: &str, expected: &str) -> anyhow::Result<()> {
    let stderr = site
        .lab
        .cli(node)
        .run(command.split(' '))?
        .expect_code(1)?
        .stderr;
    ensure!(stderr.contains(expected), "{command}: {stderr}");
    Ok(())
}

fn backup_timestamp(site: &SiteLab) -> anyhow::Result<u64> {
    site.client(0).metric("vatra_backup_timestamp_seconds")
}

#[test]
fn lost_machine_is_restored_from_one_file_and_the_root_key() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    let siem = site.token(0, "siem", "subscriber", "red")?;
    site.add_sink(site.client(0), "soar", &receiver, "red")?;
    site.run(
        0,
        "source add kev advisories --url http://127.0.0.1:9/kev.json",
    )?;
    let before = site.client(1).publish(&alert("Before", "red"))?.id;
    site.wait("the sealed alert", || siem.has_alert(&before))?;
    let restore = site.back_up(0, "backup")?;
    site.lab.node_mut(0).kill()?;
    fs::remove_dir_all(site.lab.node(0).dir())?;
    let after = site.client(1).publish(&alert("After", "red"))?.id;

    expect_error(&site, 0, &restore, "--member")?;
    let foreign = format!("{restore} --member {}", site.lab.keys_of("lt"));
    expect_error(&site, 0, &foreign, "not encrypted to the root key")?;
    site.run(0, &format!("{restore} --member KEYS"))?;
    site.lab.start(0)?;
    site.wait("both sealed alerts", || {
        Ok(siem.has_alert(&before)? && siem.has_alert(&after)?)
    })?;
    ensure!(
        backup_timestamp(&site)? > 0,
        "the age of the restored backup is not monitored"
    );

    site.wait("the approval of the sink", || {
        Ok(site.run(0, "sink resume soar").is_ok())
    })?;
    site.wait("the delivery", || Ok(has_seen(&receiver, "After")))?;
    siem.post("/api/v1/sources/advisories/run?approve=true", &json!({}))?
        .expect_status(403)?;

    let run = |query: &str| {
        site.client(0).send_with(
            Method::POST,
            &format!("/api/v1/sources/advisories/run{query}"),
            &[],
            Vec::new(),
        )
    };
    run("")?.expect_status(409)?;
    assert_eq!(
        run("?approve=true")?.expect_status(200)?["paused"],
        Value::Null
    );

    site.run(0, "audit verify")?;
    let audit = site.run(0, "audit export")?;
    ensure!(
        ["configureSink", "node restore"]
            .iter()
            .all(|action| audit.contains(action)),
        "{audit}"
    );
    Ok(())
}

#[test]
fn root_key_and_its_identity_open_backups_with_either_kind_of_recipient() -> anyhow::Result<()> {
    if !has_programs(TOOLS) {
        return Ok(());
    }
    let site = SiteLab::start(2)?;
    add_recipient(&site.lab, 1)?;

    let dir = site.lab.dir().display();
    site.lab
        .command(&format!(
            "member backup-identity --member @members/ua --out {dir}/root.identity"
        ))?
        .expect_code(0)?;
    let identity = fs::metadata(site.lab.dir().join("root.identity"))?;
    assert_eq!(identity.mode() & 0o777, 0o600);

    for (node, name) in ["post-quantum", "classic"].into_iter().enumerate() {
        site.back_up(node, name)?;
        let verify = format!("node backup --verify --from {dir}/{name}");
        for key in [
            "--member @members/ua".to_owned(),
            format!("--identity {dir}/root.identity"),
        ] {
            site.lab
                .command(&format!("{verify} --dir {dir}/scratch {key}"))?
                .expect_code(0)?;
        }

        // A stolen node must not open the backups of its sibling.
        expect_error(&site, 1 - node, &verify, "not encrypted to this node's key")?;
    }
    Ok(())
}

#[test]
fn backup_recipient_counts_only_with_the_signature_of_the_current_root_key() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let recipient = site.path(0, "backup-recipient");
    let dir = site.lab.dir().display().to_string();
    let install = |site: &SiteLab, member: &str| {
        fs::remove_file(&recipient)?;
        let out = recipient.display();
        site.lab
            .command(&format!(
                "member backup-recipient --member @members/{member} --out {out}"
            ))?
            .expect_code(0)
    };

    // Backs up the node, and returns the members whose root key opens the backup.
    let readers = |site: &SiteLab, name: &str| {
        let made = site.lab.run(0, &format!("node backup --to {dir}/{name}"))?;
        let mut readers = Vec::new();
        for member in ["ua", "lt"] {
            let verify = format!(
                "node backup --verify --from {dir}/{name} --dir {dir}/scratch --member @members/{member}"
            );
            if site.lab.command(&verify)?.code == Some(0) {
                readers.push(member);
            }
        }

        assert_eq!(
            made.stderr.contains("root key cannot decrypt"),
            readers.is_empty()
        );
        anyhow::Ok(readers)
    };

    install(&site, "lt")?;
    ensure!(readers(&site, "foreign")?.is_empty());
    install(&site, "ua")?;
    assert_eq!(readers(&site, "installed")?, ["ua"]);

    // Rotating the node's key is part of replacing a root key.
    install(&site, "lt")?;
    site.while_stopped(0, |site| {
        site.run(0, "node rotate-key --force --member KEYS")
            .map(drop)
    })?;
    assert_eq!(readers(&site, "rotated")?, ["ua"]);
    Ok(())
}

#[test]
fn keys_in_a_stolen_backup_are_useless_after_the_recovery() -> anyhow::Result<()> {
    const STOLEN: usize = 1;
    const LT: usize = 2;

    let mut site = SiteLab::start(2)?;
    let shared = site.token_on(&[0, STOLEN], "soar", "contributor", "red")?;
    let old = site.client(LT).publish(&alert("Old", "red"))?.id;
    site.wait("the sealed alert", || {
        Ok(shared[0].has_alert(&old)? && shared[1].has_alert(&old)?)
    })?;

    // The thief has a backup and the node key that opens it.
    let restore = site.back_up(STOLEN, "stolen")?;
    site.lab.node_mut(STOLEN).stop()?;
    site.replace_disk(STOLEN)?;
    fs::remove_dir_all(site.path(STOLEN, "sealing"))?;
    site.run(STOLEN, &restore)?;

    site.run(0, "node revoke ua-2 --member KEYS")?;
    let rekeyed: Value = serde_json::from_str(&site.run(0, "member rekey --json --member KEYS")?)?;
    site.lab.cli(0).run(["token", "remove", "soar"])?;
    site.wait("the new sealing key at LT", || {
        let charter = site.client(LT).get("/api/v1/charter")?.text;
        Ok(charter.contains(&text(&rekeyed, "sealing")))
    })?;
    let new = site.client(LT).publish(&alert("New", "red"))?.id;
    site.wait("the new alert", || site.client(0).has_alert(&new))?;

    shared[0].get("/api/v1/me")?.expect_status(401)?;
    try_stolen_node(&mut site.lab, STOLEN, LT)?;

    // Even with every entry of an honest node, the stolen sealing keys open only the old alert.
    site.while_stopped(0, |site| {
        fs::remove_dir_all(site.path(0, "sealing"))?;
        fs::rename(site.path(STOLEN, "sealing"), site.path(0, "sealing"))?;
        site.run(0, "node rebuild").map(drop)
    })?;
    site.wait("the old alert", || site.client(0).has_alert(&old))?;
    ensure!(!site.client(0).has_alert(&new)?);
    Ok(())
}

#[test]
fn restore_keeps_newer_revocations_and_audit_lines_and_survives_key_rotation() -> anyhow::Result<()>
{
    let mut site = SiteLab::start(1)?;
    let [removed, revoked] =
        ["removed", "revoked"].map(|name| site.token(0, name, "subscriber", "red"));
    let id = site.client(0).publish(&alert("Sealed", "red"))?.id;
    site.wait("the alert at LT", || site.client(1).has_alert(&id))?;

    let restore = site.back_up(0, "backup")?;
    let tokens_file = fs::read(site.path(0, "tokens.toml"))?;
    site.run(0, "token remove revoked")?;
    site.while_stopped(0, |site| {
        site.remove_token_partially(0, "removed")?;
        fs::write(site.path(0, "tokens.toml"), &tokens_file)?;
        site.run(0, "node rotate-key --force --member KEYS")?;
        site.run(0, &restore).map(drop)
    })?;
    for client in [removed?, revoked?] {
        client.get("/api/v1/me")?.expect_status(401)?;
    }
    ensure!(site.client(0).has_alert(&id)? && site.run(0, "audit export")?.contains("revokeToken"));

    let new = site
        .client(0)
        .publish(&alert("After the rotation", "red"))?
        .id;
    site.wait("the new alert", || site.client(1).has_alert(&new))?;

    // The node loses its audit log and starts another. The restore joins the two.
    site.lab.node_mut(0).stop()?;
    fs::remove_dir_all(site.path(0, "audit"))?;
    site.run(0, "token add --name newer --role subscriber")?;
    site.run(0, &restore)?;
    site.run(0, "audit verify")?;
    let audit = site.run(0, "audit export")?;
    ensure!(
        audit
            .find("publishAlert")
            .is_some_and(|old| Some(old) < audit.find("newer")),
        "{audit}"
    );
    Ok(())
}

#[test]
fn old_backup_is_reported() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let doctor = |site: &SiteLab| anyhow::Ok(site.lab.cli(0).run(["doctor", "--json"])?.stdout);
    assert_eq!(backup_timestamp(&site)?, 0);
    site.back_up(0, "first")?;
    let made_at = backup_timestamp(&site)?;
    ensure!(
        made_at.abs_diff(std::time::UNIX_EPOCH.elapsed()?.as_secs()) < 600,
        "{made_at}"
    );
    ensure!(!doctor(&site)?.contains("backup-old"));

    let path = site.path(0, "latest-backup.json");
    let mut record: Value = serde_json::from_slice(&fs::read(&path)?)?;
    record["made_at"] = json!(vatra_protocol::WallMs((made_at - 49 * 3600) * 1000));
    fs::write(&path, record.to_string())?;
    // Neither the verification of an existing backup nor a failed backup counts.
    let first = site.lab.dir().join("first");
    site.run(
        0,
        &format!("node backup --verify --from {}", first.display()),
    )?;
    ensure!(site.back_up(0, "first").is_err());
    ensure!(doctor(&site)?.contains("more than two days old"));

    site.back_up(0, "second")?;
    site.while_stopped(0, |site| {
        site.run(0, "node rotate-key --force --member KEYS")
            .map(drop)
    })?;
    ensure!(doctor(&site)?.contains("a node key that has been replaced"));
    site.back_up(0, "third")?;
    ensure!(!doctor(&site)?.contains("backup-old"));
    Ok(())
}

#[test]
fn restore_repairs_a_partly_lost_directory() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let id = site
        .client(0)
        .publish(&alert("Sealed to the first key", "red"))?
        .id;
    let first_key = fs::read_dir(site.path(0, "sealing"))?
        .next()
        .transpose()?
        .map(|item| item.path());

    site.run(0, "member rekey --member KEYS")?;
    let reader = site.token(0, "reader", "subscriber", "red")?;
    site.run(0, "token remove admin")?;

    let restore = site.back_up(0, "backup")?;
    site.lab.node_mut(0).stop()?;
    fs::remove_dir_all(site.path(0, "store"))?;
    first_key
        .into_iter()
        .chain([site.path(0, "site-state")])
        .try_for_each(fs::remove_file)?;
    site.run(0, &restore)?;

    // An interrupted verification leaves this behind.
    fs::create_dir_all(site.path(0, "backup.extracting/node"))?;

    // `Lab::start` would wait for the revoked token to be accepted.
    let binary = site.lab.binary().to_owned();
    site.lab.node_mut(0).start(&binary)?;
    site.wait("the alert", || Ok(reader.has_alert(&id).unwrap_or(false)))?;
    site.client(0).get("/api/v1/me")?.expect_status(401)?;
    ensure!(!site.path(0, "backup.extracting").exists());
    Ok(())
}

#[test]
fn damaged_forged_and_foreign_backups_change_nothing() -> anyhow::Result<()> {
    if !has_programs(TOOLS) {
        return Ok(());
    }

    let mut site = SiteLab::start(1)?;
    let identity = add_recipient(&site.lab, 0)?;
    let dir = site.lab.dir().to_owned();
    site.back_up(0, "good")?;

    let verify = |name: &str| {
        format!(
            "node backup --verify --from {} --identity {}",
            dir.join(name).display(),
            identity.display()
        )
    };
    ensure!(site.run(0, &verify("good"))?.starts_with("verified"));

    let good = fs::read(dir.join("good"))?;
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;

    for (name, bytes) in [
        ("flipped", &flipped[..]),
        ("short", &good[..good.len() - 1]),
        ("empty", &[]),
    ] {
        fs::write(dir.join(name), bytes)?;
    }

    // Anybody who knows the recipient can encrypt an archive to it.
    extract(&site.lab, "good")?;
    shell(
        &dir,
        "age -d -i backup.key good | tar --zstd -t > names; echo '# edited' >> good.files/node.toml
         tar --zstd -c -C good.files -T names | age -r $(age-keygen -y backup.key) -o edited",
    )?;

    for node in 0..2 {
        site.lab.node_mut(node).stop()?;
    }

    let snapshot = || {
        shell(
            &dir,
            "find lab/ua-1 lab/lt-1 -type f -not -path '*/audit/*' -not -name LOCK | sort | xargs sha256sum",
        )
    };
    let before = snapshot()?;

    let restore = |name: &str| {
        format!(
            "node restore --from {} --identity {}",
            dir.join(name).display(),
            identity.display()
        )
    };
    for name in ["flipped", "short", "empty", "edited"] {
        expect_error(&site, 0, &restore(name), "corrupt")?;
        expect_error(&site, 0, &verify(name), "corrupt")?;
    }

    expect_error(&site, 1, &restore("good"), "belongs to node ua-1")?;
    assert_eq!(snapshot()?, before);
    Ok(())
}

#[test]
fn scheduled_backups_need_no_admin_token_and_keep_the_newest() -> anyhow::Result<()> {
    let site = SiteLab::start(1)?;
    fs::remove_file(site.path(0, "admin.token"))?;
    let dir = site.lab.dir().join("backups");
    fs::create_dir(&dir)?;
    let other = dir.join("ua-1-2-20200101000000000.age");
    fs::write(&other, "another node")?;

    let back_up = || {
        site.run(
            0,
            &format!("node backup --to {} --keep 2 --verify", dir.display()),
        )
    };
    let printed = [back_up()?, back_up()?, back_up()?];
    ensure!(
        printed[2].contains("deleted 1") && fs::read_dir(&dir)?.count() == 3 && other.exists(),
        "{printed:?}"
    );
    Ok(())
}

#[test]
fn node_without_sealing_keys_is_unhealthy_unless_it_is_relay_only() -> anyhow::Result<()> {
    let mut site = SiteLab::start(1)?;
    let restore = site.back_up(0, "backup")?;
    let lacks_key = |site: &SiteLab| {
        anyhow::Ok(
            site.client(0).status()?["issues"]
                .to_string()
                .contains("sealing-key"),
        )
    };

    site.while_stopped(0, |site| Ok(fs::remove_dir_all(site.path(0, "sealing"))?))?;
    ensure!(lacks_key(&site)? && site.client(0).status()?["healthy"] == false);

    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;
    ensure!(!lacks_key(&site)?);

    site.make_relay_only(0)?;
    let restore = site.back_up(0, "relay-backup")?;
    site.while_stopped(0, |site| site.run(0, &restore).map(drop))?;
    ensure!(
        !lacks_key(&site)? && !site.path(0, "sealing").exists(),
        "a restore must not give keys to a relay"
    );
    Ok(())
}
