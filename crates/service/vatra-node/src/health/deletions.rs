//! Diagnostic rules for two-phase deletion: suspended deletions, missing entries and invalid statements.

use std::collections::BTreeMap;

use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_api_types::{MissingEntries, OpenDeletions, SuspendedDeletion};
use vatra_projection::origins::Origins;
use vatra_protocol::MemberCode;
use vatra_replica::Trust;
use vatra_runtime::threads::names::name_of;

use super::{Code, FindingExt, Findings, finding};

/// The state of deletions at a running node.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletionFacts {
    /// Deletions that wait for a revocation, a peer or a confirmation.
    pub open: OpenDeletions,
    /// The members that can still confirm a deletion.
    pub full_members: Vec<MemberCode>,
    /// Number of invalid statements since the node started, for each reason that has occurred.
    pub invalid: Vec<(&'static str, u64)>,
}

/// Returns the deletions that wait for a revocation, a peer or a confirmation.
pub(crate) fn open_deletions(origins: &Origins, trust: &Trust) -> OpenDeletions {
    let progress = origins.deletion_progress();
    let mut suspended = BTreeMap::new();
    let mut missing = BTreeMap::new();
    for (member, by, held) in origins.erasure_ledger().all_statements() {
        if let Some(records) = progress.suspended.get(&by.id) {
            *suspended.entry((member, held.signer)).or_default() += records;
        }
    }

    for (log, from, to) in progress.missing.entry_ranges() {
        if let Some(origin) = origins.get(&log) {
            let entries: &mut u64 = missing.entry(origin.member).or_default();
            *entries = entries.saturating_add(to - from);
        }
    }

    let suspension = |((member, key), records)| SuspendedDeletion {
        member,
        signer: name_of(trust, &key),
        key,
        records,
    };

    OpenDeletions {
        suspended: suspended.into_iter().map(suspension).collect(),
        missing: missing
            .into_iter()
            .map(|(member, entries)| MissingEntries { member, entries })
            .collect(),
    }
}

pub(super) fn check(facts: &DeletionFacts, own: MemberCode, findings: &mut Findings) {
    for SuspendedDeletion {
        member,
        signer,
        records,
        ..
    } in &facts.open.suspended
    {
        let message = format!(
            "a pruning checkpoint signed by {signer} has hidden {records} active records of {member}; this node has \
             suspended the deletion"
        );
        let remedy = format!(
            "ask {member} whether they had ended; if not, {member} restores them with `vatra node revoke`; if so, for \
             example while this node was away, run `vatra erase confirm`"
        );
        findings.add(finding(Critical, Code::DeletionSuspended, message, remedy).about(signer));
    }

    for MissingEntries { member, entries } in &facts.open.missing {
        let message = format!(
            "{entries} entries of {member} were deleted under a statement that is now void, and no peer has supplied \
             them yet"
        );
        let last_resort = if *member == own {
            "run `vatra erase confirm`".to_owned()
        } else if facts.full_members.contains(member) {
            format!("ask {member} to run `vatra erase confirm`")
        } else {
            format!(
                "the members sign an epoch drafted with `vatra charter extend-cut DRAFT {member}`"
            )
        };

        let remedy = format!(
            "connect a node that still has them, or import an older bundle; if no copy survives, {last_resort}"
        );
        findings.add(finding(Warning, Code::DeletedEntriesMissing, message, remedy).about(member));
    }

    if !facts.invalid.is_empty() {
        let counts = Vec::from_iter(
            facts
                .invalid
                .iter()
                .map(|(reason, count)| format!("{reason} {count}")),
        );
        let message = format!(
            "erasure or pruning statements have been rejected since the node started: {}",
            counts.join(", ")
        );
        let remedy = "search the node's log for `rejected statement` and tell the signer's member; its key may be stolen";
        findings.add(finding(Warning, Code::StatementsRejected, message, remedy));
    }
}
