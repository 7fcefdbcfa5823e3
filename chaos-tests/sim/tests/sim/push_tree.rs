//! Push along the shortest-path broadcast tree: one copy per node in meshes of every size and topology, and the cost of
//! a failed tree edge.

use vatra_protocol::Class;
use vatra_replica::Cost;
use vatra_sim::link_delays::LinkDelays;
use vatra_sim::{Setup, Shape, Topology, World, seeds};

use crate::operations::stores;

/// Publishes at all nodes in rotation while round-trip times are remeasured. Returns the converged world and its link
/// delays.
fn busy_mesh(
    seed: u64,
    nodes: usize,
    topology: Topology,
    has_random_delays: bool,
    alerts: usize,
) -> (World, LinkDelays) {
    let mut world = World::new(Setup {
        topology,
        views: false,
        ..Setup::new(seed, nodes)
    });
    let mut delays = if has_random_delays {
        LinkDelays::randomise(&mut world)
    } else {
        LinkDelays::of(&world)
    };
    delays.run_for(&mut world, 15);
    world.latencies.start();
    world.tally = Default::default();

    for number in 0..alerts {
        world.publish(number * 7 % nodes, Class::Routine);
        world.run_for(50);
        if number % 20 == 19 {
            delays.measure(&mut world);
        }
    }

    world.converge(10_000);
    (world, delays)
}

const TOPOLOGIES: [(Topology, bool); 6] = [
    (Topology::Full, false),
    (Topology::Full, true),
    (Topology::Ring, false),
    (Topology::Line, false),
    (Topology::Star, false),
    (Topology::Sparse(5), true),
];

fn assert_single_copy_on_shortest_path(
    nodes: usize,
    alerts: usize,
    topologies: &[(Topology, bool)],
) {
    for &(topology, has_random_delays) in topologies {
        for seed in seeds(401, 1) {
            let (world, delays) = busy_mesh(seed, nodes, topology, has_random_delays, alerts);
            let copies = world.tally.copies_per_delivery();
            let stretch = delays.latency_stretch(&world, 990);
            let p50 = world.latencies.quantile_ms(500);
            let p99 = world.latencies.quantile_ms(990);
            println!(
                "{nodes} nodes, {topology:?}: {copies:.3} copies, p50 {p50} ms, p99 {p99} ms, stretch {stretch:.2}"
            );
            assert!(
                copies <= 1.1,
                "seed {seed}, {nodes} nodes, {topology:?}: {copies} copies, {:?}",
                world.tally
            );
            assert!(
                stretch <= 1.3,
                "seed {seed}, {nodes} nodes, {topology:?}: {stretch} times the shortest path"
            );
        }
    }
}

#[test]
fn three_nodes_receive_one_copy_on_shortest_path() {
    assert_single_copy_on_shortest_path(3, 100, &TOPOLOGIES);
}

#[test]
fn twelve_nodes_receive_one_copy_on_shortest_path() {
    assert_single_copy_on_shortest_path(12, 60, &TOPOLOGIES);
}

// Full meshes of the following sizes take minutes in an unoptimised build. The `mesh_scale` example measures them.

#[test]
fn thirty_six_nodes_receive_one_copy_on_shortest_path() {
    assert_single_copy_on_shortest_path(36, 40, &[(Topology::Sparse(5), true)]);
}

#[test]
fn sixty_nodes_receive_one_copy_on_shortest_path() {
    assert_single_copy_on_shortest_path(60, 30, &[(Topology::Sparse(4), true)]);
}

#[test]
fn announcements_do_not_grow_quadratically() {
    let control = |nodes: usize| {
        let (world, _) = busy_mesh(402, nodes, Topology::Full, false, 60);
        let per_node = world.tally.control_bytes / nodes as u64;
        println!("{nodes} nodes: {per_node} control bytes per node in 3 s at 20 alerts per second");
        (
            world.tally.messages_of("have") as f64 / nodes as f64,
            per_node,
        )
    };

    let (small, _) = control(8);
    let (large, bytes) = control(24);
    assert!(
        large <= 2.0 * small,
        "tripling the nodes raised announcements per node from {small} to {large}"
    );
    assert!(
        bytes <= 23_000,
        "each of 24 nodes sent {bytes} control bytes, including pulses"
    );
}

/// Infers the parent of `node` in the push tree of node 0, from the `arrivals` (node and latency in microseconds) of
/// one entry.
fn tree_parent(world: &World, arrivals: &[(usize, u64)], node: usize) -> usize {
    let arrived = |node: usize| {
        arrivals
            .iter()
            .find(|(reader, _)| *reader == node)
            .map_or(0, |(_, us)| *us)
    };

    let before =
        (0..world.nodes.len()).filter(|peer| *peer != node && world.is_linked(node, *peer));
    let gap = |peer: &usize| {
        let delay = world.delay_us(*peer, node);
        arrived(node).abs_diff(arrived(*peer) + delay)
    };
    before
        .filter(|peer| *peer == 0 || arrived(*peer) > 0)
        .min_by_key(gap)
        .expect("a neighbour pushed the entry")
}

#[test]
fn failed_tree_edge_costs_one_timeout_and_loses_nothing() {
    let mut cut = 0;
    for seed in seeds(410, 6) {
        let topology = Topology::Sparse(5);
        let mut world = World::new(Setup {
            topology,
            views: false,
            ..Setup::new(seed, 12)
        });
        let mut delays = LinkDelays::randomise(&mut world);
        delays.run_for(&mut world, 15);

        let publish = |world: &mut World| {
            world.latencies.start();
            world.publish(0, Class::Routine);
            let log = world.replica(0).own_log();
            world.run_for(10);
            (log, world.nodes[0].disk.durable().height(&log) - 1)
        };
        publish(&mut world);
        world.run_for(3_000);

        let arrivals: Vec<(usize, u64)> = world
            .latencies
            .deliveries()
            .iter()
            .map(|(_, to, us)| (*to, *us))
            .collect();

        // Cut the edge over which the farthest node receives the entries of node 0. The cut is not detected at first.
        let (victim, _) = *arrivals
            .iter()
            .max_by_key(|(_, us)| *us)
            .expect("the entry was delivered");
        let parent = tree_parent(&world, &arrivals, victim);
        world.cut(parent, victim);

        let rtt_ms = 2 * 40;
        for round in 0..12 {
            let (log, seq) = publish(&mut world);
            let elapsed_ms = world
                .run_until(5_000, |world| stores(world, victim, log, seq))
                .unwrap_or_else(|| {
                    panic!("seed {seed}: entry {round} never reached node {victim}")
                });

            // The bound covers batching, the announcement, the wait for a push, the request and the response. Once the
            // topology map is updated, entries arrive by push again.
            let wait = 250 + 150 + 2 * rtt_ms + 3 * rtt_ms / 2 + 100;
            assert!(
                elapsed_ms <= wait,
                "seed {seed}: entry {round} took {elapsed_ms} ms without its tree edge; the limit is {wait} ms"
            );

            cut += u64::from(elapsed_ms > 150);
            world.run_for(300);
        }

        world.heal_all();
        world.converge(10_000);
    }

    assert!(cut > 0, "no tree edge was cut");
}

#[test]
fn idle_metered_link_carries_almost_no_traffic() {
    for (nodes, topology) in [(2, Topology::Full), (12, Topology::Star)] {
        for seed in seeds(430, 1) {
            let setup = Setup {
                cost: Cost::Metered,
                shape: Shape::SATELLITE,
                topology,
                views: false,
                ..Setup::new(seed, nodes)
            };
            let mut world = World::new(setup);
            assert!(world.await_standing_keys());
            world.run_for(240_000);
            let bytes = world.tally.frame_bytes;
            world.run_for(3_600_000);

            let links = if nodes == 2 { 1.0 } else { 11.0 };
            let bits = (world.tally.frame_bytes - bytes) as f64 * 8.0 / 3_600.0 / links;
            println!(
                "{nodes} nodes: {bits:.0} bit/s of frames per idle metered link, both directions combined"
            );
            assert!(bits <= 200.0, "seed {seed}, {nodes} nodes: {bits} bit/s");
        }
    }
}
