//! The Prometheus metrics that the core updates.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use vatra_projection::metrics::ProjectorMetrics;
use vatra_replica::Reject;

/// Label set for the reason of a rejection.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Reason {
    reason: &'static str,
}

/// The metrics of a core. Call [`CoreMetrics::register`] to export them.
#[derive(Default)]
pub struct CoreMetrics {
    /// The metrics of the core's projector.
    pub projector: ProjectorMetrics,
    /// Entries written to the store.
    pub stored: Counter,
    /// Events re-emitted after an entry was repaired.
    pub reemitted: Counter,
    rejects: Family<Reason, Counter>,
}

impl CoreMetrics {
    /// Adds the metrics to `registry`, with their initial values.
    pub fn register(&self, registry: &mut Registry) {
        self.projector.register(registry);
        registry.register(
            "vatra_rejects",
            "Messages and entries from peers that were rejected, by reason",
            self.rejects.clone(),
        );
        registry.register(
            "vatra_entries_stored",
            "Entries written to the store",
            self.stored.clone(),
        );

        registry.register(
            "vatra_events_reemitted",
            "Events re-emitted after an entry was repaired",
            self.reemitted.clone(),
        );

        // Prometheus cannot detect an increase in a series that did not exist before.
        for reason in REJECT_REASONS {
            self.rejects.get_or_create(&Reason { reason }).inc_by(0);
        }
    }

    /// Counts one rejection under its reason.
    pub fn count_rejection(&self, reject: &Reject) {
        let reason = reject_reason(reject);
        debug_assert!(
            REJECT_REASONS.contains(&reason),
            "{reason} is missing from REJECT_REASONS"
        );
        self.rejects.get_or_create(&Reason { reason }).inc();
    }

    /// Returns the number of rejections so far for each reason.
    pub fn rejection_counts(&self) -> Vec<(&'static str, u64)> {
        let count = |reason| {
            self.rejects
                .get(&Reason { reason })
                .map_or(0, |count| count.get())
        };
        REJECT_REASONS
            .map(|reason| (reason, count(reason)))
            .to_vec()
    }
}

/// Every value that [`reject_reason`] can return.
const REJECT_REASONS: [&str; 12] = [
    "version",
    "other_federation",
    "not_admitted",
    "malformed",
    "undescribed_log",
    "bad_entry",
    "not_entitled",
    "fork_proof",
    "quota",
    "full",
    "charter",
    "unexpected",
];

/// Returns the label that identifies a rejection in metrics and API responses.
pub fn reject_reason(reject: &Reject) -> &'static str {
    match reject {
        Reject::Version { .. } | Reject::Newer(_) | Reject::Outdated(_) => "version",
        Reject::OtherFederation => "other_federation",
        Reject::Admit(_) => "not_admitted",
        Reject::Malformed { .. } => "malformed",
        Reject::UndescribedLog(_) => "undescribed_log",
        Reject::Entry { .. } => "bad_entry",
        Reject::NotEntitled { .. } => "not_entitled",
        Reject::Fork { .. } => "fork_proof",
        Reject::Quota(_) => "quota",
        Reject::Full { .. } => "full",
        Reject::Charter(_) => "charter",
        Reject::Unexpected(_) => "unexpected",
    }
}
