//! Diagnostic rules for paused subscriptions and failing sinks.

use vatra_api::{IssueSeverity, NamedSubscription};

use super::{FindingExt, Findings, finding};

pub(super) fn check(subscriptions: &[NamedSubscription], findings: &mut Findings) {
    for NamedSubscription { name, sink, paused, .. } in subscriptions {
        let warning = |code, message: String, remedy: &str| {
            finding(IssueSeverity::Warning, code, message, format!("{remedy} `vatra subscription resume {name}`"))
                .about(name)
        };
        if let Some(reason) = paused {
            findings.add(warning(
                "paused",
                format!("subscription {name} is paused: {reason}"),
                "remove it, or resume it with",
            ));
        }
        let Some(sink) = sink.as_ref().filter(|_| paused.is_none()) else { continue };
        if let Some(failure) = &sink.failing {
            let message = format!("sink {name} cannot deliver to {}: {}", sink.receiver, failure.reason);
            findings.add(
                warning("sink-failing", message, "fix the receiver; no events are lost. To retry immediately, run")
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
