//! Bundles in transit between a client and the node, as streams of opaque bytes.

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use vatra_api_types::{BundleImportProgress, ServiceError, ServiceErrorKind};
use vatra_protocol::MemberCode;

/// Configuration key that limits the size of imported bundles.
pub const LIMIT_FIELD: &str = "limits.bundle_mib";

/// Remedy for a bundle that exceeds the size limit.
pub const LIMIT_REMEDY: &str = "raise limits.bundle_mib in the importing node's node.toml and restart it, or export a smaller bundle with \
     --since or --for";

/// A chunk of a bundle in transit, or the error that ended the transfer.
pub type BundleChunk = Result<Bytes, ServiceError>;

/// Selects the entries to export in a bundle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BundleRequest {
    /// A receipt or frontier file. Entries that it covers are omitted.
    pub since: Option<Bytes>,
    /// The receiving member. Entries that all of its nodes are known to have are omitted.
    pub receiver: Option<MemberCode>,
}

/// A bundle export in progress. The bundle is complete only if the channel closes without yielding an error.
#[derive(Debug)]
pub struct BundleDownload {
    /// Upper bound on the number of entries in the bundle.
    pub entries_max: u64,
    /// The bundle's bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// A bundle upload in progress. The channel closes at the end of the bundle, or after yielding an error.
#[derive(Debug)]
pub struct BundleUpload {
    /// The bundle's bytes.
    pub chunks: mpsc::Receiver<BundleChunk>,
}

/// Channel on which the node reports import progress. The client receives only the latest value.
pub type BundleProgressSender = watch::Sender<Option<BundleImportProgress>>;

/// Returns the error for a bundle larger than `bytes_max`, naming the configuration key that sets the limit.
#[must_use]
pub fn bundle_too_large(bytes_max: u64) -> ServiceError {
    ServiceError::new(
        ServiceErrorKind::Invalid,
        format!("bundle is larger than {bytes_max} bytes"),
    )
    .with_field(LIMIT_FIELD)
    .with_limit(bytes_max)
    .with_remedy(LIMIT_REMEDY)
}
