//! The files under `/feeds/`: their paths, media types and contents.

use uuid::Uuid;
use vatra_formats::export::record_uuid;
use vatra_node::read::ArchiveEntry;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::enums::AlertKind;

use crate::selection::{FEED_KEYS, Selection};

/// A file served under `/feeds/`.
#[derive(Clone, Copy, Debug)]
pub(super) enum FeedFile {
    MispManifest,
    MispHashes,
    MispEvent(Uuid),
    /// A page of the Atom feed, with the alerts that last changed before the given time.
    CapFeed(WallMs),
    CapMessage(RecordId),
    CsafMetadata,
    CsafIndex,
    CsafChanges,
    CsafDocument(RecordId),
    Roster(Option<MemberCode>),
    Shifts(Option<MemberCode>),
}

impl FeedFile {
    pub(super) fn from_path(path: &str) -> Option<FeedFile> {
        let parts =
            Vec::from_iter(Selection::other_segments(path).flat_map(|segment| segment.split('.')));

        Some(match parts[..] {
            ["misp", "manifest", "json"] => FeedFile::MispManifest,
            ["misp", "hashes", "csv"] => FeedFile::MispHashes,
            ["misp", uuid, "json"] => FeedFile::MispEvent(uuid.parse().ok()?),
            ["cap", "atom"] => FeedFile::CapFeed(WallMs(u64::MAX)),
            ["cap", before, "atom"] => FeedFile::CapFeed(WallMs(before.parse().ok()?)),
            ["cap", record, _, "xml"] | ["cap", record, "xml"] => {
                FeedFile::CapMessage(record.parse().ok()?)
            }
            ["csaf", "provider-metadata", "json"] => FeedFile::CsafMetadata,
            ["csaf", "index", "txt"] => FeedFile::CsafIndex,
            ["csaf", "changes", "csv"] => FeedFile::CsafChanges,
            ["csaf", _, record, "json"] => FeedFile::CsafDocument(record.parse().ok()?),
            ["roster", "vcf"] => FeedFile::Roster(None),
            ["roster", member, "vcf"] => FeedFile::Roster(Some(member.parse().ok()?)),
            ["shifts", "ics"] => FeedFile::Shifts(None),
            ["shifts", member, "ics"] => FeedFile::Shifts(Some(member.parse().ok()?)),
            _ => return None,
        })
    }

    pub(super) fn media_type(self) -> &'static str {
        match self {
            FeedFile::MispManifest | FeedFile::MispEvent(_) => "application/json",
            FeedFile::CsafMetadata | FeedFile::CsafDocument(_) => "application/json",
            FeedFile::MispHashes | FeedFile::CsafChanges => "text/csv",
            FeedFile::CapFeed(_) => "application/atom+xml",
            FeedFile::CapMessage(_) => "application/cap+xml",
            FeedFile::CsafIndex => "text/plain",
            FeedFile::Roster(_) => "text/vcard; charset=utf-8",
            FeedFile::Shifts(_) => "text/calendar; charset=utf-8",
        }
    }

    /// Returns the action under which reads of this file appear in the audit log.
    pub(super) fn action(self) -> &'static str {
        match self {
            FeedFile::MispManifest => "readMispManifest",
            FeedFile::MispHashes => "readMispHashes",
            FeedFile::MispEvent(_) => "readMispEvent",
            FeedFile::CapFeed(_) => "readCapFeed",
            FeedFile::CapMessage(_) => "readCapMessage",
            FeedFile::CsafMetadata | FeedFile::CsafIndex => "readCsafIndex",
            FeedFile::CsafChanges => "readCsafChanges",
            FeedFile::CsafDocument(_) => "readCsafDocument",
            FeedFile::Roster(_) => "readRosterFeed",
            FeedFile::Shifts(_) => "readShiftsFeed",
        }
    }

    pub(super) fn record_kind(self) -> RecordKind {
        match self {
            FeedFile::Roster(_) | FeedFile::Shifts(_) => RecordKind::Contact,
            _ => RecordKind::Alert,
        }
    }

    /// Returns the names of the conditions that the file accepts.
    pub(super) fn filter_keys(self) -> &'static [&'static str] {
        match self.record_kind() {
            RecordKind::Contact => &[],
            _ => FEED_KEYS,
        }
    }

    /// Returns whether the file contains a single alert.
    pub(super) fn is_document(self) -> bool {
        matches!(
            self,
            FeedFile::MispEvent(_) | FeedFile::CapMessage(_) | FeedFile::CsafDocument(_)
        )
    }

    pub(super) fn is_misp(self) -> bool {
        matches!(
            self,
            FeedFile::MispManifest | FeedFile::MispHashes | FeedFile::MispEvent(_)
        )
    }

    pub(super) fn includes(self, entry: &ArchiveEntry) -> bool {
        let is_vulnerability = entry.summary.alert_kind == Some(AlertKind::Vulnerability);
        match self {
            FeedFile::MispManifest | FeedFile::MispHashes => true,
            FeedFile::MispEvent(uuid) => {
                entry.may_contain(&uuid) && record_uuid(entry.record) == uuid
            }
            FeedFile::CsafMetadata => false,
            FeedFile::CapFeed(before) => entry.added < before,
            FeedFile::CapMessage(record) => entry.record == record,
            FeedFile::CsafIndex | FeedFile::CsafChanges => is_vulnerability,
            FeedFile::CsafDocument(record) => is_vulnerability && entry.record == record,
            FeedFile::Roster(member) | FeedFile::Shifts(member) => {
                member.is_none_or(|member| member == entry.summary.owner)
            }
        }
    }
}
