//! Import statistics and per-item diagnostics.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use serde_json::{Value, json};
use vatra_formats::import::OWN_ALERT;

use super::batch::{ItemRef, LineOutcome};
use crate::cli::exit::Exit;
use crate::cli::hints;
use crate::cli::print::{self, Printer};

/// Maximum number of problems, and of delisted alerts, in the JSON summary. Standard error receives every problem.
const LISTED_MAX: usize = 1000;
/// Maximum number of delisted alerts that are named in the human-readable note.
const DELISTED_SHOWN_MAX: usize = 20;

/// Key under which the importer counts invalid indicators among the unmapped objects.
const INVALID_INDICATOR: &str = "invalid indicator";

/// Outcome counts and problems for the items of one file.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) bar: ProgressBar,
    pub(super) new: usize,
    pub(super) updated: usize,
    pub(super) withdrawn: usize,
    pub(super) unchanged: usize,
    rejected: usize,
    /// Number of items that were skipped because their source has not published them.
    unpublished: usize,
    /// Number of items that were skipped because their alerts had ended or were erased.
    skipped: usize,
    /// Number of items that were skipped because this federation had exported them.
    returned: usize,
    /// Number of items whose local edits took precedence over the source, including items rejected with a conflict.
    kept: usize,
    /// Distinct hints for the reported problems.
    remedies: BTreeSet<String>,
    problems: Vec<Value>,
    /// External IDs of active alerts that the source's catalogue no longer lists.
    pub(super) delisted: Vec<String>,
    /// Number of source objects that were not mapped to any alert, by object type.
    unmapped: BTreeMap<String, usize>,
    /// Number of values that blocklists with the default settings omit, by reason.
    pub(super) not_blocked: BTreeMap<String, usize>,
}

impl Tally {
    pub(super) fn new(bar: ProgressBar) -> Tally {
        Tally {
            bar,
            new: 0,
            updated: 0,
            withdrawn: 0,
            unchanged: 0,
            rejected: 0,
            unpublished: 0,
            skipped: 0,
            returned: 0,
            kept: 0,
            remedies: BTreeSet::new(),
            problems: Vec::new(),
            delisted: Vec::new(),
            unmapped: BTreeMap::new(),
            not_blocked: BTreeMap::new(),
        }
    }

    /// Records the node's result for one item.
    pub(super) fn record(&mut self, item: &ItemRef, outcome: LineOutcome) {
        match outcome {
            LineOutcome::Created => self.new += 1,
            LineOutcome::Unchanged => self.unchanged += 1,
            LineOutcome::Returned => self.returned += 1,
            LineOutcome::Skipped => {
                self.skipped += 1;
                let remedy = "to publish an ended item again, use `vatra alert publish --republish --external-id ID`";
                self.remedies.insert(remedy.to_owned());
            }
            LineOutcome::Updated { kept } => {
                self.updated += 1;
                if !kept.is_empty() {
                    self.record_kept(item, kept);
                }
            }
            // The alert is closed or belongs to another member, so the local state takes precedence.
            LineOutcome::Rejected(error) if error.status() == Some(409) => {
                self.kept += 1;
                self.reject(
                    item,
                    &format!("not updated: {error}"),
                    hints::for_error(&error),
                );
            }
            LineOutcome::Rejected(error) => {
                self.reject(item, &error.to_string(), hints::for_error(&error))
            }
        }
    }

    /// Reports the `fields` of an updated alert that kept their local value.
    fn record_kept(&mut self, item: &ItemRef, fields: Vec<String>) {
        self.kept += 1;

        let (label, edits): (Vec<String>, Vec<String>) =
            fields.into_iter().partition(|field| field == "tlp");
        if !label.is_empty() {
            let remedy = "to lower a label, an operator runs `vatra alert readdress`";
            self.warn(
                item,
                "kept the stricter tlp, because an import cannot lower a label",
                remedy,
            );
        }
        if !edits.is_empty() {
            self.report(item, &format!("kept local changes to {}", edits.join(", ")));
        }
    }

    /// Records the importer's counts of the source objects that yielded no item.
    pub(super) fn add_unmapped(&mut self, mut counts: BTreeMap<String, usize>) {
        self.returned += counts.remove(OWN_ALERT).unwrap_or(0);
        self.unmapped = counts;
    }

    pub(super) fn reject(&mut self, item: &ItemRef, problem: &str, remedy: Option<String>) {
        self.rejected += 1;
        self.remedies.extend(remedy);
        self.report(item, problem);
    }

    /// Counts an item that its source has not published. This does not affect the exit code.
    pub(super) fn skip_unpublished(&mut self, remedy: Option<String>) {
        self.unpublished += 1;
        self.remedies.extend(remedy);
    }

    /// Reports a problem with an item without changing any count.
    pub(super) fn warn(&mut self, item: &ItemRef, problem: &str, remedy: &str) {
        self.remedies.insert(remedy.to_owned());
        self.report(item, problem);
    }

    fn report(&mut self, item: &ItemRef, problem: &str) {
        let location = item.location.to_string();
        let id = item.external_id.as_str();

        // NDJSON items without an external ID get a generated `line:` ID, which would mean nothing to the user.
        let label = if id.is_empty() || id.starts_with("line:") {
            location.clone()
        } else {
            format!("{location} ({id})")
        };
        self.bar
            .suspend(|| print::error(&format!("{label}: {problem}")));

        if self.problems.len() < LISTED_MAX {
            self.problems
                .push(json!({"location": location, "external_id": id, "problem": problem}));
        }
    }

    pub(super) fn imported(&self) -> usize {
        self.new + self.updated + self.withdrawn + self.unchanged + self.skipped + self.returned
    }

    pub(super) fn as_json(&self, dry_run: bool) -> Value {
        json!({
            "new": self.new, "updated": self.updated, "withdrawn": self.withdrawn, "unchanged": self.unchanged,
            "rejected": self.rejected, "kept": self.kept, "delisted": self.delisted.iter().take(LISTED_MAX).collect::<Vec<_>>(),
            "unpublished": self.unpublished, "skipped": self.skipped + self.returned,
            "left_out": self.unmapped, "problems": self.problems, "dry_run": dry_run,
            "not_blocked": self.not_blocked,
        })
    }

    pub(super) fn print(&self, dry_run: bool, out: &mut Printer) -> anyhow::Result<()> {
        if out.is_json() {
            out.json(&self.as_json(dry_run))?;
        } else {
            out.line(&self.summary(dry_run))?;
        }
        self.print_notes();
        Ok(())
    }

    /// Prints what was not imported, and the suggested next steps, to standard error.
    pub(super) fn print_notes(&self) {
        let unmapped = self
            .unmapped
            .iter()
            .filter(|(kind, _)| *kind != INVALID_INDICATOR);
        let types: Vec<String> = unmapped
            .map(|(kind, count)| format!("{count} {kind}"))
            .collect();
        if !types.is_empty() {
            print::note(&format!("not mapped to any alert: {}", types.join(", ")));
        }

        if !self.not_blocked.is_empty() {
            let reasons = Vec::from_iter(
                self.not_blocked
                    .iter()
                    .map(|(reason, count)| format!("{count} ({reason})")),
            );
            print::note(&format!(
                "values that blocklists omit by default: {}",
                reasons.join(", ")
            ));
        }

        if !self.delisted.is_empty() {
            let ids = self
                .delisted
                .iter()
                .take(DELISTED_SHOWN_MAX)
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(", ");

            let omitted = self.delisted.len().saturating_sub(DELISTED_SHOWN_MAX);
            let more = if omitted > 0 {
                format!(" and {omitted} more")
            } else {
                String::new()
            };
            print::note(&format!(
                "no longer in the catalogue but still active: {ids}{more}"
            ));
            print::hint("review these alerts, then withdraw them with `vatra alert cancel`");
        }

        for remedy in &self.remedies {
            print::hint(remedy);
        }
    }

    pub(super) fn summary(&self, dry_run: bool) -> String {
        let optional = |count: usize, outcome: &str| {
            if count > 0 {
                format!(", {count} {outcome}")
            } else {
                String::new()
            }
        };

        let omitted = optional(self.skipped, "skipped as ended or erased")
            + &optional(self.returned, "skipped as this federation's own")
            + &optional(self.unpublished, "skipped as unpublished")
            + &optional(self.rejected, "rejected")
            + &optional(
                self.unmapped.get(INVALID_INDICATOR).copied().unwrap_or(0),
                "invalid indicator(s) left out",
            );
        if dry_run {
            return format!("{} valid{omitted}; dry run, nothing was sent", self.new);
        }

        let withdrawn = optional(self.withdrawn, "withdrawn");
        format!(
            "{} new, {} updated{withdrawn}, {} unchanged{omitted}",
            self.new, self.updated, self.unchanged
        )
    }

    pub(super) fn exit(&self) -> Exit {
        match (self.imported() + self.kept, self.rejected + self.kept) {
            (_, 0) => Exit::Success,
            (0, _) => Exit::Failure,
            _ => Exit::Partial,
        }
    }
}
