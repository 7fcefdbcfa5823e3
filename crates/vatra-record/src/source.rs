//! How a record follows its source: what the source changed since it last spoke is taken over, what people changed here
//! meanwhile stays.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::SectionId;
use vatra_model::change::{ISSUED_AT, MODIFIED_AT, Op, SERIAL, Value};
use vatra_model::schema::{Join, Rule, SectionSchema, SetJoin};

use crate::effect::{ChangeKind, Effect, FieldKey, effect_of};
use crate::record::Record;

/// What a new state of a source comes to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceChanges {
    /// The ops of an edit that takes the source's changes over.
    pub ops: Vec<Op>,
    /// Fields that source and people changed differently; they stay as people wrote them.
    pub kept: BTreeSet<String>,
}

type State<'a> = BTreeMap<FieldKey<'a>, &'a Value>;

impl Record {
    /// Compares a new state of the record's source with the one before, place by place.
    ///
    /// `before` are the ops of all changes that followed the source so far, oldest first; `now` those of a create of the
    /// new state. If that is only a part of it, elements that are missing there stay.
    #[must_use]
    pub fn source_changes(&self, before: &[Op], now: &[Op], is_partial: bool) -> SourceChanges {
        let mut changes = SourceChanges::default();
        let schema = self.identity.as_ref().and_then(|identity| SectionSchema::of(identity.kind, SectionId::Core));
        let (Some(schema), Some(core)) = (schema, self.sections.get(&SectionId::Core)) else { return changes };
        let (before, now) = (state(schema, before), state(schema, now));
        let cells = core.document.cells();
        let mut local: BTreeMap<FieldKey<'_>, Vec<&Value>> = BTreeMap::new();
        for cell in &cells {
            local.entry(FieldKey::from_key(&cell.key)).or_default().push(&cell.value);
        }
        let fields: BTreeSet<FieldKey<'_>> = before.keys().chain(now.keys()).copied().collect();
        for field in fields.into_iter().filter(|field| is_source_controlled(schema, field)) {
            let (old, new) = (before.get(&field).copied(), now.get(&field).copied());
            let keep_if_absent = is_grow_only(schema, &field) || (is_partial && field.element.is_some());
            if old == new || (new.is_none() && keep_if_absent) {
                continue;
            }
            let values = local.get(&field).map(Vec::as_slice).unwrap_or_default();
            let local_equals = |wanted: Option<&Value>| match wanted {
                Some(wanted) => !values.is_empty() && values.iter().all(|value| *value == wanted),
                None => values.iter().all(|value| **value == Value::Null),
            };
            if local_equals(old) || local_equals(new) {
                changes.ops.push(op(field, new));
            } else {
                changes.kept.insert(field.name.to_owned());
            }
        }
        changes
    }
}

/// What ops make of an empty record.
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

/// Whether a source has a say there: not in what never changes, nor in what is about the changes themselves.
fn is_source_controlled(schema: SectionSchema, field: &FieldKey<'_>) -> bool {
    let is_fixed = schema.rule(field.name) == Some(Rule::Register(Join::Immutable));
    !is_fixed && !matches!(field.name, ISSUED_AT | MODIFIED_AT | SERIAL | "status" | "source_states")
}

fn is_grow_only(schema: SectionSchema, field: &FieldKey<'_>) -> bool {
    schema.rule(field.name) == Some(Rule::Set(SetJoin::GrowOnly))
}

fn op(target: FieldKey<'_>, value: Option<&Value>) -> Op {
    let name = target.name.to_owned();
    match (target.element, value) {
        (None, value) => Op::Set { field: name, value: value.cloned().unwrap_or(Value::Null) },
        (Some(key), Some(value)) => Op::Add { set: name, key: key.to_owned(), value: value.clone() },
        (Some(key), None) => Op::Remove { set: name, key: key.to_owned() },
    }
}
