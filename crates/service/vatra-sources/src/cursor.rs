//! What a source has delivered so far (docs/design/imports.md).
//!
//! The [`Cursor`] is small, and the nodes of a site share it. The [`Inventory`] has an entry for every listed document,
//! and stays on the node that polls. Another node rebuilds it from the marks that the imported alerts carry.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_formats::identity::{self, fingerprint};
use vatra_protocol::WallMs;
use vatra_schema::view::AlertView;

/// Interval at which a list is delivered even if it has not changed, so that its values do not age: one week.
const LIST_REFRESH_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;

/// The condition of a conditional request (RFC 9110, section 8.8).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Validator {
    Etag(String),
    Modified(String),
}

/// The position of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// Identifies the settings under which documents were read. With a new value, all are read again.
    pub epoch: u64,
    /// Identifies the inventory that is current.
    pub inventory: String,
    /// For TAXII, the server's time of the last imported object.
    pub(crate) added_after: Option<String>,
    /// The time up to which the listed documents have had their turn to be read again, or 0.
    pub(crate) reread_to: WallMs,
}

/// The version and the items of each document that a source lists. It holds only fingerprints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Validators of the indexes that were imported completely, by their URL.
    pub(crate) validators: BTreeMap<u64, Validator>,
    /// The documents, by their link.
    pub(crate) documents: BTreeMap<u64, Known>,
    /// Items that have left their document. They are absent unless a complete listing has them in another one.
    pub(crate) departed: BTreeSet<u64>,
    /// The time at which a list was last delivered.
    ///
    /// It deliberately has no default. An inventory of version 0.1.0 is therefore rebuilt, which repairs large alerts.
    pub(crate) refreshed_at: WallMs,
    /// The entries on the first page of a CAP feed, as of the last poll that has imported everything.
    #[serde(default)]
    pub(crate) first_page: BTreeSet<u64>,
}

/// What one imported alert contributes to a rebuilt [`Inventory`].
#[derive(Clone, Copy, Debug)]
pub struct RecoveredItem {
    pub(crate) item: u64,
    pub(crate) mark: Mark,
    pub(crate) is_list: bool,
}

impl RecoveredItem {
    /// Reads the item and the document of `alert`. Returns `None` if it did not come from a listed document.
    #[must_use]
    pub fn of(alert: &AlertView) -> Option<RecoveredItem> {
        let states = alert.source_states.iter();
        let marked = states.filter(|state| state.document.is_some());
        let latest = marked.max_by_key(|state| state.number)?;
        let mut mark = Mark::decode(latest.document.as_deref()?)?;

        // Version 0.1.0 missed changes to alerts with parts, and concurrent imports can leave a mixture of versions.
        if !alert.parts.is_empty() || alert.version.len() > 1 {
            mark.version = 0;
        }

        let id = identity::listed_ids(alert).pop()?;
        Some(RecoveredItem {
            item: fingerprint(&id),
            mark,
            is_list: identity::is_list(&id),
        })
    }
}

/// One document of an inventory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    /// The version that needs no further attempt, or 0.
    pub(crate) version: u64,
    /// The version of each item, or 0, by its external ID.
    pub(crate) items: BTreeMap<u64, u64>,
    /// Number of failed attempts to read a newer version.
    pub(crate) attempts: u32,
    /// Number of those attempts in which the document was missing or malformed.
    pub(crate) permanent_errors: u8,
    /// The download from which `items` were imported, unless the document was skipped or recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) content: Option<Content>,
}

/// What recognises a download that has not changed, whatever its index says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    /// The fingerprint of its bytes.
    pub(crate) hash: u64,
    pub(crate) validator: Option<Validator>,
}

/// The document from which an alert was imported, as the alert records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Identifies the source's URL and filters. Under others, the item's absence would mean nothing.
    pub(crate) scope: u64,
    pub(crate) link: u64,
    /// The version of the document if the alert is its only item, and otherwise 0.
    pub(crate) version: u64,
}

impl Mark {
    pub(crate) fn encode(self) -> String {
        format!("{:x}.{:x}.{:x}", self.scope, self.link, self.version)
    }

    pub(crate) fn decode(text: &str) -> Option<Mark> {
        let mut numbers = text
            .split('.')
            .map(|part| u64::from_str_radix(part, 16).ok());
        Some(Mark {
            scope: numbers.next()??,
            link: numbers.next()??,
            version: numbers.next()??,
        })
    }
}

impl Inventory {
    /// Replaces what is known of the document `link`.
    pub(crate) fn record(
        &mut self,
        link: u64,
        version: u64,
        items: BTreeMap<u64, u64>,
        content: Option<Content>,
    ) {
        let known = self.documents.entry(link).or_default();
        self.departed
            .extend(known.items.keys().filter(|item| !items.contains_key(item)));
        *known = Known {
            version,
            items,
            content,
            ..Known::default()
        };
    }

    /// Returns whether a list must be delivered again even if it has not changed.
    pub(crate) fn needs_refresh(&self, now: WallMs) -> bool {
        // The difference is absolute, because the clock may have been ahead.
        now.0.abs_diff(self.refreshed_at.0) >= LIST_REFRESH_INTERVAL_MS
    }

    /// Forgets the documents that are not `listed`.
    pub(crate) fn retain(&mut self, listed: &BTreeSet<u64>) {
        self.documents.retain(|link, known| {
            if !listed.contains(link) {
                self.departed.extend(known.items.keys());
            }
            listed.contains(link)
        });
    }

    pub(crate) fn items(&self) -> BTreeSet<u64> {
        self.documents
            .values()
            .flat_map(|known| known.items.keys())
            .copied()
            .collect()
    }
}
