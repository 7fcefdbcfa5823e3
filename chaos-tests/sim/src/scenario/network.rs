//! Network faults for both backends: tracks which steps have cut or changed each direction of each link.
//!
//! Faults can overlap, so a direction is restored only when the last step that cut it ends.

use std::collections::{BTreeMap, BTreeSet};

use super::format::Scenario;
use super::format::line::{LineChange, Profile};
use super::format::quantity::{Share, Span};
use super::format::selector::Links;
use super::format::verbs::Action;
use super::plan::{OCCURRENCES_MAX, Occurrence, sample_span};
use crate::rng::SimRng;

/// Identifier of an active step.
pub type FaultId = u64;
/// One direction of a link: the indices of the sender and the receiver.
pub type Direction = (usize, usize);

/// A simulated or emulated network that faults can be applied to.
pub trait Network {
    /// Returns both directions of every link.
    fn directions(&self) -> Vec<Direction>;
    /// Blocks or unblocks a direction.
    fn set_cut(&mut self, direction: Direction, is_cut: bool);
    /// Sets the network conditions of a direction.
    fn set_conditions(&mut self, direction: Direction, line: LineChange);
}

/// A scheduled cut or restoration of some directions.
#[derive(Debug)]
pub struct Switch {
    /// Time since the start of the step, in milliseconds.
    pub after_ms: u64,
    pub(super) is_cut: bool,
    directions: Vec<Direction>,
}

/// The active cuts and changes of network conditions, by step.
#[derive(Debug, Default)]
pub struct NetworkFaults {
    cuts: BTreeMap<Direction, BTreeSet<FaultId>>,
    changes: Vec<(FaultId, Direction, LineChange)>,
}

impl NetworkFaults {
    /// Applies `switch` on behalf of step `fault_id`, and returns the number of directions that it newly cut.
    pub fn switch(
        &mut self,
        network: &mut impl Network,
        fault_id: FaultId,
        switch: &Switch,
    ) -> u64 {
        let mut count = 0;
        for direction in &switch.directions {
            let cut_by = self.cuts.entry(*direction).or_default();
            let was_open = cut_by.is_empty();
            let _is_new = if switch.is_cut {
                cut_by.insert(fault_id)
            } else {
                cut_by.remove(&fault_id)
            };

            if was_open != cut_by.is_empty() {
                network.set_cut(*direction, switch.is_cut);
                count += u64::from(switch.is_cut);
            }
        }

        count
    }

    /// Returns the directions that no step has cut.
    pub fn open_directions(&self, network: &impl Network) -> BTreeSet<Direction> {
        let is_open = |it: &Direction| self.cuts.get(it).is_none_or(BTreeSet::is_empty);
        network.directions().into_iter().filter(is_open).collect()
    }

    /// Returns whether a step has changed the conditions of any direction.
    #[must_use]
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Cuts all directions to and from `node`.
    pub fn isolate(&mut self, network: &mut impl Network, fault_id: FaultId, node: usize) {
        let directions = network
            .directions()
            .into_iter()
            .filter(|(from, to)| [*from, *to].contains(&node))
            .collect();
        self.switch(
            network,
            fault_id,
            &Switch {
                after_ms: 0,
                is_cut: true,
                directions,
            },
        );
    }

    /// Records a change of network conditions. It takes effect with [`NetworkFaults::reshape`].
    pub fn change(
        &mut self,
        network: &impl Network,
        fault_id: FaultId,
        names: &[String],
        links: &Links,
        line: LineChange,
    ) {
        let selected = network
            .directions()
            .into_iter()
            .filter(|(from, to)| links.matches(&names[*from], &names[*to]));
        self.changes
            .extend(selected.map(|direction| (fault_id, direction, line)));
    }

    /// Removes the cuts and changes of step `fault_id`.
    pub fn end(&mut self, network: &mut impl Network, fault_id: FaultId) {
        self.changes.retain(|(other, _, _)| *other != fault_id);
        let directions = self.cuts.keys().copied().collect();
        self.switch(
            network,
            fault_id,
            &Switch {
                after_ms: 0,
                is_cut: false,
                directions,
            },
        );
    }

    /// Sets the conditions of every direction from the scenario's link rules and the active changes.
    pub fn reshape(&self, network: &mut impl Network, scenario: &Scenario, names: &[String]) {
        for (from, to) in network.directions() {
            let changes = self
                .changes
                .iter()
                .filter(|(_, direction, _)| *direction == (from, to));
            let base = configured_conditions(scenario, &names[from], &names[to]);
            network.set_conditions(
                (from, to),
                changes.fold(base, |line, (_, _, change)| change.over(line)),
            );
        }
    }

    /// Returns the steps that now cut or change a direction between two nodes for which `is_running` returns `true`.
    ///
    /// A cut counts only for the oldest of its steps, and a change only if an open direction would differ without it.
    pub fn effective_steps(
        &self,
        scenario: &Scenario,
        names: &[String],
        is_running: impl Fn(usize) -> bool,
    ) -> BTreeSet<FaultId> {
        let is_used = |(from, to): Direction| is_running(from) && is_running(to);
        let cuts = self
            .cuts
            .iter()
            .filter(|(direction, _)| is_used(**direction));
        let mut steps = BTreeSet::from_iter(cuts.filter_map(|(_, cut_by)| cut_by.first().copied()));

        let mut changes = BTreeMap::<_, Vec<_>>::new();
        for &(fault_id, direction, change) in &self.changes {
            if is_used(direction) && self.cuts.get(&direction).is_none_or(BTreeSet::is_empty) {
                changes
                    .entry(direction)
                    .or_default()
                    .push((fault_id, change));
            }
        }

        for ((from, to), changes) in changes {
            let mut configured = configured_conditions(scenario, &names[from], &names[to]);
            for share in [
                &mut configured.duplicate,
                &mut configured.reorder,
                &mut configured.corrupt,
            ] {
                share.get_or_insert(Share(0));
            }

            let line_without = |omitted| {
                let kept = changes.iter().filter(|(id, _)| Some(*id) != omitted);
                kept.fold(configured, |line, (_, change)| change.over(line))
            };

            let ids = changes.iter().map(|(id, _)| *id);
            steps.extend(ids.filter(|id| line_without(Some(*id)) != line_without(None)));
        }

        steps
    }

    /// Removes all cuts and changes from the directions for which `is_selected` returns `true`. Returns whether they had any.
    pub fn clear(
        &mut self,
        network: &mut impl Network,
        mut is_selected: impl FnMut(usize, usize) -> bool,
    ) -> bool {
        let mut had_cuts = false;
        for (direction, cut_by) in &mut self.cuts {
            if is_selected(direction.0, direction.1) && !std::mem::take(cut_by).is_empty() {
                network.set_cut(*direction, false);
                had_cuts = true;
            }
        }

        let change_count = self.changes.len();
        self.changes
            .retain(|(_, direction, _)| !is_selected(direction.0, direction.1));
        had_cuts || self.changes.len() < change_count
    }
}

/// Returns the configured conditions of the direction from `from` to `to`.
///
/// Later rules override earlier ones, and the profile of an uplink overrides them all.
/// Unset fields default to the `near` profile, except for `cost`.
#[must_use]
pub fn configured_conditions(scenario: &Scenario, from: &str, to: &str) -> LineChange {
    let rules = scenario
        .links
        .iter()
        .filter(|(links, _)| links.matches(from, to));
    let mut line = rules.fold(
        LineChange {
            cost: None,
            ..Profile::Near.line()
        },
        |line, (_, change)| change.over(line),
    );

    for uplink in &scenario.uplinks {
        if let Some(profile) = uplink.profile
            && uplink.separates(from, to)
        {
            line = profile.line().over(line);
        }
    }

    line
}

/// Returns the schedule of cuts for a step that affects `nodes`, or `None` if its verb does not cut links.
pub fn switches(
    step: &Occurrence,
    nodes: &[usize],
    names: &[String],
    network: &impl Network,
    mut rng: SimRng,
) -> Option<Vec<Switch>> {
    let switch = |after_ms, is_cut, is_selected: &dyn Fn(usize, usize) -> bool| {
        let directions = network
            .directions()
            .into_iter()
            .filter(|(from, to)| is_selected(*from, *to))
            .collect();
        Switch {
            after_ms,
            is_cut,
            directions,
        }
    };
    let cut = |is_selected: &dyn Fn(usize, usize) -> bool| vec![switch(0, true, is_selected)];

    // Links that have an end outside `nodes` are unaffected.
    let keep_only = |are_neighbours: &dyn Fn(usize, usize) -> bool| {
        let position = |node| nodes.iter().position(|other| *other == node);
        cut(&|from, to| {
            position(from)
                .zip(position(to))
                .is_some_and(|(a, b)| !are_neighbours(a, b) && !are_neighbours(b, a))
        })
    };

    let duration_ms = step.duration.map_or(0, Span::ms);
    Some(match &step.action {
        Action::Partition { groups } => cut(&|a, b| {
            !groups.0.iter().any(|group| {
                [a, b]
                    .iter()
                    .all(|node| group.names().contains(&names[*node]))
            })
        }),
        Action::Isolate { .. } | Action::Unplug { .. } => {
            cut(&|from, to| nodes.contains(&from) || nodes.contains(&to))
        }
        Action::Deaf { .. } => cut(&|_, to| nodes.contains(&to)),
        Action::Mute { .. } => cut(&|from, _| nodes.contains(&from)),
        Action::Ring { .. } => keep_only(&|a, b| (a + 1) % nodes.len() == b),
        Action::Line { .. } => keep_only(&|a, b| a + 1 == b),
        Action::Star { .. } => keep_only(&|a, _| a == 0),
        Action::Cut { link } => cut(&|from, to| link.matches(&names[from], &names[to])),
        Action::Flap { link, period } => {
            let times =
                std::iter::successors(Some(0), |at| Some(at + sample_span(&mut rng, *period).ms()));
            let toggles = times
                .take_while(|at| *at < duration_ms)
                .take(OCCURRENCES_MAX)
                .enumerate();
            toggles
                .map(|(toggle, at)| {
                    switch(at, toggle % 2 == 0, &|from, to| {
                        link.matches(&names[from], &names[to])
                    })
                })
                .collect()
        }
        // Nodes are disconnected one by one in the first half, and reconnected in a different order in the second half.
        Action::Swizzle { .. } => {
            let mut order = nodes.to_vec();
            let mut all = Vec::new();
            for (is_cut, begin) in [(true, 0), (false, duration_ms / 2)] {
                rng.shuffle(&mut order);
                for node in &order {
                    all.push(switch(
                        begin + rng.below(duration_ms / 2),
                        is_cut,
                        &|from, to| [from, to].contains(node),
                    ));
                }
            }

            all
        }
        _ => return None,
    })
}

/// Returns the directions that `step` cuts, changes or heals, or `None` if it does not select links.
pub fn selected_directions(
    step: &Occurrence,
    names: &[String],
    network: &impl Network,
) -> Option<BTreeSet<Direction>> {
    let mut directions = network.directions();
    if let Action::Set { link, .. }
    | Action::Heal {
        link: Some(link), ..
    } = &step.action
    {
        directions.retain(|(from, to)| link.matches(&names[*from], &names[*to]));
    } else {
        let nodes = step.selected_nodes(names);
        let nodes = nodes.unwrap_or_else(|| (0..names.len()).collect());

        // The random choices concern only the times.
        let switches = switches(step, &nodes, names, network, SimRng::new(0, "times"))?;
        directions = switches.into_iter().flat_map(|it| it.directions).collect();
    }

    Some(BTreeSet::from_iter(directions))
}

/// Returns the largest connected component of the subgraph induced by `nodes`.
pub fn largest_component(network: &impl Network, nodes: &[usize]) -> Vec<usize> {
    let directions = network.directions();
    let part_of = |start: &usize| {
        let mut part = BTreeSet::from([*start]);
        while let Some((_, to)) = directions
            .iter()
            .find(|(from, to)| part.contains(from) && !part.contains(to) && nodes.contains(to))
        {
            part.insert(*to);
        }
        Vec::from_iter(part)
    };

    nodes
        .iter()
        .rev()
        .map(part_of)
        .max_by_key(Vec::len)
        .unwrap_or_default()
}
