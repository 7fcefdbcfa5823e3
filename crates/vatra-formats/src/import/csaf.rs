//! CSAF 2.0 (OASIS Standard) and its successor 2.1: security advisories of vendors and authorities.
//!
//! One document is one alert, known by its publisher's namespace and tracking id. Its vulnerabilities are those
//! of the alert, with their weaknesses (`cwe:`) as classification; the gravest score, else the severity that the
//! publisher states, is its severity. The body has the notes, what is said of each vulnerability, and the names
//! of affected and fixed products; remediations are the instruction, the history of revisions is the timeline.
//! A document that its publisher withdrew withdraws the alert. `distribution` may be stricter than its TLP
//! label: a sharing group is as restricted as AMBER+STRICT.

mod products;
mod vulnerabilities;

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use vatra_model::WallMs;
use vatra_model::schema::alert_elements::Reference;
use vatra_model::schema::enums::{AlertKind, Severity};

use crate::import::builder::Finding;
use crate::import::json::{Fields, Items};
use crate::import::label::{self, Label};
use crate::import::text::{line, paragraph};
use crate::import::{ImportDefaults, ImportProblem, Imported, ImportedItem, ItemLocation, Source, sectors};

/// The sharing group of CSAF 2.1 that means everybody.
const PUBLIC_GROUP: &str = "ffffffff-ffff-ffff-ffff-ffffffffffff";
/// Categories of notes that say what the document is about.
const SUMMARIES: &[&str] = &["summary", "description", "details"];
/// Characters of the reason why a document was withdrawn.
const REASON_CHARS_MAX: usize = 300;

/// The documents of a file: one, or a list of them.
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Reader<'a> {
    // No key of a document holds a list of documents.
    let document = Items::or_whole(bytes, "");
    let place_after = ItemLocation::Item(document.items.len() + 1);
    let end = document.problem("document").map(|problem| Imported::refused(place_after, problem));
    Reader { documents: document.items.into_iter().enumerate(), end, defaults }
}

/// A file of documents, read one by one.
pub(crate) struct Reader<'a> {
    documents: std::iter::Enumerate<std::vec::IntoIter<&'a RawValue>>,
    /// What is wrong with the file, said after its documents.
    end: Option<Imported>,
    defaults: &'a ImportDefaults,
}

impl Source for Reader<'_> {
    fn next_item(&mut self, left_out: &mut BTreeMap<String, usize>) -> Option<Imported> {
        let Some((index, item)) = self.documents.next() else { return self.end.take() };
        let place = ItemLocation::Item(index + 1);
        let advisory = match Fields::read(item).and_then(Advisory::new) {
            Ok(advisory) => advisory,
            Err(problem) => return Some(Imported::refused(place, problem)),
        };
        let (external_id, source_modified) = (advisory.external_id.clone(), advisory.released());
        if let Some(reason) = advisory.withdrawn() {
            let result = Ok(ImportedItem::Withdrawn { reason: Some(reason) });
            return Some(Imported { place, external_id, source_modified, result });
        }
        let found = advisory.finding(self.defaults, left_out);
        let result = found.and_then(|found| found.finish(self.defaults));
        Some(Imported::new(place, external_id, source_modified, result))
    }
}

/// A document, with the parts that are read more than once.
struct Advisory<'a> {
    /// The whole.
    file: Fields<'a>,
    /// What stands under `document`.
    document: Fields<'a>,
    tracking: Fields<'a>,
    external_id: String,
}

impl<'a> Advisory<'a> {
    fn new(file: Fields<'a>) -> Result<Advisory<'a>, ImportProblem> {
        let document = file.within("document");
        let (tracking, publisher) = (document.within("tracking"), document.within("publisher"));
        let Some(id) = tracking.text("id") else {
            return Err(ImportProblem::new("document.tracking.id", "is missing: this is no CSAF document"));
        };
        let namespace = publisher.text("namespace").or_else(|| publisher.text("name")).unwrap_or_default();
        let external_id = format!("csaf:{}:{id}", namespace.trim_end_matches('/'));
        // An id of CSAF may have blanks, one of ours has none.
        let external_id = external_id.split_whitespace().collect::<Vec<_>>().join("_");
        Ok(Advisory { file, document, tracking, external_id })
    }

    fn released(&self) -> Option<WallMs> {
        self.tracking.time("current_release_date")
    }

    /// The entries of the revision history, oldest first.
    fn revisions(&self) -> Vec<(Option<WallMs>, String)> {
        let revisions = self.tracking.objects("revision_history");
        let mut revisions: Vec<_> = revisions
            .iter()
            .map(|revision| (revision.time("date"), revision.text("summary").unwrap_or_default().into_owned()))
            .collect();
        revisions.sort_by_key(|(at, _)| *at);
        revisions
    }

    /// Why it was withdrawn: CSAF 2.1 has categories for it, in 2.0 the title or the last revision says so.
    fn withdrawn(&self) -> Option<String> {
        let category = self.document.text("category").unwrap_or_default().to_ascii_lowercase();
        let title = self.document.text("title").unwrap_or_default();
        let last = self.revisions().pop().map(|(_, summary)| summary).unwrap_or_default();
        match category.as_str() {
            "csaf_superseded" => Some(format!("superseded. {last}")),
            "csaf_withdrawn" => Some(last),
            _ if says_withdrawn(&title) => Some(title.into_owned()),
            _ if says_withdrawn(&last) => Some(last),
            _ => None,
        }
        .map(|reason| line(&reason, REASON_CHARS_MAX).text)
    }

    /// Who may read it. The text beside the label is for people, but may spell another label.
    fn label(&self) -> Label {
        let distribution = self.document.within("distribution");
        let word = distribution.within("tlp").text("label").or_else(|| distribution.text("tlp"));
        let mut label = Label::of(word.map(|word| label::spelled(&word).unwrap_or_else(|| label::word_of(&word))));
        label.add(Label::of(distribution.text("text").and_then(|text| label::in_prose(&text))));
        if distribution.get("sharing_group").is_some() {
            let id = distribution.within("sharing_group").text("id").unwrap_or_default();
            label.narrow = !id.eq_ignore_ascii_case(PUBLIC_GROUP);
        }
        label
    }

    fn finding(
        &self,
        defaults: &ImportDefaults,
        left_out: &mut BTreeMap<String, usize>,
    ) -> Result<Finding, ImportProblem> {
        let decision = self.label().decide("document.distribution", defaults)?;
        let vulnerabilities = self.file.objects("vulnerabilities");
        let kind = self.kind(!vulnerabilities.is_empty());
        let mut found = Finding::new(&self.external_id, kind, self.stated_severity(), decision.tlp);
        let title = self.document.text("title").unwrap_or_else(|| "Advisory without a title".into());
        let id = self.tracking.text("id").unwrap_or_default();
        found.title(&if title.contains(&*id) { title.into_owned() } else { format!("{id}: {title}") });
        if let Some(note) = &decision.note {
            found.note(note);
        }
        found.lang = self.document.text("lang").map(|lang| lang.into_owned());
        found.effective = self.tracking.time("initial_release_date").or_else(|| self.released());
        self.summary(&mut found);
        let products = products::Products::of(&self.file.within("product_tree"));
        vulnerabilities::read(&mut found, &vulnerabilities, &products);
        self.general(&mut found, left_out);
        for reference in self.document.objects("references") {
            external(&mut found, &reference);
        }
        for (at, summary) in self.revisions() {
            if let Some(at) = at {
                found.happened(at, None, &summary);
            }
        }
        self.provenance(&mut found);
        Ok(found)
    }

    fn kind(&self, has_vulnerabilities: bool) -> AlertKind {
        match &*self.document.text("category").unwrap_or_default().to_ascii_lowercase() {
            "csaf_security_incident_response" => AlertKind::Incident,
            _ if has_vulnerabilities => AlertKind::Vulnerability,
            _ => AlertKind::Advisory,
        }
    }

    /// What the publisher calls it, in the words of Red Hat, Microsoft, Cisco and others.
    fn stated_severity(&self) -> Severity {
        let word = self.document.within("aggregate_severity").text("text").unwrap_or_default().to_ascii_lowercase();
        match word.as_str() {
            "critical" | "important" | "high" => Severity::Severe,
            "moderate" | "medium" => Severity::Moderate,
            "low" => Severity::Minor,
            ours => Severity::find(ours).unwrap_or(Severity::Unknown),
        }
    }

    /// The summary begins the body.
    fn summary(&self, found: &mut Finding) {
        for note in self.notes().filter(|(category, _, _)| SUMMARIES.contains(&category.as_str())) {
            paragraph(&mut found.body, &note.2);
        }
    }

    /// The other notes for people end the body; legal ones stay at the source. One of CISA names sectors.
    fn general(&self, found: &mut Finding, left_out: &mut BTreeMap<String, usize>) {
        let mut last = String::new();
        for (category, title, text) in self.notes() {
            if title.eq_ignore_ascii_case("critical infrastructure sectors") {
                found.sectors.extend(text.split([',', ';']).filter_map(sectors::of_dhs_name));
            }
            match category.as_str() {
                "legal_disclaimer" => *left_out.entry(category).or_default() += 1,
                category if SUMMARIES.contains(&category) => {}
                // Publishers give one title to many paragraphs.
                _ if title == last || title.is_empty() => paragraph(&mut found.body, &text),
                _ => paragraph(&mut found.body, &format!("{title}: {text}")),
            }
            last = title;
        }
    }

    /// Category, title and text of each note.
    fn notes(&self) -> impl Iterator<Item = (String, String, String)> {
        let text = |note: &Fields<'_>, key: &str| note.text(key).unwrap_or_default().into_owned();
        let notes = self.document.objects("notes").into_iter();
        notes.map(move |note| (text(&note, "category").to_ascii_lowercase(), text(&note, "title"), text(&note, "text")))
    }

    fn provenance(&self, found: &mut Finding) {
        let text = |fields: &Fields<'_>, key: &str| fields.text(key).unwrap_or_default().into_owned();
        let status = text(&self.tracking, "status");
        if !status.is_empty() && status != "final" {
            found.note(&format!("At its source its status is {status}."));
        }
        let (publisher, id) = (text(&self.document.within("publisher"), "name"), text(&self.tracking, "id"));
        found.note(&format!("Imported from CSAF advisory {id} of {publisher}."));
    }
}

/// Words for the advisory as a whole, and those that may stand around them.
const ITSELF: [&str; 4] = ["advisory", "document", "bulletin", "notice"];
const AROUND: [&str; 8] = ["this", "the", "has", "been", "was", "is", "we", "have"];

/// Whether a text says that the whole advisory was taken back, not a workaround, a statement or one of its vulnerabilities.
/// In doubt it was not: an advisory that is shown for too long harms less than one that is missing.
fn says_withdrawn(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let mut words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).peekable();
    let mut names_itself = false;
    while let Some(word) = words.next_if(|word| ITSELF.contains(word) || AROUND.contains(word)) {
        names_itself |= ITSELF.contains(&word);
    }
    let Some(end) = words.next().filter(|word| matches!(*word, "withdrawn" | "retracted" | "rescinded")) else {
        return false;
    };
    let behind = text.split_once(end).map_or("", |(_, behind)| behind);
    // A mark before a title, as "[Withdrawn] ...", or an explanation behind a colon.
    let stands_alone = !behind.starts_with(|c: char| c.is_alphanumeric() || c == ' ') || behind.starts_with(" -");
    let says_why = matches!(words.peek(), None | Some(&("by" | "on" | "as" | "because" | "since")));
    names_itself
        || stands_alone
        || says_why
        || words.find(|word| !AROUND.contains(word)).is_some_and(|word| ITSELF.contains(&word))
}

/// Adds a reference of the document or of a vulnerability.
fn external(found: &mut Finding, reference: &Fields<'_>) {
    if let Some(url) = reference.text("url") {
        let source = reference.text("summary").map(|summary| summary.into_owned());
        found.reference(Reference { source, url: Some(url.into_owned()), ..Reference::default() });
    }
}
