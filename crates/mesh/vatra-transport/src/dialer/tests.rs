//! Tests of the dialer with a simulated clock.

use std::collections::BTreeSet;

use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn key(n: u8) -> NodeKey {
    NodeKey([n; 32])
}

fn address(port: u16) -> DialAddress {
    std::net::SocketAddr::from(([127, 0, 0, 1], port)).into()
}

/// The dialer of node 0 with a simulated clock. Every attempt ends with `outcome` after `attempt_duration`.
struct World {
    start: Instant,
    now: Instant,
    dialer: Dialer,
    attempt_duration: Duration,
    outcome: Outcome,
    in_flight: Vec<(Instant, NodeKey)>,
    /// All attempts so far.
    attempts: Vec<Attempt>,
}

impl World {
    fn new(peers: u8, in_flight_max: usize) -> World {
        let start = Instant::now();
        let mut dialer = Dialer::new(key(0), in_flight_max, 7);
        let plan = (1..=peers)
            .map(|n| {
                (
                    Destination::Node(key(n)),
                    vec![address(1_000 + u16::from(n))],
                )
            })
            .collect();
        dialer.set_targets(start, plan, &BTreeMap::new());

        World {
            start,
            now: start,
            dialer,
            attempt_duration: 1_900 * MS,
            outcome: Outcome::Failed,
            in_flight: Vec::new(),
            attempts: Vec::new(),
        }
    }

    /// Advances the clock in small steps. Returns the time since the start and the peer of each attempt.
    fn advance(&mut self, time: Duration) -> Vec<(Duration, NodeKey)> {
        let until = self.now + time;
        let mut dialled = Vec::new();
        while self.now < until {
            let (ended, going): (Vec<_>, Vec<_>) =
                self.in_flight.iter().partition(|(at, _)| *at <= self.now);
            self.in_flight = going;
            for (_, node) in ended.iter() {
                self.dialer
                    .attempt_ended(&Destination::Node(*node), self.outcome);
            }

            for attempt in self.dialer.due(self.now) {
                let Destination::Node(node) = attempt.to else {
                    panic!("all destinations should have a key")
                };
                dialled.push((self.now - self.start, node));
                self.in_flight
                    .push((self.now + self.attempt_duration, node));
                self.attempts.push(attempt);
            }

            self.now += 5 * MS;
        }

        dialled
    }

    fn gaps(dialled: &[(Duration, NodeKey)]) -> Vec<Duration> {
        dialled
            .windows(2)
            .map(|pair| pair[1].0 - pair[0].0)
            .collect()
    }
}

#[test]
fn dial_schedule_is_quick_then_steady_then_backs_off() {
    let mut world = World::new(1, 8);
    let dialled = world.advance(300 * SECOND);
    assert!(dialled[0].0 <= START_JITTER, "{:?}", dialled[0]);

    let gaps = World::gaps(&dialled);
    assert!(
        gaps[..2]
            .iter()
            .all(|gap| gap.abs_diff(400 * MS) <= 10 * MS),
        "{:?}",
        &gaps[..2]
    );
    assert!(
        gaps[2..24]
            .iter()
            .all(|gap| gap.abs_diff(SECOND) <= 260 * MS),
        "{:?}",
        &gaps[2..24]
    );
    assert!(
        gaps[2..24]
            .windows(2)
            .any(|pair| pair[0].abs_diff(pair[1]) > 20 * MS),
        "no jitter: {:?}",
        &gaps[2..24]
    );

    let late = &gaps[gaps.len() - 20..];
    assert!(
        late.iter()
            .all(|gap| (4 * SECOND..=5 * SECOND + 10 * MS).contains(gap)),
        "{late:?}"
    );
}

#[test]
fn connected_peer_is_not_dialled_and_link_loss_resets_backoff() {
    let mut world = World::new(1, 8);
    world.advance(120 * SECOND);
    world.dialer.connected(key(1));
    assert_eq!(world.advance(60 * SECOND), []);

    world.dialer.disconnected(world.now, key(1), true);
    let lost_at = world.now - world.start;
    let dialled = world.advance(SECOND);
    assert_eq!(dialled.len(), 3, "{dialled:?}");
    assert!(dialled[0].0 - lost_at <= START_JITTER + 5 * MS);
}

#[test]
fn rejecting_peer_does_not_reset_backoff() {
    let mut world = World::new(1, 8);
    let mut dialled = 0;
    for _ in 0..120 {
        let attempts = world.advance(SECOND);
        for (_, node) in &attempts {
            world.dialer.connected(*node);
            world.dialer.disconnected(world.now, *node, false);
        }
        dialled += attempts.len();
    }

    assert!((40..=60).contains(&dialled), "{dialled}");
}

#[test]
fn reset_backoff_affects_only_old_schedules() {
    let mut world = World::new(1, 8);
    world.advance(120 * SECOND);
    world.dialer.reset_backoff(world.now);
    assert_eq!(world.advance(SECOND).len(), 3);

    world.dialer.reset_backoff(world.now);
    assert_eq!(
        world.advance(1_100 * MS).len(),
        1,
        "a schedule that is one second old must not restart"
    );
}

/// Advances the clock by `time` and returns the peak number of attempts in flight.
fn peak_in_flight(world: &mut World, time: Duration) -> usize {
    let until = world.now + time;
    let mut peak = 0;
    while world.now < until {
        world.advance(10 * MS);
        peak = peak.max(world.in_flight.len());
    }
    peak
}

#[test]
fn concurrency_limit_adapts_to_outcomes() {
    let mut world = World::new(60, 20);
    let mut peak_after = |outcome| {
        world.outcome = outcome;
        let mut peak = 0;
        for _ in 0..4 {
            // Losing a link exempts the peer from the budget, which would otherwise limit the attempts.
            for n in 1..=60 {
                world.dialer.disconnected(world.now, key(n), true);
            }
            peak = peak_in_flight(&mut world, 8 * SECOND);
        }

        peak
    };

    assert_eq!(
        peak_after(Outcome::Failed),
        IN_FLIGHT_START,
        "silent peers must not change the limit"
    );
    assert_eq!(
        peak_after(Outcome::TimedOut),
        IN_FLIGHT_MIN,
        "timeouts must reduce the limit to its minimum"
    );
    assert_eq!(
        peak_after(Outcome::Connected),
        20,
        "the limit must not exceed its maximum"
    );
}

#[test]
#[ignore = "slow"]
fn silent_peers_share_byte_budget_fairly() {
    for peers in [11, 59] {
        let mut world = World::new(peers, 64);
        world.advance(60 * SECOND);
        world.attempts.clear();

        let dialled = world.advance(600 * SECOND);
        let bytes: u32 = world
            .attempts
            .iter()
            .map(|attempt| attempt.effort.cost_bytes(&attempt.addresses))
            .sum();
        assert!(
            bytes <= 611 * BUDGET_BYTES_PER_SECOND,
            "{peers} peers: {bytes} bytes"
        );
        assert_eq!(
            world
                .attempts
                .iter()
                .filter(|attempt| attempt.effort.skips_probe)
                .count(),
            5
        );

        let share = dialled.len() / usize::from(peers);
        let counts = Vec::from_iter(
            (1..=peers).map(|n| dialled.iter().filter(|(_, node)| *node == key(n)).count()),
        );
        assert!(
            share >= 20
                && counts
                    .iter()
                    .all(|count| count.abs_diff(share) <= share / 5),
            "{counts:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn lost_link_is_redialled_on_all_routes_although_budget_is_spent() {
    let mut world = World::new(59, 64);
    world.dialer.connected(key(1));
    world.advance(120 * SECOND);
    world.dialer.disconnected(world.now, key(1), true);
    world.attempts.clear();
    world.advance(6 * SECOND);

    let efforts = world
        .attempts
        .iter()
        .filter(|attempt| attempt.to == Destination::Node(key(1)));
    let sources = Vec::from_iter(
        efforts.map(|attempt| (attempt.effort.udp_local_end, attempt.effort.tcp_local_end)),
    );
    let default = (None, Some(0));
    assert_eq!(
        sources[..6],
        [
            default,
            default,
            default,
            (Some(0), Some(0)),
            (Some(1), Some(1)),
            (Some(2), Some(0))
        ]
    );
}

#[test]
fn handshake_timeout_grows_and_attempts_stop_overlapping() {
    let mut world = World::new(1, 64);
    world.outcome = Outcome::TimedOut;
    world.attempt_duration = 300 * MS;
    world.advance(3 * SECOND);

    let timeouts = Vec::from_iter(
        world
            .attempts
            .iter()
            .map(|attempt| attempt.effort.handshake_timeout.as_secs()),
    );
    assert_eq!(timeouts[..4], [4, 8, 16, 16]);

    world.attempt_duration = 16 * SECOND;
    assert_eq!(peak_in_flight(&mut world, 60 * SECOND), 1);
}

#[test]
fn every_peer_is_dialled_under_low_concurrency_limit() {
    let mut world = World::new(20, 3);
    assert_eq!(peak_in_flight(&mut world, SECOND), 3);

    let reached: BTreeSet<NodeKey> = world
        .advance(30 * SECOND)
        .into_iter()
        .map(|(_, node)| node)
        .collect();
    assert_eq!(reached.len(), 20);
}

#[test]
fn overlapping_attempts_leave_capacity_for_other_peers() {
    let mut world = World::new(12, 64);
    let dialled = world.advance(900 * MS);
    let peers: BTreeSet<NodeKey> = dialled.iter().map(|(_, node)| *node).collect();
    assert_eq!(
        dialled.len(),
        12,
        "attempts must not overlap once half of the limit is used"
    );
    assert_eq!(
        peers.len(),
        12,
        "attempts must not overlap once half of the limit is used"
    );
}

#[test]
fn larger_key_starts_half_interval_later() {
    let mut world = World::new(1, 8);
    world.dialer.own = key(2);
    let plan = BTreeMap::from([(Destination::Node(key(1)), vec![address(9)])]);
    world
        .dialer
        .set_targets(world.now, BTreeMap::new(), &BTreeMap::new());
    world.dialer.set_targets(world.now, plan, &BTreeMap::new());
    let dialled = world.advance(SECOND);
    assert!((200 * MS..=260 * MS).contains(&dialled[0].0), "{dialled:?}");
}

#[test]
fn concurrent_attempts_per_peer_are_limited() {
    let mut world = World::new(1, 64);
    world.attempt_duration = 60 * SECOND;
    assert_eq!(world.advance(30 * SECOND).len(), ATTEMPTS_PER_PEER_MAX);
}

#[test]
fn removed_targets_are_not_dialled_but_their_attempts_are_counted() {
    let mut world = World::new(2, 8);
    world.advance(100 * MS);
    assert_eq!(world.dialer.in_flight, 2);

    let plan = BTreeMap::from([(Destination::Node(key(1)), vec![address(9)])]);
    world.dialer.set_targets(world.now, plan, &BTreeMap::new());
    let dialled = world.advance(10 * SECOND);
    assert!(
        dialled.iter().all(|(_, node)| *node == key(1)),
        "{dialled:?}"
    );

    world
        .dialer
        .set_targets(world.now, BTreeMap::new(), &BTreeMap::new());
    assert_eq!(world.advance(10 * SECOND), []);
    assert_eq!(world.dialer.in_flight, 0);
    assert_eq!(world.dialer.orphans.len(), 0);
    assert_eq!(world.dialer.deadline(), None);
}

#[test]
fn already_connected_target_is_not_dialled() {
    let mut world = World::new(0, 4);
    let plan = BTreeMap::from([(Destination::Node(key(1)), vec![address(9)])]);
    world
        .dialer
        .set_targets(world.now, plan, &BTreeMap::from([(key(1), 1)]));
    assert_eq!(world.advance(10 * SECOND), []);

    world.dialer.disconnected(world.now, key(1), true);
    assert!(!world.advance(SECOND).is_empty());
}

#[test]
fn expedited_peer_is_dialled_at_once() {
    let mut world = World::new(2, 16);
    world.dialer.expedite(world.now, [key(2)].into_iter());
    let due = Vec::from_iter(
        world
            .dialer
            .due(world.now)
            .into_iter()
            .map(|attempt| attempt.to),
    );
    assert_eq!(due, [Destination::Node(key(2))]);
}

#[test]
fn urgent_peer_is_dialled_every_second_within_the_budget() {
    for peers in [1, 20] {
        let mut world = World::new(peers, 64);
        world.attempt_duration = 4_250 * MS;
        world.outcome = Outcome::Silent;
        world.advance(120 * SECOND);
        world.attempts.clear();

        let urgent = (1..=peers).map(key).collect();
        world.dialer.set_urgent(world.now, urgent);
        let dialled = world.advance(100 * SECOND);
        let cost = |attempt: &Attempt| attempt.effort.cost_bytes(&attempt.addresses);
        let bytes: u32 = world.attempts.iter().map(cost).sum();
        assert!(dialled.len() >= 100, "{} attempts", dialled.len());
        assert!(bytes <= 112 * BUDGET_BYTES_PER_SECOND, "{bytes} bytes");

        world.dialer.set_urgent(world.now, BTreeSet::new());
        let later = world.advance(100 * SECOND).len();
        assert!(later <= 26 * usize::from(peers), "{later} attempts");
    }
}

#[test]
fn urgent_peer_that_refuses_the_link_backs_off() {
    let mut world = World::new(1, 64);
    world.outcome = Outcome::Connected;
    world.dialer.set_urgent(world.now, [key(1)].into());
    world.advance(120 * SECOND);

    let attempts = world.advance(100 * SECOND).len();
    assert!(attempts <= 26, "{attempts} attempts");
}

impl World {
    /// Returns a world that has lost a spare link to a node of each of `members`, a minute ago.
    fn in_outage(is_local: bool, members: &[&str]) -> World {
        let mut world = World::new(members.len() as u8, 64);
        for (n, member) in (1..).zip(members) {
            let role = crate::UplinkRole {
                is_spare: true,
                is_local,
                member: member.parse().expect("valid code"),
            };
            world.dialer.pace(world.now, key(n), role);
        }

        world.outcome = Outcome::Silent;
        world.advance(60 * SECOND);
        assert!(
            world
                .attempts
                .iter()
                .all(|attempt| attempt.effort.defers_handshake && !attempt.effort.skips_probe)
        );
        world
    }

    /// Lets `peers` respond. Returns the second and the peer of each handshake in the next minute.
    fn recover(&mut self, peers: &[u8]) -> Vec<(u32, u8)> {
        for n in peers {
            self.dialer.responded(self.now, &Destination::Node(key(*n)));
        }

        let mut handshakes = Vec::new();
        for second in 0..60 {
            for attempt in self.dialer.due(self.now + second * SECOND) {
                self.dialer.attempt_ended(&attempt.to, Outcome::Failed);
                if let Destination::Node(node) = attempt.to
                    && !attempt.effort.defers_handshake
                {
                    self.dialer.connected(node);
                    handshakes.push((second, node.0[0]));
                }
            }
        }
        handshakes
    }
}

#[test]
fn site_takes_responding_members_in_turn() {
    let mut world = World::in_outage(true, &["EE", "LT", "LT", "PL"]);
    assert_eq!(world.recover(&[2, 3, 4]), [(0, 2), (3, 4), (6, 3)]);
}

#[test]
fn urgent_peer_gets_an_earlier_turn() {
    let mut world = World::in_outage(true, &["EE", "LT", "PL"]);
    world.dialer.set_urgent(world.now, [key(3)].into());
    assert_eq!(world.recover(&[1, 2, 3]), [(0, 1), (1, 3), (4, 2)]);
}

#[test]
fn remote_node_leaves_handshake_to_site_unless_urgent() {
    let mut world = World::in_outage(false, &["UA", "UA"]);
    world.dialer.set_urgent(world.now, [key(2)].into());
    assert_eq!(world.recover(&[1, 2]), [(0, 2), (40, 1)]);
}

#[test]
fn peer_that_falls_silent_again_loses_its_turn() {
    let mut world = World::in_outage(true, &["EE"]);
    world
        .dialer
        .responded(world.now, &Destination::Node(key(1)));
    world.advance(20 * SECOND);
    assert_eq!(world.recover(&[]), []);
}

impl World {
    /// Refuses every attempt for ten minutes, while other links keep coming up. Returns the number of attempts.
    fn refuse(&mut self, rtt: Duration, has_links: bool) -> usize {
        for _ in 0..600 {
            self.dialer.reset_backoff(self.now);
            for (_, node) in self.advance(SECOND) {
                self.dialer.refused(self.now, node, rtt, has_links);
            }
        }
        self.attempts.len()
    }
}

#[test]
fn refused_dialler_backs_off_unless_it_has_no_link() {
    for (rtt_ms, has_links, expected) in [
        (600, true, 8..16),
        (30, true, 22..45),
        (600, false, 100..240),
    ] {
        let attempts = World::new(1, 8).refuse(rtt_ms * MS, has_links);
        assert!(expected.contains(&attempts), "{rtt_ms} ms: {attempts}");
    }
}

#[test]
fn change_of_admission_ends_the_pause_after_a_refusal() {
    let mut world = World::new(1, 8);
    world.refuse(600 * MS, true);
    world.dialer.refused(world.now, key(1), 600 * MS, true);
    assert_eq!(world.advance(60 * SECOND), []);

    world.dialer.retry_refused();
    assert_eq!(world.advance(SECOND).len(), 1);
}
