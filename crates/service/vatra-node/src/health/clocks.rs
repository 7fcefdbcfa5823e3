//! Diagnostic rules for the clocks of this node and of its peers.

use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_config::is_sibling;
use vatra_protocol::NodeKey;
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_replica::{CLOCK_GRACE_MS, ClockDoubt, ClockVerdict, Now};

use super::{Code, Facts, FindingExt, Findings, finding};

/// The state of this node's clock while it is suspect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SuspectClock {
    pub doubt: ClockDoubt,
    pub duration_ms: u64,
    /// The clock minus the time that the node trusts, in milliseconds.
    pub ahead_ms: i64,
}

impl SuspectClock {
    pub(crate) fn of(verdict: ClockVerdict, now: Now) -> Option<SuspectClock> {
        let trusted = verdict.trusted_time(now);
        Some(SuspectClock {
            doubt: verdict.doubt?,
            duration_ms: now.mono.since(verdict.since),
            ahead_ms: now.wall.0.wrapping_sub(trusted.0).cast_signed(),
        })
    }
}

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    match facts.suspect_clock {
        Some(clock) if clock.duration_ms >= CLOCK_GRACE_MS => report_own(clock, findings),
        // A member may yet confirm the time. Until then, a difference says nothing about the clock of a peer.
        Some(_) => {}
        None => check_peers(facts, findings),
    }
}

fn report_own(clock: SuspectClock, findings: &mut Findings) {
    let difference = describe(clock.ahead_ms);
    let (cause, remedy) = match clock.doubt {
        ClockDoubt::Outvoted => (
            format!("disagrees with most other members, and is {difference} their median"),
            "correct the clock and enable NTP; the node needs no restart",
        ),
        ClockDoubt::Unconfirmed => (
            format!("is {difference} the time that it last trusted, and no member confirms it"),
            "correct the clock and enable NTP; if the clock is right, restore a link to another member or restart the node",
        ),
    };

    let message = format!(
        "this node's clock {cause}; its records have wrong times, and alerts expire by the earlier of the two times"
    );
    findings.add(finding(Critical, Code::Clock, message, remedy));
}

fn check_peers(facts: &Facts, findings: &mut Findings) {
    for member in &facts.members {
        for node in &member.nodes {
            let ahead_ms = node.clock_ahead_ms.unwrap_or(0);
            if ahead_ms.unsigned_abs() <= CLOCK_SKEW_FLAG_MS {
                continue;
            }

            let name = format!("{}/{}", member.member, node.name);
            let message = format!("the clock of {name} is {} this node's", describe(ahead_ms));
            let remedy = "check NTP on both nodes; entries are still accepted";

            // Whichever of two siblings is wrong, their desk must know, and a suspect node gives up the pager.
            let warning = if is_of_own_site(facts, node.node) {
                finding(Warning, Code::Clock, message, remedy).about(&node.name)
            } else {
                finding(Warning, Code::PeerClock, message, remedy).about(name)
            };
            findings.add(warning);
        }
    }
}

fn is_of_own_site(facts: &Facts, node: NodeKey) -> bool {
    let Some(own) = facts.certificates.first() else {
        return false;
    };

    let mut others = facts.received_certificates.iter();
    others.any(|other| other.key == node && is_sibling(own, other))
}

fn describe(ahead_ms: i64) -> String {
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!("{} s {direction}", ahead_ms.unsigned_abs() / 1000)
}
