//! The results of a node's health checks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, NodeKey, RecordId, WallMs};

use crate::{FindingCode, Issue};

/// Results of a node's health checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnosis {
    /// Node key.
    pub node: NodeKey,
    /// Node name.
    pub name: String,
    /// Member that runs the node.
    pub member: MemberCode,
    /// Time at which the checks ran.
    pub at: WallMs,
    /// Run state of the node.
    pub state: RunState,
    /// Whether the node is running and has no critical or warning findings.
    pub healthy: bool,
    /// Findings, most severe first.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Creates a diagnosis and derives `healthy`. Findings are sorted by severity, keeping their order within a
    /// severity.
    #[must_use]
    pub fn new(
        node: NodeKey,
        name: String,
        member: MemberCode,
        at: WallMs,
        state: RunState,
        mut findings: Vec<Finding>,
    ) -> Diagnosis {
        findings.sort_by_key(|finding| finding.severity);
        let healthy = state == RunState::Running
            && findings
                .iter()
                .all(|finding| finding.severity == IssueSeverity::Note);
        Diagnosis {
            node,
            name,
            member,
            at,
            state,
            healthy,
            findings,
        }
    }

    /// Returns the critical and warning findings, in the form used by the status response.
    #[must_use]
    pub fn issues(self) -> Vec<Issue> {
        self.findings
            .into_iter()
            .filter(|finding| finding.severity != IssueSeverity::Note)
            .map(|finding| Issue {
                severity: finding.severity,
                code: finding.code,
                message: finding.message,
                since: finding.since,
            })
            .collect()
    }
}

/// Run state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    /// The node has just started and has no link yet. Its health is undetermined.
    Starting,
    /// The node is running.
    Running,
    /// The node is not running, so it does not accept, store or relay alerts.
    Stopped,
}

/// Severity of a health check finding.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum IssueSeverity {
    /// The node is failing to accept, store or relay alerts, or soon will be.
    Critical,
    /// Operator action is needed, but alerts are still being delivered.
    Warning,
    /// Informational. No action is needed.
    Note,
}

impl IssueSeverity {
    /// Returns the severity's name as used in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            IssueSeverity::Critical => "critical",
            IssueSeverity::Warning => "warning",
            IssueSeverity::Note => "note",
        }
    }
}

/// A condition detected by a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// Severity of the finding.
    pub severity: IssueSeverity,
    /// Machine-readable code, such as `member-unreachable`.
    pub code: FindingCode,
    /// The affected member (such as `LT`), log or other object. Absent if the finding concerns the node itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Human-readable description.
    pub message: String,
    /// Suggested fix.
    pub remedy: String,
    /// Time at which the condition began, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
    /// All affected records. The message may name only some of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<RecordId>,
}
