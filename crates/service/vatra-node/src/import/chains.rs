//! The order in which CAP messages that arrive together are applied.
//!
//! A warning that has already ended must wake nobody, so a chain is applied newest first, and its older messages then
//! arrive as superseded. Two kinds of chain keep their order:
//!
//! - One that is partly stored. An update may reference only its predecessor, and would then get a new alert in place of
//!   the one that people have acknowledged.
//! - One whose outcome can depend on the order. A needless page is better than a lost warning.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{ImportItem, ItemContent, ServiceError};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::{Lineage, Role};
use vatra_formats::{Imported, ImportedItem};
use vatra_protocol::WallMs;
use vatra_schema::draft::AlertDraft;

use super::pipeline::{Import, Mode};
use crate::read::ImportScope;

/// An item or a document, as far as its place in a chain depends on it. The default is in none.
#[derive(Default)]
pub(super) struct Link {
    parts: Vec<Part>,
}

/// One warning or ending in a CAP message.
struct Part {
    /// The external ID of the message.
    message: String,
    /// That ID, and those of the messages that it references.
    known: BTreeSet<String>,
    sent: WallMs,
    event: Option<String>,
    is_warning: bool,
    expires: Option<WallMs>,
}

/// Links that share messages, directly or through others.
#[derive(Default)]
struct Chain {
    messages: BTreeSet<String>,
    /// The indexes of the links.
    links: BTreeSet<usize>,
}

impl Link {
    pub(super) fn of_document(items: &[Imported]) -> Link {
        let part = |item: &Imported| match &item.result {
            Ok(ImportedItem::Alert(draft)) => Part::new(&Lineage::of_imported(item)?, draft),
            _ => None,
        };

        let parts = items.iter().filter_map(part).collect();
        Link { parts }
    }

    pub(super) fn of_item(item: &ImportItem) -> Link {
        let ItemContent::Alert(draft) = &item.content else {
            return Link::default();
        };

        let part = Lineage::of_draft(draft).and_then(|lineage| Part::new(&lineage, draft));
        Link {
            parts: Vec::from_iter(part),
        }
    }

    fn messages(&self) -> impl Iterator<Item = &String> {
        self.parts.iter().flat_map(|part| &part.known)
    }

    fn sent(&self) -> Option<WallMs> {
        self.parts.iter().map(|part| part.sent).max()
    }
}

impl Part {
    fn new(lineage: &Lineage<'_>, draft: &AlertDraft) -> Option<Part> {
        let id = lineage.applied_ids().next()?;
        Some(Part {
            message: id.split(',').next()?.to_owned(),
            known: lineage.ids().collect(),
            sent: lineage.sent,
            event: draft.event.clone(),
            is_warning: lineage.role_of(lineage.first()) == Some(Role::Warning),
            expires: draft.expires,
        })
    }
}

impl Chain {
    /// Returns whether the same warnings are in force at the end if the chain is applied newest first.
    ///
    /// That holds for a single line of messages about one event. An ending or an empty update passes nothing on to a warning
    /// that arrives after it, so the next message must repeat its references.
    fn is_reversible(&self, links: &[Link]) -> bool {
        let mut parts = Vec::from_iter(self.links.iter().flat_map(|index| &links[*index].parts));
        parts.sort_by_key(|part| part.sent);

        let events = BTreeSet::from_iter(parts.iter().filter_map(|part| part.event.as_ref()));
        let messages = Vec::from_iter(parts.chunk_by(|one, next| one.message == next.message));
        let is_continued = |pair: &[&[&Part]]| {
            let (earlier, later) = (pair[0][0], pair[1][0]);
            let has_warning = pair[0].iter().any(|part| part.is_warning);

            earlier.sent < later.sent
                && later.known.contains(&earlier.message)
                && (has_warning || later.known.is_superset(&earlier.known))
        };

        events.len() <= 1 && messages.windows(2).all(is_continued)
    }
}

impl Import<'_> {
    /// Returns the indexes of `links` in the order in which they are applied.
    pub(super) async fn order_of(&self, links: &[Link]) -> Result<Vec<usize>, ServiceError> {
        let mut order = Vec::from_iter(0..links.len());

        // A reviewer decides about each message, and needs them as they were sent.
        if self.mode == Mode::Review {
            return Ok(order);
        }

        let horizon = self.retention_horizon();
        for chain in chains_of(links) {
            // A message that expired before the horizon is skipped, so it would not end the earlier ones.
            let mut parts = chain.links.iter().flat_map(|index| &links[*index].parts);
            if parts.any(|part| part.expires.is_some() && part.expires < horizon) {
                continue;
            }

            // The warnings of one message have one time, and keep their order.
            let mut newest_first = Vec::from_iter(chain.links.iter().copied());
            newest_first.sort_by_key(|index| Reverse(links[*index].sent()));

            let is_unchanged = newest_first.iter().eq(&chain.links);
            if is_unchanged
                || !chain.is_reversible(links)
                || self.has_any_message(chain.messages).await?
            {
                continue;
            }
            for (place, index) in chain.links.into_iter().zip(newest_first) {
                order[place] = index;
            }
        }

        Ok(order)
    }

    /// Returns whether an alert has one of `messages`, or had it until it was erased.
    async fn has_any_message(&self, messages: BTreeSet<String>) -> Result<bool, ServiceError> {
        let fingerprints = BTreeSet::from_iter(messages.iter().map(|id| fingerprint(id)));
        let holders = self
            .reader
            .holders(fingerprints.clone(), ImportScope::Warnings)
            .await?;

        let is_stored = !holders.of(fingerprints).is_empty();
        Ok(is_stored || !self.reader.erased_items(messages).await?.is_empty())
    }
}

fn chains_of(links: &[Link]) -> Vec<Chain> {
    let mut by_message = BTreeMap::<&str, Vec<usize>>::new();
    for (index, link) in links.iter().enumerate() {
        for message in link.messages() {
            by_message.entry(message).or_default().push(index);
        }
    }

    let mut chains = Vec::new();
    while let Some((_, mut pending)) = by_message.pop_first() {
        let mut chain = Chain::default();
        while let Some(index) = pending.pop() {
            if !chain.links.insert(index) {
                continue;
            }

            for message in links[index].messages() {
                chain.messages.insert(message.clone());
                pending.extend(by_message.remove(message.as_str()).unwrap_or_default());
            }
        }
        chains.push(chain);
    }

    chains
}
