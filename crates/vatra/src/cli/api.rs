//! Blocking access to a node's HTTP API, through [`vatra_client`].
//!
//! The first request starts the client's thread, which inherits the credentials of its creator. Never send a request
//! from within `privileges::as_owner`, where those may be root's.

mod records;
mod tls;

use std::ops::Deref;
use std::time::Duration;

use serde::de::DeserializeOwned;
use vatra_api_types::{CursorText, Endpoint, PageResponse};
use vatra_client::blocking::wait;
use vatra_client::{Client, Config, Error};

pub(crate) use self::records::only_match;
pub(crate) use self::tls::TlsArgs;
use super::exit::usage;

/// Default time without data after which the node counts as unreachable.
pub(crate) const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// Client for one node's HTTP API.
#[derive(Clone, Debug)]
pub(crate) struct Api(Client);

impl Api {
    /// Creates a client for the API at `url`, without connecting. `read_timeout` applies to each read.
    ///
    /// # Errors
    ///
    /// Fails if the URL or the token is malformed, or if a TLS file cannot be loaded.
    pub(crate) fn new(
        url: &str,
        token: Option<&str>,
        read_timeout: Duration,
        tls: &TlsArgs,
    ) -> anyhow::Result<Api> {
        Api::for_nodes(&[url], token, read_timeout, tls)
    }

    /// Like [`Api::new`], but for a client that fails over between the nodes at `urls`.
    pub(crate) fn for_nodes(
        urls: &[&str],
        token: Option<&str>,
        read_timeout: Duration,
        tls: &TlsArgs,
    ) -> anyhow::Result<Api> {
        let tls = urls.iter().find_map(|url| tls.config(url).transpose());
        let config = Config {
            tls: tls.transpose()?,
            read_timeout,
        };

        let client = Client::with_config(urls, config).map_err(|_| {
            let url = urls.join(",");
            usage(format!(
                "invalid API URL {url:?}: expected http://HOST:PORT or https://HOST:PORT"
            ))
        })?;
        Ok(Api(match token {
            Some(token) => client.with_token(token)?,
            None => client,
        }))
    }

    /// Returns a client for the same node that authenticates with `token`.
    pub(crate) fn with_other_token(&self, token: &str) -> Result<Api, Error> {
        Ok(Api(self.0.clone().with_token(token)?))
    }

    /// Sends a request and waits for its response.
    pub(crate) fn call<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: E,
    ) -> Result<E::Response, Error> {
        wait(self.send(request))
    }
}

impl Deref for Api {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

/// Joins the pages of a list, starting at `cursor`, until it ends or has at least `items_max` items.
///
/// `fetch` receives the cursor of a page and the number of items that are still wanted. A search scans a bounded number
/// of records per page, so a page can be empty and still have a cursor.
pub(crate) fn join_pages<T>(
    mut cursor: Option<CursorText>,
    items_max: usize,
    mut fetch: impl FnMut(Option<CursorText>, usize) -> Result<PageResponse<T>, Error>,
) -> Result<PageResponse<T>, Error> {
    let mut items = Vec::new();
    let mut index_behind = false;
    loop {
        let page = fetch(cursor.clone(), items_max - items.len())?;
        items.extend(page.items);
        index_behind |= page.index_behind;

        // Stop if the cursor does not advance, which would otherwise loop forever.
        if page.next.is_none() || page.next == cursor || items.len() >= items_max {
            return Ok(PageResponse {
                items,
                index_behind,
                ..page
            });
        }

        cursor = page.next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_and_tokens_are_rejected() {
        let new = |url, token| Api::new(url, token, IO_TIMEOUT, &TlsArgs::default());
        for bad in ["127.0.0.1:4101", "", "http://", "ftp://x"] {
            assert!(new(bad, None).is_err(), "{bad:?} was accepted");
        }
        assert!(new("http://127.0.0.1:4101/", Some("t0ken")).is_ok());
        assert!(new("http://127.0.0.1:4101", Some("two words")).is_err());
    }

    #[test]
    fn paging_stops_at_limit_or_repeated_cursor() {
        let join = |items_max| {
            let next = Some(CursorText("ab.1".to_owned()));
            join_pages(None, items_max, |_, wanted| {
                Ok(PageResponse {
                    items: vec![wanted],
                    next: next.clone(),
                    total: 9,
                    index_behind: false,
                })
            })
        };
        assert_eq!(join(1).unwrap().items, [1]);
        assert_eq!(join(5).unwrap().items, [5, 4]);
    }
}
