//! The counters available to `[required_effects]`, `[expect.metric]` and `when`.

use vatra_replica::Event as ReplicaEvent;

use crate::scenario::simulated::simulation::Simulation;

/// A named counter of the whole mesh.
pub struct Counter {
    /// Name of the counter.
    pub name: &'static str,
    /// Description of the counted events.
    pub about: &'static str,
    /// Function that reads the current value.
    pub read: fn(&Simulation) -> u64,
}

/// Returns a reader for a counter that the scenario runner maintains, rather than the world.
fn own(name: &'static str) -> impl Fn(&Simulation) -> u64 {
    move |simulation| simulation.counted.get(name).copied().unwrap_or(0)
}

macro_rules! own {
    ($name:literal, $about:literal) => {
        Counter {
            name: $name,
            about: $about,
            read: |simulation| own($name)(simulation),
        }
    };
}

macro_rules! fault {
    ($name:literal, $about:literal) => {
        Counter {
            name: $name,
            about: $about,
            read: |simulation| {
                simulation
                    .world
                    .fault_counts()
                    .get($name)
                    .copied()
                    .unwrap_or(0)
            },
        }
    };
}

/// All counters of the whole mesh.
pub const COUNTERS: &[Counter] = &[
    fault!(
        "dropped_by_cut",
        "frames that were blocked by a cut link or lost with its connection"
    ),
    fault!(
        "dropped_by_kill",
        "frames that were lost because a process ended"
    ),
    own!("cuts", "link directions that were newly cut"),
    own!("kills", "running processes that were killed or stopped"),
    own!("power_losses", "running nodes that lost power"),
    own!("restarts", "starts of nodes that were down"),
    own!(
        "hostile_acts",
        "Byzantine acts that were activated on a member that was able to perform them"
    ),
    own!(
        "imports",
        "bundle imports that added entries to a running node"
    ),
    own!(
        "duplicate_imports",
        "bundle imports that added no entries to a running node"
    ),
    fault!(
        "torn_writes",
        "batches that a power loss left partially written"
    ),
    fault!(
        "torn_writes_found",
        "partially written batches that were detected and discarded at startup"
    ),
    fault!("full_disks", "writes that failed because the disk was full"),
    fault!("slow_syncs", "writes that were delayed by a slow disk"),
    fault!("write_errors", "writes that failed with an I/O error"),
    fault!(
        "lies",
        "disks that started to report unsynced writes as durable"
    ),
    fault!(
        "lied_entries",
        "entries lost by disks that had reported them as durable"
    ),
    fault!("index_flips", "index rows that were corrupted"),
    fault!(
        "index_repairs",
        "stores that were rebuilt because of corrupt index rows"
    ),
    fault!("flips", "stored entries that were corrupted"),
    fault!("flips_found", "corrupt entries that were detected"),
    fault!("flips_repaired", "corrupt entries that were repaired"),
    fault!("flips_read", "corrupt entries that a node tried to send"),
    fault!("pauses", "processes that were suspended"),
    fault!("clones", "nodes that were cloned and ran twice"),
    fault!("lost_packets", "packets lost independently of others"),
    fault!("burst_losses", "packets lost in bursts"),
    fault!("corrupt_packets", "corrupt packets that were dropped"),
    fault!("corrupt_frames", "corrupt frames that reached the decoder"),
    fault!(
        "rejected_frames",
        "corrupt frames that the decoder rejected"
    ),
    fault!("reordered", "frames that were reordered"),
    fault!("black_holes", "drops of packets that exceeded the MTU"),
    fault!("retracted", "stored entries that a revocation retracted"),
    fault!("equivocate", "occurrences of this Byzantine act"),
    fault!("fork_chain", "occurrences of this Byzantine act"),
    fault!("malformed", "occurrences of this Byzantine act"),
    fault!("oversized", "occurrences of this Byzantine act"),
    fault!("seq_jump", "occurrences of this Byzantine act"),
    fault!("never_filled_gap", "occurrences of this Byzantine act"),
    fault!("missing_deps", "occurrences of this Byzantine act"),
    fault!("clock_lies", "occurrences of this Byzantine act"),
    fault!("replay", "occurrences of this Byzantine act"),
    fault!("claim_nothing", "occurrences of this Byzantine act"),
    fault!("claim_everything", "occurrences of this Byzantine act"),
    fault!("huge_ranges", "occurrences of this Byzantine act"),
    fault!("invent_heads", "occurrences of this Byzantine act"),
    fault!("never_answer", "occurrences of this Byzantine act"),
    fault!("flood", "occurrences of this Byzantine act"),
    fault!("write_others", "occurrences of this Byzantine act"),
    fault!("withhold", "occurrences of this Byzantine act"),
    fault!(
        "hollow_out",
        "entries of other members that a Byzantine member relayed without their changes"
    ),
    fault!("stale_beacons", "occurrences of this Byzantine act"),
    fault!("wrong_certificates", "occurrences of this Byzantine act"),
    fault!(
        "claim_nodes",
        "logs of other members that a Byzantine member claimed as its own"
    ),
    fault!("write_on", "occurrences of this Byzantine act"),
    fault!("forge_erasure", "occurrences of this Byzantine act"),
    fault!("forge_checkpoint", "occurrences of this Byzantine act"),
    fault!("certify_node", "occurrences of this Byzantine act"),
    fault!("backdate", "occurrences of this Byzantine act"),
    fault!("replaced_roots", "root keys that an epoch replaced"),
    fault!("rotated_keys", "node keys that were rotated"),
    fault!("quarantines", "quarantines that a node began"),
    fault!("rekeys", "sealing keys that were rotated"),
    own!(
        "source_items",
        "source items that were submitted for import"
    ),
    own!(
        "cancellations",
        "alerts that a \"cancel\" step tried to cancel"
    ),
    own!("erasures", "alerts that an \"erase\" step tried to erase"),
    Counter {
        name: "hidden_changes",
        about: "peak number of stored changes that were erased or pruned on one node",
        read: |simulation| simulation.world.monitor.hidden_changes_max as u64,
    },
    own!(
        "restored_disks",
        "stores that were rolled back to a snapshot or backup"
    ),
    own!("wiped_disks", "non-empty stores that were erased"),
    own!(
        "clock_changes",
        "wall clocks of running nodes that a step has moved"
    ),
    own!("joined", "members that joined"),
    own!("left", "members that left"),
    own!("revoked", "keys that were revoked"),
    fault!(
        "cutoff_forks",
        "forked logs of which a cutoff keeps several branches"
    ),
    fault!(
        "cutoff_gaps",
        "gaps between the ranges of entries that a cutoff keeps"
    ),
    own!("writes", "attempted writes"),
    own!("sealed", "alerts that were sealed for one other member"),
    own!("replayed", "trace events that were replayed"),
    own!(
        "dropped_by_filter",
        "UDP or TCP packets dropped by `block` (netns)"
    ),
    own!(
        "dropped_by_queue",
        "packets dropped because a link queue was full (netns)"
    ),
    own!(
        "lost_sectors",
        "unflushed sectors lost on power loss (netns)"
    ),
    own!(
        "upgrades",
        "nodes that changed their software version (netns)"
    ),
    own!(
        "previous_nodes",
        "running nodes whose binary is the previous one and not the current one (netns)"
    ),
    own!(
        "limited",
        "processes whose CPU, memory or open files were limited (netns)"
    ),
    own!(
        "bad_readers",
        "subscribers and webhook receivers that started to fail (netns)"
    ),
    own!("windows", "maintenance windows that were opened (netns)"),
    own!("polls", "TAXII pages that were read (netns)"),
    own!("checks", "executed \"check\" steps"),
    Counter {
        name: "lost_batches",
        about: "batches in progress that were lost in a crash",
        read: |simulation| simulation.world.tally.lost_batches,
    },
    Counter {
        name: "duplicates",
        about: "frames that were duplicated",
        read: |simulation| simulation.world.tally.duplicates,
    },
    Counter {
        name: "uplink_sent_bytes",
        about: "bytes that shared uplinks carried from their sites (sim)",
        read: |simulation| simulation.world.uplinks.total_bytes().sent,
    },
    Counter {
        name: "uplink_received_bytes",
        about: "bytes that shared uplinks carried to their sites (sim)",
        read: |simulation| simulation.world.uplinks.total_bytes().received,
    },
    Counter {
        name: "connections",
        about: "connections that were established",
        read: |simulation| simulation.world.tally.connections,
    },
    Counter {
        name: "acknowledged",
        about: "writes that were acknowledged",
        read: |simulation| simulation.world.tally.acknowledged,
    },
    Counter {
        name: "refused_writes",
        about: "writes that were rejected",
        read: |simulation| simulation.world.tally.rejection,
    },
    Counter {
        name: "rejected_frames",
        about: "frames that were rejected",
        read: |simulation| simulation.world.tally.rejected_frames.values().sum(),
    },
    Counter {
        name: "deliveries",
        about: "entries that reached another node",
        read: |simulation| simulation.world.tally.deliveries,
    },
    Counter {
        name: "fetched",
        about: "entries that were received by catch-up rather than by push",
        read: |simulation| simulation.world.tally.fetched,
    },
    Counter {
        name: "fruitless",
        about: "requests that received an empty response",
        read: |simulation| {
            simulation
                .world
                .monitor
                .requests
                .values()
                .map(|stats| stats.empty_total)
                .sum()
        },
    },
    Counter {
        name: "fruitless_peak",
        about: "peak number of empty responses from one peer to one node in 5 s",
        read: |simulation| {
            let peaks = simulation
                .world
                .monitor
                .requests
                .values()
                .map(|stats| u64::from(stats.empty_peak));
            peaks.max().unwrap_or(0)
        },
    },
    Counter {
        name: "shed",
        about: "pushes dropped because their queue was full",
        read: |simulation| simulation.world.tally.shed,
    },
    Counter {
        name: "forks",
        about: "detections of two different entries with the same log and sequence number",
        read: |simulation| {
            count_events(simulation, |event| {
                matches!(event, ReplicaEvent::Forked { .. })
            })
        },
    },
    Counter {
        name: "fork_proofs",
        about: "fork proofs stored, summed over all nodes",
        read: |simulation| {
            simulation
                .world
                .nodes
                .iter()
                .map(|node| node.disk.durable().forks.len() as u64)
                .sum()
        },
    },
    Counter {
        name: "new_incarnations",
        about: "running stores that started a new incarnation",
        read: |simulation| {
            count_events(simulation, |event| {
                matches!(event, ReplicaEvent::NewIncarnation { .. })
            })
        },
    },
    Counter {
        name: "vatra_panics_total",
        about: "panics of the core; the first one ends the run",
        // Always zero here: a panic ends the run and is reported as a violation of O4.
        read: |_| 0,
    },
];

fn count_events(simulation: &Simulation, predicate: impl Fn(&ReplicaEvent) -> bool) -> u64 {
    simulation
        .world
        .replica_events
        .iter()
        .filter(|(_, event)| predicate(event))
        .count() as u64
}

/// Names and descriptions of the per-node counters, which a scenario step's `when` condition can test.
pub const NODE_COUNTERS: &[(&str, &str)] = &[
    ("entries", "entries on the node's disk"),
    ("acknowledged", "writes that the node acknowledged"),
    ("links", "links of the node that are up"),
    ("runs", "starts of the node"),
    ("fork_proofs", "fork proofs that the node has stored"),
];

/// Returns the value of a per-node counter, or 0 if the name is unknown.
#[must_use]
pub(super) fn node_value(simulation: &Simulation, node: usize, counter: &str) -> u64 {
    let state = &simulation.world.nodes[node];
    match counter {
        "entries" => state.disk.durable().entries.len() as u64,
        "acknowledged" => state.acknowledged.len() as u64,
        "links" => (0..simulation.world.nodes.len())
            .filter(|peer| simulation.world.is_up(node, *peer))
            .count() as u64,
        "runs" => state.run,
        "fork_proofs" => state.disk.durable().forks.len() as u64,
        _ => 0,
    }
}

/// Returns the value of a counter, or 0 if the name is unknown. Names are validated when the scenario is loaded.
#[must_use]
pub(super) fn value(simulation: &Simulation, name: &str) -> u64 {
    COUNTERS
        .iter()
        .find(|counter| counter.name == name)
        .map_or(0, |counter| (counter.read)(simulation))
}
