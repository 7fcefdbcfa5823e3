//! History checker: evaluates the invariants on a recorded history.
//!
//! It does not access any node, so a history can be checked again later or on another host.

mod absences;
mod outages;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};

use std::ops::Range;

use anyhow::{Context, bail};
use vatra_sim::scenario::format::quantity::Span;
use vatra_sim::scenario::format::{Backend, Scenario};
use vatra_sim::scenario::timings::{Delivery, Sample, WriteId};
use vatra_sim::scenario::verdict::{
    EffectCheck, INVARIANTS, LATENCY_TARGET, Outcome, UNOBSERVABLE, Violation,
};
use xxhash_rust::xxh3::xxh3_128;

use self::recovery::SiteObservations;
use super::history::{Alert, Event, NodeState, Reader, Record, Verb, Write};
use super::machine::METRICS;

/// The invariants whose violation clients can observe, each with the symptom that the checker detects.
pub const CHECKED: &[(&str, &str)] = &[
    (
        "S1",
        "an acknowledged write that is on no node at the end, unless every store known to contain it was destroyed",
    ),
    ("S2", "equal frontiers with different digests"),
    ("S3", "an alert or edit that no client wrote"),
    ("S6", "a node whose view of an alert loses an edit"),
    ("S7", "a cancelled alert that becomes active again"),
    (
        "S8",
        "an event or alert that a subscriber, webhook or TAXII client never received, or a consumer that ends unlike the list",
    ),
    (
        "S9",
        "a sealed alert visible to a third member, or its plaintext in any node's files or log",
    ),
    (
        "S11",
        "a write made after the revocation of its key that is visible at the end",
    ),
    (
        "S12",
        "equal frontiers with different digests after clock faults",
    ),
    ("S13", "an erased alert that a node lists at the end"),
    (
        "S14",
        "an unchanged alert that a webhook or a chat channel gets again after a time without faults",
    ),
    (
        "S15",
        "an unanswered or undelivered extreme alert or an isolation without a page, a page from a node that had the answer, or a cleared item that returns",
    ),
    (
        "L1",
        "a write to an undisturbed node that fails or takes more than 1 s",
    ),
    (
        "L2",
        "healed nodes that do not converge, and writes that fail to propagate or miss the deadline of a check",
    ),
    (
        "L3",
        "more than 20 connection attempts per second by one node, averaged over 5 s",
    ),
    ("L4", "a startup that takes more than 5 s"),
    (
        "L5",
        "a finding that outlasts all faults, or a page that stays open after an officer has cleared the list",
    ),
    ("O1", "rows that are still corrupt at the end"),
    ("R1", "more than 256 MiB of memory"),
    ("R3", "more than 256 open files"),
    ("O4", "a panic or an unexpected process exit"),
    ("O5", "a log line that accuses a peer"),
    (
        "O6",
        "a reported outage that differs from the injected faults by more than a few seconds",
    ),
];
/// Scenario counters that the harness maintains. Nodes provide those in `METRICS`; all others exist only in the
/// simulator.
const COUNTED: &str = "cuts kills restarts pauses power_losses clock_changes hostile_acts limited bad_readers lies upgrades joined \
    left revoked replaced_roots clones restored_disks wiped_disks flips index_flips index_repairs imports duplicate_imports checks \
    writes acknowledged refused_writes full_disks sealed replayed polls lost_sectors lost_batches torn_writes write_errors \
    slow_syncs dropped_by_cut dropped_by_filter dropped_by_queue black_holes lost_packets burst_losses corrupt_packets \
    reordered duplicates flips_found flips_repaired erasures rotated_keys previous_nodes windows";
const LIMITATIONS: [&str; 3] = [
    "determinism: the seed fixes the steps and the network's random choices, but not thread timing",
    "separate hosts: all nodes share one kernel and its CPUs with the clients and the network emulator",
    "Byzantine members, and state that the API does not expose: the simulator covers both",
];
const SECOND: u64 = 1_000_000;
/// Maximum number of violations recorded per invariant.
const VIOLATIONS_MAX: usize = 20;

/// The observations about one node.
#[derive(Default)]
struct NodeObservations<'h> {
    /// Times at which subscriber 0 first and last received each write, by mark.
    marks: BTreeMap<u64, (u64, u64)>,
    /// The latest view of each alert that subscriber 0 received.
    views: BTreeMap<u64, &'h Alert>,
    /// Times at which subscriber 0 first saw each alert acknowledged by a member, since the store was last destroyed.
    answered: BTreeMap<(u64, &'h str), u64>,
    /// Event IDs and marks that each reader received.
    read: BTreeMap<Reader, (BTreeSet<&'h str>, BTreeSet<u64>)>,
    /// Time since which the store must retain everything that the node has shown or acknowledged.
    intact_since: u64,
    downs: Vec<u64>,
    dials: Vec<(u64, u64)>,
    /// If the node was revoked: the witness, and the start and end times of the revocation.
    revoked: Option<(usize, u64, u64)>,
    /// Whether the removal of its member has begun.
    is_removed: bool,
    /// Marks that the node shows at the end, or `None` if it is no longer a member.
    final_marks: Option<BTreeSet<u64>>,
}

struct Checker<'h> {
    /// All writes by mark, with their completion times.
    writes: BTreeMap<u64, (&'h Write, u64)>,
    /// Marks of the cancellations of each alert.
    cancels: BTreeMap<u64, Vec<u64>>,
    /// Marks of the alerts that a client tried to erase.
    erased: BTreeSet<u64>,
    site_size: usize,
    nodes: Vec<NodeObservations<'h>>,
    /// The observations about each site that has sinks, by its number.
    sites: BTreeMap<usize, SiteObservations<'h>>,
    /// The periods in which faults may affect delivery. See [`recovery::disturbances`].
    disturbances: Vec<Range<u64>>,
    /// Invariants that the run exercised.
    exercised: BTreeSet<&'static str>,
    outcome: Outcome,
}

/// Checks the text of a history, and returns the outcome and the scenario that was run.
///
/// # Errors
///
/// Fails if the text is not a valid history or if the run did not finish.
pub fn check_history(history: &str) -> anyhow::Result<(Outcome, Scenario)> {
    let mut records = serde_json::Deserializer::from_str(history)
        .into_iter()
        .collect::<Result<Vec<Record>, _>>()?;
    records.sort_by_key(|record| record.at);

    let Some(Record {
        event:
            Event::Began {
                scenario,
                nodes,
                reproduce,
            },
        ..
    }) = records.first()
    else {
        bail!("the first line is missing")
    };

    let ended = records.iter().find_map(|record| match &record.event {
        Event::Ended {
            bitten: step_counters,
            counters,
            ineffective_steps,
        } => Some((record.at, step_counters, counters, ineffective_steps)),
        _ => None,
    });
    let (end, step_counters, counters, ineffective_steps) =
        ended.context("the run did not finish")?;

    let mut scenario = Scenario::read("scenario in the history", scenario)?;
    let mut outcome = Outcome {
        backend: Backend::Netns,
        scenario: scenario.name.clone(),
        seed: scenario.seed,
        history_hash: format!("{:032x}", xxh3_128(history.as_bytes())),
        simulated_s: Span(end).seconds(),
        wall_s: Span(end).seconds(),
        counters: counters
            .clone()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect(),
        ineffective_steps: ineffective_steps.clone(),
        nodes: nodes.clone(),
        reproduce: reproduce.clone(),
        limitations: LIMITATIONS.map(str::to_owned).into(),
        ..Outcome::default()
    };

    outcome.timings.final_heal_ms = scenario.duration.ms();
    check_effects(&mut scenario, step_counters, &mut outcome);

    let mut checker = Checker {
        writes: Default::default(),
        cancels: Default::default(),
        erased: Default::default(),
        site_size: scenario.mesh.nodes_per_site(),
        nodes: nodes.iter().map(|_| NodeObservations::default()).collect(),
        sites: Default::default(),
        disturbances: recovery::disturbances(&records),
        exercised: Default::default(),
        outcome,
    };
    checker.index_writes(&records)?;

    for record in records.iter() {
        checker.observe(record);
    }

    for record in records.iter() {
        checker.check_retrospectively(record, scenario.duration);
    }

    checker.check_absences(&records, &scenario);
    checker.check_outages(&records);

    let panics = checker.count("vatra_panics_total");
    checker.require("O4", end, panics == 0, || {
        format!("{panics} panics; see the logs")
    });

    checker.record_untested();
    Ok((checker.outcome.evaluate(&scenario), scenario))
}

/// Checks the effects that the scenario requires, and removes its expectations on counters that only the simulator has.
fn check_effects(
    scenario: &mut Scenario,
    step_counters: &BTreeMap<String, u64>,
    outcome: &mut Outcome,
) {
    let mut is_counted = |name: &str| {
        let is_counted = COUNTED
            .split_whitespace()
            .chain(METRICS.map(|(counter, _)| counter))
            .any(|known| known == name);
        if !is_counted {
            let limitation =
                format!("{name}, which the scenario requires: only the simulator counts it");
            outcome.limitations.push(limitation);
        }

        is_counted
    };
    scenario.expect.metrics.retain(|(name, _)| is_counted(name));

    let effects = scenario
        .required_effects
        .iter()
        .filter(|(name, _)| is_counted(name));
    outcome.effects = effects
        .map(|(name, wanted)| {
            EffectCheck::new(name, wanted, step_counters.get(name).copied().unwrap_or(0))
        })
        .collect();

    if outcome.effects.is_empty()
        && let Some((name, wanted)) = scenario.required_effects.first()
    {
        outcome.effects.push(EffectCheck {
            holds: false,
            ..EffectCheck::new(name, wanted, 0)
        });
    }
}

/// Describes a write in a violation message.
fn describe(write: &Write) -> String {
    format!(
        "{:?} mark-{} on node {}",
        write.verb, write.mark, write.node
    )
}

impl<'h> Checker<'h> {
    /// Indexes the writes and cancellations by mark. Fails if a record refers to an unknown node.
    fn index_writes(&mut self, records: &'h [Record]) -> anyhow::Result<()> {
        let node_count = self.nodes.len();
        for Record { at, event } in records {
            if let Some(node) = event.nodes().into_iter().find(|node| *node >= node_count) {
                bail!("the history refers to node {node}, but has only {node_count} nodes");
            }

            if let Event::Write(write) = event {
                self.writes.insert(write.mark, (write, *at));
                let cancels = self.cancels.entry(write.alert).or_default();
                if write.verb == Verb::Cancel {
                    cancels.push(write.mark);
                }
                if write.verb == Verb::Erase {
                    self.erased.insert(write.alert);
                }
            }
        }

        Ok(())
    }

    /// Records why each invariant that the run did not exercise is untested.
    fn record_untested(&mut self) {
        for invariant in INVARIANTS.iter() {
            if self.exercised.contains(invariant.id) {
                continue;
            }

            let is_checked = CHECKED.iter().any(|(id, _)| *id == invariant.id);
            let reason = if is_checked {
                "this run did not exercise them"
            } else {
                UNOBSERVABLE
            };
            self.outcome
                .untested
                .insert(invariant.id.to_owned(), reason.to_owned());
        }
    }

    fn require(
        &mut self,
        invariant: &'static str,
        at: u64,
        holds: bool,
        message: impl FnOnce() -> String,
    ) {
        self.exercised.insert(invariant);
        if holds {
            return;
        }

        let found = &mut self.outcome.violations;
        let recorded = found
            .iter()
            .filter(|other| other.invariant == invariant)
            .count();
        if recorded < VIOLATIONS_MAX {
            found.push(Violation::new(invariant, at / 1_000, message()));
        }
    }

    fn count(&self, name: &str) -> u64 {
        self.outcome.counters.get(name).copied().unwrap_or(0)
    }

    /// Returns the marks of the writes that a view contains.
    fn marks_of(&self, alert: &Alert) -> Vec<u64> {
        let mut marks = Vec::from_iter(alert.edits.iter().copied());
        if alert.is_cancelled
            && let Some(cancels) = self.cancels.get(&alert.mark)
        {
            marks.extend(cancels);
        }
        marks.push(alert.mark);
        marks
    }

    fn may_read(&self, node: usize, alert: u64) -> bool {
        let Some((write, _)) = self.writes.get(&alert) else {
            return true;
        };
        let Some(reader) = write.sealed_for else {
            return true;
        };

        let names = &self.outcome.nodes;
        let member = |node: usize| {
            let original = names[node].trim_end_matches("-copy");
            names
                .iter()
                .position(|name| name == original)
                .unwrap_or(node)
                / self.site_size
        };
        [member(write.node), member(reader)].contains(&member(node))
    }

    /// Checks the invariants that apply to any view: no fabricated data (S3) and confidentiality (S9).
    fn check_view(&mut self, at: u64, node: usize, alert: &Alert) {
        let is_sent = |mark: &u64| {
            self.writes
                .get(mark)
                .is_some_and(|(write, _)| write.alert == alert.mark)
        };

        let is_cancel_sent = self
            .cancels
            .get(&alert.mark)
            .is_some_and(|cancels| !cancels.is_empty());

        // The removal of a member ends its alerts, although no client cancels them.
        let is_owner_removed = self
            .writes
            .get(&alert.mark)
            .is_some_and(|(write, _)| self.nodes[write.node].is_removed);

        let has_genuine_status = !alert.is_cancelled || is_cancel_sent || is_owner_removed;
        let is_genuine = self.marks_of(alert).iter().all(is_sent) && has_genuine_status;
        self.require("S3", at, is_genuine, || {
            format!("node {node} shows data that no client wrote: {alert:?}")
        });

        if self
            .writes
            .get(&alert.mark)
            .is_some_and(|(write, _)| write.sealed_for.is_some())
        {
            self.require("S9", at, self.may_read(node, alert.mark), || {
                format!("node {node} shows the sealed alert {}", alert.id)
            });
        }
    }

    /// Checks that a node's view of an alert never regresses (S6, S7), except for changes retracted by a revocation.
    fn check_monotonicity(&mut self, at: u64, node: usize, alert: &'h Alert) {
        let Some(before) = self.nodes[node].views.insert(alert.mark, alert) else {
            return;
        };

        let is_valid = |mark: &u64| {
            self.writes
                .get(mark)
                .is_some_and(|(write, _)| self.nodes[write.node].revoked.is_none())
        };
        let is_monotonic = !before.edits.difference(&alert.edits).any(is_valid);
        let has_owner = is_valid(&alert.mark);
        self.require("S6", at, is_monotonic, || {
            format!("node {node} regressed from {before:?} to {alert:?}")
        });

        if before.is_cancelled && has_owner {
            self.require("S7", at, alert.is_cancelled, || {
                format!(
                    "resurrected: alert {} is active again on node {node} after its cancellation",
                    alert.id
                )
            });
        }
    }

    /// First pass: checks one record against the records that precede it.
    fn observe(&mut self, record: &'h Record) {
        let at = record.at;
        match &record.event {
            Event::Note { text } => self
                .outcome
                .timeline
                .push(format!("{:9.3} s  {text}", Span(at).seconds())),
            Event::Step(band) => self.outcome.timings.steps.push(band.clone()),
            // The steps continue until the last deadline has passed.
            Event::Deadline { until, .. } => {
                let timings = &mut self.outcome.timings;
                timings.final_heal_ms = timings.final_heal_ms.max(until / 1_000);
            }
            Event::Write(write) if write.is_fair => self.check_response(at, write),
            Event::Write(_) => self.outcome.timings.omitted_write_count += 1,
            Event::Read {
                node,
                reader,
                id,
                alert,
            } => self.observe_read(at, *node, *reader, id, alert),
            Event::Started {
                node,
                took: latency_us,
            } => self.require("L4", at, *latency_us <= 5 * SECOND, || {
                format!("node {node} took {} to start", Span(*latency_us).readable())
            }),
            Event::Ran { node, binary } => {
                let name = self.outcome.nodes[*node].clone();
                let names = self.outcome.binaries.entry(binary.clone()).or_default();
                names.insert(name);
            }
            Event::Down { node } => self.nodes[*node].downs.push(at),
            Event::Died { node, how } => {
                self.require("O4", at, false, || format!("node {node}: {how}"))
            }
            // Allow 100 ms for earlier events that are still in transit to the subscriber.
            Event::Destroyed { node } => {
                self.nodes[*node].intact_since = at + SECOND / 10;
                self.nodes[*node].views = BTreeMap::new();
                self.nodes[*node].answered = BTreeMap::new();
            }
            Event::Revoked {
                node,
                witness,
                ended,
            } => self.nodes[*node].revoked = Some((*witness, at, *ended)),
            Event::Removed { node } => self.nodes[*node].is_removed = true,
            Event::Usage {
                node,
                memory,
                files,
                dials,
            } => {
                self.require("R1", at, *memory <= 256 << 20, || {
                    format!("node {node} used {} MiB of memory", memory >> 20)
                });
                self.require("R3", at, *files <= 256, || {
                    format!("node {node} has {files} open files")
                });
                self.check_dial_rate(at, *node, *dials);
            }
            Event::Agreed {
                is_core,
                nodes,
                took: latency_us,
                states,
            } => self.check_convergence(at, *is_core, nodes, *latency_us, states),
            Event::Holds {
                node,
                alerts,
                readers,
                corrupt_rows,
            } => {
                self.check_final_state(at, *node, alerts, readers);
                if *corrupt_rows > 0 || self.count("flips") + self.count("index_flips") > 0 {
                    self.require("O1", at, *corrupt_rows == 0, || {
                        format!("node {node} still has {corrupt_rows} corrupt rows")
                    });
                }
            }
            Event::Posted { node, sink, alert } => self.check_post(at, *node, sink, *alert),
            Event::Paged { node, page } => self.check_page(at, *node, page),
            Event::Recovered { node, recovery } => self.check_recovery(at, *node, recovery),
            Event::Announced { .. } => {}
            Event::DeskCleared { node } => self.check_pages_closed(at, *node),
            Event::Accused { node, line } => {
                self.require("O5", at, false, || format!("node {node} logged {line}"))
            }
            Event::Leak { file } => self.require("S9", at, false, || {
                format!("found the plaintext of a sealed alert in {file}")
            }),
            Event::Began { .. }
            | Event::Compared { .. }
            | Event::Connectivity(_)
            | Event::Outages { .. }
            | Event::Ended { .. } => {}
        }
    }

    /// Checks that an undisturbed node responded to a write correctly and in time (L1).
    fn check_response(&mut self, at: u64, write: &Write) {
        let Write { node, status, .. } = write;
        let latency_us = at.saturating_sub(write.began);
        self.outcome.timings.writes.push(Sample {
            at_us: write.began,
            latency_us,
        });

        // These rejections are legitimate: the alert may have ended or been retracted, or the reader may not be
        // a member.
        let is_valid_response = write.is_acknowledged()
            || matches!((status, write.sealed_for), (404 | 409, _) | (422, Some(_)));
        self.require("L1", at, is_valid_response && latency_us <= SECOND, || {
            format!(
                "node {node} responded to {:?} mark-{} with status {status} after {}",
                write.verb,
                write.mark,
                Span(latency_us).readable()
            )
        });
    }

    /// Checks a view that `reader` received in the event `id`, and records its delivery.
    fn observe_read(
        &mut self,
        at: u64,
        node: usize,
        reader: Reader,
        id: &'h str,
        alert: &'h Alert,
    ) {
        self.check_view(at, node, alert);

        let marks = self.marks_of(alert);
        let (events, alerts) = self.nodes[node].read.entry(reader).or_default();
        // The rest of an event ID depends on the state of the record at the time of the read.
        let is_new = events.insert(id.split_once('.').map_or(id, |(change, _)| change));
        alerts.extend(marks);

        if reader != Reader::Subscriber(0) {
            return;
        }

        // The subscriber of a node that has lost its store starts again, and so shows what has returned.
        if !is_new && self.nodes[node].intact_since > 0 {
            self.outcome.timings.refills.push((node, at));
        }

        for mark in self.marks_of(alert) {
            let (_, last) = self.nodes[node].marks.entry(mark).or_insert((at, at));
            *last = at;
        }

        if at >= self.nodes[node].intact_since {
            self.check_monotonicity(at, node, alert);
            for member in &alert.acknowledged_by {
                let answered = &mut self.nodes[node].answered;
                answered.entry((alert.mark, member)).or_insert(at);
            }
        }
    }

    /// Records a sample of connection attempts, and checks their number over the last 5 s (L3).
    fn check_dial_rate(&mut self, at: u64, node: usize, new_dials: u64) {
        let samples = &mut self.nodes[node].dials;
        samples.push((at, new_dials));

        let recent = samples
            .iter()
            .rev()
            .take_while(|(then, _)| at - then < 5 * SECOND);
        let dials: u64 = recent.map(|(_, dials)| dials).sum();
        self.require("L3", at, dials <= 100, || {
            format!("node {node} made {dials} connection attempts in 5 s")
        });
    }

    fn check_convergence(
        &mut self,
        at: u64,
        is_core: bool,
        nodes: &[usize],
        took: Option<u64>,
        states: &[NodeState],
    ) {
        let outcome = &mut self.outcome;
        let names = nodes.iter().map(|node| outcome.nodes[*node].clone());
        let took_ms = took.map(|took| took / 1_000);
        if is_core {
            outcome.core = names.collect();
            outcome.core_converged_ms = took_ms;
        } else {
            outcome.kept_broken = names.filter(|name| !outcome.core.contains(name)).collect();
            outcome.all_converged_ms = took_ms;
        }

        if nodes.len() < 2 {
            return;
        }

        let lines = nodes.iter().zip(states).map(|(node, state)| {
            format!(
                "\nnode {node}: frontier {:.8}, schema {:.8}, digest {:.8}",
                state.frontier, state.schema, state.digest
            )
        });
        let lines = String::from_iter(lines);
        self.require("L2", at, took.is_some(), || {
            format!("healed nodes did not converge{lines}")
        });

        // Nodes may store entries beyond a gap, which the frontier omits. That counts as a failure to converge.
        let are_alike = took.is_some()
            || !NodeState::have_equal_frontiers(states)
            || NodeState::have_equal_digests(states);
        let message = || format!("equal frontiers but different digests{lines}");
        self.require("S2", at, are_alike, message);
        if self.count("clock_changes") > 0 {
            self.require("S12", at, are_alike, message);
        }
    }

    fn check_final_state(&mut self, at: u64, node: usize, alerts: &'h [Alert], readers: &[Reader]) {
        for alert in alerts {
            self.check_view(at, node, alert);
            self.check_monotonicity(at, node, alert);
        }

        self.nodes[node].final_marks = Some(
            alerts
                .iter()
                .flat_map(|alert| self.marks_of(alert))
                .collect(),
        );

        let read = std::mem::take(&mut self.nodes[node].read);
        let empty = Default::default();
        for reader in readers {
            let [(events, received), (all_events, _)] =
                [reader, &Reader::Replay].map(|reader| read.get(reader).unwrap_or(&empty));

            // TAXII polls read only the alert titles, not the edits.
            let required = |alert: &Alert| {
                if *reader == Reader::Taxii {
                    vec![alert.mark]
                } else {
                    self.marks_of(alert)
                }
            };
            let alert = alerts.iter().find(|alert| {
                reader.must_receive(alert)
                    && !required(alert).iter().all(|mark| received.contains(mark))
            });

            let gap = if let Some(alert) = alert {
                Some(format!("alert {}", alert.id))
            } else if matches!(reader, Reader::Subscriber(_)) {
                let missed = all_events.difference(events).next();
                missed.map(|id| format!("event {id}"))
            } else {
                None
            };
            self.require("S8", at, gap.is_none(), || {
                format!(
                    "gap: {reader:?} on node {node} never received {}",
                    gap.unwrap_or_default()
                )
            });
        }
    }

    /// Returns whether a write must be durable: it is acknowledged, not revoked, and was in a store that survived the
    /// run.
    fn must_survive(&self, write: &Write) -> bool {
        let received = |node: usize| self.nodes[node].marks.get(&write.mark).copied();
        let has_kept = |node: usize| {
            let mut stored_at = received(node).map(|(_, last)| last);
            if node == write.node {
                stored_at = stored_at.max(Some(write.began));
            }

            self.nodes[node].final_marks.is_some()
                && stored_at >= Some(self.nodes[node].intact_since)
        };

        let is_valid = self.nodes[write.node]
            .revoked
            .is_none_or(|(witness, began, _)| {
                received(witness).is_some_and(|(first, _)| first < began)
            });
        let is_erased = write.verb != Verb::Erase && self.erased.contains(&write.alert);
        write.is_acknowledged() && is_valid && !is_erased && (0..self.nodes.len()).any(has_kept)
    }

    /// Splits the nodes that may read `alert` into those that show the write `mark` at the end and those that do not.
    fn holders(&self, alert: u64, mark: u64) -> (Vec<usize>, Vec<usize>) {
        let readers = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].final_marks.is_some() && self.may_read(*node, alert));
        readers.partition(|node| {
            self.nodes[*node]
                .final_marks
                .as_ref()
                .is_some_and(|holds| holds.contains(&mark))
        })
    }

    /// Second pass: checks one record against the complete history.
    fn check_retrospectively(&mut self, record: &Record, duration: Span) {
        match &record.event {
            Event::Write(write) if write.verb == Verb::Erase => {
                self.check_erasure(record.at, write)
            }
            Event::Write(write) => {
                self.check_replication(record.at, write);
                if write.began <= duration.0 {
                    self.record_deliveries(write);
                }
            }
            Event::Deadline {
                nodes,
                marks,
                until,
            } => self.check_deadline(record.at, nodes, marks, *until),
            Event::Compared { node, comparison } => {
                self.check_consumer(record.at, *node, comparison)
            }
            _ => {}
        }
    }

    /// Checks which nodes show a write at the end: durability (S1), propagation (L2) and revocation (S11).
    fn check_replication(&mut self, at: u64, write: &Write) {
        let (present, missing) = self.holders(write.alert, write.mark);
        // If the whole alert is lost, report only its publication and not each of its edits.
        if self.must_survive(write)
            && (write.verb == Verb::Publish || !self.holders(write.alert, write.alert).0.is_empty())
        {
            self.require("S1", at, !present.is_empty(), || {
                format!(
                    "lost: {} was acknowledged, but no node shows it",
                    describe(write)
                )
            });
        }

        if let (Some(present_on), Some(missing_on)) = (present.first(), missing.first()) {
            self.require("L2", at, false, || {
                format!(
                    "stuck: {} reached node {present_on} but not node {missing_on}",
                    describe(write)
                )
            });
        }

        if write.is_acknowledged()
            && let Some((_, _, revoked_at)) = self.nodes[write.node].revoked
            && write.began > revoked_at
        {
            self.require("S11", at, present.is_empty(), || {
                format!(
                    "{} is visible although it was written after the node's revocation",
                    describe(write)
                )
            });
        }
    }

    /// Checks that no node shows an alert whose erasure is durable (S13).
    fn check_erasure(&mut self, at: u64, write: &Write) {
        if !self.must_survive(write) {
            return;
        }

        let (present, _) = self.holders(write.alert, write.alert);
        self.require("S13", at, present.is_empty(), || {
            format!(
                "nodes {present:?} show the erased alert mark-{}",
                write.alert
            )
        });
    }

    /// Records the latency with which a write reached each other node.
    fn record_deliveries(&mut self, write: &Write) {
        for (node, seen) in self.nodes.iter().enumerate() {
            if node != write.node
                && let Some((first, _)) = seen.marks.get(&write.mark)
                && let Some(latency_us) = first.checked_sub(write.began)
            {
                self.outcome.timings.deliveries.push(Delivery {
                    write: WriteId::Mark(write.mark),
                    writer: write.node,
                    node,
                    sample: Sample {
                        at_us: write.began,
                        latency_us,
                    },
                });
            }
        }
    }

    /// Checks a replication deadline (L1, L2). A node that was stopped between `set_at` and `until` is exempt.
    fn check_deadline(&mut self, set_at: u64, nodes: &[usize], marks: &[u64], until: u64) {
        let marks = BTreeSet::from_iter(marks);
        let is_written = |mark: &&u64| {
            self.writes
                .get(mark)
                .is_some_and(|(write, _)| write.is_acknowledged())
        };
        self.require("L1", until, marks.iter().all(is_written), || {
            "a write with a deadline was not acknowledged".to_owned()
        });

        let mut due = Vec::new();
        for &(write, completed_at) in self.writes.values() {
            let is_due = if marks.is_empty() {
                completed_at < set_at && nodes.contains(&write.node)
            } else {
                marks.contains(&write.mark)
            };
            if is_due && write.verb != Verb::Erase && self.must_survive(write) {
                due.push(write);
            }
        }

        for &node in nodes {
            let seen = &self.nodes[node];
            let was_down = seen.downs.iter().any(|down| (set_at..until).contains(down));
            if was_down {
                continue;
            }

            let is_late = |write: &&Write| {
                let received = seen.marks.get(&write.mark);
                self.may_read(node, write.alert) && received.is_none_or(|(first, _)| *first > until)
            };
            if let Some(late) = due.iter().copied().find(is_late) {
                // A `check` step requires convergence, and has no marks.
                let violated = if marks.is_empty() {
                    "L2"
                } else {
                    LATENCY_TARGET
                };
                self.require(violated, until, false, || {
                    format!(
                        "late: {} did not reach node {node} by the deadline",
                        describe(late)
                    )
                });
            }
        }
    }
}

#[cfg(test)]
mod tests;
