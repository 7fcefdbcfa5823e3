//! The view of a part of an alert from its cells.

use std::collections::BTreeMap;

use vatra_model::part::PartName;
use vatra_model::view::PartView;

use crate::project::merger::{Reader, RemoveWins};
use crate::project::{Cell, Head};

/// The view of a part; `None` if its create does not say of which alert, which nobody takes.
pub(super) fn view(head: Head<'_>, cells: &[Cell<'_>]) -> Option<PartView> {
    let name = PartName::of(&head.identity.naming)?;
    let mut view = PartView {
        id: head.id,
        alert: name.alert,
        number: name.number,
        owner: head.identity.owner,
        writers: head.identity.writers.clone(),
        audience: head.identity.audience.clone(),
        indicators: Vec::new(),
        modified_at: head.modified_at,
        version: head.core.facts.heads,
        conflicts: BTreeMap::new(),
        newer_than_node: head.core.facts.is_newer,
        forked: false,
    };
    let mut reader = Reader::default();
    for group in cells.chunk_by(|a, b| a.place == b.place) {
        match group.first().map(|cell| cell.place) {
            Some(place) if place.name == "indicators" && place.element.is_some() => {
                view.indicators.extend(reader.keyed(group, RemoveWins::No));
            }
            // What is about the changes themselves.
            Some(place) if matches!(place.name, "issued_at" | "modified_at" | "source_states") => {}
            _ => reader.is_newer = true,
        }
    }
    view.conflicts = reader.conflicts;
    view.newer_than_node |= reader.is_newer;
    Some(view)
}
