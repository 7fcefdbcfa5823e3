//! Turns samples into the lines of the record. It does no I/O, and time is an argument.
//!
//! A *run* is a series of samples without a gap or a jump of the clock. Between two runs, nothing is known about other
//! members. That time is this node's downtime, unless it is only the size of a jump.

use std::collections::BTreeMap;

use vatra_api_types::OutageCause;
use vatra_protocol::{MemberCode, WallMs};
use vatra_replica::Now;

use super::periods::{Absence, Excuse, Period};
use super::record::{Change, Delivery, Excerpt, Line, Record, RunMark, State, Subject};
use super::sample::Sample;

/// Time without a sample that counts as downtime, in milliseconds.
const STALL_MS: u64 = 15_000;
/// Difference between the two clocks from which the wall clock has jumped, in milliseconds.
const JUMP_MS: u64 = 2_000;
/// Time that links get to return after a start, a drill or a window, in milliseconds. An absence that outlasts it is
/// recorded from its beginning.
const SETTLING_MS: u64 = 15_000;
/// Interval between the lines that show the node running, in milliseconds. A backup has no `alive` file.
const MARK_INTERVAL_MS: u64 = 3_600_000;
/// Time for which an excerpt extends the current states, because a sibling's clock may be ahead, in milliseconds.
const EXTRAPOLATION_MS: u64 = 2_000;
/// Number of obsolete lines that the file may have in addition to one for each current line.
pub(super) const SPARE_LINES_MAX: usize = 1_000;

pub(super) struct Recorder {
    record: Record,
    phase: Phase,
    /// The lines to append to the file, or `None` if it must be replaced.
    unsaved: Option<Vec<Line>>,
    /// The number of lines in the file, including `unsaved`.
    line_count: usize,
    /// The last time at which the previous process is known to have run.
    previous_end: Option<WallMs>,
}

enum Phase {
    /// No sample has arrived. `downtime` is the cause of the time since the previous process, if its end is known.
    Starting {
        downtime: Option<OutageCause>,
    },
    Running(Run),
    Stopped,
}

struct Run {
    /// The time of the last sample.
    last: Now,
    siblings: usize,
    /// The members whose absence, or its new cause, has not been recorded yet.
    settling: BTreeMap<MemberCode, Settling>,
}

struct Settling {
    /// The time of the first sample with this absence.
    first: Now,
    absence: Absence,
}

/// What to write to the file.
#[derive(Debug)]
pub(super) enum Update {
    Append(Vec<Line>),
    Replace(Vec<Line>),
}

impl Recorder {
    /// Continues `record`. `alive` is the last time that the previous process has written, if that is known.
    pub(super) fn resume(record: Record, alive: Option<WallMs>) -> Recorder {
        let (previous_end, downtime) = match (record.run(), alive) {
            (None, _) => (None, None),
            (Some(mark), _) if mark.is_stopped => (Some(mark.at), Some(OutageCause::Stopped)),
            (Some(_), Some(alive)) => (
                Some(alive.max(record.last_time())),
                Some(OutageCause::Crashed),
            ),
            // The record is from a backup, after which the node may have run for a long time.
            (Some(_), None) => (Some(record.last_time()), None),
        };

        let end = previous_end.unwrap_or(record.last_time());
        let mut recorder = Recorder {
            record,
            phase: Phase::Starting { downtime },
            unsaved: None,
            line_count: 0,
            previous_end,
        };
        recorder.end_states(end);
        recorder
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    pub(super) fn previous_end(&self) -> Option<WallMs> {
        self.previous_end
    }

    /// Returns the time of the last sample of a running node.
    pub(super) fn alive(&self) -> Option<WallMs> {
        match &self.phase {
            Phase::Running(run) => Some(run.last.wall),
            Phase::Starting { .. } | Phase::Stopped => None,
        }
    }

    pub(super) fn observe(&mut self, sample: &Sample) {
        let now = sample.now;
        let mut settling = match std::mem::replace(&mut self.phase, Phase::Stopped) {
            Phase::Stopped => return,
            Phase::Starting { downtime } => {
                self.add_previous_downtime(downtime, sample);
                None
            }
            Phase::Running(run) => self.continue_run(run, now),
        };

        if self.record.began().is_none_or(|began| now.wall < began) {
            self.add(Line::Began(now.wall));
        }

        let mark = self.record.run().unwrap_or_default();
        let is_mark_due = mark.at.plus(MARK_INTERVAL_MS) <= now.wall;
        let is_window_changed = mark.covered_until != sample.covered_until
            || mark.covered_by != sample.covered_by
            || mark.has_site_window != sample.has_site_window;
        if mark.has_site_window && !sample.has_site_window {
            let end = mark.covered_until.map_or(now.wall, |end| end.min(now.wall));
            self.add(Line::WindowEnd(end));
        }
        if settling.is_none() || is_mark_due || is_window_changed {
            self.add(Line::Run(RunMark {
                at: now.wall,
                covered_until: sample.covered_until,
                covered_by: sample.covered_by.clone(),
                has_site_window: sample.has_site_window,
                is_stopped: false,
            }));
        }

        let state = sample.failure.clone().map_or(State::Up, State::Down);
        self.change(None, now.wall, state);
        self.observe_members(sample, settling.get_or_insert_default());

        self.phase = Phase::Running(Run {
            last: now,
            siblings: sample.siblings,
            settling: settling.unwrap_or_default(),
        });
    }

    /// Records a shutdown. Later samples are ignored.
    pub(super) fn stop(&mut self, now: Now) {
        let Phase::Running(run) = std::mem::replace(&mut self.phase, Phase::Stopped) else {
            return;
        };

        self.continue_run(run, now);
        self.end_states(now.wall);
        self.add(Line::Run(RunMark {
            at: now.wall,
            is_stopped: true,
            ..self.record.run().unwrap_or_default()
        }));
    }

    /// Records a delivery, unless an earlier one is known or the alert is older than the record.
    pub(super) fn add_delivery(&mut self, delivery: Delivery) {
        if self
            .record
            .began()
            .is_some_and(|it| it <= delivery.published_at)
        {
            self.add(Line::Alert(delivery));
        }
    }

    /// Returns what this node knows at `now` about `since..until`.
    pub(super) fn excerpt(&self, since: WallMs, until: WallMs, now: Now) -> Excerpt {
        // Only a running node has current states.
        let Phase::Running(run) = &self.phase else {
            return self.record.excerpt(since, until, now.wall);
        };

        let elapsed_ms = now.mono.since(run.last.mono);
        let end = run.last.wall.plus(elapsed_ms + EXTRAPOLATION_MS);
        if elapsed_ms <= STALL_MS {
            let mut excerpt = self.record.excerpt(since, until, end);
            self.add_continuing_outages(run, end, &mut excerpt);
            return excerpt;
        }

        let mut excerpt = self.record.excerpt(since, until, run.last.wall);
        let stall = self.downtime(run.last.wall, end, OutageCause::Stalled, run.siblings);
        excerpt.node.extend(stall);
        excerpt
    }

    /// Returns what must be written for the file to be current. Call [`Recorder::forget_file`] if that fails.
    pub(super) fn take_update(&mut self) -> Update {
        if let Some(lines) = self.unsaved.replace(Vec::new()) {
            return Update::Append(lines);
        }

        let lines = self.record.lines();
        self.line_count = lines.len();
        Update::Replace(lines)
    }

    /// Makes the next update replace the file.
    pub(super) fn forget_file(&mut self) {
        self.unsaved = None;
    }

    /// Adds the settling members that were already absent in the previous run, so that their outages do not look finished.
    fn add_continuing_outages(&self, run: &Run, end: WallMs, excerpt: &mut Excerpt) {
        for (&member, settling) in &run.settling {
            let is_unknown = *self.record.state_of(Some(member)) == State::Unknown;
            if is_unknown && self.record.last_absence(member).is_some() {
                excerpt.members.entry(member).or_default().push(Period {
                    from: settling.first.wall,
                    until: end,
                    absence: Some(settling.absence.clone()),
                });
            }
        }
    }

    /// Returns the settling members of `run` if it continues at `now`, and otherwise ends it.
    fn continue_run(&mut self, run: Run, now: Now) -> Option<BTreeMap<MemberCode, Settling>> {
        let elapsed_ms = now.mono.since(run.last.mono);
        let expected = run.last.wall.plus(elapsed_ms);

        if elapsed_ms > STALL_MS {
            self.end_states(run.last.wall);
            self.add_downtime(run.last.wall, expected, OutageCause::Stalled, run.siblings);
            None
        } else if expected.0.abs_diff(now.wall.0) > JUMP_MS {
            self.end_states(expected);
            None
        } else {
            Some(run.settling)
        }
    }

    fn add_previous_downtime(&mut self, cause: Option<OutageCause>, sample: &Sample) {
        let (Some(cause), Some(end)) = (cause, self.previous_end) else {
            return;
        };

        // A previous process whose clock was far behind must not make all the time since then an outage.
        let now = sample.now.wall;
        let from = end.max(self.record.last_change_before(now).unwrap_or(end));
        self.add_downtime(from, now, cause, sample.siblings);
    }

    fn add_downtime(&mut self, from: WallMs, until: WallMs, cause: OutageCause, siblings: usize) {
        for period in self.downtime(from, until, cause, siblings) {
            let state = period.absence.map_or(State::Up, State::Down);
            self.change(None, period.from, state);
        }
        self.change(None, until, State::Unknown);
    }

    /// Returns the part of a downtime that the last maintenance window covers, and the rest.
    fn downtime(
        &self,
        from: WallMs,
        until: WallMs,
        cause: OutageCause,
        siblings: usize,
    ) -> Vec<Period> {
        let mark = self.record.run().unwrap_or_default();
        let overrun = mark
            .covered_until
            .map_or(from, |end| end.min(until).max(from));
        let planned = Absence {
            excuse: mark.covered_by.map(|announcer| Excuse { announcer, cause }),
            ..Absence::planned(OutageCause::Maintenance)
        };

        let period = |from, until, absence| Period {
            from,
            until,
            absence: Some(Absence {
                siblings: Some(siblings),
                ..absence
            }),
        };
        let mut periods = vec![
            period(from, overrun, planned),
            period(overrun, until, Absence::unplanned(cause)),
        ];
        periods.retain(|period| period.from < period.until);
        periods
    }

    fn observe_members(&mut self, sample: &Sample, settling: &mut BTreeMap<MemberCode, Settling>) {
        let now = sample.now;
        let observed = self.record.current().filter_map(|change| change.member);
        let departed = Vec::from_iter(observed.filter(|it| !sample.members.contains_key(it)));
        for member in departed {
            self.change(Some(member), now.wall, State::Unknown);
        }

        let earlier = std::mem::take(settling);
        for (&member, absence) in &sample.members {
            let Some(absence) = absence else {
                self.change(Some(member), now.wall, State::Up);
                continue;
            };

            // What this site plans does not excuse an outage that had begun without it, even before a restart.
            let last = self.record.last_absence(member);
            let absence = match last {
                Some((_, recorded)) if is_our_plan(absence) && !recorded.is_planned => recorded,
                _ => absence,
            };
            let absence = absence.clone();

            let from = match (self.record.state_of(Some(member)), last) {
                (State::Up, _) => now.wall,
                (State::Down(recorded), _) if !supersedes(&absence, recorded) => continue,
                // It takes some seconds to see that the other links stay up, and that our window is not the cause.
                (State::Down(recorded), Some((began, _)))
                    if recorded.is_own_window
                        && !absence.is_planned
                        && sample.covered_until.is_some()
                        && now.wall < began.plus(SETTLING_MS) =>
                {
                    began
                }
                (State::Down(_) | State::Unknown, _) => {
                    let first = earlier.get(&member).map_or(now, |it| it.first);
                    if now.mono.since(first.mono) < SETTLING_MS {
                        settling.insert(member, Settling { first, absence });
                        continue;
                    }
                    first.wall
                }
            };
            self.change(Some(member), from, State::Down(absence));
        }
    }

    fn end_states(&mut self, at: WallMs) {
        for line in self.record.endings(at) {
            self.add(line);
        }
    }

    fn change(&mut self, member: Subject, at: WallMs, state: State) {
        self.add(Line::Change(Change { at, member, state }));
    }

    fn add(&mut self, line: Line) {
        if !self.record.apply(line.clone()) {
            return;
        }

        // This also bounds the memory while the disk hangs.
        self.line_count += 1;
        if self.line_count > 2 * self.record.size() + SPARE_LINES_MAX {
            self.forget_file();
        }
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.push(line);
        }
    }
}

fn is_our_plan(absence: &Absence) -> bool {
    absence.is_own_window || (absence.is_planned && absence.cause == OutageCause::Drill)
}

/// Returns whether `new` explains the continuing absence of a member better than what is `recorded`.
fn supersedes(new: &Absence, recorded: &Absence) -> bool {
    // The error of each attempt to dial can be another, and only the first is kept.
    let has_first_reason = recorded.reason.is_none() && new.reason.is_some();
    (new.cause, new.is_planned) != (recorded.cause, recorded.is_planned) || has_first_reason
}
