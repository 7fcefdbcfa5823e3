//! Handlers for the attention list, and for the comments, related alerts and attachments of an alert.

use std::sync::Arc;

use axum::http::header::{
    CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest as _, Sha256};
use vatra_api_types::routes::{
    AddComment, ClearAttention, DownloadAttachment, ListAttachments, ListComments,
    ListRelatedAlerts, ReadAttention, UploadAttachment,
};
use vatra_api_types::{
    Attachments, Attention, CommentBody, Comments, IfMatch, Problem, Raw, Receipt, RelatedAlerts,
};
use vatra_model::draft::{CommentDraft, ResponseDraft};
use vatra_model::file::FILE_BYTES_MAX;

use crate::context::Call;
use crate::middleware::audit::audit_reads;
use crate::response::{Handled, Reply};
use crate::routes::alerts::readable_alert;
use crate::service::{File, Service, blocking, idempotent_nonce};

const OCTET_STREAM: &str = "application/octet-stream";

pub(crate) async fn attention<S: Service>(call: Call<S>, _: ReadAttention) -> Handled<Attention> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let mut attention = call.service().attention(call.caller.clearance()).await?;
    attention.inbox = crate::inbox::waiting(&call.api.shared.inbox, &call.caller).await;
    let alerts = std::collections::BTreeMap::from_iter(
        attention.items.iter().map(|item| (item.alert, item.tlp)),
    );
    audit_reads(call.service(), &call.caller, "readAttention", alerts);
    Ok(Reply::json(&attention))
}

pub(crate) async fn clear<S: Service>(
    call: Call<S>,
    ClearAttention { id, body }: ClearAttention,
) -> Handled<Receipt> {
    let draft = ResponseDraft::clearing(&body.keys)?;
    Ok(Reply::json(
        &call
            .service()
            .respond(&call.caller, id, draft, IfMatch::default())
            .await?,
    ))
}

pub(crate) async fn comments<S: Service>(
    call: Call<S>,
    ListComments { id }: ListComments,
) -> Handled<Comments> {
    Ok(Reply::json(
        &call.service().comments(id, call.caller.clearance()).await?,
    ))
}

pub(crate) async fn add_comment<S: Service>(
    call: Call<S>,
    AddComment { id, key, body }: AddComment,
) -> Handled<Receipt> {
    let CommentBody { text, to, by } = body;
    if text.trim().is_empty() {
        return Err(Problem::field("text", "text is empty").with_remedy("write a comment"));
    }
    let comment = CommentDraft {
        id: key.map(|key| hex::encode(&idempotent_nonce(&call.caller, &key.0, 0)[..8])),
        by: by.unwrap_or_else(|| call.caller.name().to_owned()),
        to,
        text,
    };
    let draft = ResponseDraft {
        comment: Some(comment),
        ..ResponseDraft::default()
    };
    draft.check()?;
    Ok(Reply::json(
        &call
            .service()
            .respond(&call.caller, id, draft, IfMatch::default())
            .await?,
    ))
}

pub(crate) async fn related<S: Service>(
    call: Call<S>,
    ListRelatedAlerts { id }: ListRelatedAlerts,
) -> Handled<RelatedAlerts> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let related = call.service().related(id, call.caller.clearance()).await?;
    audit_reads(
        call.service(),
        &call.caller,
        "listRelatedAlerts",
        related.items.iter().map(|it| (it.id, it.tlp)),
    );
    Ok(Reply::json(&related))
}

pub(crate) async fn attachments<S: Service>(
    call: Call<S>,
    ListAttachments { id }: ListAttachments,
) -> Handled<Attachments> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    Ok(Reply::json(
        &call
            .service()
            .attachments(id, call.caller.clearance())
            .await?,
    ))
}

/// Buffers the whole file before anything is stored, so that an interrupted upload has no effect.
pub(crate) async fn upload<S: Service>(
    mut call: Call<S>,
    UploadAttachment { id, name, sha256 }: UploadAttachment,
) -> Handled<Receipt> {
    let media_type = call
        .request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let mime = media_type
        .and_then(|text| text.split(';').next())
        .unwrap_or(OCTET_STREAM)
        .trim()
        .to_ascii_lowercase();
    // A browser reports a response that arrives before the end of its upload as a network error, so receive first.
    call.receive_body_up_to(FILE_BYTES_MAX).await?;
    readable_alert(&call, id).await?;
    let content = call.raw_body().await?;
    if let Some(expected) = sha256 {
        let actual = blocking(Arc::new(content.clone()), |content| {
            Ok(hex::encode(Sha256::digest(content)))
        })
        .await?;
        if !actual.eq_ignore_ascii_case(&expected) {
            let detail = format!(
                "the {} bytes that arrived have the hash {actual}; nothing was stored",
                content.len()
            );
            return Err(Problem::field("sha256", detail).with_remedy("upload the whole file again"));
        }
    }
    Ok(Reply::json(
        &call
            .service()
            .attach(
                &call.caller,
                id,
                File {
                    name,
                    mime,
                    content,
                },
            )
            .await?,
    ))
}

/// Serves a file so that no browser renders or executes it: the content comes from another member.
pub(crate) async fn download<S: Service>(
    call: Call<S>,
    DownloadAttachment { id, sha256 }: DownloadAttachment,
) -> Handled<Raw> {
    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let file = call
        .service()
        .download(id, sha256.to_ascii_lowercase(), call.caller.clearance())
        .await?;
    // RFC 6266, section 4.3.
    let disposition = format!(
        "attachment; filename*=UTF-8''{}",
        utf8_percent_encode(&file.name, NON_ALPHANUMERIC)
    );
    Ok(Reply::encoded(OCTET_STREAM, file.content)
        .with_header(CONTENT_DISPOSITION, disposition)
        .with_header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .with_header(CONTENT_SECURITY_POLICY, "sandbox; default-src 'none'"))
}
