//! A federation after years of audiences, rekeys, exercises and isolated restarts, with pruning off.
//!
//! The test suite runs a reduced size. `make sim-years` runs the full one. Most of its time goes to the
//! restarts, whose number `SIM_YEARS_RESTARTS` overrides.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use vatra_projection::lineage::{Heights, Lineage};
use vatra_protocol::RecordId;
use vatra_sim::federation::Federation;
use vatra_sim::world::{Setup, Topology, World};
use vatra_stream::ResumePoint;

const QUARTER_MS: u64 = 91 * 86_400_000;
/// The node that restarts in isolation.
const RESTARTED: usize = 0;

struct Size {
    members: usize,
    quarters: usize,
    audiences: usize,
    exercises: usize,
    restarts: usize,
}

const FULL: Size = Size {
    members: 13,
    quarters: 12,
    audiences: 300,
    exercises: 40,
    restarts: 1_000,
};
/// Has more logs than a cursor could list.
const REDUCED: Size = Size {
    members: 3,
    quarters: 2,
    audiences: 2,
    exercises: 2,
    restarts: 170,
};

fn new_federation(members: usize) -> World {
    let mut federation = Federation::new("years", 1, members);
    (0..members).for_each(|member| _ = federation.add_site(member));
    let sites = federation.sites().to_vec();
    let setup = Setup {
        topology: Topology::Sparse(5),
        views: false,
        ..Setup::new(1, sites.len())
    };
    World::with_sites(setup, federation, sites)
}

fn publish(
    world: &mut World,
    node: usize,
    audience: Option<&[String]>,
    exercise: Option<String>,
) -> RecordId {
    let draft: Value = json!({"kind": "outage", "title": "Grid", "severity": "severe", "sectors": ["energy"],
        "tlp": if audience.is_some() { "amber" } else { "green" }, "audience": audience, "exercise": exercise});
    let op = world.create_op(node, &draft);
    world
        .call_one(node, op)
        .expect("no operation is refused")
        .record
}

/// Runs until all nodes advertise the same frontier and charter.
fn synchronise(world: &mut World) {
    for _ in 0..300 {
        world.run_for(1_000);
        let replicas = world.nodes.iter().filter_map(|node| node.replica());
        let states = replicas.map(|replica| {
            (
                replica.frontier().hash(),
                replica.trust().charter().state_hash(),
            )
        });
        if BTreeSet::from_iter(states).len() == 1 {
            return;
        }
    }

    panic!("the nodes have not converged");
}

/// Returns the bytes that each link carries in ten idle minutes, in both directions together.
fn idle_traffic(world: &mut World) -> Vec<u64> {
    let totals = |world: &World| {
        let links = world.directed_links().into_iter().filter(|(a, b)| a < b);
        Vec::from_iter(
            links.map(|(a, b)| world.pipe_counts_of(a, b).bytes + world.pipe_counts_of(b, a).bytes),
        )
    };

    assert!(world.await_standing_keys());

    // Let recently changed heights drop out of pulses and beacons.
    world.run_for(220_000);
    let before = totals(world);
    world.run_for(600_000);

    totals(world)
        .iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .collect()
}

/// Checks that the portable cursor of `issuer` covers exactly its entries at `resolver`, and returns its length.
fn check_cursor(world: &World, issuer: usize, resolver: usize) -> usize {
    let text = world
        .core(issuer)
        .portable_cursor()
        .expect("the store is readable")
        .expect("the cursor fits");
    let Ok(ResumePoint::Portable(parts)) = text.parse() else {
        panic!("invalid cursor {text}")
    };

    let views = world.core(resolver).views();
    let lineage = Lineage::load(
        views,
        &views.reader.snapshot().expect("the store is readable"),
        None,
    );

    let frontier = world.replica(issuer).frontier();
    let heights: Heights = frontier
        .0
        .iter()
        .map(|(log, head)| (*log, head.height))
        .collect();
    assert!(
        lineage.expand(&parts[0]) == heights,
        "the cursor skips or repeats events"
    );
    assert!(text.len() <= 4_096, "{} bytes", text.len());

    text.len()
}

#[test]
fn aged_federation_refuses_nothing_and_stays_small() {
    let mut size = if std::env::var_os("SIM_YEARS_FULL").is_some() {
        FULL
    } else {
        REDUCED
    };
    if let Ok(restarts) = std::env::var("SIM_YEARS_RESTARTS") {
        size.restarts = restarts.parse().expect("SIM_YEARS_RESTARTS is a number");
    }

    let members = size.members;
    let nodes = 2 * size.members;
    let started = std::time::Instant::now();
    let mut world = new_federation(members);
    let new_traffic = idle_traffic(&mut world);
    let codes = Vec::from_iter(
        world.nodes[..members]
            .iter()
            .map(|node| node.site.member.to_string()),
    );

    // Every audience includes the first member, so that one node writes to all of them.
    let audience = |number: usize| {
        let included = codes
            .iter()
            .enumerate()
            .filter(|(index, _)| (2 * number + 3) >> index & 1 == 1);
        Vec::from_iter(included.map(|(_, code)| code.clone()))
    };

    let sibling = members + RESTARTED;
    let mut records = Vec::new();
    for quarter in 0..size.quarters {
        let share =
            |total: usize| total * quarter / size.quarters..total * (quarter + 1) / size.quarters;
        world.isolate(&[RESTARTED]);
        for _ in share(size.restarts) {
            world.restart(RESTARTED);
            records.push(publish(&mut world, RESTARTED, None, None));
        }

        // The resolver is ahead by the incarnations of this quarter.
        check_cursor(&world, sibling, RESTARTED);
        world.heal_all();
        for number in share(size.audiences) {
            records.push(publish(&mut world, sibling, Some(&audience(number)), None));
        }

        for number in share(size.exercises) {
            records.push(publish(
                &mut world,
                sibling,
                Some(&codes),
                Some(format!("DRILL-{number}")),
            ));
        }

        records.extend((0..nodes).map(|node| publish(&mut world, node, Some(&codes), None)));
        synchronise(&mut world);
        for member in 0..members {
            world.rekey(member);
            world.run_for(200);
        }

        synchronise(&mut world);
        check_cursor(&world, RESTARTED, sibling);
        world.skip(QUARTER_MS);
        println!("quarter {quarter} done after {:.0?}", started.elapsed());
    }

    let logs = world.replica(1).known_logs().count();
    assert!(logs > size.restarts, "{logs} logs");

    let cursor_bytes = check_cursor(&world, sibling, RESTARTED);
    let aged_traffic = idle_traffic(&mut world);
    let ratio = |aged: u64, new: u64| aged * 100 / new;
    let worst = aged_traffic
        .iter()
        .zip(&new_traffic)
        .map(|(aged, new)| ratio(*aged, *new))
        .max()
        .expect("links");

    let total = ratio(aged_traffic.iter().sum(), new_traffic.iter().sum());
    println!(
        "{logs} logs, cursor {cursor_bytes} bytes, idle traffic {total} % of new, worst link {worst} %"
    );
    assert!(
        worst < 120,
        "an idle link carries {worst} % of the traffic of a new federation"
    );

    // A beacon lists few logs, yet the heights at nodes without a direct link are known.
    let replica = world.replica(1);
    assert!(
        (0..nodes)
            .filter(|node| *node != 1)
            .all(|node| replica.heights_of(&world.nodes[node].key()).len() == logs)
    );

    // Rotation revokes the old key, so this also revokes every key with all its logs.
    for node in 0..nodes {
        assert!(
            world.rotate_key(node),
            "the key of node {node} cannot be rotated"
        );
        records.push(publish(&mut world, node, None, None));
        synchronise(&mut world);
    }

    let cursor_bytes = check_cursor(&world, sibling, RESTARTED);
    world.revoke_key(RESTARTED, sibling);
    world.converge(120_000);
    assert!(
        records
            .iter()
            .all(|record| world.view(sibling, *record).is_some()),
        "an alert was lost"
    );

    println!(
        "{} alerts, cursor after rotation {cursor_bytes} bytes, {:.0?}",
        records.len(),
        started.elapsed()
    );
}
