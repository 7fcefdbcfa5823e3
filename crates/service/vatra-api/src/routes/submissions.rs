//! Handlers for the review of the submissions in the inbox.

use vatra_api_types::routes::{
    ListSubmissions, PreviewRelease, ReadSubmission, RejectSubmission, ReleaseSubmission,
};
use vatra_api_types::{Drafts, ReleasePreview, Submission, Submissions};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn list(call: Call, _: ListSubmissions) -> Handled<Submissions> {
    let items = call.node().inbox().submissions(&call.caller).await?;
    Ok(Reply::json(&Submissions { items }))
}

pub(crate) async fn read(
    call: Call,
    ReadSubmission { submission }: ReadSubmission,
) -> Handled<Drafts> {
    let drafts = call
        .node()
        .inbox()
        .drafts(&call.caller, &submission)
        .await?;
    Ok(Reply::json(&drafts))
}

pub(crate) async fn release(
    call: Call,
    ReleaseSubmission { submission, body }: ReleaseSubmission,
) -> Handled<Submission> {
    let released = call
        .node()
        .inbox()
        .release(&call.caller, &submission, body)
        .await?;
    Ok(Reply::json(&released))
}

pub(crate) async fn preview_release(
    call: Call,
    PreviewRelease { submission, body }: PreviewRelease,
) -> Handled<ReleasePreview> {
    let preview = call
        .node()
        .inbox()
        .preview_release(&call.caller, &submission, body)
        .await?;
    Ok(Reply::json(&preview))
}

pub(crate) async fn reject(
    call: Call,
    RejectSubmission { submission, body }: RejectSubmission,
) -> Handled<Submission> {
    let rejected = call
        .node()
        .inbox()
        .reject(&call.caller, &submission, &body.reason)
        .await?;
    Ok(Reply::json(&rejected))
}
