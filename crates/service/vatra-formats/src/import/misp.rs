//! Importer for events in the MISP core format (draft 20).
//!
//! Each event becomes one alert:
//! - `info` is the title. `threat_level_id` 1, 2, 3 and 4 map to severe, moderate, minor and unknown.
//! - Event reports, comments and text attributes form the body. Notes and opinions form the timeline.
//! - Attributes of the event and of its objects become indicators, references (`link`) and vulnerabilities.
//! - Tags other than labels, and galaxy clusters, become classification codes.
//! - `onset` is the earliest `first_seen`, or else `date`. `effective` is `publish_timestamp`, or else `timestamp`.
//!
//! Deleted attributes and reports are ignored. An event distributed to one organisation or a sharing group
//! (`distribution` 0 or 4) is treated as at least TLP:AMBER+STRICT, regardless of its tags. An attribute that is more
//! restricted than its alert is omitted and counted. An attribute that holds a TLP label, as in IntelMQ's feed, labels
//! the object or event that contains it.
//!
//! Like MISP's own synchronisation, the importer does not pass on local tags or unpublished events.
//!
//! Attributes and objects in a search response are grouped by event. They are only a selection, so they produce an
//! alert separate from that of the complete event.

mod attributes;
mod entries;
mod intelmq;
mod returned;
mod tags;

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Reference;
use vatra_schema::enums::{AlertKind, Handling, Severity, Tlp};

use crate::import::builder::DraftBuilder;
use crate::import::headings::{EXCERPT, IMPORTED_FROM};
use crate::import::json::{Fields, Items, elements, parse_object, scalar};
use crate::import::label::{self, Label};
use crate::import::misp::attributes::EventTopic;
use crate::import::misp::entries::{Entry, Event};
use crate::import::misp::tags::Tags;
use crate::import::text::{excerpt, push_paragraph};
use crate::import::{
    FormatReader, ImportDefaults, ImportProblem, Imported, ItemLocation, OWN_ALERT, ProblemCause,
    count, handling,
};

/// Key under which local tags are counted in [`crate::Importer::skipped`].
const LOCAL_TAG: &str = "local tag";

/// Returns a reader for a single event, an array of events, or a search response (`response`).
pub(crate) fn read<'a>(bytes: &'a [u8], defaults: &'a ImportDefaults) -> Reader<'a> {
    let document = Items::from_list_or_single(bytes, "response");
    let end_location = ItemLocation::Item(document.items.len() + 1);
    let end = document
        .problem("response")
        .map(|problem| Imported::rejected(end_location, problem));
    Reader {
        entries: entries::group(&document.items).into_iter(),
        trailing_problem: end,
        defaults,
    }
}

/// Reader that yields one item per MISP event.
pub(crate) struct Reader<'a> {
    entries: std::vec::IntoIter<(ItemLocation, Entry<'a>)>,
    /// File-level problem, yielded after the last event.
    trailing_problem: Option<Imported>,
    defaults: &'a ImportDefaults,
}

impl FormatReader for Reader<'_> {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        loop {
            let Some((location, entry)) = self.entries.next() else {
                return self.trailing_problem.take();
            };
            let event = match entry.into_event() {
                Ok(event) => event,
                Err(problem) => return Some(Imported::rejected(location, problem)),
            };

            if !returned::is_own(&event, self.defaults) {
                return Some(import_event(location, &event, self.defaults, skipped));
            }
            count(skipped, OWN_ALERT, 1);
        }
    }
}

/// Converts an event to a draft, a withdrawal or a problem.
fn import_event(
    location: ItemLocation,
    event: &Event<'_>,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> Imported {
    let external_id = match event_id(event) {
        Ok(id) => id,
        Err(problem) => return Imported::rejected(location, problem),
    };

    if !defaults.include_unpublished && event.is_unpublished() {
        // Attaching a stricter label unpublishes an event, whose earlier version may have been imported.
        let (label, level) = match decide_label(event, &event.tags(), defaults) {
            Ok((decision, _)) => (decision.tlp, decision.level),
            Err(problem) if problem.cause == ProblemCause::Unlabelled => (Tlp::Clear, None),
            Err(problem) => (Tlp::Red, problem.level),
        };
        let problem = ImportProblem::new(
            "published",
            "the event has not been published at its source",
        )
        .caused_by(ProblemCause::Unpublished(label))
        .with_remedy(
            "publish the event in MISP, or use --include-unpublished if its author agrees",
        );
        let problem = ImportProblem { level, ..problem };
        return Imported::new(location, external_id, event.modified(), Err(problem));
    }
    if event.tags().vatra_value("status") == Some("cancelled") {
        return Imported::withdrawn(location, external_id, event.modified(), None);
    }

    let builder = build(event, &external_id, defaults, skipped);
    Imported {
        source_modified: event.modified(),
        ..Imported::built(location, external_id, builder, defaults, skipped)
    }
}

/// Returns the external ID of an event, with the suffix `/selection` for search results.
fn event_id(event: &Event<'_>) -> Result<String, ImportProblem> {
    let Some(uuid) = event.fields.text("uuid") else {
        return Err(ImportProblem::new("uuid", "is missing: not a MISP event"));
    };

    let uuid = uuid.to_ascii_lowercase();
    if !is_uuid(&uuid) {
        return Err(ImportProblem::new(
            "uuid",
            format!("is not a UUID: {:?}", excerpt(&uuid)),
        ));
    }

    Ok(format!(
        "misp:{uuid}{}",
        if event.is_selection { "/selection" } else { "" }
    ))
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

    let (decision, open_minimum) = decide_label(event, &tags, defaults)?;
    let severity = tags
        .vatra_value("severity")
        .and_then(Severity::find)
        .unwrap_or_else(|| severity(event));
    let kind = tags.kind.unwrap_or(AlertKind::Threat);
    let mut builder = DraftBuilder::new(external_id, kind, severity, decision.tlp);
    builder.level = decision.level;
    builder.raise_tlp(open_minimum.unwrap_or(decision.tlp));
    count(skipped, LOCAL_TAG, Tags::parse(&event.fields).local.len());

    let uuid = event
        .fields
        .text("uuid")
        .unwrap_or_default()
        .to_ascii_lowercase();
    let title = event
        .fields
        .text("info")
        .unwrap_or_else(|| format!("MISP event {uuid}").into());
    builder.set_title(&title);
    if let Some(note) = &decision.note {
        builder.add_note(note);
    }
    builder.is_partial = event.is_partial();
    apply_tags(&mut builder, &tags);
    builder
        .handling
        .extend(handling::find_in_properties(&event.fields));

    builder.effective = event
        .fields
        .time("publish_timestamp")
        .or_else(|| event.fields.time("timestamp"));
    builder.onset = event.fields.time("date");
    add_reports(&mut builder, event, defaults, skipped);
    add_analyst_notes(&mut builder, event, defaults, skipped);
    let contents = attributes::read(&mut builder, event, defaults, skipped);
    if tags.kind.is_none() && contents == EventTopic::Vulnerabilities {
        builder.kind = AlertKind::Vulnerability;
    }
    add_provenance(&mut builder, event, &uuid);
    Ok(builder)
}

/// Decides the label of an event.
///
/// Also returns the TLP level of its open event-wide labels, if any. It can raise the label, but cannot permit sharing.
fn decide_label(
    event: &Event<'_>,
    tags: &Tags,
    defaults: &ImportDefaults,
) -> Result<(label::Decision, Option<Tlp>), ImportProblem> {
    let mut label = tags.label.clone().without_accepted(defaults);
    label.is_restricted |= has_restricted_distribution(&event.fields);
    let is_for_community = is_kept_in_community(&event.fields, defaults);
    label.is_restricted |= is_for_community;

    // These restrictions apply to the whole event, but an open label among them does not permit sharing it.
    let mut minimum = attributes::record_label(&event.attributes);
    minimum.merge(Label::from_tlp_properties(&event.fields));
    minimum.merge(tags.local_label.clone());
    let mut open_minimum = None;
    if minimum.is_open() {
        open_minimum = minimum.tlp;
    } else {
        label.merge(minimum);
    }

    match label.decide("Tag", defaults) {
        Ok(decision) => Ok((decision, open_minimum)),
        Err(problem) if is_for_community => Err(ImportProblem {
            field: "distribution".to_owned(),
            detail: "the event is for \"this community only\"".to_owned(),
            ..problem.with_remedy(
                "use --include-community if that community has agreed to sharing with all members",
            )
        }),
        Err(problem) if problem.cause == ProblemCause::Unlabelled && event.is_selection => {
            let detail = format!(
                "{}; attribute search results do not include event tags",
                problem.detail
            );
            Err(ImportProblem { detail, ..problem })
        }
        Err(problem) => Err(problem),
    }
}

/// Copies the confidence, sectors, handling and classification from the event's tags to the draft.
fn apply_tags(builder: &mut DraftBuilder, tags: &Tags) {
    builder.confidence = tags.confidence;
    builder.sectors.clone_from(&tags.sectors);
    builder.handling.clone_from(&tags.handling);
    for code in &tags.classification {
        builder.add_classification(code);
    }
}

fn severity(event: &Event<'_>) -> Severity {
    match event.fields.number("threat_level_id") {
        Some(1) => Severity::Severe,
        Some(2) => Severity::Moderate,
        Some(3) => Severity::Minor,
        _ => Severity::Unknown,
    }
}

fn add_reports(
    builder: &mut DraftBuilder,
    event: &Event<'_>,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) {
    let mut restricted = 0;
    let mut unreadable = 0;
    for report in elements(event.fields.get("EventReport")).0 {
        let Some(report) = parse_object(report) else {
            unreadable += 1;
            continue;
        };
        if report.is_true("deleted") {
            continue;
        }

        let label = part_label(&report, defaults, skipped);
        if !admit(builder, &label, defaults) {
            let content = report.text("content").unwrap_or_default();
            builder.withheld.add(&content, &label);
            restricted += 1;
            continue;
        }

        builder.restrict(&part_handling(&report));
        if let Some(content) = report.text("content") {
            if let Some(name) = report.text("name") {
                push_paragraph(&mut builder.body, &format!("# {name}"));
            }
            push_paragraph(&mut builder.body, &content);
        }
    }

    builder.add_count_note(
        restricted,
        "event reports with a stricter distribution were left out.",
    );
    builder.add_count_note(unreadable, "event reports could not be read.");
}

/// Adds the analysts' notes and opinions on the event to the timeline.
fn add_analyst_notes(
    builder: &mut DraftBuilder,
    event: &Event<'_>,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) {
    let notes = event
        .fields
        .objects("Note")
        .into_iter()
        .map(|note| (note.text("note").unwrap_or_default(), note));
    let opinions = event.fields.objects("Opinion").into_iter().map(|opinion| {
        let value = opinion.text("opinion");
        let comment = opinion.text("comment");
        let text = format!(
            "Opinion, 0 to 100: {}. {}",
            value.unwrap_or_default(),
            comment.unwrap_or_default()
        );
        (text.into(), opinion)
    });

    let mut omitted = 0;
    for (text, remark) in notes.chain(opinions) {
        let Some(at) = remark.time("created").or_else(|| remark.time("modified")) else {
            omitted += 1;
            continue;
        };

        let label = part_label(&remark, defaults, skipped);
        if !admit(builder, &label, defaults) {
            builder.withheld.add(&text, &label);
            omitted += 1;
            continue;
        }

        builder.restrict(&part_handling(&remark));
        builder.add_timeline_entry(at, remark.text("authors").as_deref(), &text);
    }

    builder.add_count_note(
        omitted,
        "notes without a time or with a stricter distribution were left out.",
    );
}

fn add_provenance(builder: &mut DraftBuilder, event: &Event<'_>, uuid: &str) {
    builder.add_reference(Reference {
        source: Some("MISP".to_owned()),
        id: Some(uuid.to_owned()),
        ..Reference::default()
    });

    let org = event
        .fields
        .object("Orgc")
        .text("name")
        .map(|name| format!(" of {name}"))
        .unwrap_or_default();
    match event.is_selection {
        true => builder.add_note(&format!("{EXCERPT}{uuid}{org}, which may contain more.")),
        false => builder.add_note(&format!("{IMPORTED_FROM}MISP event {uuid}{org}.")),
    }

    if let Some(extended) = event.fields.text("extends_uuid") {
        builder.add_note(&format!("It extends MISP event {extended}."));
    }
}

/// Returns the earlier of two optional timestamps, or the only one that is present.
fn earlier(a: Option<WallMs>, b: Option<WallMs>) -> Option<WallMs> {
    a.into_iter().chain(b).min()
}

/// Returns the restrictions of a part of an event, derived from its tags, distribution and comment. Counts the part's
/// local tags in `skipped`.
fn part_label(
    part: &Fields<'_>,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> Label {
    let Tags {
        label,
        local_label,
        local,
        ..
    } = Tags::parse(part);
    let mut label = label.without_accepted(defaults);

    count(skipped, LOCAL_TAG, local.len());
    label.merge(local_label);
    label.merge(Label::from_tlp_properties(part));
    label.merge(Label::from_tlp(
        part.text("comment")
            .and_then(|comment| label::parse_tlp_text(&comment)),
    ));
    label.is_restricted |=
        has_restricted_distribution(part) || is_kept_in_community(part, defaults);
    label
}

/// Returns the handling restrictions of a part of an event, from its tags, properties and comment.
fn part_handling(part: &Fields<'_>) -> BTreeSet<Handling> {
    let mut rules = Tags::parse(part).handling;
    rules.extend(handling::find_in_properties(part));
    if let Some(comment) = part.text("comment") {
        rules.extend(handling::find_in_text(&comment));
    }

    rules
}

/// Returns whether the draft may include a part with this label. If so, raises a TLP:CLEAR draft to the label of a
/// TLP:GREEN part.
fn admit(builder: &mut DraftBuilder, label: &Label, defaults: &ImportDefaults) -> bool {
    let is_admitted = label.allows_inclusion(defaults) || label.is_covered_by(builder.tlp());
    if is_admitted && label.tlp == Some(Tlp::Green) {
        builder.raise_tlp(Tlp::Green);
    }
    is_admitted
}

/// Returns whether an event or part is restricted to its own organisation (distribution 0) or a sharing group (4). An
/// unrecognised distribution also counts as restricted.
fn has_restricted_distribution(part: &Fields<'_>) -> bool {
    let mut distributions = part
        .all("distribution")
        .filter(|value| value.get() != "\"\"")
        .peekable();
    if distributions.peek().is_none() {
        return part
            .get("SharingGroup")
            .is_some_and(|group| group.get() != "[]")
            || part.number("sharing_group_id").is_some_and(|id| id != 0);
    }

    distributions.any(|value| {
        !matches!(
            scalar(value).and_then(|text| crate::import::json::number(&text)),
            Some(1..=3 | 5)
        )
    })
}

/// Returns whether an event or part is for "this community only" (distribution 1), which MISP does not pass on.
fn is_kept_in_community(part: &Fields<'_>, defaults: &ImportDefaults) -> bool {
    let mut levels = part.all("distribution").filter_map(scalar);
    !defaults.include_community && levels.any(|text| crate::import::json::number(&text) == Some(1))
}
