//! Patch values, which distinguish an omitted field from `null` and from a new value.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Patch of a register. In JSON it is omitted, `null` or a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Patched<T> {
    /// Keeps the current value.
    #[default]
    Keep,
    /// Clears the register.
    Clear,
    /// Assigns a new value.
    To(T),
}

impl<T> Patched<T> {
    /// Returns whether the patch leaves the field unchanged.
    #[must_use]
    pub fn is_keep(&self) -> bool {
        matches!(self, Patched::Keep)
    }

    /// Returns the new value, if any.
    #[must_use]
    pub fn as_new(&self) -> Option<&T> {
        match self {
            Patched::To(value) => Some(value),
            Patched::Keep | Patched::Clear => None,
        }
    }
}

/// Returns the patch that assigns `value`, or keeps the current value if there is none.
pub(super) fn set_if_some<T>(value: Option<T>) -> Patched<T> {
    value.map_or(Patched::Keep, Patched::To)
}

impl<T> From<T> for Patched<T> {
    fn from(value: T) -> Self {
        Patched::To(value)
    }
}

impl<T: Serialize> Serialize for Patched<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_new().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Patched<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(deserializer)?.map_or(Patched::Clear, Patched::To))
    }
}

impl<T: JsonSchema> JsonSchema for Patched<T> {
    fn schema_name() -> Cow<'static, str> {
        <Option<T>>::schema_name()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        <Option<T>>::json_schema(generator)
    }
}

/// Patch of a set. In JSON it is omitted, an array that replaces the set, or `{"add": [..], "remove": [keys]}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SetPatch<T> {
    /// Keeps the current elements.
    #[default]
    Keep,
    /// Replaces all elements.
    Exactly(Vec<T>),
    /// Adds and removes individual elements.
    Change {
        /// Elements to add or replace.
        add: Vec<T>,
        /// Keys of elements to remove.
        remove: Vec<String>,
    },
}

impl<T> SetPatch<T> {
    /// Returns whether the patch leaves the set unchanged.
    #[must_use]
    pub fn is_keep(&self) -> bool {
        matches!(self, SetPatch::Keep)
    }

    /// Returns the elements to add or replace.
    #[must_use]
    pub fn added(&self) -> &[T] {
        match self {
            SetPatch::Keep => &[],
            SetPatch::Exactly(items) | SetPatch::Change { add: items, .. } => items,
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddRemove<T> {
    #[serde(default = "Vec::new")]
    add: Vec<T>,
    #[serde(default)]
    remove: Vec<String>,
}

impl<T: Serialize> Serialize for SetPatch<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            SetPatch::Keep => serializer.serialize_none(),
            SetPatch::Exactly(items) => items.serialize(serializer),
            SetPatch::Change { add, remove } => AddRemove {
                add: add.iter().collect(),
                remove: remove.clone(),
            }
            .serialize(serializer),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for SetPatch<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ListOrChange<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for ListOrChange<T> {
            type Value = SetPatch<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an array, or an object with add and remove")
            }

            fn visit_unit<E>(self) -> Result<SetPatch<T>, E> {
                Ok(SetPatch::Exactly(Vec::new()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<SetPatch<T>, A::Error> {
                let mut list = Vec::new();
                while let Some(item) = items.next_element()? {
                    list.push(item);
                }
                Ok(SetPatch::Exactly(list))
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<SetPatch<T>, A::Error> {
                let AddRemove { add, remove } =
                    AddRemove::deserialize(MapAccessDeserializer::new(fields))?;
                Ok(SetPatch::Change { add, remove })
            }
        }

        deserializer.deserialize_any(ListOrChange(PhantomData))
    }
}
