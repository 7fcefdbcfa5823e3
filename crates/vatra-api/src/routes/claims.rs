//! Handlers for claims on alerts.

use vatra_api_types::routes::{ClaimAlert, ListClaims, ReleaseAlert};
use vatra_api_types::{CLAIMANT_BYTES_MAX, Claim, ClaimReleaseResult, Claims, Problem};

use crate::context::Call;
use crate::middleware::audit::audit_reads_by_id;
use crate::response::{Handled, Reply};
use crate::routes::alerts::readable_alert;
use crate::service::{ClaimRequest, Service};

pub(crate) async fn list<S: Service>(call: Call<S>, _: ListClaims) -> Handled<Claims> {
    let items = call.service().claims(call.caller.clearance());
    audit_reads_by_id(
        call.service(),
        &call.caller,
        "listClaims",
        items.iter().map(|item| item.alert),
    );
    Ok(Reply::json(&Claims { items }))
}

pub(crate) async fn claim<S: Service>(
    call: Call<S>,
    ClaimAlert { id, body }: ClaimAlert,
) -> Handled<Claim> {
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
    readable_alert(&call, id).await?;
    let request = ClaimRequest {
        by,
        takes_over: body.takes_over,
    };
    Ok(Reply::json(&call.service().claim_alert(id, request).await?))
}

pub(crate) async fn release<S: Service>(
    call: Call<S>,
    ReleaseAlert { id, token }: ReleaseAlert,
) -> Handled<ClaimReleaseResult> {
    readable_alert(&call, id).await?;
    call.service().release_alert(id, token).await?;
    Ok(Reply::json(&ClaimReleaseResult { released: token }))
}
