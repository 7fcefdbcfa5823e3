//! The urgent entries of a backlog: asked for before the rest of it, class by class.
//!
//! An answer without any is normal, as most ranges hold none, but it is also all that a peer needs to say to have them
//! come last. So it counts once a peer of another member has said the same, where one can be asked.

use vatra_model::wire::WantClasses;
use vatra_model::{Class, LogId, MemberCode, NodeKey};

use super::Fetcher;
use super::planner::accepted_height;
use super::ranges::{Ranges, without};
use crate::peer::{OpenRequest, Peer};

/// Missing entries of a log from which on urgent ones are asked for first, however small all are.
const URGENT_PASS_MIN: u64 = 32;
/// The newest entries of a gap whose flash entries come before all others: a fresh alert does not wait for old ones.
const FRESH_ENTRIES: u64 = 16;
/// Answers without an entry that wait for a second one; the oldest is believed when there are more.
const UNCONFIRMED_MAX: usize = 32;

/// For which ranges of a log its urgent entries came, as far as the peers that were asked hold them.
#[derive(Clone, Debug, Default)]
pub(crate) struct UrgentCoverage {
    flash: Ranges,
    priority: Ranges,
    unconfirmed: Vec<EmptyClaim>,
}

/// Somebody says that a range holds no entry of a class.
#[derive(Clone, Copy, Debug)]
struct EmptyClaim {
    class: Class,
    range: (u64, u64),
    by: MemberCode,
}

impl UrgentCoverage {
    /// A request was answered by a node of a member, whole or up to where its answer got.
    pub(super) fn record_response(&mut self, request: &OpenRequest, is_whole: bool, by: Option<MemberCode>) {
        let (from, to) = (request.want.from, request.want.to);
        let range = (from, if is_whole { to } else { request.next.min(to) });
        let classes = request.want.classes;
        for class in [Class::Flash, Class::Priority] {
            if !classes.is_urgent() || !classes.include(class) {
                continue;
            }
            match by {
                Some(by) if is_whole && request.received == 0 => self.record_empty(EmptyClaim { class, range, by }),
                _ => self.ranges(class).add(range),
            }
        }
    }

    fn record_empty(&mut self, new: EmptyClaim) {
        let (from, to) = new.range;
        let confirmed = |known: &&EmptyClaim| known.class == new.class && known.by != new.by;
        let confirmed: Vec<_> = self.unconfirmed.iter().filter(confirmed).map(|known| known.range).collect();
        for (a, b) in confirmed {
            self.ranges(new.class).add((a.max(from), b.min(to)));
        }
        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            let oldest = self.unconfirmed.remove(0);
            self.ranges(oldest.class).add(oldest.range);
        }
        self.unconfirmed.push(new);
    }

    fn ranges(&mut self, class: Class) -> &mut Ranges {
        if class == Class::Flash { &mut self.flash } else { &mut self.priority }
    }

    /// Ranges of which a peer need not be asked: their answers came, or it was asked itself, or its member was, or
    /// nobody else could be.
    fn covered(&self, class: Class, by: Option<MemberCode>, is_last: impl Fn(MemberCode) -> bool) -> Vec<(u64, u64)> {
        let served = if class == Class::Flash { &self.flash } else { &self.priority };
        let claims = self.unconfirmed.iter().filter(|claim| claim.class == class);
        let claims = claims.filter(|claim| by == Some(claim.by) || is_last(claim.by)).map(|claim| claim.range);
        served.0.iter().copied().chain(claims).collect()
    }

    /// How many ranges are remembered.
    pub(crate) fn len(&self) -> usize {
        self.flash.0.len() + self.priority.0.len() + self.unconfirmed.len()
    }
}

impl Fetcher<'_> {
    /// The newest range of which a peer is to be asked for its urgent entries, if one answer would not bring all of it
    /// or others are being filled: first for those of class flash, then for those of class priority.
    pub(crate) fn urgent_range(&self, log: &LogId, top: u64, key: &NodeKey) -> Option<((u64, u64), WantClasses)> {
        let peer = self.peers.get(key)?;
        let (height, fetch) = (accepted_height(self.logs.get(log)), self.fetch.states.get(log)?);
        let mut wants = self.peers.iter().flat_map(|(_, peer)| peer.requests.iter());
        // However few entries others are asked for, they may be large and the line thin.
        let busy = wants.any(|in_flight| !in_flight.want.classes.is_urgent());
        let min_entries = if busy { 1 } else { URGENT_PASS_MIN.min(peer.requests.entries_per_request() + 1) };
        let in_flight = self.blocking_requests(log, peer);
        let member = self.trust.member(key);
        let is_last = |by: MemberCode| {
            let may_differ = |(key, peer): (&NodeKey, &Peer)| {
                peer.greeted
                    && peer.heights.of(log) > height
                    && self.trust.member(key).is_some_and(|member| member != by)
            };
            !self.peers.iter().any(may_differ)
        };
        let open = |class: Class| {
            let in_flight = in_flight.iter().filter(|want| want.classes.include(class));
            let excluded =
                in_flight.map(|want| (want.from, want.to)).chain(fetch.urgent.covered(class, member, is_last));
            let gaps = excluded.fold(vec![(height, top)], without);
            gaps.into_iter().filter(|(from, to)| to > from && to - from >= min_entries).max()
        };
        let (flash, priority) = (open(Class::Flash), open(Class::Priority));
        let is_backlog = |(from, to): &(u64, u64)| *to == top && to - from >= URGENT_PASS_MIN;
        let flash = flash.map(|range| if is_backlog(&range) { (top - FRESH_ENTRIES, top) } else { range });
        let flash = flash.map(|range| (range, WantClasses::Flash));
        flash.or_else(|| priority.map(|range| (range, WantClasses::Priority)))
    }
}
