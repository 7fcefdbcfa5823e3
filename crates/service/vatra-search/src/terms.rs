//! Index terms for indicator values.
//!
//! An address or network is encoded as its family, prefix length and bytes, so that everything of one length within a
//! network forms a range. Any other value is encoded as a 64-bit hash of its lower-case text, which keeps the term
//! dictionary small enough to stay in memory.

use std::net::IpAddr;

use ipnet::IpNet;
use vatra_protocol::RecordId;
use vatra_schema::observable::{Observable, endpoint};
use xxhash_rust::xxh3::xxh3_64;

/// How an indicator relates to a value that is looked up, from the closest relation to the most distant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// The indicator is the value.
    Exact,
    /// The indicator is a network or domain that contains the value.
    Covers,
    /// The indicator is within the value: an address in a network, a subdomain, or a URL or mailbox on a host.
    Within,
}

/// A value to look up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value(pub(crate) Observable);

impl Value {
    /// Parses a value of any type, which may be defanged. A port is ignored. Text of no recognised type is treated as a file name.
    #[must_use]
    pub fn parse(text: &str) -> Value {
        Value::detect(text).unwrap_or_else(|| Value(Observable::FileName(text.trim().to_owned())))
    }

    pub(crate) fn detect(text: &str) -> Option<Value> {
        Observable::detect(text)
            .or_else(|| endpoint(text).map(|(host, _port)| host))
            .map(Value)
    }

    /// Returns the normalised value, or `None` if its type was not recognised.
    #[must_use]
    pub fn recognised(&self) -> Option<&Observable> {
        match &self.0 {
            Observable::FileName(_) => None,
            value => Some(value),
        }
    }

    /// Returns how `indicator` relates to this value, if at all.
    #[must_use]
    pub fn relation_of(&self, indicator: &Observable) -> Option<Relation> {
        let covers = |outer: &Observable, inner: &Observable| match network_of(outer) {
            Some(network) => inner
                .host()
                .iter()
                .chain([inner])
                .filter_map(network_of)
                .any(|it| network.contains(&it)),
            None => containers(inner)
                .iter()
                .any(|container| encode(container) == encode(outer)),
        };

        if encode(indicator) == encode(&self.0) {
            Some(Relation::Exact)
        } else if covers(indicator, &self.0) {
            Some(Relation::Covers)
        } else if covers(&self.0, indicator) {
            Some(Relation::Within)
        } else {
            None
        }
    }
}

/// Returns the term for `value`.
pub(crate) fn encode(value: &Observable) -> Vec<u8> {
    match network_of(value) {
        Some(network) => encode_address(network.addr(), network.prefix_len()),
        None => [
            &[0],
            &xxh3_64(value.to_string().to_lowercase().as_bytes()).to_le_bytes()[..],
        ]
        .concat(),
    }
}

/// Returns the term for the network of `length` bits that starts at `address`.
///
/// The first [`LENGTH_MARKER_BYTES`] are also indexed on their own, so that a lookup tries only lengths that occur.
pub(crate) fn encode_address(address: IpAddr, length: u8) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [&[4, length], &address.octets()[..]].concat(),
        IpAddr::V6(address) => [&[6, length], &address.octets()[..]].concat(),
    }
}

/// Returns the term for a link to `alert`.
pub(crate) fn encode_link(alert: RecordId) -> Vec<u8> {
    [&[1], &alert.0[..]].concat()
}

/// Number of bytes in which the term of an address or network states its family and prefix length.
pub(crate) const LENGTH_MARKER_BYTES: usize = 2;

/// Returns `value` as a network, if it is an address or a network.
pub(crate) fn network_of(value: &Observable) -> Option<IpNet> {
    match value {
        Observable::Address(address) => Some(IpNet::from(*address)),
        Observable::Network(network) => Some(*network),
        _ => None,
    }
}

/// Returns the host of a URL or mailbox, and all parent domains that have at least two labels.
pub(crate) fn containers(value: &Observable) -> Vec<Observable> {
    let host = match value {
        Observable::Email(address) => address
            .rsplit_once('@')
            .map(|(_, domain)| Observable::Domain(domain.to_owned())),
        _ => value.host(),
    };

    let mut all = Vec::new();
    if let Observable::Domain(name) = host.as_ref().unwrap_or(value) {
        let parents = name
            .match_indices('.')
            .map(|(dot, _)| &name[dot + 1..])
            .filter(|parent| parent.contains('.'));
        all.extend(parents.map(|parent| Observable::Domain(parent.to_owned())));
    }

    all.splice(..0, host);
    all
}
