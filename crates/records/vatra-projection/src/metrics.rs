//! Prometheus metrics of the projector.

use std::collections::BTreeMap;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use vatra_protocol::MemberCode;

use crate::suppression::Reason;

/// Label set: the reason a change was suppressed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByReason {
    reason: &'static str,
}

/// Label set: the member whose changes were suppressed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByMember {
    member: String,
}

/// The metrics of a projector. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct ProjectorMetrics {
    /// Changes suppressed since startup, by reason.
    pub suppressed: Family<ByReason, Counter>,
    /// Suppressed changes, by member, including those from before startup.
    pub suppressions: Family<ByMember, Gauge>,
    /// Changes deferred until their record is repaired.
    pub deferred: Counter,
    /// Changes in a format newer than this node supports.
    pub newer: Counter,
    /// Changes retracted after subscribers were notified of them.
    pub retracted: Counter,
    /// Panics caught. Every panic is a bug.
    pub panics: Counter,
}

impl ProjectorMetrics {
    /// Registers the metrics with `registry`.
    ///
    /// Counters with a fixed label set are initialised to 0, because a monitoring system cannot detect an increase in a
    /// series that did not exist before.
    pub fn register(&self, registry: &mut Registry) {
        for reason in Reason::ALL {
            self.suppressed
                .get_or_create(&ByReason {
                    reason: reason.name(),
                })
                .inc_by(0);
        }

        registry.register(
            "vatra_changes_suppressed",
            "Changes suppressed, by reason",
            self.suppressed.clone(),
        );

        registry.register(
            "vatra_suppressions",
            "Suppressed changes in the store, by member",
            self.suppressions.clone(),
        );
        registry.register(
            "vatra_changes_deferred",
            "Changes deferred until their record is repaired",
            self.deferred.clone(),
        );

        registry.register(
            "vatra_changes_newer",
            "Changes in a format newer than this node supports",
            self.newer.clone(),
        );
        registry.register(
            "vatra_changes_retracted",
            "Changes retracted by key revocations",
            self.retracted.clone(),
        );
        registry.register("vatra_panics", "Panics caught", self.panics.clone());
    }

    /// Sets the suppression gauge of each member.
    pub fn set_suppression_counts(&self, by_member: BTreeMap<MemberCode, u64>) {
        for (member, count) in by_member {
            let label = ByMember {
                member: member.to_string(),
            };
            self.suppressions
                .get_or_create(&label)
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Counts one suppressed change.
    pub fn count_suppressed(&self, reason: Reason) {
        self.suppressed
            .get_or_create(&ByReason {
                reason: reason.name(),
            })
            .inc();
    }
}
