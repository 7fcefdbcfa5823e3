//! When a sink repairs its receiver's copy, because a lagging node may have overwritten it (docs/design/delivery.md).
//!
//! Each partition of a site has its own deliverer, and a node can send an old state just before it yields or dies. A
//! change is *settled* once it is delivered and every node stores it, because no node can then send a state without it.
//! The changes beyond that are sent again whenever another run of the sink may have ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use vatra_protocol::{NodeKey, WallMs};
use vatra_runtime::clock::wall;
use vatra_sinks::is_for_people;
use vatra_site::Standby;
use vatra_stream::{ResumePoint, Start};

use super::Connectors;
use super::bookmark::Bookmark;
use super::checkpoints::SiblingStores;
use super::selected_sink::SelectedSink;
use crate::context::Context;
use crate::read::Catalog;
use crate::sink_trust::Kind;

/// Time after which a repair begins although a sibling may still be delivering. It doubles with each such repair.
const ABSENCE_REPAIR_DELAY: Duration = Duration::from_secs(60);
/// Time before a sibling's absence from which people hear of restorations again, in milliseconds. It covers a backlog of
/// retractions that the sibling was still sending.
const RESTORATION_DOUBT_MS: u64 = 5 * 60_000;
/// Minimum interval at which a sink looks at the runs of its siblings.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the offer of the stored entries is updated.
const STORED_INTERVAL: Duration = Duration::from_secs(1);

/// The repairs of one run of a record sink.
pub(super) struct Repairs {
    sink: Arc<SelectedSink>,
    catalog: Arc<Catalog>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    schedule: RepairSchedule,
    checked_at: Option<Instant>,
    sibling_stores: Option<SiblingStores>,
    due_for_people: Option<Start>,
}

/// What one run of a sink knows about the runs of the siblings.
#[derive(Default)]
struct RepairSchedule {
    /// The last stamp of each sibling that a repair has covered, or `None` before the first repair.
    stamps: Option<BTreeMap<NodeKey, Option<u64>>>,
    /// While a sibling offers no stamp: the time of the next repair, and the delay before it.
    timer: Option<(Instant, Duration)>,
}

/// What a sink does next about its receiver's copy.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// It sends the changes that are not settled again.
    Repair,
    /// It settles what it has delivered, as far as each of these portable cursors of the siblings covers it.
    Settle(SiblingStores),
    /// Neither, because a sibling may be delivering, or is recovering.
    Wait,
}

impl RepairSchedule {
    /// Decides what to do at `now`. Call it again only once a repair that it has asked for is complete.
    fn decide(&mut self, standbys: &BTreeMap<NodeKey, Standby>, now: Instant) -> Decision {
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

impl Repairs {
    pub(super) fn new(sink: &Arc<SelectedSink>, catalog: &Arc<Catalog>) -> Repairs {
        Repairs {
            sink: sink.clone(),
            catalog: catalog.clone(),
            state: Mutex::default(),
        }
    }

    /// Forgets the earlier repairs, because the sink has opened a new stream.
    pub(super) fn restart(&self) {
        let mut state = self.state.lock();
        let mut sibling_stores = state.sibling_stores.take();

        // People are better served by a stale edit than by a repeated one, so all that they get is settled at once.
        if is_for_people(&self.sink.config) {
            sibling_stores = Some(Vec::new());
        }

        *state = State {
            sibling_stores,
            ..State::default()
        };
    }

    /// Returns the portable cursors of what the siblings store, while changes may be [settled](Decision::Settle).
    pub(super) fn sibling_stores(&self) -> Option<SiblingStores> {
        self.state.lock().sibling_stores.clone()
    }

    /// Returns the start of the replay for a repair, if one is due. Call it again only once that repair is complete.
    pub(super) fn take_due(&self) -> Option<Start> {
        let mut state = self.state.lock();
        if is_for_people(&self.sink.config) {
            return state.due_for_people.take();
        }

        let now = Instant::now();
        if state.checked_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
            return None;
        }
        state.checked_at = Some(now);

        let standbys = self.sink.context.site().standbys(&self.sink.name);
        state.sibling_stores = None;
        match state.schedule.decide(&standbys, now) {
            Decision::Repair => Bookmark::of(&self.sink.current()?).start_beyond_settled(),
            Decision::Settle(stores) => {
                state.sibling_stores = Some(stores);
                None
            }
            Decision::Wait => None,
        }
    }

    /// Makes a repair [due](Self::take_due) whenever a sink that people read needs one. Does nothing for other sinks.
    ///
    /// Repetitions annoy people, so there is one repair for each disturbance, once every sibling is back.
    pub(super) async fn schedule_for_people(&self) -> ! {
        if !is_for_people(&self.sink.config) {
            std::future::pending::<!>().await;
        }

        let mut schedule = RepairSchedule::default();
        let mut settled_at = wall();
        let mut needs_repair = false;
        loop {
            let standbys = self.sink.context.site().standbys(&self.sink.name);
            match schedule.decide(&standbys, Instant::now()) {
                Decision::Repair => needs_repair = true,
                Decision::Wait => {}
                Decision::Settle(_) if !needs_repair => settled_at = wall(),
                Decision::Settle(_) => {
                    // The sink reports a store that cannot be read, and the next round tries again.
                    let since = WallMs(settled_at.0.saturating_sub(RESTORATION_DOUBT_MS));
                    if let Ok(point) = self.catalog.point_before(since).await {
                        let cursor = ResumePoint::Cursor(self.catalog.cursor(point.position));
                        let mut state = self.state.lock();
                        state.due_for_people.get_or_insert(Start::After(cursor));
                        needs_repair = false;
                    }
                }
            }
            sleep(STORED_INTERVAL).await;
        }
    }
}

/// Keeps the siblings informed of the entries that this node stores, while the site has sinks. Never returns.
pub(super) async fn offer_stored(context: Arc<Context>, connectors: Arc<Connectors>) {
    let site = context.site();
    let mut offered_at = None;
    loop {
        let position = Some(context.last_position());
        if position != offered_at
            && connectors.any(|kind| kind == Kind::RecordSink)
            && site.has_siblings()
            && !context.is_recovering()
            && let Ok(point) = context.stream_point().await
        {
            site.offer_stored(point.portable().unwrap_or_default());
            offered_at = position;
        }
        sleep(STORED_INTERVAL).await;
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
