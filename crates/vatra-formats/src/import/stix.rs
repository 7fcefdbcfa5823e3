//! STIX 2.1 (OASIS Standard, errata 01) and 2.0: bundles, lists of them, TAXII envelopes and bare objects.
//!
//! Each `report`, each `grouping` and each custom object with `object_refs`, such as the cases of OpenCTI, is
//! one alert with what it refers to inside: indicators, observables and observations are its indicators,
//! vulnerabilities its vulnerabilities, courses of action its instruction, notes, opinions and sightings its
//! timeline; all other objects are named in the body. An `incident`, `campaign`, `vulnerability` or
//! `indicator` that none of them refers to is an alert of its own, and so are malware, tools, infrastructure
//! and actors that relationships join to indicators; those indicators belong to it. What no alert holds is
//! counted by type.
//!
//! The severity is that of a label `severity:<word>` or of a property `severity`, else unknown. Sectors come
//! from labels and from identities of class `class`, countries from locations. Of several versions of an object
//! the newest counts. Markings: TLP 1 and 2 ids, marking definitions in the bundle, granular markings and labels
//! `tlp:<word>`; the strictest counts, and a marking that is neither TLP nor a statement counts as AMBER+STRICT.
//! A bundle that breaks off is refused as a whole, because what refers to what would be guesswork.

mod bundle;
mod contents;
mod marking;
mod observables;

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::draft::AlertDraft;
use vatra_model::schema::enums::{AlertKind, Severity};

use crate::import::builder::Finding;
use crate::import::json::{Fields, Items, inner};
use crate::import::stix::bundle::Bundle;
use crate::import::stix::contents::Contents;
use crate::import::text::{line, paragraph, shown};
use crate::import::{
    ImportDefaults, ImportProblem, Imported, ImportedItem, ItemLocation, ProblemCause, Source, label, sectors,
};

/// Characters of a title made of a description.
const TITLE_CHARS_MAX: usize = 120;

/// The alerts of a bundle.
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Box<dyn Source + 'a> {
    let refuse = |problem| Box::new(std::iter::once(Imported::refused(ItemLocation::File, problem)));
    let document = Items::or_whole(bytes, "objects");
    if let Some(problem) = document.problem("objects") {
        return refuse(problem);
    }
    if let Some(version) = document.head("spec_version").filter(|version| !version.starts_with("2.")) {
        let detail = format!("is {}: convert the bundle to STIX 2.1", shown(version));
        return refuse(ImportProblem::new("spec_version", detail));
    }
    let (bundle, unreadable) = Bundle::new(&document.items, defaults);
    let alerts = bundle.alerts();
    let refused = |(place, problem)| Imported::refused(ItemLocation::Item(place), problem);
    let unreadable: Vec<Imported> = unreadable.into_iter().map(refused).collect();
    let more = document.head("more") == Some("true");
    Box::new(Reader {
        bundle,
        unreadable: unreadable.into_iter(),
        alerts: alerts.into_iter(),
        held: BTreeSet::new(),
        is_counted: false,
        more,
        defaults,
    })
}

/// A bundle, read alert by alert.
struct Reader<'a> {
    bundle: Bundle<'a>,
    unreadable: std::vec::IntoIter<Imported>,
    alerts: std::vec::IntoIter<usize>,
    /// Objects that an alert holds, or that were refused with one.
    held: BTreeSet<usize>,
    /// Whether those that no alert holds were counted.
    is_counted: bool,
    /// Whether the server that gave these objects has more.
    more: bool,
    defaults: &'a ImportDefaults,
}

impl Source for Reader<'_> {
    fn next_item(&mut self, left_out: &mut BTreeMap<String, usize>) -> Option<Imported> {
        if let Some(unreadable) = self.unreadable.next() {
            return Some(unreadable);
        }
        let Some(index) = self.alerts.next() else {
            if !std::mem::replace(&mut self.is_counted, true) {
                self.count(left_out);
            }
            return None;
        };
        let place = ItemLocation::Item(self.bundle.objects[index].place);
        let id = self.bundle.objects[index].id.clone().into_owned();
        if !is_stix_id(&id) {
            let detail = format!("is not a STIX id: {:?}", shown(&id));
            return Some(Imported::refused(place, ImportProblem::new("id", detail)));
        }
        let modified = self.bundle.modified(index);
        if self.bundle.objects[index].is_revoked {
            self.held.insert(index);
            let result = Ok(ImportedItem::Withdrawn { reason: None });
            return Some(Imported { place, external_id: id, source_modified: modified, result });
        }
        let result = self.alert(index, &id);
        let modified = result.as_ref().map_or(modified, |draft| draft.source_modified);
        Some(Imported::new(place, id, modified, result))
    }
}

impl Reader<'_> {
    fn alert(&mut self, index: usize, id: &str) -> Result<AlertDraft, ImportProblem> {
        let object = self.bundle.read(index)?;
        // What is refused is told once, not again for each of its parts.
        self.held.insert(index);
        let refs = ["object_refs", "created_by_ref"].into_iter().flat_map(|key| object.texts(key));
        self.held.extend(refs.filter_map(|id| self.bundle.find(&id)));
        if object.texts("labels").iter().any(|label| is_exercise(label)) {
            let problem = ImportProblem::new("labels", "the object belongs to an exercise");
            return Err(problem.caused_by(ProblemCause::Exercise));
        }
        let kind = &*self.bundle.objects[index].kind;
        let decision = self.bundle.label(&object).decide("object_marking_refs", self.defaults)?;
        let mut found = Finding::new(id, alert_kind(kind, &object), severity(&object), decision.tlp);
        found.title(&title(kind, &object));
        if let Some(note) = &decision.note {
            found.note(note);
        }
        found.handling = self.bundle.handling(&object);
        common(&mut found, &object);
        match kind {
            "indicator" => contents::indicator(&mut found, &object, id),
            "vulnerability" => contents::vulnerability(&mut found, &object),
            _ => {}
        }
        let mut contents = Contents::new(&self.bundle, self.defaults, &mut found);
        contents.read(index, &object)?;
        self.held.extend(contents.held);
        found.note(&format!("Imported from STIX {id}."));
        found.finish(self.defaults)
    }

    /// Counts by type what no alert holds. Markings and extensions only describe others, and a relationship is
    /// held when both of its ends are.
    fn count(&self, left_out: &mut BTreeMap<String, usize>) {
        for index in self.bundle.current().filter(|index| !self.held.contains(index)) {
            let kind = &*self.bundle.objects[index].kind;
            let is_held = match kind {
                "marking-definition" | "extension-definition" => true,
                "relationship" => self.bundle.read(index).is_ok_and(|relationship| {
                    let end = |key: &str| self.bundle.find(&relationship.text(key)?);
                    [end("source_ref"), end("target_ref")]
                        .iter()
                        .flatten()
                        .filter(|end| self.held.contains(end))
                        .count()
                        == 2
                }),
                _ => false,
            };
            if !is_held {
                *left_out.entry(line(kind, TITLE_CHARS_MAX).text).or_default() += 1;
            }
        }
        if self.more {
            left_out.insert("further pages of the server".to_owned(), 1);
        }
    }
}

/// `type--uuid`, or what some programs write in place of the UUID.
fn is_stix_id(id: &str) -> bool {
    let is_name = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    id.split_once("--").is_some_and(|(kind, rest)| !kind.is_empty() && !rest.is_empty() && is_name(id))
}

fn is_exercise(label: &str) -> bool {
    let lower = label.to_ascii_lowercase();
    lower == "exercise" || lower.starts_with("exercise:")
}

fn alert_kind(kind: &str, object: &Fields<'_>) -> AlertKind {
    if let Some(named) =
        object.texts("labels").iter().find_map(|label| AlertKind::find(label.strip_prefix("vatra:kind=")?))
    {
        return named;
    }
    let types = object.texts("report_types");
    let says = |word: &str| kind == word || types.iter().any(|known| known == word);
    match kind {
        _ if says("incident") || kind.ends_with("case-incident") => AlertKind::Incident,
        _ if says("campaign") => AlertKind::Campaign,
        _ if says("vulnerability") => AlertKind::Vulnerability,
        // Requests for information and for takedown.
        _ if kind.ends_with("case-rfi") || kind.ends_with("case-rft") => AlertKind::Request,
        _ => AlertKind::Threat,
    }
}

/// What a label `severity:<word>` says, else a property that incidents, cases and vulnerabilities of several
/// programs have, on their own or in an extension.
fn severity(object: &Fields<'_>) -> Severity {
    let labels = object.texts("labels");
    if let Some(named) = labels.iter().filter_map(|label| Severity::find(label.strip_prefix("severity:")?)).max() {
        return named;
    }
    let word = property(object, &["severity", "x_opencti_severity", "x_opencti_cvss_base_severity"]);
    match word.unwrap_or_default().to_ascii_lowercase().as_str() {
        "critical" | "extreme" => Severity::Extreme,
        "high" | "severe" => Severity::Severe,
        "medium" | "moderate" => Severity::Moderate,
        "low" | "minor" => Severity::Minor,
        _ => Severity::Unknown,
    }
}

/// The first of some properties that the object or an extension of it has.
fn property(object: &Fields<'_>, keys: &[&str]) -> Option<String> {
    let extensions = object.within("extensions");
    let extended = extensions.iter().filter_map(|(_, extension)| inner(extension));
    let all: Vec<Fields<'_>> = std::iter::once(object.clone()).chain(extended).collect();
    keys.iter().find_map(|key| all.iter().find_map(|fields| fields.text(key))).map(|text| text.into_owned())
}

/// Its name, else what it looks for, else the beginning of its description.
fn title(kind: &str, object: &Fields<'_>) -> String {
    let text = |key: &str| object.text(key).map(|text| text.into_owned());
    let pattern = || text("pattern").map(|pattern| format!("Indicator {pattern}"));
    let described = || text("description").map(|text| line(&text, TITLE_CHARS_MAX).text);
    let context = || text("context").map(|context| format!("{kind}: {context}"));
    text("name")
        .or_else(pattern)
        .or_else(described)
        .or_else(context)
        .unwrap_or_else(|| format!("{kind} without a name"))
}

fn common(found: &mut Finding, object: &Fields<'_>) {
    paragraph(&mut found.body, &object.text("description").unwrap_or_default());
    paragraph(&mut found.body, &object.text("content").unwrap_or_default());
    if let Some(priority) = property(object, &["priority", "x_opencti_priority"]) {
        paragraph(&mut found.body, &format!("Priority at its source: {}.", line(&priority, TITLE_CHARS_MAX).text));
    }
    found.lang = object.text("lang").map(|lang| lang.into_owned());
    found.confidence = object.number("confidence").filter(|confidence| (0..=100).contains(confidence));
    let times = ["published", "valid_from", "created"];
    found.effective = times.iter().find_map(|key| object.time(key));
    found.onset = object.time("first_seen");
    found.expires = object.time("valid_until");
    for label in ["labels", "report_types", "indicator_types"].iter().flat_map(|key| object.texts(key)) {
        classify(found, &label);
    }
    for reference in object.objects("external_references") {
        contents::external(found, &reference);
    }
}

/// Sectors and classification of a label; TLP and severity are read elsewhere.
fn classify(found: &mut Finding, text: &str) {
    if label::spelled(text).is_some() || text.starts_with("severity:") {
        return;
    }
    match sectors::of_tag(text) {
        Some(sector) => drop(found.sectors.insert(sector)),
        None => found.classify(text),
    }
}
