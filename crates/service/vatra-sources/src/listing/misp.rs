//! The search of a MISP server (MISP Automation API, `restSearchEvents`), which lists and downloads its events.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Listing, NextPage};
use crate::cursor::Inventory;
use crate::document::parse_blocking;
use crate::error::PollError;
use crate::fetch::{Options, Response};
use crate::index;
use crate::poll::Source;

/// Number of events per page of a MISP search.
const MISP_PAGE_EVENTS: usize = 500;
/// Parameters of a search that the source's URL cannot set.
const MISP_OWN_PARAMETERS: [&str; 6] =
    ["published", "metadata", "limit", "page", "offset", "order"];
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

/// The progress of a search for all events, including unpublished ones, because every edit unpublishes an event.
#[derive(Default)]
pub(super) struct Search {
    pages_read: usize,
    /// The events on those pages.
    seen: BTreeSet<u64>,
    /// Whether this is the second search, which confirms that an event is absent.
    is_confirmation: bool,
}

impl Source {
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

    /// Returns whether the filters of the search can describe a moving period.
    pub(super) fn searches_period(&self) -> bool {
        let filters = self.misp_filters();
        MISP_PERIOD_FILTERS
            .iter()
            .any(|name| filters.get(name).is_some())
    }

    /// Adds the first page of a search to `listing`, and leaves the others to be read.
    pub(super) async fn begin_search(
        &mut self,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<(), PollError> {
        listing.is_rolling |= self.searches_period();

        let mut search = Search::default();
        if self
            .read_search_page(&mut search, inventory, listing)
            .await?
        {
            listing.unread.push_back(NextPage::Search(search));
        }
        Ok(())
    }

    /// Adds the next page of `search` to `listing`, and returns whether another one follows.
    pub(super) async fn read_search_page(
        &mut self,
        search: &mut Search,
        inventory: &Inventory,
        listing: &mut Listing,
    ) -> Result<bool, PollError> {
        let ids = self.list_events(search.pages_read + 1, listing).await;
        let ids = ids.map_err(|error| error.about("search"))?;

        // A short page need not be the last: a role can limit its size. `Listing::add` bounds the number of pages.
        let count_before = search.seen.len();
        search.seen.extend(ids);
        search.pages_read += 1;
        if search.seen.len() > count_before {
            return Ok(true);
        }

        // An event can move to an earlier page during a search, so a second search must confirm its absence.
        let mut known = inventory.documents.keys();
        if search.is_confirmation || known.all(|id| listing.ids.contains(id)) {
            return Ok(false);
        }

        *search = Search {
            is_confirmation: true,
            ..Search::default()
        };
        Ok(true)
    }

    /// Adds the events on a `page`, counted from 1, to `listing`, and returns their IDs.
    async fn list_events(
        &mut self,
        page: usize,
        listing: &mut Listing,
    ) -> Result<Vec<u64>, PollError> {
        let mut search = self.misp_filters();
        search["metadata"] = json!(true);
        search["limit"] = json!(MISP_PAGE_EVENTS);
        search["page"] = json!(page);

        // MISP otherwise leaves the order to its database, so that pages can overlap and miss events.
        search["order"] = json!("Event.id");

        // Even with `metadata`, MISP attaches the full description of every galaxy cluster to each event.
        search["excludeGalaxy"] = json!(true);

        let include_unpublished = self.config.include_unpublished;
        if let Some(since) = self.config.since {
            let field = if include_unpublished {
                "timestamp"
            } else {
                "publish_timestamp"
            };
            if search.get(field).is_none() {
                search[field] = json!(since.0 / 1000);
            }
        }

        let response = self.rest_search(search).await?;
        if response.has_no_content {
            return Ok(Vec::new());
        }

        let parse = move || index::misp_search_entries(&response, include_unpublished);
        listing.add(parse_blocking(parse).await?)
    }

    /// Returns the search filters that the query string of the source's URL gives.
    fn misp_filters(&self) -> Value {
        let mut filters = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in self.fetcher.url.query_pairs() {
            if !MISP_OWN_PARAMETERS.contains(&&*name) {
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
}
