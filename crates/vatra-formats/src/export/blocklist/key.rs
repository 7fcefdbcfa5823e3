//! Compact sort keys for blocklist entries. In byte order, an entry directly precedes those that it covers.
//!
//! A key is a tag followed by the address and prefix length of a network, by the labels of a domain name from the top
//! down, or by the text of another value.

use core::net::IpAddr;

use ipnet::IpNet;
use vatra_model::observable::{HashAlgorithm, Observable};

const IPV4: u8 = 0;
const IPV6: u8 = 1;
const DOMAIN: u8 = 2;
const URL: u8 = 3;
const HASH: u8 = 4;

/// Appends the key of `value`. E-mail addresses and file names have none.
pub(super) fn encode(value: &Observable, keys: &mut Vec<u8>) {
    match (value, value.network()) {
        (_, Some(IpNet::V4(net))) => keys.extend(
            [IPV4]
                .into_iter()
                .chain(net.addr().octets())
                .chain([net.prefix_len()]),
        ),
        (_, Some(IpNet::V6(net))) => keys.extend(
            [IPV6]
                .into_iter()
                .chain(net.addr().octets())
                .chain([net.prefix_len()]),
        ),
        (Observable::Domain(name), _) => {
            keys.push(DOMAIN);
            for label in name.rsplit('.') {
                keys.extend(label.bytes().chain([b'.']));
            }
        }
        (Observable::Url(url), _) => keys.extend([URL].into_iter().chain(url.bytes())),
        (Observable::Hash(algorithm, hash), _) => {
            keys.extend([HASH, *algorithm as u8].into_iter().chain(hash.bytes()))
        }
        _ => {}
    }
}

pub(super) fn decode(key: &[u8]) -> Option<Observable> {
    let text = |bytes| std::str::from_utf8(bytes).ok();
    Some(match key {
        [DOMAIN, labels @ .., b'.'] => {
            Observable::Domain(Vec::from_iter(text(labels)?.rsplit('.')).join("."))
        }
        [URL, url @ ..] => Observable::Url(text(url)?.to_owned()),
        [HASH, algorithm, hash @ ..] => {
            let algorithm = HashAlgorithm::ALL
                .into_iter()
                .find(|known| *known as u8 == *algorithm)?;
            Observable::Hash(algorithm, text(hash)?.to_owned())
        }
        _ => network(key)?.into(),
    })
}

/// Returns whether blocking the value of `outer` also blocks the value of `inner`.
pub(super) fn covers(outer: &[u8], inner: &[u8]) -> bool {
    match (network(outer), network(inner)) {
        (Some(outer), Some(inner)) => outer.contains(&inner),
        _ => outer == inner || (outer.first() == Some(&DOMAIN) && inner.starts_with(outer)),
    }
}

fn network(key: &[u8]) -> Option<IpNet> {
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
