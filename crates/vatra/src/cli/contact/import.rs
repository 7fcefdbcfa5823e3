//! `vatra contact import` and `import-rota`: send a file to the node, and show what it has read.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};
use vatra_api_types::limits::BODY_BYTES_MAX;
use vatra_api_types::routes::{CreateContact, ExtractContacts, ImportRota};
use vatra_api_types::{
    Period, RotaBody, TitleMeaning, TitlePattern, TitleReading, UploadedFile, VcardBody,
    WriteResult,
};
use vatra_client::Error;
use vatra_formats::import::{is_workbook, label_in_name, read_text};
use vatra_protocol::RecordPrefix;
use vatra_schema::draft::ContactDraft;
use vatra_schema::enums::Tlp;

use super::roster::Roster;
use crate::cli::alert::short_minutes;
use crate::cli::api::Api;
use crate::cli::audience::To;
use crate::cli::exit::Exit;
use crate::cli::fields::enum_parser;
use crate::cli::file_options::FileArgs;
use crate::cli::hints;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// vCard file, CSV file or xlsx workbook, or `-` for standard input.
    file: PathBuf,
    #[command(flatten)]
    reading: FileArgs,
    /// TLP label of the contacts. A stricter label in the file is kept.
    #[arg(long, default_value = "green", value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Tlp,
    #[command(flatten)]
    to: To,
    /// List the contacts without adding them.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RotaArgs {
    /// ID or reference code of the contact that holds the shifts, usually the duty desk.
    id: RecordPrefix,
    /// iCalendar file, CSV file or xlsx workbook, or `-` for standard input. Each event or row names its person.
    file: PathBuf,
    #[command(flatten)]
    reading: FileArgs,
    /// Meaning of a title as --dry-run lists it: primary, backup, absence or ignore. Required for each title that is not
    /// understood.
    #[arg(long = "title", value_name = "TITLE=MEANING", value_parser = parse_title)]
    titles: Vec<(String, TitleMeaning)>,
    /// Replace the previous import even if the file seems to be another schedule.
    #[arg(long)]
    replace: bool,
    /// List the shifts, the gaps and how each title was read, without storing anything.
    #[arg(long)]
    dry_run: bool,
}

fn parse_title(text: &str) -> Result<(String, TitleMeaning), String> {
    // A title can have an equals sign too.
    let parsed = text.rsplit_once('=').and_then(|(title, meaning)| {
        let meaning = serde_json::from_value(json!(meaning.trim())).ok()?;
        Some((title.trim().to_owned(), meaning))
    });
    parsed.ok_or("expected a title, = and one of primary, backup, absence and ignore, such as \"NAME - urlop=absence\"".to_owned())
}

pub(super) fn import(
    args: &ImportArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let (text, file) = read_file(&args.file, &args.reading)?;
    let api = target.connect()?;
    let body = VcardBody { text, file };
    let found = api.call(ExtractContacts { body });
    let found = found.map_err(|error| about_file(error, &args.file))?;
    for warning in &found.warnings {
        print::warning(&print::sanitize(warning));
    }
    print_ignored(&found.ignored_columns);

    // One restricted row requires `--to`, which is then no request to restrict the open ones.
    let roster = Roster::read(&api)?;
    let is_restricted = |draft: &ContactDraft| draft.tlp.max(Some(args.tlp)) > Some(Tlp::Green);
    let is_mixed = found.contacts.iter().any(is_restricted);

    // Validate every card before adding any.
    let mut drafts = Vec::new();
    for draft in found.contacts {
        let stays_open = is_mixed && !is_restricted(&draft) && roster.is_open(&draft);
        let mut draft = prepare_card(draft, args)?;
        draft.audience.take_if(|_| stays_open);
        drafts.push(draft);
    }

    let mut results = Vec::new();
    let mut warnings = found.warnings;
    let mut refused = 0;
    for body in drafts {
        let name = body.name.clone();
        let phones = Vec::from_iter(body.phones.iter().map(|phone| phone.number.clone()));
        let mut row_warnings = Vec::new();
        let row = body.clone();

        let (result, written) = if args.dry_run {
            (roster.forecast(&body, &mut row_warnings), None)
        } else {
            import_card(&api, body, &mut row_warnings)?
        };
        row_warnings.extend(roster.warning(&row, result));
        refused += usize::from(result == "refused");

        for warning in row_warnings {
            print::warning(&print::sanitize(&warning));
            warnings.push(warning);
        }
        // This is no warning, because the same command must go on succeeding after a change of membership.
        if let Some(written) = written.as_ref().filter(|it| !it.without_key.is_empty()) {
            let members = print::flat(&written.without_key);
            print::note(&print::sanitize(&format!(
                "{name} cannot be read by {members}"
            )));
        }

        let id = written.map(|it| it.id);
        results.push(json!({"result": result, "name": name, "phones": phones, "id": id}));
    }

    if out.is_json() {
        out.json(&json!({"items": results, "warnings": warnings, "ignored_columns": found.ignored_columns}))?;
    } else {
        let columns = ["result", "name", "phones"];
        let row = |result: &Value| columns.map(|name| print::flat(&result[name])).to_vec();
        out.table(&columns, results.iter().map(row).collect())?;
    }
    Ok(if warnings.is_empty() {
        Exit::Success
    } else if refused > 0 && refused == results.len() {
        Exit::Failure
    } else {
        Exit::Partial
    })
}

/// Writes the contact of a card, and returns a word for the outcome. If the node refuses it, there is a warning instead of
/// a result, because the contacts before it are already written.
fn import_card(
    api: &Api,
    body: ContactDraft,
    warnings: &mut Vec<String>,
) -> anyhow::Result<(&'static str, Option<WriteResult>)> {
    let name = body.name.clone();
    let written = match api.call(CreateContact { key: None, body }) {
        Err(Error::Rejected(problem)) if problem.kind == "gone" => {
            warnings.push(format!(
                "{name} is skipped, because this contact was erased"
            ));
            return Ok(("skipped", None));
        }
        Err(error) if matches!(error.status(), Some(403 | 409 | 422)) => {
            warnings.push(match hints::for_error(&error) {
                Some(remedy) => format!("{name} is refused: {error}; {remedy}"),
                None => format!("{name} is refused: {error}"),
            });
            return Ok(("refused", None));
        }
        result => result?,
    };

    let outcome = if written.created {
        "added"
    } else if written.changed {
        "updated"
    } else {
        "exists"
    };
    Ok((outcome, Some(written)))
}

/// Applies the minimum TLP label and the audience in `args` to a draft from a file, and validates the result.
fn prepare_card(draft: ContactDraft, args: &ImportArgs) -> anyhow::Result<ContactDraft> {
    let name = print::sanitize(&draft.name);
    let tlp = draft.tlp.max(Some(args.tlp));
    let mut fields = json!(ContactDraft { tlp, ..draft })
        .as_object()
        .cloned()
        .unwrap_or_default();
    args.to.add_to(&mut fields);

    input::parse_draft(fields, ContactDraft::from_json)
        .with_context(|| format!("cannot import {name}"))
}

pub(super) fn describe_gap(gap: Period) -> String {
    let from = short_minutes(gap.from);
    match gap.to {
        Some(to) => format!("no shift covers {from} to {} UTC", short_minutes(to)),
        None => format!("no shift covers the time from {from} UTC"),
    }
}

pub(super) fn import_rota(
    args: &RotaArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let (text, file) = read_file(&args.file, &args.reading)?;
    let body = RotaBody {
        text,
        file,
        titles: args.titles.iter().cloned().collect(),
        replace: args.replace,
        dry_run: args.dry_run,
    };
    let api = target.connect()?;
    let rota = api.call(ImportRota {
        id: api.contact_id(args.id)?,
        body,
    });
    let rota = rota.map_err(|error| about_file(error, &args.file))?;
    if out.is_json() {
        out.json(&rota)?;
        return Ok(Exit::Success);
    }

    let rows = rota.shifts.iter().map(|shift| {
        vec![
            short_minutes(shift.from),
            short_minutes(shift.to),
            print::flat(&shift.duty),
            shift.person.clone(),
        ]
    });
    out.table(
        &["from (UTC)", "to (UTC)", "duty", "person"],
        rows.collect(),
    )?;
    for gap in rota.gaps {
        out.line(&describe_gap(gap))?;
    }

    // The patterns follow the shifts, which can fill several screens.
    let rows = rota.patterns.iter().map(|pattern| {
        vec![
            pattern.line.to_string(),
            pattern.pattern.clone(),
            pattern.events.to_string(),
            describe_reading(pattern),
        ]
    });
    out.line("")?;
    out.table(&["line", "title", "events", "read as"], rows.collect())?;
    out.line("")?;

    for warning in &rota.warnings {
        print::warning(&print::sanitize(warning));
    }
    print_ignored(&rota.ignored_columns);
    if rota.patterns.iter().any(|pattern| !pattern.understood) {
        print::hint(
            "--title \"TITLE=MEANING\" says what a title means: primary, backup, absence or ignore",
        );
    }

    let outcome = if args.dry_run {
        "found; dry run, nothing was stored"
    } else {
        "stored"
    };
    print::note(&format!("{} shifts {outcome}", rota.shifts.len()));
    Ok(Exit::Success)
}

fn describe_reading(pattern: &TitlePattern) -> String {
    let mut text = match pattern.read_as {
        TitleReading::Primary => "primary shift",
        TitleReading::Backup => "backup shift",
        TitleReading::Absence => "absence",
        TitleReading::OutOfOffice => "absence (marked as out of office)",
        TitleReading::Cancelled => "cancelled",
        TitleReading::Ambiguous => "NOT UNDERSTOOD: could be a shift or an absence",
        TitleReading::Unknown => "NOT UNDERSTOOD",
        TitleReading::Ignored => "ignored",
        TitleReading::Nobody => "ignored: names no active contact",
        TitleReading::Several => "ignored: names several contacts",
    }
    .to_owned();

    let is_shift = matches!(
        pattern.read_as,
        TitleReading::Primary | TitleReading::Backup
    );
    if is_shift && pattern.level > 0 {
        text += &format!(", level {} (overrides lower levels)", pattern.level);
    }
    text
}

/// Reads a file as the fields `text` and `file` of a request, of which one is set.
///
/// Text is preferred, because base64 would take a third more of the request's limit.
fn read_file(
    path: &Path,
    args: &FileArgs,
) -> anyhow::Result<(Option<String>, Option<UploadedFile>)> {
    let content = input::read_bounded(path, BODY_BYTES_MAX as u64)?;
    let options = args.options();
    let name = path
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    let is_labelled = name.as_deref().and_then(label_in_name).is_some();
    if !is_workbook(&content) && !options.is_for_table() && !is_labelled {
        let text = read_text(&content, options.encoding)
            .map_err(|problem| input::refusal(path, &problem))?;
        return Ok((Some(text.into_owned()), None));
    }

    let file = UploadedFile {
        content,
        name,
        encoding: options.encoding.map(|encoding| encoding.name().to_owned()),
        sheet: options.sheet,
        columns: options.columns.into_iter().collect(),
    };
    Ok((None, Some(file)))
}

/// Names the file by its `path` in an error of the node, which knows it only as a field of the request.
fn about_file(mut error: Error, path: &Path) -> Error {
    if let Error::Rejected(problem) = &mut error
        && let Some(field @ ("text" | "file")) = problem.field.as_deref()
        && let Some(predicate) = problem.detail.strip_prefix(field)
    {
        problem.detail = format!("{}{predicate}", path.display());
        problem.field = None;
    }
    error
}

fn print_ignored(columns: &[String]) {
    if !columns.is_empty() {
        print::note(&print::sanitize(&format!(
            "ignored columns: {}",
            columns.join(", ")
        )));
        print::hint("--column \"HEADING=MEANING\" says what a column means");
    }
}
