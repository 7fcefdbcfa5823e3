//! Prioritised catch-up: requests the classes of a gap in order of urgency, and each from its newest entry backwards.
//!
//! A request covers the whole range, and its byte budget is the window: the response starts at the end, and stops when the
//! budget is spent. A class with few entries therefore costs one request, however long the gap is
//! (docs/design/gossip.md).
//!
//! An empty response is normal, because most ranges have no urgent entries. However, a malicious peer could also use it
//! to delay them. It is therefore trusted only once a peer of a different member confirms it, if such a peer is
//! available.

use std::collections::BTreeMap;

use vatra_protocol::limits::{AHEAD_ENTRIES_MAX, AHEAD_FREE_MAX};
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{Class, LogId, MemberCode, NodeKey, SeqRange};

use super::Fetcher;
use super::planner::{Part, accepted_height};
use super::ranges::{Ranges, without};
use super::responses::Completion;
use crate::peer::{BUDGET_MIN, OpenRequest, Peer};

/// The classes that are requested ahead of the sweeps, in this order.
const CLASSES: [Class; 4] = [
    Class::Flash,
    Class::FollowUp,
    Class::Priority,
    Class::Routine,
];
/// Number of entries from which a gap's newest urgent entries arrive before anything else of it is requested.
const LONG_GAP_ENTRIES: u64 = 64;
/// The least that an entry uses of a request's budget, in bytes.
const ENTRY_BYTES_MIN: u64 = 200;
/// Maximum number of empty responses kept for confirmation. On overflow, the oldest is trusted without it.
const UNCONFIRMED_MAX: usize = 32;

/// The ranges of a log for which each class has been served, as far as the responding peers have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    classes: BTreeMap<Class, ClassCoverage>,
    unconfirmed: Vec<EmptyClaim>,
    /// Whether a request for urgent entries has ended.
    has_first_window: bool,
    /// Whether the urgent entries did not fit in one window. The two urgent classes are then requested separately, so
    /// that a flood of one does not bury the other.
    pub(super) has_urgent_backlog: bool,
    /// Whether the last request for urgent entries that has ended was for flash entries only.
    was_flash_last: bool,
    /// Whether a sweep has returned bulk entries. Routine entries are then requested ahead of them.
    pub(super) has_bulk: bool,
    /// Whether a served range may lack entries because this node did not accept them.
    pub(super) has_rejections: bool,
}

#[derive(Clone, Debug)]
struct ClassCoverage {
    served: Ranges,
    /// The budget of the next request, in bytes. It starts small, because the newest entry waits for its whole frame.
    window_bytes: u32,
}

impl Default for ClassCoverage {
    fn default() -> ClassCoverage {
        ClassCoverage {
            served: Ranges::default(),
            window_bytes: BUDGET_MIN,
        }
    }
}

/// A member's claim that a range has no entries of some classes.
#[derive(Clone, Copy, Debug)]
struct EmptyClaim {
    classes: WantClasses,
    range: SeqRange,
    by: MemberCode,
}

impl Coverage {
    /// Records the range that a complete or partial response covered.
    pub(super) fn record_response(&mut self, request: &OpenRequest, completion: Completion) {
        let classes = request.want.classes;
        let range = completion.served(request);
        self.has_rejections |= request.has_rejections;

        if !classes.is_prioritised() {
            self.has_bulk |= request.has_bulk;
            if classes == WantClasses::Rest {
                self.of(Class::Routine).served.add(range);
            }
        }
        if !classes.is_newest_first() {
            return;
        }

        self.has_first_window = true;
        if classes.response_class() == Class::Flash {
            self.was_flash_last = classes == WantClasses::Flash;
        }

        match completion {
            Completion::Whole { by: Some(by) }
                if request.received == 0 && classes != WantClasses::Routine =>
            {
                self.record_empty(EmptyClaim { classes, range, by });
            }
            _ => self.add(classes, range),
        }

        if matches!(completion, Completion::Partial) && request.received > 0 {
            self.has_urgent_backlog |= classes == WantClasses::Urgent;
            for class in included(classes) {
                self.of(class).window_bytes = request.want.budget.saturating_mul(2);
            }
        }
    }

    /// Records an empty response, and marks as covered its overlap with claims from other members.
    fn record_empty(&mut self, new: EmptyClaim) {
        for known in self.unconfirmed.clone() {
            // Two nodes of one member could lie together, so only another member can confirm a claim.
            if known.by == new.by {
                continue;
            }

            let overlap = known.range.intersection(new.range);
            for class in included(new.classes).filter(|class| known.classes.include(*class)) {
                self.of(class).served.add(overlap);
            }
        }

        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            let oldest = self.unconfirmed.remove(0);
            self.add(oldest.classes, oldest.range);
        }

        self.unconfirmed.push(new);
    }

    fn add(&mut self, classes: WantClasses, range: SeqRange) {
        for class in included(classes) {
            self.of(class).served.add(range);
        }
    }

    fn of(&mut self, class: Class) -> &mut ClassCoverage {
        self.classes.entry(class).or_default()
    }

    fn served(&self, class: Class) -> &[SeqRange] {
        self.classes
            .get(&class)
            .map_or(&[], |coverage| &coverage.served.0)
    }

    /// Returns the ranges that need not be requested from a peer of member `by`.
    ///
    /// These are the served ranges, those that the same member reported as empty, and those for which `is_last` reports
    /// that no other member could confirm the claim.
    fn covered(
        &self,
        class: Class,
        by: Option<MemberCode>,
        is_last: impl Fn(MemberCode) -> bool,
    ) -> Vec<SeqRange> {
        let claims = self
            .unconfirmed
            .iter()
            .filter(|claim| claim.classes.include(class))
            .filter(|claim| by == Some(claim.by) || is_last(claim.by))
            .map(|claim| claim.range);
        self.served(class).iter().copied().chain(claims).collect()
    }

    /// Returns the parts of `range` in which a peer of member `by` may have prioritised entries that it has not served.
    pub(super) fn unserved(&self, range: SeqRange, by: Option<MemberCode>) -> Vec<SeqRange> {
        let mut unserved = Vec::new();
        for class in CLASSES.into_iter().filter(|class| class.is_prioritised()) {
            let covered = self.covered(class, by, |_| false);
            unserved.extend(covered.into_iter().fold(vec![range], without));
        }

        unserved
    }

    /// Returns what a later catch-up above `height` can build on, if anything.
    ///
    /// Only the peers know the class of a missing entry. Without the served ranges, each new link would start by sending
    /// the same newest entries again, and one that keeps failing would never get further.
    pub(super) fn into_resumable(mut self, height: u64) -> Option<Coverage> {
        let mut served = CLASSES.iter().flat_map(|class| self.served(*class));
        if self.has_rejections || !served.any(|range| range.to > height) {
            return None;
        }

        // The next link may be slower, and a frame that it cannot complete is lost.
        for class in self.classes.values_mut() {
            class.window_bytes = BUDGET_MIN;
        }
        self.unconfirmed.clear();
        Some(self)
    }

    /// Returns the number of tracked ranges.
    pub(crate) fn len(&self) -> usize {
        let served: usize = CLASSES.iter().map(|class| self.served(*class).len()).sum();
        served + self.unconfirmed.len()
    }
}

impl Fetcher<'_> {
    /// Returns the newest range below `top` of the most urgent class that should be requested from a peer.
    ///
    /// Even a short range qualifies, because one entry can hold hundreds of changes.
    pub(super) fn prioritised_part(&self, log: &LogId, top: u64, key: &NodeKey) -> Option<Part> {
        let peer = self.peers.get(key)?;
        let coverage = &self.fetch.states.get(log)?.coverage;

        // The two urgent classes take turns, or one would keep all request slots while many logs have a backlog of it.
        let mut order = CLASSES;
        if coverage.was_flash_last {
            order[..2].copy_from_slice(&[Class::FollowUp, Class::Flash]);
        }

        for class in order {
            if !class.is_urgent() && self.awaits_urgent(log, top, key) {
                return None;
            }
            if class == Class::Routine && !self.may_request_routine(log, peer) {
                return None;
            }

            let Some(range) = self.unrequested(log, top, key, class).pop() else {
                continue;
            };

            // Even without room, the newest urgent entries get one window. A reserve exists for them.
            let room = self.room_beyond_gap(log, class);
            let is_newest = coverage
                .served(class)
                .iter()
                .all(|served| served.to <= range.from);
            if room == 0 && !(class.is_urgent() && is_newest) {
                continue;
            }

            let window_bytes = coverage
                .classes
                .get(&class)
                .map_or(BUDGET_MIN, |coverage| coverage.window_bytes);
            let mut budget = window_bytes.min(peer.requests.budget());
            if range.len() > room {
                // Each class can have a response in flight, and all of them share the room.
                let fitting = room / CLASSES.len() as u64 * ENTRY_BYTES_MIN;
                let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
                budget = budget.min(fitting).max(BUDGET_MIN);
            }

            // Over a spare link, the response to a combined request would omit the keys.
            let is_combined = class == Class::Flash
                && !peer.is_spare()
                && !coverage.has_urgent_backlog
                && self.unrequested(log, top, key, Class::FollowUp).last() == Some(&range);
            let classes = if is_combined {
                WantClasses::Urgent
            } else {
                WantClasses::from(class)
            };

            return Some(Part {
                range,
                classes,
                budget,
            });
        }

        None
    }

    /// Returns whether nothing but the urgent entries below `top` may be requested from a peer yet.
    ///
    /// Lanes order only what waits for the link. On a fast link, the backlog would compete with the newest urgent entries
    /// for the processor and the disk, and an alert could arrive before the follow-up that raises its label.
    pub(super) fn awaits_urgent(&self, log: &LogId, top: u64, key: &NodeKey) -> bool {
        let (Some(peer), Some(fetch)) = (self.peers.get(key), self.fetch.states.get(log)) else {
            return false;
        };
        let coverage = &fetch.coverage;

        if !coverage.has_first_window {
            let gap = SeqRange::new(accepted_height(self.logs.get(log)), top);
            return gap.len() >= LONG_GAP_ENTRIES;
        }
        if !coverage.has_urgent_backlog || self.room_beyond_gap(log, Class::FollowUp) == 0 {
            return false;
        }

        // Newer follow-ups do not count, because a steady flow of them would block the backlog.
        let Some(served) = coverage.served(Class::FollowUp).first() else {
            return false;
        };
        let in_flight = self.blocking_requests(log, peer);
        let requested = in_flight
            .iter()
            .filter(|want| want.classes == WantClasses::FollowUp);
        let mut awaited =
            requested
                .map(Want::range)
                .chain(self.unrequested(log, top, key, Class::FollowUp));
        awaited.any(|range| range.from < served.from)
    }

    /// Returns the ranges below `top` for which a class has yet to be requested from a peer, ahead of the sweeps.
    pub(super) fn unrequested_prioritised(
        &self,
        log: &LogId,
        top: u64,
        key: &NodeKey,
    ) -> impl Iterator<Item = SeqRange> {
        CLASSES
            .into_iter()
            .flat_map(move |class| self.unrequested(log, top, key, class))
    }

    /// Returns whether a class cannot be fetched further backwards, because too many entries are stored beyond the gap.
    pub(super) fn is_out_of_room(&self, log: &LogId, top: u64, key: &NodeKey) -> bool {
        CLASSES.into_iter().any(|class| {
            self.room_beyond_gap(log, class) == 0
                && !self.unrequested(log, top, key, class).is_empty()
        })
    }

    /// Returns the number of further entries of `class` that may be fetched beyond the gap of a log.
    ///
    /// The rest of the bound stays free for more urgent classes, and for pushes.
    fn room_beyond_gap(&self, log: &LogId, class: Class) -> u64 {
        let limit = if class.is_urgent() {
            AHEAD_ENTRIES_MAX / 4 * 3
        } else {
            AHEAD_ENTRIES_MAX / 2
        };
        let Some(state) = self.logs.get(log) else {
            return limit as u64;
        };

        let stored = state.ahead_count();
        if stored >= AHEAD_FREE_MAX && self.logs.is_ahead_quota_reached(state.member()) {
            return 0;
        }

        limit.saturating_sub(stored) as u64
    }

    /// Returns the ranges below `top` whose entries of `class` are neither in flight nor served, in ascending order.
    fn unrequested(&self, log: &LogId, top: u64, key: &NodeKey, class: Class) -> Vec<SeqRange> {
        let (Some(peer), Some(fetch)) = (self.peers.get(key), self.fetch.states.get(log)) else {
            return Vec::new();
        };
        if class == Class::Routine && !fetch.coverage.has_bulk {
            return Vec::new();
        }

        let state = self.logs.get(log);
        let height = accepted_height(state);
        let is_last = |by: MemberCode| {
            let may_differ = |(key, peer): (&NodeKey, &Peer)| {
                peer.greeted
                    && peer.heights.of(log) > height
                    && self.trust.member(key).is_some_and(|member| member != by)
            };
            !self.peers.iter().any(may_differ)
        };
        let covered = fetch
            .coverage
            .covered(class, self.trust.member(key), is_last);

        // The routine entries of a sweep are requested again, because they wait behind its bulk entries.
        let in_flight = self.blocking_requests(log, peer);
        let requested = in_flight
            .iter()
            .filter(|want| want.classes.include(class) && want.classes != WantClasses::Rest);
        let excluded = requested.map(Want::range).chain(covered);

        let mut open = excluded.fold(vec![SeqRange::new(height, top)], without);
        if let Some(state) = state {
            // The newest entries have usually arrived by push, and would otherwise be the first to be sent again.
            for range in &mut open {
                let last_gap = state.gaps(range.from, range.to).next_back();
                range.to = last_gap.map_or(range.from, |gap| gap.to);
            }
        }

        open.retain(|range| !range.is_empty());
        open
    }

    fn may_request_routine(&self, log: &LogId, peer: &Peer) -> bool {
        // The other request slots stay free for more urgent classes.
        let is_in_flight = peer
            .requests
            .iter()
            .any(|request| request.want.classes == WantClasses::Routine);

        !is_in_flight && !self.logs.is_blocked(log)
    }
}

/// Returns those of [`CLASSES`] that a filter matches.
fn included(classes: WantClasses) -> impl Iterator<Item = Class> {
    CLASSES
        .into_iter()
        .filter(move |class| classes.include(*class))
}
