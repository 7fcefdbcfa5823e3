//! Typed indicator values: validation and normalisation of addresses, networks, domains, URLs, e-mail addresses, hashes
//! and file names.
//!
//! Two spellings of one value normalise to the same [`Observable`], so values can be compared, indexed and written to
//! blocklists. These rules apply to local input only. A replicated indicator can have any value, so readers parse it
//! again instead of trusting it.

mod defanging;
mod indicator;
#[cfg(test)]
mod tests;

use core::net::IpAddr;
use std::fmt;

use email_address::EmailAddress;
use idna::AsciiDenyList;
pub use ipnet::IpNet;
use url::{Host, Url};

use crate::fields::PATTERN_BYTES_MAX;
pub use defanging::{defang, refang};
pub use indicator::endpoint;
pub(crate) use indicator::normalize_all;

/// Maximum length of a domain name in its ASCII form (RFC 1035 section 2.3.4).
const DOMAIN_BYTES_MAX: usize = 253;
/// Maximum length of one label of a domain name.
const LABEL_BYTES_MAX: usize = 63;
/// Common file name extensions that are not top-level domains.
const FILE_EXTENSIONS: &[&str] = &[
    "apk", "bat", "bin", "cmd", "dat", "dll", "doc", "docm", "docx", "elf", "exe", "hta", "htm",
    "html", "iso", "jar", "jpg", "js", "lnk", "msi", "pdf", "php", "png", "ps1", "rar", "rtf",
    "scr", "sys", "tmp", "txt", "vbs", "xls", "xlsm", "xlsx",
];

/// A valid value in its normal form, which [`Display`](fmt::Display) writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Observable {
    /// An IP address. An IPv4-mapped IPv6 address becomes an IPv4 address.
    Address(IpAddr),
    /// An IP network of more than one address, without host bits.
    Network(IpNet),
    /// A domain name of two or more lower-case A-labels (UTS 46), without a trailing dot.
    Domain(String),
    /// A URL as the WHATWG URL Standard serialises it. Its host is an address or a domain name.
    Url(String),
    /// An e-mail address in lower case.
    Email(String),
    /// The hash of a file in lower-case hexadecimal.
    Hash(HashAlgorithm, String),
    /// The name or path of a file.
    FileName(String),
}

/// Algorithm of a file hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HashAlgorithm {
    /// MD5.
    Md5,
    /// SHA-1.
    Sha1,
    /// SHA-224.
    Sha224,
    /// SHA-256.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
    /// SHA3-256.
    Sha3_256,
    /// SHA3-512.
    Sha3_512,
}

impl HashAlgorithm {
    /// All algorithms. Of two with the same length, the more common one comes first.
    pub const ALL: [HashAlgorithm; 8] = [
        Self::Md5,
        Self::Sha1,
        Self::Sha224,
        Self::Sha256,
        Self::Sha384,
        Self::Sha512,
        Self::Sha3_256,
        Self::Sha3_512,
    ];

    /// Returns the indicator type, such as `sha256`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Md5 => "md5",
            Self::Sha1 => "sha1",
            Self::Sha224 => "sha224",
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
            Self::Sha3_256 => "sha3-256",
            Self::Sha3_512 => "sha3-512",
        }
    }

    /// Returns the number of hexadecimal digits of a hash.
    #[must_use]
    pub fn digits(self) -> usize {
        match self {
            Self::Md5 => 32,
            Self::Sha1 => 40,
            Self::Sha224 => 56,
            Self::Sha256 | Self::Sha3_256 => 64,
            Self::Sha384 => 96,
            Self::Sha512 | Self::Sha3_512 => 128,
        }
    }
}

/// The syntax that an indicator type requires of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// An IPv4 or IPv6 address or network.
    Ip,
    /// A domain name.
    Domain,
    /// A URL.
    Url,
    /// An e-mail address.
    Email,
    /// A file hash.
    Hash(HashAlgorithm),
    /// A file name.
    FileName,
}

impl ValueType {
    /// Parses a value of this type, which may be defanged or padded. Returns `None` if it is invalid.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<Observable> {
        let text = trim(text)?;
        // A file name can contain brackets, so it counts as defanged only if it has the usual mark.
        let text = if self == ValueType::FileName && !text.contains("[.]") {
            text.into()
        } else {
            refang(text)
        };
        match self {
            ValueType::Ip => ip(&text),
            ValueType::Domain => {
                domain(text.strip_prefix("*.").unwrap_or(&text)).map(Observable::Domain)
            }
            ValueType::Url => url(&text),
            ValueType::Email => email(&text),
            ValueType::Hash(algorithm) => hash(algorithm, &text),
            ValueType::FileName => {
                (!text.contains(char::is_control)).then(|| Observable::FileName(text.into_owned()))
            }
        }
    }
}

impl Observable {
    /// Parses one whole value of unknown type, which may be defanged or padded.
    ///
    /// Never returns a file name. The algorithm of a hash follows from its length.
    #[must_use]
    pub fn detect(text: &str) -> Option<Observable> {
        let text = refang(trim(text)?);
        let text = &*text;
        if let Some((before, after)) = text.split_once('/') {
            // A network with an invalid prefix length is not a URL.
            let is_network =
                before.parse::<IpAddr>().is_ok() && after.bytes().all(|byte| byte.is_ascii_digit());
            return if is_network { ip(text) } else { url(text) };
        }

        if text.contains('@') {
            return email(text);
        }

        let is_name = |name: &String| {
            name.rsplit('.')
                .next()
                .is_some_and(|last| !FILE_EXTENSIONS.contains(&last))
        };
        ip(text)
            .or_else(|| {
                HashAlgorithm::ALL
                    .into_iter()
                    .find_map(|algorithm| hash(algorithm, text))
            })
            .or_else(|| {
                domain(text.strip_prefix("*.").unwrap_or(text))
                    .filter(is_name)
                    .map(Observable::Domain)
            })
    }

    /// Returns the canonical indicator type. As in STIX, a network has the type of its addresses.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self {
            Observable::Address(IpAddr::V4(_)) | Observable::Network(IpNet::V4(_)) => "ipv4-addr",
            Observable::Address(IpAddr::V6(_)) | Observable::Network(IpNet::V6(_)) => "ipv6-addr",
            Observable::Domain(_) => "domain",
            Observable::Url(_) => "url",
            Observable::Email(_) => "email",
            Observable::Hash(algorithm, _) => algorithm.as_str(),
            Observable::FileName(_) => "filename",
        }
    }

    /// Returns the syntax of the value.
    #[must_use]
    pub fn value_type(&self) -> ValueType {
        match self {
            Observable::Address(_) | Observable::Network(_) => ValueType::Ip,
            Observable::Domain(_) => ValueType::Domain,
            Observable::Url(_) => ValueType::Url,
            Observable::Email(_) => ValueType::Email,
            Observable::Hash(algorithm, _) => ValueType::Hash(*algorithm),
            Observable::FileName(_) => ValueType::FileName,
        }
    }

    /// Returns the address or domain name of a URL, or `None` for any other value.
    #[must_use]
    pub fn host(&self) -> Option<Observable> {
        let Observable::Url(text) = self else {
            return None;
        };
        host(Url::parse(text).ok()?.host_str()?)
    }

    /// Returns a network, or an address as the network that contains only itself.
    #[must_use]
    pub fn network(&self) -> Option<IpNet> {
        match self {
            Observable::Address(address) => Some(IpNet::from(*address)),
            Observable::Network(network) => Some(*network),
            _ => None,
        }
    }
}

impl From<IpNet> for Observable {
    fn from(network: IpNet) -> Observable {
        match network.prefix_len() == network.max_prefix_len() {
            true => Observable::Address(network.addr()),
            false => Observable::Network(network.trunc()),
        }
    }
}

impl fmt::Display for Observable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Observable::Address(address) => address.fmt(f),
            Observable::Network(network) => network.fmt(f),
            Observable::Domain(text)
            | Observable::Url(text)
            | Observable::Email(text)
            | Observable::Hash(_, text)
            | Observable::FileName(text) => f.pad(text),
        }
    }
}

/// Removes the whitespace and zero-width characters that copying leaves around a value. Returns `None` if the rest is
/// empty or too long.
fn trim(text: &str) -> Option<&str> {
    let text = text.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{feff}')
    });
    (1..=PATTERN_BYTES_MAX)
        .contains(&text.len())
        .then_some(text)
}

fn ip(text: &str) -> Option<Observable> {
    // The standard library parses the address, because it rejects leading zeros, which some tools read as octal.
    let Some((address, bits)) = text.split_once('/') else {
        return Some(Observable::Address(
            text.parse::<IpAddr>().ok()?.to_canonical(),
        ));
    };

    let network = IpNet::new(address.parse().ok()?, bits.parse().ok()?)
        .ok()?
        .trunc();
    let address = network.addr().to_canonical();
    let mapping_bits = if address == network.addr() { 0 } else { 96 };
    Some(
        IpNet::new(address, network.prefix_len().checked_sub(mapping_bits)?)
            .ok()?
            .into(),
    )
}

fn domain(text: &str) -> Option<String> {
    // A character takes at most four bytes, so longer text is rejected without converting it.
    if text.len() > 4 * DOMAIN_BYTES_MAX {
        return None;
    }

    let ascii = idna::domain_to_ascii_cow(text.as_bytes(), AsciiDenyList::URL).ok()?;
    let name = ascii.strip_suffix('.').unwrap_or(&ascii);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };

    // This excludes mistyped addresses, and the labels that select other triggers in a policy zone, such as `rpz-ip`.
    let (_, top) = name.rsplit_once('.')?;
    let is_top_level = top.starts_with("xn--")
        || (top.len() > 1
            && top.starts_with(|c: char| c.is_ascii_alphabetic())
            && !top.contains(['-', '_']));
    (is_top_level && name.len() <= DOMAIN_BYTES_MAX && name.split('.').all(is_label))
        .then(|| name.to_owned())
}

/// Parses an address, which may be in brackets, or a domain name.
fn host(text: &str) -> Option<Observable> {
    let address = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .unwrap_or(text)
        .parse::<IpAddr>();
    match address {
        Ok(address) => Some(Observable::Address(address.to_canonical())),
        Err(_) => domain(text).map(Observable::Domain),
    }
}

/// Parses a URL. One without a scheme gets `http`.
fn url(text: &str) -> Option<Observable> {
    if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return None;
    }

    let (first, rest) = text.split_at(text.find(['/', '?', '#']).unwrap_or(text.len()));
    let mut url = if first.ends_with(':') && rest.starts_with("//") {
        Url::parse(text).ok()?
    } else {
        // Check the host as written: the URL parser would read `2026/12` as an address with a path.
        host(first).or_else(|| host(first.rsplit_once(':')?.0))?;
        Url::parse(&format!("http://{text}")).ok()?
    };

    // With a scheme that it does not know, the parser only percent-encodes the host.
    let written = url.host_str()?;
    let decoded = || domain(&Host::parse(written).ok()?.to_string()).map(Observable::Domain);
    if let Observable::Domain(name) = host(written).or_else(decoded)?
        && url.host_str() != Some(&name)
    {
        url.set_host(Some(&name)).ok()?;
    }

    (url.as_str().len() <= PATTERN_BYTES_MAX).then(|| Observable::Url(url.into()))
}

fn email(text: &str) -> Option<Observable> {
    let (local, name) = text
        .strip_prefix("mailto:")
        .unwrap_or(text)
        .rsplit_once('@')?;
    let is_valid = EmailAddress::is_valid_local_part(local) && !local.contains(char::is_control);
    Some(Observable::Email(format!(
        "{}@{}",
        local.to_ascii_lowercase(),
        domain(name).filter(|_| is_valid)?
    )))
}

fn hash(algorithm: HashAlgorithm, text: &str) -> Option<Observable> {
    let is_valid =
        text.len() == algorithm.digits() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| Observable::Hash(algorithm, text.to_ascii_lowercase()))
}
