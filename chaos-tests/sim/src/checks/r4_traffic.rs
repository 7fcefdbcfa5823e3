//! R4: traffic amplification and idle traffic.
//!
//! In a healthy mesh, each node receives an alert about once, at little more than the alert's size. It may receive a
//! flash alert once more, by a second route. An idle metered link carries almost no traffic.

use vatra_replica::Cost;

use crate::tally::Tally;
use crate::world::World;

/// Maximum average number of copies of an entry per node that needed it.
pub const COPIES_MAX: f64 = 1.5;
/// Maximum bytes of entry frames per byte of delivered entries.
pub const BYTES_MAX: f64 = 1.5;
/// Maximum traffic on an idle metered link in bit/s, both directions combined. Transport keep-alives are not simulated.
pub const IDLE_BITS_MAX: f64 = 1_000.0;
/// Minimum number of deliveries for an interval to be checked.
const DELIVERIES_MIN: u64 = 10;

/// Traffic amplification during a fault-free interval.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Amplification {
    /// Entries delivered to a node that did not have them yet.
    pub deliveries: u64,
    /// Copies transmitted per delivery, without the second copies of flash entries.
    pub copies: f64,
    /// Bytes of entry frames per delivered byte, without the second copies of flash entries.
    pub bytes: f64,
}

/// Computes the amplification between two snapshots of the counters. Returns `None` if there were too few deliveries.
#[must_use]
pub fn amplification(before: &Tally, after: &Tally) -> Option<Amplification> {
    let deliveries = after.deliveries - before.deliveries;
    let framed = |tally: &Tally| tally.frame_bytes - tally.control_bytes;
    let framed = framed(after) - framed(before);
    let needed = after.delivered_bytes - before.delivered_bytes;
    let copies = after.copies - before.copies;

    // Only copies that were really received are excused, and no more than one for each delivery.
    let flash = after.flash_deliveries - before.flash_deliveries;
    let flash_bytes = after.flash_delivered_bytes - before.flash_delivered_bytes;
    let flash_copies = after.flash_copies - before.flash_copies;
    let second_copies = flash_copies.saturating_sub(flash).min(flash);
    let second_bytes = second_copies * flash_bytes / flash.max(1);

    (deliveries >= DELIVERIES_MIN).then(|| Amplification {
        deliveries,
        copies: (copies - second_copies) as f64 / deliveries as f64,
        bytes: framed.saturating_sub(second_bytes) as f64 / needed.max(1) as f64,
    })
}

/// Reports excessive amplification between two snapshots of the counters.
#[must_use]
pub fn check(before: &Tally, after: &Tally) -> Vec<String> {
    let Some(measured) = amplification(before, after) else {
        return Vec::new();
    };

    let mut violations = Vec::new();
    if measured.copies > COPIES_MAX {
        violations.push(format!(
            "{:.2} copies were transmitted per delivery (R4)",
            measured.copies
        ));
    }

    if measured.bytes > BYTES_MAX {
        violations.push(format!(
            "{:.2} bytes were transmitted per delivered byte (R4)",
            measured.bytes
        ));
    }

    violations
}

/// Returns the ends of each connected metered link, and the bytes that it has carried in both directions.
#[must_use]
pub fn metered(world: &World) -> Vec<(usize, usize, u64)> {
    let mut links = Vec::new();
    for (a, b) in world.links.pairs() {
        let Some(link) = world.links.get(a, b) else {
            continue;
        };
        let is_up = world.is_up(a, b) && world.is_up(b, a);
        if is_up && link.cost.unwrap_or(world.setup.cost) == Cost::Metered {
            links.push((a, b, link.pipes.iter().map(|pipe| pipe.counts.bytes).sum()));
        }
    }

    links
}

/// Checks the metered links after an idle interval of `seconds`. `before` is the result of [`metered`] at its start.
///
/// Returns the bit rate of the busiest link, and a violation for each link above [`IDLE_BITS_MAX`].
#[must_use]
pub fn check_idle(
    world: &World,
    before: &[(usize, usize, u64)],
    seconds: f64,
) -> (Option<f64>, Vec<String>) {
    let mut violations = Vec::new();
    let mut peak: Option<f64> = None;
    for (a, b, after) in metered(world) {
        let Some((_, _, bytes)) = before.iter().find(|(from, to, _)| (*from, *to) == (a, b)) else {
            continue;
        };
        let bits = (after - bytes) as f64 * 8.0 / seconds;
        peak = Some(peak.map_or(bits, |peak| peak.max(bits)));

        if bits > IDLE_BITS_MAX {
            violations.push(format!(
                "{bits:.0} bit/s on the idle metered link between node {a} and node {b} (R4)"
            ));
        }
    }

    (peak, violations)
}
