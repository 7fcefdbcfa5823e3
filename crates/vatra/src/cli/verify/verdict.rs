//! The rules by which `vatra verify` and `vatra lab verify` judge their observations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use vatra_api_types::Status;
use vatra_protocol::{LogId, NodeKey, RecordId, Seq, WallMs};

use super::measurements::Route;
use crate::cli::print::{self, Printer};

/// Maximum number of details printed for one check. `--json` has all.
const DETAILS_MAX: usize = 6;

/// A version vector: the number of contiguous entries that a node has of each log.
pub(super) type Heights = BTreeMap<LogId, u64>;

/// A division of the nodes into groups that must not reach each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cli) struct Partition {
    /// Node names, by group.
    pub(in crate::cli) groups: Vec<Vec<String>>,
    /// Start time, which also identifies the partition.
    pub(in crate::cli) since: WallMs,
}

impl Partition {
    /// Returns whether the two named nodes are in different groups.
    pub(in crate::cli) fn separates(&self, first: &str, second: &str) -> bool {
        self.group_of(first) != self.group_of(second)
    }

    /// Returns the index of the group of the named node, or `None` for a node that was added later.
    fn group_of(&self, node: &str) -> Option<usize> {
        self.groups
            .iter()
            .position(|group| group.iter().any(|name| name == node))
    }
}

/// A record that a node has acknowledged, and that must therefore reach all nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::cli) struct Probe {
    pub(super) id: RecordId,
    /// Name of the node that published the probe.
    pub(super) origin: String,
    /// Start time of the partition during which it was published, if any.
    pub(super) partition: Option<WallMs>,
    /// The log of the entry that contains the probe.
    pub(super) log: LogId,
    pub(super) seq: Seq,
}

impl Probe {
    /// Returns whether the version vector in `status` covers the entry of the probe.
    pub(super) fn is_stored_at(&self, status: &Status) -> bool {
        // The height of a forked log ends at the fork, although the node stores the entries after it.
        let fork = status.forks.iter().find(|fork| fork.log == self.log);
        if fork.is_some_and(|fork| fork.seq <= self.seq.0) {
            return true;
        }

        let height = status.frontier.heights.get(&self.log);
        height.is_some_and(|height| *height > self.seq.0)
    }

    #[cfg(test)]
    pub(super) fn example(origin: &str, seq: u64) -> Probe {
        Probe {
            id: "ab".repeat(16).parse().unwrap(),
            origin: origin.into(),
            partition: None,
            log: LogId([1; 16]),
            seq: Seq(seq),
        }
    }
}

/// The state of one node at one moment.
#[derive(Debug, Default)]
pub(super) struct Observation {
    pub(super) node: String,
    /// The probes that the node serves or, if it is relay-only, stores.
    pub(super) probes: BTreeSet<RecordId>,
    /// Names of the nodes to which it has a link.
    pub(super) links: Vec<String>,
    /// The key of the node that responded, which can change behind a load balancer.
    pub(super) key: Option<NodeKey>,
    /// The nodes that it admits, with their names.
    pub(super) admitted: BTreeMap<NodeKey, String>,
    pub(super) heights: Heights,
    /// The messages of its own `diverged` findings.
    pub(super) diverged: Vec<String>,
    /// The messages of its own `node-outdated` findings.
    pub(super) outdated: Vec<String>,
}

/// Whether one node accepted and served a probe of its own. A node that publishes no probes only has to respond.
#[derive(Debug, Default, Serialize)]
pub(in crate::cli) struct Availability {
    pub(super) node: String,
    pub(super) available: bool,
    /// The probe, if the node acknowledged it.
    pub(super) probe: Option<RecordId>,
    /// Time until that acknowledgement.
    pub(super) publish_ms: Option<u128>,
    pub(super) error: Option<String>,
    /// The node's version vector when it had written the probe.
    #[serde(skip)]
    pub(super) written_at: Heights,
}

/// A period of a watch in which a node refused requests or did not respond. Times are since the start of the run.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Outage {
    pub(super) node: String,
    pub(super) from_ms: u64,
    /// `None` if the outage lasted until the end of the watch.
    pub(super) to_ms: Option<u64>,
    /// The first error.
    pub(super) error: String,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = seconds(self.from_ms);
        let end = self.to_ms.map_or("the end".to_owned(), seconds);
        write!(f, "{} from {start} to {end}: {}", self.node, self.error)
    }
}

/// Formats a duration in milliseconds as seconds.
pub(super) fn seconds(ms: u64) -> String {
    format!("{:.1} s", Duration::from_millis(ms).as_secs_f64())
}

/// A probe that is missing from nodes that should have it.
#[derive(Debug, Serialize)]
pub(super) struct LostProbe {
    pub(super) id: RecordId,
    pub(super) origin: String,
    missing_at: Vec<String>,
    /// Whether it was ever seen at a node other than its origin.
    pub(super) replicated: bool,
}

/// Everything that is wrong with one set of observations.
#[derive(Debug, Default, Serialize)]
pub(super) struct Findings {
    /// Nodes that could not be observed, each with the error.
    pub(super) unreachable: BTreeMap<String, String>,
    /// Names of the nodes that the federation admits, but that are not being verified.
    pub(super) not_verified: BTreeSet<String>,
    /// Descriptions of the links and probes that cross the partition.
    pub(super) leaks: BTreeSet<String>,
    pub(super) lost_probes: Vec<LostProbe>,
    /// The nodes that have not reached the version vector of the probes, each with the number of missing entries.
    pub(super) behind: BTreeMap<String, u64>,
    /// The `node-outdated` findings of the nodes that lack entries or probes. They are no failure, but may explain one.
    pub(super) outdated: BTreeMap<String, Vec<String>>,
    /// Descriptions of the digests that differ at equal version vectors, and the nodes' own `diverged` findings.
    pub(super) divergence: Vec<String>,
    /// The pairs of nodes of which some or all digests were not compared. This is no failure.
    pub(super) not_compared: Vec<[String; 2]>,
    /// Descriptions of those digests, each with the reason.
    pub(super) not_compared_reasons: Vec<String>,
}

impl Findings {
    /// Checks that each probe is on exactly the nodes of its origin's group, that no link leaves a group, and that
    /// each node has reached the version vectors of the `writers` in its group. Without a partition, all nodes are one
    /// group.
    pub(super) fn judge(
        observations: &[Observation],
        probes: &[Probe],
        writers: &[Availability],
        partition: Option<&Partition>,
    ) -> Findings {
        let mut findings = Findings::default();
        for probe in probes {
            findings.check_probe(probe, observations, partition);
        }

        let group_of = |node: &str| partition.and_then(|partition| partition.group_of(node));
        let mut groups: BTreeMap<Option<usize>, Vec<&Observation>> = BTreeMap::new();
        for observation in observations {
            let group = groups.entry(group_of(&observation.node)).or_default();
            group.push(observation);
        }
        for (group, nodes) in groups {
            let writers = writers.iter().filter(|it| group_of(&it.node) == group);
            findings.check_positions(&nodes, &join(writers.map(|it| &it.written_at)));
        }

        for Observation { node, diverged, .. } in observations {
            for message in diverged {
                let problem = format!("{node} reports diverged: {message}");
                findings.divergence.push(problem);
            }
        }

        for Observation { node, outdated, .. } in observations {
            if !outdated.is_empty() && findings.is_incomplete(node) {
                findings.outdated.insert(node.clone(), outdated.clone());
            }
        }

        if let Some(partition) = partition {
            findings.check_links(observations, partition);
        }
        findings
    }

    /// Returns whether all nodes responded, and each has the probes and the entries of its group.
    pub(super) fn has_delivered(&self) -> bool {
        self.unreachable.is_empty() && self.lost_probes.is_empty() && self.behind.is_empty()
    }

    /// Returns whether, in addition, no node is known to derive different records.
    pub(super) fn has_converged(&self) -> bool {
        self.has_delivered() && self.divergence.is_empty()
    }

    /// Returns whether the named node lacks an entry or a probe.
    fn is_incomplete(&self, node: &str) -> bool {
        let mut missing_at = self.lost_probes.iter().flat_map(|it| &it.missing_at);
        self.behind.contains_key(node) || missing_at.any(|name| name == node)
    }

    /// Describes the nodes that are behind. An older version comes first, because waiting may not help that node.
    fn shortfalls(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, messages) in &self.outdated {
            lines.push(format!(
                "{node} runs an older version and may be unable to catch up; upgrade it and repeat the check. It \
                 reports node-outdated: {}",
                messages.join("; ")
            ));
        }

        for (node, entries) in &self.behind {
            lines.push(format!(
                "{node} has not reached the version vector of the probes; missing entries: {entries}"
            ));
        }
        lines
    }

    fn check_probe(
        &mut self,
        probe: &Probe,
        observations: &[Observation],
        partition: Option<&Partition>,
    ) {
        let origin = &probe.origin;
        let mut missing_at = Vec::new();
        for Observation { node, probes, .. } in observations {
            let is_separated = partition.is_some_and(|partition| partition.separates(origin, node));
            let has_probe = probes.contains(&probe.id);
            if is_separated && has_probe {
                self.leaks
                    .insert(format!("a probe from {origin} reached {node}"));
            } else if !is_separated && !has_probe {
                missing_at.push(node.clone());
            }
        }

        if !missing_at.is_empty() {
            self.lost_probes.push(LostProbe {
                id: probe.id,
                origin: origin.clone(),
                missing_at,
                replicated: false,
            });
        }
    }

    fn check_links(&mut self, observations: &[Observation], partition: &Partition) {
        for Observation { node, links, .. } in observations {
            for peer in links.iter().filter(|peer| partition.separates(node, peer)) {
                // Both ends report a link, so order their names to list it once.
                let first = node.min(peer);
                let second = node.max(peer);
                self.leaks
                    .insert(format!("a link is up between {first} and {second}"));
            }
        }
    }

    fn check_positions(&mut self, group: &[&Observation], written_at: &Heights) {
        // A revocation, a restore or pruning can shorten a log. An entry that no node has any more cannot arrive, and if
        // it contained a probe, that probe is reported as lost.
        let available = join(group.iter().map(|node| &node.heights));

        for node in group {
            let mut missing: u64 = 0;
            for (log, written) in written_at {
                let height_in = |heights: &Heights| heights.get(log).copied().unwrap_or(0);
                let required = height_in(&available).min(*written);
                missing = missing.saturating_add(required.saturating_sub(height_in(&node.heights)));
            }

            if missing > 0 {
                self.behind.insert(node.node.clone(), missing);
            }
        }
    }
}

/// Returns the least version vector that covers all `vectors`.
fn join<'a>(vectors: impl Iterator<Item = &'a Heights>) -> Heights {
    let mut joined = Heights::new();
    for (log, height) in vectors.flatten() {
        let highest = joined.entry(*log).or_default();
        *highest = (*highest).max(*height);
    }
    joined
}

/// The result of verifying a federation in one state: partitioned or connected.
#[derive(Debug, Serialize)]
pub(in crate::cli) struct Phase {
    pub(super) partition: Option<Partition>,
    /// `None` if no partition was requested.
    pub(super) partition_holds: Option<bool>,
    /// Whether `convergence_ms` counts from a heal, rather than from the publication of the probes.
    pub(in crate::cli) after_heal: bool,
    pub(super) nodes: Vec<Availability>,
    /// The outages during the watch that preceded this phase.
    pub(super) outages: Vec<Outage>,
    /// The longest time until a probe was acknowledged, including those of the watch.
    pub(super) slowest_write_ms: Option<u64>,
    /// Number of requests that succeeded only on their retry.
    pub(super) retries: u64,
    /// Number of probes that were looked for.
    pub(super) probes: usize,
    /// `None` if the nodes did not converge within `timeout`.
    pub(super) convergence_ms: Option<u128>,
    #[serde(skip)]
    pub(super) timeout: Duration,
    /// The longest acceptable delay of a probe, if the tester has stated one.
    pub(super) max_delay_ms: Option<u64>,
    /// Descriptions of the routes that exceeded it.
    pub(super) too_slow: Vec<String>,
    #[serde(flatten)]
    pub(super) findings: Findings,
}

/// One line of the report. The check has passed if it has no problems.
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) summary: String,
    pub(super) problems: Vec<String>,
}

impl Check {
    pub(super) fn status(&self) -> &'static str {
        if self.problems.is_empty() {
            "ok"
        } else {
            "FAIL"
        }
    }

    /// Returns the first problems, and a line that counts the others.
    pub(super) fn details(&self) -> Vec<String> {
        abridge(&self.problems)
    }
}

/// Returns the first `lines`, and one that counts the others.
fn abridge(lines: &[String]) -> Vec<String> {
    let mut shown = Vec::from_iter(lines.iter().take(DETAILS_MAX).cloned());
    if lines.len() > DETAILS_MAX {
        let more = lines.len() - DETAILS_MAX;
        shown.push(format!("and {more} more; use --json to list all"));
    }
    shown
}

impl Phase {
    pub(in crate::cli) fn passed(&self) -> bool {
        self.checks().iter().all(|check| check.problems.is_empty())
    }

    pub(in crate::cli) fn has_converged(&self) -> bool {
        self.convergence_ms.is_some()
    }

    pub(in crate::cli) fn has_lost_probes(&self) -> bool {
        !self.findings.lost_probes.is_empty()
    }

    /// Adds a node that could not take part, which fails the verdict.
    pub(super) fn add_unusable_node(&mut self, url: String, error: String) {
        self.nodes.push(Availability {
            node: url.clone(),
            error: Some(error.clone()),
            ..Availability::default()
        });
        self.findings.unreachable.insert(url, error);
    }

    /// Adds the check that no probe took longer than `max_delay` on any of the `routes`.
    pub(super) fn limit_delay(&mut self, max_delay: Duration, routes: &[Route]) {
        let max_delay_ms = u64::try_from(max_delay.as_millis()).unwrap_or(u64::MAX);
        self.max_delay_ms = Some(max_delay_ms);

        for route in routes {
            let Route { from, to, .. } = route;
            if route.arrived < route.sent {
                let problem = format!("{from} to {to}: a probe has not arrived");
                self.too_slow.push(problem);
            } else if let Some(slowest_ms) = route.slowest_ms.filter(|ms| *ms > max_delay_ms) {
                let problem = format!("{from} to {to}: a probe took {}", seconds(slowest_ms));
                self.too_slow.push(problem);
            }
        }
    }

    /// Prints the checks as text. Prints nothing with `--json`.
    pub(in crate::cli) fn print(&self, heading: &str, out: &mut Printer) -> io::Result<()> {
        if out.is_json() {
            return Ok(());
        }

        out.line(&print::bold(&print::sanitize(heading)))?;
        for check in self.checks() {
            let status = format!("{:<4}", check.status());
            let mark = print::health(check.problems.is_empty(), &status);
            out.line(&format!("  {mark}  {:<12}  {}", check.name, check.summary))?;

            for detail in check.details() {
                out.line(&format!("        - {}", print::sanitize(&detail)))?;
            }
        }

        for note in self.not_compared() {
            out.line(&print::sanitize(&note))?;
        }
        Ok(())
    }

    /// Describes the digests that the verdict says nothing about, one line for each.
    pub(super) fn not_compared(&self) -> Vec<String> {
        let lines = abridge(&self.findings.not_compared_reasons).into_iter();
        lines
            .map(|line| format!("Digests not compared: {line}"))
            .collect()
    }

    pub(super) fn checks(&self) -> Vec<Check> {
        let mut checks = vec![self.availability()];
        if let Some(holds) = self.partition_holds {
            let summary = if holds {
                "holds: no link and no probe crosses it"
            } else {
                "does not hold"
            };
            checks.push(Check {
                name: "partition",
                summary: summary.to_owned(),
                problems: self.findings.leaks.iter().cloned().collect(),
            });
        }

        checks.push(self.delivery());
        if let Some(max_delay_ms) = self.max_delay_ms {
            let routes = match self.too_slow.len() {
                0 => "no route is".to_owned(),
                1 => "1 route is".to_owned(),
                count => format!("{count} routes are"),
            };
            checks.push(Check {
                name: "delay",
                summary: format!("{routes} slower than {}", seconds(max_delay_ms)),
                problems: self.too_slow.clone(),
            });
        }

        checks.push(self.convergence());
        checks
    }

    fn availability(&self) -> Check {
        let mut problems = Vec::from_iter(self.outages.iter().map(ToString::to_string));
        let mut unavailable = BTreeSet::from_iter(self.outages.iter().map(|outage| &outage.node));
        for node in &self.nodes {
            if let Some(error) = &node.error {
                problems.push(format!("{}: {error}", node.node));
                unavailable.insert(&node.node);
            }
        }

        let total = self.nodes.len();
        let available = total - unavailable.len();
        let mut summary = format!("{available} of {total} nodes accepted and served every request");
        if let Some(slowest_ms) = self.slowest_write_ms {
            summary.push_str(&format!(" (slowest write: {slowest_ms} ms)"));
        }
        if self.retries > 0 {
            summary.push_str(&format!("; requests that needed a retry: {}", self.retries));
        }

        Check {
            name: "availability",
            summary,
            problems,
        }
    }

    fn delivery(&self) -> Check {
        let mut problems = Vec::new();
        for probe in &self.findings.lost_probes {
            let LostProbe { id, origin, .. } = probe;
            let nodes = probe.missing_at.join(", ");
            let history = if probe.replicated {
                "it had reached a second node"
            } else {
                "it was never seen at a second node"
            };
            problems.push(format!(
                "{id} from {origin} is missing at {nodes}; {history}"
            ));
        }

        let mut summary = format!("{} of {} lost", problems.len(), self.probes);
        if !self.findings.unreachable.is_empty() {
            summary.push_str(" on the nodes that respond");
        }

        Check {
            name: "probes",
            summary,
            problems,
        }
    }

    fn convergence(&self) -> Check {
        let mut problems = self.findings.divergence.clone();
        problems.extend(self.findings.shortfalls());
        for (node, error) in &self.findings.unreachable {
            problems.push(format!("the state of {node} is unknown: {error}"));
        }
        if problems.is_empty() && self.convergence_ms.is_none() {
            problems.push("no node is behind, but probes are lost".to_owned());
        }

        let summary = match self.convergence_ms {
            None => format!(
                "not reached within {}",
                humantime::format_duration(self.timeout)
            ),
            Some(ms) if !self.findings.unreachable.is_empty() => {
                format!("the nodes that respond agree after {ms} ms")
            }
            Some(ms) if !self.findings.not_compared.is_empty() => {
                format!("every node reached the version vector of the probes after {ms} ms")
            }
            Some(ms) if self.after_heal => format!("all nodes agree {ms} ms after the heal"),
            Some(ms) if self.partition.is_some() => format!("each group agrees after {ms} ms"),
            Some(ms) => format!("all nodes agree after {ms} ms"),
        };

        Check {
            name: "convergence",
            summary,
            problems,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observations() -> [Observation; 3] {
        ["ua", "lt", "pl"].map(|name| Observation {
            node: name.to_owned(),
            ..Observation::default()
        })
    }

    /// Returns a version vector with the given height for each of the first logs.
    fn heights(heights: &[u64]) -> Heights {
        let logs = (0..=u8::MAX).map(|log| LogId([log; 16]));
        logs.zip(heights.iter().copied()).collect()
    }

    fn writer(node: &str, written_at: &[u64]) -> Availability {
        Availability {
            node: node.to_owned(),
            written_at: heights(written_at),
            ..Availability::default()
        }
    }

    fn ua_isolated() -> Partition {
        Partition {
            groups: vec![vec!["ua".into()], vec!["lt".into(), "pl".into()]],
            since: WallMs(0),
        }
    }

    #[test]
    fn probe_that_all_nodes_lost_fails_despite_equal_digests() {
        let findings = Findings::judge(&observations(), &[Probe::example("lt", 0)], &[], None);

        assert!(!findings.has_converged());
        assert_eq!(findings.lost_probes[0].missing_at, ["ua", "lt", "pl"]);
    }

    #[test]
    fn probe_that_crosses_without_a_link_is_a_leak() {
        let probe = Probe::example("lt", 0);
        let mut nodes = observations();
        for node in &mut nodes {
            node.probes.insert(probe.id);
        }

        let findings = Findings::judge(&nodes, &[probe], &[], Some(&ua_isolated()));
        assert_eq!(
            Vec::from_iter(findings.leaks),
            ["a probe from lt reached ua"]
        );
    }

    #[test]
    fn every_node_must_reach_the_version_vector_of_the_probes_and_may_exceed_it() {
        let writers = [writer("ua", &[5, 2]), writer("lt", &[3, 4])];
        let mut nodes = observations();
        nodes[0].heights = heights(&[9, 4]);
        nodes[1].heights = heights(&[5, 8, 1]);
        nodes[2].heights = heights(&[9, 3, 7]);

        let findings = Findings::judge(&nodes, &[], &writers, None);
        assert_eq!(findings.behind, [("pl".to_owned(), 1)].into());
        assert!(!findings.has_converged());

        nodes[2].heights = heights(&[5, 4]);
        assert!(Findings::judge(&nodes, &[], &writers, None).has_converged());
    }

    #[test]
    fn older_version_explains_missing_entries_and_is_no_divergence() {
        let writers = [writer("ua", &[5])];
        let mut nodes = observations();
        nodes[0].heights = heights(&[5]);
        nodes[1].heights = heights(&[2]);
        nodes[2].heights = heights(&[5]);
        for node in &mut nodes[1..] {
            node.outdated.push("header version 4".to_owned());
        }

        let findings = Findings::judge(&nodes, &[], &writers, None);
        assert!(findings.divergence.is_empty() && !findings.has_converged());
        let [cause, behind] = findings.shortfalls().try_into().unwrap();
        assert!(cause.starts_with("lt runs an older version"), "{cause}");
        assert!(cause.contains("upgrade it") && cause.ends_with("header version 4"));
        assert!(behind.ends_with("missing entries: 3"), "{behind}");

        nodes[1].heights = heights(&[5]);
        let findings = Findings::judge(&nodes, &[], &writers, None);
        assert!(findings.has_converged() && findings.shortfalls().is_empty());

        let findings = Findings::judge(&nodes, &[Probe::example("ua", 0)], &writers, None);
        assert_eq!(Vec::from_iter(findings.outdated.keys()), ["lt", "pl"]);
    }

    #[test]
    fn entries_that_a_revocation_or_a_restore_has_removed_are_not_awaited() {
        let mut nodes = observations();
        for node in &mut nodes {
            node.heights = heights(&[3]);
        }

        let writers = [writer("ua", &[5, 2])];
        assert!(Findings::judge(&nodes, &[], &writers, None).has_converged());
    }

    #[test]
    fn version_vectors_need_not_cross_a_partition() {
        let writers = [writer("ua", &[5])];
        let mut nodes = observations();
        nodes[0].heights = heights(&[5]);

        assert!(Findings::judge(&nodes, &[], &writers, Some(&ua_isolated())).has_converged());
        assert_eq!(Findings::judge(&nodes, &[], &writers, None).behind.len(), 2);
    }
}
