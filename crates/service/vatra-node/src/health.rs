//! Node diagnostics (`vatra doctor`) and metrics.
//!
//! The rules are separate from data collection. A running node collects its own facts (`admin::doctor`), and the
//! facts of a stopped node are read from its directory (`stopped`). The same rules evaluate both.
//!
//! Each finding has a message that states the problem and a remedy. The remedy is either an existing command or
//! something that an operator can check.

mod alarms;
mod audit;
mod blocklists;
mod capacity;
mod clocks;
mod configuration;
pub(crate) mod deletions;
mod facts;
mod limits;
mod local;
mod maintenance;
mod network;
mod peers;
mod published;
mod quota;
mod records;
mod recovery;
mod roster;
mod sealing;
mod sinks;
mod site_file;
mod sources;
mod stopped;
mod stored;
mod tokens;

use vatra_api_types::IssueSeverity::{Note, Warning};
use vatra_api_types::{
    Diagnosis, Finding, FindingCode as Code, IssueSeverity, QuarantinedOrigin, Reachability,
    RunState,
};
use vatra_projection::incarnations::IncarnationInfo;
use vatra_protocol::WallMs;

pub(crate) use self::alarms::{AlarmSenders, Backoffs, Notification};
pub(crate) use self::blocklists::with_budgets;
pub use self::capacity::Shortage;
pub(crate) use self::clocks::SuspectClock;
pub use self::configuration::exposed_root_keys;
pub(crate) use self::configuration::review;
pub(crate) use self::facts::{
    ApiCertificate, CertificateUser, Facts, NodePaths, SharedKey, StoreFacts, TlsCertificate,
    TrafficCounters, old_copies,
};
pub(crate) use self::limits::LimitUsage;
pub(crate) use self::network::{ISOLATED_AFTER_MS, NetworkFacts};
pub(crate) use self::published::{NodeHealth, failed_check, prevents_storing};
pub(crate) use self::quota::QuotaFacts;
pub(crate) use self::roster::RosterContact;
pub(crate) use self::sealing::SealingFacts;
pub use self::sinks::DeliveryDelay;
pub(crate) use self::sinks::adapt_to_caller;
pub use self::stopped::diagnose_offline;
pub(crate) use self::stored::{UnreadableState, unreadable_files};
pub(crate) use self::tokens::{ListedToken, TokenFacts};

/// Maximum number of findings in a diagnosis. A large outage produces more, but they are repetitive.
const FINDINGS_MAX: usize = 200;

/// Grace period after startup, in milliseconds, during which a node may still be connecting to peers and learning which
/// entries it is missing.
const STARTUP_GRACE_MS: u64 = 15_000;

/// Evaluates all rules against `facts`.
pub(crate) fn diagnose(facts: &Facts) -> Diagnosis {
    let mut findings = Findings::default();
    local::check(facts, &mut findings);
    findings.0.extend(facts.configuration.iter().cloned());
    deletions::check(&facts.store.deletions, facts.member, &mut findings);
    network::check(facts, &mut findings);
    peers::check(facts, &mut findings);
    maintenance::check(facts, &mut findings);
    clocks::check(facts, &mut findings);
    quota::check(&facts.quota, facts.member, &mut findings);

    limits::check(&facts.limits, &mut findings);
    records::check(facts, &mut findings);
    recovery::check(facts, &mut findings);
    roster::check(facts, &mut findings);
    sealing::check(&facts.sealing, &mut findings);
    sinks::check(&facts.subscriptions, &mut findings);
    sinks::check_delays(&facts.delays, &mut findings);
    sinks::check_site_state(facts, &mut findings);
    site_file::check(facts, &mut findings);
    stored::check(&facts.unreadable, &mut findings);
    sources::check(&facts.sources, facts.at, &mut findings);
    sources::check_limits(facts, &mut findings);
    alarms::check(&facts.alarm_senders, facts.at, &mut findings);
    tokens::check(facts, &mut findings);
    capacity::check(&facts.tokens.shortages, &mut findings);

    peers::check_site_quorum(facts, &mut findings);

    if let Some(problem) = &facts.search_problem {
        let message = format!(
            "searches may miss alerts, because the search index cannot be updated: {problem}"
        );
        let remedy = "check the free space and permissions of the node directory; the index is rebuilt automatically";
        findings.add(finding(Warning, Code::SearchIndex, message, remedy));
    }

    for QuarantinedOrigin {
        origin, since, by, ..
    } in &facts.quarantined_origins
    {
        let message = format!(
            "{by} has quarantined {origin}; its changes are withheld from this site's users, and digests are not compared"
        );
        let remedy = format!(
            "once it can be trusted again, or a revocation has retracted its false changes, run `vatra quarantine release {origin}`"
        );
        let warning = finding(Warning, Code::OriginQuarantined, message, remedy);
        findings.add(warning.about(origin).since(Some(*since)));
    }

    let mut diagnosis = Diagnosis::new(
        facts.node,
        facts.name.clone(),
        facts.member,
        facts.at,
        run_state(facts),
        findings.0,
    );
    let surplus = diagnosis.findings.len().saturating_sub(FINDINGS_MAX);
    if surplus > 0 {
        diagnosis.findings.truncate(FINDINGS_MAX);
        let message = format!("{surplus} more findings of the lowest severity were omitted");
        diagnosis.findings.push(finding(
            Note,
            Code::More,
            message,
            "resolve the findings above first",
        ));
    }

    diagnosis
}

/// Returns whether the node is stopped, running, or still starting. A node is starting while it is within the grace
/// period, has no link, and expects one.
fn run_state(facts: &Facts) -> RunState {
    if facts.running_since.is_none() {
        return RunState::Stopped;
    }

    let expected = facts
        .members
        .iter()
        .filter(|member| member.reachability != Reachability::Own && !facts.cuts_off(member));
    let mut nodes = facts.members.iter().flat_map(|member| &member.nodes);
    let is_alone = !nodes.any(|node| node.reachability == Reachability::Linked);
    if facts.is_in_grace_period() && is_alone && expected.count() > 0 {
        RunState::Starting
    } else {
        RunState::Running
    }
}

/// The findings collected so far.
#[derive(Debug, Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, finding: Finding) {
        self.0.push(finding);
    }
}

/// Creates a finding without a subject or start time.
fn finding(
    severity: IssueSeverity,
    code: Code,
    message: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding {
        severity,
        code,
        subject: None,
        message: message.into(),
        remedy: remedy.into(),
        since: None,
        records: Vec::new(),
    }
}

/// Builder methods for the optional fields of a finding.
trait FindingExt {
    fn about(self, subject: impl ToString) -> Self;
    fn since(self, since: Option<WallMs>) -> Self;
}

impl FindingExt for Finding {
    fn about(mut self, subject: impl ToString) -> Finding {
        self.subject = Some(subject.to_string());
        self
    }

    fn since(mut self, since: Option<WallMs>) -> Finding {
        self.since = since;
        self
    }
}

#[cfg(test)]
mod tests;
