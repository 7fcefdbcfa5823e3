//! `vatra alert reach`: delivery state of an alert and reachability of each node.

use clap::Args;
use vatra_api_types::routes::ReadAlertReach;
use vatra_api_types::{Delivery, MemberReach, NodeReach, Reachability};
use vatra_protocol::{RecordPrefix, WallMs};

use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer, health};
use crate::cli::status::format_time;
use crate::cli::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ReachArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
}

/// Prints which members and nodes have received an alert.
pub(crate) fn reach(args: &ReachArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let reach = api.call(ReadAlertReach {
        id: api.alert_id(args.id)?,
    })?;
    if out.is_json() {
        out.json(&reach)?;
        return Ok(Exit::Success);
    }

    let (members, relays): (Vec<_>, Vec<_>) =
        reach.members.iter().partition(|member| member.can_read);
    let delivered = members.iter().filter(|member| member.delivered).count();
    let heading = format!("delivered to {delivered} of {} members", members.len());
    out.line(&health(delivered == members.len(), &heading))?;
    out.table(
        &["member", "node", "delivery", "reachability", "last seen"],
        members.into_iter().flat_map(rows).collect(),
    )?;

    if !relays.is_empty() {
        let codes: Vec<String> = relays
            .iter()
            .map(|member| member.member.to_string())
            .collect();
        out.line(&print::sanitize(&format!(
            "relayed encrypted by: {}",
            codes.join(", ")
        )))?;
    }

    Ok(Exit::Success)
}

/// Returns one table row for each node of a member.
fn rows(member: &MemberReach) -> Vec<Vec<String>> {
    let code = member.member.to_string();
    if member.delivery.is_empty() {
        let state = if member.delivered {
            "delivered"
        } else {
            "unknown"
        };
        return vec![vec![
            code,
            "no known node".into(),
            state.into(),
            "-".into(),
            last_seen(member.last_seen_at),
        ]];
    }

    let row = |node: &NodeReach| {
        vec![
            code.clone(),
            node.name.clone(),
            delivery_state(node),
            reachability(node),
            last_seen(node.last_seen_at),
        ]
    };
    member.delivery.iter().map(row).collect()
}

/// Describes the delivery state of the alert at one node.
fn delivery_state(node: &NodeReach) -> String {
    let missing = match node.missing {
        None | Some(0) => String::new(),
        Some(1) => ": 1 entry missing".to_owned(),
        Some(missing) => format!(": {missing} entries missing"),
    };
    match node.state {
        Delivery::Delivered => "delivered".to_owned(),
        Delivery::Behind => format!("pending{missing}"),
        Delivery::Unknown if missing.is_empty() => "unknown".to_owned(),
        Delivery::Unknown => format!("not delivered when last seen{missing}"),
    }
}

fn reachability(node: &NodeReach) -> String {
    match node.reachability {
        Reachability::Own => "this node".to_owned(),
        Reachability::Linked => "linked".to_owned(),
        Reachability::Relayed => "relayed".to_owned(),
        Reachability::Unreachable => match node.since {
            Some(since) => format!("unreachable since {}", format_time(since)),
            None => "unreachable since startup".to_owned(),
        },
    }
}

fn last_seen(last_seen_at: Option<WallMs>) -> String {
    last_seen_at.map_or_else(|| "never".to_owned(), format_time)
}

#[cfg(test)]
mod tests {
    use vatra_protocol::NodeKey;

    use super::*;

    #[test]
    fn rows_show_delivery_and_reachability_per_node() {
        let at = WallMs::parse("2026-11-24T02:30:05.123Z");
        let node = |state, missing, reachability, at| NodeReach {
            node: NodeKey([0; 32]),
            name: "n".to_owned(),
            state,
            missing,
            reachability,
            since: at,
            last_seen_at: at,
        };

        let delivery = vec![
            node(Delivery::Delivered, Some(0), Reachability::Own, at),
            node(Delivery::Behind, Some(1), Reachability::Relayed, at),
            node(Delivery::Unknown, Some(3), Reachability::Unreachable, at),
            node(Delivery::Unknown, None, Reachability::Unreachable, None),
        ];
        let member = MemberReach {
            member: "LT".parse().unwrap(),
            can_read: true,
            delivered: true,
            nodes: Vec::new(),
            last_seen_at: None,
            delivery,
        };

        let rows: Vec<String> = rows(&member)
            .into_iter()
            .map(|row| row.join(" | "))
            .collect();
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

        let unknown = MemberReach {
            member: "PL".parse().unwrap(),
            delivered: false,
            delivery: Vec::new(),
            ..member
        };
        assert_eq!(
            super::rows(&unknown),
            [["PL", "no known node", "unknown", "-", "never"].map(str::to_owned)]
        );
    }
}
