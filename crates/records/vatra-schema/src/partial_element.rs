//! Structured elements that this version can read only in part (`docs/reference/protocol.md`, section 3.4).
//!
//! A field that cannot be read hides only itself, and survives an edit of the other fields.

use serde_json::{Map, Value as Json};

use crate::alert_elements::Element;
use crate::area::POLYGONS_MAX;

/// Maximum number of items of a list that are tried one by one. No valid list is longer.
const ITEMS_MAX: usize = POLYGONS_MAX;

type Fields = Map<String, Json>;

/// Parses what can be read of an element. Returns `None` if an essential field is missing or unreadable.
pub(crate) fn read<T: Element>(json: &str) -> Option<T> {
    let mut fields: Fields = serde_json::from_str(json).ok()?;
    fields.retain(|name, _| T::FIELDS.contains(&name.as_str()));
    if let Some(element) = parse(&fields) {
        return Some(element);
    }

    let mut essential = fields.clone();
    essential.retain(|name, _| T::ESSENTIAL.contains(&name.as_str()));
    if parse::<T>(&essential).is_none() {
        let stand_ins = Vec::from_iter(essential.keys().filter_map(|name| T::stand_in(name)));
        for (name, value) in stand_ins {
            essential.insert(name.to_owned(), value);
        }
        parse::<T>(&essential)?;
    }

    let mut readable = essential.clone();
    let mut stand_ins = Vec::new();
    for name in T::FIELDS.iter().filter(|name| !T::ESSENTIAL.contains(name)) {
        let Some(mut value) = fields.remove(*name) else {
            continue;
        };

        if let Json::Array(items) = &mut value
            && accepts::<T>(&essential, name, Json::Array(Vec::new()))
        {
            items.truncate(ITEMS_MAX);
            items.retain(|item| accepts::<T>(&essential, name, Json::Array(vec![item.clone()])));
        }

        if accepts::<T>(&readable, name, value.clone()) {
            readable.insert((*name).to_owned(), value);
        } else {
            stand_ins.extend(T::stand_in(name));
        }
    }

    for (name, value) in stand_ins {
        readable.insert(name.to_owned(), value);
    }
    parse(&readable)
}

/// Returns `stored` with the changes that turn `shown`, its readable part, into `edited`. All three are JSON.
///
/// Returns `None` if the edit replaces the value as a whole, because it is not an object.
#[must_use]
pub fn merge_edit(stored: &str, shown: &str, edited: &str) -> Option<String> {
    let mut merged: Fields = serde_json::from_str(stored).ok()?;
    let shown: Fields = serde_json::from_str(shown).ok()?;
    let edited: Fields = serde_json::from_str(edited).ok()?;

    let mut changed = Vec::from_iter(shown.keys().chain(edited.keys()));
    changed.retain(|name| shown.get(*name) != edited.get(*name));
    changed.sort_unstable();
    changed.dedup();

    for name in changed {
        let mut hidden = items(merged.remove(name));
        let visible = items(shown.get(name).cloned());
        hidden.retain(|item| !visible.contains(item));

        let value = match edited.get(name).cloned() {
            Some(Json::Array(new)) => Json::Array([new, hidden].concat()),
            Some(value) => value,
            None if hidden.is_empty() => continue,
            None => Json::Array(hidden),
        };
        merged.insert(name.clone(), value);
    }

    Some(Json::Object(merged).to_string())
}

/// Returns the items of a list, and none for any other value.
fn items(value: Option<Json>) -> Vec<Json> {
    match value {
        Some(Json::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// Returns whether `fields` and one more field are a valid element.
fn accepts<T: Element>(fields: &Fields, name: &str, value: Json) -> bool {
    let mut fields = fields.clone();
    fields.insert(name.to_owned(), value);
    parse::<T>(&fields).is_some()
}

fn parse<T: Element>(fields: &Fields) -> Option<T> {
    let element: T = serde_json::from_value(Json::Object(fields.clone())).ok()?;
    element.check().is_ok().then_some(element)
}
