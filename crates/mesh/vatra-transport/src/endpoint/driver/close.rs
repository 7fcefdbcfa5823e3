//! Selection of close codes, and reporting of failed link setups and of link takeovers between processes that share a
//! key.

use std::time::Instant;

use vatra_protocol::NodeKey;

use super::{ConnectionState, Driver};
use crate::connection::{CloseCause, CloseCode};
use crate::dialer::Destination;
use crate::events::{DownReason, LinkEvent, LinkId, PendingEvent, RejectReason};
use crate::handle::FailedDial;
use crate::selection::{Action, CloseReason};
use crate::takeovers::Holders;

impl From<RejectReason> for CloseCode {
    fn from(reason: RejectReason) -> CloseCode {
        match reason {
            RejectReason::NotAllowed | RejectReason::WrongKey { .. } => CloseCode::NotAllowed,
            RejectReason::Cut => CloseCode::Cut,
            RejectReason::Limit => CloseCode::Full,
        }
    }
}

impl From<&CloseReason> for CloseCode {
    fn from(reason: &CloseReason) -> CloseCode {
        match reason {
            CloseReason::Duplicate => CloseCode::Duplicate,
            CloseReason::SetupTimeout => CloseCode::Done,
            CloseReason::TooManyLinks => CloseCode::Full,
            CloseReason::Down(reason) => match reason {
                DownReason::Silent { .. } => CloseCode::Silent,
                DownReason::Stalled => CloseCode::Stalled,
                DownReason::Migrated => CloseCode::Migrated,
                DownReason::Revoked | DownReason::NotAdmitted => CloseCode::NotAllowed,
                DownReason::Cut => CloseCode::Cut,
                DownReason::Replaced => CloseCode::Duplicate,
                DownReason::FrameTooLarge { .. } | DownReason::Protocol { .. } => {
                    CloseCode::Protocol
                }
                DownReason::Lost { .. } | DownReason::CutByPeer | DownReason::Shutdown => {
                    CloseCode::Done
                }
            },
        }
    }
}

impl ConnectionState {
    /// Returns whether `new` may come from a second process with the peer's key while this connection is in use.
    ///
    /// One process changes its address whenever it changes its route, and a restarted process keeps it.
    fn is_contested_by(&self, new: &ConnectionState) -> bool {
        let is_same_process = self
            .link
            .process
            .get()
            .is_some_and(|process| new.link.process.get() == Some(process));
        self.link.remote != new.link.remote
            && !is_same_process
            && !new.is_migration
            && self.liveness.is_recently_seen()
    }
}

impl Driver {
    /// Returns whether the live link to the peer of the connection `id` is protected against a takeover by it.
    pub(super) fn protects_link(&self, now: Instant, id: LinkId) -> bool {
        let Some(new) = self.state.get(&id) else {
            return false;
        };
        let selected = self
            .selector
            .selected(&new.link.node)
            .and_then(|link| self.state.get(&link));
        selected.is_some_and(|state| state.is_contested_by(new))
            && self.takeovers.protects(now, &new.link.node)
    }

    /// Records a takeover if `actions` replace a live link with the connection `id` of another process.
    pub(super) fn record_takeover(&mut self, now: Instant, id: LinkId, actions: &[Action]) {
        let Some(new) = self
            .state
            .get(&id)
            .filter(|new| self.admitted.contains(&new.link.node))
        else {
            return;
        };

        let lost = actions.iter().find_map(|action| match action {
            Action::Down(link, DownReason::Replaced) => self.state.get(link),
            _ => None,
        });
        let Some(before) = lost.filter(|held| held.is_contested_by(new)) else {
            return;
        };

        let node = new.link.node;
        let holders = [before.link.remote, new.link.remote];

        // Every peer derives its rank from the same key order, so adjacent peers favour different processes.
        let own = self.shared.node();
        let rank = self
            .admitted
            .iter()
            .filter(|key| **key != node && **key < own)
            .count();
        let favours_lower = rank.is_multiple_of(2);
        self.takeovers.record(now, node, holders, favours_lower);

        if let Some(holders) = self.takeovers.holders(now, &node) {
            self.report_shared_key(node, holders, None);
        }
    }

    /// Handles a peer's report that another process is using this node's key.
    pub(super) fn on_own_key_shared(&mut self, link: LinkId, holders: Holders) {
        let Some(reporter) = self.state.get(&link).map(|state| state.link.node) else {
            return;
        };
        self.report_shared_key(self.shared.node(), holders, Some(reporter));
    }

    fn report_shared_key(&mut self, node: NodeKey, holders: Holders, reported_by: Option<NodeKey>) {
        if self.shared.record_shared_key(node, holders, reported_by) {
            let event = LinkEvent::KeyShared {
                node,
                holders,
                reported_by,
            };
            self.pending_events.push_back(PendingEvent {
                event,
                starts: None,
            });
        }
    }

    /// Records the peer's close reason for a connection that never became a link.
    pub(super) fn record_setup_failure(
        &mut self,
        state: &ConnectionState,
        ended: Option<&CloseCause>,
    ) {
        let link = &state.link;
        let to = Destination::Node(link.node);

        // The peer also closes the losers of a simultaneous dial, which is no failure if another connection remains.
        let is_linked = link.has_been_up() || self.selector.connected().contains_key(&link.node);
        if let Some(CloseCause::ByPeer(code)) = ended
            && !is_linked
            && self.dialer.is_target(&to)
        {
            let failure = FailedDial {
                reason: format!("{} over {}: {code}", link.remote, link.transport),
                is_drill: *code == CloseCode::Cut,
            };
            self.shared.failed_dials().insert(to, failure);

            if *code == CloseCode::NotAllowed {
                let rtt = state.connection.stats().min_rtt;
                let has_links = !self.shared.links().is_empty();
                self.dialer
                    .refused(Instant::now(), link.node, rtt, has_links);
            }
        }
    }
}
