//! Per-subscriber event selection, based on the subscriber's filter and TLP clearance.

use std::sync::Arc;

use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::Summary;

use crate::Doubt;
use crate::event::EncodedEvent;
use crate::filter::Filter;

/// A subscriber's filter and TLP clearance.
#[derive(Debug)]
pub struct Interest {
    /// The conditions that a record must meet.
    pub filter: Filter,
    /// The strictest label that the subscriber may read.
    pub clearance: Tlp,
}

impl Interest {
    /// Returns the event to deliver to the subscriber: `event` itself, its `left` variant if the record stopped
    /// matching, or `None`.
    #[must_use]
    pub fn select(&self, event: Arc<EncodedEvent>) -> Option<Arc<EncodedEvent>> {
        let Some(now) = event.summary() else {
            // The record is no longer visible. Notify only subscribers that may have received it.
            let matched_earlier = event.earlier().any(|earlier| self.matches_summary(earlier));
            if matched_earlier && !event.is_precaution() {
                return Some(event);
            }
            return self
                .was_eligible(&event, None)
                .then(|| event.precaution())?;
        };
        if self.is_readable(now) && self.filter.matches(now, event.view()) {
            return if event.is_void() { None } else { Some(event) };
        }

        let matched_earlier = |earlier: &Summary| {
            self.is_readable(earlier) && self.filter.may_have_matched(earlier, now, event.view())
        };
        if event.earlier().any(matched_earlier) {
            return event.left(self.is_readable(now));
        }

        // A subscriber that may not read the record hears only of the event that has raised the label.
        let doubt = event.doubt();
        let may_have_left =
            !self.is_readable(now) || self.filter.fails_on(doubt, now, event.view());
        if doubt != Doubt::NONE && may_have_left && self.was_eligible(&event, Some(event.view())) {
            return event.precaution();
        }
        None
    }

    /// Returns whether the subscriber could read the record before or after `event`, and the fields that never change
    /// match its filter.
    fn was_eligible(&self, event: &EncodedEvent, view: Option<&[u8]>) -> bool {
        let mut summaries = event.earlier().chain(event.summary());
        summaries
            .any(|summary| self.is_readable(summary) && self.filter.can_ever_match(summary, view))
    }

    /// Returns whether [`Interest::select`] could return an event. Does not parse the view, so it is cheap enough to
    /// call for every idle subscriber.
    pub(crate) fn may_select(&self, event: &EncodedEvent) -> bool {
        event.summary().is_some_and(|now| self.matches_summary(now))
            || event.earlier().any(|earlier| self.matches_summary(earlier))
            || (event.doubt() != Doubt::NONE && self.was_eligible(event, None))
    }

    /// Returns whether a record is in force and may match.
    pub(crate) fn wants(&self, summary: &Summary) -> bool {
        let is_active = summary.status == AlertStatus::Active && !summary.is_expired;
        is_active && self.matches_summary(summary)
    }

    pub(crate) fn matches_summary(&self, summary: &Summary) -> bool {
        self.is_readable(summary) && self.filter.matches_summary(summary)
    }

    /// Returns whether the record of `event` was within the clearance when the event was read.
    pub(crate) fn may_read(&self, event: &EncodedEvent) -> bool {
        event.summary().is_some_and(|then| self.is_readable(then))
    }

    fn is_readable(&self, summary: &Summary) -> bool {
        summary.tlp <= self.clearance
    }
}
