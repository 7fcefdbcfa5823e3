//! How a record follows its source: what the source changed since it last spoke is taken over, what people changed here
//! meanwhile stays.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::SectionId;
use vatra_model::change::{ISSUED_AT, MODIFIED_AT, Op, SERIAL, Value};
use vatra_model::schema::{Join, Rule, SetJoin, Table};

use crate::effect::{FieldKey, Meaning, Moment, meaning};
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
        let table = self.identity.as_ref().and_then(|identity| Table::of(identity.kind, SectionId::Core));
        let (Some(table), Some(core)) = (table, self.sections.get(&SectionId::Core)) else { return changes };
        let (before, now) = (state(table, before), state(table, now));
        let cells = core.document.cells();
        let mut here: BTreeMap<FieldKey<'_>, Vec<&Value>> = BTreeMap::new();
        for cell in &cells {
            here.entry(FieldKey::of_key(&cell.key)).or_default().push(&cell.value);
        }
        let places: BTreeSet<FieldKey<'_>> = before.keys().chain(now.keys()).copied().collect();
        for place in places.into_iter().filter(|place| follows(table, place)) {
            let (old, new) = (before.get(&place).copied(), now.get(&place).copied());
            let stays = only_grows(table, &place) || (is_partial && place.element.is_some());
            if old == new || (new.is_none() && stays) {
                continue;
            }
            let values = here.get(&place).map(Vec::as_slice).unwrap_or_default();
            let is = |wanted: Option<&Value>| match wanted {
                Some(wanted) => !values.is_empty() && values.iter().all(|value| *value == wanted),
                None => values.iter().all(|value| **value == Value::Null),
            };
            if is(old) || is(new) {
                changes.ops.push(op(place, new));
            } else {
                changes.kept.insert(place.name.to_owned());
            }
        }
        changes
    }
}

/// What ops make of an empty record.
fn state(table: Table, ops: &[Op]) -> State<'_> {
    let mut state = State::new();
    for op in ops {
        match meaning(Some(table), Moment::Creation, op) {
            Meaning::Put(place, Value::Null) | Meaning::Delete(place) => {
                state.remove(&place);
            }
            Meaning::Put(place, value) => {
                state.insert(place, value);
            }
            Meaning::Nothing | Meaning::Newer => {}
        }
    }
    state
}

/// Whether a source has a say there: not in what never changes, nor in what is about the changes themselves.
fn follows(table: Table, place: &FieldKey<'_>) -> bool {
    let is_fixed = table.rule(place.name) == Some(Rule::Register(Join::Immutable));
    !is_fixed && !matches!(place.name, ISSUED_AT | MODIFIED_AT | SERIAL | "status" | "source_states")
}

fn only_grows(table: Table, place: &FieldKey<'_>) -> bool {
    table.rule(place.name) == Some(Rule::Set(SetJoin::GrowOnly))
}

fn op(place: FieldKey<'_>, value: Option<&Value>) -> Op {
    let name = place.name.to_owned();
    match (place.element, value) {
        (None, value) => Op::Set { field: name, value: value.cloned().unwrap_or(Value::Null) },
        (Some(key), Some(value)) => Op::Add { set: name, key: key.to_owned(), value: value.clone() },
        (Some(key), None) => Op::Remove { set: name, key: key.to_owned() },
    }
}
