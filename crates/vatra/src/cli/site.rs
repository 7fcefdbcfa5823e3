//! `vatra site`: keeps the site's sinks, sources and subscriptions in one file.

mod apply;
mod declaration;
mod export;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Subcommand;
use serde_json::Value;
use vatra_api_types::routes::DiffSite;
use vatra_api_types::{EntryDiff, EntryState, FieldDiff, Problem, SiteDiff, SiteEntryKind};
use vatra_client::Error;

use self::declaration::Declaration;
use super::api::Api;
use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

const NO_QUORUM: &str =
    "this node cannot reach a majority of its site, so it may not know the latest changes";

/// Options of `vatra sink add` and `vatra source add` that the node's remedies name, and what a file has instead.
const OPTIONS: &[(&str, &str)] = &[
    ("pass --allow-private", "set allow_private = true"),
    ("pass --proxy none", "set proxy = \"none\""),
    (
        "pass the integration key with --secret-file",
        "put the integration key in secrets",
    ),
    ("with --format", "in the key format"),
    ("(--to)", "(to)"),
    (
        "choose another name, or pass --replace",
        "apply the file again",
    ),
];

#[derive(Debug, Subcommand)]
pub(crate) enum SiteCommand {
    /// Print the site's sinks, sources and subscriptions as a site file, with a file reference in place of each secret.
    Export,
    /// Show how the site differs from a site file. Secrets are compared, but never shown.
    ///
    /// Exits with 0 if nothing differs, with 1 if something does, and with 2 if the file is invalid.
    Diff {
        /// The site file.
        file: PathBuf,
    },
    /// Add and change the entries in which the site differs from a site file. An invalid file changes nothing.
    ///
    /// The sinks and sources that this writes belong to your token, and pause if it is revoked.
    Apply(apply::ApplyArgs),
}

pub(crate) fn run(
    command: SiteCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        SiteCommand::Export => export::run(&target.connect()?, out),
        SiteCommand::Diff { file } => diff(&file, target, out),
        SiteCommand::Apply(args) => apply::run(&args, target, out),
    }
}

fn diff(file: &Path, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let Some(declaration) = read(file) else {
        return Ok(Exit::Usage);
    };
    let diff = compare(&declaration, &target.connect()?)?;
    if !diff.has_quorum {
        print::warning(NO_QUORUM);
    }

    if out.is_json() {
        out.json(&diff)?;
    }
    if report_invalid(&declaration, &diff) {
        return Ok(Exit::Usage);
    }

    let is_same = diff.items.iter().all(|it| it.state == EntryState::Same);
    if !out.is_json() {
        for line in diff.items.iter().flat_map(describe) {
            out.line(&print::sanitize(&line))?;
        }
        if is_same {
            out.line("no differences")?;
        }
    }

    Ok(if is_same {
        Exit::Success
    } else {
        Exit::Failure
    })
}

/// Reads a site file and its secrets. Returns `None` after printing every error.
fn read(file: &Path) -> Option<Declaration> {
    let print_all = |errors: Vec<String>| errors.iter().for_each(|error| print::error(error));
    Declaration::read(file).map_err(print_all).ok()
}

fn compare(declaration: &Declaration, api: &Api) -> anyhow::Result<SiteDiff> {
    let body = declaration.requests.clone();
    api.call(DiffSite { body }).map_err(explain_missing_route)
}

fn explain_missing_route(error: Error) -> anyhow::Error {
    if error.status() == Some(404) {
        return anyhow!(
            "the node has no route for `vatra site`, which needs version 0.5.0 or later; upgrade it, or use another node of its site"
        );
    }
    error.into()
}

/// Prints an error for each entry that the node would refuse, and returns whether there is one.
fn report_invalid(declaration: &Declaration, diff: &SiteDiff) -> bool {
    let mut has_invalid = false;
    for item in &diff.items {
        if let (EntryState::Invalid, Some(problem)) = (item.state, &item.problem) {
            let field = problem.field.as_deref().unwrap_or_default();
            let error = declaration.error(item.kind, &item.name, field, &with_remedy(problem));
            print::error(&print::sanitize(&error));
            has_invalid = true;
        }
    }
    has_invalid
}

/// Returns the detail of `problem`, and its remedy in the terms of a site file.
fn with_remedy(problem: &Problem) -> String {
    let Some(mut remedy) = problem.remedy.clone() else {
        return problem.detail.clone();
    };

    for (option, key) in OPTIONS {
        remedy = remedy.replace(option, key);
    }
    format!("{}; {remedy}", problem.detail)
}

/// Returns the lines that show `item`. An entry that is as declared, and runs, has none.
fn describe(item: &EntryDiff) -> Vec<String> {
    let (sign, remark) = match item.state {
        EntryState::Same if item.paused.is_none() => return Vec::new(),
        EntryState::Same => ('=', ""),
        EntryState::Differs => ('~', ""),
        EntryState::Absent => ('+', ""),
        EntryState::Undeclared if item.problem.is_some() => ('-', " (kept, even with --prune)"),
        EntryState::Undeclared => ('-', " (only with --prune)"),
        EntryState::NotComparable | EntryState::Invalid => ('?', " (not comparable)"),
    };

    let mut details = Vec::from_iter(item.fields.iter().map(describe_field));
    details.extend(item.problem.iter().map(with_remedy));
    if item.state == EntryState::Differs && item.created_by_client {
        details.push("a client has created it; applying replaces its settings".to_owned());
    }
    if item.state == EntryState::Differs && item.kind == SiteEntryKind::Source {
        details.push("applying reads the source again from its start".to_owned());
    }
    details.extend(pause(item.paused.as_deref(), item.needs_approval));

    let mut lines = vec![format!("{sign} {} {}{remark}", item.kind, item.name)];
    lines.extend(details.iter().map(|detail| format!("    {detail}")));
    lines
}

fn describe_field(difference: &FieldDiff) -> String {
    let show = |value: &Option<Value>| {
        value
            .as_ref()
            .map_or("(not set)".to_owned(), Value::to_string)
    };

    let field = &difference.field;
    match (&difference.stored, &difference.declared) {
        (None, None) => format!("{field}: differs (not shown)"),
        (stored, None) if field == "format" => {
            format!(
                "{field}: {} -> (not set, so it is detected again)",
                show(stored)
            )
        }
        (stored, declared) => format!("{field}: {} -> {}", show(stored), show(declared)),
    }
}

/// Describes why an entry does not run, if it does not.
fn pause(reason: Option<&str>, needs_approval: bool) -> Option<String> {
    let state = if needs_approval {
        "needs approval"
    } else {
        "paused"
    };
    Some(format!("{state}: {}", reason?))
}
