//! `vatra node rotate-key` and `vatra node revoke`: what a member decides alone about the keys of its own nodes.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use serde_json::json;
use vatra_model::MemberCode;
use vatra_model::charter::{Charter, OwnRevocation, Revocation};
use vatra_node::config::directory::replace_key;
use vatra_node::config::{ConfigFile, NodeConfig, PeerSource};
use vatra_node::maintenance;

use super::charter::{Found, RevokedNode, revocation_of};
use super::exit::Exit;
use super::input;
use super::print::{self, Printer};
use super::reload;
use super::target::Target;
use crate::founding::{MemberKeys, charter_of, fingerprint_of, install_charter, write_charter};

#[derive(Debug, Args)]
#[command(after_help = "\
The old key is revoked in the same step: nobody can link or publish with it any more, and what the node wrote with it stays \
valid. The others hear of both when the node is started.")]
pub(crate) struct RotateArgs {
    /// Directory of the node; the node must not run.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Directory of the member's keys: its root key certifies the new key and revokes the old one.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Go on although others may hold entries of the node that its store lacks: those lose their effect everywhere.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
For a node whose machine or key was stolen or lost. --dir names another node, whose charter and word are taken: what it holds of \
the revoked node by now stays valid, unless --keep says less. Everything past that loses its effect at every node, whenever it \
came there. It spreads like alerts, needs nobody else's signature, and cannot be taken back.")]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    node: RevokedNode,
    /// Directory of the member's keys.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Go on although the asked node lacks entries of this member, or knows nothing of the key: what it lacks loses its
    /// effect everywhere, for good.
    #[arg(long)]
    force: bool,
}

pub(super) fn rotate(args: &RotateArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    // Its certificate may be by a root key that the federation has replaced since.
    let config = NodeConfig::load_unadmitted(&args.dir)?;
    let keys = keys_of(&args.member, config.member)?;
    let before = config.certificate.certificate();
    let name = format!("{} of {}, before its new key", before.node, before.member);
    check_root(&config.charter, &keys)?;
    let is_revoked = config.charter.is_revoked(config.member, &before.key);
    let last_valid = maintenance::leave_key(&config, args.force || is_revoked)?;
    // Before it has the new key: should this end half way, the old one is of no use, and the command can be given again.
    if !is_revoked {
        let revocation = Revocation { key: before.key, name, only_of: None, last_valid };
        write_charter(&args.dir, &charter_with(&args.dir, &keys, revocation)?)?;
    }
    let certificate = replace_key(&args.dir, &config, &keys.root, input::now())?;
    let key = certificate.certificate().key;
    if out.is_json() {
        out.json(&json!({"node": config.name, "member": config.member, "key": key, "revoked": before.key}))?;
        return Ok(Exit::Done);
    }
    out.line(&format!("{} of {} has the new key {key}", config.name, config.member))?;
    out.line(&format!("the old key {}.. is revoked; what it signed so far stays valid", before.key.short()))?;
    print::hint("start the node: the others hear of it then");
    if config.mesh.peers == PeerSource::Listed {
        print::hint("nodes that list this one as a peer need its new certificate: `vatra node show`, `vatra peer add`");
    }
    Ok(Exit::Done)
}

pub(super) fn revoke(args: &RevokeArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let dir = target.directory()?;
    let found = revocation_of(&args.node, target)?;
    let asked = ConfigFile::read(dir)?.identity()?.certificate;
    let key = found.revocation.key;
    anyhow::ensure!(
        asked.certificate().key != key,
        "this is the key of the node that was asked, and it has to be another one. If it was your only node, stop it, make a new \
         one with `vatra node init`, wait until that is linked, and name it with --dir"
    );
    let keys = MemberKeys::load(&args.member)?;
    let code = keys.public.code;
    if !args.force {
        check_knowledge(&found, code, target)?;
    }
    if let Some(member) = found.member.filter(|member| *member != code) {
        anyhow::bail!(
            "the node is of {member}, and {code} revokes its own alone: others need a new epoch, see `vatra charter revoke`"
        );
    }
    install_charter(dir, &charter_with(dir, &keys, found.revocation.clone())?)?;
    let exit = reload::apply(target)?;
    if out.is_json() {
        out.json(&json!({"key": key, "node": found.revocation.name, "member": code}))?;
    } else {
        found.print(&found.revocation, out)?;
        print::hint(&format!(
            "what was written with the key before stays in force, also by a thief: look at `vatra alert list --owner {code}`, and \
             for the place of a false change at `vatra alert show ID --history --json`; then give this command again with \
             --keep LOG:SEQ"
        ));
    }
    Ok(exit)
}

/// Refuses where the asked node may lack what the revoked one wrote.
fn check_knowledge(found: &Found, member: MemberCode, target: &Target) -> anyhow::Result<()> {
    anyhow::ensure!(
        found.member.is_some(),
        "the node that was asked holds nothing of this key, so nothing of it would stay valid: ask another node, or give \
         --force"
    );
    let status = target.connect()?.get("/api/v1/status")?;
    let missing = status["behind"][member.as_str()]["entries"].as_u64().unwrap_or(0);
    anyhow::ensure!(
        missing == 0,
        "the node that was asked lacks {missing} entries of {member}, which would lose their effect everywhere: wait until it \
         has caught up, ask another node, or give --force"
    );
    Ok(())
}

/// The charter of a node with a member's revocation of its own key.
fn charter_with(dir: &Path, keys: &MemberKeys, revocation: Revocation) -> anyhow::Result<Charter> {
    let mut charter = charter_of(dir)?;
    check_root(&charter, keys)?;
    let own = OwnRevocation::sign(charter.founding_hash(), keys.public.code, revocation, &keys.root.secret())?;
    anyhow::ensure!(charter.revoke(own)?, "the key is revoked already, and none of its logs would end earlier");
    Ok(charter)
}

/// Refuses a root key that the federation has replaced, or never had.
fn check_root(charter: &Charter, keys: &MemberKeys) -> anyhow::Result<()> {
    let code = keys.public.code;
    let named = charter.current().member(code);
    let named = named.with_context(|| format!("the charter in force does not name {code}"))?;
    anyhow::ensure!(
        named.root == keys.public.root,
        "the charter in force names another root key for {code}, with the fingerprint {}; these keys have {}",
        fingerprint_of(named),
        keys.public.fingerprint()
    );
    Ok(())
}

pub(super) fn keys_of(dir: &Path, member: MemberCode) -> anyhow::Result<MemberKeys> {
    let keys = MemberKeys::load(dir)?;
    let code = keys.public.code;
    anyhow::ensure!(code == member, "{} has the keys of {code}, but the node is of {member}", dir.display());
    Ok(keys)
}
