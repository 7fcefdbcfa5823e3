//! The hold on pages while a node catches up after its start (docs/design/attention.md).
//!
//! An old alert can arrive before its acknowledgement, so an item whose cause predates the start opens no page until the
//! prioritised entries of the peers have arrived. A hold that lasts is itself an item, so that it is no silent failure.

use std::collections::BTreeMap;

use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_protocol::{MemberCode, MonoMs, WallMs};
use vatra_replica::Now;
use vatra_sinks::OpenPages;

use crate::desk::Desk;
use crate::desk::notes::ClearedTopics;

/// Time after the start at which no page is held any longer, whatever the peers do: ten minutes.
const HOLD_MS_MAX: u64 = 600_000;
/// Time after which a hold is reported. It leaves half of the 90 seconds of guarantee P11 for the start and the page.
const REPORT_AFTER_MS: u64 = 45_000;

/// What tells old causes from new ones at a node that is catching up.
pub(super) struct CatchUp {
    own: MemberCode,
    is_recovering: bool,
    /// The time of the start by this node's clock.
    started: WallMs,
    /// The same moment by the clock of each linked peer.
    peer_clocks: Vec<(MemberCode, WallMs)>,
}

/// The progress of the current hold, which the pagers of a node share.
pub(in crate::desk) struct Hold {
    /// The start of the node, or the last time at which a pager found it caught up.
    since: MonoMs,
    /// The time at which a pager first reported this hold.
    reported_at: Option<WallMs>,
}

impl Desk {
    /// Returns the state of the catch-up while pages are held.
    pub(super) async fn catch_up(&self) -> Option<CatchUp> {
        let context = &self.context;
        let started = context.started.mono;
        if context.clock.now().mono.since(started) >= HOLD_MS_MAX {
            return None;
        }

        // A core that does not respond cannot confirm that everything has arrived.
        if !context.is_catching_up().await.unwrap_or(true) {
            return None;
        }

        let peer_clocks = context.query_replica(move |replica| replica.peer_clocks(started));
        Some(CatchUp {
            own: context.member,
            is_recovering: context.is_recovering(),
            // The clock may have been corrected since the start.
            started: context.clock.wall_of(started),
            peer_clocks: peer_clocks.await.unwrap_or_default(),
        })
    }

    /// Returns the item that reports the hold, unless it has been `cleared`. `held` counts the urgent items that were
    /// withheld from the pager that has the `open_pages`.
    ///
    /// Only a pager raises the item. The attention list then has it too, so that somebody can clear it, but without the
    /// number, which may include alerts above the reader's clearance.
    pub(super) fn hold_item(
        &self,
        is_catching_up: bool,
        open_pages: Option<&OpenPages>,
        held: usize,
        cleared: &ClearedTopics,
    ) -> Option<AttentionItem> {
        let mut hold = self.hold.lock();
        if open_pages.is_some() {
            hold.update(is_catching_up, held, self.context.clock.now());
        }
        let at = hold.reported_at.filter(|_| is_catching_up)?;
        drop(hold);

        let topic = format!("pages_held:{}", self.context.name);
        if cleared.get(&topic).is_some_and(|cleared| cleared.at >= at) {
            return None;
        }

        let mut item = self.site_item(AttentionKind::PagesHeld, &topic, at);
        let Some(open_pages) = open_pages else {
            return Some(item);
        };

        // The number rises and falls as entries arrive. The page stays open at zero, so that there is only one.
        item.escalates = held > 0;
        item.text = Some(format!(
            "Pages held: {held}. Their causes are older than the start of this node. Check the attention list."
        ));
        (held > 0 || open_pages.contains(&item)).then_some(item)
    }
}

impl CatchUp {
    /// Returns whether the cause of `item` predates the start. `known_since` is the time of its alert's content.
    pub(super) fn predates_start(&self, item: &AttentionItem, known_since: WallMs) -> bool {
        // The time of the first two kinds is that of their arrival here, which says nothing about their age.
        match item.kind {
            AttentionKind::New => known_since < self.start_by_clock_of(item.owner),
            // A removal has no other time. An intact store has not had it before, so it counts as new there.
            AttentionKind::Removed => self.is_recovering || item.at < self.started,
            _ => item.at < self.start_by_clock_of(item.origin()),
        }
    }

    /// Returns the time of the start by the clock with which `member` dates its changes, which may differ from ours.
    ///
    /// In doubt, this returns the earlier time, because a needless page is better than a late one.
    fn start_by_clock_of(&self, member: MemberCode) -> WallMs {
        if member == self.own {
            return self.started;
        }

        let mut by_member = BTreeMap::new();
        for &(peer, clock) in &self.peer_clocks {
            let earliest = by_member.entry(peer).or_insert(clock);
            *earliest = clock.min(*earliest);
        }
        if let Some(clock) = by_member.get(&member) {
            return *clock;
        }

        // With the median, one member cannot make the changes of others look old.
        let mut clocks = Vec::from_iter(by_member.into_values());
        clocks.sort_unstable();
        let median = clocks.get(clocks.len().saturating_sub(1) / 2);
        median.copied().unwrap_or(self.started)
    }
}

impl Hold {
    pub(in crate::desk) fn new(since: MonoMs) -> Hold {
        Hold {
            since,
            reported_at: None,
        }
    }

    /// Records that a pager holds `held` urgent items. A new link can begin another hold, which has its own delay.
    fn update(&mut self, is_catching_up: bool, held: usize, now: Now) {
        if !is_catching_up {
            *self = Hold::new(now.mono);
        } else if held > 0 && now.mono.since(self.since) >= REPORT_AFTER_MS {
            self.reported_at.get_or_insert(now.wall);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catch_up(peer_clocks: &[(&str, u64)]) -> CatchUp {
        let clock = |(member, ms): &(&str, u64)| (member.parse().unwrap(), WallMs(*ms));
        CatchUp {
            own: "LT".parse().unwrap(),
            is_recovering: false,
            started: WallMs(5_000),
            peer_clocks: peer_clocks.iter().map(clock).collect(),
        }
    }

    fn item(kind: AttentionKind, owner: &str, at_ms: u64) -> AttentionItem {
        AttentionItem::new(kind, String::new(), owner.parse().unwrap(), WallMs(at_ms))
    }

    #[test]
    fn cause_is_compared_with_the_start_by_the_clock_of_its_author() {
        let linked = [("UA", 1_000), ("UA", 1_100), ("PL", 9_000), ("LT", 2_000)];
        for (peer_clocks, author, start_ms) in [
            (&linked[..], "UA", 1_000),
            (&linked[..], "PL", 9_000),
            (&linked[..], "LT", 5_000),
            (&linked[..], "EE", 2_000),
            (&linked[..3], "EE", 1_000),
            (&linked[..0], "EE", 5_000),
        ] {
            let catch_up = catch_up(peer_clocks);
            for (at_ms, is_old) in [(start_ms - 1, true), (start_ms, false)] {
                let ended = item(AttentionKind::Ended, author, at_ms);
                assert_eq!(catch_up.predates_start(&ended, WallMs(0)), is_old);

                let arrived = item(AttentionKind::New, author, 20_000);
                assert_eq!(catch_up.predates_start(&arrived, WallMs(at_ms)), is_old);
            }
        }
    }

    #[test]
    fn arriving_removal_is_old_only_for_a_replaced_store() {
        let removal = item(AttentionKind::Removed, "UA", 6_000);
        let mut catch_up = catch_up(&[]);
        assert!(!catch_up.predates_start(&removal, WallMs(0)));

        catch_up.is_recovering = true;
        assert!(catch_up.predates_start(&removal, WallMs(0)));
    }

    #[test]
    fn hold_is_reported_once_it_has_lasted_and_affects_a_page() {
        let mut hold = Hold::new(MonoMs(0));
        for (seconds, is_catching_up, held, reported_at) in [
            (44, true, 3, None),
            (45, true, 0, None),
            (46, true, 3, Some(46)),
            (50, true, 0, Some(46)),
            (60, false, 0, None),
            (104, true, 1, None),
            (105, true, 1, Some(105)),
        ] {
            let now = Now {
                mono: MonoMs(seconds * 1_000),
                wall: WallMs(seconds),
            };
            hold.update(is_catching_up, held, now);
            assert_eq!(hold.reported_at, reported_at.map(WallMs), "{seconds} s");
        }
    }
}
