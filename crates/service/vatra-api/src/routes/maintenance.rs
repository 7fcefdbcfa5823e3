//! Handlers for maintenance windows.

use vatra_api_types::routes::{EndMaintenance, StartMaintenance};
use vatra_api_types::{MaintenanceEnded, MaintenanceStarted};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn start(
    call: Call,
    StartMaintenance { body }: StartMaintenance,
) -> Handled<MaintenanceStarted> {
    let scope = body.scope.as_str();
    let detail = format!("{scope} for {} s: {}", body.seconds, body.reason);

    let admin = call.node().admin();
    let started = admin.start_maintenance(&call.caller, body).await?;
    Ok(Reply::json(&started).with_audit_detail(detail))
}

pub(crate) async fn end(call: Call, _: EndMaintenance) -> Handled<MaintenanceEnded> {
    let ended = call.node().admin().end_maintenance()?;
    Ok(Reply::json(&MaintenanceEnded { ended }))
}
