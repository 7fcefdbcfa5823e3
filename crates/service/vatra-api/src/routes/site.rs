//! Handlers for the export of the site's entries, and for their comparison with a declaration.

use vatra_api_types::routes::{DiffSite, ExportSite};
use vatra_api_types::{SiteDiff, SiteExport};

use crate::context::Call;
use crate::response::{Handled, Reply};

pub(crate) async fn export(call: Call, _: ExportSite) -> Handled<SiteExport> {
    let export = call.node().admin().export_site(&call.caller).await?;
    Ok(Reply::json(&export))
}

pub(crate) async fn diff(call: Call, DiffSite { body }: DiffSite) -> Handled<SiteDiff> {
    let diff = call.node().admin().diff_site(&call.caller, body).await?;
    Ok(Reply::json(&diff))
}
