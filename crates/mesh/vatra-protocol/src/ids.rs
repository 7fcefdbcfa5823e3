//! Identifier newtypes, which prevent one kind of identifier from being used as another.
//!
//! Binary ids are displayed, parsed and serialised as lower-case hexadecimal. Numeric ids are serialised as numbers.

mod prefix;

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;

pub use self::prefix::{ParsePrefixError, RecordPrefix};
use crate::text::excerpt;
use crate::{Sha256, inline_schema};

/// Failure to parse an identifier.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ParseIdError {
    /// The input is not hexadecimal or has the wrong length.
    #[error("{what} must be {hex_chars} hexadecimal characters, not {found:?}")]
    NotHex {
        /// Description of the expected identifier.
        what: &'static str,
        /// Expected number of hexadecimal characters.
        hex_chars: usize,
        /// The input, truncated to 80 characters.
        found: String,
    },
    /// The input is not a valid member code.
    #[error(
        "a member code must be 2 to 8 characters of A-Z and 0-9 and start with a letter, not {found:?}"
    )]
    NotMemberCode {
        /// The input, truncated to 80 characters.
        found: String,
    },
}

/// Returns the first 8 bytes as a big-endian integer, which preserves byte order. Returns 0 for shorter input.
#[inline]
fn first_eight(bytes: &[u8]) -> u64 {
    bytes
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Hex-encodes `bytes` into `text`, which must be exactly twice as long.
fn hex_text<'t>(bytes: &[u8], text: &'t mut [u8]) -> &'t str {
    hex::encode_to_slice(bytes, text).expect("the buffer has two characters per byte");
    std::str::from_utf8(text).expect("hexadecimal is ASCII")
}

macro_rules! byte_id {
    ($(#[$doc:meta])* $name:ident, $len:literal, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, bincode::Encode, bincode::Decode)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Length in bytes.
            pub const LEN: usize = $len;

            /// Creates the identifier from a slice. Returns `None` unless it has exactly [`Self::LEN`] bytes.
            #[must_use]
            pub fn from_slice(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self)
            }

            /// Returns the raw bytes.
            #[must_use]
            pub fn as_bytes(&self) -> &[u8; $len] {
                &self.0
            }

            /// Returns the first 8 hexadecimal characters, for display.
            #[must_use]
            pub fn short(&self) -> String {
                hex::encode(&self.0[..4])
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $name {
            /// Compares lexicographically. Identifiers are uniformly distributed, so the first 8 bytes almost always
            /// decide.
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                first_eight(&self.0).cmp(&first_eight(&other.0)).then_with(|| self.0.cmp(&other.0))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(hex_text(&self.0, &mut [0; $len * 2]))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), hex::encode(self.0))
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let mut bytes = [0; $len];
                hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseIdError::NotHex {
                    what: $what,
                    hex_chars: $len * 2,
                    found: excerpt(text),
                })?;
                Ok(Self(bytes))
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(hex_text(&self.0, &mut [0; $len * 2]))
            }
        }

        inline_schema!($name, {"type": "string", "pattern": format!("^[0-9a-f]{{{}}}$", $len * 2)});

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
                text.parse().map_err(de::Error::custom)
            }
        }
    };
}

byte_id!(
    /// Ed25519 public key of a node. It identifies the node on links and in TLS, and verifies its logs.
    NodeKey,
    32,
    "a node key"
);
byte_id!(
    /// Ed25519 public key of a member's offline root key pair.
    RootKey,
    32,
    "a root key"
);
byte_id!(
    /// Identifier of a log, derived from its member, origin, incarnation and audience. See [`LogId::derive`].
    LogId,
    16,
    "a log id"
);
byte_id!(
    /// Identifier of a record. The record layer derives it from the change that creates the record.
    RecordId,
    16,
    "a record id"
);
byte_id!(
    /// Identifier of a change, derived from its entry and its index in that entry. See [`ChangeId::derive`].
    ChangeId,
    16,
    "a change id"
);
byte_id!(
    /// SHA-256 hash of an encoded entry header.
    EntryHash,
    32,
    "an entry hash"
);
byte_id!(
    /// Identifier of a content key. It commits to the key, its readers, its realm and the location of its announcement.
    KeyId,
    16,
    "a key id"
);
byte_id!(
    /// Normal operations (`ops`) or one exercise. The realm is signed, so an exercise entry can never verify as a real
    /// one.
    Realm,
    8,
    "a realm"
);

impl EntryHash {
    /// The `prev` hash of a log's first entry.
    pub const ZERO: EntryHash = EntryHash([0; 32]);
}

impl Realm {
    /// The realm of normal operations, which contains real alerts.
    pub const OPS: Realm = Realm(*b"ops\0\0\0\0\0");
}

/// Returns the first 16 bytes of the SHA-256 hash of a domain-separation label followed by `parts`.
#[must_use]
pub fn digest16(label: &str, parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Sha256::new();
    hash.update(label.as_bytes());
    for part in parts {
        hash.update(part);
    }

    let full = hash.finalize();
    let mut short = [0; 16];
    short.copy_from_slice(&full[..16]);
    short
}

impl LogId {
    /// Derives a log id: `SHA-256("vatra log v3" || member code padded || origin || incarnation as u64 LE)[..16]`.
    ///
    /// The id includes the member so that the node affirms its membership with every entry it signs. A certificate
    /// proves only the member's consent, not the node's.
    #[must_use]
    pub fn derive(member: MemberCode, origin: &NodeKey, incarnation: Incarnation) -> LogId {
        LogId(digest16(
            "vatra log v3",
            &[&member.padded(), &origin.0, &incarnation.0.to_le_bytes()],
        ))
    }
}

impl ChangeId {
    /// Derives a change id: `SHA-256("vatra change v1" || entry hash || index as u16 LE)[..16]`.
    #[must_use]
    pub fn derive(entry: &EntryHash, index: u16) -> ChangeId {
        ChangeId(digest16(
            "vatra change v1",
            &[&entry.0, &index.to_le_bytes()],
        ))
    }
}

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone,
            Copy,
            Debug,
            Default,
            PartialEq,
            Eq,
            PartialOrd,
            Ord,
            Hash,
            Serialize,
            Deserialize,
            JsonSchema,
            bincode::Encode,
            bincode::Decode,
        )]
        #[serde(transparent)]
        #[schemars(inline)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// Random identifier of one incarnation: an uninterrupted history of a node's store. It also
    /// names a [term](Incarnation::term).
    Incarnation
);
number_id!(
    /// Sequence number of an entry in its log, starting at 0.
    Seq
);
number_id!(
    /// Position of a change in this node's store. Positions increase from 1, and 0 precedes the first change.
    Position
);

impl Seq {
    /// Returns the next sequence number, or `None` on overflow.
    #[must_use]
    pub fn next(self) -> Option<Seq> {
        self.0.checked_add(1).map(Seq)
    }
}

/// Code of a member: 2 to 8 characters of A-Z and 0-9, starting with a letter. Examples are `UA`, `EU` and `NATO`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberCode([u8; 8]);

impl MemberCode {
    /// Returns the code as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let len = self.0.iter().position(|&b| b == 0).unwrap_or(self.0.len());
        std::str::from_utf8(&self.0[..len]).expect("a member code is ASCII by construction")
    }

    /// Returns the code zero-padded to 8 bytes, as it appears in signed data.
    #[must_use]
    pub fn padded(&self) -> [u8; 8] {
        self.0
    }
}

impl FromStr for MemberCode {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let bytes = text.as_bytes();
        let letters = bytes
            .iter()
            .all(|b| b.is_ascii_uppercase() || b.is_ascii_digit());
        let starts = bytes.first().is_some_and(u8::is_ascii_uppercase);
        if !(2..=8).contains(&bytes.len()) || !letters || !starts {
            return Err(ParseIdError::NotMemberCode {
                found: excerpt(text),
            });
        }

        let mut code = [0; 8];
        code[..bytes.len()].copy_from_slice(bytes);
        Ok(MemberCode(code))
    }
}

impl fmt::Display for MemberCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for MemberCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberCode({})", self.as_str())
    }
}

impl Serialize for MemberCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl bincode::Encode for MemberCode {
    fn encode<E: bincode::enc::Encoder>(
        &self,
        encoder: &mut E,
    ) -> Result<(), bincode::error::EncodeError> {
        bincode::Encode::encode(self.as_str(), encoder)
    }
}

impl<Context> bincode::Decode<Context> for MemberCode {
    fn decode<D: bincode::de::Decoder<Context = Context>>(
        decoder: &mut D,
    ) -> Result<MemberCode, bincode::error::DecodeError> {
        let text: String = bincode::Decode::decode(decoder)?;
        text.parse()
            .map_err(|_| bincode::error::DecodeError::Other("invalid member code"))
    }
}

bincode::impl_borrow_decode!(MemberCode);

inline_schema!(MemberCode, {"type": "string", "pattern": "^[A-Z][A-Z0-9]{1,7}$", "examples": ["UA"]});

impl<'de> Deserialize<'de> for MemberCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <std::borrow::Cow<'de, str>>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_code_format_is_validated() {
        for good in ["UA", "EU", "NATO", "X1", "ABCDEFGH"] {
            assert_eq!(
                good.parse::<MemberCode>().map(|c| c.to_string()),
                Ok(good.to_string())
            );
        }
        for bad in ["", "U", "ua", "1A", "ABCDEFGHI", "U A", "ÜA"] {
            assert!(bad.parse::<MemberCode>().is_err(), "{bad} was accepted");
        }
    }

    #[test]
    fn ids_round_trip_and_reject_wrong_length() {
        let id = RecordId([7; 16]);
        assert_eq!(id.to_string().parse::<RecordId>(), Ok(id));
        assert!("07".parse::<RecordId>().is_err());
        assert_eq!(RecordId::from_slice(&[1; 15]), None);
    }

    #[test]
    fn log_id_derivation_is_stable() {
        let id = LogId::derive("UA".parse().unwrap(), &NodeKey([1; 32]), Incarnation(2));
        assert_eq!(id.to_string(), "6921b4413e6714c08ff4f5b43c699009");
    }
}
