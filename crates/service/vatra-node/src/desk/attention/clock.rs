//! What the desk does while the other members dispute this node's clock, although it may not be suspect.
//!
//! One member cannot outvote a clock that has been wrong since the start, nor may it delay the expiry of all records.
//! These rules keep the pager working in that case.

use std::ops::Range;

use vatra_protocol::WallMs;
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_replica::CLOCK_GRACE_MS;
use vatra_schema::view::AlertView;

use crate::desk::Desk;

/// Time after the start in which a disputed clock is either confirmed or reported.
const VERDICT_MS: u64 = 2 * CLOCK_GRACE_MS;

impl Desk {
    /// Returns the time of the other members, if none of them agrees with this node's clock.
    pub(super) fn disputed_time(&self) -> Option<WallMs> {
        let clock = self.context.judged_clock().verdict().disputed_by?;
        Some(clock.at(self.context.clock.now().mono))
    }

    /// Returns whether the node has just started with a disputed clock. The alerts of its open pages may then look
    /// expired until a second member is heard.
    pub(super) fn awaits_verdict_on_clock(&self) -> bool {
        let context = &self.context;
        let uptime_ms = context.clock.now().mono.since(context.started.mono);
        uptime_ms < VERDICT_MS && self.disputed_time().is_some()
    }
}

/// Returns the period in which `alert` is valid by its author's clock, if it had expired by ours when it was received.
///
/// Other alerts have had their page, which a member must not be able to repeat by setting its clock back.
pub(super) fn missed_validity(alert: &AlertView, received_at: WallMs) -> Option<Range<WallMs>> {
    let expires = alert.expires.filter(|expires| *expires <= received_at)?;
    let begins = alert
        .modified_at
        .to_ms()
        .0
        .saturating_sub(CLOCK_SKEW_FLAG_MS);
    Some(WallMs(begins)..expires)
}
