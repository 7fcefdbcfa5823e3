//! The first sealed alert to an audience, for which every writer announces a key (docs/design/gossip.md).
//!
//! The baselines were measured with nodes that request every key at once, as version 0.3.0 does.

use vatra_core::SealingConfig;
use vatra_core::local::LocalOp;
use vatra_protocol::RecordId;
use vatra_schema::draft::ResponseDraft;
use vatra_schema::enums::Severity;
use vatra_schema::view::{AlertView, View};

use vatra_sim::signatures::Fidelity;

use super::*;
use crate::operations::patch_op;

/// Size of a key announcement for 9 to 16 members, in bytes.
pub(super) const KEY_BYTES: u64 = 39_000;
/// Interval between the acknowledgements of two members.
const DESK_MS: u64 = 2_000;

/// The latencies of an alert and its acknowledgements across the uplink, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Round {
    alert_ms: u64,
    /// That of the site's acknowledgement.
    outbound_ms: u64,
    /// That of the slowest acknowledgement to the site.
    inbound_ms: u64,
}

impl Round {
    fn slowest_ms(&self) -> u64 {
        self.alert_ms.max(self.outbound_ms).max(self.inbound_ms)
    }
}

fn alert_at(world: &World, node: usize, record: RecordId) -> Option<Box<AlertView>> {
    let views = world.core(node).views();
    let snapshot = views.reader.snapshot().expect("the store is readable");
    match views.view(&snapshot, record).expect("the view is valid")? {
        View::Alert(alert) => Some(alert),
        _ => None,
    }
}

impl Mesh {
    fn publish_sealed(&mut self, author: usize, draft: &mut Value) -> RecordId {
        draft["audience"] = self.everyone();
        let op = self.world.create_op(author, draft);
        call(&mut self.world, author, op)
    }

    /// Publishes a sealed alert at `owner`, which the other members acknowledge one after another, the site first.
    pub(super) fn acknowledged_alert(&mut self, owner: usize) -> Round {
        let mut draft = self.draft(SHORT_FLASH);
        let record = self.publish_sealed(owner, &mut draft);
        self.acknowledge_in_turn(owner, record)
    }

    /// Returns the slowest latency of an alert that all members acknowledge, and its bytes on the uplink.
    fn cost_of_incident(&mut self, is_sealed: bool) -> (u64, u64) {
        let owner = self.far[0];
        self.is_sealed = is_sealed;

        // Beacons and pulses about earlier entries must not count.
        self.world.run_for(200_000);
        let mut round = Round::default();
        let bytes = self.traffic(10_000, |mesh| {
            let draft = mesh.draft(SHORT_FLASH);
            let op = mesh.world.create_op(owner, &draft);
            let record = call(&mut mesh.world, owner, op);
            round = mesh.acknowledge_in_turn(owner, record);
        });

        println!("sealed {is_sealed}: {round:?}, {bytes:?}");
        (round.slowest_ms(), bytes.sent + bytes.received)
    }

    fn acknowledge_in_turn(&mut self, owner: usize, record: RecordId) -> Round {
        let site = self.site[0];
        let ground = self.far[0];
        let witness_of = |node| if node == site { ground } else { site };

        let start_ms = self.world.now_ms();

        let mut desks = [&[site], &self.far[..]].concat();
        desks.retain(|node| *node != owner);
        let mut written_at = vec![None; desks.len()];

        let mut round = Round::default();
        loop {
            self.world.run_for(100);
            let now_ms = self.world.now_ms();
            assert!(now_ms < start_ms + 600_000, "{round:?}");

            let [at_site, at_ground] =
                [site, ground].map(|node| alert_at(&self.world, node, record));
            if at_site.is_none() || at_ground.is_none() {
                round.alert_ms = now_ms - start_ms;
            }

            let mut is_complete = true;
            for (turn, (&desk, written_at)) in (1..).zip(desks.iter().zip(&mut written_at)) {
                let Some(written_ms) = *written_at else {
                    is_complete = false;
                    if now_ms >= start_ms + turn * DESK_MS && self.acknowledge(desk, record) {
                        *written_at = Some(now_ms);
                    }
                    continue;
                };

                let (seen, worst_ms) = if witness_of(desk) == site {
                    (&at_site, &mut round.inbound_ms)
                } else {
                    (&at_ground, &mut round.outbound_ms)
                };
                let member = self.world.nodes[desk].site.member;
                if !seen.iter().any(|it| it.responses.contains_key(&member)) {
                    is_complete = false;
                    *worst_ms = (now_ms - written_ms).max(*worst_ms);
                }
            }

            if is_complete {
                return round;
            }
        }
    }

    /// Acknowledges an alert at `node`. Returns `false` if that node cannot read it yet.
    fn acknowledge(&mut self, node: usize, record: RecordId) -> bool {
        if alert_at(&self.world, node, record).is_none() {
            return false;
        }

        let draft = ResponseDraft::from_json(br#"{"acknowledged": {"by": "Duty officer"}}"#);
        let draft = Box::new(draft.expect("the response is valid"));
        call(&mut self.world, node, LocalOp::Respond { record, draft });
        true
    }

    /// Returns the milliseconds until every honest node shows `record` as extreme.
    fn time_until_extreme(&mut self, record: RecordId) -> u64 {
        let start_ms = self.world.now_ms();
        for node in self.recipients() {
            let is_extreme = |world: &World| {
                alert_at(world, node, record).is_some_and(|it| it.severity == Severity::Extreme)
            };
            self.world
                .run_until(DELIVERY_MS_MAX, is_extreme)
                .expect("the alert arrives");
        }

        self.world.now_ms() - start_ms
    }
}

/// The tree reaches a site of several nodes over both listed links. The copies include all other traffic.
#[test]
fn keys_of_thirteen_members_cross_only_the_listed_links() {
    for (site_size, copies_max, latency_ms_max) in [(1, 1.5, 4_000), (3, 2.6, 12_000)] {
        for is_outbound in [false, true] {
            let mut mesh = Mesh::for_transfers(12, site_size, 256);
            let owner = if is_outbound {
                mesh.site[0]
            } else {
                mesh.far[0]
            };

            let mut round = Round::default();
            let bytes = mesh.traffic(10_000, |mesh| round = mesh.acknowledged_alert(owner));
            mesh.world.assert_invariants();

            let copies = (bytes.sent + bytes.received) as f64 / (13 * KEY_BYTES) as f64;
            assert!(
                copies <= copies_max && round.slowest_ms() <= latency_ms_max,
                "{site_size} nodes, owner {owner}: {copies:.2} copies, {round:?}"
            );
        }
    }
}

#[test]
fn dead_carriers_delay_a_new_key_by_8_seconds_at_most() {
    let baseline = Latencies {
        outbound: [2445, 5645, 6005],
        inbound: [2066, 4546, 7706],
        everywhere: [2445, 5645, 7706],
    };
    let measured = measure_reach(&[3], Sealing::NewKey, kill);
    assert_within(&measured, &baseline, [8_000; 3]);
}

#[test]
fn lying_carriers_delay_a_new_key_by_30_seconds_at_most() {
    let baseline = Latencies {
        outbound: [2486, 4547, 9811],
        inbound: [2067, 4808, 14593],
        everywhere: [2486, 4808, 14593],
    };
    let measured = measure_reach(&[3], Sealing::NewKey, announce_and_withhold);
    assert_within(&measured, &baseline, [30_000; 3]);
}

#[test]
fn first_sealed_alert_is_no_slower_across_a_heal() {
    for (is_outbound, baseline_ms) in [(true, 6_080), (false, 4_440)] {
        let mut mesh = Mesh::for_transfers(12, 1, 256);
        let chosen = mesh.observe_chosen_peers();
        let far = mesh.far.iter().find(|node| !chosen.contains(node));
        let author = if is_outbound {
            mesh.site[0]
        } else {
            *far.expect("only two are chosen")
        };

        mesh.world.isolate(&mesh.site);
        mesh.world.run_for(10_000);
        let mut draft = mesh.draft(SHORT_FLASH);
        let record = mesh.publish_sealed(author, &mut draft);
        mesh.world.run_for(10_000);
        mesh.world.heal_all();

        let elapsed_ms = mesh.time_until_extreme(record);
        assert!(elapsed_ms <= baseline_ms, "{elapsed_ms} ms from {author}");
    }
}

/// The edit needs its author's key, and the alert that it raises needs another one. No statement names that.
#[test]
fn raised_alert_and_both_keys_overtake_a_backlog() {
    const PRIORITY_REPORT: Alert = Alert {
        severity: "moderate",
        ..REPORT
    };

    let mut mesh = Mesh::for_transfers(12, 1, 256);
    let chosen = mesh.observe_chosen_peers();
    let mut others = mesh.far.clone();
    others.retain(|node| !chosen.contains(node));
    let [owner, editor] = [others[0], others[1]];

    mesh.world.isolate(&mesh.site);
    mesh.world.run_for(10_000);
    let backlog = |mesh: &mut Mesh| {
        for _ in 0..40 {
            mesh.publish(owner, REPORT);
            mesh.publish(owner, PRIORITY_REPORT);
        }
    };

    backlog(&mut mesh);
    let mut draft = mesh.draft(ROUTINE);
    draft["writers"] = json!([owner, editor].map(|node| mesh.world.nodes[node].site.member));
    let record = mesh.publish_sealed(owner, &mut draft);
    backlog(&mut mesh);
    mesh.world.run_for(5_000);

    let raise = patch_op(record, &json!({"severity": "extreme"}));
    call(&mut mesh.world, editor, raise);
    mesh.world.run_for(5_000);

    // Only relays can supply the entries.
    mesh.world.crash(owner, Keep::Unsynced);
    mesh.world.crash(editor, Keep::Unsynced);
    mesh.world.heal_all();

    // The backlog takes 40 s.
    let elapsed_ms = mesh.time_until_extreme(record);
    assert!(elapsed_ms <= 10_000, "{elapsed_ms} ms");
}

/// Starts a mesh with one node on a satellite. Signatures are fast, but frames are really compressed.
fn satellite_mesh(members: usize) -> Mesh {
    let mut mesh = Mesh::new(members - 1, &[1]);
    mesh.world.setup.fidelity = Fidelity::Real;
    mesh
}

/// Returns a [`satellite_mesh`] in which the keys for `@all` have reached every node.
fn settled_mesh(members: usize) -> Mesh {
    let mut mesh = satellite_mesh(members);
    let bytes = mesh.traffic(0, |mesh| assert!(mesh.world.await_standing_keys()));

    let seconds = mesh.world.now_ms() / 1_000;
    println!("{members} members have settled after {seconds} s and {bytes:?}");
    mesh
}

#[test]
fn first_sealed_alert_of_settled_federation_costs_about_as_much_as_an_open_one() {
    let mut mesh = settled_mesh(13);
    let (sealed_ms, sealed_bytes) = mesh.cost_of_incident(true);
    let (open_ms, open_bytes) = mesh.cost_of_incident(false);
    assert!(sealed_ms <= 2 * open_ms && sealed_bytes <= 2 * open_bytes);

    // The checks must verify signatures with the scheme that the nodes started with.
    mesh.world.setup.fidelity = Fidelity::Fast;
    mesh.world.assert_invariants();

    let (large_ms, large_bytes) = settled_mesh(27).cost_of_incident(true);
    assert!(large_ms <= 3 * sealed_ms && large_bytes <= 3 * sealed_bytes);
}

#[test]
fn standing_keys_add_less_than_a_tenth_to_idle_traffic() {
    let [without, with] = [false, true].map(|can_seal| {
        let mut mesh = satellite_mesh(13);
        for node in mesh.recipients() {
            mesh.publish(node, ROUTINE);
            if !can_seal {
                let core = mesh.world.nodes[node]
                    .core
                    .as_mut()
                    .expect("the node is running");
                core.set_sealing(SealingConfig::default())
                    .expect("the store is readable");
            }
        }
        assert!(mesh.world.await_standing_keys());
        assert_eq!(mesh.keys_of(0).len(), usize::from(can_seal));

        // The window is the longest period of beacons.
        mesh.world.run_for(240_000);
        let bytes = mesh.traffic(1_200_000, |_| {});
        bytes.sent + bytes.received
    });

    println!("{with} idle bytes with keys, {without} without");
    assert!(with * 10 < without * 11);
}
