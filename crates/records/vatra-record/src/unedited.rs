//! Fast path for the common case of a record with one create and no edits. Builds the view without a causal graph.

use std::collections::BTreeMap;

use vatra_protocol::{Class, RecordId};
use vatra_schema::change::{Change, RecordKind, SectionId};
use vatra_schema::fields::SectionSchema;
use vatra_schema::view::View;

use crate::authority::Identity;
use crate::effect::{ChangeKind, Effect, assigned_label, assigned_status, effect_of};
use crate::graph::{MergedStatus, Precedence};
use crate::project::{self, Cell, CoreMeta, SectionMeta};
use crate::record::{AuthoredChange, Record};

/// Returns the view of a record that consists of a single create, identical to that of [`crate::Record::view`].
///
/// Returns `None` if the change is not a valid and authorised create.
#[must_use]
pub fn view_of_create(record: RecordId, authored: AuthoredChange<'_>) -> Option<View> {
    let AuthoredChange { id, hlc, .. } = authored;
    let Change::Create(create) = authored.change else {
        return None;
    };

    let identity = Identity::from_create(record, authored.author, create).ok()?;
    let schema = SectionSchema::of(create.kind, SectionId::Core);
    let mut is_newer = false;
    let mut cells: Vec<Cell<'_>> = Vec::with_capacity(create.ops.len());
    let mut has_deletions = false;

    for op in &create.ops {
        match effect_of(schema, ChangeKind::Create, op) {
            Effect::Put(field, value) => cells.push(Cell {
                field,
                value,
                hlc,
                writer: id,
                // No value is concurrent with another, so the rank has no effect.
                precedence: Precedence::Person,
                is_flash: authored.class == Class::Flash,
                parsed: None,
            }),
            Effect::Delete(_) => has_deletions = true,
            Effect::Ignored => {}
            Effect::Newer => is_newer = true,
        }
    }

    // No draft writes a key twice, so leave the order of operations to the general path.
    cells.sort_by_key(|cell| cell.field);
    let has_repeats = cells.windows(2).any(|pair| pair[0].field == pair[1].field);
    if has_repeats || has_deletions {
        return Record::from_changes(record, [authored]).view();
    }

    let newest_at = project::authored_at(hlc, &cells);
    let core = CoreMeta {
        section: SectionMeta {
            heads: vec![id],
            newest_at,
            is_newer,
        },
        merged_status: match (create.kind, assigned_status(schema, &create.ops)) {
            (RecordKind::Alert, Some(status)) => MergedStatus {
                status,
                ..MergedStatus::active()
            },
            _ => MergedStatus::active(),
        },
        label: assigned_label(schema, ChangeKind::Create, &create.ops),
        created: hlc,
        is_linear: true,
        merged: BTreeMap::new(),
    };
    project::assemble(record, &identity, schema?.rules(), &cells, core)
}
