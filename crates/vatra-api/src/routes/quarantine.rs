//! Handlers for the local quarantine of a member or a node.

use vatra_api_types::routes::{ListQuarantine, QuarantineOrigin, ReleaseOrigin};
use vatra_api_types::{Problem, QuarantineBody, QuarantinedOrigins, check_reason};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn list(call: Call, _: ListQuarantine) -> Handled<QuarantinedOrigins> {
    let items = call.node().admin().quarantined(&call.caller).await?;
    Ok(Reply::json(&QuarantinedOrigins { items }))
}

pub(crate) async fn add(
    call: Call,
    QuarantineOrigin { body }: QuarantineOrigin,
) -> Handled<QuarantinedOrigins> {
    let detail = audit_detail(&body)?;
    call.node()
        .admin()
        .quarantine(&call.caller, &body.origin, body.reason.unwrap_or_default())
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
    call.node().admin().release_origin(&body.origin).await?;
    Ok(list(call, ListQuarantine {})
        .await?
        .with_audit_detail(detail))
}

/// Validates the reason, and describes the request for the audit log.
fn audit_detail(QuarantineBody { origin, reason }: &QuarantineBody) -> Result<String, Problem> {
    let Some(reason) = reason else {
        return Ok(origin.clone());
    };
    check_reason(reason).map(|()| format!("{origin}: {reason}"))
}
