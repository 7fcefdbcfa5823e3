//! Indicator types and their aliases, and the normalisation of the indicators in a draft or patch.

use std::collections::BTreeMap;

use vatra_protocol::FieldError;
use vatra_protocol::ids::digest16;
use vatra_protocol::text::excerpt;

use super::{HashAlgorithm, Observable, ValueType, host, refang};
use crate::ErrorCode;
use crate::alert_elements::Indicator;
use crate::check::{self, CheckResult};
use crate::fields::{INDICATORS_TOTAL_MAX, PATTERN_BYTES_MAX};

/// Maximum length of a known type name, in bytes.
const TYPE_BYTES_MAX: usize = 32;

/// What an indicator type requires of its value.
#[derive(Clone, Copy)]
enum Shape {
    /// One value, whose canonical type replaces the given one.
    Plain(ValueType),
    /// One value in a role that the type name preserves, such as the source of a connection.
    Role(&'static str, ValueType),
    /// `host|port`, with the type name.
    Endpoint(&'static str, ValueType),
    /// `domain|ip`.
    Resolution,
    /// `filename|hash`.
    NamedFile(HashAlgorithm),
}

impl Shape {
    /// Looks up a type name, ignoring case, spaces, hyphens and underscores.
    fn of(name: &str) -> Option<Shape> {
        let mut folded = [0; TYPE_BYTES_MAX];
        let mut length = 0;
        let significant = name
            .bytes()
            .filter(|byte| !matches!(byte, b' ' | b'-' | b'_'));
        for byte in significant {
            *folded.get_mut(length)? = byte.to_ascii_lowercase();
            length += 1;
        }

        Some(match &folded[..length] {
            b"ip" | b"ipaddr" | b"ipaddress" | b"ipdst" | b"ipv4" | b"ipv4addr"
            | b"ipv4address" | b"ipv6" | b"ipv6addr" | b"ipv6address" | b"cidr" | b"network"
            | b"subnet" => Shape::Plain(ValueType::Ip),
            b"domain" | b"domainname" | b"fqdn" | b"host" | b"hostname" => {
                Shape::Plain(ValueType::Domain)
            }
            b"url" => Shape::Plain(ValueType::Url),
            b"email" | b"emailaddr" | b"emailaddress" => Shape::Plain(ValueType::Email),
            b"filename" => Shape::Plain(ValueType::FileName),
            b"ipsrc" => Shape::Role("ip-src", ValueType::Ip),
            b"emailsrc" => Shape::Role("email-src", ValueType::Email),
            b"emaildst" => Shape::Role("email-dst", ValueType::Email),
            b"ipdst|port" | b"ip|port" | b"ip:port" => {
                Shape::Endpoint("ip-dst|port", ValueType::Ip)
            }
            b"ipsrc|port" => Shape::Endpoint("ip-src|port", ValueType::Ip),
            b"hostname|port" | b"domain|port" => {
                Shape::Endpoint("hostname|port", ValueType::Domain)
            }
            b"domain|ip" => Shape::Resolution,
            other => match other.strip_prefix(b"filename|") {
                Some(hash) => Shape::NamedFile(algorithm(hash)?),
                None => {
                    let bare = other
                        .strip_prefix(b"filehash")
                        .or(other.strip_suffix(b"hash"));
                    Shape::Plain(ValueType::Hash(algorithm(bare.unwrap_or(other))?))
                }
            },
        })
    }

    /// Infers the shape of a value that has no type.
    fn detect(text: &str) -> Option<Shape> {
        if let Some(value) = Observable::detect(text) {
            return Some(Shape::Plain(value.value_type()));
        }
        match endpoint(text)?.0 {
            Observable::Domain(_) => Shape::of("hostname|port"),
            _ => Shape::of("ip-dst|port"),
        }
    }

    /// Parses the one or two typed values in `text`. Returns them with the port, if the shape has one.
    fn parse(self, text: &str) -> Option<(Observable, Option<Observable>, Option<u16>)> {
        let pair = |first: ValueType, second: ValueType| {
            let (left, right) = text.rsplit_once('|')?;
            Some((first.parse(left)?, Some(second.parse(right)?), None))
        };
        match self {
            Shape::Plain(expected) | Shape::Role(_, expected) => {
                Some((expected.parse(text)?, None, None))
            }
            Shape::Endpoint(_, expected) => {
                let (host, port) = endpoint(text)?;
                (host.value_type() == expected).then_some((host, None, Some(port)))
            }
            Shape::Resolution => pair(ValueType::Domain, ValueType::Ip),
            Shape::NamedFile(algorithm) => pair(ValueType::FileName, ValueType::Hash(algorithm)),
        }
    }

    /// Returns the canonical type name and the normalised value.
    fn normalize(self, text: &str) -> Option<(String, String)> {
        let (first, second, port) = self.parse(text)?;
        let name = match self {
            Shape::Plain(_) => first.type_name().to_owned(),
            Shape::Role(name, _) | Shape::Endpoint(name, _) => name.to_owned(),
            Shape::Resolution => "domain|ip".to_owned(),
            Shape::NamedFile(algorithm) => format!("filename|{}", algorithm.as_str()),
        };

        let value = match (second, port) {
            (Some(second), _) => format!("{first}|{second}"),
            (None, Some(port)) => format!("{first}|{port}"),
            (None, None) => first.to_string(),
        };
        Some((name, value))
    }

    /// Describes a valid value, for error messages.
    fn describe(self) -> String {
        let describe = |value_type| match value_type {
            ValueType::Ip => "an IP address or network".to_owned(),
            ValueType::Domain => "a domain name".to_owned(),
            ValueType::Url => "a URL".to_owned(),
            ValueType::Email => "an e-mail address".to_owned(),
            ValueType::Hash(algorithm) => {
                format!("a hash of {} hexadecimal digits", algorithm.digits())
            }
            ValueType::FileName => "a file name".to_owned(),
        };

        match self {
            Shape::Plain(expected) | Shape::Role(_, expected) => describe(expected),
            Shape::Endpoint(name, _) => format!("of the form {name}"),
            Shape::Resolution => "of the form domain|ip".to_owned(),
            Shape::NamedFile(algorithm) => format!("of the form filename|{}", algorithm.as_str()),
        }
    }
}

fn algorithm(folded: &[u8]) -> Option<HashAlgorithm> {
    let letters =
        |algorithm: HashAlgorithm| algorithm.as_str().bytes().filter(|byte| *byte != b'-');
    HashAlgorithm::ALL
        .into_iter()
        .find(|algorithm| letters(*algorithm).eq(folded.iter().copied()))
}

/// Parses `host|port` or `host:port`.
#[must_use]
pub fn endpoint(text: &str) -> Option<(Observable, u16)> {
    let text = refang(text.trim());
    // Without brackets, the last group of an IPv6 address would be taken for a port.
    let with_colon = || {
        text.rsplit_once(':')
            .filter(|(host, _)| host.ends_with(']') || !host.contains(':'))
    };
    let (name, port) = text.rsplit_once('|').or_else(with_colon)?;
    Some((host(name)?, port.parse().ok()?))
}

impl ValueType {
    /// Returns the syntax for an indicator type or one of its aliases, or `None` for a composite or unknown type.
    #[must_use]
    pub fn of(type_name: &str) -> Option<ValueType> {
        match Shape::of(type_name)? {
            Shape::Plain(value_type) | Shape::Role(_, value_type) => Some(value_type),
            Shape::Endpoint(..) | Shape::Resolution | Shape::NamedFile(_) => None,
        }
    }
}

impl Indicator {
    /// Returns whether values of the indicator's type are validated.
    #[must_use]
    pub fn has_known_type(&self) -> bool {
        Shape::of(&self.kind).is_some()
    }

    /// Parses `value`, which gives two results for a composite type such as `domain|ip`, and none if it is invalid or
    /// of an unknown type.
    pub fn typed_values(&self) -> impl Iterator<Item = Observable> + use<> {
        let parsed = Shape::of(&self.kind)
            .zip(self.value.as_deref())
            .and_then(|(shape, text)| shape.parse(text));
        parsed
            .into_iter()
            .flat_map(|(first, second, _)| std::iter::once(first).chain(second))
    }

    /// Refangs and normalises the value, makes the type canonical, and derives a missing type or id.
    ///
    /// A value of an unknown type is kept as given. This is a rule for local input: stored indicators need not pass it.
    ///
    /// # Errors
    /// Returns an error for `value` if it is invalid for its type, or if there is no type and the value implies none.
    /// The indicator is then unchanged.
    pub fn normalize(&mut self) -> CheckResult {
        if let Some(text) = &self.value {
            check::text("value", text, PATTERN_BYTES_MAX)?;
            let invalid = |expected: &str, remedy: &str| {
                FieldError::new(
                    "value",
                    format!("is not {expected}: {:?}", excerpt(text)),
                    remedy,
                )
                .with_code(ErrorCode::NotIndicator)
            };
            let shape = match self.kind.as_str() {
                "" => Some(Shape::detect(text).ok_or_else(|| {
                    invalid(
                        "a valid address, domain name, URL or hash",
                        "correct the value, or specify its type",
                    )
                })?),
                name => Shape::of(name),
            };

            if let Some(shape) = shape {
                let normal = shape.normalize(text);
                let (kind, value) = normal
                    .ok_or_else(|| invalid(&shape.describe(), "correct the value or its type"))?;
                self.kind = kind;
                self.value = Some(value);
            }
        } else if self.kind.is_empty() {
            self.kind = "stix".to_owned();
        }

        if self.iid.is_empty() {
            let content = self
                .value
                .as_deref()
                .or(self.pattern.as_deref())
                .unwrap_or_default();
            let hash = digest16(
                "vatra indicator v1",
                &[self.kind.as_bytes(), &[0], content.as_bytes()],
            );
            self.iid = hex::encode(&hash[..8]);
        }

        Ok(())
    }
}

/// Normalises a list of indicators, and removes exact duplicates among those that have no id.
///
/// If `may_be_stored` is set, an invalid indicator that has an id is kept, for the caller to compare with the alert.
pub(crate) fn normalize_all(indicators: &mut Vec<Indicator>, may_be_stored: bool) -> CheckResult {
    check::count("indicators", indicators.len(), INDICATORS_TOTAL_MAX)?;
    let mut derived = BTreeMap::new();
    let mut duplicates = Vec::new();
    for index in 0..indicators.len() {
        let field = || format!("indicators[{index}]");
        let has_id = !indicators[index].iid.is_empty();
        if let Err(error) = indicators[index].normalize()
            && !(may_be_stored && has_id && !indicators[index].kind.is_empty())
        {
            return Err(error.within(&field()));
        }

        let first = if has_id {
            index
        } else {
            *derived
                .entry(indicators[index].iid.clone())
                .or_insert(index)
        };

        if first != index {
            if indicators[first] != indicators[index] {
                let problem =
                    format!("is a duplicate of indicators[{first}] with different details");
                return Err(FieldError::new(
                    field(),
                    problem,
                    "remove one of them, or give each an iid",
                )
                .with_code(ErrorCode::Duplicate));
            }
            duplicates.push(index);
        }
    }

    let mut indexes = 0..;
    indicators.retain(|_| {
        indexes
            .next()
            .is_some_and(|index| duplicates.binary_search(&index).is_err())
    });
    Ok(())
}
