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

use crate::import::builder::DraftBuilder;
use crate::import::json::{Fields, Items, parse_object};
use crate::import::stix::bundle::Bundle;
use crate::import::stix::contents::PartCollector;
use crate::import::text::{excerpt, push_paragraph, single_line};
use crate::import::{
    FormatReader, ImportDefaults, ImportProblem, Imported, ImportedItem, ItemLocation, ProblemCause, label, sectors,
};

/// Characters of a title made of a description.
const TITLE_CHARS_MAX: usize = 120;

/// The alerts of a bundle.
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Box<dyn FormatReader + 'a> {
    let reject = |problem| Box::new(std::iter::once(Imported::rejected(ItemLocation::File, problem)));
    let document = Items::from_list_or_single(bytes, "objects");
    if let Some(problem) = document.problem("objects") {
        return reject(problem);
    }
    if let Some(version) = document.head("spec_version").filter(|version| !version.starts_with("2.")) {
        let detail = format!("unsupported version {}; convert the bundle to STIX 2.1", excerpt(version));
        return reject(ImportProblem::new("spec_version", detail));
    }
    let (bundle, unreadable) = Bundle::new(&document.items, defaults);
    let alerts = bundle.alerts();
    let to_rejected = |(item_number, problem)| Imported::rejected(ItemLocation::Item(item_number), problem);
    let unreadable: Vec<Imported> = unreadable.into_iter().map(to_rejected).collect();
    let has_more_pages = document.head("more") == Some("true");
    Box::new(Reader {
        bundle,
        unreadable: unreadable.into_iter(),
        alerts: alerts.into_iter(),
        consumed: BTreeSet::new(),
        is_counted: false,
        has_more_pages,
        defaults,
    })
}

/// A bundle, read alert by alert.
struct Reader<'a> {
    bundle: Bundle<'a>,
    unreadable: std::vec::IntoIter<Imported>,
    alerts: std::vec::IntoIter<usize>,
    /// Objects that an alert holds, or that were refused with one.
    consumed: BTreeSet<usize>,
    /// Whether those that no alert holds were counted.
    is_counted: bool,
    /// Whether the server that gave these objects has more.
    has_more_pages: bool,
    defaults: &'a ImportDefaults,
}

impl FormatReader for Reader<'_> {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        if let Some(unreadable) = self.unreadable.next() {
            return Some(unreadable);
        }
        let Some(index) = self.alerts.next() else {
            if !std::mem::replace(&mut self.is_counted, true) {
                self.count_skipped(skipped);
            }
            return None;
        };
        let location = ItemLocation::Item(self.bundle.objects[index].item_number);
        let id = self.bundle.objects[index].id.clone().into_owned();
        if !is_stix_id(&id) {
            let detail = format!("is not a valid STIX ID: {:?}", excerpt(&id));
            return Some(Imported::rejected(location, ImportProblem::new("id", detail)));
        }
        let modified = self.bundle.modified(index);
        if self.bundle.objects[index].is_revoked {
            self.consumed.insert(index);
            let result = Ok(ImportedItem::Withdrawn { reason: None });
            return Some(Imported { location, external_id: id, source_modified: modified, result });
        }
        let result = self.build_draft(index, &id);
        let modified = result.as_ref().map_or(modified, |draft| draft.source_modified);
        Some(Imported::new(location, id, modified, result))
    }
}

impl Reader<'_> {
    fn build_draft(&mut self, index: usize, id: &str) -> Result<AlertDraft, ImportProblem> {
        let object = self.bundle.read(index)?;
        // What is refused is told once, not again for each of its parts.
        self.consumed.insert(index);
        let refs = ["object_refs", "created_by_ref"].into_iter().flat_map(|key| object.texts(key));
        self.consumed.extend(refs.filter_map(|id| self.bundle.find(&id)));
        if object.texts("labels").iter().any(|label| is_exercise(label)) {
            let problem = ImportProblem::new("labels", "the object belongs to an exercise");
            return Err(problem.caused_by(ProblemCause::Exercise));
        }
        let kind = &*self.bundle.objects[index].kind;
        let decision = self.bundle.label(&object).decide("object_marking_refs", self.defaults)?;
        let mut builder = DraftBuilder::new(id, alert_kind(kind, &object), severity(&object), decision.tlp);
        builder.set_title(&title(kind, &object));
        if let Some(note) = &decision.note {
            builder.add_note(note);
        }
        builder.handling = self.bundle.handling(&object);
        add_common_properties(&mut builder, &object);
        match kind {
            "indicator" => contents::add_indicator(&mut builder, &object, id),
            "vulnerability" => contents::add_vulnerability(&mut builder, &object),
            _ => {}
        }
        let mut contents = PartCollector::new(&self.bundle, self.defaults, &mut builder);
        contents.collect(index, &object)?;
        self.consumed.extend(contents.consumed);
        builder.add_note(&format!("Imported from STIX {id}."));
        builder.finish(self.defaults)
    }

    /// Counts by type what no alert holds. Markings and extensions only describe others, and a relationship is
    /// held when both of its ends are.
    fn count_skipped(&self, skipped: &mut BTreeMap<String, usize>) {
        for index in self.bundle.current().filter(|index| !self.consumed.contains(index)) {
            let kind = &*self.bundle.objects[index].kind;
            let is_included = match kind {
                "marking-definition" | "extension-definition" => true,
                "relationship" => self.bundle.read(index).is_ok_and(|relationship| {
                    let end = |key: &str| self.bundle.find(&relationship.text(key)?);
                    [end("source_ref"), end("target_ref")]
                        .iter()
                        .flatten()
                        .filter(|end| self.consumed.contains(end))
                        .count()
                        == 2
                }),
                _ => false,
            };
            if !is_included {
                *skipped.entry(single_line(kind, TITLE_CHARS_MAX).text).or_default() += 1;
            }
        }
        if self.has_more_pages {
            skipped.insert("further pages of the server".to_owned(), 1);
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
    let has_type = |word: &str| kind == word || types.iter().any(|report_type| report_type == word);
    match kind {
        _ if has_type("incident") || kind.ends_with("case-incident") => AlertKind::Incident,
        _ if has_type("campaign") => AlertKind::Campaign,
        _ if has_type("vulnerability") => AlertKind::Vulnerability,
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
    let extensions = object.object("extensions");
    let extended = extensions.iter().filter_map(|(_, extension)| parse_object(extension));
    let all: Vec<Fields<'_>> = std::iter::once(object.clone()).chain(extended).collect();
    keys.iter().find_map(|key| all.iter().find_map(|fields| fields.text(key))).map(|text| text.into_owned())
}

/// Its name, else what it looks for, else the beginning of its description.
fn title(kind: &str, object: &Fields<'_>) -> String {
    let text = |key: &str| object.text(key).map(|text| text.into_owned());
    let pattern = || text("pattern").map(|pattern| format!("Indicator {pattern}"));
    let described = || text("description").map(|text| single_line(&text, TITLE_CHARS_MAX).text);
    let context = || text("context").map(|context| format!("{kind}: {context}"));
    text("name")
        .or_else(pattern)
        .or_else(described)
        .or_else(context)
        .unwrap_or_else(|| format!("{kind} without a name"))
}

fn add_common_properties(builder: &mut DraftBuilder, object: &Fields<'_>) {
    push_paragraph(&mut builder.body, &object.text("description").unwrap_or_default());
    push_paragraph(&mut builder.body, &object.text("content").unwrap_or_default());
    if let Some(priority) = property(object, &["priority", "x_opencti_priority"]) {
        push_paragraph(
            &mut builder.body,
            &format!("Priority at its source: {}.", single_line(&priority, TITLE_CHARS_MAX).text),
        );
    }
    builder.lang = object.text("lang").map(|lang| lang.into_owned());
    builder.confidence = object.number("confidence").filter(|confidence| (0..=100).contains(confidence));
    let times = ["published", "valid_from", "created"];
    builder.effective = times.iter().find_map(|key| object.time(key));
    builder.onset = object.time("first_seen");
    builder.expires = object.time("valid_until");
    for label in ["labels", "report_types", "indicator_types"].iter().flat_map(|key| object.texts(key)) {
        add_label(builder, &label);
    }
    for reference in object.objects("external_references") {
        contents::add_external_reference(builder, &reference);
    }
}

/// Sectors and classification of a label; TLP and severity are read elsewhere.
fn add_label(builder: &mut DraftBuilder, text: &str) {
    if label::parse_tlp_tag(text).is_some() || text.starts_with("severity:") {
        return;
    }
    match sectors::from_tag(text) {
        Some(sector) => drop(builder.sectors.insert(sector)),
        None => builder.add_classification(text),
    }
}
