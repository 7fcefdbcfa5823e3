//! Beacons: signed link-state announcements that describe a node, its links and its log heights.

use core::net::SocketAddr;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::{Decode, Encode};

use crate::codec::{self, DecodeError};
use crate::ids::{Incarnation, LogId, NodeKey};
use crate::keys::{LABEL_BEACON, Public, Secret, SignatureBytes, VerifyError};
use crate::time::WallMs;

/// Maximum number of addresses of each kind in one beacon.
pub const BEACON_ADDRESSES_MAX: usize = 4;
/// Maximum number of siblings for which one beacon has sealed addresses.
pub const BEACON_SIBLINGS_MAX: usize = 16;

/// A node's announcement of its neighbours and its replication state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Beacon {
    /// Key of the announcing node.
    pub node: NodeKey,
    /// Incarnation of the node's store.
    pub incarnation: Incarnation,
    /// Start time of that incarnation, used to order incarnations.
    pub opened: WallMs,
    /// Number of times the node has started in this incarnation. Together with `counter`, it orders beacons.
    pub boot: u64,
    /// Number of beacons since the node started.
    pub counter: u64,
    /// The node's wall-clock time.
    pub clock: WallMs,
    /// Number of the node's current charter epoch.
    pub charter_epoch: u64,
    /// First 8 bytes of that epoch's hash, which distinguish conflicting epochs with the same number.
    pub charter_hash: [u8; 8],
    /// First 8 bytes of the charter's state hash. A neighbour with a different hash sends the node its charter.
    pub charter_state: [u8; 8],
    /// Addresses of the node as observed by its peers. At most [`BEACON_ADDRESSES_MAX`].
    pub addresses: Vec<SocketAddr>,
    /// Addresses of the node's network interfaces, which only the other nodes of its site dial. At most
    /// [`BEACON_ADDRESSES_MAX`]. Every member can read them, so this version sends [`Appended::sealed_addresses`] instead.
    pub lan_addresses: Vec<SocketAddr>,
    /// The node's active links.
    pub neighbours: Vec<Neighbour>,
    /// Whether the node's store accepts writes.
    pub writable: bool,
    /// Whether the node's store was lost or replaced, and has not caught up since.
    pub recovering: bool,
    /// The node's software version. Only the first [`crate::limits::SOFTWARE_BYTES_MAX`] characters are shown.
    pub software: String,
    /// Hash of the node's full frontier.
    pub frontier_hash: [u8; 32],
    /// Heights of all logs if `complete` is set, and otherwise of the node's current log, the logs that changed
    /// recently, and a rotating selection of the others.
    pub heights: Vec<(LogId, u64)>,
    /// Whether `heights` lists all the node's logs.
    pub complete: bool,
    /// The node's encoded certificate. Always present in this version.
    pub certificate: Option<Vec<u8>>,
    /// The fields that a beacon may lack.
    pub appended: Appended,
}

/// The fields at the end of a beacon, which a node of version 0.4.0 relays without reading them.
///
/// A field is omitted if it and all later ones are empty. One that is malformed or too long counts as empty, with all later
/// ones: rejecting the beacon would blame the relay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Appended {
    /// The node's maintenance window.
    pub window: Option<Window>,
    /// The addresses of the node's network interfaces, encrypted once for each sibling with which it has no link. At most
    /// [`BEACON_SIBLINGS_MAX`].
    pub sealed_addresses: Vec<Vec<u8>>,
}

/// An announced absence of a node, or of its whole site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Window {
    /// The end, by the clock of the announcing node.
    pub until: WallMs,
    /// Whether the window covers all nodes of the site.
    pub is_for_site: bool,
}

impl Encode for Appended {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
        let has_addresses = !self.sealed_addresses.is_empty();
        if self.window.is_some() || has_addresses {
            self.window.encode(encoder)?;
        }
        if has_addresses {
            self.sealed_addresses.encode(encoder)?;
        }
        Ok(())
    }
}

impl<Context> Decode<Context> for Appended {
    fn decode<D: Decoder<Context = Context>>(
        decoder: &mut D,
    ) -> Result<Appended, bincode::error::DecodeError> {
        let Ok(window) = Decode::decode(decoder) else {
            return Ok(Appended::default());
        };

        let mut sealed_addresses = Vec::<Vec<u8>>::decode(decoder).unwrap_or_default();
        if sealed_addresses.len() > BEACON_SIBLINGS_MAX {
            sealed_addresses = Vec::new();
        }

        Ok(Appended {
            window,
            sealed_addresses,
        })
    }
}

bincode::impl_borrow_decode!(Appended);

/// An active link, as measured by the announcing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Neighbour {
    /// Key of the peer.
    pub node: NodeKey,
    /// Round-trip time in milliseconds.
    pub rtt_ms: u32,
    /// Cost class: 0 for LAN, 1 for WAN, 2 for metered. Any other value counts as metered.
    pub cost: u8,
}

/// An encoded beacon with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SignedBeacon {
    /// Encoded [`Beacon`], including any fields that a later version has appended.
    pub body: Vec<u8>,
    /// The node's signature over [`LABEL_BEACON`] and the body.
    pub signature: SignatureBytes,
}

impl SignedBeacon {
    /// Signs a beacon.
    #[must_use]
    pub fn sign(beacon: &Beacon, secret: &Secret) -> SignedBeacon {
        let body = codec::encode(beacon);
        let signature = secret.sign(LABEL_BEACON, &body);
        SignedBeacon { body, signature }
    }

    /// Decodes the beacon. The result is untrusted until [`SignedBeacon::verify`] succeeds.
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the body is malformed.
    pub fn beacon(&self) -> Result<Beacon, DecodeError> {
        codec::decode_extensible(&self.body, "a beacon")
    }

    /// Verifies the node's signature.
    ///
    /// # Errors
    /// Returns a [`VerifyError`] if the signature is invalid.
    pub fn verify(&self, key: &Public) -> Result<(), VerifyError> {
        key.verify(LABEL_BEACON, &self.body, &self.signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window = Window {
        until: WallMs(250),
        is_for_site: true,
    };

    fn decode(bytes: &[u8]) -> Appended {
        codec::decode_extensible(bytes, "appended fields").expect("they are never invalid")
    }

    #[test]
    fn empty_fields_at_the_end_are_not_written() {
        for (window, sealed_addresses, bytes) in [
            (None, vec![], &[][..]),
            (Some(WINDOW), vec![], &[1, 250, 1]),
            (None, vec![vec![7, 8]], &[0, 1, 2, 7, 8]),
            (Some(WINDOW), vec![vec![7]], &[1, 250, 1, 1, 1, 7]),
        ] {
            let appended = Appended {
                window,
                sealed_addresses,
            };
            assert_eq!(codec::encode(&appended), bytes);
            assert_eq!(decode(bytes), appended);
        }
    }

    #[test]
    fn malformed_or_long_field_counts_as_empty() {
        assert_eq!(decode(&[1, 250]), Appended::default());
        assert_eq!(decode(b"later"), Appended::default());
        assert_eq!(decode(&[1, 250, 1, 9]).window, Some(WINDOW));

        for (count, kept) in [
            (BEACON_SIBLINGS_MAX, BEACON_SIBLINGS_MAX),
            (BEACON_SIBLINGS_MAX + 1, 0),
        ] {
            let appended = Appended {
                window: None,
                sealed_addresses: vec![vec![7]; count],
            };
            let decoded = decode(&codec::encode(&appended));
            assert_eq!(decoded.sealed_addresses.len(), kept);
        }
    }
}
