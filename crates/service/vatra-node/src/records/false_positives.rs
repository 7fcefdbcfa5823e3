//! Reports of false positives: the notes with which they outlive their alerts, and their withdrawal
//! (docs/design/outputs.md).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vatra_api_types::{FalsePositive, IfMatch, ServiceError, ServiceErrorKind, WriteResult};
use vatra_core::local::LocalOp;
use vatra_formats::identity::fingerprint;
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_runtime::threads::mailbox::{Producer, Urgency};
use vatra_schema::draft::{AlertPatch, Patched, ResponseDraft};
use vatra_schema::enums::AlertStatus;
use vatra_schema::observable::Observable;
use vatra_schema::response_elements::Sighting;

use super::{NewAlert, OnExisting, Records};
use crate::context::Queue;
use crate::read::{Decision, Disclosed, Report, Upkeep};

/// Minimum time between two checks of the notes, so that a burst of commits causes few of them.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which a failed check is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl Records {
    /// Withdraws each of this member's reports of `value` that the caller sees, and returns them.
    ///
    /// Fails with 403, and withdraws none, if one was made with a higher clearance than the caller has.
    pub async fn withdraw_false_positive(
        &self,
        caller: &Caller,
        value: &str,
    ) -> Result<Vec<FalsePositive>, ServiceError> {
        let wanted = Observable::detect(value);
        let is_wanted = |text: &String| {
            text == value || (wanted.is_some() && Observable::detect(text) == wanted)
        };

        let mut decisions = self.catalog.decisions_for(caller).await?;
        decisions.retain(|decision| decision.report.values.iter().any(is_wanted));
        let Some(required) = decisions.iter().map(|it| it.report.clearance).max() else {
            let error = ServiceError::not_found("this member has no report of that value");
            return Err(error
                .with_field("value")
                .with_remedy("find its spelling with `vatra false-positive list`"));
        };

        if !caller.is_cleared_for(required) {
            let detail = format!("a report of that value covers alerts up to tlp {required}");
            return Err(ServiceError::forbidden(detail)
                .with_field("value")
                .with_remedy(format!("use a token created with --tlp {required}")));
        }

        for decision in &decisions {
            let status = if decision.is_in_response {
                let undo = undo(&decision.report, caller);
                self.submit(caller, undo, IfMatch::default()).await?;
                AlertStatus::Cancelled
            } else {
                // The alert may return from a quarantine. Its report is undone then.
                Report::WITHDRAWN
            };

            for note in &decision.notes {
                let ended = self
                    .submit(caller, end(*note, status), IfMatch::default())
                    .await;
                unless_obsolete(ended)?;
            }
        }

        let Disclosed { value, records } = Decision::describe_all(&decisions);
        let reader = self.catalog.reader(caller);
        reader.audit("withdrawFalsePositive", records);
        Ok(value)
    }

    /// Keeps the notes in line with the reports, whichever node or version has made them. Runs until it is cancelled.
    pub(crate) async fn follow_false_positives(self: Arc<Self>) {
        let mut commits = self.context.position_changes();
        let mut checked = None;

        loop {
            commits.mark_unchanged();
            match self.check_notes(checked).await {
                Ok(revision) => checked = revision,
                Err(error) => {
                    tracing::warn!(%error, "failed to write the notes of false positives");
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }

            sleep(CHECK_INTERVAL).await;
            if checked.is_some() && commits.changed().await.is_err() {
                return;
            }
        }
    }

    /// Writes the notes for the sightings that a client has just added to `alert`, which may be erased at any moment.
    pub(super) async fn note_false_positives(&self, alert: RecordId) {
        let upkeep = self
            .catalog
            .unchecked_false_positives(move |index, records| index.upkeep(records, Some(alert)))
            .await;

        // The response is stored, so the request has succeeded. The background task repeats and logs a failure.
        if let Ok(upkeep) = upkeep {
            let _ = self.write_notes(upkeep).await;
        }
    }

    /// Adds to this member's response to `alert` the `reports` that it has made on an earlier alert with the same values.
    pub(crate) async fn repeat_false_positives(
        &self,
        caller: &Caller,
        alert: RecordId,
        reports: Vec<Sighting>,
    ) -> Result<WriteResult, ServiceError> {
        let draft = ResponseDraft {
            credential: Some(caller.name().to_owned()),
            sightings: reports,
            ..ResponseDraft::default()
        };
        let op = LocalOp::Respond {
            record: alert,
            draft: Box::new(draft),
        };
        self.submit(caller, op, IfMatch::default()).await
    }

    /// Rejects an edit of the note of a report, with which a client could undo the report without its clearance.
    pub(super) async fn check_not_false_positive(
        &self,
        caller: &Caller,
        id: RecordId,
    ) -> Result<(), ServiceError> {
        let summary = self.catalog.unchecked_summary(id);
        if !summary.is_some_and(|it| it.is_note() && caller.may_read(&it)) {
            return Ok(());
        }

        let is_report = self
            .catalog
            .unchecked_false_positives(move |index, _| Ok(index.has_note(id)))
            .await?;
        if !is_report {
            return Ok(());
        }

        let detail = format!("{id} is the note of a false positive, which cannot be edited");
        Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
            .with_remedy("use `vatra false-positive withdraw`"))
    }

    /// Makes the writes that are due, unless the index still has the revision `checked`. Returns its revision, or `None`
    /// if the check must be repeated without waiting for a commit.
    async fn check_notes(&self, checked: Option<u64>) -> Result<Option<u64>, ServiceError> {
        // A recovering node may have a report without the later change that undoes it.
        if self.context.is_recovering() {
            return Ok(None);
        }

        let (revision, upkeep) = self
            .catalog
            .unchecked_false_positives(move |index, records| {
                if checked == Some(index.revision()) {
                    return Ok((index.revision(), Upkeep::default()));
                }
                Ok((index.revision(), index.upkeep(records, None)?))
            })
            .await?;

        self.write_notes(upkeep).await?;
        Ok(Some(revision))
    }

    async fn write_notes(&self, upkeep: Upkeep) -> Result<(), ServiceError> {
        // Such a node cannot seal, so its siblings write the notes.
        if self.context.config().is_relay_only {
            return Ok(());
        }

        let node = Caller::unrestricted("node");
        let mut results = Vec::new();

        let notes = Vec::from_iter(upkeep.missing.iter().map(|(body, tlp)| NewAlert {
            draft: body.draft(self.context.member, *tlp),
            nonce: Some(body.nonce()),
            on_existing: OnExisting::Keep,
        }));
        if !notes.is_empty() {
            results.extend(self.create_alerts(&node, notes).await);
        }

        let mut edits = Vec::new();
        for (note, tlp) in upkeep.raised {
            let patch = AlertPatch {
                tlp: Patched::To(tlp),
                ..AlertPatch::default()
            };
            edits.push(edit(note, patch));
        }
        for note in upkeep.undone {
            edits.push(end(note, AlertStatus::Cancelled));
        }
        edits.extend(upkeep.withdrawn.iter().map(|report| undo(report, &node)));
        if !edits.is_empty() {
            let queue = Queue {
                urgency: Urgency::Local,
                producer: Producer::LOCAL,
            };
            let edited = self.submit_all(&node, edits, IfMatch::default(), queue);
            results.extend(edited.await);
        }

        results.into_iter().try_for_each(unless_obsolete)
    }
}

/// Returns the error of a write of a note, unless another write has ended, erased or created that note first.
fn unless_obsolete<T>(result: Result<T, ServiceError>) -> Result<(), ServiceError> {
    use ServiceErrorKind::{Conflict, Gone, NotFound};

    match result {
        Err(error) if !matches!(error.kind, Conflict | Gone | NotFound) => Err(error),
        _ => Ok(()),
    }
}

/// Returns the response that replaces `report` with a sighting that claims nothing.
fn undo(report: &Report, caller: &Caller) -> LocalOp {
    let sighting = Sighting {
        id: format!("withdrawn-{:016x}", fingerprint(&report.sighting)),
        of: None,
        kind: None,
        first_seen: None,
        last_seen: None,
        count: Some(0),
        location: None,
        source: None,
        values: Vec::new(),
        clearance: None,
        replaces: Some(report.sighting.clone()),
    };
    let draft = ResponseDraft {
        credential: Some(caller.name().to_owned()),
        clearance: Some(caller.clearance()),
        sightings: vec![sighting],
        ..ResponseDraft::default()
    };

    LocalOp::Respond {
        record: report.alert,
        draft: Box::new(draft),
    }
}

fn end(note: RecordId, status: AlertStatus) -> LocalOp {
    edit(note, AlertPatch::status(status))
}

fn edit(note: RecordId, patch: AlertPatch) -> LocalOp {
    LocalOp::PatchAlert {
        record: note,
        patch: Box::new(patch),
    }
}
