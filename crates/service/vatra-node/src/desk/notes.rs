//! Notes that a member keeps for its own desks.
//!
//! A note is an ended alert of the kind `note` that is sealed for this member alone. It therefore reaches all its nodes
//! without a quorum, and is backed up, erased and pruned like any record.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{AttentionItem, CallOutcome, DeskNote, IfMatch, ServiceError, WriteResult};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;
use vatra_schema::view::AlertView;

use super::Desk;
use super::call_log::{CallLog, RecordedCall};
use super::dialled::Dialled;
use super::notices::StoredNotice;
use crate::read::VisibleRecords;
use crate::records::{NewAlert, OnExisting, note_draft};

/// Classification of a note whose lines are the keys of cleared attention items.
const CLEARED: &str = "desk:cleared";
/// Starts of the classification of a note about a call. The member's code follows.
const REACHED: &str = "reached:";
const NOT_REACHED: &str = "not-reached:";
/// Start of the classification that names the line of an unanswered call. It sorts after the outcome, which older nodes
/// expect first.
const TRIED: &str = "tried:";
/// Start of the classification that names the number of a call. It sorts after the outcome too.
const VIA: &str = "via:";

/// The index of this member's notes. It has no limit, so it keeps the text only of those that clear items.
#[derive(Default)]
pub(super) struct Notes {
    /// The notes that no request has read since they changed.
    unread: BTreeSet<Position>,
    written: BTreeMap<Position, WrittenNote>,
    clearings: BTreeMap<Position, Clearing>,
    notices: BTreeMap<Position, StoredNotice>,
}

/// What decides whether a person's note belongs in a handover.
struct WrittenNote {
    id: RecordId,
    at: WallMs,
    alert: Option<RecordId>,
    call: Option<RecordedCall>,
}

/// What the desk has cleared with [`Desk::clear_site_items`], by topic.
pub(super) type ClearedTopics = BTreeMap<String, ClearedTopic>;

/// The clearings of one topic.
#[derive(Default)]
pub(super) struct ClearedTopic {
    /// The time of the last one.
    pub(super) at: WallMs,
    /// The numbers in the cleared keys. Unlike a time of arrival, they identify a cause on every node.
    pub(super) causes: BTreeSet<u64>,
}

struct Clearing {
    /// The topic of each key, with its value if that is a number.
    topics: Vec<(String, Option<u64>)>,
    /// The time by the author's clock.
    at: WallMs,
    /// The time at which this node stored the note, before any correction of its clock.
    stored_at: Option<WallMs>,
}

impl Desk {
    /// Stores the note that clears the items with these `keys`.
    pub(super) async fn store_clearing(
        &self,
        caller: &Caller,
        keys: &[String],
    ) -> Result<WriteResult, ServiceError> {
        let mut draft = self.note_draft(keys.join("\n"), Tlp::Green);
        draft.classification.push(CLEARED.to_owned());
        self.store_note(caller, draft, None).await
    }

    pub(super) fn note_draft(&self, text: String, tlp: Tlp) -> AlertDraft {
        note_draft(self.context.member, text, tlp)
    }

    pub(super) async fn store_note(
        &self,
        caller: &Caller,
        draft: AlertDraft,
        nonce: Option<[u8; 16]>,
    ) -> Result<WriteResult, ServiceError> {
        draft.check()?;

        let alert = NewAlert {
            draft,
            nonce,
            on_existing: OnExisting::Keep,
        };
        self.records
            .create_alert(caller, alert, IfMatch::default())
            .await
    }
}

impl Notes {
    pub(super) fn insert(&mut self, created: Position) {
        self.unread.insert(created);
    }

    pub(super) fn remove(&mut self, created: Position) {
        self.unread.remove(&created);
        self.written.remove(&created);
        self.clearings.remove(&created);
        self.notices.remove(&created);
    }

    /// Returns the notes that were written `since` then or are about one of `alerts`. [`load_notes`] reads them.
    pub(super) fn select(
        &mut self,
        records: &VisibleRecords<'_>,
        since: WallMs,
        alerts: &BTreeSet<RecordId>,
    ) -> Vec<RecordId> {
        self.read_new(records);

        let is_wanted = |note: &&WrittenNote| {
            note.at >= since || note.alert.is_some_and(|id| alerts.contains(&id))
        };
        self.written
            .values()
            .filter(is_wanted)
            .map(|note| note.id)
            .collect()
    }

    /// Returns the calls `since` that time whose notes the caller sees.
    pub(super) fn call_log(&mut self, records: &VisibleRecords<'_>, since: WallMs) -> CallLog {
        self.read_new(records);

        let recent = self.written.values().filter(|note| note.at >= since);
        let visible = recent.filter(|note| records.row(note.id).is_some());
        CallLog::new(visible.filter_map(|note| note.call.clone()).collect())
    }

    /// Returns the notices from imports. Some may be above the caller's clearance.
    pub(super) fn notices(&mut self, records: &VisibleRecords<'_>) -> Vec<StoredNotice> {
        self.read_new(records);
        self.notices.values().copied().collect()
    }

    pub(super) fn cleared_topics(&mut self, records: &VisibleRecords<'_>) -> ClearedTopics {
        self.read_new(records);

        let mut topics = ClearedTopics::new();
        for (created, clearing) in &self.clearings {
            let Some(row) = records.unchecked_row(*created) else {
                continue;
            };

            // A note from a clock that was ahead would otherwise clear what has not happened yet.
            let at = clearing
                .at
                .min(records.corrected_arrival(&row, clearing.stored_at));
            for (topic, cause) in &clearing.topics {
                let cleared = topics.entry(topic.clone()).or_default();
                cleared.at = cleared.at.max(at);
                cleared.causes.extend(cause);
            }
        }

        topics
    }

    /// Indexes the unread notes that the caller sees.
    fn read_new(&mut self, records: &VisibleRecords<'_>) {
        self.unread.retain(|&created| {
            let row = records
                .unchecked_row(created)
                .filter(|row| records.shows(row.summary.tlp));
            let Some((row, Ok(Some(note)))) = row.map(|row| (row, records.alert(row.record)))
            else {
                return true;
            };

            if note
                .classification
                .first()
                .is_some_and(|code| code == CLEARED)
            {
                let keys = note.body.as_deref().unwrap_or_default().lines();
                let clearing = Clearing {
                    topics: keys
                        .filter_map(|key| key.split_once('='))
                        .map(|(topic, value)| (topic.to_owned(), value.parse().ok()))
                        .collect(),
                    at: note.issued_at,
                    stored_at: records
                        .list_item(&row)
                        .ok()
                        .flatten()
                        .and_then(|item| item.received_at),
                };
                self.clearings.insert(created, clearing);
            } else {
                let written = WrittenNote {
                    id: note.id,
                    at: note.issued_at,
                    alert: note.noted_alert(),
                    call: call_of(&note),
                };
                self.written.insert(created, written);
                if let Some(notice) = StoredNotice::of(&note) {
                    self.notices.insert(created, notice);
                }
            }
            false
        });
    }
}

/// Reads those of the notes `ids` that the caller sees, and returns them oldest first.
pub(super) fn load_notes(records: &VisibleRecords<'_>, ids: Vec<RecordId>) -> Vec<DeskNote> {
    let alerts = ids
        .into_iter()
        .filter_map(|id| records.alert(id).ok().flatten());
    let mut notes = Vec::from_iter(alerts.map(|alert| note_of(records, *alert)));

    // A note is withheld with its alert if that is erased or gets a stricter label.
    notes.retain(|note| note.alert.is_none_or(|id| records.row(id).is_some()));
    notes.sort_by_key(|note| (note.at, note.id));
    notes
}

fn note_of(records: &VisibleRecords<'_>, alert: AlertView) -> DeskNote {
    // Any contributor can publish or edit a note as an alert, so none of its fields can be trusted to name the author.
    let mut authors = BTreeSet::new();
    for (entry, index) in records.changes_of(&alert) {
        authors.extend(entry.token_name(index));
    }

    let call = call_of(&alert);
    DeskNote {
        id: alert.id,
        at: alert.issued_at,
        by: Vec::from_iter(authors).join(", "),
        tlp: alert.tlp,
        alert: alert.noted_alert(),
        called: call.as_ref().and_then(|call| call.dialled.resolve(records)),
        call: call.map(|call| call.outcome),
        text: alert.body.unwrap_or_default(),
    }
}

/// Returns the first classification of a note about `call`.
pub(super) fn outcome_code(call: CallOutcome) -> String {
    let outcome = if call.reached { REACHED } else { NOT_REACHED };
    format!("{outcome}{}", call.member)
}

/// Returns the classifications that follow it.
pub(super) fn dialled_codes(dialled: Dialled) -> impl Iterator<Item = String> {
    let line = dialled.line.map(|line| format!("{TRIED}{line}"));
    let source = dialled.source.map(|source| format!("{VIA}{source}"));
    line.into_iter().chain(source)
}

/// Returns the telephone call that `note` records.
pub(super) fn call_of(note: &AlertView) -> Option<RecordedCall> {
    let code = note.classification.first()?;
    let member = code
        .strip_prefix(REACHED)
        .or(code.strip_prefix(NOT_REACHED))?;

    let outcome = CallOutcome {
        member: member.parse().ok()?,
        reached: code.starts_with(REACHED),
    };

    let value_of = |prefix: &str| {
        let mut codes = note.classification.iter();
        codes
            .find_map(|code| code.strip_prefix(prefix))
            .map(str::to_owned)
    };
    Some(RecordedCall {
        at: note.issued_at,
        outcome,
        dialled: Dialled {
            line: value_of(TRIED),
            source: value_of(VIA),
        },
    })
}

/// Returns the number in the key of `item`, which [identifies its cause](ClearedTopic::causes).
pub(super) fn cause_of(item: &AttentionItem) -> Option<u64> {
    item.key.split_once('=')?.1.parse().ok()
}
