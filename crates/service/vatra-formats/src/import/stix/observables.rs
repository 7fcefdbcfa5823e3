//! Conversion of STIX cyber-observable objects (STIX 2.1 section 6) to indicators.

use vatra_schema::alert_elements::Indicator;

use crate::import::json::{Fields, scalar};
use crate::import::patterns;

/// Observable types defined by the standard or by OpenCTI. Sorted for binary search.
const TYPES: &[&str] = &[
    "artifact",
    "autonomous-system",
    "cryptocurrency-wallet",
    "directory",
    "domain-name",
    "email-addr",
    "email-message",
    "file",
    "hostname",
    "ipv4-addr",
    "ipv6-addr",
    "mac-addr",
    "mutex",
    "network-traffic",
    "process",
    "software",
    "url",
    "user-account",
    "user-agent",
    "windows-registry-key",
    "x509-certificate",
];

pub(super) fn is_observable(kind: &str) -> bool {
    TYPES.binary_search(&kind).is_ok()
}

/// Returns one indicator for each hash of an observable and one for its main value. The result is empty if no value is
/// specific enough.
///
/// `find` resolves references to other observables.
pub(super) fn indicators<'a>(
    observable: &Fields<'a>,
    id: &str,
    find: impl Fn(&str) -> Option<Fields<'a>>,
) -> Vec<Indicator> {
    let kind = observable.text("type").unwrap_or_default();
    let text = |key: &str| observable.text(key).map(|text| text.into_owned());
    let mut values: Vec<(String, String)> = Vec::new();
    for (algorithm, hash) in observable.object("hashes").iter() {
        let prefix = if kind == "x509-certificate" {
            "x509-fingerprint-"
        } else {
            ""
        };
        if let (Some(name), Some(hash)) = (patterns::hash_type(algorithm), scalar(hash)) {
            values.push((format!("{prefix}{name}"), hash.into_owned()));
        }
    }

    let value = match &*kind {
        "ipv4-addr" | "ipv6-addr" => text("value").map(|value| (kind.to_string(), value)),
        "domain-name" => text("value").map(|value| ("domain".into(), value)),
        "email-addr" => text("value").map(|value| ("email".into(), value)),
        "mac-addr" => text("value").map(|value| ("mac-address".into(), value)),
        "hostname" | "url" | "user-agent" => text("value").map(|value| (kind.to_string(), value)),
        "cryptocurrency-wallet" => text("value").map(|value| (kind.to_string(), value)),
        "mutex" => text("name").map(|name| ("mutex".into(), name)),
        "file" => text("name").map(|name| ("filename".into(), name)),
        "windows-registry-key" => text("key").map(|key| ("regkey".into(), key)),
        "autonomous-system" => text("number").map(|number| ("AS".into(), format!("AS{number}"))),
        "email-message" => text("subject").map(|subject| ("email-subject".into(), subject)),
        "artifact" => text("url").map(|url| ("url".into(), url)),
        "network-traffic" => traffic(observable, find),
        _ => None,
    };
    values.extend(value);

    let only = values.len() == 1;
    let converted = values.into_iter().map(|(kind, value)| Indicator {
        iid: if only {
            id.to_owned()
        } else {
            format!("{id}/{kind}")
        },
        pattern: patterns::from_observable(&kind, &value),
        kind,
        value: Some(value),
        ..Indicator::default()
    });
    converted.collect()
}

/// Returns the indicator type and `address|port` value for the destination of a `network-traffic` object.
fn traffic<'a>(
    observable: &Fields<'a>,
    find: impl Fn(&str) -> Option<Fields<'a>>,
) -> Option<(String, String)> {
    let destination = find(&observable.text("dst_ref")?)?;
    let address = destination.text("value")?;
    let port = observable.text("dst_port")?;
    let kind = if destination.text("type")? == "domain-name" {
        "hostname|port"
    } else {
        "ip-dst|port"
    };
    Some((kind.to_owned(), format!("{address}|{port}")))
}

/// Returns a display name for an object that is listed in the body instead of becoming an indicator.
pub(super) fn name<'a>(object: &Fields<'a>) -> Option<std::borrow::Cow<'a, str>> {
    let keys = [
        "name",
        "value",
        "account_login",
        "user_id",
        "command_line",
        "path",
        "subject",
        "product",
        "abstract",
        "country",
    ];
    keys.into_iter().find_map(|key| object.text(key))
}
