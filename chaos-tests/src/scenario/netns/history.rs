//! All that clients and the harness saw in a run, one line of JSON each: `history.jsonl`.
//!
//! Every write carries a *mark*, a number of its own: a new alert in its title, an update as a vulnerability, an answer as a
//! sighting. So any view tells which writes it contains. Nodes are numbered, times are microseconds since the run began.
#![expect(missing_docs, reason = "the undocumented fields are described by their names")]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::scenario::timings::StepInterval;

/// Name of the file.
pub const FILE: &str = "history.jsonl";

/// One line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub at: u64,
    #[serde(flatten)]
    pub event: Event,
}

/// What happened.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// The first line.
    Began { scenario: String, nodes: Vec<String>, reproduce: String },
    /// For people.
    Note { text: String },
    /// A step began.
    Step(StepInterval),
    /// A write was answered or given up.
    Write(Write),
    /// A reader got an alert, in the event with this id.
    Read { node: usize, reader: Reader, id: String, alert: Alert },
    /// These nodes must show these writes by then; with no marks, all that they had acknowledged.
    Deadline { nodes: Vec<usize>, marks: Vec<u64>, until: u64 },
    /// A node served after so long.
    Started { node: usize, took: u64 },
    /// The harness took a node down.
    Down { node: usize },
    /// A process ended by itself, or did not come to serve.
    Died { node: usize, how: String },
    /// What only this node held may be gone: its store was wiped, put back, damaged or lied to.
    Destroyed { node: usize },
    /// Its key was revoked from after what the witness held, at some time from now until `ended`.
    Revoked { node: usize, witness: usize, ended: u64 },
    /// What a process uses; `dials` since its last such line.
    Usage { node: usize, memory: u64, files: u64, dials: u64 },
    /// Healed nodes came to agree after so long, or did not; with the frontier and digest of each.
    Agreed { is_core: bool, nodes: Vec<usize>, took: Option<u64>, states: Vec<(String, String)> },
    /// What a node lists in the end, who read there, and how many of its rows are damaged.
    Holds { node: usize, alerts: Vec<Alert>, readers: Vec<Reader>, damaged: u64 },
    /// A file has the text of a sealed alert.
    Leak { file: String },
    /// The last line: the counters when the steps were over, and now.
    Ended { bitten: BTreeMap<String, u64>, counters: BTreeMap<String, u64> },
}

impl Event {
    /// The nodes that it names.
    pub(super) fn nodes(&self) -> Vec<usize> {
        match self {
            Event::Write(write) => write.sealed_for.into_iter().chain([write.node]).collect(),
            Event::Revoked { node, witness, .. } => vec![*node, *witness],
            Event::Deadline { nodes, .. } | Event::Agreed { nodes, .. } => nodes.clone(),
            Event::Read { node, .. }
            | Event::Down { node }
            | Event::Destroyed { node }
            | Event::Usage { node, .. }
            | Event::Holds { node, .. }
            | Event::Started { node, .. }
            | Event::Died { node, .. } => vec![*node],
            Event::Began { .. } | Event::Note { .. } | Event::Step(_) | Event::Leak { .. } | Event::Ended { .. } => {
                Vec::new()
            }
        }
    }
}

/// One write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Write {
    pub node: usize,
    pub verb: Verb,
    pub mark: u64,
    /// The mark with which the alert was published.
    pub alert: u64,
    /// The one other node that may read it, if it is a new sealed alert.
    pub sealed_for: Option<usize>,
    pub began: u64,
    /// Of HTTP; 0 without an answer.
    pub status: u16,
    /// Whether it came alone, and nothing was done to the node's process or disk meanwhile.
    pub is_fair: bool,
}

impl Write {
    /// Whether the node has promised to keep it.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.status, 200 | 201)
    }
}

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    Publish,
    Update,
    Answer,
    Cancel,
}

/// Who reads at a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reader {
    /// It follows the stream and goes on from its cursor. Number 0 is never hindered, and gives the times of deliveries.
    Subscriber(usize),
    /// It reads the stream from its start, when all is over.
    Replay,
    Webhook,
    Taxii,
}

impl Reader {
    /// Whether it has to have heard of an alert in the end.
    #[must_use]
    pub fn must_receive(self, alert: &Alert) -> bool {
        match self {
            Reader::Subscriber(_) | Reader::Replay => true,
            Reader::Webhook => !alert.is_sealed,
            Reader::Taxii => !alert.is_cancelled,
        }
    }
}

/// What matters of a view.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Alert {
    pub id: String,
    /// The one in its title.
    pub mark: u64,
    /// Those of its updates and answers.
    pub edits: BTreeSet<u64>,
    /// Also if an update crossed the cancel, which the view then says.
    pub is_cancelled: bool,
    pub is_sealed: bool,
}

pub(super) fn mark_in(text: &Value) -> Option<u64> {
    text.as_str()?.rsplit_once("mark-")?.1.parse().ok()
}

impl Alert {
    pub(super) fn of(view: &Value) -> Option<Alert> {
        let member_responses = view["responses"].as_object().into_iter().flat_map(|responses| responses.values());
        let sightings = member_responses
            .filter_map(|response| response["sightings"].as_array())
            .flatten()
            .map(|sighting| &sighting["id"]);
        Some(Alert {
            id: view["id"].as_str()?.to_owned(),
            // No write has the mark 0.
            mark: mark_in(view.get("title")?).unwrap_or(0),
            edits: view["vulnerabilities"]
                .as_array()
                .into_iter()
                .flatten()
                .chain(sightings)
                .filter_map(mark_in)
                .collect(),
            is_cancelled: view["status"] == "cancelled" || view["cancel_disputed"] == true,
            is_sealed: view["tlp"] != "green",
        })
    }
}
