//! The writes to an alert that the attention rules need. A view shows neither who wrote a value nor that it was restored.

use vatra_model::change::{Op, Value};
use vatra_model::view::AlertView;
use vatra_model::{Change, MemberCode, SectionId, WallMs};

use crate::read::VisibleRecords;

const FIELDS: [&str; 7] = [
    "instruction",
    "severity",
    "status",
    "class",
    "assistance",
    "assistance_text",
    "acknowledged",
];

/// One write of a field.
pub(super) struct Write {
    /// Position in the history. A write that its author had received has a lower one.
    pub(super) order: usize,
    /// Identifies the change on every node.
    pub(super) id: String,
    pub(super) member: MemberCode,
    pub(super) at: WallMs,
    /// The name of the field, or `cleared:TOPIC`.
    pub(super) field: String,
    pub(super) text: Option<String>,
}

/// Writes in the order of their hybrid logical timestamps, which is the same on every node.
pub(super) struct History(Vec<Write>);

impl History {
    /// Reads the history of `alert`. Changes that cannot be read or have been revoked are omitted.
    pub(super) fn read(records: &VisibleRecords<'_>, alert: &AlertView) -> History {
        let mut changes = records.changes_of(alert);
        changes.sort_by_key(|(entry, index)| (entry.entry.header.hlc, entry.hash, *index));
        let mut writes = Vec::new();
        for (order, (entry, index)) in changes.into_iter().enumerate() {
            let Ok(change) = entry.change(index) else {
                continue;
            };

            let member = entry.origin.member;
            let at = change.authored_at(entry.entry.header.hlc);
            let ops = match change {
                Change::Create(create) => create.ops,
                Change::Edit(edit)
                    if [SectionId::Core, SectionId::Response(member)].contains(&edit.section) =>
                {
                    edit.ops
                }
                _ => continue,
            };

            for op in ops {
                let (field, value) = match op {
                    Op::Set { field, value } if FIELDS.contains(&field.as_str()) => (field, value),
                    Op::Add { set, key, value } if set == "cleared" => {
                        (format!("cleared:{key}"), value)
                    }
                    _ => continue,
                };

                let text = if let Value::Text(text) = value {
                    Some(text)
                } else {
                    None
                };
                writes.push(Write {
                    order,
                    id: entry.change_id(index).short(),
                    member,
                    at,
                    field,
                    text,
                });
            }
        }

        History(writes)
    }

    /// Returns the writes of `field`, by `member` if one is given, that differ from the previous one. The newest is last.
    pub(super) fn changes(&self, field: &str, member: Option<MemberCode>) -> Vec<&Write> {
        let writes = self
            .0
            .iter()
            .filter(|it| it.field == field && member.is_none_or(|member| it.member == member));
        let mut writes = Vec::from_iter(writes);
        writes.dedup_by(|later, earlier| later.text == earlier.text);
        writes
    }

    /// Returns the last write by `member` to one of `fields`.
    pub(super) fn last_by(&self, member: MemberCode, fields: &[&str]) -> Option<&Write> {
        self.0
            .iter()
            .rfind(|it| it.member == member && fields.contains(&it.field.as_str()))
    }
}
