//! The records that wait aside, so that they block no others (ADR 0124).
//!
//! A *dead letter* is in the sink's report, and its events are done. The report has room for few, and none for the
//! recipients of a mail. Any other record is *parked*: only this run knows of it, and its events are not done, so the next
//! run reads them again.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use vatra_protocol::{Class, RecordId};
use vatra_schema::event::DeliveredType;
use vatra_stream::EventType;
use vatra_stream::clock::wall;

use super::DEAD_LETTERS_MAX;
use super::policy::{REDELIVERY_INTERVAL_MIN, WITHDRAWAL_INTERVAL_MAX, redelivery_delay};
use crate::message::Message;
use crate::report::{Failure, Report};

/// Maximum number of records that wait aside. At this limit, the sink takes no new event.
pub(super) const LETTERS_MAX: usize = if cfg!(test) {
    DEAD_LETTERS_MAX + 2
} else {
    10_000
};
/// Number of retries that a pressing letter gets for each one of the others.
const PRESSING_SHARE: u32 = 32;

pub(super) struct Letters {
    by_record: BTreeMap<RecordId, Letter>,
}

/// A record that the receiver has refused.
#[derive(Clone)]
pub(super) struct Letter {
    pub(super) failure: Failure,
    pub(super) is_parked: bool,
    /// See [`Message::served`].
    pub(super) served: BTreeSet<String>,
    due_at: Instant,
    retry_count: u32,
    /// Whether the record is urgent or withdrawn.
    is_pressing: bool,
}

impl Letter {
    /// Returns the place among the letters that are due. One that has met a transient error must not wait behind thousands
    /// that the receiver never accepts.
    fn rank(&self) -> impl Ord + use<> {
        let share = if self.is_pressing { PRESSING_SHARE } else { 1 };
        (self.retry_count / share, !self.is_pressing, self.due_at)
    }
}

impl Letters {
    /// Takes over the dead letters of an earlier run, which are due at once.
    pub(super) fn inherit(report: &Report) -> Letters {
        let now = Instant::now();
        let mut by_record = BTreeMap::new();
        for (record, failure) in report.dead_letters.clone() {
            let letter = Letter {
                is_pressing: failure.withdrawal.is_some(),
                failure,
                is_parked: false,
                served: BTreeSet::new(),
                due_at: now,
                retry_count: 0,
            };
            by_record.insert(record, letter);
        }

        Letters { by_record }
    }

    pub(super) fn get(&self, record: RecordId) -> Option<&Letter> {
        self.by_record.get(&record)
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_record.len() >= LETTERS_MAX
    }

    /// Sets the record of `message` aside, or updates its letter. Parks it unless it can be a dead letter.
    pub(super) fn insert(&mut self, message: &Message, failure: Failure) -> &Letter {
        let dead_count = self.by_record.values().filter(|it| !it.is_parked).count();
        let letter = self.by_record.entry(message.record).or_insert(Letter {
            failure,
            is_parked: true,
            served: BTreeSet::new(),
            due_at: Instant::now() + REDELIVERY_INTERVAL_MIN,
            retry_count: 0,
            is_pressing: false,
        });

        let is_urgent = message.encoded.class().is_some_and(Class::is_urgent);
        letter.is_pressing |= is_urgent || message.is_withdrawal();
        letter.served.clone_from(&message.served);
        if message.served.is_empty() && dead_count < DEAD_LETTERS_MAX {
            letter.is_parked = false;
        }
        if message.is_withdrawal() {
            letter.failure.withdrawal = Some(message.kind().to_owned());
            letter.due_at = letter.due_at.min(Instant::now() + WITHDRAWAL_INTERVAL_MAX);
        }
        letter
    }

    pub(super) fn remove(&mut self, record: RecordId) {
        self.by_record.remove(&record);
    }

    /// Returns the time of the next retry.
    pub(super) fn next_due_at(&self) -> Option<Instant> {
        self.by_record.values().map(|it| it.due_at).min()
    }

    /// Returns a letter that is due, and schedules the retry after this one.
    pub(super) fn take_due(&mut self) -> Option<(RecordId, Letter)> {
        let now = Instant::now();
        let due = self.by_record.iter_mut().filter(|(_, it)| it.due_at <= now);
        let (record, letter) = due.min_by_key(|(_, it)| it.rank())?;
        letter.retry_count += 1;
        letter.due_at = now + redelivery_delay(&letter.failure, wall());
        Some((*record, letter.clone()))
    }

    pub(super) fn write_to(&self, report: &mut Report) {
        let dead = self.by_record.iter().filter(|(_, it)| !it.is_parked);
        report.dead_letters = dead
            .map(|(record, it)| (*record, it.failure.clone()))
            .collect();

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
