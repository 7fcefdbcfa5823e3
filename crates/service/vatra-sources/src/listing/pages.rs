//! Paged CAP feeds (RFC 5005, section 3). A poll follows the `next` links until it reaches entries that it has seen.

use std::collections::BTreeSet;

use url::Url;
use vatra_formats::import::cap::{FeedPage, feed_page};

use super::Listing;
use crate::cursor::Inventory;
use crate::document::parse_blocking;
use crate::error::PollError;
use crate::fetch::{Options, RESPONSE_BYTES_MAX, Response, join};
use crate::index::cap_feed_entries;
use crate::poll::Source;

/// Maximum number of pages that one poll reads.
const PAGES_MAX: usize = 100;
/// Size in bytes of the pages that contain their messages from which a poll reads no further one.
const INLINE_BYTES_MAX: usize = RESPONSE_BYTES_MAX;

impl Source {
    /// Adds the `first` page of a CAP feed to `listing`, and the further ones that may have new entries.
    ///
    /// # Errors
    /// Fails if the first page is malformed. The error of a further one becomes [`Listing::failure`].
    pub(super) async fn read_cap_feed(
        &mut self,
        first: Response,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<(), PollError> {
        let (first, page) = parse(first).await.map_err(|error| error.about("index"))?;
        let feed = first.url.clone();
        listing.first_page = page.entries.iter().copied().collect();
        listing.inline.push(first.body);

        let mut next = self.add_page(&feed, &feed, page, inventory, listing)?;
        let mut visited = BTreeSet::from([feed.clone()]);
        while let Some(url) = next.take()
            && visited.len() < PAGES_MAX
            && listing.inline.iter().map(Vec::len).sum::<usize>() < INLINE_BYTES_MAX
            && visited.insert(url.clone())
        {
            let (response, page) = match self.fetch_page(url).await {
                Ok(read) => read,
                // A feed can end with a link to a page that it no longer has.
                Err(error) if error.is_permanent => break,
                Err(error) => {
                    listing.failure = Some(error.about("next page"));
                    break;
                }
            };

            if page.entries.len() > page.links.len() {
                listing.inline.push(response.body);
            }
            next = self.add_page(&feed, &response.url, page, inventory, listing)?;
        }

        Ok(())
    }

    async fn fetch_page(&mut self, url: Url) -> Result<(Response, FeedPage), PollError> {
        parse(self.fetcher.fetch(url, Options::default()).await?).await
    }

    /// Adds the links on the page at `url` to `listing`. Returns the next page, unless that has nothing new.
    fn add_page(
        &self,
        feed: &Url,
        url: &Url,
        page: FeedPage,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<Option<Url>, PollError> {
        let entries = cap_feed_entries(feed, url, page.links);
        let is_too_old = entries
            .last()
            .is_some_and(|it| it.time.is_some() && it.time < self.config.since);

        // A node that has taken over the source knows only the messages of its active alerts.
        let has_seen = if inventory.first_page.is_empty() {
            entries
                .iter()
                .any(|it| inventory.documents.contains_key(&it.id))
        } else {
            page.entries
                .iter()
                .any(|it| inventory.first_page.contains(it))
        };
        listing.add(entries)?;

        if has_seen || is_too_old || page.entries.is_empty() {
            return Ok(None);
        }
        Ok(page.next.and_then(|next| join(url, &next).ok()))
    }
}

async fn parse(response: Response) -> Result<(Response, FeedPage), PollError> {
    parse_blocking(move || {
        let page = feed_page(&response.body).map_err(PollError::permanent)?;
        Ok((response, page))
    })
    .await
}
