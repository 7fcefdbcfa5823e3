//! Handlers for node status, metrics, the OpenAPI document, and liveness and readiness probes.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};

use crate::api::{Api, Call, json_response, to_json_response};
use crate::metrics::text::{self, Format};
use crate::problem::Problem;
use crate::responses::{StatusResponse, StreamsStatus};
use crate::service::{Readiness, Service};

/// Maximum time that a readiness probe waits for the node.
const READINESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a readiness result is cached.
const READINESS_CACHE_TTL: Duration = Duration::from_secs(1);

pub(crate) async fn status<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let status = call.service().status(&call.caller).await?;
    let hub = call.api.shared.hub.stats();
    let streams = StreamsStatus { subscribers: hub.subscribers, lagged: hub.lagged_count, refused: hub.rejected_count };
    Ok(to_json_response(StatusCode::OK, &StatusResponse { status: &status, streams }))
}

pub(crate) fn openapi<S: Service>(call: &Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(json_response(StatusCode::OK, call.api.shared.openapi.clone()))
}

pub(crate) async fn metrics<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let shared = &call.api.shared;
    shared.metrics.update_stream_stats(shared.hub.stats());
    // Serve the registered metrics even if the node cannot report its status.
    let status =
        call.service().status(&call.caller).await.map(|status| text::status_metrics(&status)).unwrap_or_default();
    let format = Format::negotiate(call.request.headers());
    let text = format.encode(&[&shared.registry, &status, &text::sink_metrics(call.service().subscriptions())]);
    Ok(text_response(format.media_type(), text.map_err(|_| Problem::fault("failed to encode metrics"))?))
}

pub(crate) fn live<S: Service>(call: &Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    Ok(text_response("text/plain", "live\n".to_owned()))
}

pub(crate) async fn ready<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let mut parameters = call.parameters()?;
    let lag_max = parameters.take_number("max_lag")?;
    parameters.finish(&["max_lag"])?;
    let latest = call.api.shared.readiness.get(&call.api);
    let Ok(readiness) = tokio::time::timeout(READINESS_TIMEOUT, latest).await else {
        return Err(not_ready("timed out waiting for the node's readiness state".to_owned()));
    };
    let behind = readiness.behind_seconds;
    if !readiness.is_serving {
        return Err(not_ready("the node is not serving requests".to_owned()));
    }
    match lag_max {
        Some(max) if behind > max => {
            Err(not_ready(format!("replication lag is {behind} s, which exceeds max_lag of {max} s")))
        }
        _ => Ok(text_response("text/plain", "ready\n".to_owned())),
    }
}

/// Cache of the latest readiness check.
///
/// Probes are unauthenticated and not rate limited, so the node is queried at most once per second.
#[derive(Default)]
pub(crate) struct ReadinessCache(Mutex<Option<(Instant, Shared<BoxFuture<'static, Readiness>>)>>);

impl ReadinessCache {
    fn get<S: Service>(&self, api: &Api<S>) -> Shared<BoxFuture<'static, Readiness>> {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &*latest {
            Some((at, check)) if at.elapsed() < READINESS_CACHE_TTL => check.clone(),
            _ => {
                let api = api.clone();
                let check = async move { api.shared.service.readiness().await }.boxed().shared();
                *latest = Some((Instant::now(), check.clone()));
                check
            }
        }
    }
}

fn not_ready(detail: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", "Not ready", detail).with_retry_after(1)
}

fn text_response(content_type: &'static str, text: String) -> Response {
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
