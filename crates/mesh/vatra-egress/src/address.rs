//! Classification of hosts and addresses, which prevents server-side request forgery (SSRF).

use std::net::{IpAddr, SocketAddr};

use url::Url;

/// Returns whether `address` is a public internet address (see RFC 6890).
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let is_special = matches!(
                address.octets(),
                [0 | 127 | 224.., ..] | [100, 64..128, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_special || address.is_private() || address.is_link_local())
        }
        // Accept global unicast (2000::/3), except the prefixes that can embed an IPv4 address, such as Teredo and
        // 6to4.
        IpAddr::V6(address) => match address.segments() {
            [0x2001, 0..0x200, ..] | [0x2002, ..] => false,
            [first, ..] => first >> 13 == 1,
        },
    }
}

/// Returns the first of `addresses` that is not public.
///
/// To defeat DNS rebinding, connect to exactly the addresses that were checked.
#[must_use]
pub fn first_private(addresses: &[SocketAddr]) -> Option<IpAddr> {
    addresses
        .iter()
        .map(SocketAddr::ip)
        .find(|address| !is_public(*address))
}

/// Returns whether the URL's host is `localhost`, `127.0.0.1` or `[::1]`.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"))
}

/// Returns the URL's host for name resolution, without the brackets of an IPv6 literal.
#[must_use]
pub fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Returns whether the URL contains a user name or a password.
#[must_use]
pub fn has_credentials(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

#[cfg(test)]
mod tests {
    #[test]
    fn private_and_special_addresses_are_not_public() {
        let is_public = |text: &str| super::is_public(text.parse().unwrap());
        assert!(
            ["203.0.113.7", "100.128.0.1", "2001:db8::1"]
                .into_iter()
                .all(is_public)
        );
        let private = "127.0.0.1 0.0.0.0 10.1.2.3 172.16.0.1 169.254.1.1 100.64.0.1 ::1 :: fd00::1 fe80::1 ::ffff:10.1.2.3";
        assert_eq!(private.split(' ').find(|address| is_public(address)), None);
    }
}
