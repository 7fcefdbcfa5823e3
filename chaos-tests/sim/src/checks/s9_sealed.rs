//! S9: sealed records stay confidential.
//!
//! A node shows a sealed record if and only if its keys decrypt it. The view matches the entries regardless of their
//! arrival order, and the disk contains no plaintext of the record.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_projection::listing::Listing;
use vatra_projection::origins::Origins;
use vatra_projection::views::{DocumentRow, Views};
use vatra_protocol::pack::Packer;
use vatra_protocol::{Position, RecordId};
use vatra_record::Record;
use vatra_schema::view::{Summary, View};
use vatra_schema::{Change, record_id};
use vatra_seal::ContentKey;

use super::s2_views::is_restricted_view;
use crate::changes::DecodedChange;
use crate::node::Node;
use crate::world::World;

/// Reports running nodes that show the wrong sealed records or store one in plaintext.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, node) in world.nodes.iter().enumerate() {
        let is_idle = node.outputs.is_none()
            && node.disk.unreadable.is_empty()
            && !node.disk.has_corrupt_index;
        let Some(core) = node
            .core
            .as_ref()
            .filter(|core| is_idle && core.is_caught_up())
        else {
            continue;
        };

        if !has_sealed_entries(core.views()) {
            continue;
        }

        let listed = sealed_records(core.views());
        match listed.and_then(|listed| Ok((has_plaintext_on_disk(core.views(), &listed)?, listed)))
        {
            Err(error) => violations.push(format!(
                "node {index} cannot read its sealed records: {error:#} (S9)"
            )),
            Ok((true, _)) => violations.push(format!(
                "node {index} stores a sealed record in plaintext (S9)"
            )),
            Ok((_, listed))
                if node.applies_quarantine() && !is_expected(node, core.views(), &listed) =>
            {
                violations.push(format!(
                    "the sealed records of node {index} do not match its entries and keys (S9)"
                ));
            }
            Ok(_) => {}
        }
    }

    violations
}

/// Adds the endings that a node derives from a tombstone or from the charter. S13 and S4 check those.
fn with_derived_endings(
    views: &Views,
    records: BTreeMap<RecordId, View>,
) -> BTreeMap<RecordId, View> {
    let snapshot = views
        .reader
        .snapshot()
        .expect("the caller has just read the store");
    let derive = |view: View| {
        let view = views
            .with_tombstone(&snapshot, view.clone())
            .unwrap_or(view);
        views.with_charter(&snapshot, view)
    };
    records
        .into_iter()
        .map(|(id, view)| (id, derive(view)))
        .collect()
}

/// Returns whether a node has an index row for a key announcement or a sealed entry.
fn has_sealed_entries(views: &Views) -> bool {
    let has_rows = |prefix: &&str| {
        views
            .reader
            .index_with_prefix(prefix.as_bytes(), None, 1)
            .is_ok_and(|page| page.last.is_some())
    };
    ["key/", "untried/", "tried/", "closed/"]
        .iter()
        .any(has_rows)
}

/// Returns the sealed records that a node lists.
///
/// # Errors
///
/// Fails if the store cannot be read.
pub fn sealed_records(views: &Views) -> anyhow::Result<BTreeMap<RecordId, View>> {
    let snapshot = views.reader.snapshot()?;
    let mut records = BTreeMap::new();
    for row in Listing::load(views)?
        .oldest_first(None)
        .filter(|row| row.summary.is_sealed)
    {
        records.extend(
            views
                .view(&snapshot, row.record)?
                .map(|view| (row.record, view)),
        );
    }

    Ok(records)
}

/// Returns whether an attacker who has the store but no keys can read a view, document or summary of any of `records`.
fn has_plaintext_on_disk(
    views: &Views,
    records: &BTreeMap<RecordId, View>,
) -> anyhow::Result<bool> {
    let snapshot = views.reader.snapshot()?;
    let keyless = Views::new(
        views.reader.clone(),
        Arc::new(Origins::load(&snapshot)?),
        views.formats,
    );
    let mut is_exposed = false;
    for record in records.keys() {
        is_exposed |= keyless
            .view(&snapshot, *record)
            .is_ok_and(|view| view.is_some());
        let row = DocumentRow::read(&keyless.origins, &snapshot, *record);
        is_exposed |=
            matches!(row, Ok(Some(row)) if keyless.saved_record(&snapshot, *record, &row).is_ok());

        // A plaintext segment would contain the IDs of its changes.
        let heads = match &records[record] {
            View::Alert(alert) => &alert.version,
            View::Contact(contact) => &contact.version,
            View::Part(part) => &part.version,
        };
        for bytes in snapshot
            .segments(*record)?
            .into_iter()
            .flat_map(|row| row.bytes)
        {
            is_exposed |= heads
                .iter()
                .any(|id| bytes.windows(16).any(|part| part == id.0));
        }
    }

    for position in 1..=snapshot.last_position()?.0 {
        let row = snapshot
            .stream_row(Position(position))?
            .filter(|row| records.contains_key(&row.record));
        is_exposed |= row.is_some_and(|row| {
            row.before
                .iter()
                .chain([&row.summary])
                .any(|bytes| Summary::from_bytes(bytes).is_some())
        });
    }

    Ok(is_exposed)
}

/// Returns whether the `listed` records follow from the node's entries, keys and quarantine.
fn is_expected(node: &Node, views: &Views, listed: &BTreeMap<RecordId, View>) -> bool {
    let full = with_derived_endings(views, expected(node, false));
    if node.quarantine.is_empty() {
        return *listed == full;
    }

    let kept = with_derived_endings(views, expected(node, true));
    listed.keys().eq(kept.keys())
        && listed
            .iter()
            .all(|(id, view)| is_restricted_view(view.clone(), &kept[id], &full[id]))
}

/// Computes the expected sealed records from all of a node's entries at once, independently of the projector.
fn expected(node: &Node, is_quarantine_applied: bool) -> BTreeMap<RecordId, View> {
    let disk = node.disk.durable();
    let keys = node.site.sealing_keys();
    let mut packer = Packer::new();
    let mut entries = disk.all();

    // A key announcement has a lower sequence number than the entries that are sealed with its key.
    entries.sort_by_key(|entry| entry.header().seq);
    let mut unwrapped = BTreeMap::new();
    let mut records: BTreeMap<RecordId, Vec<DecodedChange>> = BTreeMap::new();
    let mut withheld: BTreeMap<RecordId, Vec<DecodedChange>> = BTreeMap::new();
    for entry in &entries {
        let header = entry.header();
        let (Some(reference), Some((author, origin))) = (header.key, disk.origin(&header.log))
        else {
            continue;
        };

        let name = (header.log, header.realm, reference);
        if header.is_announcement() {
            unwrapped.extend(
                ContentKey::unwrap(&keys, entry.entry(), author)
                    .ok()
                    .map(|key| (name, key)),
            );
        }

        let is_withheld = is_quarantine_applied && node.withholds(entry);
        if header.is_announcement() || !disk.covers(&header.log, header.seq.0, entry.hash()) {
            continue;
        }

        for (id, bytes) in entry
            .changes()
            .filter_map(|(id, _, bytes)| Some((id, bytes?)))
        {
            let open = |key: &ContentKey| {
                Some(
                    Change::decode(&key.open(&mut packer, bytes).ok()?)
                        .ok()?
                        .with_audience(key.readers().audience()),
                )
            };
            let Some(change) = unwrapped.get(&name).and_then(open) else {
                continue;
            };
            if disk.hidden_changes().contains(&id) {
                continue;
            }

            let record = match &change {
                Change::Create(create) => record_id(author, create),
                Change::Edit(edit) => edit.record,
                Change::Open(_)
                | Change::Tombstone(_)
                | Change::Withdrawal(_)
                | Change::Unknown { .. } => continue,
            };
            let changes = if is_withheld {
                &mut withheld
            } else {
                &mut records
            };
            changes.entry(record).or_default().push(DecodedChange {
                id,
                record,
                author,
                origin,
                hlc: header.hlc,
                class: header.class,
                change,
                unedited: None,
            });
        }
    }

    let view = |(id, changes): (&RecordId, &Vec<DecodedChange>)| {
        let authored = changes.iter().map(|it| it.authored(&it.change));
        let mut record = Record::from_changes(*id, authored);
        for decoded in withheld.get(id).into_iter().flatten() {
            decoded.restrict_label(&mut record);
        }

        Some((*id, record.view()?))
    };
    records.iter().filter_map(view).collect()
}
