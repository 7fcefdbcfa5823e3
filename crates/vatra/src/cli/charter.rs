//! `vatra charter`: drafts charter epochs, signs copies of a draft and merges the signatures.
//!
//! All subcommands work offline except `revoke` and `extend-cut`, which query a node for the heights of logs.
//! `verify` sends a finished epoch to the selected node.
//! If a node is selected, its log heads are recorded in the draft, and a draft is also compared with that node before it is displayed.

mod erase;
mod found;
mod heads;
mod holder;
mod impact;
mod quota;
mod review;
mod revoke;
mod sign;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use vatra_config::retirement;
use vatra_founding::charter_changes::{
    describe_cutoffs, describe_grace, describe_quota, describe_retention, describe_revocation,
    revoked_nodes,
};
use vatra_founding::{
    CharterDraft, PublicMember, fingerprint_of, is_draft, is_request, write_public,
};
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{
    Charter, CharterMember, Cutoff, MemberCutoff, MemberRole, Retention, Revocation, SignedEpoch,
};
use vatra_protocol::{Audience, MemberCode};

use self::heads::{extended_cutoff, record_heads};
pub(super) use self::holder::CharterHolder;
use self::holder::{Installed, selected_charter};
pub(super) use self::impact::IF_OUTDATED;
use self::review::{Review, Witness};
pub(super) use self::revoke::{RevocationPlan, RevokedNode, plan_revocation};
use super::exit::{Exit, usage};
use super::input::read_charter;
use super::print::{self, Printer};
use super::target::Target;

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
    /// Set the grace period in a draft, during which revoking the signer restores erased and pruned records.
    Grace {
        /// Charter draft file.
        draft: PathBuf,
        /// Grace period, such as 14d. Omit it for the default of 7 days.
        time: Option<humantime::Duration>,
    },
    /// Set the storage quota of each member and node key in a draft.
    Quota(quota::QuotaArgs),
    /// Revoke a node key in a draft (queries a running node for the last valid entries).
    Revoke(revoke::RevokeArgs),
    /// Make the later entries and deletions of a removed or demoted member valid (queries a running node).
    #[command(after_help = "\
Use this if the member erased or pruned records while the epoch that removed or demoted it was being signed. Everything \
that the selected node stores of the member becomes valid. The member regains no right to write.")]
    ExtendCut {
        /// Charter draft file.
        draft: PathBuf,
        /// Code of the former member.
        code: MemberCode,
    },
    /// Erase the contacts of a removed or demoted member (queries a running node).
    EraseContacts(erase::EraseArgs),
    /// Display a draft and sign it with a member's root key.
    Sign(sign::SignArgs),
    /// Check the signatures of a charter, or of a draft and its signed copies. Installs nothing.
    Verify(VerifyArgs),
    /// Merge the signed copies of a draft, and install the new epoch on a node or write it to a file.
    Apply(ApplyArgs),
    /// Show a charter, draft or join request, or the current charter of the selected node.
    Show(ShowArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
With --dir, the draft records the heads of all logs that the node stores. They determine what remains valid of a member \
that the draft removes, demotes to observer or gives a new root key.")]
pub(crate) struct NewArgs {
    /// Name of a new federation whose first epoch all members sign. `vatra charter found` takes fewer steps.
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    federation: Option<String>,
    /// Charter file to extend (default: the current charter of the selected node).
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
#[command(after_help = "\
The member's entries remain valid up to the log heads that the draft records, and later ones are retracted. With --dir, \
the heads are recorded again. The member's active alerts and contacts end, unless they have another writer.")]
pub(crate) struct RemoveArgs {
    /// Charter draft file.
    draft: PathBuf,
    /// Code of the member to remove.
    code: MemberCode,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Charter or draft file.
    file: PathBuf,
    /// Copies of the draft signed by other members.
    #[arg(value_name = "COPY")]
    copies: Vec<PathBuf>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "With --api or --dir, a draft that has enough signatures is sent to that node, which replicates it to the others."
)]
pub(crate) struct ApplyArgs {
    /// Draft file.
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
    /// Charter, draft or join request file (default: the current charter of the selected node).
    file: Option<PathBuf>,
}

/// Runs a `vatra charter` subcommand.
pub(crate) fn run(
    command: CharterCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        CharterCommand::Found(args) => found::run(&args, out),
        CharterCommand::New(args) => new(&args, target, out),
        CharterCommand::Add(args) => add(&args, target, out),
        CharterCommand::Remove(args) => remove(&args, target, out),
        CharterCommand::Revoke(args) => revoke::run(&args, target, out),
        CharterCommand::ExtendCut { draft: path, code } => {
            let mut draft = CharterDraft::read(&path)?;
            draft.extend_cutoff(extended_cutoff(&draft, code, target)?)?;
            draft.replace(&path)?;
            print_draft(&draft, target, out)
        }
        CharterCommand::Group {
            draft: path,
            name,
            members,
        } => {
            let mut draft = CharterDraft::read(&path)?;
            let members = if members.is_empty() {
                None
            } else {
                Some(Audience::try_from(members)?)
            };
            draft.set_group(name.trim_start_matches('@'), members)?;
            draft.replace(&path)?;
            print_draft(&draft, target, out)
        }
        CharterCommand::Retention {
            draft: path,
            time,
            mut waive,
        } => {
            let mut draft = CharterDraft::read(&path)?;
            waive.sort_unstable();
            draft.set_retention(time.map(|time| Retention {
                seconds: time.as_secs().try_into().unwrap_or(u32::MAX),
                waived: waive,
            }))?;
            draft.replace(&path)?;
            print_draft(&draft, target, out)
        }
        CharterCommand::Grace { draft: path, time } => {
            let mut draft = CharterDraft::read(&path)?;
            draft.set_grace(time.map(|time| time.as_secs().try_into().unwrap_or(u32::MAX)))?;
            draft.replace(&path)?;
            print_draft(&draft, target, out)
        }
        CharterCommand::EraseContacts(args) => {
            print_draft(&erase::run(&args, target)?, target, out)
        }
        CharterCommand::Quota(args) => print_draft(&quota::run(&args)?, target, out),
        CharterCommand::Sign(args) => sign::run(&args, target, out),
        CharterCommand::Verify(args) => verify(&args, out),
        CharterCommand::Apply(args) => apply(&args, target, out),
        CharterCommand::Show(args) => show(&args, target, out),
    }
}

fn new(args: &NewArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = match (&args.federation, &args.from) {
        (Some(name), _) => CharterDraft::first(name),
        (None, Some(path)) => CharterDraft::after(read_charter(path)?),
        (None, None) if target.is_selected() => CharterDraft::after(selected_charter(target)?),
        (None, None) => {
            return Err(usage(
                "no charter selected; use --dir DIR, --api URL or --from CHARTER to extend a charter, or --federation NAME \
                     to start a new one",
            ));
        }
    };
    for path in &args.members {
        // A request from a listed member changes its name, address or keys, but not its role.
        let member = PublicMember::read(path)?;
        let listed = draft.members().iter().find(|it| it.code == member.code);
        let role = listed.map_or(MemberRole::Member, |it| it.role);
        draft.add(&member, role)?;
    }

    record_heads(&mut draft, target);
    draft.write_new(&args.out)?;
    print::hint(&format!(
        "send a copy of {0} to each signer, who reviews it with `vatra charter show {0}`, signs it with `vatra \
             charter sign {0} --member KEYS` and returns it to you",
        args.out.display()
    ));
    print_draft(&draft, target, out)
}

fn add(args: &AddArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let role = if args.observer {
        MemberRole::Observer
    } else {
        MemberRole::Member
    };
    for path in &args.members {
        draft.add(&PublicMember::read(path)?, role)?;
    }

    record_heads(&mut draft, target);
    draft.replace(&args.draft)?;
    print_draft(&draft, target, out)
}

fn remove(args: &RemoveArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    draft.remove(args.code)?;
    record_heads(&mut draft, target);
    draft.replace(&args.draft)?;
    print_draft(&draft, target, out)
}

fn verify(args: &VerifyArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    if is_draft(&args.file)? {
        let (draft, _) = finish_draft(&args.file, &args.copies)?;
        print_votes(&draft, None, out)?;
        print::hint("nothing was installed; install the epoch with `vatra charter apply`");
        return Ok(Exit::Success);
    }
    if !args.copies.is_empty() {
        return Err(usage(
            "signed copies apply only to a draft, but this file is a finished charter",
        ));
    }

    let charter = read_charter(&args.file)?;
    let current = charter.current();
    if out.is_json() {
        out.json(
            &json!({"epoch": current.epoch, "federation": current.federation, "valid": true}),
        )?;
    } else {
        let name = escape(&current.federation);
        out.line(&format!(
            "charter of {name} is valid: {} epochs, each with enough signatures",
            current.epoch
        ))?;
    }

    print::hint("nothing was installed; install a finished charter with `vatra join accept`");
    Ok(Exit::Success)
}

fn apply(args: &ApplyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if !is_draft(&args.file)? {
        read_charter(&args.file)?;
        return Err(usage(
            "this file is a finished charter; install it with `vatra join accept`",
        ));
    }

    let (draft, charter) = finish_draft(&args.file, &args.copies)?;
    if let Some(path) = &args.out {
        write_public(path, &charter.encode())?;

        if !target.is_selected() {
            print_votes(&draft, None, out)?;
            print::hint("nothing was installed; install the new file with `vatra join accept`");
            return Ok(Exit::Success);
        }
    }

    let installed = CharterHolder::select(target)?.install(&charter)?;
    print_votes(&draft, Some(&installed), out)?;
    installed.report(out)
}

/// Merges the signed `copies` into the draft in `file`, and returns it with the charter that has its epoch.
fn finish_draft(file: &Path, copies: &[PathBuf]) -> anyhow::Result<(CharterDraft, Charter)> {
    let mut draft = CharterDraft::read(file)?;
    for path in copies {
        draft.merge(&CharterDraft::read(path)?)?;
    }

    let votes = draft.votes()?;
    match draft.finish() {
        Ok(charter) => Ok((draft, charter)),
        Err(_) if votes.have < votes.need => {
            let signers = codes(&draft.signers()?);
            anyhow::bail!(
                "epoch {} needs more signatures: {votes}; signed by {signers}",
                draft.epoch_number()
            );
        }
        Err(error) => Err(error),
    }
}

fn print_votes(
    draft: &CharterDraft,
    installed: Option<&Installed>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let votes = draft.votes()?;
    let result = json!({
        "epoch": draft.epoch_number(), "signatures": votes.have, "signatures_required": votes.need, "valid": true,
        "held": installed.map(Installed::to_json),
    });

    let line = format!("epoch {} is valid: {votes}", draft.epoch_number());
    out.json_or_line(&result, &line)?;
    Ok(())
}

fn show(args: &ShowArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let charter = match &args.file {
        Some(file) if is_request(file)? => return show_request(&PublicMember::read(file)?, out),
        Some(file) if is_draft(file)? => {
            return print_draft(&CharterDraft::read(file)?, target, out);
        }
        Some(file) => read_charter(file)?,
        None if target.is_selected() => selected_charter(target)?,
        None => {
            return Err(usage(
                "no charter selected; specify a file, or a node with --dir DIR or --api URL",
            ));
        }
    };

    let current = charter.current();
    let revocations = charter.revocations();
    let mut certificates = Vec::new();
    if !revocations.is_empty() {
        for signed in Witness::query(target).certificates {
            if charter.admit_log(&signed).is_ok() {
                certificates.push(signed.certificate().clone());
            }
        }
    }

    if out.is_json() {
        let cutoffs: Vec<MemberCutoff> = charter
            .epochs()
            .iter()
            .flat_map(|signed| signed.epoch().cutoffs.clone())
            .collect();
        out.json(&json!({
            "federation": current.federation, "epoch": current.epoch, "draft": false,
            "hash": hex::encode(charter.hash()), "founding_hash": hex::encode(charter.founding_hash()),
            "members": members_json(&current.members), "revoked": revoked_json(&revocations, &certificates),
            "cutoffs": cutoffs_json(&cutoffs), "groups": current.groups, "retention": current.retention,
            "grace_seconds": current.grace_ms() / 1_000,
            "quota": current.quota,
        }))?;
        return Ok(Exit::Success);
    }

    print_charter(&charter, &certificates, out)?;
    Ok(Exit::Success)
}

/// Prints the current epoch, then the cutoffs of each epoch and the revocations. `certificates` must have been verified.
fn print_charter(
    charter: &Charter,
    certificates: &[NodeCertificate],
    out: &mut Printer,
) -> anyhow::Result<()> {
    let current = charter.current();
    let name = escape(&current.federation);
    out.line(&format!(
        "charter of {name}, epoch {}, hash {}",
        current.epoch,
        hex::encode(charter.hash())
    ))?;

    for (name, members) in &current.groups {
        out.line(&format!("group @{name}: {members}"))?;
    }

    out.line(&describe_retention(current.retention.as_ref()))?;
    out.line(&describe_grace(current.grace_seconds))?;
    out.line(&describe_quota(&current.quota))?;
    print_members(&current.members, out)?;

    let epochs = charter.epochs().iter().map(SignedEpoch::epoch);
    for (before, epoch) in epochs.clone().zip(epochs.skip(1)) {
        for line in describe_cutoffs(before, epoch) {
            out.line(&format!("epoch {}: {line}", epoch.epoch))?;
        }
    }

    let own = charter.own_revocations_for_epoch();
    for revocation in &charter.revocations() {
        out.line(&describe_revocation(revocation, certificates))?;
        // Like a certificate, this name is a statement about the member's own node, signed with its root key.
        if let Some(member) = revocation.only_of
            && own.contains(revocation)
        {
            out.line(&format!(
                "  {member} itself signed this revocation, and calls the node {:?}",
                revocation.name
            ))?;
        }
    }

    Ok(())
}

/// Prints a join request. The fingerprint is computed from the keys in the file.
fn show_request(member: &PublicMember, out: &mut Printer) -> anyhow::Result<Exit> {
    let fingerprint = member.fingerprint();
    if out.is_json() {
        out.json(&json!({
            "code": member.code, "name": member.name, "root": member.root, "sealing": hex::encode(member.sealing.id()),
            "addresses": member.addresses, "fingerprint": fingerprint,
        }))?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "join request from {}: {}",
        member.code,
        escape(&member.name)
    ))?;
    out.line(&format!("fingerprint  {fingerprint}"))?;
    out.line(&format!(
        "addresses    {}",
        escape(&member.addresses.join(", "))
    ))?;
    print::hint("admit this member only after confirming the fingerprint by telephone");
    Ok(Exit::Success)
}

fn print_draft(draft: &CharterDraft, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let review = Review::of(draft, target);
    if out.is_json() {
        let signed = signable(draft)?;
        let votes = if signed.is_some() {
            Some(draft.votes()?)
        } else {
            None
        };
        out.json(&json!({
            "federation": draft.federation(), "epoch": draft.epoch_number(), "draft": true,
            "hash": signed.map(|signed| hex::encode(signed.hash())),
            "previous_hash": draft.previous().map(|previous| hex::encode(previous.hash())),
            "members": members_json(draft.members()),
            "revoked": revoked_json(draft.revocations(), &review.certificates),
            "cutoffs": cutoffs_json(&draft.epoch().cutoffs), "voided": review.voided,
            "changes": review.changes, "warnings": review.warnings,
            "signatures": votes.map(|votes| votes.have), "signatures_required": votes.map(|votes| votes.need),
        }))?;
    } else {
        out.line(&describe_draft(draft, &review)?)?;
    }

    for warning in review.warnings.iter() {
        print::warning(warning);
    }

    Ok(Exit::Success)
}

/// Returns the epoch in the form that is signed, or `None` if the draft has no full member yet.
fn signable(draft: &CharterDraft) -> anyhow::Result<Option<SignedEpoch>> {
    let members = draft.members();
    if !members
        .iter()
        .any(|member| member.role == MemberRole::Member)
    {
        return Ok(None);
    }

    Ok(Some(draft.to_sign()?))
}

/// Returns the text that a signer approves.
fn describe_draft(draft: &CharterDraft, review: &Review) -> anyhow::Result<String> {
    let title = format!(
        "draft of epoch {} of {:?}",
        draft.epoch_number(),
        draft.federation()
    );
    let mut lines = match signable(draft)? {
        None => vec![format!("{title}: no full members yet")],
        Some(signed) => vec![
            format!(
                "{title}: {}; eligible signers: {}",
                draft.votes()?,
                codes(&draft.voter_codes())
            ),
            format!("signed by {}", codes(&draft.signers()?)),
            format!("hash {}", hex::encode(signed.hash())),
        ],
    };

    lines.push(match draft.previous() {
        Some(previous) => {
            format!(
                "changes from epoch {} with hash {}:",
                previous.current().epoch,
                hex::encode(previous.hash())
            )
        }
        None => "founds a new federation:".to_owned(),
    });

    for change in &review.changes {
        lines.push(format!("  - {change}"));
    }
    if review.changes.is_empty() {
        lines.push("  no changes".to_owned());
    }

    lines.extend(review.statements.iter().cloned());
    if let Some(voided) = &review.voided {
        lines.push(format!("on the selected node, this draft voids {voided}"));
    }

    lines.push("proposed members:".to_owned());
    lines.push(members_table(draft.members()));
    Ok(lines.join("\n"))
}

fn codes(members: &[MemberCode]) -> String {
    let codes: Vec<String> = members.iter().map(ToString::to_string).collect();
    if codes.is_empty() {
        "no members".to_owned()
    } else {
        codes.join(", ")
    }
}

/// Escapes line breaks and all other characters that are invisible or change the direction of the text.
fn escape(text: &str) -> String {
    let escape = |character: char| match character {
        '\'' | '"' => character.to_string(),
        _ => character.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}

fn revoked_json(revocations: &[Revocation], certificates: &[NodeCertificate]) -> Vec<Value> {
    let revoked = |revocation: &Revocation| {
        let names = revoked_nodes(revocation, certificates).join(" and ");
        let node = if names.is_empty() { None } else { Some(names) };
        json!({
            "key": revocation.key, "node": node, "only_of": revocation.only_of,
            "last_valid": last_valid_json(&revocation.cutoff), "statements": retirement::kept_statements(&revocation.cutoff),
            "retired": retirement::is_marked(revocation),
        })
    };
    revocations.iter().map(revoked).collect()
}

fn cutoffs_json(cutoffs: &[MemberCutoff]) -> Vec<Value> {
    let cutoff = |MemberCutoff {
                      member,
                      trusted,
                      cutoff,
                  }: &MemberCutoff| {
        let nodes = trusted.iter().map(|signed| signed.certificate());
        let trusted: Vec<Value> = nodes
            .map(|node| json!({"node": node.node, "key": node.key}))
            .collect();
        json!({"member": member, "trusted": trusted, "last_valid": last_valid_json(cutoff), "statements": cutoff.statements})
    };
    cutoffs.iter().map(cutoff).collect()
}

fn last_valid_json(cutoff: &Cutoff) -> Vec<Value> {
    let mut ranges = Vec::new();
    for (log, end) in &cutoff.logs {
        for range in end.ranges() {
            let mut item =
                json!({"log": log, "first": range.first, "seq": range.last, "hash": range.hash});
            let pins = end.branch_pins_of(range);
            if !pins.is_empty() {
                item["pins"] = json!(pins);
            }
            ranges.push(item);
        }
    }

    ranges
}

pub(super) fn print_members(members: &[CharterMember], out: &mut Printer) -> anyhow::Result<()> {
    Ok(out.line(&members_table(members))?)
}

fn members_table(members: &[CharterMember]) -> String {
    let rows = members.iter().map(|member| {
        let role = member.role.as_str().to_owned();
        vec![
            member.code.to_string(),
            role,
            escape(&member.name),
            fingerprint_of(member),
        ]
    });
    print::table(&["code", "role", "name", "fingerprint"], rows.collect())
}

pub(super) fn members_json(members: &[CharterMember]) -> Vec<Value> {
    let member = |member: &CharterMember| {
        json!({
            "code": member.code, "name": member.name, "role": member.role.as_str(), "root": member.root,
            "sealing": hex::encode(member.sealing.id()), "addresses": member.addresses,
            "fingerprint": fingerprint_of(member),
        })
    };
    members.iter().map(member).collect()
}
