//! Handlers for claims on alerts.

use vatra_api_types::routes::{ClaimAlert, ListClaims, ReleaseAlert};
use vatra_api_types::{CLAIMANT_BYTES_MAX, Claim, ClaimReleaseResult, Claims, Problem};
use vatra_node::desk::ClaimRequest;

use crate::context::Call;
use crate::response::{Handled, Reply};
use crate::routes::alerts::require_alert;

pub(crate) async fn list(call: Call, _: ListClaims) -> Handled<Claims> {
    let items = call.node().desk().claims(&call.caller).await?;
    Ok(Reply::json(&Claims { items }))
}

pub(crate) async fn claim(call: Call, ClaimAlert { id, body }: ClaimAlert) -> Handled<Claim> {
    let by = body.by.unwrap_or_else(|| call.caller.name().to_owned());
    if by.trim().is_empty() || by.chars().any(char::is_control) {
        return Err(Problem::field("by", "by must be a single non-empty line"));
    }

    if by.len() > CLAIMANT_BYTES_MAX {
        let detail = format!(
            "by must be at most {CLAIMANT_BYTES_MAX} bytes (got {})",
            by.len()
        );
        return Err(Problem::field("by", detail).with_limit(CLAIMANT_BYTES_MAX as u64));
    }

    require_alert(call.reader(), id).await?;
    let request = ClaimRequest {
        by,
        takes_over: body.takes_over,
    };
    let claim = call.node().desk().claim(&call.caller, id, request).await?;
    Ok(Reply::json(&claim))
}

pub(crate) async fn release(
    call: Call,
    ReleaseAlert { id, token }: ReleaseAlert,
) -> Handled<ClaimReleaseResult> {
    require_alert(call.reader(), id).await?;
    call.node().desk().release(id, token).await?;
    Ok(Reply::json(&ClaimReleaseResult { released: token }))
}
