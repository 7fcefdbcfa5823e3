//! Builder that converts draft and patch fields to operations. Creates only add values; patches also clear and remove.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use vatra_protocol::FieldError;
use vatra_protocol::limits::{CHANGE_BYTES_MAX, CHANGE_OPS_MAX};
use vatra_protocol::time::WallMs;

use crate::ErrorCode;
use crate::alert_elements::{Keyed, write_element};
use crate::change::{Op, Value};
use crate::check::CheckResult;
use crate::draft::{Patched, SetPatch, rules};

/// Bytes of a change reserved for everything except operations: type, writers, id seed and dependencies.
const CHANGE_HEAD_BYTES: usize = 1024;
/// Maximum number of operations that a draft or patch may put in one change.
///
/// Two are reserved for the node, which may add the wall-clock time and the source state.
pub(super) const OPS_MAX: usize = CHANGE_OPS_MAX - 2;
/// Maximum total size of the operations of one change, in bytes.
pub(super) const CHANGE_OPS_BYTES: usize = CHANGE_BYTES_MAX - CHANGE_HEAD_BYTES;

/// Builder that collects operations in call order.
#[derive(Default)]
pub(super) struct Ops(Vec<Op>);

impl Ops {
    pub(super) fn with_capacity(count: usize) -> Ops {
        Ops(Vec::with_capacity(count))
    }

    pub(super) fn set(&mut self, field: &str, value: Value) {
        self.0.push(Op::Set {
            field: field.to_owned(),
            value,
        });
    }

    pub(super) fn text(&mut self, field: &str, text: Option<String>) {
        if let Some(text) = text {
            self.set(field, Value::Text(text));
        }
    }

    pub(super) fn enum_value(&mut self, field: &str, name: Option<&'static str>) {
        if let Some(name) = name {
            self.set(field, Value::Text(name.to_owned()));
        }
    }

    pub(super) fn time(&mut self, field: &str, at: Option<WallMs>) {
        if let Some(at) = at {
            self.set(field, time_value(at));
        }
    }

    /// Adds set elements that consist only of a key.
    pub(super) fn keys(&mut self, set: &str, keys: impl IntoIterator<Item = String>) {
        for key in keys {
            self.0.push(Op::Add {
                set: set.to_owned(),
                key,
                value: Value::Bool(true),
            });
        }
    }

    /// Adds set elements that have a JSON payload. Rejects two elements with the same key.
    pub(super) fn elements<T: Keyed>(&mut self, set: &str, items: &[T]) -> Result<(), FieldError> {
        let mut seen = BTreeMap::new();
        for (index, item) in items.iter().enumerate() {
            let key = item.key();
            if items.len() > 1
                && let Some(first) = seen.insert(key.clone(), index)
            {
                let field = format!("{set}[{index}]");
                return Err(FieldError::new(
                    field,
                    format!("is a duplicate of {set}[{first}]"),
                    "remove one of them",
                )
                .with_code(ErrorCode::Duplicate));
            }

            self.0.push(Op::Add {
                set: set.to_owned(),
                key,
                value: Value::Text(write_element(item)),
            });
        }

        Ok(())
    }

    pub(super) fn element<T: Serialize>(&mut self, set: &str, key: String, element: &T) {
        self.0.push(Op::Add {
            set: set.to_owned(),
            key,
            value: Value::Text(write_element(element)),
        });
    }

    pub(super) fn remove(&mut self, set: &str, key: String) {
        self.0.push(Op::Remove {
            set: set.to_owned(),
            key,
        });
    }

    /// Adds the operation that patches a register, if any.
    pub(super) fn patched<T>(
        &mut self,
        field: &str,
        patched: Patched<T>,
        value: impl FnOnce(T) -> Value,
    ) {
        match patched {
            Patched::Keep => {}
            Patched::Clear => self.set(field, Value::Null),
            Patched::To(new) => self.set(field, value(new)),
        }
    }

    /// Adds the operations that patch a set of keys whose content is `current`.
    pub(super) fn patched_keys(
        &mut self,
        set: &str,
        patch: SetPatch<String>,
        current: &[String],
    ) -> CheckResult {
        let (add, remove) = match patch {
            SetPatch::Keep => return Ok(()),
            SetPatch::Exactly(new) => {
                let remove = current
                    .iter()
                    .filter(|key| !new.contains(key))
                    .cloned()
                    .collect();
                (
                    new.into_iter()
                        .filter(|key| !current.contains(key))
                        .collect(),
                    remove,
                )
            }
            SetPatch::Change { add, remove } => (add, remove),
        };
        for key in remove {
            self.remove(set, key);
        }

        self.keys(set, add);
        self.check_resize(set, current.iter().cloned())
    }

    /// Adds the operations that patch a set of structured elements whose content is `current`.
    pub(super) fn patched_elements<T>(
        &mut self,
        set: &str,
        patch: &SetPatch<T>,
        current: &[T],
    ) -> Result<(), FieldError>
    where
        T: Keyed + PartialEq,
    {
        match patch {
            SetPatch::Keep => return Ok(()),
            SetPatch::Change { add, remove } => {
                for key in remove {
                    self.remove(set, T::normalize_key(key));
                }
                self.elements(set, add)?;
            }
            SetPatch::Exactly(new) => {
                let mut missing: BTreeMap<String, &T> =
                    current.iter().map(|item| (item.key(), item)).collect();
                let kept_before = self.0.len();
                self.elements(set, new)?;

                // Drop the operations for unchanged elements, then remove the elements that the new list omits.
                let mut index = kept_before;
                for item in new {
                    match missing.remove(&item.key()) {
                        Some(old) if old == item => {
                            self.0.remove(index);
                        }
                        _ => index += 1,
                    }
                }

                for key in missing.into_keys() {
                    self.remove(set, key);
                }
            }
        }

        self.check_resize(set, current.iter().map(Keyed::key))
    }

    /// Checks the size that `set` will have once the operations are applied to its `current` keys.
    pub(super) fn check_resize(
        &self,
        set: &str,
        current: impl Iterator<Item = String>,
    ) -> CheckResult {
        let mut keys = BTreeSet::from_iter(current);
        let before = keys.len();
        for op in &self.0 {
            match op {
                Op::Add { set: name, key, .. } if name == set => keys.insert(key.clone()),
                Op::Remove { set: name, key } if name == set => keys.remove(key),
                _ => continue,
            };
        }

        rules::set_resize(set, before, keys.len())
    }

    /// Returns the operations, or an error if they do not fit in one change.
    pub(super) fn finish(self) -> Result<Vec<Op>, FieldError> {
        check_fit(&self.0)?;
        Ok(self.0)
    }

    /// Returns the operations without checking their size.
    pub(super) fn into_all(self) -> Vec<Op> {
        self.0
    }
}

/// Checks that the operations fit in one change.
pub(super) fn check_fit(ops: &[Op]) -> CheckResult {
    if ops.len() > OPS_MAX {
        let problem = format!(
            "has {} values, but the maximum per change is {OPS_MAX}",
            ops.len()
        );
        return Err(FieldError::new(
            "",
            problem,
            "send fewer values and add the rest in later patches",
        ));
    }

    let bytes: usize = ops.iter().map(op_bytes).sum();
    if bytes > CHANGE_OPS_BYTES {
        let problem =
            format!("has {bytes} bytes in total, but the maximum per change is {CHANGE_OPS_BYTES}");
        return Err(FieldError::new(
            "",
            problem,
            "shorten the content, attach a file, or add the rest in later patches",
        )
        .with_code(ErrorCode::TooLong));
    }

    Ok(())
}

/// Splits operations, in order, into batches that each fit in one change and have at most `count_max` operations.
pub(super) fn split_batches(ops: Vec<Op>, count_max: usize) -> Vec<Vec<Op>> {
    let mut batches: Vec<Vec<Op>> = Vec::new();
    let mut bytes = 0;
    for op in ops {
        let size = op_bytes(&op);
        match batches.last_mut() {
            Some(last) if last.len() < count_max && bytes + size <= CHANGE_OPS_BYTES => {
                bytes += size;
                last.push(op);
            }
            _ => {
                bytes = size;
                batches.push(vec![op]);
            }
        }
    }

    batches
}

pub(super) fn enum_value(value: impl ToString) -> Value {
    Value::Text(value.to_string())
}

pub(super) fn time_value(at: WallMs) -> Value {
    Value::Int(i64::try_from(at.0).unwrap_or(i64::MAX))
}

/// Returns an upper bound on the CBOR size of an operation, allowing five header bytes per string.
pub(super) fn op_bytes(op: &Op) -> usize {
    let value_bytes = |value: &Value| match value {
        Value::Text(text) => text.len() + 5,
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Unknown => 9,
    };
    match op {
        Op::Set { field, value } => 2 + field.len() + 5 + value_bytes(value),
        Op::Add { set, key, value } => 2 + set.len() + 5 + key.len() + 5 + value_bytes(value),
        Op::Remove { set, key } => 2 + set.len() + 5 + key.len() + 5,
        Op::Unknown { .. } => 10,
    }
}
