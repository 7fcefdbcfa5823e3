//! What each verb does to the world.

use crate::scenario::format::quantity::{Between, Offset, Span};
use crate::scenario::format::selector::{Label, Links};
use crate::scenario::format::verbs::{Action, Rows, Unsynced};
use crate::scenario::network::{Switch, Ticket, switches};
use crate::scenario::plan::{Occurrence, offset_ms};
use crate::scenario::simulated::simulation::{Stage, Todo};
use crate::scenario::timings::Band;
use crate::sim::checks;
use crate::sim::disk::Keep;
use crate::sim::rng::Chance;

impl Stage {
    /// A step begins.
    pub(super) fn begin(&mut self, occurrence: Occurrence) {
        let ticket = self.ticket();
        self.tell(&occurrence.brief());
        self.bands.push(Band::of(&occurrence, self.world.now_ms()));
        if let Some(lasts) = occurrence.lasts {
            let at = self.world.now_ms() + lasts.ms();
            self.later(at, Todo::End(ticket));
        }
        let action = occurrence.action.clone();
        let cuts = switches(&occurrence, &self.nodes_of(&action), &self.names, &self.world, self.own_chance(&action));
        self.under_way.insert(ticket, occurrence);
        let Some(cuts) = cuts else { return self.perform(ticket, &action) };
        for switch in cuts {
            match switch.after_ms {
                0 => self.switch(ticket, &switch),
                after => self.later(self.world.now_ms() + after, Todo::Switch(ticket, switch)),
            }
        }
    }

    /// Every other verb that the simulator knows; `able.rs` refuses the others when a file is read.
    fn perform(&mut self, ticket: Ticket, action: &Action) {
        let nodes = self.nodes_of(action);
        match action {
            Action::Set { link, line } => {
                self.lines.change(&self.world, ticket, &self.names, link, *line);
                self.lines.reshape(&mut self.world, &self.scenario, &self.names);
            }
            Action::Pause { .. } => nodes.iter().for_each(|node| self.world.pause(*node)),
            Action::Disk { delay, fault, share, .. } => {
                nodes.iter().for_each(|node| self.spoil_disk(*node, *fault, *delay, *share));
            }
            Action::Clone { .. } => nodes.iter().for_each(|node| self.run_twice(ticket, *node)),
            Action::Clock { drift, jump, offset, .. } => self.change_clocks(ticket, &nodes, [*offset, *jump, *drift]),
            Action::Byz { act, .. } => nodes.iter().for_each(|node| self.turn_hostile(ticket, *node, *act)),
            _ => self.perform_at_once(&nodes, action),
        }
    }

    /// Verbs that leave nothing to undo.
    fn perform_at_once(&mut self, nodes: &[usize], action: &Action) {
        match action {
            Action::Kill { restart_after, .. } => self.each_down(nodes, *restart_after, |stage, node| {
                stage.count("kills", 1);
                stage.world.crash_by_chance(node);
            }),
            Action::Stop { restart_after, .. } => self.each_down(nodes, *restart_after, |stage, node| {
                stage.count("kills", 1);
                stage.world.crash(node, Keep::Unsynced);
            }),
            Action::PowerLoss { keep, restart_after, .. } => self.each_down(nodes, *restart_after, |stage, node| {
                stage.count("power_losses", 1);
                match keep {
                    Some(Unsynced::Nothing) => stage.world.crash(node, Keep::Nothing),
                    Some(Unsynced::All) => stage.world.crash(node, Keep::Unsynced),
                    Some(Unsynced::Torn) => stage.world.tear(node),
                    Some(Unsynced::Random) | None => stage.world.crash_by_chance(node),
                }
            }),
            Action::Start { .. } | Action::PowerOn { .. } => nodes.iter().for_each(|node| self.start(*node)),
            Action::Bitflip { count, rows, .. } => {
                let count = count.map_or(1, |count| usize::try_from(count.0).unwrap_or(1));
                nodes.iter().for_each(|node| match rows {
                    Some(Rows::Index) => self.world.flip_index_bits(*node, count),
                    Some(Rows::Entries) | None => self.world.flip_bits(*node, count),
                });
            }
            Action::Bundle { name, .. } => self.pack_bundle(nodes, name),
            Action::Import { damage, name, times, .. } => {
                let times = times.map_or(1, |times| times.0);
                nodes.iter().for_each(|node| self.import(*node, name, *damage, times));
            }
            Action::Write { .. } => nodes.iter().for_each(|node| self.write_alerts(*node, action)),
            Action::SnapshotDisk { name, .. } | Action::Backup { name, .. } => {
                for &node in nodes {
                    let image = self.world.nodes[node].disk.backup();
                    self.copies.insert((node, name.clone()), image);
                }
            }
            Action::RestoreDisk { name, restart_after, .. } | Action::Restore { name, restart_after, .. } => {
                self.restore(nodes, name, *restart_after)
            }
            Action::WipeDisk { restart_after, .. } => {
                self.each_down(nodes, *restart_after, |_, _| {});
                for &node in nodes {
                    let is_used = self.world.nodes[node].disk.durable().incarnation.is_some();
                    self.count("wiped_disks", u64::from(is_used));
                    self.world.wipe(node);
                }
            }
            Action::Join { .. } => nodes.iter().for_each(|node| self.join(*node)),
            Action::Leave { .. } => nodes.iter().for_each(|node| self.leave(*node)),
            Action::Revoke { .. } => nodes.iter().for_each(|node| self.revoke(*node)),
            Action::Heal { link, node } => self.heal(link.as_ref(), node.is_none(), nodes),
            Action::Check { within, .. } => self.check(nodes, *within),
            _ => unreachable!("refused when the file was read"),
        }
    }

    /// A step ends: what it did is undone.
    pub(super) fn end(&mut self, ticket: Ticket) {
        let Some(occurrence) = self.under_way.remove(&ticket) else { return };
        self.tell(&format!("end of {}", occurrence.action.brief()));
        let nodes = self.nodes_of(&occurrence.action);
        match occurrence.action {
            Action::Set { .. } => {
                self.lines.end(&mut self.world, ticket);
                self.lines.reshape(&mut self.world, &self.scenario, &self.names);
            }
            Action::Disk { fault, .. } => nodes.iter().for_each(|node| self.mend_disk(*node, fault)),
            Action::Pause { .. } => nodes.iter().for_each(|node| self.world.resume(*node)),
            Action::Clone { .. } => self.stop_twins(ticket),
            Action::Byz { .. } => nodes.iter().for_each(|node| self.stop_act(ticket, *node)),
            Action::Clock { .. } => {
                self.drifting.remove(&ticket);
                for (node, skew_ms) in self.clocks.remove(&ticket).unwrap_or_default() {
                    self.world.nodes[node].skew_ms = skew_ms;
                }
            }
            _ => self.lines.end(&mut self.world, ticket),
        }
    }

    /// Indices of the nodes that a step is about; everybody, if it names none.
    fn nodes_of(&self, action: &Action) -> Vec<usize> {
        match action.nodes() {
            Some(nodes) => nodes.names().iter().filter_map(|name| self.index(name)).collect(),
            None => self.scenario.everybody().filter_map(|name| self.index(name)).collect(),
        }
    }

    /// Chance of one step, apart from all others.
    pub(super) fn own_chance(&self, action: &Action) -> Chance {
        Chance::new(self.world.setup.seed, &format!("{} at {}", action.brief(), self.world.now_ms()))
    }

    pub(super) fn switch(&mut self, ticket: Ticket, switch: &Switch) {
        let count = self.lines.switch(&mut self.world, ticket, switch);
        self.count("cuts", count);
    }

    /// Takes running nodes down, and starts them again when the step says so.
    fn each_down(&mut self, nodes: &[usize], restart_after: Option<Between<Span>>, down: impl Fn(&mut Stage, usize)) {
        for &node in nodes {
            if self.runs(node) {
                down(self, node);
            }
            if let Some(after) = restart_after {
                let run = self.world.nodes[node].run;
                let at = self.world.now_ms() + after.low.ms().max(1);
                self.later(at, Todo::Restart { node, run });
            }
        }
    }

    /// Starts a node that is down and of the federation.
    pub(super) fn start(&mut self, node: usize) {
        if !self.runs(node) && self.members[node] {
            self.count("restarts", 1);
            self.tell(&format!("{} starts", self.names[node]));
            self.world.start(node);
            self.count_acts(node);
        }
    }

    fn restore(&mut self, nodes: &[usize], name: &Option<Label>, restart_after: Option<Between<Span>>) {
        for &node in nodes {
            // Without a copy from before there is nothing to put back.
            let Some(image) = self.copies.get(&(node, name.clone())).cloned() else {
                self.tell(&format!("{} has no copy of its store", self.names[node]));
                continue;
            };
            self.each_down(&[node], restart_after, |stage, node| stage.world.crash_by_chance(node));
            self.count("restored_disks", 1);
            self.world.put_back(node, image);
        }
    }

    fn change_clocks(&mut self, ticket: Ticket, nodes: &[usize], [offset, jump, drift]: [Option<Offset>; 3]) {
        let before: Vec<(usize, i64)> = nodes.iter().map(|node| (*node, self.world.nodes[*node].skew_ms)).collect();
        self.clocks.insert(ticket, before.clone());
        for (node, skew_before) in before {
            let mut gain_us = 0;
            let skew = &mut self.world.nodes[node].skew_ms;
            if let Some(offset) = offset {
                *skew = offset_ms(offset);
            }
            if let Some(jump) = jump {
                *skew = skew.saturating_add(offset_ms(jump));
            }
            if let Some(drift) = drift {
                gain_us = drift.0 / 3_600;
                self.drifting.insert(ticket);
                self.drift(ticket, node, gain_us, 0);
            }
            let is_wrong = gain_us != 0 || self.world.nodes[node].skew_ms != skew_before;
            // Nobody reads the clock of who is out of the federation for good.
            self.count("clock_changes", u64::from(is_wrong && (self.members[node] || self.runs(node))));
        }
    }

    /// A drifting clock gains its share of a second.
    pub(super) fn drift(&mut self, ticket: Ticket, node: usize, gain_us: i64, owed_us: i64) {
        if !self.drifting.contains(&ticket) {
            return;
        }
        let owed_us = owed_us + gain_us;
        self.world.nodes[node].skew_ms += owed_us / 1_000;
        let at = self.world.now_ms() + 1_000;
        self.later(at, Todo::Drift { ticket, node, gain_us, owed_us: owed_us % 1_000 });
    }

    /// Undoes what is broken: lines, clocks, disks, and starts what is down.
    fn heal(&mut self, link: Option<&Links>, is_all: bool, nodes: &[usize]) {
        if let Some(links) = link {
            self.lines.forget(&mut self.world, |from, to| links.matches(&self.names[from], &self.names[to]));
            self.lines.reshape(&mut self.world, &self.scenario, &self.names);
            return;
        }
        self.repair(nodes, |from, to| is_all || nodes.contains(&from) || nodes.contains(&to));
    }

    /// Heals lines that are meant, and disks and clocks of nodes, and starts them.
    pub(super) fn repair(&mut self, nodes: &[usize], is_meant: impl FnMut(usize, usize) -> bool) {
        self.lines.forget(&mut self.world, is_meant);
        self.lines.reshape(&mut self.world, &self.scenario, &self.names);
        for &node in nodes {
            self.world.nodes[node].skew_ms = 0;
            if self.members[node] {
                self.count("restarts", u64::from(!self.runs(node)));
                self.world.end_node_faults(node, nodes);
                self.count_acts(node);
            }
        }
    }

    fn check(&mut self, nodes: &[usize], within: Option<Between<Span>>) {
        self.count("checks", 1);
        let found = checks::all(&self.world);
        self.world.violations.extend(found);
        if let Some(within) = within {
            self.must_agree(nodes, within.low);
        }
    }
}
