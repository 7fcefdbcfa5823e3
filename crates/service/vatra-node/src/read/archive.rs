//! Records in order of their last change, with their revisions, for TAXII and the feeds.
//!
//! Consumers of these formats keep copies. A record that the caller could once see is therefore still listed, and is
//! exported as a placeholder without content.

mod export;
mod gone_sightings;
mod steps;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use vatra_api_types::ServiceError;
use vatra_formats::export::Publisher;
use vatra_formats::origin::federation_id;
use vatra_projection::listing::{ListRow, Listing, Revision};
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_runtime::clock::wall;
use vatra_runtime::threads::served::ServedFile;
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::{RECORD_PREFIX_BYTES, Uuid};
use vatra_schema::keyword::{Keyword, KeywordCondition};
use vatra_schema::view::Summary;
use vatra_stream::Filter;

pub use self::export::{Export, ExportKey, ExportedRecord};
use super::keywords::KeywordMatches;
use super::reader::RecordReader;
use super::request::RequestGuard;
use super::visibility::{Realm, Scope};

/// One caller's records in one realm, ordered by the time of their last change on this node. Cheap to clone.
///
/// [`Archive::select`] and exports block, and must not run on an async worker thread.
#[derive(Clone)]
pub struct Archive {
    reader: RecordReader,
    realm: Realm,
    /// See [`Archive::narrowed_to`].
    matches: Arc<KeywordMatches>,
}

/// Query for [`Archive::select`].
pub struct ArchiveQuery<'a> {
    /// Record kind: alerts or contacts.
    pub kind: RecordKind,

    /// A filter that one of the record's revisions must have matched. A consumer that merges would otherwise keep the
    /// last matching revision forever.
    pub filter: Option<&'a Filter>,
    /// The dates at which a record is listed.
    pub dating: Dating,
    /// Additional predicate that entries must satisfy.
    pub predicate: &'a dyn Fn(&ArchiveEntry) -> bool,
    /// Whether to list the most recently changed record first.
    pub newest_first: bool,
    /// Maximum number of entries to return.
    pub limit: usize,
}

/// The dates at which [`Archive::select`] lists a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dating {
    /// Once, at its last change of any kind.
    LastChange,
    /// Once, at its last revision. Responses are not revisions.
    LastRevision,
    /// At each of its revisions from [`ArchiveEntry::listed_from`] on.
    EveryRevision,
}

/// Index entry for a record, available without reading the record.
#[derive(Clone, Copy, Debug)]
pub struct ArchiveEntry {
    /// Record id.
    pub record: RecordId,
    /// Time of the change for which the record is listed. Unique, and ordered like the changes.
    pub added: WallMs,
    /// Version timestamp of the record's objects. It increases with every change, even if the clock is set back.
    pub modified: WallMs,
    /// Stream position of the record's latest revision.
    pub revision: Position,
    /// The earliest date of the record's objects: that of the first revision that matched the query's filter, or of
    /// the last one that was served before the node started, whichever is later. It is 0 if neither applies.
    pub listed_from: WallMs,
    /// Whether the record has changed since it was first stored.
    pub is_edited: bool,
    /// Fields that filters can match.
    pub summary: Summary,
}

impl ArchiveEntry {
    /// Returns whether an exported object with this UUID could belong to the record, judging by the ID prefix.
    #[must_use]
    pub fn may_contain(&self, uuid: &Uuid) -> bool {
        is_derived_from(uuid, self.record)
    }
}

impl RecordReader {
    /// Returns the caller's archive of `realm`.
    ///
    /// # Errors
    /// Fails with 403 if the caller's token is for the other realm.
    pub fn archive(&self, realm: Realm) -> Result<Archive, ServiceError> {
        realm.check(&self.caller)?;
        Ok(Archive {
            reader: self.clone(),
            realm,
            matches: Arc::default(),
        })
    }

    /// Returns the record above the caller's clearance to which an exported object belongs, so that the refusal can be
    /// audited. Scans all records.
    #[must_use]
    pub fn unchecked_owner_of(&self, uuid: Uuid) -> Option<RecordId> {
        let everything = self.catalog.fully_cleared_reader();
        let records = everything.records();
        let listing = records.lock_listing();

        let is_hidden_owner = |row: &&ListRow| {
            row.summary.record_kind != RecordKind::Part
                && records.scope.has_shown_row(row)
                && !self.caller.is_cleared_for(row.summary.tlp)
                && is_derived_from(&uuid, row.record)
        };
        listing.all().find(is_hidden_owner).map(|row| row.record)
    }
}

impl Archive {
    /// Lowers the clearance to `clearance`, so that stricter records are omitted or become placeholders.
    #[must_use]
    pub fn limited_to(mut self, clearance: Tlp) -> Archive {
        self.reader.caller = self.reader.caller.limited_to(clearance);
        self
    }

    /// Omits the alerts that are known to lack `keyword`. Placeholders and recently changed alerts remain. Blocks.
    #[must_use]
    pub fn narrowed_to(mut self, keyword: Keyword) -> Archive {
        let condition = KeywordCondition::Any(vec![keyword]);
        self.matches = Arc::new(self.reader.records().match_indexed(&[condition]));
        self
    }

    /// Makes the exports of this archive stop once the result is dropped.
    pub fn begin_request(&mut self) -> RequestGuard {
        self.reader.begin_request()
    }

    /// Returns the realm of the records.
    #[must_use]
    pub fn realm(&self) -> Realm {
        self.realm
    }

    /// Returns the strictest label that the archive exports. A cache of exports must include it in its keys.
    #[must_use]
    pub fn clearance(&self) -> Tlp {
        self.reader.caller.clearance()
    }

    /// Returns whether `entry` is exported as a placeholder because its label has been raised.
    #[must_use]
    pub fn is_redacted(&self, entry: &ArchiveEntry) -> bool {
        !self.reader.caller.is_cleared_for(entry.summary.tlp)
    }

    /// Returns the identity under which this node publishes records.
    #[must_use]
    pub fn publisher(&self) -> Publisher {
        let context = &self.reader.catalog.context;
        let trust = context.trust();
        let members = trust.charter().current().members.iter();

        let federation = federation_id(&hex::encode(trust.charter().founding_hash()));

        let prefix = if self.realm.is_exercise() {
            "exercise."
        } else {
            ""
        };
        let config = context.config();
        let site = &config.certificate.certificate().site;
        let member = context.member.as_str().to_lowercase();

        let mut node_sender = context.cap_node_sender.clone();
        if let Some(sender) = &mut node_sender {
            sender.name.insert_str(0, prefix);
        }

        Publisher {
            sender: format!("{prefix}{site}.{member}.{federation:.8}.vatra"),
            node_sender,
            members: members
                .map(|member| (member.code, member.name.clone()))
                .collect(),
            federation,
            omits_names: self.reader.caller.is_constituent(),
        }
    }

    /// Returns whether other nodes of the site may serve the caller too, each with its own dates.
    #[must_use]
    pub fn has_siblings(&self) -> bool {
        self.reader.catalog.context.site().has_siblings()
    }

    /// Returns a number that changes whenever a selection or an export may have changed.
    #[must_use]
    pub fn generation(&self) -> u64 {
        let records = self.reader.records();

        // A correction of the clock starts a new generation.
        drop(records.current_listing());
        records.listing_changes.load(Ordering::Acquire)
    }

    /// Lists the records that the caller sees, or may previously have seen, in order of last change.
    #[must_use]
    pub fn select(&self, query: &ArchiveQuery<'_>) -> Vec<ArchiveEntry> {
        let records = self.reader.records();
        let listing = records.current_listing();
        let mut selection = Selection {
            query,
            served: &self.reader.catalog.unscoped.served,
            entries: Vec::new(),
            bound: u64::MAX,
        };

        for row in listing.all() {
            let is_candidate = row.summary.record_kind == query.kind
                && self.realm.contains(row)
                && records.scope.has_shown_row(row)
                && !(self.matches.excludes(row) && records.scope.shows_row(row))
                && query
                    .filter
                    .is_none_or(|filter| filter.accepts_owner(row.summary.owner));

            if is_candidate {
                selection.add(&listing, records.scope, row);
            }
        }

        let entries = selection.finish();
        listing.mark_served(
            entries
                .iter()
                .map(|entry| entry.modified)
                .max()
                .unwrap_or_default(),
        );
        let served = listing.served();
        drop(listing);

        self.reader.catalog.unscoped.served.raise(served);
        entries
    }

    /// Returns the date after which to continue for a client that has read up to `cursor`, or `None` if `cursor` is
    /// valid.
    ///
    /// A cursor is invalid if it comes from a clock that was ahead. The client then receives some records again.
    #[must_use]
    pub fn replace_cursor(&self, cursor: WallMs) -> Option<WallMs> {
        self.reader
            .records()
            .current_listing()
            .replace_cursor(cursor, wall())
    }

    /// Returns whether `entry`, which was listed by [`Dating::LastRevision`], is still the record's latest revision.
    #[must_use]
    pub fn is_current(&self, entry: &ArchiveEntry) -> bool {
        let listing = self.reader.catalog.unscoped.listing.read();
        let Some(row) = listing.get_any(entry.record) else {
            return false;
        };

        match listing.revisions(row) {
            Some([.., last]) => last.added == entry.added,
            _ => row.added == entry.added,
        }
    }
}

fn is_derived_from(uuid: &Uuid, record: RecordId) -> bool {
    record
        .0
        .starts_with(&uuid.as_bytes()[..RECORD_PREFIX_BYTES])
}

/// The best entries that a scan has found so far. Its memory is bounded by the query's limit.
struct Selection<'q> {
    query: &'q ArchiveQuery<'q>,
    served: &'q ServedFile,
    entries: Vec<ArchiveEntry>,
    /// The sort key from which an entry can no longer be among the best.
    bound: u64,
}

impl Selection<'_> {
    /// Adds an entry for each date at which the record of `row` is listed.
    fn add(&mut self, listing: &Listing, scope: Scope<'_>, row: &ListRow) {
        let only = [row.as_revision()];
        let mut revisions = listing.revisions(row).unwrap_or(&only);
        let mut listed_from = WallMs(0);

        // After a restart, the earlier summaries of an erased alert are unknown, so only its owner is checked.
        if let Some(filter) = self.query.filter
            && !row.is_hidden
        {
            let is_match = |revision: &Revision| {
                scope.is_cleared_for(revision.summary.tlp)
                    && filter.matches_summary(&revision.summary)
            };
            let Some(first) = revisions.iter().position(is_match) else {
                return;
            };

            listed_from = revisions[first].added;
            revisions = &revisions[first..];
        }

        // An earlier run may have listed all indicators of an alert at one late revision, as this rule does itself. The
        // cursors that clients hold can then be past the earlier revisions although they have received nothing of them.
        let served = revisions.partition_point(|it| self.served.was_served_before_start(it));
        if let Some(first) = served.checked_sub(1) {
            listed_from = revisions[first].added;
            revisions = &revisions[first..];
        }

        let Some(last) = revisions.last() else { return };
        let dated = match self.query.dating {
            Dating::LastChange => &only[..],
            Dating::LastRevision => std::slice::from_ref(last),
            Dating::EveryRevision => revisions,
        };

        for same_date in dated.chunk_by(|a, b| a.added == b.added) {
            let entry = ArchiveEntry {
                record: row.record,
                added: same_date[0].added,
                modified: row.modified,
                revision: last.position,
                listed_from,
                is_edited: row.latest != row.created || row.is_hidden,
                summary: row.summary,
            };
            if self.query.sort_key(&entry) < self.bound && (self.query.predicate)(&entry) {
                self.entries.push(entry);
            }
        }

        if self.entries.len() / 2 > self.query.limit {
            self.discard_worst();
        }
    }

    fn discard_worst(&mut self) {
        let query = self.query;
        let (_, first_discarded, _) = self
            .entries
            .select_nth_unstable_by_key(query.limit, |entry| query.sort_key(entry));

        self.bound = query.sort_key(first_discarded);
        self.entries.truncate(query.limit);
    }

    fn finish(mut self) -> Vec<ArchiveEntry> {
        self.entries
            .sort_unstable_by_key(|entry| self.query.sort_key(entry));
        self.entries.truncate(self.query.limit);
        self.entries
    }
}

impl ArchiveQuery<'_> {
    fn sort_key(&self, entry: &ArchiveEntry) -> u64 {
        if self.newest_first {
            !entry.added.0
        } else {
            entry.added.0
        }
    }
}
