//! Rendering of records as the text of a feed file.

use std::sync::Arc;

use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, cap, csaf, icalendar, misp, vcard};
use vatra_node::read::{Archive, ArchiveEntry, Export, ExportedRecord};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;
use vatra_schema::enums::{ContactStatus, Tlp};
use vatra_schema::view::ContactView;

use super::files::FeedFile;
use crate::context::Api;
use crate::feed_cache::IndexEntry;

/// Renders records as one file for one client.
pub(super) struct Renderer {
    pub(super) api: Api,
    pub(super) archive: Archive,
    pub(super) file: FeedFile,
    pub(super) publisher: Publisher,
    /// The absolute URL under which CAP messages are linked.
    pub(super) cap_url: String,
    /// The label that the response states.
    pub(super) tlp: Tlp,
    /// A hash of everything apart from a record that determines its entry in the MISP index.
    pub(super) context: u64,
}

impl Renderer {
    /// Renders `entries`, and stops early once the text has `bytes_max` bytes. Blocks on the disk.
    pub(super) fn render(
        &self,
        entries: impl Iterator<Item = ArchiveEntry>,
        bytes_max: usize,
    ) -> Result<String, Problem> {
        self.archive.export(self.file.action(), |export| {
            if matches!(self.file, FeedFile::Shifts(_)) {
                return self.render_calendar(export, entries);
            }

            let mut text = String::new();
            for entry in entries {
                match self.file {
                    FeedFile::MispManifest | FeedFile::MispHashes => {
                        self.append_index(export, &entry, &mut text)?
                    }
                    FeedFile::CsafIndex | FeedFile::CsafChanges => {
                        self.append_csaf_line(export, &entry, &mut text)?
                    }
                    FeedFile::CapFeed(_) => export.include_cap_entry(&entry, |record| {
                        self.append_record(record, &mut text)
                    })?,
                    FeedFile::CapMessage(_) => export.include_cap_message(&entry, |record| {
                        self.append_record(record, &mut text)
                    })?,
                    _ => export.include(&entry, |record| self.append_record(record, &mut text))?,
                }

                if text.len() >= bytes_max {
                    break;
                }
            }

            Ok(text)
        })
    }

    /// A shift can refer to another contact, so the calendar is rendered from all contacts at once.
    fn render_calendar(
        &self,
        export: &mut Export<'_>,
        entries: impl Iterator<Item = ArchiveEntry>,
    ) -> Result<String, Problem> {
        let mut contacts = Vec::new();
        for entry in entries {
            export.include(&entry, |record| match current_contact(record) {
                Some(contact) if self.has_stated_label(record) => {
                    contacts.push((contact.clone(), record.history.modified));
                    true
                }
                _ => false,
            })?;
        }

        Ok(icalendar::calendar(&contacts))
    }

    /// Appends an alert's line of `index.txt` or `changes.csv`.
    fn append_csaf_line(
        &self,
        export: &mut Export<'_>,
        entry: &ArchiveEntry,
        text: &mut String,
    ) -> Result<(), Problem> {
        let times = export.include_times(entry, self.tlp)?.unwrap_or_default();
        let (Some(first), Some(last)) = (times.first(), times.last()) else {
            return Ok(());
        };

        let path = csaf::path(entry.record, *first);
        match self.file {
            FeedFile::CsafChanges => text.push_str(&csaf::changes_csv_line(&path, *last)),
            _ => text.extend([&path, "\n"]),
        }
        Ok(())
    }

    /// Appends an alert's part of the MISP manifest or hash list.
    fn append_index(
        &self,
        export: &mut Export<'_>,
        entry: &ArchiveEntry,
        text: &mut String,
    ) -> Result<(), Problem> {
        let cache = &self.api.shared.feeds.misp;
        let version = (entry.added, self.context);

        // The placeholder of a record above the clearance differs between clients. A slow client must not receive a
        // record that has been erased since the selection.
        let is_shared = !self.archive.is_redacted(entry) && self.archive.is_current(entry);
        let needs_hashes = matches!(self.file, FeedFile::MispHashes);
        if let Some(cached) = cache.get(entry.record, version, self.tlp)
            && is_shared
            && (cached.has_hashes() || !needs_hashes)
            && cached.next_change.is_none_or(|at| wall() < at)
        {
            if self.write_index(&cached, text) {
                export.include_cached(entry.record, cached.label);
            }
            return Ok(());
        }

        let render = |record: &ExportedRecord| {
            let Some(alert) = record
                .alert(&self.publisher)
                .filter(|_| self.has_stated_label(record))
            else {
                return false;
            };

            let mut built = IndexEntry::new(alert, version, record.label);
            if needs_hashes {
                built.add_hashes(alert);
            }

            let built = Arc::new(built);
            if is_shared {
                cache.insert(entry.record, built.clone());
            }
            self.write_index(&built, text)
        };

        if needs_hashes {
            export.include(entry, render)?;
        } else {
            export.include_outline(entry, render)?;
        }

        Ok(())
    }

    /// Returns whether anything was written. An alert without indicators has no hashes.
    fn write_index(&self, indexed: &IndexEntry, text: &mut String) -> bool {
        self.expect_change(indexed.next_change);

        let length_before = text.len();

        match self.file {
            FeedFile::MispManifest => indexed.write_manifest(text),
            _ => indexed.write_hashes(text),
        }
        text.len() > length_before
    }

    fn expect_change(&self, at: Option<WallMs>) {
        if let Some(at) = at {
            self.api
                .shared
                .feeds
                .misp
                .expect_change(self.archive.clearance(), at);
        }
    }

    /// Appends one record, and returns whether it belongs in the file.
    fn append_record(&self, record: &ExportedRecord, text: &mut String) -> bool {
        if !self.has_stated_label(record) {
            return false;
        }
        let Some(chunk) = self.chunk(record) else {
            return false;
        };

        text.push_str(&chunk);
        true
    }

    /// Returns `false` for a record whose label was raised after the selection. It appears at the next poll.
    fn has_stated_label(&self, record: &ExportedRecord) -> bool {
        record.stated_label() <= self.tlp
    }

    /// Renders one record's contribution to the file, or returns `None` if the record does not belong in it.
    fn chunk(&self, exported: &ExportedRecord) -> Option<String> {
        let alert = exported.alert(&self.publisher);
        Some(match self.file {
            FeedFile::MispEvent(_) => {
                self.expect_change(misp::next_change(alert?));
                misp::event(alert?).to_string()
            }
            FeedFile::CapFeed(_) => cap::entry(alert?, &self.cap_url),
            FeedFile::CapMessage(_) => cap::message(alert?),
            FeedFile::CsafDocument(_) => csaf::document(alert?).to_string(),
            FeedFile::Roster(_) => vcard::card(
                current_contact(exported)?,
                &exported.history,
                &self.publisher,
            ),
            FeedFile::Shifts(_)
            | FeedFile::MispManifest
            | FeedFile::MispHashes
            | FeedFile::CsafIndex
            | FeedFile::CsafChanges
            | FeedFile::CsafMetadata => {
                return None;
            }
        })
    }
}

fn current_contact(exported: &ExportedRecord) -> Option<&ContactView> {
    exported
        .view
        .as_contact()
        .filter(|contact| contact.status == ContactStatus::Active && !exported.history.is_expired)
}
