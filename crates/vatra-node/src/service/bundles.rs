//! Bundle operations of the API. They run on blocking threads, because they wait for the disk and the driver.

use tokio::sync::mpsc;
use vatra_api::{BundleDownload, BundleProgressSender, BundleRequest, BundleUpload, Caller};
use vatra_api_types::{BundleImportResult, ServiceError};

use super::{NodeService, shutdown_error};
use crate::bundles::Bundles;

/// Number of exported chunks that are buffered for the client.
const BUFFERED_CHUNKS: usize = 4;

impl NodeService {
    /// Runs a bundle operation on a blocking thread.
    pub(super) async fn with_bundles<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Bundles) -> Result<T, ServiceError> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let bundles = self.inner.bundles.clone();
        tokio::task::spawn_blocking(move || work(&bundles))
            .await
            .unwrap_or_else(|_| Err(shutdown_error()))
    }

    pub(super) async fn start_export(
        &self,
        caller: &Caller,
        request: BundleRequest,
    ) -> Result<BundleDownload, ServiceError> {
        let plan = self
            .with_bundles(move |bundles| bundles.plan_export(&request))
            .await?;
        self.audit_bundle(caller, plan.ranges()).await?;
        let entries_max = plan.entries_max;
        let (sender, pieces) = mpsc::channel(BUFFERED_CHUNKS);
        let bundles = self.inner.bundles.clone();
        // The task exits when the client stops receiving.
        tokio::task::spawn_blocking(move || bundles.export(&plan, sender));
        Ok(BundleDownload {
            entries_max,
            chunks: pieces,
        })
    }

    pub(super) async fn import_bundle(
        &self,
        upload: BundleUpload,
        progress: BundleProgressSender,
    ) -> Result<BundleImportResult, ServiceError> {
        self.with_bundles(move |bundles| bundles.import(upload, &progress))
            .await
    }
}
