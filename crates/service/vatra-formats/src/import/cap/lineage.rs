//! The CAP messages that make up an alert, as its timeline records them (docs/design/imports.md).
//!
//! The timeline is replicated and only grows, so any node of the member can tell which alerts a message continues.

use std::collections::BTreeSet;

use vatra_protocol::WallMs;
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::AlertView;

use crate::{Imported, ImportedItem};

/// Follows the identifier in the note of a restricted update, so that the message can still get an alert if it is released.
pub(super) const RESTRICTED_SUFFIX: &str = ",restricted";

/// What a message is to an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It has issued or updated the warning.
    Warning,
    /// It is an update without `info`, which changes nothing but which later messages may reference.
    EmptyUpdate,
    /// It has ended the warning for some or all areas.
    AllClear,
    /// It has cancelled the warning.
    Cancellation,
    /// It continues the warning in another alert.
    Successor,
    /// One of the other messages references it.
    Reference,
}

impl Role {
    const ALL: [Role; 6] = [
        Role::Warning,
        Role::EmptyUpdate,
        Role::AllClear,
        Role::Cancellation,
        Role::Successor,
        Role::Reference,
    ];

    /// Returns the timeline entry that records the message `identifier`, which was sent at `at`, in this role.
    #[must_use]
    pub fn entry(self, identifier: &str, at: WallMs) -> TimelineEntry {
        TimelineEntry {
            at,
            author: None,
            text: format!("{}{identifier}", self.prefix()),
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Role::Warning => "CAP message ",
            Role::EmptyUpdate => "CAP update without info ",
            Role::AllClear => "CAP all-clear ",
            Role::Cancellation => "CAP cancellation ",
            Role::Successor => "Replaced by CAP message ",
            Role::Reference => "Refers to CAP message ",
        }
    }
}

/// The messages of a draft or an alert. All have the same sender.
#[derive(Clone, Debug)]
pub struct Lineage<'a> {
    /// The start of the external IDs, `cap:<sender>`.
    sender: &'a str,
    /// The identifier in the external ID.
    first: &'a str,
    /// The time of the message that gave the current content.
    pub sent: WallMs,
    messages: Vec<Message<'a>>,
}

#[derive(Clone, Copy, Debug)]
struct Message<'a> {
    role: Role,
    /// The identifier, followed by `,<number>/<count>` if the message has several warnings.
    part: &'a str,
    at: WallMs,
}

impl<'a> Message<'a> {
    fn parse(entry: &'a TimelineEntry) -> Option<Message<'a>> {
        Role::ALL.into_iter().find_map(|role| {
            let part = entry.text.strip_prefix(role.prefix())?;
            Some(Message {
                role,
                part,
                at: entry.at,
            })
        })
    }

    fn identifier(&self) -> &'a str {
        self.part.split(',').next().unwrap_or(self.part)
    }

    fn is_applied(&self) -> bool {
        !matches!(self.role, Role::Reference | Role::Successor)
    }
}

impl<'a> Lineage<'a> {
    /// Returns the lineage of a draft, or `None` if it is not a CAP message.
    #[must_use]
    pub fn of_draft(draft: &'a AlertDraft) -> Option<Lineage<'a>> {
        Lineage::new(
            draft.external_id.as_deref()?,
            draft.source_modified?,
            draft.timeline.iter(),
        )
    }

    /// Returns the lineage of an importer's item, or `None` if it is not a valid CAP message.
    #[must_use]
    pub fn of_imported(item: &'a Imported) -> Option<Lineage<'a>> {
        let Ok(ImportedItem::Alert(draft)) = &item.result else {
            return None;
        };

        let sent = item.source_modified.or(draft.source_modified)?;
        Lineage::new(&item.external_id, sent, draft.timeline.iter())
    }

    /// Returns the lineage of an alert, or `None` if it was not imported from CAP.
    #[must_use]
    pub fn of_alert(alert: &'a AlertView) -> Option<Lineage<'a>> {
        Lineage::new(
            alert.external_id.as_deref()?,
            alert.source_modified()?,
            alert.timeline.iter().map(|entry| &**entry),
        )
    }

    fn new(
        external_id: &'a str,
        sent: WallMs,
        timeline: impl Iterator<Item = &'a TimelineEntry>,
    ) -> Option<Lineage<'a>> {
        let (sender, first) = external_id
            .trim_end_matches(crate::identity::RELISTED_SUFFIX)
            .split_once('|')
            .filter(|_| external_id.starts_with("cap:"))?;
        let messages = timeline.filter_map(Message::parse).collect();
        Some(Lineage {
            sender,
            first,
            sent,
            messages,
        })
    }

    /// Returns the external IDs of all messages.
    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.messages
            .iter()
            .map(|message| format!("{}|{}", self.sender, message.identifier()))
    }

    /// Returns the identifier of the message that started the alert. For a draft, that is its own message.
    #[must_use]
    pub fn first(&self) -> &'a str {
        self.first
    }

    /// Returns the role in which the message `part` was applied, if it was.
    #[must_use]
    pub fn role_of(&self, part: &str) -> Option<Role> {
        let found = self
            .messages
            .iter()
            .find(|message| message.is_applied() && message.part == part)?;
        Some(found.role)
    }

    /// Returns whether the first message is an update without `info`.
    #[must_use]
    pub fn is_empty_update(&self) -> bool {
        self.role_of(self.first) == Some(Role::EmptyUpdate)
    }

    /// Returns whether this is the [note](Imported::link) of a restricted update.
    #[must_use]
    pub fn is_restricted_update(&self) -> bool {
        self.first.ends_with(RESTRICTED_SUFFIX)
    }

    /// Adds the references of those `empty_updates` that this references, directly or through others.
    pub fn inherit_references(&mut self, empty_updates: &[Lineage<'a>]) {
        let mut unused = Vec::from_iter(empty_updates);
        while let Some(index) = unused.iter().position(|update| self.references(update)) {
            self.messages.extend(unused.swap_remove(index).past());
        }
    }

    /// Returns whether the first message has other warnings than this one.
    #[must_use]
    pub fn has_several_parts(&self) -> bool {
        self.first.contains(',')
    }

    /// Returns whether further warnings of the first message follow this one.
    #[must_use]
    pub fn has_more_parts(&self) -> bool {
        let numbers = self
            .first
            .split_once(',')
            .and_then(|(_, part)| part.split_once('/'));
        numbers.is_some_and(|(number, count)| number != count)
    }

    /// Returns whether the latest message has ended the warning, or has continued it in another alert.
    #[must_use]
    pub fn is_ended_by_sender(&self) -> bool {
        let ends = |message: &Message<'_>| {
            message.at == self.sent
                && matches!(
                    message.role,
                    Role::AllClear | Role::Cancellation | Role::Successor
                )
        };
        self.messages.iter().any(ends)
    }

    /// Returns whether this references a message that is current in `earlier`.
    #[must_use]
    pub fn references(&self, earlier: &Lineage<'_>) -> bool {
        let current = earlier.current();
        self.past()
            .any(|message| current.contains(message.identifier()))
    }

    /// Returns whether this was sent later than `earlier`, and continues a message that `earlier` has continued too.
    #[must_use]
    pub fn is_later_sibling_of(&self, earlier: &Lineage<'_>) -> bool {
        let latest = self.past().map(|message| message.at).max();
        let parents = self.past().filter(|message| Some(message.at) == latest);
        let parents = BTreeSet::from_iter(parents.map(Message::identifier));

        self.sent > earlier.sent
            && earlier
                .messages
                .iter()
                .any(|message| parents.contains(message.identifier()))
    }

    /// Returns whether this lineage has all messages that `other` replaces.
    #[must_use]
    pub fn has_references_of(&self, other: &Lineage<'_>) -> bool {
        let known = BTreeSet::from_iter(self.messages.iter().map(Message::identifier));
        other
            .past()
            .all(|message| known.contains(message.identifier()))
    }

    /// Returns the external IDs of the drafts that were applied, in the order of the timeline.
    pub fn applied_ids(&self) -> impl Iterator<Item = String> {
        let applied = self.messages.iter().filter(|message| message.is_applied());
        applied.map(|message| format!("{}|{}", self.sender, message.part))
    }

    /// Returns the messages that a later one has replaced.
    fn past(&self) -> impl Iterator<Item = &Message<'a>> {
        self.messages
            .iter()
            .filter(|message| message.role == Role::Reference || message.at < self.sent)
    }

    /// Returns the identifiers of the latest warning, and of the all-clears and empty updates since then.
    fn current(&self) -> BTreeSet<&'a str> {
        let applied = self.messages.iter().filter(|message| message.is_applied());
        let mut current = BTreeSet::from_iter(applied.map(Message::identifier));
        for message in self.past() {
            current.remove(message.identifier());
        }
        current
    }
}

/// The messages of a readdressed copy. It has no external ID, so their sender is unknown.
pub struct CopiedMessages<'a>(Vec<Message<'a>>);

impl<'a> CopiedMessages<'a> {
    /// Returns the messages in the timeline of `copy`.
    #[must_use]
    pub fn of(copy: &'a AlertView) -> CopiedMessages<'a> {
        let entries = copy.timeline.iter();
        CopiedMessages(entries.filter_map(|it| Message::parse(it)).collect())
    }

    /// Adds to the view `copy` the messages that only its `earlier` version has received, up to the latest that it counts
    /// as read. A sibling may have imported them while the copy was made, and the next message references them.
    pub fn inherit(copy: &mut AlertView, earlier: &AlertView) {
        let sent = copy.source_modified();
        let is_read = |message: Message<'_>| {
            Some(message.at) <= sent && message.is_applied() && message.role != Role::Cancellation
        };

        let known = BTreeSet::from_iter(copy.timeline.iter().map(|it| it.text.as_str()));
        let mut missing = earlier.timeline.clone();
        missing.retain(|it| {
            Message::parse(it).is_some_and(is_read) && !known.contains(it.text.as_str())
        });
        copy.timeline.extend(missing);
    }

    /// Returns the external IDs of the messages, [without a sender](Self::without_sender).
    pub fn ids(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|it| format!("cap:|{}", it.identifier()))
    }

    /// Returns the external ID `id` of a message with an empty sender, which no message has.
    #[must_use]
    pub fn without_sender(id: &str) -> Option<String> {
        let (_, identifier) = id.split_once('|')?;
        Some(format!("cap:|{identifier}"))
    }

    /// Returns the external ID that the original has, if its sender is that of `message`.
    #[must_use]
    pub fn original_id(&self, message: &Lineage<'_>) -> Option<String> {
        let warnings = self.0.iter().filter(|it| it.role == Role::Warning);
        let first = warnings.min_by_key(|it| it.at)?;
        Some(format!("{}|{}", message.sender, first.part))
    }
}

/// Returns the identifier of the warning `index` of a message that has `count`. CAP forbids commas in identifiers.
pub(super) fn part_identifier(identifier: &str, index: usize, count: usize) -> String {
    match count {
        1 => identifier.to_owned(),
        _ => format!("{identifier},{}/{count}", index + 1),
    }
}
