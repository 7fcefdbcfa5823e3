//! A consumer that follows the rule of `docs/integrations/streams.md`, with a filter and deduplication.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Deserialize;
use vatra_protocol::RecordId;
use vatra_schema::enums::Tlp;
use vatra_schema::view::Summary;
use vatra_stream::{EncodedEvent, Filter, Interest};

/// The minimum severity and the clearance of each consumer.
const CONSUMERS: [(&str, Tlp); 2] = [("minor", Tlp::Green), ("severe", Tlp::Red)];

/// A consumer's copy of the active alerts that match its filter.
#[derive(Debug)]
pub(super) struct Mirror {
    interest: Interest,
    alerts: BTreeSet<RecordId>,
    event_ids: BTreeSet<String>,
    /// The alerts from an earlier store that the current one has not sent.
    unconfirmed: BTreeSet<RecordId>,
}

#[derive(Deserialize)]
struct Envelope {
    id: String,
    r#type: String,
}

impl Mirror {
    pub(super) fn all() -> Vec<Mirror> {
        let mirrors = CONSUMERS.map(|(severity, clearance)| {
            let conditions = [("status", "active"), ("min_severity", severity)];
            let filter = Filter::parse(conditions).expect("the conditions are valid");
            Mirror {
                interest: Interest { filter, clearance },
                alerts: BTreeSet::new(),
                event_ids: BTreeSet::new(),
                unconfirmed: BTreeSet::new(),
            }
        });
        mirrors.into()
    }

    pub(super) fn receive(&mut self, record: RecordId, event: Arc<EncodedEvent>) {
        let Some(event) = self.interest.select(event) else {
            return;
        };

        // Only the start of the line is needed, and the view that follows can be large.
        let line = event.line();
        let end = line
            .windows(10)
            .position(|bytes| bytes == br#","source":"#)
            .expect("an event has a source");
        let envelope: Envelope =
            serde_json::from_slice(&[&line[..end], b"}"].concat()).expect("an event is JSON");
        if !self.event_ids.insert(envelope.id) {
            return;
        }

        self.unconfirmed.remove(&record);
        if envelope.r#type.ends_with(".left") || event.visible_record().is_none() {
            self.alerts.remove(&record);
        } else {
            self.alerts.insert(record);
        }
    }

    /// Handles a `vatra.reset` event.
    pub(super) fn reset(&mut self) {
        self.event_ids.clear();
        self.unconfirmed.clone_from(&self.alerts);
    }

    /// Handles a checkpoint with `caught_up`.
    pub(super) fn on_caught_up(&mut self) {
        for record in std::mem::take(&mut self.unconfirmed) {
            self.alerts.remove(&record);
        }
    }

    /// Describes an alert in which this copy differs from the matching ones among `active`.
    pub(super) fn difference(&self, active: &BTreeMap<RecordId, Summary>) -> Option<String> {
        let Interest { filter, clearance } = &self.interest;
        let matching = active
            .iter()
            .filter(|(_, summary)| summary.tlp <= *clearance && filter.matches_summary(summary));
        let expected = BTreeSet::from_iter(matching.map(|(record, _)| *record));

        let record = self.alerts.symmetric_difference(&expected).next()?;
        let verb = if expected.contains(record) {
            "lacks"
        } else {
            "still has"
        };
        Some(format!(
            "the filtered subscriber with clearance {clearance} {verb} alert {record}"
        ))
    }
}
