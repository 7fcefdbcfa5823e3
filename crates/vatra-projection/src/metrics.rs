//! What working out changes comes to, counted.

use std::collections::BTreeMap;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use vatra_model::MemberCode;

use crate::quarantine::Reason;

/// Why a change has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByReason {
    reason: &'static str,
}

/// Whose changes have none.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ByMember {
    member: String,
}

/// Counters of a projector; clones count together.
#[derive(Clone, Debug, Default)]
pub struct ProjectorMetrics {
    /// Entries that took longer to work out than one may.
    pub slow_entries: Counter,
    /// Changes that have no effect, by reason.
    pub quarantined: Family<ByReason, Counter>,
    /// Changes of each member that have no effect, those of before this start too.
    pub quarantine: Family<ByMember, Gauge>,
    /// Changes that wait for their record's repair.
    pub deferred: Counter,
    /// Changes of a newer version than this node.
    pub newer: Counter,
    /// Changes that a revocation took back after readers were told of them.
    pub retracted: Counter,
    /// Panics caught; any is a fault.
    pub panics: Counter,
}

impl ProjectorMetrics {
    /// Names the counters in a registry. Those of a fixed set of labels are there from the start, with 0: a rise from
    /// nothing is no rise to whoever reads the numbers.
    pub fn register(&self, registry: &mut Registry) {
        for reason in Reason::ALL {
            self.quarantined.get_or_create(&ByReason { reason: reason.name() }).inc_by(0);
        }
        registry.register("vatra_entries_slow", "Entries that were slow to apply", self.slow_entries.clone());
        registry.register("vatra_changes_quarantined", "Changes quarantined, by reason", self.quarantined.clone());
        registry.register("vatra_quarantine", "Changes in quarantine, by member", self.quarantine.clone());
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
        registry.register("vatra_changes_retracted", "Changes retracted by key revocations", self.retracted.clone());
        registry.register("vatra_panics", "Panics caught", self.panics.clone());
    }

    /// Shows how many changes of each member have no effect.
    pub fn set_quarantine_counts(&self, by_member: BTreeMap<MemberCode, u64>) {
        for (member, count) in by_member {
            let label = ByMember { member: member.to_string() };
            self.quarantine.get_or_create(&label).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Counts a change without effect.
    pub fn count_quarantined(&self, reason: Reason) {
        self.quarantined.get_or_create(&ByReason { reason: reason.name() }).inc();
    }
}
