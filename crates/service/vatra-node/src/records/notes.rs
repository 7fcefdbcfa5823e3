//! The form in which notes for this member's desks are stored, including the notices that imports write.

use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind};
use vatra_protocol::{MemberCode, RecordId, Sha256};
use vatra_runtime::caller::Caller;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};

use super::{NewAlert, OnExisting, Records};
use crate::read::note_id;

/// A notice that is to be stored.
#[derive(Clone)]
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
    /// The further classification of a notice that is listed until it is closed, although it does not wake the desk.
    pub(crate) const LASTING: &str = "desk:lasting-notice";

    /// Returns the ID of the note in which `member` stores the notice.
    pub(crate) fn id(&self, member: MemberCode) -> RecordId {
        note_id(member, self.nonce())
    }

    /// Returns the request that stores the notice for the desks of `member`.
    pub(super) fn into_note(self, member: MemberCode) -> NewAlert {
        let nonce = self.nonce();
        let mut draft = note_draft(member, self.text, self.tlp);
        let kind = if self.is_urgent {
            Notice::URGENT
        } else {
            Notice::LISTED
        };
        draft.classification = self.tags;
        draft.classification.push(kind.to_owned());
        draft.related.extend(self.alert);

        NewAlert {
            draft,
            nonce: Some(nonce),
            on_existing: OnExisting::Keep,
        }
    }

    fn nonce(&self) -> [u8; 16] {
        let hash = Sha256::digest(format!("vatra notice v1 {}", self.cause));
        std::array::from_fn(|index| hash[index])
    }
}

impl Records {
    /// Like [`Records::notify_desk`], for a cause that can return after its notice was erased.
    pub(crate) async fn notify_desk_anew(
        &self,
        caller: &Caller,
        notice: Notice,
    ) -> Result<(), ServiceError> {
        let member = self.context.member;
        let mut number = 0_u64;
        loop {
            let cause = format!("{} {number}", notice.cause);
            let notice = Notice {
                cause,
                ..notice.clone()
            };
            if self.catalog.unchecked_summary(notice.id(member)).is_some() {
                return Ok(());
            }

            let note = notice.into_note(member);
            match self.create_alert(caller, note, IfMatch::default()).await {
                Err(error) if error.kind == ServiceErrorKind::Gone => number += 1,
                result => return result.map(drop),
            }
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
