//! What people have decided about a polled alert, in a form that its successors can take over (docs/design/imports.md).
//!
//! An erasure deletes the edits with the alert, and its item may return months later. They are therefore kept in desk notes,
//! whose IDs derive from a key, such as that alert's ID. The notes are active, so they are never pruned. They hold no text, because any
//! text may quote what the source has restricted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use vatra_api_types::ServiceError;
use vatra_core::ImportHistory;
use vatra_formats::identity::fingerprint;
use vatra_formats::import::handling::is_permission;
use vatra_protocol::{Audience, Class, MemberCode, RecordId, Sha256, WallMs};
use vatra_schema::RecordKind;
use vatra_schema::change::{Create, IdSeed, TLP, record_id};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertKind, Handling, Sector, Severity, SightingKind, Tlp};
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::{AlertView, View};

use super::false_positives::Report;
use super::reader::RecordReader;
use super::visible_records::VisibleRecords;
use super::warning_traits::WarningTraits;

/// Maximum number of indicators in one note, which keeps it within the size of a change.
const NOTE_INDICATORS_MAX: usize = 500;

/// The decisions of this member's people about one alert, or about several generations of an item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeptEdits {
    /// By the fingerprint of the indicator's ID.
    indicators: BTreeMap<u64, Verdict>,
    /// The rules that people have added.
    pub(crate) handling: BTreeSet<Handling>,
    pub(crate) severity: Option<Severity>,
    pub(crate) expires: Option<Chosen<WallMs>>,
    /// The readers to which the alert was readdressed.
    readers: Option<Chosen<Audience>>,
    /// The label below which no successor starts.
    pub(crate) label: Option<Tlp>,
    /// The clearance with which the whole alert was reported as a false positive.
    pub(crate) report: Option<Tlp>,
    /// The date of the version in which the source restricted the alert. Earlier versions still have what it restricts.
    pub(crate) restricted_at: Option<WallMs>,
    /// Whether the erased alert was a copy that had outlived its original, whose tombstone allows no successor.
    pub(crate) succeeds_orphan: bool,
    /// For a CAP warning, what tells its successor from the other warnings of its bulletin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<WarningTraits>,
}

/// A person's choice for a field that can be empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chosen<T> {
    pub(crate) value: Option<T>,
}

/// What people have decided about an indicator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Removed,
    /// It stays in the alert, but is not blocked.
    Unblocked,
    /// It is a false positive while the report with this [key](report_key) is in force.
    Reported(u64),
    /// It follows its source, whatever was decided in an earlier generation.
    Listed,
}

/// The notes about one alert.
#[derive(Default)]
pub(crate) struct EditNotes {
    pub(crate) edits: KeptEdits,
    pub(crate) count: usize,
}

impl KeptEdits {
    /// Returns the decisions in `alert`, which must include the indicators of its parts.
    pub(crate) fn of(alert: &AlertView, history: &ImportHistory) -> KeptEdits {
        KeptEdits::read(alert, |field| history.local_elements(field))
    }

    /// Like [`KeptEdits::of`], for a copy whose original is gone. Nothing shows who has written what it was created with, so
    /// only what restricts its use counts as a decision.
    pub(crate) fn of_orphan(alert: &AlertView, history: &ImportHistory) -> KeptEdits {
        let mut kept = KeptEdits::read(alert, |field| history.edited_elements(field).collect());

        for indicator in &alert.indicators {
            if indicator.to_ids == Some(false) {
                kept.decide(fingerprint(&indicator.iid), Verdict::Unblocked);
            }
        }

        let rules = alert.handling.iter().copied();
        kept.handling
            .extend(rules.filter(|rule| !is_permission(*rule)));
        kept
    }

    /// Returns the same `verdict` about each of the indicators `iids`.
    pub(crate) fn about<'a>(iids: impl Iterator<Item = &'a str>, verdict: Verdict) -> KeptEdits {
        KeptEdits {
            indicators: iids.map(|iid| (fingerprint(iid), verdict)).collect(),
            ..KeptEdits::default()
        }
    }

    /// Returns only the decisions that also apply to another alert with some of the same values.
    pub(crate) fn into_fields(self) -> KeptEdits {
        KeptEdits {
            indicators: BTreeMap::new(),
            report: None,
            restricted_at: None,
            succeeds_orphan: false,
            ..self
        }
    }

    /// `edited_in` returns the keys of the elements of a set that people have written. That of another field is empty.
    fn read<'h>(
        alert: &AlertView,
        edited_in: impl Fn(&'static str) -> BTreeSet<&'h str>,
    ) -> KeptEdits {
        let mut kept = KeptEdits::default();

        let edited = edited_in("indicators");
        for iid in &edited {
            kept.indicators.insert(fingerprint(iid), Verdict::Removed);
        }
        for indicator in alert
            .indicators
            .iter()
            .filter(|it| edited.contains(it.iid.as_str()))
        {
            let verdict = match indicator.to_ids {
                Some(false) => Verdict::Unblocked,
                _ => Verdict::Listed,
            };
            kept.indicators.insert(fingerprint(&indicator.iid), verdict);
        }

        // Our report has unblocked the value at every member. Only its key is kept, because it may name a restricted value.
        let response = alert.responses.get(&alert.owner);
        for report in response.into_iter().flat_map(|it| it.false_positives()) {
            let clearance = report.clearance.unwrap_or(alert.tlp);
            if clearance < alert.tlp {
                continue;
            }

            let Some(iid) = &report.of else {
                kept.report = kept.report.max(Some(clearance));
                continue;
            };

            // A report without values does not outlive its alert.
            let verdict = if report.values.is_empty() {
                Verdict::Unblocked
            } else {
                Verdict::Reported(report_key(alert.id, &report.id))
            };
            if kept.verdict(iid) != Some(Verdict::Removed) {
                kept.decide(fingerprint(iid), verdict);
            }
        }

        let (rules, edited) = (alert.handling.iter().copied(), edited_in("handling"));
        kept.handling
            .extend(rules.filter(|rule| edited.contains(rule.as_str())));

        let is_local = |field| !edited_in(field).is_empty();
        kept.severity = is_local("severity").then_some(alert.severity);
        kept.expires = is_local("expires").then_some(Chosen {
            value: alert.expires,
        });
        kept.label = (is_local(TLP) || alert.tlp > Tlp::Green).then_some(alert.tlp);
        kept
    }

    /// Records that a person has readdressed the alert to `readers`.
    pub(crate) fn set_readers(&mut self, readers: Option<Audience>) {
        self.readers = Some(Chosen { value: readers });
    }

    pub(crate) fn verdict(&self, iid: &str) -> Option<Verdict> {
        self.indicators.get(&fingerprint(iid)).copied()
    }

    /// Records `verdict`, unless it is a report, whose withdrawal would then undo an edit.
    fn decide(&mut self, indicator: u64, verdict: Verdict) {
        let earlier = self.indicators.get(&indicator);
        let is_edited = matches!(earlier, Some(Verdict::Removed | Verdict::Unblocked));
        if !is_edited || !matches!(verdict, Verdict::Reported(_)) {
            self.indicators.insert(indicator, verdict);
        }
    }

    /// Adds `later` decisions, which outrank these.
    pub(crate) fn merge(&mut self, later: KeptEdits) {
        for (indicator, verdict) in later.indicators {
            self.decide(indicator, verdict);
        }

        self.handling.extend(later.handling);
        self.severity = later.severity.or(self.severity);
        self.expires = later.expires.or(self.expires.take());
        self.readers = later.readers.or(self.readers.take());
        self.label = later.label.max(self.label);
        self.report = later.report.or(self.report);
        self.restricted_at = later.restricted_at.max(self.restricted_at);
        self.succeeds_orphan |= later.succeeds_orphan;
        self.warning = later.warning.or(self.warning.take());
    }

    /// Applies the decisions to a version of the item, so that no alert ever blocks what people have unblocked.
    pub(crate) fn apply(&self, draft: &mut AlertDraft) {
        self.unblock(draft);

        for rule in &self.handling {
            if !draft.handling.contains(rule) {
                draft.handling.push(*rule);
            }
        }
        draft.severity = self.severity.unwrap_or(draft.severity);
        if let Some(Chosen { value }) = self.expires
            && (value.is_none() || value > draft.effective.max(draft.onset))
        {
            draft.expires = value;
        }
    }

    /// Applies only the decisions about indicators to `draft`.
    pub(crate) fn unblock(&self, draft: &mut AlertDraft) {
        if self.indicators.is_empty() {
            return;
        }

        draft.indicators.retain_mut(|indicator| {
            let verdict = self.verdict(&indicator.iid);
            if verdict == Some(Verdict::Unblocked) {
                indicator.to_ids = Some(false);
            }
            verdict != Some(Verdict::Removed)
        });
    }

    /// Takes from `draft` the readers that a person has left out. It adds none: a person who did has not seen this version.
    pub(crate) fn narrow(&self, draft: &mut AlertDraft) {
        let Some(Chosen {
            value: Some(readers),
        }) = &self.readers
        else {
            return;
        };

        // Both audiences include this member.
        let mut codes = readers.codes();
        if let Some(permitted) = &draft.audience {
            codes.retain(|code| permitted.contains(code));
        }
        draft.audience = Some(codes);
    }

    /// Returns the drafts and nonces of the notes of `member` that add the decisions to the `stored` ones about `alert`.
    pub(crate) fn into_notes(
        self,
        member: MemberCode,
        alert: RecordId,
        stored: &EditNotes,
    ) -> Vec<(AlertDraft, [u8; 16])> {
        let mut merged = stored.edits.clone();
        merged.merge(self.clone());
        if merged == stored.edits {
            return Vec::new();
        }

        let mut notes = Vec::new();
        let mut indicators = self.indicators.into_iter();
        let mut part = KeptEdits {
            indicators: BTreeMap::new(),
            ..self
        };
        while notes.is_empty() || indicators.len() > 0 {
            part.indicators = indicators.by_ref().take(NOTE_INDICATORS_MAX).collect();
            let title = "Edits of an earlier alert".to_owned();
            let draft = AlertDraft {
                body: Some(serde_json::to_string(&part).expect("the keys are numbers")),
                audience: Some(vec![member.to_string()]),
                // The desk takes notes of any other class for those of people, and shows them in a handover.
                class: Some(Class::Bulk),
                ..AlertDraft::new(
                    AlertKind::Note,
                    title,
                    Severity::Unknown,
                    vec![Sector::Government],
                    Tlp::Red,
                )
            };
            notes.push((draft, nonce(alert, stored.count + notes.len())));
        }

        notes
    }
}

impl RecordReader {
    /// Returns this member's false positives that are in force, by their [keys](report_key). The read is not audited.
    pub(crate) async fn reports_in_force(&self) -> Result<BTreeMap<u64, Report>, ServiceError> {
        let decisions = self.catalog.decisions_for(&self.caller).await?;
        let reports = decisions
            .into_iter()
            .filter(|it| it.is_in_force)
            .map(|it| it.report);
        Ok(reports
            .map(|it| (report_key(it.alert, &it.sighting), it))
            .collect())
    }

    /// Returns the notes about `alert`. The read is not audited.
    pub(crate) async fn edit_notes(&self, alert: RecordId) -> Result<EditNotes, ServiceError> {
        let member = self.catalog.context.member;
        self.read_unaudited(move |records| records.edit_notes(member, alert))
            .await
    }
}

impl VisibleRecords<'_> {
    /// Returns the notes of `member` about `alert`, whatever the caller's clearance. One that has ended counts for nothing.
    pub(crate) fn edit_notes(
        &self,
        member: MemberCode,
        alert: RecordId,
    ) -> anyhow::Result<EditNotes> {
        let mut notes = EditNotes::default();
        loop {
            let id = note_id(member, nonce(alert, notes.count));
            if self.lock_listing().get_any(id).is_none() {
                return Ok(notes);
            }
            notes.count += 1;

            if let Some(View::Alert(note)) = self.views.view(&*self.snapshot()?, id)?
                && !note.status.is_terminal()
                && let Ok(edits) = serde_json::from_str(note.body.as_deref().unwrap_or_default())
            {
                notes.edits.merge(edits);
            }
        }
    }
}

/// Returns the key of the notes about values of a source that the history of `alert`, or of its copy, does not show as such.
///
/// They are [removed](Verdict::Removed) before a readdressing, or [listed](Verdict::Listed) but written only by people.
pub(crate) fn origins_key(alert: RecordId) -> RecordId {
    derived_key(&format!("origins {alert}"))
}

/// Returns the key of the notes that the shard `item` of a list has received when the list was divided.
pub(crate) fn division_key(item: &str) -> RecordId {
    derived_key(&format!("division {item}"))
}

fn derived_key(subject: &str) -> RecordId {
    let hash = Sha256::digest(format!("vatra key of kept edits v1 {subject}"));
    RecordId(std::array::from_fn(|index| hash[index]))
}

/// Returns the ID of the desk note of `member` that has `nonce`.
pub(crate) fn note_id(member: MemberCode, nonce: [u8; 16]) -> RecordId {
    let id_seed = IdSeed::Nonce(nonce);
    let create = Create {
        kind: RecordKind::Alert,
        writers: vec![member],
        initiator: id_seed.initiator(),
        id_seed,
        ops: Vec::new(),
        audience: Audience::try_from(vec![member]).ok(),
    };
    record_id(member, &create)
}

/// Returns a false positive that repeats an earlier one about the indicator `of`, or about a whole alert.
///
/// It lacks the other fields of that report, which may not be meant for the readers of the new alert.
pub(crate) fn repeated_report(
    of: Option<String>,
    values: Vec<String>,
    clearance: Option<Tlp>,
) -> Sighting {
    let subject = fingerprint(of.as_deref().unwrap_or_default());
    Sighting {
        id: format!("repeated-{subject:016x}"),
        of,
        kind: Some(SightingKind::FalsePositive),
        first_seen: None,
        last_seen: None,
        count: None,
        location: None,
        source: None,
        values,
        clearance,
        replaces: None,
    }
}

/// Identifies a false positive without any of its text.
fn report_key(alert: RecordId, sighting: &str) -> u64 {
    fingerprint(&format!("{alert} {sighting}"))
}

fn nonce(alert: RecordId, number: usize) -> [u8; 16] {
    let hash = Sha256::digest(format!("vatra kept edits v1 {alert} {number}"));
    std::array::from_fn(|index| hash[index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_decisions_are_divided_among_notes_that_can_be_stored() {
        let member: MemberCode = "UA".parse().unwrap();
        let fingerprints = u64::MAX - NOTE_INDICATORS_MAX as u64..=u64::MAX;
        let edits = KeptEdits {
            indicators: fingerprints.map(|it| (it, Verdict::Reported(it))).collect(),
            expires: Some(Chosen { value: None }),
            ..KeptEdits::default()
        };

        let mut stored = EditNotes::default();
        for (draft, nonce) in edits.clone().into_notes(member, RecordId([1; 16]), &stored) {
            draft.check().unwrap();
            stored
                .edits
                .merge(serde_json::from_str(draft.body.as_deref().unwrap()).unwrap());
            stored.count += 1;

            let create = draft.into_create(member, nonce).unwrap();
            assert_eq!(record_id(member, &create), note_id(member, nonce));
        }

        assert_eq!((stored.count, &stored.edits), (2, &edits));
        assert!(
            edits
                .into_notes(member, RecordId([1; 16]), &stored)
                .is_empty()
        );
    }
}
