//! The periods of an outage report that no node of the site has observed.

use std::cmp::Reverse;

use vatra_api_types::{OutageReport, OutageScope, UnknownPeriod};

use super::rows::{minutes, span};
use crate::cli::status::format_time;

/// Maximum number of periods that a report names. The shorter ones are summed up.
const NAMED_MAX: usize = 10;
/// Minimum length of a period, in milliseconds. A shorter one is a difference between clocks, and hides no outage.
const LENGTH_MIN_MS: u64 = 1_000;

/// Returns the time since the record began that no node has observed, in milliseconds.
pub(super) fn unobserved_ms(report: &OutageReport) -> u64 {
    let mut gaps = periods(report);
    gaps.retain(|period| !precedes_record(report, period));
    gaps.iter().map(length_ms).sum()
}

/// Returns a sentence for each period in which the record is missing or incomplete.
pub(super) fn describe(report: &OutageReport) -> Vec<String> {
    let mut named = periods(report);
    let mut sentences = Vec::new();

    // A new site has lost nothing, so the time before its record is not a gap.
    if named.first().is_some_and(|it| precedes_record(report, it)) {
        named.remove(0);
        let time = format_time(report.complete_since);
        sentences.push(format!("The record begins at {time} UTC."));
    } else if report.complete_since >= report.since.plus(LENGTH_MIN_MS) {
        let time = minutes(report.complete_since);
        sentences.push(format!("The record is incomplete before {time} UTC."));
    }

    named.sort_by_key(|period| Reverse(length_ms(period)));
    let shorter = named.split_off(named.len().min(NAMED_MAX));
    named.sort_by_key(|period| period.from);

    let nobody = if report.silent_nodes.is_empty() {
        "No node of this site"
    } else {
        "No node that answered"
    };
    for period in &named {
        sentences.push(format!(
            "{nobody} has a record of the {} from {} to {} UTC. Outages and late alerts of that time may be missing.",
            span(length_ms(period)),
            format_time(period.from),
            format_time(period.until)
        ));
    }
    if !shorter.is_empty() {
        let total = span(shorter.iter().map(length_ms).sum());
        sentences.push(format!(
            "The record lacks another {total} in shorter periods, which `vatra outages --json` lists."
        ));
    }

    sentences
}

/// Returns the unobserved periods, ordered by their start. The site's own downtime is not among them: it is an outage.
fn periods(report: &OutageReport) -> Vec<UnknownPeriod> {
    let rows = report.availability.iter();
    let site = rows.filter(|it| it.scope == OutageScope::Site);
    let unknown = site.flat_map(|it| it.unknown.iter().copied());
    Vec::from_iter(unknown.filter(|it| length_ms(it) >= LENGTH_MIN_MS))
}

/// Returns whether `period` is the part of the report that lies before the first entry of the record.
fn precedes_record(report: &OutageReport, period: &UnknownPeriod) -> bool {
    let start = report.complete_since.min(report.until);
    period.from == report.since && period.until.0.abs_diff(start.0) < LENGTH_MIN_MS
}

fn length_ms(period: &UnknownPeriod) -> u64 {
    period.until.0.saturating_sub(period.from.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::outages::html::page;
    use crate::cli::outages::rows::caveats;
    use crate::cli::outages::rows::tests::example;

    /// Returns a report whose site is unknown in `gaps`, which are in seconds from its start.
    fn report_with(gaps: impl IntoIterator<Item = (u64, u64)>) -> OutageReport {
        let mut report = example();
        for (from, until) in gaps {
            report.availability[0].unknown.push(UnknownPeriod {
                from: report.since.plus(from * 1_000),
                until: report.since.plus(until * 1_000),
            });
        }
        report
    }

    #[test]
    fn time_that_a_restore_has_lost_is_named_in_every_form_of_the_report() {
        assert!(describe(&example()).is_empty());

        let mut report = report_with([(0, 3_600), (3_622, 3_778)]);
        report.complete_since = report.since.plus(3_600_000);
        let lost = "No node of this site has a record of the 2 min 36 s from 2026-12-03 01:00:22 to 2026-12-03 01:02:58 \
                    UTC. Outages and late alerts of that time may be missing.";

        let sentences = describe(&report);
        assert_eq!(sentences.len(), 2, "{sentences:?}");
        assert!(caveats(&report).iter().any(|it| it == lost));

        let page = page(&report);
        assert!(page.contains(lost), "{page}");
        assert!(page.contains("<b>2 min 36 s</b> <span>without a record"));
    }

    #[test]
    fn time_before_the_record_of_a_new_site_is_not_a_gap() {
        let mut report = report_with([(0, 3_600)]);
        assert_eq!(unobserved_ms(&report), 3_600_000);

        report.complete_since = report.since.plus(3_600_000);
        assert_eq!(unobserved_ms(&report), 0);
        assert_eq!(
            describe(&report),
            ["The record begins at 2026-12-03 01:00:00 UTC."]
        );
    }

    #[test]
    fn silent_node_may_have_the_missing_time_and_discarded_events_are_mentioned() {
        let mut report = report_with([(60, 120)]);
        report.silent_nodes.push("kyiv-2".to_owned());
        report.complete_since = report.since.plus(3_600_000);

        let sentences = describe(&report);
        assert_eq!(
            sentences[0],
            "The record is incomplete before 2026-12-03 01:00 UTC."
        );
        assert!(sentences[1].starts_with("No node that answered has"));
    }

    #[test]
    fn only_the_longest_periods_are_named() {
        let sentences = describe(&report_with((1..=12).map(|n| (n * 60, n * 61))));
        assert_eq!(sentences.len(), NAMED_MAX + 1);
        assert!(sentences[0].contains("the 3 s from"), "{sentences:?}");
        assert!(sentences[NAMED_MAX].contains("another 3 s"));
    }
}
