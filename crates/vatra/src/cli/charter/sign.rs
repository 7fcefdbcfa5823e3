//! `vatra charter sign`: displays a draft, asks for confirmation at a terminal, and signs what it displayed.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde_json::json;
use vatra_founding::{CharterDraft, FederationBinding, MemberKeys, record_signature};

use super::describe_draft;
use super::review::Review;
use crate::cli::exit::Exit;
use crate::cli::input;
use crate::cli::node_keys::record_binding;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
The command displays the draft as `vatra charter show` does. At a terminal, it then asks for confirmation. It needs no \
node; with --dir, it also compares the draft with that node's charter and logs.")]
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
    /// Do not ask for confirmation at a terminal.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(args: &SignArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    // The value that is displayed is the value that is signed, whatever happens to the file in between.
    let mut draft = CharterDraft::read(&args.draft)?;
    let displayed = draft.to_sign()?;
    let review = Review::of(&draft, target);
    let must_confirm = !args.yes && io::stdin().is_terminal() && print::stderr_is_terminal();
    let description = describe_draft(&draft, &review)?;

    // Standard output may be redirected, but the signer must see the draft next to the prompt.
    if must_confirm || out.is_json() {
        print::note(&description);
    } else {
        // A closed pipe must not be reported as success, because nothing has been signed yet.
        out.line(&description)
            .map_err(|error| anyhow::anyhow!("failed to display the draft: {error}"))?;
    }

    for warning in review.warnings.iter() {
        print::warning(warning);
    }

    let epoch = draft.epoch_number();
    if must_confirm {
        let question = format!("Sign epoch {epoch}? A signature cannot be withdrawn.");
        ensure!(
            input::confirm(&question, io::stdin())?,
            "not confirmed; nothing was signed"
        );
    }

    let member = MemberKeys::load(&args.member)?;
    let binding = match draft.previous() {
        Some(charter) => FederationBinding::to(charter).into_final(),
        None => FederationBinding::to_first_epoch(&displayed),
    };
    if epoch == 1 {
        binding.check_founding(&args.member, args.force)?;
    } else {
        binding.check(&args.member)?;
    }

    let votes = draft.sign(&member)?;
    ensure!(
        CharterDraft::read(&args.draft)?.to_sign()? == displayed,
        "{} changed after it was displayed; nothing was signed, so review it again",
        args.draft.display()
    );

    // Record the signature before saving the draft: this step fails if the member has signed a different draft.
    record_signature(&args.member, &draft.to_sign()?, args.force)?;
    draft.replace(&args.draft)?;
    record_binding(&binding, &member);

    if out.is_json() {
        out.json(&json!({
            "epoch": epoch, "hash": hex::encode(displayed.hash()), "signatures": votes.have, "signatures_required": votes.need,
            "changes": review.changes, "warnings": review.warnings,
        }))?;
    } else {
        out.line(&format!(
            "{} signed epoch {epoch}: {votes}",
            member.public.code
        ))?;
    }

    Ok(Exit::Success)
}
