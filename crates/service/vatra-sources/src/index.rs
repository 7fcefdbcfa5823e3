//! The indexes in which sources list their documents: MISP manifests and search results, CSAF directories and ROLIE
//! feeds, and CAP feeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use url::Url;
use vatra_api_types::{SourceConfig, SourceKind};
use vatra_formats::identity::fingerprint;
use vatra_formats::import::cap::FeedLink;
use vatra_formats::import::timestamps;
use vatra_protocol::WallMs;
use vatra_schema::enums::Tlp;

use crate::error::PollError;
use crate::fetch::{Response, join};

/// Maximum number of entries in all indexes of a source.
pub(crate) const ENTRIES_MAX: usize = 500_000;
/// Maximum total length of their links, in bytes.
pub(crate) const LINK_BYTES_MAX: usize = 128 << 20;
/// Maximum size of a `provider-metadata.json`, in bytes. Its parsed form can be a hundred times as large.
const METADATA_BYTES_MAX: usize = 1 << 20;
/// Maximum number of indexes of a CSAF provider.
const INDEXES_MAX: usize = 16;

/// One version of a document that an index lists.
pub(crate) struct Entry {
    /// Fingerprint of the document's address.
    pub(crate) id: u64,
    /// Fingerprint of what the index says about this version.
    pub(crate) version: u64,
    pub(crate) time: Option<WallMs>,
    /// Whether the entry is an unpublished event, which matters only if an earlier version was imported.
    pub(crate) is_draft: bool,
    /// The document's URL relative to `base` or, for a MISP server, the UUID of the event.
    pub(crate) link: String,
    pub(crate) base: Arc<Url>,
}

impl Entry {
    fn new(base: &Arc<Url>, link: String, time: Option<WallMs>, version: &str) -> Entry {
        Entry {
            id: document_id(base, &link),
            version: fingerprint(version),
            time,
            is_draft: false,
            link,
            base: base.clone(),
        }
    }

    /// Creates an entry from the time that a feed gives as text.
    fn dated(base: &Arc<Url>, link: String, time: Option<&str>) -> Entry {
        Entry::new(
            base,
            link,
            time.and_then(timestamps::parse),
            time.unwrap_or_default(),
        )
    }

    pub(crate) fn name(&self) -> &str {
        file_name(&self.link)
    }
}

#[derive(Deserialize)]
struct MispEvent {
    uuid: Option<String>,
    timestamp: Option<Box<RawValue>>,
    publish_timestamp: Option<Box<RawValue>>,
    published: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct MispSearch {
    response: Vec<MispResult>,
}

#[derive(Deserialize)]
struct MispResult {
    #[serde(rename = "Event")]
    event: MispEvent,
}

/// CSAF 2.0, section 7.1.15.
#[derive(Deserialize)]
struct Rolie {
    feed: RolieFeed,
}

#[derive(Deserialize)]
struct RolieFeed {
    #[serde(default)]
    entry: Vec<RolieEntry>,
}

#[derive(Deserialize)]
struct RolieEntry {
    updated: Option<String>,
    content: RolieContent,
}

#[derive(Deserialize)]
struct RolieContent {
    src: String,
}

fn json_of(value: Option<&RawValue>) -> &str {
    value.map_or("null", RawValue::get)
}

/// Parses a Unix time, which MISP writes as a number or as a string.
fn unix_time(json: &str) -> Option<WallMs> {
    timestamps::parse(json.trim_matches('"'))
}

/// Returns the entries of an index other than a CAP feed, in the order in which it lists them.
pub(crate) fn entries(config: &SourceConfig, index: &Response) -> Result<Vec<Entry>, PollError> {
    let text = index.text();
    let bytes = text.as_bytes();
    let base = Arc::new(index.url.clone());

    match config.kind {
        SourceKind::Misp => misp_search_entries(&base, bytes, config.include_unpublished),
        SourceKind::MispFeed => misp_manifest_entries(&base, bytes),
        SourceKind::Csaf if bytes.trim_ascii_start().starts_with(b"{") => {
            rolie_entries(&base, bytes)
        }
        SourceKind::Csaf => change_list_entries(&base, bytes),
        SourceKind::Cap | SourceKind::Taxii | SourceKind::Kev | SourceKind::Document => {
            Ok(Vec::new())
        }
    }
}

fn misp_search_entries(
    base: &Arc<Url>,
    bytes: &[u8],
    include_unpublished: bool,
) -> Result<Vec<Entry>, PollError> {
    let search: MispSearch = serde_json::from_slice(bytes)?;

    let mut entries = Vec::new();
    for MispResult { event } in search.response {
        let edited = json_of(event.timestamp.as_deref());
        let published = json_of(event.publish_timestamp.as_deref());
        let time = if include_unpublished {
            edited
        } else {
            published
        };

        let uuid = event.uuid.unwrap_or_default();
        let is_draft = !include_unpublished
            && matches!(
                json_of(event.published.as_deref()).trim_matches('"'),
                "false" | "0"
            );
        let version = format!("{edited} {published} {is_draft}");
        entries.push(Entry {
            is_draft,
            ..Entry::new(base, uuid, unix_time(time), &version)
        });
    }
    Ok(entries)
}

fn misp_manifest_entries(base: &Arc<Url>, bytes: &[u8]) -> Result<Vec<Entry>, PollError> {
    // PHP writes an empty map as an array.
    if bytes.trim_ascii() == b"[]" {
        return Ok(Vec::new());
    }
    let manifest: BTreeMap<String, MispEvent> = serde_json::from_slice(bytes)?;

    let mut entries = Vec::new();
    for (uuid, event) in manifest {
        let time = json_of(event.timestamp.as_deref());
        entries.push(Entry::new(
            base,
            format!("./{uuid}.json"),
            unix_time(time),
            time,
        ));
    }
    Ok(entries)
}

fn rolie_entries(base: &Arc<Url>, bytes: &[u8]) -> Result<Vec<Entry>, PollError> {
    let Rolie { feed } = serde_json::from_slice(bytes)?;
    let entries = feed
        .entry
        .into_iter()
        .map(|entry| Entry::dated(base, entry.content.src, entry.updated.as_deref()));
    Ok(entries.collect())
}

/// Returns whether an index is the first page of a ROLIE feed that has more (RFC 5005, section 3).
pub(crate) fn has_next_page(index: &Response) -> bool {
    #[derive(Deserialize)]
    struct Page {
        feed: Links,
    }
    #[derive(Deserialize)]
    struct Links {
        link: Vec<Link>,
    }
    #[derive(Deserialize)]
    struct Link {
        rel: String,
    }

    serde_json::from_str::<Page>(&index.text())
        .is_ok_and(|page| page.feed.link.iter().any(|link| link.rel == "next"))
}

/// Parses a `changes.csv` (CSAF 2.0, section 7.1.13).
fn change_list_entries(base: &Arc<Url>, bytes: &[u8]) -> Result<Vec<Entry>, PollError> {
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .trim(csv::Trim::All)
        .from_reader(bytes);

    let mut entries = Vec::new();
    for (line, record) in (1..=ENTRIES_MAX + 1).zip(reader.into_records()) {
        match record {
            Ok(record) if record.len() == 2 => {
                entries.push(Entry::dated(base, record[0].to_owned(), Some(&record[1])));
            }
            _ => {
                return Err(PollError::permanent(format!(
                    "line {line} is not a file name and a time"
                )));
            }
        }
    }
    Ok(entries)
}

/// Returns the entries for the `links` on the `page` of a CAP feed that starts at `feed`.
pub(crate) fn cap_feed_entries(feed: &Url, page: &Url, links: Vec<FeedLink>) -> Vec<Entry> {
    let base = Arc::new(page.clone());
    let mut entries = Vec::new();
    for link in links {
        // A message keeps its ID when it moves to another page.
        let id = document_id(feed, &link.url);
        entries.push(Entry {
            id,
            ..Entry::dated(&base, link.url, link.updated.as_deref())
        });
    }
    entries
}

fn document_id(index: &Url, link: &str) -> u64 {
    fingerprint(&format!("{} {link}", index.path()))
}

/// Returns the indexes that a `provider-metadata.json` names (CSAF 2.0, section 7.1.7) and that the source may read.
///
/// A provider lists the same documents in its ROLIE feeds and in its directories, so the latter are only a fallback.
pub(crate) fn csaf_indexes(
    config: &SourceConfig,
    metadata: &Response,
) -> Result<Vec<Url>, PollError> {
    #[derive(Deserialize)]
    struct Metadata {
        distributions: Vec<Value>,
    }

    if metadata.body.len() > METADATA_BYTES_MAX {
        return Err(PollError::permanent(format!(
            "exceeds {} MiB",
            METADATA_BYTES_MAX >> 20
        )));
    }

    let Metadata { distributions } = serde_json::from_str(&metadata.text())?;
    let has_credentials = config.secret.is_some() || config.certificate.is_some();
    let is_readable = |feed: &&Value| match feed["tlp_label"].as_str() {
        Some("GREEN") => has_credentials && config.tlp >= Tlp::Green,
        Some("AMBER" | "AMBER+STRICT") => has_credentials && config.tlp >= Tlp::Amber,
        Some("RED") => has_credentials && config.tlp >= Tlp::Red,
        _ => true,
    };

    let feeds = distributions
        .iter()
        .filter_map(|it| it["rolie"]["feeds"].as_array())
        .flatten()
        .filter(is_readable);
    let mut links = Vec::from_iter(feeds.filter_map(|feed| Some(feed["url"].as_str()?.to_owned())));
    if links.is_empty() {
        let directories = distributions
            .iter()
            .filter_map(|it| it["directory_url"].as_str());
        links.extend(
            directories.map(|directory| format!("{}/changes.csv", directory.trim_end_matches('/'))),
        );
    }

    if !(1..=INDEXES_MAX).contains(&links.len()) {
        let count = links.len();
        return Err(PollError::permanent(format!(
            "lists {count} readable feeds; expected 1 to {INDEXES_MAX}"
        )));
    }

    links.iter().map(|link| join(&metadata.url, link)).collect()
}

/// Returns the last segment of a link, for diagnostics.
pub(crate) fn file_name(link: &str) -> &str {
    let path = link.split(['?', '#']).next().unwrap_or_default();
    path.rsplit('/')
        .find(|segment| !segment.is_empty())
        .unwrap_or("document")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atom_and_rss_times_are_parsed() {
        let times = [
            "2026-11-20T10:00:00+02:00",
            "Fri, 20 Nov 2026 08:00:00 GMT",
            "20 Nov 2026 03:00:00 -0500",
        ];
        assert_eq!(
            times.map(timestamps::parse),
            [Some(WallMs(1_795_161_600_000)); 3]
        );
        assert_eq!(timestamps::parse("yesterday"), None);
    }
}
