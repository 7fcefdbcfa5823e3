//! Importer for the Common Alerting Protocol (CAP) 1.2 (OASIS Standard) and 1.1.
//!
//! The input is one message, or any XML document that contains messages, such as an Atom feed.
//!
//! A message yields one draft for each warning in it. A cancellation or an all-clear is a draft that has ended. The
//! timeline of a draft names its message and those that it references, from which the node finds the alerts that it
//! continues: see [`Lineage`].

mod areas;
mod feed;
mod fitting;
mod hull;
mod info;
mod lineage;
mod warnings;
mod xml;

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::Node;
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};

pub use self::feed::{FeedLink, FeedPage, feed_page};
pub(super) use self::fitting::fit_areas;
pub use self::lineage::{CopiedMessages, Lineage, Role};
pub use self::xml::XML_BYTES_MAX;
use self::xml::{Position, children, text, texts};
use crate::import::builder::DraftBuilder;
use crate::import::label::{Decision, Label};
use crate::import::text::{excerpt, single_line};
use crate::import::{
    Converted, ImportDefaults, ImportProblem, Imported, ItemLocation, OWN_ALERT, ProblemCause,
    count, timestamps,
};
use crate::origin;

/// Key under which the messages that a feed only links to are counted as skipped.
pub const LINKED_MESSAGE: &str = "link to a CAP message";
/// Start of the XML namespace of every CAP version.
const NAMESPACE: &str = "urn:oasis:names:tc:emergency:cap:1.";
/// Start of the classification codes that record a category or an event code.
pub(crate) const CATEGORY_PREFIX: &str = "cap:";
/// The values of `<category>`.
pub(crate) const CATEGORIES: [&str; 12] = [
    "Geo",
    "Met",
    "Safety",
    "Security",
    "Rescue",
    "Fire",
    "Health",
    "Env",
    "Transport",
    "Infra",
    "CBRNE",
    "Other",
];
/// Maximum size of a sender or an identifier in bytes, so that both fit into an external ID.
const NAME_BYTES_MAX: usize = 245;
/// Maximum number of references of one message that are followed: the earliest one and the latest ones.
const REFERENCES_MAX: usize = 50;
/// Maximum length of the reason for a cancellation, in characters.
const REASON_CHARS_MAX: usize = 200;

/// Returns whether the first bytes of a file are those of a CAP message or of a feed.
pub(super) fn is_cap(text: &str) -> bool {
    text.trim_start().starts_with('<')
        && [NAMESPACE, "EDXLDistribution", "<feed", ":feed", "<rss"]
            .iter()
            .any(|mark| text.contains(mark))
}

/// Reads all messages of a document, and returns a reader that yields its problems and then its warnings, oldest first.
pub(super) fn read(bytes: &[u8], defaults: &ImportDefaults) -> Converted {
    let mut skipped = BTreeMap::new();
    let items = read_document(bytes, defaults, &mut skipped)
        .unwrap_or_else(|problem| vec![Imported::rejected(ItemLocation::File, problem)]);
    Converted::new(items, skipped)
}

fn is_message(node: &Node<'_, '_>) -> bool {
    let name = node.tag_name();
    name.name() == "alert"
        && name
            .namespace()
            .is_some_and(|namespace| namespace.starts_with(NAMESPACE))
}

fn read_document(
    bytes: &[u8],
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> Result<Vec<Imported>, ImportProblem> {
    let source = xml::decode(bytes, defaults.file.encoding)?;
    let document = xml::parse(&source)?;
    let mut items = Vec::new();
    let mut messages = Vec::new();
    let mut position = Position::START;
    match feed::entries_without_message(&document) {
        Ok(entries) => items = count_links(&entries, &source, skipped),
        // An envelope is empty while nothing is in force.
        Err(_) if document.root_element().tag_name().name() == "EDXLDistribution" => {}
        Err(problem) if !document.descendants().any(|node| is_message(&node)) => {
            return Err(problem);
        }
        Err(_) => {}
    }

    for node in document.descendants().filter(is_message) {
        position.advance(&source, node.range().start);
        match Message::parse(node, position, defaults, skipped) {
            Ok(message) => messages.extend(message),
            Err(problem) => items.push(Imported::rejected(
                position.location(),
                position.locate(problem),
            )),
        }
    }

    messages.sort_by_key(|message| (message.sent, message.is_cancel, message.references.len()));
    for message in without_replaced(messages, skipped) {
        let mut imported = message.import(defaults, skipped);
        if let Some(first) = imported.first_mut() {
            first.link = message.link().map(Box::new);
        }
        items.extend(imported);
    }

    Ok(items)
}

/// Counts those of a feed's `entries` that link to a message, and returns a problem for each of the others.
fn count_links(
    entries: &[Node<'_, '_>],
    source: &str,
    skipped: &mut BTreeMap<String, usize>,
) -> Vec<Imported> {
    let mut rejected = Vec::new();
    let mut position = Position::START;
    for &entry in entries {
        if feed::link(entry).is_some() {
            count(skipped, LINKED_MESSAGE, 1);
            continue;
        }

        position.advance(source, entry.range().start);
        let problem = ImportProblem::new("entry", "has neither a CAP message nor a link to one")
            .with_remedy("ask the publisher of the feed to correct it");
        rejected.push(Imported::rejected(
            position.location(),
            position.locate(problem),
        ));
    }

    rejected
}

/// An actual `Alert`, `Update` or `Cancel` message.
struct Message<'a> {
    node: Node<'a, 'a>,
    position: Position,
    sender: String,
    identifier: String,
    sent: WallMs,
    is_cancel: bool,
    /// Whether it is an `Update` without `info`.
    is_empty_update: bool,
    /// Time and identifier of the messages that this one updates or cancels, oldest first.
    references: Vec<(WallMs, String)>,
}

impl<'a> Message<'a> {
    /// Parses the envelope of a message. Returns `None` for a message that is only counted in `skipped`.
    fn parse(
        node: Node<'a, 'a>,
        position: Position,
        defaults: &ImportDefaults,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<Option<Message<'a>>, ImportProblem> {
        let status = required(node, "status")?;
        let kind = required(node, "msgType")?;
        if let Some(reason) = reason_to_skip(node, &status, &kind, defaults)? {
            count(skipped, &reason, 1);
            return Ok(None);
        }

        let sender = required_name(node, "sender")?;
        let identifier = required_name(node, "identifier")?;
        let sent_text = required(node, "sent")?;
        let Some(sent) = timestamps::parse(&sent_text) else {
            return Err(invalid("sent", &sent_text, "a date and time"));
        };

        let mut references = if kind == "Alert" {
            Vec::new()
        } else {
            references(node, sent, skipped)
        };
        references.retain(|(_, other)| *other != identifier);
        if kind == "Cancel" && references.is_empty() {
            return Err(ImportProblem::new(
                "references",
                "names no message to cancel as sender,identifier,sent",
            ));
        }
        // A cancellation that consists of all-clears applies only to their areas.
        let has_info = children(node, "info").next().is_some();
        let is_all_clear = has_info && children(node, "info").all(warnings::is_all_clear);
        Ok(Some(Message {
            node,
            position,
            sender,
            identifier,
            sent,
            is_cancel: kind == "Cancel" && !is_all_clear,
            is_empty_update: kind == "Update" && !has_info,
            references,
        }))
    }

    /// Returns the external ID of one of the sender's messages.
    fn external_id(&self, identifier: &str) -> String {
        format!("cap:{}|{identifier}", self.sender)
    }

    /// Converts the message to one item for each of its warnings.
    fn import(
        &self,
        defaults: &ImportDefaults,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Vec<Imported> {
        let location = self.position.location();
        let decided = info::label(self.node).decide("scope", defaults);

        // A cancellation takes effect even if none of its content may be shared.
        if self.is_cancel && decided.is_err() {
            let withdrawal = |(_, identifier): &(_, String)| {
                Imported::withdrawn(
                    location,
                    self.external_id(identifier),
                    Some(self.sent),
                    None,
                )
            };
            return self.references.iter().map(withdrawal).collect();
        }

        let builders = match decided
            .and_then(|decision| self.builders(&decision, defaults, skipped))
        {
            Ok(builders) => builders,
            Err(problem) => {
                // A restricted follow-up is reported for the warning that it leaves in force.
                let followed = self
                    .references
                    .last()
                    .filter(|_| problem.cause == ProblemCause::TooStrict);
                let identifier = followed.map_or(&self.identifier, |(_, identifier)| identifier);
                let problem = self.position.locate(problem);
                return vec![Imported::new(
                    location,
                    self.external_id(identifier),
                    Some(self.sent),
                    Err(problem),
                )];
            }
        };

        let mut items = Vec::new();
        for (identifier, mut builder) in builders {
            builder.handling = info::handling(self.node);
            self.add_lineage(&mut builder, &identifier);
            items.push(Imported::built(
                location,
                self.external_id(&identifier),
                Ok(builder),
                defaults,
                skipped,
            ));
        }
        items
    }

    /// Returns the note for [`Imported::link`], which has the lineage of an update without `info`.
    fn link(&self) -> Option<AlertDraft> {
        if self.is_cancel || self.references.is_empty() {
            return None;
        }

        let identifier = format!("{}{}", self.identifier, lineage::RESTRICTED_SUFFIX);
        let mut timeline = vec![Role::EmptyUpdate.entry(&identifier, self.sent)];
        for (at, identifier) in &self.references {
            let entry = Role::Reference.entry(identifier, self.sent.min(*at));
            if !timeline.contains(&entry) {
                timeline.push(entry);
            }
        }

        Some(AlertDraft {
            external_id: Some(self.external_id(&identifier)),
            source_modified: Some(self.sent),
            source_status: Some(AlertStatus::Cancelled),
            timeline,
            ..AlertDraft::new(
                AlertKind::Note,
                "Skipped CAP message".to_owned(),
                Severity::Unknown,
                vec![Sector::CivilDefence],
                Tlp::Red,
            )
        })
    }

    /// Returns the identifier and the content of each warning.
    fn builders(
        &self,
        decision: &Decision,
        defaults: &ImportDefaults,
        skipped: &mut BTreeMap<String, usize>,
    ) -> Result<Vec<(String, DraftBuilder)>, ImportProblem> {
        let has_info = children(self.node, "info").next().is_some();
        if self.is_empty_update || (self.is_cancel && !has_info) {
            let kind = if self.is_cancel {
                "Cancellation"
            } else {
                "Empty update"
            };
            let id = self.external_id(&self.identifier);
            let mut builder =
                DraftBuilder::new(&id, AlertKind::Incident, Severity::Unknown, decision.tlp);
            builder.set_title(&format!("{kind} of a warning by {}", self.sender));
            builder.sectors.insert(Sector::CivilDefence);
            builder.is_partial = true;
            return Ok(vec![(self.identifier.clone(), builder)]);
        }

        let warnings = warnings::group(self.node, self.is_cancel)?;
        let mut builders = Vec::new();
        for (index, warning) in warnings.iter().enumerate() {
            let identifier = lineage::part_identifier(&self.identifier, index, warnings.len());
            let builder = info::build(
                self,
                warning,
                &self.external_id(&identifier),
                decision,
                defaults,
                skipped,
            );
            builders.push((identifier, builder));
        }
        Ok(builders)
    }

    fn add_lineage(&self, builder: &mut DraftBuilder, identifier: &str) {
        let role = match builder.status {
            _ if self.is_cancel => Role::Cancellation,
            _ if self.is_empty_update => Role::EmptyUpdate,
            Some(_) => Role::AllClear,
            None => Role::Warning,
        };

        builder.modified = Some(self.sent);
        builder.lineage.push(role.entry(identifier, self.sent));
        for (at, identifier) in &self.references {
            let entry = Role::Reference.entry(identifier, self.sent.min(*at));
            if !builder.lineage.contains(&entry) {
                builder.lineage.push(entry);
            }
        }

        if self.is_cancel {
            builder.status.get_or_insert(AlertStatus::Cancelled);

            // The note of a restricted message could reach more readers through an earlier, public alert.
            if let Some(note) = text(self.node, "note")
                && info::label(self.node) == Label::from_tlp(Some(Tlp::Clear))
            {
                let reason = single_line(&note, REASON_CHARS_MAX).text;
                builder.add_timeline_entry(self.sent.plus(1), Some(&self.sender), &reason);
            }
        }
    }
}

/// Returns why a message is only counted, or `None` if it is imported. Fails for an exercise or an unknown value.
fn reason_to_skip(
    message: Node<'_, '_>,
    status: &str,
    kind: &str,
    defaults: &ImportDefaults,
) -> Result<Option<String>, ImportProblem> {
    let mut marks = Vec::from_iter(texts(message, "code"));
    for info in children(message, "info") {
        marks.extend(children(info, "eventCode").filter_map(|code| text(code, "value")));
    }
    if origin::is_own(&marks, defaults.federation.as_deref()) {
        return Ok(Some(OWN_ALERT.to_owned()));
    }

    match (status, kind) {
        ("Test" | "System" | "Draft", _) => Ok(Some(format!("{status} message"))),
        (_, "Ack" | "Error") => Ok(Some(format!("{kind} message"))),
        ("Exercise", _) => {
            let problem = ImportProblem::new("status", "the message belongs to an exercise");
            Err(problem.caused_by(ProblemCause::Exercise))
        }
        ("Actual", "Alert" | "Update" | "Cancel") => Ok(None),
        ("Actual", _) => Err(invalid(
            "msgType",
            kind,
            "Alert, Update, Cancel, Ack or Error",
        )),
        _ => Err(invalid(
            "status",
            status,
            "Actual, Exercise, System, Test or Draft",
        )),
    }
}

fn required(message: Node<'_, '_>, field: &str) -> Result<String, ImportProblem> {
    text(message, field).ok_or_else(|| ImportProblem::new(field, "is missing"))
}

fn required_name(message: Node<'_, '_>, field: &str) -> Result<String, ImportProblem> {
    let value = required(message, field)?;
    name(&value).ok_or_else(|| {
        invalid(
            field,
            &value,
            &format!("at most {NAME_BYTES_MAX} bytes long"),
        )
    })
}

fn invalid(field: &str, value: &str, expected: &str) -> ImportProblem {
    ImportProblem::new(
        field,
        format!("is \"{}\", but must be {expected}", excerpt(value)),
    )
}

/// Converts a sender or identifier to a part of an external ID. Returns `None` if it is empty or too long.
fn name(text: &str) -> Option<String> {
    let name = text.replace(
        |c: char| c.is_whitespace() || c.is_control() || matches!(c, '|' | ','),
        "_",
    );
    (1..=NAME_BYTES_MAX).contains(&name.len()).then_some(name)
}

/// Parses `<references>`.
///
/// The sender in a reference is ignored. Some systems abbreviate it, and no sender may end the alert of another.
fn references(
    message: Node<'_, '_>,
    sent: WallMs,
    skipped: &mut BTreeMap<String, usize>,
) -> Vec<(WallMs, String)> {
    // The standard separates references with a space, but some agencies write a comma or a semicolon.
    let text = text(message, "references").unwrap_or_default();
    let text = Vec::from_iter(text.split(',').map(str::trim)).join(",");

    let mut all = Vec::new();
    for word in text.split_whitespace() {
        let has_several = word.matches(',').count() > 3;
        let parts = Vec::from_iter(word.split(|c| c == ',' || (c == ';' && has_several)));

        for reference in parts.chunks(3).filter(|reference| *reference != [""]) {
            let at = reference.get(2).copied().and_then(timestamps::parse);
            match reference.get(1).copied().and_then(name) {
                Some(identifier) => all.push((at.unwrap_or(sent), identifier)),
                None => count(skipped, "unreadable reference", 1),
            }
        }
    }

    all.sort_by_key(|(at, _)| *at);
    all
}

/// Removes the messages that a later one of the document replaces, so that a warning that is already over wakes
/// nobody. The later message inherits their references. `messages` must be sorted by time.
fn without_replaced<'a>(
    mut messages: Vec<Message<'a>>,
    skipped: &mut BTreeMap<String, usize>,
) -> Vec<Message<'a>> {
    let mut references_of = BTreeMap::<String, Vec<(WallMs, String)>>::new();
    let mut replaced = BTreeSet::new();
    let mut empty_updates = BTreeSet::new();

    for message in &mut messages {
        // An all-clear may leave a warning in force for other areas, and an update without `info` leaves all of it.
        let replaces =
            message.is_cancel || !children(message.node, "info").all(warnings::is_all_clear);
        let mut references = BTreeSet::from_iter(message.references.iter().cloned());
        for (_, identifier) in &message.references {
            let id = message.external_id(identifier);
            let Some(inherited) = references_of.get(&id) else {
                continue;
            };

            if replaces || message.is_empty_update {
                references.extend(inherited.iter().cloned());
            }
            if replaces {
                // An empty update stands for the messages that it references.
                if empty_updates.contains(&id) {
                    replaced.extend(
                        inherited
                            .iter()
                            .map(|(_, other)| message.external_id(other)),
                    );
                }
                replaced.insert(id);
            }
        }

        if message.is_empty_update {
            empty_updates.insert(message.external_id(&message.identifier));
        }

        message.references = references.into_iter().collect();
        let excess = message.references.len().saturating_sub(REFERENCES_MAX);
        if excess > 0 {
            message.references.drain(1..=excess);
            count(skipped, "reference to an old CAP message", excess);
        }
        references_of.insert(
            message.external_id(&message.identifier),
            message.references.clone(),
        );
    }

    // Feeds repeat a message for each of its areas.
    let total = messages.len();
    messages.retain(|message| replaced.insert(message.external_id(&message.identifier)));
    count(
        skipped,
        "repeated or replaced CAP message",
        total - messages.len(),
    );
    messages
}
