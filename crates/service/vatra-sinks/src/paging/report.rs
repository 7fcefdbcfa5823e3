//! The saved state of a pager, and its size limit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_api_types::Failure;
use vatra_protocol::RecordId;

use super::page::Page;
use super::recipients::Officer;
use super::schedule::Informed;
use super::statement::Statement;
use crate::Report;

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
    /// The statements that may need a correction, by the ID of their item.
    pub(super) unreviewed: BTreeMap<String, Statement>,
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
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    unreviewed: BTreeMap<String, Statement>,
}

#[derive(Serialize, Deserialize)]
struct StoredPage {
    #[serde(flatten)]
    page: Page,
    /// [`Page::paged`], as indices into [`StoredReport::officers`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    paged: Vec<usize>,
}

impl PagerReport {
    /// Returns whether a page has not been closed.
    #[must_use]
    pub fn has_pages(&self) -> bool {
        !self.pages.is_empty()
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

    /// Adds the pages of `other` that this report lacks, and what is needed to close its copies of the others.
    pub fn add_pages(&mut self, other: PagerReport) {
        for (id, page) in other.pages {
            if let Some(own) = self.pages.get_mut(&id) {
                own.keys.merge(&page.keys);
                own.paged.extend(page.paged);
            } else {
                self.pages.insert(id, page);
            }
        }
    }

    /// Returns the report as JSON. To stay within `bytes_max`, it omits what a successor needs least.
    #[must_use]
    pub fn encode(mut self, bytes_max: usize) -> String {
        loop {
            let json = serde_json::json!(self).to_string();
            if json.len() <= bytes_max || !self.shrink() {
                return json;
            }
        }
    }

    /// Removes who was paged about the alert of lowest rank, or else the oldest statement, or else the least important
    /// page. Returns `false` if there is none.
    fn shrink(&mut self) -> bool {
        if let Some((&alert, _)) = self.informed.iter().min_by_key(|(_, it)| it.rank()) {
            return self.informed.remove(&alert).is_some();
        }

        let oldest = self.unreviewed.iter().min_by_key(|(_, it)| it.since);
        if let Some(id) = oldest.map(|(id, _)| id.clone()) {
            return self.unreviewed.remove(&id).is_some();
        }

        let lowest = self.pages.iter().min_by_key(|(_, page)| page.rank());
        let id = lowest.map(|(id, _)| id.clone());
        id.is_some_and(|id| self.pages.remove(&id).is_some())
    }
}

impl From<StoredReport> for PagerReport {
    fn from(stored: StoredReport) -> PagerReport {
        let mut pages = BTreeMap::new();
        for (id, StoredPage { mut page, paged }) in stored.pages {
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
            unreviewed: stored.unreviewed,
        }
    }
}

impl From<PagerReport> for StoredReport {
    fn from(report: PagerReport) -> StoredReport {
        let all = report.pages.values().flat_map(|page| &page.paged);
        let officers = Vec::from_iter(BTreeSet::from_iter(all.copied()));

        let mut pages = BTreeMap::new();
        for (id, page) in report.pages {
            let indices = page.paged.iter().flat_map(|it| officers.binary_search(it));
            let paged = indices.collect();
            pages.insert(id, StoredPage { page, paged });
        }

        StoredReport {
            failing: report.failing,
            dropped: report.dropped,
            is_dropped_by_rejection: report.is_dropped_by_rejection,
            pages,
            officers,
            informed: report.informed,
            unreviewed: report.unreviewed,
        }
    }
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
