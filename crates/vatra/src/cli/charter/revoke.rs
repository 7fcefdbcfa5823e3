//! Which key is revoked, and where its logs end, as a running node says: for `vatra charter revoke`, which puts it into a
//! draft, and `vatra node revoke`, with which a member revokes its own nodes at once.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde_json::Value;
use vatra_model::charter::{REVOCATION_LOGS_MAX, Revocation};
use vatra_model::{EntryHash, LogId, MemberCode, NodeKey, Seq};

use super::print_draft;
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::status::text;
use crate::cli::target::Target;
use crate::founding::CharterDraft;

#[derive(Debug, Args)]
#[command(after_help = "\
What the asked node holds of the logs of that key by now stays valid, unless --keep says less. Everything past that
loses its effect at every node that has the new epoch, whenever it came there. A key that was revoked stays revoked: its
machine gets a new key with `vatra node init`.

The history of an alert (GET /api/v1/alerts/ID/history) names the log and the place of each of its changes.")]
pub(crate) struct RevokeArgs {
    /// Draft file.
    draft: PathBuf,
    #[command(flatten)]
    node: RevokedNode,
}

/// The node that is meant, and how much of it stays valid.
#[derive(Debug, Args)]
pub(in crate::cli) struct RevokedNode {
    /// Name of the node, such as lt-2, or its key.
    node: String,
    /// Keep a log only up to and including the entry in this place; LOG:none keeps nothing of it.
    #[arg(long = "keep", value_name = "LOG:SEQ", value_parser = parse_kept)]
    keep: Vec<(LogId, Option<Seq>)>,
}

fn parse_kept(text: &str) -> Result<(LogId, Option<Seq>), String> {
    let (log, seq) = text.split_once(':').ok_or("give LOG:SEQ, or LOG:none")?;
    let log = log.parse().map_err(|error| format!("{log:?} is no log: {error}"))?;
    match seq {
        "none" => Ok((log, None)),
        seq => match seq.parse() {
            Ok(seq) => Ok((log, Some(Seq(seq)))),
            Err(_) => Err(format!("{seq:?} is no place in a log: give its number, or none")),
        },
    }
}

/// A key that is to be revoked, as a running node knows it.
pub(in crate::cli) struct Found {
    pub(in crate::cli) revocation: Revocation,
    /// Whose it is; not known of a key that wrote nothing.
    pub(in crate::cli) member: Option<MemberCode>,
    held: Vec<Held>,
}

/// A log of the node as the asked one holds it.
struct Held {
    log: LogId,
    last: Option<(Seq, EntryHash)>,
}

pub(super) fn run(args: &RevokeArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut draft = CharterDraft::read(&args.draft)?;
    let found = revocation_of(&args.node, target)?;
    let key = found.revocation.key;
    draft.revoke(found.revocation.clone())?;
    draft.replace(&args.draft)?;
    if !out.is_json() {
        // What the draft says now, which may be less than was asked for.
        let drafted = draft.revocations().iter().find(|revocation| revocation.key == key);
        found.print(drafted.unwrap_or(&found.revocation), out)?;
    }
    print_draft(&draft, out)
}

/// Asks a running node which key is meant and how far it holds its logs.
pub(in crate::cli) fn revocation_of(args: &RevokedNode, target: &Target) -> anyhow::Result<Found> {
    let api = target.connect()?;
    let mut found = logs_of(&api, &args.node)?;
    for (log, seq) in &args.keep {
        let Some(known) = found.held.iter_mut().find(|held| held.log == *log) else {
            return Err(usage(format!("--keep {log}: the node that was asked holds no such log by {}", args.node)));
        };
        known.last = match seq {
            Some(seq) => last_of(&api.get(&format!("/api/v1/logs?log={log}&seq={seq}"))?["logs"][0])?,
            None => None,
        };
    }
    let last_valid = found.held.iter().filter_map(|held| held.last.map(|(seq, hash)| (held.log, seq, hash)));
    let last_valid: Vec<_> = last_valid.collect();
    anyhow::ensure!(
        last_valid.len() <= REVOCATION_LOGS_MAX,
        "{} has {} logs, and a revocation names {REVOCATION_LOGS_MAX} at most; give up some with --keep LOG:none",
        args.node,
        last_valid.len()
    );
    found.revocation.last_valid = last_valid;
    Ok(found)
}

impl Found {
    /// Tells how much of each log stays valid by what was written down in the end.
    pub(in crate::cli) fn print(&self, written: &Revocation, out: &mut Printer) -> anyhow::Result<()> {
        print::hint("if the node held a sealing key, its member must replace that too: `vatra member rekey`");
        let rows = self.held.iter().map(|held| {
            let kept = written.last_valid.iter().find(|(log, _, _)| *log == held.log);
            let kept = kept.map_or_else(|| "nothing".to_owned(), |(_, seq, _)| format!("0 to {seq}"));
            vec![held.log.to_string(), kept]
        });
        out.line(&format!("revokes node key {}; of its logs stay valid:", written.key))?;
        out.table(&["log", "entries"], rows.collect())?;
        if self.held.is_empty() {
            print::hint("the node that was asked holds no log of this key, so nothing of it stays valid");
        }
        Ok(())
    }
}

/// A node by its name or key, and the logs of it that the asked one holds.
fn logs_of(api: &Api, node: &str) -> anyhow::Result<Found> {
    let named: Option<NodeKey> = node.parse().ok();
    let (answer, status) = (api.get("/api/v1/logs")?, api.get("/api/v1/status")?);
    let list = |value: &Value| value.as_array().cloned().context("the node's answer lacks a list");
    let logs = list(&answer["logs"])?;
    let mut known: BTreeMap<String, (String, String)> = BTreeMap::new();
    // After a change of its key a node has the same name: the revoked one counts if there is no other.
    let is_present = |log: &&Value| log["ended"].is_null();
    let has_present = logs.iter().filter(is_present).any(|log| text(log, "name") == node);
    for log in logs.iter().filter(|log| named.is_some() || !has_present || is_present(log)) {
        known.insert(text(log, "node"), (text(log, "name"), text(log, "member")));
    }
    // Some have written nothing yet.
    for member in list(&status["members"])? {
        for node in list(&member["nodes"])? {
            known.entry(text(&node, "node")).or_insert((text(&node, "name"), text(&member, "member")));
        }
    }
    known.retain(|key, (name, _)| named.map_or(name == node, |named| *key == named.to_string()));
    let (key, whose) = match (known.len(), named) {
        (0, Some(key)) => (key, None),
        (0, None) => {
            return Err(usage(format!(
                "no node named {node:?} is known to the one that was asked; if that has no link yet, wait for one, or give the key"
            )));
        }
        (1, _) => {
            let (key, whose) = known.pop_first().context("there is one")?;
            (key.parse().context("the node's answer has a key that is none")?, Some(whose))
        }
        _ => {
            let keys: Vec<String> = known.into_keys().collect();
            return Err(usage(format!("several keys have the name {node:?}; give one of them: {}", keys.join(", "))));
        }
    };
    let of_key = logs.iter().filter(|log| text(log, "node") == key.to_string());
    let held = of_key.map(|log| {
        let id = text(log, "log").parse().context("the node's answer has a log without a name")?;
        Ok(Held { log: id, last: last_of(log)? })
    });
    let held = held.collect::<anyhow::Result<_>>()?;
    let name = whose.as_ref().map(|(name, member)| format!("{name} of {member}"));
    let member = whose.map(|(_, member)| member.parse()).transpose().context("the node's answer has no member")?;
    let revocation = Revocation { key, name: name.unwrap_or_default(), only_of: None, last_valid: Vec::new() };
    Ok(Found { revocation, member, held })
}

fn last_of(log: &Value) -> anyhow::Result<Option<(Seq, EntryHash)>> {
    let last = &log["last"];
    if last.is_null() {
        return Ok(None);
    }
    let seq = last["seq"].as_u64().context("the node's answer has an entry without its place")?;
    let hash = text(last, "hash").parse().context("the node's answer has an entry without its hash")?;
    Ok(Some((Seq(seq), hash)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_a_place_or_nothing() {
        let log = LogId([7; 16]);
        assert_eq!(parse_kept(&format!("{log}:12")), Ok((log, Some(Seq(12)))));
        assert_eq!(parse_kept(&format!("{log}:none")), Ok((log, None)));
        for wrong in [log.to_string(), format!("{log}:"), format!("{log}:-1"), "xy:3".to_owned()] {
            assert!(parse_kept(&wrong).is_err(), "{wrong}");
        }
    }
}
