//! MISP core format (draft-20): events and what is in them.
//!
//! One event is one alert. `info` is its title, `threat_level_id` 1, 2, 3, 4 its severity severe, moderate,
//! minor, unknown; event reports, comments and texts are its body; attributes, its own and its objects', are
//! indicators, references (`link`) and vulnerabilities; all other tags and galaxy clusters are classification;
//! notes and opinions are its timeline. `date` is the onset (or the earliest `first_seen`), and
//! `publish_timestamp` (else `timestamp`) says since when it counts. Deleted attributes and reports are passed
//! over. An event that is meant for one organisation or a sharing group (`distribution` 0 or 4) is as
//! restricted as AMBER+STRICT, whatever its tags say; an attribute that is more restricted than its event may
//! be is left out and counted.
//!
//! The attributes and objects that a search found are grouped by event. They are a selection, so they make an
//! alert of their own beside that of the whole event.

mod attributes;
mod entries;
mod tags;

use std::collections::BTreeMap;

use vatra_model::WallMs;
use vatra_model::schema::alert_elements::Reference;
use vatra_model::schema::enums::{AlertKind, Severity};

use crate::ImportedItem;
use crate::import::builder::DraftBuilder;
use crate::import::json::{Fields, Items, elements, parse_object, scalar};
use crate::import::label::Label;
use crate::import::misp::attributes::EventTopic;
use crate::import::misp::entries::{Entry, Event};
use crate::import::misp::tags::Tags;
use crate::import::text::{excerpt, push_paragraph};
use crate::import::{FormatReader, ImportDefaults, ImportProblem, Imported, ItemLocation, ProblemCause};

/// The events of a file: one event, a list of them, or the answer of a search (`response`).
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Reader<'a> {
    let document = Items::from_list_or_single(bytes, "response");
    let end_location = ItemLocation::Item(document.items.len() + 1);
    let end = document.problem("response").map(|problem| Imported::rejected(end_location, problem));
    Reader { entries: entries::group(&document.items).into_iter(), trailing_problem: end, defaults }
}

/// A file of events, read one by one.
pub(crate) struct Reader<'a> {
    entries: std::vec::IntoIter<(ItemLocation, Entry<'a>)>,
    /// What is wrong with the file, said after its events.
    trailing_problem: Option<Imported>,
    defaults: &'a ImportDefaults,
}

impl FormatReader for Reader<'_> {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        let Some((location, entry)) = self.entries.next() else { return self.trailing_problem.take() };
        Some(match entry.into_event().and_then(|event| Ok((event_id(&event)?, event))) {
            Ok((external_id, event)) if event.tags().vatra_value("status") == Some("cancelled") => Imported {
                location,
                external_id,
                source_modified: event.modified(),
                result: Ok(ImportedItem::Withdrawn { reason: None }),
            },
            Ok((external_id, event)) => {
                let result = build(&event, &external_id, self.defaults, skipped);
                let result = result.and_then(|builder| builder.finish(self.defaults));
                Imported::new(location, external_id, event.modified(), result)
            }
            Err(problem) => Imported::rejected(location, problem),
        })
    }
}

/// The external id of an event, or of what a search selected from it.
fn event_id(event: &Event<'_>) -> Result<String, ImportProblem> {
    let Some(uuid) = event.fields.text("uuid") else {
        return Err(ImportProblem::new("uuid", "is missing: not a MISP event"));
    };
    let uuid = uuid.to_ascii_lowercase();
    if !is_uuid(&uuid) {
        return Err(ImportProblem::new("uuid", format!("is not a UUID: {:?}", excerpt(&uuid))));
    }
    Ok(format!("misp:{uuid}{}", if event.is_selection { "/selection" } else { "" }))
}

pub(crate) fn is_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}

fn build(
    event: &Event<'_>,
    external_id: &str,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> Result<DraftBuilder, ImportProblem> {
    let tags = event.tags();
    if let Some(exercise) = &tags.exercise {
        let detail = format!("the event belongs to an exercise: {}", excerpt(exercise));
        return Err(ImportProblem::new("Tag", detail).caused_by(ProblemCause::Exercise));
    }
    let mut label = tags.label.clone();
    label.is_restricted |= has_restricted_distribution(&event.fields);
    let decision = label.decide("Tag", defaults).map_err(|problem| match problem.cause {
        ProblemCause::Unlabelled if event.is_selection => {
            let detail = format!("{}; attribute search results do not include event tags", problem.detail);
            ImportProblem { detail, ..problem }
        }
        _ => problem,
    })?;
    let severity = tags.vatra_value("severity").and_then(Severity::find).unwrap_or_else(|| severity(event));
    let mut builder = DraftBuilder::new(external_id, tags.kind.unwrap_or(AlertKind::Threat), severity, decision.tlp);
    let uuid = event.fields.text("uuid").unwrap_or_default().to_ascii_lowercase();
    builder
        .set_title(&event.fields.text("info").map_or_else(|| format!("MISP event {uuid}"), |info| info.into_owned()));
    if let Some(note) = &decision.note {
        builder.add_note(note);
    }
    builder.is_partial = event.is_selection;
    builder.confidence = tags.confidence;
    builder.sectors.clone_from(&tags.sectors);
    builder.handling.clone_from(&tags.handling);
    for code in &tags.classification {
        builder.add_classification(code);
    }
    builder.effective = event.fields.time("publish_timestamp").or_else(|| event.fields.time("timestamp"));
    builder.onset = event.fields.time("date");
    add_reports(&mut builder, event, defaults);
    add_analyst_notes(&mut builder, event, defaults);
    let contents = attributes::read(&mut builder, event, defaults, skipped);
    if tags.kind.is_none() && contents == EventTopic::Vulnerabilities {
        builder.kind = AlertKind::Vulnerability;
    }
    add_provenance(&mut builder, event, &uuid);
    Ok(builder)
}

fn severity(event: &Event<'_>) -> Severity {
    match event.fields.number("threat_level_id") {
        Some(1) => Severity::Severe,
        Some(2) => Severity::Moderate,
        Some(3) => Severity::Minor,
        _ => Severity::Unknown,
    }
}

fn add_reports(builder: &mut DraftBuilder, event: &Event<'_>, defaults: &ImportDefaults) {
    let (mut restricted, mut unreadable) = (0, 0);
    for report in elements(event.fields.get("EventReport")).0 {
        let Some(report) = parse_object(report) else {
            unreadable += 1;
            continue;
        };
        if report.is_true("deleted") {
            continue;
        }
        let label = part_label(&report);
        if !label.allows_inclusion(defaults) && !label.is_covered_by(builder.tlp()) {
            restricted += 1;
            continue;
        }
        if let Some(content) = report.text("content") {
            if let Some(name) = report.text("name") {
                push_paragraph(&mut builder.body, &format!("# {name}"));
            }
            push_paragraph(&mut builder.body, &content);
        }
    }
    builder.add_count_note(restricted, "event reports with a stricter distribution were left out.");
    builder.add_count_note(unreadable, "event reports could not be read.");
}

/// What analysts noted about the event stands in its timeline.
fn add_analyst_notes(builder: &mut DraftBuilder, event: &Event<'_>, defaults: &ImportDefaults) {
    let notes = event.fields.objects("Note").into_iter().map(|note| (note.text("note").unwrap_or_default(), note));
    let opinions = event.fields.objects("Opinion").into_iter().map(|opinion| {
        let (value, comment) = (opinion.text("opinion"), opinion.text("comment"));
        let text = format!("Opinion, 0 to 100: {}. {}", value.unwrap_or_default(), comment.unwrap_or_default());
        (text.into(), opinion)
    });
    let mut omitted = 0;
    for (text, remark) in notes.chain(opinions) {
        match remark.time("created").or_else(|| remark.time("modified")) {
            Some(at) if part_label(&remark).allows_inclusion(defaults) => {
                builder.add_timeline_entry(at, remark.text("authors").as_deref(), &text);
            }
            _ => omitted += 1,
        }
    }
    builder.add_count_note(omitted, "notes without a time or with a stricter distribution were left out.");
}

fn add_provenance(builder: &mut DraftBuilder, event: &Event<'_>, uuid: &str) {
    builder.add_reference(Reference {
        source: Some("MISP".to_owned()),
        id: Some(uuid.to_owned()),
        ..Reference::default()
    });
    let org = event.fields.object("Orgc").text("name").map(|name| format!(" of {name}")).unwrap_or_default();
    match event.is_selection {
        true => builder.add_note(&format!("A selection of MISP event {uuid}{org}, which may say more.")),
        false => builder.add_note(&format!("Imported from MISP event {uuid}{org}.")),
    }
    if let Some(extended) = event.fields.text("extends_uuid") {
        builder.add_note(&format!("It extends MISP event {extended}."));
    }
}

/// The earlier of two times that may be missing.
fn earlier(a: Option<WallMs>, b: Option<WallMs>) -> Option<WallMs> {
    a.into_iter().chain(b).min()
}

/// The label of a part of an event: its tags and its distribution.
fn part_label(part: &Fields<'_>) -> Label {
    let mut label = Tags::parse(part).label;
    label.is_restricted |= has_restricted_distribution(part);
    label
}

/// Whether an event or a part of it is for its own organisation (distribution 0) or a sharing group (4) only.
/// A distribution that is not known may be as narrow.
fn has_restricted_distribution(part: &Fields<'_>) -> bool {
    let mut distributions = part.all("distribution").filter(|value| value.get() != "\"\"").peekable();
    if distributions.peek().is_none() {
        return part.get("SharingGroup").is_some_and(|group| group.get() != "[]")
            || part.number("sharing_group_id").is_some_and(|id| id != 0);
    }
    distributions
        .any(|value| !matches!(scalar(value).and_then(|text| crate::import::json::number(&text)), Some(1..=3 | 5)))
}
