//! `vatra inbox`: review of the drafts from TAXII clients and sources.

use std::io;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;
use vatra_api_types::routes::{
    ListSubmissions, ReadSubmission, RejectSubmission, ReleaseSubmission,
};
use vatra_api_types::{
    Drafts, RejectBody, ReleaseBody, Submission, SubmissionId, SubmissionState, SubmissionTarget,
};
use vatra_schema::enums::Tlp;

use super::api::Api;
use super::audience::To;
use super::exit::Exit;
use super::fields::enum_parser;
use super::print::{self, Printer};

#[derive(Debug, Subcommand)]
pub(crate) enum InboxCommand {
    /// List pending submissions and those of the last week.
    List,
    /// Show the alerts that releasing a submission would publish, and the existing alerts that it would change.
    Show(IdArgs),
    /// Publish the drafts of one or more submissions as this member's alerts.
    Release {
        #[command(flatten)]
        which: Selection,
        #[command(flatten)]
        to: To,
        /// TLP label for drafts that have none.
        #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
        unlabelled_tlp: Option<Tlp>,
    },
    /// Reject one or more submissions.
    Reject {
        #[command(flatten)]
        which: Selection,
        /// Reason, which is returned to the submitting tool.
        #[arg(long)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct IdArgs {
    /// Submission ID, or a unique prefix of it.
    id: String,
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Submission IDs, or unique prefixes of them. They are decided in order, up to the first failure.
    #[arg(value_name = "ID", required_unless_present = "from")]
    ids: Vec<String>,
    /// Select all pending submissions of this source or token instead.
    #[arg(long, value_name = "NAME", conflicts_with = "ids")]
    from: Option<String>,
}

pub(crate) fn run(command: InboxCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let items = api.call(ListSubmissions {})?.items;
    match command {
        InboxCommand::List if out.is_json() => out.json(&items)?,
        InboxCommand::List if items.is_empty() => out.line("this node's inbox is empty")?,
        InboxCommand::List => {
            out.table(
                &["id", "at", "by", "state", "tlp", "title"],
                items.iter().map(row).collect(),
            )?;
        }
        InboxCommand::Show(which) => {
            let submission = find(&which.id, &items)?;
            show(&api.call(ReadSubmission { submission })?, out)?;
        }
        InboxCommand::Release {
            which,
            to,
            unlabelled_tlp,
        } => {
            let body = ReleaseBody {
                audience: to.audience,
                unlabelled_tlp,
            };
            for submission in which.find(&items)? {
                let request = ReleaseSubmission {
                    submission,
                    body: body.clone(),
                };
                print_decision(&api.call(request)?, out)?;
            }
        }
        InboxCommand::Reject { which, reason } => {
            let body = RejectBody { reason };
            for submission in which.find(&items)? {
                let request = RejectSubmission {
                    submission,
                    body: body.clone(),
                };
                print_decision(&api.call(request)?, out)?;
            }
        }
    }

    Ok(Exit::Success)
}

impl Selection {
    fn find(&self, items: &[Submission]) -> anyhow::Result<Vec<SubmissionId>> {
        let Some(name) = &self.from else {
            return self.ids.iter().map(|id| find(id, items)).collect();
        };

        let pending = items
            .iter()
            .filter(|item| item.by == *name && item.state == SubmissionState::Pending);
        let ids = Vec::from_iter(pending.map(|item| SubmissionId(item.id.clone())));
        if ids.is_empty() {
            bail!("{name} has no pending submissions; see `vatra inbox list`");
        }

        Ok(ids)
    }
}

/// Returns the full ID of the only submission that matches.
fn find(id: &str, items: &[Submission]) -> anyhow::Result<SubmissionId> {
    match &Vec::from_iter(items.iter().filter(|item| item.id.starts_with(id)))[..] {
        [item] => Ok(SubmissionId(item.id.clone())),
        found => bail!(
            "{} submissions match ID {id:?}, expected exactly one; see `vatra inbox list`",
            found.len()
        ),
    }
}

fn row(item: &Submission) -> Vec<String> {
    vec![
        format!("{:.8}", item.id),
        format!("{:.16}", item.at.to_string()),
        format!("{:.16}", item.by),
        print::flat(&item.state),
        item.tlp.to_string(),
        format!("{:.80}", item.title),
    ]
}

fn print_decision(submission: &Submission, out: &mut Printer) -> io::Result<()> {
    if out.is_json() {
        return out.json(submission);
    }

    out.line(&print::sanitize(
        submission.decision.as_deref().unwrap_or("-"),
    ))?;
    for alert in submission.alerts.iter() {
        out.line(&alert.to_string())?;
    }

    for (alert, fields) in &submission.kept {
        print::warning(&format!(
            "alert {alert} kept its current {}",
            fields.join(", ")
        ));
    }
    Ok(())
}

fn show(drafts: &Drafts, out: &mut Printer) -> io::Result<()> {
    if out.is_json() {
        return out.json(drafts);
    }

    for line in drafts.changes.iter().flat_map(describe_target) {
        out.line(&print::sanitize(&line))?;
    }

    let rest = json!({"cancels": drafts.withdrawn, "not mapped": drafts.left_out, "notes": drafts.omissions});
    for draft in drafts.drafts.iter().chain([&rest]) {
        let rows = Vec::from_iter(
            print::fields(draft, ", ")
                .into_iter()
                .map(|(field, value)| vec![field, value]),
        );
        if !rows.is_empty() {
            out.table(&["field", "value"], rows)?;
        }
    }

    Ok(())
}

/// Describes how a release would affect an existing alert.
fn describe_target(target: &SubmissionTarget) -> Vec<String> {
    let SubmissionTarget {
        action,
        id,
        status,
        tlp,
        title,
        ..
    } = target;

    let audience = match &target.audience {
        Some(audience) => audience.to_string(),
        None => "all members".to_owned(),
    };
    let mut lines = vec![format!(
        "would {action} existing alert {id} ({status}, tlp {tlp}, for {audience}): {title}"
    )];
    match target.draft_tlp {
        Some(draft) if draft < *tlp => lines.push(format!(
            "  the draft has tlp {draft}, but the alert would stay {tlp}"
        )),
        Some(draft) if draft > *tlp => {
            lines.push(format!("  its label would be raised to {draft}"))
        }
        _ => {}
    }

    if let Some(reason) = &target.refusal {
        lines.push(format!("  cannot be released: {reason}"));
    }

    lines
}
