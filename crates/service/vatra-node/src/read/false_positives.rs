//! The index of this member's reports of false positives (docs/design/outputs.md).
//!
//! While an alert is visible, our response to it says which reports are in force. Once it is erased, pruned or withheld,
//! their [notes](note) do.

mod note;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{FalsePositive, ServiceError};
use vatra_formats::export::blocklist::Exemption;
use vatra_projection::listing::{JournalMark, ListRow};
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::observable::Observable;
use vatra_schema::view::{AlertView, Summary};

pub(crate) use self::note::{NoteBody, Report};
use super::catalog::Catalog;
use super::reader::{Disclosed, RecordReader};
use super::visible_records::VisibleRecords;

/// All callers share the index, so it ignores their clearances.
pub(crate) struct FalsePositiveIndex {
    member: MemberCode,
    mark: JournalMark,
    /// The visible alerts that have a note, or a report of any member.
    alerts: BTreeMap<RecordId, ReportedAlert>,
    /// The alerts that were or would be in `alerts`, but are not visible. They may return.
    absent: BTreeSet<RecordId>,
    /// The notes that have not ended.
    notes: BTreeMap<RecordId, Note>,
    exemptions: Arc<[Exemption]>,
    /// Increases whenever the index changes.
    revision: u64,
}

#[derive(PartialEq, Eq)]
struct ReportedAlert {
    issued_at: WallMs,
    tlp: Tlp,
    is_exercise: bool,
    /// The current reports that name values.
    reports: BTreeSet<Report>,
    /// The IDs of all our sightings, including the replaced ones.
    sightings: BTreeSet<String>,
}

struct Note {
    report: Report,
    tlp: Tlp,
}

/// A report about real alerts, with the records that hold it.
pub(crate) struct Decision {
    pub(crate) report: Report,
    pub(crate) tlp: Tlp,
    /// Whether our response to a visible alert has the report.
    pub(crate) is_in_response: bool,
    /// Whether the blocklists obey it. They do not if its alert is visible without the report.
    pub(crate) is_in_force: bool,
    pub(crate) notes: Vec<RecordId>,
}

/// The writes that bring the notes into line with the reports.
#[derive(Default)]
pub(crate) struct Upkeep {
    /// The missing notes, each with its label.
    pub(crate) missing: Vec<(NoteBody, Tlp)>,
    /// The notes whose reports were replaced.
    pub(crate) undone: Vec<RecordId>,
    /// The reports that were withdrawn while their alerts were withheld, and that our responses still have.
    pub(crate) withdrawn: Vec<Report>,
    /// The notes whose alerts have a stricter label, each with that label.
    pub(crate) raised: Vec<(RecordId, Tlp)>,
}

/// What has become of the notes of a report that the index has no note for.
enum LastNote {
    /// It has just been written.
    Open,
    Withdrawn,
    /// There is none, or it has ended for another reason. This would be the next one.
    Missing(NoteBody),
}

impl Catalog {
    /// Brings the index up to date, and passes it to `work` regardless of clearance.
    pub(crate) async fn unchecked_false_positives<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Fn(&FalsePositiveIndex, &VisibleRecords<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let catalog = self.clone();
        self.fully_cleared_reader()
            .read_unaudited(move |records| {
                let mut index = catalog.blocklists.false_positives.lock();
                index.refresh(records)?;
                work(&index, records)
            })
            .await
    }

    /// Returns the decisions whose labels `caller` is cleared for. The read is not audited.
    pub(crate) async fn decisions_for(
        self: &Arc<Self>,
        caller: &Caller,
    ) -> Result<Vec<Decision>, ServiceError> {
        let mut decisions = self
            .unchecked_false_positives(|index, _| Ok(index.decisions()))
            .await?;
        decisions.retain(|decision| caller.is_cleared_for(decision.tlp));
        Ok(decisions)
    }
}

impl RecordReader {
    /// Lists this member's reports of false positives that are in force, in the order of their values.
    pub async fn false_positives(&self) -> Result<Vec<FalsePositive>, ServiceError> {
        let mut decisions = self.catalog.decisions_for(&self.caller).await?;
        decisions.retain(|decision| decision.is_in_force);

        let Disclosed { value, records } = Decision::describe_all(&decisions);
        self.audit("listFalsePositives", records);
        Ok(value)
    }
}

impl Decision {
    /// Describes `decisions` for a client, in the order of their values.
    pub(crate) fn describe_all(decisions: &[Decision]) -> Disclosed<Vec<FalsePositive>> {
        let mut items = Vec::new();
        let mut records = Vec::new();
        for decision in decisions {
            let alert = decision.is_in_response.then_some(decision.report.alert);
            let note = decision.notes.first().copied();
            records.extend(alert.or(note).map(|record| (record, decision.tlp)));
            items.push(FalsePositive {
                values: decision.report.values.clone(),
                tlp: decision.tlp,
                clearance: decision.report.clearance,
                alert,
                note,
            });
        }

        items.sort_by(|a, b| a.values.cmp(&b.values));
        Disclosed {
            value: items,
            records,
        }
    }
}

impl FalsePositiveIndex {
    pub(super) fn new(member: MemberCode) -> FalsePositiveIndex {
        FalsePositiveIndex {
            member,
            mark: JournalMark::default(),
            alerts: BTreeMap::new(),
            absent: BTreeSet::new(),
            notes: BTreeMap::new(),
            exemptions: Arc::default(),
            revision: 0,
        }
    }

    /// Returns the values of the reports that are in force.
    pub(super) fn exemptions(&self) -> Arc<[Exemption]> {
        self.exemptions.clone()
    }

    /// Returns a number that increases whenever a report or a note changes.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns whether `record` is the note of a report, and has not ended.
    pub(crate) fn has_note(&self, record: RecordId) -> bool {
        self.notes.contains_key(&record)
    }

    /// Returns the writes that are due. A report whose note has ended gets another only if it is about `answered`, the
    /// alert to which a client has just responded. Siblings that disagree would otherwise write and end notes for ever.
    pub(crate) fn upkeep(
        &self,
        records: &VisibleRecords<'_>,
        answered: Option<RecordId>,
    ) -> anyhow::Result<Upkeep> {
        let mut upkeep = Upkeep::default();
        let mut noted = BTreeSet::new();
        for (id, note) in &self.notes {
            noted.insert(&note.report);
            let Some(alert) = self.alert_of(&note.report) else {
                continue;
            };

            if note.tlp < alert.tlp {
                upkeep.raised.push((*id, alert.tlp));
            }

            // A note can arrive before its report, so only a sighting that has been replaced ends it.
            if !alert.reports.contains(&note.report)
                && alert.sightings.contains(&note.report.sighting)
            {
                upkeep.undone.push(*id);
            }
        }

        for alert in self.alerts.values().filter(|alert| !alert.is_exercise) {
            for report in alert.reports.iter().filter(|it| !noted.contains(it)) {
                match self.last_note(records, report)? {
                    LastNote::Withdrawn => upkeep.withdrawn.push(report.clone()),
                    LastNote::Missing(body)
                        if body.number == 0 || answered == Some(report.alert) =>
                    {
                        upkeep.missing.push((body, alert.tlp));
                    }
                    LastNote::Missing(_) | LastNote::Open => {}
                }
            }
        }

        Ok(upkeep)
    }

    /// Reads the records that have changed. `records` must be cleared for every label.
    pub(super) fn refresh(&mut self, records: &VisibleRecords<'_>) -> anyhow::Result<()> {
        let result = self.read_changes(records);
        if result.is_err() {
            self.mark = JournalMark::default();
        }
        result
    }

    fn read_changes(&mut self, records: &VisibleRecords<'_>) -> anyhow::Result<()> {
        let mut has_changed = false;
        let mut rows = Vec::new();
        match records.changed_since(&mut self.mark) {
            Some(changed) => {
                let mut has_pruned = false;
                for created in BTreeSet::from_iter(changed) {
                    match records.unchecked_row(created) {
                        Some(row) if self.concerns(&row) => rows.push(row),
                        Some(_) => {}
                        None => has_pruned = true,
                    }
                }
                if has_pruned {
                    has_changed = self.forget_removed(records);
                }
            }
            None => {
                has_changed = true;
                self.alerts.clear();
                self.absent.clear();
                self.notes.clear();
                records.unchecked_scan(|row| {
                    if self.concerns(row) {
                        rows.push(*row);
                    }
                });
            }
        }

        let mut alerts = BTreeSet::new();
        for row in rows {
            if self.notes.contains_key(&row.record) || row.summary.is_note() {
                has_changed |= self.read_note(records, row.record)?;
                alerts.extend(self.notes.get(&row.record).map(|note| note.report.alert));
            } else {
                alerts.insert(row.record);
            }
        }
        for alert in alerts {
            has_changed |= self.read_alert(records, alert)?;
        }

        if has_changed {
            self.revision += 1;
            self.exemptions = self.list_exemptions().into();
        }
        Ok(())
    }

    /// Returns whether a change of the record of `row` can change the index.
    fn concerns(&self, row: &ListRow) -> bool {
        let summary = &row.summary;
        let id = &row.record;
        if self.alerts.contains_key(id) || self.absent.contains(id) || self.notes.contains_key(id) {
            true
        } else if summary.is_note() {
            self.may_be_note(summary)
        } else {
            // The summary of an alert with a report of any member has no bound of its age.
            summary.contents.has_responses && !summary.contents.recency.is_bounded()
        }
    }

    fn may_be_note(&self, summary: &Summary) -> bool {
        // Unlike the other notes of the node, these have no external ID.
        summary.owner == self.member && summary.item.is_none() && is_open(summary)
    }

    /// Removes the records that have left the listing, and returns whether there were any.
    fn forget_removed(&mut self, records: &VisibleRecords<'_>) -> bool {
        let before = self.alerts.len() + self.notes.len();
        self.notes.retain(|id, _| records.row(*id).is_some());
        for (id, _) in self
            .alerts
            .extract_if(.., |id, _| records.row(*id).is_none())
        {
            self.absent.insert(id);
        }

        self.alerts.len() + self.notes.len() < before
    }

    /// Returns whether the record `id` was or is the note of a report.
    fn read_note(&mut self, records: &VisibleRecords<'_>, id: RecordId) -> anyhow::Result<bool> {
        let was_known = self.notes.remove(&id).is_some();
        let is_open = records.row(id).is_some_and(|row| is_open(&row.summary));

        if is_open
            && let Some(view) = load(records, id)?
            && let Some(body) = NoteBody::of(&view)
        {
            let note = Note {
                report: body.false_positive,
                tlp: view.tlp,
            };
            self.notes.insert(id, note);
            return Ok(true);
        }

        Ok(was_known)
    }

    /// Returns whether what the index knows about the alert `id` has changed.
    fn read_alert(&mut self, records: &VisibleRecords<'_>, id: RecordId) -> anyhow::Result<bool> {
        let known = self.alerts.remove(&id);
        let Some(view) = load(records, id)? else {
            self.absent.insert(id);
            return Ok(known.is_some());
        };

        let alert = ReportedAlert::of(&view, self.member);
        let has_changed = known.as_ref() != Some(&alert);
        self.absent.remove(&id);
        self.alerts.insert(id, alert);
        Ok(has_changed)
    }

    /// Returns the alert of `report` if it is visible.
    fn alert_of(&self, report: &Report) -> Option<&ReportedAlert> {
        let alert = self.alerts.get(&report.alert)?;
        (alert.issued_at == report.issued_at).then_some(alert)
    }

    fn list_exemptions(&self) -> Vec<Exemption> {
        let mut reports = Vec::new();
        for alert in self.alerts.values() {
            reports.extend(alert.reports.iter().map(|it| (it, alert.is_exercise)));
        }
        for note in self.notes.values() {
            if self.alert_of(&note.report).is_none() {
                reports.push((&note.report, false));
            }
        }

        let mut exemptions = Vec::new();
        for (report, is_exercise) in reports {
            for value in report.values.iter().filter_map(|it| Observable::detect(it)) {
                exemptions.push(Exemption::FalsePositive {
                    value,
                    clearance: report.clearance,
                    is_exercise,
                });
            }
        }
        exemptions
    }

    fn decisions(&self) -> Vec<Decision> {
        let decide = |report: &Report| {
            let alert = self.alert_of(report);
            let is_in_response = alert.is_some_and(|alert| alert.reports.contains(report));
            Decision {
                report: report.clone(),
                tlp: alert.map_or(Tlp::Clear, |alert| alert.tlp),
                is_in_response,
                is_in_force: is_in_response || alert.is_none(),
                notes: Vec::new(),
            }
        };

        let mut decisions = BTreeMap::new();
        for alert in self.alerts.values().filter(|alert| !alert.is_exercise) {
            decisions.extend(alert.reports.iter().map(|it| (it, decide(it))));
        }
        for (id, note) in &self.notes {
            let decision = decisions
                .entry(&note.report)
                .or_insert_with(|| decide(&note.report));
            decision.tlp = decision.tlp.max(note.tlp);
            decision.notes.push(*id);
        }

        decisions.into_values().collect()
    }

    fn last_note(&self, records: &VisibleRecords<'_>, report: &Report) -> anyhow::Result<LastNote> {
        let mut body = NoteBody {
            false_positive: report.clone(),
            number: 0,
        };

        loop {
            let id = body.id(self.member)?;
            match records.lock_listing().get_any(id) {
                None => return Ok(LastNote::Missing(body)),
                Some(row) if !row.is_hidden && is_open(&row.summary) => return Ok(LastNote::Open),
                Some(row) if row.summary.status == Report::WITHDRAWN => {
                    return Ok(LastNote::Withdrawn);
                }
                Some(_) => body.number += 1,
            }
        }
    }
}

impl Report {
    /// The status of a note whose report was withdrawn while no response could record that.
    pub(crate) const WITHDRAWN: AlertStatus = AlertStatus::Superseded;
}

impl ReportedAlert {
    fn of(view: &AlertView, member: MemberCode) -> ReportedAlert {
        let mut alert = ReportedAlert {
            issued_at: view.issued_at,
            tlp: view.tlp,
            is_exercise: view.exercise.is_some(),
            reports: BTreeSet::new(),
            sightings: BTreeSet::new(),
        };
        let Some(response) = view.responses.get(&member) else {
            return alert;
        };

        alert.sightings = response.sightings.iter().map(|it| it.id.clone()).collect();
        for sighting in response.false_positives() {
            if !sighting.values.is_empty() {
                alert.reports.insert(Report {
                    alert: view.id,
                    issued_at: view.issued_at,
                    sighting: sighting.id.clone(),
                    values: sighting.values.clone(),
                    clearance: sighting.clearance.unwrap_or(view.tlp),
                });
            }
        }
        alert
    }
}

/// Returns whether a note has not ended. A sibling that writes the same note concurrently disputes its end, but knows
/// nothing newer.
fn is_open(summary: &Summary) -> bool {
    !summary.status.is_terminal() && !summary.cancel_disputed
}

/// Loads an alert without its parts. The node's status reports a corrupt one, which counts as absent here.
fn load(records: &VisibleRecords<'_>, id: RecordId) -> anyhow::Result<Option<Box<AlertView>>> {
    if records.row(id).is_none() {
        return Ok(None);
    }

    match records.alert(id) {
        Ok(alert) => Ok(alert),
        Err(error) if error.is_io() => Err(error.into()),
        Err(_) => Ok(None),
    }
}
