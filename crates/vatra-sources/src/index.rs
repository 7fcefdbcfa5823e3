//! The indexes in which sources list their documents: MISP manifests and search results, CSAF directories and ROLIE
//! feeds, and CAP feeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::fmt::rfc2822::DateTimeParser;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use url::Url;
use vatra_api_types::{SourceConfig, SourceKind};
use vatra_formats::import::cap::feed_links;
use vatra_model::WallMs;
use vatra_model::schema::enums::Tlp;

use crate::cursor::{Key, UNDATED, fingerprint};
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
    pub(crate) key: Key,
    /// The document's URL relative to `base` or, for a MISP server, the UUID of the event.
    pub(crate) link: String,
    pub(crate) base: Arc<Url>,
}

impl Entry {
    /// Returns the document's file name.
    pub(crate) fn name(&self) -> &str {
        let path = self.link.split(['?', '#']).next().unwrap_or_default();
        path.rsplit('/')
            .find(|segment| !segment.is_empty())
            .unwrap_or("document")
    }
}

#[derive(Deserialize)]
struct MispEvent {
    uuid: Option<String>,
    timestamp: Option<Box<RawValue>>,
    publish_timestamp: Option<Box<RawValue>>,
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
    let seconds: u64 = json.trim_matches('"').parse().ok()?;
    Some(WallMs(seconds.saturating_mul(1000)))
}

/// Parses a time in the format of Atom (RFC 3339) or RSS (RFC 822).
fn feed_time(text: &str) -> Option<WallMs> {
    let rss = || {
        DateTimeParser::new()
            .relaxed_weekday(true)
            .parse_timestamp(text)
            .ok()
    };
    WallMs::parse(text).or_else(|| u64::try_from(rss()?.as_millisecond()).ok().map(WallMs))
}

/// Returns the entries of an index, in the order in which it lists them.
pub(crate) fn entries(config: &SourceConfig, index: &Response) -> Result<Vec<Entry>, PollError> {
    let (bytes, base) = (index.body.as_slice(), Arc::new(index.url.clone()));
    let entry = |link: String, time: Option<WallMs>, version: &str| {
        let key = Key(
            time.map_or(UNDATED, |time| time.0),
            fingerprint(&format!("{link} {time:?} {version}")),
        );
        Entry {
            key,
            link,
            base: base.clone(),
        }
    };
    let dated = |link: String, time: Option<&str>| {
        entry(link, time.and_then(feed_time), time.unwrap_or_default())
    };
    match config.kind {
        SourceKind::Misp => {
            let listed = |MispResult { event }| {
                let edited = json_of(event.timestamp.as_deref());
                let published = json_of(event.publish_timestamp.as_deref());
                let time = unix_time(if config.include_unpublished {
                    edited
                } else {
                    published
                });
                entry(
                    event.uuid.unwrap_or_default(),
                    time,
                    &format!("{edited} {published}"),
                )
            };
            Ok(serde_json::from_slice::<MispSearch>(bytes)?
                .response
                .into_iter()
                .map(listed)
                .collect())
        }
        // PHP writes an empty map as an array.
        SourceKind::MispFeed if bytes.trim_ascii() == b"[]" => Ok(Vec::new()),
        SourceKind::MispFeed => {
            let manifest: BTreeMap<String, MispEvent> = serde_json::from_slice(bytes)?;
            let time = |event: &MispEvent| unix_time(json_of(event.timestamp.as_deref()));
            Ok(manifest
                .iter()
                .map(|(uuid, event)| entry(format!("./{uuid}.json"), time(event), ""))
                .collect())
        }
        SourceKind::Csaf if bytes.trim_ascii_start().starts_with(b"{") => {
            let listed = serde_json::from_slice::<Rolie>(bytes)?
                .feed
                .entry
                .into_iter();
            Ok(listed
                .map(|it| dated(it.content.src, it.updated.as_deref()))
                .collect())
        }
        // `changes.csv` (CSAF 2.0, section 7.1.13).
        SourceKind::Csaf => {
            let reader = csv::ReaderBuilder::new()
                .has_headers(false)
                .trim(csv::Trim::All)
                .from_reader(bytes);
            let listed = reader
                .into_records()
                .zip(1_usize..)
                .take(ENTRIES_MAX + 1)
                .map(|(record, line)| match record {
                    Ok(record) if record.len() == 2 => {
                        Ok(dated(record[0].to_owned(), Some(&record[1])))
                    }
                    _ => Err(PollError::permanent(format!(
                        "line {line} is not a file name and a time"
                    ))),
                });
            listed.collect()
        }
        SourceKind::Cap => {
            let links = feed_links(bytes).map_err(PollError::permanent)?;
            Ok(links
                .into_iter()
                .map(|link| dated(link.url, link.updated.as_deref()))
                .collect())
        }
        SourceKind::Taxii | SourceKind::Kev => Ok(Vec::new()),
    }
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
    let Metadata { distributions } = serde_json::from_slice(&metadata.body)?;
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
        assert_eq!(times.map(feed_time), [Some(WallMs(1_795_161_600_000)); 3]);
        assert_eq!(feed_time("yesterday"), None);
    }
}
