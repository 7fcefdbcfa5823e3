//! What a run comes to.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::format::compare::Comparison;
use super::format::quantity::Span;
use super::format::{Backend, Scenario};
use super::timings::Timings;
use crate::scenario::simulated::Traffic;

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// Which: `S1`, `L2`, ...
    pub invariant: String,
    /// When, in milliseconds since the start.
    pub at_ms: u64,
    /// How it shows.
    pub message: String,
}

impl Violation {
    /// A broken promise.
    #[must_use]
    pub fn new(invariant: &str, at_ms: u64, message: impl Into<String>) -> Violation {
        Violation { invariant: invariant.to_owned(), at_ms, message: message.into() }
    }

    /// Whether it is one of progress and not of safety.
    #[must_use]
    pub fn is_liveness(&self) -> bool {
        self.invariant.starts_with('L')
    }
}

/// What a run comes to, worst first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// A safety invariant was broken.
    Safety,
    /// The mesh did not come together.
    Liveness,
    /// The faults did not bite: the run shows nothing.
    Void,
    /// Everything held.
    #[default]
    Pass,
}

impl Verdict {
    /// The exit code.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Pass => 0,
            Verdict::Safety => 1,
            Verdict::Liveness => 2,
            Verdict::Void => 3,
        }
    }

    /// The word of the report for machines.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Pass => "pass",
            Verdict::Safety | Verdict::Liveness => "fail",
            Verdict::Void => "void",
        }
    }
}

/// The exit code when the harness itself failed: a bad file, an unknown key, a panic of its own.
pub const HARNESS_EXIT_CODE: u8 = 4;

/// One counter that had to reach something.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectCheck {
    /// The counter.
    pub counter: String,
    /// What it had to be.
    pub wanted: String,
    /// What it was.
    pub was: u64,
    /// Whether it was that.
    pub holds: bool,
}

impl EffectCheck {
    /// What a counter was, against what it had to be.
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

/// One run, as reports tell it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// What ran it.
    pub backend: Backend,
    /// What it says nothing of.
    pub limitations: Vec<String>,
    /// The scenario's name.
    pub scenario: String,
    /// The file, if it came from one.
    pub file: Option<String>,
    /// The seed.
    pub seed: u64,
    /// What it comes to.
    pub verdict: Verdict,
    /// Hash of everything that happened.
    pub history_hash: String,
    /// Seconds that passed in the run.
    pub simulated_s: f64,
    /// Seconds that it took.
    pub wall_s: f64,
    /// Broken promises.
    pub violations: Vec<Violation>,
    /// What had to bite.
    pub effects: Vec<EffectCheck>,
    /// What was counted, without what is zero.
    pub counters: BTreeMap<String, u64>,
    /// Nodes, by the index that violations name them by.
    pub nodes: Vec<String>,
    /// The core of the liveness phase.
    pub core: Vec<String>,
    /// Nodes that stayed broken in it.
    pub kept_broken: Vec<String>,
    /// All others, by what they were: "hostile", "unlinked" with the core, or "no members" any more or yet.
    pub outside: BTreeMap<String, Vec<String>>,
    /// Milliseconds from the heal until the core agreed.
    pub core_converged_ms: Option<u64>,
    /// Milliseconds from the last heal until everybody agreed.
    pub all_converged_ms: Option<u64>,
    /// What the mesh sent when it was healthy again, if that could be judged.
    pub traffic: Option<Traffic>,
    /// Invariants that this run could not try, and why.
    pub untested: BTreeMap<String, String>,
    /// Copies of entries that came over links, for each that somebody got.
    pub copies_per_delivery: f64,
    /// How long things took.
    pub timings: Timings,
    /// What happened, for people.
    pub timeline: Vec<String>,
    /// The line that replays it.
    pub reproduce: String,
}

/// What is said of an invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvariantStatus {
    /// It held.
    Pass,
    /// It was broken.
    Fail,
    /// Nothing in this run could have shown it broken.
    NotTested,
}

impl InvariantStatus {
    /// Its word.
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
    /// What is said of an invariant.
    #[must_use]
    pub fn status(&self, invariant: &Invariant) -> InvariantStatus {
        if self.violations.iter().any(|violation| violation.invariant == invariant.id) {
            return InvariantStatus::Fail;
        }
        if invariant.checked_by.is_empty() || self.untested.contains_key(invariant.id) {
            return InvariantStatus::NotTested;
        }
        InvariantStatus::Pass
    }

    /// With the expectations of the file that were not met, and the verdict.
    #[must_use]
    pub fn evaluate(mut self, scenario: &Scenario) -> Outcome {
        let (expect, now) = (&scenario.expect, (self.simulated_s * 1_000.0).round() as u64);
        if let (Some(expected), Some(elapsed)) =
            (&expect.converge_after_heal, self.core_converged_ms.map(|ms| Span(ms * 1_000)))
            && !expected.holds(&elapsed)
        {
            self.violations.push(Violation::new(
                "L2",
                now,
                format!("the core converged {elapsed} after the heal; expected {expected}"),
            ));
        }
        let [writes, deliveries, healed] = self.timings.summary().map(|(_, times)| times);
        let times = [
            ("L1", expect.local_write_p99, writes.map(|[_, p99, _]| p99), "p99 write latency"),
            ("L2", expect.propagation_p50, deliveries.map(|[p50, ..]| p50), "median propagation latency"),
            ("L2", expect.propagation_p99, deliveries.map(|[_, p99, _]| p99), "p99 propagation latency"),
            (
                "L2",
                expect.converge_after_own_heal,
                healed.map(|[.., all]| all),
                "convergence time after the last heal by a step",
            ),
        ];
        for (invariant, expected, actual, metric) in times {
            match (expected, actual) {
                (Some(expected), Some(actual)) if !expected.holds(&actual) => {
                    self.violations.push(Violation::new(
                        invariant,
                        now,
                        format!("{metric} was {actual}; expected {expected}"),
                    ));
                }
                // What was not measured has not been met.
                (Some(_), None) => {
                    self.effects.push(EffectCheck {
                        counter: format!("samples of \"{metric}\""),
                        wanted: ">= 1".to_owned(),
                        was: 0,
                        holds: false,
                    });
                }
                _ => {}
            }
        }
        for (name, expected) in &expect.metrics {
            let actual = self.counters.get(name).copied().unwrap_or(0);
            if !expected.holds(&(actual as f64)) {
                self.violations.push(Violation::new("expect", now, format!("{name} is {actual}; expected {expected}")));
            }
        }
        let verdicts =
            self.violations.iter().map(|found| if found.is_liveness() { Verdict::Liveness } else { Verdict::Safety });
        self.verdict = verdicts
            .chain(self.effects.iter().filter(|effect| !effect.holds).map(|_| Verdict::Void))
            .min()
            .unwrap_or_default();
        self
    }
}

/// An invariant, and what in the simulator can show that it is broken.
#[derive(Clone, Copy, Debug)]
pub struct Invariant {
    /// Its id.
    pub id: &'static str,
    /// What it promises, in words.
    pub statement: &'static str,
    /// What would show it broken; empty if nothing would.
    pub checked_by: &'static str,
}

const fn invariant(id: &'static str, statement: &'static str, checked_by: &'static str) -> Invariant {
    Invariant { id, statement, checked_by }
}

/// All of them.
pub const INVARIANTS: &[Invariant] = &[
    invariant(
        "S1",
        "durability: an acknowledged write is never lost",
        "disks and restored frontiers, at every start and at the end of the run",
    ),
    invariant(
        "S2",
        "determinism: nodes with the same entries have identical views",
        "the view digests of nodes that store the same entries",
    ),
    invariant(
        "S3",
        "authenticity: all visible data was signed by its author",
        "stored entries against a ledger of all signed entries, and their signatures",
    ),
    invariant("S4", "authorisation: only the owner of an alert can change it", "the origins of all stored logs"),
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
        "effective edits and their dependencies",
    ),
    invariant(
        "S8",
        "stream completeness: a subscriber never misses an event",
        "one subscriber per node, which resumes after each restart",
    ),
    invariant(
        "S9",
        "confidentiality: only its audience can read sealed content",
        "each node's views of sealed records, and its disk contents without the key",
    ),
    invariant("S10", "mutual exclusion: a claim has at most one holder at a time", ""),
    invariant(
        "S11",
        "revocation: entries that a key wrote after its revocation are not visible",
        "effective changes against the last valid entry of their logs",
    ),
    invariant(
        "S12",
        "clock independence: clock errors never affect the converged state",
        "the HLC timestamps along each log",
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
        "O1",
        "integrity: corrupt data is detected before it is used",
        "unreadable rows, at every start and in every response",
    ),
    invariant("R1", "bounded memory: the memory usage of a node is limited", "the memory usage that the core reports"),
    invariant(
        "R2",
        "bounded storage: no origin exceeds its disk quota",
        "the stored bytes of each origin, if a quota is set",
    ),
    invariant("R3", "bounded queues: no queue grows without limit", "the frames queued on each link, every second"),
    invariant(
        "R4",
        "efficiency: a healthy mesh sends each alert to each node about once",
        "copies and bytes per delivery (at most 1.5), and traffic on idle metered links (at most 1,000 bit/s, \
             both directions together), after all nodes are healed; skipped if a member was Byzantine",
    ),
    invariant(
        "P2",
        "durable before visible: no entry is sent or reported before it is durable",
        "every message against the disk of its sender",
    ),
    invariant("O4", "no panics: the node core never panics", "the whole run, for panics"),
];
