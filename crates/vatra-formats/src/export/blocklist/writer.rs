//! Syntax of the blocklist files.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

use ipnet::IpNet;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use vatra_model::WallMs;
use vatra_model::observable::Observable;
use vatra_model::schema::enums::Tlp;

use super::{Contributor, EXCLUSIONS_LISTED_MAX, Exclusion, Format};
use crate::export::tlp_label;

/// SOA refresh and retry interval and TTL of the policy zone, in seconds. Resolvers poll at this interval.
const RPZ_REFRESH_S: u32 = 60;
/// SOA expire time of the policy zone, in seconds: one week.
const RPZ_EXPIRE_S: u32 = 604_800;

/// What a file says about itself.
pub(super) struct Header<'a> {
    pub(super) tlp: Tlp,
    pub(super) entries: usize,
    pub(super) exclusions: &'a BTreeSet<Exclusion>,
    pub(super) now: WallMs,
    pub(super) for_exercise: bool,
}

impl fmt::Display for Header<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let realm = if self.for_exercise { "EXERCISE " } else { "" };
        let label = tlp_label(self.tlp);
        let entries = self.entries;
        let excluded = self.exclusions.len();
        write!(
            f,
            "{realm}Vatra blocklist, {label}, entries: {entries}, excluded: {excluded} (see excluded.json)"
        )
    }
}

/// Returns the file and its hash. `values` must be in key order.
pub(super) fn write<'a>(
    format: Format,
    header: &Header<'_>,
    values: impl Iterator<Item = (Observable, &'a Contributor)>,
) -> (Vec<u8>, [u8; 16]) {
    let mut out = String::new();
    if format == Format::Rpz {
        // Serial numbers wrap around (RFC 1982). There is no `$ORIGIN`, so the zone can be loaded under any name.
        let serial = (header.now.0 / 1000) as u32;
        let refresh = RPZ_REFRESH_S;
        out = format!(
            "$TTL {refresh}\n@ SOA localhost. hostmaster.localhost. {serial} {refresh} {refresh} {RPZ_EXPIRE_S} {refresh}\n"
        );
    }

    let hashed_from = out.len();
    write_content(&mut out, format, header, values).expect("writing to a String cannot fail");
    let hash = Sha256::digest(&out[hashed_from..]);
    (out.into_bytes(), std::array::from_fn(|index| hash[index]))
}

fn write_content<'a>(
    out: &mut String,
    format: Format,
    header: &Header<'_>,
    values: impl Iterator<Item = (Observable, &'a Contributor)>,
) -> fmt::Result {
    match format {
        Format::Ip | Format::Domain | Format::Url | Format::Sha256 => {
            writeln!(out, "# {header}")?;
            for (value, _) in values {
                writeln!(out, "{value}")?;
            }
        }
        Format::Rpz => {
            writeln!(out, "@ NS localhost.\n; {header}")?;
            // The alert is cited in a comment, because resolvers reject a TXT record beside a CNAME.
            for (value, Contributor { id, .. }) in values {
                match value.network() {
                    Some(network) => {
                        writeln!(out, "{}.rpz-ip CNAME . ; {id}", rpz_trigger(network))?
                    }
                    None => writeln!(out, "{value} CNAME . ; {id}\n*.{value} CNAME .")?,
                }
            }
        }
        Format::Nftables => nftables(out, header, values.map(|(value, _)| value))?,
        Format::Intelmq => {
            for (value, contributor) in values {
                writeln!(out, "{}", intelmq(header, &value, contributor))?;
            }
        }
        Format::Excluded => {
            let items = Vec::from_iter(header.exclusions.iter().take(EXCLUSIONS_LISTED_MAX));
            let report =
                json!({"tlp": header.tlp, "total": header.exclusions.len(), "items": items});
            writeln!(out, "{report:#}")?;
        }
    }

    Ok(())
}

/// Returns the prefix length followed by the reversed address, in which `zz` stands for `::`.
fn rpz_trigger(network: IpNet) -> String {
    let address = network.addr().to_string().replace("::", ":zz:");
    let parts = Vec::from_iter(address.rsplit(['.', ':']).filter(|part| !part.is_empty()));
    format!("{}.{}", network.prefix_len(), parts.join("."))
}

/// Writes a script that replaces both sets in one transaction. Loading a declaration with elements would only add them.
fn nftables(
    out: &mut String,
    header: &Header<'_>,
    values: impl Iterator<Item = Observable>,
) -> fmt::Result {
    let table = if header.for_exercise {
        "inet vatra_exercise"
    } else {
        "inet vatra"
    };
    writeln!(out, "# {header}\nadd table {table}")?;

    let mut values = values.peekable();
    for (set, kind, type_name) in [
        ("blocked_v4", "ipv4_addr", "ipv4-addr"),
        ("blocked_v6", "ipv6_addr", "ipv6-addr"),
    ] {
        writeln!(
            out,
            "add set {table} {set} {{ type {kind}; flags interval; }}\nflush set {table} {set}"
        )?;

        // An empty list of elements is a syntax error.
        if values
            .peek()
            .is_some_and(|value| value.type_name() == type_name)
        {
            writeln!(out, "add element {table} {set} {{")?;
            while let Some(value) = values.next_if(|value| value.type_name() == type_name) {
                writeln!(out, "  {value},")?;
            }
            writeln!(out, "}}")?;
        }
    }

    Ok(())
}

fn intelmq(
    header: &Header<'_>,
    value: &Observable,
    contributor: &Contributor,
) -> serde_json::Value {
    let field = match value {
        Observable::Address(_) => "source.ip".to_owned(),
        Observable::Network(_) => "source.network".to_owned(),
        Observable::Domain(_) => "source.fqdn".to_owned(),
        Observable::Url(_) => "source.url".to_owned(),
        _ => format!("malware.hash.{}", value.type_name()),
    };

    // IntelMQ knows only TLP 1. AMBER would allow more than AMBER+STRICT does.
    let tlp = match contributor.tlp {
        Tlp::Clear => "WHITE",
        Tlp::Green => "GREEN",
        Tlp::Amber => "AMBER",
        Tlp::AmberStrict | Tlp::Red => "RED",
    };
    json!({
        field: value.to_string(), "tlp": tlp, "time.source": contributor.issued_at, "feed.name": "Vatra",
        "feed.provider": contributor.owner, "classification.taxonomy": if header.for_exercise { "test" } else { "other" },
        "classification.type": if header.for_exercise { "test" } else { "blacklist" },
        // The parser also splits lines at the Unicode line and paragraph separators.
        "event_description.text": contributor.title.replace(['\u{85}', '\u{2028}', '\u{2029}'], " "),
        "extra.vatra_alert": contributor.id, "extra.vatra_tlp": contributor.tlp,
    })
}
