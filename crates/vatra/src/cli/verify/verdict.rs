//! The rules by which `vatra verify` and `vatra lab verify` judge their observations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use vatra_protocol::{Audience, MemberCode, NodeKey, RecordId, WallMs};
use vatra_schema::view::Digest;

use crate::cli::print::{self, Printer};

/// Maximum number of details printed for one check. `--json` has all.
const DETAILS_MAX: usize = 6;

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
}

/// The state of one node at one moment.
#[derive(Debug, Default)]
pub(super) struct Observation {
    pub(super) node: String,
    /// The member whose sealed records the node reads, or `None` for a relay-only node.
    pub(super) reader: Option<MemberCode>,
    /// The probes that the node serves.
    pub(super) probes: BTreeSet<RecordId>,
    /// Names of the nodes to which it has a link.
    pub(super) links: Vec<String>,
    /// The key of the node that responded, which can change behind a load balancer.
    pub(super) key: Option<NodeKey>,
    /// The nodes that it admits, with their names.
    pub(super) admitted: BTreeMap<NodeKey, String>,
    /// Digest of the unsealed records.
    pub(super) digest: Digest,
    /// Digests of the sealed records.
    pub(super) audiences: BTreeMap<Audience, Digest>,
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
    id: RecordId,
    origin: String,
    missing_at: Vec<String>,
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
    /// Descriptions of the digests that differ within a group.
    pub(super) divergence: Vec<String>,
}

impl Findings {
    /// Checks that each probe is on exactly the nodes of its origin's group, that no link leaves a group, and that
    /// the nodes of each group have equal digests. Without a partition, all nodes are one group.
    pub(super) fn judge(
        observations: &[Observation],
        probes: &[Probe],
        partition: Option<&Partition>,
    ) -> Findings {
        let mut findings = Findings::default();
        for probe in probes {
            findings.check_probe(probe, observations, partition);
        }

        let mut groups: BTreeMap<Option<usize>, Vec<&Observation>> = BTreeMap::new();
        for observation in observations {
            let group = partition.and_then(|partition| partition.group_of(&observation.node));
            groups.entry(group).or_default().push(observation);
        }
        for group in groups.values() {
            findings.check_digests(group);
        }

        if let Some(partition) = partition {
            findings.check_links(observations, partition);
        }
        findings
    }

    /// Returns whether all nodes responded, and each agrees with the rest of its group.
    pub(super) fn has_converged(&self) -> bool {
        self.unreachable.is_empty() && self.lost_probes.is_empty() && self.divergence.is_empty()
    }

    fn check_probe(
        &mut self,
        probe: &Probe,
        observations: &[Observation],
        partition: Option<&Partition>,
    ) {
        let origin = &probe.origin;
        let mut missing_at = Vec::new();
        let readers = observations.iter().filter(|node| node.reader.is_some());
        for Observation { node, probes, .. } in readers {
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

    fn check_digests(&mut self, group: &[&Observation]) {
        self.compare("unsealed records", group, |node| node.digest);

        let audiences: BTreeSet<&Audience> = group
            .iter()
            .flat_map(|node| node.audiences.keys())
            .collect();
        for audience in audiences {
            let mut readers = group.to_vec();
            readers.retain(|node| node.reader.is_some_and(|member| audience.contains(member)));

            // A reader that has none of the records does not list the audience.
            let digest_of =
                |node: &Observation| node.audiences.get(audience).copied().unwrap_or_default();
            self.compare(
                &format!("records sealed for {audience}"),
                &readers,
                digest_of,
            );
        }
    }

    fn compare(
        &mut self,
        records: &str,
        nodes: &[&Observation],
        digest_of: impl Fn(&Observation) -> Digest,
    ) {
        let mut by_digest: BTreeMap<Digest, Vec<&str>> = BTreeMap::new();
        for node in nodes {
            by_digest
                .entry(digest_of(node))
                .or_default()
                .push(&node.node);
        }

        if by_digest.len() > 1 {
            let sides: Vec<String> = by_digest.values().map(|names| names.join(", ")).collect();
            self.divergence
                .push(format!("{records} differ: {}", sides.join(" | ")));
        }
    }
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
    /// Number of probes that were looked for.
    pub(super) probes: usize,
    /// `None` if the nodes did not converge within `timeout`.
    pub(super) convergence_ms: Option<u128>,
    #[serde(skip)]
    pub(super) timeout: Duration,
    #[serde(flatten)]
    pub(super) findings: Findings,
}

/// One line of the report. The check has passed if it has no problems.
pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) summary: String,
    problems: Vec<String>,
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
        let mut details = Vec::from_iter(self.problems.iter().take(DETAILS_MAX).cloned());
        if self.problems.len() > DETAILS_MAX {
            let more = self.problems.len() - DETAILS_MAX;
            details.push(format!("and {more} more; use --json to list all"));
        }
        details
    }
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

        Ok(())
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

        Check {
            name: "availability",
            summary,
            problems,
        }
    }

    fn delivery(&self) -> Check {
        let mut problems = Vec::new();
        for LostProbe {
            id,
            origin,
            missing_at,
        } in &self.findings.lost_probes
        {
            problems.push(format!(
                "{id} from {origin} is missing at {}",
                missing_at.join(", ")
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
        for (node, error) in &self.findings.unreachable {
            problems.push(format!("the state of {node} is unknown: {error}"));
        }
        if problems.is_empty() && self.convergence_ms.is_none() {
            problems.push("the digests are equal, but probes are lost".to_owned());
        }

        let summary = match self.convergence_ms {
            None => format!(
                "not reached within {}",
                humantime::format_duration(self.timeout)
            ),
            Some(ms) if !self.findings.unreachable.is_empty() => {
                format!("the nodes that respond agree after {ms} ms")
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
        ["UA", "LT", "PL"].map(|code| Observation {
            node: code.to_lowercase(),
            reader: code.parse().ok(),
            ..Observation::default()
        })
    }

    fn probe_from_lt() -> Probe {
        Probe {
            id: "ab".repeat(16).parse().unwrap(),
            origin: "lt".into(),
            partition: None,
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
        let findings = Findings::judge(&observations(), &[probe_from_lt()], None);

        assert!(!findings.has_converged());
        assert_eq!(findings.lost_probes[0].missing_at, ["ua", "lt", "pl"]);
    }

    #[test]
    fn probe_that_crosses_without_a_link_is_a_leak() {
        let probe = probe_from_lt();
        let mut nodes = observations();
        for node in &mut nodes {
            node.probes.insert(probe.id);
        }

        let findings = Findings::judge(&nodes, &[probe], Some(&ua_isolated()));
        assert_eq!(
            Vec::from_iter(findings.leaks),
            ["a probe from lt reached ua"]
        );
    }

    #[test]
    fn relay_only_node_need_not_serve_probes() {
        let probe = probe_from_lt();
        let mut nodes = observations();
        nodes[0].reader = None;
        nodes[1].probes.insert(probe.id);
        nodes[2].probes.insert(probe.id);

        assert!(Findings::judge(&nodes, &[probe], None).has_converged());
    }

    #[test]
    fn digests_may_differ_only_between_groups() {
        let mut nodes = observations();
        nodes[0].digest = Digest([1; 32]);
        assert!(Findings::judge(&nodes, &[], Some(&ua_isolated())).has_converged());

        let findings = Findings::judge(&nodes, &[], None);
        assert_eq!(
            findings.divergence,
            ["unsealed records differ: lt, pl | ua"]
        );
    }

    #[test]
    fn sealed_records_must_reach_exactly_their_readers() {
        let audience: Audience = serde_json::from_str(r#"["LT","UA"]"#).unwrap();
        let mut nodes = observations();
        nodes[0].audiences.insert(audience.clone(), Digest([1; 32]));
        assert!(!Findings::judge(&nodes, &[], None).has_converged());

        nodes[1].audiences.insert(audience, Digest([1; 32]));
        assert!(Findings::judge(&nodes, &[], None).has_converged());
    }
}
