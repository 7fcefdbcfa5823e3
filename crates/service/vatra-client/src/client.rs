//! Requests, and failover between the nodes of a site.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue,
};
use reqwest::{Body, Method, Url};
use rustls::ClientConfig;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::routes::{
    AcknowledgeStream, CreateAlert, CreateAlerts, ImportBundle, PreviewAlert, ReadMe, Ready,
    UploadAttachment,
};
use vatra_api_types::{
    BUNDLE_TYPE, BulkLine, BundleLine, Endpoint, IdempotencyKey, Lines, NDJSON, Preview, Raw,
    RawRequest, StreamParameters, WriteResult,
};
use vatra_egress::http::{ProxyPolicy, client_builder};
use vatra_egress::tls::{Roots, client_config};
use vatra_schema::draft::AlertDraft;

use crate::{Download, Error, Events, LineStream};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Total time for which [`Client::publish`] retries.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to wait for the reason why a node has refused an upload.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of times that an acknowledgement is repeated after status 409.
const ACK_RETRIES_MAX: usize = 8;

/// Time to wait for a node that may replace one that is isolated or not ready. Local alerts wait meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Optional settings of a [`Client`].
#[derive(Clone, Debug)]
pub struct Config {
    /// TLS settings for `https://` addresses, such as a private CA or a client certificate. The default trusts the system's
    /// certificate authorities.
    pub tls: Option<ClientConfig>,
    /// Time without data after which a node counts as unreachable. An idle stream sends a checkpoint every 5 seconds. If it
    /// is too low, writes fail while the node's disk is busy.
    pub read_timeout: Duration,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            tls: None,
            read_timeout: Duration::from_secs(15),
        }
    }
}

/// Client for the nodes of one site. Clones share their connections.
///
/// It ignores proxy environment variables and redirects, because either would expose the token to a third party.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    /// Base URLs, without a trailing slash.
    nodes: Arc<[String]>,
    /// Index of the node that is tried first.
    current: Arc<AtomicUsize>,
    authorization: Option<HeaderValue>,
}

impl Client {
    /// Creates a client for the nodes at `addresses`, all of which must accept `token`. It does not connect yet.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if there is no address, or if an address or the token is malformed.
    pub fn new(addresses: &[&str], token: &str) -> Result<Client, Error> {
        Client::with_config(addresses, Config::default())?.with_token(token)
    }

    /// Creates a client that has no token.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if there is no address, or if one is malformed.
    pub fn with_config(addresses: &[&str], config: Config) -> Result<Client, Error> {
        if addresses.is_empty() {
            return Err(invalid_address(""));
        }

        let mut nodes = Vec::new();
        let mut uses_tls = false;
        for address in addresses {
            let address = address.trim().trim_end_matches('/');
            match Url::parse(address) {
                Ok(url) if url.has_host() && matches!(url.scheme(), "http" | "https") => {
                    uses_tls |= url.scheme() == "https";
                    nodes.push(address.to_owned());
                }
                _ => return Err(invalid_address(address)),
            }
        }

        let tls = config.tls.unwrap_or_else(|| default_tls(uses_tls));
        let http = client_builder(tls, ProxyPolicy::Direct)
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(config.read_timeout)
            .user_agent(concat!("vatra/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(|error| Error::Usage(error.to_string()))?;

        Ok(Client {
            http,
            nodes: nodes.into(),
            current: Arc::default(),
            authorization: None,
        })
    }

    /// Returns a client for the same nodes that uses `token`.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] unless the token consists of visible ASCII characters.
    pub fn with_token(&self, token: &str) -> Result<Client, Error> {
        let invalid = || {
            Error::Usage(
                "invalid API token: expected printable ASCII characters without spaces".to_owned(),
            )
        };
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid());
        }

        let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| invalid())?;
        value.set_sensitive(true);
        Ok(Client {
            authorization: Some(value),
            ..self.clone()
        })
    }

    /// Returns the base URL of the node that the next request goes to.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.nodes[self.current.load(Ordering::Relaxed)]
    }

    /// Returns a hash that tells whether another client has the same token.
    pub(crate) fn token_hash(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(&self.authorization)
    }

    /// Sends a request whose response is one JSON document.
    ///
    /// If a node is unreachable, a `GET` request tries each of the others once. Any other request is not repeated, because
    /// it may have had an effect, but the next request goes to the next node.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn send<E: Endpoint<Response: DeserializeOwned>>(
        &self,
        request: E,
    ) -> Result<E::Response, Error> {
        self.execute(encode(&request)?).await?.json().await
    }

    /// Sends a request whose response is a stream of JSON lines. [`Client::follow`] also reconnects.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn lines<T, E: Endpoint<Response = Lines<T>>>(
        &self,
        request: E,
    ) -> Result<LineStream<T>, Error> {
        self.execute(encode(&request)?).await.map(LineStream::new)
    }

    /// Sends a request whose response is a file or text.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn download(
        &self,
        request: impl Endpoint<Response = Raw>,
    ) -> Result<Download, Error> {
        self.execute(encode(&request)?).await
    }

    /// Publishes an alert and returns the result once the alert is durable on a node.
    ///
    /// `key` is an idempotency key: repeating it never creates a second alert. The client therefore retries on each node in
    /// turn, for up to one minute.
    ///
    /// # Errors
    /// Fails if a node rejects the alert, if every node is misconfigured, or if none has stored it in time.
    pub async fn publish(&self, key: &str, alert: AlertDraft) -> Result<WriteResult, Error> {
        let key = Some(IdempotencyKey(key.to_owned()));
        let request = encode(&CreateAlert {
            key,
            republish: false,
            body: alert,
        })?;

        let started = Instant::now();
        let mut faults = 0;
        loop {
            match async { self.execute(request.clone()).await?.json().await }.await {
                Err(error)
                    if self.should_retry(&error, &mut faults)
                        && started.elapsed() < PUBLISH_TIMEOUT =>
                {
                    sleep(RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Returns the members that would be able to read `alert`, without publishing it.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn preview(&self, alert: AlertDraft) -> Result<Preview, Error> {
        self.send(PreviewAlert { body: alert }).await
    }

    /// Publishes the alerts in `lines`, one JSON object per line, and returns one result per line.
    ///
    /// # Errors
    /// See [`Error`]. A rejected line is reported in its result instead.
    pub async fn publish_bulk(
        &self,
        request: CreateAlerts,
        lines: Bytes,
    ) -> Result<LineStream<BulkLine>, Error> {
        let media_type = HeaderValue::from_static(NDJSON);
        let bytes = lines.len() as u64;
        let response = self
            .upload(&request, media_type, bytes, lines.into())
            .await?;
        Ok(LineStream::new(response))
    }

    /// Imports a bundle of `bytes` bytes, and returns the progress followed by the result.
    ///
    /// # Errors
    /// See [`Error`]. An invalid bundle is reported in the last line instead.
    pub async fn import_bundle(
        &self,
        bundle: Body,
        bytes: u64,
    ) -> Result<LineStream<BundleLine>, Error> {
        let media_type = HeaderValue::from_static(BUNDLE_TYPE);
        let response = self
            .upload(&ImportBundle {}, media_type, bytes, bundle)
            .await?;
        Ok(LineStream::new(response))
    }

    /// Attaches a file of `bytes` bytes to an alert. Repeating the call changes nothing.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn attach(
        &self,
        request: UploadAttachment,
        media_type: &str,
        file: Body,
        bytes: u64,
    ) -> Result<WriteResult, Error> {
        let media_type = media_type
            .parse()
            .map_err(|_| Error::Usage(format!("invalid media type {media_type:?}")))?;
        self.upload(&request, media_type, bytes, file)
            .await?
            .json()
            .await
    }

    /// Opens an event stream that reconnects by itself. It connects on the first call to [`Events::next`].
    #[must_use]
    pub fn follow(&self, query: StreamParameters) -> Events {
        Events::new(self.clone(), query)
    }

    /// Acknowledges an item of an open stream. A user of [`Client::follow`] calls [`Events::acknowledge`] instead.
    ///
    /// Only the node of the stream accepts the request, and a load balancer may choose another. After status 409, it is
    /// therefore repeated a few times on new connections.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn acknowledge(&self, request: AcknowledgeStream) -> Result<(), Error> {
        let mut request = encode(&request)?;
        let mut retries = 0;
        loop {
            match self.execute(request.clone()).await {
                Ok(response) => return response.json::<IgnoredAny>().await.map(|_| ()),
                Err(error) if error.status() == Some(409) && retries < ACK_RETRIES_MAX => {}
                Err(error) => return Err(error),
            }

            // The pool cannot be bypassed, but this removes each connection that is tried from it.
            let close = HeaderValue::from_static("close");
            request.headers.insert(CONNECTION, close);
            retries += 1;
        }
    }

    /// Sends any request to the current node, and returns the response whatever its status.
    ///
    /// `target` is a path with an optional query string. This is for TAXII, the feeds and tests.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn request(
        &self,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Download, Error> {
        self.request_to(self.url(), method, target, headers, body)
            .await
    }

    async fn request_to(
        &self,
        url: &str,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Download, Error> {
        let mut all_headers = HeaderMap::new();
        if let Some(token) = &self.authorization {
            all_headers.insert(AUTHORIZATION, token.clone());
        }
        all_headers.extend(headers);

        let request = self
            .http
            .request(method, format!("{url}{target}"))
            .headers(all_headers)
            .body(body);
        match request.send().await {
            Ok(response) => Ok(Download::new(url, response)),
            Err(error) => Err(Error::from_transport(url, &error)),
        }
    }

    /// Makes the next node the current one, unless another request has already moved away from the node at `failed`.
    pub(crate) fn fail_over(&self, failed: &str) {
        let next =
            |index: usize| (self.nodes[index] == failed).then_some((index + 1) % self.nodes.len());
        let _ = self
            .current
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// Makes another node than the one at `current` the current one, if it passes `probe` and accepts the token. Returns
    /// whether there is such a node.
    pub(crate) async fn move_from(&self, current: &str, probe: &Ready) -> bool {
        for (index, url) in self.nodes.iter().enumerate() {
            if url == current {
                continue;
            }

            let node = self.only(url);
            let probe = async {
                node.download(Ready { ..*probe }).await?;
                node.send(ReadMe {}).await
            };
            if matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(_))) {
                tracing::warn!(
                    from = current,
                    to = url,
                    "leaving a node that may be missing alerts"
                );
                self.current.store(index, Ordering::Relaxed);
                return true;
            }
        }
        false
    }

    /// Returns a client for only the node at `url`.
    pub(crate) fn only(&self, url: &str) -> Client {
        Client {
            nodes: [url.to_owned()].into(),
            current: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns whether a request that is safe to repeat should be sent again after `error`.
    ///
    /// A misconfigured node is skipped until `faults`, which counts such errors, has reached the number of nodes.
    pub(crate) fn should_retry(&self, error: &Error, faults: &mut usize) -> bool {
        let (Error::Tls { url, .. } | Error::Unexpected { url, .. }) = error else {
            if error.is_transient() {
                tracing::warn!(%error, "request to a node failed");
            }
            return error.is_transient();
        };
        tracing::warn!(%error, "skipping a misconfigured node");
        self.fail_over(url);
        *faults += 1;
        *faults < self.nodes.len()
    }

    async fn execute(&self, request: RawRequest) -> Result<Download, Error> {
        let mut retries = if request.route.method.is_safe() {
            self.nodes.len() - 1
        } else {
            0
        };

        let mut faults = 0;
        loop {
            match self.attempt(&request, request.body.clone().into()).await {
                Err(error) if self.should_retry(&error, &mut faults) && retries > 0 => retries -= 1,
                result => return result,
            }
        }
    }

    async fn attempt(&self, request: &RawRequest, body: Body) -> Result<Download, Error> {
        let url = self.url();
        let method = request.route.method.clone();
        let headers = request.headers.clone();

        let result = match self
            .request_to(url, method, &request.target(), headers, body)
            .await
        {
            Ok(response) => response.checked().await,
            Err(error) => Err(error),
        };
        if result.as_ref().is_err_and(Error::is_transient) {
            self.fail_over(url);
        }
        result
    }

    async fn upload(
        &self,
        request: &impl Endpoint,
        media_type: HeaderValue,
        bytes: u64,
        body: Body,
    ) -> Result<Download, Error> {
        let mut request = encode(request)?;
        request
            .headers
            .extend([(CONTENT_TYPE, media_type), (CONTENT_LENGTH, bytes.into())]);

        let same_node = self.only(self.url());
        match self.attempt(&request, body).await {
            // A node that refuses an upload closes the connection, and the failed write can hide its response. Without a
            // body, the request has no effect and the response arrives.
            Err(unreachable @ Error::Unreachable { .. }) => {
                let nothing =
                    Body::wrap_stream(futures::stream::pending::<std::io::Result<Bytes>>());
                match timeout(REFUSAL_TIMEOUT, same_node.attempt(&request, nothing)).await {
                    Ok(Err(refusal @ Error::Rejected(_))) => Err(refusal),
                    _ => Err(unreachable),
                }
            }
            result => result,
        }
    }
}

fn invalid_address(address: &str) -> Error {
    Error::Usage(format!(
        "invalid address {address:?}: expected http://HOST:PORT or https://HOST:PORT"
    ))
}

fn encode(request: &impl Endpoint) -> Result<RawRequest, Error> {
    request
        .encode()
        .map_err(|problem| Error::Usage(problem.detail.clone()))
}

/// Returns TLS settings that trust the system's certificate authorities, which are read only if `is_used`.
fn default_tls(is_used: bool) -> ClientConfig {
    let roots = if is_used {
        Roots::system()
    } else {
        Roots::empty()
    };
    client_config(&roots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_failures_of_one_node_move_to_next_node_once() {
        let client = Client::new(&["http://a", "http://b"], "t0ken").expect("valid addresses");
        client.fail_over("http://a");
        client.fail_over("http://a");
        assert_eq!(client.url(), "http://b");
    }

    #[test]
    fn misconfigured_nodes_are_skipped_until_all_have_failed() {
        let client = Client::new(&["http://a", "http://b"], "t0ken").expect("valid addresses");
        let mut faults = 0;
        let mut fail = || {
            let error = Error::Tls {
                url: client.url().to_owned(),
                reason: rustls::Error::DecryptError,
            };
            (client.should_retry(&error, &mut faults), client.url())
        };
        assert_eq!([fail(), fail()], [(true, "http://b"), (false, "http://a")]);
    }

    #[test]
    fn invalid_addresses_and_tokens_are_rejected_and_token_is_not_displayed() {
        for address in ["127.0.0.1:4101", "", "http://", "ftp://x"] {
            assert!(
                matches!(Client::new(&[address], "t0ken"), Err(Error::Usage(_))),
                "{address:?} was accepted"
            );
        }

        assert!(
            Client::new(&[], "t0ken").is_err()
                && Client::new(&["http://[::1]:4101"], "two words").is_err()
        );

        let client = Client::new(&["http://127.0.0.1:4101/"], "t0ken").expect("valid address");
        assert_eq!(client.url(), "http://127.0.0.1:4101");
        assert!(!format!("{client:?}").contains("t0ken"));
    }
}
