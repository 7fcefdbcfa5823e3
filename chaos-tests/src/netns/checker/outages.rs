//! Compares the outages that each site reports with the faults that the harness has injected (O6).
//!
//! Each second is judged on its own, unless a fault has begun or ended too close to it.

use std::collections::BTreeSet;
use std::ops::Range;

use super::{Checker, SECOND};
use crate::netns::history::{Connectivity, Event, OutageRow, Record};

/// Time by which a record may precede a fault, because a crash is dated by the last save.
const LEAD_TIME: u64 = 5 * SECOND;
/// Time in which a node notices a fault: three seconds of silence, a health check, and the reports of its neighbours.
const DETECTION_TIME: u64 = 7 * SECOND;
/// Time after a fault in which links return. The outage lasts until they have.
const RECONNECTION_TIME: u64 = 10 * SECOND;
/// Time for which a node must have run to record that a member is missing.
const GRACE_TIME: u64 = 17 * SECOND;
/// The verbs that move the times in a node's record, or can lose its last lines.
const DISTORTING_VERBS: [&str; 3] = ["clock", "disk", "power"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    Down,
    Unknown,
}

/// The states of a run, each with the time at which it began.
struct Truth<'h>(Vec<(u64, &'h Connectivity)>);

/// The states that a run has had around one time.
struct Window<'h>(Vec<&'h Connectivity>);

impl Checker<'_> {
    pub(super) fn check_outages(&mut self, records: &[Record]) {
        let mut truth = Truth(Vec::new());
        let mut distorted = BTreeSet::<usize>::new();
        for record in records {
            match &record.event {
                Event::Connectivity(state) => truth.0.push((record.at, state)),
                Event::Step(step)
                    if DISTORTING_VERBS
                        .iter()
                        .any(|it| step.verb().starts_with(it)) =>
                {
                    distorted.extend(&step.nodes);
                }
                _ => {}
            }
        }

        for record in records {
            if let Event::Outages {
                node,
                site,
                until,
                rows,
            } = &record.event
                && !site.iter().any(|it| distorted.contains(it))
            {
                for row in rows {
                    self.check_row(&truth, *node, site, *until, row);
                }
            }
        }
    }

    /// Checks each second of `row`, and reports the first that is wrong.
    fn check_row(
        &mut self,
        truth: &Truth<'_>,
        node: usize,
        site: &[usize],
        until: u64,
        row: &OutageRow,
    ) {
        for at in (SECOND..until.saturating_sub(LEAD_TIME)).step_by(SECOND as usize) {
            let Some(expected) = truth.expected(site, &row.nodes, at) else {
                continue;
            };

            let covers = |periods: &[Range<u64>]| periods.iter().any(|it| it.contains(&at));
            let reported = if covers(&row.down) {
                State::Down
            } else if covers(&row.unknown) {
                State::Unknown
            } else {
                State::Up
            };

            self.require("O6", at, reported == expected, || {
                format!(
                    "node {node} reports {} as {reported:?}, but it was {expected:?}",
                    row.name
                )
            });
            if reported != expected {
                return;
            }
        }
    }
}

impl<'h> Truth<'h> {
    /// Returns what `site` must report about the nodes `subject` at the time `at`, if that is certain.
    fn expected(&self, site: &[usize], subject: &[usize], at: u64) -> Option<State> {
        let short = self.window(at, DETECTION_TIME)?;
        let long = self.window(at, RECONNECTION_TIME)?;

        if site.contains(subject.first()?) {
            if subject.iter().any(|node| short.always_runs(*node)) {
                return Some(State::Up);
            }
            return subject
                .iter()
                .all(|node| short.never_runs(*node))
                .then_some(State::Down);
        }

        if site.iter().all(|node| short.never_runs(*node)) {
            return Some(State::Unknown);
        }
        if long.always_connects(site, subject) {
            return Some(State::Up);
        }

        let grace = self.window(at, GRACE_TIME)?;
        let is_observed = site.iter().any(|node| grace.always_runs(*node));
        (is_observed && !short.may_connect(site, subject)).then_some(State::Down)
    }

    /// Returns the states from `before` the time `at` until shortly after it.
    fn window(&self, at: u64, before: u64) -> Option<Window<'h>> {
        let first = self
            .0
            .partition_point(|(began, _)| *began <= at.saturating_sub(before));
        let end = self
            .0
            .partition_point(|(began, _)| *began <= at + LEAD_TIME);
        let states = &self.0[first.saturating_sub(1)..end];
        (!states.is_empty()).then(|| Window(states.iter().map(|(_, state)| *state).collect()))
    }
}

impl Window<'_> {
    fn always_runs(&self, node: usize) -> bool {
        self.0.iter().all(|state| state.running.contains(&node))
    }

    fn never_runs(&self, node: usize) -> bool {
        self.0.iter().all(|state| state.stopped.contains(&node))
    }

    /// Returns whether one path between the two groups has had no fault.
    fn always_connects(&self, site: &[usize], subject: &[usize]) -> bool {
        let is_open = |link| self.0.iter().all(|state| state.open.contains(&link));
        let links = self.0[0].open.iter().copied().filter(|&(from, to)| {
            is_open((from, to))
                && is_open((to, from))
                && self.always_runs(from)
                && self.always_runs(to)
        });
        has_path(site, subject, &links.collect())
    }

    /// Returns whether a packet may have passed between the two groups, in either direction.
    fn may_connect(&self, site: &[usize], subject: &[usize]) -> bool {
        let open = self.0.iter().flat_map(|state| &state.open);
        let used = open.filter(|(from, to)| !self.never_runs(*from) && !self.never_runs(*to));
        let links = used.flat_map(|&(from, to)| [(from, to), (to, from)]);
        has_path(site, subject, &links.collect())
    }
}

fn has_path(from: &[usize], to: &[usize], links: &BTreeSet<(usize, usize)>) -> bool {
    let mut reached = BTreeSet::from_iter(from.iter().copied());
    while let Some((_, next)) = links
        .iter()
        .find(|(a, b)| reached.contains(a) && !reached.contains(b))
    {
        reached.insert(*next);
    }

    to.iter().any(|node| reached.contains(node))
}
