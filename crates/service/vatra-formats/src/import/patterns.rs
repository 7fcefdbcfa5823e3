//! Conversion of MISP attributes to STIX patterns, and of simple STIX patterns to a type and value.
//!
//! A MISP type has a pattern only if it corresponds to one comparison or one obvious conjunction. The patterns follow
//! misp-stix, so that both converters agree.

use core::net::{Ipv4Addr, Ipv6Addr};

/// Returns whether attributes of the MISP type `kind` are indicators, as opposed to context.
pub(crate) fn is_indicator(kind: &str) -> bool {
    INDICATOR_TYPES.binary_search(&kind).is_ok()
        || (kind.starts_with("filename|") && hash_name(&kind[9..]).is_some())
}

/// MISP attribute types that are indicators. Sorted for binary search.
const INDICATOR_TYPES: &[&str] = &[
    "AS",
    "authentihash",
    "btc",
    "cdhash",
    "cookie",
    "domain",
    "domain|ip",
    "email",
    "email-attachment",
    "email-dst",
    "email-header",
    "email-message-id",
    "email-reply-to",
    "email-src",
    "email-subject",
    "email-x-mailer",
    "favicon-mmh3",
    "filename",
    "filename-pattern",
    "hassh-md5",
    "hasshserver-md5",
    "hostname",
    "hostname|port",
    "http-method",
    "iban",
    "impfuzzy",
    "imphash",
    "ip-dst",
    "ip-dst|port",
    "ip-src",
    "ip-src|port",
    "ja3-fingerprint-md5",
    "ja4",
    "jarm-fingerprint",
    "mac-address",
    "malware-sample",
    "md5",
    "mutex",
    "named pipe",
    "onion-address",
    "pattern-in-file",
    "pattern-in-memory",
    "pattern-in-traffic",
    "pdb",
    "pehash",
    "process-state",
    "regkey",
    "regkey|value",
    "sha1",
    "sha224",
    "sha256",
    "sha3-256",
    "sha3-512",
    "sha384",
    "sha512",
    "sigma",
    "snort",
    "ssdeep",
    "telfhash",
    "tlsh",
    "uri",
    "url",
    "user-agent",
    "vhash",
    "windows-scheduled-task",
    "windows-service-name",
    "x509-fingerprint-md5",
    "x509-fingerprint-sha1",
    "x509-fingerprint-sha256",
    "xmr",
    "yara",
    "zeek",
];

/// Returns the STIX pattern for an indicator whose type is a MISP type or a type returned by [`parse_simple_pattern`].
pub(crate) fn from_observable(kind: &str, value: &str) -> Option<String> {
    from_misp(
        if matches!(kind, "ipv4-addr" | "ipv6-addr") {
            "ip-dst"
        } else {
            kind
        },
        value,
    )
}

/// Returns the indicator type for a hash algorithm in any spelling, such as `SHA-256`, `sha256` or `SHA_256`.
pub(crate) fn hash_type(algorithm: &str) -> Option<&'static str> {
    let letters: String = algorithm
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .collect();
    Some(match letters.to_ascii_lowercase().as_str() {
        "md5" => "md5",
        "sha1" => "sha1",
        "sha224" => "sha224",
        "sha256" => "sha256",
        "sha384" => "sha384",
        "sha512" => "sha512",
        "sha3256" => "sha3-256",
        "sha3512" => "sha3-512",
        "ssdeep" => "ssdeep",
        "tlsh" => "tlsh",
        "imphash" => "imphash",
        _ => return None,
    })
}

/// Returns the STIX pattern for a MISP attribute, or `None` if there is no well-defined pattern.
pub(crate) fn from_misp(kind: &str, value: &str) -> Option<String> {
    let equality = |path: &str, value: &str| Some(format!("[{path} = {}]", quote(value)));
    match kind {
        "ip-src" | "ip-dst" => equality(&format!("{}:value", address_type(value)?), value),
        "ip-dst|port" | "ip-src|port" => traffic(kind.split('-').nth(1)?.split('|').next()?, value),
        "domain" | "hostname" => equality("domain-name:value", value),
        "hostname|port" => {
            let (host, port) = split_composite(value)?;
            let port: u16 = port.parse().ok()?;
            Some(format!(
                "[network-traffic:dst_ref.type = 'domain-name' AND network-traffic:dst_ref.value = {} AND \
                 network-traffic:dst_port = {port}]",
                quote(host)
            ))
        }
        "domain|ip" => {
            let (domain, ip) = split_composite(value)?;
            address_type(ip)?;
            Some(format!(
                "[domain-name:value = {} AND domain-name:resolves_to_refs[*].value = {}]",
                quote(domain),
                quote(ip)
            ))
        }
        "url" | "uri" => equality("url:value", value),
        "filename" => equality("file:name", value),
        "email" => equality("email-addr:value", value),
        "email-src" => equality("email-message:from_ref.value", value),
        "email-dst" => equality("email-message:to_refs[*].value", value),
        "email-subject" => equality("email-message:subject", value),
        "mutex" => equality("mutex:name", value),
        "mac-address" => equality("mac-addr:value", &value.to_ascii_lowercase()),
        "regkey" => equality("windows-registry-key:key", value),
        "regkey|value" => {
            let (key, data) = split_composite(value)?;
            Some(format!(
                "[windows-registry-key:key = {} AND windows-registry-key:values.data = {}]",
                quote(key),
                quote(data)
            ))
        }
        "AS" => {
            let number: u32 = value
                .trim_start_matches(['A', 'S', 'a', 's'])
                .parse()
                .ok()?;
            Some(format!("[autonomous-system:number = {number}]"))
        }
        "user-agent" => equality(
            "network-traffic:extensions.'http-request-ext'.request_header.'User-Agent'",
            value,
        ),
        "x509-fingerprint-md5" => equality("x509-certificate:hashes.MD5", value),
        "x509-fingerprint-sha1" => equality("x509-certificate:hashes.'SHA-1'", value),
        "x509-fingerprint-sha256" => equality("x509-certificate:hashes.'SHA-256'", value),
        "malware-sample" => from_misp("filename|md5", value),
        _ => match kind.strip_prefix("filename|") {
            Some(hash) => {
                let (name, digest) = split_composite(value)?;
                let hash = hash_name(hash)?;
                Some(format!(
                    "[file:name = {} AND file:hashes.{hash} = {}]",
                    quote(name),
                    quote(digest)
                ))
            }
            None => equality(&format!("file:hashes.{}", hash_name(kind)?), value),
        },
    }
}

/// Returns the STIX hash algorithm name (section 10.7) for a MISP type.
pub(crate) fn hash_name(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "md5" => "MD5",
        "sha1" => "'SHA-1'",
        "sha256" => "'SHA-256'",
        "sha512" => "'SHA-512'",
        "sha3-256" => "'SHA3-256'",
        "sha3-512" => "'SHA3-512'",
        "ssdeep" => "SSDEEP",
        "tlsh" => "TLSH",
        _ => return None,
    })
}

fn traffic(side: &str, value: &str) -> Option<String> {
    let (ip, port) = split_composite(value)?;
    let kind = address_type(ip)?;
    let port: u16 = port.parse().ok()?;
    Some(format!(
        "[network-traffic:{side}_ref.type = '{kind}' AND network-traffic:{side}_ref.value = {} AND \
         network-traffic:{side}_port = {port}]",
        quote(ip)
    ))
}

fn split_composite(value: &str) -> Option<(&str, &str)> {
    let (left, right) = value.split_once('|')?;
    (!left.is_empty() && !right.is_empty()).then_some((left, right))
}

/// Returns the STIX object type of an IP address or CIDR block.
fn address_type(value: &str) -> Option<&'static str> {
    let (address, bits) = match value.split_once('/') {
        Some((address, bits)) => (address, bits.parse::<u8>().ok()?),
        None => (value, 0),
    };
    if address.parse::<Ipv4Addr>().is_ok() && bits <= 32 {
        Some("ipv4-addr")
    } else if address.parse::<Ipv6Addr>().is_ok() && bits <= 128 {
        Some("ipv6-addr")
    } else {
        None
    }
}

/// Formats `text` as a STIX string literal (patterning section 9.3).
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Returns the indicator type and value of a pattern that is a single equality comparison on a supported path, or
/// `None` for any other pattern.
pub(crate) fn parse_simple_pattern(pattern: &str) -> Option<(&'static str, String)> {
    let inner = pattern.trim().strip_prefix('[')?.strip_suffix(']')?;
    let (path, literal) = inner.split_once('=')?;
    let value = unquote(literal.trim())?;
    let kind = match path.trim() {
        "ipv4-addr:value" => "ipv4-addr",
        "ipv6-addr:value" => "ipv6-addr",
        "domain-name:value" => "domain",
        "url:value" => "url",
        "file:name" => "filename",
        "email-addr:value" => "email",
        "email-message:from_ref.value" => "email-src",
        "email-message:subject" => "email-subject",
        "mutex:name" => "mutex",
        "mac-addr:value" => "mac-address",
        "windows-registry-key:key" => "regkey",
        "file:hashes.MD5" | "file:hashes.'MD5'" | "file:hashes.md5" => "md5",
        "file:hashes.'SHA-1'" | "file:hashes.SHA1" => "sha1",
        "file:hashes.'SHA-256'" | "file:hashes.SHA256" => "sha256",
        "file:hashes.'SHA-512'" | "file:hashes.SHA512" => "sha512",
        "file:hashes.SSDEEP" | "file:hashes.'SSDEEP'" => "ssdeep",
        "file:hashes.TLSH" | "file:hashes.'TLSH'" => "tlsh",
        _ => return None,
    };
    Some((kind, value))
}

/// Decodes `literal`. Returns `None` unless it is exactly one non-empty string literal.
pub(crate) fn unquote(literal: &str) -> Option<String> {
    let inner = literal.strip_prefix('\'')?.strip_suffix('\'')?;
    let mut text = String::with_capacity(inner.len());
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => text.push(chars.next()?),
            '\'' => return None,
            c => text.push(c),
        }
    }

    // Some versions of MISP put a backslash before each percent sign of a URL.
    if text.starts_with("http") {
        text = text.replace("\\%", "%");
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attribute_patterns_match_misp_stix() {
        let cases = [
            (
                "ip-dst",
                "198.51.100.7",
                "[ipv4-addr:value = '198.51.100.7']",
            ),
            (
                "ip-src",
                "2001:db8::/32",
                "[ipv6-addr:value = '2001:db8::/32']",
            ),
            (
                "ip-dst|port",
                "192.0.2.1|443",
                "[network-traffic:dst_ref.type = 'ipv4-addr' AND network-traffic:dst_ref.value = '192.0.2.1' AND \
                 network-traffic:dst_port = 443]",
            ),
            (
                "domain|ip",
                "a.example|192.0.2.1",
                "[domain-name:value = 'a.example' AND domain-name:resolves_to_refs[*].value = '192.0.2.1']",
            ),
            (
                "filename|sha1",
                "a.exe|00ff",
                "[file:name = 'a.exe' AND file:hashes.'SHA-1' = '00ff']",
            ),
            ("sha256", "ab", "[file:hashes.'SHA-256' = 'ab']"),
            ("filename", r"C:\it's", r"[file:name = 'C:\\it\'s']"),
            ("AS", "AS174", "[autonomous-system:number = 174]"),
        ];
        for (kind, value, pattern) in cases {
            assert_eq!(
                from_misp(kind, value).as_deref(),
                Some(pattern),
                "{kind} {value}"
            );
            assert!(is_indicator(kind), "{kind}");
        }

        for (kind, value) in [
            ("ip-dst", "not an address"),
            ("ip-dst", "1.2.3.4/99"),
            ("domain|ip", "a|"),
            ("text", "x"),
        ] {
            assert_eq!(from_misp(kind, value), None, "{kind} {value}");
        }

        assert!(!is_indicator("comment") && !is_indicator("filename|text"));
        assert!(INDICATOR_TYPES.is_sorted());
    }

    #[test]
    fn simple_patterns_round_trip() {
        for (kind, value) in [
            ("domain", "a.example"),
            ("url", "http://a/?b='c'"),
            ("sha1", "00"),
            ("filename", r"a\b"),
        ] {
            let pattern = from_misp(kind, value).expect("has a pattern");
            assert_eq!(
                parse_simple_pattern(&pattern),
                Some((kind, value.to_owned()))
            );
        }

        for pattern in [
            "[a:b = 'c']",
            "[url:value = 'a' OR url:value = 'b']",
            "[url:value LIKE 'a']",
            "[url:value = 'a",
            "",
            "[url:value != 'a']",
            "[url:value = 'a\\']",
        ] {
            assert_eq!(parse_simple_pattern(pattern), None, "{pattern}");
        }
    }
}
