//! `vatra charter found`: creation of a federation's charter by a single founding member.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use vatra_founding::{
    CharterDraft, FederationBinding, MemberKeys, PublicMember, record_signature, write_public,
};
use vatra_protocol::charter::{Charter, MemberRole};

use super::{members_json, print_members};
use crate::cli::exit::Exit;
use crate::cli::node_keys::record_binding;
use crate::cli::print::{self, Printer};

#[derive(Debug, Args)]
#[command(after_help = "\
The founder is the only member of the first epoch, so it alone signs the second epoch, which admits the others. Every later \
change needs signatures from more than half of the members. The other members consent by starting their nodes with this \
charter, which determines who they link with. Before you run this command, confirm the fingerprint of each request \
(`vatra charter show FILE`) by telephone.

To have all members sign the first epoch, use `vatra charter new --federation NAME` instead.")]
pub(crate) struct FoundArgs {
    /// Name of the new federation.
    #[arg(long, value_name = "NAME")]
    federation: String,
    /// Key directory of the founding member.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// Join request of an observer, which only reads and relays. Can be repeated.
    #[arg(long = "observer", value_name = "FILE")]
    observers: Vec<PathBuf>,
    /// Path of the charter file to create.
    #[arg(long, value_name = "CHARTER")]
    out: PathBuf,
    /// Repeat a founding that was a mistake. Use only if its charter was never in use, not even for a trial.
    #[arg(long)]
    force: bool,
    /// Join requests of all full members, including the founder.
    #[arg(value_name = "FILE", required = true)]
    requests: Vec<PathBuf>,
}

pub(super) fn run(args: &FoundArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let founder = MemberKeys::load(&args.member)?;
    let mut members = read_requests(&args.requests)?;
    let observers = read_requests(&args.observers)?;

    // Prefer the founder's join request to its key directory, because the request has the most recent addresses.
    let own = match members
        .iter()
        .position(|member| member.root == founder.public.root)
    {
        Some(index) => members.remove(index),
        None => founder.public.clone(),
    };

    let mut first = CharterDraft::first(&args.federation);
    first.add(&own, MemberRole::Member)?;
    let binding = FederationBinding::to_first_epoch(&first.to_sign()?);
    binding.check_founding(&args.member, args.force)?;

    let mut charter = sign(args, &mut first, &founder)?;
    if !members.is_empty() || !observers.is_empty() {
        let mut second = CharterDraft::after(charter);
        add_members(&mut second, &members, MemberRole::Member)?;
        add_members(&mut second, &observers, MemberRole::Observer)?;
        charter = sign(args, &mut second, &founder)?;
    }

    write_public(&args.out, &charter.encode())?;
    record_binding(&binding, &founder);

    let current = charter.current();
    if out.is_json() {
        out.json(&json!({
            "federation": current.federation, "epoch": current.epoch, "hash": hex::encode(charter.hash()),
            "charter": args.out, "members": members_json(&current.members),
        }))?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "founded {} with these members:",
        print::sanitize(&current.federation)
    ))?;
    print_members(&current.members, out)?;

    let file = args.out.display();
    print::hint(&format!(
        "confirm each fingerprint by telephone, then send {file} to all members; every member, including you, \
             runs: vatra join accept {file} --dir DIR"
    ));
    Ok(Exit::Success)
}

fn read_requests(paths: &[PathBuf]) -> anyhow::Result<Vec<PublicMember>> {
    paths.iter().map(|path| PublicMember::read(path)).collect()
}

/// Adds `members` to the draft. Fails if a member code is already in it.
fn add_members(
    draft: &mut CharterDraft,
    members: &[PublicMember],
    role: MemberRole,
) -> anyhow::Result<()> {
    for member in members {
        let is_new = draft
            .members()
            .iter()
            .all(|existing| existing.code != member.code);
        anyhow::ensure!(
            is_new,
            "duplicate join requests for {}; pass only the one whose fingerprint you confirmed",
            member.code
        );
        draft.add(member, role)?;
    }

    Ok(())
}

fn sign(
    args: &FoundArgs,
    draft: &mut CharterDraft,
    founder: &MemberKeys,
) -> anyhow::Result<Charter> {
    draft.sign(founder)?;
    let charter = draft.finish()?;
    record_signature(&args.member, &draft.to_sign()?, args.force)?;
    Ok(charter)
}
