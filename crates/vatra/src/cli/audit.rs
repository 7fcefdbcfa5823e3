//! `vatra audit`, and the lines that other commands add to the log.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{ArgMatches, Subcommand};
use serde_json::json;
use vatra_api::Act;
use vatra_model::WallMs;
use vatra_node::audit::{self, Line};

use super::exit::{Exit, usage};
use super::input;
use super::print::{self, Printer};
use super::target::Target;

/// Faults that are named.
const FAULTS_MAX: usize = 20;

#[derive(Debug, Subcommand)]
#[command(after_help = "--dir names the directory of a node, running or not, or that of a member's keys.")]
pub(crate) enum AuditCommand {
    /// List the latest acts.
    List {
        /// Only since then: how long ago, as 8h, or a time, as 2026-12-17T22:00.
        #[arg(long, value_name = "TIME", value_parser = input::past)]
        since: Option<WallMs>,
        /// Only with this text in who did it, what, or to what.
        #[arg(long)]
        text: Option<String>,
        /// Most acts to list.
        #[arg(long, value_name = "N", default_value_t = 50)]
        limit: usize,
    },
    /// Check the chain, and print the last hash for you to note elsewhere.
    Verify {
        /// An export to check instead.
        file: Option<PathBuf>,
        /// A hash that was noted earlier: it must still be in the chain.
        #[arg(long, value_name = "HASH")]
        head: Option<String>,
    },
    /// Write the whole log to standard output, one JSON object per line.
    Export,
}

fn each_line(
    target: &Target,
    file: Option<PathBuf>,
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> anyhow::Result<()> {
    let files = match (file, &target.dir) {
        (Some(file), _) => vec![file],
        (None, Some(dir)) => audit::files(dir).with_context(|| format!("the audit log in {}", dir.display()))?,
        (None, None) => return Err(usage("the audit log is read from files: name their directory with --dir DIR")),
    };
    files.iter().try_for_each(|file| audit::read(file, &mut each).with_context(|| file.display().to_string()))
}

pub(crate) fn run(command: AuditCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        AuditCommand::Export => each_line(target, None, |line| out.raw(line))?,
        AuditCommand::Verify { file, head } => return verify(target, file, head, out),
        AuditCommand::List { since, text, limit } => {
            let (mut lines, wanted) = (VecDeque::new(), text.unwrap_or_default().to_lowercase());
            let fits = |line: &Line| {
                Some(line.at) >= since
                    && [&line.by, &line.act]
                        .into_iter()
                        .chain(&line.subjects)
                        .any(|text| text.to_lowercase().contains(&wanted))
            };
            each_line(target, None, |bytes| {
                let line = serde_json::from_slice(bytes)
                    .inspect_err(|_| print::warning("a line is damaged; run `vatra audit verify`"));
                lines.extend(line.ok().filter(fits));
                lines.drain(..lines.len().saturating_sub(limit));
                Ok(())
            })?;
            let row = |line: Line| {
                vec![
                    line.n.to_string(),
                    format!("{:.19}", line.at.to_string()),
                    line.by,
                    line.act,
                    line.outcome,
                    print::shortened(&line.subjects.join(" "), 200),
                ]
            };
            if out.is_json() {
                out.json(&lines)?;
            } else {
                out.table(&["n", "at", "by", "act", "outcome", "subjects"], lines.into_iter().map(row).collect())?;
            }
        }
    }
    Ok(Exit::Done)
}

fn verify(target: &Target, file: Option<PathBuf>, mut head: Option<String>, out: &mut Printer) -> anyhow::Result<Exit> {
    let (mut first, mut last, mut faults) = (None, None::<Line>, Vec::new());
    each_line(target, file, |bytes| {
        match serde_json::from_slice::<Line>(bytes) {
            Ok(line) => {
                faults.extend(line.fault(last.as_ref()));
                head.take_if(|head| *head == line.hash);
                (first, last) = (first.or(Some(line.n)), Some(line));
            }
            Err(_) => faults.push(format!("the line after {} cannot be read", last.as_ref().map_or(0, |last| last.n))),
        }
        faults.truncate(FAULTS_MAX);
        Ok(())
    })?;
    let (first, last) = first.zip(last).context("the log has no line that can be read")?;
    faults.extend(head.map(|head| format!("no line has the hash {head}: the log was cut short or written anew")));
    if out.is_json() {
        out.json(
            &json!({"holds": faults.is_empty(), "first": first, "last": last.n, "head": last.hash, "faults": faults}),
        )?;
    } else if faults.is_empty() {
        out.line(&format!("lines {first} to {} hold\nhead {}", last.n, last.hash))?;
    }
    if first > 1 {
        print::warning(&format!(
            "lines before {first} are gone; a node deletes the oldest only when its log reaches 1 GiB"
        ));
    }
    faults.iter().for_each(|fault| print::error(fault));
    Ok(if faults.is_empty() { Exit::Done } else { Exit::Refused })
}

/// Logs a command that has worked on keys, charters, tokens, peers or stores, in each node's or member's directory that it names.
pub(super) fn note_command(mut matches: &ArgMatches, code: ExitCode) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    let has_authority = match words[..] {
        [.., "run" | "show" | "check" | "list" | "reload"] => false,
        ["charter" | "join" | "member" | "node" | "peer" | "token", ..] => true,
        ["fsck"] => matches.get_flag("repair"),
        _ => false,
    };
    if !has_authority || code == Exit::Usage.into() {
        return;
    }
    let values = |id| matches.try_get_raw(id).ok().flatten().into_iter().flatten();
    let token =
        values("token").next().map(|token| token.to_string_lossy().into_owned()).filter(|token| !token.is_empty());
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    let subjects = arguments
        .filter(|argument| {
            !words.contains(&&**argument) && token.as_ref().is_none_or(|token| !argument.ends_with(token))
        })
        .collect();
    let name = ["SUDO_USER", "USER"]
        .iter()
        .find_map(|name| std::env::var(name).ok())
        .map(|name| name + ", ")
        .unwrap_or_default();
    let outcome = if code == ExitCode::SUCCESS {
        "done"
    } else if code == Exit::Partly.into() {
        "partly"
    } else {
        "failed"
    };
    let act = [Act {
        by: format!("user {name}uid {}", rustix::process::getuid().as_raw()),
        act: words.join(" "),
        outcome,
        subjects,
    }];
    let cloned = ["from", "to"].into_iter().filter(|_| words == ["node", "clone"]);
    let named = ["dir", "member", "out"].into_iter().chain(cloned).flat_map(values).map(Path::new);
    for dir in BTreeSet::from_iter(named.filter(|dir| dir.join("node.toml").exists() || dir.join("root.key").exists()))
    {
        if let Err(error) = audit::append(dir, input::now(), &act, true) {
            print::warning(&format!("this was not written to the audit log in {}: {error}", dir.display()));
        }
    }
}
