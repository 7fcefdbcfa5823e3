//! The error state of a sink, which the site stores and shows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
pub use vatra_api_types::Failure;
use vatra_protocol::RecordId;
use vatra_stream::clock::wall;

/// Maximum length of a failure reason, in characters.
const REASON_CHARS_MAX: usize = 100;

/// The error state of a sink. Its reasons are as restricted as the sink, so they must not be logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The failure that is currently blocking delivery, if any.
    pub failing: Option<Failure>,
    /// Records that the receiver rejected. Each event carries the whole record, so delivering any later event of a
    /// record clears its dead letter, unless that is a cancellation which still applies.
    pub dead_letters: BTreeMap<RecordId, Failure>,
    /// A summary of the records that wait aside without being dead letters: those beyond the limit, and mail that only
    /// some recipients have accepted. Their events are not done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<Failure>,
    /// A mailbox whose last mail was given up, while the other recipients got theirs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Failure>,
    /// A portable cursor for the changes that are delivered, and that no node of the site can overwrite with an older
    /// state. It is `None` if that is true of all delivered changes. The node maintains it, and not [`Sink::deliver`](crate::Sink::deliver).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settled: Option<String>,
}

impl Report {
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
