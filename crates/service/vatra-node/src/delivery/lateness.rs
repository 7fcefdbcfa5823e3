//! Measurement of how long urgent events wait for each sink, pager and named subscription (docs/design/health.md).
//!
//! The health check measures, and the delivering tasks only leave evidence of their progress. A task that hangs or never
//! starts leaves none, so its events wait.
//!
//! Every node measures every consumer, but only a judge reports the result. The others know just the portable cursor,
//! which lags behind during a backlog although the urgent events have overtaken it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use vatra_projection::lineage::Lineage;
use vatra_protocol::{Position, WallMs};
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_sinks::sink_filter;
use vatra_site::{Deliverer, Subscription};
use vatra_stream::{
    Backlog, Consumption, CursorPart, Filter, Interest, Receipts, ResumePoint, WaitingEvent,
};

use super::bookmark::Bookmark;
use super::{Connectors, ProgressStore};
use crate::context::Context;
use crate::health::DeliveryDelay;
use crate::read::{Catalog, StoredLogs};
use crate::sink_trust::{ConnectorKind, Kind, Settings};

/// Minimum interval between measurements. Each request for the status runs a health check.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Time that one measurement may spend on searching the stream, for all consumers together.
const SEARCH_BUDGET: Duration = Duration::from_millis(100);
/// Time for which a new judge disregards the wait before it took over. After a restart or a failover, consumers
/// reconnect, and receive events again that they have had.
const TAKEOVER_GRACE: Duration = Duration::from_secs(30);
/// Maximum number of [`Arrivals`], which covers at least half an hour.
const ARRIVALS_MAX: usize = 4_096;
/// The clearance that is assumed for a token that this node does not know, for example because it was removed.
const UNKNOWN_CLEARANCE: Tlp = Tlp::Green;

/// The measurements, and the evidence on which they rely. Only `watches` is locked while the disk is read.
pub(crate) struct Lateness {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    connectors: Arc<Connectors>,
    progress: Arc<ProgressStore>,
    evidence: Mutex<BTreeMap<String, Evidence>>,
    watches: Mutex<Watches>,
    delays: Mutex<Vec<DeliveryDelay>>,
}

/// What this node has delivered to one generation of a consumer.
#[derive(Clone, Default)]
struct Evidence {
    generation: u64,
    receipts: Option<Receipts>,
    /// See [`PagerProgress::examined_to`].
    examined_to: Position,
    /// The time since which an urgent page has been waiting.
    unsent_since: Option<Instant>,
}

#[derive(Default)]
struct Watches {
    measured_at: Option<Instant>,
    arrivals: Arrivals,
    by_name: BTreeMap<String, Watch>,
}

/// The measurement of one consumer. It continues when the consumer is paused, resumed or changed.
struct Watch {
    backlog: Backlog,
    tenure: Tenure,
}

/// The time for which this node has been the judge of a consumer.
#[derive(Default)]
struct Tenure(Duration);

/// The last position of the stream at each measurement at which it had grown, by the monotonic clock.
#[derive(Default)]
struct Arrivals(VecDeque<(Position, Instant)>);

/// The progress of a pager, which follows the attention list and not the stream.
#[derive(Default)]
pub(super) struct PagerProgress {
    /// The position up to which events have had their effect on the pages of a working pager.
    examined_to: Position,
    /// The last position and the time at the start of the latest read of the attention list.
    read: Option<(Position, Instant)>,
    /// The start of the read before that. An item that the latest read has found may be that old.
    previous_read_at: Option<Instant>,
    /// The urgent pages that have not been delivered, each with the time since which it has been waiting.
    unsent: BTreeMap<String, Instant>,
}

impl Lateness {
    pub(super) fn new(
        context: &Arc<Context>,
        catalog: &Arc<Catalog>,
        connectors: &Arc<Connectors>,
        progress: &Arc<ProgressStore>,
    ) -> Lateness {
        Lateness {
            context: context.clone(),
            catalog: catalog.clone(),
            connectors: connectors.clone(),
            progress: progress.clone(),
            evidence: Mutex::default(),
            watches: Mutex::default(),
            delays: Mutex::default(),
        }
    }

    /// Returns the result of the last [measurement](Self::measure). Does not block.
    pub(super) fn delays(&self) -> Vec<DeliveryDelay> {
        self.delays.lock().clone()
    }

    /// Returns whether the last health check has found an urgent event late for the consumer `name`.
    pub(super) fn is_late(&self, name: &str) -> bool {
        let delays = self.delays.lock();
        delays.iter().any(|it| it.name == name && it.is_late())
    }

    /// Updates the [delays](Self::delays). Blocks on the disk.
    pub(crate) fn measure(&self, logs: &StoredLogs) {
        let mut watches = self.watches.lock();
        let now = Instant::now();
        let elapsed = watches.measured_at.map(|at| now - at);
        if elapsed.is_some_and(|elapsed| elapsed < INTERVAL_MIN) {
            return;
        }
        watches.measured_at = Some(now);
        watches.arrivals.note(self.context.last_position(), now);

        let consumers = self.consumers();
        let budget = SEARCH_BUDGET / u32::try_from(consumers.len().max(1)).unwrap_or(u32::MAX);
        let lineage = std::cell::LazyCell::new(|| logs.lineage().unwrap_or_default());

        let mut earlier = std::mem::take(&mut watches.by_name);
        let mut delays = Vec::new();
        for (name, subscription, evidence) in consumers {
            let mut watch = earlier.remove(&name).unwrap_or_else(|| Watch {
                backlog: self.catalog.unchecked_backlog(),
                tenure: Tenure::default(),
            });
            let deliverer = self.context.site().deliverer(&name);
            let report = Bookmark::of(&subscription).report();
            let is_judge = is_judge(deliverer, report.failing.is_some());

            let mut waited = evidence.unsent_since.map(|since| now - since);
            if !watch.backlog.is_cleared() {
                let consumer = self.consumption(&subscription, &evidence, is_judge, &lineage);
                let oldest = watch.backlog.oldest(&consumer, budget);
                waited = waited.max(oldest.map(|it| watches.arrivals.age(it, now, wall())));
            }

            // The pages that this node has left unsent are now its sibling's.
            if !is_judge && let Some(evidence) = self.evidence.lock().get_mut(&name) {
                evidence.unsent_since = None;
            }

            let elapsed = elapsed.unwrap_or_default();
            delays.push(DeliveryDelay {
                name: name.clone(),
                waited: watch.tenure.report(waited, is_judge, elapsed),
                is_sink: Kind::of(&name, &subscription).is_connector(),
                is_created_by_client: subscription.client.is_some(),
                is_busy: evidence.receipts.is_some_and(|it| it.is_busy()),
            });
            watches.by_name.insert(name, watch);
        }

        *self.delays.lock() = delays;
    }

    /// Returns how well this node can tell what waits for a subscription that a client consumes.
    pub(super) fn rank_as_judge(&self, subscription: &Subscription) -> u8 {
        // A node that cannot store or decrypt an alert does not know that it waits.
        let is_ready = self.context.health().is_ready();
        let has_key = self.connectors.authority().current_key().is_some();
        let has_cursor = self.progress.is_local(&subscription.place);

        let mut rank = 1;
        for (applies, weight) in [(is_ready, 4), (has_key, 2), (has_cursor, 1)] {
            if applies {
                rank += weight;
            }
        }
        rank
    }

    /// Returns the receipts for a new stream of the consumer `name`. They replace those of its previous stream.
    pub(super) fn open(&self, name: &str, generation: u64) -> Receipts {
        let mut all = self.evidence.lock();
        let evidence = all.entry(name.to_owned()).or_default();
        let receipts = evidence.receipts.take().unwrap_or_default().successor();

        evidence.generation = generation;
        evidence.receipts = Some(receipts.clone());
        receipts
    }

    /// Records the progress of the pager `name`.
    pub(super) fn note_pager(&self, name: &str, generation: u64, progress: &PagerProgress) {
        let evidence = Evidence {
            generation,
            receipts: None,
            examined_to: progress.examined_to,
            unsent_since: progress.unsent.values().min().copied(),
        };
        self.evidence.lock().insert(name.to_owned(), evidence);
    }

    /// Returns the consumers of events, each with the evidence of its current generation.
    fn consumers(&self) -> Vec<(String, Subscription, Evidence)> {
        // The lock comes first, so that the evidence of a new consumer is not taken for that of a removed one.
        let mut evidence = self.evidence.lock();
        let all = self
            .context
            .site()
            .read(|state| state.subscriptions.clone());
        evidence.retain(|name, evidence| {
            all.get(name)
                .is_some_and(|it| it.version.generation == evidence.generation)
        });

        let mut consumers = Vec::new();
        for (name, subscription) in all {
            if !matches!(
                Kind::of(&name, &subscription),
                Kind::Source | Kind::AuditSink
            ) {
                let evidence = evidence.get(&name).cloned().unwrap_or_default();
                consumers.push((name, subscription, evidence));
            }
        }
        consumers
    }

    fn consumption(
        &self,
        subscription: &Subscription,
        evidence: &Evidence,
        is_judge: bool,
        lineage: &Lineage,
    ) -> Consumption {
        // Nothing is delivered with settings that this version cannot read, so everything waits.
        let settings = Settings::of(subscription).unwrap_or_default();
        let place = &subscription.place;
        let saved = self.progress.usable_progress(place);
        let report = Bookmark::of(subscription).report();

        // A connection may narrow the stored filter.
        let connected = evidence.receipts.as_ref().and_then(Receipts::interest);
        let mut consumption = Consumption {
            interest: connected.unwrap_or_else(|| Arc::new(self.stored_interest(&settings))),
            done: saved.map(|it| it.done).unwrap_or_default(),
            frontier: frontier(place.portable.as_deref(), lineage),
            frontier_at: place.at,
            receipts: evidence.receipts.clone(),
            rejected: report.dead_letters.into_keys().collect(),
            // The generation is the time at which the consumer was created, replayed or otherwise changed.
            history_until: WallMs(subscription.version.generation),
        };

        // After a reset, there is no portable cursor until the replay has ended.
        if place.portable.is_none() {
            consumption.history_until = consumption.history_until.max(place.at);
        }

        // A pager saves no cursor. Whichever node takes it over pages everything that is still open.
        if settings.sink.is_some_and(|it| it.pager) {
            consumption.history_until = consumption.history_until.max(place.at);
            let examined_to = if is_judge {
                evidence.examined_to
            } else {
                self.context.last_position()
            };
            consumption.done.insert(Position(1)..=examined_to);
        }
        consumption
    }

    fn stored_interest(&self, settings: &Settings) -> Interest {
        let config = self.context.config();
        let mut tokens = config.api.tokens.iter();
        let token = tokens.find(|token| settings.token.as_ref() == Some(&token.name));

        let clearance = match &settings.sink {
            // An alert above a pager's clearance pages too, without its content.
            Some(sink) if sink.pager => Tlp::Red,
            Some(sink) => sink.tlp,
            None => token.map_or(UNKNOWN_CLEARANCE, |token| token.tlp),
        };

        let parsed = match settings.sink.as_ref().map(|sink| (sink.kind, sink.pager)) {
            Some((ConnectorKind::Sink(kind), is_pager)) => {
                sink_filter(kind, is_pager, &settings.filter)
            }
            _ => Filter::default().with(&settings.filter),
        };

        // Nothing is delivered with a filter that this version cannot parse, so everything waits.
        let mut filter = parsed.unwrap_or_default();
        if self.connectors.is_constituent(settings.token.as_deref()) {
            filter = filter.for_constituent();
        }

        Interest { filter, clearance }
    }
}

/// Returns the parts of a portable cursor, with the logs that they imply.
fn frontier(portable: Option<&str>, lineage: &Lineage) -> Vec<CursorPart> {
    let Some(Ok(ResumePoint::Portable(mut parts))) = portable.map(str::parse) else {
        return Vec::new();
    };

    for part in &mut parts {
        part.heights = lineage.expand(part);
    }
    parts
}

/// Returns whether this node reports the delay of a consumer. It does unless it knows that a sibling does.
fn is_judge(deliverer: Deliverer, is_failing: bool) -> bool {
    match deliverer {
        // A failing sink keeps moving, and the finding must not be lost on the way.
        Deliverer::Sibling(_) => is_failing,
        Deliverer::Outdated => false,
        Deliverer::Me | Deliverer::NoCandidate | Deliverer::Undecided => true,
    }
}

impl PagerProgress {
    /// Records that the pager starts to read the attention list while the stream ends at `last`.
    pub(super) fn begin_read(&mut self, last: Position, now: Instant) {
        self.previous_read_at = self.read.map(|(_, at)| at);
        self.read = Some((last, now));
    }

    /// Records that the pager has acted on the list, and still has the `unsent` pages.
    pub(super) fn finish_step<'a>(
        &mut self,
        unsent: impl Iterator<Item = &'a String>,
        is_failing: bool,
    ) {
        let Some((last, read_at)) = self.read else {
            return;
        };

        // The unsent pages are forgotten when a failing pager moves, but the events keep waiting.
        if !is_failing {
            self.examined_to = last;
        }

        let appeared_at = self.previous_read_at.unwrap_or(read_at);
        let earlier = std::mem::take(&mut self.unsent);
        for page in unsent {
            let since = earlier.get(page).copied().unwrap_or(appeared_at);
            self.unsent.insert(page.clone(), since);
        }
    }
}

impl Tenure {
    /// Returns how much of `waited` this node reports, `elapsed` after the last measurement.
    fn report(&mut self, waited: Option<Duration>, is_judge: bool, elapsed: Duration) -> Duration {
        if !is_judge {
            // Otherwise a consumer that keeps moving between nodes would always be within the grace period.
            if waited.is_none() {
                self.0 = Duration::ZERO;
            }
            return Duration::ZERO;
        }

        self.0 += elapsed;
        let waited = waited.unwrap_or_default();
        if self.0 < TAKEOVER_GRACE {
            return waited.min(self.0);
        }
        waited
    }
}

impl Arrivals {
    fn note(&mut self, last: Position, now: Instant) {
        if self.0.back().is_some_and(|(known, _)| *known >= last) {
            return;
        }

        if self.0.len() == ARRIVALS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((last, now));
    }

    /// Returns the time since `event` was stored. The wall clock is used only if that was before the first arrival.
    fn age(&self, event: WaitingEvent, now: Instant, wall: WallMs) -> Duration {
        let index = self.0.partition_point(|(last, _)| *last < event.position);
        let observed = self
            .0
            .get(index)
            .map_or(Duration::ZERO, |(_, at)| now - *at);

        match event.stored_at {
            Some(stored_at) if index == 0 => {
                let by_wall = Duration::from_millis(wall.0.saturating_sub(stored_at.0));
                observed.max(by_wall)
            }
            _ => observed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn age_follows_the_wall_clock_only_for_events_from_before_the_start() {
        let start = Instant::now();
        let mut arrivals = Arrivals::default();
        for (last, at) in [(5, 0), (8, 10), (8, 20)] {
            arrivals.note(Position(last), start + seconds(at));
        }

        let age = |position, wall_seconds: u64| {
            let event = WaitingEvent {
                position: Position(position),
                stored_at: Some(WallMs(100_000)),
            };
            arrivals.age(event, start + seconds(30), WallMs(wall_seconds * 1000))
        };
        assert_eq!(age(7, 10_000), seconds(20), "the clock has jumped ahead");
        assert_eq!(age(7, 0), seconds(20), "the clock was set back");
        assert_eq!(age(9, 10_000), seconds(0));
        assert_eq!(age(5, 400), seconds(300));
        assert_eq!(age(5, 0), seconds(30));
    }

    #[test]
    fn number_of_arrivals_is_bounded() {
        let mut arrivals = Arrivals::default();
        for last in 0..=ARRIVALS_MAX as u64 {
            arrivals.note(Position(last), Instant::now());
        }
        assert_eq!(arrivals.0.len(), ARRIVALS_MAX);
    }

    #[test]
    fn new_judge_reports_an_earlier_wait_after_the_grace_period() {
        let mut tenure = Tenure::default();
        let mut report = |waited: Option<u64>, is_judge| {
            let waited = waited.map(seconds);
            tenure.report(waited, is_judge, seconds(20)).as_secs()
        };

        assert_eq!(report(Some(100), true), 20);
        assert_eq!(report(Some(120), false), 0);
        assert_eq!(report(Some(140), true), 140, "its turns add up");
        assert_eq!(report(None, false), 0);
        assert_eq!(report(Some(100), true), 20);
    }

    #[test]
    fn page_waits_from_the_read_that_missed_it_until_it_is_sent() {
        let start = Instant::now();
        let page = "page".to_owned();
        let mut progress = PagerProgress::default();
        let mut step = |at, unsent: Option<&String>, is_failing| {
            progress.begin_read(Position(at), start + seconds(at));
            progress.finish_step(unsent.into_iter(), is_failing);

            let since = progress.unsent.get(&page).map(|it| (*it - start).as_secs());
            (progress.examined_to.0, since)
        };

        assert_eq!(step(1, None, false), (1, None));
        assert_eq!(step(10, Some(&page), false), (10, Some(1)));
        assert_eq!(step(20, Some(&page), true), (10, Some(1)));
        assert_eq!(step(30, None, false), (30, None));
    }

    #[test]
    fn delay_is_reported_unless_a_sibling_delivers_successfully() {
        for deliverer in [Deliverer::Me, Deliverer::NoCandidate, Deliverer::Undecided] {
            assert!(is_judge(deliverer, false), "{deliverer:?}");
        }

        let sibling = Deliverer::Sibling(vatra_protocol::NodeKey([1; 32]));
        assert!(is_judge(sibling, true));
        assert!(!is_judge(sibling, false));
    }
}
