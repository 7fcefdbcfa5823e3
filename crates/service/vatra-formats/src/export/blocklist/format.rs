//! The files of the indicator feed.

use std::ops::RangeInclusive;

use super::key;

/// A file of the indicator feed. Unless stated otherwise, it has one value per line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    /// Addresses and networks of both families.
    Ip,
    /// IPv4 addresses and networks.
    Ipv4,
    /// IPv6 addresses and networks.
    Ipv6,
    /// Domain names. Each includes its subdomains.
    Domain,
    /// URLs.
    Url,
    /// MD5 hashes.
    Md5,
    /// SHA-1 hashes.
    Sha1,
    /// SHA-256 hashes.
    Sha256,
    /// A DNS response policy zone with the domain names.
    Rpz,
    /// A policy zone that also has the addresses, as `rpz-ip` triggers.
    RpzWithAddresses,
    /// An nftables script that replaces the contents of the sets `blocked_v4` and `blocked_v6` in `table inet vatra`
    /// (`vatra_exercise` for exercises).
    Nftables,
    /// IntelMQ events, one flat JSON object per line.
    Intelmq,
    /// A JSON report of the values that the other files exclude, with the reasons.
    Excluded,
}

impl Format {
    /// All formats with their file names.
    pub const FILES: [(&'static str, Format); 13] = [
        ("ip.txt", Format::Ip),
        ("ipv4.txt", Format::Ipv4),
        ("ipv6.txt", Format::Ipv6),
        ("domain.txt", Format::Domain),
        ("url.txt", Format::Url),
        ("md5.txt", Format::Md5),
        ("sha1.txt", Format::Sha1),
        ("sha256.txt", Format::Sha256),
        ("rpz.zone", Format::Rpz),
        ("rpz-with-addresses.zone", Format::RpzWithAddresses),
        ("nftables.nft", Format::Nftables),
        ("intelmq.json", Format::Intelmq),
        ("excluded.json", Format::Excluded),
    ];

    /// Returns the format of a file name such as `ip.txt`.
    #[must_use]
    pub fn from_file_name(name: &str) -> Option<Format> {
        Format::FILES
            .into_iter()
            .find(|(candidate, _)| *candidate == name)
            .map(|(_, format)| format)
    }

    /// Returns the value of the `Content-Type` header.
    #[must_use]
    pub fn media_type(self) -> &'static str {
        match self {
            Format::Rpz | Format::RpzWithAddresses => "text/dns",
            Format::Intelmq => "application/x-ndjson",
            Format::Excluded => "application/json",
            _ => "text/plain; charset=utf-8",
        }
    }

    /// Returns whether the file can have values of any age: hashes, or values that are too old to be listed.
    #[must_use]
    pub fn has_old_values(self) -> bool {
        *self.tags().end() > key::URL
    }

    pub(super) fn is_zone(self) -> bool {
        matches!(self, Format::Rpz | Format::RpzWithAddresses)
    }

    /// Returns the tags of the keys that the file covers.
    pub(super) fn tags(self) -> RangeInclusive<u8> {
        match self {
            Format::Ip | Format::Nftables => key::IPV4..=key::IPV6,
            Format::Ipv4 => key::IPV4..=key::IPV4,
            Format::Ipv6 => key::IPV6..=key::IPV6,
            Format::Domain | Format::Rpz => key::DOMAIN..=key::DOMAIN,
            Format::RpzWithAddresses => key::IPV4..=key::DOMAIN,
            Format::Url => key::URL..=key::URL,
            Format::Md5 => key::MD5..=key::MD5,
            Format::Sha1 => key::SHA1..=key::SHA1,
            Format::Sha256 => key::SHA256..=key::SHA256,
            Format::Intelmq | Format::Excluded => key::ALL,
        }
    }
}
