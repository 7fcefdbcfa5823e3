//! Stored state that a node cannot read, because it is corrupt or another release wrote it.

use std::fs;

use anyhow::{Result, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, text};
use serde_json::json;
use vatra_protocol::Sha256;
use vatra_store::{Commit, MetaKey, OpenOptions, Store};

use crate::site_lab::{SECONDS_MAX, SiteLab, alert, put_sink};

/// Returns the sorted subjects of the first node's findings about unreadable state.
fn unreadable(lab: &Lab) -> Result<Vec<String>> {
    let findings = lab.client(0).findings("state-unreadable")?;
    let mut subjects = Vec::from_iter(findings.iter().map(|it| text(it, "subject")));
    subjects.sort();
    Ok(subjects)
}

/// Applies `edit` to the ledger of the stopped first node, and corrects its checksum.
fn edit_ledger(site: &SiteLab, edit: fn(&mut [u8])) -> Result<()> {
    let path = site.path(0, "site-state");
    let mut ledger = fs::read(&path)?.split_off(32);
    edit(&mut ledger);

    let file = [&Sha256::digest(&ledger)[..], &ledger].concat();
    Ok(fs::write(path, file)?)
}

/// Applies `edit` to each Raft row of the stopped first node, and commits them together with `commit`.
fn edit_raft_log(site: &SiteLab, edit: fn(&mut [u8]), mut commit: Commit) -> Result<()> {
    let mut store = Store::open(&site.path(0, "store"), OpenOptions::default())?;
    for (key, mut row) in store.reader().site_rows()?.rows {
        edit(&mut row);
        commit.site.push((key, Some(row)));
    }

    store.commit(&commit)?;
    Ok(())
}

fn raise_site_format(value: &mut [u8]) {
    value[1] += 1;
}

/// Replaces a field in the settings of every subscription with one that this release does not know.
fn rename_setting(value: &mut [u8]) {
    let known = br#""filter":"#;
    while let Some(at) = value.windows(known.len()).position(|it| it == known) {
        value[at..][..known.len()].copy_from_slice(br#""future":"#);
    }
}

/// Rewrites the ledger, the Raft log and the certificates of the stopped first node as a later release might.
fn write_next_format(site: &SiteLab) -> Result<()> {
    edit_ledger(site, raise_site_format)?;

    let mut commit = Commit::default();
    commit.meta.push((MetaKey::CERTIFICATES, vec![0xff]));
    edit_raft_log(site, raise_site_format, commit)
}

#[test]
fn restored_sink_with_unreadable_settings_is_reported_until_it_is_replaced() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    site.add_sink(site.client(0), "soar", &Receiver::start()?, "green")?;
    site.while_stopped(0, |site| {
        edit_ledger(site, rename_setting)?;
        edit_raft_log(site, rename_setting, Commit::default())?;

        let restore = site.back_up(0, "backup")?;
        site.replace_disk(0)?;
        site.run(0, &restore).map(drop)
    })?;

    let lab = &site.lab;
    assert_eq!(unreadable(lab)?, ["soar"]);
    ensure!(lab.client(0).status()?["healthy"] == false);

    let listed = lab.cli(0).run(["sink", "list"])?.stdout;
    ensure!(
        listed.contains("soar") && listed.contains("paused"),
        "{listed}"
    );

    let receiver = Receiver::start()?;
    lab.wait_until(SECONDS_MAX, "the replacement", || {
        let response = put_sink(lab.client(0), "soar", &receiver, "green")?;
        Ok(response.expect_status(200).is_ok())
    })?;
    ensure!(unreadable(lab)?.is_empty());
    Ok(())
}

#[test]
fn node_with_unreadable_state_replicates_reports_and_keeps_it() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "siem", &receiver, "red")?;
    let restore = site.back_up(0, "backup")?;
    site.run(0, "quarantine add LT --reason flood")?;

    let files = [
        "accepted-sinks",
        "alarm-senders.json",
        "open-pages.json",
        "served",
        "site-state",
    ];
    let paths = files.map(|name| site.path(0, name));
    site.lab.node_mut(0).stop()?;
    write_next_format(&site)?;
    for path in &paths[..4] {
        fs::write(path, "newer")?;
    }
    let contents = || paths.each_ref().map(|path| fs::read(path).ok());
    let before = contents();

    site.lab.start(0)?;
    let [accepted, senders, pages, served, ledger] = files;
    assert_eq!(
        unreadable(&site.lab)?,
        [
            accepted, senders, pages, "raft-log", served, ledger, "store"
        ]
    );
    let doctor = site.lab.cli(0).run(["doctor"])?.stdout;
    ensure!(doctor.contains("site-state"), "{doctor}");

    // The quarantine is only in the unreadable state, and must not end for that reason.
    let withheld = site.client(1).publish(&alert("Withheld", "green"))?.id;
    let sent = site.client(0).publish(&alert("Sent", "green"))?.id;
    site.wait("the alert", || site.client(1).has_alert(&sent))?;
    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
    ensure!(!site.client(0).has_alert(&withheld)?);

    let release = site.lab.cli(0).run(["quarantine", "release", "LT"])?.stderr;
    ensure!(release.contains("nothing was released"), "{release}");
    let listed = site.lab.cli(0).run(["quarantine", "list"])?.stdout;
    ensure!(listed.contains("flood"), "{listed}");

    site.lab.node_mut(0).stop()?;
    let refused = site.lab.cli(0).run(restore.split(' '))?.stderr;
    let versions = "has site format 2, but this node supports site format 1";
    ensure!(refused.contains(versions), "{refused}");

    // A rebuild keeps the unreadable rows, whether or not there is a ledger.
    ensure!(contents() == before, "a file was replaced");
    paths.iter().try_for_each(fs::remove_file)?;
    site.run(0, "node rebuild")?;
    site.run(0, &restore)?;
    site.lab.start(0)?;
    assert_eq!(unreadable(&site.lab)?, ["raft-log", "store"]);

    site.while_stopped(0, |site| {
        let moved = site.lab.dir().join("moved-store");
        fs::rename(site.path(0, "store"), &moved)?;

        let printed = site.run(0, &format!("node restore --from {}", moved.display()))?;
        ensure!(printed.matches("left out").count() == 2, "{printed}");
        Ok(())
    })?;
    site.wait_for_group()?;
    ensure!(unreadable(&site.lab)?.is_empty());

    // The backup is older than the quarantine, and does not make up for the lost ledger.
    ensure!(site.reports(0, "site-state-lost")?);
    ensure!(!site.client(0).has_alert(&withheld)?);
    site.run(0, "quarantine release LT")?;

    site.run(0, "sink resume siem")?;
    site.deliver(&receiver, "After the remedy", "red").map(drop)
}

#[test]
fn only_node_delivers_while_its_files_are_unreadable_and_reports_their_loss() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let receiver = Receiver::start()?;
    site.add_sink(site.client(0), "siem", &receiver, "red")?;
    let restore = site.back_up(0, "backup")?;

    let files = ["erasures", "site-state"];
    let paths = files.map(|name| site.path(0, name));
    let contents = || paths.each_ref().map(|path| fs::read(path).ok());

    site.lab.node_mut(0).stop()?;
    fs::write(&paths[0], "corrupt")?;
    let refused = site.lab.cli(0).run(restore.split(' '))?.stderr;
    ensure!(refused.contains("move the file erasures"), "{refused}");

    edit_ledger(&site, raise_site_format)?;
    let before = contents();
    site.run(0, "node rebuild")?;
    site.lab.start(0)?;
    assert_eq!(unreadable(&site.lab)?, files);
    site.deliver(&receiver, "After the rebuild", "red")?;

    site.while_stopped(0, |_| {
        ensure!(contents() == before, "a file was replaced");
        Ok(paths.iter().try_for_each(fs::remove_file)?)
    })?;
    site.wait_for_group()?;
    site.deliver(&receiver, "After the remedy", "red")?;
    ensure!(contents().iter().all(Option::is_some));

    site.while_stopped(0, |_| Ok(()))?;
    ensure!(unreadable(&site.lab)?.is_empty());
    ensure!(site.reports(0, "site-state-lost")?);
    Ok(())
}

#[test]
fn downgraded_node_rebuilds_before_it_reads_derived_rows() -> Result<()> {
    let mut lab = Lab::first_running(&["UA", "LT"])?;
    let mut newer = alert("New kind", "green");
    newer["kind"] = json!("campaign");
    let id = lab.client(0).publish(&newer)?.id;

    lab.node_mut(0).stop()?;
    lab.node_mut(0)
        .set_environment("VATRA_TEST_SCHEMA_WITHOUT", "campaign");
    lab.start(0)?;
    ensure!(lab.client(0).has_alert(&id)?);

    let log = lab.node(0).log()?;
    ensure!(
        log.contains("rebuilt store") && !log.contains("corrupt"),
        "{log}"
    );
    Ok(())
}
