//! Whether the parts of a scenario fit each other.

use std::collections::BTreeSet;

use crate::scenario::format::error::FileError;
use crate::scenario::format::mesh::{NODES_MAX, Topology};
use crate::scenario::format::quantity::Span;
use crate::scenario::format::selector::{Label, Links, Nodes, is_name};
use crate::scenario::format::step::When;
use crate::scenario::format::verbs::Action;
use crate::scenario::format::{DURATION_MAX, STEPS_MAX, Scenario, SwarmKind};
use crate::scenario::plan::links_of;
use crate::scenario::trace;

impl Scenario {
    /// Whether its parts fit each other: names that exist, steps within the run.
    pub(crate) fn must_make_sense(&self) -> Result<(), FileError> {
        self.members_have_names()?;
        if let Some((_, key, why)) = self.rules().into_iter().find(|(is_broken, _, _)| *is_broken) {
            return Err(FileError::at(key, why));
        }
        self.names_exist()?;
        if self.breaks_the_core() {
            let why = "no core is left that could agree; name fewer, so that two linked nodes at least that are not in \
                       mesh.byzantine are healed";
            return Err(FileError::at("core.keep_broken", why));
        }
        for (links, line) in &self.links {
            if let Some((key, why)) = line.nonsense() {
                return Err(FileError::at(format!("link.{links}.{key}"), why));
            }
        }
        trace::events(self)?;
        self.steps_fit()
    }

    fn members_have_names(&self) -> Result<(), FileError> {
        let mesh = &self.mesh;
        let lists = [("nodes", &mesh.nodes), ("observers", &mesh.observers), ("byzantine", &mesh.byzantine)];
        for (key, names) in lists {
            let mut seen = BTreeSet::new();
            for name in names {
                let why = if !is_name(name) {
                    "it is no name for a node; expected a small letter, then up to 15 small letters, digits and hyphens"
                } else if !seen.insert(name) {
                    "it stands there twice"
                } else {
                    continue;
                };
                return Err(FileError::at(format!("mesh.{key}"), format!("\"{name}\": {why}")));
            }
        }
        Ok(())
    }

    /// Rules, each with whether it is broken, the key that breaks it, and what it says.
    fn rules(&self) -> [(bool, &'static str, String); 13] {
        let (mesh, work) = (&self.mesh, &self.workload);
        let count = mesh.nodes.len() + mesh.observers.len();
        let swarm = self.swarm.as_ref();
        let draws_hostile = swarm.is_some_and(|swarm| swarm.kinds.contains(&SwarmKind::Byz));
        let has_time = (Span(1_000)..=DURATION_MAX).contains(&self.duration) && self.settle <= DURATION_MAX;
        let links = mesh.links.as_deref().unwrap_or_default();
        [
            (
                mesh.nodes.is_empty() || count > NODES_MAX,
                "mesh.nodes",
                format!("a mesh has 1 to {NODES_MAX} nodes, this one has {count}"),
            ),
            (
                mesh.observers.iter().any(|name| mesh.nodes.contains(name)),
                "mesh.observers",
                "a node is a member or an observer, not both".into(),
            ),
            (
                mesh.links.is_some() && mesh.topology != Topology::Full,
                "mesh.links",
                "give either \"topology\" or \"links\"".into(),
            ),
            (
                links.iter().any(|link| link.pair().is_none()),
                "mesh.links",
                "one of them names no two nodes; expected pairs such as \"ee<->lv\"".into(),
            ),
            (
                self.everybody().all(|name| mesh.byzantine.iter().any(|other| other == name)),
                "mesh.byzantine",
                "all nodes may turn hostile, and nothing is promised to those; leave one out at least".into(),
            ),
            (!has_time, "duration", format!("a run lasts from 1ms to {DURATION_MAX}")),
            (self.backends.is_empty(), "backends", "the list is empty".into()),
            (
                self.links.iter().any(|(links, _)| *links == Links::Random),
                "link.random",
                "a link cannot be chosen by chance here; use the step \"set\"".into(),
            ),
            (
                work.updates.0 + work.retracts.0 > 1_000_000,
                "workload.updates",
                "\"updates\" and \"retracts\" are more than 100% together".into(),
            ),
            (swarm.is_some_and(|swarm| swarm.kinds.is_empty()), "swarm.kinds", "the list is empty".into()),
            (
                swarm.is_some_and(|swarm| swarm.period.low < Span(10_000)),
                "swarm.period",
                "faults are at least 10ms apart".into(),
            ),
            (
                draws_hostile && mesh.byzantine.is_empty(),
                "swarm.kinds",
                "\"byz\" draws from mesh.byzantine, which names nobody; name nodes there, or leave \"byz\" out here"
                    .into(),
            ),
            (self.steps.len() > STEPS_MAX, "step", format!("a scenario has at most {STEPS_MAX} steps")),
        ]
    }

    fn exist<'n>(&self, key: &str, names: impl IntoIterator<Item = &'n String>) -> Result<(), FileError> {
        let mut known: Vec<&str> = self.everybody().collect();
        known.sort_unstable();
        match names.into_iter().find(|name| !known.contains(&name.as_str())) {
            Some(stranger) => Err(FileError::unknown(key, stranger, "node of this mesh", &known)),
            None => Ok(()),
        }
    }

    /// Whether all nodes that the tables name are there.
    fn names_exist(&self) -> Result<(), FileError> {
        self.exist("mesh.byzantine", &self.mesh.byzantine)?;
        self.exist("mesh.version", self.mesh.version.keys())?;
        self.exist("mesh.links", self.mesh.links.iter().flatten().flat_map(Links::names))?;
        for (links, _) in &self.links {
            self.exist(&format!("link.{links}"), links.names())?;
        }
        self.exist("core.keep_broken", self.core.keep_broken.iter().flat_map(Nodes::names))
    }

    /// Whether the file names so many nodes to stay broken that nobody is left to agree.
    fn breaks_the_core(&self) -> bool {
        let is_among = |names: &[String], name: &str| names.iter().any(|other| other == name);
        match &self.core.keep_broken {
            Some(Nodes::All) => !self.leaves_a_core(|_| true),
            Some(Nodes::Named(broken)) => !self.leaves_a_core(|name| is_among(broken, name)),
            Some(Nodes::AllBut(left)) => !self.leaves_a_core(|name| !is_among(left, name)),
            Some(Nodes::Random(count)) => {
                let honest = self.everybody().filter(|name| !is_among(&self.mesh.byzantine, name)).count();
                honest > 1 && *count as usize + 2 > honest
            }
            // Fewer than half.
            Some(Nodes::Minority | Nodes::Leader) | None => false,
        }
    }

    /// Whether two honest nodes that are linked with each other are left; a mesh that has none has none to lose.
    pub(crate) fn leaves_a_core(&self, is_broken: impl Fn(&str) -> bool) -> bool {
        let is_honest = |name: &str| !self.mesh.byzantine.iter().any(|other| other == name);
        let links = links_of(self);
        let is_left = |name: &str| is_honest(name) && !is_broken(name);
        let has_core = links.iter().any(|(a, b)| is_honest(a) && is_honest(b));
        !has_core || links.iter().any(|(a, b)| is_left(a) && is_left(b))
    }

    /// Whether steps are about nodes that are there, and begin within the run.
    fn steps_fit(&self) -> Result<(), FileError> {
        for (index, step) in self.steps.iter().enumerate() {
            let key = format!("step[{}]", index + 1);
            self.exist(&key, &step.action.names())?;
            let begins_by = match &step.when {
                When::At(at) => at.high,
                When::Every { from, .. } => *from,
                When::Once(condition) => {
                    self.exist(&format!("{key}.when"), &condition.node)?;
                    Span(0)
                }
            };
            if begins_by > self.duration {
                let why = format!("it begins after the run's end at {}", self.duration);
                return Err(FileError::at(key, why));
            }
            if let Some((verb, name)) = self.reads_what_nobody_writes(&step.action) {
                let named = name.as_ref().map(|name| format!(" with name = \"{name}\"")).unwrap_or_default();
                let why = format!("nothing is there to be read; add a step \"{verb}\"{named} before it");
                return Err(FileError::at(key, why));
            }
            if let Some(stray) = self.not_byzantine(&step.action) {
                let why = format!("\"{stray}\" is not named in mesh.byzantine, so it cannot turn hostile");
                return Err(FileError::at(key, why));
            }
        }
        Ok(())
    }

    /// The verb that a step relies on, and under which name, if no step has it.
    fn reads_what_nobody_writes<'a>(&self, action: &'a Action) -> Option<(&'static str, &'a Option<Label>)> {
        let (verb, wanted) = match action {
            Action::Import { name, .. } => ("bundle", name),
            Action::RestoreDisk { name, .. } => ("snapshot_disk", name),
            Action::Restore { name, .. } => ("backup", name),
            _ => return None,
        };
        let is_written = self.steps.iter().any(|step| match &step.action {
            Action::Bundle { name, .. } | Action::SnapshotDisk { name, .. } | Action::Backup { name, .. } => {
                step.action.row().name == verb && name == wanted
            }
            _ => false,
        });
        (!is_written).then_some((verb, wanted))
    }

    fn not_byzantine<'a>(&self, action: &'a Action) -> Option<&'a str> {
        match action {
            Action::Byz { node: Nodes::Named(names), .. } => {
                names.iter().find(|name| !self.mesh.byzantine.contains(name)).map(String::as_str)
            }
            // Chance draws from the hostile ones only.
            Action::Byz { .. } if self.mesh.byzantine.is_empty() => Some("*"),
            _ => None,
        }
    }
}
