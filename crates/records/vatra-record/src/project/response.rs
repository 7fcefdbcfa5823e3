//! Projection of a response's cells to its view.

use vatra_schema::alert_elements::write_element;
use vatra_schema::change::Value;
use vatra_schema::enums::{Agreement, Assessment, Assistance};
use vatra_schema::fields::NOTE_BYTES_MAX;
use vatra_schema::response_elements::{Acknowledgement, Answered, Impact};
use vatra_schema::view::{ResponseView, Scalar};

use crate::project::merger::{
    Merger, RemoveWins, as_text, enum_value, line, long_text, structured, time,
};
use crate::project::{Cell, SectionMeta};

/// The view of a response, with the metadata that the alert's view needs.
pub(crate) struct ProjectedResponse {
    pub(crate) view: ResponseView,
    pub(crate) is_newer: bool,
}

/// Builds the view of a response from sorted cells.
pub(super) fn view(cells: &[Cell<'_>], meta: SectionMeta) -> ProjectedResponse {
    let mut view = ResponseView::default();
    let mut merger = Merger::default();
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        read(&mut view, &mut merger, group);
    }

    view.conflicts = merger.conflicts;
    view.modified_at = meta.newest_at;
    view.version = meta.heads;
    ProjectedResponse {
        view,
        is_newer: merger.is_newer || meta.is_newer,
    }
}

fn read(view: &mut ResponseView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    match (cell.field.name, cell.field.element) {
        // Several nodes of a site may record the arrival. Use a temporary merger so that this is not reported as a
        // conflict.
        ("received_at", None) => {
            view.received_at =
                Merger::default().highest(group, time, as_text, |at| std::cmp::Reverse(*at))
        }
        ("acknowledged", None) => {
            let show = |value: &Acknowledgement| Scalar::Text(write_element(value));
            let key = |value: &Acknowledgement| (value.at, value.by.clone());
            view.acknowledged = merger.highest(group, structured::<Acknowledgement>, show, key);
        }
        ("answered", None) => {
            let show = |value: &Answered| Scalar::Text(write_element(value));
            // Of two concurrent responses by one member, keep the one that was given to the later version.
            let key = |value: &Answered| (value.revision, value.severity, value.urgent);
            view.answered = merger.highest(group, structured::<Answered>, show, key);
        }
        ("modified_at", None) => {}
        ("assessment", None) => {
            view.assessment = merger.newest(group, enum_value(Assessment::find), as_text)
        }
        ("impact", None) => {
            let show = |value: &Impact| Scalar::Text(write_element(value));
            view.impact = merger.newest(group, structured::<Impact>, show);
        }
        ("assistance", None) => {
            view.assistance = merger.newest(group, enum_value(Assistance::find), as_text)
        }
        ("assistance_text", None) => {
            view.assistance_text = merger.newest(group, long_text::<NOTE_BYTES_MAX>, as_text)
        }
        ("agreement", None) => {
            view.agreement = merger.newest(group, enum_value(Agreement::find), as_text)
        }
        ("note", None) => view.note = merger.newest(group, long_text::<NOTE_BYTES_MAX>, as_text),
        ("contact", None) => view.contact = merger.newest(group, line, as_text),
        ("advisories", Some(_)) => view.advisories.extend(merger.keyed(group, RemoveWins::No)),
        ("sightings", Some(_)) => view.sightings.extend(merger.shared(group)),
        ("comments", Some(_)) => view.comments.extend(merger.shared(group)),
        // Two desks may clear a topic concurrently, which is not a conflict for anyone to resolve.
        ("cleared", Some(topic)) => {
            let parse = |_: &mut Merger, value: &Value| match value {
                Value::Text(json) => serde_json::from_str::<String>(json).ok(),
                _ => None,
            };
            let value = Merger::default().element(group, RemoveWins::No, parse, as_text);
            view.cleared
                .extend(value.map(|value| (topic.to_owned(), value)));
        }
        _ => merger.is_newer = true,
    }
}
