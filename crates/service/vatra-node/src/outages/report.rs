//! Merges the excerpts of a site's nodes into one history. It does no I/O, and time is an argument.
//!
//! A member was reachable if any node reached it, and the site was down if all its nodes were. Time that no excerpt
//! covers is unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{Availability, Outage, OutageCause, OutageScope, UnknownPeriod};
use vatra_protocol::{MemberCode, WallMs};

use super::periods::{Absence, Period, clip, overlay};
use super::record::{Delivery, Excerpt};

/// Maximum difference between the starts, and between the ends, of the outages in one group, in milliseconds.
const GROUP_SPREAD_MS: u64 = 30_000;

/// The subject of a report.
#[derive(Clone)]
pub(super) struct Query {
    pub(super) since: WallMs,
    pub(super) until: WallMs,
    pub(super) now: WallMs,
    pub(super) site: String,
    /// The other members of the current charter.
    pub(super) members: BTreeSet<MemberCode>,
}

/// What a site has observed, before the caller's clearance is applied.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SiteHistory {
    pub(super) complete_since: WallMs,
    pub(super) alerts_complete_since: WallMs,
    pub(super) availability: Vec<Availability>,
    pub(super) outages: Vec<Outage>,
    /// Ordered by publication.
    pub(super) late: Vec<Delivery>,
}

impl Query {
    /// Returns the earliest publication of an alert that is late in `excerpts`, or else the start of the period.
    pub(super) fn earliest_publication<'a>(
        &self,
        excerpts: impl IntoIterator<Item = &'a Excerpt>,
    ) -> WallMs {
        let deliveries = excerpts.into_iter().flat_map(|it| &it.deliveries);
        let late = deliveries.filter(|it| self.is_late(it));
        late.map(|it| it.published_at).fold(self.since, WallMs::min)
    }

    fn is_late(&self, delivery: &Delivery) -> bool {
        // A member that has left will never confirm.
        let is_void = delivery.delivered_at.is_none() && !self.members.contains(&delivery.member);
        !is_void && delivery.is_late(self.now) && delivery.overlaps(self.since, self.until)
    }

    fn clip(&self, periods: Vec<Period>) -> Vec<Period> {
        clip(periods, self.since, self.until)
    }
}

impl SiteHistory {
    /// Merges `excerpts`, which are keyed by the names of their nodes.
    pub(super) fn merge(query: &Query, excerpts: &BTreeMap<String, Excerpt>) -> SiteHistory {
        let earliest = |time: fn(&Excerpt) -> WallMs| excerpts.values().map(time).min();
        let mut history = SiteHistory {
            complete_since: earliest(|it| it.complete_since).unwrap_or(query.until),
            alerts_complete_since: earliest(|it| it.alerts_complete_since).unwrap_or_default(),
            late: late_deliveries(query, excerpts),
            ..SiteHistory::default()
        };

        history.add_own_site(query, excerpts);
        history.add_members(query, excerpts);

        history.outages.sort_by_key(|outage| outage.from);
        number_groups(&mut history.outages);
        history
    }

    fn add_own_site(&mut self, query: &Query, excerpts: &BTreeMap<String, Excerpt>) {
        let mut nodes = Vec::new();
        for excerpt in excerpts.values() {
            let periods = split_at_window_ends(&excerpt.node, excerpts);
            nodes.push(overlay(&periods, own_state));
        }

        let site = query.clip(overlay(nodes.iter().flatten(), site_state));
        self.add(query, OutageScope::Site, &query.site, &site);

        for (name, periods) in excerpts.keys().zip(nodes) {
            // The only node of a site would repeat all that the site's row says.
            let periods = query.clip(periods);
            if excerpts.len() > 1 || periods != site {
                self.add(query, OutageScope::Node, name, &periods);
            }
        }
    }

    fn add_members(&mut self, query: &Query, excerpts: &BTreeMap<String, Excerpt>) {
        let mut members = BTreeMap::from_iter(query.members.iter().map(|it| (*it, Vec::new())));
        for (member, periods) in excerpts.values().flat_map(|it| &it.members) {
            let observed = overlay(periods, observed_state);
            members.entry(*member).or_default().extend(observed);
        }
        for periods in members.values_mut() {
            *periods = query.clip(overlay(&*periods, member_state));
        }
        members.retain(|member, periods| !periods.is_empty() || query.members.contains(member));

        let contacts = members.values().flatten().filter(|it| it.absence.is_none());
        let connected = overlay(contacts, |covering| covering.first().copied());

        let mut unplanned = members.clone();
        for periods in unplanned.values_mut() {
            periods.retain(|it| plan_of(it) == Some(false));
        }

        for (member, periods) in &members {
            let first = self.outages.len();
            self.add(query, OutageScope::Member, &member.to_string(), periods);

            for outage in &mut self.outages[first..] {
                if outage.cause != OutageCause::NoContact || !is_mostly_outside(outage, &connected)
                {
                    continue;
                }

                // Only a second unplanned absence shows on which side the fault was.
                let mut others = unplanned.iter().filter(|(other, _)| *other != member);
                if others.any(|(_, absences)| !is_mostly_outside(outage, absences)) {
                    outage.cause = OutageCause::Isolated;
                }
            }
        }
    }

    /// Adds the availability and the outages of one subject, whose `periods` are ordered and within the query.
    fn add(&mut self, query: &Query, scope: OutageScope, name: &str, periods: &[Period]) {
        let total_ms = |plan: Option<bool>| {
            let matching = periods.iter().filter(|it| plan_of(it) == plan);
            matching.map(Period::duration_ms).sum::<u64>()
        };
        let available_ms = total_ms(None);
        let unplanned_ms = total_ms(Some(false));
        let judged_ms = available_ms + unplanned_ms;

        let starts = [query.since]
            .into_iter()
            .chain(periods.iter().map(|it| it.until));
        let ends = periods.iter().map(|it| it.from).chain([query.until]);
        let gaps = starts.zip(ends).filter(|(from, until)| from < until);
        let unknown = Vec::from_iter(gaps.map(|(from, until)| UnknownPeriod { from, until }));

        self.availability.push(Availability {
            scope,
            name: name.to_owned(),
            ratio: (judged_ms > 0).then(|| available_ms as f64 / judged_ms as f64),
            available_ms,
            unplanned_ms,
            planned_ms: total_ms(Some(true)),
            unknown_ms: unknown.iter().map(|it| it.until.0 - it.from.0).sum(),
            unknown,
        });

        // An outage whose cause becomes known, or which another node goes on to observe, remains one outage.
        let continues =
            |one: &Period, next: &Period| one.until == next.from && plan_of(one) == plan_of(next);
        for parts in periods.chunk_by(continues) {
            let longest = parts.iter().max_by_key(|part| part.duration_ms());
            let Some(absence) = longest.and_then(|part| part.absence.as_ref()) else {
                continue;
            };

            self.outages.push(Outage {
                scope,
                name: name.to_owned(),
                from: parts[0].from,
                until: parts[parts.len() - 1].until,
                cause: absence.cause,
                planned: absence.is_planned,
                reason: absence.reason.clone(),
                group: 0,
            });
        }
    }
}

/// Makes the downtime in a node's `periods` unplanned from the time at which a sibling ended the window that covered it.
fn split_at_window_ends(periods: &[Period], excerpts: &BTreeMap<String, Excerpt>) -> Vec<Period> {
    let overrun_of = |period: &Period| {
        let absence = period.absence.as_ref()?;
        let excuse = absence.excuse.as_ref()?;
        let ends = excerpts.get(&excuse.announcer)?.window_ends.iter();
        let end = ends
            .filter(|end| (period.from..period.until).contains(*end))
            .min()?;
        Some(Period {
            from: *end,
            until: period.until,
            absence: Some(Absence {
                siblings: absence.siblings,
                ..Absence::unplanned(excuse.cause)
            }),
        })
    };

    let mut result = Vec::new();
    for period in periods {
        let overrun = overrun_of(period);
        result.push(Period {
            until: overrun.as_ref().map_or(period.until, |it| it.from),
            ..period.clone()
        });
        result.extend(overrun);
    }
    result
}

/// Returns whether the absence in `period` is planned, or `None` if there is none.
fn plan_of(period: &Period) -> Option<bool> {
    period.absence.as_ref().map(|absence| absence.is_planned)
}

/// Chooses among the periods of one node that a wrong clock has made overlap. Downtime is only inferred from a gap.
fn own_state<'a>(covering: &[&'a Period]) -> Option<&'a Period> {
    let running = covering.iter().find(|period| period.absence.is_none());
    running.or(covering.last()).copied()
}

/// Chooses among what one node has observed of a member, where a wrong clock has made that overlap. No outage is lost.
fn observed_state<'a>(covering: &[&'a Period]) -> Option<&'a Period> {
    let absent = covering.iter().find(|period| period.absence.is_some());
    absent.or(covering.first()).copied()
}

/// Chooses among the states of a site's nodes. The last node to go down determines the cause.
fn site_state<'a>(covering: &[&'a Period]) -> Option<&'a Period> {
    let mut siblings = 0;
    for period in covering {
        match &period.absence {
            None => return Some(period),
            Some(absence) => siblings = siblings.max(absence.siblings.unwrap_or(0)),
        }
    }

    // A node that has not answered, or kept no record then, may have been running.
    covering
        .last()
        .copied()
        .filter(|_| covering.len() > siblings)
}

/// Chooses among what the nodes of a site have observed of one member.
fn member_state<'a>(covering: &[&'a Period]) -> Option<&'a Period> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Precedence {
        Reachable,
        /// A node that reaches the member only through a sibling knows nothing of that sibling's drill.
        Planned,
        Unplanned(Reverse<OutageCause>),
        /// The maintenance of one node does not explain why the others miss the member too.
        OwnWindow,
    }

    let precedence = |period: &&Period| match &period.absence {
        None => Precedence::Reachable,
        Some(absence) if absence.is_own_window => Precedence::OwnWindow,
        Some(absence) if absence.is_planned => Precedence::Planned,
        Some(absence) => Precedence::Unplanned(Reverse(absence.cause)),
    };
    covering.iter().copied().min_by_key(precedence)
}

/// Returns whether the ordered `periods` cover less than half of `outage`.
fn is_mostly_outside(outage: &Outage, periods: &[Period]) -> bool {
    let first = periods.partition_point(|it| it.until <= outage.from);
    let overlapping = periods[first..]
        .iter()
        .take_while(|it| it.from < outage.until);
    let overlaps = overlapping.map(|it| it.until.min(outage.until).0 - it.from.max(outage.from).0);
    2 * overlaps.sum::<u64>() < outage.until.0 - outage.from.0
}

/// Gives the outages of members that are one event the same number. `outages` are ordered by their start.
fn number_groups(outages: &mut [Outage]) {
    struct Group {
        first: Outage,
        names: Vec<String>,
    }

    let mut recent = Vec::<Group>::new();
    let mut count = 0;
    for outage in outages {
        recent.retain(|group| outage.from <= group.first.from.plus(GROUP_SPREAD_MS));

        let is_same_event = |Group { first, names }: &&mut Group| {
            (first.scope, outage.scope) == (OutageScope::Member, OutageScope::Member)
                && (first.cause, first.planned) == (outage.cause, outage.planned)
                && outage.from < first.until
                && outage.until.0.abs_diff(first.until.0) <= GROUP_SPREAD_MS
                && !names.contains(&outage.name)
        };
        if let Some(group) = recent.iter_mut().find(is_same_event) {
            outage.group = group.first.group;
            group.names.push(outage.name.clone());
        } else {
            count += 1;
            outage.group = count;
            recent.push(Group {
                first: outage.clone(),
                names: vec![outage.name.clone()],
            });
        }
    }
}

/// Returns the deliveries that were late even at the node that has the earliest time.
fn late_deliveries(query: &Query, excerpts: &BTreeMap<String, Excerpt>) -> Vec<Delivery> {
    let mut earliest = BTreeMap::new();
    for delivery in excerpts.values().flat_map(|it| &it.deliveries) {
        let key = (delivery.published_at, delivery.id, delivery.member);
        let known = earliest.entry(key).or_insert(*delivery);
        if delivery.precedes(known) {
            *known = *delivery;
        }
    }

    earliest
        .into_values()
        .filter(|it| query.is_late(it))
        .collect()
}
