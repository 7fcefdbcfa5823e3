//! `vatra duty note`, and the notes of the desk as text.

use clap::Args;
use vatra_api_types::routes::AddNote;
use vatra_api_types::{CallOutcome, DeskNote, NoteBody};
use vatra_protocol::{MemberCode, RecordPrefix};

use super::clearing::{SeenArgs, open_items, show_closed};
use crate::cli::alert::short_minutes;
use crate::cli::api::Api;
use crate::cli::print::Printer;

#[derive(Debug, Args)]
pub(crate) struct NoteArgs {
    /// Text of the note.
    text: String,
    /// ID or reference code of the alert that it is about.
    #[arg(long, value_name = "ID")]
    alert: Option<RecordPrefix>,
    /// The note records a call that this member answered.
    #[arg(long, value_name = "MEMBER")]
    reached: Option<MemberCode>,
    /// The note records a call that this member did not answer.
    #[arg(long, value_name = "MEMBER", conflicts_with = "reached")]
    not_reached: Option<MemberCode>,
    #[command(flatten)]
    seen: SeenArgs,
}

pub(super) fn add_note(args: &NoteArgs, api: &Api, out: &mut Printer) -> anyhow::Result<()> {
    let alert = args.alert.map(|id| api.alert_id(id)).transpose()?;
    let call = args.reached.or(args.not_reached).map(|member| CallOutcome {
        member,
        reached: args.reached.is_some(),
    });

    // The item about an isolation is not among those of an alert.
    let mut before = Vec::new();
    if call.is_some() {
        before = open_items(None, api)?;
        if alert.is_some() {
            before.extend(open_items(alert, api)?);
        }
    }

    let body = NoteBody {
        text: args.text.clone(),
        alert,
        call,
        number: None,
        seen: args.seen.resolve(&before),
    };
    let written = api.call(AddNote { body })?;

    if let Some(member) = args.reached {
        show_closed(&before, member, alert, api, out)?;
    }
    Ok(out.json_or_line(&written, &format!("stored note {}", written.id))?)
}

pub(super) fn note_line(note: &DeskNote) -> String {
    let call = match note.call {
        Some(CallOutcome {
            member,
            reached: true,
        }) => format!(", reached {member}"),
        Some(CallOutcome { member, .. }) => format!(", did not reach {member}"),
        None => String::new(),
    };
    let called = match &note.called {
        Some(called) => format!(" ({}, {})", called.name, called.phone.number),
        None => String::new(),
    };
    let text = Vec::from_iter(note.text.split_whitespace()).join(" ");
    format!(
        "{} UTC, {}{call}{called}: {text}",
        short_minutes(note.at),
        note.by
    )
}
