//! The range of network conditions in which the simulator's link model is valid.
//!
//! A simulated connection delivers every frame unless its link is cut. Outside this range, a real connection stalls, times
//! out or falls back to TCP, so a simulated verdict would be wrong.

use crate::network::{LANE_BYTES_MAX, MTU_MIN};
use crate::scenario::format::Scenario;
use crate::scenario::format::error::FileError;
use crate::scenario::format::line::{Block, LineChange, Rate};
use crate::scenario::format::quantity::{BitRate, Bytes, Share, Span};
use crate::scenario::format::selector::Links;
use crate::scenario::format::verbs::Action;
use crate::scenario::network::configured_conditions;
use crate::scenario::plan::links_of;
use crate::scenario::simulated::support::{PROCESS_BACKENDS, unsupported_error};

/// Maximum packet loss from all causes. Up to this rate, fewer than one packet in 1,000 needs more retransmissions than the
/// model charges for.
const LOSS_MAX: Share = Share(350_000);
/// Minimum probability that a burst ends. A longer burst amounts to a period with more than [`LOSS_MAX`].
const BURST_END_MIN: Share = Share(50_000);
/// Maximum delay, and maximum jitter. The shortest liveness timeout of a real link is 2.2 seconds.
const DELAY_MAX: Span = Span(2_000_000);
/// Minimum bandwidth, at which a full packet still takes less than [`DELAY_MAX`].
const RATE_MIN: BitRate = BitRate(8_000);
const PACKET_SIZE: Bytes = Bytes(MTU_MIN as u64);
const QUEUE_MAX: Bytes = Bytes(LANE_BYTES_MAX as u64);

/// Checks that the link model is valid for all `[link.*]` tables, uplinks and `set` steps of `scenario`.
pub(super) fn check(scenario: &Scenario) -> Result<(), FileError> {
    for (links, line) in &scenario.links {
        check_conditions(&format!("link.{links}"), line)?;
    }

    for (index, uplink) in scenario.uplinks.iter().enumerate() {
        if uplink.rate < RATE_MIN {
            let key = format!("uplink[{}].rate", index + 1);
            return Err(unsupported_error(
                &key,
                &format!("a rate below {RATE_MIN}"),
                &[],
            ));
        }
    }

    for (index, step) in scenario.steps.iter().enumerate() {
        if let Action::Set { line, .. } = &step.action {
            check_conditions(&format!("step[{}]", index + 1), line)?;
        }
    }

    for (a, b) in links_of(scenario) {
        check_loss(scenario, &a, &b)?;
        check_loss(scenario, &b, &a)?;
    }

    Ok(())
}

/// Checks the limits that apply to single keys of `table`.
fn check_conditions(table: &str, line: &LineChange) -> Result<(), FileError> {
    const NO_TIMEOUT: &str = "slow simulated links do not time out";
    const NO_TCP: &str = "simulated links do not fall back to TCP";

    let (key, feature) = if line.delay.is_some_and(|delay| delay > DELAY_MAX) {
        ("delay", format!("a delay above {DELAY_MAX}: {NO_TIMEOUT}"))
    } else if line.jitter.is_some_and(|jitter| jitter > DELAY_MAX) {
        ("jitter", format!("jitter above {DELAY_MAX}: {NO_TIMEOUT}"))
    } else if matches!(line.rate, Some(Rate::Limited(rate)) if rate < RATE_MIN) {
        ("rate", format!("a rate below {RATE_MIN}: {NO_TIMEOUT}"))
    } else if line.burst_end.is_some_and(|end| end < BURST_END_MIN) {
        (
            "burst_end",
            format!("long bursts: the minimum is {BURST_END_MIN}"),
        )
    } else if line
        .queue
        .is_some_and(|queue| !(PACKET_SIZE..=QUEUE_MAX).contains(&queue))
    {
        (
            "queue",
            format!("a queue below {PACKET_SIZE} or above {QUEUE_MAX}"),
        )
    } else if line.mtu.is_some_and(|mtu| mtu < PACKET_SIZE) {
        ("mtu", format!("an MTU below {PACKET_SIZE}: {NO_TCP}"))
    } else if line.block == Some(Block::Udp) {
        ("block", format!("blocking UDP: {NO_TCP}"))
    } else {
        return Ok(());
    };

    Err(unsupported_error(
        &format!("{table}.{key}"),
        &feature,
        PROCESS_BACKENDS,
    ))
}

/// Checks the packet loss of one direction. The seed decides which steps overlap, so this assumes that all of them do.
fn check_loss(scenario: &Scenario, from: &str, to: &str) -> Result<(), FileError> {
    let error = |key: &str| {
        let feature = format!(
            "more than {LOSS_MAX} packet loss on {from}->{to}, from its highest loss, corrupt and burst together: \
             use a \"cut\" step to block a link"
        );
        unsupported_error(key, &feature, PROCESS_BACKENDS)
    };

    let mut worst = configured_conditions(scenario, from, to);
    if total_loss(&worst) > LOSS_MAX {
        return Err(error("link"));
    }

    for (index, step) in scenario.steps.iter().enumerate() {
        let Action::Set { link, line } = &step.action else {
            continue;
        };
        if *link != Links::Random && !link.matches(from, to) {
            continue;
        }

        worst.loss = worst.loss.max(line.loss);
        worst.corrupt = worst.corrupt.max(line.corrupt);
        worst.burst = worst.burst.max(line.burst);
        if let Some(end) = line.burst_end {
            worst.burst_end = Some(end.min(worst.burst_end.unwrap_or(LineChange::BURST_END)));
        }

        if total_loss(&worst) > LOSS_MAX {
            return Err(error(&format!("step[{}]", index + 1)));
        }
    }

    Ok(())
}

/// Returns the average fraction of packets that are lost or corrupted.
fn total_loss(line: &LineChange) -> Share {
    let burst_start = line.burst.unwrap_or_default().0;
    let burst_end = line.burst_end.unwrap_or(LineChange::BURST_END).0;
    let burst_loss = Share(LineChange::BURST_LOSS.0 * burst_start / (burst_start + burst_end));

    let all = Share::MAX.0;
    let mut delivered = all;
    for lost in [
        line.loss.unwrap_or_default(),
        line.corrupt.unwrap_or_default(),
        burst_loss,
    ] {
        delivered = delivered * (all - lost.0) / all;
    }

    Share(all - delivered)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_supported(tables: &str) -> bool {
        let text = format!("schema = 1\nname = 'x'\nduration = '9s'\nmesh.nodes = 3\n{tables}");
        let scenario = Scenario::read("x", &text).expect("the scenario is valid");
        check(&scenario).is_ok()
    }

    fn set(link: &str, setting: &str) -> String {
        format!("[[step]]\nat = '1s'\ndo = 'set'\nlink = '{link}'\n{setting}\n")
    }

    #[test]
    fn conditions_beyond_each_limit_are_rejected() {
        for (key, limit, beyond) in [
            ("loss", "35%", "350001ppm"),
            ("corrupt", "35%", "350001ppm"),
            ("burst", "28%", "29%"),
            ("burst_end", "5%", "49999ppm"),
            ("delay", "2s", "2001ms"),
            ("jitter", "2s", "2001ms"),
            ("rate", "8kbit", "7999bit"),
            ("queue", "1200B", "1199B"),
            ("queue", "4MiB", "4MiB1B"),
            ("mtu", "1200B", "1199B"),
            ("block", "tcp", "udp"),
        ] {
            for (value, expected) in [(limit, true), (beyond, false)] {
                let setting = format!("{key} = '{value}'");
                for tables in [
                    format!("[link.default]\n{setting}"),
                    set("n2->n1", &setting),
                    set("random", &setting),
                ] {
                    assert_eq!(is_supported(&tables), expected, "{tables}");
                }
            }
        }
    }

    #[test]
    fn causes_of_loss_add_up_within_one_direction() {
        let loss = set("n1->n2", "loss = '30%'");
        for (other, expected) in [
            ("[link.default]\ncorrupt = '30%'".to_owned(), false),
            (set("n1->n2", "corrupt = '30%'"), false),
            (set("n2->n1", "corrupt = '30%'"), true),
            (set("n1->n2", "loss = '20%'"), true),
        ] {
            assert_eq!(is_supported(&format!("{loss}{other}")), expected, "{other}");
        }
    }
}
