//! What one health check says about this node and the other members.

use std::collections::BTreeMap;

use vatra_api_types::{
    CutStatus, Finding, LinkDownCause, MaintenanceScope, MemberStatus, NodeStatus, OutageCause,
    Reachability, Status,
};
use vatra_protocol::text::truncate;
use vatra_protocol::{MemberCode, WallMs};
use vatra_replica::Now;
use vatra_runtime::clock::wall;

use super::periods::Absence;
use super::record::Record;
use crate::context::Context;
use crate::health::prevents_storing;

/// Maximum length of a recorded reason, in characters.
const REASON_CHARS_MAX: usize = 80;

pub(super) struct Sample {
    pub(super) now: Now,
    /// The number of other nodes in the site.
    pub(super) siblings: usize,
    /// The end of the maintenance window that covers this node.
    pub(super) covered_until: Option<WallMs>,
    /// The name of the sibling that has announced that window, if it is the only one.
    pub(super) covered_by: Option<String>,
    /// Whether this node has itself announced an open window for its site.
    pub(super) has_site_window: bool,
    /// The reason why this node cannot store alerts, if it cannot.
    pub(super) failure: Option<Absence>,
    /// The other members, each with `None` if it is reachable.
    pub(super) members: BTreeMap<MemberCode, Option<Absence>>,
}

/// What has been planned that can explain the absence of one member.
#[derive(Clone, Copy, Default)]
pub(super) struct Plans {
    /// A drill of this node cuts the member off.
    pub(super) is_cut: bool,
    /// The member has announced its absence.
    pub(super) is_excused: bool,
    /// A window that covers this node explains it.
    pub(super) is_covered: bool,
}

impl Sample {
    pub(super) fn of(
        context: &Context,
        record: &Record,
        now: Now,
        siblings: usize,
        status: &Status,
        findings: &[Finding],
    ) -> Sample {
        let windows = context.windows().covering();
        let covered_until = windows.iter().map(|it| it.until).max();
        let covered_by = match windows.as_slice() {
            [window] if window.node != status.node => Some(window.name.clone()),
            _ => None,
        };
        let mut own_windows = windows.iter().filter(|it| it.node == status.node);
        let has_site_window = own_windows.any(|it| it.scope == MaintenanceScope::Site);

        let planned_members = context.windows().coverage(&context.trust()).planned_members;
        let failure = findings.iter().find(|it| prevents_storing(it));
        let failure = failure.map(|finding| Absence {
            reason: Some(finding.code.to_string()),
            siblings: Some(siblings),
            ..Absence::unplanned(OutageCause::NotStoring)
        });

        let mut members = BTreeMap::new();
        for member in &status.members {
            let absence = match member.reachability {
                Reachability::Own => continue,
                Reachability::Linked | Reachability::Relayed => None,
                // A member is admitted some time before its first node runs.
                Reachability::Unreachable
                    if member.nodes.is_empty() && !record.has_observed(member.member) =>
                {
                    continue;
                }
                Reachability::Unreachable => {
                    let planned_until = planned_members.get(&member.member);
                    let plans = Plans {
                        is_cut: status.cuts.iter().any(|cut| cuts_off(cut, member)),
                        is_excused: member.excused_until.is_some(),
                        is_covered: planned_until.is_some_and(|end| *end > wall()),
                    };
                    Some(absence(plans, member.cause, member.reason.as_deref()))
                }
            };
            members.insert(member.member, absence);
        }

        Sample {
            now,
            siblings,
            covered_until,
            covered_by,
            has_site_window,
            failure,
            members,
        }
    }
}

/// Explains the absence of a member, whose last link failure had `cause` and `reason`.
pub(super) fn absence(plans: Plans, cause: Option<LinkDownCause>, reason: Option<&str>) -> Absence {
    if plans.is_cut {
        return Absence::planned(OutageCause::Drill);
    }
    if plans.is_excused || plans.is_covered {
        return Absence {
            is_own_window: !plans.is_excused,
            ..Absence::planned(OutageCause::Maintenance)
        };
    }

    let cause = match cause {
        None => OutageCause::NoContact,
        Some(LinkDownCause::Drill) => OutageCause::Drill,
        Some(LinkDownCause::Rejected) => OutageCause::Rejected,
        Some(LinkDownCause::Version) => OutageCause::Version,
    };
    Absence {
        reason: reason.map(|reason| truncate(reason, REASON_CHARS_MAX)),
        ..Absence::unplanned(cause)
    }
}

fn cuts_off(cut: &CutStatus, member: &MemberStatus) -> bool {
    let is_listed = |node: &NodeStatus| cut.nodes.iter().any(|it| it.node == node.node);
    let has_all_nodes = !member.nodes.is_empty() && member.nodes.iter().all(is_listed);
    cut.members.contains(member.member) || has_all_nodes
}
