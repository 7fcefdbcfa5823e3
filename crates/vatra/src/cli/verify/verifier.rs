//! Publication of probes, and the wait for their arrival. [`super::verdict`] judges what is observed here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use vatra_client::Error;
use vatra_protocol::MemberCode;

use super::measurements::Measurements;
use super::node::{Node, concurrently};
use super::verdict::{Availability, Findings, Observation, Partition, Phase, Probe};
use crate::cli::print;

/// Maximum number of probes that one run looks for.
pub(in crate::cli) const PROBES_MAX: usize = 10_000;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Time for which a partition is watched for leaks after its groups have converged.
const LEAK_WATCH: Duration = Duration::from_secs(2);
/// Time for which nodes that have converged are sampled for equal version vectors, which busy ones may never have.
const COMPARISON_WAIT: Duration = Duration::from_secs(10);

/// The nodes that a verdict is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Coverage {
    /// Only the given nodes. The report names the others.
    ListedNodes,
    /// All nodes of a lab. One that is admitted but not given fails the verdict.
    WholeLab,
}

/// One run of probes through a set of nodes.
pub(in crate::cli) struct Verifier<'a> {
    pub(super) nodes: &'a [Node],
    coverage: Coverage,
    /// The members for which probes are sealed. Other members only relay them.
    readers: BTreeSet<MemberCode>,
    measurements: Mutex<Measurements>,
}

/// What the nodes must have in the end.
struct Expected<'a> {
    probes: &'a [Probe],
    /// The publication of the last probes, with the version vectors at which they were written.
    writers: &'a [Availability],
    partition: Option<&'a Partition>,
}

impl<'a> Verifier<'a> {
    /// Starts a run that also looks for the `earlier` probes of previous runs.
    pub(in crate::cli) fn new(nodes: &'a [Node], coverage: Coverage, earlier: Vec<Probe>) -> Self {
        Verifier {
            nodes,
            coverage,
            readers: nodes.iter().map(|node| node.member).collect(),
            measurements: Mutex::new(Measurements::new(earlier)),
        }
    }

    /// Locks the measurements. Never hold the lock during a request.
    pub(super) fn measurements(&self) -> MutexGuard<'_, Measurements> {
        self.measurements
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns all probes that a node has acknowledged, oldest first.
    pub(in crate::cli) fn probes(&self) -> Vec<Probe> {
        self.measurements().probes.clone()
    }

    /// Publishes one probe at every node that can, and reads it back with the version vector at which it was written.
    pub(in crate::cli) fn publish_probes(
        &self,
        partition: Option<&Partition>,
    ) -> Vec<Availability> {
        concurrently(self.nodes, |node| {
            let mut availability = self.check_availability(node, partition);
            if availability.available && node.publishes_probes() {
                match node.status() {
                    Ok(status) => availability.written_at = status.frontier.heights,
                    Err(error) => {
                        availability.available = false;
                        availability.error = Some(error.to_string());
                    }
                }
            }
            availability
        })
    }

    pub(super) fn check_availability(
        &self,
        node: &Node,
        partition: Option<&Partition>,
    ) -> Availability {
        let mut availability = Availability {
            node: node.name.clone(),
            ..Availability::default()
        };

        let result = if node.publishes_probes() {
            self.publish_and_read_back(node, partition, &mut availability)
        } else {
            node.status().map(drop)
        };

        availability.available = result.is_ok();
        availability.error = result.err().map(|error| error.to_string());
        availability
    }

    fn publish_and_read_back(
        &self,
        node: &Node,
        partition: Option<&Partition>,
        availability: &mut Availability,
    ) -> Result<(), Error> {
        let started = Instant::now();
        let written = node.publish_probe(&self.readers)?;
        availability.probe = Some(written.id);
        availability.publish_ms = Some(started.elapsed().as_millis());

        let probe = Probe {
            id: written.id,
            origin: node.name.clone(),
            partition: partition.map(|partition| partition.since),
            log: written.log,
            seq: written.seq,
        };
        self.measurements().record_probe(probe.clone(), started);

        // Behind a load balancer, the read may reach a node that does not have the probe yet. It is then looked for
        // like any other.
        self.look_for(node, &probe)?;
        Ok(())
    }

    /// Asks `node`, which is not relay-only, for a probe, and records whether it has it.
    pub(super) fn look_for(&self, node: &Node, probe: &Probe) -> Result<bool, Error> {
        let has_probe = node.serves(probe)?;
        self.measurements()
            .record_presence(&node.name, probe.id, has_probe);
        Ok(has_probe)
    }

    /// Records which of the outstanding probes a relay stores. It cannot read them, so its version vector decides.
    pub(super) fn look_at_relay(&self, relay: &Node) -> Result<(), Error> {
        let outstanding = self.measurements().outstanding(&relay.name);
        if outstanding.is_empty() {
            return Ok(());
        }

        let status = relay.status()?;
        let mut measurements = self.measurements();
        for probe in outstanding.values().flatten() {
            measurements.record_presence(&relay.name, probe.id, probe.is_stored_at(&status));
        }
        Ok(())
    }

    /// Reads the digests of `node`, and compares them with those that other nodes had at the same version vector.
    pub(super) fn compare_digests(&self, node: &Node) -> Result<(), Error> {
        if let Some(sample) = node.sample_digests()? {
            let mut measurements = self.measurements();
            let now_ms = measurements.now_ms();
            measurements.comparisons.record(&node.name, sample, now_ms);
        }
        Ok(())
    }

    /// Waits until each group of `partition`, or else all nodes, have converged. The time is measured from `started`.
    pub(in crate::cli) fn wait_for_convergence(
        &self,
        availability: Vec<Availability>,
        partition: Option<Partition>,
        started: Instant,
        timeout: Duration,
    ) -> Phase {
        // A probe from before this partition may legitimately be on any subset of the groups.
        let mut probes = self.probes();
        if let Some(partition) = &partition {
            probes.retain(|probe| probe.partition == Some(partition.since));
        }

        // The nodes publish concurrently, but the report lists their probes in a fixed order.
        probes.sort_by_key(|probe| self.nodes.iter().position(|node| node.name == probe.origin));

        let progress = ProgressBar::new_spinner().with_message("waiting for convergence");
        progress.enable_steady_tick(Duration::from_millis(100));

        let expected = Expected {
            probes: &probes,
            writers: &availability,
            partition: partition.as_ref(),
        };
        let (mut findings, converged_at) = self.poll(&expected, started, timeout, &progress);

        if partition.is_some() {
            // The absence of a leak has no condition to wait for. A probe that crosses meanwhile stays visible.
            progress.set_message("watching for probes that cross the partition");
            thread::sleep(LEAK_WATCH);
            let later = self.inspect(&expected);
            findings.leaks = later.leaks;
            findings.unreachable.extend(later.unreachable);
        }
        progress.finish_and_clear();

        let measurements = self.measurements();
        for lost in &mut findings.lost_probes {
            lost.replicated = measurements.was_replicated(lost.id, &lost.origin);
        }

        let converged_at = converged_at.filter(|_| findings.has_converged());
        let writes_ms = measurements.writes.iter().map(|it| it.latency_us / 1_000);
        Phase {
            partition_holds: partition.as_ref().map(|_| findings.leaks.is_empty()),
            partition,
            after_heal: false,
            nodes: availability,
            outages: measurements.outages.clone(),
            slowest_write_ms: writes_ms.max(),
            retries: self.nodes.iter().map(|node| node.api.retries()).sum(),
            probes: probes.len(),
            convergence_ms: converged_at.map(|at| (at - started).as_millis()),
            timeout,
            max_delay_ms: None,
            too_slow: Vec::new(),
            findings,
        }
    }

    /// Inspects the nodes once more, and adds what has crossed the partition of `phase` or stopped responding to it.
    pub(super) fn recheck_partition(&self, phase: &mut Phase) {
        let Some(partition) = &phase.partition else {
            return;
        };

        let mut probes = self.probes();
        probes.retain(|probe| probe.partition == Some(partition.since));
        let later = self.inspect(&Expected {
            probes: &probes,
            writers: &phase.nodes,
            partition: Some(partition),
        });

        phase.findings.leaks.extend(later.leaks);
        phase.findings.unreachable.extend(later.unreachable);
        phase.partition_holds = Some(phase.findings.leaks.is_empty());
    }

    /// Inspects the nodes until they have converged and their digests are compared, or until `timeout` has passed.
    ///
    /// Returns the last findings, and the time since which the nodes have converged, if they have.
    fn poll(
        &self,
        expected: &Expected<'_>,
        started: Instant,
        mut timeout: Duration,
        progress: &ProgressBar,
    ) -> (Findings, Option<Instant>) {
        let started_ms = self.measurements().ms_at(started);
        let wait_started = Instant::now();
        let mut is_watch_rechecked = false;
        let mut converged_at = None;

        loop {
            let mut round_started = Instant::now();
            let mut findings = self.inspect(expected);
            let inspected_at = Instant::now();
            let is_overdue = wait_started.elapsed() >= timeout;

            // A node may have lost the probes of a watch after it was seen to have them. Asking for thousands of probes
            // takes long, so it comes after the last arrival has been timed, and does not count towards the timeout.
            if !is_watch_rechecked && (findings.has_delivered() || is_overdue) {
                is_watch_rechecked = true;
                if self.measurements().outdate_arrivals(started_ms) {
                    findings = self.inspect(expected);
                    timeout = timeout.saturating_add(inspected_at.elapsed());
                    round_started = Instant::now();
                }
            }

            let mut is_compared = false;
            if findings.has_delivered() || is_overdue {
                self.sample_all_digests(&mut findings);
                is_compared = self.judge_digests(&mut findings, expected.partition, started_ms);
            }

            if findings.has_converged() {
                let since = *converged_at.get_or_insert(inspected_at);
                if is_compared || since.elapsed() >= COMPARISON_WAIT {
                    return (findings, converged_at);
                }
            } else {
                converged_at = None;
            }
            if is_overdue {
                return (findings, converged_at);
            }

            progress.set_message(format!(
                "waiting for convergence: {} of {} probes outstanding",
                findings.lost_probes.len(),
                expected.probes.len()
            ));

            // A node reads every sealed record for its digests, so leave it at least half of the time for its users.
            thread::sleep(round_started.elapsed().max(POLL_INTERVAL_MIN));
        }
    }

    fn sample_all_digests(&self, findings: &mut Findings) {
        let mut nodes = Vec::from_iter(self.nodes);
        nodes.retain(|node| !findings.unreachable.contains_key(&node.name));

        let results = concurrently(&nodes, |node| self.compare_digests(node));
        for (node, result) in nodes.iter().zip(results) {
            if let Err(error) = result {
                let name = node.name.clone();
                findings.unreachable.insert(name, error.to_string());
            }
        }
    }

    /// Adds the latest comparison of each pair in a group to `findings`. Returns whether all date from `since_ms` or later.
    fn judge_digests(
        &self,
        findings: &mut Findings,
        partition: Option<&Partition>,
        since_ms: u64,
    ) -> bool {
        let mut names = Vec::from_iter(self.nodes.iter().map(|node| &node.name));
        names.retain(|name| !findings.unreachable.contains_key(*name));

        let measurements = self.measurements();
        let mut are_all_recent = true;
        for (index, &first) in names.iter().enumerate() {
            for &second in &names[index + 1..] {
                if partition.is_some_and(|partition| partition.separates(first, second)) {
                    continue;
                }

                let latest = measurements.comparisons.latest(first, second);
                are_all_recent &= latest.is_some_and(|comparison| comparison.at_ms >= since_ms);
                let omissions = match latest {
                    Some(latest) => {
                        findings.divergence.extend_from_slice(&latest.differences);
                        latest.omissions.clone()
                    }
                    None => vec![format!(
                        "all records of {first} and {second}, because the version vectors were never equal"
                    )],
                };

                if !omissions.is_empty() {
                    findings.not_compared.push([first.clone(), second.clone()]);
                    findings.not_compared_reasons.extend(omissions);
                }
            }
        }
        are_all_recent
    }

    /// Observes all nodes once and judges the result, except for the digests.
    fn inspect(&self, expected: &Expected<'_>) -> Findings {
        let results = concurrently(self.nodes, |node| self.observe(node, expected.probes));

        let mut observations = Vec::new();
        let mut unreachable = BTreeMap::new();
        let mut verified = BTreeSet::new();
        for (node, result) in self.nodes.iter().zip(results) {
            match result {
                Ok(observation) => {
                    verified.extend(observation.key);
                    observations.push(observation);
                }
                Err(error) => {
                    verified.insert(node.key);
                    unreachable.insert(node.name.clone(), error.to_string());
                }
            }
        }

        // During a partition, a revocation or a new key may not have reached all groups, so a node is missing only if
        // every observer admits it.
        let mut not_verified = BTreeSet::new();
        for (key, name) in observations.iter().flat_map(|node| &node.admitted) {
            let is_admitted = |node: &Observation| node.admitted.contains_key(key);
            if !verified.contains(key) && observations.iter().all(is_admitted) {
                not_verified.insert(name.clone());
            }
        }

        if self.coverage == Coverage::WholeLab {
            for name in &not_verified {
                let problem = "it has no directory in this lab; restore or revoke it";
                unreachable.insert(name.clone(), problem.to_owned());
            }
        }

        Findings {
            unreachable,
            not_verified,
            ..Findings::judge(
                &observations,
                expected.probes,
                expected.writers,
                expected.partition,
            )
        }
    }

    fn observe(&self, node: &Node, probes: &[Probe]) -> Result<Observation, Error> {
        if node.is_relay_only {
            self.look_at_relay(node)?;
        }

        let mut present = BTreeSet::new();
        for probe in probes {
            let has_arrived = self.measurements().has_arrived(&node.name, probe.id);
            if has_arrived || (!node.is_relay_only && self.look_for(node, probe)?) {
                present.insert(probe.id);
            }
        }

        Ok(Observation {
            probes: present,
            ..node.observe(self.nodes)?
        })
    }
}

/// Warns of the settings that withhold probes, other than the drills of `partition`.
pub(in crate::cli) fn warn_of_interference(nodes: &[Node], partition: Option<&Partition>) {
    // A node that does not respond here fails a later check.
    concurrently(nodes, |node| -> Result<(), Error> {
        let name = &node.name;
        let status = node.status()?;
        for origin in status.quarantined.keys() {
            print::warning(&format!(
                "{name} has {origin} in quarantine; its probes are withheld there, and count as lost until the release"
            ));
        }

        if partition.is_none() {
            for cut in status.cuts {
                let peers = cut.peers();
                print::warning(&format!("a drill cuts {name} off from {peers}"));
            }
        }
        Ok(())
    });
}
