//! Passphrase encryption of keys, using scrypt (RFC 7914) with N = 2^17, r = 8 and p = 1. Each guess costs 128 MiB of
//! memory.

use zeroize::Zeroizing;

use crate::cipher::Cipher;

/// Encrypts `secret` under a passphrase, and returns the salt followed by the ciphertext. `salt` must be random.
#[must_use]
pub fn encrypt(secret: &[u8; 32], passphrase: &str, salt: &[u8; 16]) -> Vec<u8> {
    [&salt[..], &cipher(passphrase, salt).seal(secret)].concat()
}

/// Decrypts the output of [`encrypt`]. Returns `None` if the passphrase is wrong or the data is corrupt.
#[must_use]
pub fn decrypt(encrypted: &[u8], passphrase: &str) -> Option<[u8; 32]> {
    let (salt, sealed) = encrypted.split_first_chunk()?;
    Zeroizing::new(cipher(passphrase, salt).open(sealed).ok()?)[..]
        .try_into()
        .ok()
}

fn cipher(passphrase: &str, salt: &[u8; 16]) -> Cipher {
    let mut key = Zeroizing::new([0; 32]);
    let cost = scrypt::Params::new(17, 8, 1).expect("valid scrypt parameters");
    scrypt::scrypt(passphrase.as_bytes(), salt, &cost, &mut *key)
        .expect("32 bytes are a valid length");
    Cipher::derive(salt, &key, "vatra passphrase v1")
}
