//! Read access to records. Everything that leaves the node as an alert, a contact or an event passes through here.
//!
//! A [`RecordReader`] is built from a [`Caller`](vatra_runtime::caller::Caller). It applies the caller's clearance and realm and the
//! site's quarantine, and writes the restricted records that it returns to the audit log. The rules themselves are in
//! `read/visibility.rs`.
//!
//! This module owns the node's only [`UnscopedRecords`](vatra_runtime::threads::driver::UnscopedRecords), so elsewhere a
//! read that omits a check does not compile. The few internal tasks that must ignore a caller's scope use methods of
//! `Catalog` whose names say so.

mod alarms;
mod archive;
mod audience_totals;
mod blocklist_index;
mod blocklists;
mod budget_watch;
mod catalog;
mod erasures;
mod event_provider;
mod events;
mod false_positives;
mod grouping;
mod history;
mod imported_alerts;
mod indicators;
mod kept_edits;
mod keywords;
mod large_imports;
mod list_edits;
mod lists;
mod query;
mod reader;
mod request;
mod resolved_hosts;
mod search;
mod statistics;
mod stored_logs;
mod urgent_alerts;
mod visibility;
mod visible_records;
mod warning_traits;
mod write_times;

pub(crate) use self::alarms::{Alarm, AlarmOccurrence};
pub use self::archive::{
    Archive, ArchiveEntry, ArchiveQuery, Dating, Export, ExportKey, ExportedRecord,
};
pub use self::blocklists::{Blocklist, BlocklistChunks, BlocklistSnapshot};
pub(crate) use self::budget_watch::BudgetReport;
pub(crate) use self::catalog::Catalog;
pub use self::events::{EventStream, StreamOptions};
pub(crate) use self::false_positives::{Decision, Report, Upkeep};
pub(crate) use self::imported_alerts::{ImportScope, Occurrences};
pub(crate) use self::kept_edits::{
    KeptEdits, Verdict, division_key, note_id, origins_key, repeated_report,
};
pub(crate) use self::large_imports::{ListShard, ShardAudiences};
pub(crate) use self::list_edits::EditedShard;
pub(crate) use self::lists::PageItem;
#[cfg(test)]
pub(crate) use self::lists::tests::with_records;
pub use self::query::{HistoryQuery, IndicatorsQuery, ListQuery, LookupQuery, Page, ViewJson};
pub(crate) use self::reader::Disclosed;
pub use self::reader::RecordReader;
pub use self::request::RequestGuard;
pub(crate) use self::stored_logs::StoredLogs;
pub(crate) use self::urgent_alerts::Publication;
pub use self::visibility::Realm;
pub(crate) use self::visible_records::VisibleRecords;
pub(crate) use self::warning_traits::{Resemblance, WarningTraits};
