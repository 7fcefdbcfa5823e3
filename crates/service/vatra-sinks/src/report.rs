//! The error state of a sink, which the site stores and shows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use vatra_api_types::Failure;
use vatra_protocol::RecordId;
use vatra_stream::clock::wall;

use crate::keys::{self, Key};

/// Maximum length of a failure reason, in characters.
const REASON_CHARS_MAX: usize = 100;

/// The error state of a sink. Its reasons are as restricted as the sink, so they must not be logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The failure that is currently blocking delivery, if any.
    pub failing: Option<Failure>,
    /// Records whose messages are blamed for a failure. Their events are done, so only this list remembers them.
    pub dead_letters: BTreeMap<RecordId, Failure>,
    /// Where the events of the dead letters begin. The node saves this in a form that older versions drop.
    #[serde(skip)]
    pub first_changes: FirstChanges,
    /// A summary of the records that wait aside without being dead letters: those beyond the limit, those for which
    /// the receiver is blamed, and mail that only some recipients have accepted. Their events are not done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<Failure>,
    /// A mailbox whose last mail was given up, while the other recipients got theirs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Failure>,
    /// Whether the relay has rejected each of those mailboxes. Otherwise, it has deferred one or timed out, or one
    /// belongs to an officer on call.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_dropped_by_rejection: bool,
    /// A portable cursor for the changes that are delivered, and that no node of the site can overwrite with an older
    /// state. It is `None` if that is true of all delivered changes. The node maintains it, and not [`Sink::deliver`](crate::Sink::deliver).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settled: Option<String>,
}

/// The first waiting change of each dead letter. A letter without one sends its record's latest event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstChanges(BTreeMap<RecordId, Key>);

impl FirstChanges {
    pub(crate) fn get(&self, record: RecordId) -> Option<Key> {
        self.0.get(&record).copied()
    }

    pub(crate) fn insert(&mut self, record: RecordId, change: Key) {
        self.0.insert(record, change);
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl Report {
    /// Returns [`Report::first_changes`] in Base64: eight bytes for each dead letter in order, which are zero if unknown.
    /// The text is empty if none is known.
    #[must_use]
    pub fn encode_first_changes(&self) -> String {
        if self.first_changes.0.is_empty() {
            return String::new();
        }

        let records = self.dead_letters.keys();
        keys::encode(records.map(|it| self.first_changes.get(*it).unwrap_or_default()))
    }

    /// Sets [`Report::first_changes`] from the [encoding](Self::encode_first_changes) for the same dead letters.
    pub fn decode_first_changes(&mut self, encoded: &str) {
        let all = self.dead_letters.keys().copied().zip(keys::decode(encoded));
        let known = all.filter(|(_, change)| *change != Key::default());
        self.first_changes = FirstChanges(known.collect());
    }

    /// Records the reason why delivery is blocked. Returns `true` if the sink was not already failing.
    pub fn record_failure(&mut self, reason: &str) -> bool {
        let mut failure = failure_of(reason);
        if let Some(earlier) = &self.failing {
            failure.since = earlier.since;
        }

        self.failing.replace(failure).is_none()
    }
}

/// Returns a failure that begins now.
pub(crate) fn failure_of(reason: &str) -> Failure {
    // Sanitise the text, because it comes from the receiver, is stored in the site's state and is printed on terminals.
    let is_safe = |c: &char| matches!(c, ' '..='~') && !matches!(c, '"' | '\\');
    Failure {
        since: wall(),
        reason: reason
            .chars()
            .filter(is_safe)
            .take(REASON_CHARS_MAX)
            .collect(),
        withdrawal: None,
    }
}
