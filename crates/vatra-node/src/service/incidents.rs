//! The comments, related alerts and attachments of an alert.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use sha2::{Digest as _, Sha256};
use vatra_api::{Caller, File, IncidentService};
use vatra_api_types::{
    AlertRelation, AttachmentStatus, Attachments, Attention, Comments, IfMatch, Receipt,
    RelatedAlert, RelatedAlerts, ServiceError, ServiceErrorKind, ThreadComment,
};
use vatra_core::Upload;
use vatra_core::local::{LocalError, LocalOp};
use vatra_model::draft::DraftError;
use vatra_model::file::{CHUNK_BYTES, StoredFile};
use vatra_model::schema::alert_elements::{Attachment, Element as _};
use vatra_model::schema::enums::Tlp;
use vatra_model::schema::response_elements::Comment;
use vatra_model::view::{AlertView, View};
use vatra_model::{MemberCode, Position, RecordId};
use vatra_search::Query;
use vatra_store::Snapshot;

use super::duty_desk::MemberFrontiers;
use super::{Inner, NodeService, api_error, call_options, search};

/// Maximum number of one member's alerts that are listed because they link to an alert.
const INCOMING_LINKS_MAX: usize = 50;

impl IncidentService for NodeService {
    async fn attention(&self, clearance: Tlp) -> Result<Attention, ServiceError> {
        self.attention_list(clearance, None).await
    }

    async fn comments(&self, id: RecordId, clearance: Tlp) -> Result<Comments, ServiceError> {
        self.with_alert(id, clearance, |_, _, alert| {
            let items = alert.comments().into_iter().map(|(member, comment)| {
                let Comment {
                    id,
                    at,
                    by,
                    to,
                    text,
                    ..
                } = comment.clone();
                ThreadComment {
                    member,
                    id,
                    at,
                    by,
                    to,
                    text,
                }
            });
            Ok(Comments {
                tlp: alert.tlp,
                items: items.collect(),
            })
        })
        .await
    }

    async fn related(&self, id: RecordId, clearance: Tlp) -> Result<RelatedAlerts, ServiceError> {
        self.with_alert(id, clearance, move |inner, snapshot, alert| {
            related(inner, snapshot, alert, clearance)
        })
        .await
    }

    async fn attachments(&self, id: RecordId, clearance: Tlp) -> Result<Attachments, ServiceError> {
        let frontiers = self.member_frontiers().await?;
        self.with_alert(id, clearance, move |inner, snapshot, alert| {
            let statuses = alert
                .attachments
                .iter()
                .map(|it| transfer_status(inner, snapshot, &frontiers, alert, it));
            let mut items = statuses.collect::<anyhow::Result<Vec<_>>>()?;
            items.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(Attachments {
                tlp: alert.tlp,
                items,
            })
        })
        .await
    }

    async fn attach(
        &self,
        caller: &Caller,
        id: RecordId,
        file: File,
    ) -> Result<Receipt, ServiceError> {
        self.check_exercise_control(caller, id).await?;
        // Hash and encode on a blocking thread, so that the driver only has to sign and store.
        let upload = self
            .read(move |inner| Ok(prepare(inner.member, &file)))
            .await??;
        let op = LocalOp::Attach {
            record: id,
            upload: Box::new(upload),
        };
        self.call_one(op, call_options(caller, IfMatch::default()))
            .await
    }

    async fn download(
        &self,
        id: RecordId,
        sha256: String,
        clearance: Tlp,
    ) -> Result<File, ServiceError> {
        let read = move |inner: &Inner, snapshot: &Snapshot, alert: &AlertView| match alert
            .attachments
            .iter()
            .find(|attachment| attachment.sha256 == sha256)
        {
            Some(attachment) => assemble(inner, snapshot, alert, attachment),
            None => Ok(Err(ServiceError::new(
                ServiceErrorKind::NotFound,
                "the alert has no attachment with this hash",
            ))),
        };
        self.with_alert(id, clearance, read).await?
    }
}

impl NodeService {
    /// Runs `work` on the view of an alert, on a blocking thread.
    async fn with_alert<T: Send + 'static>(
        &self,
        id: RecordId,
        clearance: Tlp,
        work: impl Fn(&Inner, &Snapshot, &AlertView) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let result = self.read(move |inner| {
            let snapshot = inner.shared.views.reader.snapshot()?;
            readable(inner, &snapshot, id, clearance)?
                .map(|alert| work(inner, &snapshot, &alert))
                .transpose()
        });
        result
            .await?
            .ok_or_else(|| api_error(LocalError::NotFound(id)))
    }

    /// Uploads the files of the alert `from` to its readdressed copy `to`, if that lists them. Returns `false` if one fails.
    pub(super) async fn copy_attachments(
        &self,
        caller: &Caller,
        from: RecordId,
        to: RecordId,
    ) -> bool {
        let listed = |id| self.with_alert(id, caller.clearance(), |_, _, alert| Ok(alert.clone()));
        let (Ok(original), Ok(copy)) = (listed(from).await, listed(to).await) else {
            return false;
        };
        let mut is_complete = true;
        for attachment in copy
            .attachments
            .into_iter()
            .filter(|it| original.files_of(it).next().is_some())
        {
            let file = self
                .download(from, attachment.sha256, caller.clearance())
                .await;
            is_complete &= async { self.attach(caller, to, file?).await }.await.is_ok();
        }
        is_complete
    }
}

/// Returns the view of an alert, unless it is unknown, withheld or above `clearance`.
pub(super) fn readable(
    inner: &Inner,
    snapshot: &Snapshot,
    id: RecordId,
    clearance: Tlp,
) -> anyhow::Result<Option<Box<AlertView>>> {
    let views = &inner.shared.views;
    let Some(View::Alert(alert)) = views.view(snapshot, id)? else {
        return Ok(None);
    };
    let is_withheld = inner
        .shared
        .origin_filter
        .rule_for(views, snapshot, id, Position(0))?
        .is_some();
    Ok((alert.tlp <= clearance && !is_withheld).then_some(alert))
}

fn related(
    inner: &Inner,
    snapshot: &Snapshot,
    alert: &AlertView,
    clearance: Tlp,
) -> anyhow::Result<RelatedAlerts> {
    let mut query = Query::default();
    query.and_link_to(alert.id);
    let found = search::evaluate(inner, &query, true)?;
    let incoming = {
        let listing = inner.shared.listing.read();
        let mut counts = BTreeMap::<MemberCode, usize>::new();
        let rows = listing.created_at_each(&found.created).filter(|row| {
            row.summary.tlp <= clearance && row.withheld_by.is_none() && {
                let count = counts.entry(row.summary.owner).or_default();
                *count += 1;
                *count <= INCOMING_LINKS_MAX
            }
        });
        Vec::from_iter(rows.map(|row| row.record))
    };
    let mut items: Vec<RelatedAlert> = Vec::new();
    for id in alert
        .supersedes
        .iter()
        .chain(&alert.related)
        .copied()
        .chain(incoming)
    {
        if id == alert.id || items.iter().any(|item| item.id == id) {
            continue;
        }
        let Some(other) = readable(inner, snapshot, id, clearance)? else {
            continue;
        };
        // Any member can claim to supersede an alert, so trust that only from its writers.
        let replaces = |new: &AlertView, old: &AlertView| {
            new.supersedes.contains(&old.id) && old.writers.contains(&new.owner)
        };
        let links =
            |from: &AlertView, to| from.related.contains(to) || from.supersedes.contains(to);
        let relation = if replaces(alert, &other) {
            AlertRelation::Supersedes
        } else if replaces(&other, alert) {
            AlertRelation::SupersededBy
        } else if links(alert, &id) {
            AlertRelation::LinksTo
        } else if links(&other, &alert.id) && other.exercise == alert.exercise {
            AlertRelation::LinkedFrom
        } else {
            continue;
        };
        let AlertView {
            code,
            owner,
            status,
            severity,
            tlp,
            title,
            ..
        } = *other;
        items.push(RelatedAlert {
            relation,
            id,
            code,
            owner,
            status,
            severity,
            tlp,
            title,
        });
    }
    Ok(RelatedAlerts {
        items,
        index_behind: found.is_index_behind,
    })
}

fn prepare(
    owner: MemberCode,
    File {
        name,
        mime,
        content,
    }: &File,
) -> Result<Upload, DraftError> {
    if content.is_empty() {
        return Err(DraftError::new(
            "body",
            "is empty",
            "send the content of the file as the request body",
        ));
    }
    if name.contains(['/', '\\']) || name.trim_matches(['.', ' ']).is_empty() {
        return Err(DraftError::new(
            "name",
            "is not a file name",
            "send a name without a directory",
        ));
    }
    let file = StoredFile {
        owner,
        sha256: Sha256::digest(content).into(),
        size: content.len(),
    };
    let attachment = Attachment {
        sha256: hex::encode(file.sha256),
        size: file.size as u64,
        mime: mime.clone(),
        name: name.clone(),
    };
    attachment.check()?;
    Ok(Upload {
        attachment,
        file,
        chunks: content
            .chunks(CHUNK_BYTES)
            .map(|chunk| BASE64.encode(chunk))
            .collect(),
    })
}

fn transfer_status(
    inner: &Inner,
    snapshot: &Snapshot,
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
        let mut received = 0;
        let mut delivered = BTreeMap::from_iter(
            frontiers
                .other_readers(alert.audience.as_ref())
                .map(|it| (it, 0)),
        );
        for (part, start) in file.part_ids(alert).zip((0..size).step_by(CHUNK_BYTES)) {
            let bytes = (size - start).min(CHUNK_BYTES as u64);
            let entries = inner.shared.views.source_entries(snapshot, part)?;
            received += if entries.is_empty() { 0 } else { bytes };
            for (member, delivered) in &mut delivered {
                let has_chunk = *member == file.owner
                    || entries
                        .first()
                        .is_some_and(|it| frontiers.has_entry(*member, it));
                *delivered += if has_chunk { bytes } else { 0 };
            }
        }
        if status.uploaded_by.is_none() || received > status.received {
            (status.uploaded_by, status.received, status.delivered) =
                (Some(file.owner), received, delivered);
        }
    }
    Ok(status)
}

/// Joins the chunks of an attachment and verifies its hash. The inner error says why the file is not available.
fn assemble(
    inner: &Inner,
    snapshot: &Snapshot,
    alert: &AlertView,
    attachment: &Attachment,
) -> anyhow::Result<Result<File, ServiceError>> {
    let conflict = |detail: String, remedy| {
        ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy)
    };
    let mut error = conflict(
        "the alert describes this file, but its content was not uploaded".to_owned(),
        "ask its owner",
    );
    for file in alert.files_of(attachment) {
        let (mut content, mut is_complete) = (Vec::with_capacity(file.size), true);
        for part in file.part_ids(alert) {
            match inner.shared.views.view(snapshot, part)? {
                // A chunk that is not base64 fails the hash check.
                Some(View::Part(part)) => content.extend(
                    BASE64
                        .decode(part.content.unwrap_or_default())
                        .unwrap_or_default(),
                ),
                _ => is_complete = false,
            }
        }
        if content.len() == file.size && Sha256::digest(&content)[..] == file.sha256 {
            return Ok(Ok(File {
                name: attachment.name.clone(),
                mime: attachment.mime.clone(),
                content: content.into(),
            }));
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
    Ok(Err(error))
}
