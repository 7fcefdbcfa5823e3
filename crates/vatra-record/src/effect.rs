//! What an op does to a section: the one place where ops meet the schema, used with and without Automerge.

use vatra_model::change::{Op, Value};
use vatra_model::schema::enums::AlertStatus;
use vatra_model::schema::{Join, Rule, SectionSchema, SetJoin};

/// A place in a section: a register, or an element of a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldKey<'a> {
    /// Register or set.
    pub(crate) name: &'a str,
    /// Key of the element; `None` for a register.
    pub(crate) element: Option<&'a str>,
}

/// Between a set's name and an element's key. No name of the schema contains it.
const SEPARATOR: char = '/';

impl<'a> FieldKey<'a> {
    /// The flat key of the place at the root of a document.
    pub(crate) fn to_key(self) -> String {
        match self.element {
            None => self.name.to_owned(),
            Some(element) => format!("{}{SEPARATOR}{element}", self.name),
        }
    }

    /// The place with this flat key.
    pub(crate) fn from_key(key: &'a str) -> FieldKey<'a> {
        match key.split_once(SEPARATOR) {
            None => FieldKey { name: key, element: None },
            Some((name, element)) => FieldKey { name, element: Some(element) },
        }
    }
}

/// What an op does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    /// Puts a value somewhere.
    Put(FieldKey<'a>, &'a Value),
    /// Removes an element in a way that a concurrent put survives.
    Delete(FieldKey<'a>),
    /// Nothing, by the rules of this version.
    Ignored,
    /// Something that only a newer version knows.
    Newer,
}

/// Whether ops come with a record's create or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// With a create.
    Create,
    /// With an edit.
    Edit,
}

static NULL: Value = Value::Null;

/// What an op does to a section of this table.
pub(crate) fn effect_of<'a>(schema: Option<SectionSchema>, kind: ChangeKind, op: &'a Op) -> Effect<'a> {
    let Some(schema) = schema else { return Effect::Newer };
    match op {
        Op::Set { field, value } => match schema.rule(field) {
            Some(Rule::Register(Join::Immutable)) if kind == ChangeKind::Edit => Effect::Ignored,
            Some(Rule::Register(_)) => Effect::Put(FieldKey { name: field, element: None }, value),
            Some(Rule::Set(_)) | None => Effect::Newer,
        },
        Op::Add { set, key, value } => match schema.rule(set) {
            Some(Rule::Set(_)) => Effect::Put(FieldKey { name: set, element: Some(key) }, value),
            Some(Rule::Register(_)) | None => Effect::Newer,
        },
        Op::Remove { set, key } => {
            let field_key = FieldKey { name: set, element: Some(key) };
            match schema.rule(set) {
                Some(Rule::Set(SetJoin::AddWins)) => Effect::Delete(field_key),
                // A null that stands beside a concurrent value shows that somebody removed it.
                Some(Rule::Set(SetJoin::RemoveWins)) => Effect::Put(field_key, &NULL),
                Some(Rule::Set(SetJoin::GrowOnly)) => Effect::Ignored,
                Some(Rule::Register(_)) | None => Effect::Newer,
            }
        }
        Op::Unknown { .. } => Effect::Newer,
    }
}

/// The status that ops give an alert, if they speak of it; the last one counts. Clearing it makes it active.
pub(crate) fn assigned_status(schema: Option<SectionSchema>, ops: &[Op]) -> Option<AlertStatus> {
    if schema != Some(SectionSchema::Alert) {
        return None;
    }
    ops.iter().rev().find_map(|op| match op {
        Op::Set { field, value: Value::Text(text) } if field == "status" => AlertStatus::find(text),
        Op::Set { field, value: Value::Null } if field == "status" => Some(AlertStatus::Active),
        _ => None,
    })
}

/// Whether ops do nothing but say where the alert stands.
pub(crate) fn only_status(ops: &[Op]) -> bool {
    ops.iter().all(|op| matches!(op, Op::Set { field, .. } if field == "status"))
}

/// Bytes of the texts of ops, by which sections are bounded.
pub(crate) fn weight(ops: &[Op]) -> usize {
    let value = |value: &Value| match value {
        Value::Text(text) => text.len(),
        Value::Null | Value::Bool(_) | Value::Int(_) => 8,
    };
    ops.iter()
        .map(|op| match op {
            Op::Set { field, value: new } => field.len() + value(new),
            Op::Add { set, key, value: new } => set.len() + key.len() + value(new),
            Op::Remove { set, key } => set.len() + key.len(),
            Op::Unknown { .. } => 8,
        })
        .sum()
}
