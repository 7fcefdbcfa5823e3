//! Handlers for the local quarantine of a member or a node.

use vatra_api_types::routes::{ListQuarantine, QuarantineOrigin, ReleaseOrigin};
use vatra_api_types::{Problem, QuarantineBody, QuarantinedOrigins, check_reason};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn list(call: Call, _: ListQuarantine) -> Handled<QuarantinedOrigins> {
    let items = call.node().admin().quarantined().await?;
    let in_progress = call.node().admin().is_retracting().await?;
    Ok(Reply::json(&QuarantinedOrigins { items, in_progress }))
}

pub(crate) async fn add(
    call: Call,
    QuarantineOrigin { body }: QuarantineOrigin,
) -> Handled<QuarantinedOrigins> {
    let detail = audit_detail(&body)?;
    call.node()
        .admin()
        .quarantine(&call.caller, &body.origin, body.reason, body.since)
        .await?;
    Ok(list(call, ListQuarantine {})
        .await?
        .with_audit_detail(detail))
}

pub(crate) async fn release(
    call: Call,
    ReleaseOrigin { body }: ReleaseOrigin,
) -> Handled<QuarantinedOrigins> {
    let detail = audit_detail(&body)?;
    call.node()
        .admin()
        .release_origin(&call.caller, &body.origin)
        .await?;
    Ok(list(call, ListQuarantine {})
        .await?
        .with_audit_detail(detail))
}

/// Validates the reason, and describes the request for the audit log.
fn audit_detail(body: &QuarantineBody) -> Result<String, Problem> {
    let mut detail = body.origin.clone();
    if let Some(since) = body.since {
        detail += &format!(" since {since}");
    }
    if let Some(reason) = &body.reason {
        check_reason(reason)?;
        detail += &format!(": {reason}");
    }
    Ok(detail)
}
