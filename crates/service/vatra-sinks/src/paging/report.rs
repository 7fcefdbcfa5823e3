//! The saved state of a pager, and its size limit.
//!
//! The site's state may have no room for all statements of a flood. The others are *unshared*: the node that has made them
//! keeps them in a file, and corrects them itself, even after a sibling has taken over.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use vatra_api_types::Failure;
use vatra_protocol::RecordId;

use super::page::Page;
use super::recipients::Officer;
use super::schedule::Informed;
use super::statement::Statement;
use crate::Report;

/// Size up to which a report is plain JSON, in bytes.
const PLAIN_BYTES_MAX: usize = 6 * 1024;
/// Maximum number of pages, and of alerts, that a larger report also has in plain JSON.
const PLAIN_ENTRIES_MAX: usize = 32;
/// The room in a larger report for everything but its pages, in bytes. Two reasons of 100 characters fit into it.
const FAILURES_BYTES_MAX: usize = 1024;
/// Maximum size of the compressed part after decompression, in bytes.
const UNPACKED_BYTES_MAX: usize = 1024 * 1024;

/// The state of a pager that survives a restart or a failover. It has no content of any alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredReport", into = "StoredReport")]
pub struct PagerReport {
    /// The reason why a page has not been delivered.
    pub failing: Option<Failure>,
    /// See [`Report::dropped`].
    pub(super) dropped: Option<Failure>,
    /// See [`Report::is_dropped_by_rejection`].
    pub(super) is_dropped_by_rejection: bool,
    pub(super) pages: BTreeMap<String, Page>,
    pub(super) informed: BTreeMap<RecordId, Informed>,
    /// Who was paged about any of the alerts that `informed` has no room for.
    pub(super) informed_of_others: Option<Informed>,
    /// The statements that may need a correction, by the ID of their item.
    pub(super) unreviewed: BTreeMap<String, Statement>,
    /// The IDs of the items whose statements the site's state lacks.
    pub(super) unshared: BTreeSet<String>,
}

/// The JSON form of a [`PagerReport`]. The report of an ordinary sink that a pager has replaced lacks most members.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredReport {
    failing: Option<Failure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    dropped: Option<Failure>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_dropped_by_rejection: bool,
    pages: BTreeMap<String, StoredPage>,
    /// Everybody whom the pages have reached. A full report has no room to name them in each page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    officers: Vec<Officer>,
    informed: BTreeMap<RecordId, Informed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    informed_of_others: Option<Informed>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unreviewed: BTreeMap<String, Statement>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unshared: BTreeSet<String>,
    /// If the members above lack anything: the whole report without its failures, compressed with zstd, in Base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    packed: String,
}

#[derive(Serialize, Deserialize)]
struct StoredPage {
    #[serde(flatten)]
    page: Page,
    /// [`Page::paged`], as indices into [`StoredReport::officers`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    paged: Vec<usize>,
    /// [`Page::shown`] of a shared page.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    shown: BTreeMap<String, Statement>,
}

impl PagerReport {
    /// Returns whether a page has not been closed, or a statement is left that no other node would correct.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.pages.is_empty() || !self.unshared.is_empty()
    }

    /// Returns the unshared statements, with the shared pages that have any of them.
    #[must_use]
    pub fn unshared_part(&self) -> PagerReport {
        let mut part = PagerReport::default();
        for (id, page) in self.shared_pages() {
            if page.shown.keys().any(|item| self.unshared.contains(item)) {
                part.pages.insert(id.clone(), page.clone());
            }
        }

        part.add_unshared_statements(self);
        part
    }

    /// Returns the IDs of the items about which this report has a statement. A page of its own needs none.
    pub(super) fn stated_items(&self) -> BTreeSet<String> {
        let shown = self.shared_pages().flat_map(|(_, page)| page.shown.keys());
        self.unreviewed.keys().chain(shown).cloned().collect()
    }

    fn shared_pages(&self) -> impl Iterator<Item = (&String, &Page)> {
        self.pages.iter().filter(|(id, page)| page.origin == **id)
    }

    /// Records the reason why no page can be sent. The pages stay as they are.
    pub fn record_failure(&mut self, reason: &str) {
        let mut errors = Report {
            failing: self.failing.take(),
            ..Report::default()
        };
        errors.record_failure(reason);
        self.failing = errors.failing;
    }

    /// Adds the pages of `other` that this report lacks, what is needed to close its copies of the others, and its
    /// unshared statements.
    pub fn add_work(&mut self, other: &PagerReport) {
        for (id, page) in &other.pages {
            if let Some(own) = self.pages.get_mut(id) {
                own.keys.merge(&page.keys);
                own.paged.extend(&page.paged);
            } else {
                self.pages.insert(id.clone(), page.clone());
            }
        }

        self.add_unshared_statements(other);
    }

    /// Adds the unshared statements of `other` that this report lacks, and who was paged about their alerts.
    fn add_unshared_statements(&mut self, other: &PagerReport) {
        let mut alerts = Vec::new();
        let mut add = |own: &mut BTreeMap<String, Statement>, all: &BTreeMap<String, Statement>| {
            for (id, statement) in all.iter().filter(|(id, _)| other.unshared.contains(*id)) {
                own.entry(id.clone()).or_insert_with(|| statement.clone());
                alerts.push(statement.alert);
            }
        };

        add(&mut self.unreviewed, &other.unreviewed);
        for (id, page) in other.shared_pages() {
            if let Some(own) = self.pages.get_mut(id) {
                add(&mut own.shown, &page.shown);
            }
        }
        self.unshared.extend(other.unshared.iter().cloned());

        for alert in alerts {
            let informed = other.informed.get(&alert);
            if let Some(informed) = informed.or(other.informed_of_others.as_ref()) {
                self.informed
                    .entry(alert)
                    .or_insert_with(|| informed.clone());
            }
        }
    }

    /// Returns the report as JSON. To stay within `bytes_max`, it compresses its pages, and then omits what a successor needs
    /// least.
    #[must_use]
    pub fn encode(mut self, bytes_max: usize) -> String {
        self.unshared.clear();

        let json = to_json(&self);
        if json.len() <= bytes_max.min(PLAIN_BYTES_MAX) {
            return json;
        }

        let mut packed = String::new();
        if bytes_max > PLAIN_BYTES_MAX {
            packed = self.packed(bytes_max - FAILURES_BYTES_MAX);
        }

        // The plain members serve a node that cannot read the packed one.
        self.keep_informed(PLAIN_ENTRIES_MAX);
        keep_highest(&mut self.pages, PLAIN_ENTRIES_MAX, Page::rank);
        let bytes_max = bytes_max.min(PLAIN_BYTES_MAX + packed.len());
        loop {
            let json = to_json(StoredReport {
                packed: packed.clone(),
                ..self.clone().into()
            });
            if json.len() <= bytes_max || !self.shrink() {
                return json;
            }
        }
    }

    /// Returns the value of [`StoredReport::packed`], in at most `bytes_max` bytes.
    fn packed(&self, bytes_max: usize) -> String {
        // A reason can be withheld later, which must not leave a copy here.
        let mut report = PagerReport {
            failing: None,
            dropped: None,
            ..self.clone()
        };

        loop {
            match pack(&report) {
                Some(packed) if packed.len() <= bytes_max => return packed,
                _ if !report.shrink() => return String::new(),
                _ => {}
            }
        }
    }

    /// Merges who was paged about the alerts of lowest rank, or else removes the oldest statements, or else the least
    /// important pages. Returns `false` if there are none.
    fn shrink(&mut self) -> bool {
        // Each step is followed by an encoding of the whole report.
        let most_of = |count: usize| count * 3 / 4;

        if !self.informed.is_empty() {
            self.keep_informed(most_of(self.informed.len()));
        } else if !self.unreviewed.is_empty() {
            let count = most_of(self.unreviewed.len());
            keep_highest(&mut self.unreviewed, count, |it| it.since);
        } else if self.has_shared_statements() {
            for page in self.pages.values_mut() {
                let count = page.shown.len() / 2;
                keep_highest(&mut page.shown, count, |it| it.since);
            }
        } else if !self.pages.is_empty() {
            let count = self.pages.len() * 15 / 16;
            keep_highest(&mut self.pages, count, Page::rank);
        } else {
            return self.informed_of_others.take().is_some();
        }

        true
    }

    fn has_shared_statements(&self) -> bool {
        self.shared_pages().any(|(_, page)| !page.shown.is_empty())
    }

    /// Keeps who was paged about the `count` alerts of highest rank, and merges that for all others.
    fn keep_informed(&mut self, count: usize) {
        let others = keep_highest(&mut self.informed, count, Informed::rank);
        for informed in others.into_iter().filter(Informed::has_officers) {
            let merged = self.informed_of_others.get_or_insert_default();
            merged.merge(informed);
        }
    }
}

impl From<StoredReport> for PagerReport {
    fn from(mut stored: StoredReport) -> PagerReport {
        if let Some(whole) = unpack(&stored.packed) {
            stored = StoredReport {
                failing: stored.failing,
                dropped: stored.dropped,
                is_dropped_by_rejection: stored.is_dropped_by_rejection,
                ..whole
            };
        }

        let mut pages = BTreeMap::new();
        for (
            id,
            StoredPage {
                mut page,
                paged,
                shown,
            },
        ) in stored.pages
        {
            page.shown = shown;
            let officers = paged.iter().filter_map(|&index| stored.officers.get(index));
            page.paged.extend(officers);
            pages.insert(id, page);
        }

        PagerReport {
            failing: stored.failing,
            dropped: stored.dropped,
            is_dropped_by_rejection: stored.is_dropped_by_rejection,
            pages,
            informed: stored.informed,
            informed_of_others: stored.informed_of_others,
            unreviewed: stored.unreviewed,
            unshared: stored.unshared,
        }
    }
}

impl From<PagerReport> for StoredReport {
    fn from(report: PagerReport) -> StoredReport {
        let all = report.pages.values().flat_map(|page| &page.paged);
        let officers = Vec::from_iter(BTreeSet::from_iter(all.copied()));

        let mut pages = BTreeMap::new();
        for (id, mut page) in report.pages {
            let indices = page.paged.iter().flat_map(|it| officers.binary_search(it));
            let paged = indices.collect();

            let mut shown = BTreeMap::new();
            if page.origin == id {
                shown = std::mem::take(&mut page.shown);
            }
            pages.insert(id, StoredPage { page, paged, shown });
        }

        StoredReport {
            failing: report.failing,
            dropped: report.dropped,
            is_dropped_by_rejection: report.is_dropped_by_rejection,
            pages,
            officers,
            informed: report.informed,
            informed_of_others: report.informed_of_others,
            unreviewed: report.unreviewed,
            unshared: report.unshared,
            packed: String::new(),
        }
    }
}

fn to_json(report: impl Serialize) -> String {
    serde_json::json!(report).to_string()
}

/// Returns the value of [`StoredReport::packed`], or `None` if `report` is too large for it.
fn pack(report: &PagerReport) -> Option<String> {
    let json = serde_json::to_vec(report).ok()?;
    if json.len() > UNPACKED_BYTES_MAX {
        return None;
    }

    let compressed = zstd::bulk::compress(&json, zstd::DEFAULT_COMPRESSION_LEVEL).ok()?;
    Some(BASE64_STANDARD_NO_PAD.encode(compressed))
}

fn unpack(packed: &str) -> Option<StoredReport> {
    if packed.is_empty() {
        return None;
    }

    let compressed = BASE64_STANDARD_NO_PAD.decode(packed).ok()?;
    let json = zstd::bulk::decompress(&compressed, UNPACKED_BYTES_MAX).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Removes all but the `count` entries of highest `rank` from `map`, and returns the others.
fn keep_highest<K: Ord + Clone, V, R: Ord>(
    map: &mut BTreeMap<K, V>,
    count: usize,
    rank: impl Fn(&V) -> R,
) -> Vec<V> {
    let mut keys = Vec::from_iter(map.keys().cloned());
    keys.sort_by_cached_key(|key| Reverse(rank(&map[key])));
    let lowest = keys.iter().skip(count);
    lowest.filter_map(|key| map.remove(key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_that_is_too_large_omits_the_oldest_alerts() {
        let report_of = |times: &[u8]| {
            let mut report = PagerReport::default();
            for &at in times {
                let informed = report.informed.entry(RecordId([9 - at; 16])).or_default();
                informed.at = u64::from(at);
            }
            report
        };

        let newest = report_of(&[2, 3]).encode(usize::MAX);
        assert_eq!(report_of(&[1, 2, 3]).encode(newest.len()), newest);
    }

    #[test]
    fn report_that_is_too_large_omits_the_alerts_of_a_shared_page_first() {
        let mut report = PagerReport::default();
        report.informed.entry(RecordId([1; 16])).or_default().at = 1;
        let without_flood = report.clone().encode(usize::MAX);

        let flooded = report.informed.entry(RecordId([2; 16])).or_default();
        flooded.at = 2;
        flooded.is_shared = true;
        assert_eq!(report.encode(without_flood.len()), without_flood);
    }
}
