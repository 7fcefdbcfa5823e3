//! Lenient, bounded parsing of untrusted JSON.
//!
//! Values are parsed lazily, so a malformed value is treated as absent and never invalidates the enclosing object.

mod items;

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, Deserialize, DeserializeSeed as _, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use vatra_protocol::WallMs;

pub use self::items::ITEMS_MAX;
pub(crate) use self::items::Items;
use self::items::List;
use crate::import::ImportProblem;
use crate::import::text::excerpt;
use crate::import::timestamps;

/// Maximum nesting depth of an item.
pub const NESTING_MAX: usize = 64;

/// Maximum number of elements read from an array within an item.
pub(crate) const ELEMENTS_MAX: usize = 100_000;
/// Maximum number of fields in one object.
const FIELDS_MAX: usize = 100_000;

/// A JSON object whose values stay unparsed until an accessor converts them. Keeps duplicate keys and their order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields<'a>(Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'a> Fields<'a> {
    /// Parses a top-level item of a file. Fails if the item is not an object or exceeds a nesting or field limit.
    pub(crate) fn read(item: &'a RawValue) -> Result<Fields<'a>, ImportProblem> {
        if is_too_deep(item.get().as_bytes()) {
            return Err(ImportProblem::new(
                "",
                format!("JSON is nested deeper than {NESTING_MAX} levels"),
            ));
        }

        serde_json::from_str(item.get()).map_err(|error| {
            // Strip the line and column, which are relative to the item and not to the file.
            let text = error.to_string();
            ImportProblem::new(
                "",
                excerpt(
                    text.rsplit_once(" at line ")
                        .map_or(text.as_str(), |(message, _)| message),
                ),
            )
        })
    }

    /// Returns the object under `key`, or an empty object if there is none.
    pub(crate) fn object(&self, key: &str) -> Fields<'a> {
        self.get(key).and_then(parse_object).unwrap_or_default()
    }

    /// Returns the objects in the array under `key`. A single object is treated as an array of one.
    pub(crate) fn objects(&self, key: &str) -> Vec<Fields<'a>> {
        elements(self.get(key))
            .0
            .into_iter()
            .filter_map(parse_object)
            .collect()
    }

    /// Returns the last non-null value under `key`. Most JSON parsers also use the last of several duplicate keys.
    pub(crate) fn get(&self, key: &str) -> Option<&'a RawValue> {
        self.all(key).last()
    }

    /// Returns every non-null value under `key`, so that a duplicate key cannot hide a restriction.
    pub(crate) fn all(&self, key: &str) -> impl Iterator<Item = &'a RawValue> {
        self.0
            .iter()
            .filter(move |(candidate, value)| candidate == key && value.get() != "null")
            .map(|(_, value)| *value)
    }

    /// Iterates over the keys and values in document order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        self.0.iter().map(|(key, value)| (key.as_ref(), *value))
    }

    /// Returns the string, number or boolean under `key` as trimmed text, or `None` if it is empty.
    pub(crate) fn text(&self, key: &str) -> Option<Cow<'a, str>> {
        scalar(self.get(key)?)
    }

    /// Returns the scalars in the array under `key` as text. A single scalar is treated as an array of one.
    pub(crate) fn texts(&self, key: &str) -> Vec<Cow<'a, str>> {
        self.get(key).map(texts).unwrap_or_default()
    }

    /// Returns the integer under `key`, which may be written as an integer, a float or a string.
    pub(crate) fn number(&self, key: &str) -> Option<i64> {
        number(&self.text(key)?)
    }

    /// Returns whether the value under `key` is `true`, `1` or `yes`, ignoring case.
    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(is_true)
    }

    /// Returns whether any value under `key` is the boolean `expected`, so that a duplicate key cannot hide it.
    ///
    /// Every value that [`Fields::is_true`] does not accept counts as false. An absent key is neither true nor false.
    pub(crate) fn any_is(&self, key: &str, expected: bool) -> bool {
        self.all(key).any(|value| is_true(value) == expected)
    }

    /// Returns the timestamp under `key`, in any notation that `timestamps::parse` accepts.
    pub(crate) fn time(&self, key: &str) -> Option<WallMs> {
        timestamps::parse(&self.text(key)?)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Fields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object;

        impl<'de> Visitor<'de> for Object {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields<'de>, A::Error> {
                let mut fields = Vec::new();
                while let Some((key, value)) = map.next_entry::<Key<'de>, &'de RawValue>()? {
                    if fields.len() == FIELDS_MAX {
                        return Err(de::Error::custom(format!(
                            "an object has more than {FIELDS_MAX} fields"
                        )));
                    }
                    fields.push((key.0, value));
                }

                Ok(Fields(fields))
            }
        }

        deserializer.deserialize_map(Object)
    }
}

/// Parses a nested object, or returns `None` for any other value. The nesting depth was already checked for the whole
/// item.
pub(crate) fn parse_object(value: &RawValue) -> Option<Fields<'_>> {
    serde_json::from_str(value.get()).ok()
}

/// Returns a string, number or boolean as trimmed text. Returns `None` for other values and for empty text.
pub(crate) fn scalar(value: &RawValue) -> Option<Cow<'_, str>> {
    let json = value.get();
    let text = match json.as_bytes().first()? {
        b'"' => string(json)?,
        b'{' | b'[' | b'n' => return None,
        _ => Cow::Borrowed(json),
    };
    let trimmed = match text {
        Cow::Borrowed(text) => Cow::Borrowed(text.trim()),
        Cow::Owned(text) => Cow::Owned(text.trim().to_owned()),
    };
    (!trimmed.is_empty()).then_some(trimmed)
}

fn is_true(value: &RawValue) -> bool {
    scalar(value).is_some_and(|text| {
        matches!(
            text.to_ascii_lowercase().as_str(),
            "true" | "1" | "1.0" | "yes"
        )
    })
}

/// Decodes a JSON string literal. Unpaired surrogates, which some producers emit, become U+FFFD.
fn string(json: &str) -> Option<Cow<'_, str>> {
    struct Bytes;

    impl Visitor<'_> for Bytes {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<String, E> {
            Ok(String::from_utf8_lossy(bytes).into_owned())
        }
    }

    let inner = json.strip_prefix('"')?.strip_suffix('"')?;
    if !inner.contains('\\') {
        return Some(Cow::Borrowed(inner));
    }

    serde_json::Deserializer::from_str(json)
        .deserialize_bytes(Bytes)
        .ok()
        .map(Cow::Owned)
}

/// Returns the scalars of an array as text. A single scalar is treated as an array of one.
pub(crate) fn texts(value: &RawValue) -> Vec<Cow<'_, str>> {
    match value.get().starts_with('[') {
        true => elements(Some(value))
            .0
            .into_iter()
            .filter_map(scalar)
            .collect(),
        false => scalar(value).into_iter().collect(),
    }
}

/// Parses an integer such as `3`, `3.0` or `1.7e9`, discarding any fractional part.
pub(crate) fn number(text: &str) -> Option<i64> {
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let number: f64 = text.parse().ok()?;
    // Above 2^53, an `f64` cannot represent every integer.
    (number.abs() <= 9_007_199_254_740_992.0).then_some(number as i64)
}

/// Returns the first [`ELEMENTS_MAX`] elements of a nested array and the number of elements beyond that limit.
///
/// An object is treated as an array of one, and any other value as an empty array.
pub(crate) fn elements(list: Option<&RawValue>) -> (Vec<&RawValue>, usize) {
    elements_up_to(list, ELEMENTS_MAX)
}

/// Returns the same as [`elements`], with a limit of `count_max`.
pub(crate) fn elements_up_to(list: Option<&RawValue>, count_max: usize) -> (Vec<&RawValue>, usize) {
    let Some(list) = list else {
        return (Vec::new(), 0);
    };

    match list.get().as_bytes().first() {
        Some(b'[') => {
            let mut items = Items::default();
            let elements = List {
                items: &mut items,
                count_max,
            };
            // This cannot fail, because the array was validated when the document was parsed.
            let _ = elements.deserialize(&mut serde_json::Deserializer::from_str(list.get()));
            (items.items, items.excess)
        }
        Some(b'{') => (vec![list], 0),
        _ => (Vec::new(), 0),
    }
}

/// An object key, borrowed from the document unless it contains escape sequences.
struct Key<'a>(Cow<'a, str>);

impl<'de: 'a, 'a> Deserialize<'de> for Key<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl<'de> Visitor<'de> for Text {
            type Value = Key<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a key")
            }

            fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<Key<'de>, E> {
                Ok(Key(Cow::Borrowed(text)))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Key<'de>, E> {
                Ok(Key(Cow::Owned(text.to_owned())))
            }
        }

        deserializer.deserialize_str(Text)
    }
}

/// Returns whether arrays and objects are nested deeper than [`NESTING_MAX`]. Brackets inside strings are ignored.
pub(crate) fn is_too_deep(json: &[u8]) -> bool {
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut escaped = false;
    for &byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                if depth > NESTING_MAX {
                    return true;
                }
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }

    false
}

#[cfg(test)]
mod tests;
