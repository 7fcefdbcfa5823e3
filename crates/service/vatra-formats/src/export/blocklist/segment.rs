//! Immutable, sorted runs of decisions. Lists are merged from them, so that a change re-sorts only one.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use vatra_protocol::{Class, MemberCode, RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertDates, AlertView};

use super::{Policy, Reason, WriteTimes, key};

const NEVER: WallMs = WallMs(u64::MAX);

/// The decisions about a group of alerts. An alert takes about 90 bytes plus its title, and each of its values 24 plus its
/// length.
#[derive(Debug, Default)]
pub struct Segment {
    pub(super) sources: Vec<Source>,
    /// Sorted by key, then by source.
    pub(super) entries: Vec<Entry>,
    keys: Vec<u8>,
    reasons: Vec<Reason>,
    /// The sum of the listed entries in each budget of each member, including duplicates.
    pub(super) usage: BTreeMap<(Budget, MemberCode), Usage>,
    expires: Option<WallMs>,
}

/// An alert. Of several alerts with the same value, the first in this order is cited.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) tlp: Tlp,
    pub(super) issued_at: WallMs,
    pub(super) id: RecordId,
    pub(super) owner: MemberCode,
    pub(super) class: Class,
    pub(super) is_exercise: bool,
    pub(super) is_sealed: bool,
    pub(super) title: Arc<str>,
    version: u64,
    /// The earliest time at which one of its decisions changes.
    expires: WallMs,
}

/// One value of one alert.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    key_start: u32,
    key_length: u16,
    pub(super) source: u16,
    /// An index into `Segment::reasons`.
    reason: Option<u16>,
    /// Unix time in seconds, or the maximum for no end.
    until_s: u32,
    /// Unix time in seconds from which the age of the value is counted.
    pub(super) since_s: u32,
    /// Unix time in seconds at which the value was seen.
    seen_s: u32,
}

/// The budgets that each member has. A value competes only with those in the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Budget {
    /// What firewalls, resolvers and proxies enforce: addresses, networks, names and URLs.
    Network,
    /// File hashes, which do not age.
    Hashes,
}

/// An amount of a member's budget.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) values: u64,
    pub(super) addresses: u64,
}

/// Builds the successor of a segment.
#[derive(Debug)]
pub struct SegmentBuilder<'a> {
    previous: &'a Segment,
    /// The index in the new segment of each previous source that is kept.
    kept: Vec<Option<u16>>,
    previous_indexes: BTreeMap<RecordId, usize>,
    next: Segment,
    policy: &'a Policy,
    now: WallMs,
}

impl Segment {
    /// Maximum number of alerts in a segment.
    pub const ALERTS_MAX: u64 = 8_192;

    /// Returns the earliest time at which a decision changes although no alert does.
    #[must_use]
    pub fn expires(&self) -> WallMs {
        self.expires.unwrap_or(NEVER)
    }

    /// Returns the alerts in the segment.
    pub fn alerts(&self) -> impl Iterator<Item = RecordId> {
        self.sources.iter().map(|source| source.id)
    }

    /// Starts a segment that can take over decisions from this one, which must have been made under the same `policy`.
    #[must_use]
    pub fn successor<'a>(&'a self, policy: &'a Policy, now: WallMs) -> SegmentBuilder<'a> {
        SegmentBuilder {
            previous: self,
            kept: vec![None; self.sources.len()],
            previous_indexes: self
                .sources
                .iter()
                .map(|source| source.id)
                .zip(0..)
                .collect(),
            next: Segment {
                reasons: self.reasons.clone(),
                ..Segment::default()
            },
            policy,
            now,
        }
    }

    pub(super) fn key(&self, entry: &Entry) -> &[u8] {
        &self.keys[entry.key_start as usize..][..usize::from(entry.key_length)]
    }

    pub(super) fn source(&self, entry: &Entry) -> &Source {
        &self.sources[usize::from(entry.source)]
    }

    pub(super) fn reason(&self, entry: &Entry) -> Option<&Reason> {
        Some(&self.reasons[usize::from(entry.reason?)])
    }

    /// Returns the indexes of the entries whose keys start with one of `tags`.
    pub(super) fn with_tags(&self, tags: &RangeInclusive<u8>) -> Range<usize> {
        let start = self
            .entries
            .partition_point(|entry| self.key(entry)[0] < *tags.start());
        let end = self
            .entries
            .partition_point(|entry| self.key(entry)[0] <= *tags.end());
        start..end
    }

    /// Returns the index of the entry of `alert` that has `key`.
    pub(super) fn find(&self, alert: RecordId, key: &[u8]) -> Option<usize> {
        let start = self.entries.partition_point(|entry| self.key(entry) < key);
        let mut equal = self.entries[start..]
            .iter()
            .take_while(|entry| self.key(entry) == key);
        Some(start + equal.position(|entry| self.source(entry).id == alert)?)
    }

    fn push_source(&mut self, source: Source) -> u16 {
        assert!((self.sources.len() as u64) < Segment::ALERTS_MAX);
        self.expires = Some(self.expires().min(source.expires));
        self.sources.push(source);
        (self.sources.len() - 1) as u16
    }

    /// Appends `entry`, with a copy of `key` in place of the key that it refers to.
    fn push_entry(&mut self, key: &[u8], entry: Entry) {
        self.entries.push(Entry {
            key_start: self.keys.len() as u32,
            key_length: key.len() as u16,
            ..entry
        });
        self.keys.extend_from_slice(key);

        if entry.reason.is_none() {
            let owner = self.source(&entry).owner;
            let usage = self.usage.entry((Budget::of(key), owner)).or_default();
            *usage = usage.plus(Usage::of(key));
        }
    }

    fn intern(&mut self, reason: Reason) -> u16 {
        if let Some(index) = self.reasons.iter().position(|known| *known == reason) {
            return index as u16;
        }

        self.reasons.push(reason);
        (self.reasons.len() - 1) as u16
    }
}

impl SegmentBuilder<'_> {
    /// Takes over the decisions about `version` of an alert. Returns `false` if there are none that still hold.
    ///
    /// # Panics
    /// Panics if the segment already has [`Segment::ALERTS_MAX`] alerts.
    pub fn keep(&mut self, alert: RecordId, version: u64) -> bool {
        let Some(&index) = self.previous_indexes.get(&alert) else {
            return false;
        };
        let source = &self.previous.sources[index];
        if source.version != version || source.expires <= self.now {
            return false;
        }

        self.kept[index] = Some(self.next.push_source(source.clone()));
        true
    }

    /// Decides on the indicators of an alert whose parts are inlined.
    ///
    /// # Panics
    /// Panics if the segment already has [`Segment::ALERTS_MAX`] alerts.
    pub fn add(&mut self, alert: &AlertView, version: u64, written: &WriteTimes) {
        let decide = self.policy.dated_decider(alert, self.now);
        let mut decisions = Vec::new();
        for indicator in &alert.indicators {
            let mut dates = AlertDates::of(alert);
            if let Some(at) = written.get(&indicator.iid) {
                dates.modified = dates.modified.min(*at);
            }

            let since = dates.start_of_life(indicator);
            let seen = sighting_time(alert, indicator);
            for decision in decide(indicator, dates) {
                let text = indicator.value.as_deref().or(indicator.pattern.as_deref());
                let key = match (&decision.value, &decision.reason) {
                    (_, Some(Reason::Context | Reason::UnsupportedType)) => None,
                    (_, Some(Reason::Ended)) if alert.status.is_terminal() => None,
                    (Some(value), _) => key::encode(value),
                    (None, _) => text.map(key::encode_invalid),
                };
                let until = decision.until.unwrap_or(NEVER);
                decisions.extend(key.map(|key| (key, decision.reason, since..until, seen)));
            }
        }

        let expires = decisions.iter().map(|(_, _, life, _)| life.end).min();
        let source = self.next.push_source(Source {
            tlp: alert.tlp,
            issued_at: alert.issued_at,
            id: alert.id,
            owner: alert.owner,
            class: alert.class,
            is_exercise: alert.exercise.is_some(),
            is_sealed: alert.audience.is_some(),
            title: alert.title.as_str().into(),
            version,
            expires: expires.unwrap_or(NEVER),
        });
        for (key, reason, life, seen) in decisions {
            let entry = Entry {
                key_start: 0,
                key_length: 0,
                source,
                reason: reason.map(|reason| self.next.intern(reason)),
                until_s: unix_seconds(life.end),
                since_s: unix_seconds(life.start),
                seen_s: unix_seconds(seen),
            };
            self.next.push_entry(&key, entry);
        }
    }

    /// Returns the segment with the alerts that were kept or added.
    #[must_use]
    pub fn finish(self) -> Segment {
        let SegmentBuilder {
            previous,
            kept,
            mut next,
            ..
        } = self;
        for entry in &previous.entries {
            if let Some(source) = kept[usize::from(entry.source)] {
                next.push_entry(previous.key(entry), Entry { source, ..*entry });
            }
        }

        // If an alert has a value twice, keep the decision that lists it longest.
        let mut entries = std::mem::take(&mut next.entries);
        entries.sort_by_key(|entry| {
            (
                next.key(entry),
                next.source(entry),
                entry.reason.is_some(),
                !entry.until_s,
                !entry.since_s,
                !entry.seen_s,
            )
        });
        entries.dedup_by_key(|entry| (next.key(entry), entry.source));

        next.entries = entries;
        next.entries.shrink_to_fit();
        next.sources.shrink_to_fit();
        next.keys.shrink_to_fit();
        next
    }
}

impl Entry {
    pub(super) fn seen(&self) -> WallMs {
        WallMs(u64::from(self.seen_s) * 1_000)
    }

    pub(super) fn until(&self) -> Option<WallMs> {
        (self.until_s < u32::MAX).then(|| WallMs(u64::from(self.until_s) * 1_000))
    }
}

impl Budget {
    pub(super) fn of(key: &[u8]) -> Budget {
        if Budget::Hashes.tags().contains(&key[0]) {
            Budget::Hashes
        } else {
            Budget::Network
        }
    }

    /// Returns the tags of the keys that count against this budget.
    pub(super) fn tags(self) -> RangeInclusive<u8> {
        match self {
            Budget::Network => key::IPV4..=key::URL,
            Budget::Hashes => key::MD5..=key::SHA256,
        }
    }
}

impl Usage {
    /// Returns what listing `key` costs. A single address uses no address space, so that wide networks cannot displace it.
    pub(super) fn of(key: &[u8]) -> Usage {
        let host_bits = match key {
            [key::IPV4, .., prefix] => 32_u8.saturating_sub(*prefix),
            [key::IPV6, .., prefix] => 48_u8.saturating_sub(*prefix),
            _ => 0,
        };
        let addresses = if host_bits == 0 { 0 } else { 1 << host_bits };
        Usage {
            values: 1,
            addresses,
        }
    }

    pub(super) fn plus(self, other: Usage) -> Usage {
        Usage {
            values: self.values + other.values,
            addresses: self.addresses + other.addresses,
        }
    }
}

/// Returns the best estimate of when the value of `indicator` was seen.
///
/// Unlike the start of its life, this does not move with each import, which a consumer would take for a new sighting.
fn sighting_time(alert: &AlertView, indicator: &Indicator) -> WallMs {
    let dates = AlertDates::of(alert);
    if let Some(seen) = indicator.last_seen.or(indicator.first_seen) {
        return seen.min(dates.modified);
    }

    let has_source_date = indicator.valid_from.is_some() || dates.effective.is_some();
    if dates.is_imported && has_source_date {
        return dates.start_of_life(indicator);
    }

    alert.issued_at
}

fn unix_seconds(time: WallMs) -> u32 {
    u32::try_from(time.0 / 1_000).unwrap_or(u32::MAX)
}
