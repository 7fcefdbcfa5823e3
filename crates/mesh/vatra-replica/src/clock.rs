//! Supervision of this node's wall clock (docs/design/logs.md).
//!
//! The clock is compared with the monotonic clock, which reveals a jump, and with the clocks of the other members, which
//! their hellos, beacons and pulses carry. The result has no effect on replication.

mod reading;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::{MemberCode, MonoMs, NodeKey, WallMs};

use self::reading::Reading;
use crate::input::Now;
use crate::replica::Replica;

/// Time for which a clock must be suspect before anybody is alarmed, in milliseconds. A resumed virtual machine needs
/// part of it to restore its links, and half of the 90 seconds of guarantee P11 remain for the page.
pub const CLOCK_GRACE_MS: u64 = 45_000;
/// Time after a jump for which an earlier reading can contradict the new time, in milliseconds. The monotonic clock stops
/// while a host is suspended, and such readings are then too early by the length of the suspension.
const EARLIER_DISSENT_MS: u64 = 30_000;
/// Silence after which a node no longer votes, in milliseconds.
const VOTE_LIFETIME_MS: u64 = 1_800_000;
/// Interval between counts of the votes while no clock jumps, in milliseconds.
const COUNT_INTERVAL_MS: u64 = 1_000;

/// A wall clock, as its offset from this node's monotonic clock in milliseconds. It changes only if that clock jumps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockOffset(i64);

/// The reason why this node's clock is suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockDoubt {
    /// It disagrees with most of at least two other members.
    Outvoted,
    /// It has jumped or was outvoted, and no other member confirms its time.
    Unconfirmed,
}

/// What this node knows about its wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockVerdict {
    /// The reason why the clock is suspect, if it is.
    pub doubt: Option<ClockDoubt>,
    /// The time at which the clock last became suspect, or ceased to be.
    pub since: MonoMs,
    /// The other members' time, if it is known and none of them agrees with this node. One member suffices for this,
    /// although it cannot make the clock suspect.
    pub disputed_by: Option<ClockOffset>,
    /// The time that the node believes: that of its clock before any unconfirmed jump, or that of the other members.
    trusted: ClockOffset,
}

/// The readings of other clocks, and the verdict that follows from them.
pub(crate) struct ClockWatch {
    /// Only nodes with a link or a beacon are added, and the others are removed then, which bounds the size.
    readings: BTreeMap<NodeKey, Reading>,
    own: ClockOffset,
    jumped_at: Option<MonoMs>,
    count_due: MonoMs,
    verdict: ClockVerdict,
}

impl ClockOffset {
    fn new(wall: WallMs, mono: MonoMs) -> ClockOffset {
        // A peer can send any value. The limit leaves room for the difference between two offsets.
        let signed = |ms: u64| ms.min(u64::MAX >> 3).cast_signed();
        ClockOffset(signed(wall.0) - signed(mono.0))
    }

    fn of(now: Now) -> ClockOffset {
        ClockOffset::new(now.wall, now.mono)
    }

    /// Returns what the clock shows at our monotonic time `mono`.
    #[must_use]
    pub fn at(self, mono: MonoMs) -> WallMs {
        WallMs(mono.0.saturating_add_signed(self.0))
    }

    fn agrees_with(self, other: ClockOffset) -> bool {
        self.0.abs_diff(other.0) <= CLOCK_SKEW_FLAG_MS
    }
}

impl ClockVerdict {
    /// Returns the best estimate of the time: that of the wall clock, unless it is suspect or has jumped since this
    /// verdict.
    #[must_use]
    pub fn trusted_time(&self, now: Now) -> WallMs {
        if self.trusted.agrees_with(ClockOffset::of(now)) {
            now.wall
        } else {
            self.trusted.at(now.mono)
        }
    }

    /// Returns the time by which records expire. In doubt it is the earlier one, because a needless page is better than
    /// a missing one.
    #[must_use]
    pub fn expiry_time(&self, now: Now) -> WallMs {
        self.trusted_time(now).min(now.wall)
    }

    /// Returns the verdict that follows this one, given one of `votes` for each other member whose clock is known.
    fn next(self, now: Now, mut votes: Vec<ClockOffset>) -> ClockVerdict {
        let own = ClockOffset::of(now);
        let agreeing = votes.iter().filter(|vote| vote.agrees_with(own)).count();
        let is_outvoted = votes.len() >= 2 && agreeing * 2 < votes.len();

        votes.sort_unstable();
        let lower_median = votes.get(votes.len().saturating_sub(1) / 2).copied();

        // The time of the majority remains the trusted one afterwards, so that losing the links does not end the doubt.
        let (doubt, trusted) = match lower_median {
            Some(median) if is_outvoted => (Some(ClockDoubt::Outvoted), median),
            _ if own.agrees_with(self.trusted) => (None, self.trusted),
            _ if agreeing > 0 => (None, own),
            _ => (Some(ClockDoubt::Unconfirmed), self.trusted),
        };

        let has_changed = doubt.is_some() != self.doubt.is_some();
        ClockVerdict {
            doubt,
            since: if has_changed { now.mono } else { self.since },
            disputed_by: lower_median.filter(|_| agreeing == 0),
            trusted,
        }
    }
}

impl ClockWatch {
    pub(crate) fn new(now: Now) -> ClockWatch {
        let own = ClockOffset::of(now);
        ClockWatch {
            readings: BTreeMap::new(),
            own,
            jumped_at: None,
            count_due: now.mono,
            verdict: ClockVerdict {
                since: now.mono,
                trusted: own,
                ..ClockVerdict::default()
            },
        }
    }

    /// Returns the clock of `node`, if it is known.
    pub(crate) fn clock_of(&self, node: &NodeKey) -> Option<ClockOffset> {
        Some(self.readings.get(node)?.vote()?.0)
    }

    /// Returns the clock of `node` minus ours in milliseconds, or 0 if it is unknown.
    pub(crate) fn ahead_ms(&self, node: &NodeKey, now: Now) -> i64 {
        let own = ClockOffset::of(now);
        self.clock_of(node).map_or(0, |clock| clock.0 - own.0)
    }

    fn record(&mut self, now: MonoMs, node: NodeKey, clock: WallMs, is_direct: bool) {
        let before = self.clock_of(&node);
        let reading = self.readings.entry(node);
        let reading = reading.or_insert_with(|| Reading::new(now, clock));
        reading.add(now, clock, is_direct);

        let is_news = match (before, self.clock_of(&node)) {
            (Some(before), Some(after)) => !before.agrees_with(after),
            (before, after) => before != after,
        };
        if is_news {
            self.count_due = now;
        }
    }

    /// Updates the verdict if that is due. `voter` returns the member for which a node votes, if any.
    fn update(&mut self, now: Now, voter: impl Fn(&NodeKey) -> Option<MemberCode>) {
        let own = ClockOffset::of(now);
        if !own.agrees_with(self.own) {
            self.jumped_at = Some(now.mono);
        } else if now.mono < self.count_due {
            return;
        }
        self.own = own;
        self.count_due = now.mono.plus(COUNT_INTERVAL_MS);

        let old_jump = self
            .jumped_at
            .filter(|at| now.mono.since(*at) >= EARLIER_DISSENT_MS);

        let mut by_member = BTreeMap::<MemberCode, Vec<ClockOffset>>::new();
        for (node, reading) in &self.readings {
            let (Some(member), Some((clock, heard_at))) = (voter(node), reading.vote()) else {
                continue;
            };

            let is_silent = now.mono.since(heard_at) >= VOTE_LIFETIME_MS;
            let is_outdated = old_jump.is_some_and(|at| heard_at <= at) && !clock.agrees_with(own);
            if !is_silent && !is_outdated {
                by_member.entry(member).or_default().push(clock);
            }
        }

        let votes = by_member.into_values().map(|clocks| vote_of(clocks, own));
        self.verdict = self.verdict.next(now, votes.collect());
    }
}

/// Returns the median of the `clocks` of a member's nodes. Of two in the middle, it takes the one closer to our `own`.
fn vote_of(mut clocks: Vec<ClockOffset>, own: ClockOffset) -> ClockOffset {
    clocks.sort_unstable();
    let lower = clocks[(clocks.len() - 1) / 2];
    let upper = clocks[clocks.len() / 2];
    std::cmp::min_by_key(lower, upper, |clock| clock.0.abs_diff(own.0))
}

impl Replica {
    /// Returns what this node knows about its wall clock, as of the last input.
    #[must_use]
    pub fn clock_verdict(&self) -> ClockVerdict {
        self.clocks.verdict
    }

    /// Records the `clock` in a verified message of `node`, which arrived from `peer`.
    pub(crate) fn record_clock(&mut self, now: Now, node: NodeKey, peer: NodeKey, clock: WallMs) {
        if !self.clocks.readings.contains_key(&node) {
            self.clocks.readings.retain(|node, _| {
                self.peers.is_greeted(node) || self.gossip.beacons().get(node).is_some()
            });
        }

        self.clocks.record(now.mono, node, clock, node == peer);
    }

    pub(crate) fn judge_clock(&mut self, now: Now) {
        // The nodes of one member often share a time source, so they cannot vouch for each other.
        let own = self.identity.member();
        self.clocks.update(now, |node| {
            self.trust.member(node).filter(|member| *member != own)
        });
    }
}
