//! `vatra audit`, and the recording of administrative CLI commands in the audit log.

mod list;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::parser::RawValues;
use clap::{ArgMatches, Subcommand};
use serde_json::json;
use vatra_config::privileges;
use vatra_runtime::audit::{self, AuditEvent, Verdict, Verifier};

use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Subcommand)]
#[command(
    after_help = "Use --dir to select a node directory (running or stopped) or a member's key directory."
)]
pub(crate) enum AuditCommand {
    /// List the most recent audit events.
    List(list::ListArgs),
    /// Verify the hash chain and print the last hash, which you should record elsewhere.
    Verify {
        /// Exported log to verify instead of the log in --dir.
        file: Option<PathBuf>,
        /// Previously recorded hash that must still be in the chain.
        #[arg(long, value_name = "HASH")]
        head: Option<String>,
    },
    /// Write the entire log to standard output as NDJSON.
    Export,
}

fn for_each_line(
    target: &Target,
    file: Option<PathBuf>,
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> anyhow::Result<()> {
    let files = match (file, &target.dir) {
        (Some(file), _) => {
            return privileges::as_owner(&file, || {
                audit::read(&file, &mut each).with_context(|| file.display().to_string())
            });
        }
        (None, Some(dir)) => audit::files(dir)
            .with_context(|| format!("failed to list the audit log files in {}", dir.display()))?,
        (None, None) => {
            return Err(usage(
                "no audit log selected; specify its directory with --dir DIR",
            ));
        }
    };
    for file in files.iter() {
        audit::read(file, &mut each).with_context(|| file.display().to_string())?;
    }
    Ok(())
}

pub(crate) fn run(
    command: AuditCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        AuditCommand::Export => for_each_line(target, None, |line| out.raw(line))?,
        AuditCommand::Verify { file, head } => return verify(target, file, head, out),
        AuditCommand::List(args) => list::run(&args, target, out)?,
    }
    Ok(Exit::Success)
}

fn verify(
    target: &Target,
    file: Option<PathBuf>,
    head: Option<String>,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let mut verifier = Verifier::new(head);
    for_each_line(target, file, |bytes| {
        verifier.push(bytes);
        Ok(())
    })?;

    let Verdict {
        first,
        last,
        faults,
    } = verifier.finish(input::now());
    let first = first.map(|line| line.n);
    let (last, head) = last.map(|line| (line.n, line.hash)).unzip();
    if out.is_json() {
        out.json(&json!({"valid": faults.is_empty(), "first": first, "last": last, "head": head, "faults": faults}))?;
    } else if let (Some(first), Some(last), Some(head), []) = (first, last, head, &faults[..]) {
        out.line(&format!("lines {first} to {last} verified\nhead {head}"))?;
    }

    for fault in faults.iter() {
        print::error(fault);
    }

    Ok(if faults.is_empty() {
        Exit::Success
    } else {
        Exit::Failure
    })
}

/// Records an administrative command (on keys, charters, tokens, peers or stores) in the audit log of every node or
/// member directory among its arguments.
pub(super) fn record_command(mut matches: &ArgMatches, code: ExitCode) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }

    if !is_audited(&words, matches) || code == Exit::Usage.into() {
        return;
    }

    let outcome = if code == ExitCode::SUCCESS {
        "done"
    } else if code == Exit::Partial.into() {
        "partly"
    } else {
        "failed"
    };

    let mut subjects = subjects(&words, matches);
    if words == ["token", "remove"] && outcome == "failed" {
        // The name may be the token itself, and the log recognises only those that Vatra has generated.
        subjects.retain(|subject| raw_values(matches, "name").all(|name| name != subject.as_str()));
    }

    let events = [AuditEvent {
        actor: operator(),
        action: words.join(" "),
        outcome,
        subjects,
    }];

    for dir in directories(matches) {
        let append = || {
            if dir.join("node.toml").exists() || dir.join("root.key").exists() {
                audit::append(&dir, input::now(), &events, true)
            } else {
                Ok(())
            }
        };
        if let Err(error) = privileges::as_node_user(&dir, append) {
            print::warning(&format!(
                "failed to record this command in the audit log in {}: {error:#}",
                dir.display()
            ));
        }
    }
}

/// Returns whether the subcommand `words` is recorded in the audit log.
fn is_audited(words: &[&str], matches: &ArgMatches) -> bool {
    match words {
        [.., "run" | "show" | "check" | "list" | "reload" | "verify"] => false,
        // A verification exports nothing.
        ["node", "backup"] => !matches.contains_id("from"),
        [
            "charter" | "join" | "member" | "node" | "peer" | "token",
            ..,
        ] => true,
        _ => false,
    }
}

/// Returns the command line without the subcommand `words` and without the API token, which must never reach the log.
fn subjects(words: &[&str], matches: &ArgMatches) -> Vec<String> {
    let token = raw_values(matches, "token")
        .next()
        .unwrap_or_default()
        .to_string_lossy();

    let mut subjects = Vec::new();
    for argument in std::env::args_os().skip(1) {
        let argument = argument.to_string_lossy().into_owned();
        let contains_token = !token.is_empty() && argument.ends_with(&*token);
        if !contains_token && !words.contains(&argument.as_str()) {
            subjects.push(argument);
        }
    }

    subjects
}

/// Describes the operating system user who runs the command.
fn operator() -> String {
    let uid = privileges::operator_uid();
    for variable in ["SUDO_USER", "USER"] {
        if let Ok(name) = std::env::var(variable) {
            return format!("user {name}, uid {uid}");
        }
    }

    format!("user uid {uid}")
}

/// Returns the paths among the arguments that may be node or member directories.
fn directories(matches: &ArgMatches) -> BTreeSet<PathBuf> {
    ["dir", "member", "out"]
        .into_iter()
        .flat_map(|id| raw_values(matches, id))
        .map(|value| privileges::alias(Path::new(value)))
        .collect()
}

/// Returns the values of the argument `id`, or nothing if the subcommand has no such argument.
fn raw_values<'a>(matches: &'a ArgMatches, id: &str) -> RawValues<'a> {
    match matches.try_get_raw(id) {
        Ok(Some(values)) => values,
        Ok(None) | Err(_) => RawValues::default(),
    }
}
