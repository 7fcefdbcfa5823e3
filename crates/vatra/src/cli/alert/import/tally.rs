//! Presentation of the report of an import.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use serde_json::json;
use vatra_api_types::{ImportNotice, ImportReport, NoticeKind};

use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};

/// Maximum number of problems in the JSON summary. Standard error receives every problem.
const LISTED_MAX: usize = 1000;

/// The sum of the reports for one file.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) bar: ProgressBar,
    report: ImportReport,
    /// Distinct hints for the reported problems.
    remedies: BTreeSet<String>,
    /// Number of values that blocklists with the default settings omit, by reason.
    pub(super) not_blocked: BTreeMap<String, usize>,
}

impl Tally {
    pub(super) fn new(bar: ProgressBar) -> Tally {
        Tally {
            bar,
            report: ImportReport::default(),
            remedies: BTreeSet::new(),
            not_blocked: BTreeMap::new(),
        }
    }

    /// Adds the report for some items, and prints its problems.
    pub(super) fn add(&mut self, report: ImportReport) {
        self.report.counts.add(report.counts);
        self.report.left_out.extend(report.left_out);

        for notice in report.problems {
            self.bar.suspend(|| print_notice(&notice));
            self.remedies.extend(notice.remedy.clone());
            if self.report.problems.len() < LISTED_MAX {
                self.report.problems.push(notice);
            }
        }
    }

    pub(super) fn imported(&self) -> u64 {
        let counts = self.report.counts;
        counts.new + counts.updated + counts.withdrawn + counts.unchanged + counts.skipped
    }

    /// Prints the summary, and writes what was not imported and the suggested next steps to standard error.
    pub(super) fn print(&self, dry_run: bool, out: &mut Printer) -> anyhow::Result<()> {
        let counts = self.report.counts;
        if out.is_json() {
            let mut summary = json!(self.report);
            summary["dry_run"] = json!(dry_run);
            summary["not_blocked"] = json!(self.not_blocked);
            out.json(&summary)?;
        } else if dry_run {
            out.line(&format!(
                "{} valid{}; dry run, nothing was sent",
                counts.new,
                counts.exceptions()
            ))?;
        } else {
            out.line(&counts.to_string())?;
        }

        let reasons = self
            .not_blocked
            .iter()
            .map(|(reason, count)| (format!("({reason})"), *count));
        print::counts("not mapped to any alert", &self.report.left_out);
        print::counts("values that blocklists omit by default", &reasons.collect());
        for remedy in &self.remedies {
            print::hint(remedy);
        }

        Ok(())
    }

    pub(super) fn exit(&self) -> Exit {
        let counts = self.report.counts;
        match (self.imported(), counts.rejected + counts.kept) {
            (_, 0) => Exit::Success,
            (0, _) => Exit::Failure,
            _ => Exit::Partial,
        }
    }
}

fn print_notice(notice: &ImportNotice) {
    let ImportNotice {
        location,
        external_id,
        problem,
        ..
    } = notice;

    // NDJSON items without an external ID get a generated `line:` ID, which would mean nothing to the user.
    let text = if external_id.is_empty() || external_id.starts_with("line:") {
        format!("{location}: {problem}")
    } else {
        format!("{location} ({external_id}): {problem}")
    };

    match notice.kind {
        NoticeKind::Skipped => print::note(&text),
        NoticeKind::Rejected => print::error(&text),
        _ => print::warning(&text),
    }
}
