//! Who may write what: a pure function of a change, its author and the record's identity.

use thiserror::Error;
use vatra_model::change::{Create, Edit, IdSource, RecordKind, SectionId, record_id};
use vatra_model::limits::{CHANGE_DEPS_MAX, CHANGE_OPS_MAX};
use vatra_model::part::PartName;
use vatra_model::schema::SectionSchema;
use vatra_model::{Audience, MemberCode, RecordId};

/// A change has no effect on the record, on any node, at any time. It stays in its log as evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum RejectReason {
    /// It is neither a create nor an edit.
    #[error("the change is neither a create nor an edit of a record")]
    NotRecordChange,
    /// It belongs to another record: for a create, its author, writers and naming make another id.
    #[error("the change belongs to another record")]
    OtherRecord,
    /// Its author is not among the record's writers.
    #[error("the author is not a writer of the record")]
    NotWriter,
    /// It stands in a log of another audience than the record's, or names a writer outside of it.
    #[error("the audience of the change does not match the record")]
    OtherAudience,
    /// It edits another member's answer.
    #[error("the author may not edit another member's response")]
    NotOwnResponse,
    /// The record's kind has no such section.
    #[error("the record has no such section")]
    NoSuchSection,
    /// It creates a part and does not say of which alert.
    #[error("the change creates a part that does not identify its alert")]
    NoAlert,
    /// It has more ops or deps than a change may have.
    #[error("the change has more than {CHANGE_OPS_MAX} operations or {CHANGE_DEPS_MAX} dependencies")]
    TooMany,
}

/// What a record's id commits to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) kind: RecordKind,
    pub(crate) owner: MemberCode,
    pub(crate) writers: Vec<MemberCode>,
    pub(crate) id_source: IdSource,
    pub(crate) audience: Option<Audience>,
}

impl Identity {
    /// The identity that a create by this author gives the record.
    pub(crate) fn from_create(record: RecordId, author: MemberCode, create: &Create) -> Result<Identity, RejectReason> {
        if create.ops.len() > CHANGE_OPS_MAX {
            return Err(RejectReason::TooMany);
        }
        if record_id(author, create) != record {
            return Err(RejectReason::OtherRecord);
        }
        if !create.writers.contains(&author) {
            return Err(RejectReason::NotWriter);
        }
        if create
            .audience
            .as_ref()
            .is_some_and(|audience| !create.writers.iter().all(|writer| audience.contains(*writer)))
        {
            return Err(RejectReason::OtherAudience);
        }
        if create.kind == RecordKind::Part && PartName::from_id_source(&create.id_source).is_none() {
            return Err(RejectReason::NoAlert);
        }
        Ok(Identity {
            kind: create.kind,
            owner: author,
            writers: create.writers.clone(),
            id_source: create.id_source.clone(),
            audience: create.audience.clone(),
        })
    }

    /// Whether a member may make an edit of this record.
    pub(crate) fn allows_edit(&self, author: MemberCode, edit: &Edit) -> Result<(), RejectReason> {
        if edit.audience == self.audience {
            self.allows(author, edit.section)
        } else {
            Err(RejectReason::OtherAudience)
        }
    }

    /// Whether a member may write a section of this record.
    pub(crate) fn allows(&self, author: MemberCode, section: SectionId) -> Result<(), RejectReason> {
        match section {
            SectionId::Core if self.writers.contains(&author) => Ok(()),
            SectionId::Core => Err(RejectReason::NotWriter),
            SectionId::Response(member) if member != author => Err(RejectReason::NotOwnResponse),
            SectionId::Response(_) if SectionSchema::of(self.kind, section).is_none() => {
                Err(RejectReason::NoSuchSection)
            }
            SectionId::Response(_) => Ok(()),
        }
    }
}

/// What can be said of an edit without knowing the record's identity.
pub(crate) fn check_edit(record: RecordId, author: MemberCode, edit: &Edit) -> Result<(), RejectReason> {
    if edit.record != record {
        return Err(RejectReason::OtherRecord);
    }
    if edit.ops.len() > CHANGE_OPS_MAX || edit.deps.len() > CHANGE_DEPS_MAX {
        return Err(RejectReason::TooMany);
    }
    match edit.section {
        SectionId::Response(member) if member != author => Err(RejectReason::NotOwnResponse),
        SectionId::Core | SectionId::Response(_) => Ok(()),
    }
}
