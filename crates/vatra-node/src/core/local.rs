//! What local callers ask for, worked out in the core so that two calls never race.

use thiserror::Error;
use vatra_model::change::{Create, Edit, SERIAL, Value, record_id};
use vatra_model::draft::{AlertPatch, ContactPatch, DraftError, ResponseDraft, StoredPart};
use vatra_model::limits::{AUDIENCES_MAX, CHANGE_BYTES_MAX};
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::view::{AlertView, View};
use vatra_model::{Change, Class, LogId, MemberCode, Op, Position, RecordId, SectionId, Seq, WallMs};
use vatra_record::Record;
use vatra_seal::PLAIN_BYTES_MAX;
use vatra_store::{ReadError, ReadOnlyReason};

use super::ReaddressParams;
use crate::config::NotAdmitted;

/// For whom a call is done, and under which condition.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// Records with a stricter label are not there for the caller.
    pub clearance: Tlp,
    /// The version tags of which the record must have one; any will do when `None`.
    pub versions: Option<Vec<String>>,
}

impl CallOptions {
    /// Those of a caller that may read up to a label.
    pub fn with_clearance(clearance: Tlp) -> CallOptions {
        CallOptions { clearance, versions: None }
    }

    /// Whether the caller may work on a record as it is.
    pub(crate) fn check(&self, view: &View) -> Result<(), LocalError> {
        if view.summary().tlp > self.clearance {
            return Err(LocalError::NotFound(view.id()));
        }
        let tag = view.version_tag();
        match &self.versions {
            Some(wanted) if !wanted.contains(&tag) => Err(LocalError::Stale(tag)),
            _ => Ok(()),
        }
    }
}

/// One operation.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum LocalOp {
    /// A new record with its parts; one that is already there is left as it is.
    Create {
        create: Box<Create>,
        /// What belongs to it and has no room in it.
        parts: Vec<Create>,
        class: Class,
    },
    /// An alert as its source has it now, or a part of that: made if it is not there, else brought up to date.
    Upsert {
        create: Box<Create>,
        /// What belongs to it and has no room in it.
        parts: Vec<Create>,
        class: Class,
        /// What its source leaves out stays.
        is_partial: bool,
    },
    /// An edit of an alert's core.
    PatchAlert { record: RecordId, patch: Box<AlertPatch> },
    /// This member's answer to an alert.
    Respond { record: RecordId, draft: Box<ResponseDraft> },
    /// An edit of a contact.
    PatchContact { record: RecordId, patch: Box<ContactPatch> },
    /// A number for an alert that was made without one.
    AssignSerial { record: RecordId, serial: String },
    /// A new alert for other readers takes the place of this one.
    Readdress { record: RecordId, request: ReaddressParams },
    /// The record's contents are dropped everywhere.
    Erase { record: RecordId, reason: String },
}

/// What an operation writes.
#[derive(Clone, Debug)]
pub(crate) struct Writes {
    pub(crate) class: Class,
    /// Changes of the record itself. The first tells of all, and its place is the answer.
    pub(crate) own: Vec<Change>,
    /// Changes of its parts.
    pub(crate) parts: Vec<Change>,
    /// Fields that stay although the record's source changed them.
    pub(crate) kept_fields: Vec<String>,
    /// The edit that ends the record whose place it takes.
    pub(crate) superseded: Option<Box<Change>>,
}

impl Writes {
    /// One change of a record without parts.
    pub(crate) fn one(class: Class, change: Change) -> Writes {
        Writes { class, own: vec![change], parts: Vec::new(), kept_fields: Vec::new(), superseded: None }
    }
}

/// Where an operation's change stands now, durably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The record.
    pub record: RecordId,
    /// The change's place in the stream.
    pub position: Position,
    /// The log of its entry.
    pub log: LogId,
    /// The entry's place there.
    pub seq: Seq,
    /// Whether anything was written; `false` when it was so already.
    pub changed: bool,
    /// Whether the record is new.
    pub created: bool,
    /// Fields that stayed as people here wrote them although the record's source changed them.
    pub kept_fields: Vec<String>,
    /// Members of its audience that cannot open the change.
    pub without_key: Vec<MemberCode>,
}

/// What an operation came to.
pub type LocalResult = Result<Receipt, LocalError>;

/// An operation was not done. Nothing was changed by it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LocalError {
    /// No such record here.
    #[error("record {0} was not found on this node")]
    NotFound(RecordId),
    /// A record that the caller may not read has this external id.
    #[error("external_id belongs to a record that this token cannot access")]
    ExternalIdTaken,
    /// The same idempotency key came with other content before.
    #[error("this Idempotency-Key was already used with different content; nothing was stored")]
    KeyReused,
    /// The record was changed since the caller read it.
    #[error("the record has been modified; its current version is \"{0}\"")]
    Stale(String),
    /// Another member's section.
    #[error("only nodes of {owners} may edit this record; {member} can respond in its own section")]
    NotWriter {
        /// Who may.
        owners: String,
        /// Who asked.
        member: MemberCode,
    },
    /// This member has erased the record.
    #[error("record {0} was erased and cannot be recreated")]
    Erased(RecordId),
    /// Each node remembers each erased change until it is pruned.
    #[error(
        "this member has reached the limit of erased changes; erasures stop counting after the charter's \
             retention period"
    )]
    TooManyErased,
    /// The alert has ended.
    #[error("the alert is {0} and can no longer be changed; publish a new alert that supersedes it")]
    Ended(AlertStatus),
    /// A field is not acceptable.
    #[error("{}: {}", .0.field, .0.problem)]
    Invalid(DraftError),
    /// This node's member may not originate.
    #[error("{0} is an observer in this federation and cannot publish")]
    Observer(MemberCode),
    /// The charter does not admit this node.
    #[error("{0}; this node cannot publish")]
    NotAdmitted(NotAdmitted),
    /// The sealing key that the charter names for this member is not here.
    #[error("this node does not have its member's current sealing key, so it cannot publish to a restricted audience")]
    NoSealingKey,
    /// Each audience takes a log.
    #[error(
        "this node's key has reached its limit of sealed logs: it has {AUDIENCES_MAX} audiences or too many \
             exercises, or their keys were rotated too often"
    )]
    TooManyAudiences,
    /// The label of a record that everybody can read was to be raised.
    #[error("this record is readable by the whole federation, so its tlp cannot be stricter than green")]
    NotSealed,
    /// The disk is full.
    #[error("the store's disk is full; nothing was stored")]
    StoreFull,
    /// The disk is failing or read-only, or the store is damaged.
    #[error("the store is currently read-only: {0}")]
    StoreReadOnly(ReadOnlyReason),
    /// The store takes writes, but not this one.
    #[error("failed to store the change")]
    NotStored,
    /// The record's section is at its limit.
    #[error(
        "the change has no effect because the record has reached its limit of changes or bytes; publish a new record"
    )]
    NoEffect,
    /// A stored value is damaged.
    #[error("failed to read the record: {0}")]
    Unreadable(String),
}

impl LocalError {
    /// Why a store that takes no writes refuses one.
    pub(crate) fn read_only(reason: ReadOnlyReason) -> LocalError {
        match reason {
            ReadOnlyReason::Full => LocalError::StoreFull,
            other => LocalError::StoreReadOnly(other),
        }
    }
}

impl From<ReadError> for LocalError {
    fn from(error: ReadError) -> LocalError {
        LocalError::Unreadable(error.to_string())
    }
}

impl LocalOp {
    /// The record that the operation is about.
    pub(crate) fn record(&self, member: MemberCode) -> RecordId {
        match self {
            LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } => record_id(member, create),
            LocalOp::PatchAlert { record, .. }
            | LocalOp::Respond { record, .. }
            | LocalOp::PatchContact { record, .. }
            | LocalOp::Readdress { record, .. }
            | LocalOp::Erase { record, .. }
            | LocalOp::AssignSerial { record, .. } => *record,
        }
    }

    /// How many changes the operation brings at least.
    pub(crate) fn change_count(&self) -> usize {
        match self {
            LocalOp::Create { parts, .. } | LocalOp::Upsert { parts, .. } => 1 + parts.len(),
            _ => 1,
        }
    }

    /// How urgent the operation is, before the record is known.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            LocalOp::Create { create, class, .. } | LocalOp::Upsert { create, class, .. } => {
                class.is_urgent() && !is_exercise(create)
            }
            LocalOp::PatchAlert { .. } | LocalOp::Readdress { .. } | LocalOp::Respond { .. } => true,
            LocalOp::PatchContact { .. } | LocalOp::AssignSerial { .. } | LocalOp::Erase { .. } => false,
        }
    }

    /// What the operation writes to a record as it is here; `None` when it changes nothing. `parts` gives those of an
    /// alert that are held.
    pub(crate) fn into_writes(
        self,
        member: MemberCode,
        record: &Record,
        view: &View,
        parts: impl FnOnce(&AlertView) -> Result<Vec<StoredPart>, LocalError>,
        now: WallMs,
    ) -> Result<Option<Writes>, LocalError> {
        let (section, class, ops) = match (self, view) {
            (LocalOp::PatchAlert { patch, .. }, View::Alert(alert)) => {
                check_writer(member, &alert.writers)?;
                check_open(alert)?;
                check_label(view, patch.tlp.as_new())?;
                let class = patch.class(alert);
                let parts = if patch.indicators.is_keep() { Vec::new() } else { parts(alert)? };
                return patch_writes(*patch, class, member, record, alert, &parts);
            }
            (LocalOp::Respond { draft, .. }, View::Alert(alert)) => {
                let response_ops = draft.responded_version_op(alert, member);
                let mut ops = draft.into_ops(now, alert.responses.get(&member)).map_err(LocalError::Invalid)?;
                if !ops.is_empty() {
                    ops.extend(response_ops);
                }
                (SectionId::Response(member), Class::Priority, ops)
            }
            (LocalOp::PatchContact { patch, .. }, View::Contact(contact)) => {
                check_writer(member, &contact.writers)?;
                check_label(view, patch.tlp.as_new())?;
                (SectionId::Core, Class::Routine, patch.into_ops(contact).map_err(LocalError::Invalid)?)
            }
            (LocalOp::AssignSerial { serial, .. }, View::Alert(alert)) => {
                let serial = Op::Set { field: SERIAL.to_owned(), value: Value::Text(serial) };
                let ops = if alert.serial.is_none() { vec![serial] } else { Vec::new() };
                (SectionId::Core, Class::Routine, ops)
            }
            (op, _) => return Err(LocalError::NotFound(op.record(member))),
        };
        if ops.is_empty() {
            return Ok(None);
        }
        edit(record, section, ops).map(|edit| Some(Writes::one(class, Change::Edit(edit))))
    }
}

/// What a patch writes to an alert with these parts; `None` when it changes nothing.
pub(crate) fn patch_writes(
    patch: AlertPatch,
    class: Class,
    member: MemberCode,
    record: &Record,
    alert: &AlertView,
    parts: &[StoredPart],
) -> Result<Option<Writes>, LocalError> {
    let changes = patch.into_changes(member, alert, parts).map_err(LocalError::Invalid)?;
    let edits = changes.core.into_iter().map(|ops| edit(record, SectionId::Core, ops).map(Change::Edit));
    let own = edits.collect::<Result<Vec<Change>, LocalError>>()?;
    // Whatever changes parts changes the core too.
    Ok((!own.is_empty()).then_some(Writes {
        class,
        own,
        parts: changes.parts,
        kept_fields: Vec::new(),
        superseded: None,
    }))
}

/// An edit of a section as it is here, if it has room for it: one without effect would only alarm others.
pub(crate) fn edit(record: &Record, section: SectionId, ops: Vec<Op>) -> Result<Edit, LocalError> {
    let edit = Edit {
        record: record.id(),
        section,
        deps: record.deps_for_edit(section),
        ops,
        audience: record.audience().cloned(),
    };
    if record.would_quarantine(&edit).is_some() { Err(LocalError::NoEffect) } else { Ok(edit) }
}

/// Refuses a change of an alert that has ended, unless it settles a dispute.
pub(crate) fn check_open(alert: &AlertView) -> Result<(), LocalError> {
    if alert.status != AlertStatus::Active && !alert.cancel_disputed && alert.conflicts.is_empty() {
        return Err(LocalError::Ended(alert.status));
    }
    Ok(())
}

/// A change as bytes, if it is not too large.
pub(crate) fn encode_change(change: &Change) -> Result<Vec<u8>, LocalError> {
    let bytes = change.encode();
    let limit = if change.audience().is_some() { PLAIN_BYTES_MAX } else { CHANGE_BYTES_MAX };
    if bytes.len() > limit {
        return Err(LocalError::Invalid(DraftError::new(
            "",
            format!("is {} bytes when encoded, but the limit is {limit}", bytes.len()),
            "shorten the text or remove some elements",
        )));
    }
    Ok(bytes)
}

fn check_label(view: &View, tlp: Option<&Tlp>) -> Result<(), LocalError> {
    if view.audience().is_none() && tlp > Some(&Tlp::Green) { Err(LocalError::NotSealed) } else { Ok(()) }
}

pub(crate) fn check_writer(member: MemberCode, writers: &[MemberCode]) -> Result<(), LocalError> {
    if writers.contains(&member) {
        return Ok(());
    }
    let owners = writers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    Err(LocalError::NotWriter { owners, member })
}

/// Whether a record is made in an exercise.
pub(super) fn is_exercise(create: &Create) -> bool {
    create.audience.as_ref().is_some_and(|audience| audience.exercise().is_some())
}
