//! Diagnostic rules for subscriptions, sinks and the rest of the site's state.

use vatra_api_types::{IssueSeverity, NamedSubscription};

use super::{Facts, FindingExt, Findings, finding};

/// Time for which the loss of the site's state is a warning, in milliseconds.
const LOSS_WARNING_MS: u64 = 24 * 3_600_000;
/// Time for which it is reported at all, in milliseconds.
const LOSS_NOTE_MS: u64 = 30 * LOSS_WARNING_MS;

pub(super) fn check_site_state(facts: &Facts, findings: &mut Findings) {
    if let Some(at) = facts
        .site_state_lost_at
        .filter(|at| facts.at.0.saturating_sub(at.0) < LOSS_NOTE_MS)
    {
        let is_recent = facts.at.0.saturating_sub(at.0) < LOSS_WARNING_MS;
        let severity = if is_recent {
            IssueSeverity::Warning
        } else {
            IssueSeverity::Note
        };
        let message = "this site lost its state with a disk; any sinks, subscriptions and claims that are no longer listed are gone, and revoked tokens may be valid again";
        let remedy = "compare `vatra sink list` with your records, and add the missing sinks with `vatra sink add`; review `vatra token list`";
        findings.add(finding(severity, "site-state-lost", message, remedy).since(Some(at)));
    }
    if facts.defers_serials && !facts.is_in_grace_period() {
        let message = "this site does not know its last serial number, so new alerts are published without one";
        let remedy =
            "connect the node to another member; the alerts are numbered once it has caught up";
        findings.add(finding(
            IssueSeverity::Note,
            "serials-deferred",
            message,
            remedy,
        ));
    }
}

pub(super) fn check(subscriptions: &[NamedSubscription], findings: &mut Findings) {
    let mut audit_sinks = subscriptions
        .iter()
        .filter_map(|item| item.sink.as_ref())
        .filter(|sink| sink.audit)
        .peekable();
    if audit_sinks.peek().is_some()
        && audit_sinks.all(|sink| sink.undeliverable && sink.failing.is_none())
    {
        let message = "other nodes of this site forward their audit logs, but this node cannot use their sinks";
        let remedy = "add a sink on this node with `vatra sink add --audit`";
        findings.add(finding(
            IssueSeverity::Note,
            "audit-not-forwarded",
            message,
            remedy,
        ));
    }
    for NamedSubscription {
        name,
        sink,
        paused,
        incomplete,
        ..
    } in subscriptions
    {
        let warning = |code, message: String, remedy: &str| {
            finding(
                IssueSeverity::Warning,
                code,
                message,
                format!("{remedy} `vatra subscription resume {name}`"),
            )
            .about(name)
        };
        if let (Some(reason), Some(sink)) =
            (paused, sink.as_ref().filter(|sink| sink.needs_approval))
        {
            let message = format!(
                "sink {name}, which delivers TLP:{} to {}, is paused: {reason}",
                sink.tlp.as_str().to_uppercase(),
                sink.receiver
            );
            let remedy = format!(
                "if you do not recognise it, run `vatra sink remove {name}`; otherwise approve it as an administrator with"
            );
            findings.add(warning("sink-needs-approval", message, &remedy));
        } else if let Some(reason) = paused {
            findings.add(warning(
                "paused",
                format!("subscription {name} is paused: {reason}"),
                "remove it, or resume it with",
            ));
        }
        if *incomplete {
            let message = format!(
                "subscription {name} is consumed on this node, which cannot decrypt sealed alerts"
            );
            let remedy = "connect its client to a node that has the sealing key; the sealed events are kept for it";
            findings.add(
                finding(
                    IssueSeverity::Note,
                    "subscription-incomplete",
                    message,
                    remedy,
                )
                .about(name),
            );
        }
        let Some(sink) = sink.as_ref().filter(|_| paused.is_none()) else {
            continue;
        };
        if let Some(failure) = sink.failing.as_ref().filter(|_| sink.undeliverable) {
            let message = match sink.audit {
                true => format!(
                    "this node cannot forward its audit log to sink {name}: {}",
                    failure.reason
                ),
                false => format!(
                    "no reachable node can deliver sink {name}; on this node, {}",
                    failure.reason
                ),
            };
            let remedy = "start a node that can deliver it, correct the cause, or add the sink again with `vatra sink add \
                 --replace`; no events are lost";
            findings.add(
                finding(
                    IssueSeverity::Warning,
                    "sink-undeliverable",
                    message,
                    remedy,
                )
                .about(name),
            );
        } else if let Some(failure) = &sink.failing {
            let message = format!(
                "sink {name} cannot deliver to {}: {}",
                sink.receiver, failure.reason
            );
            findings.add(
                warning(
                    "sink-failing",
                    message,
                    "fix the receiver; no events are lost. To retry immediately, run",
                )
                .since(Some(failure.since)),
            );
        }
        if let count @ 1.. = sink.dead_letters.len() {
            let message = format!("the receiver of sink {name} has rejected {count} records");
            findings.add(warning(
                "dead-letters",
                message,
                "see the reasons with `vatra sink list`, fix the cause, and run",
            ));
        }
    }
}
