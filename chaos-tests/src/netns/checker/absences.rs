//! Checks that a maintenance window silences only what it announces (S15).
//!
//! While all other members are away, a desk must be paged about each extreme alert of its own, and about the isolation once
//! every window has ended. A deadline counts only if no other fault is in effect until then.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use vatra_sim::scenario::format::Scenario;

use super::recovery::disturbances;
use super::{Checker, SECOND};
use crate::netns::clients::severity;
use crate::netns::history::{Event, Record, Verb};
use crate::netns::sinks::DESK_NODES_MIN;

/// Time without any other member after which a desk is paged.
const ISOLATION_TIME: u64 = 30 * SECOND;
/// Time in which a site notices that its links are dead.
const DETECTION_TIME: u64 = 5 * SECOND;
/// Time that a page may take.
const PAGING_TIME: u64 = 10 * SECOND;
/// The verbs that take nodes away.
const ABSENCE_VERBS: [&str; 4] = ["isolate", "kill", "stop", "unplug"];

/// A period in which a site with a desk reaches no other member.
struct Absence<'h> {
    records: &'h [Record],
    site: Range<usize>,
    from: u64,
    /// The end of the absence, or the start of another fault if that comes first.
    until: u64,
}

impl<'h> Checker<'h> {
    pub(super) fn check_absences(&mut self, records: &'h [Record], scenario: &Scenario) {
        if !scenario.workload.consumers || self.site_size < DESK_NODES_MIN {
            return;
        }

        for first in (0..self.nodes.len()).step_by(self.site_size) {
            let site = first..first + self.site_size;
            if site.end > self.nodes.len() {
                continue;
            }

            for absence in Absence::all(records, site, self.nodes.len(), scenario.duration.0) {
                self.check_overrun(&absence);
                self.check_undelivered(&absence);
            }
        }
    }

    fn check_overrun(&mut self, absence: &Absence<'_>) {
        let mut unplanned_from = absence.from + DETECTION_TIME;
        for record in absence.records {
            if let Event::Announced { until, .. } = record.event
                && record.at < absence.until
            {
                unplanned_from = unplanned_from.max(until);
            }
        }

        let deadline = unplanned_from + ISOLATION_TIME + PAGING_TIME;
        if deadline < absence.until {
            let is_paged = absence.has_open_page(&["isolated"], deadline..=deadline);
            self.require("S15", deadline, is_paged, || {
                let node = absence.site.start;
                format!(
                    "the site of node {node} is isolated beyond every window, but nobody was paged"
                )
            });
        }
    }

    fn check_undelivered(&mut self, absence: &Absence<'_>) {
        let writes = Vec::from_iter(self.writes.values().map(|(write, _)| *write));
        for write in writes {
            let is_own_extreme_alert = write.verb == Verb::Publish
                && write.is_acknowledged()
                && write.is_fair
                && absence.site.contains(&write.node)
                && severity(write.mark) == "extreme";

            // A later change may have ended the alert before the pager saw it.
            let deadline = write.began + PAGING_TIME;
            if !is_own_extreme_alert
                || write.began < absence.from + DETECTION_TIME
                || deadline >= absence.until
                || self.writes_to(write.alert).count() > 1
            {
                continue;
            }

            let kinds = ["isolated", "undelivered"];
            let is_paged = absence.has_open_page(&kinds, write.began..=deadline);
            self.require("S15", deadline, is_paged, || {
                let mark = write.mark;
                format!("the extreme alert mark-{mark} reaches no member, but nobody was paged")
            });
        }
    }
}

impl<'h> Absence<'h> {
    /// Returns the absences of all nodes outside `site` that begin while no other fault has an effect.
    fn all(records: &'h [Record], site: Range<usize>, nodes: usize, end: u64) -> Vec<Absence<'h>> {
        let others = BTreeSet::from_iter((0..nodes).filter(|node| !site.contains(node)));

        let mut absences = Vec::new();
        for (index, record) in records.iter().enumerate() {
            let Event::Step(step) = &record.event else {
                continue;
            };
            if !ABSENCE_VERBS.contains(&step.verb()) || step.nodes != others {
                continue;
            }

            let from = step.from_ms * 1_000;
            let healed_ms = step.to_ms.filter(|_| step.heals);
            let mut until = healed_ms.map_or(end, |ms| end.min(ms * 1_000));
            for other in [&records[..index], &records[index + 1..]]
                .into_iter()
                .flat_map(disturbances)
            {
                if other.end > from {
                    until = until.min(other.start);
                }
            }

            absences.push(Absence {
                records,
                site: site.clone(),
                from,
                until,
            });
        }
        absences
    }

    /// Returns whether the site had an open page about an item of one of these `kinds` at any time in `period`.
    fn has_open_page(&self, kinds: &[&str], period: RangeInclusive<u64>) -> bool {
        let mut open = BTreeSet::new();
        for Record { at, event } in self.records.iter().filter(|it| it.at <= *period.end()) {
            let Event::Paged { node, page } = event else {
                continue;
            };
            if !self.site.contains(node) {
                continue;
            }

            if page.is_closed && at < period.start() {
                open.remove(&page.subject);
            } else if !page.is_closed && kinds.contains(&&*page.kind) {
                open.insert(&page.subject);
            }
        }
        !open.is_empty()
    }
}
