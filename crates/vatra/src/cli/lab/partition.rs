//! `vatra lab partition` and `vatra lab heal`.
//!
//! A partition is one drill per node, which cuts the links to every node outside its group. No relay path remains.
//! Both ends refuse each link, so the partition also holds while one of them restarts and forgets its drill.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::json;
use vatra_api_types::limits::CUT_SECONDS_MAX;
use vatra_api_types::routes::{CutLinks, HealLinks};
use vatra_api_types::{CutRequest, CutTarget};
use vatra_client::Error;
use vatra_config::directory::lock_files;

use super::directory::{Lab, Node};
use crate::cli::exit::{Exit, usage};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::verify::Partition;

/// State file with the requested partition, against which `verify` checks the nodes.
const PARTITION_FILE: &str = "partition.json";

impl Partition {
    /// Returns the partition that was last requested for `lab`, unless it was healed or has expired.
    pub(super) fn current(lab: &Lab) -> anyhow::Result<Option<Partition>> {
        let partition: Option<Partition> = lab.read_state(PARTITION_FILE)?;
        Ok(partition.filter(|partition| partition.remaining_seconds() > 0))
    }

    fn remaining_seconds(&self) -> u64 {
        let elapsed_ms = input::now().0.saturating_sub(self.since.0);
        CUT_SECONDS_MAX.saturating_sub(elapsed_ms / 1000)
    }

    /// Returns the drill that confines `node` to its group.
    fn cut_for(&self, lab: &Lab, node: &Node) -> CutRequest {
        let mut members: BTreeSet<_> = lab
            .nodes
            .iter()
            .map(|other| other.location.member)
            .collect();
        let mut nodes = Vec::new();
        for other in &lab.nodes {
            if self.separates(node.name(), other.name()) {
                // Naming the member is not enough, because `node` may not have this certificate yet.
                nodes.push(other.key);
            } else {
                members.remove(&other.location.member);
            }
        }

        CutRequest {
            members: CutTarget::Members(members.into_iter().collect()),
            nodes,
            seconds: self.remaining_seconds().max(1),
            reason: "lab partition".to_owned(),
        }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<String> = self.groups.iter().map(|group| group.join(", ")).collect();
        f.write_str(&groups.join(" | "))
    }
}

/// Partitions the lab into the groups that `arguments` name. Replaces any current partition.
pub(super) fn run(lab: &Lab, arguments: &[String], out: &mut Printer) -> anyhow::Result<Exit> {
    let requested = parse_groups(lab, arguments)?;
    let _lock = lock_files(&lab.dir)?;
    lab.ensure_running()?;

    let mut groups = Vec::new();
    for group in &requested {
        groups.extend(connected_components(group));
    }
    if groups.len() > requested.len() {
        print::warning(
            "a group was split further, because this topology links its nodes only through other groups",
        );
    }

    let partition = Partition {
        groups,
        since: input::now(),
    };
    let failed = set(lab, Some(&partition))?;

    out.json_or_line(
        &json!({"groups": partition.groups, "failed": failed}),
        &format!("partitioned: {partition}"),
    )?;
    Ok(exit_code(&failed))
}

/// Ends all link cuts in the lab.
pub(super) fn run_heal(lab: &Lab, out: &mut Printer) -> anyhow::Result<Exit> {
    let _lock = lock_files(&lab.dir)?;
    lab.ensure_running()?;
    let failed = set(lab, None)?;

    let total = lab.nodes.len();
    let healed = total - failed.len();
    out.json_or_line(
        &json!({"healed": healed, "failed": failed}),
        &format!("healed {healed} of {total} nodes"),
    )?;
    Ok(exit_code(&failed))
}

/// Records `partition` and applies it to all nodes; `None` heals the lab. Returns the names of the nodes that failed,
/// after printing a warning for each.
pub(super) fn set(lab: &Lab, partition: Option<&Partition>) -> anyhow::Result<Vec<String>> {
    lab.write_state(PARTITION_FILE, &partition)?;
    let results = lab.on_each_node(|node| apply(lab, node, partition));

    let mut failed = Vec::new();
    for (node, result) in lab.nodes.iter().zip(results) {
        if let Err(error) = result {
            let name = node.name();
            print::warning(&format!(
                "{name} was not updated; repeat this command once it responds: {error}"
            ));
            failed.push(name.to_owned());
        }
    }

    Ok(failed)
}

/// Applies the current partition to a node that has just restarted.
pub(super) fn reapply(lab: &Lab, node: &Node) -> anyhow::Result<()> {
    // Another command may change the partition meanwhile, so repeat until the applied one is still current.
    let mut applied = None;
    loop {
        let current = Partition::current(lab)?;
        if current == applied {
            return Ok(());
        }

        apply(lab, node, current.as_ref())?;
        applied = current;
    }
}

/// Discards the partition of a lab whose nodes are all stopped.
pub(super) fn discard(lab: &Lab) -> anyhow::Result<()> {
    lab.write_state(PARTITION_FILE, &None::<Partition>)
}

fn apply(lab: &Lab, node: &Node, partition: Option<&Partition>) -> Result<(), Error> {
    if let Some(partition) = partition {
        let body = partition.cut_for(lab, node);
        node.api.call(CutLinks { body })?;
    } else {
        node.api.call(HealLinks {})?;
    }

    Ok(())
}

fn exit_code(failed: &[String]) -> Exit {
    if failed.is_empty() {
        Exit::Success
    } else {
        Exit::Partial
    }
}

/// Resolves the member codes and node names in `arguments`. The remaining nodes, if any, are the last group.
fn parse_groups<'a>(lab: &'a Lab, arguments: &[String]) -> anyhow::Result<Vec<Vec<&'a Node>>> {
    let mut group_of = BTreeMap::new();
    for (index, argument) in arguments.iter().enumerate() {
        for name in argument.split(',') {
            if name.trim().is_empty() {
                return Err(usage(format!(
                    "the group {argument:?} has an empty name; write a group without spaces, as in `LT,PL`"
                )));
            }

            for node in nodes_named(lab, name.trim())? {
                let previous = group_of.insert(node.name(), index);
                if previous.is_some_and(|previous| previous != index) {
                    let node = node.name();
                    return Err(usage(format!(
                        "{node} is in two groups; name each node or its member only once"
                    )));
                }
            }
        }
    }

    let rest = arguments.len();
    let mut groups = vec![Vec::new(); rest + 1];
    for node in &lab.nodes {
        let index = group_of.get(node.name()).copied().unwrap_or(rest);
        groups[index].push(node);
    }
    groups.retain(|group| !group.is_empty());

    if groups.len() < 2 {
        return Err(usage(
            "all nodes are in one group; separate the groups with a space, as in `UA LT,PL`",
        ));
    }
    Ok(groups)
}

/// Returns the node called `name`, or all nodes of the member with that code.
fn nodes_named<'a>(lab: &'a Lab, name: &str) -> anyhow::Result<Vec<&'a Node>> {
    let is_named = |node: &&Node| node.name() == name || node.location.member.as_str() == name;
    let named: Vec<&Node> = lab.nodes.iter().filter(is_named).collect();
    if !named.is_empty() {
        return Ok(named);
    }

    let members: BTreeSet<_> = lab.nodes.iter().map(|node| node.location.member).collect();
    let nodes: Vec<&str> = lab.nodes.iter().map(Node::name).collect();
    Err(usage(format!(
        "unknown member or node {name:?}; this lab has the members {} and the nodes {}",
        print::flat(&members),
        nodes.join(", ")
    )))
}

/// Splits `group` into the sets of nodes that reach each other without leaving it.
fn connected_components(group: &[&Node]) -> Vec<Vec<String>> {
    let mut unvisited = group.to_vec();
    let mut components = Vec::new();
    while !unvisited.is_empty() {
        let mut component = vec![unvisited.remove(0)];
        let mut next = 0;
        while let Some(&node) = component.get(next) {
            component.extend(unvisited.extract_if(.., |other| node.can_link_with(other)));
            next += 1;
        }

        components.push(
            component
                .iter()
                .map(|node| node.name().to_owned())
                .collect(),
        );
    }

    components
}
