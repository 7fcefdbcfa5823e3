//! P9: no urgent entry waits on a link for a less urgent one.
//!
//! Each frame is ranked by its entries, or by the request that it answers, and never by the lane that the core chose.
//! The rank is then compared with those of the frames that wait for the same link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_core::Request;
use vatra_protocol::wire::WantClasses;
use vatra_protocol::{CheckedEntry, Class, EntryHash, Lane};

use crate::world::World;

/// How urgent the contents of a frame are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A push of a flash entry with a single change, which the sender has just signed.
    NewFlash,
    /// Another push of flash entries.
    Flash,
    /// A push of follow-up entries, or the response to a request for urgent entries or dependencies.
    Urgent,
    /// Any other push or response.
    Ordinary,
}

impl Rank {
    /// Returns the rank of the response to `request`.
    #[must_use]
    pub fn of_response(request: &Request) -> Rank {
        let Request::Range { want, .. } = request else {
            return Rank::Ordinary;
        };

        match want.classes {
            WantClasses::Urgent
            | WantClasses::Flash
            | WantClasses::FollowUp
            | WantClasses::Expedited => Rank::Urgent,
            WantClasses::Priority
            | WantClasses::Routine
            | WantClasses::Bulk
            | WantClasses::Rest
            | WantClasses::All => Rank::Ordinary,
        }
    }

    /// Returns whether a frame of this rank must be sent before every waiting frame of rank `other`.
    ///
    /// A new flash entry need not overtake other flash pushes, because those of other origins share its lane.
    fn must_overtake(self, other: Rank) -> bool {
        match self {
            Rank::NewFlash => other >= Rank::Urgent,
            Rank::Flash | Rank::Urgent => other == Rank::Ordinary,
            Rank::Ordinary => false,
        }
    }
}

/// The state of the checker.
#[derive(Debug, Default)]
pub struct Overtaking {
    /// For each node, the entries that it signed in its latest commit.
    signed: BTreeMap<usize, BTreeSet<EntryHash>>,
    /// Number of times that a frame had to overtake another one.
    pub count: u64,
}

impl Overtaking {
    /// Records the entries that `node` has signed in the commit that it is about to sync.
    pub(crate) fn on_commit(&mut self, node: usize, signed: BTreeSet<EntryHash>) {
        self.signed.insert(node, signed);
    }

    /// Returns the rank of a push by `node`, which is that of its most urgent entry.
    pub(crate) fn rank_of_push(&self, node: usize, entries: &[Arc<CheckedEntry>]) -> Option<Rank> {
        let signed = self.signed.get(&node);
        let rank_of = |entry: &Arc<CheckedEntry>| {
            let header = entry.header();
            let is_new = signed.is_some_and(|signed| signed.contains(&entry.hash()));

            match header.class {
                Class::Flash if is_new && header.change_count == 1 => Rank::NewFlash,
                Class::Flash => Rank::Flash,
                Class::FollowUp => Rank::Urgent,
                Class::Priority | Class::Routine | Class::Bulk => Rank::Ordinary,
            }
        };

        entries.iter().map(rank_of).min()
    }
}

/// Checks a frame of `rank` that `from` offers to `lane` of its link to `to`, whether or not that lane has room for it.
///
/// Returns a violation if it would wait for a frame that it must overtake, or if it would delay one that must overtake it.
pub(crate) fn check(
    world: &mut World,
    from: usize,
    to: usize,
    lane: Lane,
    rank: Rank,
) -> Option<String> {
    for (other_lane, other) in world.pipe(from, to).waiting_ranks() {
        if !rank.must_overtake(other) && !other.must_overtake(rank) {
            continue;
        }
        world.monitor.overtaking.count += 1;

        // A lane is a FIFO queue, and is served only while the lanes before it are empty.
        let (first, second) = if other_lane <= lane {
            (other, rank)
        } else {
            (rank, other)
        };
        if second.must_overtake(first) {
            return Some(format!(
                "node {from} makes a frame of rank {second:?} for node {to} wait for one of rank {first:?} (P9)"
            ));
        }
    }

    None
}
