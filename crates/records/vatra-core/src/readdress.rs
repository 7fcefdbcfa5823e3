//! Readdressing: replaces an alert with a copy for a different audience or with a different label.
//!
//! This is the only way to widen disclosure, that is, to lower a label or add readers (docs/design/merging.md).

mod authorship;
mod endings;
mod forwarding;
mod history;
mod import_notes;
mod labels;
mod versions;

use std::collections::BTreeSet;

use vatra_protocol::{Audience, FieldError, MemberCode, Position};
use vatra_record::Record;
use vatra_replica::Now;
use vatra_schema::alert_elements::TimelineEntry;
use vatra_schema::change::{Create, Initiator, TLP};
use vatra_schema::draft::{AlertCreates, AlertDraft, AlertPatch, Patched, SetPatch};
use vatra_schema::enums::{AlertKind, AlertStatus, Tlp};
use vatra_schema::view::AlertView;
use vatra_schema::{Change, SectionId, record_id};
use vatra_store::Snapshot;

use self::authorship::OwnContent;
pub(crate) use self::forwarding::CopyFilter;
pub use self::forwarding::{SOURCE_LABEL_PREFIX, WITHHELD};
pub use self::history::ImportHistory;
pub use self::labels::laxer_versions_of;
use self::labels::{originals_of, raised_label};
pub use self::versions::{current_copies, earlier_versions, later_versions};
use crate::NodeCore;
use crate::calls::Outcome;
use crate::local::{CallOptions, LocalError, Writes, check_open, patch_writes};

/// Timeline text for the previous audience of a readdressed alert. It omits the reason, which may concern those
/// members.
const REPLACED: &str = "Replaced by a version for other readers. If you do not have it, no newer version is shared with you.";

/// Prefix of the timeline entry that records why an alert was readdressed.
const REASON_PREFIX: &str = "Readdressed: ";

/// A request to readdress an alert to a different audience.
#[derive(Clone, Debug)]
pub struct ReaddressParams {
    /// The new audience, or `None` for the whole federation.
    pub audience: Option<Audience>,
    /// The new TLP label, or `None` to keep the current one.
    pub tlp: Option<Tlp>,
    /// The reason, which is shown only to the new audience.
    pub reason: Option<TimelineEntry>,
    /// Whether to evaluate the request without writing. The result then describes the original, and names the fields
    /// that the copy would lack.
    pub is_dry_run: bool,
}

impl ReaddressParams {
    /// Returns the field with which the request widens the disclosure of `alert`, if any.
    fn widening_field(&self, alert: &AlertView) -> Option<&'static str> {
        let adds_readers = alert
            .audience
            .as_ref()
            .is_some_and(|old| old.is_widened_by(self.audience.as_ref()));
        if self.tlp.is_some_and(|tlp| tlp < alert.tlp) {
            Some(TLP)
        } else {
            adds_readers.then_some("audience")
        }
    }

    /// Checks that a client of `member` may make this request.
    fn authorise(
        &self,
        member: MemberCode,
        alert: &AlertView,
        options: &CallOptions,
    ) -> Result<(), LocalError> {
        let owner = alert.owner;
        let widening = self.widening_field(alert);

        // A co-writer may not even narrow the audience: it would own the copy, and could then widen that.
        let (problem, remedy) = if member != owner {
            (
                format!("can be changed only by {owner}, which owns the alert"),
                format!("ask {owner} to readdress it"),
            )
        } else if widening.is_some() && !options.may_widen {
            let problem = "would disclose the alert more widely, which requires the operator role";
            (
                problem.to_owned(),
                "use a token created with --role operator".to_owned(),
            )
        } else {
            return Ok(());
        };

        Err(LocalError::Forbidden(FieldError::new(
            widening.unwrap_or("audience"),
            problem,
            remedy,
        )))
    }
}

impl NodeCore {
    /// Builds a copy of `alert` for the new audience, and the edit that marks the original as superseded.
    ///
    /// A stricter label also applies to `alert` and to the alerts that it was copied from.
    pub(crate) fn readdress(
        &self,
        now: Now,
        snapshot: &Snapshot,
        record: &Record,
        alert: &AlertView,
        request: ReaddressParams,
        options: &CallOptions,
    ) -> Result<Outcome, LocalError> {
        let member = self.me.member;
        request.authorise(member, alert, options)?;
        if alert.kind == AlertKind::Note {
            return Err(LocalError::Invalid(FieldError::new(
                "audience",
                "cannot be changed for a note",
                "publish its text in an alert of another kind",
            )));
        }
        if alert.exercise.is_some() {
            return Err(LocalError::Invalid(FieldError::new(
                "audience",
                "cannot be changed for an alert in an exercise",
                "publish a new alert",
            )));
        }

        let views = &self.projector.views;
        let parts = views.part_views(snapshot, alert)?;
        if parts.len() < alert.active_parts().len() {
            return Err(LocalError::Invalid(FieldError::new(
                "indicators",
                "have not all been replicated to this node yet",
                "retry once this node has caught up",
            )));
        }

        // Only the responses of writers affect the copy, so no other member can prevent readdressing.
        let responses = alert.writers.iter().copied().map(SectionId::Response);
        let mut sections = responses.chain([SectionId::Core, SectionId::Unknown]);
        if sections.any(|section| record.is_newer_in(section))
            || parts.iter().any(|part| part.newer_than_node)
        {
            return Err(LocalError::NewerThanNode);
        }

        let mut whole = alert.clone();
        whole.inline_parts(parts);
        let mut draft = AlertDraft::from_view(whole);

        // The copy has no responses, so keep what the writers have reported as false positives off the blocklists.
        let responses = alert
            .writers
            .iter()
            .filter_map(|writer| alert.responses.get(writer));
        let reports = responses.flat_map(|response| response.false_positives());
        let reported = BTreeSet::from_iter(reports.map(|report| report.of.as_deref()));
        for indicator in &mut draft.indicators {
            if reported.contains(&None) || reported.contains(&Some(indicator.iid.as_str())) {
                indicator.to_ids = Some(false);
            }
        }

        // Drop the reasons for earlier readdressing, which were meant for the audience at that time.
        draft
            .timeline
            .retain(|entry| entry.text != REPLACED && !entry.text.starts_with(REASON_PREFIX));

        let mut left_out = Vec::new();
        if request.widening_field(alert).is_some()
            && let Some(own) = OwnContent::read(views, snapshot, alert)?
        {
            left_out = own.remove_from(&mut draft)?;
        }

        draft.writers.retain(|writer| {
            request
                .audience
                .as_ref()
                .is_none_or(|audience| audience.contains(*writer))
        });
        draft.audience = request.audience.as_ref().map(Audience::codes);
        draft.tlp = request.tlp.unwrap_or(alert.tlp);
        draft.supersedes = vec![alert.id];

        // Edits can append more entries to a timeline than one request may have.
        let earlier_entries = std::mem::take(&mut draft.timeline);
        draft
            .timeline
            .extend(request.reason.map(|entry| TimelineEntry {
                text: format!("{REASON_PREFIX}{}", entry.text),
                ..entry
            }));
        draft.check().map_err(LocalError::Invalid)?;
        draft.timeline.splice(..0, earlier_entries);

        let mut class = draft.class();
        let tlp = draft.tlp;

        let mut replaced = Vec::new();
        if tlp > alert.tlp {
            replaced = originals_of(views, snapshot, alert)?;
        }

        // Derive the new ID from the old one, so that a retried call finds the same record.
        let AlertCreates {
            alert: mut create,
            mut parts,
        } = draft
            .into_creates(member, alert.id.0)
            .map_err(LocalError::Invalid)?;

        // The copy of an imported alert includes people's edits.
        for create in parts.iter_mut().chain([&mut create]) {
            create.initiator = Initiator::Person;
        }

        let new = record_id(member, &create);
        if alert.status == AlertStatus::Superseded
            && let Some(id) = snapshot.id(new)?.filter(|id| id.created > Position(0))
        {
            // A request for another label is not a retry, and must not be reported as done.
            if views
                .view(snapshot, new)?
                .is_none_or(|copy| copy.summary().tlp != tlp)
            {
                return Err(LocalError::Ended(alert.status));
            }

            let written = self.existing_write(snapshot, new, id.created)?;
            let is_lost = |part: &Create| matches!(snapshot.id(record_id(member, part)), Ok(None));
            let continuations = create.split_off_continuations(member);
            let stored = self.stored_continuations(snapshot, new)?;
            let missing_parts = parts
                .into_iter()
                .filter(is_lost)
                .map(Change::Create)
                .chain(stored.missing(continuations))
                .collect();

            // The first attempt may have failed to raise the originals.
            replaced.push(alert.clone());
            let raises = self.raise_labels(snapshot, &replaced, tlp, &mut class)?;
            return Ok(Outcome::repeated(written, class, missing_parts, raises));
        }

        // This must follow the check for a retry, because the first attempt has already ended the original.
        check_open(alert)?;
        let add = vec![TimelineEntry {
            at: now.wall,
            author: None,
            text: REPLACED.to_owned(),
        }];
        let mut ending = AlertPatch {
            timeline: SetPatch::Change {
                add,
                remove: Vec::new(),
            },
            ..AlertPatch::status(AlertStatus::Superseded)
        };
        if let Some(label) = raised_label(alert, tlp) {
            ending.tlp = Patched::To(label);
            class = class.min(self.class_of_restriction(snapshot, alert.id));
        }

        let mut superseded = self.raise_labels(snapshot, &replaced, tlp, &mut class)?;
        if let Some(mut writes) = patch_writes(ending, class, self.editor(), record, alert, &[])? {
            // The desk could not otherwise tell this ending from one by the source.
            if alert.source().is_some() {
                self.record_edit(record, alert, false, &mut writes);
            }
            superseded.extend(writes.own);
        }

        Ok(Outcome::Writes(Writes {
            kept_fields: left_out,
            versions: superseded,
            ..Writes::creation(member, class, create, parts)
        }))
    }
}
