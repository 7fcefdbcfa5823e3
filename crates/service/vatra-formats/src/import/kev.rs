//! Importer for CISA's Known Exploited Vulnerabilities catalogue (schema: the `cisagov/kev-data` repository).
//!
//! Each entry becomes an alert of kind `vulnerability`. The severity is `severe` if ransomware is known to exploit the
//! vulnerability, and `moderate` otherwise. The label is always TLP:CLEAR, because the catalogue is public. `effective`
//! is the date on which the entry was added. The due date binds only US agencies, so it goes into the instruction and
//! not into `expires`.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Reference;
use vatra_schema::enums::{Action, AlertKind, Severity, Tlp};

use crate::import::builder::DraftBuilder;
use crate::import::json::{Fields, Items, number};
use crate::import::text::{excerpt, push_paragraph};
use crate::import::{
    Catalogue, FormatReader, ImportDefaults, ImportProblem, Imported, ItemLocation, timestamps,
};

/// Prefix of the external ID of every entry.
const PREFIX: &str = "kev:";

/// Reader that yields one item per catalogue entry.
pub(crate) struct Reader<'a> {
    entries: std::iter::Enumerate<std::vec::IntoIter<&'a RawValue>>,
    /// File-level problem, yielded after the last entry.
    trailing_problem: Option<Imported>,
    released: Option<WallMs>,
    /// Whether the file is the complete catalogue and every entry read so far has a valid CVE ID.
    is_complete: bool,
    defaults: &'a ImportDefaults,
}

/// Returns a reader for a catalogue or a bare array of entries.
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Reader<'a> {
    let document = Items::from_document(bytes, "vulnerabilities");
    let end_location = ItemLocation::Item(document.items.len() + 1);
    let end = document
        .problem("vulnerabilities")
        .map(|problem| Imported::rejected(end_location, problem));
    let version = document
        .head("catalogVersion")
        .and_then(|version| timestamps::parse(&version.replace('.', "-")));
    let released = document
        .head("dateReleased")
        .and_then(timestamps::parse)
        .or(version);

    // An extract has fewer entries than `count`, or no catalogue metadata at all.
    let count = document
        .head("count")
        .and_then(number)
        .and_then(|count| usize::try_from(count).ok());
    let is_catalogue = document.head("catalogVersion").is_some() || released.is_some();
    let is_complete =
        is_catalogue && end.is_none() && count.is_none_or(|count| count == document.items.len());
    Reader {
        entries: document.items.into_iter().enumerate(),
        trailing_problem: end,
        released,
        is_complete,
        defaults,
    }
}

impl FormatReader for Reader<'_> {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        let Some((index, item)) = self.entries.next() else {
            return self.trailing_problem.take();
        };

        let location = ItemLocation::Item(index + 1);
        Some(match parse_entry(item) {
            Ok((entry, cve)) => {
                let external_id = format!("{PREFIX}{cve}");
                let builder = build(&entry, &cve, &external_id);
                Imported {
                    source_modified: self.released,
                    ..Imported::built(location, external_id, Ok(builder), self.defaults, skipped)
                }
            }
            Err(problem) => {
                self.is_complete = false;
                Imported::rejected(location, problem)
            }
        })
    }

    fn catalogue(&self) -> Option<Catalogue> {
        self.is_complete.then_some(Catalogue {
            prefix: PREFIX,
            released: self.released,
        })
    }
}

/// Parses an entry and returns it with its upper-case CVE ID.
fn parse_entry(item: &RawValue) -> Result<(Fields<'_>, String), ImportProblem> {
    let entry = Fields::read(item)?;
    let cve = entry
        .text("cveID")
        .ok_or_else(|| ImportProblem::new("cveID", "is missing"))?
        .to_ascii_uppercase();
    match is_cve(&cve) {
        true => Ok((entry, cve)),
        false => Err(ImportProblem::new(
            "cveID",
            format!("is not a valid CVE ID: {:?}", excerpt(&cve)),
        )),
    }
}

/// Returns whether `text` is a CVE ID such as `CVE-2026-12345`.
fn is_cve(text: &str) -> bool {
    let digits = |text: &str, min: usize, max: usize| {
        (min..=max).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
    };
    let parts: Vec<&str> = text.split('-').collect();
    matches!(parts[..], ["CVE", year, number] if digits(year, 4, 4) && digits(number, 4, 19))
}

fn build(entry: &Fields<'_>, cve: &str, external_id: &str) -> DraftBuilder {
    let is_ransomware = entry
        .text("knownRansomwareCampaignUse")
        .is_some_and(|use_| use_.eq_ignore_ascii_case("known"));
    let severity = if is_ransomware {
        Severity::Severe
    } else {
        Severity::Moderate
    };
    let mut builder =
        DraftBuilder::new(external_id, AlertKind::Vulnerability, severity, Tlp::Clear);
    builder.set_title(&title(entry, cve));
    push_paragraph(
        &mut builder.body,
        &entry.text("shortDescription").unwrap_or_default(),
    );

    if is_ransomware {
        push_paragraph(
            &mut builder.body,
            "Known to be used in ransomware campaigns.",
        );
    }

    push_paragraph(
        &mut builder.instruction,
        &entry.text("requiredAction").unwrap_or_default(),
    );

    if let Some(due) = entry.text("dueDate") {
        push_paragraph(
            &mut builder.instruction,
            &format!("Due date set by CISA for US federal agencies: {due}."),
        );
    }

    builder.actions.insert(Action::Patch);
    builder.effective = entry.time("dateAdded");
    if let (None, Some(text)) = (builder.effective, entry.text("dateAdded")) {
        builder.add_note(&format!(
            "It was listed with an invalid date: {}",
            excerpt(&text)
        ));
    }

    builder.add_vulnerability(cve);
    for cwe in entry.texts("cwes") {
        builder.add_classification(&format!("cwe:{cwe}"));
    }

    add_notes(&mut builder, &entry.text("notes").unwrap_or_default(), cve);
    builder
}

/// Builds the title from the CVE ID, vendor, product and vulnerability name, without repeating the vendor or product.
fn title(entry: &Fields<'_>, cve: &str) -> String {
    let text = |key| entry.text(key).unwrap_or_default();
    let vendor = text("vendorProject");
    let product = text("product");

    let name = text("vulnerabilityName");
    let affected = if product.starts_with(&*vendor) {
        product.into_owned()
    } else {
        format!("{vendor} {product}")
    };
    match (affected.trim(), &*name) {
        ("", "") => cve.to_owned(),
        (affected, "") => format!("{cve}: {affected}"),
        (affected, name) if name.starts_with(affected) => format!("{cve}: {name}"),
        (affected, name) => format!("{cve}: {affected}: {name}"),
    }
}

/// Splits the `notes` field into references and body text. The field consists of URLs separated by spaces and
/// semicolons, sometimes mixed with prose.
fn add_notes(builder: &mut DraftBuilder, notes: &str, cve: &str) {
    let mut prose = String::new();
    for word in notes.split_whitespace() {
        let address = word.trim_matches(['(', ')', ';', ',', '.']);
        if address.starts_with("https://") || address.starts_with("http://") {
            let nvd = address.contains("nvd.nist.gov/vuln/detail/");
            builder.add_reference(Reference {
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

    push_paragraph(&mut builder.body, &prose);
}
