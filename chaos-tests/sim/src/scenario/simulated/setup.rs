//! Construction of a simulated world from a scenario.

use vatra_protocol::charter::MemberRole;
use vatra_replica::Cost;

use crate::checks::l4_recovery::Recovery;
use crate::disk::{Disk, Keep};
use crate::network::{Burst, MTU_MIN};
use crate::scenario::format::Scenario;
use crate::scenario::format::line::{LineChange, LineCost, Rate};
use crate::scenario::format::quantity::{Bytes, Share};
use crate::scenario::network::{Direction, Network, configured_conditions};
use crate::scenario::plan::{Plan, links_of};
use crate::{Federation, Setup, Shape, World};

/// A new world and the roles of its nodes.
pub(super) struct InitialState {
    /// The simulated world.
    pub world: World,
    /// Node names, by index.
    pub names: Vec<String>,
    /// Whether each node may write.
    pub writers: Vec<bool>,
    /// Whether each node is currently a member.
    pub members: Vec<bool>,
}

/// Builds the initial world of a scenario. All nodes are running except those that join later.
#[must_use]
pub(super) fn build_world(scenario: &Scenario, plan: &Plan, seed: u64) -> InitialState {
    let joiners = plan.nodes_of("join");
    let all_names = || scenario.node_names().map(str::to_owned);
    // The founders of the charter take the lowest indices.
    let names: Vec<String> = all_names()
        .filter(|name| !joiners.contains(name))
        .chain(all_names().filter(|name| joiners.contains(name)))
        .collect();
    let founders = names.iter().filter(|name| !joiners.contains(*name)).count();
    let is_observer: Vec<bool> = names
        .iter()
        .map(|name| scenario.mesh.observers.contains(name))
        .collect();

    // Sites of several nodes have neither observers nor joiners, so otherwise each node is a member.
    let site_size = scenario.mesh.nodes_per_site();
    let member_count = names.len().div_ceil(site_size);
    let founder_count = founders.div_ceil(site_size).max(1);
    let mut federation = Federation::with_founders("simulated", seed, member_count, founder_count);
    if is_observer.iter().take(founders).any(|is| *is) {
        federation.next_epoch(|epoch| {
            for (member, is_observer) in epoch.members.iter_mut().zip(&is_observer) {
                member.role = if *is_observer {
                    MemberRole::Observer
                } else {
                    MemberRole::Member
                };
            }
        });
    }

    let mut sites = Vec::new();
    for node in 0..names.len() {
        let member = node / site_size;
        let index = if node % site_size == 0 {
            member
        } else {
            federation.add_site(member)
        };
        sites.push(federation.sites()[index].clone());
    }

    // A node cannot start with a charter that does not list it. Later joiners get the real charter when they join.
    let full = Federation::new("simulated", seed, member_count);
    for (index, site) in sites.iter_mut().enumerate() {
        let charter = if index < founders {
            federation.charter()
        } else {
            full.charter()
        };
        site.charter = charter.clone();
    }

    let cost = configured_conditions(scenario, "", "").cost;
    let setup = Setup {
        cost: cost_of(cost),
        ..Setup::new(seed, names.len())
    };
    let mut world = World::with_sites(setup, federation, sites);
    world.latencies.start();

    let linked = links_of(scenario);
    let index = |name: &str| names.iter().position(|other| other == name);
    let pairs: Vec<(usize, usize)> = linked
        .iter()
        .filter_map(|(a, b)| Some((index(a)?, index(b)?)))
        .map(|(a, b)| (a.min(b), a.max(b)))
        .collect();
    world.links.retain(|a, b| pairs.contains(&(a, b)));

    for uplink in &scenario.uplinks {
        let nodes: Vec<usize> = uplink.nodes.iter().filter_map(|name| index(name)).collect();
        world.uplinks.add(&nodes, (uplink.rate.0 / 8).max(1));
    }

    for (a, b) in pairs {
        for (from, to) in [(a, b), (b, a)] {
            let line = configured_conditions(scenario, &names[from], &names[to]);
            world.set_conditions((from, to), line);
        }
    }

    for (node, name) in names.iter().enumerate() {
        if joiners.contains(name) {
            world.crash(node, Keep::Nothing);
            world.nodes[node].disk = Disk::default();
        }
    }

    // The crashes above are part of the setup, so reset the recovery checks (L4).
    for (node, recovery) in world.monitor.recoveries.iter_mut().enumerate() {
        *recovery = Recovery::initial(world.nodes[node].core.is_some());
    }

    let writers = is_observer.iter().map(|is| !is).collect();
    let members = names.iter().map(|name| !joiners.contains(name)).collect();
    InitialState {
        world,
        names,
        writers,
        members,
    }
}

impl Network for World {
    fn directions(&self) -> Vec<Direction> {
        self.directed_links()
    }

    fn set_cut(&mut self, (from, to): Direction, is_cut: bool) {
        self.set_cut(from, to, is_cut);
    }

    fn set_conditions(&mut self, (from, to): Direction, line: LineChange) {
        self.pipe(from, to).shape = shape_of(line);
        self.set_cost(from, to, line.cost.map(|cost| cost_of(Some(cost))));
    }
}

/// Converts a scenario's network conditions to the simulator's representation.
#[must_use]
pub(super) fn shape_of(line: LineChange) -> Shape {
    let defaults = Shape::NEAR;
    let permille = |share: Option<Share>| share.map_or(0, Share::permille);
    let bytes = |size: Bytes| usize::try_from(size.0).unwrap_or(usize::MAX);
    let burst = line.burst.filter(|share| share.0 > 0).map(|share| Burst {
        enter_permille: share.permille(),
        leave_permille: line.burst_end.unwrap_or(LineChange::BURST_END).permille(),
        loss_permille: LineChange::BURST_LOSS.permille(),
    });
    Shape {
        delay_us: line.delay.map_or(defaults.delay_us, |delay| delay.0),
        jitter_us: line.jitter.map_or(defaults.jitter_us, |jitter| jitter.0),
        loss_permille: permille(line.loss),
        burst,
        reorder_permille: permille(line.reorder),
        corrupt_permille: permille(line.corrupt),
        // Encryption would normally catch corruption. Let a tenth of it reach the decoder, to test that as well.
        corrupt_deep_permille: permille(line.corrupt).div_ceil(10),
        rate: match line.rate {
            Some(Rate::Limited(rate)) => Some((rate.0 / 8).max(1)),
            Some(Rate::Unlimited) | None => None,
        },
        queue_bytes: line.queue.map_or(defaults.queue_bytes, bytes),
        mtu: line.mtu.map_or(defaults.mtu, bytes).max(MTU_MIN),
        duplicate_permille: permille(line.duplicate),
    }
}

fn cost_of(cost: Option<LineCost>) -> Cost {
    match cost {
        Some(LineCost::Lan) => Cost::Lan,
        Some(LineCost::Metered) => Cost::Metered,
        Some(LineCost::Wan) | None => Cost::Wan,
    }
}
