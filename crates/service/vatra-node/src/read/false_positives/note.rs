//! The desk note that keeps a report of a false positive when its alert is gone.
//!
//! The note is active, so it is never pruned, and it is not `related` to the alert, so it is not erased with it. Its ID
//! is derived from its body. All nodes of the member therefore write the same note, and no client can forge one.

use serde::{Deserialize, Serialize};
use vatra_protocol::{Class, FieldError, MemberCode, RecordId, Sha256, WallMs};
use vatra_schema::change::record_id;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::AlertView;

/// One of this member's reports of a false positive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) alert: RecordId,
    /// Tells the alert from one that is published under the same ID after it was pruned.
    pub(crate) issued_at: WallMs,
    /// The ID of the sighting.
    pub(crate) sighting: String,
    pub(crate) values: Vec<String>,
    /// The strictest label of the alerts that the report affects.
    pub(crate) clearance: Tlp,
}

/// The body of a note. Its JSON determines the ID, so the encoding must never change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NoteBody {
    pub(crate) false_positive: Report,
    /// The number of earlier notes of the report. An ended note stays ended, but a report can be made again.
    pub(crate) number: u32,
}

impl NoteBody {
    /// Returns the body of `note`, or `None` if a node of its owner has not written it for a report.
    pub(super) fn of(note: &AlertView) -> Option<NoteBody> {
        let body: NoteBody = serde_json::from_str(note.body.as_deref()?).ok()?;
        (body.id(note.owner).ok()? == note.id).then_some(body)
    }

    pub(super) fn id(&self, member: MemberCode) -> Result<RecordId, FieldError> {
        let draft = self.draft(member, Tlp::Red);
        let creates = draft.into_creates(member, self.nonce())?;
        Ok(record_id(member, &creates.alert))
    }

    pub(crate) fn draft(&self, member: MemberCode, tlp: Tlp) -> AlertDraft {
        AlertDraft {
            body: Some(self.text()),
            audience: Some(vec![member.to_string()]),
            // The desk takes notes of any other class for those of people, and shows them in a handover.
            class: Some(Class::Bulk),
            ..AlertDraft::new(
                AlertKind::Note,
                "False positive".to_owned(),
                Severity::Unknown,
                vec![Sector::Government],
                tlp,
            )
        }
    }

    pub(crate) fn nonce(&self) -> [u8; 16] {
        let hash = Sha256::new()
            .chain_update(b"vatra false positive v1")
            .chain_update(self.text())
            .finalize();
        *hash.first_chunk().expect("the hash has 32 bytes")
    }

    fn text(&self) -> String {
        serde_json::to_string(self).expect("the body has no map")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_body_is_encoded_as_it_was_read() {
        let stored = concat!(
            r#"{"false_positive":{"alert":"76afbfab6fb6bd30f8584baf17f4fe0d","issued_at":"2027-01-08T10:00:00.000Z","#,
            r#""sighting":"s1","values":["hospital.example"],"clearance":"amber"},"number":0}"#
        );
        let body: NoteBody = serde_json::from_str(stored).unwrap();
        assert_eq!(body.text(), stored);
    }
}
