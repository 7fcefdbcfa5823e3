//! Peer discovery through the charter and through advertised addresses, and rejection of keys from another federation.

use std::fs;

use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig};

const SECONDS_MAX: u64 = 20;

/// Changes the mesh listen port of a stopped node.
fn move_node(lab: &Lab, index: usize, port: u16) -> anyhow::Result<()> {
    let path = lab.node(index).dir().join("node.toml");
    let text = fs::read_to_string(&path)?;
    let old = lab.node(index).mesh();
    let new = text.replace(
        &format!("listen = \"{old}\""),
        &format!("listen = \"{}:{port}\"", old.ip()),
    );
    Ok(fs::write(path, new)?)
}

#[test]
fn peers_find_node_after_address_change() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let all_linked = |lab: &Lab| {
        Ok((0..3).all(|index| lab.client(index).links_up().is_ok_and(|up| up.len() == 2)))
    };
    lab.wait_until(SECONDS_MAX, "full mesh without configured peers", || {
        all_linked(&lab)
    })?;
    lab.node_mut(1).stop()?;

    let (free, _) = lab.addresses(5);
    move_node(&lab, 1, free.port())?;
    lab.start(1)?;
    lab.wait_until(SECONDS_MAX, "full mesh after the move", || all_linked(&lab))?;
    lab.node_mut(2).stop()?;
    lab.start(2)?;
    lab.wait_until(
        SECONDS_MAX,
        "full mesh after another node restarted",
        || all_linked(&lab),
    )?;
    lab.client(1).publish(&corpus.alert(1))?;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    Ok(())
}

#[test]
fn foreign_node_logs_rejection_reason() -> anyhow::Result<()> {
    let mut ours = Lab::new(&LabConfig::of(&["UA"]))?;
    let mut theirs = Lab::new(&LabConfig::of(&["EE", "XX"]))?;

    // Our node listens on the address that their charter lists for one of their members.
    move_node(&ours, 0, theirs.node(1).mesh().port())?;
    ours.start(0)?;
    theirs.start(0)?;
    theirs.wait_until(SECONDS_MAX, "rejection reason in the log", || {
        Ok(theirs.node(0).log()?.contains(
            "it rejected this node: the two nodes have charters of different federations",
        ))
    })?;
    Ok(())
}
