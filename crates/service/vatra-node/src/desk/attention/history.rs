//! The writes to an alert that the attention rules need. A view shows neither who wrote a value nor that it was restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_projection::views::{DecodedEntry, RecordEntry};
use vatra_protocol::{Class, KeyId, LogId, MemberCode, Seq, WallMs};
use vatra_schema::brief::{Difference, is_brought_forward};
use vatra_schema::change::{Initiator, Op, SEVERITY, Value};
use vatra_schema::enums::{Severity, Tlp, Urgency};
use vatra_schema::view::{AlertView, AttentionLevel, MATERIAL_FIELDS};
use vatra_schema::{Change, SectionId, urgent};

use crate::mesh::Heights;
use crate::read::VisibleRecords;

/// The fields that are read in addition to the material ones.
const FIELDS: [&str; 11] = [
    "tlp",
    "onset",
    "expires",
    "severity",
    "urgency",
    "revision",
    "correction",
    "status",
    "assistance",
    "assistance_text",
    "acknowledged",
];

/// The name under which every change of a response is recorded, whatever fields it writes.
const RESPONSE: &str = "response";

/// One write of a field.
#[cfg_attr(test, derive(Clone))]
pub(super) struct Write {
    /// Position in the history. A write that its author had received has a lower one.
    pub(super) order: usize,
    /// Identifies the change on every node.
    pub(super) id: String,
    pub(super) member: MemberCode,
    /// Whether it copies another system, so that nobody at `member` need have read it.
    pub(super) is_imported: bool,
    pub(super) at: WallMs,
    /// The name of the field, `cleared:TOPIC`, `comments:ID` or [`RESPONSE`].
    pub(super) field: String,
    pub(super) text: Option<String>,
    log: LogId,
    seq: Seq,
    key: Option<KeyId>,
    /// The stamp of the change, if that is a request.
    stamp: Option<Tlp>,
}

impl Write {
    /// Returns the difference that this write makes, if it is one of the [material](History::material_changes) ones.
    pub(super) fn difference(&self) -> Difference {
        match self.field.as_str() {
            "instruction" => Difference::Instruction,
            "title" => Difference::Title,
            "body" => Difference::Body,
            "areas" => Difference::Areas,
            "countries" => Difference::Countries,
            "severity" => Difference::HigherSeverity,
            "urgency" => Difference::Urgency,
            "handling" => Difference::Restriction,
            "onset" => Difference::EarlierOnset,
            _ => Difference::Revision,
        }
    }

    /// Returns whether a node with the `heights` has this write.
    pub(super) fn is_within(&self, heights: &Heights) -> bool {
        heights.get(&self.log).is_some_and(|it| *it > self.seq.0)
    }
}

/// The writes to one alert.
#[cfg_attr(test, derive(Clone, Default))]
pub(super) struct History {
    /// In the order of their hybrid logical timestamps, which is the same on every node.
    writes: Vec<Write>,
    /// For the stamp of each request, the entries that raise the label that far.
    raises: BTreeMap<Tlp, Vec<RecordEntry>>,
}

impl History {
    /// Reads the history of `alert`. Changes that cannot be read, are pending or have been revoked are omitted.
    pub(super) fn read(records: &VisibleRecords<'_>, alert: &AlertView) -> History {
        let mut changes = records.changes_of(alert);
        changes.sort_by_key(|(entry, index)| (entry.entry.header.hlc, entry.hash, *index));
        let mut writes = Vec::new();
        for (order, (entry, index)) in changes.iter().cloned().enumerate() {
            let Ok(change) = entry.change(index) else {
                continue;
            };

            let member = entry.origin.member;
            let at = change.authored_at(entry.entry.header.hlc);
            let is_response =
                matches!(&change, Change::Edit(edit) if edit.section != SectionId::Core);
            let stamp = match &change {
                Change::Edit(edit) if urgent::has_request(edit) => edit.stamp,
                _ => None,
            };
            let (initiator, ops) = match change {
                Change::Create(create) => (create.initiator, create.ops),
                Change::Edit(edit)
                    if [SectionId::Core, SectionId::Response(member)].contains(&edit.section) =>
                {
                    (edit.initiator, edit.ops)
                }
                _ => continue,
            };

            let mut push = |field, text| {
                writes.push(Write {
                    order,
                    id: entry.change_id(index).short(),
                    member,
                    is_imported: initiator == Initiator::Import,
                    at,
                    field,
                    text,
                    log: entry.entry.header.log,
                    seq: entry.entry.header.seq,
                    key: entry.entry.header.key.map(|key| key.id),
                    stamp,
                });
            };
            if is_response {
                push(RESPONSE.to_owned(), None);
            }

            let is_flash = entry.entry.header.class == Class::Flash;
            for op in ops {
                let (field, value) = match op {
                    // Values from a newer version are read as in the view.
                    Op::Set { field, value } if field == SEVERITY && value != Value::Null => {
                        let Some(severity) = Severity::of_value(&value, is_flash) else {
                            continue;
                        };
                        (field, Value::Text(severity.to_string()))
                    }
                    Op::Set {
                        field,
                        value: Value::Text(text),
                    } if field == "urgency" && Urgency::find(&text).is_none() => continue,
                    Op::Set {
                        value: Value::Unknown,
                        ..
                    } => continue,
                    Op::Set { field, value }
                        if FIELDS.contains(&field.as_str())
                            || MATERIAL_FIELDS.contains(&field.as_str()) =>
                    {
                        (field, value)
                    }
                    Op::Add { set, key, .. } if set == "cleared" || set == "comments" => {
                        (format!("{set}:{key}"), Value::Null)
                    }
                    Op::Add { set, key, .. } if set == "handling" => (set, Value::Text(key)),
                    // The order stands for the value, so that every such change differs from the previous one.
                    Op::Add { set, .. } | Op::Remove { set, .. }
                        if MATERIAL_FIELDS.contains(&set.as_str()) =>
                    {
                        (set, Value::Text(order.to_string()))
                    }
                    _ => continue,
                };
                let text = match value {
                    Value::Text(text) if field == "body" => {
                        Some(alert.without_import_notes(&text).into_owned())
                    }
                    Value::Text(text) => Some(text),
                    Value::Int(number) => Some(number.to_string()),
                    _ => None,
                };

                push(field, text);
            }
        }

        let mut raises = BTreeMap::new();
        for stamp in writes.iter().filter_map(|write| write.stamp) {
            let entries = || entries_of_raise(records, alert, &changes, stamp);
            raises.entry(stamp).or_insert_with(entries);
        }

        History { writes, raises }
    }

    /// Returns the writes of `field`, by `member` if one is given, that differ from the previous one. The newest is last.
    pub(super) fn changes(&self, field: &str, member: Option<MemberCode>) -> Vec<&Write> {
        let writes = self
            .writes
            .iter()
            .filter(|it| it.field == field && member.is_none_or(|member| it.member == member));
        let mut writes = Vec::from_iter(writes);
        writes.dedup_by(|later, earlier| later.text == earlier.text);
        writes
    }

    /// Returns the writes that outdate an acknowledgement, oldest first. Minor corrections are omitted.
    pub(super) fn material_changes(&self) -> Vec<&Write> {
        let corrections = self.changes("correction", None);
        let mut writes = Vec::from_iter(
            MATERIAL_FIELDS
                .iter()
                .flat_map(|field| self.changes(field, None)),
        );
        writes.retain(|write| corrections.iter().all(|minor| minor.order != write.order));

        let severity = |write: &Write| write.text.as_deref().and_then(Severity::find);
        for pair in self.changes("severity", None).windows(2) {
            if severity(pair[1]) > severity(pair[0]) {
                writes.push(pair[1]);
            }
        }

        let can_wait = |write: &Write| matches!(write.text.as_deref(), Some("future" | "past"));
        for pair in self.changes("urgency", None).windows(2) {
            if can_wait(pair[0]) && !can_wait(pair[1]) {
                writes.push(pair[1]);
            }
        }

        // Version 0.3.0 does not raise the revision for a restriction or an onset, and an upgrade must not page for those.
        // They therefore count only if nothing else explains the revision.
        let mut revisions = Vec::from_iter(self.writes.iter().filter(|it| it.field == "revision"));
        revisions.retain(|revision| writes.iter().all(|write| write.order != revision.order));
        let is_revised = |write: &Write| revisions.iter().any(|it| it.order == write.order);

        let restrictions = self.writes.iter().filter(|it| it.field == "handling");
        writes.extend(restrictions.filter(|write| is_revised(write)));

        let onset = |write: &Write| Some(WallMs(write.text.as_deref()?.parse().ok()?));
        for pair in self.changes("onset", None).windows(2) {
            if is_revised(pair[1]) && is_brought_forward(onset(pair[0]), onset(pair[1]), pair[1].at)
            {
                writes.push(pair[1]);
            }
        }

        // A write that repeats a concurrent one is no change of its field, but it has still raised the revision.
        for revision in revisions {
            if writes.iter().all(|write| write.order != revision.order) {
                writes.push(revision);
            }
        }

        writes.sort_by_key(|write| write.order);
        writes
    }

    /// Returns the text that `field` had before the write `order`. If that is `current` again, returns the text that it
    /// had last in between, on which someone may have acted.
    pub(super) fn text_before(
        &self,
        field: &str,
        order: usize,
        current: Option<&str>,
    ) -> Option<&str> {
        let writes = self.changes(field, None);
        let before = writes
            .iter()
            .rfind(|write| write.order < order)
            .and_then(|write| write.text.as_deref());
        if before != current {
            return before;
        }

        writes
            .iter()
            .rfind(|write| write.text.as_deref() != current)?
            .text
            .as_deref()
    }

    /// Returns the order of the first version of `alert` that was urgent.
    pub(super) fn first_urgent_version(&self, alert: &AlertView) -> Option<usize> {
        let mut severity = Severity::Unknown;
        let mut urgency = None;
        for change in self.writes.chunk_by(|one, next| one.order == next.order) {
            for write in change {
                let text = write.text.as_deref().unwrap_or_default();
                match write.field.as_str() {
                    "severity" => severity = Severity::find(text).unwrap_or(severity),
                    "urgency" => urgency = Urgency::find(text),
                    _ => {}
                }
            }

            if alert.attention_level_with(severity, urgency) == AttentionLevel::Urgent {
                return Some(change[0].order);
            }
        }

        None
    }

    /// Returns whether the change that made `write` has also closed a question or a request of `member`.
    pub(super) fn answers(&self, write: &Write, member: MemberCode) -> bool {
        let question = format!("cleared:question:{member}:");
        let request = format!("cleared:assistance:{member}");

        let mut siblings = self
            .writes
            .iter()
            .filter(|other| other.order == write.order);
        siblings.any(|other| other.field.starts_with(&question) || other.field == request)
    }

    /// Returns whether the change that made `write` has also added a comment.
    pub(super) fn has_comment(&self, write: &Write) -> bool {
        let mut siblings = self
            .writes
            .iter()
            .filter(|other| other.order == write.order);
        siblings.any(|other| other.field.starts_with("comments:"))
    }

    /// Returns the entry with `request`, the earlier entries of its log that change the same response, and those that
    /// give the alert the label under which it was written.
    ///
    /// A node can store the request beyond a gap, but shows it only together with those.
    pub(super) fn entries_up_to(&self, request: &Write) -> Vec<RecordEntry> {
        let raise = request.stamp.and_then(|stamp| self.raises.get(&stamp));
        let mut entries = raise.cloned().unwrap_or_default();
        for write in &self.writes {
            if write.field == RESPONSE && write.log == request.log && write.seq <= request.seq {
                entries.push(RecordEntry {
                    member: write.member,
                    log: write.log,
                    seq: write.seq,
                    key: write.key,
                });
            }
        }

        entries
    }

    /// Returns the first write by `member` to `field` that follows the write `order`.
    pub(super) fn first_after(
        &self,
        member: MemberCode,
        field: &str,
        order: usize,
    ) -> Option<&Write> {
        let mut writes = self.writes.iter();
        writes.find(|it| it.member == member && it.field == field && it.order > order)
    }

    /// Returns the last write by `member` to one of `fields`.
    pub(super) fn last_by(&self, member: MemberCode, fields: &[&str]) -> Option<&Write> {
        self.writes
            .iter()
            .rfind(|it| it.member == member && fields.contains(&it.field.as_str()))
    }
}

/// Returns the entries of those `changes` that raise the label of `alert` to `stamp`.
fn entries_of_raise(
    records: &VisibleRecords<'_>,
    alert: &AlertView,
    changes: &[(Arc<DecodedEntry>, u16)],
    stamp: Tlp,
) -> Vec<RecordEntry> {
    let needed = records.raise_to(alert, stamp);

    let mut entries = Vec::new();
    for (entry, index) in changes {
        let header = &entry.entry.header;
        if needed.contains(&entry.change_id(*index)) {
            entries.push(RecordEntry {
                member: entry.origin.member,
                log: header.log,
                seq: header.seq,
                key: header.key.map(|key| key.id),
            });
        }
    }

    entries
}

#[cfg(test)]
impl History {
    /// Appends one change by `member`, which gives each of the `fields` its text.
    pub(super) fn push(
        &mut self,
        member: MemberCode,
        at: WallMs,
        fields: Vec<(String, Option<String>)>,
    ) {
        let order = self.writes.last().map_or(0, |write| write.order + 1);
        for (field, text) in fields {
            self.writes.push(Write {
                order,
                id: order.to_string(),
                member,
                is_imported: false,
                at,
                field,
                text,
                log: LogId([0; 16]),
                seq: Seq(order as u64),
                key: None,
                stamp: None,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_projection::testing::*;
    use vatra_schema::record_id;

    use super::*;
    use crate::read::with_records;

    #[test]
    fn request_is_unread_before_its_raise_and_undelivered_without_it() {
        let mut alert = create(1);
        alert.ops.push(text("tlp", "clear"));
        let record = record_id(member(UA), &alert);

        let section = SectionId::Response(member(LT));
        let mut request = edit(record, section, Vec::new(), text("assistance", "requested"));
        if let Change::Edit(edit) = &mut request {
            edit.stamp = Some(Tlp::Green);
        }

        let needed_entries = |fixture: &ProjectorFixture| {
            let history = with_records(fixture, &Default::default(), Tlp::Green, |records| {
                History::read(records, &fixture.alert(record))
            });
            let entries = history.entries_up_to(history.last_by(member(LT), &["assistance"])?);
            Some(Vec::from_iter(entries.iter().map(|it| (it.log, it.seq.0))))
        };

        let mut fixture = ProjectorFixture::new();
        fixture.publish(UA, Change::Create(alert));
        fixture.publish(LT, request);
        assert_eq!(needed_entries(&fixture), None);

        let earlier = fixture.entry(UA, &[title_edit(record, Vec::new(), "earlier")]);
        let raise = edit(
            record,
            SectionId::Core,
            vec![id_of(&earlier)],
            text("tlp", "green"),
        );
        fixture.ingest(vec![earlier]);
        fixture.publish(UA, raise);

        let expected = vec![(log_of(UA), 1), (log_of(UA), 2), (log_of(LT), 0)];
        assert_eq!(needed_entries(&fixture), Some(expected));
    }
}
