//! The list of the documents that a source has now, from its indexes or from a MISP search.

mod csaf;
mod misp;
mod pages;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use url::Url;
use vatra_api_types::{DocumentFormat, SourceKind};
use vatra_formats::identity::fingerprint;

use self::misp::Search;
use self::pages::FeedPosition;
use crate::cursor::{Inventory, Validator};
use crate::document::parse_blocking;
use crate::error::PollError;
use crate::fetch::Options;
use crate::index::{self, ENTRIES_MAX, Entry, LINK_BYTES_MAX};
use crate::poll::Source;

/// Maximum number of places at which a listing waits to be continued. Each interrupted poll of a CAP feed can add one.
const UNREAD_MAX: usize = 100;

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
    /// The error of an index or a page that could not be read.
    failure: Option<PollError>,
    /// The rate limit that has interrupted the listing.
    pause: Option<PollError>,
    /// The reason for each page that was given up.
    pub(crate) skipped_pages: Vec<String>,
    /// The pages that are still to be read. After [`Source::list`], they are those that a rate limit has held back.
    unread: VecDeque<NextPage>,
    /// Whether the listing takes several requests, so that repeating it could use up a rate limit.
    is_paged: bool,
    /// Whether this poll has read a page that the previous one did not have.
    has_progressed: bool,
    link_bytes: usize,
}

/// The place at which a listing continues.
enum NextPage {
    Search(Search),
    Feed(Box<FeedPosition>),
}

impl Source {
    /// Lists the source's documents, continuing the listing of an interrupted poll. Returns `None` if no index has
    /// changed.
    pub(crate) async fn list(
        &mut self,
        inventory: &Inventory,
    ) -> Result<Option<Listing>, PollError> {
        let kind = self.config.kind;

        // A new warning must not wait for the old pages of its feed, so a CAP feed always starts at its first page.
        if let Some(mut listing) = self
            .interrupted_listing
            .take_if(|_| kind != SourceKind::Cap)
        {
            self.read_further_pages(inventory, &mut listing).await;
            return Ok(Some(listing));
        }

        let mut listing = Listing {
            is_rolling: self.config.rolling,
            has_progressed: self.interrupted_listing.is_none(),
            ..Listing::default()
        };
        if kind == SourceKind::Misp {
            self.begin_search(inventory, &mut listing).await?;
        } else if !self.read_indexes(inventory, &mut listing).await? {
            return Ok(None);
        }

        if let Some(earlier) = self.interrupted_listing.take() {
            self.read_further_pages(inventory, &mut listing).await;
            listing.append(earlier)?;
        }
        self.read_further_pages(inventory, &mut listing).await;
        Ok(Some(listing))
    }

    /// Reads the pages that `listing` lacks, until a rate limit stops it. Any other error becomes [`Listing::failure`].
    async fn read_further_pages(&mut self, inventory: &Inventory, listing: &mut Listing) {
        while listing.pause.is_none()
            && let Some(mut page) = listing.unread.pop_front()
        {
            listing.is_paged = true;
            let has_more = match &mut page {
                NextPage::Search(search) => self.read_search_page(search, inventory, listing).await,
                NextPage::Feed(position) => self.read_feed_page(position, listing).await,
            };

            match has_more {
                Ok(has_more) => {
                    listing.has_progressed = true;
                    if has_more {
                        listing.unread.push_front(page);
                    }
                }
                Err(error) if error.is_rate_limit() => {
                    listing.unread.push_front(page);
                    listing.pause = Some(error.after_progress(listing.has_progressed));
                }
                Err(error) => listing.failure = Some(error),
            }
        }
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

        let mut validator = response.validator();
        match self.config.kind {
            _ if response.has_no_content => self.list_nothing(listing),
            SourceKind::Cap => self.begin_cap_feed(response, inventory, listing).await?,
            SourceKind::Csaf => {
                // A ROLIE feed can change on any of its pages, so the first one says nothing about the others.
                if self.begin_csaf_index(response, listing).await? {
                    validator = None;
                }
            }
            SourceKind::MispFeed => {
                let entries = parse_blocking(move || index::misp_manifest_entries(&response)).await;
                listing.add(entries.map_err(|error| error.about("index"))?)?;
            }
            _ => listing.inline.push(response.body),
        }

        if let Some(validator) = validator {
            listing
                .validators
                .insert(fingerprint(url.as_str()), validator);
        }
        Ok(true)
    }

    /// Returns whether the source drops old items from its listing although they are still valid.
    #[must_use]
    pub fn is_rolling(&self) -> bool {
        match (self.config.kind, self.config.format) {
            (SourceKind::Taxii, _) => false,
            (SourceKind::Cap, _) | (_, Some(DocumentFormat::Cap)) => true,
            (SourceKind::Misp, _) => self.config.rolling || self.searches_period(),
            _ => self.config.rolling,
        }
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
        match self.config.kind {
            SourceKind::MispFeed => Ok(vec![self.fetcher.url_of("manifest.json")]),
            SourceKind::Csaf => self.csaf_index_urls().await,
            _ => Ok(vec![self.fetcher.url.clone()]),
        }
    }
}

impl Listing {
    /// Returns the rate limit that has interrupted the listing, if the documents should wait for its end too.
    ///
    /// The messages of a CAP feed wait only while the listing advances, or one page could hold back every warning.
    pub(crate) fn blocking_pause(&self, kind: SourceKind) -> Option<&PollError> {
        let is_blocking = kind != SourceKind::Cap || self.has_progressed;
        self.pause.as_ref().filter(|_| is_blocking)
    }

    /// Returns the reason why the listing is incomplete, if it is.
    pub(crate) fn error(&self) -> Option<&PollError> {
        self.pause.as_ref().or(self.failure.as_ref())
    }

    /// Returns what the next poll needs to continue after `error`, or `None` if it should start a new listing.
    pub(crate) fn into_interrupted(self, error: &PollError) -> Option<Listing> {
        // One document that is always refused must not keep a complete listing from being renewed.
        let is_advancing = self.has_progressed || error.has_progressed;
        let is_useful = self.is_paged && error.is_rate_limit() && is_advancing;
        if self.unread.is_empty() && !is_useful {
            return None;
        }

        Some(Listing {
            pause: None,
            has_progressed: false,
            ..self
        })
    }

    /// Adds the entries and the unread pages of an `earlier` listing of the same feed.
    fn append(&mut self, earlier: Listing) -> Result<(), PollError> {
        self.is_paged = true;
        self.failure = self.failure.take().or(earlier.failure);
        self.unread.extend(earlier.unread);
        self.unread.truncate(UNREAD_MAX);

        self.add(earlier.entries)?;
        Ok(())
    }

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
