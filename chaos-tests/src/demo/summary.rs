//! The summary printed at the end of a successful demo.

use std::time::Duration;

use super::{format_duration, short_digest};

/// Measurements of a demo run in which all checks passed.
pub(super) struct Summary {
    /// Time from the cut until UA reported all links as down.
    pub(super) detected_by_ua: Duration,
    /// Time from the cut until LT and PL reported their links to UA as down.
    pub(super) detected_by_others: Duration,
    /// Number of alerts that UA, LT and PL published during the partition.
    pub(super) published_during_partition: [usize; 3],
    /// Maximum acknowledgement latency during the partition.
    pub(super) slowest_publish: Duration,
    /// Time from the heal until UA's links were up.
    pub(super) reconnected: Duration,
    /// Time from the heal until all digests were equal.
    pub(super) converged: Duration,
    /// Bytes sent on all links between the heal and convergence.
    pub(super) wire_bytes: u64,
    /// Number of deliveries outstanding at the heal, counted per alert and node.
    pub(super) missing: u64,
    /// Number of alerts stored on every node.
    pub(super) alerts: u64,
    /// The digest that all nodes report.
    pub(super) digest: String,
}

impl Summary {
    pub(super) fn print(&self) {
        let [ua, lt, pl] = self.published_during_partition;
        let per_missing = self.wire_bytes / self.missing.max(1);
        println!(
            "\nResult: PASS. All nodes stayed available during the partition, no alert was lost, and all three \
             converged.\n"
        );

        for (label, figure) in [
            (
                "partition detected by UA",
                format_duration(self.detected_by_ua),
            ),
            (
                "partition detected by LT and PL",
                format_duration(self.detected_by_others),
            ),
            (
                "alerts published during partition",
                format!("UA {ua}, LT {lt}, PL {pl}"),
            ),
            (
                "maximum publish latency in partition",
                format_duration(self.slowest_publish),
            ),
            (
                "time to reconnect after heal",
                format_duration(self.reconnected),
            ),
            (
                "time to converge after heal",
                format_duration(self.converged),
            ),
            (
                "bytes sent per missing alert",
                format!("{per_missing} ({} deliveries outstanding)", self.missing),
            ),
            ("alerts on every node", self.alerts.to_string()),
            (
                "digest on every node",
                format!("{}…", short_digest(&self.digest)),
            ),
        ] {
            println!("  {label:<37} {figure}");
        }
    }
}
