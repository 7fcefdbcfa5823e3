//! Diagnostic rules for subscriptions, sinks and the rest of the site's state.

use std::time::Duration;

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::{Failure, Finding, NamedSubscription, SinkKind, SinkStatus};
use vatra_config::layout::SITE_STATE_FILE;
use vatra_protocol::WallMs;
use vatra_runtime::caller::Caller;

use super::published::is_same;
use super::{Code, Facts, FindingExt, Findings, finding};
use crate::sink_trust::{UNREADABLE, approval};

/// Time for which the loss of the site's state is a warning, in milliseconds.
const LOSS_WARNING_MS: u64 = 24 * 3_600_000;
/// Time for which it is reported at all, in milliseconds.
const LOSS_NOTE_MS: u64 = 30 * LOSS_WARNING_MS;
/// Time after which an urgent event is late. It leaves half of the 90 seconds of guarantee P11 for Prometheus.
const LATE_AFTER: Duration = Duration::from_secs(45);

/// How long urgent events have been waiting for a sink, a pager or a named subscription.
#[derive(Clone, Debug)]
pub struct DeliveryDelay {
    /// The name of the consumer.
    pub name: String,
    /// The age of the oldest waiting event. It is zero if none waits, or if a sibling reports the delay.
    pub waited: Duration,
    /// Whether the site delivers the events, and no client fetches them.
    pub is_sink: bool,
    /// Whether a client has created the subscription for itself.
    pub is_created_by_client: bool,
    /// Whether the consumer is accepting events at a high rate.
    pub is_busy: bool,
}

impl DeliveryDelay {
    pub(crate) fn is_late(&self) -> bool {
        self.waited >= LATE_AFTER
    }
}

/// How much a finding says about a sink.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Detail {
    /// Only its name and state.
    Public,
    /// Also its receiver, and the reason why it fails.
    Full,
}

/// Adapts the `findings` that were derived from `subscriptions` to what `caller` may know about those consumers.
pub(crate) fn adapt_to_caller(
    findings: &mut [Finding],
    subscriptions: &[NamedSubscription],
    caller: &Caller,
) {
    add_sink_details(findings, subscriptions, caller);
    if !caller.may_read_every_record() {
        conceal_late_consumers(findings);
    }
}

pub(super) fn check_delays(delays: &[DeliveryDelay], findings: &mut Findings) {
    for delay in delays.iter().filter(|it| it.is_late()) {
        let name = &delay.name;
        let seconds = delay.waited.as_secs();
        let kind = if delay.is_sink {
            "sink"
        } else {
            "subscription"
        };
        let message = format!("an urgent event has been waiting for {kind} {name} for {seconds} s");

        let remedy = if delay.is_busy {
            "its consumer works, and gets the newest urgent events first; wait until it has caught up, or narrow its filter"
        } else if delay.is_sink {
            "check with `vatra sink list` that it is running, and that its receiver accepts events quickly"
        } else {
            "check that its client is connected and acknowledges events, or remove it with `vatra subscription remove`"
        };

        // Any subscriber can abandon a subscription, and a large import outruns any receiver. Neither is worth a page.
        let is_expected = delay.is_created_by_client || delay.is_busy;
        let severity = if is_expected { Warning } else { Critical };
        findings.add(finding(severity, Code::DeliveryLate, message, remedy).about(name));
    }
}

/// Removes the names and kinds of late consumers from `findings`. They would reveal that a restricted alert has matched
/// that consumer's filter.
fn conceal_late_consumers(findings: &mut [Finding]) {
    let message = "an urgent event is late for a sink, a pager or a subscription";
    let remedy = "to see which, run `vatra doctor` as an operator who is cleared for TLP:RED";

    for late in findings
        .iter_mut()
        .filter(|it| it.code == Code::DeliveryLate)
    {
        *late = finding(late.severity, Code::DeliveryLate, message, remedy);
    }
}

pub(super) fn check_site_state(facts: &Facts, findings: &mut Findings) {
    let loss = |at: Option<WallMs>, message: &str, remedy: &str| {
        let age_ms = facts.at.0.saturating_sub(at?.0);
        let is_recent = age_ms < LOSS_WARNING_MS;
        let severity = if is_recent { Warning } else { Note };
        (age_ms < LOSS_NOTE_MS)
            .then(|| finding(severity, Code::SiteStateLost, message, remedy).since(at))
    };

    let message = "this site started on an empty disk; unless it is new, any sinks, subscriptions and claims that are no longer listed are gone, and revoked tokens may be valid again";
    let remedy = "run `vatra site apply` with your site file, or else add the missing sinks with `vatra sink add`; review `vatra token list`";
    if let Some(lost) = loss(facts.site_state_lost_at, message, remedy) {
        findings.add(lost);
    }

    let message = "the file site-state of this node was deleted or moved away; token revocations, quarantines and changes to sinks that were only in it have ended";
    let remedy = "compare `vatra token list`, `vatra quarantine list` and `vatra sink list` with the audit log, and repeat what is missing";
    if let Some(lost) = loss(facts.ledger_lost_at, message, remedy) {
        findings.add(lost.about(SITE_STATE_FILE));
    }
}

/// Adds findings that anybody may read, because they also become attention items and pages.
pub(super) fn check(subscriptions: &[NamedSubscription], findings: &mut Findings) {
    for subscription in subscriptions {
        let name = &subscription.name;
        if let Some(stopped) = stopped_finding(subscription, Detail::Public) {
            findings.add(stopped);
        }

        if subscription.incomplete {
            let message = format!(
                "subscription {name} is consumed on this node, which cannot decrypt sealed alerts"
            );
            let remedy = "connect its client to a node that has the sealing key; the sealed events are kept for it";
            findings.add(finding(Note, Code::SubscriptionIncomplete, message, remedy).about(name));
        }

        if let Some(incomplete) = dead_letters_finding(subscription, Detail::Public) {
            findings.add(incomplete);
        }
    }
}

/// Adds receivers and reasons to the `findings` about those of `subscriptions` that `caller` may inspect.
fn add_sink_details(
    findings: &mut [Finding],
    subscriptions: &[NamedSubscription],
    caller: &Caller,
) {
    for subscription in subscriptions {
        let sink = subscription.sink.as_ref();
        if !sink.is_some_and(|sink| caller.may_inspect_sink(sink.tlp)) {
            continue;
        }

        let stopped = stopped_finding(subscription, Detail::Full);
        let incomplete = dead_letters_finding(subscription, Detail::Full);
        for full in stopped.into_iter().chain(incomplete) {
            if let Some(public) = findings.iter_mut().find(|it| is_same(it, &full)) {
                *public = full;
            }
        }
    }
}

/// Reports the records and mailboxes that a working sink leaves out.
fn dead_letters_finding(subscription: &NamedSubscription, detail: Detail) -> Option<Finding> {
    let name = &subscription.name;
    let sink = subscription.sink.as_ref()?;
    if subscription.paused.is_some() {
        return None;
    }

    let dropped = sink.dropped.as_ref().map(|failure| match detail {
        Detail::Public => format!("sink {name} has dropped mail for a recipient"),
        Detail::Full => format!("sink {name} has {}", failure.reason),
    });
    if sink.dead_letters.is_empty() {
        let remedy = "the other recipients have the mail; repair the mailbox, or remove it with `vatra sink add --replace`";
        return Some(finding(Warning, Code::DeadLetters, dropped?, remedy).about(name));
    }

    let count = sink.dead_letters.len();
    let mut message = format!("the receiver of sink {name} has rejected {count} records");
    if let Some(dropped) = dropped {
        message = format!("{message}, and {dropped}");
    }
    let remedy = "see the reasons with `vatra sink list`, fix the cause, and run";
    Some(resumable_warning(name, Code::DeadLetters, message, remedy))
}

fn stopped_finding(subscription: &NamedSubscription, detail: Detail) -> Option<Finding> {
    let mut stopped = match (&subscription.paused, &subscription.sink) {
        // This has its own finding, and cannot be resumed.
        (Some(reason), _) if reason == UNREADABLE => return None,
        (Some(reason), _) => paused_finding(subscription, reason, detail),
        (None, Some(sink)) => failing_finding(&subscription.name, sink, detail)?,
        (None, None) => return None,
    };

    // Nothing else wakes anybody while a pager is stopped.
    if subscription.sink.as_ref().is_some_and(|sink| sink.pager) {
        stopped.code = Code::PagerStopped;
        stopped.severity = Critical;
    }
    Some(stopped)
}

fn paused_finding(subscription: &NamedSubscription, reason: &str, detail: Detail) -> Finding {
    let name = &subscription.name;
    match &subscription.sink {
        Some(sink) if sink.needs_approval => {
            let message = match detail {
                Detail::Public => format!("sink {name} is paused: {reason}"),
                Detail::Full => format!(
                    "sink {name}, which delivers TLP:{} to {}, is paused: {reason}",
                    sink.tlp.as_str().to_uppercase(),
                    sink.receiver
                ),
            };
            let remedy = approval::sink_remedy(name, reason);
            finding(Warning, Code::SinkNeedsApproval, message, remedy).about(name)
        }
        Some(_) => {
            let message = format!("sink {name} is paused: {reason}");
            resumable_warning(name, Code::Paused, message, "remove it, or resume it with")
        }
        None => {
            let message = format!("subscription {name} is paused: {reason}");
            let remedy = format!("remove it, or resume it with `vatra subscription resume {name}`");
            finding(Warning, Code::Paused, message, remedy).about(name)
        }
    }
}

fn failing_finding(name: &str, sink: &SinkStatus, detail: Detail) -> Option<Finding> {
    let Failure { reason, since, .. } = sink.failing.as_ref()?;
    let message = if detail == Detail::Public {
        format!("sink {name} cannot deliver; an operator with its clearance can see the reason")
    } else if !sink.undeliverable {
        format!("sink {name} cannot deliver to {}: {reason}", sink.receiver)
    } else if sink.audit {
        format!("this node cannot forward its audit log to sink {name}: {reason}")
    } else {
        format!("no reachable node can deliver sink {name}; on this node, {reason}")
    };

    if !sink.undeliverable {
        let remedy = if sink.kind == SinkKind::Email {
            "fix the relay or the mailbox; mail waits unless it is reported as dropped. To retry immediately, run"
        } else {
            "fix the receiver; no events are lost. To retry immediately, run"
        };
        let warning = resumable_warning(name, Code::SinkFailing, message, remedy);
        return Some(warning.since(Some(*since)));
    }

    let remedy = "start a node that can deliver it, correct the cause, or add the sink again with `vatra sink add \
         --replace`; no events are lost";
    Some(finding(Warning, Code::SinkUndeliverable, message, remedy).about(name))
}

/// Creates a warning about the sink `name`, whose remedy ends with the command that resumes it.
fn resumable_warning(name: &str, code: Code, message: String, remedy: &str) -> Finding {
    let remedy = format!("{remedy} `vatra sink resume {name}`");
    finding(Warning, code, message, remedy).about(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_is_critical_unless_a_client_or_a_flood_is_the_cause() {
        for (seconds, is_created_by_client, is_busy, expected) in [
            (44, false, false, None),
            (45, false, false, Some(Critical)),
            (45, true, false, Some(Warning)),
            (45, false, true, Some(Warning)),
        ] {
            let delay = DeliveryDelay {
                name: "siem".to_owned(),
                waited: Duration::from_secs(seconds),
                is_sink: false,
                is_created_by_client,
                is_busy,
            };

            let mut findings = Findings::default();
            check_delays(&[delay], &mut findings);
            assert_eq!(findings.0.first().map(|it| it.severity), expected);
        }
    }
}
