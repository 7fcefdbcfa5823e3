//! Pulses: small, frequent state announcements that supplement beacons.

use bincode::{Decode, Encode};

use crate::codec::{self, DecodeError};
use crate::ids::{Incarnation, LogId, MemberCode, NodeKey};
use crate::keys::{LABEL_PULSE, Public, Secret, SignatureBytes, VerifyError};
use crate::time::WallMs;

/// The frequently changing state of a node, without its links. It updates the node's last [`super::Beacon`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pulse {
    /// Key of the announcing node.
    pub node: NodeKey,
    /// Incarnation of the node's store.
    pub incarnation: Incarnation,
    /// Number of times the node has started in this incarnation.
    pub boot: u64,
    /// Number of beacons and pulses since the node started. Both share one counter.
    pub counter: u64,
    /// The node's wall-clock time.
    pub clock: WallMs,
    /// The members that wait for this pulse, which makes it a receipt. At most [`crate::limits::MEMBERS_MAX`].
    pub receipt_for: Vec<MemberCode>,
    /// Whether the node's store accepts writes.
    pub writable: bool,
    /// Hash of the node's full frontier.
    pub frontier_hash: [u8; 32],
    /// Heights of the most recently changed logs. At most [`super::PULSE_HEIGHTS_MAX`].
    pub heights: Vec<(LogId, u64)>,
    /// The contents of the node's store that heights do not describe.
    pub report: StoreReport,
}

/// What a node reports about its store in a [`Pulse`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoreReport {
    /// Half-open ranges of entries that are stored beyond a gap. At most [`super::PULSE_AHEAD_MAX`], so a list
    /// of that length may be incomplete.
    pub ahead: Vec<(LogId, u64, u64)>,
    /// The node's state when it last had no entries left to apply.
    pub digest: Option<StateDigest>,
}

/// A pair of truncated hashes. Correct nodes with equal `inputs` have equal `views`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StateDigest {
    /// Hash of the stored entries, the charter and the schema.
    pub inputs: [u8; 8],
    /// Digest of the records that are not sealed.
    pub views: [u8; 8],
}

/// An encoded pulse with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignedPulse {
    /// Encoded [`Pulse`], including any fields that a later version has appended.
    pub body: Vec<u8>,
    /// The node's signature over [`LABEL_PULSE`] and the body.
    pub signature: SignatureBytes,
}

impl SignedPulse {
    /// Signs a pulse.
    #[must_use]
    pub fn sign(pulse: &Pulse, secret: &Secret) -> SignedPulse {
        let body = codec::encode(pulse);
        let signature = secret.sign(LABEL_PULSE, &body);
        SignedPulse { body, signature }
    }

    /// Decodes the pulse. The result is untrusted until [`SignedPulse::verify`] succeeds.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the body is malformed.
    pub fn pulse(&self) -> Result<Pulse, DecodeError> {
        codec::decode_extensible(&self.body, "a pulse")
    }

    /// Returns the claimed sender, reading only the key at the start of the body.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the body is shorter than a key.
    pub fn node(&self) -> Result<NodeKey, DecodeError> {
        let key = self.body.first_chunk().copied().map(NodeKey);
        key.ok_or_else(|| DecodeError {
            what: "a pulse",
            reason: "the node key is truncated".into(),
        })
    }

    /// Returns the size of the body and the signature, in bytes.
    #[must_use]
    pub fn wire_bytes(&self) -> u64 {
        (self.body.len() + self.signature.len()) as u64
    }

    /// Verifies the node's signature.
    ///
    /// # Errors
    /// Returns a [`VerifyError`] if the signature is invalid.
    pub fn verify(&self, key: &Public) -> Result<(), VerifyError> {
        key.verify(LABEL_PULSE, &self.body, &self.signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMBERS_MAX;
    use crate::wire::{PULSE_AHEAD_MAX, PULSE_BYTES_MAX, PULSE_HEIGHTS_MAX, SignedBeacon};

    #[test]
    fn pulse_signature_covers_body_and_message_type() {
        let secret = Secret::from_seed(&[1; 32]);
        let pulse = Pulse {
            node: secret.node_key(),
            incarnation: Incarnation(1),
            boot: 2,
            counter: 3,
            clock: WallMs(4),
            receipt_for: vec!["UA".parse().expect("valid member code")],
            writable: true,
            frontier_hash: [6; 32],
            heights: vec![(LogId([7; 16]), 8)],
            report: StoreReport {
                ahead: vec![(LogId([7; 16]), 10, 11)],
                digest: None,
            },
        };

        let signed = SignedPulse::sign(&pulse, &secret);
        let key = Public::new(&secret.node_key().0).expect("valid key");
        assert_eq!(signed.node(), Ok(pulse.node));
        assert_eq!(signed.pulse(), Ok(pulse));
        assert_eq!(signed.verify(&key), Ok(()));

        let beacon = SignedBeacon {
            body: signed.body.clone(),
            signature: signed.signature,
        };
        assert!(
            beacon.verify(&key).is_err(),
            "a pulse must not verify as a beacon"
        );

        let mut other = signed;
        other.body[0] ^= 1;
        assert!(other.verify(&key).is_err());
    }

    #[test]
    fn largest_pulse_fits_size_limit() {
        let log = LogId([7; 16]);
        let pulse = Pulse {
            node: NodeKey([1; 32]),
            incarnation: Incarnation(u64::MAX),
            boot: u64::MAX,
            counter: u64::MAX,
            clock: WallMs(u64::MAX),
            receipt_for: vec!["ABCDEFGH".parse().expect("valid member code"); MEMBERS_MAX],
            writable: true,
            frontier_hash: [6; 32],
            heights: vec![(log, u64::MAX); PULSE_HEIGHTS_MAX],
            report: StoreReport {
                ahead: vec![(log, u64::MAX, u64::MAX); PULSE_AHEAD_MAX],
                digest: Some(StateDigest {
                    inputs: [1; 8],
                    views: [2; 8],
                }),
            },
        };
        assert!(codec::encode(&pulse).len() <= PULSE_BYTES_MAX);
    }
}
