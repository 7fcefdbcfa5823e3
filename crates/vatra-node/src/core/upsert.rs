//! Records that are there already when they are created again: by a repeated call, or because their source has changed.

use vatra_model::change::{ISSUED_AT, Naming, Op, SERIAL, Value, record_id};
use vatra_model::schema::alert_elements::{SourceState, write_element};
use vatra_model::view::{AlertView, View};
use vatra_model::{Change, Position, SectionId};
use vatra_store::{IdRow, Snapshot};

use vatra_projection::ProjectionError;
use vatra_projection::views::{SOURCE_STATES, source_state};

use super::NodeCore;
use super::calls::Outcome;
use super::indicators::{INDICATOR_SETS, IndicatorChanges, is_of_indicators};
use super::local::{LocalError, LocalOp, Terms, Writes, check_open, check_writer, edit};

impl NodeCore {
    /// What comes of creating a record that is there.
    pub(super) fn create_again(
        &self,
        snapshot: &Snapshot,
        op: LocalOp,
        id: IdRow,
        view: &View,
        terms: &Terms,
    ) -> Result<Outcome, LocalError> {
        terms.check(view).map_err(|error| match error {
            LocalError::Unknown(_) => LocalError::Taken,
            other => other,
        })?;
        let record = view.id();
        match (op, view) {
            (LocalOp::Follow { create, parts, class, is_partial }, View::Alert(alert)) => {
                let Some(state) = source_state(&create.ops).filter(|state| is_news(alert, state)) else {
                    return self.existing_receipt(snapshot, record, id.latest).map(Outcome::Nothing);
                };
                check_writer(self.me.member, &alert.writers)?;
                check_open(alert)?;
                let unreadable = |error: ProjectionError| LocalError::Unreadable(format!("{error:#}"));
                let views = &self.projector.views;
                let followed = views.source_ops(snapshot, [record]).map_err(unreadable)?;
                let loaded = views.record(snapshot, record).map_err(unreadable)?;
                let loaded = loaded.ok_or(LocalError::Unknown(record))?;
                let mut changes = loaded.source_changes(&followed, &create.ops, is_partial);
                let large = match parts.is_empty() && alert.parts.is_empty() {
                    true => IndicatorChanges::default(),
                    false => {
                        changes.ops.retain(|op| !is_of_indicators(op));
                        changes.kept.retain(|field| !INDICATOR_SETS.contains(&field.as_str()));
                        let now = create.ops.iter().chain(parts.iter().flat_map(|part| &part.ops));
                        self.follow_indicators(snapshot, alert, now, is_partial)?
                    }
                };
                changes.kept.extend(large.kept);
                if changes.ops.is_empty() && changes.kept.is_empty() && large.core.is_empty() {
                    return self.existing_receipt(snapshot, record, id.latest).map(Outcome::Nothing);
                }
                let state = noted(alert, state);
                changes.ops.push(state.clone());
                let mut own = vec![changes.ops];
                own.extend(large.core);
                let own = own.into_iter().map(|ops| edit(&loaded, SectionId::Core, ops).map(Change::Edit));
                let parts = large.parts.into_iter().map(|change| with_op(change, &state)).collect();
                let kept = changes.kept.into_iter().collect();
                Ok(Outcome::Writes(Writes {
                    class,
                    own: own.collect::<Result<_, _>>()?,
                    parts,
                    kept,
                    superseded: None,
                }))
            }
            (LocalOp::Create { create, parts, class }, _) => {
                let is_once = matches!(create.naming, Naming::Nonce(_));
                // An idempotency key stands for one content.
                if is_once && !self.was_created_so(snapshot, id, &create.ops)? {
                    return Err(LocalError::KeyReused);
                }
                let named = view.as_alert().map(AlertView::named_parts).unwrap_or_default();
                let mut lost = Vec::new();
                for part in parts {
                    let part_id = record_id(self.me.member, &part);
                    match snapshot.id(part_id)?.filter(|id| id.created > Position(0)) {
                        Some(id) if is_once && !self.was_created_so(snapshot, id, &part.ops)? => {
                            return Err(LocalError::KeyReused);
                        }
                        Some(_) => {}
                        // The node stopped between the two, and the caller had no answer.
                        None if named.iter().any(|named| named.id == part_id) => lost.push(Change::Create(part)),
                        None => {}
                    }
                }
                let receipt = self.existing_receipt(snapshot, record, id.created)?;
                Ok(Outcome::repeated(receipt, class, lost))
            }
            _ => Err(LocalError::Unknown(record)),
        }
    }

    /// Whether a record's create said the same. One that cannot be read is not held against the caller.
    fn was_created_so(&self, snapshot: &Snapshot, id: IdRow, ops: &[Op]) -> Result<bool, LocalError> {
        let Some(row) = snapshot.stream_row(id.created)? else { return Ok(true) };
        let first =
            self.projector.views.entry(snapshot, row.log, row.seq).and_then(|entry| entry.change(row.change_index));
        let Ok(Change::Create(first)) = first else { return Ok(true) };
        let said =
            first.ops.iter().filter(|op| !matches!(op, Op::Set { field, .. } if field == ISSUED_AT || field == SERIAL));
        Ok(said.eq(ops))
    }
}

/// Whether a state is newer than all that the alert's source gave it. Where the source tells no time, whatever differs
/// from the last state is; where it gives several states one time, one that was there before is old.
fn is_news(alert: &AlertView, state: &SourceState) -> bool {
    let Some(newest) = alert.newest_source_state() else { return true };
    let was_there = alert.source_states.iter().any(|known| known.hash == state.hash);
    match (newest.modified_at, state.modified_at) {
        _ if newest.hash == state.hash => false,
        (Some(newest), Some(this)) => this > newest || (this == newest && !was_there),
        (Some(_), None) | (None, _) => true,
    }
}

/// The op that notes a state as the newest.
fn noted(alert: &AlertView, state: SourceState) -> Op {
    let number = alert.source_states.iter().map(|known| known.number).max().unwrap_or(0).saturating_add(1);
    let state = SourceState { number, ..state };
    Op::Add { set: SOURCE_STATES.to_owned(), key: state.hash.clone(), value: Value::Text(write_element(&state)) }
}

/// The same change with one more op.
fn with_op(mut change: Change, op: &Op) -> Change {
    match &mut change {
        Change::Create(create) => create.ops.push(op.clone()),
        Change::Edit(edit) => edit.ops.push(op.clone()),
        Change::Open(_) | Change::Unknown { .. } => {}
    }
    change
}
