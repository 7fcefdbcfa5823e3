//! What a subscriber wants to hear and may, and what that makes of an event.

use std::sync::Arc;

use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;

use crate::event::EncodedEvent;
use crate::filter::Filter;

/// A filter with the clearance of its reader.
#[derive(Debug)]
pub(crate) struct Interest {
    pub(crate) filter: Filter,
    pub(crate) clearance: Tlp,
}

impl Interest {
    /// What the reader is told of an event: the event, that its record has left the filter, or nothing.
    pub(crate) fn select(&self, event: Arc<EncodedEvent>) -> Option<Arc<EncodedEvent>> {
        let Some(now) = event.summary() else {
            // The record is shown no longer. Who may have seen it hears of that.
            let matched_earlier = event.earlier().any(|earlier| self.matches_summary(earlier));
            return matched_earlier.then_some(event);
        };
        if self.is_readable(now) && self.filter.matches(now, event.view()) {
            return (!event.is_void()).then_some(event);
        }
        let matched_earlier =
            |earlier: &Summary| self.is_readable(earlier) && self.filter.may_have_matched(earlier, now, event.view());
        if event.earlier().any(matched_earlier) { event.left(self.is_readable(now)) } else { None }
    }

    /// Whether there may be an answer, without a look into the view: cheap enough to be asked for every subscriber.
    pub(crate) fn may_select(&self, event: &EncodedEvent) -> bool {
        event.summary().is_some_and(|now| self.matches_summary(now))
            || event.earlier().any(|earlier| self.matches_summary(earlier))
    }

    pub(crate) fn matches_summary(&self, summary: &Summary) -> bool {
        self.is_readable(summary) && self.filter.matches_summary(summary)
    }

    fn is_readable(&self, summary: &Summary) -> bool {
        summary.tlp <= self.clearance
    }
}
