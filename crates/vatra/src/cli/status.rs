//! `vatra status` and `vatra digest`, and helpers that format fields of API responses.

use serde_json::Value;

use super::exit::Exit;
use super::print::{self, Printer, health, wrap};
use super::target::Target;

/// Prints a node's status: overall health, then members, then node details and links.
pub(crate) fn status(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let status = target.connect()?.get("/api/v1/status")?;
    if out.is_json() {
        out.json(&status)?;
        return Ok(Exit::Success);
    }
    let issue_list = issues(&status);
    out.line(&health(issue_list.is_empty(), &print::sanitize(&heading(&status, &issue_list))))?;
    for issue in &issue_list {
        for line in issue_lines(issue) {
            out.line(&line)?;
        }
    }
    for cut in list(&status, "cuts") {
        out.line(&print::sanitize(&describe_drill(cut)))?;
    }
    let members = list(&status, "members");
    if !members.is_empty() {
        out.line("")?;
        let columns = ["member", "state", "since", "behind", "caught up", "forks", "quarantined"];
        out.table(&columns, members.iter().map(member_row).collect())?;
    }
    out.line("")?;
    for (name, value) in details(&status) {
        out.line(&format!("{} {}", print::bold(&format!("{name:<13}")), print::sanitize(&value)))?;
    }
    let links = list(&status, "links");
    out.line("")?;
    if links.is_empty() {
        out.line("no links")?;
    } else {
        let up = links.iter().filter(|link| text(link, "state") == "up").count();
        let heading = format!("{up} of {} links up", links.len());
        out.line(&health(up == links.len(), &heading))?;
        out.table(&["node", "member", "state", "transport", "since", "rtt"], links.iter().map(link_row).collect())?;
    }
    Ok(Exit::Success)
}

fn heading(status: &Value, issues: &[String]) -> String {
    let node_name = format!("{} of {}", text(status, "name"), text(status, "member"));
    let others = || list(status, "members").iter().filter(|member| text(member, "reachability") != "own");
    let reachable = others().filter(|member| text(member, "reachability") != "unreachable").count();
    if !issues.is_empty() {
        format!("UNHEALTHY  {node_name}: {}; run `vatra doctor` for remedies", pluralize(issues.len(), "issue"))
    } else if text(status, "state") == "starting" {
        format!("STARTING  {node_name}: not yet linked to any of {} other members", others().count())
    } else {
        format!("HEALTHY  {node_name}: {reachable} of {} other members reachable, no problems found", others().count())
    }
}

/// Returns one message for each issue that the node reports. The node applies the same checks as `vatra doctor`.
fn issues(status: &Value) -> Vec<String> {
    if status.get("healthy").is_none() {
        return vec!["this node version does not report its health".to_owned()];
    }
    let issue = |issue: &Value| match since(issue) {
        Some(since) => format!("{} (since {since})", text(issue, "message")),
        None => text(issue, "message"),
    };
    list(status, "issues").iter().map(issue).collect()
}

/// Formats an issue as a list item, wrapped to the width of the tables.
fn issue_lines(issue: &str) -> Vec<String> {
    let lines = wrap(&print::sanitize(issue), ISSUE_WIDTH).into_iter().enumerate();
    lines.map(|(number, line)| format!("{}{line}", if number == 0 { "  - " } else { "    " })).collect()
}

/// Width of an issue's text in columns, excluding the list marker.
const ISSUE_WIDTH: usize = 96;

fn member_row(member: &Value) -> Vec<String> {
    let reachability = text(member, "reachability");
    let state = match member.get("reason").and_then(Value::as_str) {
        Some(reason) if reachability != "linked" => format!("{reachability} ({})", print::truncate(reason, 30)),
        _ => reachability,
    };
    let behind = &member["behind"];
    let lag = match number(behind, "entries") {
        None | Some(0) => "-".to_owned(),
        Some(_) => format!("{}, {}", behind_entries(behind), duration(number(behind, "seconds"))),
    };
    let eta = number(behind, "eta_seconds").map_or_else(|| "-".to_owned(), |eta| format!("in {}", duration(Some(eta))));
    let forks = match (number(member, "forks"), number(member, "strays")) {
        (None | Some(0), _) => "-".to_owned(),
        (Some(forks), Some(strays)) => format!("{forks} ({})", pluralize(strays, "stray")),
        (Some(forks), None) => forks.to_string(),
    };
    let quarantined = number(member, "quarantined").filter(|changes| *changes > 0);
    let quarantined = quarantined.map_or_else(|| "-".to_owned(), |changes| changes.to_string());
    vec![text(member, "member"), state, since(member).unwrap_or_else(|| "-".to_owned()), lag, eta, forks, quarantined]
}

fn behind_entries(behind: &Value) -> String {
    let entries = number(behind, "entries").unwrap_or(0);
    if entries == 1 { "1 entry".to_owned() } else { format!("{entries} entries") }
}

fn pluralize(count: impl TryInto<u64>, noun: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn number(value: &Value, field: &str) -> Option<u64> {
    value.get(field).and_then(Value::as_u64)
}

fn since(value: &Value) -> Option<String> {
    value.get("since").and_then(Value::as_str).map(format_time)
}

/// Formats an RFC 3339 UTC timestamp to the second, such as `2026-11-24 02:30:05`.
pub(crate) fn format_time(time: &str) -> String {
    let to_second: String = time.chars().take("2026-11-24T02:30:05".len()).collect();
    print::sanitize(&to_second.replace('T', " "))
}

/// Formats a number of seconds with at most two units, such as `45 s`, `3 min 5 s`, `2 h 7 min` or `3 d 4 h`.
pub(crate) fn duration(seconds: Option<u64>) -> String {
    let Some(seconds) = seconds else { return "-".to_owned() };
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

/// Prints the node's digest, followed by one line per audience, in a format that scripts can compare.
pub(crate) fn digest(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let status = api.get("/api/v1/status")?;
    let digest = status.get("digest").and_then(Value::as_str).map(str::to_owned);
    let digest = digest.ok_or_else(|| api.unexpected("status has no digest".to_owned()))?;
    let audiences = super::audience::fetch(&api)?;
    if out.is_json() {
        let counts = |name: &str| status.get(name).cloned().unwrap_or(Value::Null);
        out.json(&serde_json::json!({
            "digest": digest, "alerts": counts("alerts"), "contacts": counts("contacts"), "node": counts("node"),
            "audiences": audiences,
        }))?;
    } else {
        out.line(&print::sanitize(&digest))?;
        for audience in &audiences {
            out.line(&print::sanitize(&format!("{}  {}", text(audience, "digest"), text(audience, "audience"))))?;
        }
    }
    Ok(Exit::Success)
}

/// Returns the node's details as name-value pairs in a fixed order, omitting those that the node does not report.
fn details(status: &Value) -> Vec<(&'static str, String)> {
    let names = [
        "name",
        "node",
        "member",
        "site",
        "incarnation",
        "version",
        "started_at",
        "charter_epoch",
        "charter_hash",
        "position",
        "alerts",
        "contacts",
        "digest",
    ];
    let mut details: Vec<(&'static str, String)> = names
        .into_iter()
        .filter(|name| status.get(*name).is_some_and(|value| !value.is_null()))
        .map(|name| (name, text(status, name)))
        .collect();
    if let Some(store) = status.get("store").filter(|value| !value.is_null()) {
        details.push(("store", flat(store)));
    }
    if let nodes @ [_, _, ..] = list(&status["site_group"], "members") {
        let role = |node: &Value| match (node["leads"] == true, node["votes"] == true) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let nodes: Vec<String> = nodes.iter().map(|node| format!("{} {}", text(node, "name"), role(node))).collect();
        details.push(("site_group", nodes.join(", ")));
    }
    details
}

/// Describes an active link cut. An empty member list means all members.
fn describe_drill(cut: &Value) -> String {
    let members = match list(cut, "members") {
        [] => "all members".to_owned(),
        members => members.iter().map(flat).collect::<Vec<_>>().join(", "),
    };
    let (until, reason, by) = (text(cut, "until"), text(cut, "reason"), text(cut, "by"));
    format!("drill: cut from {members} until {until}: {reason} (by {by})")
}

fn link_row(link: &Value) -> Vec<String> {
    let state = match link.get("reason").and_then(Value::as_str) {
        Some(reason) => format!("{} ({})", text(link, "state"), print::truncate(reason, 40)),
        None => text(link, "state"),
    };
    let rtt = match link.get("rtt_ms").and_then(Value::as_f64) {
        Some(rtt) => format!("{rtt:.1} ms"),
        None => "-".to_owned(),
    };
    let node = match link.get("name").and_then(Value::as_str) {
        Some(name) => name.to_owned(),
        None => print::truncate(&text(link, "node"), 16),
    };
    let transport = match link["transport"].as_str() {
        Some(transport) if link["proxied"] == true => format!("{transport} via proxy"),
        transport => transport.unwrap_or("-").to_owned(),
    };
    vec![node, text(link, "member"), state, transport, text(link, "since"), rtt]
}

/// Returns the items of an array field, or an empty slice if the field is absent.
pub(crate) fn list<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// Formats a field with `flat`. An absent or null field becomes `-`.
pub(crate) fn text(value: &Value, field: &str) -> String {
    match value.get(field) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(value) => flat(value),
    }
}

/// Returns `expired` if the record has expired, and its stored status otherwise.
pub(crate) fn effective_status(record: &Value) -> String {
    if record.get("expired") == Some(&Value::Bool(true)) { "expired".to_owned() } else { text(record, "status") }
}

/// Formats a JSON value on one line: strings unquoted, arrays comma-separated, and objects as `name value` pairs.
pub(crate) fn flat(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(flat).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| format!("{name} {}", flat(value))).collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn partial_status_is_formatted() {
        let status = json!({"node": "kyiv-1", "member": "UA", "alerts": 3, "digest": "00ff", "store": {"state": "ok"}});
        let facts = details(&status);
        assert_eq!(facts.first(), Some(&("node", "kyiv-1".to_owned())));
        assert_eq!(facts.last(), Some(&("store", "state ok".to_owned())));
        let link = json!({"node": "ab".repeat(32), "member": "LT", "state": "up", "since": "s", "rtt_ms": 1.25});
        assert_eq!(link_row(&link), ["abababababababa…", "LT", "up", "-", "s", "1.2 ms"]);
    }

    #[test]
    fn drill_description_lists_members() {
        let cut = json!({"members": [], "until": "u", "reason": "r", "by": "admin"});
        assert_eq!(describe_drill(&cut), "drill: cut from all members until u: r (by admin)");
        let cut = json!({"members": ["LT", "PL"], "until": "u", "reason": "r", "by": "admin"});
        assert_eq!(describe_drill(&cut), "drill: cut from LT, PL until u: r (by admin)");
    }

    fn member(reachability: &str, extra: &Value) -> Value {
        let mut member = json!({
            "member": "LT", "reachability": reachability, "since": "2026-11-24T02:30:05.123Z",
            "behind": {"entries": 0, "seconds": 0}, "forks": 0, "strays": 0, "quarantined": 0,
        });
        for (name, value) in extra.as_object().unwrap() {
            member[name] = value.clone();
        }
        member
    }

    #[test]
    fn member_row_shows_reachability_lag_and_forks() {
        let row = |member: &Value| member_row(member).join(" | ");
        assert_eq!(row(&member("linked", &json!({}))), "LT | linked | 2026-11-24 02:30:05 | - | - | - | -");
        let worst = json!({
            "reason": "silent for 3 s", "behind": {"entries": 1200, "seconds": 185, "eta_seconds": 7_500},
            "forks": 1, "strays": 3, "quarantined": 2,
        });
        assert_eq!(
            row(&member("unreachable", &worst)),
            "LT | unreachable (silent for 3 s) | 2026-11-24 02:30:05 | 1200 entries, 3 min 5 s | in 2 h 5 min | \
             1 (3 strays) | 2"
        );
        let never_seen = json!({"since": null});
        assert_eq!(row(&member("unreachable", &never_seen)), "LT | unreachable | - | - | - | - | -");
    }

    #[test]
    fn heading_distinguishes_healthy_starting_and_unhealthy() {
        let members = [member("own", &json!({"member": "UA"})), member("unreachable", &json!({}))];
        let healthy = json!({"name": "kyiv-1", "member": "UA", "members": members, "healthy": true, "issues": []});
        assert_eq!(issues(&healthy), Vec::<String>::new(), "members cut off by a drill are not an issue");
        assert_eq!(heading(&healthy, &[]), "HEALTHY  kyiv-1 of UA: 0 of 1 other members reachable, no problems found");

        let mut starting = healthy.clone();
        (starting["healthy"], starting["state"]) = (json!(false), json!("starting"));
        let text = heading(&starting, &issues(&starting));
        assert_eq!(text, "STARTING  kyiv-1 of UA: not yet linked to any of 1 other members");

        let mut unhealthy = healthy;
        unhealthy["healthy"] = json!(false);
        unhealthy["issues"] = json!([
            {"severity": "critical", "code": "store-read-only", "message": "the disk is full"},
            {"severity": "warning", "code": "link-down", "message": "a link is down", "since": "2026-11-24T02:30:05.123Z"},
        ]);
        let expected = ["the disk is full", "a link is down (since 2026-11-24 02:30:05)"];
        assert_eq!(issues(&unhealthy), expected);
        let text = heading(&unhealthy, &issues(&unhealthy));
        assert_eq!(text, "UNHEALTHY  kyiv-1 of UA: 2 issues; run `vatra doctor` for remedies");
        assert_eq!(issues(&json!({})).len(), 1, "a node that does not report its health must not appear healthy");
    }

    #[test]
    fn issue_is_wrapped_to_100_columns() {
        let lines = issue_lines(&format!("{}\u{1b}[2J end", "word ".repeat(50)));
        assert!(lines.len() > 2 && lines.iter().all(|line| line.chars().count() <= 100), "{lines:?}");
        assert!(lines[0].starts_with("  - word") && lines[1].starts_with("    word"), "{lines:?}");
        assert!(!lines.concat().contains('\u{1b}'), "{lines:?}");
    }

    #[test]
    fn durations_use_at_most_two_units() {
        let all = [59, 60, 3_599, 3_600, 86_399, 86_400, 999_999].map(|seconds| duration(Some(seconds)));
        assert_eq!(all, ["59 s", "1 min 0 s", "59 min 59 s", "1 h 0 min", "23 h 59 min", "1 d 0 h", "11 d 13 h"]);
    }
}
