//! The `mesh-scale` benchmark: traffic per delivery and idle traffic in simulated meshes of several sizes.

use std::time::Instant;

use vatra_protocol::Class;
use vatra_replica::Cost;
use vatra_sim::link_delays::LinkDelays;
use vatra_sim::signatures::Fidelity;
use vatra_sim::{Setup, Shape, Topology, World};

/// Alerts per second in the whole mesh during the busy phase, which lasts `BUSY_S` seconds.
const ALERTS_PER_S: u64 = 20;
const BUSY_S: u64 = 30;
/// Duration of the idle phase, in seconds.
const IDLE_S: u64 = 600;

struct Mesh {
    name: &'static str,
    topology: Topology,
    /// Whether round-trip times vary between links and are remeasured, with jitter, every second.
    is_real: bool,
    cost: Cost,
}

const MESHES: [Mesh; 7] = [
    Mesh {
        name: "full",
        topology: Topology::Full,
        is_real: false,
        cost: Cost::Wan,
    },
    Mesh {
        name: "full, real",
        topology: Topology::Full,
        is_real: true,
        cost: Cost::Wan,
    },
    Mesh {
        name: "sparse, real",
        topology: Topology::Sparse(5),
        is_real: true,
        cost: Cost::Wan,
    },
    Mesh {
        name: "ring",
        topology: Topology::Ring,
        is_real: false,
        cost: Cost::Wan,
    },
    Mesh {
        name: "line",
        topology: Topology::Line,
        is_real: false,
        cost: Cost::Wan,
    },
    Mesh {
        name: "star",
        topology: Topology::Star,
        is_real: false,
        cost: Cost::Wan,
    },
    Mesh {
        name: "star, metered",
        topology: Topology::Star,
        is_real: false,
        cost: Cost::Metered,
    },
];

/// Prints a table with one row for each topology and each of the `sizes`.
pub(super) fn print_table(sizes: &[usize]) {
    println!(
        "{ALERTS_PER_S} alerts per second across all nodes for {BUSY_S} s, then {IDLE_S} s idle; all sizes are \
             frame bytes"
    );
    println!(
        "{:15}  nodes  copies  messages/del.  bytes/del.  control/del.  p50 ms  p99 ms      p99/path  settled ms  \
         idle KB/node/h  idle bit/s/link  real s",
        "mesh"
    );

    for &nodes in sizes {
        for mesh in &MESHES {
            measure(mesh, nodes);
        }
    }
}

/// Returns a world with the given mesh, and the delays of its links.
fn build(mesh: &Mesh, nodes: usize) -> (World, LinkDelays) {
    let mut setup = Setup {
        views: false,
        topology: mesh.topology,
        cost: mesh.cost,
        // Use real encodings and signatures, because the benchmark measures bytes on the links.
        fidelity: Fidelity::Real,
        ..Setup::new(7, nodes)
    };
    if mesh.cost == Cost::Metered {
        setup.shape = Shape {
            delay_us: 300_000,
            jitter_us: 10_000,
            rate: Some(128_000),
            ..Shape::NEAR
        };
    }

    let mut world = World::new(setup);
    let delays = if mesh.is_real {
        LinkDelays::randomise(&mut world)
    } else {
        LinkDelays::of(&world)
    };
    (world, delays)
}

/// Runs a busy phase and an idle phase, and prints the row of the mesh.
fn measure(mesh: &Mesh, nodes: usize) {
    let started = Instant::now();
    let (mut world, mut delays) = build(mesh, nodes);
    delays.run_for(&mut world, 20);

    let before = world.tally.clone();
    world.latencies.start();
    for second in 0..BUSY_S {
        for number in 0..ALERTS_PER_S {
            let alert = (second * ALERTS_PER_S + number) as usize;
            world.publish(alert * 7 % nodes, Class::Routine);
            world.run_for(1000 / ALERTS_PER_S);
        }
        delays.measure(&mut world);
    }
    let settled = world.converge(60_000);

    let after = &world.tally;
    let deliveries = (after.deliveries - before.deliveries).max(1) as f64;
    let copies = (after.copies - before.copies) as f64 / deliveries;
    let bytes = (after.frame_bytes - before.frame_bytes) as f64 / deliveries;
    let messages = (after.messages_total() - before.messages_total()) as f64 / deliveries;
    let control = (after.control_bytes - before.control_bytes) as f64 / deliveries;

    delays.run_for(&mut world, 100);
    let before_idle = world.tally.control_bytes;
    delays.run_for(&mut world, IDLE_S);
    let idle_bytes_per_s = (world.tally.control_bytes - before_idle) as f64 / IDLE_S as f64;

    println!(
        "{:15}  {nodes:5}  {copies:6.3}  {messages:13.2}  {bytes:10.0}  {control:12.0}  {:6.1}  {:6.1}  {:12.2}  {settled:10}  \
         {:14.0}  {:15.0}  {:6.1}",
        mesh.name,
        world.latencies.quantile_ms(500),
        world.latencies.quantile_ms(990),
        delays.latency_stretch(&world, 990),
        idle_bytes_per_s * 3600.0 / 1000.0 / nodes as f64,
        idle_bytes_per_s * 8.0 / delays.count() as f64,
        started.elapsed().as_secs_f64()
    );
}
