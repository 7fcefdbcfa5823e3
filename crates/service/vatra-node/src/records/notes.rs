//! The form in which notes for this member's desks are stored, including the notices that imports write.

use vatra_protocol::{MemberCode, RecordId, Sha256};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};

use super::{NewAlert, OnExisting};

/// A notice that is to be stored.
pub(crate) struct Notice {
    /// Identifies the notice, so that retries and siblings store it only once.
    pub(crate) cause: String,
    /// The alert that it concerns, unless that is erased.
    pub(crate) alert: Option<RecordId>,
    pub(crate) tlp: Tlp,
    pub(crate) is_urgent: bool,
    pub(crate) text: String,
    /// Classifications by which its writer finds it again.
    pub(crate) tags: Vec<String>,
}

impl Notice {
    /// The classification of a notice that is only listed.
    pub(crate) const LISTED: &str = "desk:notice";
    /// The classification of a notice that wakes the desk.
    pub(crate) const URGENT: &str = "desk:urgent-notice";

    /// Returns the request that stores the notice for the desks of `member`.
    pub(super) fn into_note(self, member: MemberCode) -> NewAlert {
        let mut draft = note_draft(member, self.text, self.tlp);
        let kind = if self.is_urgent {
            Notice::URGENT
        } else {
            Notice::LISTED
        };
        draft.classification = self.tags;
        draft.classification.push(kind.to_owned());
        draft.related.extend(self.alert);

        let hash = Sha256::digest(format!("vatra notice v1 {}", self.cause));
        NewAlert {
            draft,
            nonce: Some(std::array::from_fn(|index| hash[index])),
            on_existing: OnExisting::Keep,
        }
    }
}

/// Returns the draft of a note for the desks of `member`.
pub(crate) fn note_draft(member: MemberCode, text: String, tlp: Tlp) -> AlertDraft {
    AlertDraft {
        body: Some(text),
        audience: Some(vec![member.to_string()]),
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
