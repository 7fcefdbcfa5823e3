//! Extraction of events from a MISP file: unwraps complete events, and groups the attributes and objects of search
//! results by event.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use vatra_protocol::WallMs;

use crate::import::json::{Fields, elements, parse_object};
use crate::import::misp::tags::Tags;
use crate::import::{ImportProblem, ItemLocation};

/// Maximum number of nested wrappers that are unwrapped.
const WRAPPERS_MAX: usize = 8;

/// A candidate for one alert.
pub(super) enum Entry<'a> {
    /// A complete event.
    Whole(&'a RawValue),
    /// The search results that belong to one event.
    Selection(Selection<'a>),
    /// An item that is neither an event nor a search result.
    Invalid(ImportProblem),
}

/// The attributes and objects that a search returned for one event.
#[derive(Default)]
pub(super) struct Selection<'a> {
    event: Option<&'a RawValue>,
    attributes: Vec<&'a RawValue>,
    objects: Vec<&'a RawValue>,
}

/// A parsed event with its attributes and objects.
pub(super) struct Event<'a> {
    pub(super) fields: Fields<'a>,
    pub(super) attributes: Vec<&'a RawValue>,
    pub(super) objects: Vec<&'a RawValue>,
    /// Number of attributes and objects beyond the limit.
    pub(super) excess: usize,
    /// Whether this is a selection of search results and not the complete event.
    pub(super) is_selection: bool,
}

/// Unwraps the items of a file and groups them into entries, in order of first appearance.
pub(super) fn group<'a>(items: &[&'a RawValue]) -> Vec<(ItemLocation, Entry<'a>)> {
    let mut grouper = EntryGrouper {
        entries: Vec::new(),
        selections: BTreeMap::new(),
    };
    for (index, item) in items.iter().enumerate() {
        grouper.add_item(ItemLocation::Item(index + 1), item, 0);
    }
    grouper.entries
}

struct EntryGrouper<'a> {
    entries: Vec<(ItemLocation, Entry<'a>)>,
    /// Index into `entries` of each event's selection, keyed by event UUID or ID.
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
            return self.add_to_selection(location, &fields, item, |selection| {
                &mut selection.attributes
            });
        }
        if has("meta-category") || has("template_uuid") {
            return self
                .add_to_selection(location, &fields, item, |selection| &mut selection.objects);
        }

        // An event has these fields in addition to its attributes, whereas a wrapper has only its contents.
        if has("uuid") || has("info") || has("threat_level_id") || wrappers == WRAPPERS_MAX {
            return self.entries.push((location, Entry::Whole(item)));
        }

        let lists: Vec<&RawValue> = ["response", "Event", "Attribute", "Object"]
            .iter()
            .filter_map(|key| fields.get(key))
            .collect();
        let wrapped: Vec<&RawValue> = lists
            .iter()
            .flat_map(|list| elements(Some(list)).0)
            .collect();

        // An empty array is an empty search result and produces no entry.
        if wrapped.is_empty() && !lists.iter().any(|list| list.get().starts_with('[')) {
            return self.entries.push((location, Entry::Whole(item)));
        }

        for item in wrapped {
            self.add_item(location, item, wrappers + 1);
        }
    }

    /// Adds an attribute or object to the selection of its event, creating the selection if necessary.
    fn add_to_selection(
        &mut self,
        location: ItemLocation,
        fields: &Fields<'a>,
        item: &'a RawValue,
        list: impl for<'s> Fn(&'s mut Selection<'a>) -> &'s mut Vec<&'a RawValue>,
    ) {
        let event = fields.object("Event");
        let event_key = event
            .text("uuid")
            .or_else(|| fields.text("event_id"))
            .unwrap_or_default()
            .to_ascii_lowercase();
        let index = *self
            .selections
            .entry(event_key)
            .or_insert(self.entries.len());
        if index == self.entries.len() {
            self.entries
                .push((location, Entry::Selection(Selection::default())));
        }

        if let Some((_, Entry::Selection(selection))) = self.entries.get_mut(index) {
            selection.event = selection.event.or(fields.get("Event"));
            list(selection).push(item);
        }
    }
}

impl<'a> Entry<'a> {
    /// Parses the entry into an event with its attributes and objects.
    pub(super) fn into_event(self) -> Result<Event<'a>, ImportProblem> {
        match self {
            Entry::Invalid(problem) => Err(problem),
            Entry::Whole(item) => {
                let fields = Fields::read(item)?;
                let (attributes, more_attributes) = elements(fields.get("Attribute"));
                let (objects, more_objects) = elements(fields.get("Object"));
                let excess = more_attributes + more_objects;
                Ok(Event {
                    fields,
                    attributes,
                    objects,
                    excess,
                    is_selection: false,
                })
            }
            Entry::Selection(Selection {
                event,
                attributes,
                objects,
            }) => match event.map(Fields::read).transpose()? {
                Some(fields) if fields.get("uuid").is_some() => Ok(Event {
                    fields,
                    attributes,
                    objects,
                    excess: 0,
                    is_selection: true,
                }),
                _ => {
                    let count = attributes.len() + objects.len();
                    let detail = format!(
                        "is missing: {count} attributes or objects do not identify their event"
                    );
                    let remedy =
                        "search for events instead, or set includeContext in the attribute search";
                    Err(ImportProblem::new("Event", detail).with_remedy(remedy))
                }
            },
        }
    }
}

impl Event<'_> {
    /// Returns the event's tags. For search results, this includes the tags that the attributes inherit from the event.
    pub(super) fn tags(&self) -> Tags {
        let mut tags = Tags::parse(&self.fields);
        if self.is_selection {
            for part in self
                .attributes
                .iter()
                .chain(&self.objects)
                .filter_map(|part| parse_object(part))
            {
                tags.add_inherited(&part);
            }
        }

        tags
    }

    /// Returns whether the event may have content that the file omits. MISP's index and its searches for metadata
    /// return events without their attributes.
    pub(super) fn is_partial(&self) -> bool {
        let is_omitted = self.fields.get("Attribute").is_none()
            || self
                .fields
                .number("attribute_count")
                .is_some_and(|count| count > 0);
        self.is_selection || (self.attributes.is_empty() && self.objects.is_empty() && is_omitted)
    }

    /// Returns whether the export says that the event is not published. Feeds and search results often do not say.
    pub(super) fn is_unpublished(&self) -> bool {
        match self.fields.get("published") {
            Some(_) => self.fields.any_is("published", false),
            None => self.fields.number("publish_timestamp") == Some(0),
        }
    }

    /// Returns the event's modification time. For search results, falls back to the latest timestamp of an attribute or
    /// object.
    pub(super) fn modified(&self) -> Option<WallMs> {
        let own = self.fields.time("timestamp");
        if own.is_some() || !self.is_selection {
            return own;
        }

        self.attributes
            .iter()
            .chain(&self.objects)
            .filter_map(|part| parse_object(part)?.time("timestamp"))
            .max()
    }
}
