//! Node certificates, which bind a node key to a member through a signature by the member's root key.
//!
//! See `docs/reference/protocol.md`, section 4.

use minicbor::{Decoder, Encoder};
use thiserror::Error;

use crate::ids::{Incarnation, LogId, MemberCode, NodeKey, RootKey};
use crate::keys::{LABEL_CERTIFICATE, Public, Secret, SignatureBytes, VerifyError};
use crate::text::excerpt;
use crate::time::WallMs;
use crate::wire::VERSION_REMEDY;
use crate::{ChangeError, cbor};

/// Maximum size of an encoded certificate in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 512;
/// Maximum size of the certificate of a later version, in bytes. Such a certificate is refused by name, and never stored.
pub const LATER_CERTIFICATE_BYTES_MAX: usize = 16 * 1024;
/// Maximum length of a site or node name in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 64;
/// The lowest number of an extension that a node may ignore.
const EXTENSION_OPTIONAL_MIN: u64 = 128;

/// Statement that a node key belongs to a member. The member's root key signs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeCertificate {
    /// Member that operates the node.
    pub member: MemberCode,
    /// Site name, such as `kyiv`.
    pub site: String,
    /// Node name, such as `kyiv-1`. By convention it is unique within the member.
    pub node: String,
    /// Public key of the node.
    pub key: NodeKey,
    /// Start of the validity period. Informational only: accepting an entry never depends on the local clock.
    pub not_before: WallMs,
    /// Serial number chosen by the member. A higher serial supersedes a lower one for the same node.
    pub serial: u64,
    /// Whether the node only relays. It then has no sealing key and no authority in its site (docs/design/delivery.md).
    pub is_relay: bool,
}

/// A certificate with its signature and the exact bytes that were signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCertificate {
    certificate: NodeCertificate,
    body: Vec<u8>,
    signature: SignatureBytes,
}

/// Failure to decode or verify a certificate. The node is not admitted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum CertificateError {
    /// The encoding is invalid, too long, or followed by trailing bytes.
    #[error("malformed certificate: {what}")]
    Malformed { what: &'static str },
    /// A name is empty, too long, or contains characters other than a-z, 0-9, `-`, `_` and `.`.
    #[error(
        "{what} must be 1 to {NODE_NAME_BYTES_MAX} characters of a-z, 0-9, '-', '_' and '.', not {found:?}"
    )]
    Name {
        what: &'static str,
        /// The invalid name, truncated to 80 characters.
        found: String,
    },
    /// A later version has added something that may restrict the node. The signature has not been checked.
    #[error(
        "the certificate of {node} of {member} has {addition}, which needs a later version; {VERSION_REMEDY}"
    )]
    Newer {
        member: MemberCode,
        node: String,
        /// The node's key, from which the ids of its logs follow.
        key: NodeKey,
        /// What is unknown, such as `extension 7`.
        addition: String,
    },
    /// The root signature or the node key is invalid.
    #[error("invalid certificate for {member}: {source}")]
    Verify {
        /// Member named in the certificate.
        member: MemberCode,
        #[source]
        source: VerifyError,
    },
}

impl From<ChangeError> for CertificateError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Malformed { what }
            | ChangeError::TooLong { what, .. }
            | ChangeError::Missing { what }
            | ChangeError::Unsorted { what } => CertificateError::Malformed { what },
        }
    }
}

/// Validates a site or node name. `what` labels the name in the error.
///
/// # Errors
/// Returns [`CertificateError::Name`] if the name is invalid.
pub fn check_name(what: &'static str, name: &str) -> Result<(), CertificateError> {
    let is_allowed =
        |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.len() > NODE_NAME_BYTES_MAX || !name.chars().all(is_allowed) {
        return Err(CertificateError::Name {
            what,
            found: excerpt(name),
        });
    }
    Ok(())
}

impl NodeCertificate {
    /// Signs the certificate with the member's root key.
    ///
    /// # Errors
    /// Returns [`CertificateError::Name`] if the site or node name is invalid.
    pub fn sign(self, root: &Secret) -> Result<SignedCertificate, CertificateError> {
        check_name("site", &self.site)?;
        check_name("node", &self.node)?;
        let body = self.encode_body();
        let signature = root.sign(LABEL_CERTIFICATE, &body);
        Ok(SignedCertificate {
            certificate: self,
            body,
            signature,
        })
    }

    /// Returns the id of the log that this node writes in `incarnation`.
    #[must_use]
    pub fn log(&self, incarnation: Incarnation) -> LogId {
        LogId::derive(self.member, &self.key, incarnation)
    }

    fn encode_body(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        let mut e = Encoder::new(&mut bytes);
        let written: Result<_, minicbor::encode::Error<!>> = (|| {
            e.array(6 + u64::from(self.is_relay))?
                .str(self.member.as_str())?
                .str(&self.site)?
                .str(&self.node)?;
            e.bytes(&self.key.0)?
                .u64(self.not_before.0)?
                .u64(self.serial)?;
            if self.is_relay {
                e.bool(true)?;
            }
            Ok(())
        })();
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    /// Decodes the body of a certificate that has `total_bytes` with its signature.
    fn decode_body(bytes: &[u8], total_bytes: usize) -> Result<NodeCertificate, CertificateError> {
        let mut d = Decoder::new(bytes);
        let fields = cbor::array(&mut d, "body", LATER_CERTIFICATE_BYTES_MAX)?;
        if fields < 6 {
            return Err(CertificateError::Malformed { what: "body" });
        }

        let member = cbor::text(&mut d, "member", 8)?;
        let mut certificate = NodeCertificate {
            member: member
                .parse()
                .map_err(|_| CertificateError::Malformed { what: "member" })?,
            site: cbor::text(&mut d, "site", NODE_NAME_BYTES_MAX)?.to_owned(),
            node: cbor::text(&mut d, "node", NODE_NAME_BYTES_MAX)?.to_owned(),
            key: NodeKey(cbor::fixed(&mut d, "node key")?),
            not_before: WallMs(0),
            serial: 0,
            is_relay: false,
        };

        // The errors below repeat the node's name.
        check_name("site", &certificate.site)?;
        check_name("node", &certificate.node)?;

        // A later version keeps only the items up to here.
        if total_bytes > CERTIFICATE_BYTES_MAX {
            return Err(certificate.newer(format!("a size of {total_bytes} bytes")));
        }

        certificate.not_before = WallMs(cbor::unsigned(&mut d, "not-before")?);
        certificate.serial = cbor::unsigned(&mut d, "serial")?;
        if fields > 6 {
            let is_relay = d.bool();
            certificate.is_relay =
                is_relay.map_err(|_| CertificateError::Malformed { what: "relay" })?;
        }
        if fields > 7 {
            certificate.check_extensions(&mut d)?;
        }
        if fields > 8 {
            return Err(certificate.newer(format!("a body of {fields} items")));
        }

        if d.position() != bytes.len() {
            return Err(CertificateError::Malformed {
                what: "trailing bytes",
            });
        }

        Ok(certificate)
    }

    /// Reads the map of extensions. This version knows none, so it accepts only those that may be ignored.
    fn check_extensions(&self, d: &mut Decoder<'_>) -> Result<(), CertificateError> {
        let what = "extensions";
        for _ in 0..cbor::map(d, what, CERTIFICATE_BYTES_MAX)? {
            let number = cbor::unsigned(d, what)?;
            if number < EXTENSION_OPTIONAL_MIN {
                return Err(self.newer(format!("extension {number}")));
            }
            cbor::skip(d, what)?;
        }

        Ok(())
    }

    fn newer(&self, addition: String) -> CertificateError {
        CertificateError::Newer {
            member: self.member,
            node: self.node.clone(),
            key: self.key,
            addition,
        }
    }
}

impl SignedCertificate {
    /// Returns the content, which is untrusted until [`SignedCertificate::verify`] succeeds.
    #[must_use]
    pub fn certificate(&self) -> &NodeCertificate {
        &self.certificate
    }

    /// Verifies that `root` signed the certificate and that the node key is valid.
    ///
    /// # Errors
    /// Returns [`CertificateError::Verify`] if either check fails.
    pub fn verify(&self, root: &RootKey) -> Result<(), CertificateError> {
        let member = self.certificate.member;
        let to_error = |source| CertificateError::Verify { member, source };
        Public::new(&self.certificate.key.0).map_err(to_error)?;
        Public::new(&root.0)
            .and_then(|root| root.verify(LABEL_CERTIFICATE, &self.body, &self.signature))
            .map_err(to_error)
    }

    /// Encodes the certificate as CBOR: `[body bytes, signature bytes]`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.body.len() + 72);
        let mut e = Encoder::new(&mut bytes);
        e.array(2)
            .and_then(|e| e.bytes(&self.body))
            .and_then(|e| e.bytes(&self.signature))
            .expect("writing to a Vec cannot fail");
        bytes
    }

    /// Decodes a certificate without verifying its signature.
    ///
    /// # Errors
    /// Returns a [`CertificateError`] if the encoding or a name is invalid, if there are trailing bytes, or if the
    /// certificate needs a later version.
    pub fn decode(bytes: &[u8]) -> Result<SignedCertificate, CertificateError> {
        if bytes.len() > LATER_CERTIFICATE_BYTES_MAX {
            return Err(CertificateError::Malformed { what: "too long" });
        }

        let mut d = Decoder::new(bytes);
        let items = cbor::array(&mut d, "certificate", CERTIFICATE_BYTES_MAX)?;
        if items < 2 {
            return Err(CertificateError::Malformed {
                what: "certificate",
            });
        }

        let body = d
            .bytes()
            .map_err(|_| CertificateError::Malformed { what: "body" })?
            .to_vec();
        let certificate = NodeCertificate::decode_body(&body, bytes.len())?;
        if items > 2 {
            return Err(certificate.newer("an item after the signature".to_owned()));
        }

        let signature = cbor::fixed(&mut d, "signature")?;
        if d.position() != bytes.len() {
            return Err(CertificateError::Malformed {
                what: "trailing bytes",
            });
        }

        Ok(SignedCertificate {
            certificate,
            body,
            signature,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn certificate() -> NodeCertificate {
        NodeCertificate {
            member: "UA".parse().expect("valid member code"),
            site: "kyiv".into(),
            node: "kyiv-1".into(),
            key: Secret::from_seed(&[1; 32]).node_key(),
            not_before: WallMs(1_764_000_000_000),
            serial: 1,
            is_relay: false,
        }
    }

    #[test]
    fn certificate_verifies_only_with_signing_root() {
        let root = Secret::from_seed(&[2; 32]);
        let signed = certificate().sign(&root).expect("valid names");
        let read = SignedCertificate::decode(&signed.encode()).expect("valid encoding");
        assert_eq!(read, signed);
        assert_eq!(read.verify(&root.root_key()), Ok(()));
        assert!(
            read.verify(&Secret::from_seed(&[3; 32]).root_key())
                .is_err()
        );
    }

    /// Returns an encoded certificate whose body continues with the relay flag and the encoded `items`.
    fn extended(certificate: NodeCertificate, items: &[&[u8]], root: &Secret) -> Vec<u8> {
        let mut body = certificate.encode_body();
        body[0] += 1 + items.len() as u8;
        body.push(0xf4);
        body.extend(items.concat());

        let signature = root.sign(LABEL_CERTIFICATE, &body);
        let signed = SignedCertificate {
            certificate,
            body,
            signature,
        };
        signed.encode()
    }

    #[test]
    fn optional_extension_is_preserved_and_fits_the_longest_certificate() {
        let root = Secret::from_seed(&[2; 32]);
        let longest = NodeCertificate {
            member: "ABCDEFGH".parse().expect("valid member code"),
            site: "s".repeat(NODE_NAME_BYTES_MAX),
            node: "n".repeat(NODE_NAME_BYTES_MAX),
            serial: u64::MAX,
            ..certificate()
        };
        let extensions = [&[0xa1, 0x18, 128, 0x58, 240][..], &[7; 240]].concat();
        let bytes = extended(longest.clone(), &[&extensions], &root);

        let read = SignedCertificate::decode(&bytes).expect("the extension is optional");
        assert_eq!(read.certificate(), &longest);
        assert_eq!(read.verify(&root.root_key()), Ok(()));
        assert_eq!(read.encode(), bytes);
    }

    #[test]
    fn other_additions_are_refused_by_name() {
        let root = Secret::from_seed(&[2; 32]);
        let critical = extended(certificate(), &[&[0xa1, 0x18, 127, 0]], &root);
        let ninth_item = extended(certificate(), &[&[0xa0], &[0]], &root);
        let mut third_item = extended(certificate(), &[], &root);
        third_item[0] += 1;
        third_item.push(0);
        let optional_key = [&[0xa1, 0x18, 200, 0x59, 0x07, 0xa0][..], &[7; 1952]].concat();
        let large = extended(certificate(), &[&optional_key], &root);

        for (bytes, name) in [
            (critical, "extension 127"),
            (ninth_item, "9 items"),
            (third_item, "after the signature"),
            (large, "a size of 2"),
        ] {
            let error = SignedCertificate::decode(&bytes).expect_err("the addition is refused");
            assert!(matches!(error, CertificateError::Newer { .. }), "{error}");
            for part in [name, "kyiv-1 of UA", VERSION_REMEDY] {
                assert!(error.to_string().contains(part), "{error}");
            }
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let root = Secret::from_seed(&[2; 32]);
        for bad in ["", "Kyiv", "a b", &"x".repeat(65), "kyiv\n"] {
            let named = NodeCertificate {
                node: bad.to_owned(),
                ..certificate()
            };
            assert!(named.sign(&root).is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn corrupt_certificate_never_verifies(offset in 0..160_usize, bit in 0..8_u32) {
            let root = Secret::from_seed(&[2; 32]);
            let mut bytes = certificate().sign(&root).expect("valid names").encode();
            let offset = offset % bytes.len();
            bytes[offset] ^= 1 << bit;
            let verified = SignedCertificate::decode(&bytes)
                .is_ok_and(|read| read.verify(&root.root_key()).is_ok());
            prop_assert!(!verified);
        }
    }
}
