//! Partition drills, which cut links deliberately.

use vatra_api_types::{CutRequest, CutStatus, CutTarget, ServiceError, ServiceErrorKind};
use vatra_runtime::caller::Caller;

use super::Admin;

impl Admin {
    /// Cuts the links to the requested members and nodes. Fails with `Invalid` for an unknown member or for this node's
    /// own.
    pub fn cut_links(
        &self,
        caller: &Caller,
        request: CutRequest,
    ) -> Result<CutStatus, ServiceError> {
        let members = match &request.members {
            CutTarget::All => &[][..],
            CutTarget::Members(members) => members,
        };

        let trust = self.context.trust();
        for &member in members {
            let detail = if trust.charter().current().member(member).is_none() {
                format!("{member} is not a member of this federation")
            } else if member == self.context.member {
                format!("{member} is this node's own member")
            } else {
                continue;
            };
            return Err(ServiceError::new(ServiceErrorKind::Invalid, detail).with_field("members"));
        }

        let drill = self.drills.cut(request, caller.name());
        if self.context.windows().covered_until() < Some(drill.until) {
            tracing::info!("no maintenance window covers the drill; it may page");
        }
        Ok(drill)
    }

    /// Ends all link cuts, and returns how many there were.
    pub fn heal_links(&self) -> usize {
        usize::from(self.drills.heal())
    }

    pub(super) fn active_drills(&self) -> Vec<CutStatus> {
        self.drills.active().into_iter().collect()
    }
}
