//! Why a bundle or a receipt is refused.

use std::io;

use thiserror::Error;
use vatra_model::charter::{AdmitError, CharterError};
use vatra_model::fork::ForkError;
use vatra_model::{EntryError, LogId, VerifyError};

/// A bundle is refused. Nothing of it was believed after the place that the error names; a caller that applies
/// nothing before the whole bundle was read has changed nothing.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ReadError {
    /// The stream could not be read. Trying again may help.
    #[error("failed to read the bundle: {0}")]
    Io(#[source] io::Error),
    /// It is another kind of file, or one that was sent in text mode.
    #[error("the file is not a bundle")]
    NotABundle,
    /// It was written by a newer version.
    #[error("unsupported bundle format version {found} (this release supports version 1)")]
    Version { found: u8 },
    /// It ends too early: it was cut off while it was written or carried.
    #[error("the bundle is truncated after {offset} bytes")]
    Truncated {
        /// Where it ends.
        offset: u64,
    },
    /// A section is longer than allowed.
    #[error("section {kind} at byte {offset} declares {found} bytes, but the maximum is {limit}")]
    TooLong { offset: u64, kind: u8, found: u32, limit: usize },
    /// A section that a reader must know, of a newer version.
    #[error("section {kind} at byte {offset} is not supported by this release")]
    UnknownSection { offset: u64, kind: u8 },
    /// A section where it must not be, such as a second manifest.
    #[error("unexpected section {kind} at byte {offset}")]
    Misplaced { offset: u64, kind: u8 },
    /// The bytes are not those that were written.
    #[error("the bundle is corrupt: hash mismatch in the section at byte {offset}")]
    Corrupt { offset: u64 },
    /// A section cannot be read although its bytes are those that were written.
    #[error("the section at byte {offset} is malformed: {what}")]
    Malformed { offset: u64, what: String },
    /// Unpacked, it is larger than the reader's bound.
    #[error("the bundle decompresses to more than {limit} bytes")]
    DecompressedTooLarge { limit: u64 },
    /// Bytes follow the end.
    #[error("unexpected data after the end of the bundle at byte {offset}")]
    Trailing {
        /// Where the bundle ends.
        offset: u64,
    },
    /// The manifest or the end was not signed by the node that they name.
    #[error("invalid signature on the {what}: {source}")]
    Signature {
        what: &'static str,
        #[source]
        source: VerifyError,
    },
    /// The end does not speak of what was read.
    #[error("the bundle does not match its signed manifest or trailer (mismatched {what})")]
    ContentMismatch {
        /// What differs.
        what: &'static str,
    },
    /// It was made in another federation.
    #[error("the bundle belongs to another federation (founding hash {found})")]
    OtherFederation {
        /// First characters of its founding hash.
        found: String,
    },
    /// Its charter and the reader's have grown apart.
    #[error("the bundle's charter has diverged from this node's charter")]
    CharterDiverged,
    /// Its charter does not verify.
    #[error("the bundle's charter is invalid: {0}")]
    Charter(#[source] CharterError),
    /// The charter does not admit the node that made the bundle.
    #[error("the node that exported the bundle is not admitted: {0}")]
    Exporter(#[source] AdmitError),
    /// The charter admits no such origin.
    #[error("the origin of log {log} is not admitted: {source}")]
    Origin {
        log: LogId,
        #[source]
        source: AdmitError,
    },
    /// Entries of a log that was not described before.
    #[error("the section at byte {offset} contains entries of log {log}, which has no descriptor")]
    UndescribedLog { offset: u64, log: LogId },
    /// A proof of a fork proves nothing.
    #[error("invalid fork proof for log {log}: {source}")]
    Fork {
        log: LogId,
        #[source]
        source: ForkError,
    },
    /// An entry does not hold.
    #[error("invalid entry {seq} of log {log}: {source}")]
    Entry {
        log: LogId,
        seq: u64,
        #[source]
        source: EntryError,
    },
}

impl ReadError {
    /// What its reader can do.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            ReadError::Io(_) => "check the storage medium and try again",
            ReadError::NotABundle => "use a file written by `vatra bundle export`, and copy it in binary mode",
            ReadError::Version { .. } | ReadError::UnknownSection { .. } => {
                "upgrade this node, or export the bundle with the older release"
            }
            ReadError::Truncated { .. } => "copy the complete file, then import it again",
            ReadError::Corrupt { .. } | ReadError::TooLong { .. } | ReadError::Trailing { .. } => {
                "copy the file again and compare its SHA-256 checksum with that of the original"
            }
            ReadError::DecompressedTooLarge { .. } => {
                "export a smaller bundle with --since or --for, or raise limits.bundle_mib"
            }
            ReadError::OtherFederation { .. } => "use a bundle that was exported in this node's federation",
            ReadError::CharterDiverged | ReadError::Charter(_) => {
                "compare the two charters with `vatra charter show`; a federation must have a single charter"
            }
            ReadError::Exporter(source) => signer_remedy(source),
            ReadError::Origin { .. } => UNKNOWN_MEMBER_REMEDY,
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

/// What to do where a charter does not know somebody.
const UNKNOWN_MEMBER_REMEDY: &str = "if the member joined recently, install the newer charter first";

/// What to do about a bundle or receipt whose maker is not admitted.
#[must_use]
pub fn signer_remedy(error: &AdmitError) -> &'static str {
    match error {
        AdmitError::Revoked(_) => {
            "do not accept files signed with this key: the charter revoked it as stolen or lost; request a file \
                 from another node of the same member"
        }
        AdmitError::UnknownMember(_) | AdmitError::Certificate(_) => UNKNOWN_MEMBER_REMEDY,
    }
}

/// A receipt or frontier file is refused.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum ReceiptError {
    /// It is another kind of file.
    #[error("the file is not a receipt or frontier file")]
    NotAReceipt,
    /// It was written by a newer version.
    #[error("unsupported receipt format version {found} (this release supports version 1)")]
    Version { found: u8 },
    /// It is damaged or too long.
    #[error("the receipt is malformed: {what}")]
    Malformed { what: &'static str },
    /// It was not signed by the node that it names.
    #[error("invalid signature on the receipt: {0}")]
    Signature(#[source] VerifyError),
}

#[cfg(test)]
mod tests {
    use vatra_model::{MemberCode, NodeKey};

    use super::*;

    #[test]
    fn revoked_exporter_and_unknown_member_get_different_remedies() {
        let revoked = ReadError::Exporter(AdmitError::Revoked(NodeKey([1; 32])));
        assert!(revoked.to_string().contains("is revoked"), "{revoked}");
        assert!(
            revoked.remedy().contains("revoked it") && !revoked.remedy().contains("joined"),
            "{}",
            revoked.remedy()
        );
        let code: MemberCode = "EE".parse().expect("valid member code");
        assert_eq!(ReadError::Exporter(AdmitError::UnknownMember(code)).remedy(), UNKNOWN_MEMBER_REMEDY);
    }
}
