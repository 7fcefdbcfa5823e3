//! Export and import of bundles. They run on blocking threads, because they wait for the disk and the driver.

use tokio::sync::mpsc;
use vatra_api_types::{BundleImportResult, ServiceError};
use vatra_runtime::bundles::{
    BundleDownload, BundleProgressSender, BundleRequest, BundleUpload, Bundles,
};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::shutdown_error;
use vatra_schema::enums::Tlp;

use super::Admin;

/// Number of exported chunks that are buffered for the client.
const BUFFERED_CHUNKS: usize = 4;

impl Admin {
    /// Starts exporting a bundle. An invalid request is rejected before the first chunk.
    pub async fn export_bundle(
        &self,
        caller: &Caller,
        request: BundleRequest,
    ) -> Result<BundleDownload, ServiceError> {
        // Records above TLP:GREEN remain sealed inside a bundle, so green clearance is sufficient.
        if !caller.is_cleared_for(Tlp::Green) {
            let detail = format!(
                "a bundle contains alerts up to tlp:green, but the token is only cleared for {}",
                caller.clearance()
            );
            return Err(
                ServiceError::forbidden(detail).with_remedy("use a token created with --tlp green")
            );
        }

        let plan = self
            .with_bundles(move |bundles| bundles.plan_export(&request))
            .await?;
        self.catalog.audit_bundle(caller, plan.ranges()).await?;

        // The task exits when the client stops receiving.
        let entries_max = plan.entries_max;
        let (sender, chunks) = mpsc::channel(BUFFERED_CHUNKS);
        let bundles = self.bundles.clone();
        tokio::task::spawn_blocking(move || bundles.export(&plan, sender));

        Ok(BundleDownload {
            entries_max,
            chunks,
        })
    }

    /// Imports a bundle. Returns once the new entries are durable. Unread progress updates are dropped.
    pub async fn import_bundle(
        &self,
        upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        self.with_bundles(move |bundles| bundles.import(upload, &progress))
            .await
    }

    /// Returns a signed file with this node's frontier (its version vector).
    pub async fn frontier_file(&self) -> Result<Vec<u8>, ServiceError> {
        self.with_bundles(|bundles| bundles.receipt(None)).await
    }

    /// Runs a bundle operation on a blocking thread.
    async fn with_bundles<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Bundles) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let bundles = self.bundles.clone();
        tokio::task::spawn_blocking(move || work(&bundles))
            .await
            .unwrap_or_else(|_| Err(shutdown_error()))
    }
}
