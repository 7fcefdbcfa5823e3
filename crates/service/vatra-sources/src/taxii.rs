//! Polling of a TAXII 2.1 collection (sections 3.5 and 5.4).
//!
//! A report and its objects can be on different pages, or be added on different days. Pages are therefore joined before
//! they are converted, and the objects that they refer to are requested by ID.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use url::Url;
use vatra_formats::{Format, ImportDefaults};
use vatra_protocol::WallMs;

use crate::cursor::{Cursor, Inventory};
use crate::document::{Document, parse_blocking};
use crate::error::PollError;
use crate::fetch::{Fetcher, Options, RESPONSE_BYTES_MAX, Response};
use crate::poll::Consumer;

const MEDIA_TYPE: &str = "application/taxii+json;version=2.1";
/// Number of objects requested per page.
const PAGE_OBJECTS: &str = "1000";
/// Maximum number of objects in a page. Some servers ignore the requested number.
const PAGE_OBJECTS_MAX: usize = 500_000;
/// Maximum number of pages in one poll.
const PAGES_MAX: usize = 10_000;
/// Size in bytes at which the pages so far are imported.
const BATCH_BYTES: usize = 16 << 20;
/// Maximum number of referenced objects that are requested for one batch.
const REFERENCES_MAX: usize = 20_000;
/// Number of IDs in one request, which keeps its URL below 4 KiB.
const IDS_PER_REQUEST: usize = 40;
/// Number of times that references are followed: from a report to its objects, and from those to their markings.
const REFERENCE_DEPTH: usize = 2;

#[derive(Deserialize)]
struct Envelope<T> {
    more: Option<bool>,
    next: Option<String>,
    objects: Option<Vec<T>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Links {
    id: String,
    created_by_ref: Option<Box<RawValue>>,
    object_refs: Vec<String>,
    object_marking_refs: Vec<String>,
}

struct Page {
    objects: Vec<(Box<RawValue>, Links)>,
    has_more: bool,
    next: Option<String>,
    /// The time at which the last object was added, in the server's own precision.
    last_added: Option<String>,
}

/// Objects that are converted together.
#[derive(Default)]
struct Batch {
    /// The objects as JSON, separated by commas.
    json: String,
    /// IDs of the objects that are in the batch or have been requested.
    known: BTreeSet<String>,
    referenced: BTreeSet<String>,
}

impl Batch {
    fn add(&mut self, object: &RawValue, links: Links) {
        if !self.json.is_empty() {
            self.json.push(',');
        }
        self.json.push_str(object.get());
        self.known.insert(links.id);

        let author = links
            .created_by_ref
            .and_then(|json| serde_json::from_str::<String>(json.get()).ok());
        let references = links
            .object_refs
            .into_iter()
            .chain(links.object_marking_refs)
            .chain(author);
        self.referenced
            .extend(references.filter(|id| is_plain_id(id)));
    }

    /// Adds the referenced objects that the collection has.
    async fn complete(&mut self, fetcher: &mut Fetcher) -> Result<(), PollError> {
        for _ in 0..REFERENCE_DEPTH {
            let missing: Vec<String> = self
                .referenced
                .difference(&self.known)
                .take(REFERENCES_MAX)
                .cloned()
                .collect();
            self.known.extend(missing.iter().cloned());

            for ids in missing.chunks(IDS_PER_REQUEST) {
                self.add_by_id(fetcher, ids).await?;
            }
        }
        Ok(())
    }

    /// Requests the objects with the given IDs, and adds those that the server returns.
    async fn add_by_id(&mut self, fetcher: &mut Fetcher, ids: &[String]) -> Result<(), PollError> {
        let mut url = fetcher.url_of("objects/");
        url.set_query(None);
        let filter = ids.join(",");

        let mut wanted: BTreeSet<&String> = ids.iter().collect();
        let mut next = None;
        while !wanted.is_empty() && self.json.len() < RESPONSE_BYTES_MAX {
            let url = page_url(&url, "match[id]", Some(&filter), next.as_deref());
            let page = match read_page(fetcher, url).await {
                // Support for this filter is optional, and some servers respond with 404 if nothing matches.
                Err(error) if matches!(error.status, Some(400 | 404 | 414 | 422)) => break,
                page => page?,
            };

            let wanted_before = wanted.len();
            for (object, links) in page.objects {
                if wanted.remove(&links.id) {
                    self.add(&object, links);
                }
            }

            if !page.has_more || wanted.len() == wanted_before {
                break;
            }
            next = page.next;
        }
        Ok(())
    }

    async fn into_document(self, defaults: &Arc<ImportDefaults>) -> Result<Document, PollError> {
        let envelope = format!("{{\"objects\":[{}]}}", self.json).into_bytes();
        Document::parse("collection", envelope, Format::Stix, defaults).await
    }
}

/// Returns whether `id` is safe to put into a filter.
fn is_plain_id(id: &str) -> bool {
    id.len() <= 100
        && id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Returns the URL of a page of the objects for which `filter` has `value`.
fn page_url(objects: &Url, filter: &str, value: Option<&str>, next: Option<&str>) -> Url {
    let mut url = objects.clone();
    // A request with `next` must repeat the other parameters, and medallion fails if `limit` is not among them.
    url.query_pairs_mut().append_pair("limit", PAGE_OBJECTS);
    if let Some(value) = value {
        url.query_pairs_mut().append_pair(filter, value);
    }
    if let Some(next) = next {
        url.query_pairs_mut().append_pair("next", next);
    }

    url
}

async fn read_page(fetcher: &mut Fetcher, url: Url) -> Result<Page, PollError> {
    let options = Options {
        accept: Some(MEDIA_TYPE),
        ..Options::default()
    };
    let response = fetcher.fetch(url, options).await?;
    parse_blocking(move || parse_page(&response)).await
}

fn parse_page(response: &Response) -> Result<Page, PollError> {
    let text = response.text();
    let json = if text.is_empty() {
        b"{}"
    } else {
        text.as_bytes()
    };

    // Counting the objects allocates nothing.
    let counted = serde_json::from_slice::<Envelope<IgnoredAny>>(json)?.objects;
    if counted.is_some_and(|objects| objects.len() > PAGE_OBJECTS_MAX) {
        return Err(PollError::permanent(format!(
            "a page has more than {PAGE_OBJECTS_MAX} objects"
        )));
    }

    let envelope: Envelope<Box<RawValue>> = serde_json::from_slice(json)?;
    let mut objects = Vec::new();
    for object in envelope.objects.unwrap_or_default() {
        let links = serde_json::from_str(object.get()).unwrap_or_default();
        objects.push((object, links));
    }

    let last_added = response
        .header("x-taxii-date-added-last")
        .filter(|time| time.len() <= 40 && WallMs::parse(time).is_some());
    Ok(Page {
        objects,
        has_more: envelope.more == Some(true),
        next: envelope.next.filter(|next| !next.is_empty()),
        last_added: last_added.map(str::to_owned),
    })
}

/// Imports the objects that were added after the cursor, or after `since` in the first poll.
pub(crate) async fn poll(
    fetcher: &mut Fetcher,
    defaults: &Arc<ImportDefaults>,
    since: Option<WallMs>,
    cursor: &mut Cursor,
    consumer: &mut impl Consumer,
) -> Result<(), PollError> {
    let url = fetcher.url_of("objects/");
    let mut added_after = cursor
        .added_after
        .clone()
        .or_else(|| since.map(|since| since.to_string()));
    let mut batch = Batch::default();
    let mut next = None;
    let mut last_added = None;
    for number in 1..=PAGES_MAX {
        let url = page_url(&url, "added_after", added_after.as_deref(), next.as_deref());
        let page = read_page(fetcher, url).await?;
        if !page.objects.is_empty() {
            last_added = page.last_added.or(last_added);
        }

        for (object, links) in page.objects {
            batch.add(&object, links);
        }

        let is_due = !page.has_more || batch.json.len() >= BATCH_BYTES || number == PAGES_MAX;
        if is_due && !batch.json.is_empty() {
            batch.complete(fetcher).await?;
            let document = std::mem::take(&mut batch).into_document(defaults).await?;
            consumer.apply(document).await?;
            // The next page can have further objects with the same time.
            if page.has_more
                && let Some(time) = last_added.as_deref().and_then(WallMs::parse)
            {
                cursor.added_after = Some(WallMs(time.0.saturating_sub(1)).to_string());
                consumer.checkpoint(cursor, &Inventory::default()).await;
            }
        }

        if !page.has_more {
            cursor.added_after = last_added.or(cursor.added_after.take());
            return Ok(());
        }

        next = page.next;

        if next.is_none() {
            if last_added.is_none() || last_added == added_after {
                return Err(PollError::permanent(
                    "the server has more objects, but gives no position to continue from",
                ));
            }
            added_after.clone_from(&last_added);
        }
    }

    Err(PollError::temporary(format!(
        "the collection has more than {PAGES_MAX} pages; the next poll continues"
    )))
}
