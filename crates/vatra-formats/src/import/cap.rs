//! Importer for the Common Alerting Protocol (CAP) 1.2 (OASIS Standard) and 1.1.
//!
//! The input is one message, or any XML document that contains messages, such as an Atom feed.
//!
//! Each `Update` or `Cancel` has an identifier of its own and references earlier messages. Such a *chain* is one alert,
//! whose external ID names the earliest known message. Many senders reference only the latest message, so the alert's
//! timeline lists all of them, and [`message_ids`] finds the alert that a later message continues.

mod areas;
mod feed;
mod info;
mod xml;

use std::borrow::Borrow;
use std::collections::BTreeMap;

use roxmltree::Node;
use vatra_model::WallMs;
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::AlertView;

pub use self::feed::{FeedLink, feed_links};
pub use self::xml::XML_BYTES_MAX;
use self::xml::{Position, children, text, texts};
use crate::import::label::Label;
use crate::import::text::{excerpt, single_line};
use crate::import::{
    FormatReader, ImportDefaults, ImportProblem, Imported, ItemLocation, OWN_ALERT, ProblemCause,
    count, timestamps,
};
use crate::origin;

/// Start of the XML namespace of every CAP version.
const NAMESPACE: &str = "urn:oasis:names:tc:emergency:cap:1.";
/// Start of the timeline entry that records a message. The identifier follows.
const MESSAGE_ENTRY: &str = "CAP message ";
/// Maximum size of a sender or an identifier in bytes, so that both fit into an external ID.
const NAME_BYTES_MAX: usize = 250;
/// Maximum number of references of one message that are followed: the earliest one and the latest ones.
const REFERENCES_MAX: usize = 19;
/// Maximum length of the reason for a cancellation, in characters.
const REASON_CHARS_MAX: usize = 200;

/// Returns the external IDs of all CAP messages that a draft or alert records. It is empty for other formats.
#[must_use]
pub fn message_ids(
    external_id: Option<&str>,
    timeline: &[impl Borrow<TimelineEntry>],
) -> Vec<String> {
    let Some(prefix) = external_id.and_then(sender_prefix) else {
        return Vec::new();
    };
    let identifiers = timeline
        .iter()
        .filter_map(|entry| entry.borrow().text.strip_prefix(MESSAGE_ENTRY));
    identifiers
        .map(|identifier| format!("{prefix}{identifier}"))
        .collect()
}

/// Returns the value of the list filter `external_id` that selects every alert to which the item `external_id` of any
/// format may belong. Check each result with [`is_alert_of`].
#[must_use]
pub fn candidate_filter(external_id: &str) -> String {
    match sender_prefix(external_id) {
        Some(prefix) => format!("{prefix}*"),
        None => external_id.to_owned(),
    }
}

/// Returns whether `alert` was imported from the item `external_id` of any format, or from a chain that includes it.
#[must_use]
pub fn is_alert_of(alert: &AlertView, external_id: &str) -> bool {
    let own = alert.external_id.as_deref();
    own == Some(external_id)
        || message_ids(own, &alert.timeline)
            .iter()
            .any(|id| id == external_id)
}

/// Returns the start of a CAP external ID that names the sender, `cap:<sender>|`.
fn sender_prefix(external_id: &str) -> Option<&str> {
    if !external_id.starts_with("cap:") {
        return None;
    }

    let end = external_id.find('|')?;
    Some(&external_id[..=end])
}

/// Returns whether the first bytes of a file are those of a CAP message or of a feed.
pub(super) fn is_cap(head: &[u8]) -> bool {
    let (text, ..) = encoding_rs::UTF_8.decode(head);
    text.trim_start().starts_with('<')
        && [NAMESPACE, "<feed", ":feed", "<rss"]
            .iter()
            .any(|mark| text.contains(mark))
}

/// Reads all messages of a document, and returns a reader that yields its problems and then one item per chain.
pub(super) fn read(bytes: &[u8], defaults: &ImportDefaults) -> Reader {
    let mut skipped = BTreeMap::new();
    let items = read_document(bytes, defaults, &mut skipped)
        .unwrap_or_else(|problem| vec![Imported::rejected(ItemLocation::File, problem)]);
    Reader {
        items: items.into_iter(),
        skipped,
    }
}

pub(super) struct Reader {
    items: std::vec::IntoIter<Imported>,
    skipped: BTreeMap<String, usize>,
}

impl FormatReader for Reader {
    fn next_item(&mut self, skipped: &mut BTreeMap<String, usize>) -> Option<Imported> {
        skipped.append(&mut self.skipped);
        self.items.next()
    }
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
    let source = xml::decode(bytes)?;
    let document = xml::parse(&source)?;
    let mut items = Vec::new();
    let mut messages = Vec::new();
    let mut position = Position::START;
    match feed::links(&document) {
        Ok(links) => count(skipped, "link to a CAP message", links.len()),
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
    items.extend(
        chains(&messages)
            .into_iter()
            .map(|chain| chain.import(defaults, skipped)),
    );
    Ok(items)
}

/// An actual `Alert`, `Update` or `Cancel` message.
struct Message<'a> {
    node: Node<'a, 'a>,
    position: Position,
    sender: String,
    identifier: String,
    sent: WallMs,
    is_cancel: bool,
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

        let references = if kind == "Alert" {
            Vec::new()
        } else {
            references(node, sent)
        };
        if kind == "Cancel" && references.is_empty() {
            return Err(ImportProblem::new(
                "references",
                "names no message to cancel as sender,identifier,sent",
            ));
        }
        Ok(Some(Message {
            node,
            position,
            sender,
            identifier,
            sent,
            is_cancel: kind == "Cancel",
            references,
        }))
    }

    /// Returns the external ID of one of the sender's messages.
    fn external_id(&self, identifier: &str) -> String {
        format!("cap:{}|{identifier}", self.sender)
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
        |c: char| c.is_whitespace() || c.is_control() || c == '|',
        "_",
    );
    (1..=NAME_BYTES_MAX).contains(&name.len()).then_some(name)
}

/// Parses `<references>`.
///
/// The sender in a reference is ignored. Some systems abbreviate it, and no sender may end the alert of another.
fn references(message: Node<'_, '_>, sent: WallMs) -> Vec<(WallMs, String)> {
    let parse = |reference: &str| {
        let mut parts = reference.split(',').skip(1);
        let identifier = name(parts.next()?)?;
        Some((
            parts.next().and_then(timestamps::parse).unwrap_or(sent),
            identifier,
        ))
    };

    let mut all = Vec::from_iter(
        text(message, "references")
            .unwrap_or_default()
            .split_whitespace()
            .filter_map(parse),
    );
    all.sort_by_key(|(at, _)| *at);
    if all.len() > REFERENCES_MAX {
        all.drain(1..=all.len() - REFERENCES_MAX);
    }

    all
}

/// The messages about one alert.
struct Chain<'m, 'a> {
    external_id: String,
    /// Time of each known message, by identifier.
    history: BTreeMap<&'m str, WallMs>,
    latest: &'m Message<'a>,
}

/// Groups `messages`, which are sorted by time, into chains.
fn chains<'m, 'a>(messages: &'m [Message<'a>]) -> Vec<Chain<'m, 'a>> {
    let mut chains = Vec::<Chain<'m, 'a>>::new();
    let mut by_id = BTreeMap::<String, usize>::new();
    for message in messages {
        let mut linked = Vec::from_iter(
            message
                .references
                .iter()
                .map(|(at, identifier)| (*at, identifier.as_str())),
        );
        if !message.is_cancel {
            linked.push((message.sent, message.identifier.as_str()));
        }

        // A cancellation may end several alerts, so each of its references is followed separately.
        for group in linked.chunks(if message.is_cancel { 1 } else { linked.len() }) {
            let ids = Vec::from_iter(
                group
                    .iter()
                    .map(|(_, identifier)| message.external_id(identifier)),
            );
            let index = ids
                .iter()
                .find_map(|id| by_id.get(id).copied())
                .unwrap_or(chains.len());
            if index == chains.len() {
                chains.push(Chain {
                    external_id: ids[0].clone(),
                    history: BTreeMap::new(),
                    latest: message,
                });
            }

            chains[index].latest = message;
            for (id, &(at, identifier)) in ids.into_iter().zip(group) {
                by_id.entry(id).or_insert(index);
                chains[index].history.entry(identifier).or_insert(at);
            }
        }
    }

    chains
}

impl Chain<'_, '_> {
    /// Converts the latest message, which replaces all earlier ones.
    fn import(self, defaults: &ImportDefaults, skipped: &mut BTreeMap<String, usize>) -> Imported {
        let Chain {
            external_id,
            history,
            latest,
        } = self;
        let location = latest.position.location();
        if latest.is_cancel {
            // The note of a restricted message could reach more readers through an earlier, public alert.
            let is_public = info::label(latest.node) == Label::from_tlp(Some(Tlp::Clear));
            let reason = match text(latest.node, "note") {
                Some(note) if is_public => Some(single_line(&note, REASON_CHARS_MAX).text),
                _ => None,
            };
            return Imported::withdrawn(location, external_id, Some(latest.sent), reason);
        }

        let builder = match info::build(latest, &external_id, defaults, skipped) {
            Ok(mut builder) => {
                for (identifier, at) in history {
                    builder.add_timeline_entry(
                        at,
                        Some(&latest.sender),
                        &format!("{MESSAGE_ENTRY}{identifier}"),
                    );
                }
                Ok(builder)
            }
            Err(problem) => Err(latest.position.locate(problem)),
        };
        Imported {
            source_modified: Some(latest.sent),
            ..Imported::built(location, external_id, builder, defaults, skipped)
        }
    }
}
