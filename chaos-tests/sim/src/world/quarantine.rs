//! An operator's quarantine and release of another member at one node.

use vatra_core::quarantine::heights_at;
use vatra_protocol::WallMs;
use vatra_protocol::quarantine::{QuarantineRule, QuarantinedOrigin};
use vatra_replica::Input;

use super::World;

impl World {
    /// Makes `node` withhold the changes of the member of `origin`, including those that arrived in the last
    /// `backdate_ms`. Has no effect if the node is down, cannot read its store or belongs to that member.
    pub fn quarantine(&mut self, node: usize, origin: usize, backdate_ms: Option<u64>) {
        let member = self.nodes[origin].site.member;
        let origin = QuarantinedOrigin::Member(member);
        let state = &mut self.nodes[node];
        let Some(core) = state.core.as_ref().filter(|core| core.member() != member) else {
            return;
        };
        let Ok(mut kept) = core.stored_entries(origin) else {
            return;
        };

        if let Some(ms) = backdate_ms {
            let since = WallMs(state.now(self.now_us).wall.0.saturating_sub(ms));
            kept = kept.below(&heights_at(core.views(), origin, since).unwrap_or_default());
        }

        let rule = QuarantineRule {
            is_active: true,
            kept,
            ..QuarantineRule::default()
        };
        state.quarantine.insert(origin, rule);
        self.tally.count_fault("quarantines");
        self.feed(node, Input::Tick);
    }

    /// Ends the quarantine of the member of `origin` at `node`.
    pub fn release(&mut self, node: usize, origin: usize) {
        let origin = QuarantinedOrigin::Member(self.nodes[origin].site.member);
        self.nodes[node].quarantine.remove(&origin);
        self.feed(node, Input::Tick);
    }
}
