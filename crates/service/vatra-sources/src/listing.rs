//! The list of the documents that a source has now, from its indexes or from a MISP search.

mod pages;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use url::Url;
use vatra_api_types::{DocumentFormat, SourceKind};
use vatra_formats::identity::fingerprint;

use crate::cursor::{Inventory, Validator};
use crate::document::parse_blocking;
use crate::error::PollError;
use crate::fetch::{Options, Response};
use crate::index::{self, ENTRIES_MAX, Entry, LINK_BYTES_MAX};
use crate::poll::Source;

/// Number of events per page of a MISP search.
const MISP_PAGE_EVENTS: usize = 500;
/// Filters of a MISP search that can describe a moving period.
const MISP_PERIOD_FILTERS: [&str; 7] = [
    "last",
    "from",
    "to",
    "date",
    "timestamp",
    "publish_timestamp",
    "event_timestamp",
];

/// What a source lists.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) entries: Vec<Entry>,
    /// The IDs of `entries`.
    pub(crate) ids: BTreeSet<u64>,
    /// The response at the source's own URL if it can have items itself, and the further pages that have some.
    pub(crate) inline: Vec<Vec<u8>>,
    /// See [`Inventory::first_page`].
    pub(crate) first_page: BTreeSet<u64>,
    pub(crate) validators: BTreeMap<u64, Validator>,
    /// Whether the listing may omit items that are still valid.
    pub(crate) is_rolling: bool,
    /// The error of an index that could not be read.
    pub(crate) failure: Option<PollError>,
    link_bytes: usize,
}

impl Source {
    /// Lists the source's documents, oldest first. Returns `None` if no index has changed.
    pub(crate) async fn list(
        &mut self,
        inventory: &Inventory,
    ) -> Result<Option<Listing>, PollError> {
        let mut listing = Listing {
            is_rolling: self.config.rolling,
            ..Listing::default()
        };

        if self.config.kind == SourceKind::Misp {
            self.list_events(inventory, &mut listing)
                .await
                .map_err(|error| error.about("search"))?;
        } else if !self.read_indexes(inventory, &mut listing).await? {
            return Ok(None);
        }

        // Feeds list their newest entry first, which is the only order that undated entries have.
        listing.entries.reverse();
        listing
            .entries
            .sort_by_key(|entry| (entry.time.is_none(), entry.time));
        Ok(Some(listing))
    }

    /// Downloads one event of a MISP server. The source's filters apply to its attributes too.
    pub(crate) async fn fetch_event(&mut self, uuid: &str) -> Result<Response, PollError> {
        // Without a UUID, the search would return every event.
        if uuid.is_empty() {
            return Err(PollError::permanent("the event has no UUID"));
        }

        let mut search = self.misp_filters();
        search["uuid"] = json!(uuid);
        self.rest_search(search).await
    }

    /// Returns `false` if no index has changed. Fails only if none can be read.
    async fn read_indexes(
        &mut self,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<bool, PollError> {
        let urls = self.index_urls().await?;
        let mut queue = Vec::from_iter(
            urls.iter()
                .map(|url| (url, inventory.validators.get(&fingerprint(url.as_str())))),
        );
        let mut failures = 0;

        while !queue.is_empty() {
            let mut unchanged = Vec::new();
            for (url, validator) in queue {
                match self.read_index(url, validator, inventory, listing).await {
                    Ok(true) => {}
                    Ok(false) => unchanged.push((url, None)),
                    Err(error) => {
                        failures += 1;
                        listing.failure = Some(match urls.len() {
                            1 => error,
                            _ => error.about(index::file_name(url.path())),
                        });
                    }
                }
            }

            if unchanged.len() == urls.len() {
                return Ok(false);
            }

            // The inventory is compared with the union of the indexes, so the unchanged ones are needed too.
            queue = unchanged;
        }

        match listing.failure.take_if(|_| failures == urls.len()) {
            Some(error) => Err(error),
            None => Ok(true),
        }
    }

    /// Adds one index to `listing`. Returns `false` if the server confirms `validator` instead.
    async fn read_index(
        &mut self,
        url: &Url,
        validator: Option<&Validator>,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<bool, PollError> {
        let options = Options {
            validator,
            ..Options::default()
        };
        let response = self.fetcher.fetch(url.clone(), options).await?;
        if response.is_unchanged {
            return Ok(false);
        }

        if let Some(validator) = response.validator() {
            listing
                .validators
                .insert(fingerprint(url.as_str()), validator);
        }
        match self.config.kind {
            _ if response.has_no_content => self.list_nothing(listing),
            SourceKind::Kev | SourceKind::Document => listing.inline.push(response.body),
            SourceKind::Cap => self.read_cap_feed(response, inventory, listing).await?,
            _ => {
                self.add_entries(response, listing).await?;
            }
        }

        Ok(true)
    }

    /// Makes `listing` that of a feed without any item.
    fn list_nothing(&self, listing: &mut Listing) {
        match (self.config.kind, self.config.format) {
            (SourceKind::Cap, _) | (_, Some(DocumentFormat::Cap)) => listing.is_rolling = true,
            // The alert of a list stays, so that the loss of all its values is reviewed.
            (_, Some(DocumentFormat::List | DocumentFormat::Csv)) => {
                listing.inline.push(b"# empty".to_vec());
            }
            _ => {}
        }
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

    /// Lists the events of a MISP server, including unpublished ones, because every edit unpublishes an event.
    async fn list_events(
        &mut self,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<(), PollError> {
        let mut search = self.misp_filters();
        listing.is_rolling |= MISP_PERIOD_FILTERS
            .iter()
            .any(|name| search.get(name).is_some());

        search["metadata"] = json!(true);
        search["limit"] = json!(MISP_PAGE_EVENTS);
        if let Some(since) = self.config.since {
            let field = if self.config.include_unpublished {
                "timestamp"
            } else {
                "publish_timestamp"
            };
            if search.get(field).is_none() {
                search[field] = json!(since.0 / 1000);
            }
        }

        self.read_pages(&mut search, listing).await?;

        // An event can move to an earlier page during a search, so a second search must confirm its absence.
        if inventory
            .documents
            .keys()
            .any(|id| !listing.ids.contains(id))
        {
            self.read_pages(&mut search, listing).await?;
        }
        Ok(())
    }

    /// Reads pages until one has no further event. A short page need not be the last: a role can limit its size.
    async fn read_pages(
        &mut self,
        search: &mut Value,
        listing: &mut Listing,
    ) -> Result<(), PollError> {
        let mut seen = BTreeSet::new();

        // `add_entries` bounds the number of pages.
        for page in 1..=usize::MAX {
            search["page"] = json!(page);
            let response = self.rest_search(search.clone()).await?;
            if response.has_no_content {
                break;
            }

            let count_before = seen.len();
            seen.extend(self.add_entries(response, listing).await?);
            if seen.len() == count_before {
                break;
            }
        }

        Ok(())
    }

    /// Returns the search filters that the query string of the source's URL gives.
    fn misp_filters(&self) -> Value {
        let mut filters = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in self.fetcher.url.query_pairs() {
            if !matches!(&*name, "published" | "metadata" | "limit" | "page") {
                filters
                    .entry(name.into_owned())
                    .or_default()
                    .push(value.into_owned());
            }
        }

        let mut search = json!({});
        for (name, values) in filters {
            search[name] = match &values[..] {
                [value] => json!(value),
                _ => json!(values),
            };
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
            ..Options::default()
        };
        self.fetcher.fetch(url, options).await
    }

    /// Adds the entries of `index` that `listing` lacks, and returns the IDs of all its entries.
    async fn add_entries(
        &self,
        index: Response,
        listing: &mut Listing,
    ) -> Result<Vec<u64>, PollError> {
        let config = self.config.clone();
        let parse = move || {
            let is_paged = config.kind == SourceKind::Csaf && index::has_next_page(&index);
            Ok((index::entries(&config, &index)?, is_paged))
        };
        let (entries, is_paged) = parse_blocking(parse)
            .await
            .map_err(|error| error.about("index"))?;
        listing.is_rolling |= is_paged;

        listing.add(entries)
    }
}

impl Listing {
    /// Adds those of `entries` that the listing lacks, and returns the IDs of all.
    fn add(&mut self, mut entries: Vec<Entry>) -> Result<Vec<u64>, PollError> {
        // Of several entries for one document, the latest counts.
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.time));
        let ids = entries.iter().map(|entry| entry.id).collect();
        for entry in entries {
            if self.entries.len() == ENTRIES_MAX {
                return Err(PollError::permanent(format!(
                    "lists more than {ENTRIES_MAX} documents"
                )));
            }
            if self.link_bytes > LINK_BYTES_MAX {
                return Err(PollError::permanent(format!(
                    "its links exceed {} MiB",
                    LINK_BYTES_MAX >> 20
                )));
            }

            if self.ids.insert(entry.id) {
                self.link_bytes += entry.link.len();
                self.entries.push(entry);
            }
        }

        Ok(ids)
    }
}
