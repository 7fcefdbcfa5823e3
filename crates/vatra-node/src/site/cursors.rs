//! Portable cursors, which let a named subscription resume on another node of the site.
//!
//! A stream position is meaningless on another node, but log heights (a version vector) are not: a subscriber that has
//! consumed the stream up to some position has received every entry that the node stored at that point. On an
//! acknowledgement, the node records its current position and heights. It publishes those heights with the first later
//! acknowledgement that reaches that position.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use vatra_model::{LogId, Position};
use vatra_site::{CURSOR_BYTES_MAX, SUBSCRIPTIONS_MAX};
use vatra_stream::ResumePoint;

/// A stream position and the log heights that this node had when its stream ended there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamPoint {
    pub(crate) position: Position,
    pub(crate) heights: BTreeMap<LogId, u64>,
    /// The heights of the sealed logs that this node has not decrypted. Its stream has none of their events.
    pub(crate) closed: BTreeMap<LogId, u64>,
}

impl StreamPoint {
    /// Takes the heights of the closed logs from an `earlier` portable cursor of the same subscription. Their events
    /// then wait for a node that can decrypt them, and are neither skipped nor repeated.
    pub(crate) fn keep_closed_from(&mut self, earlier: Option<&str>) {
        if let Some(Ok(ResumePoint::Portable(earlier))) = earlier.map(str::parse) {
            self.heights.extend(earlier.into_iter().filter(|(log, _)| self.closed.contains_key(log)));
        }
    }

    /// Returns a point that also covers the closed logs, if its cursor fits. A new subscription that starts there
    /// receives no old sealed events on another node.
    pub(crate) fn including_closed(self) -> StreamPoint {
        let mut all = self.clone();
        all.heights.extend(&self.closed);
        if all.portable().is_some() { all } else { self }
    }

    /// Encodes the heights as a portable cursor. Returns `None` if there are too many logs to fit.
    pub(crate) fn portable(&self) -> Option<String> {
        let text = ResumePoint::Portable(self.heights.clone()).to_string();
        (text.len() <= CURSOR_BYTES_MAX).then_some(text)
    }
}

/// For each subscription, the recorded stream point that it has not reached yet.
#[derive(Default)]
pub(crate) struct PortableCursors(Mutex<BTreeMap<String, StreamPoint>>);

impl PortableCursors {
    /// Records that `reader` has consumed the stream up to `at`, while the stream ends at `now`. Returns a portable
    /// cursor if the subscription has reached a recorded point.
    pub(crate) fn advance(&self, reader: &str, at: Position, now: StreamPoint) -> Option<String> {
        let mut points = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if at >= now.position {
            points.remove(reader);
            return now.portable();
        }
        let pending = points.get(reader).filter(|pending| pending.position > at);
        if pending.is_some() {
            return None;
        }
        if points.len() >= SUBSCRIPTIONS_MAX && !points.contains_key(reader) {
            points.pop_first();
        }
        points.insert(reader.to_owned(), now)?.portable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portable_cursor_is_returned_once_point_is_reached() {
        let cursors = PortableCursors::default();
        let point = |position: u64, height: u64| StreamPoint {
            position: Position(position),
            heights: BTreeMap::from([(LogId([1; 16]), height)]),
            closed: BTreeMap::new(),
        };
        let portable = |height| point(0, height).portable();
        assert_eq!(
            cursors.advance("siem", Position(5), point(5, 3)),
            portable(3),
            "the subscriber is at the end of the stream"
        );
        assert_eq!(cursors.advance("siem", Position(6), point(9, 7)), None);
        assert_eq!(cursors.advance("siem", Position(8), point(12, 9)), None, "the recorded point has not been reached");
        assert_eq!(cursors.advance("siem", Position(9), point(15, 11)), portable(7));
        assert_eq!(cursors.advance("siem", Position(20), point(20, 15)), portable(15));
    }
}
