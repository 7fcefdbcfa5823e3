//! Partition drills: cutting links deliberately and restoring them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_schema::draft::json;
use vatra_schema::string_schemas::Line;

use crate::limits::{CUT_MEMBERS_MAX, CUT_NODES_MAX, CUT_SECONDS_MAX};
use crate::{Problem, check_reason};

/// A link cut for a partition drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Cut")]
pub struct CutRequest {
    /// Members to disconnect from. The list may be empty if `nodes` is not.
    #[schemars(with = "Members")]
    pub members: CutTarget,
    /// Keys of further nodes to disconnect from, which may belong to this node's own site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = CUT_NODES_MAX))]
    pub nodes: Vec<NodeKey>,
    /// Duration of the cut, in seconds.
    #[schemars(range(min = 1, max = CUT_SECONDS_MAX))]
    pub seconds: u64,
    /// Reason, displayed in the node status.
    #[schemars(with = "Line")]
    pub reason: String,
}

/// Members affected by a link cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CutTarget {
    /// All other nodes, including those of this node's own member.
    All,
    /// The listed members.
    #[serde(untagged)]
    Members(Vec<MemberCode>),
}

impl CutTarget {
    /// Returns whether the cut affects all nodes of `member`.
    #[must_use]
    pub fn contains(&self, member: MemberCode) -> bool {
        match self {
            CutTarget::All => true,
            CutTarget::Members(members) => members.contains(&member),
        }
    }
}

#[derive(JsonSchema)]
#[schemars(untagged, inline)]
#[expect(
    dead_code,
    reason = "schema only: parsed by hand for better error messages"
)]
enum Members {
    /// All other nodes, including those of this node's own member.
    #[schemars(extend("const" = "all"))]
    All(String),
    /// The listed members.
    Some(#[schemars(length(max = CUT_MEMBERS_MAX))] Vec<MemberCode>),
}

/// An active link cut from a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CutStatus {
    /// Disconnected members.
    #[schemars(with = "Members")]
    pub members: CutTarget,
    /// Disconnected nodes of the remaining members.
    pub nodes: Vec<CutNode>,
    /// Start time of the cut.
    pub since: WallMs,
    /// Time at which the cut ends automatically.
    pub until: WallMs,
    /// Reason given for the cut.
    pub reason: String,
    /// Name of the token that requested the cut.
    pub by: String,
}

impl CutStatus {
    /// Names the disconnected members and nodes, as in `LT, PL, ua-2` or `all members`.
    #[must_use]
    pub fn peers(&self) -> String {
        let CutTarget::Members(members) = &self.members else {
            return "all members".to_owned();
        };

        let mut names: Vec<&str> = members.iter().map(MemberCode::as_str).collect();
        names.extend(self.nodes.iter().map(|node| node.name.as_str()));
        names.join(", ")
    }
}

/// A single node that a drill disconnects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CutNode {
    /// Node key.
    pub node: NodeKey,
    /// Node name, or the key if the node's certificate was unknown when the cut began.
    pub name: String,
}

/// Result of ending all link cuts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HealResult {
    /// Number of cuts that were ended.
    pub healed: usize,
}

impl CutRequest {
    /// Parses and validates a request, with errors that give the accepted values.
    pub(crate) fn from_json(body: &[u8]) -> Result<CutRequest, Problem> {
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            members: Value,
            #[serde(default)]
            nodes: Vec<NodeKey>,
            seconds: Value,
            reason: String,
        }

        let Fields {
            members,
            nodes,
            seconds,
            reason,
        } = json::parse(body, &[])?;
        let seconds = seconds
            .as_u64()
            .filter(|seconds| (1..=CUT_SECONDS_MAX).contains(seconds))
            .ok_or_else(|| {
                let detail = format!("seconds must be an integer from 1 to {CUT_SECONDS_MAX}");
                Problem::field("seconds", detail).with_limit(CUT_SECONDS_MAX)
            })?;
        check_reason(&reason)?;

        if nodes.len() > CUT_NODES_MAX {
            let detail = format!("nodes must have at most {CUT_NODES_MAX} keys");
            return Err(Problem::field("nodes", detail));
        }

        let members = parse_target(members)?;
        if members == CutTarget::Members(Vec::new()) && nodes.is_empty() {
            let detail = "members must not be empty unless nodes has at least one key";
            return Err(Problem::field("members", detail));
        }

        Ok(CutRequest {
            members,
            nodes,
            seconds,
            reason,
        })
    }
}

fn parse_target(members: Value) -> Result<CutTarget, Problem> {
    let invalid = |detail: String| Problem::field("members", detail);
    match members {
        Value::String(all) if all == "all" => Ok(CutTarget::All),
        Value::Array(items) if items.len() <= CUT_MEMBERS_MAX => {
            let codes = items.iter().map(|item| {
                let code = item
                    .as_str()
                    .ok_or_else(|| invalid("members must contain only member codes".to_owned()))?;
                code.parse::<MemberCode>()
                    .map_err(|error| invalid(format!("members: {error}")))
            });
            Ok(CutTarget::Members(codes.collect::<Result<_, _>>()?))
        }
        _ => Err(invalid(format!(
            "members must be \"all\" or a list of at most {CUT_MEMBERS_MAX} member codes"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_cut_nodes_is_bounded() {
        let parse = |count| {
            let nodes = vec!["ab".repeat(32); count];
            let body =
                serde_json::json!({"members": [], "nodes": nodes, "seconds": 1, "reason": "x"});
            CutRequest::from_json(body.to_string().as_bytes())
        };

        assert_eq!(parse(CUT_NODES_MAX).unwrap().nodes.len(), CUT_NODES_MAX);
        let problem = parse(CUT_NODES_MAX + 1).unwrap_err();
        assert_eq!(problem.field.as_deref(), Some("nodes"));
    }

    #[test]
    fn cut_request_is_validated_strictly() {
        let request =
            CutRequest::from_json(br#"{"members":["LT","PL"],"seconds":30,"reason":"drill"}"#)
                .unwrap();
        let members = ["LT", "PL"].map(|code| code.parse().unwrap()).to_vec();
        assert_eq!(
            request,
            CutRequest {
                members: CutTarget::Members(members),
                nodes: Vec::new(),
                seconds: 30,
                reason: "drill".into()
            }
        );
        let all = CutRequest::from_json(br#"{"members":"all","seconds":1,"reason":"x"}"#).unwrap();
        assert_eq!(all.members, CutTarget::All);

        for (bad, field) in [
            (r#"{"members":[],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":["lt"],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":[5],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":"some","seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":"all","seconds":0,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":-1,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":1.5,"reason":"x"}"#, "seconds"),
            (
                r#"{"members":"all","seconds":86401,"reason":"x"}"#,
                "seconds",
            ),
            (r#"{"members":"all","seconds":1,"reason":" "}"#, "reason"),
            (r#"{"members":"all","seconds":1,"reason":"a\nb"}"#, "reason"),
            (r#"{"members":"all","seconds":1}"#, "reason"),
            (
                r#"{"members":"all","seconds":1,"reason":"x","colour":"red"}"#,
                "colour",
            ),
        ] {
            let problem = CutRequest::from_json(bad.as_bytes()).unwrap_err();
            assert_eq!(problem.status.as_u16(), 422, "{bad}");
            assert_eq!(problem.field.as_deref(), Some(field), "{bad}");
        }

        assert_eq!(
            CutRequest::from_json(b"{").unwrap_err().status.as_u16(),
            400
        );
    }
}
