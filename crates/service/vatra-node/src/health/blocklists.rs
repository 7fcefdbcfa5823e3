//! Diagnostic rule for values that a budget withholds from firewalls and resolvers.
//!
//! The result depends on the caller's clearance, so it is not among the findings that the node publishes to all callers.

use vatra_api_types::Diagnosis;
use vatra_api_types::IssueSeverity::Warning;
use vatra_formats::export::blocklist::Excess;

use super::{Code, finding};

/// Adds the findings about the `excess` that one caller sees. `is_outdated` means that the latest review has failed.
pub(crate) fn with_budgets(
    diagnosis: Diagnosis,
    excess: &[Excess],
    is_outdated: bool,
) -> Diagnosis {
    let Diagnosis {
        node,
        name,
        member,
        at,
        state,
        mut findings,
        ..
    } = diagnosis;

    if !excess.is_empty() {
        let mut message = "addresses, names or URLs are withheld from the blocklists, because a member has exceeded its budget".to_owned();
        for Excess { member, values, .. } in excess {
            message += &format!("; withheld values of {member}: {values}");
        }

        let remedy = "find the values in /feeds/indicators/excluded.json; \
                      if they should be blocked, raise `blocklists.budget_values` or `blocklists.budget_addresses` and run \
                      `vatra node reload`, and otherwise ask the member to end those alerts";
        findings.push(finding(Warning, Code::BlocklistBudget, message, remedy));
    }

    if is_outdated {
        let message = "the node cannot check the budgets of the blocklists, so values may be withheld without a warning";
        let remedy =
            "find the cause in the node's log, and check the disk; the node keeps retrying";
        findings.push(finding(Warning, Code::BlocklistBudget, message, remedy));
    }

    Diagnosis::new(node, name, member, at, state, findings)
}

#[cfg(test)]
mod tests {
    use vatra_api_types::RunState;
    use vatra_projection::testing::{NOW, UA, member, secret};

    use super::*;

    #[test]
    fn failed_review_is_a_warning() {
        let node = secret(UA).node_key();
        let healthy = Diagnosis::new(
            node,
            String::new(),
            member(UA),
            NOW,
            RunState::Running,
            Vec::new(),
        );
        assert_eq!(with_budgets(healthy.clone(), &[], false), healthy);

        let outdated = with_budgets(healthy, &[], true);
        assert!(!outdated.healthy);
        assert!(outdated.findings[0].message.contains("cannot check"));
    }
}
