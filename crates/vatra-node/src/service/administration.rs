//! Erasures, exercises and the audit log, as the API sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;

use vatra_api::{
    Act, Administration, Caller, Delivery, Erasure, ErasureReceipt, ExerciseStatus, NodeReach, Refusal, RefusalKind,
    Role, Standing,
};
use vatra_model::draft::AlertDraft;
use vatra_model::erasure::Statement;
use vatra_model::exercise::{ANNOUNCEMENT, Exercise};
use vatra_model::schema::enums::{AlertKind, Tlp};
use vatra_model::{LogId, MemberCode, RecordId, Seq, WallMs};
use vatra_projection::views::Views;

use super::{NodeService, wall};
use crate::core::local::{LocalOp, Terms};

/// Advisories of exercises, from the newest back, among which announcements are looked for.
const LOOK_BACK: usize = 10_000;

/// What the store says of an erasure.
struct Statements {
    /// The last one in each log.
    places: BTreeMap<LogId, Seq>,
    /// Member, time and reason of the first.
    first: Option<((MemberCode, WallMs), String)>,
    /// Members with changes of the record that they have not erased yet.
    owing: BTreeSet<MemberCode>,
}

impl Statements {
    fn read(views: &Views, record: RecordId) -> anyhow::Result<Option<Statements>> {
        let (forgotten, snapshot) = (views.origins.forgotten(), views.reader.snapshot()?);
        // Anybody can name a record. While it is shown, only its owner's word counts.
        let owner = views.view(&snapshot, record)?.map(|view| view.summary().owner);
        let named = forgotten
            .iter()
            .filter(|(member, _)| owner.is_none_or(|owner| owner == *member))
            .flat_map(|(_, dropped)| &dropped.erased);
        let named = named.filter(|(change, erased)| views.origins.masked_record(change, erased.record) == record);
        let statements = BTreeSet::from_iter(named.map(|(_, erased)| erased.by));
        let said = statements.iter().filter_map(|by| {
            let entry = views.valid_entry(&snapshot, by)?;
            let Statement::Erase { reason, .. } = entry.statement(by.index)? else { return None };
            Some((entry.entry.header.hlc, entry.origin.member, reason))
        });
        let first = said.min().map(|(stamp, member, reason)| ((member, stamp.wall()), reason));
        let owing = views.changes_of(&snapshot, record)?.iter().map(|(entry, _)| entry.origin.member).collect();
        Ok((!statements.is_empty()).then(|| Statements {
            places: statements.iter().map(|by| (by.log, by.seq)).collect(),
            first,
            owing,
        }))
    }
}

fn receipt(member: MemberCode, nodes: Vec<NodeReach>, owes: bool) -> ErasureReceipt {
    let lacking = nodes.iter().filter(|node| node.state != Delivery::Holds).min_by_key(|node| node.standing);
    let who = lacking.filter(|_| nodes.len() > 1).map_or(member.to_string(), |node| format!("{member}/{}", node.name));
    let state = match lacking {
        Some(NodeReach { standing: Standing::Unreachable, since: Some(since), .. }) => {
            let time = format!("{:.16}", since.to_string()).replace('T', " ");
            format!("out of reach since {}", time.trim_start_matches(&format!("{:.10} ", wall().to_string())))
        }
        Some(NodeReach { standing: Standing::Unreachable, .. }) => "out of reach since this node started".to_owned(),
        Some(_) => "has not confirmed yet".to_owned(),
        None if nodes.is_empty() => "was never heard".to_owned(),
        None if owes => "has yet to erase what it wrote itself".to_owned(),
        None => "confirmed".to_owned(),
    };
    let kept = if owes && lacking.is_some() { "; what it wrote itself stays on all disks until it does" } else { "" };
    ErasureReceipt {
        member,
        confirmed: lacking.is_none() && !nodes.is_empty() && !owes,
        text: format!("{who} {state}{kept}"),
        nodes,
    }
}

impl Administration for NodeService {
    async fn erase(&self, caller: &Caller, record: RecordId, reason: String) -> Result<(), Refusal> {
        self.call_one(LocalOp::Erase { record, reason }, Terms::cleared_for(caller.clearance())).await.map(drop)
    }

    async fn erasure(&self, id: RecordId) -> Result<Erasure, Refusal> {
        let found = self.read(move |inner| Statements::read(&inner.shared.views, id)).await?;
        let Statements { places, first, owing } =
            found.ok_or_else(|| Refusal::new(RefusalKind::NotFound, format!("no erasure of {id} is known here")))?;
        let reach = self.reach_of_places(id, places).await?.members.into_iter();
        let members =
            Vec::from_iter(reach.map(|reach| receipt(reach.member, reach.delivery, owing.contains(&reach.member))));
        let (first, reason) = first.unzip();
        let (by, at) = first.unzip();
        Ok(Erasure {
            id,
            by,
            at,
            reason: reason.unwrap_or_default(),
            confirmed: members.iter().filter(|member| member.confirmed).count(),
            members,
        })
    }

    async fn exercises(&self, clearance: Tlp) -> Result<Vec<ExerciseStatus>, Refusal> {
        self.read(move |inner| {
            let listing = inner.shared.listing.read().unwrap_or_else(PoisonError::into_inner);
            let rows = listing.newest_first(None).filter(|row| {
                row.summary.is_exercise
                    && row.summary.alert_kind == Some(AlertKind::Advisory)
                    && row.summary.tlp <= clearance
            });
            let records = Vec::from_iter(rows.take(LOOK_BACK).map(|row| row.record));
            drop(listing);
            let (snapshot, mut found) = (inner.shared.views.reader.snapshot()?, Vec::new());
            for record in records {
                found.extend(
                    inner
                        .shared
                        .views
                        .view(&snapshot, record)?
                        .and_then(|view| ExerciseStatus::announced_by(view.as_alert()?, wall())),
                );
            }
            Ok(found)
        })
        .await
    }

    fn audit(&self, act: Act) {
        self.inner.shared.audit.note(act);
    }

    async fn flush_audit(&self) {
        self.inner.shared.audit.flush().await;
    }
}

impl NodeService {
    /// To change the announcement of an exercise is to control it.
    pub(super) async fn check_control(&self, caller: &Caller, id: RecordId) -> Result<(), Refusal> {
        let is_played = self
            .inner
            .shared
            .listing
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(id)
            .is_some_and(|row| row.summary.is_exercise);
        if is_played
            && caller.role() < Role::Operator
            && self.exercises(caller.clearance()).await?.iter().any(|known| known.announcement == id)
        {
            return Err(Refusal::new(RefusalKind::NotCleared, "controlling an exercise needs the role operator"));
        }
        Ok(())
    }

    /// Gives a draft that names an exercise its members and its end. `known` keeps the exercises for the call's other drafts.
    pub(super) async fn join_exercise(
        &self,
        caller: &Caller,
        draft: &mut AlertDraft,
        known: &mut Option<Vec<ExerciseStatus>>,
    ) -> Result<Option<Exercise>, Refusal> {
        let Some(exercise) = draft.exercise.as_deref().map(Exercise::named).transpose()? else { return Ok(None) };
        let known = match known {
            Some(known) => known,
            None => known.insert(self.exercises(Tlp::Red).await?),
        };
        let conflict = |field, detail: String, remedy| {
            Err(Refusal::new(RefusalKind::Conflict, detail).with_field(field).with_remedy(remedy))
        };
        let name = &exercise.name;
        if draft.external_id.as_deref() == Some(ANNOUNCEMENT) {
            return if caller.role() < Role::Operator {
                Err(Refusal::new(RefusalKind::NotCleared, "starting an exercise needs the role operator"))
            } else if known.iter().any(|other| other.name == *name) {
                conflict("name", format!("there is an exercise {name} already"), "choose another name")
            } else if draft.expires <= Some(wall()) {
                conflict("until", "until has passed".to_owned(), "give a later time")
            } else {
                Ok(Some(exercise))
            };
        }
        let found = ExerciseStatus::find(known, name)?;
        if !found.running {
            return conflict("exercise", format!("exercise {name} is over"), "start another one");
        }
        if draft.audience.is_some() {
            return conflict("audience", format!("all members of {name} read its alerts"), "leave the audience out");
        }
        let trust = self.trust();
        let members =
            found.members.members().iter().filter(|member| trust.charter().current().member(**member).is_some());
        draft.audience = Some(members.map(ToString::to_string).collect());
        draft.expires = Some(draft.expires.map_or(found.until, |own| own.min(found.until)));
        Ok(Some(exercise))
    }
}
