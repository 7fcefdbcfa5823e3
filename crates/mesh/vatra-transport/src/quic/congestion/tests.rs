//! Simulation of greedy senders on a bottleneck with a given bandwidth, RTT, queue size and loss rate.

use std::collections::BinaryHeap;

use super::*;

const MTU: u64 = 1200;

struct Bottleneck {
    bytes_per_second: f64,
    round_trip: Duration,
    queue_bytes: f64,
    /// One in this many packets is lost at random. 0 disables random loss.
    lost_one_in: u64,
}

/// Measurements from the second half of a simulation.
#[derive(Debug)]
struct Outcome {
    /// Delivered bytes as a fraction of the bottleneck's capacity.
    utilisation: f64,
    queued_max: Duration,
    /// Each sender's fraction of the delivered bytes.
    shares: Vec<f64>,
}

/// Simulates `senders` for `seconds`. `change` may modify the bottleneck as time passes.
fn run(
    mut bottleneck: Bottleneck,
    senders: usize,
    seconds: u64,
    change: impl Fn(u64, &mut Bottleneck),
) -> Outcome {
    let start = Instant::now();
    let end = start + Duration::from_secs(seconds);
    let mut controllers = vec![BdpController::new(start, MTU as u16); senders];
    let mut in_flight = vec![0; senders];

    // The heap pops the largest item, so order by time remaining: (time until the end, sender, sent, arrived).
    let mut events = BinaryHeap::new();
    let mut now = start;
    let mut free_at = start;
    let mut count = 0_u64;
    let mut arrived = vec![0_u64; senders];
    let mut queued_max = Duration::ZERO;
    while now < end {
        change((now - start).as_secs(), &mut bottleneck);
        for sender in 0..senders {
            while in_flight[sender] + MTU <= controllers[sender].window() {
                in_flight[sender] += MTU;
                count += 1;

                let queue_delay = free_at.saturating_duration_since(now);
                let is_lost = queue_delay.as_secs_f64() * bottleneck.bytes_per_second
                    > bottleneck.queue_bytes
                    || (bottleneck.lost_one_in > 0
                        && ((count * 2_654_435_761) >> 7).is_multiple_of(bottleneck.lost_one_in));
                if !is_lost {
                    free_at = free_at.max(now)
                        + Duration::from_secs_f64(MTU as f64 / bottleneck.bytes_per_second);
                    if now > start + (end - start) / 2 {
                        queued_max = queued_max.max(queue_delay);
                    }
                }

                // A loss is detected shortly after the following packet is acknowledged.
                let feedback_at = free_at.max(now)
                    + bottleneck.round_trip
                    + if is_lost {
                        bottleneck.round_trip / 8
                    } else {
                        Duration::ZERO
                    };
                events.push((
                    end.saturating_duration_since(feedback_at),
                    sender,
                    now,
                    !is_lost,
                ));
            }
        }

        let Some((left, sender, sent, has_arrived)) = events.pop() else {
            break;
        };
        now = end - left;
        in_flight[sender] -= MTU;

        if has_arrived {
            controllers[sender].acknowledged(now, sent, MTU);
            controllers[sender].end_acks(now, false);
            if now > start + (end - start) / 2 {
                arrived[sender] += MTU;
            }
        } else {
            controllers[sender].on_congestion_event(now, sent, false, MTU);
        }
    }

    let total: u64 = arrived.iter().sum();
    let possible = bottleneck.bytes_per_second * seconds as f64 / 2.0;
    let shares = arrived
        .iter()
        .map(|bytes| *bytes as f64 / total as f64)
        .collect();
    Outcome {
        utilisation: total as f64 / possible,
        queued_max,
        shares,
    }
}

fn satellite() -> Bottleneck {
    let round_trip = Duration::from_millis(600);
    Bottleneck {
        bytes_per_second: 32_000.0,
        round_trip,
        queue_bytes: 65_536.0,
        lost_one_in: 66,
    }
}

#[test]
fn satellite_link_is_saturated_with_short_queue() {
    for lost_one_in in [0, 66, 20] {
        let outcome = run(
            Bottleneck {
                lost_one_in,
                ..satellite()
            },
            1,
            240,
            |_, _| {},
        );
        assert!(
            outcome.utilisation > 0.9,
            "one in {lost_one_in} lost: {outcome:?}"
        );
        assert!(
            outcome.queued_max < Duration::from_millis(500),
            "one in {lost_one_in} lost: {outcome:?}"
        );
    }
}

#[test]
fn two_senders_share_bottleneck() {
    let outcome = run(satellite(), 2, 240, |_, _| {});
    assert!(
        outcome.utilisation > 0.9 && outcome.shares.iter().all(|share| *share > 0.1),
        "{outcome:?}"
    );
    assert!(
        outcome.queued_max < Duration::from_millis(1_200),
        "{outcome:?}"
    );
}

#[test]
#[ignore = "slow"]
fn fast_links_are_saturated() {
    for (megabytes, milliseconds) in [(1.25, 600), (12.5, 40), (125.0, 1)] {
        let bottleneck = Bottleneck {
            bytes_per_second: megabytes * 1e6,
            round_trip: Duration::from_millis(milliseconds),
            queue_bytes: 1e6,
            lost_one_in: 100,
        };

        let outcome = run(
            bottleneck,
            1,
            if milliseconds == 1 { 4 } else { 60 },
            |_, _| {},
        );
        assert!(
            outcome.utilisation > 0.85,
            "{megabytes} MB/s, {milliseconds} ms: {outcome:?}"
        );
    }
}

#[test]
fn controller_adapts_to_rtt_and_bandwidth_changes() {
    let longer = run(satellite(), 1, 240, |second, bottleneck| {
        bottleneck.round_trip = Duration::from_millis(if second < 60 { 100 } else { 600 });
    });
    assert!(
        longer.utilisation > 0.85 && longer.queued_max < Duration::from_millis(700),
        "longer: {longer:?}"
    );

    let faster = run(satellite(), 1, 240, |second, bottleneck| {
        bottleneck.bytes_per_second = if second < 60 { 32_000.0 } else { 320_000.0 };
    });
    assert!(faster.utilisation > 0.85, "faster: {faster:?}");
}

#[test]
fn throughput_stays_high_with_shallow_queue() {
    let outcome = run(
        Bottleneck {
            queue_bytes: 3_000.0,
            lost_one_in: 0,
            ..satellite()
        },
        1,
        240,
        |_, _| {},
    );
    assert!(outcome.utilisation > 0.8, "{outcome:?}");
}

#[test]
fn app_limited_sender_keeps_initial_window() {
    let start = Instant::now();
    let mut controller = BdpController::new(start, MTU as u16);
    for second in 1..=600 {
        let now = start + Duration::from_secs(second);
        controller.acknowledged(now, now - Duration::from_millis(600), 60 + second % 50);
        controller.end_acks(now, true);
        assert!(
            controller.window() >= INITIAL_WINDOW_PACKETS * MTU,
            "after {second} s: {controller:?}"
        );
    }
}

#[test]
fn stale_rate_samples_expire() {
    let start = Instant::now();
    let mut controller = BdpController::new(start, MTU as u16);
    let mut send = |from_ms: u64, bytes: u64, is_app_limited: bool| {
        for step in 0..40 {
            let now = start + Duration::from_millis(from_ms + 10 * step);
            controller.acknowledged(now, now - Duration::from_millis(9), bytes);
            controller.end_acks(now, is_app_limited);
        }
        controller.window()
    };
    assert!(send(10, 100_000, false) > 300_000, "10 MB/s");
    assert!(
        send(20_000, 100, true) > 300_000,
        "the rate estimate must still be valid"
    );
    assert!(send(60_000, 100, true) < 20_000);
}

#[test]
fn probe_exceeds_a_full_window_by_one_packet() {
    let now = Instant::now();
    let mut controller = BdpController::new(now, MTU as u16);
    let in_flight = 2 * controller.window();
    assert!(!controller.is_blocked(now + BLOCKED_AFTER));

    controller.on_sent(now, in_flight, 0);
    assert!(!controller.is_blocked(now));
    assert!(controller.is_blocked(now + BLOCKED_AFTER));

    controller.phase.is_probing.store(true, Ordering::Relaxed);
    assert_eq!(Controller::window(&controller), in_flight + MTU + 1);

    controller.on_sent(now, MTU, 1);
    assert!(Controller::window(&controller) < in_flight);
}
