//! When a record sink saves, settles or restores its progress (docs/design/delivery.md). This module does no I/O and
//! reads no clock.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use vatra_core::StreamPoint;
use vatra_sinks::Progress;
use vatra_site::Subscription;

use super::bookmark::Bookmark;

/// Interval between checkpoints of a sink's cursor. Events since the last checkpoint are delivered again after a crash.
pub(super) const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum checkpoint rate across all sinks. Each checkpoint is a disk write, so the interval grows with the number of
/// sinks.
const CHECKPOINTS_PER_SECOND: usize = 20;
/// Interval between checkpoints while a sink only skips events that do not match its filter.
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);

/// The portable cursors of what the siblings store.
pub(super) type SiblingStores = Vec<Arc<str>>;

/// The state of a run at one moment.
#[derive(Clone, Default)]
pub(super) struct Observation {
    pub(super) progress: Progress,
    /// The limit up to which delivered changes may be settled, or `None` if none may be.
    pub(super) stores: Option<SiblingStores>,
    /// While records are parked, that limit for the changes of [all others](super::passed).
    pub(super) stores_beyond_parked: Option<SiblingStores>,
}

/// What one run of a sink has last saved.
pub(super) struct Checkpoints {
    saved: Observation,
    saved_at: Instant,
    /// The sink in the site's state, as this run has found or last saved it.
    own_state: Subscription,
}

/// Why a sink saves its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// A message was accepted or set aside, or the report has changed.
    Changed,
    /// The sink has only skipped events for a while.
    Skipped,
    /// A sibling that has delivered during a split has replaced the cursors or the report.
    Replaced,
    /// The siblings store more of what was delivered.
    Settled,
    /// The node is stopping, or a sibling takes over.
    Handover,
}

impl Observation {
    /// `stores` is the result of the last check for [repairs](super::repairs).
    pub(super) fn new(progress: Progress, stores: Option<SiblingStores>) -> Observation {
        // A repair may be among the parked records.
        let has_parked = progress.report.parked.is_some();
        let stores_beyond_parked = stores.clone().filter(|_| has_parked);
        let stores = stores.filter(|stores| stores.is_empty() || !has_parked);
        Observation {
            progress,
            stores,
            stores_beyond_parked,
        }
    }
}

impl Checkpoints {
    /// Begins a run with `progress`, from the state in which it has `found` the sink.
    pub(super) fn new(progress: Progress, found: Subscription, now: Instant) -> Checkpoints {
        Checkpoints {
            saved: Observation::new(progress, None),
            saved_at: now,
            own_state: found,
        }
    }

    /// Returns whether `current` must be saved before the interval is over, because a handover may end the run.
    pub(super) fn has_new_failure(&self, current: &Progress) -> bool {
        current.report.failing.is_some() && self.saved.progress.report.failing.is_none()
    }

    /// Decides whether to save `current`, while the site has the state `known`.
    pub(super) fn decide(
        &mut self,
        current: &Observation,
        known: &Subscription,
        now: Instant,
    ) -> Option<Reason> {
        // What is delivered meanwhile must be settled later, even if the siblings then store the same as before.
        if current.stores.is_none() {
            self.saved.stores = None;
        }
        if current.stores_beyond_parked.is_none() {
            self.saved.stores_beyond_parked = None;
        }

        let saved = &self.saved.progress;
        let progress = &current.progress;
        let has_idled = now >= self.saved_at + IDLE_CHECKPOINT_INTERVAL;
        if progress.result_count != saved.result_count || progress.report != saved.report {
            Some(Reason::Changed)
        } else if progress.position != saved.position && has_idled {
            Some(Reason::Skipped)
        } else if *known != self.own_state {
            Some(Reason::Replaced)
        } else if current.stores_beyond_parked != self.saved.stores_beyond_parked
            || (current.stores != self.saved.stores && Bookmark::of(known).is_unsettled())
        {
            Some(Reason::Settled)
        } else {
            None
        }
    }

    /// Returns this run's own state if it must be restored before a save, because `known` has a sibling's dead letters.
    ///
    /// In mid-backlog, a checkpoint keeps the portable cursor and replaces the report. The cursor would then cover records
    /// that nobody has delivered or remembers.
    pub(super) fn state_to_restore(&self, known: &Subscription) -> Option<&Subscription> {
        let own_letters = Bookmark::of(&self.own_state).report().dead_letters;
        let known_letters = Bookmark::of(known).report().dead_letters;

        let mut records = known_letters.keys();
        let has_unknown = records.any(|record| !own_letters.contains_key(record));
        has_unknown.then_some(&self.own_state)
    }

    /// Records that at least `saved` is now in the site's state, which is `written`.
    pub(super) fn record_save(&mut self, saved: Observation, written: Subscription, now: Instant) {
        self.saved = saved;
        self.saved_at = now;
        self.own_state = written;
    }
}

/// Returns the interval between the checkpoints of one sink, at a site with `count` subscriptions, sinks and sources.
pub(super) fn interval(count: usize) -> Duration {
    let factor = u32::try_from(count.div_ceil(CHECKPOINTS_PER_SECOND)).unwrap_or(1);
    CHECKPOINT_INTERVAL * factor.max(1)
}

/// Returns the new value of [`Report::settled`](vatra_sinks::Report::settled), in at most `bytes_max` bytes.
///
/// `portable` is the cursor that the run is about to save in place of that of `known`, if it has one. `stores` is
/// [`Observation::stores`], and `point` is the end of the stream.
pub(super) fn settle(
    known: &Bookmark,
    portable: Option<&str>,
    stores: Option<&SiblingStores>,
    mut point: StreamPoint,
    bytes_max: usize,
) -> Option<String> {
    point.carry_over(known.place.portable.as_deref());
    match (portable, stores) {
        (Some(_), Some(stores)) if stores.is_empty() => return None,
        (Some(portable), Some(stores)) => {
            point.limit_to(portable);
            for stored in stores {
                point.limit_to(stored);
            }
        }
        (None, _) if known.report().settled.is_none() => return None,
        _ => {
            // This node may lack entries that are settled, so it encodes the cursor again only if it must.
            let settled = known.settled_cursor()?;
            if settled.len() <= bytes_max {
                return Some(settled);
            }
            point.limit_to(&settled);
        }
    }

    let settled = point.portable_within(bytes_max);
    settled.filter(|settled| Some(settled.as_str()) != portable)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use vatra_protocol::{Position, WallMs};

    use super::*;
    use crate::delivery::portable_cursors::tests::point_at;

    fn sink(report: &Value) -> Subscription {
        Subscription {
            report: report.to_string(),
            ..Subscription::default()
        }
    }

    fn failure() -> Value {
        json!({"since": WallMs(1), "reason": "HTTP 500"})
    }

    fn cursor(height: u64) -> String {
        point_at(height).portable().unwrap()
    }

    #[test]
    fn results_are_saved_at_once_and_skipped_events_after_30_seconds() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let known = Subscription::default();
        let mut checkpoints = Checkpoints::new(Progress::default(), known.clone(), start);
        let mut current = Observation::default();
        assert_eq!(checkpoints.decide(&current, &known, at(60)), None);

        current.progress.result_count = 1;
        let reason = checkpoints.decide(&current, &known, at(60));
        assert_eq!(reason, Some(Reason::Changed));
        checkpoints.record_save(current.clone(), known.clone(), at(60));

        current.progress.position = Position(9);
        assert_eq!(checkpoints.decide(&current, &known, at(89)), None);
        let reason = checkpoints.decide(&current, &known, at(90));
        assert_eq!(reason, Some(Reason::Skipped));
    }

    #[test]
    fn only_the_start_of_a_failure_cuts_the_interval_short() {
        let now = Instant::now();
        let known = Subscription::default();
        let mut checkpoints = Checkpoints::new(Progress::default(), known.clone(), now);
        let mut current = Observation::default();

        current.progress.report.record_failure("HTTP 502");
        assert!(checkpoints.has_new_failure(&current.progress));
        checkpoints.record_save(current.clone(), known.clone(), now);

        current.progress.report.record_failure("HTTP 503");
        assert!(!checkpoints.has_new_failure(&current.progress));
        let reason = checkpoints.decide(&current, &known, now);
        assert_eq!(reason, Some(Reason::Changed));
    }

    #[test]
    fn state_of_a_sibling_is_replaced_and_its_cursor_kept_unless_it_has_other_dead_letters() {
        let with_letters = |records: &[u8]| {
            let letters = records.iter().map(|it| (format!("{it:032x}"), failure()));
            sink(&json!({"dead_letters": Value::from_iter(letters)}))
        };
        let now = Instant::now();
        let own = with_letters(&[1, 2]);
        let mut checkpoints = Checkpoints::new(Progress::default(), own.clone(), now);

        for (records, restored) in [(&[1][..], None), (&[1, 3], Some(&own))] {
            let known = with_letters(records);
            let reason = checkpoints.decide(&Observation::default(), &known, now);
            assert_eq!(reason, Some(Reason::Replaced));
            assert_eq!(checkpoints.state_to_restore(&known), restored);
        }
    }

    #[test]
    fn unsettled_changes_are_settled_once_for_each_offer_of_the_siblings() {
        let now = Instant::now();
        let known = sink(&json!({"settled": cursor(1)}));
        let mut checkpoints = Checkpoints::new(Progress::default(), known.clone(), now);

        for (stored, expected) in [
            (None, None),
            (Some("first"), Some(Reason::Settled)),
            (Some("first"), None),
            (Some("second"), Some(Reason::Settled)),
            // The sibling is away, and returns with the same entries.
            (None, None),
            (Some("second"), Some(Reason::Settled)),
        ] {
            let stores = stored.map(|it| vec![it.into()]);
            let current = Observation::new(Progress::default(), stores);
            let reason = checkpoints.decide(&current, &known, now);
            assert_eq!(reason, expected, "{stored:?}");

            if reason.is_some() {
                checkpoints.record_save(current, known.clone(), now);
            }
        }
    }

    #[test]
    fn parked_records_prevent_settling_only_if_there_are_siblings() {
        let progress = Progress {
            report: serde_json::from_value(json!({"parked": failure()})).unwrap(),
            ..Progress::default()
        };
        let stores = |stores| Observation::new(progress.clone(), Some(stores)).stores;

        assert_eq!(stores(vec!["stored".into()]), None);
        assert_eq!(stores(Vec::new()), Some(Vec::new()));
    }

    #[test]
    fn changes_are_settled_as_far_as_they_are_delivered_and_stored_everywhere() {
        let mut known = Bookmark::of(&Subscription::default());
        known.place.portable = Some(cursor(2));

        for (delivered, stored, expected) in [
            (Some(8), Some(vec![9, 5]), Some(5)),
            (Some(8), Some(vec![9, 8]), None),
            (Some(8), Some(vec![]), None),
            // A sibling may be delivering, so only the earlier changes stay settled.
            (Some(8), None, Some(2)),
            (None, Some(vec![9]), None),
        ] {
            let portable = delivered.map(cursor);
            let stores = stored.map(|it| it.into_iter().map(|it| cursor(it).into()).collect());

            let end = point_at(9);
            let settled = settle(&known, portable.as_deref(), stores.as_ref(), end, 1_000);
            assert_eq!(settled, expected.map(cursor), "{delivered:?}, {stores:?}");
        }
    }

    #[test]
    fn interval_grows_with_the_number_of_sinks() {
        let seconds = [0, 20, 21, 100].map(|count| interval(count).as_secs());
        assert_eq!(seconds, [1, 1, 2, 5]);
    }
}
