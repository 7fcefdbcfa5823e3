//! The configuration and shared state of the API, and the context of one request.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::StatusCode;
use bytes::Bytes;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use vatra_api_types::limits::{BODY_BYTES_MAX, BULK_LARGE_GROUPS_IN_FLIGHT};
use vatra_api_types::{Endpoint, Problem, Query, RawRequest};
use vatra_config::layout::TAXII_CURSORS_FILE;
use vatra_config::state_file::StateFile;
use vatra_config::{ACCESS_FILE, NodeConfig};
use vatra_node::NodeHandle;
use vatra_node::health::Shortage;
use vatra_node::read::RecordReader;
use vatra_protocol::pacing::Rate;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;

use crate::feed_cache::FeedCache;
use crate::middleware::auth::{AccessConfig, AccessState, Authenticator, Token};
use crate::middleware::body::{check_content_encoding, check_content_length, collect_body};
use crate::middleware::cors::AllowedOrigins;
use crate::middleware::login_codes::LoginCodes;
use crate::middleware::metrics::ApiMetrics;
use crate::middleware::oidc::{Provider, revalidation};
use crate::middleware::pool::{Pool, Reservation};
use crate::taxii_cache::AlertCache;
use crate::taxii_cursors::Cursors;

/// The streams that are reserved for consoles, as a divisor of `limits.subscribers`. Each console needs only one.
const CONSOLE_STREAMS_DIVISOR: usize = 64;

/// API configuration.
///
/// The connection, request, search, bulk, bundle and memory limits are shared fairly between tokens. One token can use
/// about half of a limit, and less while other tokens are using it. Requests beyond that share receive 503. Feeds,
/// streams and outside companies together leave a part of each limit to the desk.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// Accepted credentials. Without any, only routes that require no role are accessible.
    pub access: AccessConfig,
    /// File that holds the [`AccessState`]. If `None`, sessions end when the process does.
    pub access_file: Option<PathBuf>,
    /// Web origins allowed to call the API, such as `https://console.example`.
    ///
    /// Requests from any other foreign origin are rejected. Requests without an `Origin` header are not affected.
    pub origins: Vec<String>,

    /// Timeout for non-streaming requests. If too low, writes fail while the disk is busy.
    pub request_timeout: Duration,
    /// Timeout for receiving a request body. For bulk requests and bundle imports, the maximum idle time between
    /// chunks.
    pub body_timeout: Duration,
    /// Maximum number of authenticated connections.
    pub connections_max: usize,
    /// Maximum number of concurrent non-streaming requests. A request counts only once its body has been received.
    pub requests_max: usize,
    /// Maximum number of concurrent searches that must read records.
    pub searches_max: usize,
    /// Maximum number of concurrent reads for feeds, TAXII, files and outside companies. Further ones wait.
    pub exports_max: usize,
    /// Maximum number of concurrent bulk requests.
    pub bulk_max: usize,
    /// Maximum number of concurrent bundle imports and exports.
    pub bundles_max: usize,
    /// Maximum bytes of buffered request bodies and unsent responses.
    pub memory_max: usize,
    /// Maximum size of an imported bundle, in bytes.
    pub bundle_bytes_max: u64,
    /// Sustained request rate per token, in requests per second. Excess requests receive 429.
    pub token_requests_per_second: u32,
    /// Burst size of the per-token rate limit, in requests.
    pub token_requests_burst: u32,
}

impl ApiConfig {
    /// Derives the API's configuration from the node's. The limits that `node.toml` does not set keep their defaults.
    #[must_use]
    pub fn of_node(config: &NodeConfig) -> ApiConfig {
        let tokens = config.api.tokens.iter().map(|token| Token {
            may_address: token.may_address.clone(),
            exercises: token.exercises,
            expires: token.expires,
            ..Token::new(&token.name, token.sha256, token.role.into(), token.tlp)
        });
        let access = AccessConfig {
            tokens: tokens.collect(),
            oidc: config.api.oidc.clone(),
            session_ms: u64::from(config.api.session_hours) * 3_600_000,
            revoked: config.api.revoked_people.clone(),
        };

        // Behind a reverse proxy, the connection does not show that this origin is the node's own.
        let mut origins = config.api.origins.clone();
        origins.extend(
            config
                .api
                .oidc
                .as_ref()
                .and_then(|oidc| oidc.console_origin()),
        );

        ApiConfig {
            access,
            access_file: Some(config.dir.join(ACCESS_FILE)),
            origins,

            bundle_bytes_max: config.limits.bundle_bytes(),
            ..ApiConfig::default()
        }
    }
}

impl Default for ApiConfig {
    fn default() -> ApiConfig {
        ApiConfig {
            access: AccessConfig::default(),
            access_file: None,
            origins: Vec::new(),

            request_timeout: Duration::from_secs(30),
            body_timeout: Duration::from_secs(30),
            connections_max: 4096 + 1024,
            requests_max: 1024,
            searches_max: 16,
            exports_max: 8,
            bulk_max: 16,
            bundles_max: 4,
            memory_max: 128 << 20,
            bundle_bytes_max: 256 << 20,
            token_requests_per_second: 100_000,
            token_requests_burst: 100_000,
        }
    }
}

/// The HTTP API of one node. Clones share the same state.
#[derive(Clone)]
pub struct Api {
    pub(crate) shared: Arc<ApiState>,
}

impl Api {
    /// Creates the API of `node`.
    ///
    /// `metrics` must have been registered in `registry`, which also holds the node's metrics and is served at
    /// `/metrics`.
    #[must_use]
    pub fn new(
        node: NodeHandle,
        config: ApiConfig,
        metrics: ApiMetrics,
        registry: Arc<Registry>,
    ) -> Api {
        let saved = config.access_file.as_deref().and_then(|path| {
            AccessState::read(path).unwrap_or_else(|error| {
                tracing::warn!(%error, "failed to read the sessions; users must sign in again");
                None
            })
        });
        let taxii_cursors = Cursors::load(node.config().dir.join(TAXII_CURSORS_FILE));
        let access = config.access;
        let origins = config.origins;

        let config = ApiConfig {
            access: AccessConfig::default(),
            origins: Vec::new(),
            ..config
        };
        let rate = Rate {
            per_second: config.token_requests_per_second.into(),
            burst: config.token_requests_burst.max(1).into(),
        };

        let pools = Pools {
            connections: Pool::new("connections", config.connections_max),
            subscribers: Pool::with_reserve(
                "stream subscribers",
                node.subscribers_max(),
                CONSOLE_STREAMS_DIVISOR,
            ),
            requests: Pool::new("concurrent requests", config.requests_max),
            searches: Pool::new("concurrent searches", config.searches_max),
            lists: Pool::new("concurrent reads of lists", config.searches_max),
            exports: Pool::new("concurrent reads for feeds", config.exports_max),
            bulk: Pool::new("concurrent bulk requests", config.bulk_max),
            bundles: Pool::new("concurrent bundle transfers", config.bundles_max),
            memory: Pool::new(
                "bytes of buffered requests and responses",
                config.memory_max,
            ),
        };

        Api {
            shared: Arc::new(ApiState {
                node,
                authenticator: Authenticator::new(access, saved.unwrap_or_default(), rate),
                provider: Provider::new(),
                saving: Arc::default(),
                origins: AllowedOrigins::new(origins),
                logins: LoginCodes::default(),
                feeds: FeedCache::default(),
                taxii_alerts: AlertCache::default(),
                taxii_cursors,

                bundle_bytes_max: config.bundle_bytes_max.into(),
                pools,
                large_groups: Semaphore::new(BULK_LARGE_GROUPS_IN_FLIGHT),
                metrics,
                registry,
                config,
            }),
        }
    }

    /// Applies the credentials, origins and bundle size limit of `config`, and the node's current subscriber limit, without a
    /// restart.
    ///
    /// Streams opened with a token that was removed or changed are closed. All other settings are ignored.
    pub fn reconfigure(&self, config: ApiConfig) {
        let shared = &self.shared;
        shared.authenticator.configure(config.access);
        shared.origins.set(config.origins);

        shared
            .bundle_bytes_max
            .store(config.bundle_bytes_max, Ordering::Relaxed);
        shared
            .pools
            .subscribers
            .set_max(shared.node.subscribers_max());
    }

    /// Ends the sessions and streams whose credentials are no longer valid, and saves the [`AccessState`]. Never returns.
    pub async fn maintain_access(self) {
        let api = &self.shared;
        let sessions = revalidation::run(&api.node, &api.authenticator, &api.provider);
        tokio::join!(self.track_access(), sessions);
    }

    /// Closes the streams of expired tokens and sessions, reports the use of tokens and any lack of capacity to the
    /// health check, frees unused alerts of TAXII, and saves the [`AccessState`], every second. Never returns.
    async fn track_access(&self) {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        loop {
            ticks.tick().await;
            let last_used = self.shared.authenticator.token_use(wall());
            let admin = self.shared.node.admin();
            admin.set_token_use(last_used);
            admin.set_shortages(self.shared.pools.shortages());

            self.shared.taxii_alerts.remove_unused(Instant::now());
            self.shared.authenticator.remove_expired(wall());
            self.shared.save_access_state().await;
        }
    }
}

pub(crate) struct ApiState {
    pub(crate) node: NodeHandle,
    /// Startup configuration, without the tokens and origins. Reloadable settings are stored in their own fields.
    pub(crate) config: ApiConfig,
    pub(crate) bundle_bytes_max: AtomicU64,
    pub(crate) metrics: ApiMetrics,
    pub(crate) registry: Arc<Registry>,
    pub(crate) pools: Pools,
    /// Limits how many bulk groups with very large lines are processed concurrently.
    pub(crate) large_groups: Semaphore,
    pub(crate) authenticator: Authenticator,
    pub(crate) logins: LoginCodes,
    pub(crate) provider: Provider,
    /// Held while the access file is written.
    saving: Arc<tokio::sync::Mutex<()>>,

    pub(crate) origins: AllowedOrigins,
    pub(crate) feeds: FeedCache,
    pub(crate) taxii_alerts: AlertCache,
    pub(crate) taxii_cursors: Cursors,
}

impl ApiState {
    /// Writes the access file if its content has changed. Waits at most a second, so that a stalled disk does not prevent
    /// a sign-in.
    pub(crate) async fn save_access_state(&self) {
        let Some(path) = self.config.access_file.clone() else {
            return;
        };

        let save = async {
            let guard = self.saving.clone().lock_owned().await;
            let state = self.authenticator.take_changed_state()?;
            let write = move || {
                let _guard = guard;
                let bytes = serde_json::to_vec(&state).map_err(std::io::Error::from);
                if let Err(error) = bytes.and_then(|bytes| AccessState::replace(&path, &bytes)) {
                    // An outdated file would revive the sessions that have ended since.
                    let is_removed = std::fs::remove_file(&path).is_ok();
                    tracing::warn!(%error, is_removed, "failed to save the sessions");
                }
            };
            tokio::task::spawn_blocking(write).await.ok()
        };
        let _continues_in_background = tokio::time::timeout(Duration::from_secs(1), save).await;
    }
}

/// Resource pools that are shared fairly between clients.
///
/// A slot of `searches`, `lists` or `exports` is held only while the node computes, never while it waits for a client.
pub(crate) struct Pools {
    pub(crate) connections: Arc<Pool>,
    pub(crate) subscribers: Arc<Pool>,
    pub(crate) requests: Arc<Pool>,
    pub(crate) searches: Arc<Pool>,
    pub(crate) lists: Arc<Pool>,
    /// Takes the place of `searches` and `lists` for feeds, TAXII, files and outside companies.
    pub(crate) exports: Arc<Pool>,
    pub(crate) bulk: Arc<Pool>,
    pub(crate) bundles: Arc<Pool>,
    pub(crate) memory: Arc<Pool>,
}

impl Pools {
    /// Returns the pools that have refused requests, with their holders.
    fn shortages(&self) -> Vec<Shortage> {
        let Pools {
            connections,
            subscribers,
            requests,
            searches,
            lists,
            exports,
            bulk,
            bundles,
            memory,
        } = self;

        let all = [
            connections,
            subscribers,
            requests,
            searches,
            lists,
            exports,
            bulk,
            bundles,
            memory,
        ];
        all.iter().filter_map(|pool| pool.shortage()).collect()
    }
}

/// An authenticated request, as passed to a handler.
pub(crate) struct Call {
    pub(crate) api: Api,
    pub(crate) caller: Caller,
    pub(crate) params: Vec<(String, String)>,
    pub(crate) request: Request,
    /// The buffered request body and its memory reservation, once received.
    pub(crate) body: Option<(Bytes, Reservation)>,
}

impl Call {
    /// Returns the node behind the API.
    pub(crate) fn node(&self) -> &NodeHandle {
        &self.api.shared.node
    }

    /// Returns a reader of the records that the client may see.
    pub(crate) fn reader(&self) -> RecordReader {
        self.node().reader(&self.caller)
    }

    /// Returns the value of a path parameter, or an empty string if the route has no such parameter.
    pub(crate) fn path_parameter(&self, name: &str) -> &str {
        // The router has matched the route's path, so all of its parameters are present.
        self.params
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }

    /// Parses the query string.
    pub(crate) fn query(&self) -> Result<Query, Problem> {
        Query::parse(self.request.uri().query().unwrap_or_default())
    }

    /// Decodes the request for the route `E`. Its body must have been received, unless the route streams it.
    pub(crate) fn decode<E: Endpoint>(&mut self) -> Result<E, Problem> {
        let mut request = RawRequest {
            route: E::ROUTE,
            query: self.query()?,
            path: std::mem::take(&mut self.params),
            headers: std::mem::take(self.request.headers_mut()),
            body: self
                .body
                .as_ref()
                .map(|(bytes, _memory)| bytes.clone())
                .unwrap_or_default(),
        };
        let decoded = E::decode(&mut request);
        *self.request.headers_mut() = request.headers;
        decoded
    }

    /// Returns the request body without checking its content type.
    pub(crate) async fn raw_body(&mut self) -> Result<Bytes, Problem> {
        self.receive_body().await?;
        Ok(self
            .body
            .as_ref()
            .map(|(bytes, _memory)| bytes.clone())
            .unwrap_or_default())
    }

    /// Buffers the whole request body. Does nothing if it is already buffered.
    pub(crate) async fn receive_body(&mut self) -> Result<(), Problem> {
        self.receive_body_up_to(BODY_BYTES_MAX).await
    }

    /// Like [`Call::receive_body`], with a limit of `bytes_max` bytes.
    pub(crate) async fn receive_body_up_to(&mut self, bytes_max: usize) -> Result<(), Problem> {
        if self.body.is_some() || self.request.body().is_end_stream() {
            return Ok(());
        }

        check_content_encoding(self.request.headers())?;
        check_content_length(&self.request, bytes_max as u64)?;
        let memory = self.api.shared.pools.memory.acquire(&self.caller, 0)?;

        // A larger body gets proportionally more time.
        let timeout =
            self.api.shared.config.body_timeout * bytes_max.div_ceil(BODY_BYTES_MAX) as u32;
        let collecting = collect_body(self.request.body_mut(), bytes_max, memory);
        let Ok(collected) = tokio::time::timeout(timeout, collecting).await else {
            let detail = format!(
                "request body was not received within {} s",
                timeout.as_secs()
            );
            return Err(Problem::new(
                StatusCode::REQUEST_TIMEOUT,
                "timeout",
                "Request timeout",
                detail,
            ));
        };

        self.body = Some(collected?);
        Ok(())
    }
}
