//! Publication of probes, and the wait for their arrival. [`super::verdict`] judges what is observed here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use vatra_client::Error;
use vatra_protocol::{MemberCode, RecordId};

use super::measurements::Measurements;
use super::node::{Node, concurrently};
use super::verdict::{Availability, Findings, Observation, Partition, Phase, Probe};
use crate::cli::print;

/// Maximum number of probes that one run looks for.
pub(in crate::cli) const PROBES_MAX: usize = 10_000;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Time for which a partition is watched for leaks after its groups have converged.
const LEAK_WATCH: Duration = Duration::from_secs(2);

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

    /// Publishes one probe at every node that can, and reads it back.
    pub(in crate::cli) fn publish_probes(
        &self,
        partition: Option<&Partition>,
    ) -> Vec<Availability> {
        concurrently(self.nodes, |node| self.check_availability(node, partition))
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
        let id = node.publish_probe(&self.readers)?;
        availability.probe = Some(id);
        availability.publish_ms = Some(started.elapsed().as_millis());

        let probe = Probe {
            id,
            origin: node.name.clone(),
            partition: partition.map(|partition| partition.since),
        };
        self.measurements().record_probe(probe, started);

        // Behind a load balancer, the read may reach a node that does not have the probe yet. It is then looked for
        // like any other.
        self.look_for(node, id)?;
        Ok(())
    }

    /// Asks `node` for a probe, and records whether it has it.
    pub(super) fn look_for(&self, node: &Node, id: RecordId) -> Result<bool, Error> {
        let has_probe = node.has_probe(id)?;
        self.measurements()
            .record_presence(&node.name, id, has_probe);
        Ok(has_probe)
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

        let wait_started = Instant::now();
        let mut findings = loop {
            let inspection_started = Instant::now();
            let findings = self.inspect(partition.as_ref(), &probes);
            if findings.has_converged() || wait_started.elapsed() >= timeout {
                break findings;
            }

            progress.set_message(format!(
                "waiting for convergence: {} of {} probes outstanding",
                findings.lost_probes.len(),
                probes.len()
            ));

            // A node reads every sealed record for its digests, so leave it at least half of the time for its users.
            thread::sleep(inspection_started.elapsed().max(POLL_INTERVAL_MIN));
        };
        let elapsed_ms = started.elapsed().as_millis();

        if partition.is_some() {
            // The absence of a leak has no condition to wait for. A probe that crosses meanwhile stays visible.
            progress.set_message("watching for probes that cross the partition");
            thread::sleep(LEAK_WATCH);
            let later = self.inspect(partition.as_ref(), &probes);
            findings.leaks = later.leaks;
            findings.unreachable.extend(later.unreachable);
        }
        progress.finish_and_clear();

        let measurements = self.measurements();
        let writes_ms = measurements.writes.iter().map(|it| it.latency_us / 1_000);
        Phase {
            partition_holds: partition.as_ref().map(|_| findings.leaks.is_empty()),
            partition,
            after_heal: false,
            nodes: availability,
            outages: measurements.outages.clone(),
            slowest_write_ms: writes_ms.max(),
            probes: probes.len(),
            convergence_ms: findings.has_converged().then_some(elapsed_ms),
            timeout,
            findings,
        }
    }

    /// Observes all nodes once and judges the result.
    fn inspect(&self, partition: Option<&Partition>, probes: &[Probe]) -> Findings {
        let results = concurrently(self.nodes, |node| self.observe(node, probes));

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
            ..Findings::judge(&observations, probes, partition)
        }
    }

    fn observe(&self, node: &Node, probes: &[Probe]) -> Result<Observation, Error> {
        // Read the digests first, so that all nodes report them at nearly the same time.
        let mut observation = node.observe(self.nodes)?;
        if node.is_relay_only {
            return Ok(observation);
        }

        for probe in probes {
            let has_arrived = self.measurements().has_arrived(&node.name, probe.id);
            if has_arrived || self.look_for(node, probe.id)? {
                observation.probes.insert(probe.id);
            }
        }
        Ok(observation)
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
