//! Node identity, as a TLS raw public key (RFC 7250) and as a libp2p key pair.

use std::fmt;
use std::sync::Arc;

use libp2p_identity::Keypair;
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;
use vatra_protocol::NodeKey;
use vatra_protocol::keys::{Public, Secret};
use zeroize::{Zeroize as _, Zeroizing};

/// DER prefix of an Ed25519 seed in PKCS #8 (RFC 8410, section 7).
const SEED_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// DER prefix of an Ed25519 public key in a `SubjectPublicKeyInfo` (RFC 8410, section 4).
const KEY_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// A node's Ed25519 key pair, which authenticates it on every link. The secret key is never exposed.
#[derive(Clone)]
pub struct Identity {
    node: NodeKey,
    key: Arc<CertifiedKey>,
    keypair: Arc<Keypair>,
}

impl Identity {
    /// Creates an identity from an Ed25519 seed, and zeroises `seed`.
    #[must_use]
    pub fn from_seed(seed: &mut [u8; 32]) -> Identity {
        let node = Secret::from_seed(seed).node_key();
        let pkcs8 = Zeroizing::new([&SEED_PREFIX[..], &seed[..]].concat());
        let keypair = Arc::new(
            Keypair::ed25519_from_bytes(&mut *seed).expect("any 32 bytes are a valid Ed25519 seed"),
        );
        seed.zeroize();

        let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from(&pkcs8[..]))
            .expect("any 32 bytes are a valid Ed25519 seed");
        Identity {
            node,
            key: Arc::new(CertifiedKey::new(vec![encode_raw_key(node)], signer)),
            keypair,
        }
    }

    /// Returns the public key, which identifies the node.
    #[must_use]
    pub fn node(&self) -> NodeKey {
        self.node
    }

    pub(crate) fn key(&self) -> Arc<CertifiedKey> {
        self.key.clone()
    }

    pub(crate) fn keypair(&self) -> &Keypair {
        &self.keypair
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.node)
    }
}

/// Encodes a node key as the `SubjectPublicKeyInfo` that TLS sends instead of a certificate.
fn encode_raw_key(node: NodeKey) -> CertificateDer<'static> {
    [&KEY_PREFIX[..], node.as_bytes()].concat().into()
}

/// Decodes a peer's raw public key. Returns `None` if it is not a valid node key.
pub(crate) fn decode_raw_key(presented: &CertificateDer<'_>) -> Option<NodeKey> {
    valid_node_key(presented.strip_prefix(&KEY_PREFIX)?.try_into().ok()?)
}

/// Returns `None` if `key` is not an Ed25519 key, or is a weak key that would verify forged signatures.
pub(crate) fn valid_node_key(key: [u8; 32]) -> Option<NodeKey> {
    Public::new(&key).is_ok().then_some(NodeKey(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_is_zeroised_and_matches_rfc_8032_vector() {
        // RFC 8032, section 7.1, test 1.
        let mut seed = [
            0x9d, 0x61, 0xb1, 0x9d, 0xef, 0xfd, 0x5a, 0x60, 0xba, 0x84, 0x4a, 0xf4, 0x92, 0xec,
            0x2c, 0xc4, 0x44, 0x49, 0xc5, 0x69, 0x7b, 0x32, 0x69, 0x19, 0x70, 0x3b, 0xac, 0x03,
            0x1c, 0xae, 0x7f, 0x60,
        ];
        let identity = Identity::from_seed(&mut seed);
        assert_eq!(seed, [0; 32]);

        let expected = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        assert_eq!(identity.node().to_string(), expected);
        assert_eq!(format!("{identity:?}"), format!("Identity({expected})"));

        let key = identity.key();
        assert_eq!(
            key.key.public_key().as_deref(),
            Some(&encode_raw_key(identity.node())[..]),
            "the presented key must match the signing key"
        );
    }

    #[test]
    fn only_valid_ed25519_keys_are_decoded() {
        let node = Identity::from_seed(&mut [7; 32]).node();
        let presented = encode_raw_key(node);
        assert_eq!(decode_raw_key(&presented), Some(node));
        assert_eq!(decode_raw_key(&presented[..43].into()), None);
        assert_eq!(
            decode_raw_key(&encode_raw_key(NodeKey([0; 32]))),
            None,
            "small-order keys must be rejected"
        );

        let mut other = presented.to_vec();
        other[8] += 1;
        assert_eq!(
            decode_raw_key(&other.into()),
            None,
            "other algorithms must be rejected"
        );
    }
}
