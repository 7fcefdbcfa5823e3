//! Change history of a record: the author, time and content of each change.

use serde::Serialize;
use vatra_model::change::Value;
use vatra_model::time::WallMs;
use vatra_model::view::Scalar;
use vatra_model::{ChangeId, MemberCode, NodeKey, SectionId};

use crate::graph::{Node, Outcome};
use crate::record::Record;
use crate::section::Section;

/// One change in the history of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HistoryItem {
    /// Identifier of the change.
    pub change: ChangeId,
    /// Time of the change according to its author's clock.
    pub at: WallMs,
    /// Member whose node signed the change.
    pub member: MemberCode,
    /// Key of the node that signed the change.
    pub node: NodeKey,
    /// Changed section, such as `core` or `response(UA)`.
    pub section: String,
    /// Whether the change created the record.
    pub creates: bool,
    /// Causal dependencies of the change.
    pub deps: Vec<ChangeId>,
    /// Reason why the change has no effect, if it is quarantined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quarantined: Option<String>,
    /// Fields that the change wrote, sorted by name.
    pub fields: Vec<HistoryField>,
}

/// A field written by a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HistoryField {
    /// Field name, or `set/key` for a set element.
    pub field: String,
    /// New value, or null if the field was cleared or removed. Structured values appear as JSON text.
    pub value: Scalar,
}

impl Record {
    /// Returns the applied and quarantined changes of the record, in ascending HLC order.
    #[must_use]
    pub fn history(&self) -> Vec<HistoryItem> {
        let mut items: Vec<_> = self
            .sections
            .iter()
            .flat_map(|(id, section)| {
                section.graph.iter().map(move |(change, node)| (node.hlc, item(*id, section, change, node)))
            })
            .collect();
        items.sort_by_key(|(hlc, item)| (*hlc, item.change));
        items.into_iter().map(|(_, item)| item).collect()
    }
}

fn item(section_id: SectionId, section: &Section, change: &ChangeId, node: &Node) -> HistoryItem {
    let (fields, quarantined) = match node.outcome {
        Outcome::Derived(hash) => (section.document.writes_of(&hash).unwrap_or_default(), None),
        Outcome::Quarantined(reason) => (Vec::new(), Some(reason.to_string())),
    };
    let mut fields: Vec<HistoryField> =
        fields.into_iter().map(|(field, value)| HistoryField { field, value: scalar(value) }).collect();
    // If a key was deleted and then put again, report only the put. The sort is stable, so the put comes last.
    fields.sort_by(|a, b| a.field.cmp(&b.field));
    fields.dedup_by(|later, earlier| {
        let same = later.field == earlier.field;
        if same {
            earlier.value = std::mem::replace(&mut later.value, Scalar::Null(()));
        }
        same
    });
    HistoryItem {
        change: *change,
        at: node.hlc.wall(),
        member: node.author,
        node: node.origin,
        section: section_id.to_string(),
        creates: node.is_create,
        deps: node.deps.clone(),
        quarantined,
        fields,
    }
}

fn scalar(value: Option<Value>) -> Scalar {
    match value {
        None | Some(Value::Null) => Scalar::Null(()),
        Some(Value::Bool(flag)) => Scalar::Bool(flag),
        Some(Value::Int(number)) => Scalar::Int(number),
        Some(Value::Text(text)) => Scalar::Text(text),
    }
}
