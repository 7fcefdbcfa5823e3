//! The outcome of a run: invariants, violations and the verdict.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::format::compare::Comparison;
use super::format::quantity::Span;
use super::format::{Backend, Expect, Scenario};
use super::timings::{Delivery, Timings, slowest};
use crate::scenario::simulated::Traffic;

/// The ID under which a missed latency target is reported. The scenario sets the target, so no invariant is violated.
pub const LATENCY_TARGET: &str = "latency";

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// ID of the invariant, such as `S1` or `L2`.
    pub invariant: String,
    /// Time of detection, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// Description of the evidence.
    pub message: String,
}

impl Violation {
    /// Creates a violation of `invariant`.
    #[must_use]
    pub fn new(invariant: &str, at_ms: u64, message: impl Into<String>) -> Violation {
        Violation {
            invariant: invariant.to_owned(),
            at_ms,
            message: message.into(),
        }
    }

    /// Returns whether this violates a liveness property rather than a safety property.
    #[must_use]
    pub fn is_liveness(&self) -> bool {
        self.invariant.starts_with('L') || self.invariant == LATENCY_TARGET
    }
}

/// The verdict of a run, ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// A safety invariant was violated.
    Safety,
    /// A liveness invariant was violated, or a latency target was missed.
    Liveness,
    /// The faults did not take effect, so the run is inconclusive.
    Void,
    /// All checks passed.
    #[default]
    Pass,
}

impl Verdict {
    /// Returns the process exit code of the verdict.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Pass => 0,
            Verdict::Safety => 1,
            Verdict::Liveness => 2,
            Verdict::Void => 3,
        }
    }

    /// Returns the name of the verdict in JSON reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Pass => "pass",
            Verdict::Safety | Verdict::Liveness => "fail",
            Verdict::Void => "void",
        }
    }
}

/// The reason why an invariant is not tested in any run of a backend.
pub const UNOBSERVABLE: &str = "this backend cannot test them";

/// Exit code for a failure of the harness itself, such as an invalid file, an unknown key or a panic.
pub const HARNESS_EXIT_CODE: u8 = 4;

/// The result of one `[required_effects]` condition, which shows whether the faults took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectCheck {
    /// Name of the counter.
    pub counter: String,
    /// The required comparison, as text.
    pub wanted: String,
    /// The actual value.
    pub was: u64,
    /// Whether the value satisfies the comparison.
    pub holds: bool,
}

impl EffectCheck {
    /// Compares the `actual` value of `counter` with `expected`.
    #[must_use]
    pub fn new(counter: &str, expected: &Comparison<u64>, actual: u64) -> EffectCheck {
        EffectCheck {
            counter: counter.to_owned(),
            wanted: expected.to_string(),
            was: actual,
            holds: expected.holds(&actual),
        }
    }
}

/// The complete result of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The backend that ran the scenario.
    pub backend: Backend,
    /// Aspects that the run does not cover.
    pub limitations: Vec<String>,
    /// Name of the scenario.
    pub scenario: String,
    /// Name of the scenario file, if any.
    pub file: Option<String>,
    /// Seed of the run.
    pub seed: u64,
    /// The overall verdict.
    pub verdict: Verdict,
    /// Hash of the run's history.
    pub history_hash: String,
    /// Duration on the run's own clock, in seconds.
    pub simulated_s: f64,
    /// Wall-clock duration, in seconds.
    pub wall_s: f64,
    /// Violations of invariants and expectations.
    pub violations: Vec<Violation>,
    /// Results of the `[required_effects]` conditions.
    pub effects: Vec<EffectCheck>,
    /// The steps that have had no effect, each with its key and its action.
    pub ineffective_steps: Vec<String>,
    /// Final values of the non-zero counters.
    pub counters: BTreeMap<String, u64>,
    /// Node names, by the indices that violations use.
    pub nodes: Vec<String>,
    /// Each binary with the nodes that ran it, if the scenario uses the previous version.
    pub binaries: BTreeMap<String, BTreeSet<String>>,
    /// Nodes in the core of the liveness phase.
    pub core: Vec<String>,
    /// Nodes that the harness isolated in the liveness phase.
    pub kept_broken: Vec<String>,
    /// All other nodes, by reason: `hostile`, `unlinked` (not connected to the core) or `no members` (not a member at
    /// the time).
    pub outside: BTreeMap<String, Vec<String>>,
    /// Time from the heal until the core converged, in milliseconds.
    pub core_converged_ms: Option<u64>,
    /// Time from the final heal until all nodes converged, in milliseconds.
    pub all_converged_ms: Option<u64>,
    /// Traffic of the healed mesh, if it could be measured.
    pub traffic: Option<Traffic>,
    /// Invariants that the run did not exercise, each with the reason.
    pub untested: BTreeMap<String, String>,
    /// Number of entry copies received over links per delivery.
    pub copies_per_delivery: f64,
    /// Fault intervals and latency samples.
    pub timings: Timings,
    /// Human-readable log of the run.
    pub timeline: Vec<String>,
    /// Command line that reproduces the run.
    pub reproduce: String,
}

/// The result of one invariant in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvariantStatus {
    /// The invariant held.
    Pass,
    /// The invariant was violated.
    Fail,
    /// The run could not have detected a violation.
    NotTested,
}

impl InvariantStatus {
    /// Returns the name of the status in reports.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            InvariantStatus::Pass => "pass",
            InvariantStatus::Fail => "FAIL",
            InvariantStatus::NotTested => "not tested",
        }
    }
}

impl Outcome {
    /// Returns the status of `invariant` in this run.
    #[must_use]
    pub fn status(&self, invariant: &Invariant) -> InvariantStatus {
        if self
            .violations
            .iter()
            .any(|violation| violation.invariant == invariant.id)
        {
            return InvariantStatus::Fail;
        }

        if self.reason_untested(invariant).is_some() {
            return InvariantStatus::NotTested;
        }

        InvariantStatus::Pass
    }

    /// Returns why this run could not have detected a violation of `invariant`, if that is so.
    #[must_use]
    pub fn reason_untested(&self, invariant: &Invariant) -> Option<&str> {
        if self.backend == Backend::Sim && invariant.checked_by.is_empty() {
            return Some(UNOBSERVABLE);
        }
        self.untested.get(invariant.id).map(String::as_str)
    }

    /// Checks the `[expect]` table of `scenario`, adds any violations, and computes the verdict.
    #[must_use]
    pub fn evaluate(mut self, scenario: &Scenario) -> Outcome {
        self.check_expected_times(&scenario.expect);
        for (name, expected) in &scenario.expect.metrics {
            let actual = self.counters.get(name).copied().unwrap_or(0);
            if !expected.holds(&(actual as f64)) {
                self.add_final_violation(
                    "expect",
                    format!("{name} is {actual}; expected {expected}"),
                );
            }
        }

        self.verdict = self.judge();
        self
    }

    /// Returns the outcome without the rule that each step must have an effect.
    ///
    /// That rule does not apply to a regression case, because a fix can take the effect from a step that once mattered.
    #[must_use]
    pub fn ignoring_ineffective_steps(mut self) -> Outcome {
        self.ineffective_steps.clear();
        self.verdict = self.judge();
        self
    }

    fn judge(&self) -> Verdict {
        let lacks_effect = self.effects.iter().any(|effect| !effect.holds);
        if self.violations.iter().any(|found| !found.is_liveness()) {
            Verdict::Safety
        } else if !self.violations.is_empty() {
            Verdict::Liveness
        } else if lacks_effect || !self.ineffective_steps.is_empty() {
            Verdict::Void
        } else {
            Verdict::Pass
        }
    }

    /// Returns the longest time from a heal until convergence, which `converge_after_heal` limits.
    #[must_use]
    pub fn recovery_time(&self) -> Option<Span> {
        let outstanding = self.timings.after_each_heal();
        let of_steps = slowest(&outstanding).map(|it| Span(it.sample.latency_us));
        let of_core = Span(self.core_converged_ms? * 1_000);
        Some(of_core.max(of_steps.unwrap_or_default()))
    }

    /// Checks the expected convergence times and latencies.
    fn check_expected_times(&mut self, expect: &Expect) {
        let [writes, deliveries, healed] = self.timings.summary().map(|(_, times)| times);

        // A core that never converged has already violated L2.
        if let Some(expected) = expect.converge_after_heal
            && let Some(actual) = self.recovery_time()
        {
            let evidence = match slowest(&self.timings.after_each_heal()) {
                Some(delivery) if delivery.sample.latency_us == actual.0 => delivery.evidence(),
                _ => "the final heal by the harness took longest".to_owned(),
            };
            self.check_target(
                "convergence time after a heal",
                expected,
                Some(actual),
                Some(evidence),
            );
        }

        if let Some(expected) = expect.converge_after_own_heal {
            let outstanding = self.timings.after_own_heal().unwrap_or_default();
            let evidence = slowest(&outstanding).map(Delivery::evidence);
            let actual = healed.map(|[.., max]| max);
            let metric = "convergence time after the last heal by a step";
            self.check_target(metric, expected, actual, evidence);
        }

        if let Some(expected) = expect.local_write_p99 {
            let write = self.timings.writes.iter().max_by_key(|it| it.latency_us);
            let began = write.map(|write| Span(write.at_us).seconds());
            let evidence = began.map(|at| format!("the slowest write began at {at:.3} s"));
            let actual = writes.map(|[_, p99, _]| p99);
            self.check_target("p99 write latency", expected, actual, evidence);
        }

        if let Some(expected) = expect.propagation_p50 {
            let evidence = slowest(&self.timings.deliveries).map(Delivery::evidence);
            let actual = deliveries.map(|[p50, ..]| p50);
            self.check_target("median propagation latency", expected, actual, evidence);
        }

        if let Some(expected) = expect.propagation_p99 {
            let evidence = slowest(&self.timings.deliveries).map(Delivery::evidence);
            let actual = deliveries.map(|[_, p99, _]| p99);
            self.check_target("p99 propagation latency", expected, actual, evidence);
        }
    }

    /// Checks one latency target. A target without samples makes the run void instead of passing.
    fn check_target(
        &mut self,
        metric: &str,
        expected: Comparison<Span>,
        actual: Option<Span>,
        evidence: Option<String>,
    ) {
        let Some(actual) = actual else {
            self.effects.push(EffectCheck {
                counter: format!("samples of \"{metric}\""),
                wanted: ">= 1".to_owned(),
                was: 0,
                holds: false,
            });
            return;
        };
        if expected.holds(&actual) {
            return;
        }

        let mut message = format!("{metric} was {}; expected {expected}", actual.readable());
        if let Some(evidence) = evidence {
            message += &format!("; {evidence}");
        }
        self.add_final_violation(LATENCY_TARGET, message);
    }

    /// Records a violation that was found at the end of the run.
    fn add_final_violation(&mut self, invariant: &str, message: String) {
        let end_ms = (self.simulated_s * 1_000.0).round() as u64;
        self.violations
            .push(Violation::new(invariant, end_ms, message));
    }
}

/// A safety, liveness, resource or operational property, and how the simulator checks it.
#[derive(Clone, Copy, Debug)]
pub struct Invariant {
    /// ID of the invariant, such as `S1`.
    pub id: &'static str,
    /// Statement of the property.
    pub statement: &'static str,
    /// Description of the simulator's check; empty if the simulator does not check the invariant.
    pub checked_by: &'static str,
}

const fn invariant(
    id: &'static str,
    statement: &'static str,
    checked_by: &'static str,
) -> Invariant {
    Invariant {
        id,
        statement,
        checked_by,
    }
}

/// All invariants, as listed in `docs/concepts/guarantees.md`.
pub const INVARIANTS: &[Invariant] = &[
    invariant(
        "S1",
        "durability: an acknowledged write is never lost",
        "disks and restored frontiers, at every start and at the end of the run",
    ),
    invariant(
        "S2",
        "determinism: nodes with the same entries and quarantine have identical views",
        "the view digests of nodes that store the same entries",
    ),
    invariant(
        "S3",
        "authenticity: all visible data was signed by its author",
        "stored entries against a ledger of all signed entries, and their signatures",
    ),
    invariant(
        "S4",
        "authorisation: only the owner of an alert can change it",
        "the origins of all stored logs",
    ),
    invariant(
        "S5",
        "fork agreement: all nodes reach the same verdict on a fork",
        "entries with the same log and sequence number on different nodes",
    ),
    invariant(
        "S6",
        "monotonic reads: a node never serves an older state than before",
        "the views of a node before and after each restart",
    ),
    invariant(
        "S7",
        "causal consistency: a change takes effect only after its dependencies",
        "effective edits and their dependencies, and the labels under which each write is shown",
    ),
    invariant(
        "S8",
        "stream completeness: a subscriber ends with exactly the matching records",
        "one subscriber per node, which resumes after each restart",
    ),
    invariant(
        "S9",
        "confidentiality: only its audience can read sealed content",
        "each node's views of sealed records, and its disk contents without the key",
    ),
    invariant(
        "S10",
        "mutual exclusion: a claim has at most one holder at a time",
        "",
    ),
    invariant(
        "S11",
        "revocation: a revoked key adds nothing to what its cutoff keeps",
        "stored and effective entries against the cutoffs of their logs, and against what the drafters held",
    ),
    invariant(
        "S12",
        "clock independence: clock errors never affect the converged state",
        "the HLC timestamps along each log",
    ),
    invariant(
        "S13",
        "deletion: only its owner hides an active alert, and no import revives an alert",
        "the visible alerts of each node against the operations that clients requested",
    ),
    invariant(
        "S14",
        "bounded repetition: a sink does not get old alerts again",
        "",
    ),
    invariant(
        "S15",
        "paging: an urgent alert pages until it is answered, and no longer",
        "",
    ),
    invariant(
        "L1",
        "availability: a node with a working disk responds to writes",
        "that every write completes within 1 s",
    ),
    invariant(
        "L2",
        "convergence: connected healthy nodes eventually store the same entries",
        "the healed core, then all nodes, every 20 ms",
    ),
    invariant(
        "L3",
        "stability: no retry or traffic storm occurs during or after a fault",
        "each node's connection attempts, frames, bytes and empty responses, every second",
    ),
    invariant(
        "L4",
        "recovery: a restarted node recovers without operator action",
        "that the first write after each start of a node completes within 5 s",
    ),
    invariant(
        "L5",
        "health: every finding and every page ends with its cause",
        "",
    ),
    invariant(
        "O1",
        "integrity: corrupt data is detected before it is used",
        "unreadable rows, at every start and in every response",
    ),
    invariant(
        "R1",
        "bounded memory: the memory usage of a node is limited",
        "the memory usage that the core reports",
    ),
    invariant(
        "R2",
        "bounded storage: no origin exceeds its disk quota",
        "the stored bytes of each origin, against the quota and the node's own count",
    ),
    invariant(
        "R3",
        "bounded queues: no queue grows without limit",
        "the frames queued on each link, every second",
    ),
    invariant(
        "R4",
        "efficiency: a node gets each alert about once, or twice if it is flash",
        "copies and bytes per delivery (at most 1.5), and traffic on idle metered links (at most 1,000 bit/s, \
             both directions together), after all nodes are healed; skipped if a member was Byzantine",
    ),
    invariant(
        "P2",
        "durable before visible: no entry is sent or reported before it is durable",
        "every message against the disk of its sender",
    ),
    invariant(
        "P9",
        "priority: no urgent entry waits on a link for a less urgent one",
        "every push and response against the frames that wait for the same link",
    ),
    invariant(
        "O4",
        "no panics: the node core never panics",
        "the whole run, for panics",
    ),
    invariant(
        "O5",
        "no false accusations: no node rejects data from an honest peer",
        "",
    ),
    invariant(
        "O6",
        "true record: a site reports the outages that it has had, and no others",
        "",
    ),
];
