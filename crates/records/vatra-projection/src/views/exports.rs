//! What the revisions of an alert have exported, and the residue of it that survives an erasure
//! (docs/design/outputs.md).

use std::collections::BTreeMap;

use vatra_protocol::limits::SUMMARY_BYTES;
use vatra_protocol::{Position, RecordId, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::change::Withdrawal;
use vatra_schema::enums::Tlp;
use vatra_schema::foreign::Uuid;
use vatra_schema::foreign::inventory::{Element, ElementKind, Part, Salt};
use vatra_schema::part::{PartName, part_id};
use vatra_schema::view::{AlertView, Recency, Summary, View};
use vatra_schema::{Change, RecordKind};
use vatra_store::{ReadError, Snapshot, StreamRow};
use vatra_stream::EventType;

use super::{DecodedEntry, Views, all_positions, event_type};
use crate::Result;
use crate::error::Context;
use crate::sealed::seal_document;

/// Key prefix of the index rows that store residues. The record ID follows.
const RESIDUE_PREFIX: &[u8] = b"residue/";
/// First byte of a residue that is not encrypted.
const RESIDUE_FORMAT: u8 = 4;
/// Maximum number of elements in a residue, which is five times what an alert can have at once. The most recently
/// changed ones are kept.
const RESIDUE_ELEMENTS_MAX: usize = 100_000;
/// Maximum number of elements in one withdrawal, which must fit in a change.
const WITHDRAWAL_ELEMENTS_MAX: usize = 3_000;

/// Allowance for the revisions that notices have caused, in milliseconds. Each can add a second to the revision time.
const NOTICES_MS: u64 = 10_000;

/// The stream rows of a record and its parts, without responses.
pub struct ContentRows {
    /// The row of the record's first create.
    pub create: StreamRow,
    /// All rows, oldest first.
    pub rows: Vec<StreamRow>,
    pub(super) parts: BTreeMap<RecordId, Part>,
}

/// One revision of a record.
#[derive(Clone, Copy, Debug)]
pub struct RevisionRow {
    /// The stream position of the revision's event.
    pub position: Position,
    /// The time in its stream row.
    pub received: WallMs,
    /// The record's summary after the event.
    pub summary: Summary,
}

/// The limit up to which an inventory omits removed indicators.
#[derive(Clone, Copy, Debug)]
pub struct Horizon<'a> {
    /// Index of the first revision whose withdrawals are kept.
    pub revision: usize,
    /// All current indicators of the alert.
    pub present: &'a [Indicator],
}

/// What a node keeps of an erased alert in order to withdraw it from consumers. It has none of the alert's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Residue {
    /// The position of the last change that the residue covers.
    pub last: Position,
    /// The creation time of the exported objects.
    pub created: WallMs,
    /// A revision time that is later than all that consumers have received up to `last`.
    pub next_revision: WallMs,
    /// The filterable fields that the record was created with, which include its least restrictive label.
    pub summary: Option<Summary>,
    /// The exported elements. Only their kinds and labels are stored.
    pub elements: BTreeMap<Uuid, Element>,
}

impl Residue {
    pub(crate) fn key(record: RecordId) -> Vec<u8> {
        [RESIDUE_PREFIX, &record.0].concat()
    }

    /// Returns the index row, sealed with the key of `entry` if it has one.
    pub(crate) fn row_for(&self, entry: &DecodedEntry) -> Vec<u8> {
        match entry.key() {
            Some(key) => seal_document(&key, &self.encode()),
            None => self.encode(),
        }
    }

    /// Encodes the residue for this store. Other nodes receive a [`Withdrawal`] instead.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![RESIDUE_FORMAT];
        bytes.extend(
            [self.last.0, self.created.0, self.next_revision.0]
                .map(u64::to_be_bytes)
                .concat(),
        );

        // A residue must reveal no date of the erased indicators.
        let summary = self.summary.map(|mut summary| {
            summary.contents.recency = Recency::UNBOUNDED;
            summary.to_bytes()
        });
        bytes.extend(summary.unwrap_or([u8::MAX; SUMMARY_BYTES]));

        let mut elements = Vec::from_iter(&self.elements);
        elements.sort_by_key(|(_, element)| (element.is_held, element.revision));
        for (uuid, element) in elements.into_iter().rev().take(RESIDUE_ELEMENTS_MAX) {
            bytes.extend(
                uuid.into_bytes()
                    .into_iter()
                    .chain([element.kind as u8, element.label as u8]),
            );
        }

        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Residue> {
        let (numbers, rest) = bytes
            .strip_prefix(&[RESIDUE_FORMAT])?
            .split_first_chunk::<24>()?;
        let [last, created, next_revision] =
            std::array::from_fn(|index| u64::from_be_bytes(numbers.as_chunks().0[index]));
        let (summary, elements) = rest.split_first_chunk()?;
        let element = |&[uuid @ .., kind, label]: &[u8; 18]| {
            let kind = ElementKind::ALL
                .into_iter()
                .find(|known| *known as u8 == kind)?;
            let label = *Tlp::ALL.get(usize::from(label))?;
            Some((
                Uuid::from_bytes(uuid),
                Element {
                    kind,
                    label,
                    revision: 0,
                    is_held: true,
                },
            ))
        };

        Some(Residue {
            last: Position(last),
            created: WallMs(created),
            next_revision: WallMs(next_revision),
            summary: Summary::from_bytes(summary),
            elements: elements
                .as_chunks()
                .0
                .iter()
                .map(element)
                .collect::<Option<_>>()?,
        })
    }
}

impl ContentRows {
    /// Returns the creation time of the record's exported objects, given its view.
    pub fn created(&self, view: Option<&View>) -> WallMs {
        view.and_then(View::as_alert)
            .map_or(self.create.received, |alert| {
                alert.issued_at.min(self.create.received)
            })
    }
}

fn stream_row(snapshot: &Snapshot, position: Position) -> Result<StreamRow> {
    snapshot
        .stream_row(position)?
        .with_context(|| format!("stream row {position} is missing"))
}

impl Views {
    /// Returns the rows of `record`, whose view is `view`, or `None` if it has been erased.
    ///
    /// # Errors
    /// Fails if the store or the record cannot be read.
    pub fn content_rows(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        view: Option<&View>,
    ) -> Result<Option<ContentRows>> {
        let mut positions = all_positions(snapshot, record)?;
        let Some(first) = positions.first() else {
            return Ok(None);
        };

        let create = stream_row(snapshot, *first)?;
        let listed = view
            .and_then(View::as_alert)
            .map(AlertView::all_parts)
            .unwrap_or_default();
        let mut parts = BTreeMap::from_iter(
            listed
                .iter()
                .map(|part| (part.id, (part.owner, part.number))),
        );

        // A revocation can remove parts from the view.
        if positions.len() > 1
            && let Change::Create(created) = self
                .entry(snapshot, create.log, create.seq)?
                .change(create.change_index)?
        {
            for writer in &created.writers {
                for number in 1..=u16::MAX {
                    let name = PartName {
                        alert: record,
                        file: None,
                        number,
                    };
                    let part = part_id(name, &created.writers, *writer, created.audience.clone());
                    if snapshot.id(part)?.is_none() {
                        break;
                    }

                    parts.insert(part, (*writer, number));
                }
            }
        }

        for part in parts.keys() {
            positions.extend(all_positions(snapshot, *part)?);
        }

        positions.sort_unstable();
        let mut rows = vec![create];
        let edits = positions
            .into_iter()
            .filter(|position| *position != create.position);
        for position in edits {
            rows.push(stream_row(snapshot, position)?);
        }

        rows.retain(|row| event_type(row.kind) != Some(EventType::AlertResponded));
        rows.sort_by_key(|row| row.position);
        Ok(Some(ContentRows {
            create,
            rows,
            parts,
        }))
    }

    /// Returns the secret from which the UUIDs of a record's elements are derived.
    ///
    /// # Errors
    /// Fails if the record's create cannot be read.
    pub fn salt(&self, snapshot: &Snapshot, content: &ContentRows) -> Result<Salt> {
        let entry = self.entry(snapshot, content.create.log, content.create.seq)?;
        let slot = entry
            .entry
            .changes
            .get(usize::from(content.create.change_index));
        Ok(Salt::of(
            slot.and_then(|slot| slot.bytes())
                .context("the change was erased")?,
        ))
    }

    /// Returns the residue of `record`, or `None` if it was never erased or the row is unreadable.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn residue(&self, snapshot: &Snapshot, record: RecordId) -> Result<Option<Residue>> {
        let row = match snapshot.index(&Residue::key(record)) {
            Err(ReadError::Corrupt(_)) => None,
            row => row?,
        };
        Ok(row.and_then(|row| Residue::decode(&self.origins.open_document(&row).ok()??)))
    }

    /// Returns the row of a residue in another store, adapted to the new position of its `retraction`.
    pub(crate) fn adopted_residue_row(
        &self,
        source: &Snapshot,
        retraction: &StreamRow,
    ) -> Result<Option<Vec<u8>>> {
        let Some(mut residue) = self.residue(source, retraction.record)? else {
            return Ok(None);
        };
        residue.last = Position(retraction.position.0 - 1);

        let row = residue.encode();
        Ok(match retraction.key {
            Some(id) => self
                .origins
                .keys
                .get(id)
                .map(|key| seal_document(&key, &row)),
            None => Some(row),
        })
    }

    /// Returns the changes that carry the residue of the record in `view` to other nodes.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    pub fn withdrawals(&self, snapshot: &Snapshot, view: &View) -> Result<Vec<Withdrawal>> {
        let residue = match self.updated_residue(snapshot, view.id())? {
            Some((residue, _)) => Some(residue),
            None => self.residue(snapshot, view.id())?,
        };
        let Some(residue) = residue else {
            return Ok(Vec::new());
        };
        let Some(summary) = residue.summary else {
            return Ok(Vec::new());
        };

        let mut elements = residue
            .elements
            .iter()
            .take(RESIDUE_ELEMENTS_MAX)
            .map(|(uuid, element)| (*uuid, (element.kind, element.label)));
        let mut withdrawals = Vec::new();
        while withdrawals.is_empty() || elements.len() > 0 {
            withdrawals.push(Withdrawal {
                record: view.id(),
                label: summary.tlp,
                created: residue.created,
                next_revision: residue.next_revision,
                elements: elements.by_ref().take(WITHDRAWAL_ELEMENTS_MAX).collect(),
                alert: summary.withdrawn_alert(),
                is_newer: false,
                audience: view.audience().cloned(),
            });
        }
        Ok(withdrawals)
    }

    /// Builds the row of the residue of `record`, which is about to lose changes. Returns `None` if the stored row is
    /// up to date.
    pub(crate) fn residue_row(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<Option<Vec<u8>>> {
        let Some((residue, create)) = self.updated_residue(snapshot, record)? else {
            return Ok(None);
        };
        let create = self.entry(snapshot, create.log, create.seq)?;
        Ok(Some(residue.row_for(&create)))
    }

    /// Returns the residue of a record and the row of its create, unless the stored residue is up to date.
    fn updated_residue(
        &self,
        snapshot: &Snapshot,
        alert: RecordId,
    ) -> Result<Option<(Residue, StreamRow)>> {
        let view = self.view(snapshot, alert)?;
        let Some(content) = self.content_rows(snapshot, alert, view.as_ref())? else {
            return Ok(None);
        };

        let revisions = content
            .rows
            .iter()
            .filter(|row| row.record == alert)
            .filter_map(|row| {
                let summary = Summary::from_bytes(&self.origins.unmasked(*row).summary)?;
                Some(RevisionRow {
                    position: row.position,
                    received: row.received,
                    summary,
                })
            });

        let revisions =
            Vec::from_iter(revisions.filter(|row| row.summary.record_kind != RecordKind::Part));
        let earlier = self.residue(snapshot, alert)?;
        let last = content.rows.last().unwrap_or(&content.create).position;
        if revisions.is_empty() || earlier.as_ref().is_some_and(|earlier| earlier.last >= last) {
            return Ok(None);
        }

        let mut residue = match earlier {
            Some(earlier) => earlier,
            None => Residue {
                created: content.created(view.as_ref()),
                ..Residue::default()
            },
        };

        let times = content
            .rows
            .iter()
            .map(|row| WallMs(row.received.0 / 1_000 * 1_000));
        let latest = times.fold(residue.next_revision, |previous, at| {
            at.max(previous.plus(1_000))
        });

        residue.last = last;
        residue.next_revision = latest.plus(NOTICES_MS);
        let summaries = revisions
            .iter()
            .map(|row| row.summary)
            .chain(residue.summary);
        // The hashes would let a reader guess the erased text and the external ID.
        residue.summary = summaries
            .min_by_key(|summary| summary.tlp)
            .map(|summary| Summary {
                text_hash: 0,
                ack_hash: 0,
                content_hash: 0,
                item: None,
                ..summary
            });

        let inventory = self.uncached_inventory(snapshot, &content, &revisions)?;
        residue.elements.extend(inventory.elements);

        Ok(Some((residue, content.create)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn residue_round_trips_and_keeps_current_elements_at_its_limit() {
        let element = |number: usize| {
            let is_held = number > 0;
            let element = Element {
                kind: ElementKind::Note,
                label: Tlp::Amber,
                revision: 0,
                is_held,
            };
            (Uuid::from_u128(!(number as u128)), element)
        };

        let mut residue = Residue {
            last: Position(2),
            created: WallMs(3),
            next_revision: WallMs(4),
            summary: None,
            elements: (0..=RESIDUE_ELEMENTS_MAX).map(element).collect(),
        };
        let decoded = Residue::decode(&residue.encode());
        residue.elements.retain(|_, element| element.is_held);
        assert!(decoded == Some(residue) && Residue::decode(&[RESIDUE_FORMAT; 40]).is_none());
    }
}
