//! Writes an attachment: one edit that lists it in its alert, and one part per chunk (docs/design/merging.md).

use vatra_projection::views::{DecodedEntry, has_position};
use vatra_protocol::erasure::ErasedRange;
use vatra_protocol::{FieldError, Seq};
use vatra_record::Record;
use vatra_schema::ErrorCode;
use vatra_schema::alert_elements::Attachment;
use vatra_schema::change::{Create, Op, RecordKind, Value};
use vatra_schema::draft::{AlertPatch, SetPatch};
use vatra_schema::file::{CHUNK_BYTES, FILES, FILES_MAX, StoredFile};
use vatra_schema::part::PartName;
use vatra_schema::view::AlertView;
use vatra_schema::{Change, SectionId, record_id};
use vatra_store::Snapshot;

use crate::NodeCore;
use crate::calls::Outcome;
use crate::local::{LocalError, Writes, check_open, check_writer, edit};

/// A file that is ready to be written.
#[derive(Clone, Debug)]
pub struct Upload {
    /// The file's name, media type, size and hash.
    pub attachment: Attachment,
    /// The entry in the alert's list of files.
    pub file: StoredFile,
    /// The content, in chunks that are encoded in base64.
    pub chunks: Vec<String>,
}

/// Maximum distance in a log between the edit that lists a file and its last part. One round writes both.
const UPLOAD_ENTRIES_MAX: u64 = 1_024;

/// Returns the name of the part that `create` creates, or `None` for another kind of record.
pub(crate) fn part_name(create: &Create) -> Option<PartName> {
    PartName::from_id_seed(&create.id_seed).filter(|_| create.kind == RecordKind::Part)
}

impl Writes {
    /// Returns whether the parts hold the content of a file.
    pub(crate) fn is_upload(&self) -> bool {
        matches!(self.parts.first(), Some(Change::Create(create)) if part_name(create).is_some_and(|name| name.file.is_some()))
    }
}

impl NodeCore {
    /// Returns the ranges of the parts that were written together with change `index` of `entry`, if it lists a file.
    ///
    /// They are found in the log, because their ids cannot be derived once the alert has been erased.
    pub(crate) fn uploaded_parts(
        &self,
        snapshot: &Snapshot,
        entry: &DecodedEntry,
        index: u16,
    ) -> Vec<ErasedRange> {
        let Ok(Change::Edit(edit)) = entry.change(index) else {
            return Vec::new();
        };

        let file = edit.ops.iter().find_map(|op| match op {
            Op::Add { set, key, .. } if set == FILES => StoredFile::from_key(key),
            _ => None,
        });
        let Some(file) = file else { return Vec::new() };
        let first = entry.entry.header.seq.0;
        let mut parts = Vec::new();
        for seq in first..first + UPLOAD_ENTRIES_MAX {
            let Ok(later) = self.views().entry(snapshot, entry.stored, Seq(seq)) else {
                break;
            };

            for index in (0..=u16::MAX).take(later.entry.changes.len()) {
                let Ok(Change::Create(create)) = later.change(index) else {
                    continue;
                };
                if part_name(&create)
                    .is_some_and(|name| (name.alert, name.file) == (edit.record, Some(file.sha256)))
                {
                    parts.push((later.change_ref(index), later.entry.header.change_count));
                }
            }

            if parts.len() >= file.size.div_ceil(CHUNK_BYTES) {
                break;
            }
        }

        ErasedRange::covering(parts)
    }

    /// Builds the changes that attach `upload` to `alert`, without those that are already stored.
    pub(crate) fn attach(
        &self,
        snapshot: &Snapshot,
        record: &Record,
        alert: &AlertView,
        upload: Upload,
    ) -> Result<Outcome, LocalError> {
        let Upload {
            attachment,
            file,
            chunks,
        } = upload;
        check_writer(self.me.member, &alert.writers)?;

        let mut add = Vec::new();
        if !alert.attachments.contains(&attachment) {
            add.push(attachment);
        }

        let patch = AlertPatch {
            attachments: SetPatch::Change {
                add,
                remove: Vec::new(),
            },
            ..AlertPatch::default()
        };

        // Later edits depend on this one, so it must travel as urgently as the alert.
        let class = patch.class(alert);
        let mut ops = patch.into_ops(alert).map_err(LocalError::Invalid)?;
        if !alert.files.contains(&file) {
            let own_files = alert
                .files
                .iter()
                .filter(|listed| listed.owner == file.owner);
            if own_files.count() >= FILES_MAX {
                let problem =
                    format!("would exceed the maximum of {FILES_MAX} uploads per member and alert");
                let remedy = "attach the file to a related alert, or combine files in an archive";
                return Err(LocalError::Invalid(
                    FieldError::new("attachments", problem, remedy)
                        .with_code(ErrorCode::RecordFull),
                ));
            }

            ops.push(Op::Add {
                set: FILES.to_owned(),
                key: file.key(),
                value: Value::Bool(true),
            });
        }

        let mut parts = Vec::new();
        for create in file.part_creates(alert, chunks) {
            let part = record_id(file.owner, &create);
            // A revocation may have voided an earlier upload of the same file.
            if !has_position(snapshot, part)? || !self.views().is_visible(snapshot, part)? {
                parts.push(Change::Create(create));
            }
        }

        if ops.is_empty() {
            let written = self.latest_receipt(snapshot, alert.id)?;
            return Ok(Outcome::repeated(written, class, parts, Vec::new()));
        }

        check_open(alert)?;
        let listing = Change::Edit(edit(record, self.editor(), SectionId::Core, ops)?);
        Ok(Outcome::Writes(Writes {
            parts,
            ..Writes::one(class, listing)
        }))
    }
}
