//! The history of a run (`history.jsonl`): everything that the clients and the harness observed, as JSON Lines.
//!
//! Every write carries a unique number, its *mark*. A new alert has the mark in its title, an update adds it as a
//! vulnerability, and a response adds it as a sighting. Any view therefore identifies the writes that it contains.
//! Nodes are identified by index, and times are in microseconds since the start of the run.
#![expect(
    missing_docs,
    reason = "the undocumented fields are described by their names"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use vatra_sim::scenario::timings::StepInterval;

/// File name of the history.
pub const FILE: &str = "history.jsonl";

/// One line of the history: an event and its time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub at: u64,
    #[serde(flatten)]
    pub event: Event,
}

/// An observation during a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The start of the run; always the first line.
    Began {
        scenario: String,
        nodes: Vec<String>,
        reproduce: String,
    },
    /// A human-readable timeline entry.
    Note { text: String },
    /// A step started.
    Step(StepInterval),
    /// A write completed or timed out.
    Write(Write),
    /// A reader received an alert in the event `id`.
    Read {
        node: usize,
        reader: Reader,
        id: String,
        alert: Alert,
    },
    /// A replication deadline: `nodes` must show the writes whose numeric IDs are in `marks` by `until`. If `marks` is
    /// empty, this applies to all writes that they had acknowledged.
    Deadline {
        nodes: Vec<usize>,
        marks: Vec<u64>,
        until: u64,
    },
    /// A restarted node became ready after `took` microseconds.
    Started { node: usize, took: u64 },
    /// A node started with `binary`, in a scenario that uses the previous version.
    Ran { node: usize, binary: String },
    /// The harness stopped or killed a node.
    Down { node: usize },
    /// A process exited unexpectedly or failed to start.
    Died { node: usize, how: String },
    /// Data stored only on this node may be lost, because its store was wiped, rolled back, corrupted or not flushed.
    Destroyed { node: usize },
    /// The node's key was revoked between now and `ended`. Only the entries that `witness` had stored remain valid.
    Revoked {
        node: usize,
        witness: usize,
        ended: u64,
    },
    /// The removal of the node's member from the federation began.
    Removed { node: usize },
    /// Resource usage of a process. `dials` counts connection attempts since its previous sample.
    Usage {
        node: usize,
        memory: u64,
        files: u64,
        dials: u64,
    },
    /// Healed nodes converged after `took` microseconds, or failed to. `states` has the state of each.
    Agreed {
        is_core: bool,
        nodes: Vec<usize>,
        took: Option<u64>,
        states: Vec<NodeState>,
    },
    /// The final state of a node: its alerts, its readers and its number of corrupt rows.
    Holds {
        node: usize,
        alerts: Vec<Alert>,
        readers: Vec<Reader>,
        corrupt_rows: u64,
    },
    /// The final state of a consumer of a node.
    Compared { node: usize, comparison: Comparison },
    /// The receiver of the sink `sink` of the site of `node` accepted a message with the content of an alert.
    Posted {
        node: usize,
        sink: String,
        alert: u64,
    },
    /// The pager of the site of `node` accepted an event from that node.
    Paged { node: usize, page: Page },
    /// A node was asked to open a maintenance window, which ends by `until`.
    Announced { node: usize, until: u64 },
    /// The state of a node after the faults and the load have ended, before anything else was written.
    Recovered { node: usize, recovery: Recovery },
    /// An officer has cleared the list of the site of `node`, and the pager has had time to follow.
    DeskCleared { node: usize },
    /// A node logged that a peer has misbehaved.
    Accused { node: usize, line: String },
    /// The state of the nodes and the network from now on.
    Connectivity(Connectivity),
    /// What `node` has reported about the outages of its site, from the start of the run to `until`.
    Outages {
        node: usize,
        site: Vec<usize>,
        until: u64,
        rows: Vec<OutageRow>,
    },
    /// A file contains the plaintext of a sealed alert.
    Leak { file: String },
    /// The end of the run, with the counters after the last step (`bitten`) and at the end.
    Ended {
        bitten: BTreeMap<String, u64>,
        counters: BTreeMap<String, u64>,
        /// The steps that have had no effect.
        #[serde(default)]
        ineffective_steps: Vec<String>,
    },
}

impl Event {
    /// Returns the indices of the nodes that the event refers to.
    pub(super) fn nodes(&self) -> Vec<usize> {
        match self {
            Event::Write(write) => write.sealed_for.into_iter().chain([write.node]).collect(),
            Event::Revoked { node, witness, .. } => vec![*node, *witness],
            Event::Deadline { nodes, .. } | Event::Agreed { nodes, .. } => nodes.clone(),
            Event::Step(step) => step.nodes.iter().copied().collect(),
            Event::Outages { node, site, .. } => site.iter().chain([node]).copied().collect(),
            Event::Connectivity(state) => state.running.union(&state.stopped).copied().collect(),
            Event::Read { node, .. }
            | Event::Down { node }
            | Event::Destroyed { node }
            | Event::Removed { node }
            | Event::Usage { node, .. }
            | Event::Holds { node, .. }
            | Event::Compared { node, .. }
            | Event::Posted { node, .. }
            | Event::Paged { node, .. }
            | Event::Announced { node, .. }
            | Event::Recovered { node, .. }
            | Event::DeskCleared { node }
            | Event::Accused { node, .. }
            | Event::Started { node, .. }
            | Event::Ran { node, .. }
            | Event::Died { node, .. } => vec![*node],
            Event::Began { .. } | Event::Note { .. } | Event::Leak { .. } | Event::Ended { .. } => {
                Vec::new()
            }
        }
    }
}

/// What the harness has done to the nodes and the network. A node with any other fault is neither running nor stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connectivity {
    pub running: BTreeSet<usize>,
    pub stopped: BTreeSet<usize>,
    /// The directions that carry packets.
    pub open: BTreeSet<(usize, usize)>,
}

/// What a site has reported about itself, one of its nodes, or another member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OutageRow {
    pub name: String,
    /// The nodes that the row is about.
    pub nodes: Vec<usize>,
    pub down: Vec<Range<u64>>,
    pub unknown: Vec<Range<u64>>,
}

/// The items that a consumer holds, and those that the node lists for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Comparison {
    pub consumer: String,
    pub held: BTreeSet<String>,
    pub listed: BTreeSet<String>,
    /// Whether the consumer is told when a store loses a change. If not, it may keep one that no node has.
    pub is_reset: bool,
}

/// An event of a pager.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The ID that all events of one page have.
    pub subject: String,
    pub is_closed: bool,
    /// The kind of the page's first item, if the event has one.
    #[serde(default)]
    pub kind: String,
    /// The first line, which has the reference code of the alert even if the pager may not read that.
    pub headline: String,
    /// The mark of the alert, if the page announces a new one that the pager may read.
    pub announces: Option<u64>,
    /// Whether other items share the page.
    pub is_shared: bool,
    /// The member code of the site.
    pub member: String,
}

/// What a node reports once it has had time to recover.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Recovery {
    /// The code and message of each finding that needs action.
    pub findings: Vec<(String, String)>,
    /// The reference codes of the extreme alerts that wait for an acknowledgement, if the site has a pager.
    pub unanswered: BTreeSet<String>,
    /// The IDs of the alerts whose removal is listed, although the node has the note that clears it.
    pub uncleared: BTreeSet<String>,
}

impl Recovery {
    /// Returns the findings that should have ended. `incarnations-many` reports the restores of a whole day.
    pub(super) fn needed_actions(&self) -> impl Iterator<Item = &(String, String)> {
        let findings = self.findings.iter();
        findings.filter(|(code, _)| code != "incarnations-many")
    }
}

/// A write request and its result.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub node: usize,
    pub verb: Verb,
    pub mark: u64,
    /// Mark of the write that published the alert.
    pub alert: u64,
    /// A node of the only other member that may read the alert, if the write publishes a sealed alert.
    pub sealed_for: Option<usize>,
    pub began: u64,
    /// HTTP status, or 0 if there was no response.
    pub status: u16,
    /// Whether this was a single request and the node's process and disk were undisturbed throughout.
    pub is_fair: bool,
}

impl Write {
    /// Returns whether the node acknowledged the write as durable.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.status, 200 | 201)
    }
}

/// The operation of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    Publish,
    Update,
    Answer,
    Cancel,
    Erase,
}

/// A consumer of alerts on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reader {
    /// A stream subscriber that resumes from its cursor. Subscriber 0 is never faulty and provides the delivery times.
    Subscriber(usize),
    /// A subscriber that reads the whole stream at the end of the run.
    Replay,
    Webhook,
    Taxii,
}

impl Reader {
    /// Returns whether this reader must have received `alert` by the end of the run.
    #[must_use]
    pub fn must_receive(self, alert: &Alert) -> bool {
        match self {
            Reader::Subscriber(_) | Reader::Replay => true,
            Reader::Webhook => !alert.is_sealed,
            Reader::Taxii => !alert.is_cancelled,
        }
    }
}

/// The parts of an alert's view that the checker uses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Alert {
    pub id: String,
    /// Mark in the title.
    pub mark: u64,
    /// Marks of the alert's updates and responses.
    pub edits: BTreeSet<u64>,
    /// Whether the alert is cancelled, including a cancellation that a concurrent update disputes.
    pub is_cancelled: bool,
    /// Whether it is sealed, and so has a label above TLP:GREEN.
    pub is_sealed: bool,
    /// The members that have acknowledged any version of it.
    pub acknowledged_by: BTreeSet<String>,
}

/// Returns the first mark in `text`.
pub(super) fn first_mark(text: &str) -> Option<u64> {
    let (_, rest) = text.split_once("mark-")?;
    rest.split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()
}

pub(super) fn mark_in(text: &Value) -> Option<u64> {
    first_mark(text.as_str()?)
}

impl Alert {
    pub(super) fn of(view: &Value) -> Option<Alert> {
        let responses = || view["responses"].as_object().into_iter().flatten();
        let acknowledged = responses().filter(|(_, response)| response["acknowledged"].is_object());
        let sightings = responses()
            .filter_map(|(_, response)| response["sightings"].as_array())
            .flatten()
            .map(|sighting| &sighting["id"]);
        Some(Alert {
            id: view["id"].as_str()?.to_owned(),
            // Mark 0 belongs to no write, so an alert without a mark fails the check.
            mark: mark_in(view.get("title")?).unwrap_or(0),
            edits: view["vulnerabilities"]
                .as_array()
                .into_iter()
                .flatten()
                .chain(sightings)
                .filter_map(mark_in)
                .collect(),
            is_cancelled: view["status"] == "cancelled" || view["cancel_disputed"] == true,
            is_sealed: view["tlp"] != "clear" && view["tlp"] != "green",
            acknowledged_by: acknowledged.map(|(member, _)| member.clone()).collect(),
        })
    }
}

/// What a node stores and derives, according to its status. The fields are empty if it did not respond.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeState {
    pub frontier: String,
    pub schema: String,
    pub digest: String,
}

impl NodeState {
    /// Returns whether all nodes responded, and store the same entries.
    pub(super) fn have_equal_frontiers(states: &[NodeState]) -> bool {
        let is_like_first =
            |state: &NodeState| !state.frontier.is_empty() && state.frontier == states[0].frontier;
        states.iter().all(is_like_first)
    }

    /// Returns whether the nodes of each schema have one digest. Those of different schemas are not comparable.
    pub(super) fn have_equal_digests(states: &[NodeState]) -> bool {
        states.iter().all(|state| {
            let mut comparable = states.iter().filter(|other| other.schema == state.schema);
            comparable.all(|other| other.digest == state.digest)
        })
    }
}
