//! Three-way merge of a re-imported record (docs/design/merging.md). Applies the source's changes since the last import
//! and preserves local edits.

use std::collections::{BTreeMap, BTreeSet};

use vatra_schema::SectionId;
use vatra_schema::change::{ISSUED_AT, MODIFIED_AT, Op, TLP, Value};
use vatra_schema::fields::{Join, Rule, SectionSchema, SetJoin};

use crate::effect::{ChangeKind, Effect, FieldKey, KeyHash, assigned_label, digest, effect_of};
use crate::graph::{Node, Precedence};
use crate::project::{Cell, Reading, cells, probe};
use crate::record::Record;

/// Result of merging a new version from the source into a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceChanges {
    /// Operations of the edit that applies the source's changes.
    pub ops: Vec<Op>,
    /// Fields that the source and a local edit changed differently, and a label that the source lowered. They keep
    /// the local value.
    pub kept: BTreeSet<String>,
}

type State<'a> = BTreeMap<FieldKey<'a>, &'a Value>;

impl Record {
    /// Performs a field-by-field three-way merge of the previous source version, the new one and the current record.
    ///
    /// The previous version is known from the hashes in the causal graph. `now` contains the operations of a create for
    /// the new version. If `is_partial` is set, fields and set elements that are absent from `now` are kept.
    ///
    /// The label is not merged in this way: the stricter of the source's label and the current one applies.
    #[must_use]
    pub fn source_changes(&self, now: &[Op], is_partial: bool) -> SourceChanges {
        let mut changes = SourceChanges::default();
        let Some(identity) = &self.identity else {
            return changes;
        };
        let schema = SectionSchema::of(identity.kind, SectionId::Core);
        let (Some(schema), Some(core)) = (schema, self.sections.get(&SectionId::Core)) else {
            return changes;
        };

        let mut imports: Vec<&Node> = core
            .graph
            .applied()
            .filter(|node| node.is_baseline)
            .collect();
        imports.sort_by_key(|node| (node.depth, node.source_time, node.hlc, node.id));

        let old_label = imports.iter().rev().find_map(|node| node.label);
        let new_label = assigned_label(Some(schema), ChangeKind::Create, now);
        if new_label > core.graph.label() {
            changes.ops.extend(new_label.map(|label| Op::Set {
                field: TLP.to_owned(),
                value: Value::Text(label.to_string()),
            }));
        } else if new_label < core.graph.label() && new_label != old_label {
            changes.kept.insert(TLP.to_owned());
        }

        let mut before: BTreeMap<KeyHash, Option<u64>> = BTreeMap::new();
        for write in imports.iter().flat_map(|node| &node.writes) {
            before.insert(write.key, write.digest);
        }

        let edits = core.graph.applied().filter(|node| !node.is_baseline);
        let edited: BTreeSet<KeyHash> = edits
            .flat_map(|node| &node.writes)
            .map(|write| write.key)
            .collect();

        let now = state(schema, now);

        let cells = cells(core);
        let local: BTreeMap<FieldKey<'_>, &[Cell<'_>]> = cells
            .chunk_by(|a, b| a.field == b.field)
            .map(|group| (group[0].field, group))
            .collect();
        let unreadable: BTreeSet<FieldKey<'_>> = core
            .graph
            .unreadable_values()
            .map(|(_, current)| FieldKey::from_key(&current.key))
            .collect();
        let fields: BTreeSet<FieldKey<'_>> = local.keys().chain(now.keys()).copied().collect();
        let controlled = fields
            .into_iter()
            .filter(|field| is_source_controlled(schema, field));
        for field in controlled {
            let values = local.get(&field).copied().unwrap_or_default();
            let value = now.get(&field).copied();
            let old = match values {
                // After concurrent imports, the value that is shown is the one to compare with.
                [cell] if cell.precedence != Precedence::Person => digest(cell.value),
                [] if !edited.contains(&field.hash()) && !unreadable.contains(&field) => None,
                _ => before.get(&field.hash()).copied().flatten(),
            };

            let new = value.and_then(digest);
            let keep_if_absent = is_grow_only(schema, &field) || is_partial;
            if old == new || (new.is_none() && keep_if_absent) {
                continue;
            }

            let local_equals = |wanted: Option<u64>| {
                (wanted.is_none() || !values.is_empty())
                    && values.iter().all(|cell| digest(cell.value) == wanted)
            };

            // A newer version may have edited the field, or may understand more of the same source.
            let is_assumed = |cell: &Cell<'_>| {
                probe(identity, Some(schema), field, cell.value, cell.is_flash).reading
                    == Reading::Assumed
            };
            let is_known = !unreadable.contains(&field) && !values.iter().any(is_assumed);

            // Apply the source's value only if no local edit has diverged from it.
            if is_known && (local_equals(old) || local_equals(new)) {
                changes.ops.push(op(field, value));
            } else {
                changes.kept.insert(field.name.to_owned());
            }
        }

        changes
    }
}

/// Returns the state that results from applying `ops` to an empty record.
fn state(schema: SectionSchema, ops: &[Op]) -> State<'_> {
    let mut state = State::new();
    for op in ops {
        match effect_of(Some(schema), ChangeKind::Create, op) {
            Effect::Put(field, Value::Null) | Effect::Delete(field) => {
                state.remove(&field);
            }
            Effect::Put(field, value) => {
                state.insert(field, value);
            }
            Effect::Ignored | Effect::Newer => {}
        }
    }

    state
}

/// Returns whether a field takes part in the three-way merge. Immutable fields, the label, the status and metadata are
/// excluded.
fn is_source_controlled(schema: SectionSchema, field: &FieldKey<'_>) -> bool {
    let is_fixed = schema.rule(field.name) == Some(Rule::Register(Join::Immutable));
    !is_fixed
        && !matches!(
            field.name,
            ISSUED_AT | MODIFIED_AT | TLP | "status" | "source_states" | "revision"
        )
}

fn is_grow_only(schema: SectionSchema, field: &FieldKey<'_>) -> bool {
    schema.rule(field.name) == Some(Rule::Set(SetJoin::GrowOnly))
}

fn op(target: FieldKey<'_>, value: Option<&Value>) -> Op {
    let name = target.name.to_owned();
    match (target.element, value) {
        (None, value) => Op::Set {
            field: name,
            value: value.cloned().unwrap_or(Value::Null),
        },
        (Some(key), Some(value)) => Op::Add {
            set: name,
            key: key.to_owned(),
            value: value.clone(),
        },
        (Some(key), None) => Op::Remove {
            set: name,
            key: key.to_owned(),
        },
    }
}
