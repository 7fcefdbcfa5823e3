//! The discrete-event simulation: nodes, links and the event loop that advances virtual time.

pub(crate) mod connections;
mod control;
mod corruption;
pub(crate) mod driver;
mod faults;
mod links;
mod membership;
mod operations;
mod partitions;
mod quarantine;
mod queue;
mod receive;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_core::CoreInput;
use vatra_protocol::pack::Packer;
use vatra_protocol::{EntryHash, LogId, NodeKey};
use vatra_replica::{Cost, Event as ReplicaEvent, Input};

use crate::federation::{Federation, Site};
use crate::hostile::HostileNode;
use crate::injected_bugs::Bug;
use crate::latencies::Latencies;
use crate::monitor::Monitor;
use crate::network::{InFlight, Shape};
use crate::node::Node;
use crate::rng::SimRng;
use crate::signatures::Fidelity;
use crate::tally::{History, Tally};
use crate::uplinks::Uplinks;
use crate::world::links::{Link, Links};
use crate::world::queue::Queue;

/// The shape of the link graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Every node is linked to every other.
    Full,
    /// Each node is linked to the next.
    Line,
    /// A line whose ends are linked.
    Ring,
    /// Every node is linked to node 0 only.
    Star,
    /// A ring with random chords, with approximately this average degree.
    Sparse(u64),
}

/// The parameters of a simulation.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed from which all randomness derives.
    pub seed: u64,
    /// Number of nodes, one per member.
    pub nodes: usize,
    /// The link graph.
    pub topology: Topology,
    /// Initial latency, bandwidth and fault rates of all links.
    pub shape: Shape,
    /// Default cost class of the links.
    pub cost: Cost,
    /// Minimum and maximum latency of a disk sync, in microseconds.
    pub sync_us: (u64, u64),
    /// Maximum initial skew of a wall clock in either direction, in milliseconds.
    pub skew_ms: u64,
    /// Whether the oracle computes views and digests. If not, only logs are compared.
    pub views: bool,
    /// Whether signatures and frame encoding are real or approximated.
    pub fidelity: Fidelity,
    /// The injected bug, if any.
    pub bug: Option<Bug>,
}

impl Setup {
    /// Returns the default setup: a full mesh of `nodes` nodes with fault-free links.
    #[must_use]
    pub fn new(seed: u64, nodes: usize) -> Setup {
        Setup {
            seed,
            nodes,
            topology: Topology::Full,
            shape: Shape::NEAR,
            cost: Cost::Wan,
            sync_us: (300, 2_000),
            skew_ms: 0,
            views: true,
            fidelity: Fidelity::of(seed),
            bug: None,
        }
    }
}

/// A scheduled event. `number` identifies a connection and `run` a process run, so that stale events can be ignored.
#[derive(Debug)]
pub(crate) enum Event {
    Tick {
        node: usize,
    },
    Synced {
        node: usize,
        run: u64,
    },
    PipeFree {
        from: usize,
        to: usize,
        number: u64,
    },
    Arrive {
        from: usize,
        to: usize,
        number: u64,
        in_flight: InFlight,
    },
    Up {
        node: usize,
        peer: usize,
        number: u64,
    },
    RttMeasured {
        node: usize,
        peer: usize,
        number: u64,
    },
    IdleTimeout {
        node: usize,
        peer: usize,
        number: u64,
        cut_number: u64,
    },
    Dial {
        a: usize,
        b: usize,
    },
    SetCut {
        from: usize,
        to: usize,
        is_cut: bool,
    },
    Act {
        node: usize,
    },
    Repair {
        node: usize,
        run: u64,
    },
}

/// A running simulation.
pub struct World {
    /// The parameters of the simulation.
    pub setup: Setup,
    /// The members and their charter.
    pub federation: Federation,
    /// The nodes, by index.
    pub nodes: Vec<Node>,
    /// The capacities that the links of a site share.
    pub uplinks: Uplinks,
    /// Event and traffic counters.
    pub tally: Tally,
    /// Replication latency samples.
    pub latencies: Latencies,
    /// The events that the replicas reported, each with the index of its node.
    pub replica_events: Vec<(usize, ReplicaEvent)>,
    /// Messages that describe the invariant violations found so far.
    pub violations: Vec<String>,
    /// Hashes of all entries that an origin ever signed, by log and sequence number.
    pub ledger: BTreeMap<(LogId, u64), BTreeSet<EntryHash>>,
    /// The state of the invariant checkers.
    pub monitor: Monitor,
    /// Indices of the nodes that share each cloned key.
    pub(crate) twins: BTreeMap<NodeKey, Vec<usize>>,
    /// Byzantine nodes, by index.
    pub(crate) hostile: BTreeMap<usize, HostileNode>,
    /// Node keys that Byzantine nodes have certified with the root keys of their members.
    pub(crate) stolen_root_keys: BTreeSet<NodeKey>,
    pub(crate) index: BTreeMap<NodeKey, usize>,
    pub(crate) links: Links,
    pub(crate) now_us: u64,
    pub(crate) queue: Queue,
    pub(crate) inbox: VecDeque<(usize, Input)>,
    pub(crate) history: History,
    pub(crate) network_rng: SimRng,
    pub(crate) work_rng: SimRng,
    pub(crate) fault_rng: SimRng,
    pub(crate) packer: Packer,
    pub(crate) op_count: u64,
    /// Acknowledged entries that their node lost while another node stored them. They must still replicate everywhere
    /// (S1).
    pub(crate) recoverable: BTreeSet<(LogId, u64, EntryHash)>,
    /// Backups from earlier process runs, by node.
    pub(crate) backups: BTreeMap<usize, crate::disk::Backup>,
}

/// Maximum number of replica events, and of violations, that are recorded.
const RECORDED_MAX: usize = 20_000;

impl World {
    /// Creates a world and starts all its nodes.
    #[must_use]
    pub fn new(setup: Setup) -> World {
        let federation = Federation::new("simulated", setup.seed, setup.nodes);
        let sites = federation.sites().to_vec();
        World::with_sites(setup, federation, sites)
    }

    /// Creates a world from `sites` and starts all its nodes. Each site has its own charter, so they may belong to
    /// different federations.
    #[must_use]
    pub fn with_sites(setup: Setup, federation: Federation, sites: Vec<Site>) -> World {
        let mut clocks = SimRng::new(setup.seed, "clocks");
        let mut skew = || {
            let skew = clocks.below(2 * setup.skew_ms + 1);
            i64::try_from(skew).unwrap_or(0) - i64::try_from(setup.skew_ms).unwrap_or(0)
        };
        let nodes: Vec<Node> = sites
            .iter()
            .map(|site| Node::new(site.clone(), skew()))
            .collect();
        let mut world = World {
            index: sites
                .iter()
                .enumerate()
                .map(|(index, site)| (site.key, index))
                .collect(),
            links: Links::default(),
            uplinks: Uplinks::default(),
            now_us: 0,
            queue: Queue::default(),
            inbox: VecDeque::new(),
            history: History::default(),
            network_rng: SimRng::new(setup.seed, "network"),
            work_rng: SimRng::new(setup.seed, "work"),
            fault_rng: SimRng::new(setup.seed, "faults"),
            packer: Packer::new(),
            op_count: 0,
            recoverable: BTreeSet::new(),
            backups: BTreeMap::new(),
            monitor: Monitor::default(),
            twins: BTreeMap::new(),
            hostile: BTreeMap::new(),
            stolen_root_keys: BTreeSet::new(),
            tally: Tally::default(),
            latencies: Latencies::default(),
            replica_events: Vec::new(),
            violations: Vec::new(),
            ledger: BTreeMap::new(),
            federation,
            nodes,
            setup,
        };

        for (a, b) in world.pairs() {
            world.links.insert(a, b, Link::new(world.setup.shape));
        }

        for node in 0..world.nodes.len() {
            world.monitor.grow(node);
        }

        for node in 0..world.nodes.len() {
            world.start(node);
        }

        world
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        let count = self.nodes.len();
        let all = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
        let ring = |a: usize, b: usize| a + 1 == b || (a == 0 && b + 1 == count);
        let mut rng = SimRng::new(self.setup.seed, "chords");
        let mut chord = |degree: u64| {
            rng.below(1_000_000) * (count as u64) < degree.saturating_sub(2) * 1_000_000
        };
        let linked = |(a, b): &(usize, usize)| match self.setup.topology {
            Topology::Full => true,
            Topology::Line => a + 1 == *b,
            Topology::Ring => ring(*a, *b),
            Topology::Star => *a == 0,
            Topology::Sparse(degree) => chord(degree) || ring(*a, *b),
        };
        all.filter(linked).collect()
    }

    /// Returns the virtual time since the start, in milliseconds.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// Returns the virtual time since the start, in microseconds.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub fn history_hash(&self) -> String {
        self.history.hash()
    }

    /// Runs the simulation for `ms` milliseconds of virtual time.
    pub fn run_for(&mut self, ms: u64) {
        let end = self.now_us + ms * 1000;
        while self.queue.next_at().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now_us = end;
    }

    /// Runs the simulation until `condition` is true, polling it every 20 virtual milliseconds.
    ///
    /// Returns the elapsed milliseconds, or `None` if the condition is still false after `ms_max`.
    pub fn run_until(
        &mut self,
        ms_max: u64,
        mut condition: impl FnMut(&World) -> bool,
    ) -> Option<u64> {
        const POLL_MS: u64 = 20;

        let start = self.now_ms();
        loop {
            if condition(self) {
                return Some(self.now_ms() - start);
            }
            if self.now_ms() - start >= ms_max {
                return None;
            }
            self.run_for(POLL_MS);
        }
    }

    fn step(&mut self) {
        let Some((at, event)) = self.queue.pop() else {
            return;
        };

        // Events are overdue after `skip`.
        self.now_us = self.now_us.max(at);
        self.tally.events += 1;
        match event {
            Event::Tick { node } => self.tick(node, at),
            Event::Synced { node, run } => self.synced(node, run),
            Event::PipeFree { from, to, number } => self.on_pipe_free(from, to, number),
            Event::Arrive {
                from,
                to,
                number,
                in_flight,
            } => self.arrive(from, to, number, in_flight),
            Event::Up { node, peer, number } => self.on_connected(node, peer, number),
            Event::RttMeasured { node, peer, number } => self.on_rtt_measured(node, peer, number),
            Event::IdleTimeout {
                node,
                peer,
                number,
                cut_number,
            } => self.on_idle_timeout(node, peer, number, cut_number),
            Event::Dial { a, b } => self.dial(a, b),
            Event::SetCut { from, to, is_cut } => self.set_cut(from, to, is_cut),
            Event::Repair { node, run } => self.repair_store(node, run),
            Event::Act { node } => self.act(node),
        }

        self.drain();
        self.run_periodic_checks();
    }

    fn tick(&mut self, node: usize, at: u64) {
        // A tick that was rescheduled stays in the queue. Ignore it unless it is the current one.
        if self.nodes[node].tick_at == Some(at) && !self.nodes[node].is_paused {
            self.nodes[node].tick_at = None;
            self.inbox.push_back((node, Input::Tick));
        }
    }

    /// Delivers the inputs in the inbox to their cores, and runs a round on each node that is not waiting for a sync.
    pub(crate) fn drain(&mut self) {
        while let Some((index, input)) = self.inbox.pop_front() {
            let node = &mut self.nodes[index];
            if node.core.is_none() || node.is_paused {
                continue;
            }
            node.inputs.push(CoreInput::Replica(input));
            if node.outputs.is_none() {
                self.round(index);
            }
        }
    }

    pub(crate) fn schedule_tick(&mut self, node: usize, at: u64) {
        if self.nodes[node].tick_at != Some(at) {
            self.nodes[node].tick_at = Some(at);
            self.schedule(at, Event::Tick { node });
        }
    }

    pub(crate) fn schedule(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now_us), event);
    }

    /// Records an invariant violation, prefixed with the virtual time.
    pub(crate) fn violation(&mut self, message: String) {
        if self.violations.len() < RECORDED_MAX {
            self.violations
                .push(format!("{} ms: {message}", self.now_ms()));
        }
    }

    pub(crate) fn record_replica_event(&mut self, node: usize, event: ReplicaEvent) {
        match event {
            ReplicaEvent::Corrupt { .. } => self.tally.count_fault("flips_found"),
            ReplicaEvent::Repaired { .. } => self.tally.count_fault("flips_repaired"),
            _ => {}
        }
        if self.replica_events.len() < RECORDED_MAX {
            self.replica_events.push((node, event));
        }
    }
}

/// Returns the seeds that a test should run: `count` consecutive seeds starting at `first`.
///
/// `VATRA_SIM_MORE` multiplies `count`, and `VATRA_SIM_SEED` selects a single seed instead.
///
/// # Panics
///
/// Panics if either variable is set to a value that is not an unsigned integer.
#[must_use]
pub fn seeds(first: u64, count: u64) -> Vec<u64> {
    let env_number = |name: &str| {
        std::env::var(name).ok().map(|text| {
            text.parse::<u64>()
                .expect("VATRA_SIM_SEED and VATRA_SIM_MORE must be unsigned integers")
        })
    };
    match env_number("VATRA_SIM_SEED") {
        Some(seed) => vec![seed],
        None => (first..first + count * env_number("VATRA_SIM_MORE").unwrap_or(1)).collect(),
    }
}
