//! What is wrong with a node and what to do: the rules, apart from how the facts are come by.
//!
//! A running node gathers its facts itself (`service::doctor`), a stopped one's are read from its directory
//! (`stopped`); the same rules then judge both. Every finding is one sentence of what is and one of what to do,
//! and what to do is a command that exists or a thing that a person can check.

pub mod disk_wait;
mod facts;
mod local;
pub mod mesh_metrics;
pub mod metrics;
mod peers;
mod roster;
mod sealing;
mod sinks;
mod stopped;

pub(crate) use self::facts::{
    ApiCertificate, Facts, NodePaths, RevokedEntries, SharedKey, StoreFacts, Traffic, old_copies, space_of,
};
pub(crate) use self::roster::RosterContact;
pub(crate) use self::sealing::SealingFacts;
pub use self::stopped::{RUNNING, SILENT, examine};

use vatra_api::{Diagnosis, Finding, Gravity, RunState, Standing};
use vatra_model::WallMs;

use vatra_projection::incarnations::IncarnationNote;

/// Findings that are told; a federation in great trouble has more, which say the same.
const FINDINGS_MAX: usize = 200;

/// A node that started less than this ago may still be finding its peers, and they may still be telling it what its
/// store lacks, in milliseconds.
const SETTLING_MS: u64 = 15_000;

/// Judges a node by its facts.
pub(crate) fn diagnose(facts: &Facts) -> Diagnosis {
    let mut found = Findings::default();
    local::judge(facts, &mut found);
    peers::judge(facts, &mut found);
    roster::judge(facts, &mut found);
    sealing::judge(&facts.sealing, &mut found);
    sinks::judge(&facts.subscriptions, &mut found);
    if facts.lacks_site_quorum && !facts.is_settling() {
        let what = "this node reaches no majority of its site: alerts and streams go on, but claims are refused";
        let remedy = "start the site's other nodes; revoke one that is gone for good with `vatra node revoke`";
        found.add(finding(Gravity::Warning, "site-quorum", what, remedy));
    }
    let mut diagnosis = Diagnosis::new(facts.who.clone(), facts.at, run_state(facts), found.0);
    let surplus = diagnosis.findings.len().saturating_sub(FINDINGS_MAX);
    if surplus > 0 {
        diagnosis.findings.truncate(FINDINGS_MAX);
        let what = format!("{surplus} more findings of the least gravity are left out");
        diagnosis.findings.push(finding(Gravity::Note, "more", what, "settle those above first"));
    }
    diagnosis
}

/// Whether the node runs, and has had time to link with those that it is not cut off from on purpose.
fn run_state(facts: &Facts) -> RunState {
    if facts.running_since.is_none() {
        return RunState::Stopped;
    }
    let awaited = facts.members.iter().filter(|member| member.standing != Standing::Own && !facts.cuts_off(member));
    let mut nodes = facts.members.iter().flat_map(|member| &member.nodes);
    let is_alone = !nodes.any(|node| node.standing == Standing::Linked);
    if facts.is_settling() && is_alone && awaited.count() > 0 { RunState::Starting } else { RunState::Running }
}

/// What the rules found so far.
#[derive(Debug, Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, finding: Finding) {
        self.0.push(finding);
    }
}

/// A finding about the node itself.
fn finding(severity: Gravity, code: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding {
        severity,
        code,
        subject: None,
        what: what.into(),
        remedy: remedy.into(),
        since: None,
        records: Vec::new(),
    }
}

/// Builders that rules chain onto a finding.
trait FindingDetail {
    fn about(self, subject: impl ToString) -> Self;
    fn since(self, since: Option<WallMs>) -> Self;
}

impl FindingDetail for Finding {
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
