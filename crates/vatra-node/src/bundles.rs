//! Entries carried by hand: bundles written from the store, bundles taken in, receipts.
//!
//! Everything here blocks and runs off the runtime's threads. What is taken in goes to the driver like a peer's
//! entries do; nothing here writes the store.

mod export;
mod import;
mod spool;

use std::path::PathBuf;
use std::sync::{Arc, PoisonError};

use tokio::sync::{Semaphore, watch};
use vatra_api::{ServiceError, ServiceErrorKind};
use vatra_bundle::{ImportCounts, Receipt};
use vatra_model::certificate::SignedCertificate;
use vatra_model::{MemberCode, Secret};
use vatra_replica::Trust;

pub(crate) use self::spool::RESERVED_BYTES;
use crate::config::NodeConfig;
use crate::core::LogInventory;
use crate::runtime::clock::wall;
use crate::runtime::driver::DriverHandle;
use crate::service::shutdown_error;

/// Name of the file beside the store that holds a bundle while it is checked and applied.
const SPOOL_FILE: &str = "bundle.spool";
/// How much larger than the largest bundle its entries may be, unpacked: texts that repeat pack well, and a bound
/// keeps a member's bundle from keeping a processor busy for hours.
const INFLATION_MAX: u64 = 64;

/// What carrying entries by hand takes.
pub(crate) struct Bundles {
    shared: Arc<DriverHandle>,
    secret: Secret,
    certificate: SignedCertificate,
    spool: PathBuf,
    config: watch::Receiver<Arc<NodeConfig>>,
    /// One import at a time.
    import_slot: Semaphore,
}

impl Bundles {
    pub(crate) fn new(shared: Arc<DriverHandle>, running: watch::Receiver<Arc<NodeConfig>>) -> Bundles {
        let config = running.borrow().clone();
        Bundles {
            shared,
            secret: config.key.secret(),
            certificate: config.certificate.clone(),
            spool: config.dir.join(SPOOL_FILE),
            config: running,
            import_slot: Semaphore::new(1),
        }
    }

    /// This node's word on how far it holds the logs, after an import or just so.
    pub(crate) fn receipt(&self, intake: Option<ImportCounts>) -> Result<Vec<u8>, ServiceError> {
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
        self.shared.trust.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the core knows to be held, here and at a member.
    fn inventory(&self, member: Option<MemberCode>) -> Result<LogInventory, ServiceError> {
        let response = self.shared.query(move |core, _| core.inventory(member)).ok_or_else(shutdown_error)?;
        response.blocking_recv().map_err(|_| shutdown_error())
    }
}

/// The store, or the disk beside it, could not be read.
fn store_read_error(error: &anyhow::Error) -> ServiceError {
    tracing::error!(error = format!("{error:#}"), "failed to process bundle");
    ServiceError::new(ServiceErrorKind::Fault, format!("failed to read the store: {error:#}"))
        .with_remedy("stop the node and run `vatra fsck`")
}

#[cfg(test)]
mod tests;
