//! The router and the request pipeline.
//!
//! Every routed request passes through the same steps: origin check, authentication, role check, concurrency limit and
//! handler. The outcome is then audited and counted.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::HeaderMap;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, any, on};
use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use tracing::{Instrument as _, Span};
use vatra_api_types::limits::SMALL_RESPONSE_BYTES;
use vatra_api_types::routes::{Operation, ROUTES};
use vatra_api_types::{Access, Endpoint, Problem, RequestClass, Role, Route, routes};
use vatra_protocol::text::truncate;
use vatra_runtime::audit::with_address;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;

use crate::context::{Api, ApiState, Call, Pools};
use crate::middleware::audit::audit_failed_authentication;
use crate::middleware::auth::{basic_as_bearer, parameter_as_bearer};
use crate::middleware::compression::Coding;
use crate::middleware::connections::Connection;
use crate::middleware::notifications::{ObservedNotification, skip_body};
use crate::middleware::pool::Holder;
use crate::response::{Handled, problem_response};
use crate::routes::*;
use crate::server::audit_guard::AuditGuard;

/// Counter that numbers the spans of requests, so that concurrent ones can be told apart.
static TRACED_REQUESTS: AtomicU64 = AtomicU64::new(1);

/// Path prefixes defined by other specifications (TAXII and feeds), routed for any method.
const PREFIX_ROUTES: &[Route] = &[
    prefix_route("/taxii2", Operation::Taxii),
    prefix_route("/api/ops", Operation::Taxii),
    prefix_route("/api/exercise", Operation::Taxii),
    prefix_route("/feeds", Operation::Feed),
];

const fn prefix_route(path: &'static str, operation: Operation) -> Route {
    let access = Access::Role(Role::Subscriber);
    let class = RequestClass::Standard;
    Route {
        method: Method::GET,
        path,
        access,
        operation,
        class,
        summary: "",
        describe: |_| {},
    }
}

impl Api {
    /// Builds the router from the route table and the console files. Unknown paths and methods return problem
    /// documents.
    pub(crate) fn router(&self) -> Router {
        let mut paths: BTreeMap<&str, MethodRouter<Api>> = BTreeMap::new();
        let handler = |route| {
            move |State(api): State<Api>,
                  params: Result<RawPathParams, RawPathParamsRejection>,
                  request: Request| {
                api.handle(route, params, request)
                    .instrument(request_span(route))
            }
        };
        for &route in ROUTES {
            let filter = MethodFilter::try_from(route.method.clone())
                .expect("the route table uses only standard methods");
            let methods = paths.remove(route.path).unwrap_or_default();
            paths.insert(route.path, methods.merge(on(filter, handler(route))));
        }

        let mut router = Router::new();
        for (path, methods) in paths {
            let allowed = allowed_methods(path);
            let other_method = async move |State(api): State<Api>,
                                           method: Method,
                                           headers: HeaderMap| {
                let preflight = if method == Method::OPTIONS {
                    api.shared.origins.preflight(&headers, &allowed)
                } else {
                    None
                };
                preflight.ok_or_else(|| problem_response(&Problem::method_not_allowed(&allowed)))
            };
            router = router.route(path, methods.fallback(other_method));
        }

        for tree in PREFIX_ROUTES {
            for end in ["", "/", "/{*rest}"] {
                router = router.route(&format!("{}{end}", tree.path), any(handler(tree)));
            }
        }

        router
            .merge(crate::console::router())
            .fallback(no_such_route)
            .with_state(self.clone())
    }

    /// Handles a request to `route`, converting errors and panics into responses.
    async fn handle(
        self,
        route: &'static Route,
        params: Result<RawPathParams, RawPathParamsRejection>,
        mut request: Request,
    ) -> Response {
        let accepts_basic_auth = matches!(route.operation, Operation::Taxii | Operation::Feed);
        if accepts_basic_auth {
            basic_as_bearer(request.headers_mut());
        }

        let notification = match route.operation {
            Operation::ImportAlarms => ObservedNotification::begin(&mut request),
            _ => None,
        };

        let started = Instant::now();
        let shared = Arc::clone(&self.shared);
        let cors_headers = shared.origins.response_headers(request.headers());
        let outcome = AssertUnwindSafe(self.authenticate_and_execute(route, params, request))
            .catch_unwind()
            .await;

        // The handler never sees a request that is refused for its token, its parameters or its size.
        if let Some(notification) = notification {
            let problem = match &outcome {
                Ok(result) => result.as_ref().err().cloned(),
                Err(_panic) => Some(Problem::fault("the handler has panicked")),
            };
            notification.end(&shared.node, problem).await;
        }

        let mut response = match outcome {
            Ok(Ok(response)) => response,
            Ok(Err(mut problem)) => {
                // Alertmanager retries after 503 within a second, but after 429 only at its next group interval.
                if route.operation == Operation::ImportAlarms
                    && problem.status == StatusCode::TOO_MANY_REQUESTS
                {
                    problem = Problem::busy(&problem.detail);
                }
                if problem.status.is_server_error() {
                    tracing::warn!(route = route.path, method = %route.method, %problem, "request failed");
                }
                if route.operation == Operation::Taxii {
                    crate::taxii::error_response(&problem)
                } else {
                    problem_response(&problem)
                }
            }
            Err(_panic) => {
                // The panic hook has already logged the message and location.
                shared.metrics.panics.inc();
                problem_response(&Problem::fault("internal error while handling the request"))
            }
        };

        if accepts_basic_auth && response.status() == StatusCode::UNAUTHORIZED {
            response.headers_mut().append(
                "www-authenticate",
                axum::http::HeaderValue::from_static("Basic realm=\"vatra\""),
            );
        }

        // The response may have its own `Vary`.
        for (name, value) in &cors_headers {
            response.headers_mut().append(name, value.clone());
        }
        shared
            .metrics
            .observe(route, response.status(), started.elapsed());
        tracing::debug!(status = response.status().as_u16(), "responded");
        response
    }

    /// Checks the origin, authenticates the client and executes the request, recording it in the audit log.
    async fn authenticate_and_execute(
        self,
        route: &'static Route,
        params: Result<RawPathParams, RawPathParamsRejection>,
        mut request: Request,
    ) -> Result<Response, Problem> {
        let shared = Arc::clone(&self.shared);
        let is_token_in_url = if route.operation == Operation::Feed {
            let uri = request.uri().clone();
            parameter_as_bearer(&uri, request.headers_mut()).is_some()
        } else {
            false
        };

        let connection: Option<Connection> = request.extensions().get().cloned();
        let is_encrypted = connection.as_ref().is_some_and(Connection::is_encrypted);
        let address = connection.as_ref().map(Connection::address);
        shared
            .origins
            .check(request.headers(), is_encrypted)
            .inspect_err(|_| {
                audit_failed_authentication(
                    &shared.node,
                    address,
                    route.operation,
                    "origin not allowed",
                );
            })?;

        let caller = match route.access {
            Access::Open => Caller::new("", Role::Subscriber, Tlp::Clear),
            Access::Role(_) => {
                shared
                    .authenticate_client(route, request.headers(), connection)
                    .await?
            }
        };

        // Proxies and resolvers log URLs, so do not let operators get used to putting a powerful token there.
        if is_token_in_url && !matches!(caller.role(), Role::Subscriber | Role::Constituent) {
            let problem =
                Problem::forbidden("only a subscriber or constituent token may be sent in the URL");
            return Err(problem.with_remedy(
                "revoke this token, and create one with `vatra token add --role subscriber`",
            ));
        }

        let params = params.map_err(|_| Problem::bad_request("request path is not valid UTF-8"))?;
        let params = params
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let call = Call {
            api: self,
            caller: caller.connected_from(address),
            params,
            request,
            body: None,
        };

        let audit = AuditGuard::begin(&shared, route, &call);
        let mut result = with_address(address, Api::execute(&shared, route, call)).await;
        audit.end(&mut result).await;
        result
    }

    /// Checks the client's role, applies the route's concurrency limit and timeout, and runs the handler.
    async fn execute(
        shared: &ApiState,
        route: &Route,
        mut call: Call,
    ) -> Result<Response, Problem> {
        let caller = call.caller.clone();
        if let Err(problem) = caller.check_route(route) {
            shared.metrics.auth_rejections.inc();
            return Err(problem);
        }

        let holder = Holder::of(&caller, route.operation);
        let _slot = match route.class {
            RequestClass::Probe => None,
            RequestClass::Standard => {
                // Read the whole body before taking a request slot, so that slow uploads cannot exhaust the pool.
                if let Err(problem) = while_valid(&caller, call.receive_body()).await {
                    if route.operation == Operation::ImportAlarms
                        && problem.status == StatusCode::PAYLOAD_TOO_LARGE
                    {
                        skip_body(call.request.body_mut(), shared.config.body_timeout).await;
                    }
                    return Err(problem);
                }
                Some(shared.pools.requests.acquire(holder.clone(), 1)?)
            }
            RequestClass::Slow => {
                while_valid(&caller, call.receive_body()).await?;
                return respond(call, route.operation).await;
            }
            RequestClass::Upload => {
                let body = std::mem::take(call.request.body_mut());
                *call.request.body_mut() = end_on_revocation(body, caller.clone());

                let result = dispatch(call, route.operation).await;
                if result.is_err() {
                    caller.check_credential()?;
                }
                return result;
            }
            RequestClass::Subscription => {
                let slot = shared.pools.subscribers.acquire(holder, 1)?;
                let response = dispatch(call, route.operation).await?;
                // The body owns the slot, so the slot is released when the stream ends.
                return Ok(response
                    .map(|body| Body::new(body.map_frame(move |frame| slot.while_held(frame)))));
            }
        };

        match tokio::time::timeout(
            shared.config.request_timeout,
            respond(call, route.operation),
        )
        .await
        {
            Ok(result) => shared.pools.charge_response(holder, result?).await,
            Err(_elapsed) => {
                let seconds = shared.config.request_timeout.as_secs();
                let detail = format!(
                    "request timed out after {seconds} s; a write may or may not have been committed"
                );
                Err(Problem::busy(detail).with_remedy("retry with the same Idempotency-Key"))
            }
        }
    }
}

impl ApiState {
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
                if problem.status == StatusCode::UNAUTHORIZED {
                    // Log before the delay, because a client that disconnects cancels this future.
                    let reason = self.authenticator.failure_reason(headers);
                    let address = connection.as_ref().map(Connection::address);
                    audit_failed_authentication(&self.node, address, route.operation, reason);
                    tokio::time::sleep(self.authenticator.throttle_failure()).await;
                }
                return Err(problem);
            }
        };
        if let Some(connection) = connection {
            let holder = Holder::of(&caller, route.operation);
            connection.assign_to(holder, &self.pools.connections)?;
        }

        Ok(caller)
    }
}

impl Pools {
    /// Charges a large buffered response to the client's memory share until it has been sent.
    async fn charge_response(
        &self,
        holder: Holder,
        response: Response,
    ) -> Result<Response, Problem> {
        let bytes = response
            .body()
            .size_hint()
            .exact()
            .and_then(|bytes| usize::try_from(bytes).ok());
        let Some(bytes) = bytes.filter(|bytes| *bytes > SMALL_RESPONSE_BYTES) else {
            return Ok(response);
        };

        let share = self.memory.acquire(holder, bytes)?;
        let (head, body) = response.into_parts();
        let body = body
            .collect()
            .await
            .map_err(|_| Problem::fault("failed to read the response body"))?;
        Ok(Response::from_parts(
            head,
            share.attach(body.to_bytes()).into(),
        ))
    }
}

/// Calls the handler for `operation`, and compresses its response if the operation and the client allow it.
async fn respond(call: Call, operation: Operation) -> Result<Response, Problem> {
    let coding = Coding::of(operation, &call.request);
    let response = dispatch(call, operation).await?;

    match coding {
        Some(coding) => coding.encode(response).await,
        None => Ok(response),
    }
}

/// Waits for `reading`, but fails with 401 as soon as the caller's credential ends.
async fn while_valid(
    caller: &Caller,
    reading: impl Future<Output = Result<(), Problem>>,
) -> Result<(), Problem> {
    tokio::select! {
    biased;
    result = reading => result?,
    _ = caller.clone().revoked() => {}
    }

    Ok(caller.check_credential()?)
}

/// Returns a request body that fails as soon as the caller's credential ends, so that its handler stops reading.
fn end_on_revocation(body: Body, caller: Caller) -> Body {
    let data = body.into_data_stream().take_until(caller.clone().revoked());
    let end = futures::stream::once(async move {
        caller.check_credential().map_err(axum::Error::new)?;
        Ok(Bytes::new())
    });

    Body::from_stream(data.chain(end))
}

macro_rules! dispatch {
    ($($route:ident => $handler:path,)+) => {
        /// Calls the handler for `operation`.
        ///
        /// Each handler's future is boxed separately. A combined future would be as large as the largest one, and is moved
        /// several times.
        fn dispatch(call: Call, operation: Operation) -> BoxFuture<'static, Result<Response, Problem>> {
            match operation {
                $(Operation::$route => run::<routes::$route, _>(call, $handler).boxed(),)+
                Operation::Taxii => crate::taxii::serve(call).boxed(),
                Operation::Feed => crate::feeds::serve(call).boxed(),
            }
        }
    };
}

vatra_api_types::handlers!(dispatch);

/// Decodes the request and runs `handler`, whose types must be those that the route `E` declares.
async fn run<E: Endpoint, F: Future<Output = Handled<E::Response>>>(
    mut call: Call,
    handler: impl FnOnce(Call, E) -> F,
) -> Result<Response, Problem> {
    let request = call.decode()?;
    Ok(handler(call, request).await?.0)
}

/// Returns the span of a request. It has the route's template, because the actual path and query can contain external
/// IDs, search terms and tokens.
fn request_span(route: &Route) -> Span {
    tracing::debug_span!(
        "request",
        number = TRACED_REQUESTS.fetch_add(1, Ordering::Relaxed),
        method = %route.method,
        route = route.path,
    )
}

fn allowed_methods(path: &str) -> String {
    let methods: Vec<&str> = ROUTES
        .iter()
        .filter(|route| route.path == path)
        .map(|r| r.method.as_str())
        .collect();
    methods.join(", ")
}

async fn no_such_route(uri: Uri) -> Response {
    let path = truncate(uri.path(), 120);
    problem_response(
        &Problem::not_found(format!("no route matches {path}"))
            .with_remedy("see /api/v1/openapi.json"),
    )
}
