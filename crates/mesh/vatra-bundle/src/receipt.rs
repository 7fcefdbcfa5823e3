//! Receipts and frontier files: a node's signed frontier (version vector), carried back to an exporter.
//!
//! A receipt is issued after an import and also records the bundle id and the outcome. A frontier file has the same
//! format without that information. See `docs/reference/protocol.md`, section 12.1.

use minicbor::{Decoder, Encoder};
use vatra_protocol::certificate::{LATER_CERTIFICATE_BYTES_MAX, SignedCertificate};
use vatra_protocol::keys::LABEL_RECEIPT;
use vatra_protocol::{EntryHash, Frontier, Head, LogId, Public, Secret, WallMs, cbor};

use crate::error::ReceiptError;
use crate::manifest::{
    BundleId, StatementError, begin_body, end_body, sign_statement, split_statement,
};
use crate::section::FORMAT_VERSION;

/// Magic number at the start of a receipt or frontier file.
pub const RECEIPT_MAGIC: [u8; 8] = *b"\x89VTR\r\n\x1a\n";
/// Maximum size of a receipt in bytes.
pub const RECEIPT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of logs in a receipt. An exporter sends the logs that a receipt omits again.
pub const RECEIPT_LOGS_MAX: usize = 65_536;

/// Outcome of importing the entries of a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportCounts {
    /// Identifier of the imported bundle.
    pub bundle: BundleId,
    /// Number of new entries.
    pub new: u64,
    /// Number of entries that were already stored.
    pub duplicate: u64,
    /// Number of rejected entries.
    pub rejected: u64,
}

/// A node's statement of how much of each log it stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// Hash of the charter's first epoch, which identifies the federation.
    pub founding: [u8; 32],
    /// Encoded certificate of the issuing node.
    pub certificate: Vec<u8>,
    /// Time of issue according to the node's clock. Informational only.
    pub issued: WallMs,
    /// Durable, gap-free prefix of each log at the time of issue.
    pub frontier: Frontier,
    /// Outcome of the acknowledged import, or `None` in a frontier file.
    pub import: Option<ImportCounts>,
}

/// A receipt with a valid signature from the node named in it.
///
/// The caller must still check that the charter admits that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedReceipt {
    receipt: Receipt,
    certificate: SignedCertificate,
}

impl Receipt {
    /// Returns the user-facing name of the file type: `receipt`, or `frontier file` if there is no import outcome.
    #[must_use]
    pub fn name(&self) -> &'static str {
        if self.import.is_some() {
            "receipt"
        } else {
            "frontier file"
        }
    }

    /// Signs the receipt and returns the contents of the file. Only the [`RECEIPT_LOGS_MAX`] longest logs are listed.
    #[must_use]
    pub fn sign(&self, secret: &Secret) -> Vec<u8> {
        let mut bytes = RECEIPT_MAGIC.to_vec();
        bytes.push(FORMAT_VERSION);
        bytes.extend(sign_statement(&self.encode(), LABEL_RECEIPT, secret));
        bytes
    }

    fn encode(&self) -> Vec<u8> {
        let mut heads = Vec::from_iter(&self.frontier.0);
        heads.sort_by_key(|(_, head)| std::cmp::Reverse(head.height));
        heads.truncate(RECEIPT_LOGS_MAX);
        heads.sort_unstable_by_key(|(log, _)| **log);

        let mut bytes = Vec::with_capacity(512 + heads.len() * 72);
        let mut e = Encoder::new(&mut bytes);
        let written: Result<_, minicbor::encode::Error<!>> = (|| {
            e.array(5)?
                .bytes(&self.founding)?
                .bytes(&self.certificate)?
                .u64(self.issued.0)?;
            e.array(heads.len() as u64)?;

            for (log, head) in heads {
                e.array(3)?
                    .bytes(&log.0)?
                    .u64(head.height)?
                    .bytes(&head.head.0)?;
            }

            match &self.import {
                None => e.null()?,
                Some(counts) => e
                    .array(4)?
                    .bytes(&counts.bundle.0)?
                    .u64(counts.new)?
                    .u64(counts.duplicate)?
                    .u64(counts.rejected)?,
            };

            Ok(())
        })();
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Receipt, StatementError> {
        let mut d = Decoder::new(bytes);
        let appended = begin_body(&mut d, "receipt", 5)?;

        let founding = cbor::fixed(&mut d, "founding hash")?;
        let certificate = cbor::bytes(&mut d, "certificate", LATER_CERTIFICATE_BYTES_MAX)?.to_vec();
        let issued = WallMs(cbor::unsigned(&mut d, "time")?);
        let mut frontier = Frontier::default();
        let mut last = None;
        for _ in 0..cbor::array(&mut d, "logs", RECEIPT_LOGS_MAX)? {
            cbor::tuple(&mut d, "log", 3)?;
            let log = LogId(cbor::fixed(&mut d, "log")?);
            let height = cbor::unsigned(&mut d, "height")?;
            let head = EntryHash(cbor::fixed(&mut d, "head")?);
            if last.replace(log).is_some_and(|last| last >= log) {
                return Err(StatementError::Malformed("logs are not sorted"));
            }
            frontier.0.insert(log, Head { height, head });
        }

        let counts = if cbor::is_null(&mut d, "import")? {
            None
        } else {
            Some(decode_import_counts(&mut d)?)
        };

        end_body(&mut d, appended)?;
        Ok(Receipt {
            founding,
            certificate,
            issued,
            frontier,
            import: counts,
        })
    }
}

fn decode_import_counts(d: &mut Decoder<'_>) -> Result<ImportCounts, StatementError> {
    cbor::tuple(d, "import", 4)?;
    Ok(ImportCounts {
        bundle: BundleId(cbor::fixed(d, "bundle id")?),
        new: cbor::unsigned(d, "new entries")?,
        duplicate: cbor::unsigned(d, "duplicate entries")?,
        rejected: cbor::unsigned(d, "rejected entries")?,
    })
}

impl SignedReceipt {
    /// Decodes a receipt file and verifies its signature.
    ///
    /// # Errors
    /// Returns a [`ReceiptError`] if the file is not a receipt, has an unsupported version, is malformed, or has an
    /// invalid signature.
    pub fn open(bytes: &[u8]) -> Result<SignedReceipt, ReceiptError> {
        let rest = bytes
            .strip_prefix(&RECEIPT_MAGIC)
            .ok_or(ReceiptError::NotAReceipt)?;
        let (&version, rest) = rest.split_first().ok_or(ReceiptError::NotAReceipt)?;
        if version != FORMAT_VERSION {
            return Err(ReceiptError::Version { found: version });
        }
        if bytes.len() > RECEIPT_BYTES_MAX {
            return Err(ReceiptError::Malformed { what: "too long" });
        }

        Self::open_statement(rest).map_err(|error| match error {
            StatementError::Malformed(what) => ReceiptError::Malformed { what },
            StatementError::Newer(source) => ReceiptError::Certificate(source),
            StatementError::Signature(source) => ReceiptError::Signature(source),
        })
    }

    fn open_statement(statement: &[u8]) -> Result<SignedReceipt, StatementError> {
        let (body, signature) = split_statement(statement)?;
        let receipt = Receipt::decode(body)?;
        let certificate = SignedCertificate::decode(&receipt.certificate)?;
        let public =
            Public::new(&certificate.certificate().key.0).map_err(StatementError::Signature)?;
        public
            .verify(LABEL_RECEIPT, body, &signature)
            .map_err(StatementError::Signature)?;

        Ok(SignedReceipt {
            receipt,
            certificate,
        })
    }

    /// Returns the content of the receipt.
    #[must_use]
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// Returns the certificate of the issuing node. It has not been checked against a charter.
    #[must_use]
    pub fn certificate(&self) -> &SignedCertificate {
        &self.certificate
    }
}
