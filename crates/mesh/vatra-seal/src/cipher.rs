//! Deterministic authenticated encryption: ChaCha20-Poly1305 (RFC 8439) with a synthetic nonce derived from the
//! plaintext.
//!
//! A counter nonce would be reused after a store is restored or a host is cloned. With a synthetic nonce, two
//! ciphertexts under one key reveal only whether their plaintexts are equal.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use subtle::ConstantTimeEq;
use thiserror::Error;
use vatra_protocol::limits::CHANGE_BYTES_MAX;
use zeroize::Zeroizing;

const FORMAT_VERSION: u8 = 1;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
/// Size of the version byte, nonce and authentication tag.
const OVERHEAD_BYTES: usize = 1 + NONCE_BYTES + TAG_BYTES;
/// Minimum size of a padded ciphertext in bytes.
const PADDED_BYTES_MIN: usize = 256;
/// The only padded size that is not a power of two, in bytes. It fits a packed chunk of a file.
const PADDED_CHUNK_BYTES: usize = 48 * 1024;
/// Maximum size of a change that can be sealed, in bytes.
///
/// It leaves space for the length prefix and the compression tag, so that even an incompressible change fits.
pub const PLAIN_BYTES_MAX: usize = CHANGE_BYTES_MAX - OVERHEAD_BYTES - 3;

/// Failure to decrypt sealed data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The ciphertext has an unknown format version, presumably a newer one.
    #[error("the data is sealed in a newer, unsupported format")]
    Newer,
    /// The ciphertext is malformed, has been modified, or was sealed under another key.
    #[error("the data cannot be decrypted with its key")]
    Unreadable,
}

/// The number of bytes that HKDF derives.
struct OutputLength(usize);

impl hkdf::KeyType for OutputLength {
    fn len(&self) -> usize {
        self.0
    }
}

/// An HMAC key for deriving nonces and an AEAD key for encryption.
pub(crate) struct Cipher {
    nonces: hmac::Key,
    aead_key: Zeroizing<[u8; 32]>,
}

impl Cipher {
    /// Derives both keys with HKDF-SHA-256 (RFC 5869).
    pub(crate) fn derive(salt: &[u8], secret: &[u8; 32], info: &str) -> Cipher {
        let mut keys = Zeroizing::new([0; 64]);
        hkdf::Salt::new(hkdf::HKDF_SHA256, salt)
            .extract(secret)
            .expand(&[info.as_bytes()], OutputLength(keys.len()))
            .and_then(|output| output.fill(&mut *keys))
            .expect("64 bytes is a valid HKDF output length");

        Cipher {
            nonces: keyed(&keys[..32]),
            aead_key: Zeroizing::new(*keys.last_chunk().expect("there are 64 bytes")),
        }
    }

    /// Returns a temporary AEAD key, because ring does not zeroise its keys.
    fn aead(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&CHACHA20_POLY1305, &*self.aead_key).expect("the key is 32 bytes long"),
        )
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = *self
            .mac(plain)
            .first_chunk()
            .expect("the MAC is longer than the nonce");
        let mut sealed = [&[FORMAT_VERSION][..], &nonce, plain, &[0; TAG_BYTES]].concat();
        let (text, tag) = sealed[1 + NONCE_BYTES..].split_at_mut(plain.len());
        let result = self.aead().seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from([FORMAT_VERSION]),
            text,
        );
        tag.copy_from_slice(result.expect("the plaintext is far below 256 GiB").as_ref());
        sealed
    }

    pub(crate) fn open(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let ([version, nonce @ ..], msg) = sealed
            .split_first_chunk::<{ 1 + NONCE_BYTES }>()
            .ok_or(OpenError::Unreadable)?;
        if *version != FORMAT_VERSION {
            return Err(OpenError::Newer);
        }

        let mut plain = msg.to_vec();
        let result = self.aead().open_in_place(
            Nonce::assume_unique_for_key(*nonce),
            Aad::from([FORMAT_VERSION]),
            &mut plain,
        );
        let len = result.map_err(|_| OpenError::Unreadable)?.len();
        plain.truncate(len);

        // Accept only the synthetic nonce, so that each plaintext has exactly one valid ciphertext.
        let nonce_matches = self.mac(&plain)[..NONCE_BYTES].ct_eq(nonce);
        if nonce_matches.into() {
            Ok(plain)
        } else {
            Err(OpenError::Unreadable)
        }
    }

    /// Seals less than 64 KiB of plaintext, padded so that the ciphertext size is a power of two, or 48 KiB.
    ///
    /// The plaintext is treated as being at least `min_len` bytes long.
    pub(crate) fn seal_padded(&self, text: &[u8], min_len: usize) -> Vec<u8> {
        let length = u16::try_from(text.len()).expect("the plaintext is shorter than 64 KiB");
        let needed = OVERHEAD_BYTES + 2 + text.len().max(min_len);
        let mut sealed_len = needed.next_power_of_two().max(PADDED_BYTES_MIN);
        if needed <= PADDED_CHUNK_BYTES {
            sealed_len = sealed_len.min(PADDED_CHUNK_BYTES);
        }

        let mut plain = [&length.to_le_bytes(), text].concat();
        plain.resize(sealed_len - OVERHEAD_BYTES, 0);
        self.seal(&plain)
    }

    pub(crate) fn open_padded(&self, sealed: &[u8]) -> Result<Vec<u8>, OpenError> {
        let plain = self.open(sealed)?;
        let (length, rest) = plain.split_first_chunk().ok_or(OpenError::Unreadable)?;
        rest.get(..usize::from(u16::from_le_bytes(*length)))
            .map(<[u8]>::to_vec)
            .ok_or(OpenError::Unreadable)
    }

    pub(crate) fn mac(&self, bytes: &[u8]) -> [u8; 32] {
        tag_bytes(hmac::sign(&self.nonces, bytes))
    }
}

/// Returns the HMAC-SHA-256 of `label` followed by `parts`.
pub(crate) fn mac(key: &[u8; 32], label: &str, parts: &[&[u8]]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&keyed(key));
    context.update(label.as_bytes());
    for part in parts {
        context.update(part);
    }
    tag_bytes(context.sign())
}

fn keyed(key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key)
}

fn tag_bytes(tag: hmac::Tag) -> [u8; 32] {
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher() -> Cipher {
        Cipher::derive(&[], &[1; 32], "test")
    }

    #[test]
    fn text_is_padded_to_the_smallest_size_that_fits() {
        let cipher = cipher();
        for (text_bytes, sealed_bytes) in [
            (0, 256),
            (225, 256),
            (226, 512),
            (49_121, 49_152),
            (49_122, 65_536),
        ] {
            let text = vec![9; text_bytes];
            let sealed = cipher.seal_padded(&text, 0);
            assert_eq!(sealed.len(), sealed_bytes, "{text_bytes} bytes");
            assert_eq!(cipher.open_padded(&sealed), Ok(text));
            assert_eq!(cipher.seal_padded(&[], text_bytes).len(), sealed_bytes);
        }
    }

    #[test]
    fn authentic_ciphertext_with_another_nonce_is_rejected() {
        let dishonest = Cipher {
            nonces: keyed(&[2; 32]),
            ..cipher()
        };

        let sealed = dishonest.seal(b"a change");
        assert_eq!(cipher().open(&sealed), Err(OpenError::Unreadable));
    }
}
