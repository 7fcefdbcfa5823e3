//! Audit logging of API requests and of the restricted records in exports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;

use vatra_api::{AuditClass, AuditEvent, AuditService, Caller, is_restricted};
use vatra_api_types::ServiceError;
use vatra_model::view::Summary;
use vatra_model::{LogId, Position, RecordId};
use vatra_store::PAGE_ROWS_MAX;

use super::NodeService;
use crate::audit::{Disclosure, Reads};

impl AuditService for NodeService {
    fn audit(&self, event: AuditEvent) {
        self.inner.shared.audit.record(event);
    }

    async fn flush_audit(&self) {
        self.inner.shared.audit.flush().await;
    }

    fn audit_request(&self, event: AuditEvent, class: AuditClass, source: Option<IpAddr>) {
        self.inner.shared.audit.record_request(event, class, source);
    }

    fn audit_reads(&self, caller: &Caller, action: &'static str, records: &[RecordId]) {
        self.inner.shared.audit.record_reads(Reads {
            caller,
            disclosure: Disclosure::Read,
            action,
            records,
        });
    }

    fn audit_snapshot(&self, caller: &Caller) {
        self.audit_export(caller, "writeSnapshot", &self.restricted_records());
    }

    fn summary_of(&self, record: RecordId) -> Option<Summary> {
        self.inner
            .shared
            .listing
            .read()
            .get(record)
            .map(|row| row.summary)
    }
}

impl NodeService {
    /// Audits the restricted records that have a change within the given `ranges` of sequence numbers.
    pub(super) async fn audit_bundle(
        &self,
        caller: &Caller,
        ranges: BTreeMap<LogId, Range<u64>>,
    ) -> Result<(), ServiceError> {
        let service = self.clone();
        let records = self.read(move |inner| {
            let mut remaining = BTreeSet::from_iter(service.restricted_records());
            let (snapshot, mut after, mut records) = (
                inner.shared.views.reader.snapshot()?,
                Position(0),
                Vec::new(),
            );
            while !remaining.is_empty() {
                let rows = snapshot.stream_after(after, PAGE_ROWS_MAX)?.rows;
                let Some(last) = rows.last() else { break };
                after = last.position;
                let exported = rows.iter().filter(|row| {
                    ranges
                        .get(&row.log)
                        .is_some_and(|range| range.contains(&row.seq.0))
                });
                records.extend(exported.filter_map(|row| remaining.take(&row.record)));
            }
            Ok(records)
        });
        self.audit_export(caller, "exportBundle", &records.await?);
        Ok(())
    }

    /// Audits the failed publications among `records` that would have changed an alert above the client's clearance.
    /// The request does not name such an alert, because its id is derived from an external id.
    pub(super) fn audit_hidden_alerts(
        &self,
        caller: &Caller,
        records: impl Iterator<Item = RecordId>,
    ) {
        for id in records.filter(|id| {
            self.summary_of(*id)
                .is_some_and(|summary| summary.tlp > caller.clearance())
        }) {
            let event = AuditEvent::done(caller.actor(), "publishAlert", vec![id.to_string()]);
            self.audit_request(
                AuditEvent {
                    outcome: "forbidden",
                    ..event
                },
                AuditClass::Restricted,
                caller.source(),
            );
        }
    }

    fn audit_export(&self, caller: &Caller, action: &'static str, records: &[RecordId]) {
        self.inner.shared.audit.record_reads(Reads {
            caller,
            disclosure: Disclosure::Export,
            action,
            records,
        });
    }

    fn restricted_records(&self) -> Vec<RecordId> {
        let listing = self.inner.shared.listing.read();
        listing
            .all()
            .filter(|row| is_restricted(row.summary.tlp))
            .map(|row| row.record)
            .collect()
    }
}
