//! When a sink repairs its receiver's copy, because a lagging node may have overwritten it (ADR 0120).
//!
//! Each partition of a site has its own deliverer, and a node can send an old state just before it yields or dies. A
//! change is *settled* once it is delivered and every node stores it, because no node can then send a state without it.
//! The changes beyond that are sent again whenever another run of the sink may have ended.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use vatra_protocol::{NodeKey, WallMs};
use vatra_runtime::clock::wall;
use vatra_site::{Standby, Version};
use vatra_stream::{ResumePoint, Start};

use super::Subscriptions;
use super::connectors::successor;
use crate::sink_trust::Kind;

/// Time after which a repair begins although a sibling may still be delivering. It doubles with each such repair.
const ABSENCE_REPAIR_DELAY: Duration = Duration::from_secs(60);
/// Time before a sibling's absence from which people hear of restorations again, in milliseconds. It covers a backlog of
/// retractions that the sibling was still sending.
const RESTORATION_DOUBT_MS: u64 = 5 * 60_000;
/// Number of generations by which a release puts this node ahead. A sibling that is cut off too adds one whenever a consumer
/// moves to it, and must not win.
const RELEASE_LEAD: u64 = 1_000;
/// Interval at which the offer of the stored entries is updated.
const STORED_INTERVAL: Duration = Duration::from_secs(1);

/// What one run of a sink knows about the runs of the siblings.
#[derive(Default)]
pub(super) struct RepairSchedule {
    /// The last stamp of each sibling that a repair has covered, or `None` before the first repair.
    stamps: Option<BTreeMap<NodeKey, Option<u64>>>,
    /// While a sibling offers no stamp: the time of the next repair, and the delay before it.
    timer: Option<(Instant, Duration)>,
}

/// What a sink does next about its receiver's copy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It sends the changes that are not settled again.
    Repair,
    /// It settles what it has delivered, as far as each of these portable cursors of the siblings covers it.
    Settle(Vec<Arc<str>>),
    /// Neither, because a sibling may be delivering, or is recovering.
    Wait,
}

impl RepairSchedule {
    /// Decides what to do at `now`. Call it again only once a repair that it has asked for is complete.
    pub(super) fn decide(
        &mut self,
        standbys: &BTreeMap<NodeKey, Standby>,
        now: Instant,
    ) -> Decision {
        // The first repair covers the earlier runs of this node.
        let mut needs_repair = self.stamps.is_none() && !standbys.is_empty();

        let stamps = self.stamps.get_or_insert_default();
        let known_count = stamps.len();
        stamps.retain(|key, _| standbys.contains_key(key));
        needs_repair |= stamps.len() < known_count;

        let mut stores = Vec::new();
        for (key, standby) in standbys {
            let known = stamps.entry(*key).or_default();
            if let Standby::Idle { stamp, stored } = standby {
                needs_repair |= known.replace(*stamp) != Some(*stamp);
                stores.push(stored.clone());
            }
        }

        let are_all_idle = stores.len() == standbys.len();
        self.timer = match self.timer {
            _ if are_all_idle => None,
            None => Some((now + ABSENCE_REPAIR_DELAY, ABSENCE_REPAIR_DELAY)),
            Some((due, delay)) if due <= now => {
                needs_repair = true;
                Some((now + 2 * delay, 2 * delay))
            }
            running => running,
        };

        // A sibling offers no cursor until it has recovered. Settling at its store would repeat the whole history.
        let have_all_offered = are_all_idle && stores.iter().all(|stored| !stored.is_empty());
        if needs_repair {
            Decision::Repair
        } else if have_all_offered {
            Decision::Settle(stores)
        } else {
            Decision::Wait
        }
    }
}

impl Subscriptions {
    /// Makes the site continue each sink and subscription from this node's progress once its nodes meet.
    ///
    /// The siblings may never learn of a quarantine that has begun and ended here. They would then not send what this node
    /// has retracted and not yet restored.
    pub(crate) fn overrule_progress_of_siblings(&self) {
        let site = self.context.site();
        for (name, known) in site.read(|state| state.subscriptions.clone()) {
            let inspection = self.connectors.inspect(&name, &known);
            if known.paused.is_some() {
                continue;
            }

            // Any change by an operator has a later generation, and still wins.
            let based_on = known.version.generation;
            let version = Version::after(based_on.saturating_add(RELEASE_LEAD), WallMs(0));
            let mut new = successor(Some(&known), version, &known.place);

            match (inspection.kind, inspection.trusted()) {
                (Kind::RecordSink, Some(opened)) if inspection.hold.is_none() => {
                    let authority = self.connectors.authority();
                    authority.authenticate(&name, &mut new, opened);
                }
                // A client that follows a sibling has received no retractions from this node.
                (Kind::Subscription, _) if self.is_local(&known.place) => {}
                _ => continue,
            }

            site.put_locally(&name, based_on, Box::new(new));
        }
    }

    /// Puts the start of a replay into `due` whenever the sink `name`, which people read, needs a repair.
    ///
    /// Repetitions annoy people, so there is one repair for each disturbance, once every sibling is back.
    pub(super) async fn schedule_repairs_for_people(
        &self,
        name: &str,
        due: &Mutex<Option<Start>>,
    ) -> Infallible {
        let mut schedule = RepairSchedule::default();
        let mut settled_at = wall();
        let mut needs_repair = false;

        loop {
            let standbys = self.context.site().standbys(name);
            match schedule.decide(&standbys, Instant::now()) {
                Decision::Repair => needs_repair = true,
                Decision::Wait => {}
                Decision::Settle(_) if !needs_repair => settled_at = wall(),
                Decision::Settle(_) => {
                    // The sink reports a store that cannot be read, and the next round tries again.
                    let since = WallMs(settled_at.0.saturating_sub(RESTORATION_DOUBT_MS));
                    if let Ok(point) = self.point_before(Some(since)).await {
                        let cursor = ResumePoint::Cursor(self.catalog.cursor(point.position));
                        due.lock().get_or_insert(Start::After(cursor));
                        needs_repair = false;
                    }
                }
            }
            sleep(STORED_INTERVAL).await;
        }
    }

    /// Keeps the siblings informed of the entries that this node stores, while the site has sinks. Never returns.
    pub(super) async fn offer_stored(self: Arc<Self>) {
        let site = self.context.site();
        let mut offered_at = None;
        loop {
            let position = Some(self.context.last_position());
            if position != offered_at
                && self.connectors.any(|kind| kind == Kind::RecordSink)
                && site.has_siblings()
                && !self.context.is_recovering()
                && let Ok(point) = self.context.stream_point().await
            {
                site.offer_stored(point.portable().unwrap_or_default());
                offered_at = position;
            }
            sleep(STORED_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sink_repairs_after_any_other_run_and_settles_only_while_all_siblings_are_idle() {
        let idle = |stamp| Standby::Idle {
            stamp,
            stored: "stored".into(),
        };
        let recovering = Standby::Idle {
            stamp: 3,
            stored: "".into(),
        };
        let settle = |count| Decision::Settle(vec!["stored".into(); count]);

        let start = Instant::now();
        let mut schedule = RepairSchedule::default();
        for (seconds, standbys, expected) in [
            (0, vec![idle(1), Standby::Absent], Decision::Repair),
            (1, vec![idle(1), Standby::Absent], Decision::Wait),
            (2, vec![idle(1), idle(5)], Decision::Repair),
            (3, vec![idle(1), idle(5)], settle(2)),
            // A sibling that returns with the same stamp has not delivered.
            (4, vec![Standby::Absent, idle(5)], Decision::Wait),
            (5, vec![idle(1), idle(5)], settle(2)),
            (6, vec![Standby::Running, idle(5)], Decision::Wait),
            (7, vec![idle(2), idle(5)], Decision::Repair),
            // A sibling never returns, and is removed.
            (10, vec![idle(2), Standby::Absent], Decision::Wait),
            (70, vec![idle(2), Standby::Absent], Decision::Repair),
            (189, vec![idle(2), Standby::Absent], Decision::Wait),
            (190, vec![idle(2), Standby::Absent], Decision::Repair),
            (191, vec![idle(2)], Decision::Repair),
            (192, vec![idle(2)], settle(1)),
            // The other returns with a new disk.
            (200, vec![recovering.clone()], Decision::Repair),
            (201, vec![recovering], Decision::Wait),
            (202, vec![idle(3)], settle(1)),
        ] {
            let keys = (0..).map(|number| NodeKey([number; 32]));
            let standbys = BTreeMap::from_iter(keys.zip(standbys));
            let now = start + Duration::from_secs(seconds);
            assert_eq!(schedule.decide(&standbys, now), expected, "{seconds} s");
        }
    }

    #[test]
    fn single_node_never_repairs() {
        let decision = RepairSchedule::default().decide(&BTreeMap::new(), Instant::now());
        assert_eq!(decision, Decision::Settle(Vec::new()));
    }
}
