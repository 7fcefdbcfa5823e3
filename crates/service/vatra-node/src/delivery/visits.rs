//! The progress that a subscriber has left behind at other nodes of the site.
//!
//! A portable cursor advances only at the end of a backlog. A job that takes a few events at each node in turn would never
//! get there, and would receive the same events for ever. The bookmark therefore keeps each node's own progress, which
//! applies again when the subscriber returns.

use serde::{Deserialize, Serialize};
use vatra_core::StreamPoint;
use vatra_protocol::WallMs;
use vatra_site::StreamPosition;
use vatra_stream::{Frontier, ResumePoint, SavedProgress, StoreId};

/// Maximum size of the progress of one visit, in bytes. Two visits must fit into a report.
const PROGRESS_BYTES_MAX: usize = 1024;
/// The same for its floor.
const FLOOR_BYTES_MAX: usize = 1536;

/// At most one visit for each store, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Visits(Vec<Visit>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Visit {
    /// The encoded [`SavedProgress`] in the store that the subscriber has left.
    progress: String,
    /// A portable cursor for the entries that every node has had to which the subscriber has moved since. Beyond it, one of
    /// them may have sent an older state, so the progress does not count there.
    floor: String,
    /// The lowest expiry watermark of those nodes.
    expired_to: WallMs,
}

impl Visits {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Forgets the oldest visit, which only repeats events. Returns whether there was one.
    pub(super) fn forget_oldest(&mut self) -> bool {
        self.0.drain(..self.0.len().min(1)).count() > 0
    }

    /// Records that the subscriber has moved from `left` to a node whose states are at least as new as `arrival`.
    pub(super) fn record_move(&mut self, left: &StreamPosition, arrival: &StreamPoint) {
        self.0.retain_mut(|visit| {
            let Some(floor) = arrival.cap(&visit.floor) else {
                return false;
            };
            visit.floor = floor;
            visit.expired_to = visit.expired_to.min(arrival.expired_to);
            true
        });

        let Ok(saved) = left.cursor.parse::<SavedProgress>() else {
            return;
        };
        self.take(saved.cursor.store);

        if let Some(floor) = arrival.portable_within(FLOOR_BYTES_MAX) {
            self.0.push(Visit {
                progress: saved.encode(PROGRESS_BYTES_MAX),
                floor,
                expired_to: arrival.expired_to,
            });
        }
    }

    /// Removes the visit to `store`. Returns its progress, and the frontier up to which that still counts.
    pub(super) fn take(&mut self, store: StoreId) -> Option<(SavedProgress, Frontier)> {
        let (index, saved) = self.0.iter().enumerate().find_map(|(index, visit)| {
            let saved: SavedProgress = visit.progress.parse().ok()?;
            (saved.cursor.store == store).then_some((index, saved))
        })?;

        let visit = self.0.remove(index);
        Some((saved, frontier(&visit.floor, Some(visit.expired_to))?))
    }
}

/// Parses a portable cursor.
pub(super) fn frontier(portable: &str, expired_to: Option<WallMs>) -> Option<Frontier> {
    match portable.parse() {
        Ok(ResumePoint::Portable(parts)) => Some(Frontier { parts, expired_to }),
        _ => None,
    }
}
