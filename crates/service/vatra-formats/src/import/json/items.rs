//! Incremental extraction of a document's array of items. A syntax error loses only the items after it.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::import::ImportProblem;
use crate::import::json::{Key, scalar};
use crate::import::text::excerpt;

/// Maximum number of items in one file.
pub const ITEMS_MAX: usize = 1_000_000;
/// Maximum number of other top-level fields that are retained.
const HEAD_KEYS_MAX: usize = 32;
/// Maximum size of the key and of the value of a retained top-level field, in bytes.
const HEAD_BYTES_MAX: usize = 256;

/// The items of a document, as unparsed JSON.
#[derive(Debug, Default)]
pub(crate) struct Items<'a> {
    /// The items up to [`ITEMS_MAX`] or the first syntax error.
    pub(crate) items: Vec<&'a RawValue>,
    /// Number of items beyond the limit.
    pub(crate) excess: usize,
    /// Whether the document contains the expected array.
    pub(crate) has_list: bool,
    /// Short scalar values of the other top-level fields.
    head: BTreeMap<String, String>,
    /// The parse error, if the document could not be read to the end.
    pub(crate) parse_error: Option<String>,
}

impl<'a> Items<'a> {
    /// Extracts the elements of the array under `key`, or of the document itself if it is an array.
    pub(crate) fn from_document(bytes: &'a [u8], key: &str) -> Items<'a> {
        let mut items = Items::default();
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        let document = Document {
            key,
            items: &mut items,
        };
        let end = document
            .deserialize(&mut reader)
            .and_then(|()| reader.end());

        // Keep the line and column in this error, because they are relative to the file.
        items.parse_error = end.err().map(|error| excerpt(&error.to_string()));
        items
    }

    /// Extracts items like [`Items::from_document`], but treats a document without the array as a single item.
    pub(crate) fn from_list_or_single(bytes: &'a [u8], key: &str) -> Items<'a> {
        let mut items = Items::from_document(bytes, key);
        if !items.has_list && items.parse_error.is_none() {
            match serde_json::from_slice::<&RawValue>(bytes) {
                Ok(document) => items.items.push(document),
                Err(error) => items.parse_error = Some(excerpt(&error.to_string())),
            }
            items.has_list = true;
        }
        items
    }

    /// Returns the value of another top-level field, if it is a short scalar.
    pub(crate) fn head(&self, key: &str) -> Option<&str> {
        self.head.get(key).map(String::as_str)
    }

    /// Returns the document-level problem, if any: a syntax error, a missing array under `key`, or too many items.
    pub(crate) fn problem(&self, key: &str) -> Option<ImportProblem> {
        match &self.parse_error {
            Some(error) => Some(ImportProblem::new("", format!("invalid JSON: {error}"))),
            None if !self.has_list => Some(ImportProblem::new(key, "is missing")),
            None if self.excess > 0 => {
                let detail = format!(
                    "{} items were skipped because the limit is {ITEMS_MAX}",
                    self.excess
                );
                Some(ImportProblem::new(key, detail))
            }
            None => None,
        }
    }
}

struct Document<'k, 'i, 'a> {
    key: &'k str,
    items: &'i mut Items<'a>,
}

impl<'de: 'a, 'a> DeserializeSeed<'de> for Document<'_, '_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de: 'a, 'a> Visitor<'de> for Document<'_, '_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with {} or a list", self.key)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(Key(key)) = map.next_key::<Key<'de>>()? {
            if key == self.key {
                map.next_value_seed(List {
                    items: self.items,
                    count_max: ITEMS_MAX,
                })?;
                continue;
            }

            let value = map.next_value::<&RawValue>()?;
            if value.get().len().max(key.len()) <= HEAD_BYTES_MAX
                && self.items.head.len() < HEAD_KEYS_MAX
                && let Some(text) = scalar(value)
            {
                self.items.head.insert(key.into_owned(), text.into_owned());
            }
        }

        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<(), A::Error> {
        List {
            items: self.items,
            count_max: ITEMS_MAX,
        }
        .visit_seq(seq)
    }
}

/// Visitor that collects the elements of an array and ignores any other value.
pub(super) struct List<'i, 'a> {
    pub(super) items: &'i mut Items<'a>,
    pub(super) count_max: usize,
}

impl<'de: 'a, 'a> DeserializeSeed<'de> for List<'_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de: 'a, 'a> Visitor<'de> for List<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        self.items.has_list = true;
        while self.items.items.len() < self.count_max {
            match seq.next_element::<&'a RawValue>()? {
                Some(item) => self.items.items.push(item),
                None => return Ok(()),
            }
        }

        while seq.next_element::<IgnoredAny>()?.is_some() {
            self.items.excess += 1;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(())
    }

    fn visit_str<E: de::Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: de::Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E: de::Error>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E: de::Error>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E: de::Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }
}
