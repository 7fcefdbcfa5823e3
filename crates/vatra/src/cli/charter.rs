//! `vatra charter`: drafts charter epochs, signs copies of a draft and merges the signatures.
//!
//! All subcommands work offline except `revoke`, which queries a node for the heights of the revoked key's logs.

mod found;
mod revoke;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_model::charter::{CharterMember, MemberRole, Retention, Revocation};
use vatra_model::{Audience, EntryHash, LogId, MemberCode, Seq};
use vatra_node::config::keys::write_new;
use vatra_node::config::read_charter;

use super::exit::{Exit, usage};
use super::print::{self, Printer};
use super::reload;
use super::target::Target;
use crate::founding::charter_changes::describe_retention;
use crate::founding::{
    CharterDraft, MemberKeys, PublicMember, current_charter, describe_revocation, fingerprint_of, install_charter,
    is_draft, is_request, record_signature,
};

pub(super) use self::revoke::{RevocationPlan, RevokedNode, plan_revocation};

#[derive(Debug, Subcommand)]
pub(crate) enum CharterCommand {
    /// Found a federation and admit the members that requested to join.
    Found(found::FoundArgs),
    /// Draft the first epoch of a federation, or the next epoch of an existing charter.
    New(NewArgs),
    /// Add or replace members in a draft.
    Add(AddArgs),
    /// Remove a member from a draft.
    Remove(RemoveArgs),
    /// Define a group of members in a draft, which can then be addressed as @NAME.
    Group {
        /// Charter draft file.
        draft: PathBuf,
        /// Group name, such as UA-LT.
        name: String,
        /// Member codes (comma-separated). Omit them to remove the group.
        #[arg(value_name = "MEMBER", value_delimiter = ',')]
        members: Vec<MemberCode>,
    },
    /// Set the retention period in a draft, after which closed and expired alerts are pruned.
    Retention {
        /// Charter draft file.
        draft: PathBuf,
        /// Retention period, such as 400d. Omit it to keep alerts indefinitely.
        time: Option<humantime::Duration>,
        /// Members that pruning does not wait for, because they are permanently offline (comma-separated).
        #[arg(long, value_name = "MEMBER", value_delimiter = ',', requires = "time")]
        waive: Vec<MemberCode>,
    },
    /// Revoke a node key in a draft (queries a running node for the last valid entries).
    Revoke(revoke::RevokeArgs),
    /// Sign a draft with a member's root key.
    Sign(SignArgs),
    /// Verify a charter or draft, merge signed copies of a draft, and install the result.
    Verify(VerifyArgs),
    /// Show a charter, draft or join request, or the current charter of the node in --dir.
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of a new federation whose first epoch all members sign. `vatra charter found` takes fewer steps.
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    federation: Option<String>,
    /// Charter file to extend (default: the current charter of the node in --dir).
    #[arg(long, value_name = "CHARTER")]
    from: Option<PathBuf>,
    /// Join request of a member to add to the draft. Can be repeated.
    #[arg(long = "member", value_name = "FILE")]
    members: Vec<PathBuf>,
    /// Path of the draft file to create.
    #[arg(long, value_name = "DRAFT")]
    out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Charter draft file.
    draft: PathBuf,
    /// Join requests or `member.toml` files of the members.
    #[arg(required = true, value_name = "FILE")]
    members: Vec<PathBuf>,
    /// Add the members as observers, which read and relay but cannot publish alerts or vote.
    #[arg(long)]
    observer: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Charter draft file.
    draft: PathBuf,
    /// Code of the member to remove.
    code: MemberCode,
}

#[derive(Debug, Args)]
pub(crate) struct SignArgs {
    /// Charter draft file, to which the signature is added.
    draft: PathBuf,
    /// Key directory of the signing member (contains root.key).
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Sign even if the member has signed a different draft of this epoch. Use only if all members have abandoned that
    /// draft.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "With --dir, a draft that has enough signatures is installed on that node, which replicates it to the others."
)]
pub(crate) struct VerifyArgs {
    /// Charter or draft file to verify.
    file: PathBuf,
    /// Copies of the draft signed by other members.
    #[arg(value_name = "COPY")]
    copies: Vec<PathBuf>,
    /// Write the charter with the new epoch to this file, if enough members have signed.
    #[arg(long, value_name = "CHARTER")]
    out: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Charter, draft or join request file (default: the current charter of the node in --dir).
    file: Option<PathBuf>,
}

/// Runs a `vatra charter` subcommand.
pub(crate) fn run(command: CharterCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        CharterCommand::Found(args) => found::run(&args, out),
        CharterCommand::New(args) => new(&args, target, out),
        CharterCommand::Add(args) => add(&args, out),
        CharterCommand::Remove(args) => remove(&args, out),
        CharterCommand::Revoke(args) => revoke::run(&args, target, out),
        CharterCommand::Group { draft: path, name, members } => {
            let mut draft = CharterDraft::read(&path)?;
            let members = (!members.is_empty()).then(|| Audience::try_from(members)).transpose()?;
            draft.set_group(name.trim_start_matches('@'), members)?;
            draft.replace(&path)?;
            print_draft(&draft, out)
        }
        CharterCommand::Retention { draft: path, time, mut waive } => {
            let mut draft = CharterDraft::read(&path)?;
            waive.sort_unstable();
            draft.set_retention(
                time.map(|time| Retention { seconds: time.as_secs().try_into().unwrap_or(u32::MAX), waived: waive }),
            )?;
            draft.replace(&path)?;
            print_draft(&draft, out)
        }
        CharterCommand::Sign(args) => sign(&args, out),
        CharterCommand::Verify(args) => verify(&args, target, out),
        CharterCommand::Show(args) => show(&args, target, out),
    }
}

fn new(args: &NewArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = match (&args.federation, &args.from, &target.dir) {
        (Some(name), _, _) => CharterDraft::first(name),
        (None, Some(path), _) => CharterDraft::after(read_charter(path)?),
        (None, None, Some(dir)) => CharterDraft::after(current_charter(dir)?),
        (None, None, None) => {
            return Err(usage(
                "no charter selected; use --dir DIR or --from CHARTER to extend a charter, or --federation NAME \
                     to start a new one",
            ));
        }
    };
    for path in &args.members {
        draft.add(&PublicMember::read(path)?, MemberRole::Member)?;
    }
    draft.write_new(&args.out)?;
    print::hint(&format!(
        "send a copy of {0} to each signer, who reviews it with `vatra charter show {0}`, signs it with `vatra \
             charter sign {0} --member KEYS` and returns it to you",
        args.out.display()
    ));
    print_draft(&draft, out)
}

fn add(args: &AddArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let role = if args.observer { MemberRole::Observer } else { MemberRole::Member };
    for path in &args.members {
        draft.add(&PublicMember::read(path)?, role)?;
    }
    draft.replace(&args.draft)?;
    print_draft(&draft, out)
}

fn remove(args: &RemoveArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    draft.remove(args.code)?;
    draft.replace(&args.draft)?;
    print_draft(&draft, out)
}

fn sign(args: &SignArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let member = MemberKeys::load(&args.member)?;
    let votes = draft.sign(&member)?;
    // Record the signature before saving the draft: this step fails if the member has signed a different draft.
    record_signature(&args.member, &draft.to_sign()?, args.force)?;
    draft.replace(&args.draft)?;
    if out.is_json() {
        out.json(&json!({"epoch": draft.epoch_number(), "have": votes.have, "need": votes.need}))?;
    } else {
        print_changes(&draft, out)?;
        out.line(&format!("{} signed epoch {}: {votes}", member.public.code, draft.epoch_number()))?;
    }
    Ok(Exit::Success)
}

fn verify(args: &VerifyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if is_draft(&args.file)? {
        return verify_draft(args, target, out);
    }
    if !args.copies.is_empty() || args.out.is_some() {
        return Err(usage("signed copies and --out apply only to a draft, but this file is a finished charter"));
    }
    let charter = read_charter(&args.file)?;
    let current = charter.current();
    if out.is_json() {
        out.json(&json!({"epoch": current.epoch, "federation": current.federation, "holds": true}))?;
    } else {
        let name = print::sanitize(&current.federation);
        out.line(&format!("charter of {name} is valid: {} epochs, each with enough signatures", current.epoch))?;
    }
    Ok(Exit::Success)
}

fn verify_draft(args: &VerifyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.file)?;
    for path in &args.copies {
        draft.merge(&CharterDraft::read(path)?)?;
    }
    let votes = draft.votes()?;
    let charter = match draft.finish() {
        Ok(charter) => charter,
        Err(_) if votes.have < votes.need => {
            let signers = codes(&draft.signers()?);
            anyhow::bail!("epoch {} needs more signatures: {votes}; signed by {signers}", draft.epoch_number());
        }
        Err(error) => return Err(error),
    };
    if let Some(path) = &args.out {
        write_new(path, &charter.encode(), 0o644)?;
    }
    let mut exit = Exit::Success;
    if let Some(dir) = &target.dir {
        if install_charter(dir, &charter)? {
            exit = reload::apply(target)?;
            print::note(&format!("installed in {}; the node replicates it to the federation", dir.display()));
        } else {
            print::note(&format!("already installed in {}", dir.display()));
        }
    }
    if out.is_json() {
        out.json(&json!({"epoch": draft.epoch_number(), "have": votes.have, "need": votes.need, "holds": true}))?;
    } else {
        out.line(&format!("epoch {} is valid: {votes}", draft.epoch_number()))?;
    }
    if args.out.is_none() && target.dir.is_none() {
        print::hint(
            "add --dir DIR to install the charter on a node, which replicates it to all others, or --out FILE \
                 to save it",
        );
    }
    Ok(exit)
}

fn show(args: &ShowArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let charter = match &args.file {
        Some(file) if is_request(file)? => return show_request(&PublicMember::read(file)?, out),
        Some(file) if is_draft(file)? => return print_draft(&CharterDraft::read(file)?, out),
        Some(file) => read_charter(file)?,
        None => {
            let dir = target
                .dir
                .as_ref()
                .ok_or_else(|| usage("no charter selected; specify a file, or a node with --dir DIR"))?;
            current_charter(dir)?
        }
    };
    let current = charter.current();
    if out.is_json() {
        out.json(&json!({
            "federation": current.federation, "epoch": current.epoch, "draft": false,
            "hash": hex::encode(charter.hash()), "founding_hash": hex::encode(charter.founding_hash()),
            "members": members_json(&current.members), "revoked": revoked_json(&charter.revocations()),
            "groups": current.groups, "retention": current.retention,
        }))?;
        return Ok(Exit::Success);
    }
    let name = print::sanitize(&current.federation);
    out.line(&format!("charter of {name}, epoch {}, hash {}", current.epoch, hex::encode(charter.hash())))?;
    for (name, members) in &current.groups {
        out.line(&format!("group @{name}: {members}"))?;
    }
    out.line(&describe_retention(current))?;
    print_members(&current.members, out)?;
    print_revoked(&charter.revocations(), out)?;
    Ok(Exit::Success)
}

/// Prints a join request. The fingerprint is computed from the keys in the file.
fn show_request(member: &PublicMember, out: &mut Printer) -> anyhow::Result<Exit> {
    let fingerprint = member.fingerprint();
    if out.is_json() {
        out.json(&json!({
            "code": member.code, "name": member.name, "root": member.root, "sealing": member.sealing,
            "addresses": member.addresses, "fingerprint": fingerprint,
        }))?;
        return Ok(Exit::Success);
    }
    out.line(&format!("join request from {}: {}", member.code, print::sanitize(&member.name)))?;
    out.line(&format!("fingerprint  {fingerprint}"))?;
    out.line(&format!("addresses    {}", print::sanitize(&member.addresses.join(", "))))?;
    print::hint("admit this member only after confirming the fingerprint by telephone");
    Ok(Exit::Success)
}

fn print_draft(draft: &CharterDraft, out: &mut Printer) -> anyhow::Result<Exit> {
    // Votes are undefined until the draft has at least one full member.
    let votes = if draft.members().iter().any(|member| member.role == MemberRole::Member) {
        Some(draft.votes()?)
    } else {
        None
    };
    if out.is_json() {
        out.json(&json!({
            "federation": draft.federation(), "epoch": draft.epoch_number(), "draft": true,
            "members": members_json(draft.members()), "revoked": revoked_json(draft.revocations()),
            "changes": draft.changes(),
            "have": votes.map(|votes| votes.have), "need": votes.map(|votes| votes.need),
        }))?;
        return Ok(Exit::Success);
    }
    let name = print::sanitize(draft.federation());
    match votes {
        None => out.line(&format!("draft of epoch {} of {name}: no full members yet", draft.epoch_number()))?,
        Some(votes) => {
            let voters = codes(&draft.voter_codes());
            out.line(&format!(
                "draft of epoch {} of {name}: {votes}; eligible signers: {voters}",
                draft.epoch_number()
            ))?;
            out.line(&format!("signed by {}", codes(&draft.signers()?)))?;
        }
    }
    print_changes(draft, out)?;
    out.line("proposed members:")?;
    print_members(draft.members(), out)?;
    Ok(Exit::Success)
}

fn codes(members: &[MemberCode]) -> String {
    let codes: Vec<String> = members.iter().map(ToString::to_string).collect();
    if codes.is_empty() { "no members".to_owned() } else { codes.join(", ") }
}

/// Prints the draft's changes from the previous epoch, which are what a signer approves.
fn print_changes(draft: &CharterDraft, out: &mut Printer) -> anyhow::Result<()> {
    if draft.epoch_number() == 1 {
        return Ok(());
    }
    let changes = draft.changes();
    if changes.is_empty() {
        out.line("no changes")?;
    }
    for change in changes {
        out.line(&format!("  - {}", print::sanitize(&change)))?;
    }
    Ok(())
}

fn print_revoked(revocations: &[Revocation], out: &mut Printer) -> anyhow::Result<()> {
    for revocation in revocations {
        out.line(&print::sanitize(&describe_revocation(revocation)))?;
    }
    Ok(())
}

fn revoked_json(revocations: &[Revocation]) -> Vec<Value> {
    let last = |(log, seq, hash): &(LogId, Seq, EntryHash)| json!({"log": log, "seq": seq, "hash": hash});
    let revoked = |revocation: &Revocation| {
        let last_valid: Vec<Value> = revocation.last_valid.iter().map(last).collect();
        json!({"key": revocation.key, "node": revocation.name, "last_valid": last_valid})
    };
    revocations.iter().map(revoked).collect()
}

pub(super) fn print_members(members: &[CharterMember], out: &mut Printer) -> anyhow::Result<()> {
    let rows = members.iter().map(|member| {
        let role = member.role.as_str().to_owned();
        vec![member.code.to_string(), role, member.name.clone(), fingerprint_of(member)]
    });
    out.table(&["code", "role", "name", "fingerprint"], rows.collect())?;
    Ok(())
}

pub(super) fn members_json(members: &[CharterMember]) -> Vec<Value> {
    let member = |member: &CharterMember| {
        json!({
            "code": member.code, "name": member.name, "role": member.role.as_str(), "root": member.root,
            "sealing": hex::encode(member.sealing), "addresses": member.addresses,
            "fingerprint": fingerprint_of(member),
        })
    };
    members.iter().map(member).collect()
}
