//! Lookup of the occurrences of Alertmanager's alarms, including those that were readdressed, erased or pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_core::later_versions;
use vatra_formats::import::alertmanager::occurrences::{self, Name};
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_schema::brief::ALARM_LIFETIME_MS;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::foreign::alert_id;
use vatra_schema::view::AlertView;

use super::imported_alerts::{ImportScope, was_shown};
use super::reader::RecordReader;
use super::visible_records::VisibleRecords;

/// What the node knows about one alarm, apart from the occurrences that were always above the caller's clearance.
///
/// An alert may have been relabelled since, so nothing of it may be returned to the caller.
#[derive(Default)]
pub(crate) struct Alarm {
    /// For each label, the latest occurrence and then the earlier ones that are still active, newest first.
    pub(crate) occurrences: Vec<AlarmOccurrence>,
    /// For each label, the number of the latest occurrence, even if nothing is left of it.
    pub(crate) counts: BTreeMap<Tlp, u64>,
}

/// One occurrence of an alarm.
pub(crate) struct AlarmOccurrence {
    /// The external ID of its alert.
    pub(crate) id: String,
    /// The label with which it was published.
    pub(crate) first_label: Tlp,
    /// Its alert, unless that is gone, and the readdressed copies, each after its original.
    pub(crate) alerts: Vec<Arc<AlertView>>,
    /// The private note that records the notifications which its alert cannot.
    pub(crate) hold: Option<Arc<AlertView>>,
    /// Whether that note was erased or pruned.
    pub(crate) is_hold_gone: bool,
    /// The label that its alert had when it was erased, if the last notification before that still counts.
    pub(crate) erased_label: Option<Tlp>,
    /// The time of that notification, rounded up to an hour.
    pub(crate) heard_before_erasure: Option<WallMs>,
    /// The labels that those of its alerts which were relabelled had when they ended.
    labels_at_ending: BTreeMap<RecordId, Tlp>,
}

impl AlarmOccurrence {
    fn new(id: String, first_label: Tlp) -> AlarmOccurrence {
        AlarmOccurrence {
            id,
            first_label,
            alerts: Vec::new(),
            hold: None,
            is_hold_gone: false,
            erased_label: None,
            heard_before_erasure: None,
            labels_at_ending: BTreeMap::new(),
        }
    }

    /// Returns the label that it takes to end `alert`, or that it took. Raising it later does not confirm the ending.
    pub(crate) fn guarding_label(&self, alert: &AlertView) -> Tlp {
        let at_ending = self.labels_at_ending.get(&alert.id);
        at_ending.copied().unwrap_or(alert.tlp)
    }

    /// Returns the alerts that nobody has ended. They may have expired.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Arc<AlertView>> {
        let alerts = self.alerts.iter();
        alerts.filter(|alert| !alert.status.is_terminal())
    }

    /// Returns the alerts that have neither ended nor expired.
    pub(crate) fn active(&self, now: WallMs) -> impl Iterator<Item = &Arc<AlertView>> {
        self.open().filter(move |alert| !alert.expired_at(now))
    }
}

impl RecordReader {
    /// Returns what is known at `now` about each of the alarms `items`. The read is not audited.
    pub(crate) async fn alarms(
        &self,
        items: BTreeSet<String>,
        now: WallMs,
    ) -> Result<BTreeMap<String, Alarm>, ServiceError> {
        if items.is_empty() {
            return Ok(BTreeMap::new());
        }

        let stored = self.occurrences(items, ImportScope::Warnings).await?;
        let member = self.catalog.context.member;
        self.read_unaudited(move |records| {
            let audiences = records.views.origins.keys.own_audiences().into_iter();
            let audiences = audiences.filter(|audience| audience.exercise().is_none());
            let lookup = Lookup {
                records,
                member,
                audiences: audiences.map(Some).chain([None]).collect(),
                now,
            };

            let mut alarms = BTreeMap::new();
            for (item, stored) in &stored {
                alarms.insert(item.clone(), lookup.alarm(item, &stored.alerts)?);
            }
            Ok(alarms)
        })
        .await
    }
}

/// The occurrences of an alarm that were published with one label, by number.
type Series = BTreeMap<u64, AlarmOccurrence>;

struct Lookup<'a, 'r> {
    records: &'a VisibleRecords<'r>,
    member: MemberCode,
    /// Every audience that an alert of `member` can have.
    audiences: Vec<Option<Audience>>,
    now: WallMs,
}

impl Lookup<'_, '_> {
    /// Assembles the alarm `item` from its `stored` alerts and notes.
    fn alarm(&self, item: &str, stored: &[Arc<AlertView>]) -> anyhow::Result<Alarm> {
        let mut by_label = self.group(stored)?;

        let mut alarm = Alarm::default();
        for &label in Tlp::ALL.iter().filter(|it| self.records.shows(**it)) {
            let mut series = by_label.remove(&label).unwrap_or_default();
            let last_stored = series.keys().next_back().copied().unwrap_or(0);
            let count = self.last_gone(item, label, last_stored)?;
            alarm.counts.insert(label, count);
            if count == 0 {
                continue;
            }

            let latest = self.take_latest(&mut series, item, label, count)?;
            series.retain(|_, earlier| earlier.active(self.now).next().is_some());
            alarm.occurrences.push(latest);
            alarm.occurrences.extend(series.into_values().rev());
        }

        for occurrence in &mut alarm.occurrences {
            self.add_labels_at_ending(occurrence)?;
        }
        Ok(alarm)
    }

    fn add_labels_at_ending(&self, occurrence: &mut AlarmOccurrence) -> anyhow::Result<()> {
        for alert in &occurrence.alerts {
            if !alert.status.is_terminal() || self.first_label(alert) == alert.tlp {
                continue;
            }

            let snapshot = self.records.snapshot()?;
            let record = self.records.views.record(&snapshot, alert.id)?;

            // An alert that a tombstone has ended has no ending of its own.
            let label = record.and_then(|record| record.label_at_ending());
            let label = label.unwrap_or_else(|| self.first_label(alert));
            occurrence.labels_at_ending.insert(alert.id, label);
        }

        Ok(())
    }

    /// Groups the `stored` alerts and notes, and the copies of those alerts, by their first label and their occurrence.
    fn group(&self, stored: &[Arc<AlertView>]) -> anyhow::Result<BTreeMap<Tlp, Series>> {
        let mut by_label = BTreeMap::<Tlp, Series>::new();
        for alert in stored.iter().filter(|alert| alert.exercise.is_none()) {
            let Some(name) = alert.external_id.as_deref().and_then(Name::parse) else {
                continue;
            };

            let label = name.label.unwrap_or_else(|| self.first_label(alert));
            let occurrence = by_label
                .entry(label)
                .or_default()
                .entry(name.number)
                .or_insert_with(|| AlarmOccurrence::new(name.id.to_owned(), label));
            if name.is_hold {
                occurrence.hold = Some(alert.clone());
                continue;
            }

            occurrence.alerts.push(alert.clone());
            if alert.status == AlertStatus::Superseded {
                occurrence.alerts.extend(self.copies(alert.id)?);
            }
        }

        Ok(by_label)
    }

    /// Removes the latest occurrence from `series`, which has had `count` of them. One that is gone is rebuilt from its remains.
    fn take_latest(
        &self,
        series: &mut Series,
        item: &str,
        label: Tlp,
        count: u64,
    ) -> anyhow::Result<AlarmOccurrence> {
        let id = occurrences::alert_id(item, label, count);
        let mut latest = series
            .remove(&count)
            .unwrap_or_else(|| AlarmOccurrence::new(id, label));
        self.add_remains(&mut latest)?;

        // An expired alert is pruned without a tombstone, so a number below a pruned one can be used again.
        let is_known = !latest.alerts.is_empty() || latest.erased_label.is_some();
        if !is_known
            && latest.hold.is_none()
            && let Some((_, stored)) = series.pop_last()
        {
            latest = stored;
        }

        latest.is_hold_gone =
            latest.hold.is_none() && self.is_gone(&occurrences::hold_id(&latest.id))?;
        Ok(latest)
    }

    /// Returns the last of the erased or pruned occurrences that follow the number `after`, or `after` if there is none.
    fn last_gone(&self, item: &str, label: Tlp, after: u64) -> anyhow::Result<u64> {
        // An alarm may have flapped thousands of times, so the step doubles, and starts again after it has overshot.
        let mut last = after;
        let mut step = 1_u64;
        while let Some(number) = last.checked_add(step) {
            if self.is_gone(&occurrences::alert_id(item, label, number))? {
                last = number;
                step = step.saturating_mul(2);
            } else if step > 1 {
                step = 1;
            } else {
                break;
            }
        }

        Ok(last)
    }

    /// Returns whether the alert with `external_id` was erased, pruned or retracted.
    fn is_gone(&self, external_id: &str) -> anyhow::Result<bool> {
        let views = self.records.views;
        for record in self.record_ids(external_id) {
            let row = self.records.lock_listing().get_any(record).copied();
            if row.is_some_and(|row| row.is_hidden) {
                return Ok(true);
            }

            let tombstones = views.tombstones(&*self.records.snapshot()?, record, self.member)?;
            if !tombstones.is_empty() {
                return Ok(true);
            }
        }

        self.is_erased(external_id)
    }

    /// Adds what is left of the alert of `occurrence`, if that is gone: its copies, and the mark of its erasure.
    fn add_remains(&self, occurrence: &mut AlarmOccurrence) -> anyhow::Result<()> {
        if occurrence.alerts.iter().any(|it| it.end_reason.is_none()) {
            return Ok(());
        }

        // Nothing shows whether the caller saw an erased alert, so it must not learn of a hidden copy.
        for original in self.record_ids(&occurrence.id) {
            let copies = self.copies(original)?.into_iter();
            let shown = copies.filter(|copy| was_shown(self.records, copy));
            occurrence.alerts.extend(shown);
        }

        if !self.is_erased(&occurrence.id)? {
            return Ok(());
        }
        for &label in Tlp::ALL.iter().filter(|it| **it >= occurrence.first_label) {
            for until in occurrences::pending_expiries(self.now) {
                if self.is_erased(&occurrences::erasure_mark(&occurrence.id, label, until))? {
                    occurrence.erased_label = Some(label);
                    occurrence.heard_before_erasure =
                        Some(WallMs(until.0.saturating_sub(ALARM_LIFETIME_MS)));
                }
            }
        }

        Ok(())
    }

    fn is_erased(&self, item: &str) -> anyhow::Result<bool> {
        let snapshot = self.records.snapshot()?;
        let views = self.records.views;
        Ok(views.is_item_erased(&snapshot, self.member, item)?)
    }

    /// Returns the IDs that the alert with `external_id` can have.
    fn record_ids(&self, external_id: &str) -> Vec<RecordId> {
        let member = self.member;
        let audiences = self.audiences.iter().cloned();
        audiences
            .map(|audience| alert_id(member, external_id, vec![member], audience))
            .collect()
    }

    fn first_label(&self, alert: &AlertView) -> Tlp {
        let listing = self.records.lock_listing();
        let row = listing.get(alert.id);
        row.map_or(alert.tlp, |row| row.lowest_tlp)
    }

    /// Loads the copies that this member has made of `alert` by readdressing it once or more, whatever their labels.
    fn copies(&self, alert: RecordId) -> anyhow::Result<Vec<Arc<AlertView>>> {
        let snapshot = self.records.snapshot()?;
        let copies = later_versions(self.records.views, &snapshot, self.member, alert)?;
        Ok(copies.into_iter().map(Arc::new).collect())
    }
}
