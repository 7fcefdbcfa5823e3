//! Per-subscriber event selection, based on the subscriber's filter and TLP clearance.

use std::sync::Arc;

use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;

use crate::event::EncodedEvent;
use crate::filter::Filter;

/// A subscriber's filter and TLP clearance.
#[derive(Debug)]
pub(crate) struct Interest {
    pub(crate) filter: Filter,
    pub(crate) clearance: Tlp,
}

impl Interest {
    /// Returns the event to deliver to the subscriber: `event` itself, its `left` variant if the record stopped
    /// matching, or `None`.
    pub(crate) fn select(&self, event: Arc<EncodedEvent>) -> Option<Arc<EncodedEvent>> {
        let Some(now) = event.summary() else {
            // The record is no longer visible. Notify only subscribers that may have received it.
            let matched_earlier = event.earlier().any(|earlier| self.matches_summary(earlier));
            return if matched_earlier { Some(event) } else { None };
        };
        if self.is_readable(now) && self.filter.matches(now, event.view()) {
            return if event.is_void() { None } else { Some(event) };
        }

        let matched_earlier = |earlier: &Summary| {
            self.is_readable(earlier) && self.filter.may_have_matched(earlier, now, event.view())
        };
        if event.earlier().any(matched_earlier) {
            event.left(self.is_readable(now))
        } else {
            None
        }
    }

    /// Returns whether [`Interest::select`] could return an event. Does not parse the view, so it is cheap enough to
    /// call for every idle subscriber.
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
