//! One poll of a source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use url::Url;
use vatra_api_types::{SourceConfig, SourceKind};
use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem};
use vatra_model::WallMs;
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

use crate::cursor::{Cursor, Key, UNDATED, Validator, fingerprint};
use crate::document::{Document, parse_blocking};
use crate::error::PollError;
use crate::fetch::{Fetcher, Options, Response, join};
use crate::index::{self, ENTRIES_MAX, Entry, LINK_BYTES_MAX};
use crate::taxii;

/// Maximum polling interval: one week.
const INTERVAL_SECONDS_MAX: u32 = 7 * 24 * 3600;
/// Number of polls in which a document must be missing or malformed before it is skipped.
const ATTEMPTS_MAX: u8 = 5;
/// Number of consecutive temporary errors after which the server is assumed to be down.
const CONSECUTIVE_ERRORS_MAX: usize = 3;
/// Interval between checkpoints during a long poll.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// Number of events per page of a MISP search.
const MISP_PAGE_EVENTS: usize = 500;

/// The recipient of what a poll downloads.
pub trait Consumer: Send {
    /// Applies the items of a document durably. After an error, the poll ends and the next one offers them again.
    fn apply(&mut self, document: Document) -> impl Future<Output = Result<(), PollError>> + Send;

    /// Reports that the document `name` is skipped until its source changes it.
    fn skip(&mut self, name: &str, reason: &str);

    /// Saves the progress of a long poll.
    fn checkpoint(&mut self, cursor: &Cursor) -> impl Future<Output = ()> + Send;
}

/// The entries of all indexes of a source, oldest first.
struct Listing {
    entries: Vec<Entry>,
    /// The keys of `entries`, sorted.
    keys: Vec<Key>,
    validators: BTreeMap<u64, Validator>,
}

/// A validated source, with its connections.
pub struct Source {
    config: Arc<SourceConfig>,
    defaults: Arc<ImportDefaults>,
    fetcher: Fetcher,
}

impl Source {
    /// Validates `config` without connecting. Blocks while it reads the system's root certificates.
    ///
    /// `federation` is as in [`ImportDefaults::federation`].
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn new(config: SourceConfig, federation: Option<String>) -> Result<Source, DraftError> {
        check_settings(&config)?;

        let defaults = ImportDefaults {
            unlabelled_tlp: config.unlabelled_tlp,
            relabel_tlp: config.relabel_tlp,
            sectors: config.sectors.clone(),
            class: config.class,
            audience: config.audience.clone(),
            include_unpublished: config.include_unpublished,
            accepted_markings: config.accepted_markings.clone(),
            federation,
            ..ImportDefaults::default()
        };
        Ok(Source {
            fetcher: Fetcher::new(&config)?,
            config: Arc::new(config),
            defaults: Arc::new(defaults),
        })
    }

    /// Passes everything that has changed since `cursor` to `consumer`, and updates `cursor`. `now` is the current time.
    ///
    /// # Errors
    /// Fails if an index or a document cannot be downloaded or is malformed, or if `consumer` fails. `cursor` is valid
    /// even then: it covers only the documents that were applied or skipped.
    pub async fn poll(
        &mut self,
        cursor: &mut Cursor,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        let listing = match self.config.kind {
            SourceKind::Kev => return self.poll_catalogue(cursor, consumer).await,
            SourceKind::Taxii => {
                return taxii::poll(
                    &mut self.fetcher,
                    &self.defaults,
                    self.config.since,
                    cursor,
                    consumer,
                )
                .await;
            }
            SourceKind::Misp => Some(self.search_misp(cursor).await?),
            SourceKind::MispFeed | SourceKind::Csaf | SourceKind::Cap => {
                self.read_indexes(cursor, consumer).await?
            }
        };
        let Some(listing) = listing else {
            return Ok(());
        };

        cursor.validators.clear();
        let result = self.import_entries(&listing, cursor, consumer, now).await;
        cursor.compact(&listing.keys, now);
        if result.is_ok() {
            cursor.validators = listing.validators;
        }

        result
    }

    async fn poll_catalogue(
        &mut self,
        cursor: &mut Cursor,
        consumer: &mut impl Consumer,
    ) -> Result<(), PollError> {
        let response = self
            .fetch_if_changed(self.fetcher.url.clone(), cursor)
            .await?;
        if response.is_unchanged {
            return Ok(());
        }

        let validator = response
            .validator()
            .map(|validator| (fingerprint(self.fetcher.url.as_str()), validator));
        let mut document =
            Document::parse("catalogue", response.body, Format::Kev, &self.defaults).await?;
        let added = |item: &Imported| match &item.result {
            Ok(ImportedItem::Alert(draft)) => draft.effective,
            _ => None,
        };
        let newest = document.items.iter().filter_map(added).max();

        if let Some(since) = self.config.since {
            document
                .items
                .retain(|item| added(item).is_none_or(|added| added >= since));
            document.catalogue = None;
        }

        document.new_since = cursor.added_after.as_deref().and_then(WallMs::parse);
        consumer.apply(document).await?;
        cursor.validators = validator.into_iter().collect();
        cursor.added_after = newest.map(|newest| newest.to_string());
        Ok(())
    }

    async fn fetch_if_changed(&mut self, url: Url, cursor: &Cursor) -> Result<Response, PollError> {
        let options = Options {
            validator: cursor.validators.get(&fingerprint(url.as_str())),
            ..Options::default()
        };
        self.fetcher.fetch(url, options).await
    }

    async fn index_urls(&mut self) -> Result<Vec<Url>, PollError> {
        let url = self.fetcher.url.clone();
        let metadata = match self.config.kind {
            SourceKind::MispFeed => return Ok(vec![self.fetcher.url_of("manifest.json")]),
            SourceKind::Csaf if url.path() == "/" => self
                .fetcher
                .url_of(".well-known/csaf/provider-metadata.json"),
            SourceKind::Csaf if url.path().ends_with("/provider-metadata.json") => url,
            SourceKind::Csaf if url.path().ends_with('/') => {
                return Ok(vec![self.fetcher.url_of("changes.csv")]);
            }
            _ => return Ok(vec![url]),
        };

        let about = |error: PollError| error.about("provider-metadata.json");
        let metadata = self.fetcher.fetch(metadata, Options::default()).await;
        let config = self.config.clone();
        parse_blocking(move || index::csaf_indexes(&config, &metadata?))
            .await
            .map_err(about)
    }

    /// Returns `None` if no index has changed.
    async fn read_indexes(
        &mut self,
        cursor: &Cursor,
        consumer: &mut impl Consumer,
    ) -> Result<Option<Listing>, PollError> {
        let about = |error: PollError| error.about("index");
        let urls = self.index_urls().await?;
        let mut changed = self.first_changed(&urls, cursor).await.map_err(about)?;
        if changed.is_none() {
            return Ok(None);
        }

        // The cursor describes the union of the indexes, so the unchanged ones are needed too.
        let mut entries = Vec::new();
        let mut validators = BTreeMap::new();
        for url in urls {
            let id = fingerprint(url.as_str());
            let response = match changed.take_if(|(known, _)| *known == url) {
                Some((_, response)) => response,
                None => self
                    .fetcher
                    .fetch(url, Options::default())
                    .await
                    .map_err(about)?,
            };
            if let Some(validator) = response.validator() {
                validators.insert(id, validator);
            }

            // The entries of a CAP feed can contain their messages instead of linking to them.
            let feed = (self.config.kind == SourceKind::Cap).then(|| response.body.clone());
            self.add_entries(response, &mut entries)
                .await
                .map_err(about)?;
            if let Some(feed) = feed {
                let document = Document::parse("feed", feed, Format::Cap, &self.defaults).await?;
                consumer.apply(document).await?;
            }
        }

        self.listing(entries, validators).await.map(Some)
    }

    /// Returns the first of `urls` that has changed since `cursor`, with its response.
    async fn first_changed(
        &mut self,
        urls: &[Url],
        cursor: &Cursor,
    ) -> Result<Option<(Url, Response)>, PollError> {
        for url in urls {
            let response = self.fetch_if_changed(url.clone(), cursor).await?;
            if !response.is_unchanged {
                return Ok(Some((url.clone(), response)));
            }
        }
        Ok(None)
    }

    /// Lists the events of a MISP server without their attributes.
    async fn search_misp(&mut self, cursor: &Cursor) -> Result<Listing, PollError> {
        let about = |error: PollError| error.about("search");
        let mut search = self.misp_search(cursor);

        let mut entries = Vec::new();
        // `add_entries` bounds the number of pages.
        for page in 1..=usize::MAX {
            search["page"] = json!(page);
            let response = self.rest_search(search.clone()).await.map_err(about)?;
            self.add_entries(response, &mut entries)
                .await
                .map_err(about)?;
            if entries.len() != page * MISP_PAGE_EVENTS {
                break;
            }
        }

        self.listing(entries, BTreeMap::new()).await
    }

    /// Builds the search for the events that `cursor` may not cover. The query string of the URL supplies further filters.
    fn misp_search(&self, cursor: &Cursor) -> Value {
        let mut filters = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in self.fetcher.url.query_pairs() {
            filters
                .entry(name.into_owned())
                .or_default()
                .push(value.into_owned());
        }

        let mut search = json!({});
        for (name, values) in filters {
            search[name] = match &values[..] {
                [value] => json!(value),
                _ => json!(values),
            };
        }

        search["metadata"] = json!(true);
        search["limit"] = json!(MISP_PAGE_EVENTS);
        if !self.config.include_unpublished {
            search["published"] = json!(true);
        }
        if let Some(since) = cursor.earliest().max(self.config.since) {
            let field = if self.config.include_unpublished {
                "timestamp"
            } else {
                "publish_timestamp"
            };
            search[field] = json!(since.0 / 1000);
        }
        search
    }

    async fn rest_search(&mut self, mut search: Value) -> Result<Response, PollError> {
        let mut url = self.fetcher.url_of("events/restSearch");
        url.set_query(None);

        search["returnFormat"] = json!("json");
        let body = search.to_string();
        let options = Options {
            accept: Some("application/json"),
            body: Some(&body),
            validator: None,
        };
        self.fetcher.fetch(url, options).await
    }

    async fn add_entries(
        &self,
        index: Response,
        entries: &mut Vec<Entry>,
    ) -> Result<(), PollError> {
        let config = self.config.clone();
        entries.extend(parse_blocking(move || index::entries(&config, &index)).await?);
        if entries.len() > ENTRIES_MAX {
            return Err(PollError::permanent(format!(
                "lists more than {ENTRIES_MAX} documents"
            )));
        }

        if entries.iter().map(|entry| entry.link.len()).sum::<usize>() > LINK_BYTES_MAX {
            return Err(PollError::permanent(format!(
                "its links exceed {} MiB",
                LINK_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    async fn listing(
        &self,
        mut entries: Vec<Entry>,
        validators: BTreeMap<u64, Validator>,
    ) -> Result<Listing, PollError> {
        let since = self.config.since.map_or(0, |since| since.0);
        parse_blocking(move || {
            entries.retain(|entry| entry.key.0 >= since);

            // Feeds list their newest entry first, which is the only order that undated entries have.
            entries.reverse();
            entries.sort_by_key(|entry| {
                if entry.key.0 == UNDATED {
                    Key(UNDATED, 0)
                } else {
                    entry.key
                }
            });
            entries.dedup_by_key(|entry| entry.key);
            let mut keys = Vec::from_iter(entries.iter().map(|entry| entry.key));
            keys.sort_unstable();

            Ok(Listing {
                entries,
                keys,
                validators,
            })
        })
        .await
    }

    /// Imports the new entries, and then those that failed in earlier polls. A failed entry does not block the others.
    async fn import_entries(
        &mut self,
        listing: &Listing,
        cursor: &mut Cursor,
        consumer: &mut impl Consumer,
        now: WallMs,
    ) -> Result<(), PollError> {
        let new = Vec::from_iter(
            listing
                .entries
                .iter()
                .filter(|entry| cursor.is_new(entry.key)),
        );
        let retries = Vec::from_iter(
            cursor
                .retries()
                .filter_map(|key| listing.entries.iter().find(|it| it.key == key)),
        );

        let mut failure = None;
        let mut saved_at = Instant::now();
        for entries in [new, retries] {
            let mut consecutive_errors = 0;
            for entry in entries {
                if saved_at.elapsed() >= CHECKPOINT_INTERVAL {
                    cursor.compact(&listing.keys, now);
                    consumer.checkpoint(cursor).await;
                    saved_at = Instant::now();
                }

                let error = match self.read_entry(entry).await {
                    Ok(document) => {
                        consumer.apply(document).await?;
                        cursor.complete(entry.key);
                        consecutive_errors = 0;
                        continue;
                    }
                    Err(error) => error,
                };

                let is_first_attempt = cursor.is_new(entry.key);
                let attempts = cursor.defer(entry.key, error.is_permanent);

                // Each document can postpone the source only once, or it would block all later ones.
                if is_first_attempt && error.retry_after.is_some() {
                    return Err(error.about(entry.name()));
                }
                if attempts >= Some(ATTEMPTS_MAX) {
                    consumer.skip(entry.name(), &error.reason);
                    cursor.complete(entry.key);
                    continue;
                }

                consecutive_errors += usize::from(!error.is_permanent);
                failure = Some(PollError {
                    is_partial: true,
                    retry_after: None,
                    ..error.about(entry.name())
                });

                if attempts.is_none() || consecutive_errors == CONSECUTIVE_ERRORS_MAX {
                    break;
                }
            }
        }

        match failure {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    async fn read_entry(&mut self, entry: &Entry) -> Result<Document, PollError> {
        let response = match self.config.kind {
            // Without a UUID, the search would return every event.
            SourceKind::Misp if entry.link.is_empty() => {
                return Err(PollError::permanent("the event has no UUID"));
            }
            SourceKind::Misp => self.rest_search(json!({"uuid": entry.link})).await?,
            _ => {
                let url = join(&entry.base, &entry.link)?;
                self.fetcher.fetch(url, Options::default()).await?
            }
        };

        let format = match self.config.kind {
            SourceKind::Csaf => Format::Csaf,
            SourceKind::Cap => Format::Cap,
            _ => Format::Misp,
        };
        Document::parse(entry.name(), response.body, format, &self.defaults).await
    }
}

/// Checks the settings that do not concern the connection.
fn check_settings(config: &SourceConfig) -> Result<(), DraftError> {
    if let Some(seconds) = config.interval_seconds
        && !(1..=INTERVAL_SECONDS_MAX).contains(&seconds)
    {
        return Err(DraftError::new(
            "interval_seconds",
            "must be between 1 second and 7 days",
            "correct it",
        ));
    }
    if config.tlp > Tlp::Green && config.audience.is_none() {
        return Err(DraftError::new(
            "audience",
            "is required when tlp is stricter than green",
            "add it",
        ));
    }

    let labels = [
        ("unlabelled_tlp", config.unlabelled_tlp),
        ("relabel_tlp", config.relabel_tlp),
    ];
    for (field, label) in labels {
        if label > Some(config.tlp) {
            return Err(DraftError::new(
                field,
                "is stricter than the source's tlp",
                "raise tlp",
            ));
        }
    }

    if config.kind == SourceKind::Misp && config.secret.is_none() {
        return Err(DraftError::new(
            "secret",
            "is required for a MISP server",
            "provide an API key",
        ));
    }
    Ok(())
}
