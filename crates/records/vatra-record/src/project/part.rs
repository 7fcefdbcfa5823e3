//! Projection of a part's cells to its view.

use std::collections::BTreeMap;

use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::file::CONTENT;
use vatra_schema::part::PartName;
use vatra_schema::view::PartView;

use crate::project::merger::{Merger, as_text, long_text};
use crate::project::{Cell, Reading, ViewHeader};

/// Builds the view of a part. Returns `None` if its create does not identify an alert, which authorisation rejects.
pub(super) fn view(header: ViewHeader<'_>, cells: &[Cell<'_>]) -> Option<PartView> {
    let name = PartName::from_id_seed(&header.identity.id_seed)?;
    let mut view = PartView {
        id: header.id,
        alert: name.alert,
        number: name.number,
        owner: header.identity.owner,
        writers: header.identity.writers.clone(),
        audience: header.identity.audience.clone(),
        indicators: Vec::new(),
        content: None,
        modified_at: header.modified_at,
        version: header.core.section.heads,
        conflicts: BTreeMap::new(),
        newer_than_node: header.core.section.is_newer,
        forked: false,
    };

    let mut merger = Merger::new(header.rules);
    for group in cells.chunk_by(|a, b| a.field == b.field) {
        read(&mut view.indicators, &mut view.content, &mut merger, group);
    }

    view.newer_than_node |= merger.is_newer();
    view.conflicts = merger.conflicts;
    Some(view)
}

/// Reads the values of one field into the `indicators` or the `content` of a part.
pub(super) fn read(
    indicators: &mut Vec<Indicator>,
    content: &mut Option<String>,
    merger: &mut Merger,
    group: &[Cell<'_>],
) {
    match group.first().map(|cell| cell.field) {
        Some(field) if field.name == "indicators" && field.element.is_some() => {
            indicators.extend(merger.keyed(group));
        }
        // Two nodes of a member may upload the same file. The hash of the file detects any other difference.
        Some(field) if field.name == CONTENT && field.element.is_none() => {
            *content = merger.unreported(|merger| {
                merger.register(group, long_text::<CHANGE_BYTES_MAX>, as_text)
            });
        }
        // These fields are metadata and do not appear in the view.
        Some(field) if matches!(field.name, "issued_at" | "modified_at") => {
            merger.check_time(group)
        }
        Some(field) if field.name == "source_states" => {}
        _ => merger.note(Reading::Unreadable),
    }
}
