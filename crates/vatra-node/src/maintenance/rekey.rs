//! Store side of node key rotation: finds the last entries signed with the old key and requests a new incarnation.

use anyhow::{Context, ensure};
use vatra_core::recovery::Recovery;
use vatra_model::charter::Cutoff;
use vatra_store::{Commit, Fence, Reader, StoreLock};

use vatra_core::boot::{new_incarnation_reason, restore_logs};
use vatra_projection::incarnations::IncarnationRequest;
use vatra_projection::rows;

use crate::config::NodeConfig;
use crate::runtime::startup;

/// Prepares a stopped node for key rotation: requests a new incarnation and returns a cutoff that keeps all entries and
/// statements of the current key.
///
/// # Errors
///
/// Fails if the node is running. Unless `is_forced` is set, also fails if peers may have entries of this node that its
/// store is missing, because revoking the key would retract them.
pub fn retire_key(config: &NodeConfig, is_forced: bool) -> anyhow::Result<Cutoff> {
    let remedy = "peers may have alerts from this node that are missing from its store, and rotating the key would retract \
         them on all nodes. Start the node, wait until it has reached those peers, then stop it and run this command \
         again; or use --force if it has published no other alerts";

    // This lock is released immediately, because opening the store acquires it again.
    if StoreLock::acquire(&config.store.path)
        .context("stop the node first")?
        .is_none()
    {
        ensure!(is_forced, "this node has no store: {remedy}");
        return Ok(Cutoff::default());
    }

    let mut store = startup::open_store(config)?;
    let reader = store.reader();
    let me = config.certificate.certificate();
    if !is_forced {
        check_own_logs(config, &reader, remedy)?;
    }

    let mut cutoff = Cutoff::default();
    for head in super::heads::heads_of(&reader)? {
        let writer = head.certificate.certificate();
        if writer.member == me.member && writer.key == me.key {
            cutoff.append(&head.cutoff);
        }
    }

    let mut commit = Commit::default();
    IncarnationRequest::Rekeyed.save(&mut commit);
    store.commit(&commit)?;
    Ok(cutoff)
}

/// Fails unless the store is known to have every entry of the node's key that has reached another node.
fn check_own_logs(config: &NodeConfig, reader: &Reader, remedy: &str) -> anyhow::Result<()> {
    let recovery = Recovery::read(reader)?;
    ensure!(
        recovery.is_confirmed,
        "no peer has confirmed that this node's logs are complete: {remedy}"
    );

    let awaited = Vec::from_iter(recovery.awaited.iter().map(|member| member.as_str()));
    ensure!(
        awaited.is_empty(),
        "{} did not confirm that this node's logs are complete since its store was replaced: {remedy}",
        awaited.join(", ")
    );

    // A store that was copied back carries the confirmation of its own time.
    let fence = Fence::load(&startup::fence_path(&config.dir))?;
    let me = config.certificate.certificate();
    if let Some(incarnation) = rows::current_incarnation(reader)?
        && let Some(reason) =
            new_incarnation_reason(reader, &fence, &restore_logs(reader)?, me, incarnation)?
    {
        anyhow::bail!("{reason}; {remedy}");
    }

    Ok(())
}
