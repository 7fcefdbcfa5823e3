//! Handler for the report of outages and late alerts.

use vatra_api_types::OutageReport;
use vatra_api_types::routes::ReadOutages;

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn report(
    call: Call,
    ReadOutages { since, until }: ReadOutages,
) -> Handled<OutageReport> {
    // Clients request this together with the shift report, so it must not take the search slot of that.
    let lists = &call.api.shared.pools.lists;
    let _slot = lists.acquire_in_turn(&call.caller, 1).await;

    let report = call
        .node()
        .outages()
        .report(&call.caller, since, until)
        .await?;
    Ok(Reply::json(&report))
}
