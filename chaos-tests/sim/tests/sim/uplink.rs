//! Sites behind a shared satellite uplink: the model, the latency when the busiest links fail, and the cost in bytes.

mod congestion;
mod sealed;
mod transfers;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use vatra_protocol::LogId;
use vatra_protocol::wire::Message;
use vatra_replica::{Cost, Input};
use vatra_sim::disk::Keep;
use vatra_sim::hostile::Act;
use vatra_sim::rng::SimRng;
use vatra_sim::scenario::format::Scenario;
use vatra_sim::scenario::{simulated, swarm};
use vatra_sim::uplinks::UplinkBytes;
use vatra_sim::{Federation, Setup, Shape, World};

use crate::operations::{call, stores};

const SEED: u64 = 1;
/// Bandwidth of an uplink, in bytes per second.
const RATE: u64 = 32_000;
/// Time for the first beacons to settle, including one batch on metered links.
const START_MS: u64 = 75_000;
const DELIVERY_MS_MAX: u64 = 180_000;
/// Interval between the keys of lying carriers.
const ANNOUNCER_PERIOD_MS: u64 = 3_000;
/// Maximum traffic of an uplink, as a multiple of what a single link needs for the same alerts.
const COPIES_MAX: f64 = 3.0;

/// A kind of alert. Its body compresses to about half a byte per digit.
#[derive(Clone, Copy)]
struct Alert {
    severity: &'static str,
    digits: usize,
}

const SHORT_FLASH: Alert = Alert {
    severity: "extreme",
    digits: 200,
};
const LARGE_URGENT: Alert = Alert {
    severity: "severe",
    digits: 16_000,
};
const ROUTINE: Alert = Alert {
    severity: "minor",
    digits: 1_000,
};
const REPORT: Alert = Alert {
    severity: "minor",
    digits: 16_000,
};

/// The alerts that are timed, and the latency that each may add to its baseline.
const TIMED: [Alert; 3] = [SHORT_FLASH, LARGE_URGENT, ROUTINE];
const ALLOWANCES_MS: [u64; 3] = [100, 3_000, 15_000];

/// The worst latency of each alert in [`TIMED`], in milliseconds.
#[derive(Debug, Default)]
struct Latencies {
    /// From any node of the site to the far nodes, except the two chosen peers.
    outbound: [u64; 3],
    /// From a far node to all nodes of the site.
    inbound: [u64; 3],
    /// From any of these authors to all running honest nodes.
    everywhere: [u64; 3],
}

/// The baseline for one site while every author has a working link to every recipient.
const DIRECT: Latencies = Latencies {
    outbound: [325, 1585, 1725],
    inbound: [326, 1066, 1206],
    everywhere: [326, 1585, 1725],
};

/// How the alerts of a test are sealed. The audience is all members.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sealing {
    Open,
    /// The author's key has already reached every node.
    KnownKey,
    NewKey,
}

struct Mesh {
    world: World,
    /// Whether new alerts are sealed for all members.
    is_sealed: bool,
    /// The nodes of the first site on a satellite.
    site: Vec<usize>,
    /// The nodes that are not on a satellite.
    far: Vec<usize>,
    /// Peers that claim each new entry before anyone else can announce it.
    claimants: Vec<usize>,
    /// Peers that keep announcing keys of their own, so that their links seem to make progress.
    announcers: Vec<usize>,
    rng: SimRng,
}

impl Mesh {
    /// Starts `far` members on ordinary links, and a member on a satellite for each of `site_sizes`.
    fn new(far: usize, site_sizes: &[usize]) -> Mesh {
        Mesh::with_uplink(far, site_sizes, RATE, Setup::new(SEED, 0))
    }

    /// Like [`Mesh::new`], with uplinks of `rate` bytes per second and the settings of `setup`.
    fn with_uplink(far: usize, site_sizes: &[usize], rate: u64, setup: Setup) -> Mesh {
        let mut mesh = Mesh::connect(far, site_sizes, rate, setup);
        mesh.world.run_for(START_MS);
        mesh
    }

    /// Like [`Mesh::new`]. For known keys, the site and five far nodes announce theirs within the same start-up time.
    fn with_sealing(far: usize, site_sizes: &[usize], sealing: Sealing) -> Mesh {
        let mut mesh = Mesh::connect(far, site_sizes, RATE, Setup::new(SEED, 0));
        mesh.world.run_for(START_MS / 15);
        if sealing == Sealing::KnownKey {
            mesh.is_sealed = true;
            for author in [&mesh.site, &mesh.far[..far.min(5)]].concat() {
                mesh.publish(author, ROUTINE);
            }
        }

        mesh.world.run_for(START_MS - mesh.world.now_ms());
        assert!(mesh.world.has_converged());
        mesh
    }

    fn connect(far: usize, site_sizes: &[usize], rate: u64, setup: Setup) -> Mesh {
        let mut federation = Federation::new("simulated", SEED, far + site_sizes.len());
        let mut sites = Vec::new();
        for (member, size) in (far..).zip(site_sizes) {
            let mut site = vec![member];
            site.extend((1..*size).map(|_| federation.add_site(member)));
            sites.push(site);
        }

        let nodes = federation.sites().to_vec();
        let setup = Setup {
            views: false,
            nodes: nodes.len(),
            ..setup
        };
        let mut world = World::with_sites(setup, federation, nodes);

        // One retransmission would take longer than the allowance of a flash alert.
        let satellite = Shape {
            loss_permille: 0,
            rate: None,
            ..Shape::SATELLITE
        };
        for site in &sites {
            world.uplinks.add(site, rate);
            for (from, to) in world.directed_links() {
                if site.contains(&from) && site.contains(&to) {
                    world.reshape(from, to, Shape::LOCAL);
                } else if site.contains(&from) {
                    world.reshape(from, to, satellite);
                    world.set_cost(from, to, Some(Cost::Metered));
                }
            }
        }

        Mesh {
            world,
            is_sealed: false,
            site: sites.remove(0),
            far: (0..far).collect(),
            claimants: Vec::new(),
            announcers: Vec::new(),
            rng: SimRng::new(SEED, "bodies"),
        }
    }

    /// Returns the audience of all members.
    fn everyone(&self) -> Value {
        let nodes = self.world.nodes.iter();
        json!(BTreeSet::from_iter(nodes.map(|node| node.site.member)))
    }

    fn draft(&mut self, alert: Alert) -> Value {
        let mut draft = json!({
            "kind": "incident",
            "title": "Substation offline",
            "severity": alert.severity,
            "sectors": ["energy"],
            "tlp": "green",
            "body": self.rng.hex_digits(alert.digits),
        });
        if self.is_sealed {
            draft["audience"] = self.everyone();
        }
        draft
    }

    /// Publishes `alert`, and returns the log and the sequence number of its entry.
    fn publish(&mut self, author: usize, alert: Alert) -> (LogId, u64) {
        let draft = self.draft(alert);
        let op = self.world.create_op(author, &draft);
        self.world
            .call_one(author, op)
            .expect("the alert is accepted");

        let log = self.world.replica(author).own_log();
        let height = self.world.nodes[author].disk.durable().height(&log);
        for node in self.recipients() {
            for claimant in &self.claimants {
                let peer = self.world.nodes[*claimant].key();
                let message = Box::new(Message::Have {
                    heights: vec![(log, height)],
                });
                self.world.feed(node, Input::Message { peer, message });
            }
        }

        (log, height - 1)
    }

    fn recipients(&self) -> Vec<usize> {
        (0..self.world.nodes.len())
            .filter(|node| self.world.nodes[*node].is_running() && self.world.is_honest(*node))
            .collect()
    }

    /// Returns the bytes that `peer` has exchanged with the site.
    fn bytes_with(&self, peer: usize) -> u64 {
        let bytes = |from, to| self.world.pipe_counts_of(from, to).bytes;
        self.site
            .iter()
            .map(|node| bytes(*node, peer) + bytes(peer, *node))
            .sum()
    }

    /// Publishes at each node of the site, and returns the two far peers whose links to it carried the most bytes.
    fn observe_chosen_peers(&mut self) -> [usize; 2] {
        let before: Vec<u64> = self.far.iter().map(|peer| self.bytes_with(*peer)).collect();
        for author in self.site.clone() {
            self.publish(author, LARGE_URGENT);
            self.world.run_for(5_000);
        }

        let mut peers = self.far.clone();
        peers.sort_by_key(|peer| std::cmp::Reverse(self.bytes_with(*peer) - before[*peer]));
        [peers[0], peers[1]]
    }

    /// Publishes the alerts in [`TIMED`], and returns their latencies in milliseconds, indexed by node.
    fn time_deliveries(&mut self, author: usize) -> Vec<[u64; 3]> {
        let start_ms = self.world.now_ms();
        let entries = TIMED.map(|alert| self.publish(author, alert));
        let recipients = self.recipients();
        let keys = self.keys_of(author);

        let mut latencies = vec![[0; 3]; self.world.nodes.len()];
        for period in 0..DELIVERY_MS_MAX / ANNOUNCER_PERIOD_MS {
            self.announce_keys(period);
            let elapsed_ms = self.world.run_until(ANNOUNCER_PERIOD_MS, |world| {
                let mut is_complete = true;
                for &node in &recipients {
                    for (latency, (log, seq)) in latencies[node].iter_mut().zip(entries) {
                        let mut needed = keys.iter().chain([&seq]);
                        if !needed.all(|seq| stores(world, node, log, *seq)) {
                            *latency = world.now_ms() - start_ms;
                            is_complete = false;
                        }
                    }
                }
                is_complete
            });
            if elapsed_ms.is_some() {
                return latencies;
            }
        }

        panic!("alerts of node {author} are missing: {latencies:?}");
    }

    /// Returns the sequence numbers of the key announcements that `author` has written.
    fn keys_of(&self, author: usize) -> Vec<u64> {
        let log = self.world.replica(author).own_log();
        let entries = self.world.nodes[author].disk.durable().all();
        let headers = entries.iter().map(|entry| entry.header());
        headers
            .filter(|header| header.log == log && header.is_announcement())
            .map(|header| header.seq.0)
            .collect()
    }

    /// Lets one of the announcers write for an audience that is new in each `period`.
    fn announce_keys(&mut self, period: u64) {
        let Some(&announcer) = self.announcers.get(period as usize % 2) else {
            return;
        };

        let mut readers = BTreeSet::from([self.world.nodes[announcer].site.member]);
        for (index, node) in self.world.nodes.iter().enumerate() {
            if !period >> index & 1 == 1 {
                readers.insert(node.site.member);
            }
        }

        let mut draft = self.draft(ROUTINE);
        draft["audience"] = json!(readers);
        let op = self.world.create_op(announcer, &draft);
        call(&mut self.world, announcer, op);
    }

    /// Returns the traffic of the site's uplink during `action` and the following `window_ms`, or until the nodes
    /// converge if that takes longer.
    fn traffic(&mut self, window_ms: u64, action: impl FnOnce(&mut Mesh)) -> UplinkBytes {
        let before = self.world.uplinks.bytes_of(self.site[0]);
        action(self);
        self.world.run_for(window_ms);
        self.world
            .run_until(DELIVERY_MS_MAX, World::has_converged)
            .expect("the nodes converge");

        let after = self.world.uplinks.bytes_of(self.site[0]);
        UplinkBytes {
            sent: after.sent - before.sent,
            received: after.received - before.received,
        }
    }
}

fn keep_worst(worst: &mut [u64; 3], latencies: [u64; 3]) {
    for (worst, latency) in worst.iter_mut().zip(latencies) {
        *worst = latency.max(*worst);
    }
}

/// Compares the latencies during `fault` with `baseline`, for open alerts and for sealed ones with a known key.
///
/// The baselines were measured with nodes that carry traffic on all their links, as version 0.1.0 does.
fn assert_reach(site_sizes: &[usize], fault: fn(&mut Mesh, [usize; 2]), baseline: &Latencies) {
    for sealing in [Sealing::Open, Sealing::KnownKey] {
        let measured = measure_reach(site_sizes, sealing, fault);
        assert_within(&measured, baseline, ALLOWANCES_MS);
    }
}

/// Publishes at the moment of `fault`, before any node can notice it, and returns the latencies.
fn measure_reach(
    site_sizes: &[usize],
    sealing: Sealing,
    fault: fn(&mut Mesh, [usize; 2]),
) -> Latencies {
    let mut measured = Latencies::default();

    // Each node of the site is the author in one run, and a far node in the last.
    for run in 0..=site_sizes[0] {
        let mut mesh = Mesh::with_sealing(5, site_sizes, sealing);
        let chosen = mesh.observe_chosen_peers();
        let mut others = mesh.far.clone();
        others.retain(|node| !chosen.contains(node));
        let author = mesh.site.get(run).copied().unwrap_or(others[0]);

        if sealing == Sealing::KnownKey {
            // Relays announce a flash entry on spare links after 5 s, together with any newer one. Whether the last
            // observation still causes that depends on milliseconds, and the baselines were measured without it.
            mesh.world.run_for(5_000);
        }

        mesh.is_sealed = sealing != Sealing::Open;
        fault(&mut mesh, chosen);
        for (node, latencies) in mesh.time_deliveries(author).into_iter().enumerate() {
            keep_worst(&mut measured.everywhere, latencies);
            if mesh.site.contains(&author) && others.contains(&node) {
                keep_worst(&mut measured.outbound, latencies);
            } else if others.contains(&author) && mesh.site.contains(&node) {
                keep_worst(&mut measured.inbound, latencies);
            }
        }
        mesh.world.assert_invariants();
    }

    println!("{sealing:?}: {measured:?}");
    measured
}

fn assert_within(measured: &Latencies, baseline: &Latencies, allowances_ms: [u64; 3]) {
    for (name, measured, baseline) in [
        ("outbound", measured.outbound, baseline.outbound),
        ("inbound", measured.inbound, baseline.inbound),
        ("everywhere", measured.everywhere, baseline.everywhere),
    ] {
        for (index, alert) in TIMED.iter().enumerate() {
            let limit_ms = baseline[index] + allowances_ms[index];
            assert!(
                measured[index] <= limit_ms,
                "{name}: the {} alert took {} ms, limit {limit_ms} ms",
                alert.severity,
                measured[index]
            );
        }
    }
}

fn kill(mesh: &mut Mesh, chosen: [usize; 2]) {
    for peer in chosen {
        mesh.world.crash(peer, Keep::Nothing);
    }
}

fn cut_off(mesh: &mut Mesh, chosen: [usize; 2]) {
    let mut others = mesh.far.clone();
    others.retain(|node| !chosen.contains(node));
    for peer in chosen {
        for other in &others {
            mesh.world.cut(peer, *other);
        }
    }
}

fn withhold(mesh: &mut Mesh, chosen: [usize; 2]) {
    for peer in chosen {
        mesh.world
            .make_hostile(peer, &[Act::Withhold, Act::NeverAnswer]);
    }
}

fn claim_and_withhold(mesh: &mut Mesh, chosen: [usize; 2]) {
    withhold(mesh, chosen);
    mesh.claimants = chosen.to_vec();
}

fn announce_and_withhold(mesh: &mut Mesh, chosen: [usize; 2]) {
    claim_and_withhold(mesh, chosen);
    mesh.announcers = chosen.to_vec();
}

fn split_site(mesh: &mut Mesh, _chosen: [usize; 2]) {
    mesh.world
        .cut_where(|from, to| mesh.site.contains(&from) && mesh.site.contains(&to));
}

#[test]
fn alerts_arrive_when_chosen_peers_die() {
    assert_reach(&[3], kill, &DIRECT);
}

#[test]
fn alerts_arrive_when_chosen_peers_are_cut_off() {
    let baseline = Latencies {
        outbound: [325, 1585, 1725],
        inbound: [326, 1066, 1206],
        everywhere: [34426, 33806, 33466],
    };
    assert_reach(&[3], cut_off, &baseline);
}

#[test]
fn alerts_arrive_when_chosen_peers_withhold() {
    assert_reach(&[3], withhold, &DIRECT);
}

#[test]
fn alerts_arrive_when_chosen_peers_claim_and_withhold() {
    assert_reach(&[3], claim_and_withhold, &DIRECT);
}

#[test]
fn alerts_arrive_when_chosen_peers_announce_keys_and_withhold() {
    assert_reach(&[3], announce_and_withhold, &DIRECT);
}

#[test]
fn alerts_arrive_when_site_splits() {
    let baseline = Latencies {
        outbound: [326, 1586, 1726],
        inbound: [366, 1086, 1206],
        // Siblings wait for an idle timeout, which varies randomly by 600 ms.
        everywhere: [3146, 5166, 4746].map(|ms| ms + 600),
    };
    assert_reach(&[3], split_site, &baseline);
}

#[test]
fn alerts_arrive_with_several_sites_on_satellites() {
    let baseline = Latencies {
        outbound: [325, 2385, 2585],
        inbound: [345, 1085, 1225],
        everywhere: [345, 2485, 2625],
    };
    assert_reach(&[3, 2, 1], |_, _| {}, &baseline);
}

/// Compares the traffic that `measure` reports for a site among 13 members with that for a single link.
fn assert_copies(measure: fn(&mut Mesh) -> UplinkBytes) {
    for sealing in [Sealing::Open, Sealing::KnownKey] {
        let single = measure(&mut Mesh::with_sealing(1, &[1], sealing));
        let shared = measure(&mut Mesh::with_sealing(12, &[3], sealing));
        let sent = shared.sent as f64 / single.sent as f64;
        let received = shared.received as f64 / single.received as f64;

        println!("{sealing:?}: {sent:.2} copies from the site, {received:.2} to it, of {single:?}");
        assert!(sent <= COPIES_MAX, "{sent:.2} copies from the site");
        assert!(received <= COPIES_MAX, "{received:.2} copies to the site");
    }
}

#[test]
fn severe_alert_crosses_uplink_at_most_three_times() {
    assert_copies(|mesh| {
        let idle = mesh.traffic(10_000, |_| {});
        println!("an idle window costs {idle:?}");

        let mut worst = UplinkBytes::default();
        for author in mesh.site.clone() {
            let bytes = mesh.traffic(10_000, |mesh| _ = mesh.publish(author, LARGE_URGENT));
            worst.sent = worst.sent.max(bytes.sent);
        }

        let bytes = mesh.traffic(10_000, |mesh| _ = mesh.publish(mesh.far[0], LARGE_URGENT));
        worst.received = bytes.received;
        worst
    });
}

#[test]
fn backlog_crosses_uplink_at_most_three_times() {
    fn outage(mesh: &mut Mesh, reports: usize) {
        mesh.world.isolate(&mesh.site);
        mesh.world.run_for(10_000);
        for _ in 0..reports {
            mesh.publish(mesh.site[0], REPORT);
            mesh.publish(mesh.far[0], REPORT);
        }
        mesh.world.run_for(10_000);
        mesh.world.heal_all();
    }

    assert_copies(|mesh| {
        // Hellos and beacons are not copies, so subtract the cost of an outage without reports.
        let empty = mesh.traffic(70_000, |mesh| outage(mesh, 0));
        let full = mesh.traffic(70_000, |mesh| outage(mesh, 10));
        println!("reconnecting alone costs {empty:?}");
        UplinkBytes {
            sent: full.sent.saturating_sub(empty.sent),
            received: full.received.saturating_sub(empty.received),
        }
    });
}

#[test]
fn charter_crosses_uplink_on_the_listed_links() {
    let mut mesh = Mesh::new(6, &[3]);
    for is_outage in [false, true] {
        let mut bytes_with = |author: Option<usize>| {
            let bytes = mesh.traffic(240_000, |mesh| {
                if is_outage {
                    mesh.world.isolate(&mesh.site);
                    mesh.world.run_for(10_000);
                }
                if let Some(author) = author {
                    mesh.world.amend_charter(author, |_| {});
                }
                mesh.world.run_for(1_000);
                mesh.world.heal_all();

                let is_shared = mesh.world.run_until(30_000, |world| {
                    (0..9).all(|node| charter_of(world, node) == charter_of(world, 0))
                });
                assert!(is_shared.is_some(), "the charter is late");
            });
            bytes.sent + bytes.received
        };

        let idle = bytes_with(None);
        let worst = bytes_with(Some(0)).max(bytes_with(Some(6)));
        let size = mesh.world.replica(0).trust().charter().encode().len() as u64;

        // There are 18 links. Each listed one may carry a copy in each direction, and every node sends a beacon.
        let copies = worst.saturating_sub(idle) / size;
        assert!(copies <= 6, "{copies} copies of {size} bytes");
    }
}

#[test]
fn charter_arrives_when_chosen_peers_never_get_it() {
    let mut mesh = Mesh::new(4, &[1]);
    let chosen = mesh.observe_chosen_peers();
    cut_off(&mut mesh, chosen);

    let author = (0..4).find(|node| !chosen.contains(node)).unwrap();
    mesh.world.amend_charter(author, |_| {});
    mesh.world.run_for(1_000);
    let has_arrived = |world: &World| charter_of(world, mesh.site[0]) == charter_of(world, author);
    assert!(mesh.world.run_until(140_000, has_arrived).is_some());
}

fn charter_of(world: &World, node: usize) -> [u8; 32] {
    world.replica(node).trust().charter().state_hash()
}

#[test]
fn links_share_one_capacity_in_each_direction() {
    let mut mesh = Mesh::new(2, &[2]);
    let before = mesh.world.uplinks.total_bytes();
    let start_ms = mesh.world.now_ms();
    for _ in 0..10 {
        for author in mesh.recipients() {
            mesh.publish(author, LARGE_URGENT);
        }
    }
    mesh.world.run_for(3_000);

    let after = mesh.world.uplinks.total_bytes();
    let capacity = RATE * (mesh.world.now_ms() - start_ms) / 1_000;
    for bytes in [after.sent - before.sent, after.received - before.received] {
        assert!(
            bytes.abs_diff(capacity) < capacity / 10,
            "{bytes} of {capacity} bytes"
        );
    }
    assert_eq!(
        after.sent + after.received,
        mesh.bytes_with(0) + mesh.bytes_with(1)
    );
}

#[test]
fn invalid_uplinks_are_rejected() {
    for (nodes, rate, expected) in [
        ("['n9']", "256kbit", "n9"),
        ("['n1', 'n1']", "256kbit", "already behind an uplink"),
        ("[]", "256kbit", "no link crosses"),
        ("['n1', 'n2']", "256kbit", "no link crosses"),
        ("['n1']", "1kbit", "a rate below"),
    ] {
        let text = format!(
            "schema = 1\nname = 'x'\nduration = '1s'\nmesh.nodes = 2\n[[uplink]]\nnodes = {nodes}\nrate = '{rate}'"
        );
        let result = Scenario::read("x", &text).and_then(|scenario| simulated::check(&scenario));
        let error = result.expect_err("the uplink is invalid");
        assert!(error.message.contains(expected), "{error}");
    }
}

#[test]
fn random_scenarios_have_valid_uplinks() {
    let mut scenarios: Vec<Scenario> = (0..200).map(swarm::scenario).collect();
    scenarios.retain(|scenario| !scenario.uplinks.is_empty());
    assert!(scenarios.len() >= 10);

    for scenario in scenarios {
        let parsed = Scenario::read("x", &scenario.to_string()).expect("the scenario is valid");
        assert_eq!(parsed.uplinks, scenario.uplinks);
    }
}

#[test]
fn members_that_have_only_spare_links_left_get_alerts_promptly() {
    let mut mesh = Mesh::new(8, &[1]);
    let chosen = mesh.observe_chosen_peers();
    let mut others = mesh.far.clone();
    others.retain(|node| !chosen.contains(node));

    // The nodes that remain lose less than a third of their island, so only these two can tell the site.
    cut_off(&mut mesh, [others[0], others[1]]);
    mesh.world.run_for(6_000);
    for author in [others[2], others[0]] {
        for [flash, urgent, routine] in mesh.time_deliveries(author) {
            assert!(
                flash < 2_500 && urgent < 5_000 && routine < 15_000,
                "{flash}, {urgent} and {routine} ms from node {author}"
            );
        }
    }
}
