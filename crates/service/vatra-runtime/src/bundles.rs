//! Offline replication: export and import of bundle files, and signed receipts.
//!
//! All functions in this module block and must run outside the async runtime's worker threads. Imported entries are
//! submitted to the driver in the same way as entries from a peer; this module never writes to the store.

mod export;
mod import;
mod screen;
mod spool;
mod transfer;

use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::{Semaphore, watch};
use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_bundle::{ImportCounts, Receipt};
use vatra_config::NodeConfig;
use vatra_config::layout::BUNDLE_SPOOL_FILE;
use vatra_core::LogInventory;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::{MemberCode, Secret};
use vatra_replica::Trust;

pub use self::transfer::{
    BundleChunk, BundleDownload, BundleProgressSender, BundleRequest, BundleUpload, LIMIT_FIELD,
    LIMIT_REMEDY, bundle_too_large,
};
use crate::clock::wall;
use crate::errors::shutdown_error;
use crate::threads::driver::DriverHandle;

/// Maximum decompressed size of a bundle's entries, as a multiple of the bundle size limit.
///
/// Repetitive text compresses well, so the factor is generous. The limit stops a decompression bomb from occupying a
/// CPU for hours.
const INFLATION_MAX: u64 = 64;

/// Bytes of the bundle size limit for each entry of a revoked key that the bundle of a revoked exporter may contain.
///
/// These entries are indexed in memory. The ratio keeps the index smaller than the limit.
const BYTES_PER_REVOKED_ENTRY: u64 = 256;

/// Bundle exporter and importer of a running node.
pub struct Bundles {
    shared: Arc<DriverHandle>,
    secret: Secret,
    certificate: SignedCertificate,
    spool: PathBuf,
    config: watch::Receiver<Arc<NodeConfig>>,
    /// Semaphore with a single permit, which prevents concurrent imports.
    import_slot: Semaphore,
}

impl Bundles {
    /// Creates the service for a running node, whose current configuration is `running`.
    pub fn new(shared: Arc<DriverHandle>, running: watch::Receiver<Arc<NodeConfig>>) -> Bundles {
        let config = running.borrow().clone();
        Bundles {
            shared,
            secret: config.key.secret(),
            certificate: config.certificate.clone(),
            spool: config.dir.join(BUNDLE_SPOOL_FILE),
            config: running,
            import_slot: Semaphore::new(1),
        }
    }

    /// Returns a signed receipt with this node's frontier. `intake` is the result of the import that the receipt
    /// confirms, or `None` for a plain frontier file.
    pub fn receipt(&self, intake: Option<ImportCounts>) -> Result<Vec<u8>, ServiceError> {
        let receipt = Receipt {
            founding: self.trust().charter().founding_hash(),
            certificate: self.certificate.encode(),
            issued: wall(),
            frontier: self.inventory(None)?.frontier,
            import: intake,
        };
        Ok(receipt.sign(&self.secret))
    }

    fn trust(&self) -> Arc<Trust> {
        self.shared.trust.read().clone()
    }

    /// Queries the core for the local frontier and, if `member` is given, the log heights that this member is known to
    /// store.
    fn inventory(&self, member: Option<MemberCode>) -> Result<LogInventory, ServiceError> {
        let response = self
            .shared
            .query(move |core, _| core.0.inventory(member))
            .ok_or_else(shutdown_error)?;
        response.blocking_recv().map_err(|_| shutdown_error())
    }
}

/// Logs a failure to read the store or its disk, and converts it into an API error.
fn store_read_error(error: &anyhow::Error) -> ServiceError {
    tracing::error!(error = format!("{error:#}"), "failed to process bundle");
    ServiceError::new(
        ServiceErrorKind::Fault,
        format!("failed to read the store: {error:#}"),
    )
    .with_remedy("stop the node and run `vatra fsck`")
}

#[cfg(test)]
mod tests;
