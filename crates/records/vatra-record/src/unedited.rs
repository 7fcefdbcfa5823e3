//! Fast path for the common case of a record with one create and no edits. Builds the view without a causal graph.

use std::collections::BTreeMap;

use vatra_protocol::{ChangeId, Hlc, MemberCode, RecordId};
use vatra_schema::change::{Create, RecordKind, SectionId};
use vatra_schema::fields::SectionSchema;
use vatra_schema::view::View;

use crate::authority::Identity;
use crate::effect::{ChangeKind, Effect, assigned_label, assigned_status, effect_of};
use crate::graph::{MergedStatus, Precedence};
use crate::project::{self, Cell, CoreMeta, SectionMeta};

/// Returns the view of a record that consists of a single create, identical to that of [`crate::Record::view`].
///
/// Returns `None` if the create is invalid or unauthorised.
#[must_use]
pub fn view_of_create(
    record: RecordId,
    id: ChangeId,
    author: MemberCode,
    hlc: Hlc,
    create: &Create,
) -> Option<View> {
    let identity = Identity::from_create(record, author, create).ok()?;
    let schema = SectionSchema::of(create.kind, SectionId::Core);
    let mut is_newer = false;
    let mut cells: Vec<Cell<'_>> = Vec::with_capacity(create.ops.len());
    let mut repeats = false;

    for op in &create.ops {
        match effect_of(schema, ChangeKind::Create, op) {
            Effect::Put(field, value) => cells.push(Cell {
                field,
                value,
                hlc,
                writer: id,
                // No value is concurrent with another, so the rank has no effect.
                precedence: Precedence::Person,
                parsed: None,
            }),
            Effect::Delete(field) => cells.retain(|cell| cell.field != field),
            Effect::Ignored => {}
            Effect::Newer => is_newer = true,
        }
    }

    // The last put of a field wins. The sort is stable, so that put is the last of its group.
    cells.sort_by_key(|cell| cell.field);
    repeats |= cells.windows(2).any(|pair| pair[0].field == pair[1].field);
    if repeats {
        cells = cells
            .chunk_by(|a, b| a.field == b.field)
            .filter_map(|group| group.last().copied())
            .collect();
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
