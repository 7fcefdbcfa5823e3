//! Projection of an alert's cells to its view.

use std::collections::BTreeMap;

use vatra_protocol::{Class, MemberCode, RecordId};
use vatra_schema::alert_elements::Translation;
use vatra_schema::change::{HANDLING, SEVERITY, Value};
use vatra_schema::check;
use vatra_schema::enums::{
    Action, AlertKind, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency,
};
use vatra_schema::exercise::TITLE_PREFIX;
use vatra_schema::fields::{BODY_BYTES_MAX, CONFIDENCE_MAX, INDICATORS_TOTAL_MAX, PARTS_MAX};
use vatra_schema::file::{FILES, FILES_LISTED_MAX, StoredFile};
use vatra_schema::view::{AlertView, Scalar};

use crate::effect::FieldKey;
use crate::project::merger::{
    Merger, as_json, as_text, enum_value, language, line, long_text, structured, time,
};
use crate::project::response::ProjectedResponse;
use crate::project::{Cell, Reading, ViewHeader};

/// Builds the view of an alert from sorted cells.
pub(super) fn view(header: ViewHeader<'_>, cells: &[Cell<'_>]) -> AlertView {
    let mut view = default_view(&header);
    let mut merger = Merger::new(header.rules);
    let mut class = None;
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        class = read(&mut view, &mut merger, group).or(class);
    }

    mark_outdated_translations(&mut view);
    if view.exercise.is_some() {
        prefix_titles(&mut view);
    }

    let in_parts = view
        .parts
        .values()
        .flatten()
        .flatten()
        .map(|count| u64::from(*count));
    view.indicators_total = view.indicators.len() as u64 + in_parts.sum::<u64>();
    view.needs_recount = !view.parts.is_empty() && !header.core.is_linear;
    view.timeline.sort_by_key(|entry| entry.at);
    view.class = class.unwrap_or(view.severity.class());

    if !header.core.merged_status.claims.is_empty() {
        // While all claims are disputed, the status that is shown is not among them.
        let others = header
            .core
            .merged_status
            .claims
            .iter()
            .filter(|claim| **claim != view.status);
        let claims = [&view.status]
            .into_iter()
            .chain(others)
            .map(as_text)
            .collect();
        let field = FieldKey {
            name: "status",
            element: None,
        };
        merger.record_conflict(field, claims);
    }

    view.newer_than_node = merger.is_newer() || header.core.section.is_newer;
    view.conflicts = merger.conflicts;
    view.merged = header.core.merged;
    view.version = header.core.section.heads;
    view
}

/// Adds the response of `member` to the view of an alert.
pub(super) fn add_response(
    view: &mut AlertView,
    member: MemberCode,
    projected: &ProjectedResponse,
) {
    let mut response = projected.view.clone();
    response.outdated = response
        .answered
        .as_ref()
        .is_some_and(|answered| view.has_changed_since(answered));

    view.newer_than_node |= projected.is_newer;
    view.responses.insert(member, response);
}

/// Marks the translations that were made from an earlier text.
fn mark_outdated_translations(view: &mut AlertView) {
    if view.translations.is_empty() {
        return;
    }

    let current = view.text().fingerprint();
    for translation in view.translations.values_mut() {
        translation.outdated = translation
            .source
            .as_ref()
            .is_some_and(|source| *source != current);
    }
}

/// Prefixes the title of an exercise alert in every language.
fn prefix_titles(view: &mut AlertView) {
    let titles = view
        .translations
        .values_mut()
        .map(|translation| &mut translation.title)
        .chain([&mut view.title]);
    for title in titles.filter(|title| !title.starts_with(TITLE_PREFIX)) {
        title.insert_str(0, TITLE_PREFIX);
    }
}

/// Returns the initial view. Required fields default to their least harmful value in case they are missing.
pub(super) fn default_view(header: &ViewHeader<'_>) -> AlertView {
    AlertView {
        id: header.id,
        code: header.id.code(),
        owner: header.identity.owner,
        writers: header.identity.writers.clone(),
        audience: header.identity.audience.clone(),
        external_id: header.external_id(),
        exercise: header
            .identity
            .audience
            .as_ref()
            .and_then(|audience| audience.exercise().cloned()),
        kind: AlertKind::Advisory,
        status: header.core.merged_status.status,
        cancel_disputed: header.core.merged_status.disputed,
        class: Class::Routine,
        title: String::new(),
        event: None,
        body: None,
        instruction: None,
        lang: None,
        translations: BTreeMap::new(),
        severity: Severity::Unknown,
        urgency: None,
        certainty: None,
        confidence: None,
        tlp: header.label(),
        effective: None,
        onset: None,
        expires: None,
        sectors: Vec::new(),
        countries: Vec::new(),
        areas: Vec::new(),
        classification: Vec::new(),
        handling: Vec::new(),
        references: Vec::new(),
        vulnerabilities: Vec::new(),
        indicators: Vec::new(),
        indicators_total: 0,
        parts: BTreeMap::new(),
        needs_recount: false,
        attachments: Vec::new(),
        files: Vec::new(),
        timeline: Vec::new(),
        supersedes: Vec::new(),
        related: Vec::new(),
        actions: Vec::new(),
        source_states: Vec::new(),
        revision: 0,
        correction: None,
        issued_at: header.issued_at,
        modified_at: header.modified_at,
        version: Vec::new(),
        conflicts: BTreeMap::new(),
        merged: BTreeMap::new(),
        responses: BTreeMap::new(),
        newer_than_node: false,
        forked: false,
        owner_status: None,
        end_reason: None,
        was_disputed: false,
    }
}

/// Reads the values of one field into `view`. Returns the class instead, which the severity decides if it is absent.
pub(super) fn read(view: &mut AlertView, merger: &mut Merger, group: &[Cell<'_>]) -> Option<Class> {
    let field = group.first()?.field;
    if field.element.is_some() {
        read_element(view, merger, group);
    } else if field.name == "class" {
        let find = |text: &str| text.parse::<Class>().ok();
        return merger.register(group, enum_value(find), as_text);
    } else {
        read_register(view, merger, group);
    }

    None
}

/// Merges the severity, with the one that is assumed in place of a value from a later version.
fn read_severity(merger: &mut Merger, group: &[Cell<'_>]) -> Option<Severity> {
    let assumed = |cell: &Cell<'_>| {
        let is_known = Severity::of_value(cell.value, false).is_some();
        let severity = Severity::of_value(cell.value, cell.is_flash).filter(|_| !is_known)?;
        Some(Value::Text(severity.to_string()))
    };
    let assumed = Vec::from_iter(group.iter().map(assumed));

    let mut cells = group.to_vec();
    for (cell, value) in cells.iter_mut().zip(&assumed) {
        if let Some(value) = value {
            cell.value = value;
            merger.note(Reading::Assumed);
            merger.shown = Some(value.clone());
        }
    }

    merger.register(&cells, enum_value(Severity::find), as_text)
}

fn read_register(view: &mut AlertView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    match cell.field.name {
        "kind" => {
            let kind = merger.register(group, enum_value(AlertKind::find), as_text);
            if kind.is_none() {
                merger.note(Reading::Unreadable);
            }
            view.kind = kind.unwrap_or(view.kind);
        }
        "title" => view.title = merger.register(group, line, as_text).unwrap_or_default(),
        "event" => view.event = merger.register(group, line, as_text),
        "body" => view.body = merger.register(group, long_text::<BODY_BYTES_MAX>, as_text),
        "instruction" => {
            view.instruction = merger.register(group, long_text::<BODY_BYTES_MAX>, as_text)
        }
        "lang" => view.lang = merger.register(group, language, as_text),
        SEVERITY => view.severity = read_severity(merger, group).unwrap_or(view.severity),
        "urgency" => view.urgency = merger.register(group, enum_value(Urgency::find), as_text),
        "certainty" => {
            view.certainty = merger.register(group, enum_value(Certainty::find), as_text)
        }
        "confidence" => {
            let show = |percent: &u8| Scalar::Int(i64::from(*percent));
            view.confidence = merger.register(group, percent, show);
        }
        "tlp" => {
            let label = merger.register(group, enum_value(Tlp::find), as_text);
            view.tlp = label.unwrap_or(view.tlp);
        }
        "effective" => view.effective = merger.register(group, time, as_text),
        "onset" => view.onset = merger.register(group, time, as_text),
        "expires" => view.expires = merger.register(group, time, as_text),
        "status" => {
            let status = merger.register(group, enum_value(AlertStatus::find), as_text);
            view.status = status.unwrap_or(view.status);
        }
        "correction" => {
            view.correction = merger.unreported(|merger| merger.register(group, line, as_text))
        }
        "revision" => {
            let revision = merger.unreported(|merger| merger.register(group, counter, as_text));
            view.revision = revision.unwrap_or(0);
        }
        "issued_at" | "modified_at" => merger.check_time(group),
        _ => merger.note(Reading::Unreadable),
    }
}

fn read_element(view: &mut AlertView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(FieldKey {
        name,
        element: Some(key),
    }) = group.first().map(|cell| cell.field)
    else {
        return;
    };

    let id = |key: &str| key.parse::<RecordId>().ok();
    match name {
        "sectors" => view.sectors.extend(merger.parsed_key(group, Sector::find)),
        "countries" => view.countries.extend(owned(
            merger.key(group, |key| check::country("", key).is_ok()),
        )),
        "areas" => view.areas.extend(merger.keyed(group)),
        "classification" => {
            view.classification.extend(owned(
                merger.key(group, |key| check::classification("", key).is_ok()),
            ));
        }
        HANDLING => read_handling(view, merger, group),
        "references" => view.references.extend(merger.keyed(group)),
        "vulnerabilities" => view
            .vulnerabilities
            .extend(owned(merger.key(group, |key| check::id("", key).is_ok()))),
        "indicators" => view.indicators.extend(merger.keyed(group)),
        "attachments" => view.attachments.extend(merger.keyed(group)),
        FILES => {
            let is_listed = |file: &StoredFile| {
                let earlier = view
                    .files
                    .iter()
                    .filter(|earlier| earlier.owner == file.owner);
                view.writers.contains(&file.owner) && earlier.count() < FILES_LISTED_MAX
            };
            let file = merger
                .parsed_key(group, StoredFile::from_key)
                .filter(is_listed);
            view.files.extend(file);
        }
        "timeline" => view.timeline.extend(merger.shared(group)),
        "parts" => match key.parse::<MemberCode>() {
            Ok(owner) if view.writers.contains(&owner) => {
                let counts = merge_part_counts(merger, group);
                view.parts.extend(counts.map(|counts| (owner, counts)));
            }
            _ => merger.note(Reading::Unreadable),
        },
        "supersedes" => view.supersedes.extend(merger.parsed_key(group, id)),
        "related" => view.related.extend(merger.parsed_key(group, id)),
        "actions" => view.actions.extend(merger.parsed_key(group, Action::find)),
        "source_states" => view.source_states.extend(merger.keyed(group)),
        "translations" => match merger.element(group, structured::<Translation>, as_json) {
            Some(translation) if check::language("", key).is_ok() => {
                view.translations.insert(key.to_owned(), translation);
            }
            Some(_) => merger.note(Reading::Unreadable),
            None => {}
        },
        _ => merger.note(Reading::Unreadable),
    }
}

/// Adds a handling restriction. One from a later version may forbid anything, so it counts as the strictest known ones.
fn read_handling(view: &mut AlertView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(key) = merger.key(group, |_| true) else {
        return;
    };

    if let Some(known) = Handling::find(key) {
        view.handling.push(known);
    } else {
        merger.note(Reading::Assumed);
        view.handling.extend([
            Handling::NoAutomatedAction,
            Handling::NoPublicReference,
            Handling::PapRed,
        ]);
    }

    view.handling.sort_by_key(|handling| handling.as_str());
    view.handling.dedup();
}

/// Merges the indicator counts of one member's parts by element-wise maximum (a join semilattice).
///
/// The maximum keeps every part that any concurrent writer uses. No conflict is reported, because users cannot resolve
/// it. The counts are then only estimates: see [`AlertView::recount`].
fn merge_part_counts(merger: &mut Merger, group: &[Cell<'_>]) -> Option<Vec<Option<u32>>> {
    let mut joined: Option<Vec<Option<u32>>> = None;
    for cell in group {
        let read = match cell.value {
            Value::Text(json) => serde_json::from_str::<Vec<Option<u32>>>(json).ok(),
            _ => None,
        };

        let is_bounded = |counts: &Vec<Option<u32>>| {
            counts.len() <= PARTS_MAX
                && counts
                    .iter()
                    .flatten()
                    .all(|count| *count as usize <= INDICATORS_TOTAL_MAX)
        };
        let Some(counts) = read.filter(is_bounded) else {
            merger.note(Reading::Unreadable);
            continue;
        };

        let joined = joined.get_or_insert_default();
        joined.resize(joined.len().max(counts.len()), None);
        for (merged, count) in joined.iter_mut().zip(counts) {
            *merged = (*merged).max(count);
        }
    }

    joined
}

fn owned(key: Option<&str>) -> Option<String> {
    key.map(str::to_owned)
}

fn percent(_: &mut Merger, value: &Value) -> Option<u8> {
    match value {
        Value::Int(number @ 0..=CONFIDENCE_MAX) => u8::try_from(*number).ok(),
        _ => None,
    }
}

fn counter(_: &mut Merger, value: &Value) -> Option<u32> {
    match value {
        Value::Int(number) => u32::try_from(*number).ok(),
        _ => None,
    }
}
