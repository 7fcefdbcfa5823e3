//! Notes that a member keeps for its own desks.
//!
//! A note is an ended alert of the kind `note` that is sealed for this member alone. It therefore reaches all its nodes
//! without a quorum, and is backed up, erased and pruned like any record.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{CallOutcome, DeskNote, IfMatch, NoteBody, ServiceError, WriteResult};
use vatra_core::local::LocalError;
use vatra_model::WallMs;
use vatra_model::draft::{AlertDraft, ResponseDraft};
use vatra_model::exercise::TITLE_PREFIX;
use vatra_model::schema::NOTE_BYTES_MAX;
use vatra_model::schema::check;
use vatra_model::schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_model::view::AlertView;

use super::Desk;
use super::index::DeskIndex;
use crate::caller::Caller;
use crate::errors::service_error;
use crate::read::VisibleRecords;
use crate::records::{NewAlert, OnExisting};

/// Number of the newest notes that are considered.
const NOTES_MAX: usize = 2_000;
/// Classification of a note whose lines are the keys of cleared attention items.
const CLEARED: &str = "desk:cleared";
/// Starts of the classification of a note about a call. The member's code follows.
const REACHED: &str = "reached:";
const NOT_REACHED: &str = "not-reached:";

pub(super) struct StoredNote {
    note: DeskNote,
    is_clearing: bool,
}

impl Desk {
    /// Stores a note. Fails with `NotFound` if the caller does not see the alert that it is about.
    pub async fn add_note(
        &self,
        caller: &Caller,
        note: NoteBody,
    ) -> Result<WriteResult, ServiceError> {
        check::text("text", &note.text, NOTE_BYTES_MAX)?;
        let mut text = note.text;
        let mut tlp = caller.clearance().min(Tlp::Amber);
        if let Some(id) = note.alert {
            let summary = self
                .catalog
                .unchecked_summary(id)
                .filter(|summary| caller.is_cleared_for(summary.tlp))
                .ok_or_else(|| service_error(LocalError::NotFound(id)))?;

            tlp = summary.tlp;
            if summary.is_exercise {
                text.insert_str(0, TITLE_PREFIX);
            }
        }

        let mut draft = self.note_draft(text, tlp);
        draft.related.extend(note.alert);
        if let Some(CallOutcome { member, reached }) = note.call {
            let outcome = if reached { REACHED } else { NOT_REACHED };
            draft.classification.push(format!("{outcome}{member}"));
        }

        self.store_note(caller, draft).await
    }

    /// Clears attention items that have no alert in which to record that.
    pub async fn clear_site_items(
        &self,
        caller: &Caller,
        keys: Vec<String>,
    ) -> Result<WriteResult, ServiceError> {
        ResponseDraft::clearing(&keys)?;

        let mut draft = self.note_draft(keys.join("\n"), Tlp::Green);
        draft.classification.push(CLEARED.to_owned());
        self.store_note(caller, draft).await
    }

    fn note_draft(&self, text: String, tlp: Tlp) -> AlertDraft {
        AlertDraft {
            body: Some(text),
            audience: Some(vec![self.context.member.to_string()]),
            source_status: Some(AlertStatus::Resolved),
            ..AlertDraft::new(
                AlertKind::Note,
                "Desk note".to_owned(),
                Severity::Unknown,
                vec![Sector::Government],
                tlp,
            )
        }
    }

    async fn store_note(
        &self,
        caller: &Caller,
        draft: AlertDraft,
    ) -> Result<WriteResult, ServiceError> {
        draft.check()?;

        let alert = NewAlert {
            draft,
            nonce: None,
            on_existing: OnExisting::Keep,
        };
        self.records
            .create_alert(caller, alert, IfMatch::default())
            .await
    }
}

impl DeskIndex {
    /// Returns the notes that the caller sees and that `is_wanted` accepts, oldest first.
    pub(super) fn desk_notes(
        &mut self,
        records: &VisibleRecords<'_>,
        is_wanted: impl Fn(&DeskNote) -> bool,
    ) -> Vec<DeskNote> {
        let notes = self
            .stored_notes(records)
            .filter(|it| !it.is_clearing)
            .map(|it| &it.note);

        // A note is withheld with its alert if that is erased or gets a stricter label.
        let shown = notes.filter(|note| {
            is_wanted(note) && note.alert.is_none_or(|id| records.row(id).is_some())
        });
        let mut notes = Vec::from_iter(shown.cloned());
        notes.sort_by_key(|note| (note.at, note.id));
        notes
    }

    /// Returns the time at which each topic was last cleared with [`Desk::clear_site_items`].
    pub(super) fn cleared_topics(
        &mut self,
        records: &VisibleRecords<'_>,
    ) -> BTreeMap<String, WallMs> {
        let mut topics = BTreeMap::new();
        for StoredNote { note, .. } in self.stored_notes(records).filter(|it| it.is_clearing) {
            for (topic, _) in note.text.lines().filter_map(|key| key.split_once('=')) {
                topics.entry(topic.to_owned()).or_insert(note.at);
            }
        }

        topics
    }

    /// Returns the notes that the caller sees, newest first.
    fn stored_notes(&mut self, records: &VisibleRecords<'_>) -> impl Iterator<Item = &StoredNote> {
        while self.notes.len() > NOTES_MAX {
            self.notes.pop_first();
        }
        for (created, stored) in &mut self.notes {
            if stored.is_none()
                && let Some(row) = records.unchecked_row(*created)
                && !row.is_hidden
                && records.shows(row.summary.tlp)
                && let Ok(Some(alert)) = records.alert(row.record)
            {
                *stored = Some(StoredNote::of(records, *alert));
            }
        }

        self.notes
            .values()
            .rev()
            .flatten()
            .filter(|it| records.shows(it.note.tlp))
    }
}

impl StoredNote {
    fn of(records: &VisibleRecords<'_>, alert: AlertView) -> StoredNote {
        // Any contributor can publish or edit a note as an alert, so none of its fields can be trusted to name the author.
        let mut authors = BTreeSet::new();
        for (entry, index) in records.changes_of(&alert) {
            authors.extend(entry.token_name(index));
        }

        let code = alert.classification.first().map_or("", String::as_str);
        let called = code
            .strip_prefix(REACHED)
            .or(code.strip_prefix(NOT_REACHED))
            .and_then(|member| member.parse().ok());

        let note = DeskNote {
            id: alert.id,
            at: alert.issued_at,
            by: Vec::from_iter(authors).join(", "),
            tlp: alert.tlp,
            alert: alert.noted_alert(),
            text: alert.body.unwrap_or_default(),
            call: called.map(|member| CallOutcome {
                member,
                reached: code.starts_with(REACHED),
            }),
        };
        StoredNote {
            note,
            is_clearing: code == CLEARED,
        }
    }
}
