//! Diagnostic rules for the storage quota of each member and node key.

use std::collections::BTreeMap;

use vatra_api_types::IssueSeverity::{Critical, Warning};
use vatra_protocol::MemberCode;
use vatra_protocol::charter::{Quota, format_bytes};
use vatra_replica::OriginUsage;

use super::{Code, FindingExt, Findings, finding};

/// The quota and its usage. Empty for a stopped node.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuotaFacts {
    pub quota: Quota,
    /// The usage of each node key, with the node's name. Revoked keys have no name, because they no longer write.
    pub origins: Vec<(OriginUsage, Option<String>)>,
}

/// Returns whether `used` is at least 80 % of `limit`.
pub(super) fn is_near(used: u64, limit: u64) -> bool {
    used >= limit - limit / 5
}

pub(super) fn check(facts: &QuotaFacts, me: MemberCode, findings: &mut Findings) {
    let mut members: BTreeMap<MemberCode, (u64, bool)> = BTreeMap::new();
    for (origin, name) in &facts.origins {
        let (total, is_blocked) = members.entry(origin.member).or_default();
        *total += origin.bytes;
        *is_blocked = *is_blocked || origin.is_blocked;

        if let Some(name) = name {
            report(
                name,
                origin.bytes,
                facts.quota.node_bytes,
                origin.member == me,
                origin.is_blocked,
                findings,
            );
        }
    }

    for (member, (used, is_blocked)) in members {
        report(
            member.as_str(),
            used,
            facts.quota.member_bytes,
            member == me,
            is_blocked,
            findings,
        );
    }
}

fn report(
    subject: &str,
    used: u64,
    limit: u64,
    is_own: bool,
    is_blocked: bool,
    findings: &mut Findings,
) {
    if !is_near(used, limit) {
        return;
    }

    let usage = format!(
        "{subject} uses {} of its storage quota of {}",
        format_bytes(used),
        format_bytes(limit)
    );
    let remedy = "raise the quota with `vatra charter quota`, or set a retention period with `vatra charter retention`; \
         if a stolen key wrote the entries, void them with `vatra node revoke --keep LOG:SEQ`";
    let found = if used < limit {
        let message = format!("{usage} ({} %)", used * 100 / limit);
        finding(Warning, Code::QuotaLow, message, remedy)
    } else if is_blocked {
        let message = format!(
            "{usage}, so this node rejects its entries; flash entries use a bounded reserve"
        );
        finding(Critical, Code::QuotaReached, message, remedy)
    } else {
        let severity = if is_own { Critical } else { Warning };
        let message = format!(
            "{usage}, so it can publish only flash alerts, responses and cancellations, until their reserve is used too"
        );
        finding(severity, Code::QuotaReached, message, remedy)
    };
    findings.add(found.about(subject));
}

#[cfg(test)]
mod tests {
    use vatra_protocol::NodeKey;

    use super::*;

    #[test]
    fn findings_start_at_80_percent_of_share_or_quota() {
        let ua: MemberCode = "UA".parse().expect("valid");
        let lt: MemberCode = "LT".parse().expect("valid");
        let found = |me, nodes: &[(u64, bool)]| {
            let origin = |(number, &(bytes, is_blocked))| {
                (
                    OriginUsage {
                        member: ua,
                        node: NodeKey([number; 32]),
                        bytes,
                        is_blocked,
                    },
                    Some(format!("n{number}")),
                )
            };

            let quota = Quota {
                member_bytes: 200,
                node_bytes: 100,
            };

            let mut findings = Findings::default();
            check(
                &QuotaFacts {
                    quota,
                    origins: (1..).zip(nodes).map(origin).collect(),
                },
                me,
                &mut findings,
            );

            let line = |found: vatra_api_types::Finding| {
                format!(
                    "{:?} {} {}",
                    found.severity,
                    found.code,
                    found.subject.expect("set")
                )
            };
            Vec::from_iter(findings.0.into_iter().map(line))
        };

        assert!(found(ua, &[(79, false), (79, false)]).is_empty());
        assert_eq!(found(ua, &[(80, false)]), ["Warning quota-low n1"]);
        assert_eq!(found(lt, &[(60, false); 3]), ["Warning quota-low UA"]);
        assert_eq!(found(ua, &[(100, false)]), ["Critical quota-reached n1"]);
        assert_eq!(found(lt, &[(100, false)]), ["Warning quota-reached n1"]);
        assert_eq!(found(lt, &[(118, true)]), ["Critical quota-reached n1"]);
    }
}
