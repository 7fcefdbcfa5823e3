//! Creation of records that already exist: idempotent retries, and updates of alerts whose external source has changed.

use std::borrow::Cow;
use std::collections::BTreeSet;

use vatra_protocol::{Class, FieldError, Position, WallMs};
use vatra_record::{Record, SourceChanges};
use vatra_schema::alert_elements::{SourceState, write_element};
use vatra_schema::brief::is_brought_forward;
use vatra_schema::change::{Create, ISSUED_AT, IdSeed, Initiator, Op, TLP, Value, record_id};
use vatra_schema::draft::{Placement, SOURCE_STATES, fits_one_change, split_edits};
use vatra_schema::enums::AlertKind;
use vatra_schema::view::{AlertView, View};
use vatra_schema::{Change, SectionId};
use vatra_store::{IdRow, Snapshot};

use crate::NodeCore;
use crate::calls::Outcome;
use crate::continuations::core_edits;
use crate::indicators::{INDICATOR_SETS, SourceIndicators, is_indicator_op, placement};
use crate::local::{
    CallOptions, LocalError, LocalOp, UpsertOptions, Writes, check_open, check_source,
    check_writer, edit,
};
use crate::readdress::CopyFilter;

/// Number of source states that an alert keeps, in order to recognise a stale version with the same date.
const SOURCE_STATES_MAX: usize = 32;

/// A version of an item, as its source delivers it.
#[derive(Clone, Copy)]
pub(crate) struct Version<'a> {
    pub(crate) create: &'a Create,
    /// Parts for the indicators that do not fit in `create`.
    pub(crate) parts: &'a [Create],
    pub(crate) class: Class,
    pub(crate) options: UpsertOptions,
}

impl NodeCore {
    /// Evaluates a create or upsert operation whose record already exists.
    pub(crate) fn create_existing(
        &self,
        now: WallMs,
        snapshot: &Snapshot,
        op: LocalOp,
        id: IdRow,
        view: &View,
        options: &CallOptions,
    ) -> Result<Outcome, LocalError> {
        match options.check(self.me.member, view) {
            Err(LocalError::NotFound(_)) => {
                if !self.reports_hidden_ending(snapshot, &op, view, options)? {
                    return Err(LocalError::ExternalIdTaken);
                }
            }
            checked => checked?,
        }

        let record = view.id();
        match (op, view) {
            (
                LocalOp::Upsert {
                    create,
                    parts,
                    class,
                    options,
                },
                View::Alert(alert),
            ) => {
                let version = Version {
                    create: &create,
                    parts: &parts,
                    class,
                    options,
                };
                let Some(writes) = self.update_from_source(snapshot, alert, &version, None)? else {
                    let written = self.existing_write(snapshot, record, id.latest)?;
                    return Ok(Outcome::Unchanged(written));
                };

                let mut writes = writes.classified(view);
                revise_for_earlier_onset(alert, &mut writes, now);
                self.raise_versions(snapshot, alert, &mut writes)?;
                Ok(Outcome::Writes(writes))
            }
            (
                LocalOp::Create {
                    create,
                    parts,
                    class,
                },
                _,
            ) => {
                let missing_parts =
                    self.check_repeated_create(snapshot, id, view, *create, parts)?;
                let written = self.existing_write(snapshot, record, id.created)?;
                Ok(Outcome::repeated(written, class, missing_parts, Vec::new()))
            }
            _ => Err(LocalError::NotFound(record)),
        }
    }

    /// Returns whether `op` reports that the source has ended an alert which has ended here too, and whose label was
    /// raised above the client's clearance.
    ///
    /// That changes nothing which a reader sees, and without it the item could never fire again.
    fn reports_hidden_ending(
        &self,
        snapshot: &Snapshot,
        op: &LocalOp,
        view: &View,
        client: &CallOptions,
    ) -> Result<bool, LocalError> {
        let (
            LocalOp::Upsert {
                create, options, ..
            },
            View::Alert(alert),
        ) = (op, view)
        else {
            return Ok(false);
        };

        let is_ending = SourceState::in_ops(&create.ops).is_some_and(|state| state.ended);
        let is_late_ending = options.records_ending && is_ending && check_open(alert).is_err();
        if !is_late_ending || client.versions.is_some() {
            return Ok(false);
        }

        let record = self.views().record(snapshot, alert.id)?;
        let first_label = record.and_then(|record| record.first_label());
        Ok(first_label.is_some_and(|label| label <= client.clearance))
    }

    /// Returns the changes that bring `alert` to the source's `version`, or `None` if that is outdated or changes nothing.
    ///
    /// A readdressed copy takes only the changes that its `filter` admits.
    pub(crate) fn update_from_source(
        &self,
        snapshot: &Snapshot,
        alert: &AlertView,
        version: &Version<'_>,
        filter: Option<&mut CopyFilter>,
    ) -> Result<Option<Writes>, LocalError> {
        let Version {
            create,
            parts,
            class,
            options,
        } = *version;
        let Some(state) = SourceState::in_ops(&create.ops) else {
            return Ok(None);
        };

        let is_repeat = is_current_state(alert, &state);
        if is_repeat {
            // The indicators are compared again, because version 0.1.0 and concurrent imports can leave them wrong. So is
            // the content of a large version, whose first import may have been interrupted.
            let may_repair = options.only.is_none()
                && check_open(alert).is_ok()
                && check_source(alert, state.source.as_deref(), options.takes_over).is_ok();
            if !may_repair {
                return Ok(None);
            }
        } else {
            // A version that the alert has already received changes nothing, so it is no error even from another source.
            let is_newer = is_newer_state(alert, &state);
            let was_seen = alert
                .source_states
                .iter()
                .any(|known| known.hash == state.hash);
            if was_seen && !is_newer {
                return Ok(None);
            }

            check_source(alert, state.source.as_deref(), options.takes_over)?;
            if !is_newer {
                return Ok(None);
            }
        }
        check_writer(self.me.member, &alert.writers)?;

        let loaded = self
            .views()
            .record(snapshot, alert.id)?
            .ok_or(LocalError::NotFound(alert.id))?;
        if check_open(alert).is_err() {
            return self.update_ended(&loaded, alert, create, state, options);
        }

        // The kind of an alert never changes, so the check of the draft does not cover this.
        if alert.kind == AlertKind::Note
            && (!parts.is_empty() || create.ops.iter().any(is_indicator_op))
        {
            return Err(LocalError::Invalid(FieldError::new(
                "external_id",
                "belongs to a note, which cannot have indicators",
                "use another external id",
            )));
        }

        let (mut changes, parts) = self.merge_version(snapshot, &loaded, alert, version, filter)?;
        if is_repeat {
            let is_large = !fits_one_change(&create.ops);
            let is_content = |op: &Op| ![TLP, "status"].contains(&field_of(op));
            changes
                .ops
                .retain(|op| is_indicator_op(op) || (is_large && is_content(op)));
            changes.kept.clear();
        }

        let is_unchanged = changes.ops.is_empty() && changes.kept.is_empty();
        let needs_refresh = options
            .refresh_before
            .is_some_and(|time| alert.modified_at.to_ms() < time);
        if is_unchanged && !needs_refresh {
            return Ok(None);
        }

        // A repair or a refresh keeps the date of its version. Otherwise, it would outdate one that waits for review.
        let state = match alert.newest_source_state() {
            Some(newest) if is_repeat || is_unchanged => newest.clone(),
            _ => state,
        };
        let state_op = source_state_op(alert, state);
        changes.ops.extend(old_source_state_removals(alert));
        let mut edits = split_edits(changes.ops);
        if edits.is_empty() {
            // The state needs an edit even if no field changes.
            edits.push(Vec::new());
        }

        // The state orders concurrent imports.
        for ops in &mut edits {
            ops.push(state_op.clone());
        }
        let own = core_edits(&loaded, self.editor(), edits)?
            .into_iter()
            .map(|change| change.with_initiator(Initiator::Import))
            .collect();
        let parts = parts
            .into_iter()
            .map(|change| with_op(change, &state_op).with_initiator(Initiator::Import))
            .collect();

        Ok(Some(Writes {
            class,
            own,
            parts,
            kept_fields: changes.kept.into_iter().collect(),
            versions: Vec::new(),
        }))
    }

    /// Merges the source's `version` into an alert. Returns the changes to its core and its parts.
    fn merge_version(
        &self,
        snapshot: &Snapshot,
        record: &Record,
        alert: &AlertView,
        version: &Version<'_>,
        mut filter: Option<&mut CopyFilter>,
    ) -> Result<(SourceChanges, Vec<Change>), LocalError> {
        let options = version.options;
        let mut ops = Cow::Borrowed(&version.create.ops);
        if options.is_partial {
            self.views().formats.merge_partial(ops.to_mut(), alert);
        }

        let mut changes = record.source_changes(&ops, options.is_partial);
        changes.ops.retain(|op| options.covers(field_of(op)));
        changes.kept.retain(|field| options.covers(field));
        let statuses = ops.iter().filter(|op| field_of(op) == "status");
        changes.ops.extend(statuses.cloned());

        // The indicators of an alert with parts are merged as one list, across all its records.
        let uses_parts = !version.parts.is_empty()
            || !alert.parts.is_empty()
            || placement(record) == Placement::Parts;
        let merges_parts = uses_parts && options.covers("indicators");
        if merges_parts {
            changes.ops.retain(|op| !is_indicator_op(op));
            changes
                .kept
                .retain(|field| !INDICATOR_SETS.contains(&field.as_str()));
        }
        if let Some(filter) = &mut filter {
            changes.ops.retain(|op| filter.admits(op));

            // The desk must also learn of withheld news in a field that it has edited, as it was asked to.
            for op in ops.iter().filter(|op| changes.kept.contains(field_of(op))) {
                filter.note_omission(op);
            }
        }

        let mut parts = Vec::new();
        if merges_parts {
            let part_ops = version.parts.iter().flat_map(|part| &part.ops);
            let source = SourceIndicators {
                ops: ops.iter().chain(part_ops).collect(),
                is_partial: options.is_partial,
                filter: filter.as_deref_mut(),
            };
            let indicators =
                self.merge_indicators(snapshot, record, alert, source, &mut changes.ops)?;
            changes.kept.extend(indicators.kept_field);
            parts = indicators.parts;
        }

        if let Some(filter) = filter {
            // An import ends the indicators of an orphan with an edit, which is no conflict with a person.
            if filter.is_orphan {
                changes.kept.remove("indicators");
            }
            changes.kept.append(&mut filter.kept);
        }
        Ok((changes, parts))
    }

    /// Returns the edit that gives an ended `alert` the source's stricter label, or records the source's own ending.
    ///
    /// Fails if the version in `create` has neither.
    fn update_ended(
        &self,
        record: &Record,
        alert: &AlertView,
        create: &Create,
        state: SourceState,
        options: UpsertOptions,
    ) -> Result<Option<Writes>, LocalError> {
        let mut changes = record.source_changes(&create.ops, options.is_partial);
        changes.ops.retain(|op| options.covers(field_of(op)));
        let (mut ops, ignored): (Vec<Op>, Vec<Op>) =
            changes.ops.into_iter().partition(|op| field_of(op) == TLP);

        let mut kept = BTreeSet::new();
        if options.records_ending && state.ended {
            // An alarm can fire again only after its source has ended it, so that must be known.
            if !alert.newest_source_state().is_some_and(|known| known.ended) {
                ops.push(source_state_op(alert, state));
            }
        } else if ops.is_empty() {
            return Err(LocalError::Ended(alert.status));
        } else {
            kept.extend(ignored.iter().map(|op| field_of(op).to_owned()));
            if !state.ended {
                kept.insert("status".to_owned());
            }
        }
        if ops.is_empty() {
            return Ok(None);
        }

        let change = Change::Edit(edit(record, self.editor(), SectionId::Core, ops)?);
        Ok(Some(Writes {
            kept_fields: kept.into_iter().collect(),
            ..Writes::one(Class::Routine, change.with_initiator(Initiator::Import))
        }))
    }

    /// Checks that an idempotency key is repeated with the same content. Returns the parts and continuations that the
    /// first attempt failed to store.
    fn check_repeated_create(
        &self,
        snapshot: &Snapshot,
        id: IdRow,
        view: &View,
        mut create: Create,
        parts: Vec<Create>,
    ) -> Result<Vec<Change>, LocalError> {
        let is_idempotent = matches!(create.id_seed, IdSeed::Nonce(_));
        let continuations = create.split_off_continuations(self.me.member);
        let mut is_same = self.was_created_with(snapshot, id, &create.ops)?;

        let mut missing_parts = Vec::new();
        if is_same && !continuations.is_empty() {
            let stored = self.stored_continuations(snapshot, view.id())?;
            is_same = stored.are_among(&continuations);
            if is_same {
                missing_parts.extend(stored.missing(continuations));
            }
        }
        if is_idempotent && !is_same {
            return Err(LocalError::KeyReused);
        }

        let named = view
            .as_alert()
            .map(AlertView::active_parts)
            .unwrap_or_default();
        for part in parts {
            let part_id = record_id(self.me.member, &part);
            if let Some(id) = snapshot.id(part_id)?
                && id.created > Position(0)
            {
                if is_idempotent && !self.was_created_with(snapshot, id, &part.ops)? {
                    return Err(LocalError::KeyReused);
                }
            } else if named.iter().any(|named| named.id == part_id) {
                // The node stopped after storing the alert but before storing this part, so the client got no response.
                missing_parts.push(Change::Create(part));
            }
        }
        Ok(missing_parts)
    }

    /// Returns whether the record was created with `ops`, ignoring the issue time. Also returns `true` if
    /// the original create cannot be decoded.
    fn was_created_with(
        &self,
        snapshot: &Snapshot,
        id: IdRow,
        ops: &[Op],
    ) -> Result<bool, LocalError> {
        let Some(row) = snapshot.stream_row(id.created)? else {
            return Ok(true);
        };

        let first = self
            .projector
            .views
            .entry(snapshot, row.log, row.seq)
            .and_then(|entry| entry.change(row.change_index));
        let Ok(Change::Create(first)) = first else {
            return Ok(true);
        };

        let original_ops = first
            .ops
            .iter()
            .filter(|op| !matches!(op, Op::Set { field, .. } if field == ISSUED_AT));
        Ok(original_ops.eq(ops))
    }
}

/// Raises the revision of `alert` if `writes` bring its onset forward, as a person's edit does. The content tag does not
/// cover the onset.
pub(crate) fn revise_for_earlier_onset(alert: &AlertView, writes: &mut Writes, now: WallMs) {
    let is_earlier = |op: &Op| match op {
        Op::Set {
            field,
            value: Value::Int(at),
        } if field == "onset" => {
            let onset = u64::try_from(*at).ok().map(WallMs);
            is_brought_forward(alert.onset, onset, now)
        }
        _ => false,
    };

    for change in &mut writes.own {
        if let Change::Edit(edit) = change
            && edit.ops.iter().any(is_earlier)
        {
            edit.ops.push(Op::Set {
                field: "revision".to_owned(),
                value: Value::Int(alert.revision.wrapping_add(1).into()),
            });
        }
    }
}

/// Returns whether `state` has the content of the version that the alert should show.
fn is_current_state(alert: &AlertView, state: &SourceState) -> bool {
    let Some(newest) = alert.newest_source_state() else {
        return false;
    };

    // An undated version replaces a dated one, although it is not ordered after it.
    let mut states = alert.source_states.iter();
    let is_replaced = states.any(|it| it.modified_at.is_none() && it.number > newest.number);
    newest.hash == state.hash && !is_replaced
}

/// Returns whether `state` is newer than every state that the alert has received from its source.
///
/// Without timestamps, any state that differs from the latest one is newer. With equal timestamps, a state is newer
/// unless it has been seen with that timestamp.
fn is_newer_state(alert: &AlertView, state: &SourceState) -> bool {
    let Some(newest) = alert.newest_source_state() else {
        return true;
    };
    if newest.hash == state.hash {
        return false;
    }

    let was_seen = alert
        .source_states
        .iter()
        .any(|known| known.hash == state.hash && known.modified_at == state.modified_at);
    match (newest.modified_at, state.modified_at) {
        (Some(newest), Some(this)) => this > newest || (this == newest && !was_seen),
        (Some(_), None) | (None, _) => true,
    }
}

/// Returns the op that records `state` as the alert's newest source state.
fn source_state_op(alert: &AlertView, state: SourceState) -> Op {
    let number = alert
        .source_states
        .iter()
        .map(|known| known.number)
        .max()
        .unwrap_or(0)
        .saturating_add(1);
    let state = SourceState { number, ..state };
    Op::Add {
        set: SOURCE_STATES.to_owned(),
        key: state.hash.clone(),
        value: Value::Text(write_element(&state)),
    }
}

/// Returns the ops that remove the alert's oldest source states, so that there is room for one more.
fn old_source_state_removals(alert: &AlertView) -> impl Iterator<Item = Op> {
    let mut states: Vec<&SourceState> = alert.source_states.iter().collect();
    states.sort_by_key(|state| std::cmp::Reverse(state.number));
    let old = states.into_iter().skip(SOURCE_STATES_MAX - 1);
    old.map(|state| Op::Remove {
        set: SOURCE_STATES.to_owned(),
        key: state.hash.clone(),
    })
}

/// Appends `op` to a create or edit. Other changes are returned unmodified.
fn with_op(mut change: Change, op: &Op) -> Change {
    match &mut change {
        Change::Create(create) => create.ops.push(op.clone()),
        Change::Edit(edit) => edit.ops.push(op.clone()),
        Change::Open(_) | Change::Tombstone(_) | Change::Withdrawal(_) | Change::Unknown { .. } => {
        }
    }
    change
}

pub(crate) fn field_of(op: &Op) -> &str {
    match op {
        Op::Set { field, .. } => field,
        Op::Add { set, .. } | Op::Remove { set, .. } => set,
        Op::Unknown { .. } => "",
    }
}
