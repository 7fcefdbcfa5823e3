//! Debug events with which an operator follows a record through the logs of several nodes.
//!
//! Every event names the entry by `log` and `seq`, which any relay can see. It names the `record` only if that is not
//! sealed: logs are stored in the clear, and an ID that was derived from an external ID confirms a guess of its subject.
//!
//! Below the debug level, these functions return before they decode or look up anything.

use std::sync::Arc;

use tracing::{Level, Span, field};
use vatra_core::local::LocalResult;
use vatra_projection::origins::Origins;
use vatra_protocol::{CheckedEntry, Entry, Lane, MemberCode, NodeKey, RecordId};
use vatra_replica::Input;
use vatra_schema::Change;
use vatra_schema::change::record_id;

use crate::threads::driver::DriverHandle;
use crate::threads::ingest::SharedTrust;
use crate::threads::names::current_name_of;

/// Returns the span for sending to or receiving from `peer` on `lane`.
pub(crate) fn link_span(trust: &SharedTrust, peer: &NodeKey, lane: Lane) -> Span {
    tracing::debug_span!("link", peer = current_name_of(trust, peer), %lane)
}

/// Logs the changes that a local call has written. Call this in the span of its request or poll.
pub fn published(driver: &DriverHandle, results: &[LocalResult]) {
    if !tracing::enabled!(Level::DEBUG) {
        return;
    }

    for written in results.iter().flatten().filter(|written| written.changed) {
        let is_unsealed = driver
            .listing
            .read()
            .get(written.record)
            .is_some_and(|row| !row.summary.is_sealed);
        let record = is_unsealed.then_some(field::display(written.record));
        tracing::debug!(record, log = %written.log, seq = written.seq.0, "published");
    }
}

/// Logs entries that have become durable.
pub(crate) fn committed(origins: &Origins, entries: &[Arc<CheckedEntry>]) {
    let entries = entries.iter().map(|entry| entry.entry());
    log_stored_entries(origins, entries, "committed");
}

/// Logs entries that have been queued on a link.
pub(crate) fn sent<'e>(origins: &Origins, entries: impl Iterator<Item = &'e Entry>) {
    log_stored_entries(origins, entries, "sent");
}

/// Logs the verified entries in an input from a link.
pub(crate) fn received(input: &Input) {
    if !tracing::enabled!(Level::DEBUG) {
        return;
    }
    let Input::Entries { logs, entries, .. } = input else {
        return;
    };

    for entry in entries {
        if let Some(log) = logs.iter().find(|log| log.id == entry.header().log) {
            log_entry(entry.entry(), log.certificate.member, "received");
        }
    }
}

fn log_stored_entries<'e>(origins: &Origins, entries: impl Iterator<Item = &'e Entry>, step: &str) {
    if !tracing::enabled!(Level::DEBUG) {
        return;
    }

    for entry in entries {
        if let Some(origin) = origins.get(&entry.header.log) {
            log_entry(entry, origin.member, step);
        }
    }
}

/// Logs one event for each record that `entry` changes, or one without a record if it reveals none.
fn log_entry(entry: &Entry, author: MemberCode, step: &str) {
    let log = entry.header.log;
    let seq = entry.header.seq.0;

    let records = unsealed_records(entry, author);
    if records.is_empty() {
        tracing::debug!(%log, seq, "{step}");
    }
    for record in records {
        tracing::debug!(%record, %log, seq, "{step}");
    }
}

/// Returns the records that `entry` creates or edits, unless it is sealed.
fn unsealed_records(entry: &Entry, author: MemberCode) -> Vec<RecordId> {
    if entry.header.key.is_some() {
        return Vec::new();
    }

    let mut records = Vec::new();
    for bytes in entry.changes.iter().filter_map(|slot| slot.bytes()) {
        match Change::decode(bytes) {
            Ok(Change::Create(create)) => records.push(record_id(author, &create)),
            Ok(Change::Edit(edit)) => records.push(edit.record),
            _ => {}
        }
    }
    records.dedup();
    records
}
