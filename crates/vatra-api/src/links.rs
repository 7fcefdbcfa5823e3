//! Handlers for partition drills: cutting links deliberately and restoring them.

use axum::http::StatusCode;
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vatra_model::MemberCode;
use vatra_model::draft::json;
use vatra_model::schema::string_schemas::Line;

use crate::alerts::check_reason;
use crate::api::{Call, to_json_response};
use crate::audit::with_audit_detail;
use crate::limits::{CUT_MEMBERS_MAX, CUT_SECONDS_MAX};
use crate::problem::Problem;
use crate::responses::HealResult;
use crate::service::{CutRequest, CutTarget, Service};

/// A link cut for a partition drill.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Cut")]
pub(crate) struct CutBody {
    /// Members to disconnect from.
    #[schemars(with = "Members")]
    members: Value,
    /// Duration of the cut, in seconds.
    #[schemars(with = "u64", range(min = 1, max = CUT_SECONDS_MAX))]
    seconds: Value,
    /// Reason, displayed in the node status.
    #[schemars(with = "Line")]
    reason: String,
}

#[derive(JsonSchema)]
#[schemars(untagged, inline)]
#[expect(dead_code, reason = "schema only: parsed by hand for better error messages")]
enum Members {
    /// All other members.
    #[schemars(extend("const" = "all"))]
    All(String),
    /// The listed members.
    Some(#[schemars(length(min = 1, max = CUT_MEMBERS_MAX))] Vec<MemberCode>),
}

pub(crate) async fn cut<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    let cut = parse_request(&call.json_body().await?)?;
    tracing::info!(caller = call.caller.name(), ?cut, "cutting links for drill");
    let members = match &cut.target {
        CutTarget::All => "all".into(),
        CutTarget::Members(members) => members.iter().map(|member| member.as_str()).collect(),
    };
    let accepted = CutBody { members, seconds: cut.seconds.into(), reason: cut.reason.clone() };
    call.service().cut_links(&call.caller, cut).await?;
    Ok(with_audit_detail(
        to_json_response(StatusCode::OK, &accepted),
        format!("{} for {} s: {}", accepted.members, accepted.seconds, accepted.reason),
    ))
}

pub(crate) async fn heal<S: Service>(mut call: Call<S>) -> Result<Response, Problem> {
    call.no_parameters()?;
    call.require_empty_body().await?;
    let healed = call.service().heal_links(&call.caller).await?;
    tracing::info!(caller = call.caller.name(), healed, "ended drill link cuts");
    Ok(to_json_response(StatusCode::OK, &HealResult { healed }))
}

fn parse_request(body: &[u8]) -> Result<CutRequest, Problem> {
    let CutBody { members, seconds, reason } = json::parse(body, &[])?;
    let seconds = seconds.as_u64().filter(|seconds| (1..=CUT_SECONDS_MAX).contains(seconds)).ok_or_else(|| {
        let detail = format!("seconds must be an integer from 1 to {CUT_SECONDS_MAX}");
        Problem::field("seconds", detail).with_limit(CUT_SECONDS_MAX)
    })?;
    check_reason(&reason)?;
    Ok(CutRequest { target: parse_target(members)?, seconds, reason })
}

fn parse_target(members: Value) -> Result<CutTarget, Problem> {
    let invalid = |detail: String| Problem::field("members", detail);
    match members {
        Value::String(all) if all == "all" => Ok(CutTarget::All),
        Value::Array(items) if (1..=CUT_MEMBERS_MAX).contains(&items.len()) => {
            let codes = items.iter().map(|item| {
                let code = item.as_str().ok_or_else(|| invalid("members must contain only member codes".to_owned()))?;
                code.parse::<MemberCode>().map_err(|error| invalid(format!("members: {error}")))
            });
            Ok(CutTarget::Members(codes.collect::<Result<_, _>>()?))
        }
        _ => Err(invalid(format!("members must be \"all\" or a list of 1 to {CUT_MEMBERS_MAX} member codes"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_request_is_validated_strictly() {
        let request = parse_request(br#"{"members":["LT","PL"],"seconds":30,"reason":"drill"}"#).unwrap();
        let members = ["LT", "PL"].map(|code| code.parse().unwrap()).to_vec();
        assert_eq!(request, CutRequest { target: CutTarget::Members(members), seconds: 30, reason: "drill".into() });
        let all = parse_request(br#"{"members":"all","seconds":1,"reason":"x"}"#).unwrap();
        assert_eq!(all.target, CutTarget::All);
        for (bad, field) in [
            (r#"{"members":[],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":["lt"],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":[5],"seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":"some","seconds":1,"reason":"x"}"#, "members"),
            (r#"{"members":"all","seconds":0,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":-1,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":1.5,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":86401,"reason":"x"}"#, "seconds"),
            (r#"{"members":"all","seconds":1,"reason":" "}"#, "reason"),
            (r#"{"members":"all","seconds":1,"reason":"a\nb"}"#, "reason"),
            (r#"{"members":"all","seconds":1}"#, "reason"),
            (r#"{"members":"all","seconds":1,"reason":"x","colour":"red"}"#, "colour"),
        ] {
            let problem = parse_request(bad.as_bytes()).unwrap_err();
            assert_eq!((problem.status().as_u16(), problem.field_name()), (422, Some(field)), "{bad}");
        }
        assert_eq!(parse_request(b"{").unwrap_err().status().as_u16(), 400);
    }
}
