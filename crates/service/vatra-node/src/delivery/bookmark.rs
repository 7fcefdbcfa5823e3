//! The saved progress of a sink, a pager or a named subscription, and its encoding in the site's state.
//!
//! The site format is fixed, so everything but the cursors is in one JSON object, the *report*. Its member `handover` has
//! what the next node needs to continue (docs/design/delivery.md). Version 0.1.0 drops that member whenever it saves
//! progress, but copies it into a new generation, even for a replay. The member therefore names its generation.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use vatra_protocol::WallMs;
use vatra_sinks::{MessageHistory, PagerReport, Report};
use vatra_site::{REPORT_BYTES_MAX, StreamPosition, Subscription};
use vatra_stream::{Frontier, ResumePoint, Start};

use super::passed::{Passed, PassedPoint};
use super::visits::Visits;
use crate::sink_trust::{Settings, decode_progress};

const HANDOVER_MEMBER: &str = "handover";
/// Size of the member `settled` in a report, without its value.
const SETTLED_MEMBER_BYTES: usize = r#","settled":"""#.len();
/// The same for `set_aside`.
const SET_ASIDE_MEMBER_BYTES: usize = r#","set_aside":"""#.len();

/// What the site remembers about the deliveries to one consumer.
#[derive(Clone, Debug)]
pub(super) struct Bookmark {
    pub(super) place: StreamPosition,
    pub(super) handover: Handover,
    /// The encoded [`State`]. It stays text, because it may have members that only a newer version knows.
    state: String,
}

/// The part of a bookmark that depends on the kind of consumer.
pub(super) enum State<'a> {
    Subscriber,
    Sink(&'a Report),
}

/// What a successor needs besides the portable cursor. Without it, the successor only repeats more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Handover {
    generation: u64,
    /// See [`Frontier::expired_to`]. It belongs to the portable cursor, so it falls after a node with a faster clock.
    pub(super) expired_to: Option<WallMs>,
    /// The same for [`Report::settled`].
    pub(super) settled_expired_to: Option<WallMs>,
    /// The progress beyond the parked records. Version 0.4.0 drops this member whenever it saves progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) passed: Option<Passed>,
    /// See [`MessageKeys::encode`](vatra_sinks::MessageKeys::encode).
    pub(super) accepted: String,
    /// The same for the messages that were set aside.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) set_aside: String,
    /// See [`Report::encode_first_changes`]. Version 0.2.0 drops this member whenever it changes the dead letters.
    #[serde(skip_serializing_if = "String::is_empty")]
    first_changes: String,
    /// The events that a subscriber has acknowledged without receiving them.
    #[serde(skip_serializing_if = "Option::is_none")]
    hidden: Option<HiddenEvents>,
    /// The progress of a subscriber at the nodes that it has left. Version 0.4.0 drops this member whenever it saves progress.
    #[serde(skip_serializing_if = "Visits::is_empty")]
    pub(super) visits: Visits,
    /// Whether a subscriber has acknowledged anything, in this generation or an earlier one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_acknowledged: bool,
    /// The cursor that a subscriber has acknowledged last, or an empty text. It is kept only once the subscriber has asked
    /// for a reset, which shows that it has a copy. Version 0.4.0 drops this member whenever it saves progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy_cursor: Option<String>,
}

/// The events that filters in the URL have hidden from connections whose acknowledgements cover them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HiddenEvents {
    /// The fingerprints of the conditions.
    conditions: BTreeSet<u64>,
    /// The progress before the first such acknowledgement.
    after: StreamPosition,
    /// The [`Handover::expired_to`] of that progress.
    expired_to: Option<WallMs>,
}

/// The messages of a record sink that any node has sent. This node keeps it while the job moves between nodes.
#[derive(Default)]
pub(super) struct SharedHistory {
    pub(super) messages: MessageHistory,
    learned: Mutex<LearnedReport>,
}

/// The report whose keys were last added to a [`SharedHistory`].
#[derive(Default)]
struct LearnedReport {
    json: String,
    keys: String,
}

impl Bookmark {
    pub(super) fn of(consumer: &Subscription) -> Bookmark {
        let members: Value = decode_progress(&consumer.report).unwrap_or_default();
        let handover = match Handover::deserialize(&members[HANDOVER_MEMBER]) {
            Ok(saved) if saved.generation == consumer.version.generation => saved,
            _ => Handover::default(),
        };

        Bookmark {
            place: consumer.place.clone(),
            handover,
            state: consumer.report.clone(),
        }
    }

    pub(super) fn save_in(&self, consumer: &mut Subscription) {
        consumer.report = self.encode_report(consumer.version.generation);
        consumer.place = self.place.clone();
    }

    /// Returns the JSON report for a consumer in `generation`.
    pub(super) fn encode_report(&self, generation: u64) -> String {
        let members = decode_progress::<Map<String, Value>>(&self.state);
        let Some(mut members) = members.filter(|_| self.handover != Handover::default()) else {
            return self.state.clone();
        };

        let mut stamped = Handover {
            generation,
            ..self.handover.clone()
        };
        loop {
            members.insert(HANDOVER_MEMBER.to_owned(), json!(stamped));
            let report = json!(members).to_string();
            if report.len() <= REPORT_BYTES_MAX || !stamped.visits.forget_oldest() {
                return report;
            }
        }
    }

    /// Returns whether this version can read the state. It must be valid for both kinds of sink, because one can be
    /// replaced by the other.
    pub(super) fn is_readable(&self) -> bool {
        decode_progress::<Report>(&self.state).is_some()
            && decode_progress::<PagerReport>(&self.state).is_some()
    }

    /// Returns the failures of a sink or a pager. There are none if the state is [unreadable](Self::is_readable).
    pub(super) fn report(&self) -> Report {
        let mut report: Report = decode_progress(&self.state).unwrap_or_default();
        report.decode_first_changes(&self.handover.first_changes);
        report
    }

    pub(super) fn pager_report(&self) -> PagerReport {
        decode_progress(&self.state).unwrap_or_default()
    }

    pub(super) fn set_state(&mut self, state: State<'_>) {
        match &state {
            State::Sink(report) => self.set_first_changes(report),
            State::Subscriber => self.handover.first_changes.clear(),
        }
        self.state = state.encode();
    }

    fn set_first_changes(&mut self, report: &Report) {
        self.handover.first_changes = report.encode_first_changes();
    }

    /// Saves the state of a sink within the size limit of a report.
    ///
    /// `settle` returns the new value of [`Report::settled`] in at most the given number of bytes. `passed` replaces
    /// [`Handover::passed`]. The keys get the room that remains.
    pub(super) fn set_sink_state(
        &mut self,
        mut report: Report,
        generation: u64,
        settle: impl FnOnce(usize) -> Option<String>,
        passed: Option<&PassedPoint>,
        messages: &MessageHistory,
    ) {
        let passed_before = self.handover.passed.take();
        self.handover.visits.clear();
        self.handover.accepted.clear();
        self.handover.set_aside.clear();
        report.settled = None;
        self.set_state(State::Sink(&report));

        report.settled = settle(self.room(generation));
        self.set_state(State::Sink(&report));

        // A third is left for the keys, which cover what is not settled yet.
        let room = self.room(generation) / 3 * 2;
        self.handover.passed = passed.and_then(|it| it.fit(room)).or(passed_before);
        if self.room(generation) == 0 {
            self.handover.passed = None;
        }

        // A missing key of an acceptance repeats a message, whereas that of a failure costs only a request.
        self.handover.accepted = messages.accepted.encode(self.room(generation));
        let room = self.room(generation).saturating_sub(SET_ASIDE_MEMBER_BYTES);
        self.handover.set_aside = messages.set_aside.encode(room);
    }

    fn room(&self, generation: u64) -> usize {
        let used = self.encode_report(generation).len() + SETTLED_MEMBER_BYTES;
        REPORT_BYTES_MAX.saturating_sub(used)
    }

    /// Moves a consumer to `place`, from which it needs everything, and the expiries after `expired_to`.
    pub(super) fn restart_at(&mut self, place: StreamPosition, expired_to: WallMs) {
        self.place = place;
        self.handover = Handover {
            expired_to: Some(expired_to),
            settled_expired_to: Some(expired_to),
            first_changes: std::mem::take(&mut self.handover.first_changes),
            is_acknowledged: self.handover.is_acknowledged,
            copy_cursor: self.handover.copy_cursor.as_ref().map(|_| String::new()),
            ..Handover::default()
        };
    }

    /// Notes that the progress since `before` covers the events that `conditions` have hidden.
    pub(super) fn record_hidden(&mut self, conditions: &BTreeSet<u64>, before: &Bookmark) {
        if conditions.is_empty() {
            return;
        }

        let hidden = self.handover.hidden.get_or_insert_with(|| HiddenEvents {
            conditions: BTreeSet::new(),
            after: before.place.clone(),
            expired_to: before.handover.expired_to,
        });
        hidden.conditions.extend(conditions);
    }

    /// Returns to the first hidden event, if a connection with `conditions` may need one. Returns whether it has.
    pub(super) fn return_to_hidden(&mut self, conditions: &BTreeSet<u64>) -> bool {
        let is_revealed = |hidden: &mut HiddenEvents| !hidden.conditions.is_subset(conditions);
        let Some(hidden) = self.handover.hidden.take_if(is_revealed) else {
            return false;
        };

        self.place = StreamPosition {
            at: self.place.at,
            ..hidden.after
        };
        self.handover.expired_to = hidden.expired_to;
        self.handover.visits.clear();
        true
    }

    /// Returns the start of a stream that follows the portable cursor.
    pub(super) fn start_beyond_portable(&self) -> Option<Start> {
        let portable = self.place.portable.as_deref()?;
        Some(start_beyond(portable, self.handover.expired_to))
    }

    /// Returns the start of a stream with the changes that are not settled.
    pub(super) fn start_beyond_settled(&self) -> Option<Start> {
        let settled = self.settled_cursor()?;
        Some(start_beyond(&settled, self.handover.settled_expired_to))
    }

    /// Returns the portable cursor up to which the changes are settled.
    pub(super) fn settled_cursor(&self) -> Option<String> {
        self.report()
            .settled
            .or_else(|| self.place.portable.clone())
    }

    /// Returns whether any changes or expiries are delivered, but not settled.
    pub(super) fn is_unsettled(&self) -> bool {
        self.report().settled.is_some()
            || self.handover.settled_expired_to != self.handover.expired_to
    }

    /// Gives up the dead letters. Those that withdraw a record stay, unless `includes_withdrawals` is set.
    pub(super) fn discard_dead_letters(&mut self, includes_withdrawals: bool) {
        let mut report = self.report();
        report
            .dead_letters
            .retain(|_, failure| failure.withdrawal.is_some() && !includes_withdrawals);
        self.set_first_changes(&report);

        // The state may be that of a pager, with its open pages.
        self.forget_dropped_mail();
        self.edit_members(|members| {
            members.insert("failing".to_owned(), Value::Null);
            if let Some(letters) = members.get_mut("dead_letters") {
                *letters = json!(report.dead_letters);
            }
        });
    }

    pub(super) fn forget_dropped_mail(&mut self) {
        self.edit_members(|members| {
            members.remove("dropped");
            members.remove("is_dropped_by_rejection");
        });
    }

    /// Replaces the reason of each failure.
    pub(super) fn remove_reasons(&mut self) {
        self.edit_members(|members| {
            for (name, member) in members {
                let failures = match (name.as_str(), member) {
                    ("failing" | "parked" | "dropped", failure) => vec![failure],
                    ("dead_letters", Value::Object(letters)) => letters.values_mut().collect(),
                    _ => continue,
                };
                for reason in failures.into_iter().filter_map(|it| it.get_mut("reason")) {
                    // A longer text could take the report beyond its size limit.
                    *reason = "withheld".into();
                }
            }
        });
    }

    /// Changes members of the state that sinks and pagers share, and keeps all others.
    fn edit_members(&mut self, edit: impl FnOnce(&mut Map<String, Value>)) {
        if let Ok(mut members) = serde_json::from_str(&self.state) {
            edit(&mut members);
            self.state = Value::Object(members).to_string();
        }
    }
}

impl State<'_> {
    /// Returns the JSON report of a consumer that has nothing to hand over.
    pub(super) fn encode(self) -> String {
        match self {
            State::Subscriber => String::new(),
            State::Sink(report) => json!(report).to_string(),
        }
    }
}

impl SharedHistory {
    /// Adds the messages that were accepted or set aside according to the report of `sink`.
    pub(super) fn learn_from(&self, sink: &Subscription) {
        let mut learned = self.learned.lock();
        if learned.json != sink.report {
            learned.json.clone_from(&sink.report);
            let handover = Bookmark::of(sink).handover;
            self.messages.set_aside.merge(&handover.set_aside);

            learned.keys = handover.accepted;
            self.messages.accepted.merge(&learned.keys);
        }
    }

    /// Returns the history for `sink`, which is in its next generation. It has the accepted messages, unless a replay has
    /// dropped their keys.
    pub(super) fn successor(&self, sink: &Subscription) -> SharedHistory {
        let mut successor = SharedHistory::default();
        let keys = Bookmark::of(sink).handover.accepted;
        if !keys.is_empty() && self.learned.lock().keys == keys {
            successor.messages.accepted = self.messages.accepted.clone();
        }
        successor
    }
}

/// Returns whether this version can read the settings and the report of a subscription or sink. If not, this node
/// neither delivers nor changes it.
pub(super) fn is_readable(subscription: &Subscription) -> bool {
    Settings::of(subscription).is_some() && Bookmark::of(subscription).is_readable()
}

/// Returns the start of a stream that follows the `portable` cursor, and the expiries up to `expired_to`.
fn start_beyond(portable: &str, expired_to: Option<WallMs>) -> Start {
    match portable.parse() {
        Ok(ResumePoint::Portable(parts)) => Start::Beyond(Frontier { parts, expired_to }),
        Ok(cursor) => Start::After(cursor),
        Err(error) => Start::InvalidCursor(error),
    }
}

#[cfg(test)]
mod tests {
    use vatra_protocol::RecordId;
    use vatra_sinks::DEAD_LETTERS_MAX;

    use super::*;
    use crate::delivery::portable_cursors::tests::point_at;

    /// Returns a consumer in generation 7 with `report`.
    fn consumer(report: &Value) -> Subscription {
        let mut consumer = Subscription {
            report: report.to_string(),
            ..Subscription::default()
        };
        consumer.version.generation = 7;
        consumer
    }

    /// Returns a report in the format of version 0.2.0, with every member.
    fn sample(kind: &str) -> Value {
        let samples = include_str!("../../golden/reports-0.2.0.json");
        serde_json::from_str::<Value>(samples).unwrap()[kind].take()
    }

    fn saved(bookmark: &Bookmark) -> Value {
        serde_json::from_str(&bookmark.encode_report(7)).unwrap()
    }

    #[test]
    fn reports_of_version_0_2_0_are_written_as_they_were_read() {
        for kind in ["subscriber", "sink", "pager"] {
            let mut bookmark = Bookmark::of(&consumer(&sample(kind)));
            match kind {
                "sink" => bookmark.set_state(State::Sink(&bookmark.report())),
                "pager" => bookmark.state = bookmark.pager_report().encode(REPORT_BYTES_MAX),
                _ => bookmark.set_state(State::Subscriber),
            }
            assert_eq!(saved(&bookmark), sample(kind));
        }
    }

    #[test]
    fn discard_keeps_withdrawals_and_open_pages() {
        let mut sink = Bookmark::of(&consumer(&sample("sink")));
        sink.discard_dead_letters(false);
        assert_eq!(sink.report().dead_letters.len(), 1);

        let mut pager = Bookmark::of(&consumer(&sample("pager")));
        pager.discard_dead_letters(true);
        assert!(pager.is_readable() && pager.report() == Report::default());
        assert_eq!(saved(&pager)["pages"], sample("pager")["pages"]);
    }

    #[test]
    fn largest_report_fits_and_keeps_the_first_changes() {
        let failure = |chars: usize| json!({"since": WallMs(1), "reason": "r".repeat(chars)});
        let mut members = sample("sink");
        members["failing"] = failure(100);
        members["parked"] = failure(150);
        members["dropped"] = failure(100);
        members["is_dropped_by_rejection"] = true.into();
        members["dead_letters"] = json!({});
        for number in 0..DEAD_LETTERS_MAX {
            let letter = &mut members["dead_letters"][format!("{number:032x}")];
            *letter = failure(72);
            letter["withdrawal"] = "exercise.contact.retracted".into();
        }
        let first_changes = "AQEB".repeat(66) + "AQE";
        members["handover"]["first_changes"] = first_changes.clone().into();

        let messages = MessageHistory::default();
        messages.accepted.merge("AQEBAQEBAQE");
        messages.set_aside.merge("AQEBAQEBAQE");
        let passed = PassedPoint {
            point: point_at(9),
            parked: vec![RecordId([1; 16]); 10_000],
        };
        let mut bookmark = Bookmark::of(&consumer(&members));
        bookmark.handover.passed = passed.fit(REPORT_BYTES_MAX);
        let report = bookmark.report();
        bookmark.set_sink_state(report, u64::MAX, |_| None, Some(&passed), &messages);

        assert!(bookmark.encode_report(u64::MAX).len() <= REPORT_BYTES_MAX);
        assert_eq!(bookmark.handover.first_changes, first_changes);
    }

    #[test]
    fn state_that_an_older_version_has_copied_into_a_replay_is_ignored() {
        let mut sink = Subscription::default();
        let mut bookmark = Bookmark::of(&sink);
        bookmark.restart_at(StreamPosition::default(), WallMs(5));
        bookmark.save_in(&mut sink);
        assert_eq!(Bookmark::of(&sink).handover, bookmark.handover);

        sink.version.generation += 1;
        assert_eq!(Bookmark::of(&sink).handover, Handover::default());
    }
}
