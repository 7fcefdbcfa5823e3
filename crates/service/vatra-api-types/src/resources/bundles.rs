//! The media types of bundles, and the progress and result of an import.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use vatra_protocol::{MemberCode, NodeKey, WallMs};

use crate::Problem;

/// Media type of a bundle file.
pub const BUNDLE_TYPE: &str = "application/vnd.vatra.bundle";

/// Media type of a receipt or frontier file.
pub const RECEIPT_TYPE: &str = "application/vnd.vatra.receipt";

/// Response header that gives an upper bound on the number of entries in an exported bundle.
pub const ENTRIES_HEADER: &str = "vatra-bundle-entries";

/// Progress of a bundle import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BundleImportProgress {
    /// Current stage.
    pub stage: BundleStage,
    /// Bytes processed in this stage.
    pub done: u64,
    /// Total bytes, or 0 if not yet known.
    pub total: u64,
}

/// Stage of a bundle import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BundleStage {
    /// The file is being uploaded.
    Receive,
    /// The whole file is being verified. Nothing has been applied yet.
    Check,
    /// The entries are being applied.
    Apply,
}

impl BundleStage {
    /// Returns the name used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            BundleStage::Receive => "receive",
            BundleStage::Check => "check",
            BundleStage::Apply => "apply",
        }
    }
}

/// Result of a bundle import.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BundleImportResult {
    /// Bundle id, in hexadecimal.
    pub bundle: String,
    /// The node that created the bundle.
    pub creator: BundleCreator,
    /// Creation time, by the clock of the node that created the bundle.
    pub created: WallMs,
    /// Epoch of the current charter after the import.
    pub charter_epoch: u64,
    /// Whether the bundle contained a newer charter.
    pub charter_advanced: bool,
    /// Number of entries in the bundle.
    pub entries: u64,
    /// Number of entries that were new to this node.
    pub new: u64,
    /// Number of entries that this node already had.
    pub duplicate: u64,
    /// Number of entries that were rejected.
    pub rejected: u64,
    /// Rejected entries, grouped by reason. The reason `charter` has no entries, and names a part of the bundle's charter
    /// that needs a later version.
    pub reasons: Vec<BundleRejection>,
    /// Number of fork proofs that were ignored, because both their key and the creator are revoked.
    #[serde(default)]
    pub ignored_fork_proofs: u64,
    /// Receipt file to return to the sender.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub receipt: Vec<u8>,
}

/// The node that created a bundle.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BundleCreator {
    /// Member that runs the node.
    pub member: MemberCode,
    /// Node name.
    pub name: String,
    /// Node key.
    pub node: NodeKey,
    /// Whether the charter no longer admits the node. From revoked keys, the bundle then yields only entries that chain
    /// to their cutoff.
    #[serde(default)]
    pub revoked: bool,
}

/// Entries of a bundle that were rejected for the same reason.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BundleRejection {
    /// Reason code: one of the `vatra_rejects` metric, or `doubtful`, `unchained` or `stripped`.
    pub reason: String,
    /// Number of entries rejected for this reason.
    pub entries: u64,
    /// Human-readable description of one rejected entry.
    pub example: String,
}

/// One line of an import response. Exactly one field is present.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BundleLine {
    /// Progress of the import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<BundleImportProgress>,
    /// Result of a successful import. This is the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<BundleImportResult>,
    /// The reason why the whole bundle was rejected. This is the last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

pub(super) fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

pub(super) fn from_base64<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD
        .decode(String::deserialize(deserializer)?)
        .map_err(serde::de::Error::custom)
}
