//! The content of `outages.jsonl`: the changes of state of this node and of each member, and the times of urgent alerts.
//!
//! Changes are kept in the order of their recording. Their times go backwards where the clock has been set back, so the
//! periods between them can overlap.

use std::collections::{BTreeMap, VecDeque};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use vatra_api_types::AlertDirection;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::brief::LATE_AFTER_MS;

use super::periods::{Absence, Period};

/// Maximum number of changes of this node, and of each member. The oldest are discarded.
pub(super) const CHANGES_MAX: usize = 2_000;
/// Maximum number of alerts for each member and direction. The oldest are discarded.
pub(super) const DELIVERIES_MAX: usize = 2_000;

/// Another member, or `None` for this node.
pub(super) type Subject = Option<MemberCode>;

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Line {
    /// The time at which the record began.
    Began(WallMs),
    Change(Change),
    Run(RunMark),
    Alert(Delivery),
    /// The time at which a window that this node had announced for its site ended.
    WindowEnd(WallMs),
}

/// The start of a state, which lasts until the next change of the same subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) at: WallMs,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) member: Subject,
    pub(super) state: State,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// The node is running, or the member is reachable.
    Up,
    Down(Absence),
    /// Nothing is observed.
    Unknown,
}

/// What the next start needs to know about this run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RunMark {
    /// A time at which the node was running.
    pub(super) at: WallMs,
    /// The end of the maintenance window that covered it then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) covered_until: Option<WallMs>,
    /// The name of the sibling that had announced that window, if it was the only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) covered_by: Option<String>,
    /// Whether it had itself announced an open window for its site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_site_window: bool,
    /// Whether it was shut down then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_stopped: bool,
}

/// The way of one urgent alert between this node and one member.
///
/// Timely ones are recorded too, because they show that an alert which reached a sibling late was not late for the site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delivery {
    pub(super) id: RecordId,
    pub(super) direction: AlertDirection,
    pub(super) member: MemberCode,
    pub(super) published_at: WallMs,
    /// `None` while `member` has not confirmed our alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) delivered_at: Option<WallMs>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_doubtful: bool,
}

impl Delivery {
    pub(super) fn delay_ms(&self, now: WallMs) -> u64 {
        let end = self.delivered_at.unwrap_or(now);
        end.0.saturating_sub(self.published_at.0)
    }

    pub(super) fn is_late(&self, now: WallMs) -> bool {
        self.delay_ms(now) > LATE_AFTER_MS
    }

    /// Returns whether the alert was on its way at some time in a period.
    pub(super) fn overlaps(&self, since: WallMs, until: WallMs) -> bool {
        // By a publisher's clock that is ahead, an alert arrives before its publication.
        let end = self.delivered_at.map(|at| at.max(self.published_at));
        self.published_at <= until && end.is_none_or(|end| end >= since)
    }

    /// Returns whether this shows an earlier delivery than `other`, which is about the same alert and member.
    pub(super) fn precedes(&self, other: &Delivery) -> bool {
        self.delivered_at
            .is_some_and(|own| other.delivered_at.is_none_or(|other| own < other))
    }
}

/// What one node knows about a period. Siblings exchange it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Excerpt {
    /// The time from which the node has all its periods.
    pub(super) complete_since: WallMs,
    /// The time before which it has discarded alerts.
    pub(super) alerts_complete_since: WallMs,
    pub(super) node: Vec<Period>,
    pub(super) members: BTreeMap<MemberCode, Vec<Period>>,
    pub(super) deliveries: Vec<Delivery>,
    /// The ends of the windows that the node has announced for its site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) window_ends: Vec<WallMs>,
    /// Whether the node fails to save its record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unsaved: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    began: Option<WallMs>,
    run: Option<RunMark>,
    window_ends: VecDeque<WallMs>,
    changes: BTreeMap<Subject, VecDeque<Change>>,
    /// Ordered by publication, so that all nodes of a site discard the same alerts.
    deliveries: BTreeMap<(MemberCode, AlertDirection), BTreeMap<(WallMs, RecordId), Delivery>>,
}

impl Record {
    /// Parses a file, and returns the number of its corrupt lines too.
    pub(super) fn parse(bytes: &[u8]) -> (Record, usize) {
        let mut record = Record::default();
        let mut corrupt_count = 0;

        // A last line without its end is from an interrupted write.
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        for text in lines.filter(|text| text.ends_with(b"\n")) {
            if let Ok(line) = serde_json::from_slice(text) {
                record.apply(line);
            } else if serde_json::from_slice::<IgnoredAny>(text).is_err() {
                // Valid JSON would be from a later version. This line may have begun an outage, so no state outlasts it.
                corrupt_count += 1;
                for line in record.endings(record.last_time()) {
                    record.apply(line);
                }
            }
        }

        (record, corrupt_count)
    }

    /// Adds a line. Returns `false` if it has nothing new.
    pub(super) fn apply(&mut self, line: Line) -> bool {
        match line {
            Line::Began(at) => self.began = Some(at),
            Line::Run(mark) => self.run = Some(mark),
            Line::WindowEnd(at) => {
                self.window_ends.push_back(at);
                if self.window_ends.len() > CHANGES_MAX {
                    self.window_ends.pop_front();
                }
            }
            Line::Change(change) => {
                if *self.state_of(change.member) == change.state {
                    return false;
                }

                let changes = self.changes.entry(change.member).or_default();
                changes.push_back(change);
                if changes.len() > CHANGES_MAX {
                    changes.pop_front();
                }
            }
            Line::Alert(delivery) => {
                let way = (delivery.member, delivery.direction);
                let deliveries = self.deliveries.entry(way).or_default();
                let key = (delivery.published_at, delivery.id);
                if deliveries
                    .get(&key)
                    .is_some_and(|it| !delivery.precedes(it))
                {
                    return false;
                }

                deliveries.insert(key, delivery);
                if deliveries.len() > DELIVERIES_MAX {
                    deliveries.pop_first();
                }
            }
        }

        true
    }

    /// Returns the fewest lines that give this record.
    pub(super) fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::from_iter(self.began.map(Line::Began));
        lines.extend(self.changes.values().flatten().cloned().map(Line::Change));
        lines.extend(self.deliveries().map(Line::Alert));
        lines.extend(self.window_ends.iter().copied().map(Line::WindowEnd));
        lines.extend(self.run().map(Line::Run));
        lines
    }

    /// Returns the number of changes, deliveries and ends of windows.
    pub(super) fn size(&self) -> usize {
        let changes: usize = self.changes.values().map(VecDeque::len).sum();
        let deliveries: usize = self.deliveries.values().map(BTreeMap::len).sum();
        changes + deliveries + self.window_ends.len()
    }

    pub(super) fn began(&self) -> Option<WallMs> {
        self.began
    }

    pub(super) fn run(&self) -> Option<RunMark> {
        self.run.clone()
    }

    pub(super) fn has_observed(&self, member: MemberCode) -> bool {
        self.changes.contains_key(&Some(member))
    }

    pub(super) fn state_of(&self, subject: Subject) -> &State {
        let last = self.changes.get(&subject).and_then(VecDeque::back);
        last.map_or(&State::Unknown, |change| &change.state)
    }

    /// Returns the start and the reason of the absence of `member`, if it was absent when it was last observed.
    pub(super) fn last_absence(&self, member: MemberCode) -> Option<(WallMs, &Absence)> {
        let mut changes = self.changes.get(&Some(member))?.iter();
        let last = changes.rfind(|change| change.state != State::Unknown)?;
        match &last.state {
            State::Down(absence) => Some((last.at, absence)),
            State::Up | State::Unknown => None,
        }
    }

    /// Iterates over the last change of each subject whose state is known.
    pub(super) fn current(&self) -> impl Iterator<Item = &Change> {
        let last = self.changes.values().filter_map(VecDeque::back);
        last.filter(|change| change.state != State::Unknown)
    }

    /// Returns the lines that end every state at `at`.
    pub(super) fn endings(&self, at: WallMs) -> Vec<Line> {
        let end = |change: &Change| Change {
            at,
            member: change.member,
            state: State::Unknown,
        };
        self.current().map(end).map(Line::Change).collect()
    }

    /// Returns the last time at which the lines of the latest run show the node running.
    pub(super) fn last_time(&self) -> WallMs {
        let marked = self.run().unwrap_or_default().at;
        self.current().map(|it| it.at).fold(marked, WallMs::max)
    }

    /// Returns the latest change of this node that is not after `now`.
    pub(super) fn last_change_before(&self, now: WallMs) -> Option<WallMs> {
        let times = self.changes.get(&None)?.iter().map(|change| change.at);
        times.filter(|at| *at <= now).max()
    }

    /// Returns the end of the last contact with `member`, or else the start of its first absence. Returns `None` if it is
    /// reachable, or was never observed.
    pub(super) fn unreachable_since(&self, member: MemberCode) -> Option<WallMs> {
        let newest_first = self.changes.get(&Some(member))?.iter().rev();
        let without_contact = newest_first.take_while(|change| change.state != State::Up);
        Some(without_contact.last()?.at)
    }

    pub(super) fn deliveries(&self) -> impl Iterator<Item = Delivery> {
        self.deliveries.values().flat_map(BTreeMap::values).copied()
    }

    /// Returns what overlaps `since..until`. The current states last until `end`.
    pub(super) fn excerpt(&self, since: WallMs, until: WallMs, end: WallMs) -> Excerpt {
        let mut excerpt = Excerpt {
            complete_since: self.began.unwrap_or(until),
            window_ends: self.window_ends.iter().copied().collect(),
            ..Excerpt::default()
        };

        for (subject, changes) in &self.changes {
            if changes.len() == CHANGES_MAX {
                excerpt.complete_since = excerpt.complete_since.max(changes[0].at);
            }

            let periods = match subject {
                Some(member) => excerpt.members.entry(*member).or_default(),
                None => &mut excerpt.node,
            };
            let ends = changes.iter().skip(1).map(|next| next.at).chain([end]);
            for (change, end) in changes.iter().zip(ends) {
                if change.at.max(since) >= end.min(until) {
                    continue;
                }

                let absence = match &change.state {
                    State::Up => None,
                    State::Down(absence) => Some(absence.clone()),
                    State::Unknown => continue,
                };
                periods.push(Period {
                    from: change.at,
                    until: end,
                    absence,
                });
            }
        }

        let full = self
            .deliveries
            .values()
            .filter(|it| it.len() == DELIVERIES_MAX);
        let oldest = full.filter_map(|it| it.keys().next()).map(|(at, _)| *at);
        excerpt.alerts_complete_since = oldest.max().unwrap_or_default();

        excerpt.deliveries =
            Vec::from_iter(self.deliveries().filter(|it| it.overlaps(since, until)));
        excerpt
    }
}
