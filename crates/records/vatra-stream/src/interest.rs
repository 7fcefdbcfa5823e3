//! Per-subscriber event selection, based on the subscriber's filter and TLP clearance.

use std::sync::Arc;

use vatra_protocol::Position;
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

/// What is known about an event without its record's view.
#[derive(Clone, Copy, Debug)]
pub struct Outline {
    /// See [`StoredEvent::summary`](crate::StoredEvent::summary).
    pub summary: Option<Summary>,
    /// See [`StoredEvent::earlier`](crate::StoredEvent::earlier).
    pub earlier: [Option<Summary>; 2],
    /// See [`StoredEvent::doubt`](crate::StoredEvent::doubt).
    pub doubt: Doubt,
}

/// The events that one connection receives.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The subscriber's filter and clearance.
    pub interest: Arc<Interest>,
    /// The last position that was stored before a [first connection](crate::Start::Beginning), or 0 for any other.
    ///
    /// No `left` event is delivered up to here. That is correct only if no view is older than this position.
    pub history_end: Position,
}

/// What an event means for a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The record matches, or matched until it was removed.
    Matches,
    /// The record matched before the event.
    Left { is_readable: bool },
    /// The record may have matched in a state that only another store had.
    MayHaveLeft,
    /// The subscriber neither has the record nor wants it.
    Irrelevant,
}

impl Selection {
    /// Like [`Interest::select`], for the event that is stored at `position`.
    #[must_use]
    pub fn select(
        &self,
        position: Position,
        event: Arc<EncodedEvent>,
    ) -> Option<Arc<EncodedEvent>> {
        let selected = self.interest.select(event)?;
        (!selected.has_left() || self.wants_left(position)).then_some(selected)
    }

    /// Returns `false` only if [`Selection::select`] rejects the event at `position`, whatever its view is.
    #[must_use]
    pub fn may_select(&self, position: Position, outline: &Outline) -> bool {
        match self.interest.judge(outline, None) {
            Verdict::Matches => true,
            Verdict::Left { .. } | Verdict::MayHaveLeft => self.wants_left(position),
            Verdict::Irrelevant => false,
        }
    }

    fn wants_left(&self, position: Position) -> bool {
        position > self.history_end
    }
}

impl Interest {
    /// Returns the event to deliver to the subscriber: `event` itself, its `left` variant if the record stopped
    /// matching, or `None`.
    #[must_use]
    pub fn select(&self, event: Arc<EncodedEvent>) -> Option<Arc<EncodedEvent>> {
        if !self.filter.is_for_constituent() {
            return self.select_variant(event);
        }
        if event.is_response() {
            return None;
        }

        let selected = self.select_variant(event)?;
        Some(Arc::new(selected.for_constituent()))
    }

    fn select_variant(&self, event: Arc<EncodedEvent>) -> Option<Arc<EncodedEvent>> {
        match self.judge(&event.outline(), Some(event.view())) {
            Verdict::Matches if event.summary().is_none() && event.is_precaution() => {
                event.precaution()
            }
            Verdict::Matches if event.is_void() => None,
            Verdict::Matches => Some(event),
            Verdict::Left { is_readable } => event.left(is_readable),
            Verdict::MayHaveLeft => event.precaution(),
            Verdict::Irrelevant => None,
        }
    }

    /// Returns whether [`Interest::select`] could return an event. Does not parse the view, so it is cheap enough to
    /// call for every idle subscriber.
    pub(crate) fn may_select(&self, event: &EncodedEvent) -> bool {
        self.judge(&event.outline(), None) != Verdict::Irrelevant
    }

    /// Decides what an event means for the subscriber. Without the `view`, each condition that needs it is assumed to
    /// have the result that leads to a delivery.
    fn judge(&self, outline: &Outline, view: Option<&[u8]>) -> Verdict {
        let mut earlier = outline.earlier.iter().flatten();
        let Some(now) = &outline.summary else {
            // The record is no longer visible. Notify only subscribers that may have received it.
            return if earlier.any(|then| self.matches_summary(then)) {
                Verdict::Matches
            } else if self.was_eligible(outline, None) {
                Verdict::MayHaveLeft
            } else {
                Verdict::Irrelevant
            };
        };
        if self.matches_summary(now) && view.is_none_or(|view| self.filter.matches_view(view)) {
            return Verdict::Matches;
        }

        let is_readable = self.is_readable(now);
        let has_matched = |then: &Summary| {
            self.matches_summary(then)
                && view.is_none_or(|view| self.filter.may_have_matched(then, now, view))
        };
        if earlier.any(has_matched) {
            return Verdict::Left { is_readable };
        }
        if outline.doubt == Doubt::NONE {
            return Verdict::Irrelevant;
        }

        // A subscriber that may not read the record hears only of the event that has raised the label.
        let may_have_left = !is_readable || self.filter.may_fail_on(outline.doubt, now, view);
        if may_have_left && self.was_eligible(outline, view) {
            return Verdict::MayHaveLeft;
        }
        Verdict::Irrelevant
    }

    /// Returns whether the subscriber could read the record before or after the event, and the fields that never change
    /// match its filter.
    fn was_eligible(&self, outline: &Outline, view: Option<&[u8]>) -> bool {
        let mut summaries = outline.earlier.iter().chain([&outline.summary]).flatten();
        summaries
            .any(|summary| self.is_readable(summary) && self.filter.can_ever_match(summary, view))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::summary;

    fn labelled(tlp: Tlp) -> Summary {
        Summary { tlp, ..summary() }
    }

    #[test]
    fn subscriber_learns_of_a_record_only_while_or_just_after_it_is_cleared_for_it() {
        for &clearance in Tlp::ALL {
            let interest = Interest {
                filter: Filter::default(),
                clearance,
            };

            for &before in Tlp::ALL {
                // Without a label, the record has been removed.
                for after in Tlp::ALL.iter().copied().map(Some).chain([None]) {
                    let expected = match after {
                        Some(after) if after <= clearance => Verdict::Matches,
                        _ if before > clearance => Verdict::Irrelevant,
                        Some(_) => Verdict::Left { is_readable: false },
                        None => Verdict::Matches,
                    };

                    let outline = Outline {
                        summary: after.map(labelled),
                        earlier: [Some(labelled(before)), None],
                        doubt: Doubt::ALL,
                    };
                    assert_eq!(
                        interest.judge(&outline, None),
                        expected,
                        "{clearance}: {before} to {after:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn record_may_have_matched_on_a_sibling_if_a_filtered_field_was_assigned() {
        let interest = Interest {
            filter: Filter::parse([("severity", "extreme")]).unwrap(),
            clearance: Tlp::Green,
        };

        for (doubt, tlp, expected) in [
            (Doubt::SEVERITY, Tlp::Green, Verdict::MayHaveLeft),
            (Doubt::LABEL, Tlp::Red, Verdict::MayHaveLeft),
            (Doubt::SECTORS, Tlp::Green, Verdict::Irrelevant),
            (Doubt::NONE, Tlp::Red, Verdict::Irrelevant),
        ] {
            let outline = Outline {
                summary: Some(labelled(tlp)),
                earlier: [Some(summary()), None],
                doubt,
            };
            assert_eq!(interest.judge(&outline, None), expected, "{doubt:?}");
        }
    }
}
