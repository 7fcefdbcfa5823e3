//! Prometheus metrics of the API. Labels come from the route table, so their cardinality is bounded.

use std::fmt::Write as _;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::http::StatusCode;
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use vatra_api_types::Route;
use vatra_stream::HubStats;

/// Upper bounds of the latency histogram buckets, in seconds.
const LATENCY_BUCKETS: [f64; 12] = [
    0.000_25, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.025, 0.1, 0.5, 1.0, 5.0, 30.0,
];

/// Labels of the per-route metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct RouteLabels {
    method: &'static str,
    route: &'static str,
    /// First digit of the HTTP status, or 0 to omit the `status` label.
    status_class: u16,
}

impl EncodeLabelSet for RouteLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> Result<(), std::fmt::Error> {
        let class = format!("{}xx", self.status_class);
        let all = [
            ("method", self.method),
            ("route", self.route),
            ("status", class.as_str()),
        ];
        let count = if self.status_class == 0 { 2 } else { 3 };
        for (name, value) in all.into_iter().take(count) {
            let mut label = encoder.encode_label();
            let mut key = label.encode_label_key()?;
            key.write_str(name)?;
            let mut text = key.encode_label_value()?;
            text.write_str(value)?;
            text.finish()?;
        }

        Ok(())
    }
}

type LatencyFamily = Family<RouteLabels, Histogram, fn() -> Histogram>;

/// Metrics of the API. Clones update the same metrics.
#[derive(Clone, Debug)]
pub struct ApiMetrics {
    responses: Family<RouteLabels, Counter>,
    latency: LatencyFamily,
    pub(crate) panics: Counter,
    pub(crate) auth_rejections: Counter,
    pub(crate) bulk_lines: Counter,
    pub(crate) bulk_lines_rejected: Counter,
    pub(crate) connections: Gauge,
    pub(crate) connections_evicted: Counter,
    subscribers: Gauge,
    lagged: Counter<u64, AtomicU64>,
    subscribers_rejected: Counter<u64, AtomicU64>,
    stream_reads_failed: Counter<u64, AtomicU64>,
}

/// Creates a metric and registers it under `name`.
fn register_metric<M: Metric + Clone + Default>(
    registry: &mut Registry,
    name: &str,
    help: &str,
) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl ApiMetrics {
    /// Creates the metrics and registers them with the prefix `vatra_api_`.
    #[must_use]
    pub fn register(registry: &mut Registry) -> ApiMetrics {
        let sub_registry = registry.sub_registry_with_prefix("vatra_api");
        let latency = LatencyFamily::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS));
        sub_registry.register(
            "answer_seconds",
            "Time until the response begins, in seconds, by route",
            latency.clone(),
        );

        ApiMetrics {
            latency,
            responses: register_metric(
                sub_registry,
                "answers",
                "HTTP responses by route and status class",
            ),
            panics: register_metric(sub_registry, "panics", "Requests whose handler panicked"),
            auth_rejections: register_metric(
                sub_registry,
                "refused_callers",
                "Requests rejected for a missing or unknown token, an insufficient role or an exceeded rate limit",
            ),
            bulk_lines: register_metric(sub_registry, "bulk_lines", "Bulk request lines accepted"),
            bulk_lines_rejected: register_metric(
                sub_registry,
                "bulk_lines_refused",
                "Bulk request lines rejected",
            ),
            connections: register_metric(sub_registry, "connections", "Open HTTP connections"),
            connections_evicted: register_metric(
                sub_registry,
                "connections_displaced",
                "Unauthenticated connections closed to admit newer connections",
            ),
            subscribers: register_metric(
                sub_registry,
                "stream_subscribers",
                "Connected stream subscribers",
            ),
            lagged: register_metric(
                sub_registry,
                "stream_lagged",
                "Stream subscribers disconnected for reading too slowly",
            ),
            subscribers_rejected: register_metric(
                sub_registry,
                "stream_refused",
                "Stream subscribers rejected because the subscriber limit was reached",
            ),
            stream_reads_failed: register_metric(
                sub_registry,
                "stream_reads_failed",
                "Failed store reads for event streams",
            ),
        }
    }

    /// Records the status and latency of a response. `route` is an index into the route table.
    pub(crate) fn observe(&self, route: &'static Route, status: StatusCode, elapsed: Duration) {
        let method = route.method.as_str();
        let route = route.path;
        let status_class = status.as_u16() / 100;
        self.responses
            .get_or_create(&RouteLabels {
                method,
                route,
                status_class,
            })
            .inc();

        self.latency
            .get_or_create(&RouteLabels {
                method,
                route,
                status_class: 0,
            })
            .observe(elapsed.as_secs_f64());
    }

    /// Copies the hub's own statistics into the stream metrics.
    pub(crate) fn update_stream_stats(&self, stats: HubStats) {
        self.subscribers
            .set(i64::try_from(stats.subscribers).unwrap_or(i64::MAX));
        for (counter, count) in [
            (&self.lagged, stats.lagged_count),
            (&self.subscribers_rejected, stats.rejected_count),
            (&self.stream_reads_failed, stats.read_failed_count),
        ] {
            counter
                .inner()
                .store(count, std::sync::atomic::Ordering::Relaxed);
        }
    }
}
