//! Writing for an audience: whose keys a change is sealed to, and giving an alert to other readers.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_model::change::Create;
use vatra_model::charter::Charter;
use vatra_model::draft::{AlertCreates, AlertDraft, AlertPatch, DraftError, SetPatch};
use vatra_model::limits::AUDIENCES_MAX;
use vatra_model::schema::alert_elements::TimelineEntry;
use vatra_model::schema::enums::{AlertStatus, Tlp};
use vatra_model::view::AlertView;
use vatra_model::{Audience, Change, MemberCode, Position, record_id};
use vatra_projection::ProjectionError;
use vatra_record::Record;
use vatra_replica::Now;
use vatra_seal::{Readers, SealingKeys};
use vatra_store::Snapshot;

use super::NodeCore;
use super::calls::Outcome;
use super::local::{LocalError, Writes, check_open, check_writer, patch_writes};

/// All that the earlier readers of an alert are told: the reason may be about them.
const REPLACED: &str =
    "Replaced by a version for other readers. If you do not have it, no newer version is shared with you.";

/// What the reason for a change of audience begins with in the timeline.
const REASON_PREFIX: &str = "Readdressed: ";

/// What a node seals and opens with.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SealingConfig {
    /// The member's sealing keys; none at a node that only relays.
    pub keys: SealingKeys,
    /// Members that get no wrap, because their key is thought to be stolen.
    pub hold: Vec<MemberCode>,
}

/// An alert is to have other readers.
#[derive(Clone, Debug)]
pub struct ReaddressParams {
    /// Who they are; `None` for the federation.
    pub audience: Option<Audience>,
    /// Its label from now on, if that changes.
    pub tlp: Option<Tlp>,
    /// Why, for the new readers.
    pub reason: Option<TimelineEntry>,
}

/// The readers of audiences, kept until the charter names other keys: trying a key takes longer than sealing an alert.
#[derive(Default)]
pub(super) struct ReadersCache {
    hold: Vec<MemberCode>,
    cache: BTreeMap<Audience, (CharterKeys, Arc<Readers>)>,
}

type CharterKeys = Vec<Option<[u8; 32]>>;

impl ReadersCache {
    fn get(&mut self, audience: &Audience, charter: &Charter) -> Arc<Readers> {
        let keys: CharterKeys = audience.members().iter().map(|member| charter.sealing_key(*member)).collect();
        if let Some((_, readers)) = self.cache.get(audience).filter(|(cached_keys, _)| *cached_keys == keys) {
            return readers.clone();
        }
        if self.cache.len() > AUDIENCES_MAX {
            self.cache.clear();
        }
        let readers = Arc::new(Readers::from_charter(audience, charter, &self.hold));
        self.cache.insert(audience.clone(), (keys, readers.clone()));
        readers
    }
}

impl NodeCore {
    /// Seals and opens with these keys from now on. Says whether records that were stored earlier can be read again.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn set_sealing(&mut self, sealing: SealingConfig) -> Result<bool, ProjectionError> {
        self.calls.readers = ReadersCache { hold: sealing.hold, cache: BTreeMap::new() };
        let has_reopened = self.projector.set_keys(sealing.keys)?;
        if has_reopened {
            // What was revoked while the key was away is taken back now.
            self.projector.apply_charter(self.replica.trust().charter(), &self.projector.views.reader.snapshot()?)?;
        }
        for (_, origin) in self.projector.views.origins.sealed() {
            origin.key().into_iter().for_each(|log| self.replica.resume_sealed(log.clone()));
        }
        Ok(has_reopened)
    }

    /// For whom a change is sealed; `None` if it is for the federation.
    pub(super) fn readers_of(&mut self, change: &Change) -> Result<Option<Arc<Readers>>, LocalError> {
        let Some(audience) = change.audience() else { return Ok(None) };
        let readers = self.calls.readers.get(audience, self.replica.trust().charter());
        self.check_readers(&readers, matches!(change, Change::Create(_)))?;
        Ok(Some(readers))
    }

    /// Whether this node can write for these readers. A new record must reach one of the others that it names.
    pub(crate) fn check_readers(&self, readers: &Readers, is_new: bool) -> Result<(), LocalError> {
        if readers.key_of(self.me.member).is_none_or(|key| !self.projector.keys().contains(key)) {
            return Err(LocalError::NoSealingKey);
        }
        let members = readers.audience().members();
        if is_new && members.len() > 1 && members.iter().filter_map(|member| readers.key_of(*member)).count() == 1 {
            let problem = "includes no other member that can decrypt the record: they are listed in sealing.hold, or their \
                 sealing keys are unusable";
            return Err(LocalError::Invalid(DraftError::new(
                "audience",
                problem,
                "contact them by telephone, or choose other members",
            )));
        }
        let exceeds_limit = readers.audience().exercise().is_none()
            && !self.replica.writes_to(readers.audience())
            && self.replica.own_audiences().iter().filter(|audience| audience.exercise().is_none()).count()
                >= AUDIENCES_MAX;
        if exceeds_limit || !self.replica.has_log_quota_for(readers, (self.me.member, self.me.key)) {
            return Err(LocalError::TooManyAudiences);
        }
        Ok(())
    }

    /// A new alert that says what this one does, and the edit that ends this one.
    pub(super) fn readdress(
        &self,
        now: Now,
        snapshot: &Snapshot,
        (record, alert): (&Record, &AlertView),
        request: ReaddressParams,
    ) -> Result<Outcome, LocalError> {
        let member = self.me.member;
        check_writer(member, &alert.writers)?;
        if alert.exercise.is_some() {
            return Err(LocalError::Invalid(DraftError::new(
                "audience",
                "cannot be changed for an alert in an exercise",
                "publish a new alert",
            )));
        }
        let parts = self
            .projector
            .views
            .stored_parts(snapshot, alert)
            .map_err(|error| LocalError::Unreadable(format!("{error:#}")))?;
        if parts.len() < alert.active_parts().len() {
            return Err(LocalError::Invalid(DraftError::new(
                "indicators",
                "have not all been replicated to this node yet",
                "retry once this node has caught up",
            )));
        }
        let mut draft = AlertDraft::from_view(alert.clone());
        draft.indicators.extend(parts.into_iter().flat_map(|part| part.view.indicators));
        draft.writers.retain(|writer| request.audience.as_ref().is_none_or(|audience| audience.contains(*writer)));
        draft.audience = request.audience.as_ref().map(Audience::codes);
        draft.tlp = request.tlp.unwrap_or(alert.tlp);
        draft.supersedes = vec![alert.id];
        // Reasons for earlier changes of audience were meant for the readers of then.
        draft.timeline.retain(|entry| entry.text != REPLACED && !entry.text.starts_with(REASON_PREFIX));
        draft.timeline.extend(
            request.reason.map(|entry| TimelineEntry { text: format!("{REASON_PREFIX}{}", entry.text), ..entry }),
        );
        draft.check().map_err(LocalError::Invalid)?;
        let class = draft.class();
        // Named after the old alert, so that a repeated call finds it.
        let AlertCreates { alert: create, parts } =
            draft.into_creates(member, alert.id.0).map_err(LocalError::Invalid)?;
        let new = record_id(member, &create);
        if alert.status == AlertStatus::Superseded
            && let Some(id) = snapshot.id(new)?.filter(|id| id.created > Position(0))
        {
            let receipt = self.existing_receipt(snapshot, new, id.created)?;
            let is_lost = |part: &Create| matches!(snapshot.id(record_id(member, part)), Ok(None));
            return Ok(Outcome::repeated(
                receipt,
                class,
                parts.into_iter().filter(is_lost).map(Change::Create).collect(),
            ));
        }
        check_open(alert)?;
        let add = vec![TimelineEntry { at: now.wall, author: None, text: REPLACED.to_owned() }];
        let ending = AlertPatch {
            timeline: SetPatch::Change { add, remove: Vec::new() },
            ..AlertPatch::status(AlertStatus::Superseded)
        };
        Ok(Outcome::Writes(Writes {
            parts: parts.into_iter().map(Change::Create).collect(),
            superseded: patch_writes(ending, class, member, record, alert, &[])?
                .and_then(|mut writes| writes.own.pop())
                .map(Box::new),
            ..Writes::one(class, Change::Create(self.with_serial(now, new, create)))
        }))
    }
}
