//! `vatra alert reach`: delivery state of an alert and reachability of each node.

use clap::Args;
use serde_json::Value;
use vatra_model::RecordPrefix;

use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer, health};
use crate::cli::status::{format_time, text};
use crate::cli::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ReachArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
}

/// Prints which members and nodes have received an alert.
pub(crate) fn reach(args: &ReachArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let response = api.get(&format!("/api/v1/alerts/{}/reach", api.alert_id(args.id)?))?;
    if out.is_json() {
        out.json(&response)?;
        return Ok(Exit::Success);
    }
    let (relays, members): (Vec<&Value>, Vec<&Value>) =
        list(&response, "members").iter().partition(|member| member["reads"] == false);
    let delivered = members.iter().filter(|member| member["holds"] == true).count();
    let heading = format!("delivered to {delivered} of {} members", members.len());
    out.line(&health(delivered == members.len(), &heading))?;
    out.table(
        &["member", "node", "delivery", "reachability", "last seen"],
        members.into_iter().flat_map(rows).collect(),
    )?;
    if !relays.is_empty() {
        let codes: Vec<String> = relays.iter().map(|member| text(member, "member")).collect();
        out.line(&print::sanitize(&format!("relayed encrypted by: {}", codes.join(", "))))?;
    }
    Ok(Exit::Success)
}

/// Returns one table row for each node of a member.
fn rows(member: &Value) -> Vec<Vec<String>> {
    let code = text(member, "member");
    let nodes = list(member, "delivery");
    if nodes.is_empty() {
        let state = if member["holds"] == true { "delivered" } else { "unknown" };
        return vec![vec![code, "no known node".to_owned(), state.to_owned(), "-".to_owned(), last_seen(member)]];
    }
    let row = |node: &Value| {
        vec![code.clone(), text(node, "name"), delivery_state(node), reachability(node), last_seen(node)]
    };
    nodes.iter().map(row).collect()
}

/// Describes the delivery state of the alert at one node.
fn delivery_state(node: &Value) -> String {
    let missing = match node.get("missing").and_then(Value::as_u64) {
        None | Some(0) => String::new(),
        Some(1) => ": 1 entry missing".to_owned(),
        Some(missing) => format!(": {missing} entries missing"),
    };
    match text(node, "state").as_str() {
        "holds" => "delivered".to_owned(),
        "behind" => format!("pending{missing}"),
        _ if missing.is_empty() => "unknown".to_owned(),
        _ => format!("not delivered when last seen{missing}"),
    }
}

fn reachability(node: &Value) -> String {
    let label = match text(node, "reachability").as_str() {
        "own" => return "this node".to_owned(),
        "linked" => return "linked".to_owned(),
        "relayed" => return "relayed".to_owned(),
        "unreachable" => "unreachable",
        other => return print::sanitize(other),
    };
    match node.get("since").and_then(Value::as_str) {
        Some(since) => format!("{label} since {}", format_time(since)),
        None => format!("{label} since startup"),
    }
}

fn last_seen(value: &Value) -> String {
    value.get("heard_at").and_then(Value::as_str).map_or_else(|| "never".to_owned(), format_time)
}

fn list<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_show_delivery_and_reachability_per_node() {
        let at = "2026-11-24T02:30:05.123Z";
        let node = |state: &str, missing: Value, reachability: &str, at: Value| {
            json!({
                "name": "n", "state": state, "missing": missing, "reachability": reachability,
                "since": at, "heard_at": at,
            })
        };
        let member = json!({"member": "LT", "holds": true, "delivery": [
            node("holds", json!(0), "own", json!(at)),
            node("behind", json!(1), "relayed", json!(at)),
            node("unknown", json!(3), "unreachable", json!(at)),
            node("unknown", Value::Null, "unreachable", Value::Null),
        ]});
        let rows: Vec<String> = rows(&member).into_iter().map(|row| row.join(" | ")).collect();
        assert_eq!(
            rows,
            [
                "LT | n | delivered | this node | 2026-11-24 02:30:05",
                "LT | n | pending: 1 entry missing | relayed | 2026-11-24 02:30:05",
                "LT | n | not delivered when last seen: 3 entries missing | unreachable since 2026-11-24 \
                     02:30:05 | 2026-11-24 02:30:05",
                "LT | n | unknown | unreachable since startup | never",
            ]
        );
        let unknown = json!({"member": "PL", "holds": false, "nodes": [], "heard_at": null});
        assert_eq!(super::rows(&unknown), [["PL", "no known node", "unknown", "-", "never"].map(str::to_owned)]);
    }
}
