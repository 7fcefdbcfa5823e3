//! Checks of how faults end: what consumers hold, what sinks repeat, who is paged, and what nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use vatra_sim::scenario::format::quantity::Span;

use super::{Checker, NodeObservations, SECOND};
use crate::netns::history::{Comparison, Event, Page, Record, Recovery, Verb, Write, first_mark};
use crate::netns::sinks::HOOK;

/// Time that a site without faults may take to deliver a change, and to record that at all its nodes.
const RECORDING_TIME: u64 = 10 * SECOND;
/// Time after a fault in which links return and nodes catch up.
const RECOVERY_TIME: u64 = 10 * SECOND;
/// The same after attempts to deliver have failed. It includes the longest backoff of a sink.
const RETRY_TIME: u64 = 45 * SECOND;
/// Age of a change at which its delivery shows that a sink has a backlog.
const LATE_TIME: u64 = 5 * SECOND;
/// Time after which a pager knows of an answer that its node has.
const ANSWER_TIME: u64 = 3 * SECOND;
/// The verbs that disturb no delivery.
const HARMLESS_VERBS: [&str; 8] = [
    "backup",
    "bundle",
    "check",
    "erase",
    "import",
    "maintenance",
    "snapshot_disk",
    "write",
];

/// The observations about the sinks of one site.
#[derive(Default)]
pub(super) struct SiteObservations<'h> {
    /// The time of the first message to each sink about each alert since its last change.
    posts: BTreeMap<(&'h str, u64), u64>,
    /// The events that have opened or escalated pages.
    openings: Vec<&'h Page>,
    /// The last event of each page that is open, by subject.
    open_pages: BTreeMap<&'h str, &'h Page>,
    /// Whether the outcome has been recorded. The officer then changes alerts in ways that the history does not show.
    has_recovered: bool,
}

/// Returns the periods in which the steps of a run may affect delivery, ordered by their start.
pub(super) fn disturbances(records: &[Record]) -> Vec<Range<u64>> {
    let mut periods = Vec::new();
    for record in records {
        let Event::Step(step) = &record.event else {
            continue;
        };

        let verb = step.verb();
        if HARMLESS_VERBS.contains(&verb) {
            continue;
        }

        let recovery = if verb == "webhook" {
            RETRY_TIME
        } else {
            RECOVERY_TIME
        };
        let end_ms = step.to_ms.filter(|_| step.heals);
        let end = end_ms.map_or(u64::MAX, |ms| ms * 1_000 + recovery);
        periods.push(step.from_ms * 1_000..end);
    }

    periods
}

impl<'h> Checker<'h> {
    fn site(&mut self, node: usize) -> &mut SiteObservations<'h> {
        self.sites.entry(node / self.site_size).or_default()
    }

    pub(super) fn writes_to(&self, alert: u64) -> impl Iterator<Item = &'h Write> {
        let writes = self.writes.values().map(|(write, _)| *write);
        writes.filter(move |write| write.alert == alert)
    }

    /// Checks that a consumer has ended with exactly what the node lists (S8).
    pub(super) fn check_consumer(&mut self, at: u64, node: usize, comparison: &Comparison) {
        let Comparison {
            consumer,
            held,
            listed,
            is_reset,
        } = comparison;

        let is_required = |line: &&String| {
            let write = first_mark(line).and_then(|mark| self.writes.get(&mark));
            let is_excused =
                |write: &Write| self.has_lost_change(write.alert) || self.is_lost(write);
            *is_reset || !write.is_some_and(|(write, _)| is_excused(write))
        };
        let extra = Vec::from_iter(held.difference(listed).filter(is_required));
        let missing = Vec::from_iter(listed.difference(held).filter(is_required));

        self.require("S8", at, extra.is_empty() && missing.is_empty(), || {
            let mut message = format!(
                "stale: the {consumer} of node {node} has {} items that are not listed, and lacks {}",
                extra.len(),
                missing.len()
            );
            for (verb, lines) in [("has", extra), ("lacks", missing)] {
                for line in lines.iter().take(3) {
                    message += &format!("\n{verb} {line}");
                }
            }
            message
        });
    }

    /// Returns whether the edit `write` was destroyed with its store before another node had it. Not even an erasure of its
    /// alert can then withdraw the indicator that it has added.
    fn is_lost(&self, write: &Write) -> bool {
        let intact_since = self.nodes[write.node].intact_since;
        let has_survived = |(index, node): (usize, &NodeObservations<'_>)| {
            let seen = node.marks.get(&write.mark);
            seen.is_some_and(|(_, last)| index != write.node || *last >= intact_since)
        };

        write.verb == Verb::Update
            && write.began < intact_since
            && !self.nodes.iter().enumerate().any(has_survived)
    }

    /// Returns whether a change to `alert` may have existed only in a store that was destroyed.
    fn has_lost_change(&self, alert: u64) -> bool {
        let is_shown = |mark| !self.holders(alert, mark).0.is_empty();
        let mut erasures = self.writes_to(alert).filter(|it| it.verb == Verb::Erase);
        if erasures.any(|erasure| self.must_survive(erasure)) {
            return false;
        }

        self.writes_to(alert).any(|write| {
            let is_rejected = write.status != 0 && !write.is_acknowledged();
            let is_destroyed = write.began < self.nodes[write.node].intact_since;
            let has_effect = match write.verb {
                Verb::Erase => !is_shown(alert),
                _ => is_shown(write.mark),
            };
            is_destroyed && !is_rejected && !has_effect
        })
    }

    /// Checks that a message to `sink` does not repeat an old alert (S14).
    ///
    /// The manual allows a sink to repeat what a node had not recorded, or what a node lacked when it took over. Neither
    /// applies once the site has had [`RECORDING_TIME`] without a fault.
    pub(super) fn check_post(&mut self, at: u64, node: usize, sink: &'h str, alert: u64) {
        let site = self.site(node);
        let previous = site.posts.get(&(sink, alert)).copied();
        if site.has_recovered {
            return;
        }

        let writes = self.writes_to(alert).map(|write| write.began);
        let changed_at = writes.filter(|began| *began < at).max().unwrap_or(0);

        // A fault has an effect for as long as a sink works off the backlog that it has left. Repetitions are no backlog,
        // or an endless series of them would excuse itself.
        let is_news = previous.is_none_or(|previous| previous <= changed_at);
        if is_news {
            self.site(node).posts.insert((sink, alert), at);
        }

        let is_disturbed = |period: &&mut Range<u64>| period.contains(&at);
        if is_news
            && at - changed_at > LATE_TIME
            && let Some(period) = self.disturbances.iter_mut().find(is_disturbed)
        {
            period.end = period.end.max(at + LATE_TIME);
        }

        let Some(previous) = previous else {
            return;
        };

        // This sink gets every change, so its first message after one is no repetition, however late it is.
        let is_new =
            |write: &Write| write.is_acknowledged() && (previous..at).contains(&write.began);
        if sink == HOOK && self.writes_to(alert).any(is_new) {
            return;
        }

        let recorded_at = self.end_of_first_calm(previous.max(changed_at));

        self.require("S14", at, at < recorded_at, || {
            let age = Span(at - previous).readable();
            format!("the sink \"{sink}\" got mark-{alert} again after {age}, although it has not changed")
        });
    }

    /// Returns the first time after `from` at which no fault has had an effect for [`RECORDING_TIME`].
    fn end_of_first_calm(&self, from: u64) -> u64 {
        let mut calm_since = from;
        for period in &self.disturbances {
            if period.start >= calm_since.saturating_add(RECORDING_TIME) {
                break;
            }
            calm_since = calm_since.max(period.end);
        }

        calm_since.saturating_add(RECORDING_TIME)
    }

    /// Checks that `node` does not announce an alert of which it has the acknowledgement (S15).
    pub(super) fn check_page(&mut self, at: u64, node: usize, page: &'h Page) {
        let site = self.site(node);
        if page.is_closed {
            site.open_pages.remove(&*page.subject);
            return;
        }
        site.openings.push(page);
        site.open_pages.insert(&page.subject, page);

        let Some(alert) = page.announces else {
            return;
        };
        let answered_at = self.nodes[node].answered.get(&(alert, &*page.member));
        let age = answered_at.map_or(0, |answered_at| at - answered_at);
        self.require("S15", at, age < ANSWER_TIME, || {
            let age = Span(age).readable();
            format!("node {node} paged about mark-{alert}, {age} after it had the acknowledgement")
        });
    }

    /// Checks that a node is healthy (L5), and that its site has paged about what waits for an answer (S15).
    pub(super) fn check_recovery(&mut self, at: u64, node: usize, recovery: &Recovery) {
        self.exercised.extend(["L5", "O5"]);
        self.site(node).has_recovered = true;
        for (code, message) in recovery.needed_actions() {
            self.require("L5", at, false, || {
                format!("node {node} still reports {code}: {message}")
            });
        }

        let openings = self.site(node).openings.clone();
        let named = BTreeSet::from_iter(openings.iter().flat_map(|it| it.headline.split(' ')));

        // A shared page names only its first alert.
        let open_pages = &self.site(node).open_pages;
        let has_shared_page = open_pages
            .values()
            .any(|page| page.is_shared && page.headline.contains("EXTREME"));
        for code in &recovery.unanswered {
            self.require(
                "S15",
                at,
                has_shared_page || named.contains(&**code),
                || format!("node {node} lists the extreme alert {code}, but nobody was paged"),
            );
        }

        for alert in &recovery.uncleared {
            self.require("S15", at, false, || {
                format!("node {node} lists the removal of {alert}, which the desk has cleared")
            });
        }
    }

    /// Checks that the site of `node` has closed every page (L5).
    pub(super) fn check_pages_closed(&mut self, at: u64, node: usize) {
        for page in self.site(node).open_pages.clone().into_values() {
            self.require("L5", at, false, || {
                format!(
                    "the list is empty, but this page is open: {}",
                    page.headline
                )
            });
        }
    }
}
