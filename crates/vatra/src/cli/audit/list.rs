//! `vatra audit list`: searches the audit log by record, actor, time and text.

use std::collections::{BTreeSet, VecDeque};

use clap::Args;
use vatra_protocol::{RecordId, RecordPrefix, WallMs};
use vatra_runtime::audit::{AuditLine, OMIT_EVENTS};

use super::for_each_line;
use crate::cli::exit::usage;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Number of events that are listed by default, unless a record is selected.
const DEFAULT_LIMIT: usize = 50;
/// Maximum number of subjects in a table row.
const ROW_SUBJECTS_MAX: usize = 4;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// List only events that concern this record: its ID, a prefix of at least 8 characters, or its reference code.
    /// Backups and clones of the whole store are included.
    #[arg(long, value_name = "ID")]
    record: Option<RecordPrefix>,
    /// List only events of this token, sink or source, or of an actor such as anonymous or "member LT".
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
    /// List only events since a duration ago (8h) or a time (2026-12-17T22:00).
    #[arg(long, value_name = "TIME", value_parser = input::past)]
    since: Option<WallMs>,
    /// List only events before a duration ago (8h) or a time (2026-12-17T22:00).
    #[arg(long, value_name = "TIME", value_parser = input::past)]
    until: Option<WallMs>,
    /// List only events whose actor, address, action, outcome or subjects contain this text.
    #[arg(long)]
    text: Option<String>,
    /// Maximum number of events to list (default: 50, or all with --record).
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

impl ListArgs {
    fn matches(&self, line: &AuditLine) -> bool {
        let is_actor = |name: &String| {
            *name == line.by
                || ["token ", "sink ", "source "]
                    .iter()
                    .any(|kind| line.by.strip_prefix(kind) == Some(name))
        };

        let has_text = |text: &String| {
            let wanted = text.to_lowercase();
            let from = line.from.map(|from| from.to_string());
            let mut fields = [&line.by, &line.act, &line.outcome]
                .into_iter()
                .chain(&from)
                .chain(&line.subjects);
            fields.any(|field| field.to_lowercase().contains(&wanted))
        };
        Some(line.at) >= self.since
            && self.until.is_none_or(|until| line.at < until)
            && self.actor.as_ref().is_none_or(is_actor)
            && self.text.as_ref().is_none_or(has_text)
    }
}

pub(super) fn run(args: &ListArgs, target: &Target, out: &mut Printer) -> anyhow::Result<()> {
    if target.token.is_some() {
        return Err(usage(
            "this command needs no API token; to list the events of a token, use --actor NAME",
        ));
    }

    let limit = match (args.limit, args.record) {
        (Some(limit), _) => limit,
        (None, Some(_)) => usize::MAX,
        (None, None) => DEFAULT_LIMIT,
    };

    let mut lines = VecDeque::new();
    let mut matches = 0;
    let mut involved = BTreeSet::new();
    for_each_line(target, None, |bytes| {
        let Ok(line) = serde_json::from_slice::<AuditLine>(bytes) else {
            print::warning("skipped a corrupt line; run `vatra audit verify`");
            return Ok(());
        };

        let concerns_record = args
            .record
            .is_none_or(|record| concerns(&line, record, &mut involved));
        if concerns_record && args.matches(&line) {
            matches += 1;
            lines.push_back(line);
            if lines.len() > limit {
                lines.pop_front();
            }
        }
        Ok(())
    })?;

    if matches > lines.len() {
        print::note(&format!(
            "showing the last {} of {matches} events; raise --limit to see more",
            lines.len()
        ));
    }

    if out.is_json() {
        out.json(&lines)?;
    } else {
        let rows = lines
            .into_iter()
            .map(|line| row(line, args.record))
            .collect();
        out.table(
            &["time", "actor", "from", "action", "outcome", "subjects"],
            rows,
        )?;
    }
    Ok(())
}

/// Returns whether `line` names `record` or may stand for an event about it. `involved` collects the actors of the
/// earlier lines that named it.
fn concerns(line: &AuditLine, record: RecordPrefix, involved: &mut BTreeSet<String>) -> bool {
    if line.subjects.iter().any(|subject| names(subject, record)) {
        involved.insert(line.by.clone());
        return true;
    }
    match &*line.act {
        "node backup" => line.outcome == "done",
        // The first read is always logged, but the omitted events may include later ones.
        OMIT_EVENTS => involved.contains(&line.by),
        _ => false,
    }
}

fn names(subject: &str, record: RecordPrefix) -> bool {
    subject
        .split([' ', '/', '.'])
        .any(|word| word.parse().is_ok_and(|id| record.matches(id)))
}

/// Formats a table row. Records are shown by their reference codes. In a list of IDs, the selected `record` is the only one shown.
fn row(line: AuditLine, record: Option<RecordPrefix>) -> Vec<String> {
    let is_id = |subject: &String| subject.parse::<RecordId>().is_ok();

    // The list of a page follows its details.
    let has_list = line.by.starts_with("sink ") || line.subjects.iter().all(is_id);

    let mut subjects = Vec::new();
    let mut listed_count = 0;
    for subject in &line.subjects {
        if has_list && is_id(subject) {
            let is_other = record.is_some_and(|record| !names(subject, record));
            if is_other || listed_count == ROW_SUBJECTS_MAX {
                continue;
            }
            listed_count += 1;
        }

        subjects.push(match subject.parse::<RecordId>() {
            Ok(id) => id.code(),
            Err(_) => subject.clone(),
        });
    }

    let more = line.subjects.len() - subjects.len();
    if more > 0 {
        subjects.push(format!("(+{more})"));
    }

    vec![
        format!("{:.19}", line.at.to_string()),
        line.by,
        line.from.map(|from| from.to_string()).unwrap_or_default(),
        line.act,
        line.outcome,
        print::truncate(&subjects.join(" "), 200),
    ]
}
