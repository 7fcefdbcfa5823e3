//! CISA's catalogue of known exploited vulnerabilities (schema in its repository `cisagov/kev-data`).
//!
//! One entry is one alert of kind `vulnerability`: `severe` when ransomware is known to use it, else
//! `moderate`; always TLP:CLEAR, as the catalogue is public. `effective` is the day it was listed; the due
//! date binds US agencies only and therefore stands in the instruction, not in `expires`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use vatra_model::WallMs;
use vatra_model::schema::alert_elements::Reference;
use vatra_model::schema::enums::{Action, AlertKind, Severity, Tlp};

use crate::import::builder::Finding;
use crate::import::json::{Fields, Items, number};
use crate::import::text::{paragraph, shown};
use crate::import::{Catalogue, ImportDefaults, ImportProblem, Imported, ItemLocation, Source, timestamps};

/// What the external ids of entries begin with.
const PREFIX: &str = "kev:";

/// A catalogue, read entry by entry.
pub(crate) struct Reader<'a> {
    entries: std::iter::Enumerate<std::vec::IntoIter<&'a RawValue>>,
    /// What is wrong with the file, said after its entries.
    end: Option<Imported>,
    released: Option<WallMs>,
    /// Whether the file is the whole catalogue, and no entry of it hides its id.
    is_whole: bool,
    defaults: &'a ImportDefaults,
}

/// The entries of a catalogue, or of a list of entries.
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Reader<'a> {
    let document = Items::of_document(bytes, "vulnerabilities");
    let place_after = ItemLocation::Item(document.items.len() + 1);
    let end = document.problem("vulnerabilities").map(|problem| Imported::refused(place_after, problem));
    let version = document.head("catalogVersion").and_then(|version| timestamps::read(&version.replace('.', "-")));
    let released = document.head("dateReleased").and_then(timestamps::read).or(version);
    // An extract has fewer entries than the catalogue counts, or no head at all.
    let count = document.head("count").and_then(number).and_then(|count| usize::try_from(count).ok());
    let is_catalogue = document.head("catalogVersion").is_some() || released.is_some();
    let is_whole = is_catalogue && end.is_none() && count.is_none_or(|count| count == document.items.len());
    Reader { entries: document.items.into_iter().enumerate(), end, released, is_whole, defaults }
}

impl Source for Reader<'_> {
    fn next_item(&mut self, _: &mut BTreeMap<String, usize>) -> Option<Imported> {
        let Some((index, item)) = self.entries.next() else { return self.end.take() };
        let place = ItemLocation::Item(index + 1);
        Some(match entry(item) {
            Ok((entry, cve)) => {
                let external_id = format!("{PREFIX}{cve}");
                let result = finding(&entry, &cve, &external_id).finish(self.defaults);
                Imported::new(place, external_id, self.released, result)
            }
            Err(problem) => {
                self.is_whole = false;
                Imported::refused(place, problem)
            }
        })
    }

    fn catalogue(&self) -> Option<Catalogue> {
        self.is_whole.then_some(Catalogue { prefix: PREFIX, released: self.released })
    }
}

/// An entry and its CVE number.
fn entry(item: &RawValue) -> Result<(Fields<'_>, String), ImportProblem> {
    let entry = Fields::read(item)?;
    let cve = entry.text("cveID").ok_or_else(|| ImportProblem::new("cveID", "is missing"))?.to_ascii_uppercase();
    match is_cve(&cve) {
        true => Ok((entry, cve)),
        false => Err(ImportProblem::new("cveID", format!("is not a CVE number: {:?}", shown(&cve)))),
    }
}

/// Whether a text is a CVE number such as `CVE-2026-12345`.
fn is_cve(text: &str) -> bool {
    let digits = |text: &str, least: usize, most: usize| {
        (least..=most).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
    };
    let parts: Vec<&str> = text.split('-').collect();
    matches!(parts[..], ["CVE", year, number] if digits(year, 4, 4) && digits(number, 4, 19))
}

fn finding(entry: &Fields<'_>, cve: &str, external_id: &str) -> Finding {
    let known = entry.text("knownRansomwareCampaignUse").is_some_and(|use_| use_.eq_ignore_ascii_case("known"));
    let severity = if known { Severity::Severe } else { Severity::Moderate };
    let mut found = Finding::new(external_id, AlertKind::Vulnerability, severity, Tlp::Clear);
    found.title(&title(entry, cve));
    paragraph(&mut found.body, &entry.text("shortDescription").unwrap_or_default());
    if known {
        paragraph(&mut found.body, "Known to be used in ransomware campaigns.");
    }
    paragraph(&mut found.instruction, &entry.text("requiredAction").unwrap_or_default());
    if let Some(due) = entry.text("dueDate") {
        paragraph(&mut found.instruction, &format!("Due date set by CISA for US federal agencies: {due}."));
    }
    found.actions.insert(Action::Patch);
    found.effective = entry.time("dateAdded");
    if let (None, Some(text)) = (found.effective, entry.text("dateAdded")) {
        found.note(&format!("It was listed on a day that cannot be read: {}", shown(&text)));
    }
    found.vulnerability(cve);
    for cwe in entry.texts("cwes") {
        found.classify(&format!("cwe:{cwe}"));
    }
    notes(&mut found, &entry.text("notes").unwrap_or_default(), cve);
    found
}

/// Vendor and product, unless the name repeats them anyway.
fn title(entry: &Fields<'_>, cve: &str) -> String {
    let text = |key| entry.text(key).unwrap_or_default();
    let (vendor, product, name) = (text("vendorProject"), text("product"), text("vulnerabilityName"));
    let thing = if product.starts_with(&*vendor) { product.into_owned() } else { format!("{vendor} {product}") };
    match (thing.trim(), &*name) {
        ("", "") => cve.to_owned(),
        (thing, "") => format!("{cve}: {thing}"),
        (thing, name) if name.starts_with(thing) => format!("{cve}: {name}"),
        (thing, name) => format!("{cve}: {thing}: {name}"),
    }
}

/// The notes are addresses with spaces and semicolons between them, sometimes with prose around.
fn notes(found: &mut Finding, notes: &str, cve: &str) {
    let mut prose = String::new();
    for word in notes.split_whitespace() {
        let address = word.trim_matches(['(', ')', ';', ',', '.']);
        if address.starts_with("https://") || address.starts_with("http://") {
            let nvd = address.contains("nvd.nist.gov/vuln/detail/");
            found.reference(Reference {
                source: Some(if nvd { "NVD" } else { "CISA KEV" }.to_owned()),
                url: Some(address.to_owned()),
                id: nvd.then(|| cve.to_owned()),
                hash: None,
            });
        } else if word != ";" {
            prose.push_str(word);
            prose.push(' ');
        }
    }
    paragraph(&mut found.body, &prose);
}
