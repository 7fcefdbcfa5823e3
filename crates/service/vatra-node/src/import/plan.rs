//! The decision what an imported item changes, given the alerts that hold it or its relatives (docs/design/imports.md).
//!
//! This module does no I/O. The core checks every write again, and merges it with local edits.

mod alarms;
mod areas;
mod copies;
mod indicators;
mod languages;
mod successors;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::{ImportItem, ItemContent, ItemWithdrawal, ServiceError, ServiceErrorKind};
use vatra_core::local::{LocalError, check_source};
use vatra_formats::identity::{self, item_of};
use vatra_formats::import::cap::Lineage;
use vatra_protocol::charter::CharterEpoch;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_runtime::errors::service_error;
use vatra_schema::draft::{AlertDraft, AlertPatch};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::AlertView;

pub(super) use self::indicators::INDICATORS;
pub(super) use self::successors::{Predecessor, was_moved};
pub(super) use self::warnings::is_note_of_replaced_warning;
use super::pipeline::Provenance;
use super::versions::{Generations, Gone};
use crate::read::{Alarm, Report};
use crate::records::ItemAudiences;

/// The reason in the timeline of an alert that was cancelled because its source no longer lists it.
pub(super) const ABSENT: &str = "No longer listed by its source";
/// The reason for a withdrawal if the source gives none.
const WITHDRAWN: &str = "Withdrawn by its source";
/// The reason for a [`Doubt`] about an alert whose item has a stricter label now.
pub(super) const RESTRICTED: &str = "Restricted by its source";
/// The reason for a [`Doubt`] about an alert that has more readers than one of its indicators may have now.
pub(super) const INDICATOR_RESTRICTED: &str =
    "An indicator has a newer version that is more restricted";
/// Maximum length of the reason for a withdrawal, in characters.
const REASON_CHARS_MAX: usize = 200;

/// What the import of one item does.
#[derive(Default)]
pub(super) struct Plan {
    /// The writes, in order. Each is made only if the earlier ones have succeeded.
    pub(super) steps: Vec<Step>,
    /// The item, if its alert already has this version. It can only repair or refresh that alert, so it needs no review.
    pub(super) repeat: Option<Box<AlertDraft>>,
    /// What a review gets in place of an erased item, which the inbox would not keep.
    pub(super) revocations: Vec<ImportItem>,
    /// Whether the item ends something instead of announcing it.
    pub(super) is_withdrawal: bool,
    /// The alerts that stay active until a person decides.
    pub(super) doubts: Vec<Doubt>,
    /// What is deliberately left out of the item.
    pub(super) omission: Option<String>,
    /// Why the item, or a part of it, is refused although the plan has other effects.
    pub(super) refusal: Option<ServiceError>,
    /// A private record of a skipped or empty CAP message, which connects it to its successors. It needs no review.
    pub(super) link: Option<Box<AlertDraft>>,
    /// The private notes that record a notification about an alarm, or a message after an erased warning. They are written last, and are not counted.
    pub(super) holds: Vec<AlertDraft>,
    /// The requested readers that do not get the item, because they have left or it keeps an earlier audience.
    pub(super) unreached: Vec<MemberCode>,
}

/// One write.
pub(super) enum Step {
    /// Creates the alert of a draft, or updates it if it exists.
    Publish(Box<AlertDraft>),
    /// Takes the status and the `fields` of an existing alert from a draft. An orphan takes only indicators.
    Amend {
        alert: Arc<AlertView>,
        draft: Box<AlertDraft>,
        fields: &'static [&'static str],
    },
    /// Supersedes an alert, or resolves or extends a readdressed copy of an alarm.
    Patch {
        alert: Arc<AlertView>,
        patch: Box<AlertPatch>,
    },
    /// Repeats the edits of people in the alert that succeeds theirs.
    Inherit {
        successor: RecordId,
        patch: Box<AlertPatch>,
    },
    /// Repeats this member's reports of false positives in the alert that succeeds theirs.
    Report {
        successor: RecordId,
        reports: Vec<Sighting>,
    },
    Cancel {
        alert: Arc<AlertView>,
        reason: String,
    },
}

/// An active alert that should perhaps be cancelled.
pub(super) struct Doubt {
    pub(super) alert: Arc<AlertView>,
    pub(super) reason: &'static str,
}

/// Returns the IDs of the items whose alerts can affect the plan for `item`, including its own.
pub(super) fn related_items(item: &ImportItem) -> BTreeSet<String> {
    let mut items = BTreeSet::from([item.external_id.clone()]);
    if let ItemContent::Alert(draft) = &item.content {
        items.extend(identity::stix_ids(&draft.indicators));
        if let Some(lineage) = Lineage::of_draft(draft) {
            items.extend(lineage.ids());
        }
    }

    items
}

/// What the node knows about an item.
pub(super) struct Planner<'a> {
    pub(super) member: MemberCode,
    /// The current epoch of the charter.
    pub(super) epoch: &'a CharterEpoch,
    pub(super) provenance: &'a Provenance,
    /// The clearance of the importer.
    pub(super) clearance: Tlp,
    pub(super) now: WallMs,
    /// The start of the charter's retention period, if it sets one.
    pub(super) horizon: Option<WallMs>,
    /// At least its own state, if it is an alarm of Alertmanager.
    pub(super) alarms: &'a BTreeMap<String, Alarm>,
    /// The alerts that hold one of its [`related_items`]. A readdressed copy has the external ID of its original.
    pub(super) holders: Vec<Arc<AlertView>>,
    /// For each such copy, the audience of its original.
    pub(super) origins: &'a BTreeMap<RecordId, Option<Audience>>,
    /// The active copies that hold one of its STIX indicators, and whose original is gone. They have no external ID.
    pub(super) orphans: Vec<Arc<AlertView>>,
    /// The records that it has had, if it was polled and these were looked up.
    pub(super) generations: Option<&'a Generations>,
    /// This member's false positives that are in force, by their keys, if it was polled.
    pub(super) reports: &'a BTreeMap<u64, Report>,
    /// The alerts that its alert replaces.
    pub(super) predecessors: Vec<Predecessor>,
    /// Whether an alert for other readers is replaced by a successor. A reviewer chooses the readers instead.
    pub(super) moves_alerts: bool,
    /// At least those of its related items that were erased.
    pub(super) erased: &'a BTreeSet<String>,
    /// The audience of its draft.
    pub(super) audience: Option<Audience>,
    /// The audiences from which that was selected.
    pub(super) audiences: &'a ItemAudiences,
}

impl Planner<'_> {
    /// Plans the import of the item `id`. Fails with the reason if it is not imported.
    pub(super) fn plan(&self, id: &str, content: ItemContent) -> Result<Plan, ServiceError> {
        let endings = self.endings_in_copies(id, &content);
        let omission = self.omission_in_orphans(&content);
        let is_erased_version =
            self.erased.contains(id) && matches!(content, ItemContent::Alert(_));
        let mut plan = match self.plan_content(id, content) {
            // Erasing the original bars the item, but must not keep its indicators blocked in the copy.
            Err(error) if error.kind == ServiceErrorKind::Gone && !endings.is_empty() => Plan {
                omission: Some(error.detail),
                ..Plan::default()
            },
            plan => plan?,
        };

        plan.omission = omission.or(plan.omission);
        if is_erased_version {
            plan.revocations = self.as_revocations(&endings);
        }

        // The core may still refuse the item, which would skip every later step.
        plan.steps.splice(..0, endings);

        plan.unreached = self.audiences.left_out_by(self.audience.as_ref());
        let requested = self.audiences.requested.iter().flat_map(Audience::members);
        for &code in requested {
            if self.epoch.member(code).is_none() && !plan.unreached.contains(&code) {
                plan.unreached.push(code);
            }
        }
        Ok(plan)
    }

    fn plan_content(&self, id: &str, content: ItemContent) -> Result<Plan, ServiceError> {
        match content {
            ItemContent::Alert(draft) if self.alarms.contains_key(id) => {
                self.plan_alarm(id, *draft, &self.alarms[id])
            }
            ItemContent::Alert(draft)
                if self.holders.is_empty() && has_lapsed(&draft, self.horizon) =>
            {
                let detail = "expired longer ago than the charter's retention period";
                Err(ServiceError::new(ServiceErrorKind::Gone, detail))
            }
            ItemContent::Alert(draft) => match Lineage::of_draft(&draft) {
                Some(lineage) => self.plan_message(&draft, &lineage),
                None => self.plan_version(id, *draft),
            },
            ItemContent::Withdrawn(ItemWithdrawal { at, reason }) => {
                self.plan_withdrawal(id, at, reason.as_deref())
            }
            ItemContent::Restricted(label) => Ok(self.plan_restriction(label)),
            ItemContent::Catalogue(_) => Ok(Plan::default()),
        }
    }

    fn plan_version(&self, id: &str, mut draft: AlertDraft) -> Result<Plan, ServiceError> {
        // Erasing only an earlier version leaves the item its current alert, and the successor of that one.
        let alerts = || self.holders.iter().filter(|it| item_of(it) == Some(id));
        let awaits_successor = self
            .generations
            .is_some_and(|it| it.gone == Some(Gone::Restricted));
        let is_current = awaits_successor || alerts().any(|alert| !alert.status.is_terminal());
        if self.erased.contains(id) && !is_current {
            return Err(erased_error());
        }

        // The core would refuse this too, but a reviewer should not be asked.
        let source = self.provenance.source.as_deref();
        if !self.holders.iter().any(|it| self.is_for_audience(it)) {
            for alert in alerts().filter(|it| source.is_none() || it.source() != source) {
                let is_narrower = alert
                    .audience
                    .as_ref()
                    .is_some_and(|old| old.is_widened_by(self.audience.as_ref()));
                if is_narrower && alert.status.is_terminal() {
                    return Err(service_error(LocalError::Tombstoned(alert.status)));
                }
            }
        }

        let mut plan = Plan::default();
        let is_needed = self.plan_indicators(id, &mut draft, &mut plan)?;
        if !is_needed {
            return Ok(plan);
        }

        if let Some(generations) = self.generations {
            return self.plan_polled(id, draft, generations, plan);
        }

        plan.steps.insert(0, Step::Publish(Box::new(draft)));
        Ok(plan)
    }

    fn plan_withdrawal(
        &self,
        id: &str,
        at: Option<WallMs>,
        reason: Option<&str>,
    ) -> Result<Plan, ServiceError> {
        let reason = String::from_iter(reason.unwrap_or(WITHDRAWN).chars().take(REASON_CHARS_MAX));
        let reason = Vec::from_iter(reason.split_whitespace()).join(" ");

        let active = self
            .holders
            .iter()
            .filter(|alert| !alert.status.is_terminal());
        let (mut withdrawn, others): (Vec<_>, Vec<_>) =
            active.partition(|alert| item_of(alert) == Some(id));
        let mut plan = Plan {
            is_withdrawal: true,
            ..Plan::default()
        };
        if identity::is_stix_indicator(id) {
            // An indicator that has left a document as an item may be part of another item now.
            let revoked = others
                .into_iter()
                .filter(|alert| reason != ABSENT && self.check_source(alert).is_ok());
            plan.steps
                .extend(revoked.filter_map(|alert| indicators::revocation(alert, id, at)));
        } else if withdrawn.is_empty() && reason != ABSENT {
            // The ID is that of a later message of a warning.
            withdrawn = others;
        }

        let mut refusal = None;
        for alert in withdrawn {
            if at.is_some() && alert.source_modified() > at {
                continue;
            }

            // The source's reason was not meant for the readers of a copy.
            let hides_reason = self.origins.contains_key(&alert.id) && reason != ABSENT;
            let reason = if hides_reason { WITHDRAWN } else { &reason };
            match self.check_source(alert) {
                Ok(()) => plan.steps.push(Step::Cancel {
                    alert: alert.clone(),
                    reason: reason.to_owned(),
                }),
                Err(error) => refusal = Some(error),
            }
        }

        match refusal {
            Some(error) if plan.steps.is_empty() => Err(service_error(error)),
            _ => Ok(plan),
        }
    }

    fn plan_restriction(&self, label: Tlp) -> Plan {
        let wider = self
            .own_holders()
            .filter(|alert| !alert.status.is_terminal() && alert.tlp < label);
        let doubts = wider.map(|alert| Doubt {
            alert: alert.clone(),
            reason: RESTRICTED,
        });
        Plan {
            doubts: doubts.collect(),
            ..Plan::default()
        }
    }

    /// Returns the holders that this import may change.
    fn own_holders(&self) -> impl Iterator<Item = &Arc<AlertView>> {
        self.holders
            .iter()
            .filter(|alert| self.check_source(alert).is_ok())
    }

    /// Returns whether a draft for the item's audience reaches `alert`, as it does if that is a copy of its record.
    fn is_for_audience(&self, alert: &AlertView) -> bool {
        let source = self.provenance.source.as_deref();
        let is_its_copy = self.origins.get(&alert.id).is_some_and(|origin| {
            *origin == self.audience || (source.is_some() && alert.source() == source)
        });
        is_its_copy || alert.audience == self.audience
    }

    fn check_source(&self, alert: &AlertView) -> Result<(), LocalError> {
        check_source(
            alert,
            self.provenance.source.as_deref(),
            self.provenance.takes_over,
        )
    }

    /// Returns whether all readers of `alert` may read the content of `draft`.
    fn may_disclose(&self, draft: &AlertDraft, alert: &AlertView) -> bool {
        let adds_readers = match (&self.audience, &alert.audience) {
            (None, _) => false,
            (Some(_), None) => true,
            // A former member gets no key for the update.
            (Some(audience), Some(its_audience)) => {
                let mut readers = its_audience.members().iter();
                readers.any(|it| !audience.contains(*it) && self.epoch.member(*it).is_some())
            }
        };
        draft.tlp <= alert.tlp && !adds_readers
    }
}

/// Returns a draft that addresses `alert` and has only the required fields, for a [`Step::Amend`].
fn amendment(alert: &AlertView) -> Box<AlertDraft> {
    Box::new(AlertDraft {
        audience: alert.audience.as_ref().map(Audience::codes),
        class: Some(alert.class),
        writers: alert.writers.clone(),
        external_id: alert.external_id.clone(),
        source_modified: alert.source_modified(),
        ..AlertDraft::new(
            alert.kind,
            alert.title.clone(),
            alert.severity,
            alert.sectors.clone(),
            alert.tlp,
        )
    })
}

/// Returns whether `draft` expired before the retention `horizon`. Its alert may then have been pruned without a tombstone.
pub(super) fn has_lapsed(draft: &AlertDraft, horizon: Option<WallMs>) -> bool {
    draft.source_status.is_none() && draft.expires.is_some() && draft.expires < horizon
}

/// Returns whether `alert` was cancelled only because its source no longer listed it.
pub(super) fn was_absent(alert: &AlertView) -> bool {
    alert.status == AlertStatus::Cancelled
        && alert.timeline.iter().any(|entry| entry.text == ABSENT)
}

fn erased_error() -> ServiceError {
    ServiceError::new(ServiceErrorKind::Gone, "an alert with this item was erased")
        .with_field("external_id")
}
