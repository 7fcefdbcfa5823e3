//! The audience of an item that has an external ID (docs/design/trust.md).
//!
//! A record's ID depends on its audience, and the meaning of `@all` or a group on the charter. An item keeps its audience
//! when members join or leave, so that its next version finds the same record.

use vatra_api_types::ServiceError;
use vatra_core::later_versions;
use vatra_protocol::charter::{Charter, CharterEpoch};
use vatra_protocol::{Audience, FieldError, MemberCode, RecordId};
use vatra_runtime::caller::Caller;
use vatra_schema::RecordKind;
use vatra_schema::change::{Create, IdSeed, record_id};
use vatra_schema::draft::{AlertDraft, audience};
use vatra_schema::enums::{AlertKind, AlertStatus};

use super::Records;
use crate::read::VisibleRecords;

/// The narrower audiences that an existing item keeps, although a request has further readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// Those for which the request's names have stood in an earlier epoch.
    SameNames,
    /// Every one that has another member. A source stores codes, so its names are not known.
    Any,
}

/// The audiences that the items of one request can have.
#[derive(Clone, Debug, Default)]
pub(crate) struct ItemAudiences {
    /// The audience of a new item. It can name former members. `None` is the whole federation.
    pub(crate) requested: Option<Audience>,
    /// The audiences that an existing item keeps, widest first. None of them lets a further member read it.
    pub(crate) earlier: Vec<Audience>,
    /// The audiences for which the request's names have stood before a member left a group. They get no further content.
    pub(crate) wider: Vec<Audience>,
}

/// Everything besides the audience from which the ID of an item's record is derived.
#[derive(Clone)]
pub(crate) struct ItemKey {
    kind: RecordKind,
    owner: MemberCode,
    writers: Vec<MemberCode>,
    external_id: String,
}

impl ItemKey {
    /// Returns the key of `draft`, unless it has no external ID, is a private note or belongs to an exercise.
    pub(crate) fn of_alert(owner: MemberCode, draft: &AlertDraft) -> Option<ItemKey> {
        if draft.exercise.is_some() || draft.kind == AlertKind::Note {
            return None;
        }

        let mut writers = draft.writers.clone();
        writers.push(owner);
        writers.sort_unstable();
        writers.dedup();

        Some(ItemKey {
            kind: RecordKind::Alert,
            owner,
            writers,
            external_id: draft.external_id.clone()?,
        })
    }

    pub(super) fn of_contact(owner: MemberCode, external_id: &str) -> ItemKey {
        ItemKey {
            kind: RecordKind::Contact,
            owner,
            writers: vec![owner],
            external_id: external_id.to_owned(),
        }
    }

    pub(crate) fn record(&self, audience: Option<&Audience>) -> RecordId {
        let id_seed = IdSeed::External(self.external_id.clone());
        let create = Create {
            kind: self.kind,
            writers: self.writers.clone(),
            initiator: id_seed.initiator(),
            id_seed,
            ops: Vec::new(),
            audience: audience.cloned(),
        };
        record_id(self.owner, &create)
    }
}

impl ItemAudiences {
    /// Returns all audiences in the order in which an item is looked for.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = Option<&Audience>> {
        let earlier = self.earlier.iter().map(Some);
        [self.requested.as_ref()].into_iter().chain(earlier)
    }

    /// Returns the requested readers that a record with `audience` does not have.
    pub(crate) fn left_out_by(&self, audience: Option<&Audience>) -> Vec<MemberCode> {
        let (Some(requested), Some(audience)) = (&self.requested, audience) else {
            return Vec::new();
        };

        let members = requested.members().iter().copied();
        members.filter(|it| !audience.contains(*it)).collect()
    }
}

impl Records {
    /// Resolves `names` for items with external IDs, and checks that the client may address today's readers.
    ///
    /// # Errors
    /// Fails for a group that the charter does not have now, and for a code that it has never listed.
    pub(crate) fn item_audiences(
        &self,
        caller: &Caller,
        names: Option<&[String]>,
        keep: Keep,
    ) -> Result<ItemAudiences, ServiceError> {
        let trust = self.context.trust();
        let charter = trust.charter();
        let owner = self.context.member;

        let requested = match names {
            Some(names) => resolve_with_former_members(names, owner, charter)?,
            None => None,
        };
        let (Some(names), Some(requested)) = (names, requested) else {
            self.check_addressable(caller, None)?;
            return Ok(ItemAudiences::default());
        };

        let readers = remaining(&requested, charter.current());
        self.check_addressable(caller, Audience::try_from(readers.clone()).ok().as_ref())?;

        let mut earlier = Vec::new();
        let mut wider = Vec::new();
        for used in self.context.origins().keys.own_audiences() {
            if used == requested || used.exercise().is_some() {
                continue;
            }

            // A member that has only left a group would still get keys.
            let its_readers = remaining(&used, charter.current());
            if !its_readers.iter().all(|it| requested.contains(*it)) {
                if has_meant(names, &used, owner, charter) {
                    wider.push(used);
                }
                continue;
            }

            // Private notes have the external IDs of the items that they stand for.
            let is_private = used.members().len() == 1;
            let is_same_request = its_readers == readers
                || keep == Keep::Any
                || has_meant(names, &used, owner, charter);
            if is_same_request && !is_private {
                earlier.push(used);
            }
        }
        earlier.sort_by_key(|it| std::cmp::Reverse(remaining(it, charter.current()).len()));

        Ok(ItemAudiences {
            requested: Some(requested),
            earlier,
            wider,
        })
    }

    /// Returns the first of `audiences` under which the item `key` has a record or a tombstone, or else the requested one.
    ///
    /// `is_held` returns whether the item belongs to a record with an audience although that has another ID.
    pub(crate) async fn audience_of_item(
        &self,
        audiences: &ItemAudiences,
        key: &ItemKey,
        is_held: impl Fn(Option<&Audience>) -> bool,
    ) -> Result<Option<Audience>, ServiceError> {
        if audiences.earlier.is_empty() {
            return Ok(audiences.requested.clone());
        }

        for audience in audiences.candidates() {
            let record = key.record(audience);
            let is_listed = self.catalog.unchecked_summary(record).is_some();
            if is_listed || is_held(audience) || self.catalog.has_own_tombstone(record).await? {
                return Ok(audience.cloned());
            }
        }
        Ok(audiences.requested.clone())
    }

    /// Returns the one of the [wider](ItemAudiences::wider) audiences in which the item `key` has ended, and its status.
    ///
    /// Returns `None` if the item has a record for the `selected` audience.
    pub(crate) async fn ended_among_more(
        &self,
        audiences: &ItemAudiences,
        key: &ItemKey,
        selected: Option<&Audience>,
    ) -> Result<Option<(Audience, AlertStatus)>, ServiceError> {
        if audiences.wider.is_empty()
            || key.kind != RecordKind::Alert
            || self
                .catalog
                .unchecked_summary(key.record(selected))
                .is_some()
        {
            return Ok(None);
        }

        let (wider, key) = (audiences.wider.clone(), key.clone());
        let reader = self.catalog.fully_cleared_reader();
        let search = move |records: &VisibleRecords<'_>| {
            let (views, snapshot) = records.unchecked_store()?;
            for audience in &wider {
                let id = key.record(Some(audience));
                let tombstones = views.tombstones(&snapshot, id, key.owner)?;
                let stored = records.unchecked_summary(id).map(|it| it.status);
                let status = stored.or(tombstones.first().map(|(it, _)| it.status));
                let Some(status) = status.filter(|status| status.is_terminal()) else {
                    continue;
                };

                let copies = later_versions(views, &snapshot, key.owner, id)?;
                if copies.iter().all(|copy| copy.status.is_terminal()) {
                    return Ok(Some((audience.clone(), status)));
                }
            }

            Ok(None)
        };
        reader.read_unaudited(search).await
    }

    /// Addresses `draft` to the record in which its item has ended before a member left its group, if there is one.
    ///
    /// That record takes no content. It must still learn that its source has ended the item, which can then fire again.
    pub(super) async fn address_ended_item(
        &self,
        caller: &Caller,
        draft: &mut AlertDraft,
        key: &ItemKey,
    ) -> Result<(), ServiceError> {
        let names = draft.audience.as_deref();
        if !names.into_iter().flatten().any(|it| it.starts_with('@')) {
            return Ok(());
        }

        let audiences = self.item_audiences(caller, names, Keep::SameNames)?;
        if audiences.wider.is_empty() {
            return Ok(());
        }

        let selected = self.audience_of_item(&audiences, key, |_| false).await?;
        let ended = self.ended_among_more(&audiences, key, selected.as_ref());
        if let Some((audience, _)) = ended.await? {
            draft.audience = Some(audience.codes());
        }
        Ok(())
    }

    /// Like [`Records::resolve_audience`], for a draft that may describe the item `key`. Also returns the requested readers
    /// that the item's audience leaves out.
    pub(super) async fn resolve_item_audience(
        &self,
        caller: &Caller,
        names: &mut Option<Vec<String>>,
        key: Option<ItemKey>,
    ) -> Result<(Option<Audience>, Vec<MemberCode>), ServiceError> {
        let Some(key) = key else {
            return Ok((self.resolve_audience(caller, names)?, Vec::new()));
        };

        let audiences = self.item_audiences(caller, names.as_deref(), Keep::SameNames)?;
        let audience = self.audience_of_item(&audiences, &key, |_| false).await?;
        *names = audience.as_ref().map(Audience::codes);

        let left_out = audiences.left_out_by(audience.as_ref());
        Ok((audience, left_out))
    }
}

/// Like [`audience::resolve`] in the current epoch, but accepts the codes of former members. They get no key.
fn resolve_with_former_members(
    names: &[String],
    owner: MemberCode,
    charter: &Charter,
) -> Result<Option<Audience>, FieldError> {
    let mut former = Vec::new();
    let mut current_names = names.to_vec();
    for name in &mut current_names {
        if let Ok(code) = name.parse()
            && charter.current().member(code).is_none()
            && epochs(charter).any(|epoch| epoch.member(code).is_some())
        {
            former.push(code);
            *name = owner.to_string();
        }
    }

    let Some(current) = audience::resolve(&current_names, owner, charter.current())? else {
        return Ok(None);
    };
    Audience::try_from([current.members(), &former].concat())
        .map(Some)
        .map_err(|error| {
            FieldError::new("audience", error.to_string(), "remove the former members")
        })
}

/// Returns whether `names` have stood for `audience` in any epoch.
fn has_meant(names: &[String], audience: &Audience, owner: MemberCode, charter: &Charter) -> bool {
    let mut meanings = epochs(charter).filter_map(|it| audience::resolve(names, owner, it).ok()?);
    meanings.any(|meaning| meaning == *audience)
}

/// Returns the members of `audience` that `epoch` lists.
fn remaining(audience: &Audience, epoch: &CharterEpoch) -> Vec<MemberCode> {
    let members = audience.members().iter().copied();
    members.filter(|it| epoch.member(*it).is_some()).collect()
}

fn epochs(charter: &Charter) -> impl Iterator<Item = &CharterEpoch> {
    charter.epochs().iter().map(|signed| signed.epoch())
}
