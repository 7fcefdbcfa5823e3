//! Merge rules for the concurrent values of a field: last-writer-wins, maximum, and add-wins or remove-wins sets.
//!
//! Each field is a multi-value register. The merger selects the value to display by the field's rule in
//! [`vatra_schema::fields`], and records conflicts and unrecognised data.

use std::cmp::Ordering;
use std::fmt::Display;

use serde::Serialize;
use vatra_protocol::time::{WALL_MS_MAX, WallMs};
use vatra_schema::alert_elements::{Element, IsNewer, Keyed, read_element, write_element};
use vatra_schema::change::Value;
use vatra_schema::check;
use vatra_schema::check::CheckResult;
use vatra_schema::fields::{CONFLICT_VALUES_MAX, Join, Rule, Rules, SetJoin};
use vatra_schema::view::{Conflicts, Scalar, Shared};

use crate::effect::FieldKey;
use crate::project::{Cell, Reading};

/// Merges the fields of one section, collecting conflicts and noting data from newer versions.
pub(super) struct Merger {
    rules: &'static Rules,
    pub(super) conflicts: Conflicts,
    /// The worst reading of any value so far.
    pub(super) reading: Reading,
    /// What is shown for the last value that is not shown as it is stored.
    pub(super) shown: Option<Value>,
}

impl Merger {
    pub(super) fn new(rules: &'static Rules) -> Merger {
        Merger {
            rules,
            conflicts: Conflicts::new(),
            reading: Reading::Complete,
            shown: None,
        }
    }

    /// Records that a value was not understood in full.
    pub(super) fn note(&mut self, reading: Reading) {
        self.reading = self.reading.max(reading);
    }

    pub(super) fn is_newer(&self) -> bool {
        self.reading != Reading::Complete
    }

    /// Returns a parsed element, after noting whether a part of it is hidden.
    pub(super) fn accept<T: Serialize>(&mut self, parsed: Option<(T, IsNewer)>) -> Option<T> {
        let (element, newer) = parsed?;
        if newer == IsNewer::Yes {
            self.note(Reading::Partial);
            self.shown = Some(Value::Text(write_element(&element)));
        }
        Some(element)
    }

    /// Merges a field whose conflicts nobody could resolve, so that none is reported.
    pub(super) fn unreported<T>(&mut self, merge: impl FnOnce(&mut Merger) -> T) -> T {
        let conflicts = std::mem::take(&mut self.conflicts);
        let value = merge(self);
        self.conflicts = conflicts;
        value
    }

    /// Notes whether the values of a field that dates its change are times. The view does not show the field itself.
    pub(super) fn check_time(&mut self, group: &[Cell<'_>]) {
        self.unreported(|merger| merger.register(group, time, as_text));
    }

    /// Returns the value of a register that the rule of its field selects.
    ///
    /// Returns `None` if the register is cleared, or if the causal graph applies its rule.
    pub(super) fn register<T: Ord>(
        &mut self,
        group: &[Cell<'_>],
        parse: impl Fn(&mut Merger, &Value) -> Option<T>,
        show: impl Fn(&T) -> Scalar,
    ) -> Option<T> {
        self.register_by(group, parse, show, T::cmp)
    }

    /// Like [`Merger::register`], for values that `compare` orders. Any value wins over a concurrent clear under the
    /// rules that use the order.
    pub(super) fn register_by<T: PartialEq>(
        &mut self,
        group: &[Cell<'_>],
        parse: impl Fn(&mut Merger, &Value) -> Option<T>,
        show: impl Fn(&T) -> Scalar,
        compare: impl Fn(&T, &T) -> Ordering,
    ) -> Option<T> {
        let Rule::Register(join) = Rule::find(self.rules, group.first()?.field.name)? else {
            return None;
        };

        match join {
            // Texts that could be merged are equal by now.
            Join::Newest | Join::Paragraphs => self.select(group, parse, show, |_| Some(0)),
            Join::Immutable => {
                self.select(group, parse, show, |values| values.len().checked_sub(1))
            }
            Join::Highest => self.select(group, parse, show, |values| maximum(values, &compare)),
            Join::Lowest => self.select(group, parse, show, |values| {
                maximum(values, |a, b| compare(b, a))
            }),
            // These rules depend on replaced values too. Only check here that this version knows the values.
            Join::Monotonic | Join::Ending => {
                for cell in group.iter().filter(|cell| *cell.value != Value::Null) {
                    if parse(self, cell.value).is_none() {
                        self.note(Reading::Unreadable);
                    }
                }
                None
            }
        }
    }

    /// Returns the newest payload of a set element, or `None` if the element is absent.
    ///
    /// In a remove-wins set, a concurrent removal appears as a null tombstone among the values.
    pub(super) fn element<T: PartialEq>(
        &mut self,
        group: &[Cell<'_>],
        parse: impl Fn(&mut Merger, &Value) -> Option<T>,
        show: impl Fn(&T) -> Scalar,
    ) -> Option<T> {
        let rules = self.rules;
        let name = group.first()?.field.name;

        self.select(group, parse, show, |values| {
            match Rule::find(rules, name)? {
                Rule::Set(SetJoin::RemoveWins) => {
                    values.iter().position(Option::is_none).or(Some(0))
                }
                Rule::Set(SetJoin::AddWins | SetJoin::GrowOnly) => Some(0),
                Rule::Register(_) => None,
            }
        })
    }

    /// Returns the value at the index that `choose` selects, and records a conflict if there are others.
    ///
    /// `choose` receives the distinct valid values of the field, newest first, with `None` for a clear or removal.
    fn select<T: PartialEq>(
        &mut self,
        group: &[Cell<'_>],
        parse: impl Fn(&mut Merger, &Value) -> Option<T>,
        show: impl Fn(&T) -> Scalar,
        choose: impl Fn(&[Option<T>]) -> Option<usize>,
    ) -> Option<T> {
        let mut candidates: Vec<Option<T>> = Vec::with_capacity(group.len());
        for cell in group {
            let candidate = match cell.value {
                Value::Null => None,
                value => match parse(self, value) {
                    Some(value) => Some(value),
                    None => {
                        self.note(Reading::Unreadable);
                        continue;
                    }
                },
            };
            if !candidates.contains(&candidate) {
                candidates.push(candidate);
            }
        }

        if let ([_, _, ..], Some(cell)) = (candidates.as_slice(), group.first()) {
            let shown = choose(&candidates)?;
            candidates[..=shown].rotate_right(1);

            let scalar = |candidate: &Option<T>| candidate.as_ref().map_or(Scalar::Null(()), &show);
            self.record_conflict(cell.field, candidates.iter().map(scalar).collect());
        }

        candidates.into_iter().next().flatten()
    }

    pub(super) fn record_conflict(&mut self, field: FieldKey<'_>, mut values: Vec<Scalar>) {
        values.truncate(CONFLICT_VALUES_MAX);
        self.conflicts.insert(field.to_key(), values);
    }

    /// Returns the key of a key-only element if it is present and passes `check`.
    pub(super) fn key<'a>(
        &mut self,
        group: &[Cell<'a>],
        check: impl Fn(&str) -> bool,
    ) -> Option<&'a str> {
        let key = group.first()?.field.element?;
        let parse = |merger: &mut Merger, value: &Value| {
            if *value != Value::Bool(true) {
                merger.note(Reading::Partial);
                merger.shown = Some(Value::Bool(true));
            }
            Some(())
        };
        let present = self
            .element(group, parse, |()| Scalar::Bool(true))
            .is_some();

        if !check(key) {
            self.note(Reading::Unreadable);
            return None;
        }

        present.then_some(key)
    }

    /// Parses the key of a key-only element with `find`.
    pub(super) fn parsed_key<T>(
        &mut self,
        group: &[Cell<'_>],
        find: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let key = self.key(group, |key| find(key).is_some())?;
        find(key)
    }

    /// Returns a structured element. Values whose own key differs from the key they are stored under are ignored.
    pub(super) fn keyed<T: Keyed + PartialEq>(&mut self, group: &[Cell<'_>]) -> Option<T> {
        let key = group.first()?.field.element?;
        let parse = |merger: &mut Merger, value: &Value| {
            let Value::Text(json) = value else {
                return None;
            };

            let parsed = read_element::<T>(json).filter(|(item, newer)| match newer {
                IsNewer::No => item.key() == key,
                IsNewer::Yes => item.may_have_key(key),
            });
            merger.accept(parsed)
        };
        self.element(group, parse, as_json)
    }

    /// Returns an element of a grow-only set like [`Merger::keyed`], but parses each value only once.
    pub(super) fn shared<T>(&mut self, group: &[Cell<'_>]) -> Option<Shared<T>>
    where
        T: Keyed + PartialEq + Send + Sync + 'static,
    {
        let [
            Cell {
                parsed: Some(cache),
                ..
            },
        ] = group
        else {
            return self.keyed::<T>(group).map(Shared::from);
        };

        let parsed = cache.get_or_init(|| {
            let mut merger = Merger::new(self.rules);
            let element = merger.keyed::<T>(group).map(Shared::from);
            Box::new((element, merger.reading))
        });
        let (element, reading) = parsed
            .downcast_ref::<(Option<Shared<T>>, Reading)>()
            .expect("a field has one element type");

        self.note(*reading);
        element.clone()
    }
}

/// Returns the index of the last maximum among the values that are not cleared.
fn maximum<T>(values: &[Option<T>], compare: impl Fn(&T, &T) -> Ordering) -> Option<usize> {
    let assigned = values
        .iter()
        .enumerate()
        .filter_map(|(index, value)| Some((index, value.as_ref()?)));

    let (index, _) = assigned.max_by(|(_, a), (_, b)| compare(a, b))?;
    Some(index)
}

/// Converts a structured value to a text scalar with its JSON.
pub(super) fn as_json<T: Serialize>(value: &T) -> Scalar {
    Scalar::Text(write_element(value))
}

/// Orders structured values that have no order of their own.
pub(super) fn by_json<T: Serialize>(a: &T, b: &T) -> Ordering {
    write_element(a).cmp(&write_element(b))
}

/// Converts a value to a text scalar.
pub(super) fn as_text<T: Display>(value: &T) -> Scalar {
    Scalar::Text(value.to_string())
}

fn text(value: &Value, check: impl Fn(&str) -> CheckResult) -> Option<String> {
    match value {
        Value::Text(text) if check(text).is_ok() => Some(text.clone()),
        _ => None,
    }
}

/// Parses a single line of text.
pub(super) fn line(_: &mut Merger, value: &Value) -> Option<String> {
    text(value, |text| check::line("", text))
}

/// Parses multi-line text of at most `MAX` bytes.
pub(super) fn long_text<const MAX: usize>(_: &mut Merger, value: &Value) -> Option<String> {
    text(value, |found| check::text("", found, MAX))
}

/// Parses a language tag.
pub(super) fn language(_: &mut Merger, value: &Value) -> Option<String> {
    text(value, |text| check::language("", text))
}

/// Parses a URL.
pub(super) fn url(_: &mut Merger, value: &Value) -> Option<String> {
    text(value, |text| check::url("", text))
}

/// Returns a parser for the values of an enum.
pub(super) fn enum_value<T>(
    find: impl Fn(&str) -> Option<T>,
) -> impl Fn(&mut Merger, &Value) -> Option<T> {
    move |_, value| match value {
        Value::Text(text) => find(text),
        _ => None,
    }
}

/// Parses a wall-clock time.
pub(super) fn time(_: &mut Merger, value: &Value) -> Option<WallMs> {
    match value {
        Value::Int(ms) => u64::try_from(*ms)
            .ok()
            .filter(|ms| *ms <= WALL_MS_MAX)
            .map(WallMs),
        _ => None,
    }
}

/// Parses a structured value from JSON text, and flags fields from a newer version.
pub(super) fn structured<T: Element>(merger: &mut Merger, value: &Value) -> Option<T> {
    let Value::Text(json) = value else {
        return None;
    };
    merger.accept(read_element(json))
}
