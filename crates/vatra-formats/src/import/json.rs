//! Reading foreign JSON within bounds and leniently: an odd value costs itself, never the object around it.

mod items;

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, Deserialize, DeserializeSeed as _, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use vatra_model::WallMs;

pub use self::items::ITEMS_MAX;
pub(crate) use self::items::Items;
use self::items::List;
use crate::import::ImportProblem;
use crate::import::text::excerpt;
use crate::import::timestamps;

/// How deep an item may nest.
pub const NESTING_MAX: usize = 64;

/// Elements of a list that are looked at.
pub(crate) const ELEMENTS_MAX: usize = 100_000;
/// Fields of one object.
const FIELDS_MAX: usize = 100_000;

/// An object whose fields are read one by one, each into what its reader can use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields<'a>(Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'a> Fields<'a> {
    /// The fields of an item of a file.
    pub(crate) fn read(item: &'a RawValue) -> Result<Fields<'a>, ImportProblem> {
        if is_too_deep(item.get().as_bytes()) {
            return Err(ImportProblem::new("", format!("JSON is nested deeper than {NESTING_MAX} levels")));
        }
        serde_json::from_str(item.get()).map_err(|error| {
            // Positions are left out: they count from the item's start.
            let text = error.to_string();
            ImportProblem::new("", excerpt(text.rsplit_once(" at line ").map_or(text.as_str(), |(message, _)| message)))
        })
    }

    /// The object under a key; without fields if there is none.
    pub(crate) fn object(&self, key: &str) -> Fields<'a> {
        self.get(key).and_then(parse_object).unwrap_or_default()
    }

    /// The objects of the list under a key, or the one object that stands there without a list.
    pub(crate) fn objects(&self, key: &str) -> Vec<Fields<'a>> {
        elements(self.get(key)).0.into_iter().filter_map(parse_object).collect()
    }

    /// The value under a key; the last one if the key repeats, as most programs read it. `None` for null.
    pub(crate) fn get(&self, key: &str) -> Option<&'a RawValue> {
        self.all(key).last()
    }

    /// All values under a key, for what must not be hidden by repeating it.
    pub(crate) fn all(&self, key: &str) -> impl Iterator<Item = &'a RawValue> {
        self.0
            .iter()
            .filter(move |(candidate, value)| candidate == key && value.get() != "null")
            .map(|(_, value)| *value)
    }

    /// Keys and values, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &'a RawValue)> {
        self.0.iter().map(|(key, value)| (key.as_ref(), *value))
    }

    /// A text, number or boolean as text, trimmed, unless it is empty.
    pub(crate) fn text(&self, key: &str) -> Option<Cow<'a, str>> {
        scalar(self.get(key)?)
    }

    /// The texts of the list under a key, or the one text that stands there without a list.
    pub(crate) fn texts(&self, key: &str) -> Vec<Cow<'a, str>> {
        self.get(key).map(texts).unwrap_or_default()
    }

    /// A whole number, however it is written.
    pub(crate) fn number(&self, key: &str) -> Option<i64> {
        number(&self.text(key)?)
    }

    /// Whether there is a yes.
    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.text(key).is_some_and(|text| matches!(text.to_ascii_lowercase().as_str(), "true" | "1" | "yes"))
    }

    /// A time, however it is written.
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
                        return Err(de::Error::custom(format!("an object has more than {FIELDS_MAX} fields")));
                    }
                    fields.push((key.0, value));
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(Object)
    }
}

/// The fields of an object inside an item, whose nesting was checked with the item.
pub(crate) fn parse_object(value: &RawValue) -> Option<Fields<'_>> {
    serde_json::from_str(value.get()).ok()
}

/// A text, number or boolean as text, trimmed; `None` for anything else and for an empty text.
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

/// The text of a JSON string. Halves of characters, as some programs write them, become U+FFFD.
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
    serde_json::Deserializer::from_str(json).deserialize_bytes(Bytes).ok().map(Cow::Owned)
}

/// The texts of a list, or the one text that stands there without a list.
pub(crate) fn texts(value: &RawValue) -> Vec<Cow<'_, str>> {
    match value.get().starts_with('[') {
        true => elements(Some(value)).0.into_iter().filter_map(scalar).collect(),
        false => scalar(value).into_iter().collect(),
    }
}

/// A whole number such as `3`, `3.0` or `1.7e9`; a fraction is cut off.
pub(crate) fn number(text: &str) -> Option<i64> {
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    let number: f64 = text.parse().ok()?;
    // Past 2^53 a float is no exact number any more.
    (number.abs() <= 9_007_199_254_740_992.0).then_some(number as i64)
}

/// The elements of a list inside an item; an object counts as a list of one, anything else as none.
/// Also how many elements past [`ELEMENTS_SEEN_MAX`] there are.
pub(crate) fn elements(list: Option<&RawValue>) -> (Vec<&RawValue>, usize) {
    elements_up_to(list, ELEMENTS_MAX)
}

/// As [`elements`], with another limit.
pub(crate) fn elements_up_to(list: Option<&RawValue>, count_max: usize) -> (Vec<&RawValue>, usize) {
    let Some(list) = list else { return (Vec::new(), 0) };
    match list.get().as_bytes().first() {
        Some(b'[') => {
            let mut items = Items::default();
            let elements = List { items: &mut items, count_max };
            // A list that was read as a part of a document is good JSON.
            let _ = elements.deserialize(&mut serde_json::Deserializer::from_str(list.get()));
            (items.items, items.excess)
        }
        Some(b'{') => (vec![list], 0),
        _ => (Vec::new(), 0),
    }
}

/// A key, borrowed where the document has it without escapes.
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

/// Whether brackets nest deeper than [`NESTING_MAX`]; strings are skipped.
pub(crate) fn is_too_deep(json: &[u8]) -> bool {
    let (mut depth, mut in_string, mut escaped) = (0_usize, false, false);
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
