//! The order in which CAP messages that arrive together are applied.
//!
//! A warning that has already ended must wake nobody, so a chain is applied newest first, and its older messages are then
//! skipped. That does not apply to a chain that is partly stored: an update may reference only its predecessor, and would
//! then get a new alert in place of the one that people have acknowledged.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{ImportItem, ItemContent, ServiceError};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::Lineage;
use vatra_protocol::WallMs;

use super::pipeline::{Import, Mode};
use crate::read::ImportScope;

/// An item or a document, as far as its place in a chain depends on it. The default is in none.
#[derive(Default)]
pub(super) struct Link {
    /// The external IDs of its messages, and of those that they reference.
    messages: BTreeSet<String>,
    sent: WallMs,
}

/// Links that share messages, directly or through others.
#[derive(Default)]
struct Chain {
    messages: BTreeSet<String>,
    /// The indexes of the links.
    links: BTreeSet<usize>,
}

impl Link {
    pub(super) fn new<'a>(lineages: impl IntoIterator<Item = Lineage<'a>>) -> Link {
        let mut link = Link::default();
        for lineage in lineages {
            link.messages.extend(lineage.ids());
            link.sent = link.sent.max(lineage.sent);
        }
        link
    }

    pub(super) fn of_item(item: &ImportItem) -> Link {
        match &item.content {
            ItemContent::Alert(draft) => Link::new(Lineage::of_draft(draft)),
            _ => Link::default(),
        }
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

        for chain in chains_of(links) {
            // The warnings of one message have one time, and keep their order.
            let mut newest_first = Vec::from_iter(chain.links.iter().copied());
            newest_first.sort_by_key(|index| Reverse(links[*index].sent));

            let is_unchanged = newest_first.iter().eq(&chain.links);
            if is_unchanged || self.has_any_message(chain.messages).await? {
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
        for message in &link.messages {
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

            for message in &links[index].messages {
                chain.messages.insert(message.clone());
                pending.extend(by_message.remove(message.as_str()).unwrap_or_default());
            }
        }
        chains.push(chain);
    }

    chains
}
