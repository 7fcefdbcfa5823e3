//! The CAP messages that concern a warning which was erased because its source had restricted it.
//!
//! The earlier messages must not bring the warning back, and a later one starts a successor with the decisions of people.
//! A message need not reference the first one, so private notes lead from each message to the item of the erased alert.
//! They are active, so they are never pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, ImportItem, ServiceError};
use vatra_formats::identity::{fingerprint, item_of};
use vatra_formats::import::cap::{Lineage, Role};
use vatra_protocol::{Class, MemberCode, WallMs};
use vatra_runtime::caller::Caller;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::AlertView;

use crate::import::Sources;
use crate::import::copies::Chain;
use crate::import::versions::{Generations, Gone};
use crate::read::{KeptEdits, RecordReader};
use crate::records::{NewAlert, OnExisting};

/// The classification of a note that lists messages. Its body is the item of the erased alert.
const NOTE_TAG: &str = "desk:erased-warning";
/// Maximum number of messages in one note, which keeps it within the size of a change.
const NOTE_MESSAGES_MAX: usize = 100;

/// The erased warnings that a message concerns. The default is none.
#[derive(Default)]
pub(in crate::import) struct ErasedWarnings {
    /// The items of those that may have a successor.
    items: Vec<String>,
    pub(in crate::import) edits: KeptEdits,
    /// Whether the message was one of theirs.
    has_message: bool,
    /// Whether one had ended before it was erased, and therefore stays ended.
    pub(in crate::import) has_ended: bool,
    /// Whether the marks on the messages stem from the erasure of an original, which its copy had outlived.
    pub(in crate::import) outranks_marks: bool,
}

impl ErasedWarnings {
    /// Finds the erased warnings of the message `item`, and takes the notes about them out of its `holders`.
    ///
    /// `related` are the generations of the messages that it references, and its own.
    pub(in crate::import) async fn find(
        reader: &RecordReader,
        member: MemberCode,
        item: &ImportItem,
        related: BTreeMap<&String, &Generations>,
        holders: &mut Vec<Arc<AlertView>>,
    ) -> Result<ErasedWarnings, ServiceError> {
        let message = item.external_id.split(',').next().unwrap_or_default();
        let mut found = ErasedWarnings::default();

        let mut noted = BTreeSet::new();
        for note in holders.extract_if(.., |alert| is_note(alert)) {
            noted.extend(note.body.clone());
            found.has_message |=
                Lineage::of_alert(&note).is_some_and(|it| it.ids().any(|id| id == message));
        }

        let noted = reader.generations(member, noted, None).await?;
        found.has_ended = noted.values().any(|it| it.gone == Some(Gone::Ended));
        let has_other_ending = related.values().any(|it| it.gone == Some(Gone::Ended));

        let mut all = related;
        all.extend(&noted);
        let mut erased = Vec::from_iter(all);
        erased.retain(|(_, generations)| generations.gone == Some(Gone::Restricted));
        erased.sort_by_key(|(_, generations)| generations.kept_edits.restricted_at);

        for (id, generations) in erased {
            found.has_message |= *id == item.external_id;
            found.items.push(id.clone());
            found.edits.merge(generations.kept_edits.clone());
        }
        found.outranks_marks = found.edits.succeeds_orphan && !has_other_ending;
        Ok(found)
    }

    /// Returns whether a message that was `sent` then would bring back a warning from before its restriction.
    pub(in crate::import) fn is_outdated(
        &self,
        sent: Option<WallMs>,
        holders: &[Arc<AlertView>],
    ) -> bool {
        let is_earlier = sent.is_some() && sent <= self.edits.restricted_at;
        is_earlier && (self.has_message || !self.has_sibling(holders))
    }

    /// Returns whether the decisions about the erased warnings apply to a message with these `holders`.
    pub(in crate::import) fn is_succeeded(&self, holders: &[Arc<AlertView>]) -> bool {
        !self.items.is_empty() && !self.has_sibling(holders)
    }

    /// Returns the notes through which a message that references only `message` finds these warnings too.
    pub(in crate::import) fn notes_for(
        &self,
        member: MemberCode,
        message: &AlertDraft,
    ) -> Vec<AlertDraft> {
        let Some(lineage) = Lineage::of_draft(message) else {
            return Vec::new();
        };

        let own = Vec::from_iter(lineage.applied_ids());
        let notes = self.items.iter();
        notes
            .map(|item| note(member, item, &own, lineage.sent, message.tlp))
            .collect()
    }

    /// Returns whether one of `holders` is a warning of the same bulletin that has stayed in force.
    fn has_sibling(&self, holders: &[Arc<AlertView>]) -> bool {
        let active = holders.iter().filter(|alert| !alert.status.is_terminal());
        let mut states = active.flat_map(|alert| &alert.source_states);
        states.any(|state| state.modified_at <= self.edits.restricted_at)
    }
}

impl Sources {
    /// Records the messages of `chain`, if it is a warning. Call this before it is erased.
    pub(super) async fn note_messages(
        &self,
        caller: &Caller,
        chain: &Chain,
    ) -> Result<(), ServiceError> {
        let original = chain.original();
        let Some(item) = item_of(original) else {
            return Ok(());
        };

        // The later messages are only in the timeline of the copy.
        let whole = AlertView {
            timeline: [&original.timeline[..], &chain.current().timeline].concat(),
            ..AlertView::clone(original)
        };
        let Some(lineage) = Lineage::of_alert(&whole) else {
            return Ok(());
        };

        let messages = Vec::from_iter(BTreeSet::from_iter(lineage.ids()));
        for messages in messages.chunks(NOTE_MESSAGES_MAX) {
            let member = self.context.member;
            let note = NewAlert {
                draft: note(member, item, messages, lineage.sent, original.tlp),
                nonce: None,
                on_existing: OnExisting::Import {
                    only: None,
                    takes_over: true,
                },
            };
            self.records
                .create_alert(caller, note, IfMatch::default())
                .await?;
        }

        Ok(())
    }
}

fn is_note(alert: &AlertView) -> bool {
    alert.kind == AlertKind::Note && alert.classification.iter().any(|tag| tag == NOTE_TAG)
}

/// Returns the note that leads from `messages`, which are external IDs, to the erased `item`.
fn note(member: MemberCode, item: &str, messages: &[String], sent: WallMs, tlp: Tlp) -> AlertDraft {
    let sender = item.split('|').next().unwrap_or_default();
    let identifiers = messages.iter().filter_map(|id| id.split_once('|'));
    let timeline = identifiers.map(|(_, identifier)| Role::Reference.entry(identifier, sent));

    // CAP forbids commas in identifiers, so no message has this ID.
    let hash = fingerprint(&format!("{item} {messages:?}"));
    AlertDraft {
        external_id: Some(format!("{sender}|erased,{hash:016x}")),
        source_modified: Some(sent),
        timeline: timeline.collect(),
        body: Some(item.to_owned()),
        classification: vec![NOTE_TAG.to_owned()],
        audience: Some(vec![member.to_string()]),
        class: Some(Class::Bulk),
        ..AlertDraft::new(
            AlertKind::Note,
            "Messages of an erased warning".to_owned(),
            Severity::Unknown,
            vec![Sector::Government],
            tlp,
        )
    }
}
