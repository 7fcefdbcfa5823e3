//! The two signed statements of a bundle.
//!
//! The manifest identifies the exporter, the charter and the exported log ranges. The trailer signs the hash chain over
//! all preceding sections, which proves that the bundle is complete.

use std::fmt;

use minicbor::{Decoder, Encoder};
use vatra_protocol::certificate::{
    CertificateError, LATER_CERTIFICATE_BYTES_MAX, SignedCertificate,
};
use vatra_protocol::keys::LABEL_BUNDLE;
use vatra_protocol::{
    ChangeError, EntryHash, LogId, MemberCode, Public, Secret, Sha256, SignatureBytes, VerifyError,
    WallMs, cbor,
};

/// Maximum length of [`Manifest::software`] in bytes.
pub const SOFTWARE_BYTES_MAX: usize = 64;

/// Maximum number of logs in [`Manifest::logs`].
pub const MANIFEST_LOGS_MAX: usize = 4096;

/// Maximum number of items in the body of a statement, including those that later versions append.
const ITEMS_MAX: usize = 64;

/// Type tag of a signed manifest. Both statements use the same signature label, so the tag keeps them distinct.
const KIND_MANIFEST: u64 = 1;
/// Type tag of a signed trailer.
const KIND_TRAILER: u64 = 2;

/// Identifier of a bundle: the SHA-256 hash of the signed bytes of its manifest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BundleId(pub [u8; 32]);

impl fmt::Display for BundleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for BundleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BundleId({self})")
    }
}

/// The range of one log that a bundle was exported to cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRange {
    /// Identifier of the log.
    pub log: LogId,
    /// Number of leading entries that the receiver is assumed to have. The bundle omits them.
    pub from: u64,
    /// Number of contiguous entries that the exporter had.
    pub height: u64,
    /// Hash of the last entry at that height.
    pub head: EntryHash,
}

/// The exporter's signed description of a bundle, stored in the first section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Hash of the charter's first epoch, which identifies the federation.
    pub founding: [u8; 32],
    /// Encoded certificate of the exporting node.
    pub certificate: Vec<u8>,
    /// Export time according to the exporter's clock. Informational only.
    pub created: WallMs,
    /// SHA-256 hash of the encoded charter.
    pub charter_hash: [u8; 32],
    /// Human-readable name of the exporting software.
    pub software: String,
    /// Member that the bundle was exported for, if any.
    pub receiver: Option<MemberCode>,
    /// Up to [`MANIFEST_LOGS_MAX`] logs known to the exporter, sorted by id. Informational only.
    pub logs: Vec<LogRange>,
}

/// A manifest whose signature has been verified, with the exporter's certificate and key.
#[derive(Clone, Debug)]
pub(crate) struct SignedManifest {
    pub(crate) manifest: Manifest,
    pub(crate) certificate: SignedCertificate,
    pub(crate) public: Public,
    pub(crate) id: BundleId,
}

/// Failure to decode or verify a signed statement.
#[derive(Debug)]
pub(crate) enum StatementError {
    Malformed(&'static str),
    /// The signer's certificate is of a later version.
    Newer(CertificateError),
    Signature(VerifyError),
}

impl From<CertificateError> for StatementError {
    fn from(error: CertificateError) -> Self {
        match error {
            CertificateError::Newer { .. } => StatementError::Newer(error),
            _ => StatementError::Malformed("certificate"),
        }
    }
}

impl From<ChangeError> for StatementError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Malformed { what }
            | ChangeError::TooLong { what, .. }
            | ChangeError::Missing { what }
            | ChangeError::Unsorted { what } => StatementError::Malformed(what),
        }
    }
}

impl Manifest {
    /// Signs the manifest and returns the CBOR-encoded statement and the bundle id.
    pub(crate) fn sign(&self, secret: &Secret) -> (Vec<u8>, BundleId) {
        let body = self.encode();
        let id = BundleId(Sha256::digest(&body));
        (sign_statement(&body, LABEL_BUNDLE, secret), id)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(512 + self.logs.len() * 80);
        let mut e = Encoder::new(&mut bytes);
        let written: Result<_, minicbor::encode::Error<!>> = (|| {
            e.array(8)?
                .u64(KIND_MANIFEST)?
                .bytes(&self.founding)?
                .bytes(&self.certificate)?
                .u64(self.created.0)?;
            e.bytes(&self.charter_hash)?.str(&self.software)?;
            e.str(self.receiver.as_ref().map_or("", MemberCode::as_str))?;
            e.array(self.logs.len() as u64)?;

            for range in &self.logs {
                e.array(4)?
                    .bytes(&range.log.0)?
                    .u64(range.from)?
                    .u64(range.height)?
                    .bytes(&range.head.0)?;
            }
            Ok(())
        })();
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Manifest, StatementError> {
        let mut d = Decoder::new(bytes);
        let appended = begin_body(&mut d, "manifest", 8)?;
        if cbor::unsigned(&mut d, "kind")? != KIND_MANIFEST {
            return Err(StatementError::Malformed("kind"));
        }

        let founding = cbor::fixed(&mut d, "founding hash")?;
        let certificate = cbor::bytes(&mut d, "certificate", LATER_CERTIFICATE_BYTES_MAX)?.to_vec();
        let created = WallMs(cbor::unsigned(&mut d, "created")?);
        let charter_hash = cbor::fixed(&mut d, "charter hash")?;
        let software = cbor::line(&mut d, "software", SOFTWARE_BYTES_MAX)?.to_owned();
        let receiver = match cbor::line(&mut d, "receiver", 8)? {
            "" => None,
            code => Some(
                code.parse()
                    .map_err(|_| StatementError::Malformed("receiver"))?,
            ),
        };

        let mut logs = Vec::new();
        for _ in 0..cbor::array(&mut d, "logs", MANIFEST_LOGS_MAX)? {
            cbor::tuple(&mut d, "log", 4)?;
            logs.push(LogRange {
                log: LogId(cbor::fixed(&mut d, "log")?),
                from: cbor::unsigned(&mut d, "from")?,
                height: cbor::unsigned(&mut d, "height")?,
                head: EntryHash(cbor::fixed(&mut d, "head")?),
            });
        }

        end_body(&mut d, appended)?;
        if !logs.is_sorted_by(|a, b| a.log < b.log) {
            return Err(StatementError::Malformed("logs are not sorted"));
        }

        Ok(Manifest {
            founding,
            certificate,
            created,
            charter_hash,
            software,
            receiver,
            logs,
        })
    }
}

impl SignedManifest {
    /// Decodes a manifest and verifies its signature against the enclosed certificate.
    ///
    /// The caller must still check that the charter admits the certificate.
    pub(crate) fn open(bytes: &[u8]) -> Result<SignedManifest, StatementError> {
        let (body, signature) = split_statement(bytes)?;
        let manifest = Manifest::decode(body)?;
        let certificate = SignedCertificate::decode(&manifest.certificate)?;
        let public =
            Public::new(&certificate.certificate().key.0).map_err(StatementError::Signature)?;
        public
            .verify(LABEL_BUNDLE, body, &signature)
            .map_err(StatementError::Signature)?;

        Ok(SignedManifest {
            id: BundleId(Sha256::digest(body)),
            manifest,
            certificate,
            public,
        })
    }
}

/// The exporter's signed statement after the last entry, which proves that the bundle is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// Chain hash over all preceding sections, which include the manifest.
    pub(crate) chain: [u8; 32],
}

impl Trailer {
    pub(crate) fn sign(&self, secret: &Secret) -> Vec<u8> {
        let mut body = Vec::with_capacity(128);
        let mut e = Encoder::new(&mut body);
        e.array(2)
            .and_then(|e| e.u64(KIND_TRAILER))
            .and_then(|e| e.bytes(&self.chain))
            .expect("writing to a Vec cannot fail");
        sign_statement(&body, LABEL_BUNDLE, secret)
    }

    pub(crate) fn open(bytes: &[u8], exporter: &Public) -> Result<Trailer, StatementError> {
        let (body, signature) = split_statement(bytes)?;
        let mut d = Decoder::new(body);
        let appended = begin_body(&mut d, "trailer", 2)?;
        if cbor::unsigned(&mut d, "kind")? != KIND_TRAILER {
            return Err(StatementError::Malformed("kind"));
        }

        let chain = cbor::fixed(&mut d, "chain hash")?;
        end_body(&mut d, appended)?;
        exporter
            .verify(LABEL_BUNDLE, body, &signature)
            .map_err(StatementError::Signature)?;

        Ok(Trailer { chain })
    }
}

/// Reads the start of a body of which this version knows `known` items, and returns the number of further items.
pub(crate) fn begin_body(
    d: &mut Decoder<'_>,
    what: &'static str,
    known: usize,
) -> Result<usize, StatementError> {
    let items = cbor::array(d, what, ITEMS_MAX)?;
    items
        .checked_sub(known)
        .ok_or(StatementError::Malformed(what))
}

/// Skips the items that a later version has appended to a body, and checks that nothing follows them.
pub(crate) fn end_body(d: &mut Decoder<'_>, appended: usize) -> Result<(), StatementError> {
    for _ in 0..appended {
        cbor::skip(d, "appended item")?;
    }
    Ok(cbor::end(d, d.input().len())?)
}

/// Signs `body` under `label` and encodes the statement as `[body bytes, signature]`.
pub(crate) fn sign_statement(body: &[u8], label: &str, secret: &Secret) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(body.len() + 80);
    let mut e = Encoder::new(&mut bytes);
    e.array(2)
        .and_then(|e| e.bytes(body))
        .and_then(|e| e.bytes(&secret.sign(label, body)))
        .expect("writing to a Vec cannot fail");
    bytes
}

/// Splits an encoded statement into its body and signature, without verifying the signature.
pub(crate) fn split_statement(bytes: &[u8]) -> Result<(&[u8], SignatureBytes), StatementError> {
    let mut d = Decoder::new(bytes);
    cbor::tuple(&mut d, "statement", 2)?;
    let body = cbor::bytes(&mut d, "body", usize::MAX)?;
    let signature = cbor::fixed(&mut d, "signature")?;
    cbor::end(&d, bytes.len())?;
    Ok((body, signature))
}
