//! API operations for erasures, exercises and the audit log.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api::{Caller, ErasureService, ExerciseService, QuarantineService};
use vatra_api_types::{
    Deletion, Delivery, Erasure, ErasureReceipt, ExerciseStatus, IfMatch, NodeReach, OpenDeletions,
    QuarantinedOrigin, Reachability, Role, ServiceError, ServiceErrorKind,
};
use vatra_core::local::LocalOp;
use vatra_model::draft::AlertDraft;
use vatra_model::erasure::{ChangeRef, Statement};
use vatra_model::exercise::{ANNOUNCEMENT, Exercise};
use vatra_model::keys::SignatureBytes;
use vatra_model::part::PartName;
use vatra_model::schema::enums::{AlertKind, Tlp};
use vatra_model::{
    Change, ChangeId, LogId, MemberCode, NodeKey, RecordId, RecordKind, Seq, WallMs, record_id,
};
use vatra_projection::views::Views;
use vatra_store::Snapshot;

use super::{NodeService, call_options, wall};

/// Maximum number of recent exercise advisories that are searched for announcements.
const ANNOUNCEMENT_SCAN_MAX: usize = 10_000;

/// The stored erase statements for one record.
struct EraseStatements {
    /// Sequence number of the last statement in each log.
    last_seqs: BTreeMap<LogId, Seq>,
    /// Member, time and reason of the earliest statement.
    first: Option<((MemberCode, WallMs), String)>,
    deletion: Deletion,
}

impl EraseStatements {
    fn read(
        views: &Views,
        record: RecordId,
        (own_member, own_key): (MemberCode, NodeKey),
        grace_ms: u64,
    ) -> anyhow::Result<Option<EraseStatements>> {
        let (ledger, snapshot) = (views.origins.erasure_ledger(), views.reader.snapshot()?);
        // Any member can name a record in a statement. While the record is visible, only its owner's statements count.
        let owner = views
            .view(&snapshot, record)?
            .map(|view| view.summary().owner);
        let is_named =
            |(change, named): &(_, RecordId)| views.origins.masked_record(change, *named) == record;
        let statements = Vec::from_iter(ledger.all_statements().filter(|(member, _, held)| {
            owner.is_none_or(|owner| owner == *member)
                && matches!(&*held.statement, Statement::Erase { changes, .. } if changes.iter().any(is_named))
        }));
        let decoded = statements.iter().filter_map(|(_, by, _)| {
            let entry = views.valid_entry(&snapshot, by)?;
            let Statement::Erase { reason, .. } = entry.statement(by.index)? else {
                return None;
            };
            Some((entry.entry.header.hlc, entry.origin.member, reason))
        });
        let first = decoded
            .min()
            .map(|(hlc, member, reason)| ((member, hlc.wall()), reason));
        let progress = views.origins.deletion_progress();
        let pending = || statements.iter().filter(|(_, _, held)| !held.is_due);
        let remaining_ms = pending()
            .map(|(_, by, _)| grace_ms.saturating_sub(*progress.ages_ms.get(&by.id).unwrap_or(&0)));
        let mut stored_by = BTreeSet::from_iter(
            views
                .changes_of(&snapshot, record)?
                .iter()
                .map(|(entry, _)| entry.origin.member),
        );
        for (member, _, held) in &statements {
            let Statement::Erase { changes, .. } = &*held.statement else {
                continue;
            };
            let is_stored = |(change, _): &(ChangeRef, _)| {
                let entry = views
                    .valid_entry(&snapshot, change)
                    .filter(|entry| entry.origin.member == *member);
                entry.is_some_and(|entry| !entry.is_dropped(change.index))
            };
            stored_by.extend(changes.iter().any(is_stored).then_some(*member));
        }
        // Another key's statement may be forged, and name more records than this one.
        let own = pending().filter(|(member, _, held)| {
            *member == own_member
                && (held.signer == own_key || names_only(views, &snapshot, &held.statement, record))
        });
        let deletion = Deletion {
            deleted: stored_by.is_empty(),
            grace_remaining_seconds: remaining_ms.max().map(|ms| ms.div_ceil(1_000)),
            stored_changes_of: stored_by.into_iter().collect(),
            statements: own.map(|(_, by, _)| by.id).collect(),
        };
        Ok((!statements.is_empty()).then(|| EraseStatements {
            last_seqs: statements
                .iter()
                .map(|(_, by, _)| (by.log, by.seq))
                .collect(),
            first,
            deletion,
        }))
    }
}

/// Returns whether every change that `statement` erases is deleted, or is stored and belongs to `record` or its parts.
fn names_only(views: &Views, snapshot: &Snapshot, statement: &Statement, record: RecordId) -> bool {
    let Statement::Erase { changes, .. } = statement else {
        return false;
    };
    let (mut created, mut edited) = (BTreeSet::from([record]), BTreeSet::new());
    for (change, _) in changes {
        let Some(entry) = views.valid_entry(snapshot, change) else {
            return false;
        };
        match entry.change(change.index) {
            Ok(Change::Create(create)) => {
                let id = record_id(entry.origin.member, &create);
                let part = PartName::from_id_source(&create.id_source)
                    .filter(|_| create.kind == RecordKind::Part);
                if id != record && part.is_none_or(|part| part.alert != record) {
                    return false;
                }
                created.insert(id);
            }
            Ok(Change::Edit(edit)) => edited.extend([edit.record]),
            _ if entry.is_dropped(change.index) => {}
            _ => return false,
        }
    }
    edited.is_subset(&created)
}

fn erasure_receipt(member: MemberCode, nodes: Vec<NodeReach>) -> ErasureReceipt {
    let unconfirmed = nodes
        .iter()
        .filter(|node| node.state != Delivery::Holds)
        .min_by_key(|node| node.reachability);
    let subject = unconfirmed
        .filter(|_| nodes.len() > 1)
        .map_or(member.to_string(), |node| format!("{member}/{}", node.name));
    let state = match unconfirmed {
        Some(NodeReach {
            reachability: Reachability::Unreachable,
            since: Some(since),
            ..
        }) => {
            let time = format!("{:.16}", since.to_string()).replace('T', " ");
            format!(
                "unreachable since {}",
                time.trim_start_matches(&format!("{:.10} ", wall().to_string()))
            )
        }
        Some(NodeReach {
            reachability: Reachability::Unreachable,
            ..
        }) => "unreachable since this node started".to_owned(),
        Some(_) => "has not confirmed yet".to_owned(),
        None if nodes.is_empty() => "has never been seen".to_owned(),
        None => "confirmed".to_owned(),
    };
    ErasureReceipt {
        member,
        confirmed: unconfirmed.is_none() && !nodes.is_empty(),
        text: format!("{subject} {state}"),
        nodes,
    }
}

impl ErasureService for NodeService {
    async fn erase(
        &self,
        caller: &Caller,
        record: RecordId,
        reason: String,
    ) -> Result<(), ServiceError> {
        self.call_one(
            LocalOp::Erase { record, reason },
            call_options(caller, IfMatch::default()),
        )
        .await
        .map(drop)
    }

    async fn delete_now(
        &self,
        caller: &Caller,
        record: RecordId,
        statements: Vec<ChangeId>,
        signature: SignatureBytes,
    ) -> Result<(), ServiceError> {
        let op = LocalOp::DeleteNow {
            record,
            statements,
            signature,
        };
        self.call_one(op, call_options(caller, IfMatch::default()))
            .await
            .map(drop)
    }

    fn open_deletions(&self) -> OpenDeletions {
        crate::health::deletions::open_deletions(&self.inner.shared.views.origins, &self.trust())
    }

    async fn confirm_deletions(&self, caller: &Caller) -> Result<OpenDeletions, ServiceError> {
        let (mut confirmed, own) = (self.open_deletions(), self.inner.config.borrow().member);
        let receipt = self
            .call_one(
                LocalOp::ConfirmDeletions,
                call_options(caller, IfMatch::default()),
            )
            .await?;
        confirmed
            .missing
            .retain(|missing| missing.member == own && receipt.changed);
        Ok(confirmed)
    }

    async fn erasure(&self, id: RecordId) -> Result<Erasure, ServiceError> {
        let own = {
            let config = self.inner.config.borrow();
            (config.member, config.certificate.certificate().key)
        };
        let grace_ms = self.trust().charter().current().grace_ms();
        let statements = self
            .read(move |inner| EraseStatements::read(&inner.shared.views, id, own, grace_ms))
            .await?;
        let EraseStatements {
            last_seqs,
            first,
            deletion,
        } = statements.ok_or_else(|| {
            ServiceError::new(
                ServiceErrorKind::NotFound,
                format!("no erasure of {id} was found on this node"),
            )
        })?;
        let reach = self
            .reach_of_entries(id, last_seqs.into_iter().collect(), BTreeSet::new())
            .await?
            .members
            .into_iter();
        let members =
            Vec::from_iter(reach.map(|reach| erasure_receipt(reach.member, reach.delivery)));
        let (first, reason) = first.unzip();
        let (by, at) = first.unzip();
        Ok(Erasure {
            id,
            by,
            at,
            reason: reason.unwrap_or_default(),
            confirmed: members.iter().filter(|member| member.confirmed).count(),
            members,
            deletion,
        })
    }
}

impl ExerciseService for NodeService {
    async fn exercises(&self, clearance: Tlp) -> Result<Vec<ExerciseStatus>, ServiceError> {
        self.read(move |inner| {
            let listing = inner.shared.listing.read();
            let rows = listing.newest_first(None).filter(|row| {
                row.summary.is_exercise
                    && row.summary.alert_kind == Some(AlertKind::Advisory)
                    && row.summary.tlp <= clearance
            });
            let records = Vec::from_iter(rows.take(ANNOUNCEMENT_SCAN_MAX).map(|row| row.record));
            drop(listing);
            let (snapshot, mut exercises) = (inner.shared.views.reader.snapshot()?, Vec::new());
            for record in records {
                exercises.extend(
                    inner
                        .shared
                        .views
                        .view(&snapshot, record)?
                        .and_then(|view| ExerciseStatus::announced_by(view.as_alert()?, wall())),
                );
            }
            Ok(exercises)
        })
        .await
    }
}

impl QuarantineService for NodeService {
    async fn quarantined(&self, caller: &Caller) -> Result<Vec<QuarantinedOrigin>, ServiceError> {
        self.list_quarantine(caller).await
    }

    async fn quarantine(
        &self,
        caller: &Caller,
        origin: &str,
        reason: String,
    ) -> Result<(), ServiceError> {
        self.add_quarantine(caller, origin, reason).await
    }

    async fn release_origin(&self, origin: &str) -> Result<(), ServiceError> {
        self.release_quarantine(origin).await
    }
}

impl NodeService {
    /// Requires the operator role if `id` is an exercise announcement, because changing the announcement controls the
    /// exercise.
    pub(super) async fn check_exercise_control(
        &self,
        caller: &Caller,
        id: RecordId,
    ) -> Result<(), ServiceError> {
        let is_exercise = self
            .inner
            .shared
            .listing
            .read()
            .get(id)
            .is_some_and(|row| row.summary.is_exercise);
        if is_exercise
            && caller.role() < Role::Operator
            && self
                .exercises(caller.clearance())
                .await?
                .iter()
                .any(|known| known.announcement == id)
        {
            return Err(ServiceError::new(
                ServiceErrorKind::NotCleared,
                "controlling an exercise requires the operator role",
            ));
        }
        Ok(())
    }

    /// If `draft` names an exercise, sets its audience to the exercise's members and limits its expiry to the
    /// exercise's end.
    ///
    /// `cache` stores the list of exercises for the other drafts of the same call.
    pub(super) async fn join_exercise(
        &self,
        caller: &Caller,
        draft: &mut AlertDraft,
        cache: &mut Option<Vec<ExerciseStatus>>,
    ) -> Result<Option<Exercise>, ServiceError> {
        let Some(exercise) = draft
            .exercise
            .as_deref()
            .map(Exercise::from_name)
            .transpose()?
        else {
            return Ok(None);
        };
        let cache = match cache {
            Some(cache) => cache,
            None => cache.insert(self.exercises(Tlp::Red).await?),
        };
        let conflict = |field, detail: String, remedy| {
            Err(ServiceError::new(ServiceErrorKind::Conflict, detail)
                .with_field(field)
                .with_remedy(remedy))
        };
        let name = &exercise.name;
        if draft.external_id.as_deref() == Some(ANNOUNCEMENT) {
            return if caller.role() < Role::Operator {
                Err(ServiceError::new(
                    ServiceErrorKind::NotCleared,
                    "starting an exercise requires the operator role",
                ))
            } else if cache.iter().any(|other| other.name == *name) {
                conflict(
                    "name",
                    format!("exercise {name} already exists"),
                    "choose another name",
                )
            } else if draft.expires <= Some(wall()) {
                conflict(
                    "until",
                    "until is in the past".to_owned(),
                    "specify a time in the future",
                )
            } else {
                Ok(Some(exercise))
            };
        }
        let status = ExerciseStatus::find(cache, name)?;
        if self.label_of(status.announcement) > Some(caller.clearance()) {
            return Err(ExerciseStatus::not_found(name));
        }
        if !status.running {
            return conflict(
                "exercise",
                format!("exercise {name} has ended"),
                "start a new exercise",
            );
        }
        if draft.audience.is_some() {
            return conflict(
                "audience",
                format!("alerts in exercise {name} are always addressed to all its members"),
                "omit the audience",
            );
        }
        let trust = self.trust();
        let members = status
            .members
            .members()
            .iter()
            .filter(|member| trust.charter().current().member(**member).is_some());
        draft.audience = Some(members.map(ToString::to_string).collect());
        draft.expires = Some(
            draft
                .expires
                .map_or(status.until, |own| own.min(status.until)),
        );
        Ok(Some(exercise))
    }
}
