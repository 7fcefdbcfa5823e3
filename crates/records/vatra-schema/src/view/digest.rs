//! State digest: an order-independent hash that two nodes of one schema compare to detect a divergence.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;
use vatra_protocol::{RecordId, Sha256, inline_schema};
use xxhash_rust::xxh3::xxh3_128;

/// Sum of the digest items of all views, as a big-endian integer modulo 2^256.
///
/// Addition is commutative and reversible, so the digest is maintained incrementally. It detects divergence between
/// honest nodes, but offers no protection against a malicious one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

/// Error for a string that is not a valid digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a digest must be 64 hexadecimal characters")]
pub struct ParseDigestError;

impl Digest {
    /// The digest of an empty set of views.
    pub const ZERO: Digest = Digest([0; 32]);

    /// Returns a view's contribution to the digest: `SHA-256(record id || XXH3-128(canonical bytes of the view))`.
    ///
    /// The inner hash is big-endian. It need not be cryptographic, and is computed again for every change of a record.
    #[must_use]
    pub fn item(record: RecordId, canonical: &[u8]) -> [u8; 32] {
        let content = xxh3_128(canonical).to_be_bytes();
        Sha256::new_with_prefix(record.0)
            .chain_update(content)
            .finalize()
    }

    /// Adds an item to the digest.
    pub fn add(&mut self, item: &[u8; 32]) {
        let mut carry = 0_u16;
        for (byte, other) in self.0.iter_mut().zip(item).rev() {
            let [high, low] = (u16::from(*byte) + u16::from(*other) + carry).to_be_bytes();
            *byte = low;
            carry = u16::from(high);
        }
    }

    /// Subtracts an item from the digest.
    pub fn remove(&mut self, item: &[u8; 32]) {
        let mut borrow = false;
        for (byte, other) in self.0.iter_mut().zip(item).rev() {
            let (difference, under) = byte.overflowing_sub(*other);
            let (difference, under_again) = difference.overflowing_sub(u8::from(borrow));
            *byte = difference;
            borrow = under || under_again;
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex::encode(self.0))
    }
}

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, ParseDigestError> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseDigestError)?;
        Ok(Digest(bytes))
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

inline_schema!(Digest, {"type": "string", "pattern": "^[0-9a-f]{64}$"});

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sum(items: &[[u8; 32]]) -> Digest {
        let mut digest = Digest::ZERO;
        for item in items {
            digest.add(item);
        }
        digest
    }

    #[test]
    fn carry_and_borrow_propagate_and_wrap() {
        let mut one = [0; 32];
        one[31] = 1;
        let mut digest = Digest([0xff; 32]);
        digest.add(&one);
        assert_eq!(digest, Digest::ZERO);
        digest.remove(&one);
        assert_eq!(digest, Digest([0xff; 32]));
    }

    #[test]
    fn digest_round_trips_through_hex() {
        let digest = Digest([0xab; 32]);
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert_eq!("ab".parse::<Digest>(), Err(ParseDigestError));
    }

    proptest! {
        #[test]
        fn digest_is_order_independent(
            mut items in proptest::collection::vec(any::<[u8; 32]>(), 0..8),
        ) {
            let forwards = sum(&items);
            items.reverse();
            prop_assert_eq!(forwards, sum(&items));
        }

        #[test]
        fn remove_inverts_add(start in any::<[u8; 32]>(), item in any::<[u8; 32]>()) {
            let mut digest = Digest(start);
            digest.add(&item);
            digest.remove(&item);
            prop_assert_eq!(digest, Digest(start));
        }
    }
}
