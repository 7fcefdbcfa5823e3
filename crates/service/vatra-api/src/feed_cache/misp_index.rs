//! Cache of each alert's contribution to the MISP manifest and hash list, which cover all alerts.
//!
//! An entry is served only for the revision that it was built from, and only to a client that is cleared for its label.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use uuid::Uuid;
use vatra_formats::export::{Publication, misp, record_uuid};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::Tlp;

/// Maximum size of the cache in bytes. It holds about 300,000 alerts with five indicators each.
const BYTES_MAX: usize = if cfg!(test) { 2_000 } else { 160 << 20 };
/// Approximate size of an entry's place in the map, in bytes.
const SLOT_BYTES: usize = 64;
/// Time after which an unused entry is removed, in hours. This frees the entries of pruned alerts.
const UNUSED_HOURS_MAX: u64 = 48;

/// The inputs of an entry: the date of the alert's revision, and a hash of the member names.
pub(crate) type Version = (WallMs, u64);

/// What the manifest and the hash list contain for one alert.
#[derive(Debug)]
pub(crate) struct IndexEntry {
    version: Version,
    pub(crate) label: Tlp,
    /// The time at which the entry changes without a revision.
    pub(crate) next_change: Option<WallMs>,
    uuid: Uuid,
    manifest: Box<str>,
    /// The hashes, once a client has asked for them. Only they require all indicators to be read.
    hashes: Option<Box<[[u8; 16]]>>,
}

impl IndexEntry {
    pub(crate) fn new(publication: Publication<'_>, version: Version, label: Tlp) -> IndexEntry {
        IndexEntry {
            version,
            label,
            next_change: misp::next_change(publication),
            uuid: record_uuid(publication.alert.id),
            manifest: misp::manifest_entry(publication).to_string().into(),
            hashes: None,
        }
    }

    /// Adds the hashes. `publication` must have all indicators.
    pub(crate) fn add_hashes(&mut self, publication: Publication<'_>) {
        self.hashes = Some(misp::hashes(publication).into());
    }

    pub(crate) fn has_hashes(&self) -> bool {
        self.hashes.is_some()
    }

    /// Appends the event's member of the manifest object, after a comma.
    pub(crate) fn write_manifest(&self, text: &mut String) {
        let mut buffer = Uuid::encode_buffer();
        let uuid: &str = self.uuid.hyphenated().encode_lower(&mut buffer);
        text.extend([",\"", uuid, "\":", &self.manifest]);
    }

    /// Appends the event's lines of `hashes.csv`.
    pub(crate) fn write_hashes(&self, text: &mut String) {
        let mut buffer = Uuid::encode_buffer();
        let mut digits = Uuid::encode_buffer();
        let uuid: &str = self.uuid.hyphenated().encode_lower(&mut buffer);
        for hash in self.hashes.iter().flatten() {
            // An MD5 hash has the size of a UUID, whose encoder does not allocate.
            text.extend([
                Uuid::from_bytes(*hash).simple().encode_lower(&mut digits),
                ",",
                uuid,
                "\n",
            ]);
        }
    }

    fn bytes(&self) -> usize {
        let hashes = self.hashes.as_deref().map_or(0, size_of_val);
        SLOT_BYTES + size_of::<IndexEntry>() + self.manifest.len() + hashes
    }
}

/// The cached entries. When the cache is full, further alerts are read for every request. Evicting would be worse,
/// because every request scans all alerts in the same order.
#[derive(Debug, Default)]
pub(crate) struct MispIndex(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// Each entry, with the hour of its last use.
    by_record: HashMap<RecordId, (Arc<IndexEntry>, u64)>,
    bytes: usize,
    hour: u64,
    periods: HashMap<Tlp, Period>,
}

/// A period in which no event that was served at one clearance changes without a revision.
#[derive(Debug)]
struct Period {
    start: WallMs,
    end: WallMs,
}

impl MispIndex {
    /// Removes the entries that have not been used recently. Does nothing if called again within the same hour.
    pub(crate) fn expire(&self, now: WallMs) {
        let mut entries = self.0.lock();
        let hour = now.0 / 3_600_000;
        if std::mem::replace(&mut entries.hour, hour) != hour {
            entries
                .by_record
                .retain(|_, (_, used)| used.abs_diff(hour) <= UNUSED_HOURS_MAX);
            entries.bytes = entries
                .by_record
                .values()
                .map(|(entry, _)| entry.bytes())
                .sum();
        }
    }

    /// Returns a time that is replaced whenever the validity of a served indicator begins or ends. Entity tags include it.
    pub(crate) fn period_start(&self, clearance: Tlp, now: WallMs) -> WallMs {
        let periods = &mut self.0.lock().periods;
        periods.retain(|_, period| now < period.end);

        let new = Period {
            start: now,
            end: WallMs(u64::MAX),
        };
        periods.entry(clearance).or_insert(new).start
    }

    /// Notes that an event that is being served changes at `at`.
    pub(crate) fn expect_change(&self, clearance: Tlp, at: WallMs) {
        if let Some(period) = self.0.lock().periods.get_mut(&clearance) {
            period.end = period.end.min(at);
        }
    }

    pub(crate) fn get(
        &self,
        record: RecordId,
        version: Version,
        clearance: Tlp,
    ) -> Option<Arc<IndexEntry>> {
        let Entries {
            by_record, hour, ..
        } = &mut *self.0.lock();
        let (entry, used) = by_record.get_mut(&record)?;
        *used = *hour;
        (entry.version == version && entry.label <= clearance).then(|| entry.clone())
    }

    /// Replaces the entry of `record`, or only removes it if the new one does not fit.
    pub(crate) fn insert(&self, record: RecordId, entry: Arc<IndexEntry>) {
        let Entries {
            by_record,
            bytes,
            hour,
            ..
        } = &mut *self.0.lock();
        *bytes -= by_record.remove(&record).map_or(0, |(old, _)| old.bytes());

        if *bytes + entry.bytes() <= BYTES_MAX {
            *bytes += entry.bytes();
            by_record.insert(record, (entry, *hour));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_obeys_version_clearance_size_and_age() {
        let index = MispIndex::default();
        let version = (WallMs(1), 0);
        let insert = |number: u8| {
            let manifest = "x".repeat(700).into();
            let entry = IndexEntry {
                next_change: None,
                version,
                label: Tlp::Amber,
                uuid: Uuid::nil(),
                manifest,
                hashes: None,
            };
            index.insert(RecordId([number; 16]), Arc::new(entry));
        };

        let has = |number: u8, version, clearance| {
            index
                .get(RecordId([number; 16]), version, clearance)
                .is_some()
        };

        [1, 2, 1, 3].into_iter().for_each(insert);
        assert_eq!(
            [1, 2, 3].map(|number| has(number, version, Tlp::Amber)),
            [true, true, false]
        );
        assert!(!has(1, version, Tlp::Green) && !has(1, (WallMs(2), 0), Tlp::Amber));

        index.expire(WallMs((UNUSED_HOURS_MAX + 1) * 3_600_000));
        insert(3);
        assert_eq!(
            [1, 2, 3].map(|number| has(number, version, Tlp::Amber)),
            [false, false, true]
        );
    }
}
