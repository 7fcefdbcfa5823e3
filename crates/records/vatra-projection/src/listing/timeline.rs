//! Mapping of stream positions to dates, by which TAXII clients paginate.
//!
//! Every position gets a distinct millisecond, in ascending order and never before the clock. When a clock that was
//! ahead is set back, the dates in the future are withdrawn. They are remembered and never assigned again, so that a
//! client that presents one as its cursor is recognised, even after that date has passed (docs/design/logs.md).

use std::collections::{BTreeMap, VecDeque};

use vatra_protocol::{Position, WallMs};

/// Minimum backward step of the clock that counts as a correction, in milliseconds.
const STEP_BACK_MS_MIN: u64 = 60_000;
/// Maximum lead over the clock of a cursor that this node did not assign, in milliseconds. It allows for clients that
/// use their own clock.
const CURSOR_AHEAD_MS_MAX: u64 = 300_000;
/// Maximum number of ranges of assigned dates, and of withdrawn dates, that are remembered. A forgotten date is
/// recognised only while it is in the future.
const RANGES_MAX: usize = 16_384;
/// Maximum number of corrections that are remembered.
const CORRECTIONS_MAX: usize = 256;

/// What a node knows about its clock apart from the times in its stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockBounds {
    /// A time before which the node did not exist. A step back to an earlier time is a fault, not a correction.
    pub not_before: WallMs,
    /// The latest version timestamp that a consumer may have received.
    pub served: WallMs,
}

/// The corrections of a clock that was ahead, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Corrections(VecDeque<Correction>);

#[derive(Clone, Copy, Debug)]
struct Correction {
    /// The last stream position before the correction.
    after: Position,
    /// The corrected time.
    to: WallMs,
    /// [`ClockBounds::served`] at that time.
    served: WallMs,
}

impl Corrections {
    /// Returns the time of the stream row at `position`, which was stored when the clock showed `received`.
    pub fn local_time(&self, position: Position, received: WallMs) -> WallMs {
        self.since(position)
            .fold(received, |time, correction| time.min(correction.to))
    }

    /// Like [`Corrections::local_time`], but keeps a time that a consumer may have received.
    pub fn revision_time(&self, position: Position, received: WallMs) -> WallMs {
        self.since(position).fold(received, |time, correction| {
            if time > correction.served {
                time.min(correction.to)
            } else {
                time
            }
        })
    }

    fn since(&self, position: Position) -> impl Iterator<Item = &Correction> {
        self.0
            .iter()
            .filter(move |correction| correction.after >= position)
    }
}

/// A range of consecutive dates that were assigned.
#[derive(Clone, Copy)]
struct Assigned {
    first: WallMs,
    last: WallMs,
    /// The last position that got a date in this range.
    position: u64,
}

/// A range of withdrawn dates. Its last date is the key in [`Timeline::withdrawn`].
#[derive(Clone, Copy)]
struct Withdrawn {
    first: WallMs,
    /// The date after which the records of this range are listed now.
    resume: WallMs,
}

#[derive(Default)]
pub(super) struct Timeline {
    not_before: WallMs,
    /// The highest clock reading since the last correction.
    clock: WallMs,
    /// The last position that was given a date.
    position: u64,
    /// The last date assigned.
    date: WallMs,
    /// The recent ranges of assigned dates, in ascending order.
    assigned: VecDeque<Assigned>,
    withdrawn: BTreeMap<WallMs, Withdrawn>,
    /// The last position whose date may have been served before any correction withdrew it.
    served_to: Option<Position>,
    pub(super) corrections: Corrections,
}

impl Timeline {
    pub(super) fn new(not_before: WallMs) -> Timeline {
        Timeline {
            not_before,
            ..Timeline::default()
        }
    }

    /// Returns whether the clock reading `now` shows that the clock was ahead.
    pub(super) fn is_correction(&self, now: WallMs) -> bool {
        now.plus(STEP_BACK_MS_MIN) < self.clock && now >= self.not_before
    }

    /// Returns the date of `position`, which was stored at `at`. Calls must be in position order.
    pub(super) fn date_of(&mut self, position: Position, at: WallMs) -> WallMs {
        if self.clock == WallMs(0) {
            // The certificate may be younger than the store, because keys are rotated.
            self.not_before = self.not_before.min(at);
        }

        self.clock = self.clock.max(at);
        let distance = position.0.saturating_sub(self.position);
        self.position = position.0;
        self.assign(self.date.plus(distance).max(at))
    }

    /// Withdraws every date after `now`. Returns the last position whose withdrawn date may have been served, if any.
    pub(super) fn withdraw_after(&mut self, now: WallMs, served: WallMs) -> Option<Position> {
        for range in self.withdrawn.values_mut() {
            range.resume = range.resume.min(now);
        }

        let may_have_forgotten = self.assigned.len() == RANGES_MAX;
        let mut served_to = None;
        while let Some(Assigned {
            first,
            last,
            position,
        }) = self.assigned.back().copied()
            && last > now
        {
            self.assigned.pop_back();
            let range = Withdrawn {
                first: first.max(now.plus(1)),
                resume: now,
            };
            self.withdrawn.insert(last, range);
            if range.first <= served || (may_have_forgotten && self.assigned.is_empty()) {
                served_to = served_to.or(Some(Position(position)));
            }

            if first <= now {
                self.assigned.push_back(Assigned {
                    first,
                    last: now,
                    position,
                });
            }
        }

        while self.withdrawn.len() > RANGES_MAX {
            self.withdrawn.pop_first();
        }

        if self.corrections.0.len() == CORRECTIONS_MAX {
            self.corrections.0.pop_front();
        }

        self.corrections.0.push_back(Correction {
            after: Position(self.position),
            to: now,
            served,
        });
        self.clock = now;
        self.date = now;

        // A version that stayed ahead after an earlier correction is in no range of assigned dates any more.
        self.served_to = self.served_to.max(served_to);

        if served > now {
            self.served_to
        } else {
            served_to
        }
    }

    /// Returns a date to replace a withdrawn one.
    pub(super) fn next_date(&mut self) -> WallMs {
        self.assign(self.date.plus(1))
    }

    /// Returns the date after which to continue for a client whose cursor is no longer valid, or `None` if it is valid.
    pub(super) fn replace_cursor(&self, cursor: WallMs, now: WallMs) -> Option<WallMs> {
        match self.withdrawn_range(cursor) {
            Some((_, range)) => Some(range.resume),
            // The date may come from a store that has since been replaced, so the client's position is unknown.
            None => (cursor > now.max(self.date).plus(CURSOR_AHEAD_MS_MAX)).then_some(WallMs(0)),
        }
    }

    /// Assigns the first date from `date` on that has not been withdrawn.
    fn assign(&mut self, mut date: WallMs) -> WallMs {
        while let Some((last, _)) = self.withdrawn_range(date) {
            date = last.plus(1);
        }

        match self.assigned.back_mut() {
            Some(range) if date <= range.last.plus(1) => {
                range.last = date;
                range.position = self.position;
            }
            _ => {
                if self.assigned.len() == RANGES_MAX {
                    self.assigned.pop_front();
                }
                self.assigned.push_back(Assigned {
                    first: date,
                    last: date,
                    position: self.position,
                });
            }
        }

        self.date = date;
        date
    }

    fn withdrawn_range(&self, date: WallMs) -> Option<(WallMs, Withdrawn)> {
        self.withdrawn
            .range(date..)
            .next()
            .map(|(last, range)| (*last, *range))
            .filter(|(_, range)| range.first <= date)
    }
}
