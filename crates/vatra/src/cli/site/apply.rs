//! `vatra site apply`: writes the entries in which the site differs from its file, with one request for each.

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;
use serde::Serialize;
use vatra_api_types::routes::{PutSource, PutSubscription, RemoveSource, RemoveSubscription};
use vatra_api_types::{
    EntryDiff, EntryState, FieldDiff, SiteDeclaration, SiteEntryKind, SourceName, SourceRequest,
    SubscriptionName, SubscriptionRequest,
};
use vatra_client::Error;

use super::{compare, describe_field, pause, read, report_invalid, with_remedy};
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// The site file.
    file: PathBuf,
    /// Also remove the entries that the file does not declare, except the last pager, those that are behind, and the subscriptions of clients.
    #[arg(long)]
    prune: bool,
    /// Also replace the declared sinks and sources that are paused after a restore or revocation, which resumes them.
    #[arg(long)]
    approve: bool,
}

/// What has happened to an entry that differed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Outcome {
    Added,
    Replaced,
    Removed,
    /// No request was sent.
    Skipped,
    Failed,
}

/// One item of the output with `--json`.
#[derive(Serialize)]
struct Change {
    kind: SiteEntryKind,
    name: String,
    outcome: Outcome,
    fields: Vec<FieldDiff>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

/// The progress of one run.
struct Run<'a> {
    api: &'a Api,
    out: &'a mut Printer,
    changes: Vec<Change>,
    /// The exit code for a failure after which every request would only wait for its timeout.
    stopped: Option<Exit>,
}

pub(super) fn run(args: &ApplyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let Some(declaration) = read(&args.file) else {
        return Ok(Exit::Usage);
    };
    if args.prune && declaration.is_empty() {
        return Err(usage(
            "the file declares nothing, so --prune would empty the site; check the file",
        ));
    }

    let api = target.connect()?;
    let mut diff = compare(&declaration, &api)?;
    ensure!(
        diff.has_quorum,
        "this node cannot reach a majority of its site, so nothing was changed; start the site's other nodes, and try again"
    );
    if report_invalid(&declaration, &diff) {
        return Ok(Exit::Usage);
    }

    let mut run = Run {
        api: &api,
        out,
        changes: Vec::new(),
        stopped: None,
    };

    // If the run is interrupted, the site needs its pagers most.
    diff.items.sort_by_key(|item| !item.pager);
    for item in &diff.items {
        run.write(item, &declaration.requests, args.approve);
    }

    let mut obstacle = None;
    if !run.is_complete() {
        // An old entry may still stand in for the one that has failed.
        obstacle = Some("it is pruned only if everything else has succeeded".to_owned());
    } else if args.prune && !run.changes.is_empty() {
        // Whether a pager is the last one depends on what has just been written.
        match compare(&declaration, &api) {
            Ok(current) => diff = current,
            Err(error) => obstacle = Some(format!("{error:#}")),
        }
    }

    for item in diff
        .items
        .iter()
        .filter(|it| it.state == EntryState::Undeclared)
    {
        if !args.prune {
            print::note(&format!(
                "{} {} is not in the file; only --prune removes it",
                item.kind, item.name
            ));
        } else if obstacle.is_some() {
            run.record(item, Outcome::Skipped, obstacle.clone());
        } else {
            run.remove(item);
        }
    }

    Ok(run.finish())
}

impl Run<'_> {
    /// Adds or replaces a declared entry, if it needs that.
    fn write(&mut self, item: &EntryDiff, requests: &SiteDeclaration, may_approve: bool) {
        let is_approved = item.needs_approval && may_approve;
        let pause = pause(item.paused.as_deref(), item.needs_approval).filter(|_| !is_approved);
        let pause = pause.map(|pause| format!("{pause}; {}", how_to_resume(item)));

        match item.state {
            EntryState::Undeclared | EntryState::Invalid => return,
            EntryState::NotComparable => {
                let reason = item.problem.as_ref().map(with_remedy);
                return self.record(item, Outcome::Skipped, reason);
            }
            // Replacing an entry approves it, and that must be a decision.
            EntryState::Differs if item.needs_approval && !may_approve => {
                return self.record(item, Outcome::Skipped, pause);
            }
            EntryState::Same if !is_approved => {}
            EntryState::Absent => self.send(item, Outcome::Added, |api| put(item, requests, api)),
            EntryState::Same | EntryState::Differs => {
                self.send(item, Outcome::Replaced, |api| put(item, requests, api));
            }
        }

        if let Some(pause) = pause {
            print::warning(&print::sanitize(&format!(
                "{} {}: {pause}",
                item.kind, item.name
            )));
        }
    }

    fn remove(&mut self, item: &EntryDiff) {
        if let Some(problem) = &item.problem {
            return self.record(item, Outcome::Skipped, Some(with_remedy(problem)));
        }

        let name = item.name.clone();
        self.send(item, Outcome::Removed, |api| match item.kind {
            SiteEntryKind::Source => api
                .call(RemoveSource {
                    name: SourceName(name),
                })
                .map(drop),
            _ => api
                .call(RemoveSubscription {
                    name: SubscriptionName(name),
                })
                .map(drop),
        });
    }

    fn send(
        &mut self,
        item: &EntryDiff,
        success: Outcome,
        request: impl FnOnce(&Api) -> Result<(), Error>,
    ) {
        if self.stopped.is_some() {
            let reason = "the site is unavailable; apply the file again".to_owned();
            return self.record(item, Outcome::Skipped, Some(reason));
        }

        let Err(error) = request(self.api) else {
            return self.record(item, success, None);
        };

        let mut reason = match &error {
            Error::Rejected(problem) => with_remedy(problem),
            other => other.to_string(),
        };
        if error.is_transient() {
            reason += "; the change may still take effect";
            let is_unreachable = matches!(error, Error::Unreachable { .. });
            self.stopped = Some(if is_unreachable {
                Exit::Unreachable
            } else {
                Exit::Failure
            });
        }
        self.record(item, Outcome::Failed, Some(reason));
    }

    fn record(&mut self, item: &EntryDiff, outcome: Outcome, reason: Option<String>) {
        let verb = format!("{outcome:?}").to_lowercase();
        let summary = format!("{verb} {} {}", item.kind, item.name);

        match &reason {
            Some(reason) => print::error(&print::sanitize(&format!("{summary}: {reason}"))),
            None => {
                self.line(&summary);
                for field in &item.fields {
                    self.line(&format!("    {}", describe_field(field)));
                }
            }
        }

        self.changes.push(Change {
            kind: item.kind,
            name: item.name.clone(),
            outcome,
            fields: item.fields.clone(),
            reason,
        });
    }

    /// Prints a line of progress. A closed pipe must not end the run halfway, with the exit code of a success.
    fn line(&mut self, text: &str) {
        if !self.out.is_json() {
            let _ = self.out.line(&print::sanitize(text));
        }
    }

    fn is_complete(&self) -> bool {
        self.changes.iter().all(|change| change.reason.is_none())
    }

    fn finish(mut self) -> Exit {
        if self.out.is_json() {
            let _ = self.out.json(&self.changes);
        } else if self.changes.is_empty() {
            self.line("nothing to change");
        }

        if self.is_complete() {
            Exit::Success
        } else if self.changes.iter().any(|change| change.reason.is_none()) {
            Exit::Partial
        } else {
            self.stopped.unwrap_or(Exit::Failure)
        }
    }
}

fn put(item: &EntryDiff, requests: &SiteDeclaration, api: &Api) -> Result<(), Error> {
    // An entry that somebody has added since the comparison is not overwritten.
    let replace = item.state != EntryState::Absent;
    let name = item.name.clone();
    let unknown = || Error::Usage("the node has named an entry that the file lacks".to_owned());

    if item.kind == SiteEntryKind::Source {
        let source = requests.sources.get(&name).ok_or_else(unknown)?.clone();
        let body = SourceRequest { source, replace };
        return api
            .call(PutSource {
                name: SourceName(name),
                body,
            })
            .map(drop);
    }

    let request = requests
        .subscriptions
        .get(&name)
        .ok_or_else(unknown)?
        .clone();
    let body = SubscriptionRequest { replace, ..request };
    api.call(PutSubscription {
        name: SubscriptionName(name),
        body,
    })
    .map(drop)
}

fn how_to_resume(item: &EntryDiff) -> String {
    if item.needs_approval {
        return "to resume it with the settings in the file, pass --approve".to_owned();
    }
    format!(
        "to resume it, run `vatra {} resume {}`",
        item.kind, item.name
    )
}
