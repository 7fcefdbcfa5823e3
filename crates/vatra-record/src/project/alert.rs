//! The view of an alert from its cells.

use std::collections::BTreeMap;

use vatra_model::change::Value;
use vatra_model::exercise::TITLE_PREFIX;
use vatra_model::schema::alert_elements::{Translation, write_element};
use vatra_model::schema::enums::{Action, AlertKind, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency};
use vatra_model::schema::{BODY_BYTES_MAX, CONFIDENCE_MAX, INDICATORS_TOTAL_MAX, PARTS_MAX, check};
use vatra_model::view::{AlertView, Scalar};
use vatra_model::{Class, MemberCode, RecordId};

use crate::effect::FieldKey;
use crate::project::merger::{Reader, RemoveWins, language, line, long, shown, structured, time, word};
use crate::project::response::Answer;
use crate::project::{Cell, Head};

/// The view of an alert.
pub(super) fn view(head: Head<'_>, cells: &[Cell<'_>], responses: BTreeMap<MemberCode, Answer>) -> AlertView {
    let mut view = blank(&head);
    let mut reader = Reader::default();
    let mut class = None;
    for group in cells.chunk_by(|a, b| a.place == b.place) {
        match group {
            [cell, ..] if cell.place.element.is_some() => read_element(&mut view, &mut reader, group),
            [cell, ..] if cell.place.name == "class" => {
                let lane = |text: &str| text.parse::<Class>().ok();
                class = reader.highest(group, word(lane), shown, |class| std::cmp::Reverse(*class));
            }
            _ => read_register(&mut view, &mut reader, group),
        }
    }
    if view.exercise.is_some() {
        let titles = view.translations.values_mut().map(|translation| &mut translation.title).chain([&mut view.title]);
        titles.filter(|title| !title.starts_with(TITLE_PREFIX)).for_each(|title| title.insert_str(0, TITLE_PREFIX));
    }
    let in_parts = view.parts.values().flatten().map(|count| u64::from(*count));
    view.indicators_total = view.indicators.len() as u64 + in_parts.sum::<u64>();
    view.timeline.sort_by_key(|entry| entry.at);
    view.class = class.unwrap_or(view.severity.class());
    if !head.core.standing.claims.is_empty() {
        let claims = head.core.standing.claims.iter().map(shown).collect();
        reader.conflict(FieldKey { name: "status", element: None }, claims);
    }
    view.conflicts = reader.conflicts;
    view.newer_than_node =
        reader.is_newer || head.core.facts.is_newer || responses.values().any(|answer| answer.is_newer);
    view.responses = responses.into_iter().map(|(member, answer)| (member, answer.view)).collect();
    for response in view.responses.values_mut() {
        response.outdated = response.answered.as_ref().is_some_and(|answered| answered.severity < view.severity);
    }
    view.version = head.core.facts.heads;
    view
}

/// The view before its cells are read. What must be there and is not shows as what does least harm.
fn blank(head: &Head<'_>) -> AlertView {
    AlertView {
        id: head.id,
        code: head.id.code(),
        serial: None,
        owner: head.identity.owner,
        writers: head.identity.writers.clone(),
        audience: head.identity.audience.clone(),
        external_id: head.external_id(),
        exercise: head.identity.audience.as_ref().and_then(|audience| audience.exercise().cloned()),
        kind: AlertKind::Advisory,
        status: head.core.standing.status,
        cancel_disputed: head.core.standing.disputed,
        class: Class::Routine,
        title: String::new(),
        body: None,
        instruction: None,
        lang: None,
        translations: BTreeMap::new(),
        severity: Severity::Unknown,
        urgency: None,
        certainty: None,
        confidence: None,
        // What is unlabelled or cannot be read is AMBER+STRICT.
        tlp: Tlp::AmberStrict,
        effective: None,
        onset: None,
        expires: None,
        sectors: Vec::new(),
        countries: Vec::new(),
        classification: Vec::new(),
        handling: Vec::new(),
        references: Vec::new(),
        vulnerabilities: Vec::new(),
        indicators: Vec::new(),
        indicators_total: 0,
        parts: BTreeMap::new(),
        attachments: Vec::new(),
        timeline: Vec::new(),
        supersedes: Vec::new(),
        related: Vec::new(),
        actions: Vec::new(),
        source_states: Vec::new(),
        issued_at: head.issued_at,
        modified_at: head.modified_at,
        version: Vec::new(),
        conflicts: BTreeMap::new(),
        responses: BTreeMap::new(),
        newer_than_node: false,
        forked: false,
    }
}

fn read_register(view: &mut AlertView, reader: &mut Reader, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    match cell.place.name {
        "kind" => {
            let kind = reader.oldest(group, word(AlertKind::find), shown);
            reader.is_newer |= kind.is_none();
            view.kind = kind.unwrap_or(view.kind);
        }
        "serial" => view.serial = reader.newest(group, line, shown),
        "title" => view.title = reader.newest(group, line, shown).unwrap_or_default(),
        "body" => view.body = reader.newest(group, long::<BODY_BYTES_MAX>, shown),
        "instruction" => view.instruction = reader.newest(group, long::<BODY_BYTES_MAX>, shown),
        "lang" => view.lang = reader.newest(group, language, shown),
        "severity" => {
            let severity = reader.highest(group, word(Severity::find), shown, |severity| *severity);
            view.severity = severity.unwrap_or(view.severity);
        }
        "urgency" => view.urgency = reader.newest(group, word(Urgency::find), shown),
        "certainty" => view.certainty = reader.newest(group, word(Certainty::find), shown),
        "confidence" => {
            let show = |percent: &u8| Scalar::Int(i64::from(*percent));
            view.confidence = reader.highest(group, percent, show, |percent| std::cmp::Reverse(*percent));
        }
        "tlp" => view.tlp = reader.highest(group, word(Tlp::find), shown, |tlp| *tlp).unwrap_or(view.tlp),
        "effective" => view.effective = reader.newest(group, time, shown),
        "onset" => view.onset = reader.newest(group, time, shown),
        "expires" => view.expires = reader.highest(group, time, shown, |at| *at),
        // Where the alert stands is known from the graph; here only whether this version knows the words.
        "status" => reader.is_newer |= !group.iter().all(|cell| is_status(cell.value)),
        "issued_at" | "modified_at" => {}
        _ => reader.is_newer = true,
    }
}

fn read_element(view: &mut AlertView, reader: &mut Reader, group: &[Cell<'_>]) {
    let Some(FieldKey { name, element: Some(key) }) = group.first().map(|cell| cell.place) else { return };
    let id = |key: &str| key.parse::<RecordId>().ok();
    match name {
        "sectors" => view.sectors.extend(reader.word_key(group, Sector::find)),
        "countries" => view.countries.extend(owned(reader.key(group, |key| check::country("", key).is_ok()))),
        "classification" => {
            view.classification.extend(owned(reader.key(group, |key| check::classification("", key).is_ok())));
        }
        "handling" => view.handling.extend(reader.word_key(group, Handling::find)),
        "references" => view.references.extend(reader.keyed(group, RemoveWins::No)),
        "vulnerabilities" => view.vulnerabilities.extend(owned(reader.key(group, |key| check::id("", key).is_ok()))),
        "indicators" => view.indicators.extend(reader.keyed(group, RemoveWins::No)),
        "attachments" => view.attachments.extend(reader.keyed(group, RemoveWins::No)),
        "timeline" => view.timeline.extend(reader.keyed(group, RemoveWins::No)),
        "parts" => match key.parse::<MemberCode>() {
            Ok(owner) if view.writers.contains(&owner) => {
                view.parts.insert(owner, counts(reader, group));
            }
            _ => reader.is_newer = true,
        },
        "supersedes" => view.supersedes.extend(reader.word_key(group, id)),
        "related" => view.related.extend(reader.word_key(group, id)),
        "actions" => view.actions.extend(reader.word_key(group, Action::find)),
        "source_states" => view.source_states.extend(reader.keyed(group, RemoveWins::No)),
        "translations" => {
            let show = |translation: &Translation| Scalar::Text(write_element(translation));
            match reader.element(group, RemoveWins::No, structured::<Translation>, show) {
                Some(translation) if check::language("", key).is_ok() => {
                    view.translations.insert(key.to_owned(), translation);
                }
                Some(_) => reader.is_newer = true,
                None => {}
            }
        }
        _ => reader.is_newer = true,
    }
}

/// How many indicators each part of one member holds. Where two wrote at the same time, the higher number counts, so that
/// no part is left out that one of them uses: numbers of parts are no matter for people to settle.
fn counts(reader: &mut Reader, group: &[Cell<'_>]) -> Vec<u32> {
    let mut joined: Vec<u32> = Vec::new();
    for cell in group {
        let read = match cell.value {
            Value::Text(json) => serde_json::from_str::<Vec<u32>>(json).ok(),
            _ => None,
        };
        let is_bounded = |counts: &Vec<u32>| {
            counts.len() <= PARTS_MAX && counts.iter().all(|count| *count as usize <= INDICATORS_TOTAL_MAX)
        };
        let Some(counts) = read.filter(is_bounded) else {
            reader.is_newer = true;
            continue;
        };
        joined.resize(joined.len().max(counts.len()), 0);
        joined.iter_mut().zip(counts).for_each(|(known, count)| *known = (*known).max(count));
    }
    joined
}

fn owned(key: Option<&str>) -> Option<String> {
    key.map(str::to_owned)
}

fn percent(_: &mut Reader, value: &Value) -> Option<u8> {
    match value {
        Value::Int(number @ 0..=CONFIDENCE_MAX) => u8::try_from(*number).ok(),
        _ => None,
    }
}

fn is_status(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Text(word) => AlertStatus::find(word).is_some(),
        Value::Bool(_) | Value::Int(_) => false,
    }
}
