//! Diagnostic rule for values that a budget withholds from firewalls and resolvers.

use vatra_api_types::IssueSeverity::Warning;
use vatra_formats::export::blocklist::Excess;

use super::{Code, Findings, finding};

/// The state of the blocklist budgets. Empty for a stopped node.
#[derive(Clone, Debug, Default)]
pub(crate) struct BudgetFacts {
    /// Whether addresses, names or URLs are withheld at any clearance.
    pub is_exceeded: bool,
    /// What the caller may know about that. Empty for the status and the metrics, which every token can read.
    pub visible: Vec<Excess>,
}

pub(super) fn check(facts: &BudgetFacts, findings: &mut Findings) {
    if !facts.is_exceeded {
        return;
    }

    // One finding stands for all members, because their number would reveal something about restricted alerts.
    let mut message = "addresses, names or URLs are withheld from the blocklists, because a member has exceeded its budget".to_owned();
    for Excess { member, values, .. } in &facts.visible {
        message += &format!("; withheld values of {member}: {values}");
    }

    let remedy = "find the values in /feeds/indicators/excluded.json, with a token that is cleared for their alerts; \
                  if they should be blocked, raise `blocklists.budget_values` or `blocklists.budget_addresses` and run \
                  `vatra node reload`, and otherwise ask the member to end those alerts";
    findings.add(finding(Warning, Code::BlocklistBudget, message, remedy));
}
