//! Projection of a response's cells to its view.

use vatra_schema::change::Value;
use vatra_schema::enums::{Agreement, Assessment, Assistance};
use vatra_schema::fields::{NOTE_BYTES_MAX, Rules};
use vatra_schema::response_elements::{Acknowledgement, Answered};
use vatra_schema::view::ResponseView;

use crate::project::merger::{
    Merger, as_json, as_text, by_json, enum_value, line, long_text, structured, time,
};
use crate::project::{Cell, Reading, SectionMeta};

/// The view of a response, with the metadata that the alert's view needs.
pub(crate) struct ProjectedResponse {
    pub(crate) view: ResponseView,
    pub(crate) is_newer: bool,
}

/// Builds the view of a response from sorted cells.
pub(super) fn view(
    rules: &'static Rules,
    cells: &[Cell<'_>],
    meta: SectionMeta,
) -> ProjectedResponse {
    let mut view = ResponseView::default();
    let mut merger = Merger::new(rules);
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        read(&mut view, &mut merger, group);
    }

    let is_newer = merger.is_newer() || meta.is_newer;
    view.conflicts = merger.conflicts;
    view.modified_at = meta.newest_at;
    view.version = meta.heads;
    ProjectedResponse { view, is_newer }
}

/// Reads the values of one field into `view`.
pub(super) fn read(view: &mut ResponseView, merger: &mut Merger, group: &[Cell<'_>]) {
    let Some(cell) = group.first() else { return };
    match (cell.field.name, cell.field.element) {
        // Several nodes of a site may record the arrival, which is not a conflict.
        ("received_at", None) => {
            view.received_at = merger.unreported(|merger| merger.register(group, time, as_text))
        }
        ("acknowledged", None) => {
            let compare =
                |a: &Acknowledgement, b: &Acknowledgement| (a.at, &a.by).cmp(&(b.at, &b.by));
            view.acknowledged = merger.register_by(group, structured, as_json, compare);
        }
        ("answered", None) => {
            // Responses are ordered by the version of the alert that they were given to.
            let key = |value: &Answered| (value.revision, value.severity, value.urgent);
            view.answered =
                merger.register_by(group, structured, as_json, |a, b| key(a).cmp(&key(b)));
        }
        ("modified_at", None) => merger.check_time(group),
        ("assessment", None) => {
            view.assessment = merger.register(group, enum_value(Assessment::find), as_text)
        }
        ("impact", None) => view.impact = merger.register_by(group, structured, as_json, by_json),
        ("assistance", None) => {
            view.assistance = merger.register(group, enum_value(Assistance::find), as_text)
        }
        ("assistance_text", None) => {
            view.assistance_text = merger.register(group, long_text::<NOTE_BYTES_MAX>, as_text)
        }
        ("agreement", None) => {
            view.agreement = merger.register(group, enum_value(Agreement::find), as_text)
        }
        ("note", None) => view.note = merger.register(group, long_text::<NOTE_BYTES_MAX>, as_text),
        ("contact", None) => view.contact = merger.register(group, line, as_text),
        ("advisories", Some(_)) => view.advisories.extend(merger.keyed(group)),
        ("sightings", Some(_)) => view.sightings.extend(merger.shared(group)),
        ("comments", Some(_)) => view.comments.extend(merger.shared(group)),
        // Two desks may clear a topic concurrently, which is not a conflict for anyone to resolve.
        ("cleared", Some(topic)) => {
            let parse = |_: &mut Merger, value: &Value| match value {
                Value::Text(json) => serde_json::from_str::<String>(json).ok(),
                _ => None,
            };
            let value = merger.unreported(|merger| merger.element(group, parse, as_text));
            view.cleared
                .extend(value.map(|value| (topic.to_owned(), value)));
        }
        _ => merger.note(Reading::Unreadable),
    }
}
