//! Mapping of the attributes of a MISP event and its objects to indicators, references, vulnerabilities and body text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;
use vatra_protocol::{Sha256, WallMs};
use vatra_schema::alert_elements::{Indicator, Reference};
use vatra_schema::enums::Handling;

use crate::import::builder::{DraftBuilder, comment};
use crate::import::json::{Fields, elements, parse_object, scalar};
use crate::import::label::{self, Label};
use crate::import::misp::entries::Event;
use crate::import::misp::intelmq::Record;
use crate::import::misp::{admit, earlier, part_handling, part_label};
use crate::import::text::{push_paragraph, single_line};
use crate::import::{ImportDefaults, count, patterns};

/// Attribute types whose value is free text.
const TEXT_TYPES: &[&str] = &[
    "campaign-id",
    "campaign-name",
    "comment",
    "target-external",
    "target-location",
    "text",
    "threat-actor",
];
/// Attribute types that may occur in an event that is only about vulnerabilities.
const VULNERABILITY_TYPES: &[&str] = &["cpe", "link", "vulnerability", "weakness"];
/// Maximum length of the description of a link, in characters.
const SOURCE_CHARS_MAX: usize = 250;
/// Maximum number of attributes read from one event.
const ATTRIBUTES_MAX: usize = 200_000;

/// The topic of an event, inferred from its attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventTopic {
    /// The event contains only vulnerabilities and information about them.
    Vulnerabilities,
    /// Any other event.
    Other,
}

/// Adds the event's attributes to the draft and returns the event's topic. Attached data that an alert cannot represent
/// is counted in `skipped`.
pub(super) fn read(
    builder: &mut DraftBuilder,
    event: &Event<'_>,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> EventTopic {
    let mut mapper = AttributeMapper {
        builder,
        defaults,
        skipped,
        visited: 0,
        excess: event.excess,
        texts: Vec::new(),
        unsupported: BTreeMap::new(),
        restricted: 0,
        relabelled: 0,
        unreadable: 0,
        onset: None,
        only_vulnerabilities: true,
    };
    for kind in ["ShadowAttribute", "Sighting"] {
        mapper.count_skipped(&event.fields, kind);
    }

    for attribute in &event.attributes {
        mapper.add_attribute(attribute, None);
    }

    for object in &event.objects {
        mapper.add_object(object);
    }

    mapper.finish()
}

/// Returns the strictest of the TLP labels that `attributes` hold as values.
///
/// IntelMQ labels each record with the attribute `tlp` of its object, and not with a tag.
pub(super) fn record_label(attributes: &[&RawValue]) -> Label {
    let mut label = Label::default();
    for attribute in attributes
        .iter()
        .filter_map(|attribute| parse_object(attribute))
    {
        if attribute.is_true("deleted") {
            continue;
        }
        let is_text = attribute
            .text("type")
            .is_some_and(|kind| matches!(&*kind, "text" | "comment" | "other"));
        let is_label = attribute
            .all("object_relation")
            .filter_map(scalar)
            .any(|name| label::is_tlp_field(&name))
            || attribute
                .text("type")
                .is_some_and(|kind| label::is_tlp_field(&kind))
            || (is_text
                && attribute
                    .text("comment")
                    .is_some_and(|comment| comment.eq_ignore_ascii_case("tlp")));

        if is_label {
            for value in attribute.all("value").map(scalar) {
                label.merge(Label::from_tlp_field(value.as_deref()));
            }
        } else if is_text {
            for text in attribute.all("value").filter_map(scalar) {
                label.merge(Label::from_tlp(label::parse_tlp_text(&text)));
            }
        }
    }

    label
}

struct AttributeMapper<'f> {
    builder: &'f mut DraftBuilder,
    defaults: &'f ImportDefaults,
    skipped: &'f mut BTreeMap<String, usize>,
    visited: usize,
    excess: usize,
    texts: Vec<String>,
    /// Number of attributes of each type that an alert cannot represent.
    unsupported: BTreeMap<String, usize>,
    /// Number of attributes omitted because of their label or distribution.
    restricted: usize,
    /// Number of restricted attributes included because the operator relabelled them.
    relabelled: usize,
    unreadable: usize,
    onset: Option<WallMs>,
    only_vulnerabilities: bool,
}

/// The MISP object that contains an attribute.
struct Object<'a> {
    name: String,
    label: Label,
    handling: BTreeSet<Handling>,
    fields: Fields<'a>,
    /// Its content, if IntelMQ has written it.
    record: Option<Record<'a>>,
}

impl AttributeMapper<'_> {
    fn add_object(&mut self, object: &RawValue) {
        let Some(fields) = parse_object(object) else {
            self.unreadable += 1;
            return;
        };
        if fields.is_true("deleted") {
            return;
        }

        let name = single_line(&fields.text("name").unwrap_or_default(), 40).text;
        let (attributes, more) = elements(fields.get("Attribute"));
        if more > 0 {
            // The object's label could be among the attributes that were not read.
            self.excess += attributes.len() + more;
            return;
        }

        let record = Record::read(&fields);
        if let Some(record) = &record
            && record.is_own(self.defaults.federation.as_deref())
        {
            count(self.skipped, "value of this federation", 1);
            return;
        }

        let mut label = part_label(&fields, self.defaults, self.skipped);
        label.merge(record_label(&attributes));
        let object = Object {
            name,
            label,
            handling: part_handling(&fields),
            fields,
            record,
        };
        self.count_skipped_children(&object.fields);
        for attribute in attributes {
            self.add_attribute(attribute, Some(&object));
        }

        if let Some(comment) = object.fields.text("comment")
            && admit(self.builder, &object.label, self.defaults)
        {
            self.texts.push(format!("{}: {comment}", object.name));
        }
    }

    fn add_attribute(&mut self, attribute: &RawValue, object: Option<&Object<'_>>) {
        self.visited += 1;
        if self.visited > ATTRIBUTES_MAX {
            self.excess += 1;
            return;
        }
        let Some(attribute) = parse_object(attribute) else {
            self.unreadable += 1;
            return;
        };

        if attribute.is_true("deleted") {
            return;
        }
        let (Some(kind), Some(value)) = (attribute.text("type"), attribute.text("value")) else {
            self.unreadable += 1;
            return;
        };

        let mut label = part_label(&attribute, self.defaults, self.skipped);
        label.merge(match object {
            Some(object) => object.label.clone(),
            // An attribute in a search result embeds a summary of its object.
            None => part_label(&attribute.object("Object"), self.defaults, self.skipped),
        });

        if !admit(self.builder, &label, self.defaults) {
            self.builder.withheld.add(&value, &label);
            self.restricted += 1;
            return;
        }

        if !label.is_open() && !label.is_covered_by(self.builder.tlp()) {
            self.relabelled += 1;
        }

        self.onset = earlier(self.onset, attribute.time("first_seen"));
        self.only_vulnerabilities &= VULNERABILITY_TYPES.contains(&&*kind)
            || object
                .is_some_and(|object| matches!(object.name.as_str(), "vulnerability" | "weakness"));
        self.count_skipped_children(&attribute);

        let mut rules = part_handling(&attribute);
        match object {
            Some(object) => rules.extend(&object.handling),
            None => rules.extend(part_handling(&attribute.object("Object"))),
        }

        let first = self.builder.indicator_count();
        self.map_attribute(&attribute, &kind, &value, object);

        // The other attributes of an object only describe its indicators.
        if object.is_some() || patterns::is_indicator(&kind) {
            self.builder.restrict_indicators(first, &rules);
        } else {
            self.builder.restrict(&rules);
        }
    }

    fn map_attribute(
        &mut self,
        attribute: &Fields<'_>,
        kind: &str,
        value: &str,
        object: Option<&Object<'_>>,
    ) {
        match kind {
            "link" => {
                let source = attribute
                    .text("comment")
                    .map(|comment| single_line(&comment, SOURCE_CHARS_MAX).text);
                self.builder.add_reference(Reference {
                    source,
                    url: Some(value.to_owned()),
                    ..Reference::default()
                });
            }
            "vulnerability" => self.builder.add_vulnerability(value),
            "weakness" => self.builder.add_classification(&format!("cwe:{value}")),
            _ if TEXT_TYPES.contains(&kind) => {
                let relation = attribute.text("object_relation");
                self.texts.push(match (object, relation) {
                    (Some(object), Some(relation)) => {
                        format!("{}, {relation}: {value}", object.name)
                    }
                    _ => value.to_owned(),
                });
            }
            _ if patterns::is_indicator(kind) => self.add_indicator(attribute, kind, value, object),
            _ => {
                *self
                    .unsupported
                    .entry(single_line(kind, 40).text)
                    .or_default() += 1
            }
        }
    }

    fn add_indicator(
        &mut self,
        attribute: &Fields<'_>,
        kind: &str,
        value: &str,
        object: Option<&Object<'_>>,
    ) {
        let mut to_ids = attribute
            .text("to_ids")
            .map(|_| attribute.is_true("to_ids"));
        if let Some(record) = object.and_then(|object| object.record.as_ref())
            && let Some(field) = attribute.text("object_relation")
            && !record.is_threat(&field)
        {
            to_ids = Some(false);
        }

        let iid = match attribute.text("uuid") {
            Some(uuid) => uuid.to_ascii_lowercase(),
            None => content_id(kind, value),
        };

        self.builder.add_indicator(Indicator {
            iid,
            kind: kind.replace(' ', "-"),
            value: Some(value.to_owned()),
            pattern: patterns::from_misp(kind, value),
            to_ids,
            first_seen: attribute.time("first_seen"),
            last_seen: attribute.time("last_seen"),
            comment: attribute.text("comment").and_then(|text| comment(&text)),
            ..Indicator::default()
        });
        if let Some(comment) = attribute.text("comment") {
            self.builder.add_remark(kind, value, &comment);
        }
        let is_false_positive = |sighting: &Fields<'_>| sighting.number("type") == Some(1);
        if attribute.objects("Sighting").iter().any(is_false_positive) {
            self.builder
                .add_remark(kind, value, "reported as a false positive by a sighting");
        }
    }

    /// Counts the data attached to an attribute or object that an alert cannot represent.
    fn count_skipped_children(&mut self, part: &Fields<'_>) {
        for kind in ["Galaxy", "Note", "Opinion", "ShadowAttribute", "Sighting"] {
            self.count_skipped(part, kind);
        }
    }

    fn count_skipped(&mut self, part: &Fields<'_>, kind: &str) {
        let (parts, more) = elements(part.get(kind));
        count(self.skipped, kind, parts.len() + more);
    }

    fn finish(self) -> EventTopic {
        let builder = self.builder;
        builder.onset = self.onset.or(builder.onset);
        builder.is_partial |= self.excess > 0;

        let mut seen = BTreeSet::new();
        for text in self.texts.iter().filter(|text| seen.insert(*text)) {
            push_paragraph(&mut builder.body, text);
        }

        count(self.skipped, "restricted attribute", self.restricted);
        builder.add_count_note(
            self.restricted,
            "attributes with a stricter label or distribution were left out.",
        );
        builder.add_count_note(
            self.relabelled,
            "attributes had a stricter label or distribution at the source.",
        );
        builder.add_count_note(self.unreadable, "attributes or objects could not be read.");
        builder.add_count_note(
            self.excess,
            "more attributes or objects were not processed.",
        );

        if !self.unsupported.is_empty() {
            let kinds: Vec<String> = self
                .unsupported
                .iter()
                .map(|(kind, count)| format!("{kind} {count}"))
                .collect();
            builder.add_note(&format!(
                "Attributes that were not imported: {}.",
                kinds.join(", ")
            ));
        }

        match self.only_vulnerabilities && builder.has_vulnerabilities() {
            true => EventTopic::Vulnerabilities,
            false => EventTopic::Other,
        }
    }
}

/// Derives an indicator ID from the type and value of an attribute that has no UUID.
fn content_id(kind: &str, value: &str) -> String {
    let hash = Sha256::new()
        .chain_update(kind)
        .chain_update([0])
        .chain_update(value)
        .finalize();
    hash[..16]
        .iter()
        .fold("value:".to_owned(), |id, byte| format!("{id}{byte:02x}"))
}
