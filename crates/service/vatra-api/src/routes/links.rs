//! Handlers for partition drills: cutting links deliberately and restoring them.

use vatra_api_types::routes::{CutLinks, HealLinks};
use vatra_api_types::{CutRequest, HealResult};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn cut(call: Call, CutLinks { body: cut }: CutLinks) -> Handled<CutRequest> {
    tracing::info!(caller = call.caller.name(), ?cut, "cutting links for drill");
    let drill = call.node().admin().cut_links(&call.caller, cut.clone())?;
    Ok(Reply::json(&cut).with_audit_detail(format!(
        "{} for {} s: {}",
        drill.peers(),
        cut.seconds,
        cut.reason
    )))
}

pub(crate) async fn heal(call: Call, _: HealLinks) -> Handled<HealResult> {
    let healed = call.node().admin().heal_links();
    tracing::info!(caller = call.caller.name(), healed, "ended drill link cuts");
    Ok(Reply::json(&HealResult { healed }))
}
