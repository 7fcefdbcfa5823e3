//! Maintenance windows: announced absences of a node or a site.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_schema::draft::json;
use vatra_schema::string_schemas::Line;

use crate::limits::MAINTENANCE_SECONDS_MAX;
use crate::{Problem, check_reason};

/// The nodes that a maintenance window covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MaintenanceScope {
    /// The announcing node, which hands its sinks, pagers and sources to a sibling.
    #[default]
    Node,
    /// All nodes of its site.
    Site,
}

/// A request to open a maintenance window. It replaces the node's current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceRequest {
    /// The nodes to cover.
    #[serde(default)]
    pub scope: MaintenanceScope,
    /// Duration of the window, in seconds.
    #[schemars(range(min = 1, max = MAINTENANCE_SECONDS_MAX))]
    pub seconds: u64,
    /// Reason, displayed in the status of this node. It is not sent to other nodes.
    #[schemars(with = "Line")]
    pub reason: String,
}

/// An open maintenance window of any node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceWindow {
    /// Key of the node that announced the window.
    pub node: NodeKey,
    /// Name of that node.
    pub name: String,
    /// Member that runs that node.
    pub member: MemberCode,
    /// Site of that node.
    pub site: String,
    /// The nodes that the window covers.
    pub scope: MaintenanceScope,
    /// Time at which the window ends.
    pub until: WallMs,
    /// Reason given for the window. Only the announcing node has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Name of the token that opened the window. Only the announcing node has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// Result of opening a maintenance window.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceStarted {
    /// The window.
    pub window: MaintenanceWindow,
    /// Names of the sinks, pagers and sources that this node has handed over, by the name of their new node.
    pub handed_over: BTreeMap<String, Vec<String>>,
    /// Names of those that no sibling has taken over. They stop while this node is down. Empty for the scope `site`.
    pub kept: Vec<String>,
    /// The members that are unreachable, and so have not been told.
    pub not_told: Vec<MemberCode>,
    /// Time to wait before the work begins, in seconds, so that other nodes and Prometheus learn of the window.
    pub notice_seconds: u64,
}

/// Result of ending a maintenance window.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceEnded {
    /// Whether the node had an open window.
    pub ended: bool,
}

impl MaintenanceScope {
    /// Returns the name that JSON and metric labels use.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            MaintenanceScope::Node => "node",
            MaintenanceScope::Site => "site",
        }
    }
}

impl MaintenanceWindow {
    /// Names what the window covers, as in `kyiv-1 of UA` or `the site kyiv of UA`.
    #[must_use]
    pub fn subject(&self) -> String {
        match self.scope {
            MaintenanceScope::Node => format!("{} of {}", self.name, self.member),
            MaintenanceScope::Site => format!("the site {} of {}", self.site, self.member),
        }
    }
}

impl MaintenanceRequest {
    /// Parses and validates a request.
    pub(crate) fn from_json(body: &[u8]) -> Result<MaintenanceRequest, Problem> {
        let request: MaintenanceRequest = json::parse(body, &[])?;
        if !(1..=MAINTENANCE_SECONDS_MAX).contains(&request.seconds) {
            let detail = format!("seconds must be an integer from 1 to {MAINTENANCE_SECONDS_MAX}");
            return Err(Problem::field("seconds", detail).with_limit(MAINTENANCE_SECONDS_MAX));
        }

        check_reason(&request.reason)?;
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_request_is_validated_strictly() {
        let longest = MaintenanceRequest::from_json(br#"{"seconds":28800,"reason":"x"}"#).unwrap();
        assert_eq!(longest.scope, MaintenanceScope::Node);
        assert_eq!(longest.seconds, vatra_protocol::limits::WINDOW_SECONDS_MAX);

        for (bad, field) in [
            (r#"{"seconds":28801,"reason":"x"}"#, "seconds"),
            (r#"{"seconds":0,"reason":"x"}"#, "seconds"),
            (r#"{"seconds":"30m","reason":"x"}"#, "seconds"),
            (r#"{"seconds":1,"reason":"a\nb"}"#, "reason"),
            (r#"{"seconds":1}"#, "reason"),
            (r#"{"seconds":1,"reason":"x","scope":"member"}"#, "scope"),
        ] {
            let problem = MaintenanceRequest::from_json(bad.as_bytes()).unwrap_err();
            assert_eq!(problem.status.as_u16(), 422, "{bad}");
            assert_eq!(problem.field.as_deref(), Some(field), "{bad}");
        }
    }
}
