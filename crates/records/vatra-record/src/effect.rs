//! Maps operations to their effect under the schema's merge rules.

use vatra_protocol::Sha256;
use vatra_schema::change::{Op, TLP, Value};
use vatra_schema::enums::{AlertStatus, ContactStatus, Tlp};
use vatra_schema::fields::{Join, Rule, SectionSchema, SetJoin};

/// Address of a value in a section: a register or a set element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FieldKey<'a> {
    /// Name of the register or set.
    pub(crate) name: &'a str,
    /// Key of the set element, or `None` for a register.
    pub(crate) element: Option<&'a str>,
}

/// Collision-resistant hash of a [`FieldKey`].
pub(crate) type KeyHash = u128;

/// Separator between a set name and an element key. No schema field name contains it.
const SEPARATOR: char = '/';

impl<'a> FieldKey<'a> {
    /// Returns the flat key: `name` or `name/element`.
    pub(crate) fn to_key(self) -> String {
        match self.element {
            None => self.name.to_owned(),
            Some(element) => format!("{}{SEPARATOR}{element}", self.name),
        }
    }

    /// Returns the hash by which the causal graph identifies the key.
    pub(crate) fn hash(self) -> KeyHash {
        let hash = Sha256::digest(self.to_key());
        u128::from_le_bytes(std::array::from_fn(|index| hash[index]))
    }

    /// Returns the size in bytes that the key with `value` counts towards the section limit. Never 0.
    pub(crate) fn size_with(self, value: &Value) -> u32 {
        let value = match value {
            Value::Text(text) => text.len(),
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Unknown => 8,
        };
        u32::try_from(self.name.len() + self.element.map_or(0, str::len) + value)
            .unwrap_or(u32::MAX)
    }

    /// Parses a flat key.
    pub(crate) fn from_key(key: &'a str) -> FieldKey<'a> {
        match key.split_once(SEPARATOR) {
            None => FieldKey {
                name: key,
                element: None,
            },
            Some((name, element)) => FieldKey {
                name,
                element: Some(element),
            },
        }
    }
}

/// The effect of an operation on a section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    /// Assigns a value.
    Put(FieldKey<'a>, &'a Value),
    /// Removes the observed values of an element. A concurrent put survives (add-wins).
    Delete(FieldKey<'a>),
    /// The operation is valid but ignored by the merge rule.
    Ignored,
    /// The operation or field is known only to a newer version.
    Newer,
}

/// The type of change that contains an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// A create.
    Create,
    /// An edit.
    Edit,
}

static NULL: Value = Value::Null;

/// Returns the effect of an operation on a section with this schema.
pub(crate) fn effect_of<'a>(
    schema: Option<SectionSchema>,
    kind: ChangeKind,
    op: &'a Op,
) -> Effect<'a> {
    let Some(schema) = schema else {
        return Effect::Newer;
    };

    match op {
        Op::Set { field, value } => match schema.rule(field) {
            Some(Rule::Register(Join::Immutable)) if kind == ChangeKind::Edit => Effect::Ignored,
            Some(Rule::Register(_)) => Effect::Put(
                FieldKey {
                    name: field,
                    element: None,
                },
                value,
            ),
            Some(Rule::Set(_)) | None => Effect::Newer,
        },
        Op::Add { set, key, value } => match schema.rule(set) {
            Some(Rule::Set(_)) => Effect::Put(
                FieldKey {
                    name: set,
                    element: Some(key),
                },
                value,
            ),
            Some(Rule::Register(_)) | None => Effect::Newer,
        },
        Op::Remove { set, key } => {
            let field_key = FieldKey {
                name: set,
                element: Some(key),
            };
            match schema.rule(set) {
                Some(Rule::Set(SetJoin::AddWins)) => Effect::Delete(field_key),
                // Write a null tombstone, which remains visible next to a concurrent add and lets the removal win.
                Some(Rule::Set(SetJoin::RemoveWins)) => Effect::Put(field_key, &NULL),
                Some(Rule::Set(SetJoin::GrowOnly)) => Effect::Ignored,
                Some(Rule::Register(_)) | None => Effect::Newer,
            }
        }
        Op::Unknown { .. } => Effect::Newer,
    }
}

/// Returns the last status that `ops` assign under the rule [`Join::Ending`], if any. Clearing the status makes the
/// record active.
pub(crate) fn assigned_status(schema: Option<SectionSchema>, ops: &[Op]) -> Option<AlertStatus> {
    if schema?.rule("status") != Some(Rule::Register(Join::Ending)) {
        return None;
    }

    ops.iter().rev().find_map(|op| match op {
        Op::Set {
            field,
            value: Value::Text(text),
        } if field == "status" => AlertStatus::find(text),
        Op::Set {
            field,
            value: Value::Null,
        } if field == "status" => Some(AlertStatus::Active),
        _ => None,
    })
}

/// Returns the TLP label that a change assigns to its record, if any. Every create of an alert or contact assigns one.
///
/// An unreadable label counts as TLP:RED, and a missing one in the create of an alert as TLP:AMBER+STRICT. Contacts are
/// shared with the community by default.
pub(crate) fn assigned_label(
    schema: Option<SectionSchema>,
    kind: ChangeKind,
    ops: &[Op],
) -> Option<Tlp> {
    let default = match schema? {
        SectionSchema::Alert => Tlp::AmberStrict,
        SectionSchema::Contact => Tlp::Green,
        SectionSchema::Response | SectionSchema::Part => return None,
    };

    let value = ops.iter().rev().find_map(|op| match op {
        Op::Set { field, value } if field == TLP => Some(value),
        _ => None,
    });
    match value {
        None | Some(Value::Null) => (kind == ChangeKind::Create).then_some(default),
        Some(Value::Text(text)) => Tlp::find(text).or(Some(Tlp::Red)),
        Some(Value::Bool(_) | Value::Int(_) | Value::Unknown) => Some(Tlp::Red),
    }
}

/// Returns whether `ops` end an alert or contact. A status from a newer version does not.
#[must_use]
pub fn ends(ops: &[Op]) -> bool {
    statuses(ops).any(|status| {
        AlertStatus::find(status).is_some_and(AlertStatus::is_terminal)
            || ContactStatus::find(status) == Some(ContactStatus::Left)
    })
}

/// Returns whether `ops` may use the reserve of a full section. The verdict is the same in every version.
pub(crate) fn may_end(ops: &[Op]) -> bool {
    statuses(ops).any(|status| status != "active")
}

fn statuses(ops: &[Op]) -> impl Iterator<Item = &str> {
    ops.iter().filter_map(|op| match op {
        Op::Set {
            field,
            value: Value::Text(text),
        } if field == "status" => Some(text.as_str()),
        _ => None,
    })
}

/// Returns a hash of `value` for equality tests, or `None` for null.
pub(crate) fn digest(value: &Value) -> Option<u64> {
    let hash = match value {
        Value::Null => return None,
        Value::Unknown => Sha256::digest([3]),
        Value::Bool(flag) => Sha256::digest([0, u8::from(*flag)]),
        Value::Int(number) => Sha256::new()
            .chain_update([1])
            .chain_update(number.to_le_bytes())
            .finalize(),
        Value::Text(text) => Sha256::new()
            .chain_update([2])
            .chain_update(text)
            .finalize(),
    };
    Some(u64::from_le_bytes(std::array::from_fn(|index| hash[index])))
}
