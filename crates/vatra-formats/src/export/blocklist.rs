//! Export of actionable indicators as blocklists for firewalls, resolvers and IntelMQ.
//!
//! All formats share one selection step. It parses each value again, because a peer can replicate anything, applies
//! [`AlertView::actionable_period`], excludes values that are unsafe to block, and removes those that another entry
//! covers. The result does not depend on the order in which alerts are added. Only normalised values and record ids are
//! written outside JSON strings, so an alert cannot inject syntax.

mod allowlist;
mod key;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeSet;

use vatra_model::observable::{HashAlgorithm, Observable, ValueType};
use vatra_model::schema::alert_elements::Indicator;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::AlertView;
use vatra_model::{MemberCode, RecordId, WallMs};

pub use allowlist::{Allowlist, AllowlistError};

use crate::indicators::hazards::hazard;
use crate::indicators::{observables, pattern};

/// Maximum length of the name under which a resolver loads the policy zone, without a trailing dot.
pub const RPZ_ZONE_NAME_BYTES_MAX: usize = 32;
/// Maximum length of a domain name in the policy zone. With `*.` and the zone's name, it must fit in 253 bytes.
const RPZ_DOMAIN_BYTES_MAX: usize = 253 - "*..".len() - RPZ_ZONE_NAME_BYTES_MAX;
/// Maximum number of exclusions that `excluded.json` lists. All are counted.
pub const EXCLUSIONS_LISTED_MAX: usize = 10_000;
/// Maximum number of characters of an excluded value that are reported.
const EXCLUDED_CHARS_MAX: usize = 256;

/// A file of the indicator feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Format {
    /// Addresses and networks, one per line.
    Ip,
    /// Domain names, one per line. Each includes its subdomains.
    Domain,
    /// URLs, one per line.
    Url,
    /// SHA-256 hashes, one per line.
    Sha256,
    /// A DNS response policy zone with domain names and `rpz-ip` triggers.
    Rpz,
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
    pub const FILES: [(&'static str, Format); 8] = [
        ("ip.txt", Format::Ip),
        ("domain.txt", Format::Domain),
        ("url.txt", Format::Url),
        ("sha256.txt", Format::Sha256),
        ("rpz.zone", Format::Rpz),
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
            Format::Ip | Format::Domain | Format::Url | Format::Sha256 | Format::Nftables => {
                "text/plain; charset=utf-8"
            }
            Format::Rpz => "text/dns",
            Format::Intelmq => "application/x-ndjson",
            Format::Excluded => "application/json",
        }
    }

    fn lists(self, value_type: ValueType) -> bool {
        let is_own_format = match value_type {
            ValueType::Ip => matches!(self, Format::Ip | Format::Nftables | Format::Rpz),
            ValueType::Domain => matches!(self, Format::Domain | Format::Rpz),
            ValueType::Url => self == Format::Url,
            ValueType::Hash(HashAlgorithm::Sha256) => self == Format::Sha256,
            ValueType::Hash(HashAlgorithm::Md5 | HashAlgorithm::Sha1) => false,
            ValueType::Hash(_) | ValueType::Email | ValueType::FileName => return false,
        };
        is_own_format || matches!(self, Format::Intelmq | Format::Excluded)
    }
}

/// A finished file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocklist {
    /// Contents of the file.
    pub body: Vec<u8>,
    /// Truncated SHA-256 hash of the contents, without the serial number of a policy zone.
    pub etag_hash: [u8; 16],
    /// Strictest label of the alerts that contributed.
    pub tlp: Tlp,
    /// Number of values to block. It is 0 for [`Format::Excluded`].
    pub entries: usize,
    /// Number of excluded values, counted once per alert.
    pub excluded: usize,
    /// Earliest time at which the file can change although no alert does.
    pub valid_until: Option<WallMs>,
}

/// Builder for one file. An entry takes 16 bytes plus the length of its value.
#[derive(Debug)]
pub struct Builder {
    format: Format,
    allowlist: Allowlist,
    now: WallMs,
    for_exercise: bool,
    /// Concatenated sort keys of the entries.
    keys: Vec<u8>,
    entries: Vec<Entry>,
    contributors: Vec<Contributor>,
    exclusions: BTreeSet<Exclusion>,
    valid_until: WallMs,
}

/// A value to block: a span of `Builder::keys`, and an index into `Builder::contributors`.
#[derive(Clone, Copy, Debug)]
struct Entry {
    start: usize,
    length: u32,
    contributor: u32,
}

/// An alert that contributed. Of several alerts with the same value, the first in this order is cited.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Contributor {
    tlp: Tlp,
    issued_at: WallMs,
    id: RecordId,
    owner: MemberCode,
    /// Empty unless the format shows it.
    title: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
struct Exclusion {
    value: String,
    reason: &'static str,
    alert: RecordId,
    member: MemberCode,
}

/// A value to block, or the text of one that cannot be blocked and the reason.
type Candidate = Result<Observable, (String, &'static str)>;

impl Builder {
    /// Creates a builder for the indicators that are actionable at `now`, in exercises or in real operations.
    #[must_use]
    pub fn new(format: Format, allowlist: &Allowlist, now: WallMs, for_exercise: bool) -> Builder {
        Builder {
            format,
            allowlist: allowlist.clone(),
            now,
            for_exercise,
            keys: Vec::new(),
            entries: Vec::new(),
            contributors: Vec::new(),
            exclusions: BTreeSet::new(),
            valid_until: WallMs(u64::MAX),
        }
    }

    /// Adds the indicators of an alert whose parts are inlined. Returns whether any was listed or excluded.
    pub fn add(&mut self, alert: &AlertView) -> bool {
        let Ok(contributor) = u32::try_from(self.contributors.len()) else {
            return false;
        };

        let before = (self.entries.len(), self.exclusions.len());
        let mut candidates = Vec::new();
        for indicator in &alert.indicators {
            let Some(period) = alert.actionable_period(indicator, self.for_exercise) else {
                continue;
            };
            if period.end <= self.now {
                continue;
            }

            collect_candidates(self.format, indicator, &mut candidates);
            if candidates.is_empty() {
                continue;
            }

            if period.start > self.now {
                self.valid_until = self.valid_until.min(period.start);
                candidates.clear();
                continue;
            }

            self.valid_until = self.valid_until.min(period.end);
            for candidate in candidates.drain(..) {
                self.add_candidate(candidate, alert, contributor);
            }
        }

        let has_contributed = (self.entries.len(), self.exclusions.len()) != before;
        if has_contributed {
            let title = if self.format == Format::Intelmq {
                alert.title.clone()
            } else {
                String::new()
            };
            self.contributors.push(Contributor {
                tlp: alert.tlp,
                issued_at: alert.issued_at,
                id: alert.id,
                owner: alert.owner,
                title,
            });
        }

        has_contributed
    }

    /// Lists a value of `alert`, or records why it is excluded. `contributor` is the alert's index in `contributors`.
    fn add_candidate(&mut self, candidate: Candidate, alert: &AlertView, contributor: u32) {
        match candidate.and_then(|value| self.screen(value)) {
            Ok(_) if self.format == Format::Excluded => {}
            Ok(value) => {
                let start = self.keys.len();
                key::encode(&value, &mut self.keys);
                self.entries.push(Entry {
                    start,
                    length: (self.keys.len() - start) as u32,
                    contributor,
                });
            }
            Err((text, reason)) => {
                let value = text.chars().take(EXCLUDED_CHARS_MAX).collect();
                self.exclusions.insert(Exclusion {
                    value,
                    reason,
                    alert: alert.id,
                    member: alert.owner,
                });
            }
        }
    }

    /// Rejects a value that is unsafe to block.
    fn screen(&self, value: Observable) -> Candidate {
        let is_too_long = matches!(self.format, Format::Rpz | Format::Excluded)
            && matches!(&value, Observable::Domain(name) if name.len() > RPZ_DOMAIN_BYTES_MAX);

        let reason = if let Some(reason) = hazard(&value) {
            reason
        } else if self.allowlist.protects(&value) {
            "allowlist"
        } else if is_too_long {
            "name too long for the policy zone"
        } else {
            return Ok(value);
        };

        Err((value.to_string(), reason))
    }

    /// Removes duplicate and covered entries, and writes the file.
    #[must_use]
    pub fn finish(mut self) -> Blocklist {
        let key = |entry: &Entry| &self.keys[entry.start..][..entry.length as usize];
        let contributor = |entry: &Entry| &self.contributors[entry.contributor as usize];
        self.entries.sort_unstable_by(|a, b| {
            key(a)
                .cmp(key(b))
                .then_with(|| contributor(a).cmp(contributor(b)))
        });
        self.entries
            .dedup_by(|later, kept| key::covers(key(kept), key(later)));

        let header = writer::Header {
            tlp: self
                .contributors
                .iter()
                .map(|contributor| contributor.tlp)
                .max()
                .unwrap_or(Tlp::Clear),
            entries: self.entries.len(),
            exclusions: &self.exclusions,
            now: self.now,
            for_exercise: self.for_exercise,
        };

        let values = self
            .entries
            .iter()
            .filter_map(|entry| Some((key::decode(key(entry))?, contributor(entry))));
        let (body, etag_hash) = writer::write(self.format, &header, values);
        let valid_until = if self.valid_until.0 < u64::MAX {
            Some(self.valid_until)
        } else {
            None
        };

        Blocklist {
            body,
            etag_hash,
            tlp: header.tlp,
            entries: header.entries,
            excluded: self.exclusions.len(),
            valid_until,
        }
    }
}

/// Appends the values of an indicator that have a type that `format` lists.
fn collect_candidates(format: Format, indicator: &Indicator, candidates: &mut Vec<Candidate>) {
    let parse = |value_type: ValueType, text: &str| {
        value_type
            .parse(text)
            .ok_or_else(|| (text.to_owned(), "invalid value"))
    };
    let is_listed = |value: &Observable| format.lists(value.value_type());
    let plain = match (indicator.value.as_deref(), ValueType::of(&indicator.kind)) {
        (Some(_), Some(value_type)) if !format.lists(value_type) => return,
        (Some(text), Some(value_type)) => Some((text, value_type)),
        _ => None,
    };

    if plain.is_none() && indicator.value.is_some() && indicator.has_known_type() {
        // A hash identifies a file under any name. The halves of other composite values are harmless on their own.
        for value in indicator.typed_values().filter(is_listed) {
            candidates.push(match value {
                Observable::Hash(..) => Ok(value),
                _ => Err((
                    value.to_string(),
                    "applies only together with a port or another value",
                )),
            });
        }
        return;
    }

    match (indicator.pattern.as_deref().map(pattern::parse), plain) {
        (Some(pattern), _) if !pattern.is_disjunction => {
            for value in observables(indicator).into_iter().filter(is_listed) {
                candidates.push(Err((value.to_string(), "pattern has further conditions")));
            }
        }
        (_, Some((text, value_type))) => candidates.push(parse(value_type, text)),
        (Some(pattern), None) => {
            for equality in &pattern.equalities {
                if let Some(value_type) = equality.value_type()
                    && format.lists(value_type)
                {
                    candidates.push(parse(value_type, &equality.value));
                }
            }
        }
        (None, None) => {}
    }
}
