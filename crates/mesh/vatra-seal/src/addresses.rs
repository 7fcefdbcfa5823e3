//! Encryption of a node's internal addresses for one of its siblings.
//!
//! The key comes from an X25519 exchange between the two node keys. A sealing key would not do: a relay has none, and the
//! member's other sites have the same one.

use core::net::SocketAddr;

use vatra_protocol::wire::BEACON_ADDRESSES_MAX;
use vatra_protocol::{NodeKey, Secret, codec};
use zeroize::Zeroizing;

use crate::cipher::Cipher;

/// Size of the longest list: its length, and for each IPv6 address a tag, 16 bytes and a port of three.
const PADDED_BYTES: usize = 1 + BEACON_ADDRESSES_MAX * 20;

/// Encrypts the first [`BEACON_ADDRESSES_MAX`] `addresses` for `recipient`. Returns `None` if that is no valid key.
///
/// The result always has 110 bytes, and is the same for equal inputs.
#[must_use]
pub fn seal(sender: &Secret, recipient: &NodeKey, addresses: &[SocketAddr]) -> Option<Vec<u8>> {
    let listed = Vec::from_iter(addresses.iter().copied().take(BEACON_ADDRESSES_MAX));
    let mut plain = codec::encode(&listed);
    plain.resize(PADDED_BYTES, 0);

    let shared = Zeroizing::new(sender.shared_secret(recipient)?);
    Some(cipher(&shared, &sender.node_key(), recipient).seal(&plain))
}

/// Returns the addresses in the first of `sealed` that `sender` has encrypted for `recipient`, or none.
#[must_use]
pub fn open(recipient: &Secret, sender: &NodeKey, sealed: &[Vec<u8>]) -> Vec<SocketAddr> {
    let Some(shared) = recipient.shared_secret(sender).map(Zeroizing::new) else {
        return Vec::new();
    };

    let cipher = cipher(&shared, sender, &recipient.node_key());
    let Some(plain) = sealed.iter().find_map(|it| cipher.open(it).ok()) else {
        return Vec::new();
    };

    let mut addresses: Vec<SocketAddr> =
        codec::decode_extensible(&plain, "addresses").unwrap_or_default();
    addresses.truncate(BEACON_ADDRESSES_MAX);
    addresses
}

/// Derives the cipher for one direction.
fn cipher(shared: &[u8; 32], sender: &NodeKey, recipient: &NodeKey) -> Cipher {
    let salt = [sender.0, recipient.0].concat();
    Cipher::derive(&salt, shared, "vatra addresses v1")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets() -> [Secret; 3] {
        [1, 2, 3].map(|seed| Secret::from_seed(&[seed; 32]))
    }

    #[test]
    fn only_the_recipient_reads_the_addresses() {
        let [sender, sibling, stranger] = secrets();
        let addresses = ["10.0.1.2:4100".parse().unwrap()];
        let sealed = [seal(&sender, &sibling.node_key(), &addresses).unwrap()];

        assert_eq!(open(&sibling, &sender.node_key(), &sealed), addresses);
        assert_eq!(open(&stranger, &sender.node_key(), &sealed), []);
        assert_eq!(open(&sender, &sibling.node_key(), &sealed), []);
        assert_eq!(seal(&sender, &NodeKey([0; 32]), &addresses), None);
    }

    #[test]
    fn size_reveals_nothing_and_fits_the_longest_list() {
        let [sender, sibling, _] = secrets();
        let longest = ["[fd00::1]:65535".parse().unwrap(); BEACON_ADDRESSES_MAX];

        for addresses in [&longest[..1], &longest] {
            let sealed = seal(&sender, &sibling.node_key(), addresses).unwrap();
            assert_eq!(sealed.len(), 110);
            assert_eq!(open(&sibling, &sender.node_key(), &[sealed]), addresses);
        }
    }
}
