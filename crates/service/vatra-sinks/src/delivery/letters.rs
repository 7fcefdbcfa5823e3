//! The records that wait aside, so that they block no others (docs/design/delivery.md).
//!
//! A *letter* has the positions of a record's waiting events, and no message: each retry reads the store, so it obeys
//! erasure and labels.
//!
//! A *dead letter* is in the sink's report, and its events are done. The report has room for few, and none for the
//! recipients of a mail. Any other letter is *parked*: only this run knows of it, and its events are not done, so the next
//! run reads them again.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use vatra_protocol::{Class, Position, RecordId, WallMs};
use vatra_schema::enums::Severity;
use vatra_schema::event::DeliveredType;
use vatra_stream::clock::wall;
use vatra_stream::{EventType, PastEvent};

use super::DEAD_LETTERS_MAX;
use super::policy::{
    Answer, ENDING_DELAY, FailurePolicy, REJECTIONS_MAX, Schedule, Standing, Urgency, age,
    redelivery_delay,
};
use crate::keys::Key;
use crate::message::{Message, is_edit};
use crate::report::{Failure, Report, failure_of};

/// Maximum number of letters. At this limit, the sink takes no new event.
pub(super) const LETTERS_MAX: usize = if cfg!(test) {
    DEAD_LETTERS_MAX + 2
} else {
    10_000
};
/// Maximum number of waiting events in a letter. Beyond it, edits are coalesced.
const EVENTS_MAX: usize = 16;
/// Maximum length of a dead letter's reason, in characters, so that all fit into a report.
const DEAD_REASON_CHARS_MAX: usize = 72;

pub(super) struct Letters {
    by_record: BTreeMap<RecordId, Letter>,
    /// The failure of the messages that an earlier run has parked.
    inherited_failure: Failure,
}

/// A record whose events the receiver has not accepted.
pub(super) struct Letter {
    pub(super) failure: Failure,
    pub(super) is_parked: bool,
    pub(super) schedule: Schedule,
    /// The waiting events, oldest first. If there are none, a retry sends the record's latest event.
    events: Vec<Waiting>,
    /// The first waiting change of an inherited dead letter, until its events have been looked up.
    inherited_change: Option<Key>,
}

/// An event of a letter.
#[derive(Clone, Default)]
pub(super) struct Waiting {
    /// See [`Message::position`]. Without one, the record's latest event takes the place of this one.
    pub(super) position: Option<Position>,
    /// See [`Message::served`].
    pub(super) served: BTreeSet<String>,
    /// See [`Message::repaired_at`].
    pub(super) repaired_at: Option<WallMs>,
    /// See [`Message::change_key`].
    change: Option<Key>,
    /// The type of the event, if it is an edit.
    edit: Option<EventType>,
    /// Whether the event cancels, resolves or withdraws its record.
    is_ending: bool,
    /// The number of its rejections. For an edit, it includes other failures.
    failure_count: u32,
}

impl Letters {
    /// Takes over the dead letters of an earlier run, which are due at once.
    pub(super) fn inherit(report: &Report) -> Letters {
        let now = Instant::now();
        let mut by_record = BTreeMap::new();
        for (record, failure) in &report.dead_letters {
            let mut letter = Letter::new(failure.clone(), Schedule::inherited(true, now));
            letter.make_dead();
            letter.schedule.raise_urgency(Urgency::Routine);
            letter.inherited_change = report.first_changes.get(*record);
            if failure.withdrawal.is_some() {
                letter.schedule.add_withdrawal(now);
            }
            by_record.insert(*record, letter);
        }

        let parked = report.parked.as_ref().map(without_count);
        let inherited_failure = parked.or_else(|| report.failing.clone());
        Letters {
            by_record,
            inherited_failure: inherited_failure
                .unwrap_or_else(|| failure_of("an earlier attempt has failed")),
        }
    }

    pub(super) fn get(&self, record: RecordId) -> Option<&Letter> {
        self.by_record.get(&record)
    }

    pub(super) fn get_mut(&mut self, record: RecordId) -> Option<&mut Letter> {
        self.by_record.get_mut(&record)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_record.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_record.len() >= LETTERS_MAX
    }

    pub(super) fn has_room_for_dead(&self) -> bool {
        let dead = self.by_record.values().filter(|it| !it.is_parked);
        dead.count() < DEAD_LETTERS_MAX
    }

    /// Returns whether the receiver is blamed for any letter.
    pub(super) fn blame_receiver(&self) -> bool {
        self.by_record.values().any(|it| !it.schedule.is_blamed)
    }

    /// Adds `message`, which has just failed with `reason`, to the letter of its record.
    pub(super) fn insert(&mut self, message: &Message, reason: &str) -> &mut Letter {
        let failure = failure_of(reason);
        let new = || Letter::new(failure.clone(), Schedule::new(Instant::now()));
        let letter = self.by_record.entry(message.record).or_insert_with(new);

        // A dead letter keeps its reason, because each change to it is a write to the site's state.
        if letter.is_parked {
            letter.failure.reason = failure.reason;
        }
        letter.add(message);
        letter
    }

    /// Adds `message`, which has failed in an earlier run, to the letter of its record.
    pub(super) fn insert_inherited(&mut self, message: &Message, is_blamed: bool) {
        let schedule = Schedule::inherited(is_blamed, Instant::now());
        let new = || Letter::new(self.inherited_failure.clone(), schedule);
        let letter = self.by_record.entry(message.record).or_insert_with(new);
        letter.add(message);

        // A quiet sink blames no message, and hands over before an edit has failed often enough to give way.
        let starts_with_edit = letter.events.first().is_some_and(|it| it.edit.is_some());
        if is_blamed || starts_with_edit {
            letter.inherit_rejections();
        }
    }

    pub(super) fn remove(&mut self, record: RecordId) {
        self.by_record.remove(&record);
    }

    /// Returns the time of the next retry.
    pub(super) fn next_due_at(&self, policy: &FailurePolicy) -> Option<Instant> {
        let letters = self.by_record.values();
        letters.map(|it| policy.due_at(&it.schedule)).min()
    }

    /// Returns the record whose letter is next among those that are due, and schedules the retry after this one.
    pub(super) fn take_due(&mut self, policy: &FailurePolicy) -> Option<RecordId> {
        let now = Instant::now();
        let letters = self.by_record.iter_mut();
        let due = letters.filter(|(_, it)| policy.due_at(&it.schedule) <= now);
        let (record, letter) = due.min_by_key(|(_, it)| policy.rank(&it.schedule))?;

        let delay = redelivery_delay(&letter.failure, wall());
        letter.schedule.begin_retry(delay, now);
        Some(*record)
    }

    pub(super) fn write_to(&self, report: &mut Report) {
        report.dead_letters.clear();
        report.first_changes.clear();
        for (record, letter) in self.by_record.iter().filter(|(_, it)| !it.is_parked) {
            report.dead_letters.insert(*record, letter.failure.clone());
            if let Some(change) = letter.first_change() {
                report.first_changes.insert(*record, change);
            }
        }

        let parked = match self.by_record.len() - report.dead_letters.len() {
            1 => "1 record is parked".to_owned(),
            count => format!("{count} records are parked"),
        };
        let others = if self.is_full() {
            "all others wait"
        } else {
            "others are sent"
        };

        let failures = self
            .by_record
            .values()
            .filter(|it| it.is_parked)
            .map(|it| &it.failure);
        report.parked = failures.min_by_key(|it| it.since).map(|oldest| Failure {
            since: oldest.since,
            reason: format!("{} ({parked}, and {others})", oldest.reason),
            withdrawal: None,
        });
    }
}

/// Returns the failure of the oldest parked record in a summary from [`Letters::write_to`].
fn without_count(summary: &Failure) -> Failure {
    let reason = summary.reason.rsplit_once(" (");
    Failure {
        since: summary.since,
        ..failure_of(reason.map_or(&summary.reason, |(reason, _)| reason))
    }
}

impl Letter {
    fn new(failure: Failure, schedule: Schedule) -> Letter {
        Letter {
            failure,
            is_parked: true,
            schedule,
            events: Vec::new(),
            inherited_change: None,
        }
    }

    pub(super) fn make_dead(&mut self) {
        self.is_parked = false;

        let reason = self.failure.reason.chars();
        self.failure.reason = reason.take(DEAD_REASON_CHARS_MAX).collect();
    }

    pub(super) fn standing(&self) -> Standing {
        if self.is_parked {
            Standing::Parked
        } else {
            Standing::Dead(age(&self.failure, wall()))
        }
    }

    /// Returns whether the events of this letter must be [looked up](Self::load) before they are used.
    pub(super) fn needs_load(&self) -> bool {
        self.inherited_change.is_some()
    }

    /// Finds the waiting events of an inherited dead letter among the `past` events of its record.
    pub(super) fn load(&mut self, past: &[PastEvent]) {
        let change_of = |event: &PastEvent| event.change.map(Key::of_change);
        let first = self.inherited_change.take();

        // A restoration repeats a change.
        let start = past.iter().rposition(|event| change_of(event) == first);
        for event in &past[start.unwrap_or(past.len())..] {
            self.insert(Waiting {
                position: Some(event.position),
                change: change_of(event),
                edit: Some(event.event_type).filter(|it| is_edit(*it)),
                is_ending: is_ending(event.event_type),
                ..Waiting::default()
            });
        }
        self.inherit_rejections();
    }

    /// Lets later events try after the next rejection of the first. Retries of an old letter are minutes apart.
    fn inherit_rejections(&mut self) {
        if let Some(first) = self.events.first_mut() {
            first.failure_count = first.failure_count.max(REJECTIONS_MAX);
        }
    }

    /// Makes `message` wait in this letter, or updates its event.
    pub(super) fn add(&mut self, message: &Message) {
        self.schedule.raise_urgency(urgency_of(message));
        if message.is_withdrawal() {
            self.failure.withdrawal = Some(message.kind().to_owned());
            self.schedule.add_withdrawal(Instant::now());
        }

        if let Some(known) = self.event_mut(message.position) {
            known.served.clone_from(&message.served);
            return;
        }
        self.insert(Waiting {
            position: message.position,
            served: message.served.clone(),
            repaired_at: message.repaired_at,
            change: message.position.and(message.change_key()),
            edit: message.change().filter(|it| is_edit(*it)),
            is_ending: message.is_withdrawal() || message.change().is_some_and(is_ending),
            failure_count: 0,
        });
    }

    fn insert(&mut self, event: Waiting) {
        // Each event carries the whole record, so any of them serves as the latest.
        if event.position.is_none() && !self.events.is_empty() {
            return;
        }
        self.events.retain(|it| it.position.is_some());

        let index = self
            .events
            .partition_point(|it| it.position < event.position);
        self.events.insert(index, event);

        if self.events.len() > EVENTS_MAX {
            let between_ends = &self.events[1..EVENTS_MAX];
            let oldest_edit = between_ends.iter().position(|it| it.edit.is_some());
            let removed = self.events.remove(1 + oldest_edit.unwrap_or(0));
            removed.trace("skipped: too many events of its record wait");
        }
    }

    fn event_mut(&mut self, position: Option<Position>) -> Option<&mut Waiting> {
        self.events.iter_mut().find(|it| it.position == position)
    }

    /// Returns whether a new event must wait behind one of this letter.
    pub(super) fn holds_back(&self) -> bool {
        self.events.iter().any(Waiting::holds_back)
    }

    /// Returns the event that is sent next, if there is one.
    pub(super) fn next_event(&self) -> Option<&Waiting> {
        let unserved = self.events.iter().find(|it| it.holds_back());
        unserved.or(self.events.first())
    }

    /// Counts `count` attempts for the event at `position`, the last of which has got `answer`.
    pub(super) fn count_failures(
        &mut self,
        position: Option<Position>,
        answer: Answer,
        count: u32,
    ) {
        let Some(event) = self.event_mut(position) else {
            return;
        };

        if answer == Answer::Rejected || (answer == Answer::Failed && event.edit.is_some()) {
            event.failure_count = event.failure_count.saturating_add(count);
        }
    }

    /// Returns the later event that may try instead of the one at `position`, if that keeps failing, now with `answer`.
    pub(super) fn substitute_for(
        &self,
        position: Option<Position>,
        answer: Answer,
        policy: &FailurePolicy,
    ) -> Option<&Waiting> {
        let mut later = self.events.iter();
        let failed = later.find(|it| it.position == position)?;

        // A receiver that acts on a warning needs its end more than any event before that, whatever the failure is.
        if answer == Answer::Failed
            && !failed.is_ending
            && age(&self.failure, wall()) >= ENDING_DELAY
            && let Some(ending) = later.clone().find(|it| it.is_ending)
        {
            return Some(ending);
        }

        // While nothing is accepted, all letters share one probe, so the edits of a series would take minutes to fail four
        // times each. They count together.
        let is_in_series = answer == Answer::Failed && policy.keeps_failing();
        if failed.failure_count < REJECTIONS_MAX && !is_in_series {
            return None;
        }

        // A conflict over a repeated creation, for example, must not block the cancellation.
        if answer == Answer::Rejected {
            return later.min_by_key(|it| it.failure_count);
        }

        // Any other failure may be an outage that ends between the two requests, so only edits may be passed. The count does
        // not show that, because the first event of an inherited letter has one whatever its type.
        if failed.edit.is_none() || !self.schedule.lets_edit_give_way(answer) {
            return None;
        }

        // The first of the others tries, until it has been rejected often enough to give way itself.
        let others = later.clone().filter(|it| it.edit.is_none());
        let other = others.min_by_key(|it| it.failure_count / REJECTIONS_MAX);
        other.or_else(|| later.find(|it| it.edit != failed.edit))
    }

    /// Removes the event at `position`.
    pub(super) fn remove_event(&mut self, position: Option<Position>) {
        self.events.retain(|it| it.position != position);
    }

    /// Removes the events up to the one at `position`, which was accepted, or all if that is `None`.
    pub(super) fn remove_events_up_to(&mut self, position: Option<Position>) {
        let is_replaced = |it: &mut Waiting| position.is_none() || it.position <= position;
        for event in self.events.extract_if(.., is_replaced) {
            if event.position != position {
                event.trace("skipped: a later event of its record was accepted");
            }
        }
    }

    /// Notes that the receiver does not need `message` any more. Returns whether it needs nothing else of this letter.
    pub(super) fn finish(&mut self, message: &Message) -> bool {
        if self.failure.withdrawal.as_deref() == Some(message.kind()) {
            self.failure.withdrawal = None;
        }
        if self.events.is_empty() {
            return !follows_cancellation(message, &self.failure);
        }

        self.schedule.restart(Instant::now());
        false
    }

    fn first_change(&self) -> Option<Key> {
        let first_waiting = self.events.iter().find_map(|it| it.change);
        self.inherited_change.or(first_waiting)
    }
}

impl Waiting {
    pub(super) fn trace(&self, decision: &str) {
        tracing::debug!(position = self.position.map(|it| it.0), "{decision}");
    }

    /// Returns whether later events wait for this one. A full mailbox must not delay them for the other recipients.
    fn holds_back(&self) -> bool {
        self.position.is_some() && self.served.is_empty()
    }
}

fn is_ending(change: EventType) -> bool {
    change.is_retraction()
        || matches!(
            change,
            EventType::AlertCancelled | EventType::AlertResolved | EventType::ContactRemoved
        )
}

fn urgency_of(message: &Message) -> Urgency {
    let event = &message.encoded;
    if event.is_about_feed_item() {
        Urgency::Bulk
    } else if !event.class().is_some_and(Class::is_urgent) {
        Urgency::Routine
    } else if event
        .summary()
        .is_some_and(|it| it.severity == Severity::Extreme)
    {
        Urgency::Extreme
    } else {
        Urgency::Urgent
    }
}

/// Returns whether `message` is some other event of an alert whose cancellation is the dead letter `failure`.
pub(super) fn follows_cancellation(message: &Message, failure: &Failure) -> bool {
    withdrawal_of(failure).is_some_and(is_cancellation)
        && message.field("status") == Some("cancelled")
        && !message.is_withdrawal()
}

/// Returns the type of the rejected event, if the dead letter `failure` withdraws a record.
pub(super) fn withdrawal_of(failure: &Failure) -> Option<DeliveredType> {
    DeliveredType::parse(failure.withdrawal.as_deref()?)
}

pub(super) fn is_cancellation(delivered_type: DeliveredType) -> bool {
    delivered_type.change == Some(EventType::AlertCancelled)
}

#[cfg(test)]
mod tests {
    use vatra_protocol::ChangeId;

    use super::*;

    #[test]
    fn only_an_urgent_edit_gives_way_after_a_failure_and_only_to_pass_other_edits() {
        use EventType::{
            AlertCancelled as Cancelled, AlertCreated as Created, AlertResolved as Resolved,
            AlertResponded as Responded, AlertUpdated as Updated,
        };

        for (types, urgency, expected) in [
            (
                vec![Responded, Updated, Resolved, Cancelled],
                Urgency::Urgent,
                Some(2),
            ),
            (
                vec![Responded, Responded, Updated, Updated],
                Urgency::Extreme,
                Some(2),
            ),
            (vec![Responded, Responded], Urgency::Urgent, None),
            (vec![Responded, Resolved], Urgency::Routine, None),
            (vec![Created, Cancelled], Urgency::Urgent, None),
        ] {
            let event = |(number, event_type): (u8, &EventType)| PastEvent {
                position: Position(number.into()),
                event_type: *event_type,
                change: Some(ChangeId([number; 16])),
            };

            let policy = FailurePolicy::new(Instant::now());
            let mut letter = Letter::new(failure_of("HTTP 404"), Schedule::new(Instant::now()));
            letter.schedule.raise_urgency(urgency);
            letter.inherited_change = Some(Key::of_change(ChangeId([0; 16])));
            letter.load(&Vec::from_iter((0..).zip(&types).map(event)));

            let substitute = letter.substitute_for(Some(Position(0)), Answer::Failed, &policy);
            let position = substitute.and_then(|it| it.position);
            assert_eq!(position, expected.map(Position), "{types:?}");

            // A resolution that keeps being rejected must not block the cancellation in its turn.
            if types.contains(&Resolved) && types.contains(&Cancelled) {
                letter.count_failures(position, Answer::Rejected, REJECTIONS_MAX);
                let substitute = letter.substitute_for(Some(Position(0)), Answer::Failed, &policy);
                assert_eq!(substitute.and_then(|it| it.position), Some(Position(3)));
            }
        }
    }

    #[test]
    fn long_letter_coalesces_its_oldest_edits() {
        let event = |number: u8| PastEvent {
            position: Position(number.into()),
            event_type: match number {
                1 => EventType::AlertCreated,
                5 => EventType::AlertResolved,
                _ => EventType::AlertUpdated,
            },
            change: Some(ChangeId([number; 16])),
        };

        let mut letter = Letter::new(failure_of("HTTP 500"), Schedule::new(Instant::now()));
        letter.inherited_change = Some(Key::of_change(ChangeId([1; 16])));
        letter.load(&Vec::from_iter((1..=100).map(event)));

        let positions = Vec::from_iter(letter.events.iter().flat_map(|it| it.position));
        let expected = [1, 5].into_iter().chain(87..=100).map(Position);
        assert_eq!(positions, Vec::from_iter(expected));
    }
}
