//! Write authorisation, as a pure function of a change, its author and the record's identity.

use thiserror::Error;
use vatra_protocol::limits::{CHANGE_DEPS_MAX, CHANGE_OPS_MAX, CHANGE_SEEN_MAX};
use vatra_protocol::{Audience, MemberCode, RecordId};
use vatra_schema::change::{Create, Edit, IdSeed, RecordKind, SectionId, op_count, record_id};
use vatra_schema::fields::SectionSchema;
use vatra_schema::part::PartName;

/// Reason for rejecting a change.
///
/// The verdict is permanent and the same on every node. The change stays in its log as evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum RejectReason {
    /// The change is neither a create nor an edit.
    #[error("the change is neither a create nor an edit of a record")]
    NotRecordChange,
    /// The change targets another record. For a create, its author, writers and id seed derive a different id.
    #[error("the change belongs to another record")]
    OtherRecord,
    /// The author is not one of the record's writers.
    #[error("the author is not a writer of the record")]
    NotWriter,
    /// The change is in a log with a different audience than the record, or lists a writer outside the audience.
    #[error("the audience of the change does not match the record")]
    OtherAudience,
    /// The change edits another member's response.
    #[error("the author may not edit another member's response")]
    NotOwnResponse,
    /// This type of record has no such section.
    #[error("the record has no such section")]
    NoSuchSection,
    /// The change creates a part without identifying its alert.
    #[error(
        "the change creates an indicator overflow record (part) that does not identify its parent alert"
    )]
    NoAlert,
    /// The change exceeds the limit on operations or dependencies.
    #[error(
        "the change has more than {CHANGE_OPS_MAX} operations or {CHANGE_DEPS_MAX} dependencies"
    )]
    TooMany,
}

/// The immutable properties of a record, to which its id is cryptographically bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) kind: RecordKind,
    pub(crate) owner: MemberCode,
    pub(crate) writers: Vec<MemberCode>,
    pub(crate) id_seed: IdSeed,
    pub(crate) audience: Option<Audience>,
}

impl Identity {
    /// Validates a create by `author` and returns the identity that it defines.
    pub(crate) fn from_create(
        record: RecordId,
        author: MemberCode,
        create: &Create,
    ) -> Result<Identity, RejectReason> {
        if op_count(&create.ops) > CHANGE_OPS_MAX {
            return Err(RejectReason::TooMany);
        }
        if record_id(author, create) != record {
            return Err(RejectReason::OtherRecord);
        }
        if !create.writers.contains(&author) {
            return Err(RejectReason::NotWriter);
        }

        if create.audience.as_ref().is_some_and(|audience| {
            !create
                .writers
                .iter()
                .all(|writer| audience.contains(*writer))
        }) {
            return Err(RejectReason::OtherAudience);
        }

        if create.kind == RecordKind::Part && PartName::from_id_seed(&create.id_seed).is_none() {
            return Err(RejectReason::NoAlert);
        }

        Ok(Identity {
            kind: create.kind,
            owner: author,
            writers: create.writers.clone(),
            id_seed: create.id_seed.clone(),
            audience: create.audience.clone(),
        })
    }

    /// Checks that `author` may make this edit, and that it has the record's audience.
    pub(crate) fn allows_edit(&self, author: MemberCode, edit: &Edit) -> Result<(), RejectReason> {
        if edit.audience == self.audience {
            self.allows(author, edit.section)
        } else {
            Err(RejectReason::OtherAudience)
        }
    }

    /// Checks that `author` may write to a section of this record.
    pub(crate) fn allows(
        &self,
        author: MemberCode,
        section: SectionId,
    ) -> Result<(), RejectReason> {
        match section {
            // Any member can mark an alert through its own response too.
            SectionId::Unknown if self.kind == RecordKind::Alert => Ok(()),
            SectionId::Core | SectionId::Unknown if self.writers.contains(&author) => Ok(()),
            SectionId::Core | SectionId::Unknown => Err(RejectReason::NotWriter),
            SectionId::Response(member) if member != author => Err(RejectReason::NotOwnResponse),
            SectionId::Response(_) if SectionSchema::of(self.kind, section).is_none() => {
                Err(RejectReason::NoSuchSection)
            }
            SectionId::Response(_) => Ok(()),
        }
    }
}

/// Performs the checks of an edit that do not require the record's identity.
pub(crate) fn check_edit(
    record: RecordId,
    author: MemberCode,
    edit: &Edit,
) -> Result<(), RejectReason> {
    if edit.record != record {
        return Err(RejectReason::OtherRecord);
    }

    if op_count(&edit.ops) > CHANGE_OPS_MAX
        || edit.deps.len() > CHANGE_DEPS_MAX
        || edit.seen.actors.len() > CHANGE_SEEN_MAX
    {
        return Err(RejectReason::TooMany);
    }

    match edit.section {
        SectionId::Response(member) if member != author => Err(RejectReason::NotOwnResponse),
        SectionId::Core | SectionId::Response(_) | SectionId::Unknown => Ok(()),
    }
}
