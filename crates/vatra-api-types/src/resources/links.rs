//! Partition drills: cutting links deliberately and restoring them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vatra_model::MemberCode;
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;

use crate::limits::{CUT_MEMBERS_MAX, CUT_SECONDS_MAX};
use crate::{Problem, check_reason};

/// A link cut for a partition drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Cut")]
pub struct CutRequest {
    /// Members to disconnect from.
    #[schemars(with = "Members")]
    pub members: CutTarget,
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
    /// All other members.
    All,
    /// The listed members.
    #[serde(untagged)]
    Members(Vec<MemberCode>),
}

#[derive(JsonSchema)]
#[schemars(untagged, inline)]
#[expect(
    dead_code,
    reason = "schema only: parsed by hand for better error messages"
)]
enum Members {
    /// All other members.
    #[schemars(extend("const" = "all"))]
    All(String),
    /// The listed members.
    Some(#[schemars(length(min = 1, max = CUT_MEMBERS_MAX))] Vec<MemberCode>),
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
            seconds: Value,
            reason: String,
        }

        let Fields {
            members,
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
        Ok(CutRequest {
            members: parse_target(members)?,
            seconds,
            reason,
        })
    }
}

fn parse_target(members: Value) -> Result<CutTarget, Problem> {
    let invalid = |detail: String| Problem::field("members", detail);
    match members {
        Value::String(all) if all == "all" => Ok(CutTarget::All),
        Value::Array(items) if (1..=CUT_MEMBERS_MAX).contains(&items.len()) => {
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
            "members must be \"all\" or a list of 1 to {CUT_MEMBERS_MAX} member codes"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
