//! How far named subscriptions have come, in a form that the site's other nodes understand.
//!
//! A position means nothing elsewhere. What this node held at a moment, log by log, does: whoever has heard all up to the
//! position of that moment has those entries. So with each acknowledgement such a moment is noted, and told with the first
//! later one that has reached it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use vatra_model::{LogId, Position};
use vatra_site::{PLACE_BYTES_MAX, SUBSCRIPTIONS_MAX};
use vatra_stream::ResumePoint;

/// Entries of each log that this node held when its stream ended at a position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) position: Position,
    pub(crate) heights: BTreeMap<LogId, u64>,
}

impl Moment {
    /// As a portable cursor, unless there are too many logs for one.
    pub(crate) fn portable(&self) -> Option<String> {
        let text = ResumePoint::Portable(self.heights.clone()).to_string();
        (text.len() <= PLACE_BYTES_MAX).then_some(text)
    }
}

/// The moment that each reader has not reached yet.
#[derive(Default)]
pub(crate) struct Places(Mutex<BTreeMap<String, Moment>>);

impl Places {
    /// A reader has heard everything up to a position; `now` is the present moment. What every node understands of that.
    pub(crate) fn reached(&self, reader: &str, at: Position, now: Moment) -> Option<String> {
        let mut moments = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if at >= now.position {
            moments.remove(reader);
            return now.portable();
        }
        let known = moments.get(reader).filter(|known| known.position > at);
        if known.is_some() {
            return None;
        }
        if moments.len() >= SUBSCRIPTIONS_MAX && !moments.contains_key(reader) {
            moments.pop_first();
        }
        moments.insert(reader.to_owned(), now)?.portable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_told_once_it_is_reached() {
        let places = Places::default();
        let moment = |position: u64, height: u64| Moment {
            position: Position(position),
            heights: BTreeMap::from([(LogId([1; 16]), height)]),
        };
        let told = |height| moment(0, height).portable();
        assert_eq!(places.reached("siem", Position(5), moment(5, 3)), told(3), "it has heard all there is");
        assert_eq!(places.reached("siem", Position(6), moment(9, 7)), None);
        assert_eq!(places.reached("siem", Position(8), moment(12, 9)), None, "it is not there yet");
        assert_eq!(places.reached("siem", Position(9), moment(15, 11)), told(7));
        assert_eq!(places.reached("siem", Position(20), moment(20, 15)), told(15));
    }
}
