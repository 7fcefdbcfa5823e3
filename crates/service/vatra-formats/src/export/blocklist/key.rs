//! Compact sort keys for blocklist entries. In byte order, an entry directly precedes those that it covers.
//!
//! A key is a tag followed by the address and prefix length of a network, by the labels of a domain name from the top
//! down, or by the text of another value.

use core::net::IpAddr;
use std::fmt;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use vatra_schema::observable::{HashAlgorithm, Observable};

pub(super) const IPV4: u8 = 0;
pub(super) const IPV6: u8 = 1;
pub(super) const DOMAIN: u8 = 2;
pub(super) const URL: u8 = 3;
pub(super) const MD5: u8 = 4;
pub(super) const SHA1: u8 = 5;
pub(super) const SHA256: u8 = 6;
/// The tag of text that is not a valid value.
const INVALID: u8 = 7;
pub(super) const ALL: RangeInclusive<u8> = IPV4..=INVALID;

/// Maximum number of characters of an invalid value that are kept.
const INVALID_CHARS_MAX: usize = 256;

/// Returns the key of `value`, or `None` if no file lists values of its type.
pub(super) fn encode(value: &Observable) -> Option<Vec<u8>> {
    let tagged = |tag: u8, text: &str| [&[tag], text.as_bytes()].concat();

    Some(match value {
        Observable::Domain(name) => {
            let mut key = vec![DOMAIN];
            for label in name.rsplit('.') {
                key.extend(label.bytes());
                key.push(b'.');
            }
            key
        }
        Observable::Url(url) => tagged(URL, url),
        Observable::Hash(HashAlgorithm::Md5, hash) => tagged(MD5, hash),
        Observable::Hash(HashAlgorithm::Sha1, hash) => tagged(SHA1, hash),
        Observable::Hash(HashAlgorithm::Sha256, hash) => tagged(SHA256, hash),
        _ => match value.network()? {
            IpNet::V4(net) => [&[IPV4][..], &net.addr().octets(), &[net.prefix_len()]].concat(),
            IpNet::V6(net) => [&[IPV6][..], &net.addr().octets(), &[net.prefix_len()]].concat(),
        },
    })
}

pub(super) fn encode_invalid(text: &str) -> Vec<u8> {
    let text = String::from_iter(text.chars().take(INVALID_CHARS_MAX));
    [&[INVALID], text.as_bytes()].concat()
}

/// Writes the value of a key.
pub(super) struct Text<'a>(pub(super) &'a [u8]);

impl fmt::Display for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(network) = network(self.0) {
            return Observable::from(network).fmt(f);
        }

        let text = String::from_utf8_lossy(&self.0[1..]);
        if self.0[0] != DOMAIN {
            return f.write_str(&text);
        }

        for (index, label) in text.rsplit_terminator('.').enumerate() {
            if index > 0 {
                f.write_str(".")?;
            }
            f.write_str(label)?;
        }
        Ok(())
    }
}

/// Returns whether blocking the value of `outer` also blocks the value of `inner`.
pub(super) fn covers(outer: &[u8], inner: &[u8]) -> bool {
    match (network(outer), network(inner)) {
        (Some(outer), Some(inner)) => outer.contains(&inner),
        _ => outer == inner || (outer.first() == Some(&DOMAIN) && inner.starts_with(outer)),
    }
}

pub(super) fn network(key: &[u8]) -> Option<IpNet> {
    match key {
        [IPV4, octets @ .., bits] => {
            IpNet::new(IpAddr::from(<[u8; 4]>::try_from(octets).ok()?), *bits).ok()
        }
        [IPV6, octets @ .., bits] => {
            IpNet::new(IpAddr::from(<[u8; 16]>::try_from(octets).ok()?), *bits).ok()
        }
        _ => None,
    }
}
