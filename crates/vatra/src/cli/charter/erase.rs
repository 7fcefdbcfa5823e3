//! `vatra charter erase-contacts`: the federation erases personal data whose owner can no longer sign an erasure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use vatra_api_types::routes::ListContactChanges;
use vatra_founding::{CharterDraft, decode_changes};
use vatra_protocol::charter::CharterEpoch;
use vatra_protocol::{MemberCode, RecordPrefix};

use crate::cli::api::only_match;
use crate::cli::print;
use crate::cli::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "\
The draft lists the contacts that the selected node can read with your token. A member that can read other sealed \
contacts repeats the command. Nodes hide the contacts with the new epoch, and delete them after the grace period.")]
pub(crate) struct EraseArgs {
    /// Charter draft file.
    draft: PathBuf,
    /// Code of the former member.
    code: MemberCode,
    /// Erase only this contact: its ID, its first 8 or more digits, or its reference code. May be repeated.
    #[arg(long, value_name = "ID")]
    only: Vec<RecordPrefix>,
}

pub(super) fn run(args: &EraseArgs, target: &Target) -> anyhow::Result<CharterDraft> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let member = args.code;
    let mut contacts = target
        .connect()?
        .call(ListContactChanges { member })?
        .contacts;

    let mut only = BTreeSet::new();
    for &prefix in &args.only {
        let matching = contacts.iter().filter(|contact| prefix.matches(contact.id));
        let candidates = Vec::from_iter(matching.map(|contact| (contact.id, contact.name.clone())));
        anyhow::ensure!(
            !candidates.is_empty(),
            "--only {prefix}: the selected node has no such contact of {member}"
        );
        only.insert(only_match("contact", prefix, &candidates)?);
    }

    contacts.retain(|contact| only.is_empty() || only.contains(&contact.id));
    anyhow::ensure!(
        !contacts.is_empty(),
        "the selected node has no contacts of {member}"
    );

    for contact in &contacts {
        draft.erase(member, &contact.changes)?;
    }
    draft.replace(&args.draft)?;
    Ok(draft)
}

/// Returns warnings that name the contacts which `epoch` erases, and count the erased changes of other records.
pub(super) fn review(epoch: &CharterEpoch, target: &Target) -> Vec<String> {
    let mut warnings = Vec::new();
    for (&member, changes) in &epoch.erasures {
        let mut contacts = Vec::new();
        if target.is_selected()
            && let Ok(api) = target.connect()
            && let Ok(listed) = api.call(ListContactChanges { member })
        {
            contacts = listed.contacts;
        }

        let mut unknown = BTreeSet::from_iter(changes);
        for contact in contacts {
            let count = unknown.len();
            for change in decode_changes(&contact.changes).unwrap_or_default() {
                unknown.remove(&change);
            }
            if unknown.len() < count {
                warnings.push(format!(
                    "this draft erases the contact {} of {member}",
                    print::sanitize(&contact.name)
                ));
            }
        }

        if !unknown.is_empty() {
            warnings.push(format!("CANNOT VERIFY that {} erased changes of {member} belong to contacts; before you sign, check the \
                 draft against a running node with --dir DIR", unknown.len()));
        }
    }

    warnings
}
