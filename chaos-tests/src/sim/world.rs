//! The world: nodes, links and the queue of what happens next.

pub(crate) mod connections;
mod control;
mod corruption;
pub(crate) mod driver;
mod faults;
mod links;
mod partitions;
mod queue;
mod receive;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use vatra_model::pack::Packer;
use vatra_model::{EntryHash, LogId, NodeKey};
use vatra_node::core::CoreInput;
use vatra_replica::{Cost, Event as ReplicaEvent, Input};

use crate::sim::federation::{Federation, Site};
use crate::sim::hostile::HostileNode;
use crate::sim::injected_bugs::Bug;
use crate::sim::latencies::Latencies;
use crate::sim::monitor::Monitor;
use crate::sim::network::{InFlight, Shape};
use crate::sim::node::Node;
use crate::sim::rng::SimRng;
use crate::sim::signatures::Fidelity;
use crate::sim::tally::{History, Tally};
use crate::sim::world::links::{Link, Links};
use crate::sim::world::queue::Queue;

/// Who is linked with whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// Everybody with everybody.
    Full,
    /// Each with the next.
    Line,
    /// A line whose ends meet.
    Ring,
    /// Everybody with the first.
    Star,
    /// A ring with chords by chance, so that a node has about so many links.
    Sparse(u64),
}

/// What a world is made of.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Everything that looks random comes from it.
    pub seed: u64,
    /// How many nodes, one for each member.
    pub nodes: usize,
    /// Their links.
    pub topology: Topology,
    /// What all links are like.
    pub shape: Shape,
    /// What links cost.
    pub cost: Cost,
    /// Time that a durable write takes, from and to, in microseconds.
    pub sync_us: (u64, u64),
    /// Wall clocks are wrong by up to so much, in milliseconds.
    pub skew_ms: u64,
    /// Make views and digests; without, only logs are compared.
    pub views: bool,
    /// Real signatures and bytes, or cheap ones.
    pub fidelity: Fidelity,
    /// Bytes of entries of one origin that a disk may hold; `None` = not looked at.
    pub origin_bytes_max: Option<u64>,
    /// A mistake to be caught; takes effect with the feature `planted` only.
    pub bug: Option<Bug>,
}

impl Setup {
    /// So many nodes, linked with each other over good lines.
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
            origin_bytes_max: None,
            bug: None,
        }
    }
}

/// Something that will happen.
#[derive(Debug)]
pub(crate) enum Event {
    Tick { node: usize },
    Synced { node: usize, run: u64 },
    PipeFree { from: usize, to: usize, number: u64 },
    Arrive { from: usize, to: usize, number: u64, in_flight: InFlight },
    Up { node: usize, peer: usize, number: u64 },
    RttMeasured { node: usize, peer: usize, number: u64 },
    IdleTimeout { node: usize, peer: usize, number: u64, cut_number: u64 },
    Dial { a: usize, b: usize },
    SetCut { from: usize, to: usize, is_cut: bool },
    Act { node: usize },
    Repair { node: usize, run: u64 },
}

/// A whole world.
pub struct World {
    /// What it was made of.
    pub setup: Setup,
    /// Its members.
    pub federation: Federation,
    /// Its nodes.
    pub nodes: Vec<Node>,
    /// What was counted.
    pub tally: Tally,
    /// How long deliveries took.
    pub latencies: Latencies,
    /// What the cores noted, by node.
    pub replica_events: Vec<(usize, ReplicaEvent)>,
    /// What must not happen and did.
    pub violations: Vec<String>,
    /// Every entry that the core of its own node ever signed, by place.
    pub ledger: BTreeMap<(LogId, u64), BTreeSet<EntryHash>>,
    /// What the invariants remember.
    pub monitor: Monitor,
    /// Nodes that share a key.
    pub(crate) twins: BTreeMap<NodeKey, Vec<usize>>,
    /// Nodes that hold a valid key and do as they like.
    pub(crate) hostile: BTreeMap<usize, HostileNode>,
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
    /// Acknowledged on a store that was replaced since, and held elsewhere then.
    pub(crate) recoverable: BTreeSet<(LogId, u64, EntryHash)>,
    /// Copies of stores from earlier runs.
    pub(crate) backups: BTreeMap<usize, crate::sim::disk::Backup>,
}

/// Notes and violations that are kept.
const RECORDED_MAX: usize = 20_000;

impl World {
    /// A running world.
    #[must_use]
    pub fn new(setup: Setup) -> World {
        let federation = Federation::new("simulated", setup.seed, setup.nodes);
        let sites = federation.sites().to_vec();
        World::with_sites(setup, federation, sites)
    }

    /// A running world of nodes that may be of several federations; each has its own charter.
    #[must_use]
    pub fn with_sites(setup: Setup, federation: Federation, sites: Vec<Site>) -> World {
        let mut clocks = SimRng::new(setup.seed, "clocks");
        let mut skew = || {
            let skew = clocks.below(2 * setup.skew_ms + 1);
            i64::try_from(skew).unwrap_or(0) - i64::try_from(setup.skew_ms).unwrap_or(0)
        };
        let nodes: Vec<Node> = sites.iter().map(|site| Node::new(site.clone(), skew())).collect();
        let mut world = World {
            index: sites.iter().enumerate().map(|(index, site)| (site.key, index)).collect(),
            links: Links::default(),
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
        let mut chord = |degree: u64| rng.below(1_000_000) * (count as u64) < degree.saturating_sub(2) * 1_000_000;
        let linked = |(a, b): &(usize, usize)| match self.setup.topology {
            Topology::Full => true,
            Topology::Line => a + 1 == *b,
            Topology::Ring => ring(*a, *b),
            Topology::Star => *a == 0,
            Topology::Sparse(degree) => chord(degree) || ring(*a, *b),
        };
        all.filter(linked).collect()
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_us / 1000
    }

    /// Microseconds since the start.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Hash of everything that happened so far.
    #[must_use]
    pub fn history_hash(&self) -> String {
        self.history.hash()
    }

    /// Lets time pass.
    pub fn run_for(&mut self, ms: u64) {
        let end = self.now_us + ms * 1000;
        while self.queue.next_at().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now_us = end;
    }

    /// Lets time pass until something holds; says after how many milliseconds, or `None` when it did not.
    pub fn run_until(&mut self, ms_max: u64, mut condition: impl FnMut(&World) -> bool) -> Option<u64> {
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
        let Some((at, event)) = self.queue.pop() else { return };
        self.now_us = at;
        self.tally.events += 1;
        match event {
            Event::Tick { node } => self.tick(node),
            Event::Synced { node, run } => self.synced(node, run),
            Event::PipeFree { from, to, number } => self.on_pipe_free(from, to, number),
            Event::Arrive { from, to, number, in_flight } => self.arrive(from, to, number, in_flight),
            Event::Up { node, peer, number } => self.on_connected(node, peer, number),
            Event::RttMeasured { node, peer, number } => self.on_rtt_measured(node, peer, number),
            Event::IdleTimeout { node, peer, number, cut_number } => {
                self.on_idle_timeout(node, peer, number, cut_number)
            }
            Event::Dial { a, b } => self.dial(a, b),
            Event::SetCut { from, to, is_cut } => self.set_cut(from, to, is_cut),
            Event::Repair { node, run } => self.repair_store(node, run),
            Event::Act { node } => self.act(node),
        }
        self.drain();
        self.run_periodic_checks();
    }

    fn tick(&mut self, node: usize) {
        if self.nodes[node].tick_at == Some(self.now_us) && !self.nodes[node].is_paused {
            self.nodes[node].tick_at = None;
            self.inbox.push_back((node, Input::Tick));
        }
    }

    /// Hands waiting inputs to their cores and does what follows.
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

    /// Notes what must not happen.
    pub(crate) fn violation(&mut self, message: String) {
        if self.violations.len() < RECORDED_MAX {
            self.violations.push(format!("{} ms: {message}", self.now_ms()));
        }
    }

    pub(crate) fn record_replica_event(&mut self, node: usize, event: ReplicaEvent) {
        match event {
            ReplicaEvent::Corrupt { .. } => self.tally.count_fault("flips_found"),
            ReplicaEvent::Repaired { .. } => self.tally.count_fault("flips_mended"),
            _ => {}
        }
        if self.replica_events.len() < RECORDED_MAX {
            self.replica_events.push((node, event));
        }
    }
}

/// The seeds of a test: the one that `VATRA_SIM_SEED` asks for, else `first` and so many after it, or so many
/// times as many as `VATRA_SIM_MORE` says.
///
/// # Panics
/// If a variable is set and not a number.
#[must_use]
pub fn seeds(first: u64, count: u64) -> Vec<u64> {
    let env_number = |name: &str| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().expect("VATRA_SIM_SEED and VATRA_SIM_MORE must be unsigned integers"))
    };
    match env_number("VATRA_SIM_SEED") {
        Some(seed) => vec![seed],
        None => (first..first + count * env_number("VATRA_SIM_MORE").unwrap_or(1)).collect(),
    }
}
