//! Operations that local clients request, with their results and errors.
//!
//! Operations are evaluated inside the core, one at a time, so concurrent calls cannot race.

use thiserror::Error;
use vatra_projection::ProjectionError;
use vatra_protocol::limits::{CHANGE_BYTES_MAX, SECTION_BYTES_MAX, SECTION_HISTORY_MAX};
use vatra_protocol::{
    Audience, Class, FieldError, LogId, MemberCode, Position, RecordId, Seq, WallMs,
};
use vatra_record::{Editor, Record};
use vatra_schema::ErrorCode;
use vatra_schema::change::{Create, Edit, Initiator, TLP, record_id};
use vatra_schema::draft::audience::check_addressable;
use vatra_schema::draft::{AlertPatch, ContactPatch, ResponseDraft, StoredPart};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, Op, SectionId, urgent};
use vatra_seal::PLAIN_BYTES_MAX;
use vatra_store::{ReadError, ReadOnlyReason};

use crate::NotAdmitted;
use crate::continuations::core_edits;
use crate::{ReaddressParams, Upload};

/// The client's identity and permissions, and the precondition of a call.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// The client's TLP clearance. Records with a stricter label are treated as nonexistent.
    pub clearance: Tlp,
    /// The other members whose audiences the client may write to. `None` means unrestricted.
    pub may_address: Option<Vec<MemberCode>>,
    /// Whether the client may lower a label or widen an audience by readdressing.
    pub may_widen: bool,
    /// Whether the client's write budget applies only to the reserves of the quota.
    pub may_fill_quota: bool,
    /// Name of the client's API token, which each change records. `None` for the node's own changes.
    pub token_name: Option<String>,
    /// Version tags, one of which must match the record. `None` accepts any version.
    pub versions: Option<Vec<String>>,
}

impl CallOptions {
    /// Returns options for the node's own calls: no token, no precondition and no restriction other than `clearance`.
    pub fn with_clearance(clearance: Tlp) -> CallOptions {
        CallOptions {
            clearance,
            may_address: None,
            may_widen: true,
            may_fill_quota: true,
            token_name: None,
            versions: None,
        }
    }

    /// Checks the permissions of a client of `member`, and the precondition, against the record's current view.
    pub(crate) fn check(&self, member: MemberCode, view: &View) -> Result<(), LocalError> {
        // Check the clearance first, because the other errors would reveal that the record exists.
        if view.summary().tlp > self.clearance {
            return Err(LocalError::NotFound(view.id()));
        }

        check_addressable(view.audience(), member, self.may_address.as_deref())
            .map_err(LocalError::Forbidden)?;
        let tag = view.version_tag();
        match &self.versions {
            Some(wanted) if !wanted.contains(&tag) => Err(LocalError::Stale(tag)),
            _ => Ok(()),
        }
    }
}

/// A write operation requested by a local client.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum LocalOp {
    /// Creates a record and its parts. An existing record is left unchanged.
    Create {
        create: Box<Create>,
        /// Parts for the indicators that do not fit in the record.
        parts: Vec<Create>,
        class: Class,
    },
    /// Creates an alert from an external source, or updates the alert if it already exists.
    Upsert {
        create: Box<Create>,
        /// Parts for the indicators that do not fit in the record.
        parts: Vec<Create>,
        class: Class,
        options: UpsertOptions,
    },
    /// Edits an alert's core section.
    PatchAlert {
        record: RecordId,
        patch: Box<AlertPatch>,
    },
    /// Sets this member's response to an alert.
    Respond {
        record: RecordId,
        draft: Box<ResponseDraft>,
    },
    /// Attaches a file to an alert.
    Attach {
        record: RecordId,
        upload: Box<Upload>,
    },
    /// Edits a contact.
    PatchContact {
        record: RecordId,
        patch: Box<ContactPatch>,
    },
    /// Supersedes an alert with a new one for a different audience.
    Readdress {
        record: RecordId,
        request: ReaddressParams,
    },
    /// Erases the record's contents on all nodes.
    Erase { record: RecordId, reason: String },
    /// Erases an alert that its source has restricted. Unlike [`LocalOp::Erase`], it does not bar the alert's items under
    /// other external IDs.
    EraseRestricted {
        record: RecordId,
        /// The reason that a person has given. Without one, only a share of the limit of erased changes is available.
        reason: Option<String>,
        /// The status of its tombstone: `superseded` if another alert may take its place, and otherwise `cancelled`.
        status: AlertStatus,
    },
    /// Ends the grace period of the erase `statements` of a record, with a signature by the member's root key.
    DeleteNow {
        record: RecordId,
        statements: Vec<vatra_protocol::ChangeId>,
        signature: vatra_protocol::keys::SignatureBytes,
    },
    /// Resumes this node's suspended deletions, and signs statements for this member's entries of which no copy is left.
    ConfirmDeletions,
}

/// The changes that an operation writes.
#[derive(Clone, Debug)]
pub(crate) struct Writes {
    pub(crate) class: Class,
    /// Changes to the record itself. The first one represents the whole operation, and the result refers to it.
    pub(crate) own: Vec<Change>,
    /// Changes to the record's parts.
    pub(crate) parts: Vec<Change>,
    /// See [`WriteResult::kept_fields`].
    pub(crate) kept_fields: Vec<String>,
    /// Edits of the alerts from which or to which the record was readdressed. Each can have another audience.
    pub(crate) versions: Vec<Change>,
}

impl Writes {
    /// Returns a write that consists of a single change and no parts.
    pub(crate) fn one(class: Class, change: Change) -> Writes {
        Writes {
            class,
            own: vec![change],
            parts: Vec::new(),
            kept_fields: Vec::new(),
            versions: Vec::new(),
        }
    }

    /// Gives the write its urgent class, if one of its edits of the record `before` is urgent.
    pub(crate) fn classified(mut self, before: &View) -> Writes {
        let classes = self.own.iter().filter_map(|change| match change {
            Change::Edit(edit) => urgent::class_of(before, edit),
            _ => None,
        });

        self.class = classes.min().unwrap_or(self.class);
        self
    }
}

/// Confirmation that an operation is durable, with the location of its change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteResult {
    /// The affected record.
    pub record: RecordId,
    /// The change's stream position.
    pub position: Position,
    /// The log that contains the change's entry.
    pub log: LogId,
    /// The entry's sequence number in that log.
    pub seq: Seq,
    /// Whether anything was written. `false` if the operation had already taken effect.
    pub changed: bool,
    /// Whether the operation created the record.
    pub created: bool,
    /// Fields in which not all content was taken over. For an upsert, they kept their value although the source changed
    /// them, and [`WITHHELD`](crate::WITHHELD) is among them if the readers of a copy are the reason. For a readdress,
    /// other members' text in them stays with the original.
    pub kept_fields: Vec<String>,
    /// Audience members that cannot decrypt the change.
    pub without_key: Vec<MemberCode>,
    /// The percentage of the record's size or history limit that this member has used, if it warrants a warning.
    pub limit_used_percent: Option<u8>,
}

/// The result of a local operation.
pub type LocalResult = Result<WriteResult, LocalError>;

/// The reason why a local operation was rejected. A rejected operation changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LocalError {
    /// The record does not exist on this node, or is above the client's clearance.
    #[error("record {0} was not found on this node")]
    NotFound(RecordId),
    /// The external ID belongs to a record that the client may not read.
    #[error("external_id belongs to a record that this token cannot access")]
    ExternalIdTaken,
    /// The alert belongs to the named source or, without a name, was imported from a file or through the API.
    #[error("the alert with this external id belongs to {}", describe_source(.0.as_deref()))]
    OtherSource(Option<String>),
    /// The idempotency key was previously used with different content.
    #[error("this Idempotency-Key was already used with different content; nothing was stored")]
    KeyReused,
    /// The record has changed since the client read it. Contains the current version tag.
    #[error("the record has been modified; its current version is \"{0}\"")]
    Stale(String),
    /// The section belongs to another member.
    #[error("only nodes of {owners} may edit this record; {member} can respond in its own section")]
    NotWriter {
        /// The members that may write the section, separated by commas.
        owners: String,
        /// The member that attempted the write.
        member: MemberCode,
    },
    /// This member has erased the record.
    #[error("record {0} was erased and cannot be recreated")]
    Erased(RecordId),
    /// The imported alert ended with this status and has been pruned.
    #[error("the alert with this external id was {0} earlier, so it is not imported again")]
    Tombstoned(AlertStatus),
    /// This node or its member has reached the limit of erased changes. Every node tracks each erased change until it is pruned.
    #[error(
        "this node has reached the limit of erased changes; erasures stop counting after the charter's \
             retention period"
    )]
    TooManyErased,
    /// An immediate deletion is not signed with the member's root key.
    #[error(
        "the signature does not match this member's root key and the statements of the erasure"
    )]
    DeletionUnauthorised,
    /// The alert is no longer active.
    #[error(
        "the alert is {0} and can no longer be changed, except to raise its label; publish a new alert that supersedes it"
    )]
    Ended(AlertStatus),
    /// A copy of the alert would lack content that only a newer version can read.
    #[error("the alert has content from a newer version of Vatra, which this node cannot copy")]
    NewerThanNode,
    /// A field is invalid.
    #[error("{}: {}", .0.field, .0.problem)]
    Invalid(FieldError),
    /// The operation would disclose content to readers whom the client may not choose.
    #[error("{}: {}", .0.field, .0.problem)]
    Forbidden(FieldError),
    /// This node's member is an observer and may not publish.
    #[error("{0} is an observer in this federation and cannot publish")]
    Observer(MemberCode),
    /// The current charter does not admit this node.
    #[error("{0}; this node cannot publish")]
    NotAdmitted(NotAdmitted),
    /// This node does not have the sealing key that the charter lists for its member.
    #[error(
        "this node does not have its member's current sealing key, so it cannot publish to a restricted audience"
    )]
    NoSealingKey,
    /// The operation would restrict the TLP label of a record that is not sealed.
    #[error(
        "this record is readable by the whole federation, so its tlp cannot be stricter than green"
    )]
    NotSealed,
    /// This node's key or its member has reached the storage quota, so other nodes would reject the change.
    #[error("{0}; nothing was stored")]
    QuotaExceeded(vatra_replica::QuotaExceeded),
    /// The credential has recently written as much as is left of the storage quota.
    #[error(
        "this credential has used its write budget, which is half of the remaining storage quota; nothing was stored"
    )]
    BudgetExhausted,
    /// The disk is full.
    #[error("the store's disk is full; nothing was stored")]
    StoreFull,
    /// The disk is failing or read-only, or the store is corrupt.
    #[error("the store is currently read-only: {0}")]
    StoreReadOnly(ReadOnlyReason),
    /// The store is writable, but this commit failed.
    #[error("failed to store the change")]
    NotStored,
    /// The record's section has reached its limit of changes or bytes.
    #[error(
        "the record has reached this member's limit of {SECTION_BYTES_MAX} bytes of content or {SECTION_HISTORY_MAX} \
             history items; remove content, or publish a new record"
    )]
    NoEffect,
    /// A stored value is corrupt or cannot be read.
    #[error("failed to read the record: {0}")]
    Unreadable(String),
}

impl LocalError {
    /// Returns the error for a write to a store that is read-only for `reason`.
    pub(crate) fn read_only(reason: ReadOnlyReason) -> LocalError {
        match reason {
            ReadOnlyReason::Full => LocalError::StoreFull,
            other => LocalError::StoreReadOnly(other),
        }
    }
}

impl From<ProjectionError> for LocalError {
    fn from(error: ProjectionError) -> LocalError {
        LocalError::Unreadable(format!("{error:#}"))
    }
}

impl From<ReadError> for LocalError {
    fn from(error: ReadError) -> LocalError {
        LocalError::Unreadable(error.to_string())
    }
}

/// How a version from a source is merged into an existing alert.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpsertOptions {
    /// Whether the version is partial, in which case omitted values are kept.
    pub is_partial: bool,
    /// The fields that the version is about, if not all. It cannot create an alert then.
    pub only: Option<&'static [&'static str]>,
    /// Whether the alert may belong to another source.
    pub takes_over: bool,
    /// Whether an ending at the source is recorded even if a person has already ended the alert.
    pub records_ending: bool,
    /// Whether the timeline only names the messages of a warning, so that any reader of a readdressed copy may have it.
    pub has_message_timeline: bool,
    /// An alert whose last edit precedes this time gets a new one even if nothing has changed. Indicators without dates
    /// age from that edit.
    pub refresh_before: Option<WallMs>,
}

impl UpsertOptions {
    pub(crate) fn covers(self, field: &str) -> bool {
        self.only.is_none_or(|fields| fields.contains(&field))
    }
}

impl LocalOp {
    /// Returns the ID of the record that the operation affects.
    pub fn record(&self, member: MemberCode) -> RecordId {
        match self {
            LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } => {
                record_id(member, create)
            }
            LocalOp::PatchAlert { record, .. }
            | LocalOp::Respond { record, .. }
            | LocalOp::Attach { record, .. }
            | LocalOp::PatchContact { record, .. }
            | LocalOp::Readdress { record, .. }
            | LocalOp::Erase { record, .. }
            | LocalOp::EraseRestricted { record, .. }
            | LocalOp::DeleteNow { record, .. } => *record,
            LocalOp::ConfirmDeletions => RecordId([0; 16]),
        }
    }

    /// Returns the minimum number of changes that the operation writes.
    pub fn change_count(&self) -> usize {
        match self {
            LocalOp::Create { parts, .. } | LocalOp::Upsert { parts, .. } => 1 + parts.len(),
            LocalOp::Attach { upload, .. } => 1 + upload.chunks.len(),
            _ => 1,
        }
    }

    /// Returns whether the operation is scheduled as urgent. This is decided without loading the record.
    pub fn is_urgent(&self) -> bool {
        match self {
            LocalOp::Create { create, class, .. } | LocalOp::Upsert { create, class, .. } => {
                class.is_prioritised() && !is_exercise(create)
            }
            // The class of an edit depends on its record, so assume that it is urgent.
            LocalOp::PatchAlert { .. }
            | LocalOp::Readdress { .. }
            | LocalOp::Respond { .. }
            | LocalOp::Erase { .. }
            | LocalOp::EraseRestricted { .. } => true,
            LocalOp::PatchContact { patch, .. } => !patch.tlp.is_keep(),
            LocalOp::Attach { .. } | LocalOp::DeleteNow { .. } | LocalOp::ConfirmDeletions => false,
        }
    }

    /// Returns the changes that apply the operation to `record`, or `None` if the operation changes nothing.
    ///
    /// `parts` loads the locally stored parts of an alert, and is only called if indicators change.
    pub(crate) fn into_writes(
        self,
        editor: Editor,
        record: &Record,
        view: &View,
        parts: impl FnOnce(&AlertView) -> Result<Vec<StoredPart>, LocalError>,
        now: WallMs,
    ) -> Result<Option<Writes>, LocalError> {
        let member = editor.member;
        let initiator = match &self {
            LocalOp::Respond { draft, .. } if draft.received_at.is_some() => Initiator::System,
            _ => Initiator::Person,
        };

        let (section, class, ops) = match (self, view) {
            (LocalOp::PatchAlert { mut patch, .. }, View::Alert(alert)) => {
                check_writer(member, &alert.writers)?;
                if let Err(ended) = check_open(alert) {
                    // An ended alert can still be read, so its label must be able to rise.
                    let label = patch.sole_label().ok_or(ended)?;
                    if label == alert.tlp {
                        return Ok(None);
                    }
                }
                check_label(view, patch.tlp.as_new())?;

                patch.made_at = Some(now);
                let class = patch.class(alert);
                let parts = if patch.indicators.is_keep() {
                    Vec::new()
                } else {
                    parts(alert)?
                };
                return patch_writes(*patch, class, editor, record, alert, &parts);
            }
            (LocalOp::Respond { draft, .. }, View::Alert(alert)) => {
                let desk_ops = draft
                    .desk_ops(alert, member, now)
                    .map_err(LocalError::Invalid)?;
                let response_ops = draft.responded_version_op(alert, member);
                let mut ops = draft
                    .into_ops(now, alert.responses.get(&member))
                    .map_err(LocalError::Invalid)?;
                if !ops.is_empty() {
                    ops.extend(response_ops);
                }

                ops.extend(desk_ops);
                (SectionId::Response(member), Class::Priority, ops)
            }
            (LocalOp::PatchContact { mut patch, .. }, View::Contact(contact)) => {
                patch.drop_ended_shifts(contact, now);
                check_writer(member, &contact.writers)?;
                check_label(view, patch.tlp.as_new())?;
                (
                    SectionId::Core,
                    Class::Routine,
                    patch.into_ops(contact).map_err(LocalError::Invalid)?,
                )
            }
            (op, _) => return Err(LocalError::NotFound(op.record(member))),
        };
        if ops.is_empty() {
            return Ok(None);
        }

        edit(record, editor, section, ops)
            .map(|edit| Some(Writes::one(class, Change::Edit(Edit { initiator, ..edit }))))
    }
}

/// Returns the changes that apply `patch` to an alert and its `parts`, or `None` if the patch changes nothing.
pub(crate) fn patch_writes(
    patch: AlertPatch,
    class: Class,
    editor: Editor,
    record: &Record,
    alert: &AlertView,
    parts: &[StoredPart],
) -> Result<Option<Writes>, LocalError> {
    let changes = patch
        .into_changes(editor.member, alert, parts)
        .map_err(LocalError::Invalid)?;
    let own = core_edits(record, editor, changes.core)?;

    // Every change to a part also changes the core section, so an empty `own` means that nothing changed.
    Ok((!own.is_empty()).then_some(Writes {
        class,
        own,
        parts: changes.parts,
        kept_fields: Vec::new(),
        versions: Vec::new(),
    }))
}

/// Builds an edit that depends on the current state of `section`.
///
/// Fails if the section is at its limit. Publishing an edit that has no effect would only cause warnings on other
/// nodes.
pub(crate) fn edit(
    record: &Record,
    editor: Editor,
    section: SectionId,
    ops: Vec<Op>,
) -> Result<Edit, LocalError> {
    record
        .new_edit(editor, section, ops)
        .map_err(|_| LocalError::NoEffect)
}

/// Rejects changes to an inactive alert, unless it has a disputed cancellation or conflicts to resolve.
pub(crate) fn check_open(alert: &AlertView) -> Result<(), LocalError> {
    if alert.status != AlertStatus::Active && !alert.cancel_disputed && alert.conflicts.is_empty() {
        return Err(LocalError::Ended(alert.status));
    }
    Ok(())
}

/// Checks that an import from `source`, which is `None` for a file or a request, may change `alert`.
///
/// # Errors
/// Fails if the alert belongs to another source, unless the import `takes_over`.
pub fn check_source(
    alert: &AlertView,
    source: Option<&str>,
    takes_over: bool,
) -> Result<(), LocalError> {
    if takes_over || alert.source() == source {
        return Ok(());
    }

    Err(LocalError::OtherSource(alert.source().map(str::to_owned)))
}

fn describe_source(name: Option<&str>) -> String {
    match name {
        Some(name) => format!("source {name}"),
        None => "a manual import".to_owned(),
    }
}

/// Encodes a change, failing if it exceeds the size limit.
pub(crate) fn encode_change(
    change: &Change,
    token_name: Option<&str>,
) -> Result<Vec<u8>, LocalError> {
    let bytes = change.encode_attributed(token_name);

    // Sealing adds bytes, and the sealed change must still be within the limit.
    let limit = if change.audience().is_some() {
        PLAIN_BYTES_MAX
    } else {
        CHANGE_BYTES_MAX
    };
    if bytes.len() > limit {
        return Err(LocalError::Invalid(
            FieldError::new(
                "",
                format!(
                    "is {} bytes when encoded, but the limit is {limit}",
                    bytes.len()
                ),
                "shorten the text or remove some elements",
            )
            .with_code(ErrorCode::TooLong),
        ));
    }

    Ok(bytes)
}

/// Checks the label that an edit assigns. It may only rise, and only a sealed record may exceed TLP:GREEN.
fn check_label(view: &View, tlp: Option<&Tlp>) -> Result<(), LocalError> {
    let current = view.summary().tlp;
    match tlp {
        Some(tlp) if *tlp < current => {
            let remedy = match view {
                View::Alert(alert) => {
                    format!(
                        "an operator of {} can readdress the alert with the lower label",
                        alert.owner
                    )
                }
                View::Contact(_) | View::Part(_) => {
                    "add a new contact with the lower label, then remove this one".to_owned()
                }
            };

            let problem = format!("cannot be lowered from {current} to {tlp} by an edit");
            Err(LocalError::Forbidden(
                FieldError::new(TLP, problem, remedy).with_code(ErrorCode::LabelLowered),
            ))
        }
        Some(tlp) if *tlp > strictest_label(view.audience()) => Err(LocalError::NotSealed),
        _ => Ok(()),
    }
}

/// Returns the strictest label that a record with `audience` can have.
pub(crate) fn strictest_label(audience: Option<&Audience>) -> Tlp {
    match audience {
        Some(_) => Tlp::Red,
        None => Tlp::Green,
    }
}

pub(crate) fn check_writer(member: MemberCode, writers: &[MemberCode]) -> Result<(), LocalError> {
    if writers.contains(&member) {
        return Ok(());
    }
    let owners = writers
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    Err(LocalError::NotWriter { owners, member })
}

/// Returns whether `create` creates a record in an exercise.
pub(crate) fn is_exercise(create: &Create) -> bool {
    create
        .audience
        .as_ref()
        .is_some_and(|audience| audience.exercise().is_some())
}
