//! What stands in a file of MISP: whole events in any wrapper, or attributes and objects that a search found.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use vatra_model::WallMs;

use crate::import::json::{Fields, elements, parse_object};
use crate::import::misp::tags::Tags;
use crate::import::{ImportProblem, ItemLocation};

/// Wrappers around each other that are opened.
const WRAPPERS_MAX: usize = 8;

/// Something that may become an alert.
pub(super) enum Entry<'a> {
    /// A whole event.
    Whole(&'a RawValue),
    /// What a search selected from one event.
    Selection(Selection<'a>),
    /// Neither.
    Invalid(ImportProblem),
}

/// Attributes and objects of one event.
#[derive(Default)]
pub(super) struct Selection<'a> {
    event: Option<&'a RawValue>,
    attributes: Vec<&'a RawValue>,
    objects: Vec<&'a RawValue>,
}

/// An event, ready to be read.
pub(super) struct Event<'a> {
    pub(super) fields: Fields<'a>,
    pub(super) attributes: Vec<&'a RawValue>,
    pub(super) objects: Vec<&'a RawValue>,
    /// Attributes and objects that there are too many of.
    pub(super) excess: usize,
    /// Whether it is only a part of the event.
    pub(super) is_selection: bool,
}

/// Sorts the items of a file.
pub(super) fn group<'a>(items: &[&'a RawValue]) -> Vec<(ItemLocation, Entry<'a>)> {
    let mut grouper = EntryGrouper { entries: Vec::new(), selections: BTreeMap::new() };
    for (index, item) in items.iter().enumerate() {
        grouper.add_item(ItemLocation::Item(index + 1), item, 0);
    }
    grouper.entries
}

struct EntryGrouper<'a> {
    entries: Vec<(ItemLocation, Entry<'a>)>,
    /// Where the selection of each event stands among the entries.
    selections: BTreeMap<String, usize>,
}

impl<'a> EntryGrouper<'a> {
    fn add_item(&mut self, location: ItemLocation, item: &'a RawValue, wrappers: usize) {
        let Some(fields) = parse_object(item) else {
            let problem = ImportProblem::new("", "not a MISP event: expected a JSON object");
            return self.entries.push((location, Entry::Invalid(problem)));
        };
        let has = |key: &str| fields.get(key).is_some();
        if has("type") && has("value") {
            return self.add_to_selection(location, &fields, item, |selection| &mut selection.attributes);
        }
        if has("meta-category") || has("template_uuid") {
            return self.add_to_selection(location, &fields, item, |selection| &mut selection.objects);
        }
        // An event has these beside its attributes; a wrapper has nothing but what it wraps.
        if has("uuid") || has("info") || has("threat_level_id") || wrappers == WRAPPERS_MAX {
            return self.entries.push((location, Entry::Whole(item)));
        }
        let lists: Vec<&RawValue> =
            ["response", "Event", "Attribute", "Object"].iter().filter_map(|key| fields.get(key)).collect();
        let wrapped: Vec<&RawValue> = lists.iter().flat_map(|list| elements(Some(list)).0).collect();
        // A search may find nothing.
        if wrapped.is_empty() && !lists.iter().any(|list| list.get().starts_with('[')) {
            return self.entries.push((location, Entry::Whole(item)));
        }
        for item in wrapped {
            self.add_item(location, item, wrappers + 1);
        }
    }

    /// Adds an attribute or object to the selection of its event.
    fn add_to_selection(
        &mut self,
        location: ItemLocation,
        fields: &Fields<'a>,
        item: &'a RawValue,
        list: impl for<'s> Fn(&'s mut Selection<'a>) -> &'s mut Vec<&'a RawValue>,
    ) {
        let event = fields.object("Event");
        let event_key = event.text("uuid").or_else(|| fields.text("event_id")).unwrap_or_default().to_ascii_lowercase();
        let index = *self.selections.entry(event_key).or_insert(self.entries.len());
        if index == self.entries.len() {
            self.entries.push((location, Entry::Selection(Selection::default())));
        }
        if let Some((_, Entry::Selection(selection))) = self.entries.get_mut(index) {
            selection.event = selection.event.or(fields.get("Event"));
            list(selection).push(item);
        }
    }
}

impl<'a> Entry<'a> {
    /// The event, with its attributes and objects.
    pub(super) fn into_event(self) -> Result<Event<'a>, ImportProblem> {
        match self {
            Entry::Invalid(problem) => Err(problem),
            Entry::Whole(item) => {
                let fields = Fields::read(item)?;
                let (attributes, more_attributes) = elements(fields.get("Attribute"));
                let (objects, more_objects) = elements(fields.get("Object"));
                let excess = more_attributes + more_objects;
                Ok(Event { fields, attributes, objects, excess, is_selection: false })
            }
            Entry::Selection(Selection { event, attributes, objects }) => match event.map(Fields::read).transpose()? {
                Some(fields) if fields.get("uuid").is_some() => {
                    Ok(Event { fields, attributes, objects, excess: 0, is_selection: true })
                }
                _ => {
                    let count = attributes.len() + objects.len();
                    let detail = format!("is missing: {count} attributes or objects do not identify their event");
                    let remedy = "search for events instead, or set includeContext in the attribute search";
                    Err(ImportProblem::new("Event", detail).with_remedy(remedy))
                }
            },
        }
    }
}

impl Event<'_> {
    /// The tags of the event. Attributes of a search may carry those that they inherit from it.
    pub(super) fn tags(&self) -> Tags {
        let mut tags = Tags::parse(&self.fields);
        if self.is_selection {
            for part in self.attributes.iter().chain(&self.objects).filter_map(|part| parse_object(part)) {
                tags.add_inherited(&part);
            }
        }
        tags
    }

    /// When its source last changed it.
    pub(super) fn modified(&self) -> Option<WallMs> {
        let parts =
            || self.attributes.iter().chain(&self.objects).filter_map(|part| parse_object(part)?.time("timestamp"));
        self.fields.time("timestamp").or_else(|| parts().max().filter(|_| self.is_selection))
    }
}
