//! The report of an import: how each item is counted, and which items are named.

use std::collections::BTreeMap;

use vatra_api_types::{
    ImportItem, ImportNotice, ImportReport, ItemContent, ItemWithdrawal, NoticeKind, ServiceError,
    ServiceErrorKind, WriteResult,
};
use vatra_core::WITHHELD;
use vatra_core::local::LocalError;
use vatra_formats::import::OWN_ALERT;
use vatra_formats::{Imported, ImportedItem, ProblemCause};
use vatra_protocol::MemberCode;
use vatra_runtime::errors::service_error;
use vatra_schema::enums::Tlp;

/// Converts the output of an importer to an item for the pipeline, and reports what the importer has left out.
///
/// Returns `None` if the item is invalid. An item that is refused for its label, or whose label exceeds `tlp_max`,
/// is returned without its content, because an earlier version may still be active.
pub fn admit(imported: Imported, tlp_max: Tlp, report: &mut ImportReport) -> Option<ImportItem> {
    let name = ItemName {
        location: imported.location.to_string(),
        external_id: imported.external_id,
    };

    let content = match imported.result {
        Ok(ImportedItem::Alert(draft)) if draft.tlp > tlp_max => {
            let problem = format!(
                "is labelled {}, which exceeds the source's --tlp",
                draft.tlp
            );
            report.counts.rejected += 1;
            report
                .problems
                .push(name.notice(NoticeKind::Rejected, problem, None));
            ItemContent::Restricted(draft.tlp)
        }
        Ok(ImportedItem::Alert(mut draft)) => {
            report.counts.incomplete += u64::from(!imported.omissions.is_empty());
            for omission in imported.omissions {
                report.problems.push(ImportNotice {
                    is_quoting: true,
                    ..name.notice(NoticeKind::Incomplete, omission, None)
                });
            }

            draft.source_modified = imported.source_modified.or(draft.source_modified);
            ItemContent::Alert(draft)
        }
        Ok(ImportedItem::Withdrawn { reason }) => ItemContent::Withdrawn(ItemWithdrawal {
            at: imported.source_modified,
            reason,
        }),
        Err(problem) => {
            let (kind, count) = match problem.cause {
                ProblemCause::Unpublished(_) => {
                    (NoticeKind::Skipped, &mut report.counts.unpublished)
                }
                _ => (NoticeKind::Rejected, &mut report.counts.rejected),
            };
            *count += 1;
            report.problems.push(ImportNotice {
                is_quoting: problem.cause == ProblemCause::Invalid,
                ..name.notice(kind, problem.to_string(), problem.remedy.as_deref())
            });

            match problem.cause {
                _ if name.external_id.is_empty() => return None,
                ProblemCause::Unpublished(label) => ItemContent::Restricted(label),
                ProblemCause::TooStrict | ProblemCause::UnknownMarking => {
                    ItemContent::Restricted(Tlp::Red)
                }
                _ => return None,
            }
        }
    };

    Some(ImportItem {
        location: name.location,
        external_id: name.external_id,
        content,
        restricted_values: imported.restricted.encode(),
    })
}

/// Adds an importer's counts of the objects that are part of no item.
pub fn add_left_out(report: &mut ImportReport, left_out: &BTreeMap<String, usize>) {
    for (kind, count) in left_out {
        if kind == OWN_ALERT {
            report.counts.skipped += *count as u64;
        }
        *report.left_out.entry(kind.clone()).or_default() += count;
    }
}

/// How a report names an item.
pub(super) struct ItemName {
    pub(super) location: String,
    pub(super) external_id: String,
}

impl ItemName {
    pub(super) fn notice(
        &self,
        kind: NoticeKind,
        problem: impl Into<String>,
        remedy: Option<&str>,
    ) -> ImportNotice {
        ImportNotice {
            kind,
            location: self.location.clone(),
            external_id: self.external_id.clone(),
            problem: problem.into(),
            remedy: remedy.map(str::to_owned),
            is_quoting: false,
            error_kind: None,
        }
    }

    /// Reports the fields that have kept their local values in `written`.
    pub(super) fn report_kept(&self, written: &[WriteResult], report: &mut ImportReport) {
        let kept = written
            .iter()
            .flat_map(|written| &written.kept)
            .map(String::as_str);
        let (label, mut edits): (Vec<&str>, Vec<&str>) = kept.partition(|field| *field == "tlp");
        report.counts.kept += u64::from(!label.is_empty() || !edits.is_empty());

        if !label.is_empty() {
            let problem = "kept the stricter tlp, because an import cannot lower a label";
            let remedy = "to lower a label, an operator runs `vatra alert readdress`";
            report
                .problems
                .push(self.notice(NoticeKind::Kept, problem, Some(remedy)));
        }
        if edits.contains(&WITHHELD) {
            edits.retain(|field| *field != WITHHELD);
            let problem = format!(
                "kept {} in the readdressed alert, which has readers for whom this version is not meant",
                edits.join(", ")
            );
            let remedy = "update the alert by hand, or import the item for its readers";
            report
                .problems
                .push(self.notice(NoticeKind::Kept, problem, Some(remedy)));
        } else if !edits.is_empty() {
            let problem = format!("kept local changes to {}", edits.join(", "));
            report
                .problems
                .push(self.notice(NoticeKind::Kept, problem, None));
        }
    }

    /// Reports the requested readers, if there are any, that do not get the item.
    pub(super) fn report_unreached(&self, members: &[MemberCode], report: &mut ImportReport) {
        if members.is_empty() {
            return;
        }

        let codes = Vec::from_iter(members.iter().map(MemberCode::as_str)).join(", ");
        let problem = format!(
            "does not reach {codes}: an item keeps its audience, and a former member gets no key"
        );
        let remedy = "to send it to a new member, an operator runs `vatra alert readdress`";
        let notice = self.notice(NoticeKind::Incomplete, problem, Some(remedy));
        report.problems.push(notice);
    }

    /// Reports that the item was refused. Returns the error instead if its cause is the node and not the item.
    pub(super) fn report_refusal(
        &self,
        error: ServiceError,
        report: &mut ImportReport,
    ) -> Result<(), ServiceError> {
        let kind = match error.kind {
            ServiceErrorKind::Gone => NoticeKind::Skipped,
            ServiceErrorKind::Conflict if error == service_error(LocalError::NoEffect) => {
                NoticeKind::Rejected
            }
            // Someone has ended the alert in Vatra.
            ServiceErrorKind::Conflict if error.field.is_none() => {
                report.counts.kept += 1;
                NoticeKind::Skipped
            }
            ServiceErrorKind::Invalid
            | ServiceErrorKind::Conflict
            | ServiceErrorKind::NotCleared
            | ServiceErrorKind::NotFound => NoticeKind::Rejected,
            _ => return Err(error),
        };

        match kind {
            NoticeKind::Skipped => report.counts.skipped += 1,
            _ => report.counts.rejected += 1,
        }
        report.problems.push(ImportNotice {
            is_quoting: error.kind == ServiceErrorKind::Invalid,
            error_kind: Some(error.kind),
            ..self.notice(kind, error.detail, error.remedy.as_deref())
        });
        Ok(())
    }
}
