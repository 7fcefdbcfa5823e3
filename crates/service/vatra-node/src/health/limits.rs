//! Diagnostic rule for the fixed limits that a federation can approach as it ages.

use vatra_api_types::IssueSeverity::Warning;
use vatra_core::CURSOR_LOGS_MAX;
use vatra_projection::lineage::Lineage;
use vatra_projection::origins::Origins;
use vatra_protocol::charter::{
    CHARTER_BYTES_MAX, CHARTER_EPOCHS_MAX, Charter, GROUPS_MAX, OWN_REVOCATIONS_MAX,
};
use vatra_protocol::erasure::RANGES_MAX;
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_replica::ReplicaStatus;

use super::quota::is_near;
use super::{Code, FindingExt, Findings, finding};

/// The usage of one limit.
#[derive(Clone, Debug)]
pub(crate) struct LimitUsage {
    what: &'static str,
    used: usize,
    limit: usize,
    remedy: &'static str,
}

impl LimitUsage {
    /// Returns the usage of every limit of the federation and of this node's member.
    pub(crate) fn collect(
        replica: &ReplicaStatus,
        charter: &Charter,
        origins: &Origins,
        lineage: Option<Lineage>,
    ) -> Vec<LimitUsage> {
        let heights = replica
            .logs
            .iter()
            .map(|log| (log.log, log.head.height))
            .collect();
        let cursor_logs = lineage.map_or(0, |lineage| lineage.required_items(&heights));
        let epoch = charter.current();
        let ledger = origins.erasure_ledger();
        let (erased, erased_max) = ledger.erased_usage(replica.member, replica.node);

        let dropped = ledger.for_member(replica.member);
        let own_revocations = charter.own_revocations_for_epoch();
        let own_revocations = own_revocations
            .iter()
            .filter(|revocation| revocation.only_of == Some(replica.member));
        let refound = "sign fewer epochs, and plan to found a new federation before the limit is reached; every member needs new \
             keys for it, because the old ones would readmit revoked nodes, and keeps its old sealing keys for archives";
        let retention = "set a shorter retention period with `vatra charter retention`";
        let limits = [
            (
                "bytes in the charter",
                charter.encode().len(),
                CHARTER_BYTES_MAX,
                refound,
            ),
            (
                "epochs in the charter",
                charter.epochs().len(),
                CHARTER_EPOCHS_MAX,
                refound,
            ),
            (
                "members",
                epoch.members.len(),
                MEMBERS_MAX,
                "remove members that have left with `vatra charter remove`",
            ),
            (
                "groups",
                epoch.groups.len(),
                GROUPS_MAX,
                "remove unused groups with `vatra charter group`",
            ),
            (
                "revocations of this member outside an epoch",
                own_revocations.count(),
                OWN_REVOCATIONS_MAX,
                "draft an epoch with `vatra charter new`, which includes them",
            ),
            (
                "changes erased with this node's key",
                erased,
                erased_max,
                retention,
            ),
            (
                "pruned ranges of this member",
                dropped.pruned.ranges().len(),
                // Beyond this, pruning only extends existing ranges.
                RANGES_MAX / 4,
                "end old alerts that are still active",
            ),
            (
                "logs in a bundle receipt",
                replica.logs.len(),
                vatra_bundle::RECEIPT_LOGS_MAX,
                retention,
            ),
            (
                "logs in a portable cursor",
                cursor_logs,
                CURSOR_LOGS_MAX,
                "beyond the limit, a failover repeats events; `GET /api/v1/logs` shows which member has the most logs",
            ),
        ];

        limits
            .map(|(what, used, limit, remedy)| LimitUsage {
                what,
                used,
                limit,
                remedy,
            })
            .into()
    }
}

pub(super) fn check(limits: &[LimitUsage], findings: &mut Findings) {
    for LimitUsage {
        what,
        used,
        limit,
        remedy,
    } in limits
        .iter()
        .filter(|usage| is_near(usage.used as u64, usage.limit as u64))
    {
        let message = format!("there are {used} {what}, and the limit is {limit}");
        findings.add(finding(Warning, Code::LimitNear, message, *remedy).about(what));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_starts_at_80_percent() {
        let mut findings = Findings::default();
        check(
            &[79, 80].map(|used| LimitUsage {
                what: "groups",
                used,
                limit: 100,
                remedy: "",
            }),
            &mut findings,
        );

        let messages = Vec::from_iter(findings.0.iter().map(|found| found.message.as_str()));
        assert_eq!(messages, ["there are 80 groups, and the limit is 100"]);
    }
}
