//! Stored state that a node cannot read, because it is corrupt or another release wrote it.

use std::fs;

use anyhow::{Result, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, text};
use serde_json::json;
use vatra_protocol::Sha256;
use vatra_store::{Commit, MetaKey, OpenOptions, Store};

use crate::backups::start_golden_backup;
use crate::quarantine::wait_replicated;
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, put_sink};

/// Returns the sorted subjects of the first node's findings about unreadable state.
fn unreadable(lab: &Lab) -> Result<Vec<String>> {
    let doctor = lab.client(0).get("/api/v1/doctor")?.expect_status(200)?;
    let findings = doctor["findings"].as_array().into_iter().flatten();
    let reported = findings.filter(|finding| finding["code"] == "state-unreadable");

    let mut subjects = Vec::from_iter(reported.map(|it| text(it, "subject")));
    subjects.sort();
    Ok(subjects)
}

/// Rewrites the ledger, the Raft log and the certificates of the stopped first node as a later release might.
fn write_next_format(site: &SiteLab) -> Result<()> {
    let path = site.path(0, "site-state");
    let mut ledger = fs::read(&path)?.split_off(32);
    ledger[1] += 1;
    fs::write(path, [&Sha256::digest(&ledger)[..], &ledger].concat())?;

    let mut store = Store::open(&site.path(0, "store"), OpenOptions::default())?;
    let mut commit = Commit::default();
    commit.meta.push((MetaKey::CERTIFICATES, vec![0xff]));
    for (key, mut row) in store.reader().site_rows()?.rows {
        row[1] += 1;
        commit.site.push((key, Some(row)));
    }
    store.commit(&commit)?;
    Ok(())
}

#[test]
fn sink_of_an_earlier_backup_is_reported_until_it_is_replaced() -> Result<()> {
    let lab = start_golden_backup("node-prerelease")?;
    assert_eq!(unreadable(&lab)?, ["soar"]);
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
    ensure!(unreadable(&lab)?.is_empty());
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
        "served",
        "site-state",
    ];
    let paths = files.map(|name| site.path(0, name));
    site.lab.node_mut(0).stop()?;
    write_next_format(&site)?;
    for path in &paths[..3] {
        fs::write(path, "newer")?;
    }
    let contents = || paths.each_ref().map(|path| fs::read(path).ok());
    let before = contents();

    site.lab.start(0)?;
    let [accepted, senders, served, ledger] = files;
    assert_eq!(
        unreadable(&site.lab)?,
        [accepted, senders, "raft-log", served, ledger, "store"]
    );
    let doctor = site.lab.cli(0).run(["doctor"])?.stdout;
    ensure!(doctor.contains("site-state"), "{doctor}");

    // The quarantine is only in the unreadable state, and must not end for that reason.
    let withheld = site.client(1).publish(&alert("Withheld", "green"))?.id;
    let sent = site.client(0).publish(&alert("Sent", "green"))?.id;
    site.wait("the alert", || site.client(1).has_alert(&sent))?;
    wait_replicated(&site.lab, &[0, 1])?;
    ensure!(!site.client(0).has_alert(&withheld)?);

    let release = site.lab.cli(0).run(["quarantine", "release", "LT"])?.stderr;
    ensure!(release.contains("nothing was released"), "{release}");
    let listed = site.lab.cli(0).run(["quarantine", "list"])?.stdout;
    ensure!(listed.contains("flood"), "{listed}");

    site.lab.node_mut(0).stop()?;
    let refused = site.lab.cli(0).run(restore.split(' '))?.stderr;
    let versions = "has site format 2, but this node supports site format 1";
    ensure!(refused.contains(versions), "{refused}");

    // While the ledger is unreadable, a rebuild keeps the Raft log.
    site.run(0, "node rebuild")?;
    site.lab.start(0)?;
    assert_eq!(
        unreadable(&site.lab)?,
        [accepted, senders, "raft-log", served, ledger]
    );

    site.while_stopped(0, |site| {
        ensure!(contents() == before, "a file was replaced");
        paths.iter().try_for_each(fs::remove_file)?;
        site.run(0, &restore).map(drop)
    })?;
    site.wait_for_group()?;
    ensure!(unreadable(&site.lab)?.is_empty());

    site.run(0, "sink resume siem")?;
    site.deliver(&receiver, "After the remedy", "red").map(drop)
}

#[test]
fn downgraded_node_rebuilds_before_it_reads_derived_rows() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    lab.start(0)?;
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
