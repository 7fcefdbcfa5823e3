//! The node's Prometheus metrics, served at `/metrics`.

pub mod disk_wait;
pub mod mesh;
mod process;

use std::sync::Arc;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use vatra_core::metrics::CoreMetrics;
use vatra_protocol::erasure::InvalidStatement;

/// Label set for the reason why a statement is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Reason {
    reason: &'static str,
}

/// Label set for the outcome of importing a bundle entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct Outcome {
    outcome: &'static str,
}

/// Label set for the member whose storage is measured.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Member {
    member: String,
}

/// The node's metrics, excluding those of the API and the transport. See [`Metrics::register`] for their names and help
/// texts.
pub struct Metrics {
    /// The metrics that the core updates.
    pub core: Arc<CoreMetrics>,
    invalid_statements: Family<Reason, Counter>,
    pub(crate) pushed: Counter,
    pub(crate) served: Counter,
    /// Pushes that were dropped because a peer's queue was full.
    pub shed: Counter,
    /// Pushed entries that were dropped because their origin exceeded its rate limit.
    pub throttled: Counter,
    pub(crate) slow_frames: Counter,
    pub(crate) unknown_messages: Counter,
    pub(crate) commits: Counter,
    /// Commits that have failed.
    pub commits_failed: Counter,
    pub(crate) commit_seconds: Histogram,
    /// Items that are queued for the driver thread.
    pub queued: Gauge,
    pub(crate) rejected_logs: Gauge,
    pub(crate) second_routes_refused: Counter,
    pub(crate) search_backlog: Gauge,
    quota_used: Family<Member, Gauge>,
    quota_node_used: Family<Member, Gauge>,
    quota: Gauge,
    quota_node: Gauge,
    pub(crate) forks: Counter,
    pub(crate) unsent: Counter,
    pub(crate) fork_checks_dropped: Counter,
    pub(crate) corrupt: Counter,
    pub(crate) repaired: Counter,
    pub(crate) bundles_exported: Counter,
    pub(crate) bundles_imported: Counter,
    pub(crate) bundles_rejected: Counter,
    pub(crate) bundle_entries: Family<Outcome, Counter>,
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

impl Metrics {
    /// Sets the gauges of the storage quota from the replica's current usage.
    pub(crate) fn set_quota(&self, replica: &vatra_replica::Replica) {
        let epoch = replica.trust().charter().current();
        self.quota.set(epoch.quota.member_bytes.cast_signed());
        self.quota_node.set(epoch.quota.node_bytes.cast_signed());

        let mut members = std::collections::BTreeMap::from_iter(
            epoch.members.iter().map(|member| (member.code, (0, 0))),
        );
        for origin in replica.quota_usage() {
            let (total, largest) = members.entry(origin.member).or_default();
            *total += origin.bytes;
            *largest = (*largest).max(
                replica
                    .trust()
                    .node(&origin.node)
                    .map_or(0, |_| origin.bytes),
            );
        }

        for (member, (total, largest)) in members {
            let label = Member {
                member: member.to_string(),
            };
            self.quota_used
                .get_or_create(&label)
                .set(total.cast_signed());
            self.quota_node_used
                .get_or_create(&label)
                .set(largest.cast_signed());
        }
    }

    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Metrics {
        let core = Arc::new(CoreMetrics::default());
        core.register(registry);
        registry.register_collector(Box::new(process::ProcessCollector::new()));

        let commit_seconds = Histogram::new(exponential_buckets(0.000_1, 2.0, 16));
        registry.register(
            "vatra_commit_seconds",
            "Latency of durable commits",
            commit_seconds.clone(),
        );

        let metrics = Metrics {
            core,
            commit_seconds,
            invalid_statements: register_metric(
                registry,
                "vatra_statements_rejected",
                "Erasure and pruning statements that have no effect, by reason",
            ),
            pushed: register_metric(
                registry,
                "vatra_entries_pushed",
                "Entries pushed to peers, counted once per peer",
            ),
            served: register_metric(
                registry,
                "vatra_entries_served",
                "Entries sent in response to catch-up requests",
            ),
            shed: register_metric(
                registry,
                "vatra_pushes_shed",
                "Pushes dropped because a peer's queue was full (delivered later by catch-up)",
            ),
            throttled: register_metric(
                registry,
                "vatra_pushes_throttled",
                "Pushed entries dropped because their origin exceeded its rate limit (delivered later by catch-up)",
            ),
            slow_frames: register_metric(
                registry,
                "vatra_frames_slow",
                "Received frames that were slow to verify",
            ),
            unknown_messages: register_metric(
                registry,
                "vatra_messages_unknown",
                "Received messages of a later version, which were ignored",
            ),
            commits: register_metric(registry, "vatra_commits", "Successful durable commits"),
            commits_failed: register_metric(registry, "vatra_commits_failed", "Failed commits"),
            queued: register_metric(
                registry,
                "vatra_driver_waiting",
                "Items queued for the driver thread",
            ),
            rejected_logs: register_metric(
                registry,
                "vatra_logs_rejected",
                "Number of peer logs that this node does not accept",
            ),
            second_routes_refused: register_metric(
                registry,
                "vatra_second_routes_refused",
                "Flash entries that took only one route because their origin had used up its budget",
            ),
            search_backlog: register_metric(
                registry,
                "vatra_search_backlog",
                "Changes that the search index lacks",
            ),
            quota_used: register_metric(
                registry,
                "vatra_quota_used_bytes",
                "Bytes that a member uses of its quota",
            ),
            quota_node_used: register_metric(
                registry,
                "vatra_quota_node_used_bytes",
                "Bytes that a member's largest unrevoked node key uses of its share",
            ),
            quota: register_metric(
                registry,
                "vatra_quota_bytes",
                "Storage quota of each member",
            ),
            quota_node: register_metric(
                registry,
                "vatra_quota_node_bytes",
                "Share of the quota for each node key",
            ),
            forks: register_metric(registry, "vatra_forks", "Log forks that have been proven"),
            unsent: register_metric(
                registry,
                "vatra_messages_unsent",
                "Control messages dropped because they exceeded the size limit",
            ),
            fork_checks_dropped: register_metric(
                registry,
                "vatra_fork_checks_dropped",
                "Conflicting entries that were not checked for a fork because too many checks were pending",
            ),
            corrupt: register_metric(
                registry,
                "vatra_entries_damaged",
                "Corrupt entries found in the store",
            ),
            repaired: register_metric(
                registry,
                "vatra_entries_repaired",
                "Corrupt entries that were repaired",
            ),
            bundles_exported: register_metric(
                registry,
                "vatra_bundles_exported",
                "Bundles exported",
            ),
            bundles_imported: register_metric(
                registry,
                "vatra_bundles_imported",
                "Bundles imported",
            ),
            bundles_rejected: register_metric(
                registry,
                "vatra_bundles_refused",
                "Bundle imports that failed or were rejected as a whole",
            ),
            bundle_entries: register_metric(
                registry,
                "vatra_bundle_entries",
                "Entries in imported bundles, by outcome",
            ),
        };
        metrics.init_labels();
        metrics
    }

    /// Initialises every series with a known label value to 0. Prometheus cannot detect an increase in a series that
    /// did not exist before.
    fn init_labels(&self) {
        for reason in InvalidStatement::ALL {
            self.invalid_statements
                .get_or_create(&Reason {
                    reason: reason.name(),
                })
                .inc_by(0);
        }

        self.count_bundle_entries(0, 0, 0);
    }

    /// Counts one invalid statement under its reason.
    pub(crate) fn count_invalid_statement(&self, reason: InvalidStatement) {
        self.invalid_statements
            .get_or_create(&Reason {
                reason: reason.name(),
            })
            .inc();
    }

    /// Returns the number of invalid statements so far for each reason that has occurred.
    pub fn invalid_statement_counts(&self) -> Vec<(&'static str, u64)> {
        let count = |reason| {
            self.invalid_statements
                .get(&Reason { reason })
                .map_or(0, |count| count.get())
        };
        let counts = InvalidStatement::ALL.map(|reason| (reason.name(), count(reason.name())));
        counts.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    /// Counts the entries of an imported bundle by outcome.
    pub(crate) fn count_bundle_entries(&self, new: u64, duplicates: u64, rejected: u64) {
        for (outcome, count) in [("new", new), ("held", duplicates), ("refused", rejected)] {
            self.bundle_entries
                .get_or_create(&Outcome { outcome })
                .inc_by(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use vatra_replica::Reject;

    use super::*;

    /// Prefixes of documented metrics that this test does not cover, such as those of the transport and the API.
    const EXCLUDED_PREFIXES: [&str; 10] = [
        "vatra_backup_",
        "vatra_mesh_",
        "vatra_link_transport",
        "vatra_api_",
        "vatra_behind_",
        "vatra_maintenance_",
        "vatra_member_",
        "vatra_finding",
        "vatra_build",
        "process_",
    ];

    #[test]
    fn known_label_values_are_initialised_to_zero() {
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);
        metrics.core.count_rejection(&Reject::OtherFederation);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .expect("writing to a string succeeds");

        for line in [
            r#"vatra_rejects_total{reason="other_federation"} 1"#,
            r#"vatra_rejects_total{reason="full"} 0"#,
            r#"vatra_changes_suppressed_total{reason="panicked"} 0"#,
            r#"vatra_bundle_entries_total{outcome="refused"} 0"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }

        let counted: Vec<_> = metrics
            .core
            .rejection_counts()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect();
        assert_eq!(counted, [("other_federation", 1)]);
    }

    #[test]
    fn documented_metrics_are_registered() {
        let manual = include_str!("../../../../docs/reference/metrics.md");
        let mut registry = Registry::default();
        let metrics = Metrics::register(&mut registry);

        // Series with a member label only exist once a value has been set.
        for family in [&metrics.quota_used, &metrics.quota_node_used] {
            family
                .get_or_create(&Member {
                    member: "UA".into(),
                })
                .set(0);
        }

        metrics
            .core
            .projector
            .set_suppression_counts([("UA".parse().expect("member code is valid"), 1)].into());

        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry)
            .expect("writing to a string succeeds");

        let rows = manual.lines().filter(|line| line.starts_with("| `vatra_"));
        let names = rows.flat_map(|row| {
            row.split('|')
                .nth(1)
                .unwrap_or_default()
                .split('`')
                .skip(1)
                .step_by(2)
        });
        let ours: Vec<&str> = names
            .filter(|name| {
                EXCLUDED_PREFIXES
                    .iter()
                    .all(|other| !name.starts_with(other))
            })
            .collect();
        assert!(ours.len() > 20, "{ours:?}");

        for name in ours {
            let name = name
                .split('{')
                .next()
                .unwrap_or_default()
                .trim_end_matches("_total");
            assert!(
                text.contains(&format!("# TYPE {name} ")),
                "{name} is documented but not registered"
            );
        }
    }
}
