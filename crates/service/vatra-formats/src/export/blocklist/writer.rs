//! Syntax of the blocklist files, which are written in chunks.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::ops::Range;
use std::sync::Arc;

use ipnet::IpNet;
use serde_json::json;
use vatra_protocol::{RecordId, Sha256, WallMs};
use vatra_schema::enums::Tlp;

use super::selection::Item;
use super::{Format, Reason, Selection, key};
use crate::export::{tlp_label, tlp1_label};
use crate::origin::Origin;

/// Maximum length of the name under which a resolver loads the policy zone, without a trailing dot.
pub const RPZ_ZONE_NAME_BYTES_MAX: usize = 32;
/// Maximum length of a domain name in the policy zone. With `*.` and the zone's name, it must fit in 253 bytes.
const RPZ_DOMAIN_BYTES_MAX: usize = 253 - "*..".len() - RPZ_ZONE_NAME_BYTES_MAX;
/// SOA refresh and retry interval and TTL of the policy zone, in seconds. Resolvers poll at this interval.
const RPZ_REFRESH_S: u32 = 60;
/// SOA expire time of the policy zone, in seconds: one week.
const RPZ_EXPIRE_S: u32 = 604_800;

/// The name and element type of the nftables set for each address family, indexed by the tag of its keys.
const NFTABLES_SETS: [(&str, &str); 2] = [("blocked_v4", "ipv4_addr"), ("blocked_v6", "ipv6_addr")];

/// One file of a [`Selection`] that is being written.
#[derive(Debug)]
pub struct File {
    /// Truncated SHA-256 hash of what determines the contents, without the serial number of a policy zone.
    pub etag_hash: [u8; 16],
    /// Strictest label of the alerts that contributed.
    pub tlp: Tlp,
    /// The alerts above TLP:GREEN that contributed.
    pub restricted: BTreeMap<RecordId, Tlp>,
    contents: Contents,
    /// The entries of each segment that have not been written.
    remaining: Vec<Range<usize>>,
    /// The key that was written last.
    last_key: Vec<u8>,
    /// The text that starts the next chunk, or `None` after the last chunk.
    pending: Option<String>,
}

#[derive(Debug)]
struct Contents {
    selection: Arc<Selection>,
    format: Format,
    /// Whether each alert of each segment matches the request's filter.
    matches: Vec<Vec<bool>>,
}

impl File {
    /// Prepares the file with the alerts for which `is_match` holds, in one pass over their values.
    ///
    /// # Errors
    /// Returns the first error of `is_match`.
    pub fn new<E>(
        selection: Arc<Selection>,
        format: Format,
        now: WallMs,
        mut is_match: impl FnMut(RecordId) -> Result<bool, E>,
    ) -> Result<File, E> {
        let mut matches = Vec::new();
        for segment in &selection.segments {
            let sources = segment
                .sources
                .iter()
                .map(|source| Ok(selection.shows(source) && is_match(source.id)?));
            matches.push(sources.collect::<Result<_, E>>()?);
        }

        let mut file = File {
            etag_hash: [0; 16],
            tlp: Tlp::Clear,
            restricted: BTreeMap::new(),
            remaining: selection.ranges(&format.tags()),
            contents: Contents {
                selection,
                format,
                matches,
            },
            last_key: Vec::new(),
            pending: None,
        };

        let mut header = file.summarise();
        if format.is_zone() {
            // Serial numbers wrap around (RFC 1982). There is no `$ORIGIN`, so the zone can be loaded under any name.
            let serial = (now.0 / 1000) as u32;
            let refresh = RPZ_REFRESH_S;
            header = format!(
                "$TTL {refresh}\n@ SOA localhost. hostmaster.localhost. {serial} {refresh} {refresh} {RPZ_EXPIRE_S} {refresh}\n{header}"
            );
        }
        file.pending = Some(header);
        Ok(file)
    }

    /// Returns whether the last chunk has been written.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pending.is_none()
    }

    /// Writes the next chunk, which ends with the line that reaches `bytes`. An alert for which `shows_title`
    /// returns `false` has its ID in place of its title.
    pub fn next_chunk(
        &mut self,
        bytes: usize,
        mut shows_title: impl FnMut(RecordId) -> bool,
    ) -> String {
        let Some(mut out) = self.pending.take() else {
            return String::new();
        };

        let contents = &self.contents;
        for (item, reason) in contents.items(&mut self.remaining) {
            if !contents.has_line(&item, reason, &self.last_key) {
                continue;
            }

            match reason {
                Some(reason) => write_exclusion(&mut out, &item, reason, self.last_key.is_empty()),
                None if contents.format == Format::Intelmq => {
                    let source = item.source;
                    let title = if shows_title(source.id) {
                        &*source.title
                    } else {
                        &source.id.to_string()
                    };
                    write_intelmq(&mut out, &contents.selection, &item, title);
                }
                None => contents.write_value(&mut out, &item, &self.last_key),
            }
            item.key.clone_into(&mut self.last_key);

            if out.len() >= bytes {
                self.pending = Some(String::new());
                return out;
            }
        }

        match contents.format {
            Format::Nftables if !self.last_key.is_empty() => out.push_str("}\n"),
            Format::Excluded => out.push_str("\n]}\n"),
            _ => {}
        }
        out
    }

    /// Computes the label and the hash, and returns the lines before the first value.
    fn summarise(&mut self) -> String {
        let contents = &self.contents;
        let mut hash = Sha256::new();
        let mut listed = 0;
        let mut excluded = 0;
        let mut ranges = self.remaining.clone();
        let mut last_key: &[u8] = &[];

        for (item, reason) in contents.items(&mut ranges) {
            let source = item.source;
            self.tlp = self.tlp.max(source.tlp);
            if source.tlp > Tlp::Green {
                self.restricted.insert(source.id, source.tlp);
            }

            excluded += usize::from(reason.is_some());
            if contents.has_line(&item, reason, last_key) {
                listed += 1;
                last_key = item.key;
                contents.hash_line(&mut hash, &item, reason);
            }
        }

        let header = contents.header(self.tlp, listed, excluded);
        let hash = hash.chain_update(&header).finalize();
        self.etag_hash = std::array::from_fn(|index| hash[index]);
        header
    }
}

impl Contents {
    /// Returns the entries of the matching alerts in key order, each with the reason why it is not listed.
    fn items<'a>(
        &'a self,
        ranges: &'a mut [Range<usize>],
    ) -> impl Iterator<Item = (Item<'a>, Option<&'a Reason>)> {
        let limits_names = self.format.is_zone() || self.format == Format::Excluded;

        self.selection.merge(ranges).filter_map(move |item| {
            let entry = &self.selection.segments[item.segment].entries[item.index];
            if !self.matches[item.segment][usize::from(entry.source)] {
                return None;
            }

            // The key of a name has a tag and a final dot.
            let is_too_long = limits_names
                && item.key[0] == key::DOMAIN
                && item.key.len() - 2 > RPZ_DOMAIN_BYTES_MAX;
            let reason = self
                .selection
                .reason(&item)
                .or(is_too_long.then_some(&Reason::TooLongForZone));
            Some((item, reason))
        })
    }

    fn has_line(&self, item: &Item<'_>, reason: Option<&Reason>, last_key: &[u8]) -> bool {
        match self.format {
            Format::Excluded => reason.is_some(),
            _ => reason.is_none() && !key::covers(last_key, item.key),
        }
    }

    fn hash_line(&self, hash: &mut Sha256, item: &Item<'_>, reason: Option<&Reason>) {
        hash.update(item.key);
        if self.format.is_zone() || matches!(self.format, Format::Intelmq | Format::Excluded) {
            hash.update(item.source.id.0);
        }
        if self.format == Format::Intelmq {
            hash.update(item.source.title.as_bytes());
            hash.update([item.source.tlp as u8]);
            hash.update(self.selection.seen(item).0.to_be_bytes());
        }
        if let Some(reason) = reason {
            hash.update(reason.to_string());
        }
    }

    fn header(&self, tlp: Tlp, listed: usize, excluded: usize) -> String {
        let realm = if self.selection.readership.is_exercise {
            "EXERCISE "
        } else {
            ""
        };
        let label = tlp_label(tlp);
        let comment = format!(
            "{realm}Vatra blocklist, {label}, entries: {listed}, excluded: {excluded} (see excluded.json)"
        );

        match self.format {
            Format::Intelmq => String::new(),
            Format::Excluded => format!(r#"{{"tlp": "{tlp}", "total": {excluded}, "items": ["#),
            Format::Rpz | Format::RpzWithAddresses => {
                format!("@ NS localhost.\n; {comment}\n{}", self.passthru_rules())
            }
            Format::Nftables => {
                // Loading a declaration with elements would only add them, so flush the sets in the same transaction.
                let table = self.nftables_table();
                let mut out = format!("# {comment}\nadd table {table}\n");
                for (set, kind) in NFTABLES_SETS {
                    write_line(
                        &mut out,
                        format_args!("add set {table} {set} {{ type {kind}; flags interval; }}"),
                    );
                    write_line(&mut out, format_args!("flush set {table} {set}"));
                }
                out
            }
            _ => format!("# {comment}\n"),
        }
    }

    /// Exempts the allowed names, which a listed CNAME target or name server would otherwise block.
    fn passthru_rules(&self) -> String {
        let policy = &self.selection.policy;
        let mut covers_subdomains =
            BTreeMap::from_iter(policy.nodes.names().map(|name| (name, false)));
        covers_subdomains.extend(policy.settings.allow.names().map(|name| (name, true)));
        covers_subdomains.retain(|name, _| name.len() <= RPZ_DOMAIN_BYTES_MAX);

        let mut out = String::new();
        for (name, has_wildcard) in covers_subdomains {
            write_line(&mut out, format_args!("{name} CNAME rpz-passthru."));
            if has_wildcard {
                write_line(&mut out, format_args!("*.{name} CNAME rpz-passthru."));
            }
        }
        out
    }

    fn write_value(&self, out: &mut String, item: &Item<'_>, last_key: &[u8]) {
        let value = key::Text(item.key);
        let id = item.source.id;

        match self.format {
            // The alert is cited in a comment, because resolvers reject a TXT record beside a CNAME.
            Format::Rpz | Format::RpzWithAddresses => match key::network(item.key) {
                Some(network) => write_line(
                    out,
                    format_args!("{}.rpz-ip CNAME . ; {id}", rpz_trigger(network)),
                ),
                None => write_line(
                    out,
                    format_args!("{value} CNAME . ; {id}\n*.{value} CNAME ."),
                ),
            },
            Format::Nftables => {
                // An empty list of elements is a syntax error, so the first value of a family opens it.
                if last_key.first() != item.key.first() {
                    if !last_key.is_empty() {
                        out.push_str("}\n");
                    }
                    let (set, _) = NFTABLES_SETS[usize::from(item.key[0])];
                    write_line(
                        out,
                        format_args!("add element {} {set} {{", self.nftables_table()),
                    );
                }
                write_line(out, format_args!("  {value},"));
            }
            _ => write_line(out, value),
        }
    }

    fn nftables_table(&self) -> &'static str {
        if self.selection.readership.is_exercise {
            "inet vatra_exercise"
        } else {
            "inet vatra"
        }
    }
}

fn write_line(out: &mut String, line: impl fmt::Display) {
    writeln!(out, "{line}").expect("writing to a String cannot fail");
}

/// Returns the prefix length followed by the reversed address, in which `zz` stands for `::`.
fn rpz_trigger(network: IpNet) -> String {
    let address = network.addr().to_string().replace("::", ":zz:");
    let parts = Vec::from_iter(address.rsplit(['.', ':']).filter(|part| !part.is_empty()));
    format!("{}.{}", network.prefix_len(), parts.join("."))
}

fn write_exclusion(out: &mut String, item: &Item<'_>, reason: &Reason, is_first: bool) {
    let exclusion = json!({
        "value": key::Text(item.key).to_string(),
        "reason": reason.to_string(),
        "alert": item.source.id,
        "member": item.source.owner,
    });

    out.push_str(if is_first { "\n" } else { ",\n" });
    out.push_str(&exclusion.to_string());
}

fn write_intelmq(out: &mut String, selection: &Selection, item: &Item<'_>, title: &str) {
    let source = item.source;
    let value = key::Text(item.key).to_string();
    let field = match item.key[0] {
        key::DOMAIN => "source.fqdn",
        key::URL => "source.url",
        key::MD5 => "malware.hash.md5",
        key::SHA1 => "malware.hash.sha1",
        key::SHA256 => "malware.hash.sha256",
        _ if value.contains('/') => "source.network",
        _ => "source.ip",
    };

    let origin = Origin {
        federation: &selection.policy.federation,
        member: source.owner.as_str(),
    };

    // IntelMQ knows only TLP 1.
    let tlp = tlp1_label(source.tlp);
    let event = json!({
        field: value,
        "tlp": tlp,
        "time.source": selection.seen(item),
        "feed.name": "Vatra",
        "feed.provider": source.owner,
        "classification.taxonomy": if source.is_exercise { "test" } else { "other" },
        "classification.type": if source.is_exercise { "test" } else { "blacklist" },
        // The parser also splits lines at the Unicode line and paragraph separators.
        "event_description.text": title.replace(['\u{85}', '\u{2028}', '\u{2029}'], " "),
        "extra.vatra_alert": source.id,
        "extra.vatra_origin": origin.mark(),
        "extra.vatra_tlp": source.tlp,
    });
    write_line(out, event);
}
