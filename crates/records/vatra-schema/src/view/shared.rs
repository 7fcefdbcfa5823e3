//! Elements of grow-only sets, shared between successive views of a record.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// An immutable element, such as a comment, that is cheap to clone and is converted to JSON only once.
///
/// It has the JSON form and schema of `T`, and can be serialised only with `serde_json`.
pub struct Shared<T>(Arc<Inner<T>>);

struct Inner<T> {
    element: T,
    json: OnceLock<Box<RawValue>>,
}

impl<T: Serialize> Shared<T> {
    /// Returns the element as compact JSON.
    ///
    /// # Panics
    /// Panics if `T` has no JSON form, such as a map with non-string keys.
    #[must_use]
    pub fn json(&self) -> &RawValue {
        let Inner { element, json } = &*self.0;
        json.get_or_init(|| to_raw_value(element).expect("elements have string keys"))
    }
}

impl<T> From<T> for Shared<T> {
    fn from(element: T) -> Shared<T> {
        let json = OnceLock::new();
        Shared(Arc::new(Inner { element, json }))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.element
    }
}

impl<T> Borrow<T> for Shared<T> {
    fn borrow(&self) -> &T {
        self
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(Arc::clone(&self.0))
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Shared<T>) -> bool {
        self.0.element == other.0.element
    }
}

impl<T: Eq> Eq for Shared<T> {}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.element.fmt(f)
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Shared<T>, D::Error> {
        T::deserialize(deserializer).map(Shared::from)
    }
}

impl<T: JsonSchema> JsonSchema for Shared<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}
