//! The CAP messages that concern a warning which was erased because its source had restricted it.
//!
//! The earlier messages must not bring the warning back, and a later one starts a successor with the decisions of people.
//! A message need not reference the first one, so private notes lead from each message to the item of the erased alert.
//! They are active, so they are never pruned.
//!
//! A bulletin has several warnings. The decisions about one of them apply to the warning of a later message that resembles it
//! more than it resembles any other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{IfMatch, ImportItem, ServiceError};
use vatra_formats::identity::{fingerprint, item_of};
use vatra_formats::import::cap::{Lineage, Role};
use vatra_protocol::{Audience, Class, MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::AlertView;

use crate::import::Sources;
use crate::import::copies::Chain;
use crate::import::versions::{Generations, Gone};
use crate::read::{KeptEdits, RecordReader, Resemblance, WarningTraits};
use crate::records::{NewAlert, OnExisting};

/// The classification of a note that lists messages. Its body is the item of the erased alert.
const NOTE_TAG: &str = "desk:erased-warning";
/// Maximum number of messages in one note, which keeps it within the size of a change.
const NOTE_MESSAGES_MAX: usize = 100;

/// The erased warnings that a message concerns. The default is none.
#[derive(Default)]
pub(in crate::import) struct ErasedWarnings {
    /// Those that may have a successor, in the order of their restrictions.
    restricted: Vec<ErasedWarning>,
    /// Whether the message was one of theirs.
    has_message: bool,
    /// Whether one had ended before it was erased, and therefore stays ended.
    pub(in crate::import) has_ended: bool,
    /// Whether the marks on the messages stem from the erasure of an original, which its copy had outlived.
    pub(in crate::import) outranks_marks: bool,
}

struct ErasedWarning {
    item: String,
    edits: KeptEdits,
}

/// What one warning of a message takes over from erased ones.
#[derive(Default)]
pub(in crate::import) struct Succession {
    pub(in crate::import) edits: KeptEdits,
    /// Whether a person has readdressed their successor, and has thereby chosen its readers anew.
    pub(in crate::import) has_copy: bool,
    /// The alerts whose readers it may keep. Those of the other warnings of a bulletin say nothing about it.
    pub(in crate::import) holders: Vec<Arc<AlertView>>,
}

/// An active warning that shares a message with the one that is being imported.
struct Relative<'a> {
    alert: &'a Arc<AlertView>,
    traits: WarningTraits,
}

impl ErasedWarning {
    /// Returns whether `alert` was in force beside this warning, and therefore is not its successor.
    fn had_sibling(&self, alert: &AlertView) -> bool {
        let mut states = alert.source_states.iter();
        !alert.status.is_terminal()
            && states.any(|state| state.modified_at <= self.edits.restricted_at)
    }

    /// Returns how much `warning` resembles this one or its successor, or `None` if it continues a sibling instead.
    fn resemblance(
        &self,
        warning: &WarningTraits,
        relatives: &[Relative<'_>],
    ) -> Option<Resemblance> {
        let mut own = self.traits().resemblance(warning);
        if let Some(successor) = self.successor(relatives) {
            own = own.max(successor.traits.resemblance(warning));
        }

        let mut siblings = relatives.iter().filter(|it| self.had_sibling(it.alert));
        let is_closest =
            siblings.all(|it| own.has_same_event && own > it.traits.resemblance(warning));
        is_closest.then_some(own)
    }

    /// Returns the one of `relatives` that has continued this warning.
    fn successor<'r>(&self, relatives: &'r [Relative<'r>]) -> Option<&'r Relative<'r>> {
        let traits = self.traits();
        let later = relatives.iter().filter(|it| !self.had_sibling(it.alert));
        let scored = later.map(|it| (it, traits.resemblance(&it.traits)));

        let (closest, resemblance) = scored.max_by_key(|(_, resemblance)| *resemblance)?;
        resemblance.is_match().then_some(closest)
    }

    fn traits(&self) -> WarningTraits {
        self.edits.warning.clone().unwrap_or_default()
    }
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
            found.restricted.push(ErasedWarning {
                item: id.clone(),
                edits: generations.kept_edits.clone(),
            });
        }

        let succeeds_orphan = found.restricted.iter().any(|it| it.edits.succeeds_orphan);
        found.outranks_marks = succeeds_orphan && !has_other_ending;
        Ok(found)
    }

    /// Returns whether a message that was `sent` then would bring back a warning from before its restriction.
    pub(in crate::import) fn is_outdated(
        &self,
        sent: Option<WallMs>,
        holders: &[Arc<AlertView>],
    ) -> bool {
        let Some(latest) = self.restricted.last() else {
            return false;
        };

        let is_earlier = sent.is_some() && sent <= latest.edits.restricted_at;
        let has_sibling = holders.iter().any(|alert| latest.had_sibling(alert));
        is_earlier && (self.has_message || !has_sibling)
    }

    /// Returns what `draft` takes over, or `None` if it continues a warning that has stayed in force, or none was erased.
    ///
    /// `origins` has the copies among `holders`.
    pub(in crate::import) fn succession(
        &self,
        draft: &AlertDraft,
        holders: &[Arc<AlertView>],
        origins: &BTreeMap<RecordId, Option<Audience>>,
    ) -> Option<Succession> {
        if self.restricted.is_empty() {
            return None;
        }

        let active = holders.iter().filter(|alert| !alert.status.is_terminal());
        let relatives = Vec::from_iter(active.map(|alert| Relative {
            alert,
            traits: WarningTraits::of_alert(alert),
        }));

        let traits = WarningTraits::of_draft(draft);
        let candidates = self.restricted.iter();
        let candidates = Vec::from_iter(
            candidates.filter_map(|it| Some((it, it.resemblance(&traits, &relatives)?))),
        );
        if candidates.is_empty() {
            return None;
        }

        let has_several_parts = Lineage::of_draft(draft).is_some_and(|it| it.has_several_parts());

        let mut succession: Option<Succession> = None;
        for (erased, resemblance) in &candidates {
            // Warnings that were restricted at different times can be generations of one.
            let is_closer = |(other, theirs): &(&ErasedWarning, Resemblance)| {
                let is_sibling = other.edits.restricted_at == erased.edits.restricted_at;
                (theirs.has_same_event && !resemblance.has_same_event)
                    || (is_sibling && theirs > resemblance)
            };
            let is_closest = !candidates.iter().any(is_closer);

            // The only warning of a message can join several earlier ones, or change the event or the areas of one.
            let is_succeeded = if has_several_parts {
                resemblance.is_match() && is_closest
            } else {
                resemblance.is_match() || is_closest
            };
            if !is_succeeded {
                continue;
            }

            let mut own = Vec::from_iter(erased.successor(&relatives));
            if !has_several_parts {
                own.extend(relatives.iter().filter(|it| !erased.had_sibling(it.alert)));
            }

            let found = succession.get_or_insert_default();
            found.edits.merge(erased.edits.clone());
            found.has_copy |= own.iter().any(|it| origins.contains_key(&it.alert.id));
            found
                .holders
                .extend(own.into_iter().map(|it| it.alert.clone()));
        }

        // A warning that has joined the bulletin since the erasure takes over nothing, not even the readers of the others.
        succession.or_else(|| {
            let all = relatives.iter();
            let own = all.filter(|it| it.traits.resemblance(&traits).is_match());
            Some(Succession {
                holders: own.map(|it| it.alert.clone()).collect(),
                ..Succession::default()
            })
        })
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

        // The warnings of one message share their notes.
        let without_position = |id: String| id.split(',').next().unwrap_or_default().to_owned();
        let own = Vec::from_iter(lineage.applied_ids().map(without_position));
        let notes = self.restricted.iter();
        notes
            .map(|erased| note(member, &erased.item, &own, lineage.sent, message.tlp))
            .collect()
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
