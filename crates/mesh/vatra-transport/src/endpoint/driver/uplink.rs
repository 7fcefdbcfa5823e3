//! Failure detection for links that share a metered uplink.
//!
//! Spare links are probed rarely, so the links that are probed at the normal rate detect an outage for all of them.

use std::time::{Duration, Instant};

use super::{ConnectionState, Driver};
use crate::config::UplinkRole;
use crate::events::{DownReason, LinkId};
use crate::liveness::ProbeMode;

/// Time for which a promoted link still counts as formerly spare. While an uplink fails, spare links replace the listed
/// ones until they time out too.
const PROMOTION_PERIOD: Duration = Duration::from_secs(15);

impl ConnectionState {
    /// Returns the role that the link had as a spare link, if it was one within [`PROMOTION_PERIOD`].
    pub(super) fn recent_spare_role(&self) -> Option<UplinkRole> {
        let (at, role) = self.last_spare?;
        (at.elapsed() < PROMOTION_PERIOD).then_some(role)
    }

    /// Returns whether this link crosses the same uplink as a link with the role `other`.
    fn shares_uplink(&self, other: UplinkRole) -> bool {
        self.role.is_some_and(|role| {
            role.is_local == other.is_local && (role.is_local || role.member == other.member)
        })
    }

    fn is_spare(&self) -> bool {
        self.role.is_some_and(|role| role.is_spare)
    }
}

impl Driver {
    /// Gives each link its current role and probe mode.
    pub(super) fn apply_uplink_roles(&mut self) {
        for state in self.state.values_mut() {
            let role = self.desired.uplink_roles.get(&state.link.node).copied();
            state.role = role.filter(|_| state.link.has_been_up());
            if let Some(role) = state.role
                && role.is_spare
            {
                state.last_spare = Some((Instant::now(), role));
            }

            let mode = if state.is_spare() {
                ProbeMode::Spare
            } else {
                ProbeMode::Normal
            };
            state.liveness.set_mode(mode);
            state.liveness.set_on_uplink(state.role.is_some());
            state.connection.set_spare(state.is_spare());
        }

        // A node whose siblings hold the listed links must notice the loss of its uplink too.
        let is_local = |state: &ConnectionState| state.role.is_some_and(|role| role.is_local);
        let has_listed = self
            .state
            .values()
            .any(|state| is_local(state) && !state.is_spare());
        if !has_listed && let Some(oldest) = self.state.values_mut().find(|state| is_local(state)) {
            oldest.liveness.set_mode(ProbeMode::Sentinel);
        }
    }

    /// Probes the spare links of each uplink on which a response is overdue.
    pub(super) fn probe_suspect_uplinks(&mut self) {
        let overdue: Vec<(UplinkRole, Duration)> = self
            .state
            .values()
            .filter(|state| state.liveness.is_overdue())
            .filter_map(|state| Some((state.role?, state.liveness.overdue_by())))
            .collect();

        for (role, overdue_by) in overdue {
            for state in self.state.values_mut() {
                if state.is_spare()
                    && state.shares_uplink(role)
                    && state.liveness.probe_on_suspicion(overdue_by)
                {
                    state.connection.probe();
                }
            }
        }
    }

    /// Closes the spare links on the uplink of the link `failed`, if no link on it has answered its probe.
    pub(super) fn end_spare_links_with(&mut self, failed: LinkId) {
        let overdue = self
            .state
            .get(&failed)
            .filter(|state| state.liveness.is_overdue());
        let Some(role) = overdue.and_then(|state| state.role) else {
            return;
        };

        let mut lost = Vec::new();
        for (id, state) in &self.state {
            if *id == failed || !state.shares_uplink(role) {
                continue;
            }
            if !state.liveness.has_probed() {
                return;
            }
            if state.is_spare() {
                lost.push((*id, state.liveness.since_last_packet()));
            }
        }

        for (id, silence) in lost {
            self.end(id, DownReason::Silent { silence });
        }
    }
}
