//! Values that are valid, but that would disrupt a network if they were blocked.

use core::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use vatra_schema::observable::{HashAlgorithm, Observable};

/// Shortest IPv4 prefix that may be blocked.
const IPV4_PREFIX_MIN: u8 = 16;
/// Shortest IPv6 prefix that may be blocked.
const IPV6_PREFIX_MIN: u8 = 32;

const fn v4(a: u8, b: u8, c: u8, bits: u8) -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, 0), bits))
}

const fn v6(first: u16, bits: u8) -> IpNet {
    IpNet::V6(Ipv6Net::new_assert(
        Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0),
        bits,
    ))
}

/// The IANA special-purpose ranges (RFC 6890) except those for documentation, and all IPv6 outside global unicast.
const SPECIAL_RANGES: &[(IpNet, &str)] = &[
    (v4(10, 0, 0, 8), "private range"),
    (v4(100, 64, 0, 10), "private range"),
    (v4(172, 16, 0, 12), "private range"),
    (v4(192, 168, 0, 16), "private range"),
    (v6(0xfc00, 7), "private range"),
    (v4(127, 0, 0, 8), "loopback range"),
    (
        IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128)),
        "loopback range",
    ),
    (v4(169, 254, 0, 16), "link-local range"),
    (v6(0xfe80, 10), "link-local range"),
    (v4(224, 0, 0, 4), "multicast range"),
    (v6(0xff00, 8), "multicast range"),
    (v4(0, 0, 0, 8), "reserved range"),
    (v4(192, 0, 0, 24), "reserved range"),
    (v4(192, 88, 99, 24), "reserved range"),
    (v4(198, 18, 0, 15), "reserved range"),
    (v4(240, 0, 0, 4), "reserved range"),
    (v6(0, 3), "reserved range"),
    (v6(0x2001, 23), "reserved range"),
    (v6(0x4000, 2), "reserved range"),
    (v6(0x8000, 1), "reserved range"),
];

/// Top-level domains for local networks and for the DNS itself.
const LOCAL_DOMAINS: &[&str] = &[
    "arpa",
    "corp",
    "home",
    "internal",
    "intranet",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
];
/// Domains of large hosting providers that are not public suffixes themselves, but have some below them.
const PROVIDER_DOMAINS: &[&str] = &[
    "amazonaws.com",
    "azure.com",
    "core.windows.net",
    "googleusercontent.com",
    "windows.net",
];
/// Reserved top-level domains (RFC 6761), which the Public Suffix List omits.
const RESERVED_DOMAINS: &[&str] = &["example", "invalid", "test"];

/// Returns the reason why `value` must not be blocked, if there is one.
pub(crate) fn hazard(value: &Observable) -> Option<&'static str> {
    match value {
        Observable::Address(_) | Observable::Network(_) => {
            let network = value.network()?;
            let prefix_min = if network.addr().is_ipv4() {
                IPV4_PREFIX_MIN
            } else {
                IPV6_PREFIX_MIN
            };
            if network.prefix_len() < prefix_min {
                return Some("very wide prefix");
            }

            let overlaps = |range: &IpNet| range.contains(&network) || network.contains(range);
            SPECIAL_RANGES
                .iter()
                .find(|(range, _)| overlaps(range))
                .map(|(_, reason)| *reason)
        }
        Observable::Domain(name) if LOCAL_DOMAINS.contains(&top_level(name)) => Some("local name"),
        // A listed name also blocks its subdomains, which may all be public suffixes, as in `*.sch.uk`.
        Observable::Domain(name) => {
            let is_suffix = |name: &str| psl::domain(name.as_bytes()).is_none();
            let covers_suffix = is_suffix(name)
                || is_suffix(&format!("x.{name}"))
                || PROVIDER_DOMAINS.contains(&name.as_str());
            covers_suffix.then_some("public suffix")
        }
        Observable::Url(_) => url_hazard(value, &value.host()?),
        Observable::Hash(algorithm, hash) => {
            let of_empty_file = match algorithm {
                HashAlgorithm::Md5 => "d41d8cd98f00b204e9800998ecf8427e",
                HashAlgorithm::Sha1 => "da39a3ee5e6b4b0d3255bfef95601890afd80709",
                HashAlgorithm::Sha256 => {
                    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
                }
                _ => return None,
            };
            (hash == of_empty_file).then_some("hash of the empty file")
        }
        Observable::Email(_) | Observable::FileName(_) => None,
    }
}

/// Like [`hazard`], for a URL whose `host` has already been parsed.
pub(crate) fn url_hazard(url: &Observable, host: &Observable) -> Option<&'static str> {
    // A page can be served directly from a public suffix, such as that of a storage service.
    hazard(host).filter(|reason| !is_page(url) || *reason != "public suffix")
}

/// Returns whether `value` is a URL with a path or a query, as opposed to the root of a site.
pub(crate) fn is_page(value: &Observable) -> bool {
    let Observable::Url(url) = value else {
        return false;
    };
    url.splitn(4, '/')
        .nth(3)
        .is_some_and(|path| !path.is_empty() && !path.starts_with('#'))
}

/// Returns the last label of a domain name.
pub(crate) fn top_level(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

/// Returns whether a name ends in a top-level domain that exists or is reserved.
pub(crate) fn has_known_suffix(name: &str) -> bool {
    [LOCAL_DOMAINS, RESERVED_DOMAINS]
        .iter()
        .any(|list| list.contains(&top_level(name)))
        || psl::suffix(name.as_bytes()).is_some_and(|suffix| suffix.is_known())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_of_public_suffixes_and_internal_names_are_hazards() {
        let reason = |name: &str| hazard(&Observable::Domain(name.to_owned()));
        assert_eq!(
            ["sch.uk", "kawasaki.jp", "amazonaws.com"].map(reason),
            [Some("public suffix"); 3]
        );
        assert_eq!(
            ["dc.corp", "ad.lan", "router.home"].map(reason),
            [Some("local name"); 3]
        );
        assert_eq!(
            ["bad.example", "bad.github.io", "bad.com"].map(reason),
            [None; 3]
        );
    }
}
