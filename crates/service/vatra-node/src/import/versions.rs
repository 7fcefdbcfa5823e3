//! Lookup of the alerts that have stood for one item, one after the other (docs/design/imports.md).
//!
//! An ended alert stays ended, so a polled item gets a new one when it returns to its source, when the readers of the
//! source change, and when its alert is erased as restricted. Each such *generation* has one more [`RELISTED_SUFFIX`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_core::local::LocalError;
use vatra_core::{ImportHistory, current_copies, earlier_versions, later_versions};
use vatra_formats::identity::{RELISTED_SUFFIX, is_list, item_of};
use vatra_protocol::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_protocol::{Audience, MemberCode, RecordId, WallMs};
use vatra_runtime::errors::service_error;
use vatra_schema::alert_elements::SourceState;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::foreign::alert_id;
use vatra_schema::view::{AlertView, Summary, View};

use super::plan::was_absent;
use super::source_label;
use crate::read::{KeptEdits, RecordReader, VisibleRecords, division_key};

/// The records that an item has or has had, for any audience. They are found by their IDs, which needs no index.
#[derive(Default)]
pub(super) struct Generations {
    /// The records that are stored, oldest first.
    pub(super) stored: Vec<Generation>,
    /// The external ID of the last generation, or that of the item if there is none.
    pub(super) last_id: String,
    /// What has become of the last generation, if none of its records is stored.
    pub(super) gone: Option<Gone>,
    /// The active copies of records that were erased or pruned, each with the audience of that record.
    pub(super) orphans: Vec<(Arc<AlertView>, Option<Audience>)>,
    /// The edits of the generations that were erased as restricted, or that left their source as a readdressed copy.
    pub(super) kept_edits: KeptEdits,
    has_tombstones: bool,
}

/// One stored record of an item.
pub(super) struct Generation {
    pub(super) id: RecordId,
    pub(super) summary: Summary,
    external_id: String,
    audience: Option<Audience>,
    /// Whether it has left edits for a successor.
    has_kept_edits: bool,
}

/// What the tombstones of a generation say.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Gone {
    Ended,
    /// It was erased because its source had restricted it, and may have a successor.
    Restricted,
}

/// The other records that hold the text of an alert.
#[derive(Default)]
pub(crate) struct OtherVersions {
    /// Those that it has replaced.
    pub(crate) earlier: Vec<AlertView>,
    /// Those that have replaced it, or one of the earlier ones.
    pub(crate) later: Vec<AlertView>,
}

impl Generations {
    /// Returns the external ID of the next generation.
    pub(super) fn next_id(&self) -> String {
        format!("{}{RELISTED_SUFFIX}", self.last_id)
    }

    /// Adapts a polled version of the item to the kept edits, and to the label of its current one.
    pub(super) fn adapt(&self, draft: &mut AlertDraft) {
        self.kept_edits.apply(draft);

        // An alert of another federation can have the classification too.
        source_label::remove_from(draft);
        let label = self.last_stored().map(|last| last.summary.tlp);
        source_label::record_in(draft, label.unwrap_or(Tlp::Clear));
    }

    /// Keeps a polled version within the readers to which an earlier alert of the item was readdressed, unless a person has
    /// readdressed its successor since.
    pub(super) fn narrow(&self, draft: &mut AlertDraft) {
        if self.readdressed().is_none() {
            self.kept_edits.narrow(draft);
        }
    }

    /// Returns the last alert, if a copy may have replaced it whose readers no note records.
    pub(super) fn readdressed(&self) -> Option<RecordId> {
        let last = self.last_stored()?;
        (last.summary.status == AlertStatus::Superseded && !last.has_kept_edits).then_some(last.id)
    }

    /// Returns whether the item has never had an alert.
    pub(super) fn is_new(&self) -> bool {
        self.stored.is_empty() && !self.has_tombstones
    }

    /// Returns the ID of the last imported alert of which a version is stored.
    pub(super) fn current_root(&self, member: MemberCode) -> Option<RecordId> {
        let orphan = self.orphan_roots(member).last().map(|(root, _)| root);
        self.last_stored().map(|last| last.id).or(orphan)
    }

    /// Returns each of the orphans with the ID of its original.
    pub(super) fn orphan_roots(
        &self,
        member: MemberCode,
    ) -> impl Iterator<Item = (RecordId, &Arc<AlertView>)> {
        self.orphans.iter().map(move |(orphan, audience)| {
            let external_id = orphan.external_id.as_deref().unwrap_or_default();
            let root = alert_id(member, external_id, vec![member], audience.clone());
            (root, orphan)
        })
    }

    fn last_stored(&self) -> Option<&Generation> {
        self.stored.last().filter(|_| self.gone.is_none())
    }

    /// Returns whether the item is new, or has only ever had one alert, which is active and has `audience`.
    pub(super) fn is_plain(&self, audience: Option<&Audience>) -> bool {
        let is_current = |it: &Generation| {
            !it.summary.status.is_terminal()
                && it.audience.as_ref() == audience
                && !it.external_id.ends_with(RELISTED_SUFFIX)
        };
        !self.has_tombstones && self.stored.len() <= 1 && self.stored.iter().all(is_current)
    }

    /// Reads the generations of `item`. An orphan whose source is unknown is taken to belong to `source`.
    fn read(
        records: &VisibleRecords<'_>,
        member: MemberCode,
        audiences: &[Option<Audience>],
        item: &str,
        source: Option<&str>,
    ) -> anyhow::Result<Generations> {
        let (views, snapshot) = records.unchecked_store()?;
        let mut found = Generations {
            last_id: item.to_owned(),
            ..Generations::default()
        };

        if is_list(item) {
            found.kept_edits = records.edit_notes(member, division_key(item))?.edits;
        }

        let mut external_id = item.to_owned();
        while external_id.len() <= EXTERNAL_ID_BYTES_MAX {
            let stored_before = found.stored.len();
            let mut tombstones = Vec::new();
            let mut kept_edits = KeptEdits::default();
            let mut has_erased_orphan = false;
            for audience in audiences {
                let id = alert_id(member, &external_id, vec![member], audience.clone());
                if let Some(summary) = records.unchecked_summary(id) {
                    let mut has_kept_edits = false;
                    if summary.status == AlertStatus::Superseded {
                        let notes = records.edit_notes(member, id)?;
                        has_kept_edits = notes.count > 0;
                        kept_edits.merge(notes.edits);
                    }

                    found.stored.push(Generation {
                        id,
                        summary,
                        external_id: external_id.clone(),
                        audience: audience.clone(),
                        has_kept_edits,
                    });
                    continue;
                }

                let own = views.tombstones(&snapshot, id, member)?;
                if own.is_empty() {
                    continue;
                }
                tombstones.extend(own.into_iter().map(|(tombstone, _)| tombstone));

                // The notes precede the erasure, which can fail.
                let edits = records.edit_notes(member, id)?.edits;
                has_erased_orphan |= edits.succeeds_orphan
                    && later_versions(views, &snapshot, member, id)?.is_empty();
                kept_edits.merge(edits);

                for copy in current_copies(views, &snapshot, member, id, None)? {
                    let Some(mut orphan) = records.as_item(copy, &external_id)? else {
                        continue;
                    };
                    if orphan.source_states.is_empty() {
                        orphan.source_states.push(unknown_state(source));
                    }
                    found.orphans.push((Arc::new(orphan), audience.clone()));
                }
            }

            let is_stored = found.stored.len() > stored_before;
            if !is_stored && tombstones.is_empty() {
                break;
            }

            let is_restricted = tombstones
                .iter()
                .all(|it| it.erased.is_some() && it.status == AlertStatus::Superseded);
            found.gone = match (is_stored, is_restricted || has_erased_orphan) {
                (true, _) => None,
                (false, true) => Some(Gone::Restricted),
                (false, false) => Some(Gone::Ended),
            };

            // A report is repeated in the next generation, where it can be withdrawn.
            found.kept_edits.report = None;
            found.kept_edits.merge(kept_edits);
            found.has_tombstones |= !tombstones.is_empty();
            found.last_id.clone_from(&external_id);
            external_id.push_str(RELISTED_SUFFIX);
        }

        Ok(found)
    }
}

impl RecordReader {
    /// Returns the generations of each of `items`, for an import from `source`. The read is not audited.
    pub(super) async fn generations(
        &self,
        member: MemberCode,
        items: BTreeSet<String>,
        source: Option<String>,
    ) -> Result<BTreeMap<String, Generations>, ServiceError> {
        if items.is_empty() {
            return Ok(BTreeMap::new());
        }

        self.read_unaudited(move |records| {
            let audiences = used_audiences(records)?;
            let mut found = BTreeMap::new();
            for item in &items {
                let generations =
                    Generations::read(records, member, &audiences, item, source.as_deref())?;
                found.insert(item.clone(), generations);
            }

            Ok(found)
        })
        .await
    }

    /// Returns who has written what in `alert`. The read is not audited.
    pub(super) async fn import_history(
        &self,
        alert: Arc<AlertView>,
    ) -> Result<ImportHistory, ServiceError> {
        self.read_unaudited(move |records| {
            let (views, snapshot) = records.unchecked_store()?;
            Ok(ImportHistory::read(views, &snapshot, &alert)?)
        })
        .await
    }

    /// Returns the ID of the alert from which `id` was first readdressed, or else `id`. Fails unless the caller sees `id`.
    /// The read is not audited.
    pub(super) async fn root_of(&self, id: RecordId) -> Result<RecordId, ServiceError> {
        let found = self.read_unaudited(move |records| {
            if records.row(id).is_none() {
                return Ok(None);
            }

            let (_, snapshot) = records.unchecked_store()?;
            Ok(Some(earlier_versions(&snapshot, id)?.pop().unwrap_or(id)))
        });

        let root = found.await?;
        root.ok_or_else(|| service_error(LocalError::NotFound(id)))
    }

    /// Returns those of the imported `alerts` whose last copy was cancelled as absent. The read is not audited.
    pub(super) async fn absent_as_copies(
        &self,
        alerts: Vec<RecordId>,
    ) -> Result<Vec<Arc<AlertView>>, ServiceError> {
        if alerts.is_empty() {
            return Ok(Vec::new());
        }

        self.read_unaudited(move |records| {
            let mut absent = Vec::new();
            for &id in &alerts {
                let Some(original) = records.alert(id)? else {
                    continue;
                };

                let (views, snapshot) = records.unchecked_store()?;
                let copies = current_copies(views, &snapshot, original.owner, id, Some(&original))?;
                if copies.iter().any(was_absent) {
                    absent.push(original.into());
                }
            }

            Ok(absent)
        })
        .await
    }

    /// Returns the other versions of the alert `id`, whatever their labels. There are none unless `member` owns that
    /// alert, and the caller sees it. The read is not audited.
    pub(crate) async fn unchecked_versions(
        &self,
        member: MemberCode,
        id: RecordId,
    ) -> Result<OtherVersions, ServiceError> {
        self.read_unaudited(move |records| {
            let mut versions = OtherVersions::default();
            let Some(alert) = records.alert(id)?.filter(|alert| alert.owner == member) else {
                return Ok(versions);
            };

            let (views, snapshot) = records.unchecked_store()?;
            let load = |id| {
                let view = views.view(&snapshot, id)?;
                let alert = view.as_ref().and_then(View::as_alert);
                anyhow::Ok(alert.filter(|it| it.owner == member).cloned())
            };

            let mut earlier = earlier_versions(&snapshot, id)?;
            let first = earlier.last().copied().unwrap_or(id);
            let mut originals = vec![first];

            let imported = load(first)?.unwrap_or(*alert);
            if let (Some(item), Some(source)) = (item_of(&imported), imported.source()) {
                let audiences = used_audiences(records)?;
                for other in Generations::read(records, member, &audiences, item, None)?.stored {
                    let is_same = load(other.id)?.is_some_and(|it| it.source() == Some(source));
                    if !is_same || other.id == first {
                        continue;
                    }

                    originals.push(other.id);
                    if Some(&other.external_id) < imported.external_id.as_ref() {
                        earlier.push(other.id);
                    }
                }
            }

            for original in originals {
                let copies = later_versions(views, &snapshot, member, original)?;
                for version in load(original)?.into_iter().chain(copies) {
                    if earlier.contains(&version.id) {
                        versions.earlier.push(version);
                    } else if version.id != id {
                        versions.later.push(version);
                    }
                }
            }

            Ok(versions)
        })
        .await
    }
}

/// Returns every audience that an alert of this member can have.
fn used_audiences(records: &VisibleRecords<'_>) -> anyhow::Result<Vec<Option<Audience>>> {
    let (views, _) = records.unchecked_store()?;
    let used = views.origins.keys.own_audiences().into_iter();
    let real = used.filter(|audience| audience.exercise().is_none());
    Ok(real.map(Some).chain([None]).collect())
}

/// Returns a state that precedes every version of `source`.
fn unknown_state(source: Option<&str>) -> SourceState {
    SourceState {
        hash: String::new(),
        number: 0,
        modified_at: Some(WallMs(0)),
        source: source.map(str::to_owned),
        document: None,
        ended: false,
    }
}
