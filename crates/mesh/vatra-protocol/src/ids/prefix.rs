//! Abbreviated record ids for human use: hexadecimal prefixes and short reference codes.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::RecordId;
use crate::text::excerpt;

/// Minimum number of hexadecimal digits in a prefix.
const DIGITS_MIN: usize = 8;
/// Crockford's Base32 alphabet, which omits letters that are easily misheard or misread.
const CODE_DIGITS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Length of a reference code, including the hyphen in the middle.
const CODE_CHARS: usize = 9;
/// Number of hexadecimal digits that a reference code stands for.
const CODE_HEX_DIGITS: usize = 10;

/// A prefix of a record id, parsed from 8 to 32 hexadecimal digits or from a reference code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPrefix {
    value: u128,
    digits: usize,
}

/// Error for a string that is not a record id, prefix or reference code.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "a record id must be 32 hexadecimal characters, a prefix of at least {DIGITS_MIN}, or a reference code such \
         as 7F3K-2Q9M, not {found:?}"
)]
pub struct ParsePrefixError {
    /// The input, truncated to 80 characters.
    found: String,
}

impl RecordPrefix {
    /// Returns whether `record` starts with this prefix.
    #[must_use]
    pub fn matches(&self, record: RecordId) -> bool {
        u128::from_be_bytes(record.0) >> (128 - 4 * self.digits) == self.value
    }

    /// Returns the record id if the prefix is a complete id.
    #[must_use]
    pub fn full_id(&self) -> Option<RecordId> {
        (self.digits == 2 * RecordId::LEN).then_some(RecordId(self.value.to_be_bytes()))
    }
}

impl From<RecordId> for RecordPrefix {
    fn from(record: RecordId) -> RecordPrefix {
        RecordPrefix {
            value: u128::from_be_bytes(record.0),
            digits: 2 * RecordId::LEN,
        }
    }
}

impl fmt::Display for RecordPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An error about an unknown code must show the code that the user has typed.
        if self.digits == CODE_HEX_DIGITS {
            return f.write_str(&format_code(self.value));
        }

        write!(f, "{:0width$x}", self.value, width = self.digits)
    }
}

impl FromStr for RecordPrefix {
    type Err = ParsePrefixError;

    fn from_str(text: &str) -> Result<RecordPrefix, ParsePrefixError> {
        let is_hex = (DIGITS_MIN..=2 * RecordId::LEN).contains(&text.len())
            && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let prefix = if is_hex {
            let value = u128::from_str_radix(text, 16).ok();
            value.map(|value| RecordPrefix {
                value,
                digits: text.len(),
            })
        } else {
            code_bits(text).map(|value| RecordPrefix {
                value,
                digits: CODE_HEX_DIGITS,
            })
        };
        prefix.ok_or_else(|| ParsePrefixError {
            found: excerpt(text),
        })
    }
}

/// Decodes the 40 bits of a reference code. Ignores case, and reads `O` as 0 and `I` or `L` as 1.
fn code_bits(text: &str) -> Option<u128> {
    let (first, second) = text
        .split_once('-')
        .filter(|(first, _)| text.len() == CODE_CHARS && first.len() == 4)?;
    first
        .bytes()
        .chain(second.bytes())
        .try_fold(0, |bits, character| {
            let character = match character.to_ascii_uppercase() {
                b'O' => b'0',
                b'I' | b'L' => b'1',
                other => other,
            };
            let digit = CODE_DIGITS.iter().position(|digit| *digit == character)?;
            Some((bits << 5) | digit as u128)
        })
}

impl RecordId {
    /// Returns the reference code: the first 40 bits of the id in a form suitable for reading aloud, such as
    /// `7F3K-2Q9M`.
    #[must_use]
    pub fn code(&self) -> String {
        format_code(u128::from_be_bytes(self.0) >> 88)
    }
}

/// Encodes 40 bits as a reference code.
fn format_code(bits: u128) -> String {
    let digit = |index: usize| char::from(CODE_DIGITS[(bits >> (35 - 5 * index)) as usize & 31]);
    (0..4)
        .map(digit)
        .chain(['-'])
        .chain((4..8).map(digit))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reference_codes_are_stable() {
        let mut id = RecordId([0; 16]);
        assert_eq!(id.code(), "0000-0000");
        id.0[..5].copy_from_slice(&[0xff, 0xee, 0xdd, 0xcc, 0xbb]);
        assert_eq!(id.code(), "ZZQD-VK5V");
    }

    #[test]
    fn code_parsing_ignores_case_and_confusable_letters() {
        let prefix = |text: &str| text.parse::<RecordPrefix>().unwrap();
        assert_eq!(prefix("108m-sbxh"), prefix("IO8M-SBXH"));
        assert_eq!(prefix("108m-sbxh").to_string(), "108M-SBXH");
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        for bad in [
            "",
            "1234567",
            "+1234567",
            "1234567g",
            "108MSBXH",
            "108M-SBX",
            "108M-SBXU",
            "108-MSBXH",
            "їїїї-",
        ] {
            assert!(bad.parse::<RecordPrefix>().is_err(), "{bad:?}");
        }

        assert!("0".repeat(33).parse::<RecordPrefix>().is_err());
    }

    proptest! {
        #[test]
        fn every_prefix_and_code_matches_its_id(bytes: [u8; 16], digits in 8_usize..=32) {
            let id = RecordId(bytes);
            let text = id.to_string();
            for name in [&text[..digits], &id.code()] {
                let prefix: RecordPrefix = name.parse().unwrap();
                prop_assert!(prefix.matches(id));
                prop_assert_eq!(prefix.to_string().parse(), Ok(prefix));
                let mut other = id;
                other.0[0] ^= 1;
                prop_assert!(!prefix.matches(other));
            }

            prop_assert_eq!(text.parse::<RecordPrefix>().unwrap().full_id(), Some(id));
        }
    }
}
