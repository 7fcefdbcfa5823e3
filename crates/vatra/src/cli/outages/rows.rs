//! The rows of an outage report in words, which the terminal, the handover and the HTML page share.

use std::collections::BTreeMap;

use vatra_api_types::{AlertDirection, Availability, LateAlert, Outage, OutageReport, OutageScope};
use vatra_protocol::WallMs;
use vatra_protocol::text::duration;

use super::gaps;
use crate::cli::alert::short_minutes;
use crate::cli::tlp::labelled;

/// Length of a period beyond which its times include the year, in milliseconds.
const SHORT_PERIOD_MS: u64 = 180 * 86_400_000;

pub(in crate::cli) struct AvailabilityRow {
    pub(in crate::cli) who: String,
    pub(in crate::cli) available: String,
    pub(in crate::cli) unplanned: String,
    pub(in crate::cli) planned: String,
    pub(in crate::cli) unknown: String,
}

/// One outage, or those of several members that are one event.
pub(in crate::cli) struct OutageRow {
    pub(in crate::cli) from: String,
    pub(in crate::cli) duration: String,
    pub(in crate::cli) who: String,
    pub(in crate::cli) cause: String,
}

/// One late alert, with the members to which it was late.
pub(in crate::cli) struct LateRow {
    pub(in crate::cli) alert: String,
    pub(in crate::cli) published: String,
    pub(in crate::cli) way: String,
    pub(in crate::cli) delay: String,
}

impl AvailabilityRow {
    pub(super) fn of(availability: &Availability) -> AvailabilityRow {
        let or_dash = |ms| if ms == 0 { "-".to_owned() } else { span(ms) };
        AvailabilityRow {
            who: subject(availability.scope, &availability.name),
            available: percentage(availability),
            unplanned: or_dash(availability.unplanned_ms),
            planned: or_dash(availability.planned_ms),
            unknown: or_dash(availability.unknown_ms),
        }
    }
}

pub(in crate::cli) fn outages_heading(count: usize) -> String {
    match count {
        0 => "Outages: none recorded".to_owned(),
        count => format!("Outages: {count}"),
    }
}

pub(in crate::cli) fn outage_rows(report: &OutageReport) -> Vec<OutageRow> {
    let mut groups = BTreeMap::<u32, Vec<&Outage>>::new();
    for outage in &report.outages {
        groups.entry(outage.group).or_default().push(outage);
    }

    groups.values().map(|it| outage_row(report, it)).collect()
}

fn outage_row(report: &OutageReport, outages: &[&Outage]) -> OutageRow {
    let first = outages[0];
    let until = outages
        .iter()
        .map(|it| it.until)
        .fold(first.until, WallMs::max);

    let mut length = span(until.0.saturating_sub(first.from.0));
    if first.from == report.since {
        length.insert_str(0, "at least ");
    }
    if until == report.until {
        length.push_str(", not ended");
    }

    let mut cause = cause_of(first);
    if let ([_], Some(reason)) = (outages, &first.reason) {
        // The reason can have another member's words, which must not start a line.
        cause = format!(
            "{cause}: {}",
            Vec::from_iter(reason.split_whitespace()).join(" ")
        );
    }

    OutageRow {
        from: time_in(report, first.from),
        duration: length,
        who: members_in(report, outages.iter().map(|it| subject(it.scope, &it.name))),
        cause,
    }
}

pub(in crate::cli) fn late_rows(report: &OutageReport) -> Vec<LateRow> {
    // The members that have an alert, and those that still lack it, get one row each.
    let mut groups = BTreeMap::<_, Vec<&LateAlert>>::new();
    for alert in &report.late_alerts {
        let key = (alert.published_at, alert.id, alert.delivered_at.is_none());
        groups.entry(key).or_default().push(alert);
    }

    groups.values().map(|it| late_row(report, it)).collect()
}

fn late_row(report: &OutageReport, alerts: &[&LateAlert]) -> LateRow {
    let first = alerts[0];
    let members = members_in(report, alerts.iter().map(|it| it.member.to_string()));
    let longest = span(alerts.iter().map(|it| it.delay_ms).fold(0, u64::max));

    let (way, mut delay) = match (first.direction, first.delivered_at) {
        (AlertDirection::Incoming, _) => ("from", longest),
        (AlertDirection::Outgoing, Some(_)) => ("to", format!("at most {longest}")),
        (AlertDirection::Outgoing, None) => ("to", format!("not confirmed after {longest}")),
    };
    if alerts.iter().any(|it| it.doubtful) {
        delay.push_str(" (a clock was suspect)");
    }

    LateRow {
        alert: labelled(first.tlp, &first.code),
        published: time_in(report, first.published_at),
        way: format!("{way} {members}"),
        delay,
    }
}

/// Returns a sentence for each thing that the report lacks.
pub(in crate::cli) fn caveats(report: &OutageReport) -> Vec<String> {
    let mut caveats = Vec::new();
    if !report.silent_nodes.is_empty() {
        caveats.push(format!(
            "No answer from {}. Outages and late alerts may be missing or overstated.",
            report.silent_nodes.join(", ")
        ));
    }
    caveats.extend(gaps::describe(report));
    if report.truncated {
        caveats
            .push("The oldest rows are omitted. Choose a shorter period to see them.".to_owned());
    }
    if !report.unsaved_nodes.is_empty() {
        caveats.push(format!(
            "The record cannot be saved at {}. A restart loses its latest part; run `vatra doctor` there.",
            report.unsaved_nodes.join(", ")
        ));
    }

    caveats
}

pub(super) fn cause_of(outage: &Outage) -> String {
    let plan = if outage.planned { " (planned)" } else { "" };
    format!("{}{plan}", outage.cause.description())
}

/// Formats a duration, rounded up to a second, without a second unit that is zero.
pub(super) fn span(ms: u64) -> String {
    let text = duration(ms.div_ceil(1_000));
    match text.split_once(" 0 ") {
        Some((first_unit, _)) => first_unit.to_owned(),
        None => text,
    }
}

/// Formats a time in UTC to the minute.
pub(super) fn minutes(at: WallMs) -> String {
    format!("{at:.16}").replace('T', " ")
}

fn time_in(report: &OutageReport, at: WallMs) -> String {
    if report.until.0.saturating_sub(report.since.0.min(at.0)) > SHORT_PERIOD_MS {
        minutes(at)
    } else {
        short_minutes(at)
    }
}

fn subject(scope: OutageScope, name: &str) -> String {
    match scope {
        OutageScope::Site => format!("{name} (site)"),
        OutageScope::Node | OutageScope::Member => name.to_owned(),
    }
}

fn members_in(report: &OutageReport, names: impl Iterator<Item = String>) -> String {
    let mut names = Vec::from_iter(names);
    let members = report
        .availability
        .iter()
        .filter(|it| it.scope == OutageScope::Member);
    if names.len() > 1 && names.len() == members.count() {
        return "all members".to_owned();
    }

    names.sort();
    names.join(", ")
}

/// Rounds down, so that only a period without an unplanned outage has 100%.
fn percentage(availability: &Availability) -> String {
    let available = u128::from(availability.available_ms);
    let judged = available + u128::from(availability.unplanned_ms);
    match (available * 10_000).checked_div(judged) {
        Some(10_000) => "100%".to_owned(),
        Some(share) => format!("{}.{:02}%", share / 100, share % 100),
        None => "-".to_owned(),
    }
}

#[cfg(test)]
pub(in crate::cli) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the report of a day with an outage of LT, a crash, and an isolation that has not ended.
    pub(in crate::cli) fn example() -> OutageReport {
        let at = |time: &str| format!("2026-12-03T{time}:00Z");
        let availability = |scope: &str, name: &str, unplanned_ms: u64| {
            json!({
                "scope": scope, "name": name, "ratio": null, "available_ms": 86_400_000 - unplanned_ms,
                "unplanned_ms": unplanned_ms, "planned_ms": 0, "unknown_ms": 0, "unknown": [],
            })
        };
        let late = |id: &str, direction: &str, member: &str, delivered_at: Value, minutes: u64| {
            json!({
                "id": id.repeat(16), "code": id, "tlp": "amber", "severity": "severe", "direction": direction, "member": member,
                "published_at": at("02:23"), "delivered_at": delivered_at, "delay_ms": minutes * 60_000, "doubtful": false,
            })
        };

        let report = json!({
            "tlp": "amber", "member": "UA", "site": "kyiv", "since": at("00:00"), "until": at("23:00"),
            "complete_since": at("00:00"), "silent_nodes": [], "unsaved_nodes": ["kyiv-2"], "truncated": false,
            "availability": [availability("site", "kyiv", 1), availability("member", "LT", 0), availability("member", "PL", 0)],
            "outages": [
                {"scope": "site", "name": "kyiv", "from": at("00:00"), "until": at("00:04"), "cause": "crashed", "planned": false, "group": 1},
                {"scope": "member", "name": "LT", "from": at("02:10"), "until": at("08:14"), "cause": "no_contact", "planned": false,
                    "reason": "<b>silent\n", "group": 2},
                {"scope": "member", "name": "PL", "from": at("22:00"), "until": at("23:00"), "cause": "drill", "planned": true, "group": 3},
                {"scope": "member", "name": "LT", "from": at("22:00"), "until": at("23:00"), "cause": "drill", "planned": true, "group": 3},
            ],
            "late_alerts": [
                late("aa", "incoming", "LT", json!(at("08:14")), 351),
                late("bb", "outgoing", "LT", json!(at("08:14")), 2),
                late("bb", "outgoing", "PL", json!(at("08:14")), 182),
                late("cc", "outgoing", "PL", Value::Null, 60),
            ],
        });
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn one_event_is_one_row() {
        let report = example();
        let outages = outage_rows(&report).into_iter();
        assert_eq!(
            Vec::from_iter(outages.map(|it| [it.duration, it.who, it.cause].join(" | "))),
            [
                "at least 4 min | kyiv (site) | stopped without a shutdown",
                "6 h 4 min | LT | no contact: <b>silent",
                "1 h, not ended | all members | drill (planned)",
            ]
        );

        let late = late_rows(&report).into_iter();
        assert_eq!(
            Vec::from_iter(late.map(|it| [it.alert, it.way, it.delay].join(" | "))),
            [
                "[AMBER] aa | from LT | 5 h 51 min",
                "[AMBER] bb | to all members | at most 3 h 2 min",
                "[AMBER] cc | to PL | not confirmed after 1 h",
            ]
        );
    }

    #[test]
    fn shortest_outage_is_not_rounded_away() {
        let rows = example().availability;
        assert_eq!(percentage(&rows[0]), "99.99%");
        assert_eq!(percentage(&rows[1]), "100%");
        assert_eq!(AvailabilityRow::of(&rows[0]).unplanned, "1 s");
    }
}
