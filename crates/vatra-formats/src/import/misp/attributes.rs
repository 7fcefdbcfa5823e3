//! The attributes of an event and of its objects, sorted into indicators, references, vulnerabilities and text.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use vatra_model::WallMs;
use vatra_model::schema::alert_elements::{Indicator, Reference};

use crate::import::ImportDefaults;
use crate::import::builder::Finding;
use crate::import::json::{Fields, elements, inner};
use crate::import::label::Label;
use crate::import::misp::entries::Event;
use crate::import::misp::{earlier, own_label};
use crate::import::patterns;
use crate::import::text::{line, paragraph};

/// Types whose value is text for people.
const TEXT_TYPES: &[&str] =
    &["campaign-id", "campaign-name", "comment", "target-external", "target-location", "text", "threat-actor"];
/// Types that stand beside a vulnerability without making the event about something else.
const ABOUT_VULNERABILITIES: &[&str] = &["cpe", "link", "vulnerability", "weakness"];
/// Characters of the text that names where a link leads.
const SOURCE_CHARS_MAX: usize = 250;
/// Attributes of one event that are looked at.
const ATTRIBUTES_MAX: usize = 200_000;

/// What an event is about, by its attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// Vulnerabilities, and what is said of them.
    Vulnerabilities,
    /// Anything else.
    Other,
}

/// Sorts the attributes into the finding, and counts in `left_out` what belongs to them and has no place there.
pub(super) fn read(
    found: &mut Finding,
    event: &Event<'_>,
    defaults: &ImportDefaults,
    left_out: &mut BTreeMap<String, usize>,
) -> Contents {
    let mut sorter = Sorter {
        found,
        defaults,
        left_out,
        seen: 0,
        unseen: event.unseen,
        texts: Vec::new(),
        others: BTreeMap::new(),
        closed: 0,
        opened: 0,
        unreadable: 0,
        onset: None,
        only_vulnerabilities: true,
    };
    for kind in ["ShadowAttribute", "Sighting"] {
        sorter.count(&event.fields, kind);
    }
    for attribute in &event.attributes {
        sorter.attribute(attribute, None);
    }
    for object in &event.objects {
        sorter.object(object);
    }
    sorter.finish()
}

struct Sorter<'f> {
    found: &'f mut Finding,
    defaults: &'f ImportDefaults,
    left_out: &'f mut BTreeMap<String, usize>,
    seen: usize,
    unseen: usize,
    texts: Vec<String>,
    /// Types that have no place in an alert, with how often they occur.
    others: BTreeMap<String, usize>,
    /// Attributes with a label that is too strict.
    closed: usize,
    /// Those that the importer lets in all the same.
    opened: usize,
    unreadable: usize,
    onset: Option<WallMs>,
    only_vulnerabilities: bool,
}

/// The object that an attribute belongs to.
struct Object<'a> {
    name: String,
    label: Label,
    fields: Fields<'a>,
}

impl Sorter<'_> {
    fn object(&mut self, object: &RawValue) {
        let Some(fields) = inner(object) else {
            self.unreadable += 1;
            return;
        };
        if fields.is_true("deleted") {
            return;
        }
        let name = line(&fields.text("name").unwrap_or_default(), 40).text;
        let object = Object { name, label: own_label(&fields), fields };
        self.beside(&object.fields);
        let (attributes, more) = elements(object.fields.get("Attribute"));
        self.unseen += more;
        for attribute in attributes {
            self.attribute(attribute, Some(&object));
        }
        if let (Some(comment), true) = (object.fields.text("comment"), object.label.lets_in(self.defaults)) {
            self.texts.push(format!("{}: {comment}", object.name));
        }
    }

    fn attribute(&mut self, attribute: &RawValue, object: Option<&Object<'_>>) {
        self.seen += 1;
        if self.seen > ATTRIBUTES_MAX {
            self.unseen += 1;
            return;
        }
        let Some(attribute) = inner(attribute) else {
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
        let mut label = own_label(&attribute);
        if let Some(object) = object {
            label.add(object.label.clone());
        }
        let is_covered = label.is_covered_by(self.found.tlp());
        if !label.lets_in(self.defaults) && !is_covered {
            self.closed += 1;
            return;
        }
        match label.tlp {
            Some(tlp) if label.is_open() => self.found.contains(tlp),
            _ if !label.is_open() && !is_covered => self.opened += 1,
            _ => {}
        }
        self.onset = earlier(self.onset, attribute.time("first_seen"));
        self.only_vulnerabilities &= ABOUT_VULNERABILITIES.contains(&&*kind)
            || object.is_some_and(|object| matches!(object.name.as_str(), "vulnerability" | "weakness"));
        self.beside(&attribute);
        self.sort_in(&attribute, &kind, &value, object);
    }

    fn sort_in(&mut self, attribute: &Fields<'_>, kind: &str, value: &str, object: Option<&Object<'_>>) {
        match kind {
            "link" => {
                let source = attribute.text("comment").map(|comment| line(&comment, SOURCE_CHARS_MAX).text);
                self.found.reference(Reference { source, url: Some(value.to_owned()), ..Reference::default() });
            }
            "vulnerability" => self.found.vulnerability(value),
            "weakness" => self.found.classify(&format!("cwe:{value}")),
            _ if TEXT_TYPES.contains(&kind) => {
                let relation = attribute.text("object_relation");
                self.texts.push(match (object, relation) {
                    (Some(object), Some(relation)) => format!("{}, {relation}: {value}", object.name),
                    _ => value.to_owned(),
                });
            }
            _ if patterns::is_indicator(kind) => self.indicator(attribute, kind, value),
            _ => *self.others.entry(line(kind, 40).text).or_default() += 1,
        }
    }

    fn indicator(&mut self, attribute: &Fields<'_>, kind: &str, value: &str) {
        let from = attribute.time("first_seen");
        let until = attribute.time("last_seen").filter(|until| from.is_none_or(|from| from <= *until));
        let to_ids = attribute.text("to_ids").map(|_| attribute.is_true("to_ids"));
        self.found.indicator(Indicator {
            iid: attribute.text("uuid").map_or_else(|| made_up_id(kind, value), |uuid| uuid.to_ascii_lowercase()),
            kind: kind.replace(' ', "-"),
            value: Some(value.to_owned()),
            pattern: patterns::of_misp(kind, value),
            valid_from: from,
            valid_until: until,
            to_ids,
        });
        if let Some(comment) = attribute.text("comment") {
            self.found.remark(kind, value, &comment);
        }
        let says_false = |sighting: &Fields<'_>| sighting.number("type") == Some(1);
        if attribute.objects("Sighting").iter().any(says_false) {
            self.found.remark(kind, value, "seen without harm, says a sighting of type false positive");
        }
    }

    /// Counts what hangs on an attribute or object and has no place in an alert.
    fn beside(&mut self, part: &Fields<'_>) {
        for kind in ["Galaxy", "Note", "Opinion", "ShadowAttribute", "Sighting"] {
            self.count(part, kind);
        }
    }

    fn count(&mut self, part: &Fields<'_>, kind: &str) {
        let (parts, more) = elements(part.get(kind));
        if parts.len() + more > 0 {
            *self.left_out.entry(kind.to_owned()).or_default() += parts.len() + more;
        }
    }

    fn finish(self) -> Contents {
        let found = self.found;
        found.onset = self.onset.or(found.onset);
        let mut known = BTreeSet::new();
        for text in self.texts.iter().filter(|text| known.insert(*text)) {
            paragraph(&mut found.body, text);
        }
        found.note_count(self.closed, "attributes with a stricter label or distribution were left out.");
        found.note_count(self.opened, "attributes had a stricter label or distribution at the source.");
        found.note_count(self.unreadable, "attributes or objects could not be read.");
        found.note_count(self.unseen, "more attributes or objects were not looked at.");
        if !self.others.is_empty() {
            let kinds: Vec<String> = self.others.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
            found.note(&format!("Attributes that stayed at the source: {}.", kinds.join(", ")));
        }
        match self.only_vulnerabilities && found.has_vulnerabilities() {
            true => Contents::Vulnerabilities,
            false => Contents::Other,
        }
    }
}

/// An attribute without a uuid is known by its content.
fn made_up_id(kind: &str, value: &str) -> String {
    let hash = Sha256::new().chain_update(kind).chain_update([0]).chain_update(value).finalize();
    hash[..16].iter().fold("value:".to_owned(), |id, byte| format!("{id}{byte:02x}"))
}
