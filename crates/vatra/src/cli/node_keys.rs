//! `vatra node rotate-key` and `vatra node revoke`: node key changes that a member signs on its own, without a new
//! charter epoch.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use serde_json::json;
use vatra_config::{NodeConfig, PeerDiscovery, retirement};
use vatra_founding::signing_request::{
    DraftRevocation, NodeToCertify, SigningRequest, kept_entries,
};
use vatra_founding::{
    FederationBinding, MemberKeys, current_charter, fingerprint_of, write_charter,
};
use vatra_protocol::MemberCode;
use vatra_protocol::charter::{Charter, OwnRevocation, Revocation};
use vatra_runtime::maintenance;
use vatra_runtime::maintenance::replace_key;

use super::charter::{CharterHolder, IF_OUTDATED, RevocationPlan, RevokedNode, plan_revocation};
use super::exit::Exit;
use super::input;
use super::node_connectors::pause_warnings;
use super::print::{self, Printer};
use super::signing::{self, RootKey, RootKeyArgs};
use super::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "The old key is revoked in the same step. It can no longer be used to link or publish, but the entries already \
     signed with it remain valid. Other nodes learn of both changes when this node starts. With --request, the node must \
     stay stopped until `vatra node accept` has run."
)]
pub(crate) struct RotateArgs {
    /// Node directory. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    root: RootKeyArgs,
    /// Proceed even if peers may have entries of this node that are missing from its store. Those entries are retracted
    /// on all nodes.
    #[arg(long)]
    force: bool,
    /// Convert the node to a relay, permanently. Deletes its sealing keys, its inbox and its copy of the site's sinks and
    /// sources. The node can then no longer open its earlier backups.
    #[arg(long)]
    relay_only: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Use this command if a node is retired, or its host or key was lost or stolen. --api or --dir must select another running node, \
     which supplies the charter and the log heights, and receives the signed revocation. Entries of the revoked \
     node that it already stores remain valid, unless --keep \
     sets an earlier limit. Later entries are retracted on every node, regardless of when they arrived. \
     --retired or --stolen is required if the key has recent erasures or pruning checkpoints, or withheld \
     entries. The revocation is replicated like an alert, needs no other member's signature, and cannot be undone. \
     If a key that was revoked as retired turns out to be stolen, revoke it again with --stolen."
)]
pub(crate) struct RevokeArgs {
    #[command(flatten)]
    node: RevokedNode,
    #[command(flatten)]
    root: RootKeyArgs,
    /// Proceed even if the queried node is recovering, lacks entries of the key or does not know it. The missing entries
    /// are permanently retracted on all nodes.
    #[arg(long)]
    force: bool,
    /// Show what the revocation would retract and which members have not confirmed, and sign nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn rotate(args: &RotateArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    // Skip the admission check: the certificate may be signed by a root key that the federation has since replaced.
    let config = NodeConfig::load_unadmitted(&args.dir)?;
    if args.relay_only && !config.is_relay_only {
        print::warning(
            "this deletes the node's sealing keys and inbox; the site's reading nodes take over the sinks and sources that were created on it",
        );
        signing::confirm_if_attended("Convert this node to a relay?")?;
    }

    let keys_dir = match args.root.get() {
        RootKey::Local(keys_dir) => keys_dir,
        RootKey::Offline(file) => return request_rotation(args, &config, file, out),
    };
    let keys = load_member_keys(keys_dir, config.member)?;
    check_root(&config.charter, &keys)?;
    FederationBinding::to(&config.charter).check(keys_dir)?;

    // Revoke the old key before installing the new one. If the command is interrupted in between, the old key is
    // already unusable and the command can be run again.
    if let Some(revocation) = retire_key(&config, args)? {
        let charter = with_revocation(current_charter(&args.dir)?, &keys, revocation)?;
        write_charter(&args.dir, &charter)?;
    }
    let is_relay = args.relay_only || config.is_relay_only;
    let certificate = replace_key(&args.dir, &config, &keys.root, is_relay, input::now())?;
    super::node::register_rotation(keys_dir, certificate.clone());
    record_binding(&FederationBinding::to(&config.charter), &keys);

    let old = config.certificate.certificate();
    let key = certificate.certificate().key;
    if out.is_json() {
        out.json(
            &json!({"node": config.name, "member": config.member, "key": key, "revoked": old.key}),
        )?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "new key of {} of {}: {key}",
        config.name, config.member
    ))?;
    out.line(&format!(
        "revoked the old key {}..; entries already signed with it remain valid",
        old.key.short()
    ))?;
    print::hint("start the node to announce the change to the federation, and make a new backup");

    if config.mesh.peers == PeerDiscovery::Listed {
        print::hint(
            "nodes that list this node as a peer need its new certificate: export it with `vatra node show` and \
             import it with `vatra peer add`",
        );
    }
    Ok(Exit::Success)
}

/// Retires the node's key and writes a signing request for its replacement to `file`.
fn request_rotation(
    args: &RotateArgs,
    config: &NodeConfig,
    file: &Path,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let mut request = SigningRequest::new(config.member, config.charter.clone());
    if let Some(revocation) = retire_key(config, args)? {
        let certificates = std::slice::from_ref(&config.certificate);
        request.revoke = Some(DraftRevocation::new(&revocation, certificates));
        request.stored_entries = Some(kept_entries(&revocation.cutoff));
    }

    let old = config.certificate.certificate();
    let node = |key| NodeToCertify {
        node: old.node.clone(),
        site: Some(old.site.clone()),
        key,
        relay_only: args.relay_only || old.is_relay,
        new: None,
    };
    let exit =
        signing::request_certificate(&args.dir, request, config.key.purpose(), node, file, out)?;

    print::hint("keep the node stopped until you have run `vatra node accept`");
    Ok(exit)
}

/// Retires the node's current key, and returns its revocation unless the charter already revokes it.
fn retire_key(config: &NodeConfig, args: &RotateArgs) -> anyhow::Result<Option<Revocation>> {
    let old = config.certificate.certificate();
    let is_revoked = config.charter.is_revoked(config.member, &old.key);
    let cutoff = maintenance::retire_key(config, args.force || is_revoked)?;
    if is_revoked {
        return Ok(None);
    }

    for (log, end) in &cutoff.logs {
        if let Some(seq) = end.first_kept_fork() {
            print::warning(&format!(
                "log {log} is forked from entry {seq}, and all its branches remain valid; if you do not know who wrote \
                 one of them, retract it with `vatra node revoke {} --keep`",
                old.key
            ));
        }
    }

    let mut revocation = Revocation {
        key: old.key,
        name: format!("{} of {}, before key rotation", old.node, old.member),
        only_of: None,
        cutoff,
    };

    // A reading node signs its sinks again with the new key, but a relay has to leave them to its siblings.
    if args.relay_only && !config.is_relay_only {
        retirement::mark(&mut revocation);
    }
    Ok(Some(revocation))
}

pub(super) fn revoke(
    args: &RevokeArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let queried = CharterHolder::running(target)?;
    let plan = plan_revocation(&args.node, Some(args.root.get()), target)?;
    let key = plan.revocation.key;
    anyhow::ensure!(
        queried.key != key,
        "cannot revoke the key of the queried node; select another node with --api or --dir. If this is your only node, \
             stop it, create a new one with `vatra node init`, wait until the new node is linked, and select that one"
    );

    let (code, keys) = match args.root.get() {
        RootKey::Local(keys_dir) => {
            let keys = MemberKeys::load(keys_dir)?;
            (keys.public.code, Some(keys))
        }
        RootKey::Offline(_) => (queried.member, None),
    };

    if let Some(member) = plan.member
        && member != code
    {
        anyhow::bail!(
            "the node belongs to {member}, and {code} can revoke only its own nodes; revoking another member's \
                 node requires a new epoch (see `vatra charter revoke`)"
        );
    }

    let api = target.connect()?;
    let (voided, mut warnings) = plan.impact(&api)?;
    match plan.check_decided() {
        Err(error) if args.dry_run => {
            warnings.push(format!("this is the result of --retired: {error}"))
        }
        decided => decided?,
    }

    let is_retired = retirement::is_marked(&plan.revocation);
    if let Some(certificate) = plan.certificates.first().filter(|_| !is_retired) {
        warnings.extend(pause_warnings(certificate.certificate(), &api));
    }

    let mut summary = json!({
        "key": key,
        "node": plan.revocation.name,
        "member": code,
        "statements": retirement::kept_statements(&plan.revocation.cutoff),
        "voided": voided,
        "unconfirmed": plan.unconfirmed,
    });
    if !out.is_json() {
        plan.print(&plan.revocation, out)?;
        out.line(&format!("retracted on this node: {voided}"))?;
    }
    for warning in &warnings {
        print::warning(warning);
    }

    if args.dry_run {
        out.json_or_line(&summary, "nothing was signed")?;
        return Ok(Exit::Success);
    }
    if !args.force {
        check_caught_up(&plan)?;
    }

    if let RootKey::Offline(file) = args.root.get() {
        print::note("the key remains valid until you have run `vatra node accept`");
        let revoke = Some(DraftRevocation::new(&plan.revocation, &plan.certificates));
        let request = SigningRequest {
            revoke,
            stored_entries: Some(plan.stored_entries()),
            ..SigningRequest::new(code, queried.charter()?)
        };
        return signing::write_request(&request, file, out);
    }

    if args.node.accepts_branches() || (!args.force && !warnings.is_empty()) {
        signing::confirm_if_attended("Sign this revocation?")?;
    }

    let keys = keys.context("the member's keys are required")?;
    let charter = with_revocation(queried.charter()?, &keys, plan.revocation.clone())?;
    let installed = queried.install(&charter)?;

    summary["held"] = installed.to_json();
    let exit = installed.report(out)?;
    if out.is_json() {
        out.json(&summary)?;
    } else {
        out.line("the key is revoked on this node; the others accept it until the revocation reaches them")?;
    }

    if !out.is_json() && !is_retired {
        print::hint(&format!(
            "earlier entries signed with this key remain valid, including any written by an attacker: review \
                 them with `vatra alert list --owner {code}`, find the log and sequence number of a forged change \
                 with `vatra alert show ID --history --json`, then run this command again with --keep LOG:SEQ"
        ));
        print::hint(
            "after a theft, audit sinks may still deliver to the thief: follow \"If a node is stolen\" in the manual",
        );
    }

    Ok(exit)
}

/// Fails if the queried node may be missing entries of the node being revoked, because the revocation would retract
/// them.
fn check_caught_up(plan: &RevocationPlan) -> anyhow::Result<()> {
    anyhow::ensure!(
        plan.member.is_some(),
        "the queried node has no entries of this key, so none would remain valid; {IF_OUTDATED}; otherwise query \
         another node, or use --force"
    );

    anyhow::ensure!(
        plan.unconfirmed.is_caught_up(),
        "nothing was signed: the queried node has not caught up, and the entries that it is missing would be \
         retracted on all nodes; {IF_OUTDATED}; otherwise wait, query another node, or use --force"
    );
    Ok(())
}

/// Returns `charter` with `revocation` added, signed by the member's root key.
pub(super) fn with_revocation(
    mut charter: Charter,
    keys: &MemberKeys,
    revocation: Revocation,
) -> anyhow::Result<Charter> {
    check_root(&charter, keys)?;
    let own = OwnRevocation::sign(
        charter.founding_hash(),
        keys.public.code,
        revocation,
        &keys.root.secret(),
    )?;
    anyhow::ensure!(
        charter.revoke(own)?,
        "the key is already revoked, and this revocation would not shorten any of its logs or void a statement"
    );

    // Keys that are in two federations already must still be able to take access away in both.
    let binding = FederationBinding::to(&charter).into_final();
    match binding.check(&keys.dir) {
        Ok(()) => record_binding(&binding, keys),
        Err(error) => print::warning(&format!("{error:#}")),
    }

    Ok(charter)
}

/// Records a checked `binding` with the `keys`. A failure is only a warning, because they may be on a read-only medium.
pub(super) fn record_binding(binding: &FederationBinding, keys: &MemberKeys) {
    if let Err(error) = binding.record(&keys.dir) {
        print::warning(&format!(
            "failed to record the federation with the keys, so nothing prevents their use in a second one: {error:#}"
        ));
    }
}

/// Fails if the member's root key is not the one in the current charter.
pub(super) fn check_root(charter: &Charter, keys: &MemberKeys) -> anyhow::Result<()> {
    let code = keys.public.code;
    let Some(listed) = charter.current().member(code) else {
        anyhow::bail!("{code} is not a member in the current charter");
    };

    anyhow::ensure!(
        listed.root == keys.public.root,
        "root key mismatch for {code}: the current charter has fingerprint {}, but these keys have {}",
        fingerprint_of(listed),
        keys.public.fingerprint()
    );
    Ok(())
}

pub(super) fn load_member_keys(dir: &Path, member: MemberCode) -> anyhow::Result<MemberKeys> {
    let keys = MemberKeys::load(dir)?;
    let code = keys.public.code;
    anyhow::ensure!(
        code == member,
        "{} contains the keys of {code}, but the node belongs to {member}",
        dir.display()
    );

    Ok(keys)
}
