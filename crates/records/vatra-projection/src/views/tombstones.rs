//! Index of tombstones, and their effect on the views of imported alerts (docs/design/imports.md).
//!
//! An index row only locates a tombstone and dates its arrival. Its content is read from its entry, so sealing and
//! revocation apply to it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use vatra_protocol::{LogId, MemberCode, RecordId, Seq, WallMs};
use vatra_record::Record;
use vatra_schema::Change;
use vatra_schema::change::Tombstone;
use vatra_schema::enums::AlertStatus;
use vatra_schema::foreign::erasure_mark;
use vatra_schema::view::{EndReason, View};
use vatra_store::{ReadError, Snapshot};

use super::{DecodedEntry, Views};
use crate::Result;

const PREFIX: &[u8] = b"tombstone/";
/// Maximum number of tombstones of one record that are read. A member needs at most two for each of its nodes.
const TOMBSTONES_MAX: usize = 64;

fn prefix(record: RecordId, owner: MemberCode) -> Vec<u8> {
    [PREFIX, &record.0, &owner.padded()].concat()
}

fn parse_location(bytes: &[u8]) -> Option<(LogId, Seq, u16)> {
    let (log, rest) = bytes.split_first_chunk()?;
    let (seq, index) = rest.split_first_chunk()?;
    Some((
        LogId(*log),
        Seq(u64::from_be_bytes(*seq)),
        u16::from_be_bytes(index.try_into().ok()?),
    ))
}

/// Returns whether a tombstone can end `view`.
pub(crate) fn is_active_import(view: &View) -> bool {
    view.as_alert()
        .is_some_and(|alert| alert.external_id.is_some() && alert.status == AlertStatus::Active)
}

/// Returns the tombstone that defeats the imported creates of `record`. An erasure takes precedence over an ending.
///
/// `record` is `None` if it is unknown, or if it consists of one new imported create.
pub fn defeating<'t>(
    tombstones: impl IntoIterator<Item = &'t Tombstone>,
    record: Option<&Record>,
) -> Option<&'t Tombstone> {
    let is_restored = |tombstone: &Tombstone| {
        tombstone
            .erased
            .zip(record)
            .is_some_and(|(create, record)| record.has_change(&create))
    };
    let effective = tombstones
        .into_iter()
        .filter(|tombstone| !is_restored(tombstone));
    effective
        .max_by_key(|tombstone| (tombstone.erased, tombstone.status))
        .filter(|_| record.is_none_or(Record::is_automatic))
}

/// Shows the alert in `view` as ended by `tombstone`. This does not affect the digest.
pub(crate) fn apply(view: &mut View, tombstone: &Tombstone) {
    if let View::Alert(alert) = view {
        alert.status = tombstone.status;
        alert.end_reason = Some(EndReason::Tombstone);
    }
}

impl Views {
    /// Returns the valid and readable tombstones that `owner` has written for `record`, each with its entry.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn tombstones(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        owner: MemberCode,
    ) -> Result<Vec<(Tombstone, Arc<DecodedEntry>)>> {
        let mut tombstones = Vec::new();
        if !self.may_have_tombstones.load(Ordering::Acquire) {
            return Ok(tombstones);
        }

        let prefix = prefix(record, owner);
        let page = snapshot.index_with_prefix(&prefix, None, TOMBSTONES_MAX)?;

        // Include rows with a checksum mismatch, because the key holds all the data.
        let corrupt = page.corrupt.iter().map(|corruption| &corruption.key[..]);
        let keys = page.rows.iter().map(|(key, _)| &key[..]).chain(corrupt);
        for (log, seq, index) in
            keys.filter_map(|key| parse_location(key.strip_prefix(&prefix[..])?))
        {
            let entry = match self.entry(snapshot, log, seq) {
                Ok(entry) if !self.is_past_end(&entry) => entry,
                Err(error) if error.is_io() => return Err(error),
                _ => continue,
            };

            // A statement that hides a tombstone takes effect at once, and not when this node deletes the bytes.
            if let Ok(Change::Tombstone(tombstone)) = entry.change(index)
                && !self
                    .origins
                    .erasure_ledger()
                    .for_member(owner)
                    .contains(&entry.change_ref(index))
            {
                tombstones.push((tombstone, entry));
            }
        }

        // A cutoff can undo an erasure and keep its tombstone, which must not apply again when the alert is pruned.
        if tombstones
            .iter()
            .any(|(tombstone, _)| tombstone.erased.is_none())
        {
            let is_cut_off =
                |entry: &DecodedEntry| self.origins.end_of(&entry.entry.header.log).is_some();
            tombstones
                .retain(|(tombstone, entry)| tombstone.erased.is_none() || !is_cut_off(entry));
        }

        Ok(tombstones)
    }

    /// Returns whether `owner`, which must be this node's member, has erased an alert that held the imported `item`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn is_item_erased(
        &self,
        snapshot: &Snapshot,
        owner: MemberCode,
        item: &str,
    ) -> Result<bool> {
        if !self.may_have_tombstones.load(Ordering::Acquire) {
            return Ok(false);
        }

        let audiences = self
            .origins
            .keys
            .own_audiences()
            .into_iter()
            .filter(|audience| audience.exercise().is_none());
        for audience in audiences.map(Some).chain([None]) {
            let mark = erasure_mark(owner, item, audience);
            if !self.tombstones(snapshot, mark, owner)?.is_empty() {
                return Ok(true);
            }
        }

        Ok(false)
    }

    /// Returns the local time at which the latest tombstone that `owner` has written for `record` arrived.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn tombstone_arrival(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        owner: MemberCode,
    ) -> Result<Option<WallMs>> {
        let page = snapshot.index_with_prefix(&prefix(record, owner), None, TOMBSTONES_MAX)?;
        let times = page
            .rows
            .iter()
            .filter_map(|(_, value)| <[u8; 8]>::try_from(&value[..]).ok());
        Ok(times.map(|time| WallMs(u64::from_be_bytes(time))).max())
    }

    /// Returns `view`, which was built from the stored changes of a record, ended by its tombstone if one applies.
    ///
    /// # Errors
    /// Fails if the store or the record cannot be read.
    pub fn with_tombstone(&self, snapshot: &Snapshot, mut view: View) -> Result<View> {
        let tombstones = if is_active_import(&view) {
            self.tombstones(snapshot, view.id(), view.owner())?
        } else {
            Vec::new()
        };
        if !tombstones.is_empty() {
            let record = self.record(snapshot, view.id())?;
            let tombstones = tombstones.iter().map(|(tombstone, _)| tombstone);
            if let Some(tombstone) = defeating(tombstones, record.as_ref()) {
                apply(&mut view, tombstone);
            }
        }

        Ok(view)
    }

    /// Returns the key of the index row for the tombstone of `record` that is change `index` of `entry`.
    pub(crate) fn add_tombstone(
        &self,
        record: RecordId,
        entry: &DecodedEntry,
        index: u16,
    ) -> Vec<u8> {
        self.may_have_tombstones.store(true, Ordering::Release);
        let location = [
            &entry.stored.0[..],
            &entry.entry.header.seq.0.to_be_bytes(),
            &index.to_be_bytes(),
        ]
        .concat();
        [prefix(record, entry.origin.member), location].concat()
    }

    /// Saves the lookups of tombstones until the first one is stored.
    pub(crate) fn check_for_tombstones(&self, snapshot: &Snapshot) -> Result<(), ReadError> {
        let page = snapshot.index_with_prefix(PREFIX, None, 1)?;
        let has_rows = !page.rows.is_empty() || !page.corrupt.is_empty();
        self.may_have_tombstones.store(has_rows, Ordering::Release);
        Ok(())
    }
}
