//! Files that are attached to alerts: upload, transfer status and download.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use vatra_api_types::{
    AttachmentStatus, Attachments, IfMatch, ServiceError, ServiceErrorKind, WriteResult,
};
use vatra_core::Upload;
use vatra_core::local::LocalOp;
use vatra_protocol::{FieldError, MemberCode, RecordId, Sha256};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::shutdown_error;
use vatra_schema::alert_elements::{Attachment, Element as _};
use vatra_schema::file::{CHUNK_BYTES, StoredFile};
use vatra_schema::view::AlertView;

use super::Records;
use crate::mesh::MemberFrontiers;
use crate::read::VisibleRecords;

/// An attachment with its content.
#[derive(Clone, Debug)]
pub struct File {
    /// File name. It comes from a client or from another member, and is not safe to use as a path.
    pub name: String,
    /// Media type, as claimed by the uploader.
    pub mime: String,
    /// The content, of up to [`FILE_BYTES_MAX`](vatra_schema::file::FILE_BYTES_MAX) bytes.
    pub content: Bytes,
}

impl Records {
    /// Attaches a file to an alert of which this member is a writer. Repeating the call changes nothing.
    pub async fn attach(
        &self,
        caller: &Caller,
        id: RecordId,
        file: File,
    ) -> Result<WriteResult, ServiceError> {
        self.check_exercise_control(caller, id).await?;

        // Hash and encode on a blocking thread, so that the driver only has to sign and store.
        let member = self.context.member;
        let prepared = tokio::task::spawn_blocking(move || prepare(member, &file)).await;
        let upload = prepared.map_err(|_| shutdown_error())??;

        let op = LocalOp::Attach {
            record: id,
            upload: Box::new(upload),
        };
        self.submit(caller, op, IfMatch::default()).await
    }

    /// Returns the attachments of an alert, sorted by name, with the progress of their transfer.
    pub async fn attachments(
        &self,
        caller: &Caller,
        id: RecordId,
    ) -> Result<Attachments, ServiceError> {
        let frontiers = self.mesh.member_frontiers().await?;
        let reader = self.catalog.reader(caller);

        reader
            .read_alert("listAttachments", id, move |records, alert| {
                let mut items = Vec::new();
                for attachment in &alert.attachments {
                    items.push(transfer_status(records, &frontiers, alert, attachment)?);
                }

                items.sort_by(|a, b| a.name.cmp(&b.name));
                Ok(Attachments {
                    tlp: alert.tlp,
                    items,
                })
            })
            .await
    }

    /// Returns the attachment with the hash `sha256`. Fails with `Conflict` if it is incomplete or does not have that
    /// hash.
    pub async fn download(
        &self,
        caller: &Caller,
        id: RecordId,
        sha256: String,
    ) -> Result<File, ServiceError> {
        let reader = self.catalog.reader(caller);

        reader
            .read_alert("downloadAttachment", id, move |records, alert| {
                let Some(attachment) = alert
                    .attachments
                    .iter()
                    .find(|attachment| attachment.sha256 == sha256)
                else {
                    let detail = "the alert has no attachment with this hash";
                    return Err(ServiceError::not_found(detail).into());
                };

                assemble(records, alert, attachment)
            })
            .await
    }

    /// Uploads the files of the alert `from` to its readdressed copy `to`, if that lists them. Returns `false` if one
    /// fails.
    pub(super) async fn copy_attachments(
        &self,
        caller: &Caller,
        from: RecordId,
        to: RecordId,
    ) -> bool {
        let reader = self.catalog.reader(caller);
        let alerts = reader
            .read_unaudited(move |records| Ok((records.alert(from)?, records.alert(to)?)))
            .await;
        let Ok((Some(original), Some(copy))) = alerts else {
            return false;
        };

        let mut is_complete = true;
        for listed in &copy.attachments {
            if original.files_of(listed).next().is_none() {
                continue;
            }

            let original = original.clone();
            let sha256 = listed.sha256.clone();
            let file = reader.read_unaudited(move |records| {
                match original
                    .attachments
                    .iter()
                    .find(|attachment| attachment.sha256 == sha256)
                {
                    Some(attachment) => assemble(records, &original, attachment).map(Some),
                    None => Ok(None),
                }
            });

            is_complete &= match file.await {
                Ok(Some(file)) => self.attach(caller, to, file).await.is_ok(),
                _ => false,
            };
        }

        is_complete
    }
}

fn prepare(owner: MemberCode, file: &File) -> Result<Upload, FieldError> {
    let File {
        name,
        mime,
        content,
    } = file;
    if content.is_empty() {
        return Err(FieldError::new(
            "body",
            "is empty",
            "send the content of the file as the request body",
        ));
    }
    if name.contains(['/', '\\']) || name.trim_matches(['.', ' ']).is_empty() {
        return Err(FieldError::new(
            "name",
            "is not a file name",
            "send a name without a directory",
        ));
    }

    let file = StoredFile {
        owner,
        sha256: Sha256::digest(content),
        size: content.len(),
    };
    let attachment = Attachment {
        sha256: hex::encode(file.sha256),
        size: file.size as u64,
        mime: mime.clone(),
        name: name.clone(),
    };
    attachment.check()?;

    let chunks = content
        .chunks(CHUNK_BYTES)
        .map(|chunk| BASE64.encode(chunk))
        .collect();
    Ok(Upload {
        attachment,
        file,
        chunks,
    })
}

fn transfer_status(
    records: &VisibleRecords<'_>,
    frontiers: &MemberFrontiers,
    alert: &AlertView,
    attachment: &Attachment,
) -> anyhow::Result<AttachmentStatus> {
    let Attachment {
        sha256,
        size,
        mime,
        name,
    } = attachment.clone();
    let mut status = AttachmentStatus {
        sha256,
        name,
        mime,
        size,
        uploaded_by: None,
        received: 0,
        delivered: BTreeMap::new(),
    };

    // Several writers may have uploaded the same file. Report the most complete copy.
    for file in alert.files_of(attachment) {
        let readers = frontiers.other_readers(alert.audience.as_ref());
        let mut delivered = BTreeMap::from_iter(readers.map(|member| (member, 0)));
        let mut received = 0;

        let starts = (0..size).step_by(CHUNK_BYTES);
        for (chunk, start) in records.chunks_of(alert, &file).iter().zip(starts) {
            let bytes = (size - start).min(CHUNK_BYTES as u64);
            let entry = records.chunk_entry(chunk)?;
            if entry.is_some() {
                received += bytes;
            }

            for (member, delivered) in &mut delivered {
                if *member == file.owner
                    || entry
                        .as_ref()
                        .is_some_and(|entry| frontiers.has_entry(*member, entry))
                {
                    *delivered += bytes;
                }
            }
        }

        if status.uploaded_by.is_none() || received > status.received {
            status.uploaded_by = Some(file.owner);
            status.received = received;
            status.delivered = delivered;
        }
    }

    Ok(status)
}

/// Joins the chunks of an attachment and verifies its hash. Fails with a [`ServiceError`] if no copy is intact.
fn assemble(
    records: &VisibleRecords<'_>,
    alert: &AlertView,
    attachment: &Attachment,
) -> anyhow::Result<File> {
    let conflict = |detail: String, remedy| {
        ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy)
    };
    let mut error = conflict(
        "the alert describes this file, but its content was not uploaded".to_owned(),
        "ask its owner",
    );

    for file in alert.files_of(attachment) {
        let mut content = Vec::with_capacity(file.size);
        let mut is_complete = true;
        for chunk in records.chunks_of(alert, &file) {
            match records.chunk_content(&chunk)? {
                // A chunk that is not base64 fails the hash check.
                Some(encoded) => content.extend(BASE64.decode(encoded).unwrap_or_default()),
                None => is_complete = false,
            }
        }

        if content.len() == file.size && Sha256::digest(&content)[..] == file.sha256 {
            return Ok(File {
                name: attachment.name.clone(),
                mime: attachment.mime.clone(),
                content: content.into(),
            });
        }

        error = if is_complete {
            let detail = format!(
                "the content that {} uploaded does not have the hash of the attachment",
                file.owner
            );
            conflict(detail, "ask for the file to be attached to a new alert")
        } else {
            conflict(
                format!("only {} of {} bytes have arrived", content.len(), file.size),
                "retry later",
            )
        };
    }

    Err(error.into())
}
