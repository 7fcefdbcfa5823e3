//! Selection of the addresses at which to dial a sibling.
//!
//! A node announces its internal addresses, encrypted, only to the siblings with which it has no link. Once they have linked,
//! both keep the other's address, so that they find each other again without the uplink.

use std::net::{IpAddr, SocketAddr};

use vatra_protocol::wire::BEACON_ADDRESSES_MAX;

/// Returns whether `address` belongs to a private network: RFC 1918, RFC 6598, RFC 4193 or a link-local range.
pub(crate) fn is_internal(address: &SocketAddr) -> bool {
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => {
            let [first, second, ..] = ip.octets();
            let is_shared = first == 100 && (64..128).contains(&second);
            ip.is_private() || ip.is_link_local() || is_shared
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// Returns the addresses at which to dial a sibling, best first.
///
/// These are the address of its `link`, those that it has `announced`, and the internal ones among those `known` before,
/// which it no longer announces.
pub(crate) fn sibling_addresses(
    link: Option<SocketAddr>,
    announced: &[SocketAddr],
    known: &[SocketAddr],
) -> Vec<SocketAddr> {
    let remembered = known.iter().filter(|address| is_internal(address));
    let remembered = remembered.take(BEACON_ADDRESSES_MAX);

    let mut addresses = Vec::new();
    for address in link.iter().chain(announced).chain(remembered) {
        if !addresses.contains(address) {
            addresses.push(*address);
        }
    }

    // The gateway may not support hairpinning. The sort is stable, so newer addresses stay ahead of older ones.
    addresses.sort_by_key(|address| !is_internal(address));
    addresses.truncate(2 * BEACON_ADDRESSES_MAX);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_address_of_a_sibling_outlasts_its_announcement() {
        let [old, new, gateway, next_gateway] =
            ["10.0.0.1:1", "[fd00::1]:1", "192.0.2.1:1", "192.0.2.1:2"]
                .map(|address| address.parse().unwrap());

        let known = sibling_addresses(None, &[old, gateway], &[]);
        let known = sibling_addresses(None, &[next_gateway], &known);
        assert_eq!(known, [old, next_gateway]);

        let known = sibling_addresses(Some(new), &[gateway], &known);
        assert_eq!(known, [new, old, gateway]);
        assert_eq!(sibling_addresses(Some(new), &[gateway], &known), known);
    }
}
