//! What the demo found, in a few plain lines.

use std::time::Duration;

use super::{format_duration, short_digest};

/// The measured times of one demo in which everything was as promised.
pub(super) struct Summary {
    /// From the cut until UA showed no link.
    pub(super) detected_by_ua: Duration,
    /// From the cut until LT and PL showed UA as gone.
    pub(super) detected_by_others: Duration,
    /// Alerts that each member wrote while UA was cut off.
    pub(super) published_during_partition: [usize; 3],
    /// The slowest acknowledgement in that time.
    pub(super) slowest_publish: Duration,
    /// From the heal until UA's links were up.
    pub(super) reconnected: Duration,
    /// From the heal until all digests were equal.
    pub(super) converged: Duration,
    /// Bytes that all links sent from the heal until then.
    pub(super) wire_bytes: u64,
    /// Alerts times nodes that lacked them at the heal.
    pub(super) missing: u64,
    /// Alerts that every node holds.
    pub(super) alerts: u64,
    /// The digest that every node shows.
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
            ("partition detected by UA", format_duration(self.detected_by_ua)),
            ("partition detected by LT and PL", format_duration(self.detected_by_others)),
            ("alerts published during partition", format!("UA {ua}, LT {lt}, PL {pl}")),
            ("maximum publish latency in partition", format_duration(self.slowest_publish)),
            ("time to reconnect after heal", format_duration(self.reconnected)),
            ("time to converge after heal", format_duration(self.converged)),
            ("bytes sent per missing alert", format!("{per_missing} ({} deliveries outstanding)", self.missing)),
            ("alerts on every node", self.alerts.to_string()),
            ("digest on every node", format!("{}…", short_digest(&self.digest))),
        ] {
            println!("  {label:<37} {figure}");
        }
    }
}
