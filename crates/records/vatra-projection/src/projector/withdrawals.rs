//! Projection of withdrawals, which tell consumers to drop an erased record that this store may never have had
//! (docs/design/delivery.md).
//!
//! Nothing proves that the author owned a record that no longer exists. A withdrawal therefore has no effect on any record
//! that this node knows to be another member's, and a record that arrives later replaces its placeholder.

use vatra_protocol::RecordId;
use vatra_schema::change::Withdrawal;
use vatra_schema::foreign::RECORD_PREFIX_BYTES;
use vatra_schema::foreign::inventory::Element;
use vatra_schema::view::Summary;
use vatra_store::StreamRow;

use super::Projector;
use super::retraction::retraction_of;
use super::round::Round;
use crate::Result;
use crate::views::exports::Residue;
use crate::views::{DecodedEntry, FOLLOW_UP, event_kind, has_position, tombstone_json};

/// Maximum time by which a withdrawal can move the revision of an exported object into the future, in milliseconds.
const REVISION_LEAD_MS_MAX: u64 = 3_600_000;

impl Projector {
    /// Merges `withdrawal`, which is change `index` of `entry`, into the residue of its record. Emits a retraction if the
    /// record is absent and consumers may not have been told everything.
    pub(super) fn project_withdrawal(
        &self,
        round: &mut Round<'_>,
        entry: &DecodedEntry,
        index: u16,
        withdrawal: &Withdrawal,
    ) -> Result<()> {
        let record = withdrawal.record;
        let received = round.claimed_residue(entry, withdrawal);
        if self.views.origins.is_withheld(entry) || round.has_namesake(record)? {
            return Ok(());
        }

        let is_present = round.is_present(record)?;
        let known = round.residue(record)?;
        let summary = if is_present {
            let state = self.take_record_state(round, record)?;
            let view = state.record.as_ref().and_then(|loaded| loaded.view());
            round.records.insert(record, state);
            view.map(|view| view.summary())
        } else {
            known.as_ref().unwrap_or(&received).summary
        };
        let Some(summary) = summary.filter(|summary| {
            summary.owner == entry.origin.member && summary.is_sealed == entry.is_sealed()
        }) else {
            return Ok(());
        };

        let residue = match known {
            Some(known)
                if received
                    .elements
                    .keys()
                    .all(|uuid| known.elements.contains_key(uuid)) =>
            {
                return Ok(());
            }
            Some(mut known) => {
                known.elements.extend(received.elements);
                known
            }
            None => received,
        };
        let row = residue.row_for(entry);
        round.bytes += row.len();
        let key = Residue::key(record);
        round.out.commit.index.retain(|(staged, _)| *staged != key);
        round.out.commit.index.push((key, Some(row)));

        // The erasure itself retracts a record that is present.
        if is_present {
            return Ok(());
        }

        let header = &entry.entry.header;
        let row = StreamRow {
            position: round.next,
            log: entry.stored,
            seq: header.seq,
            change_index: index,
            record,
            kind: event_kind(retraction_of(&summary)) | FOLLOW_UP | StreamRow::NOTICE,
            summary: summary.to_bytes(),
            received: round.now,
            before: None,
            key: header.key.map(|key| key.id),
            nonce: None,
        };
        let event = entry.event(&row, None, tombstone_json(record, summary.record_kind))?;

        round.next.0 += 1;
        round.out.events.push(event);
        round.out.list_updates.push((record, row.position, summary));
        round.out.hidden.push(record);
        round.out.commit.stream.push(row);
        Ok(())
    }
}

impl Round<'_> {
    /// Returns the residue that `withdrawal` carries, limited to what its author may claim.
    fn claimed_residue(&self, entry: &DecodedEntry, withdrawal: &Withdrawal) -> Residue {
        let revision_max = self.now.plus(REVISION_LEAD_MS_MAX);
        let mut residue = Residue {
            created: withdrawal.created.min(self.now),
            next_revision: withdrawal.next_revision.min(revision_max),
            summary: Some(Summary::of_withdrawal(withdrawal, entry.origin.member)),
            ..Residue::default()
        };

        let prefix = &withdrawal.record.0[..RECORD_PREFIX_BYTES];
        for (uuid, &(kind, label)) in &withdrawal.elements {
            if uuid.as_bytes().starts_with(prefix) {
                let element = Element {
                    kind,
                    label,
                    revision: 0,
                    is_held: true,
                };
                residue.elements.insert(*uuid, element);
            }
        }

        residue
    }

    fn is_present(&self, record: RecordId) -> Result<bool> {
        let is_new = self
            .records
            .get(&record)
            .is_some_and(|state| state.is_visible());
        Ok(is_new || has_position(&self.snapshot, record)?)
    }

    /// Returns whether another record has the ID prefix of `record`, and so could own the UUIDs of its elements.
    fn has_namesake(&self, record: RecordId) -> Result<bool> {
        let prefix = &record.0[..RECORD_PREFIX_BYTES];
        let mut lowest = record;
        lowest.0[RECORD_PREFIX_BYTES..].fill(0);

        let stored = self.snapshot.ids_after(Some(lowest), 2)?.rows;
        let mut known = stored.iter().map(|(id, _)| id).chain(self.records.keys());
        Ok(known.any(|id| *id != record && id.0.starts_with(prefix)))
    }

    /// Returns the residue of `record`, including what this round has added to it.
    fn residue(&self, record: RecordId) -> Result<Option<Residue>> {
        let key = Residue::key(record);
        match self
            .out
            .commit
            .index
            .iter()
            .rfind(|(staged, _)| *staged == key)
        {
            Some((_, Some(row))) => Ok(self
                .views
                .origins
                .open_document(row)?
                .and_then(|row| Residue::decode(&row))),
            _ => self.views.residue(&self.snapshot, record),
        }
    }
}
