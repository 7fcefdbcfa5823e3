//! Prioritised catch-up: requests the flash and then the priority entries of a backlog before the rest.
//!
//! An empty response is normal, because most ranges have no urgent entries. However, a malicious peer could also use it
//! to delay them. It is therefore trusted only once a peer of a different member confirms it, if such a peer is
//! available.

use vatra_protocol::limits::AHEAD_ENTRIES_MAX;
use vatra_protocol::wire::{Want, WantClasses};
use vatra_protocol::{Class, LogId, MemberCode, NodeKey, SeqRange};

use super::Fetcher;
use super::planner::accepted_height;
use super::ranges::{Ranges, without};
use super::responses::Completion;
use crate::peer::{OpenRequest, Peer};

/// Number of entries at the newest end of a gap that are searched for flash entries first, so that a new entry does not
/// wait for old ones.
const FRESH_ENTRIES: u64 = 16;
/// Maximum number of empty responses kept for confirmation. On overflow, the oldest is trusted without it.
const UNCONFIRMED_MAX: usize = 32;

/// The ranges of a log whose urgent entries have been served, as far as the responding peers have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct UrgentCoverage {
    flash: Ranges,
    priority: Ranges,
    routine: Ranges,
    unconfirmed: Vec<EmptyClaim>,
}

/// A member's claim that a range has no entries of a class.
#[derive(Clone, Copy, Debug)]
struct EmptyClaim {
    class: Class,
    range: SeqRange,
    by: MemberCode,
}

impl UrgentCoverage {
    /// Records the range that a complete or partial response covered.
    pub(super) fn record_response(&mut self, request: &OpenRequest, completion: Completion) {
        let range = SeqRange::new(request.want.from, completion.served_to(request));
        let class = match request.want.classes {
            WantClasses::Flash => Class::Flash,
            WantClasses::Priority => Class::Priority,
            WantClasses::Routine => {
                self.routine.add(range);
                return;
            }
            WantClasses::All | WantClasses::Rest | WantClasses::Expedited => return,
        };

        match completion {
            Completion::Whole { by: Some(by) } if request.received == 0 => {
                self.record_empty(EmptyClaim { class, range, by });
            }
            _ => self.ranges(class).add(range),
        }
    }

    /// Records an empty response, and marks as covered its overlap with claims from other members.
    fn record_empty(&mut self, new: EmptyClaim) {
        // Two nodes of one member could lie together, so only another member can confirm a claim.
        let confirmed = |known: &&EmptyClaim| known.class == new.class && known.by != new.by;
        let confirmed: Vec<_> = self
            .unconfirmed
            .iter()
            .filter(confirmed)
            .map(|known| known.range)
            .collect();
        for range in confirmed {
            self.ranges(new.class).add(range.intersection(new.range));
        }

        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            let oldest = self.unconfirmed.remove(0);
            self.ranges(oldest.class).add(oldest.range);
        }

        self.unconfirmed.push(new);
    }

    fn ranges(&mut self, class: Class) -> &mut Ranges {
        if class == Class::Flash {
            &mut self.flash
        } else {
            &mut self.priority
        }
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
        let served = if class == Class::Flash {
            &self.flash
        } else {
            &self.priority
        };

        let claims = self
            .unconfirmed
            .iter()
            .filter(|claim| claim.class == class)
            .filter(|claim| by == Some(claim.by) || is_last(claim.by))
            .map(|claim| claim.range);
        served.0.iter().copied().chain(claims).collect()
    }

    /// Returns the number of tracked ranges.
    pub(crate) fn len(&self) -> usize {
        self.flash.0.len() + self.priority.0.len() + self.routine.0.len() + self.unconfirmed.len()
    }
}

impl Fetcher<'_> {
    /// Returns the newest range whose urgent entries should be requested from a peer: flash first, then priority, then
    /// routine.
    ///
    /// Even a short range qualifies, because one entry can hold hundreds of changes.
    pub(crate) fn urgent_range(
        &self,
        log: &LogId,
        top: u64,
        key: &NodeKey,
    ) -> Option<(SeqRange, WantClasses)> {
        let open = |class| self.unrequested(log, top, key, class).into_iter().max();

        if let Some(range) = open(Class::Flash) {
            // A response is in ascending order, so the newest entries of a backlog get a request of their own.
            let is_backlog = range.to == top && range.len() >= 2 * FRESH_ENTRIES;
            let range = if is_backlog {
                SeqRange::new(top - FRESH_ENTRIES, top)
            } else {
                range
            };
            return Some((range, WantClasses::Flash));
        }

        if let Some(range) = open(Class::Priority) {
            return Some((range, WantClasses::Priority));
        }

        self.routine_range(log, top, self.peers.get(key)?)
    }

    /// Returns the ranges below `top` whose flash or priority entries have yet to be requested from a peer.
    pub(super) fn unrequested_urgent(
        &self,
        log: &LogId,
        top: u64,
        key: &NodeKey,
    ) -> impl Iterator<Item = SeqRange> {
        let flash = self.unrequested(log, top, key, Class::Flash);
        let priority = self.unrequested(log, top, key, Class::Priority);
        flash.into_iter().chain(priority)
    }

    /// Returns the ranges below `top` whose entries of `class` are neither in flight nor already served.
    fn unrequested(&self, log: &LogId, top: u64, key: &NodeKey, class: Class) -> Vec<SeqRange> {
        let (Some(peer), Some(fetch)) = (self.peers.get(key), self.fetch.states.get(log)) else {
            return Vec::new();
        };

        let height = accepted_height(self.logs.get(log));
        let is_last = |by: MemberCode| {
            let may_differ = |(key, peer): (&NodeKey, &Peer)| {
                peer.greeted
                    && peer.heights.of(log) > height
                    && self.trust.member(key).is_some_and(|member| member != by)
            };
            !self.peers.iter().any(may_differ)
        };
        let covered = fetch.urgent.covered(class, self.trust.member(key), is_last);

        let in_flight = self.blocking_requests(log, peer);
        let requested = in_flight.iter().filter(|want| want.classes.include(class));
        let excluded = requested.map(Want::range).chain(covered);

        let mut open = excluded.fold(vec![SeqRange::new(height, top)], without);
        open.retain(|range| !range.is_empty());
        open
    }

    /// Returns a range whose routine entries should be requested first, because files occupy the link to `peer`.
    fn routine_range(&self, log: &LogId, top: u64, peer: &Peer) -> Option<(SeqRange, WantClasses)> {
        let state = self.logs.get(log)?;
        let is_behind_files = peer.is_serving_bulk && peer.requests.has_large_entries();

        // The other request slots stay free for urgent entries.
        let is_in_flight = peer
            .requests
            .iter()
            .any(|request| request.want.classes == WantClasses::Routine);
        if !is_behind_files || is_in_flight || self.logs.is_blocked(log) {
            return None;
        }

        // Routine entries that overtake files are stored beyond a gap, and must leave room there for urgent ones.
        if state.ahead_count() >= AHEAD_ENTRIES_MAX / 4 {
            return None;
        }

        let served = &self.fetch.states.get(log)?.urgent.routine.0;
        let in_flight = self.blocking_requests(log, peer);
        let requested = in_flight
            .iter()
            .filter(|want| want.classes == WantClasses::Routine)
            .map(Want::range);
        let gaps = requested
            .chain(served.iter().copied())
            .fold(state.gaps(0, top).collect(), without);
        let range = gaps.into_iter().filter(|gap| !gap.is_empty()).max()?;
        Some((range, WantClasses::Routine))
    }
}
