//! Sealed writes: selects the keys that a change is encrypted to, and readdresses alerts to a different audience.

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

/// Timeline text for the previous audience of a readdressed alert. It omits the reason, which may concern those
/// members.
const REPLACED: &str =
    "Replaced by a version for other readers. If you do not have it, no newer version is shared with you.";

/// Prefix of the timeline entry that records why an alert was readdressed.
const REASON_PREFIX: &str = "Readdressed: ";

/// The keys and settings with which a node seals and decrypts entries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SealingConfig {
    /// The member's sealing keys. Empty on a relay-only node.
    pub keys: SealingKeys,
    /// Members for which no log key is wrapped, because their sealing key may be compromised.
    pub hold: Vec<MemberCode>,
}

/// A request to readdress an alert to a different audience.
#[derive(Clone, Debug)]
pub struct ReaddressParams {
    /// The new audience, or `None` for the whole federation.
    pub audience: Option<Audience>,
    /// The new TLP label, or `None` to keep the current one.
    pub tlp: Option<Tlp>,
    /// The reason, which is shown only to the new audience.
    pub reason: Option<TimelineEntry>,
}

/// Cache of the recipient keys of each audience, because validating a key costs more than sealing an alert. An entry is
/// replaced when the charter lists different keys.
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
    /// Replaces the sealing keys and settings. Returns whether previously stored records have become readable again.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn set_sealing(&mut self, sealing: SealingConfig) -> Result<bool, ProjectionError> {
        self.calls.readers = ReadersCache { hold: sealing.hold, cache: BTreeMap::new() };
        let has_reopened = self.projector.set_keys(sealing.keys)?;
        if has_reopened {
            // Apply the revocations that took effect while the key was unavailable.
            self.projector.apply_charter(self.replica.trust().charter(), &self.projector.views.reader.snapshot()?)?;
        }
        for (_, origin) in self.projector.views.origins.sealed() {
            origin.key().into_iter().for_each(|log| self.replica.resume_sealed(log.clone()));
        }
        Ok(has_reopened)
    }

    /// Returns the recipients to which `change` must be sealed, or `None` if it is for the whole federation.
    pub(super) fn readers_of(&mut self, change: &Change) -> Result<Option<Arc<Readers>>, LocalError> {
        let Some(audience) = change.audience() else { return Ok(None) };
        let readers = self.calls.readers.get(audience, self.replica.trust().charter());
        self.check_readers(&readers, matches!(change, Change::Create(_)))?;
        Ok(Some(readers))
    }

    /// Checks that this node can write for `readers`. If a new record names other members, at least one of them must be
    /// able to decrypt it.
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

    /// Builds a copy of `alert` for the new audience, and the edit that marks the original as superseded.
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
        // Drop the reasons for earlier readdressing, which were meant for the audience at that time.
        draft.timeline.retain(|entry| entry.text != REPLACED && !entry.text.starts_with(REASON_PREFIX));
        draft.timeline.extend(
            request.reason.map(|entry| TimelineEntry { text: format!("{REASON_PREFIX}{}", entry.text), ..entry }),
        );
        draft.check().map_err(LocalError::Invalid)?;
        let class = draft.class();
        // Derive the new ID from the old one, so that a retried call finds the same record.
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
