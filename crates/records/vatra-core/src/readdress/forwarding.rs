//! Forwarding of a source's versions to the copies of a readdressed alert (docs/design/imports.md).
//!
//! A copy has no external ID, so an upsert finds it through its original. The ending, the times and the removal of
//! indicators always follow the source. Other content follows only if every reader of the copy may have it.

use std::collections::BTreeSet;

use vatra_protocol::{Class, RecordId, WallMs};
use vatra_schema::alert_elements::SourceState;
use vatra_schema::change::{Create, IdSeed, Op, TLP, Value};
use vatra_schema::enums::{AlertStatus, Tlp};
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, RecordKind, foreign};
use vatra_store::Snapshot;

use super::history::{ImportHistory, write_of};
use super::import_notes::keep_import_notes;
use super::labels::{originals_of, raised_label};
use super::versions::current_copies;
use crate::NodeCore;
use crate::calls::Outcome;
use crate::local::{CallOptions, LocalError, UpsertOptions, Writes, check_source, is_exercise};
use crate::upsert::{Version, field_of, revise_for_earlier_onset};

/// The entry among the kept fields of a write that has withheld new content from the readers of a copy.
pub const WITHHELD: &str = "audience";

/// The prefix of the classification that names the label of an item at its source, while its alert has a stricter one.
pub const SOURCE_LABEL_PREFIX: &str = "source-label:";

const TIMES: [&str; 3] = ["effective", "onset", "expires"];

/// An imported alert that copies have replaced.
pub(crate) struct Readdressed {
    /// The imported alert, unless it was erased or pruned.
    original: Option<AlertView>,
    /// See [`current_copies`]. There is at least one.
    copies: Vec<AlertView>,
}

/// Decides which of a source's changes a copy takes.
pub(crate) struct CopyFilter {
    history: ImportHistory,
    may_disclose: bool,
    /// Whether the original was erased or pruned.
    pub(crate) is_orphan: bool,
    options: UpsertOptions,
    /// The fields in which the copy does not take a new value of the source.
    pub(crate) kept: BTreeSet<String>,
}

impl CopyFilter {
    /// Returns whether the copy takes `op`, and notes its field if not.
    pub(crate) fn admits(&mut self, op: &Op) -> bool {
        let Some(((field, element), _)) = write_of(op) else {
            return false;
        };
        if [TLP, "status"].contains(&field.as_str()) {
            return true;
        }

        let is_local = if TIMES.contains(&field.as_str()) {
            self.history.is_edited(&field)
        } else {
            self.history.is_local(&field, &element)
        };
        if !is_local && !self.withholds(op) {
            return true;
        }

        self.note_omission(op);
        false
    }

    /// Notes the field of `op`, which the copy does not take, if the source has changed it.
    pub(crate) fn note_omission(&mut self, op: &Op) {
        let is_news = if self.is_orphan {
            self.history.is_news_for_orphan(op)
        } else {
            self.history.is_news(op)
        };
        if !is_news {
            return;
        }

        self.kept.insert(field_of(op).to_owned());

        // Without the original, only the desk can tell whether the source has dropped a value or a person had added it.
        let is_in_doubt = self.is_orphan && field_of(op) == "indicators";
        if is_in_doubt || self.withholds(op) {
            self.kept.insert(WITHHELD.to_owned());
        }
    }

    /// Returns whether `op` would disclose something to a reader who may not have it.
    fn withholds(&self, op: &Op) -> bool {
        let Some(((field, element), value)) = write_of(op) else {
            return true;
        };

        let discloses_nothing = match field.as_str() {
            "indicators" => value == Value::Null,
            "classification" => element.starts_with(SOURCE_LABEL_PREFIX),
            "timeline" => self.options.has_message_timeline,
            other => other == TLP || TIMES.contains(&other),
        };
        !self.may_disclose && !discloses_nothing
    }
}

impl NodeCore {
    /// Returns the readdressed alert that the upsert `create` concerns. `view` is its `record`, if that is visible.
    ///
    /// Without that record, an alert for another audience counts if `create` names the readers of its copy, or if both
    /// come from the same polled source.
    pub(crate) fn find_readdressed(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        create: &Create,
        view: Option<&View>,
    ) -> Result<Option<Readdressed>, LocalError> {
        let IdSeed::External(external_id) = &create.id_seed else {
            return Ok(None);
        };
        if create.kind != RecordKind::Alert || is_exercise(create) {
            return Ok(None);
        }

        let found = self.readdressed(snapshot, record, view)?;
        if found.is_some() || view.is_some() {
            return Ok(found);
        }

        let source = SourceState::in_ops(&create.ops).and_then(|state| state.source);
        for audience in self.other_audiences(create) {
            let writers = create.writers.clone();
            let other = foreign::alert_id(self.me.member, external_id, writers, audience);
            let view = self.views().view(snapshot, other)?;
            let Some(found) = self.readdressed(snapshot, other, view.as_ref())? else {
                continue;
            };

            let is_continued = |copy: &AlertView| {
                copy.audience == create.audience
                    || (source.is_some() && copy.source() == source.as_deref())
            };
            if found.copies.iter().any(is_continued) {
                return Ok(Some(found));
            }
        }

        Ok(None)
    }

    fn readdressed(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        view: Option<&View>,
    ) -> Result<Option<Readdressed>, LocalError> {
        let views = self.views();
        let member = self.me.member;
        let original = view.and_then(View::as_alert);
        let may_have_copies = match original {
            Some(alert) => alert.status == AlertStatus::Superseded,
            None => !views.tombstones(snapshot, record, member)?.is_empty(),
        };
        if !may_have_copies {
            return Ok(None);
        }

        let copies = current_copies(views, snapshot, member, record, original)?;
        Ok((!copies.is_empty()).then(|| Readdressed {
            original: original.cloned(),
            copies,
        }))
    }

    /// Applies the source's `version` to the copies of an alert. Returns `None` if they have ended, and `client` cannot
    /// read them.
    pub(crate) fn forward_version(
        &self,
        now: WallMs,
        snapshot: &Snapshot,
        readdressed: &Readdressed,
        version: &Version<'_>,
        client: &CallOptions,
    ) -> Result<Option<Outcome>, LocalError> {
        let Readdressed { original, copies } = readdressed;
        let source = SourceState::in_ops(&version.create.ops).and_then(|state| state.source);

        // A token must not end what it cannot read. A polled source has no such reader, so it always reaches its alert.
        let mut alerts = copies.iter().chain(original);
        if source.is_none() && alerts.any(|alert| alert.tlp > client.clearance) {
            if copies.iter().all(|copy| copy.status.is_terminal()) {
                return Ok(None);
            }
            return Err(LocalError::ExternalIdTaken);
        }

        // A person has chosen the readers of the copy, so they need not be among those that the client may address.
        let preconditions = CallOptions {
            clearance: Tlp::Red,
            may_address: None,
            ..client.clone()
        };
        preconditions.check(self.me.member, &View::Alert(Box::new(copies[0].clone())))?;

        let mut all = Vec::new();
        let mut refusal = None;
        for copy in copies {
            match self.update_copy(now, snapshot, original.as_ref(), copy, version) {
                Ok(writes) => all.extend(writes),
                Err(error @ LocalError::Ended(_)) => refusal = Some(error),
                Err(error) => return Err(error),
            }
        }

        let mut all = all.into_iter();
        let first = all.next();
        let mut class = first.as_ref().map_or(version.class, |it| it.class);
        let is_writer =
            |alert| check_source(alert, source.as_deref(), version.options.takes_over).is_ok();
        let mut raises = Vec::new();
        if is_writer(&copies[0]) && is_current(&copies[0], version) {
            raises = self.raise_earlier_versions(snapshot, readdressed, version, &mut class)?;
        }

        let mut writes = match first {
            Some(writes) => writes,
            None if !raises.is_empty() => Writes::one(class, raises.remove(0)),
            None => {
                let written = self.latest_receipt(snapshot, copies[0].id)?;
                return refusal.map_or(Ok(Some(Outcome::Unchanged(written))), Err);
            }
        };
        writes.class = class;
        writes.versions = raises;

        // Siblings that could not reach each other may each have made a copy.
        for other in all {
            writes.versions.extend(other.own);
            writes.versions.extend(other.parts);
        }
        Ok(Some(Outcome::Writes(writes)))
    }

    fn update_copy(
        &self,
        now: WallMs,
        snapshot: &Snapshot,
        original: Option<&AlertView>,
        copy: &AlertView,
        version: &Version<'_>,
    ) -> Result<Option<Writes>, LocalError> {
        // A copy that an operator has released under a lower label keeps it.
        let source_label = label_of(version.create);
        let is_released = original.is_none_or(|original| copy.tlp < original.tlp);
        let label = raised_label(copy, source_label)
            .filter(|_| !is_released)
            .unwrap_or(copy.tlp);

        let mut create = version.create.clone();
        for op in &mut create.ops {
            if let Op::Set { field, value } = op
                && field == TLP
            {
                *value = Value::Text(label.to_string());
            }
        }
        keep_import_notes(&mut create, copy);

        // Without the original, nothing shows which values people have removed, or to which source the copy belongs.
        let may_disclose =
            original.is_some() && source_label <= label && !self.has_other_readers(copy, &create);
        let options = UpsertOptions {
            takes_over: version.options.takes_over || copy.source_states.is_empty(),
            ..version.options
        };
        let mut filter = CopyFilter {
            history: ImportHistory::read(self.views(), snapshot, copy)?,
            // An amendment is planned for the alert that it addresses.
            may_disclose: may_disclose || options.only.is_some(),
            is_orphan: original.is_none(),
            options,
            kept: BTreeSet::new(),
        };

        let version = Version {
            create: &create,
            options,
            ..*version
        };
        let writes = self.update_from_source(snapshot, copy, &version, Some(&mut filter))?;
        Ok(writes.map(|writes| {
            let mut writes = writes.classified(&View::Alert(Box::new(copy.clone())));
            revise_for_earlier_onset(copy, &mut writes, now);
            writes
        }))
    }

    /// Returns the edits that give the source's stricter label to the versions that the copies have replaced.
    fn raise_earlier_versions(
        &self,
        snapshot: &Snapshot,
        readdressed: &Readdressed,
        version: &Version<'_>,
        class: &mut Class,
    ) -> Result<Vec<Change>, LocalError> {
        let Some(original) = &readdressed.original else {
            return Ok(Vec::new());
        };
        if !version.options.covers(TLP) {
            return Ok(Vec::new());
        }

        let mut earlier = originals_of(self.views(), snapshot, &readdressed.copies[0])?;
        earlier.retain(|alert| alert.id != original.id && alert.tlp >= original.tlp);
        earlier.push(original.clone());
        self.raise_labels(snapshot, &earlier, label_of(version.create), class)
    }

    /// Returns whether a current member reads `copy`, but is not in the audience of `create`.
    fn has_other_readers(&self, copy: &AlertView, create: &Create) -> bool {
        let epoch = self.replica.trust().charter().current();
        match (&create.audience, &copy.audience) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(allowed), Some(audience)) => {
                let mut readers = audience.members().iter();
                readers.any(|it| !allowed.contains(*it) && epoch.member(*it).is_some())
            }
        }
    }
}

/// Returns whether `version` is not older than the one that `copy` has.
fn is_current(copy: &AlertView, version: &Version<'_>) -> bool {
    let date = SourceState::in_ops(&version.create.ops).and_then(|state| state.modified_at);
    date.is_none() || date >= copy.source_modified()
}

fn label_of(create: &Create) -> Tlp {
    let label = create.ops.iter().find_map(|op| match op {
        Op::Set {
            field,
            value: Value::Text(label),
        } if field == TLP => Tlp::find(label),
        _ => None,
    });
    label.unwrap_or(Tlp::Red)
}
