//! SHA-256 (FIPS 180-4), which every crate takes from here.
//!
//! This wraps `ring`, which TLS needs anyway, and which has vectorised code for processors without SHA instructions.

use std::fmt;

use ring::digest::{Context, SHA256};

/// An incremental SHA-256 computation.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Returns the hash of `data`.
    #[must_use]
    pub fn digest(data: impl AsRef<[u8]>) -> [u8; 32] {
        Sha256::new_with_prefix(data).finalize()
    }

    /// Starts a computation.
    #[must_use]
    pub fn new() -> Sha256 {
        Sha256(Context::new(&SHA256))
    }

    /// Starts a computation with `data`, which is usually a domain-separation label.
    #[must_use]
    pub fn new_with_prefix(data: impl AsRef<[u8]>) -> Sha256 {
        Sha256::new().chain_update(data)
    }

    /// Appends `data` to the message.
    pub fn update(&mut self, data: impl AsRef<[u8]>) {
        self.0.update(data.as_ref());
    }

    /// Appends `data` to the message, in a chain of calls.
    #[must_use]
    pub fn chain_update(mut self, data: impl AsRef<[u8]>) -> Sha256 {
        self.update(data);
        self
    }

    /// Returns the hash of the message.
    #[must_use]
    pub fn finalize(self) -> [u8; 32] {
        let hash = self.0.finish();
        hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_the_example_of_the_standard() {
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let in_parts = Sha256::new_with_prefix("a").chain_update("bc").finalize();

        assert_eq!(hex::encode(Sha256::digest("abc")), expected);
        assert_eq!(hex::encode(in_parts), expected);
    }
}
