//! The notes in which an import leaves its absences for later imports into other contacts.
//!
//! They are not stored in the contact, because other members read that. The note with the highest number applies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_protocol::{Class, MemberCode, RecordId, WallMs};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

use super::absences::Absence;
use crate::read::VisibleRecords;
use crate::records::note_draft;

/// Maximum number of absences in a note, which must fit the body of an alert.
pub(super) const ABSENCES_MAX: usize = 400;

/// The body of a note.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AbsenceNote {
    /// The contact into which the rota was imported.
    absences_of: RecordId,
    /// One more than that of the contact's previous note. Unlike a time, it does not depend on a clock.
    number: u64,
    /// The end of the last absence in this note or an earlier one, so that none of those outlives it.
    until: WallMs,
    pub(super) absences: Vec<Absence>,
}

impl AbsenceNote {
    /// Returns the note that replaces the `previous` one of `contact`, or `None` if nothing has changed after `now`.
    pub(super) fn after(
        previous: Option<&AbsenceNote>,
        contact: RecordId,
        absences: Vec<Absence>,
        now: WallMs,
    ) -> Option<AbsenceNote> {
        let earlier = previous.iter().flat_map(|note| &note.absences);
        if earlier.filter(|absence| absence.to > now).eq(&absences) {
            return None;
        }

        let ends = absences.iter().map(|absence| absence.to);
        Some(AbsenceNote {
            absences_of: contact,
            number: previous.map_or(0, |note| note.number.saturating_add(1)),
            until: ends
                .chain(previous.map(|note| note.until))
                .fold(now, Ord::max),
            absences,
        })
    }

    /// Returns the current note of each contact, among those of `member` that the caller sees.
    pub(super) fn read_all(
        records: &VisibleRecords<'_>,
        member: MemberCode,
    ) -> anyhow::Result<BTreeMap<RecordId, AbsenceNote>> {
        let mut ids = Vec::new();
        records.unchecked_scan(|row| {
            let summary = &row.summary;
            if summary.is_note() && summary.is_feed_item() && summary.owner == member {
                ids.push(row.record);
            }
        });

        // Nodes that have imported during a partition wrote the same number, and must agree on one of the notes.
        ids.sort();
        let mut notes = BTreeMap::<_, AbsenceNote>::new();
        for id in ids {
            let body = records.alert(id)?.and_then(|note| note.body);
            if let Some(note) =
                body.and_then(|body| serde_json::from_str::<AbsenceNote>(&body).ok())
                && notes
                    .get(&note.absences_of)
                    .is_none_or(|known| known.number < note.number)
            {
                notes.insert(note.absences_of, note);
            }
        }

        Ok(notes)
    }

    pub(super) fn draft(&self, member: MemberCode) -> AlertDraft {
        const DAY_MS: u64 = 24 * 3_600_000;

        let body = serde_json::to_string(self).expect("the body has no map");
        AlertDraft {
            title: "Absences".to_owned(),
            // An ended note could be pruned before its absences begin.
            source_status: None,
            expires: Some(self.until.plus(DAY_MS)),
            // The desk takes notes of any other class for those of people, and shows them in a handover.
            class: Some(Class::Bulk),
            ..note_draft(member, body, Tlp::Green)
        }
    }
}
