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

/// Returns the name under which the caller claims or comments. Officers who share a token state their own in `by`.
pub(super) fn signature(call: &Call, by: Option<String>) -> Result<String, Problem> {
    let own = call.caller.name();
    let Some(by) = by else {
        return Ok(own.to_owned());
    };

    let config = call.node().config();
    let is_stated = |name: &str| name.eq_ignore_ascii_case(by.trim());
    if !is_stated(own) && config.api.tokens.iter().any(|token| is_stated(&token.name)) {
        return Err(Problem::field("by", "by is the name of another token")
            .with_remedy("use that token, or state your full name"));
    }

    Ok(by)
}

pub(crate) async fn claim(call: Call, ClaimAlert { id, body }: ClaimAlert) -> Handled<Claim> {
    let by = signature(&call, body.by)?;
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
    Ok(Reply::json(&call.node().desk().claim(id, request).await?))
}

pub(crate) async fn release(
    call: Call,
    ReleaseAlert { id, token }: ReleaseAlert,
) -> Handled<ClaimReleaseResult> {
    require_alert(call.reader(), id).await?;
    call.node().desk().release(id, token).await?;
    Ok(Reply::json(&ClaimReleaseResult { released: token }))
}
