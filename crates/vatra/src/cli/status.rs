//! `vatra status` and `vatra digest`.

use clap::Args;
use serde_json::json;
use vatra_api_types::routes::{ListAudiences, Live, ReadStatus, Ready};
use vatra_api_types::{
    CutStatus, Issue, LinkDownCause, LinkState, LinkStatus, MaintenanceWindow, MemberStatus,
    Reachability, ReplicationLag, RunState, SiteMember, Status, StoreStatus,
};
use vatra_client::blocking::wait;
use vatra_protocol::WallMs;
use vatra_protocol::text::duration;
use vatra_protocol::wire::REJECT_REASON_BYTES_MAX;

use super::exit::Exit;
use super::print::{self, Printer, health, wrap};
use super::target::Target;

/// Width of an issue's text in columns, excluding the list marker.
const ISSUE_WIDTH: usize = 96;

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Check only that the process responds (GET /livez), as the health check of a container must.
    #[arg(long)]
    live: bool,
    /// Check only that the node can store alerts (GET /readyz), as the readiness probe of a container must.
    #[arg(long, conflicts_with = "live")]
    ready: bool,
}

/// Prints a node's status: overall health, then members, then node details and links.
pub(crate) fn status(
    args: &StatusArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    if args.live {
        wait(target.connect_without_token()?.download(Live {}))?;
        out.json_or_line(&json!({"live": true}), "live")?;
        return Ok(Exit::Success);
    }
    if args.ready {
        let api = target.connect_without_token()?;
        wait(api.download(Ready { connected: false }))?;
        out.json_or_line(&json!({"ready": true}), "ready")?;
        return Ok(Exit::Success);
    }

    let response = target.maintain(&target.connect()?, |api| api.call(ReadStatus {}))?;
    let exit = if response.status.healthy {
        Exit::Success
    } else {
        Exit::Failure
    };
    if out.is_json() {
        out.json(&response)?;
        return Ok(exit);
    }

    let status = &response.status;
    out.line(&health(
        status.issues.is_empty(),
        &print::sanitize(&heading(status)),
    ))?;
    for line in status.issues.iter().flat_map(issue_lines) {
        out.line(&line)?;
    }

    for cut in &status.cuts {
        out.line(&print::sanitize(&describe_drill(cut)))?;
    }
    for window in &status.maintenance {
        out.line(&print::sanitize(&describe_window(window)))?;
    }

    if !status.members.is_empty() {
        out.line("")?;
        let columns = [
            "member",
            "state",
            "since",
            "behind",
            "caught up",
            "forks",
            "suppressed",
        ];
        out.table(&columns, status.members.iter().map(member_row).collect())?;
    }

    out.line("")?;
    for (name, value) in details(status) {
        out.line(&format!(
            "{} {}",
            print::bold(&format!("{name:<13}")),
            print::sanitize(&value)
        ))?;
    }

    out.line("")?;
    print_links(status, out)?;
    Ok(exit)
}

fn print_links(status: &Status, out: &mut Printer) -> anyhow::Result<()> {
    let links = &status.links;
    if links.is_empty() {
        out.line("no links")?;
        return Ok(());
    }

    let up = links
        .iter()
        .filter(|link| link.state == LinkState::Up)
        .count();
    out.line(&health(
        up == links.len(),
        &format!("{up} of {} links up", links.len()),
    ))?;
    out.table(
        &["node", "member", "state", "transport", "since", "rtt"],
        links.iter().map(link_row).collect(),
    )?;
    Ok(())
}

fn heading(status: &Status) -> String {
    let node_name = format!("{} of {}", status.name, status.member);
    let others = || {
        status
            .members
            .iter()
            .filter(|member| member.reachability != Reachability::Own)
    };

    let reachable = others()
        .filter(|member| member.reachability != Reachability::Unreachable)
        .count();
    if !status.issues.is_empty() {
        let issues = pluralize(status.issues.len() as u64, "issue");
        format!("UNHEALTHY  {node_name}: {issues}; run `vatra doctor` for remedies")
    } else if status.state == RunState::Starting {
        format!(
            "STARTING  {node_name}: not yet linked to any of {} other members",
            others().count()
        )
    } else {
        format!(
            "HEALTHY  {node_name}: {reachable} of {} other members reachable, no problems found",
            others().count()
        )
    }
}

/// Formats an issue as a list item, wrapped to the width of the tables.
fn issue_lines(issue: &Issue) -> Vec<String> {
    let text = print::escape(&with_since(&issue.message, issue.since));
    let lines = wrap(&text, ISSUE_WIDTH).into_iter().enumerate();
    lines
        .map(|(number, line)| format!("{}{line}", if number == 0 { "  - " } else { "    " }))
        .collect()
}

/// Returns `message`, followed by the time at which the problem began if that is known.
pub(super) fn with_since(message: &str, since: Option<WallMs>) -> String {
    match since {
        Some(since) => format!("{message} (since {})", format_time(since)),
        None => message.to_owned(),
    }
}

fn member_row(member: &MemberStatus) -> Vec<String> {
    let MemberStatus {
        reachability,
        forks,
        strays,
        suppressed,
        ..
    } = *member;
    let ReplicationLag {
        entries,
        seconds,
        eta_seconds,
    } = member.behind;

    let state = match &member.reason {
        _ if member.excused_until.is_some() => format!("{} (maintenance)", reachability.as_str()),
        Some(reason) if reachability != Reachability::Linked => {
            format!(
                "{} ({})",
                reachability.as_str(),
                abridge(reason, member.cause, 30)
            )
        }
        _ => reachability.as_str().to_owned(),
    };

    let mut behind = None;
    if entries > 0 {
        let noun = if entries == 1 { "entry" } else { "entries" };
        behind = Some(format!("{entries} {noun}, {}", duration(seconds)));
    } else if reachability == Reachability::Unreachable {
        behind = Some("unknown".to_owned());
    }
    let mut forked = None;
    if forks > 0 {
        forked = Some(format!("{forks} ({})", pluralize(strays, "stray")));
    }

    vec![
        member.member.to_string(),
        state,
        or_dash(member.unreachable_since.or(member.since).map(format_time)),
        or_dash(behind),
        or_dash(eta_seconds.map(|eta| format!("in {}", duration(eta)))),
        or_dash(forked),
        or_dash((suppressed > 0).then_some(suppressed)),
    ]
}

fn pluralize(count: u64, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}

/// Formats an optional table cell.
pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    match value {
        Some(value) => value.to_string(),
        None => "-".to_owned(),
    }
}

/// Formats a time in UTC to the second, such as `2026-11-24 02:30:05`.
pub(crate) fn format_time(time: WallMs) -> String {
    format!("{:.19}", time.to_string().replace('T', " "))
}

/// Prints the node's digest, followed by one line per audience, in a format that scripts can compare.
pub(crate) fn digest(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let Status {
        schema,
        digest,
        alerts,
        contacts,
        node,
        ..
    } = api.call(ReadStatus {})?.status;

    let audiences = api.call(ListAudiences {})?.items;
    if out.is_json() {
        out.json(
            &json!({"digest": digest, "schema": schema, "alerts": alerts, "contacts": contacts, "node": node, "audiences": audiences}),
        )?;
    } else {
        out.line(&digest.to_string())?;
        for audience in &audiences {
            out.line(&format!("{}  {}", audience.digest, audience.audience))?;
        }
    }

    Ok(Exit::Success)
}

/// Returns the node's details as name-value pairs.
fn details(status: &Status) -> Vec<(&'static str, String)> {
    let StoreStatus {
        state,
        engine,
        format,
        reason,
        corrupt_rows,
    } = &status.store;
    let reason = reason
        .as_ref()
        .map(|reason| format!("reason {reason}, "))
        .unwrap_or_default();
    let mut details = vec![
        ("name", status.name.clone()),
        ("member", status.member.to_string()),
        ("site", status.site.clone()),
        ("version", status.version.clone()),
        ("started_at", status.started_at.to_string()),
        ("charter_epoch", status.charter_epoch.to_string()),
        ("alerts", status.alerts.to_string()),
        ("contacts", status.contacts.to_string()),
        (
            "store",
            format!(
                "corrupt rows {corrupt_rows}, engine {engine}, format {format}, {reason}state {}",
                state.as_str()
            ),
        ),
    ];

    let nodes = &status.site_group.members;
    if nodes.len() > 1 {
        let describe = |node: &SiteMember| match (node.is_leader, node.votes) {
            (true, _) => format!("{} leader", node.name),
            (false, true) => format!("{} voter", node.name),
            (false, false) => format!("{} learner", node.name),
        };
        details.push((
            "site_group",
            Vec::from_iter(nodes.iter().map(describe)).join(", "),
        ));
    }
    details
}

/// Describes an active link cut.
fn describe_drill(drill: &CutStatus) -> String {
    let CutStatus {
        until, reason, by, ..
    } = drill;
    let peers = drill.peers();
    format!("drill: cut from {peers} until {until}: {reason} (by {by})")
}

/// Describes an open maintenance window. Only this node's own has a reason.
fn describe_window(window: &MaintenanceWindow) -> String {
    let until = format_time(window.until);
    let line = format!("maintenance: {} until {until}", window.subject());
    match (&window.reason, &window.by) {
        (Some(reason), Some(by)) => format!("{line}: {reason} (by {by})"),
        _ => line,
    }
}

/// Shortens the reason why a link is down to `width` characters, unless that would cut off the versions that it names.
fn abridge(reason: &str, cause: Option<LinkDownCause>, width: usize) -> String {
    if cause == Some(LinkDownCause::Version) {
        return print::truncate(reason, REJECT_REASON_BYTES_MAX);
    }

    print::truncate(reason, width)
}

fn link_row(link: &LinkStatus) -> Vec<String> {
    let node = link
        .name
        .clone()
        .unwrap_or_else(|| print::truncate(&link.node.to_string(), 16));
    let state = match &link.reason {
        Some(reason) => format!(
            "{} ({})",
            link.state.as_str(),
            abridge(reason, link.cause, 40)
        ),
        None => link.state.as_str().to_owned(),
    };

    let route = if link.proxied { " via proxy" } else { "" };
    let transport = or_dash(
        link.transport
            .map(|transport| format!("{}{route}", transport.as_str())),
    );
    let rtt = or_dash(link.rtt_ms.map(|rtt| format!("{rtt:.1} ms")));
    vec![
        node,
        link.member.to_string(),
        state,
        transport,
        or_dash(link.since),
        rtt,
    ]
}

#[cfg(test)]
mod tests {
    use vatra_api_types::{CutTarget, FindingCode, IssueSeverity};

    use super::*;

    const TIME: &str = "2026-11-24T02:30:05.123Z";

    /// Returns the status of a healthy node of UA, whose link to LT is up.
    fn example() -> Status {
        let key = "ab".repeat(32);
        let hash = "00".repeat(32);
        let member = |code: &str, reachability: &str| {
            json!({
                "member": code, "reachability": reachability, "since": TIME, "behind": {"entries": 0, "seconds": 0},
                "forks": 0, "strays": 0, "suppressed": 0, "nodes": [],
            })
        };

        let link = json!({
            "node": key, "member": "LT", "state": "up", "since": TIME, "rtt_ms": 1.25, "proxied": false, "bytes_in": 0,
            "bytes_out": 0,
        });
        let status = json!({
            "node": key, "name": "kyiv-1", "member": "UA", "site": "kyiv", "site_group": {"has_quorum": true, "members": []},
            "incarnation": "00000000000000ff", "version": "1", "started_at": TIME, "digest": hash, "alerts": 3,
            "contacts": 0, "position": 7, "links": [link], "behind": {}, "members": [member("UA", "own"), member("LT", "linked")],
            "incarnations": [], "forks": [], "suppressed": 0, "suppressions": [], "charter_epoch": 1, "charter_hash": hash,
            "store": {"state": "ok", "engine": "journal", "format": 1, "corrupt_rows": 0}, "cuts": [], "state": "running",
            "healthy": true, "issues": [], "frontier": {"logs": 0, "entries": 0, "hash": hash},
        });
        serde_json::from_value(status).unwrap()
    }

    fn issue(message: &str, since: Option<WallMs>) -> Issue {
        Issue {
            severity: IssueSeverity::Warning,
            code: FindingCode::LinkDown,
            message: message.to_owned(),
            since,
        }
    }

    #[test]
    fn details_and_links_are_formatted() {
        let status = example();
        let details = details(&status);
        assert_eq!(details.first(), Some(&("name", "kyiv-1".to_owned())));
        assert_eq!(
            details.last(),
            Some(&(
                "store",
                "corrupt rows 0, engine journal, format 1, state ok".to_owned()
            ))
        );
        assert_eq!(
            link_row(&status.links[0]),
            ["abababababababa…", "LT", "up", "-", TIME, "1.2 ms"]
        );
    }

    #[test]
    fn drill_description_lists_members() {
        let until = WallMs::parse(TIME).unwrap();
        let mut cut = CutStatus {
            members: CutTarget::All,
            nodes: Vec::new(),
            since: until,
            until,
            reason: "r".into(),
            by: "admin".into(),
        };
        assert_eq!(
            describe_drill(&cut),
            format!("drill: cut from all members until {TIME}: r (by admin)")
        );

        cut.members = CutTarget::Members(["LT", "PL"].map(|code| code.parse().unwrap()).to_vec());
        assert_eq!(
            describe_drill(&cut),
            format!("drill: cut from LT, PL until {TIME}: r (by admin)")
        );
    }

    #[test]
    fn member_row_shows_reachability_lag_and_forks() {
        let row = |member: &MemberStatus| member_row(member).join(" | ");
        let linked = example().members.remove(1);
        assert_eq!(
            row(&linked),
            "LT | linked | 2026-11-24 02:30:05 | - | - | - | -"
        );

        let unreachable = MemberStatus {
            reachability: Reachability::Unreachable,
            ..linked
        };
        let worst = MemberStatus {
            reason: Some("silent for 3 s".to_owned()),
            behind: ReplicationLag {
                entries: 1200,
                seconds: 185,
                eta_seconds: Some(7_500),
            },
            forks: 1,
            strays: 3,
            suppressed: 2,
            ..unreachable.clone()
        };

        assert_eq!(
            row(&worst),
            "LT | unreachable (silent for 3 s) | 2026-11-24 02:30:05 | 1200 entries, 3 min 5 s | in 2 h 5 min | \
             1 (3 strays) | 2"
        );
        assert_eq!(
            row(&MemberStatus {
                since: None,
                ..unreachable
            }),
            "LT | unreachable | - | unknown | - | - | -"
        );
    }

    #[test]
    fn heading_distinguishes_healthy_starting_and_unhealthy() {
        let mut status = example();
        status.members[1].reachability = Reachability::Unreachable;
        assert_eq!(
            heading(&status),
            "HEALTHY  kyiv-1 of UA: 0 of 1 other members reachable, no problems found"
        );

        status.state = RunState::Starting;
        assert_eq!(
            heading(&status),
            "STARTING  kyiv-1 of UA: not yet linked to any of 1 other members"
        );

        status.issues = vec![
            issue("the disk is full", None),
            issue("a link is down", WallMs::parse(TIME)),
        ];
        assert_eq!(
            heading(&status),
            "UNHEALTHY  kyiv-1 of UA: 2 issues; run `vatra doctor` for remedies"
        );

        let lines = Vec::from_iter(status.issues.iter().flat_map(issue_lines));
        assert_eq!(
            lines,
            [
                "  - the disk is full",
                "  - a link is down (since 2026-11-24 02:30:05)"
            ]
        );
    }

    #[test]
    fn issue_is_wrapped_to_100_columns() {
        let lines = issue_lines(&issue(
            &format!("{}\u{1b}[2J end", "word ".repeat(50)),
            None,
        ));
        assert!(
            lines.len() > 2 && lines.iter().all(|line| line.chars().count() <= 100),
            "{lines:?}"
        );
        assert!(
            lines[0].starts_with("  - word") && lines[1].starts_with("    word"),
            "{lines:?}"
        );
        assert!(!lines.concat().contains('\u{1b}'), "{lines:?}");
    }

    #[test]
    fn durations_use_at_most_two_units() {
        let all = [59, 60, 3_599, 3_600, 86_399, 86_400, 999_999].map(duration);
        assert_eq!(
            all,
            [
                "59 s",
                "1 min 0 s",
                "59 min 59 s",
                "1 h 0 min",
                "23 h 59 min",
                "1 d 0 h",
                "11 d 13 h"
            ]
        );
    }
}
