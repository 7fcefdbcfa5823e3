//! Errors from reading bundles and receipts.

use std::io;

use thiserror::Error;
use vatra_protocol::certificate::CertificateError;
use vatra_protocol::charter::{AdmitError, CharterError};
use vatra_protocol::fork::ForkError;
use vatra_protocol::{EntryError, LogId, VerifyError};

use crate::FORMAT_VERSION;

/// Reason for rejecting a bundle.
///
/// The reader returns no data from beyond the location of the error. To import atomically, read the whole bundle before
/// applying any of it.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ReadError {
    /// Reading the underlying stream failed. A retry may succeed.
    #[error("failed to read the bundle: {0}")]
    Io(#[source] io::Error),
    /// The magic number is wrong: the file has another type or was transferred in text mode.
    #[error("the file is not a bundle")]
    NotABundle,
    /// The bundle has an unsupported format version, probably a newer one.
    #[error(
        "unsupported bundle format version {found} (this release supports version {FORMAT_VERSION})"
    )]
    Version { found: u8 },
    /// The stream ends before the trailer, because writing or copying was interrupted.
    #[error("the bundle is truncated after {offset} bytes")]
    Truncated {
        /// Length of the stream in bytes.
        offset: u64,
    },
    /// A section exceeds the size limit for its kind.
    #[error("section {kind} at byte {offset} declares {found} bytes, but the maximum is {limit}")]
    TooLong {
        offset: u64,
        kind: u8,
        found: u32,
        limit: usize,
    },
    /// A mandatory section has a kind that this version does not support.
    #[error("section {kind} at byte {offset} is not supported by this release")]
    UnknownSection { offset: u64, kind: u8 },
    /// A section appears in the wrong position, such as a second manifest.
    #[error("unexpected section {kind} at byte {offset}")]
    Misplaced { offset: u64, kind: u8 },
    /// A section does not match its chain hash.
    #[error("the bundle is corrupt: hash mismatch in the section at byte {offset}")]
    Corrupt { offset: u64 },
    /// A section matches its chain hash but cannot be decoded.
    #[error("the section at byte {offset} is malformed: {what}")]
    Malformed { offset: u64, what: String },
    /// The decompressed size exceeds the limit set by the caller.
    #[error("the bundle decompresses to more than {limit} bytes")]
    DecompressedTooLarge { limit: u64 },
    /// The bundle of a revoked exporter has more entries within cutoffs than the caller allows to be held in memory.
    #[error(
        "the bundle's exporter is revoked, and it has more than {limit} entries of revoked keys"
    )]
    TooManyRevokedEntries { limit: u64 },
    /// The stream continues after the trailer.
    #[error("unexpected data after the end of the bundle at byte {offset}")]
    Trailing {
        /// Byte offset of the end of the trailer.
        offset: u64,
    },
    /// The manifest or the trailer was not signed by the node named in the manifest.
    #[error("invalid signature on the {what}: {source}")]
    Signature {
        what: &'static str,
        #[source]
        source: VerifyError,
    },
    /// The content differs from the hashes in the signed manifest or trailer.
    #[error("the bundle does not match its signed manifest or trailer (mismatched {what})")]
    ContentMismatch {
        /// Name of the mismatched item: `charter` or `sections`.
        what: &'static str,
    },
    /// The bundle was exported in another federation.
    #[error("the bundle belongs to another federation (founding hash {found})")]
    OtherFederation {
        /// First 4 bytes of that federation's founding hash, in hexadecimal.
        found: String,
    },
    /// The bundle's charter and the local charter have different epochs with the same number.
    #[error("the bundle's charter has diverged from this node's charter")]
    CharterDiverged,
    /// The bundle's charter fails verification.
    #[error("cannot use the bundle's charter: {0}")]
    Charter(#[source] CharterError),
    /// No epoch of the charter admits the node that exported the bundle.
    #[error("the node that exported the bundle is not admitted: {0}")]
    Exporter(#[source] AdmitError),
    /// No epoch of the charter admits the origin of a log.
    #[error("the origin of log {log} is not admitted: {source}")]
    Origin {
        log: LogId,
        #[source]
        source: AdmitError,
    },
    /// A chunk contains entries of a log whose descriptor has not appeared yet.
    #[error("the section at byte {offset} contains entries of log {log}, which has no descriptor")]
    UndescribedLog { offset: u64, log: LogId },
    /// A fork proof fails verification.
    #[error("invalid fork proof for log {log}: {source}")]
    Fork {
        log: LogId,
        #[source]
        source: ForkError,
    },
    /// An entry fails verification.
    #[error("invalid entry {seq} of log {log}: {source}")]
    Entry {
        log: LogId,
        seq: u64,
        #[source]
        source: EntryError,
    },
}

impl ReadError {
    /// Returns advice for the operator on how to resolve this error.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            ReadError::Io(_) => "check the storage medium and try again",
            ReadError::NotABundle => {
                "use a file written by `vatra bundle export`, and copy it in binary mode"
            }
            ReadError::Version { found } => version_remedy(*found),
            ReadError::UnknownSection { .. }
            | ReadError::Charter(CharterError::Newer { .. })
            | ReadError::Exporter(AdmitError::Certificate(CertificateError::Newer { .. })) => {
                UPGRADE_REMEDY
            }
            ReadError::Truncated { .. } => "copy the complete file, then import it again",
            ReadError::Corrupt { .. } | ReadError::TooLong { .. } | ReadError::Trailing { .. } => {
                "copy the file again and compare its SHA-256 checksum with that of the original"
            }
            ReadError::DecompressedTooLarge { .. } => {
                "export a smaller bundle with --since or --for, or raise limits.bundle_mib"
            }
            ReadError::TooManyRevokedEntries { .. } => {
                "if you trust the file, raise limits.bundle_mib on the importing node"
            }
            ReadError::OtherFederation { .. } => {
                "use a bundle that was exported in this node's federation"
            }
            ReadError::CharterDiverged | ReadError::Charter(_) => {
                "compare the two charters with `vatra charter show`; a federation must have a single charter"
            }
            ReadError::Exporter(_) | ReadError::Origin { .. } => UNKNOWN_MEMBER_REMEDY,
            ReadError::Misplaced { .. }
            | ReadError::Malformed { .. }
            | ReadError::Signature { .. }
            | ReadError::ContentMismatch { .. }
            | ReadError::UndescribedLog { .. }
            | ReadError::Fork { .. }
            | ReadError::Entry { .. } => {
                "do not trust this file; telephone the exporting member and request a new bundle"
            }
        }
    }
}

/// Advice for a file that only a later version can read.
const UPGRADE_REMEDY: &str = "upgrade this node, then use the file again";

/// Returns advice for a bundle or receipt with the unsupported format version `found`.
fn version_remedy(found: u8) -> &'static str {
    if found > FORMAT_VERSION {
        UPGRADE_REMEDY
    } else {
        "a prerelease wrote the file; have its sender upgrade and write it again"
    }
}

/// Advice for a member or certificate that the local charter does not recognise.
const UNKNOWN_MEMBER_REMEDY: &str =
    "if the member joined recently, install the newer charter first";

/// Returns advice for the operator when the node that signed a receipt is not admitted.
#[must_use]
pub fn signer_remedy(error: &AdmitError) -> &'static str {
    match error {
        AdmitError::Revoked(_) => {
            "do not accept receipts signed with this key: the charter revoked it; request a frontier file \
                 from an admitted node of the same member"
        }
        AdmitError::UnknownMember(_) | AdmitError::Certificate(_) => UNKNOWN_MEMBER_REMEDY,
    }
}

/// Reason for rejecting a receipt or frontier file.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ReceiptError {
    /// The magic number is wrong or the header is incomplete.
    #[error("the file is not a receipt or frontier file")]
    NotAReceipt,
    /// The file has an unsupported format version, probably a newer one.
    #[error(
        "unsupported receipt format version {found} (this release supports version {FORMAT_VERSION}); {}",
        version_remedy(*found)
    )]
    Version { found: u8 },
    /// The certificate of the issuing node is of a later version.
    #[error(transparent)]
    Certificate(CertificateError),
    /// The file is corrupt or exceeds the size limit.
    #[error("the receipt is malformed: {what}")]
    Malformed { what: &'static str },
    /// The file was not signed by the node named in it.
    #[error("invalid signature on the receipt: {0}")]
    Signature(#[source] VerifyError),
}

#[cfg(test)]
mod tests {
    use vatra_protocol::{MemberCode, NodeKey};

    use super::*;

    #[test]
    fn version_errors_name_the_supported_version() {
        let supported = format!("supports version {FORMAT_VERSION})");
        let bundle = ReadError::Version { found: 9 };
        let receipt = ReceiptError::Version { found: 9 };

        assert!(bundle.to_string().ends_with(&supported), "{bundle}");
        assert_eq!(bundle.remedy(), UPGRADE_REMEDY);

        let advice = format!("{supported}; {UPGRADE_REMEDY}");
        assert!(receipt.to_string().ends_with(&advice), "{receipt}");

        let earlier = ReadError::Version { found: 2 };
        assert!(earlier.remedy().contains("prerelease"));
    }

    #[test]
    fn revoked_signer_and_unknown_member_get_different_remedies() {
        let remedy = signer_remedy(&AdmitError::Revoked(NodeKey([1; 32])));
        assert!(
            remedy.contains("revoked it") && !remedy.contains("joined"),
            "{remedy}"
        );

        let code: MemberCode = "EE".parse().expect("valid member code");
        assert_eq!(
            ReadError::Exporter(AdmitError::UnknownMember(code)).remedy(),
            UNKNOWN_MEMBER_REMEDY
        );
    }
}
