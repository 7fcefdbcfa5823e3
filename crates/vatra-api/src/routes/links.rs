//! Handlers for partition drills: cutting links deliberately and restoring them.

use serde_json::json;
use vatra_api_types::routes::{CutLinks, HealLinks};
use vatra_api_types::{CutRequest, HealResult};

use crate::context::Call;
use crate::response::{Handled, Reply};
use crate::service::Service;

pub(crate) async fn cut<S: Service>(
    call: Call<S>,
    CutLinks { body: cut }: CutLinks,
) -> Handled<CutRequest> {
    tracing::info!(caller = call.caller.name(), ?cut, "cutting links for drill");
    call.service().cut_links(&call.caller, cut.clone()).await?;
    Ok(Reply::json(&cut).with_audit_detail(format!(
        "{} for {} s: {}",
        json!(cut.members),
        cut.seconds,
        cut.reason
    )))
}

pub(crate) async fn heal<S: Service>(call: Call<S>, _: HealLinks) -> Handled<HealResult> {
    let healed = call.service().heal_links(&call.caller).await?;
    tracing::info!(caller = call.caller.name(), healed, "ended drill link cuts");
    Ok(Reply::json(&HealResult { healed }))
}
