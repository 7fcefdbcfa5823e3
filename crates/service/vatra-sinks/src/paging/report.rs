//! The saved state of a pager, and its size limit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use vatra_api_types::Failure;
use vatra_protocol::RecordId;

use super::page::Page;
use super::schedule::Informed;
use crate::Report;

/// The state of a pager that survives a restart or a failover. It has no content of any alert.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagerReport {
    /// The reason why a page has not been delivered.
    pub failing: Option<Failure>,
    /// See [`Report::dropped`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) dropped: Option<Failure>,
    /// See [`Report::is_dropped_by_rejection`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_dropped_by_rejection: bool,
    /// Absent from the report of an ordinary sink that a pager has replaced.
    #[serde(default)]
    pub(super) pages: BTreeMap<String, Page>,
    #[serde(default)]
    pub(super) informed: BTreeMap<RecordId, Informed>,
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

    /// Adds the pages of `other` that this report lacks.
    pub fn add_pages(&mut self, other: PagerReport) {
        for (id, page) in other.pages {
            self.pages.entry(id).or_insert(page);
        }
    }

    /// Returns the report as JSON. To stay within `bytes_max`, it omits who was paged about the alerts of lowest rank.
    #[must_use]
    pub fn encode(mut self, bytes_max: usize) -> String {
        loop {
            let json = serde_json::json!(self).to_string();
            let lowest = self.informed.iter().min_by_key(|(_, it)| it.rank());
            match lowest {
                Some((&alert, _)) if json.len() > bytes_max => self.informed.remove(&alert),
                _ => return json,
            };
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
