//! Node key rotation: finds the last entries signed with the old key, requests a new incarnation and installs the key.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_config::directory::lock_files;
use vatra_config::keys::{Key, KeyKind};
use vatra_config::layout::{PENDING_KEY_FILE, PENDING_REQUEST_FILE};
use vatra_config::root_recipient::RootRecipient;
use vatra_config::{CONFIG_FILE, ConfigFile, NodeConfig, retired_keys};
use vatra_core::boot::{new_incarnation_reason, restore_logs};
use vatra_core::recovery::Recovery;
use vatra_projection::incarnations::IncarnationRequest;
use vatra_projection::rows;
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::Cutoff;
use vatra_protocol::{NodeKey, WallMs};
use vatra_store::{Commit, Fence, Reader, StoreLock, replace_file};

use super::relay::strip_for_relay;
use crate::startup;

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

    let charter = vatra_core::boot::newest_charter(&reader, &config.charter)?;
    let mut cutoff = Cutoff::default();
    for head in super::heads::heads_of(&reader)? {
        let writer = head.certificate.certificate();
        if writer.member == me.member && writer.key == me.key {
            cutoff.append(&head.cutoff_under(&charter));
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

/// Generates and certifies a new key for a stopped node, and deletes the old key file.
///
/// Also installs the backup recipient of `root`, which may have replaced an earlier root key.
pub fn replace_key(
    dir: &Path,
    config: &NodeConfig,
    root: &Key,
    is_relay: bool,
    now: WallMs,
) -> anyhow::Result<SignedCertificate> {
    let key = Key::random(KeyKind::Node, config.key.purpose())?;
    let previous = config.certificate.certificate();
    let certificate = NodeCertificate {
        key: NodeKey(key.public()),
        not_before: now,
        serial: now.0,
        is_relay,
        ..previous.clone()
    };
    let certificate = certificate.sign(&root.secret())?;
    let is_routine = !config.charter.is_revoked(config.member, &previous.key);

    RootRecipient::of(root).install(dir)?;
    install_key(dir, config, &key, &certificate, is_routine).map(|()| certificate)
}

/// Makes a stopped node use the certified `key`, and deletes the old key file.
///
/// Only after a routine rotation does the node keep trusting the sinks and backups of the old key. A key that was revoked
/// before its rotation may have been stolen. A node that becomes a relay keeps nothing of the old key either.
pub fn install_key(
    dir: &Path,
    config: &NodeConfig,
    key: &Key,
    certificate: &SignedCertificate,
    is_routine: bool,
) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let file = ConfigFile::read(dir)?;

    let becomes_relay = certificate.certificate().is_relay && !config.is_relay_only;
    if becomes_relay {
        strip_for_relay(config)?;
    }

    // Use a new file name, so that one atomic write of `node.toml` switches both the key and the certificate.
    let name = format!("node-{}.key", certificate.certificate().serial);
    replace_file(
        &dir.join(&name),
        key.to_text(KeyKind::Node, None)?.as_bytes(),
    )
    .with_context(|| dir.display().to_string())?;

    if is_routine && !becomes_relay {
        retired_keys::add(dir, &config.key).with_context(|| dir.display().to_string())?;
    }

    let text = file.with_key(&BASE64_STANDARD.encode(certificate.encode()), &name);
    replace_file(&dir.join(CONFIG_FILE), text.as_bytes())
        .with_context(|| dir.display().to_string())?;

    if becomes_relay {
        // An earlier request for a reading node's key may have been signed.
        for name in [PENDING_KEY_FILE, PENDING_REQUEST_FILE] {
            let _may_be_absent = fs::remove_file(dir.join(name));
        }
    }

    let old = dir.join(file.identity()?.key_file);
    fs::remove_file(&old).with_context(|| {
        format!(
            "failed to delete the old key {}; delete it manually",
            old.display()
        )
    })
}
