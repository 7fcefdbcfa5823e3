//! Sinks and subscriptions that do not get their alerts.

use vatra_api::{Gravity, NamedSubscription};

use super::{FindingDetail, Findings, finding};

pub(super) fn judge(subscriptions: &[NamedSubscription], found: &mut Findings) {
    for NamedSubscription { name, sink, paused, .. } in subscriptions {
        let warning = |code, what: String, remedy: &str| {
            finding(Gravity::Warning, code, what, format!("{remedy} `vatra subscription resume {name}`")).about(name)
        };
        if let Some(why) = paused {
            found.add(warning("paused", format!("the subscription {name} is paused: {why}"), "remove it, or run"));
        }
        let Some(sink) = sink.as_ref().filter(|_| paused.is_none()) else { continue };
        if let Some(failure) = &sink.failing {
            let what = format!("the sink {name} cannot deliver to {}: {}", sink.receiver, failure.reason);
            found.add(
                warning("sink-failing", what, "mend the receiver; nothing is lost. To try at once, run")
                    .since(Some(failure.since)),
            );
        }
        if let count @ 1.. = sink.dead_letters.len() {
            let what = format!("the receiver of the sink {name} has refused {count} records");
            found.add(warning("dead-letters", what, "see why with `vatra sink list`, mend that, and run"));
        }
    }
}
