//! API state, router and request pipeline.
//!
//! Every routed request passes through the same steps: origin check, authentication, role check, concurrency limit and
//! handler. The outcome is then audited and counted.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, any, on};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use http_body_util::BodyExt as _;
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use vatra_model::schema::enums::Tlp;
use vatra_stream::Hub;

use crate::audit::{AuditGuard, audit_failed_authentication, with_source};
use crate::auth::{Authenticator, Caller, Rate, Role, Token};
use crate::cors::AllowedOrigins;
use crate::health::ReadinessCache;
use crate::limits::{BULK_LARGE_GROUPS_IN_FLIGHT, SMALL_RESPONSE_BYTES};
use crate::login::LoginCodes;
use crate::metrics::ApiMetrics;
use crate::pool::{Pool, Reservation};
use crate::problem::Problem;
use crate::routes::{Access, Operation, PREFIX_ROUTES, ROUTES, RequestClass, Route};
use crate::server::Connection;
use crate::service::Service;
use crate::{
    SubscriptionAction, alerts, audiences, bulk, bundles, claims, console, contacts, desk, doctor, erasures, exercises,
    feeds, health, inbox, indicators, links, login, logs, openapi, quarantine, reload, streams, subscriptions, taxii,
};

/// API configuration.
///
/// The connection, request, search, bulk, bundle and memory limits are shared fairly between tokens. One token can use
/// about half of a limit, and less while other tokens are using it. Requests beyond that share receive 503.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// Accepted bearer tokens. If empty, only routes that require no role are accessible.
    pub tokens: Vec<Token>,
    /// Web origins allowed to call the API, such as `https://console.example`.
    ///
    /// Requests from any other foreign origin are rejected. Requests without an `Origin` header are not affected.
    pub origins: Vec<String>,
    /// Directory for TAXII submissions, created on first use.
    pub inbox: PathBuf,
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

impl Default for ApiConfig {
    fn default() -> ApiConfig {
        ApiConfig {
            tokens: Vec::new(),
            origins: Vec::new(),
            inbox: "inbox".into(),
            request_timeout: Duration::from_secs(30),
            body_timeout: Duration::from_secs(30),
            connections_max: 4096 + 1024,
            requests_max: 1024,
            searches_max: 16,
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
pub struct Api<S> {
    pub(crate) shared: Arc<ApiState<S>>,
}

impl<S> Clone for Api<S> {
    fn clone(&self) -> Api<S> {
        Api { shared: Arc::clone(&self.shared) }
    }
}

pub(crate) struct ApiState<S> {
    pub(crate) service: S,
    pub(crate) hub: Hub,
    /// Startup configuration, without the tokens and origins. Reloadable settings are stored in their own fields.
    pub(crate) config: ApiConfig,
    pub(crate) bundle_bytes_max: AtomicU64,
    pub(crate) metrics: ApiMetrics,
    pub(crate) registry: Arc<Registry>,
    pub(crate) openapi: Bytes,
    pub(crate) readiness: ReadinessCache,
    pub(crate) pools: Pools,
    /// Limits how many bulk groups with very large lines are processed concurrently.
    pub(crate) large_groups: Semaphore,
    pub(crate) authenticator: Authenticator,
    pub(crate) logins: LoginCodes,
    pub(crate) inbox: Arc<inbox::InboxStorage>,
    /// Serialises the release and rejection of inbox submissions.
    pub(crate) decisions: Arc<Semaphore>,
    origins: AllowedOrigins,
}

/// Resource pools that are shared fairly between clients.
pub(crate) struct Pools {
    connections: Arc<Pool>,
    subscribers: Arc<Pool>,
    requests: Arc<Pool>,
    pub(crate) searches: Arc<Pool>,
    pub(crate) bulk: Arc<Pool>,
    pub(crate) bundles: Arc<Pool>,
    pub(crate) memory: Arc<Pool>,
}

/// An authenticated request, as passed to a handler.
pub(crate) struct Call<S> {
    pub(crate) api: Api<S>,
    pub(crate) caller: Caller,
    pub(crate) params: Vec<(String, String)>,
    pub(crate) request: Request,
    /// The buffered request body and its memory reservation, once received.
    pub(crate) body: Option<(Bytes, Reservation)>,
}

impl<S: Service> Api<S> {
    /// Creates an API backed by `service`, with event streams served from `hub`.
    ///
    /// `metrics` must have been registered in `registry`, which also holds the node's metrics and is served at
    /// `/metrics`.
    #[must_use]
    pub fn new(service: S, hub: Hub, config: ApiConfig, metrics: ApiMetrics, registry: Arc<Registry>) -> Api<S> {
        let (tokens, origins) = (config.tokens, config.origins);
        let config = ApiConfig { tokens: Vec::new(), origins: Vec::new(), ..config };
        let rate = Rate { per_second: config.token_requests_per_second, burst: config.token_requests_burst.max(1) };
        let pools = Pools {
            connections: Pool::new("connections", config.connections_max),
            subscribers: Pool::new("stream subscribers", hub.subscribers_max()),
            requests: Pool::new("concurrent requests", config.requests_max),
            searches: Pool::new("concurrent searches", config.searches_max),
            bulk: Pool::new("concurrent bulk requests", config.bulk_max),
            bundles: Pool::new("concurrent bundle transfers", config.bundles_max),
            memory: Pool::new("bytes of buffered requests and responses", config.memory_max),
        };
        Api {
            shared: Arc::new(ApiState {
                service,
                hub,
                authenticator: Authenticator::new(&tokens, rate),
                origins: AllowedOrigins::new(origins),
                logins: LoginCodes::default(),
                inbox: Arc::new(inbox::InboxStorage::new(config.inbox.clone())),
                decisions: Arc::new(Semaphore::new(1)),
                bundle_bytes_max: config.bundle_bytes_max.into(),
                pools,
                large_groups: Semaphore::new(BULK_LARGE_GROUPS_IN_FLIGHT),
                readiness: ReadinessCache::default(),
                metrics,
                registry,
                openapi: openapi::document().to_string().into(),
                config,
            }),
        }
    }

    /// Applies the tokens, origins and bundle size limit of `config`, and the hub's current subscriber limit, without a
    /// restart.
    ///
    /// Streams opened with a token that was removed or changed are closed. All other settings are ignored.
    pub fn reconfigure(&self, config: ApiConfig) {
        let shared = &self.shared;
        shared.authenticator.set_tokens(&config.tokens);
        shared.origins.set(config.origins);
        shared.bundle_bytes_max.store(config.bundle_bytes_max, Ordering::Relaxed);
        shared.pools.subscribers.set_max(shared.hub.subscribers_max());
    }

    /// Builds the router from the route table and the console files. Unknown paths and methods return problem
    /// documents.
    pub(crate) fn router(&self) -> Router {
        let mut paths: BTreeMap<&str, MethodRouter<Api<S>>> = BTreeMap::new();
        let handler = |index| {
            move |State(api): State<Api<S>>, params: Result<RawPathParams, RawPathParamsRejection>, request: Request| {
                api.handle(index, params, request)
            }
        };
        for (index, route) in ROUTES.iter().enumerate() {
            let filter =
                MethodFilter::try_from(route.method.clone()).expect("the route table uses only standard methods");
            let methods = paths.remove(route.path).unwrap_or_default();
            paths.insert(route.path, methods.merge(on(filter, handler(index))));
        }
        let mut router = Router::new();
        for (path, methods) in paths {
            let allowed = allowed_methods(path);
            let other_method = async move |State(api): State<Api<S>>, method: Method, headers: HeaderMap| {
                let preflight = (method == Method::OPTIONS).then(|| api.shared.origins.preflight(&headers, &allowed));
                preflight.flatten().ok_or_else(|| Problem::method_not_allowed(&allowed))
            };
            router = router.route(path, methods.fallback(other_method));
        }
        for (index, tree) in (ROUTES.len()..).zip(PREFIX_ROUTES) {
            for end in ["", "/", "/{*rest}"] {
                router = router.route(&format!("{}{end}", tree.path), any(handler(index)));
            }
        }
        router.merge(console::router()).fallback(no_such_route).with_state(self.clone())
    }

    /// Handles a request to the route at `index`, converting errors and panics into responses.
    async fn handle(
        self,
        index: usize,
        params: Result<RawPathParams, RawPathParamsRejection>,
        mut request: Request,
    ) -> Response {
        let (route, accepts_basic_auth) = (crate::routes::route(index), index >= ROUTES.len());
        if accepts_basic_auth {
            crate::auth::basic_as_bearer(request.headers_mut());
        }
        let started = Instant::now();
        let shared = Arc::clone(&self.shared);
        let cors_headers = shared.origins.response_headers(request.headers());
        let outcome = AssertUnwindSafe(self.authenticate_and_execute(route, params, request)).catch_unwind().await;
        let mut response = match outcome {
            Ok(Ok(response)) => response,
            Ok(Err(problem)) => {
                if problem.status().is_server_error() {
                    tracing::warn!(route = route.path, method = %route.method, %problem, "request failed");
                }
                if route.operation == Operation::Taxii {
                    taxii::error_response(problem)
                } else {
                    problem.into_response()
                }
            }
            Err(_panic) => {
                // The panic hook has already logged the message and location.
                shared.metrics.panics.inc();
                Problem::fault("internal error while handling the request").into_response()
            }
        };
        if accepts_basic_auth && response.status() == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .append("www-authenticate", axum::http::HeaderValue::from_static("Basic realm=\"vatra\""));
        }
        response.headers_mut().extend(cors_headers);
        shared.metrics.observe(index, response.status(), started.elapsed());
        response
    }

    /// Checks the origin, authenticates the client and executes the request, recording it in the audit log.
    async fn authenticate_and_execute(
        self,
        route: &'static Route,
        params: Result<RawPathParams, RawPathParamsRejection>,
        request: Request,
    ) -> Result<Response, Problem> {
        let shared = Arc::clone(&self.shared);
        let connection: Option<Connection> = request.extensions().get().cloned();
        let is_encrypted = connection.as_ref().is_some_and(Connection::is_encrypted);
        let source = connection.as_ref().map(Connection::source);
        shared.origins.check(request.headers(), is_encrypted).inspect_err(|_| {
            audit_failed_authentication(&shared.service, source, route.operation, "origin not allowed");
        })?;
        let caller = match route.access {
            Access::Open => Caller::new("", Role::Subscriber, Tlp::Clear),
            Access::Role(_) => shared.authenticate_client(route, request.headers(), connection).await?,
        };
        let params = params.map_err(|_| Problem::bad_request("request path is not valid UTF-8"))?;
        let params = params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let call = Call { api: self, caller: caller.connected_from(source), params, request, body: None };
        let audit = AuditGuard::begin(&shared, route, &call);
        let mut result = with_source(source, Api::execute(&shared, route, call)).await;
        audit.end(&mut result).await;
        result
    }

    /// Checks the client's role, applies the route's concurrency limit and timeout, and runs the handler.
    async fn execute(shared: &ApiState<S>, route: &Route, mut call: Call<S>) -> Result<Response, Problem> {
        let caller = call.caller.clone();
        if let Access::Role(role) = route.access
            && let Err(problem) = caller.check_role(role)
        {
            shared.metrics.auth_rejections.inc();
            return Err(problem);
        }
        let _slot = match route.operation.request_class() {
            RequestClass::Probe => None,
            RequestClass::Standard => {
                // Read the whole body before taking a request slot, so that slow uploads cannot exhaust the pool.
                call.receive_body().await?;
                Some(shared.pools.requests.acquire(&caller, 1)?)
            }
            RequestClass::Streaming => return call.dispatch(route.operation).await,
            RequestClass::Subscription => {
                let slot = shared.pools.subscribers.acquire(&caller, 1)?;
                let response = call.dispatch(route.operation).await?;
                // The body owns the slot, so the slot is released when the stream ends.
                return Ok(response.map(|body| Body::new(body.map_frame(move |frame| slot.while_held(frame)))));
            }
        };
        match tokio::time::timeout(shared.config.request_timeout, call.dispatch(route.operation)).await {
            Ok(result) => shared.pools.charge_response(&caller, result?).await,
            Err(_elapsed) => {
                let seconds = shared.config.request_timeout.as_secs();
                let detail = format!("request timed out after {seconds} s; a write may or may not have been committed");
                Err(Problem::busy(detail).with_remedy("retry with the same Idempotency-Key"))
            }
        }
    }
}

impl<S: Service> ApiState<S> {
    /// Authenticates a request and counts its connection against the client's share.
    ///
    /// Failed attempts are delayed to slow down token guessing.
    async fn authenticate_client(
        &self,
        route: &Route,
        headers: &HeaderMap,
        connection: Option<Connection>,
    ) -> Result<Caller, Problem> {
        let caller = match self.authenticator.authenticate(headers) {
            Ok(caller) => caller,
            Err(problem) => {
                self.metrics.auth_rejections.inc();
                if problem.status() == StatusCode::UNAUTHORIZED {
                    // Log before the delay, because a client that disconnects cancels this future.
                    let reason = if headers.contains_key(AUTHORIZATION) { "invalid token" } else { "no token" };
                    let source = connection.as_ref().map(Connection::source);
                    audit_failed_authentication(&self.service, source, route.operation, reason);
                    tokio::time::sleep(self.authenticator.throttle_failure()).await;
                }
                return Err(problem);
            }
        };
        if let Some(connection) = connection {
            connection.assign_to(&caller, &self.pools.connections)?;
        }
        Ok(caller)
    }
}

impl Pools {
    /// Charges a large buffered response to the client's memory share until it has been sent.
    async fn charge_response(&self, caller: &Caller, response: Response) -> Result<Response, Problem> {
        let bytes = response.body().size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        let Some(bytes) = bytes.filter(|bytes| *bytes > SMALL_RESPONSE_BYTES) else { return Ok(response) };
        let share = self.memory.acquire(caller, bytes)?;
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(|_| Problem::fault("failed to read the response body"))?;
        Ok(Response::from_parts(head, share.attach(body.to_bytes()).into()))
    }
}

impl<S: Service> Call<S> {
    /// Calls the handler for `operation`.
    ///
    /// Each handler future is boxed separately. A combined future would be as large as the largest handler and is moved
    /// several times.
    fn dispatch(self, operation: Operation) -> BoxFuture<'static, Result<Response, Problem>> {
        match operation {
            Operation::CreateAlert => alerts::create(self).boxed(),
            Operation::CreateAlerts => ready(bulk::create(self)).boxed(),
            Operation::ListAlerts => alerts::list(self).boxed(),
            Operation::PutAlert => alerts::put(self).boxed(),
            Operation::ReadAlert => alerts::read(self).boxed(),
            Operation::UpdateAlert => alerts::update(self).boxed(),
            Operation::RespondToAlert => alerts::respond(self).boxed(),
            Operation::CancelAlert => alerts::close(self, crate::CloseAction::Cancel).boxed(),
            Operation::ResolveAlert => alerts::close(self, crate::CloseAction::Resolve).boxed(),
            Operation::ReaddressAlert => audiences::readdress(self).boxed(),
            Operation::ListAudiences => audiences::list(self).boxed(),
            Operation::ClaimAlert => claims::claim(self).boxed(),
            Operation::ReleaseAlert => claims::release(self).boxed(),
            Operation::ReadAlertIndicators => indicators::list(self).boxed(),
            Operation::ReadAlertHistory => alerts::history(self).boxed(),
            Operation::ReadAlertReach => alerts::reach(self).boxed(),
            Operation::ListContacts => contacts::list(self).boxed(),
            Operation::CreateContact => contacts::create(self).boxed(),
            Operation::ReadContact => contacts::read(self).boxed(),
            Operation::UpdateContact => contacts::update(self).boxed(),
            Operation::RemoveContact => contacts::remove(self).boxed(),
            Operation::ReadRoster => contacts::roster(self).boxed(),
            Operation::ReadMe => desk::me(self).boxed(),
            Operation::ListClaims => claims::list(self).boxed(),
            Operation::ReadCharter => desk::charter(self).boxed(),
            Operation::ReadBoard => desk::board(self).boxed(),
            Operation::ReadMesh => desk::mesh(self).boxed(),
            Operation::ReadDuty => desk::duty(self).boxed(),
            Operation::OfferLogin => login::create_code(self).boxed(),
            Operation::Login => login::exchange_code(self).boxed(),
            Operation::FollowStream => streams::follow(self, streams::Framing::Sse).boxed(),
            Operation::FollowStreamLines => streams::follow(self, streams::Framing::Ndjson).boxed(),
            Operation::ListSubscriptions => ready(subscriptions::list(&self)).boxed(),
            Operation::PutSubscription => subscriptions::put(self).boxed(),
            Operation::AcknowledgeStream => subscriptions::acknowledge(self).boxed(),
            Operation::ReplaySubscription => subscriptions::replay(self).boxed(),
            Operation::PauseSubscription => subscriptions::control(self, SubscriptionAction::Pause).boxed(),
            Operation::ResumeSubscription => subscriptions::control(self, SubscriptionAction::Resume).boxed(),
            Operation::DiscardDeadLetters => subscriptions::discard(self).boxed(),
            Operation::RemoveSubscription => subscriptions::control(self, SubscriptionAction::Remove).boxed(),
            Operation::ListSubmissions => inbox::list(self).boxed(),
            Operation::ReadSubmission => inbox::read(self).boxed(),
            Operation::ReleaseSubmission => inbox::release(self).boxed(),
            Operation::RejectSubmission => inbox::reject(self).boxed(),
            Operation::Erase => erasures::erase(self).boxed(),
            Operation::DeleteNow => erasures::delete_now(self).boxed(),
            Operation::ListDeletions => erasures::open_deletions(self).boxed(),
            Operation::ConfirmDeletions => erasures::confirm_deletions(self).boxed(),
            Operation::ReadErasure => erasures::read(self).boxed(),
            Operation::ListExercises => exercises::list(self).boxed(),
            Operation::StartExercise => exercises::start(self).boxed(),
            Operation::ControlExercise => exercises::control(self).boxed(),
            Operation::Taxii => taxii::serve(self).boxed(),
            Operation::Feed => feeds::serve(self).boxed(),
            Operation::ReadStatus => health::status(self).boxed(),
            Operation::Diagnose => doctor::diagnose(self).boxed(),
            Operation::Reload => reload::reload(self).boxed(),
            Operation::WriteSnapshot => reload::snapshot(self).boxed(),
            Operation::ListLogs => logs::list(self).boxed(),
            Operation::CutLinks => links::cut(self).boxed(),
            Operation::HealLinks => links::heal(self).boxed(),
            Operation::ListQuarantine => quarantine::list(self).boxed(),
            Operation::QuarantineOrigin => quarantine::add(self).boxed(),
            Operation::ReleaseOrigin => quarantine::release(self).boxed(),
            Operation::ExportBundle => bundles::export(self).boxed(),
            Operation::ImportBundle => bundles::import(self).boxed(),
            Operation::ReadFrontier => bundles::frontier(self).boxed(),
            Operation::ReadOpenapi => ready(health::openapi(&self)).boxed(),
            Operation::ReadMetrics => health::metrics(self).boxed(),
            Operation::Live => ready(health::live(&self)).boxed(),
            Operation::Ready => health::ready(self).boxed(),
        }
    }

    /// Returns the service behind the API.
    pub(crate) fn service(&self) -> &S {
        &self.api.shared.service
    }

    /// Returns the value of a path parameter, or an empty string if the route has no such parameter.
    pub(crate) fn path_parameter(&self, name: &str) -> &str {
        // The router has matched the route's path, so all of its parameters are present.
        self.params.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }
}

/// Builds an uncacheable response from serialised JSON.
pub(crate) fn json_response(status: StatusCode, json: impl Into<Body>) -> Response {
    let mut response = Response::new(json.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(axum::http::header::CONTENT_TYPE, axum::http::HeaderValue::from_static("application/json"));
    headers.insert(axum::http::header::CACHE_CONTROL, axum::http::HeaderValue::from_static("no-store"));
    response
}

/// Serialises `value` into a JSON response. All map keys in `value` must be strings.
pub(crate) fn to_json_response(status: StatusCode, value: &impl serde::Serialize) -> Response {
    let json = serde_json::to_vec(value).expect("responses have string keys, so serialisation cannot fail");
    json_response(status, json)
}

fn allowed_methods(path: &str) -> String {
    let methods: Vec<&str> = ROUTES.iter().filter(|route| route.path == path).map(|r| r.method.as_str()).collect();
    methods.join(", ")
}

async fn no_such_route(uri: Uri) -> Problem {
    let path: String = uri.path().chars().take(120).collect();
    Problem::not_found(format!("no route matches {path}")).with_remedy("see /api/v1/openapi.json")
}
