//! Portable cursors, which let a named subscription resume on another node of the site.
//!
//! A stream position is meaningless on another node, but log heights (a version vector) are not: a subscriber that has
//! consumed the stream up to some position has received every entry that the node stored at that point. On an
//! acknowledgement, the node records its current position and heights. It publishes those heights with the first later
//! acknowledgement that reaches that position.

use std::collections::BTreeMap;

use vatra_core::StreamPoint;
use vatra_protocol::Position;
use vatra_site::SUBSCRIPTIONS_MAX;

/// For each subscription, the recorded stream point that it has not reached yet.
#[derive(Default)]
pub(super) struct PortableCursors(BTreeMap<String, StreamPoint>);

impl PortableCursors {
    /// Records that `reader` has consumed the stream up to `at`, while the stream ends at `now`. Returns the recorded
    /// point that it has reached, if there is one.
    pub(super) fn advance(
        &mut self,
        reader: &str,
        at: Position,
        now: StreamPoint,
    ) -> Option<StreamPoint> {
        let points = &mut self.0;
        if at >= now.position {
            points.remove(reader);
            return Some(now);
        }

        let pending = points.get(reader).filter(|pending| pending.position > at);
        if pending.is_some() {
            return None;
        }

        if points.len() >= SUBSCRIPTIONS_MAX && !points.contains_key(reader) {
            points.pop_first();
        }

        points.insert(reader.to_owned(), now)
    }

    /// Lowers the recorded point of `reader` to the heights that the stream has `now`.
    pub(super) fn cap(&mut self, reader: &str, now: &StreamPoint) {
        if let Some(pending) = self.0.get_mut(reader) {
            for (log, height) in &mut pending.heights {
                *height = now.heights.get(log).map_or(0, |it| *it.min(height));
            }
        }
    }

    /// Drops the point of `reader`, because another node has served it since. The point would move its cursor back.
    pub(super) fn forget(&mut self, reader: &str) {
        self.0.remove(reader);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::RefCell;
    use std::sync::Arc;

    use vatra_projection::lineage::Lineage;
    use vatra_protocol::{LogId, NodeKey};

    use super::*;

    /// Returns a point at `height` in a single log.
    pub(in crate::delivery) fn point_at(height: u64) -> StreamPoint {
        let log = LogId([1; 16]);
        let member = "UA".parse().expect("valid member code");
        let mut lineage = Lineage::default();
        lineage.insert(log, member, NodeKey([1; 32]), Some(Vec::new().into()));

        StreamPoint {
            heights: BTreeMap::from([(log, height)]),
            lineage: Arc::new(lineage),
            ..StreamPoint::default()
        }
    }

    #[test]
    fn portable_cursor_is_returned_once_point_is_reached() {
        let cursors = RefCell::new(PortableCursors::default());
        let point = |position: u64, height: u64| StreamPoint {
            position: Position(position),
            ..point_at(height)
        };
        let advance = |at, now| cursors.borrow_mut().advance("siem", at, now)?.portable();
        let portable = |height| point(0, height).portable();
        assert_eq!(
            advance(Position(5), point(5, 3)),
            portable(3),
            "the subscriber is at the end of the stream"
        );
        assert_eq!(advance(Position(6), point(9, 7)), None);
        assert_eq!(
            advance(Position(8), point(12, 9)),
            None,
            "the recorded point has not been reached"
        );
        assert_eq!(advance(Position(9), point(15, 11)), portable(7));
        assert_eq!(advance(Position(20), point(20, 15)), portable(15));

        assert_eq!(advance(Position(21), point(25, 17)), None);
        cursors.borrow_mut().forget("siem");
        assert_eq!(advance(Position(80), point(90, 70)), None);
    }
}
