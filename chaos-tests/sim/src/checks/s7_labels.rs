//! S7, for labels: whatever shows a write has at least the TLP label that its author saw.
//!
//! The checker knows nothing of stamps. It remembers the notes, titles and indicators that clients write, and searches
//! the events and views with a lower label for them. A bare acknowledgement has no such text, and so is exempt.

use std::collections::BTreeMap;

use vatra_core::local::{LocalOp, LocalResult};
use vatra_protocol::RecordId;
use vatra_schema::enums::Tlp;
use vatra_schema::view::View;
use vatra_stream::StoredEvent;

use crate::checks::s8_stream::Subscriber;
use crate::checks::stored::idle;
use crate::world::World;

/// The texts that clients have written, and the labels that they saw.
#[derive(Default)]
pub struct LabelledWrites {
    /// The operations that await their result, by node and call.
    calls: BTreeMap<(usize, u64), Vec<Option<Write>>>,
    /// The lowest label under which each text was written to a record.
    texts: BTreeMap<RecordId, BTreeMap<String, Tlp>>,
}

struct Write {
    record: RecordId,
    label: Tlp,
    texts: Vec<String>,
}

impl Write {
    fn of(op: &LocalOp, author: &Subscriber) -> Option<Write> {
        match op {
            LocalOp::Respond { record, draft } => Some(Write {
                record: *record,
                label: author.label(record)?,
                texts: Vec::from_iter(draft.note.as_new().cloned()),
            }),
            LocalOp::PatchAlert { record, patch } => {
                let raised = patch.tlp.as_new().copied();
                let indicators = patch.indicators.added().iter();
                let values = indicators.filter_map(|indicator| indicator.value.as_ref());
                Some(Write {
                    record: *record,
                    label: raised.max(author.label(record))?,
                    texts: values.chain(patch.title.as_new()).cloned().collect(),
                })
            }
            _ => None,
        }
    }
}

impl LabelledWrites {
    /// Records what a client at `node` submits, with the labels that it knows from the node's stream.
    pub(crate) fn on_call(&mut self, node: usize, call: u64, ops: &[LocalOp], author: &Subscriber) {
        let writes = ops.iter().map(|op| Write::of(op, author));
        self.calls.insert((node, call), writes.collect());
    }

    /// Starts to watch the texts that a call has written.
    pub(crate) fn on_response(
        &mut self,
        node: usize,
        call: u64,
        results: &[LocalResult],
        author: &Subscriber,
    ) {
        let writes = self.calls.remove(&(node, call)).unwrap_or_default();
        for (write, result) in writes.into_iter().zip(results) {
            let (Some(write), Ok(_)) = (write, result) else {
                continue;
            };

            // A revocation can lower the label while the call waits for its turn.
            let current = author.label(&write.record).unwrap_or(write.label);
            let label = write.label.min(current);

            let texts = self.texts.entry(write.record).or_default();
            for text in write.texts {
                let lowest = texts.entry(text).or_insert(label);
                *lowest = label.min(*lowest);
            }
        }
    }

    /// Returns the texts that `record` must not show while it has `label`.
    fn secrets(&self, record: RecordId, label: Tlp) -> Vec<&str> {
        let texts = self.texts.get(&record).into_iter().flatten();
        let stricter = texts.filter(|(_, written_under)| **written_under > label);
        stricter.map(|(text, _)| text.as_str()).collect()
    }
}

/// Reports the `events` of a commit at `node` that show a write under too low a label, also through a part.
pub(crate) fn check_events(world: &World, node: usize, events: &[StoredEvent]) -> Vec<String> {
    let mut violations = Vec::new();
    for event in events {
        let Some(summary) = event.summary else {
            continue;
        };

        let secrets = world.monitor.labels.secrets(event.record, summary.tlp);
        if !secrets.is_empty() {
            violations.extend(find_secret(node, summary.tlp, &event.view, &secrets));
            violations.extend(check_view(world, node, event.record));
        }
    }

    violations
}

/// Reports stored views that show a write under too low a label. A rebuild derives them without a live event.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (node, _, _) in idle(world) {
        for record in world.monitor.labels.texts.keys() {
            violations.extend(check_view(world, node, *record));
        }
    }

    violations
}

/// Searches an alert and its parts. What cannot be read is shown to nobody, and is left to other checkers.
fn check_view(world: &World, node: usize, record: RecordId) -> Option<String> {
    let views = world.nodes[node].core.as_ref()?.views();
    let snapshot = views.reader.snapshot().ok()?;
    let View::Alert(mut alert) = views.view(&snapshot, record).ok()?? else {
        return None;
    };

    let label = alert.tlp;
    let secrets = world.monitor.labels.secrets(record, label);
    if secrets.is_empty() {
        return None;
    }

    let parts = views.stored_parts(&snapshot, &alert).ok()?;
    alert.inline_parts(parts.into_iter().map(|part| part.view).collect());
    find_secret(node, label, &View::Alert(alert).canonical_bytes(), &secrets)
}

fn find_secret(node: usize, label: Tlp, json: &[u8], secrets: &[&str]) -> Option<String> {
    let json = String::from_utf8_lossy(json);
    let mut strings = json.split('"');
    let secret = strings.find(|string| secrets.contains(string))?;
    Some(format!(
        "node {node} shows {secret:?} under the label {label}, but its author saw a stricter one (S7)"
    ))
}
