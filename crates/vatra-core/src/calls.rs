//! Execution of local calls.
//!
//! Each operation of a call either produces changes for the replica to sign, completes immediately, or is deferred to
//! the next round. A call completes when all its changes are durable or rejected.

use std::collections::{BTreeMap, BTreeSet};

use vatra_model::change::{Create, Op, SERIAL, Value};
use vatra_model::charter::MemberRole;
use vatra_model::view::AlertView;
use vatra_model::{Change, Class, KeyId, LogId, MemberCode, Position, RecordId, RecordKind, Seq};
use vatra_projection::ProjectionError;
use vatra_projection::projector::Positions;
use vatra_replica::{Effect, Input, Now};
use vatra_store::{Health, ReadError, Snapshot};

use crate::NotAdmitted;
use crate::local::{
    CallOptions, LocalError, LocalOp, LocalResult, Receipt, Writes, encode_change, is_exercise,
};
use crate::sealing::ReadersCache;
use crate::{NodeCore, Output};

/// State of the local calls in progress.
#[derive(Default)]
pub(crate) struct Calls {
    pending: BTreeMap<u64, PendingCall>,
    publications: BTreeMap<u64, Publication>,
    next_token: u64,
    pub(crate) readers: ReadersCache,
    /// Records changed in this round. Further operations on them are deferred, so that they see the committed result.
    touched: BTreeSet<RecordId>,
    /// The snapshot that the calls of a round share. It is released before the round commits.
    pub(crate) snapshot: Option<Snapshot>,
    deferred: Vec<(u64, usize, LocalOp)>,
    completed: Vec<(u64, Vec<LocalResult>)>,
}

/// An incomplete call and its results so far.
struct PendingCall {
    options: CallOptions,
    results: Vec<Option<LocalResult>>,
    outstanding: usize,
}

/// A group of changes submitted to the replica for signing, and the operation that they belong to.
struct Publication {
    call: u64,
    index: usize,
    kept_fields: Vec<String>,
    /// Whether the changes affect the record's parts or a record that it supersedes. The operation waits for secondary
    /// changes, but its receipt describes the record itself.
    is_secondary: bool,
    /// The receipt to return if the changes are statements, which have no stream position.
    receipt: Option<Receipt>,
}

impl Calls {
    /// Returns whether an operation has been deferred to the next round.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    fn set_result(&mut self, call: u64, index: usize, result: LocalResult) {
        self.complete_one(call, index, Some(result));
    }

    /// Marks one outstanding item of a call as done, and completes the call if it was the last.
    ///
    /// An error overrides an earlier success. If an alert was stored but its parts were not, the client therefore sees
    /// the error, and retrying the call stores the parts.
    fn complete_one(&mut self, call: u64, index: usize, result: Option<LocalResult>) {
        let Some(pending) = self.pending.get_mut(&call) else {
            return;
        };
        if let Some(result) = result.filter(|new| new.is_err() || pending.results[index].is_none())
        {
            pending.results[index] = Some(result);
        }
        pending.outstanding -= 1;
        if pending.outstanding == 0 {
            self.finish(call);
        }
    }

    fn finish(&mut self, call: u64) {
        let Some(pending) = self.pending.remove(&call) else {
            return;
        };
        let results = pending
            .results
            .into_iter()
            .map(|result| result.expect("every operation has a result"))
            .collect();
        self.completed.push((call, results));
    }
}

/// The result of evaluating an operation against the current state.
pub(crate) enum Outcome {
    /// Changes must be written.
    Writes(Writes),
    /// The record already exists, but some of its parts are missing and must be written.
    MissingParts(Receipt, Writes),
    /// Erasure statements must be written.
    Statements(Receipt, Vec<Vec<u8>>),
    /// The operation has already taken effect.
    Unchanged(Receipt),
}

impl Outcome {
    /// Returns the outcome of a repeated create. `missing_parts` are the parts that the first attempt failed to store.
    pub(crate) fn repeated(receipt: Receipt, class: Class, missing_parts: Vec<Change>) -> Outcome {
        if missing_parts.is_empty() {
            return Outcome::Unchanged(receipt);
        }
        Outcome::MissingParts(
            receipt,
            Writes {
                class,
                own: Vec::new(),
                parts: missing_parts,
                kept_fields: Vec::new(),
                superseded: None,
            },
        )
    }
}

/// Maximum lead of the HLC over the wall clock. Beyond this, a change carries an explicit creation time.
const STAMP_AHEAD_MS_MAX: u64 = 1_000;

impl NodeCore {
    pub(crate) fn begin_call(
        &mut self,
        now: Now,
        call: u64,
        ops: Vec<LocalOp>,
        options: CallOptions,
        effects: &mut Vec<Effect>,
    ) {
        let count = ops.len();
        self.calls.pending.insert(
            call,
            PendingCall {
                options,
                results: vec![None; count],
                outstanding: count,
            },
        );
        if count == 0 {
            self.calls.finish(call);
        }
        self.begin_ops(
            now,
            ops.into_iter()
                .enumerate()
                .map(|(index, op)| (call, index, op))
                .collect(),
            effects,
        );
    }

    /// Starts the operations that were deferred because their record was modified in the previous round.
    pub(crate) fn begin_deferred(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let deferred = std::mem::take(&mut self.calls.deferred);
        self.begin_ops(now, deferred, effects);
    }

    fn begin_ops(&mut self, now: Now, ops: Vec<(u64, usize, LocalOp)>, effects: &mut Vec<Effect>) {
        if ops.is_empty() {
            return;
        }
        let snapshot = self
            .calls
            .snapshot
            .take()
            .map_or_else(|| self.projector.views.reader.snapshot(), Ok);
        for (call, index, op) in ops {
            match &snapshot {
                Ok(snapshot) => self.begin_op(now, snapshot, call, index, op, effects),
                Err(error) => self
                    .calls
                    .set_result(call, index, Err(self.read_error(error))),
            }
        }
        self.calls.snapshot = snapshot.ok();
    }

    /// Emits the completed calls. Called once every publication of this round has been stored or rejected.
    pub(crate) fn finish_calls(&mut self) {
        self.calls.touched.clear();
        let completed = self.calls.completed.drain(..);
        self.outputs
            .extend(completed.map(|(call, results)| Output::CallCompleted { call, results }));
    }

    /// Completes a publication that has been committed. `positions` contains only the changes that took effect.
    pub(crate) fn on_published(
        &mut self,
        token: u64,
        log: LogId,
        locations: &[(Seq, u16)],
        positions: &Positions,
    ) {
        let Some(publication) = self.calls.publications.remove(&token) else {
            return;
        };
        let (first, index) = *locations
            .first()
            .expect("a change was published for each token");
        let has_effect = locations
            .iter()
            .all(|(seq, index)| positions.contains_key(&(log, *seq, *index)));
        let result = match positions.get(&(log, first, index)).filter(|_| has_effect) {
            Some(_) if publication.is_secondary => None,
            Some(stored) => Some(Ok(Receipt {
                record: stored.record,
                position: stored.position,
                log,
                seq: first,
                changed: true,
                created: stored.is_new,
                kept_fields: publication.kept_fields,
                without_key: self
                    .members_without_key(stored.key, (!stored.is_new).then_some(stored.record)),
                limit_used_percent: (!stored.is_new)
                    .then(|| self.limit_used_percent(stored.record))
                    .flatten(),
            })),
            None => Some(
                publication
                    .receipt
                    .map(|receipt| Receipt {
                        log,
                        seq: first,
                        changed: true,
                        ..receipt
                    })
                    .ok_or(LocalError::NoEffect),
            ),
        };
        self.calls
            .complete_one(publication.call, publication.index, result);
    }

    /// Fails a publication with `error`.
    pub(crate) fn fail_publication(&mut self, token: u64, error: LocalError) {
        if let Some(Publication { call, index, .. }) = self.calls.publications.remove(&token) {
            self.calls.set_result(call, index, Err(error));
        }
    }

    /// Fails every publication that has been submitted to the replica.
    pub(crate) fn fail_all_publications(&mut self, error: &LocalError) {
        for publication in std::mem::take(&mut self.calls.publications).into_values() {
            self.calls
                .set_result(publication.call, publication.index, Err(error.clone()));
        }
    }

    /// Converts a read error, attributing it to the disk if the store is read-only.
    fn read_error(&self, error: &ReadError) -> LocalError {
        match self.disk.store_health() {
            Health::ReadOnly { reason, .. } => LocalError::read_only(reason),
            Health::Writable => LocalError::Unreadable(error.to_string()),
        }
    }

    fn begin_op(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        call: u64,
        index: usize,
        op: LocalOp,
        effects: &mut Vec<Effect>,
    ) {
        let record = op.record(self.me.member);
        let is_erasure = matches!(op, LocalOp::Erase { .. });
        if self.calls.touched.contains(&record) {
            self.calls.deferred.push((call, index, op));
            return;
        }
        let outcome = match op {
            // An observer may resume its own deletions too.
            LocalOp::ConfirmDeletions => self.confirm_deletions(snapshot),
            op => self.evaluate_op(now, snapshot, record, op, call),
        };
        let result = match outcome {
            Ok(Outcome::Writes(mut writes)) => self
                .rebase_part_edits(snapshot, &mut writes.parts)
                .and_then(|()| self.submit_writes(now, call, index, record, writes, effects)),
            Ok(Outcome::MissingParts(receipt, writes)) => {
                let published = self.submit_writes(now, call, index, record, writes, effects);
                published.map(|()| self.calls.set_result(call, index, Ok(receipt)))
            }
            Ok(Outcome::Statements(receipt, changes)) => {
                self.calls.touched.insert(record);
                self.calls.next_token += 1;
                let (token, receipt) = (self.calls.next_token, Some(receipt));
                self.calls.publications.insert(
                    token,
                    Publication {
                        call,
                        index,
                        kept_fields: Vec::new(),
                        is_secondary: false,
                        receipt,
                    },
                );
                self.replica.handle(
                    now,
                    Input::Publish {
                        token,
                        readers: None,
                        class: Class::Priority,
                        changes,
                    },
                    effects,
                );
                if is_erasure {
                    self.publish_erasure_tombstone(now, snapshot, record, effects);
                }
                Ok(())
            }
            Ok(Outcome::Unchanged(receipt)) => {
                self.calls.set_result(call, index, Ok(receipt));
                Ok(())
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.calls.set_result(call, index, Err(error));
        }
    }

    /// Submits an operation's changes to the replica for signing.
    ///
    /// The alert goes first, and its parts are sent no more urgently than routine, or bulk for a file. Parts are large
    /// and must not delay other urgent alerts on a low-bandwidth link.
    fn submit_writes(
        &mut self,
        now: Now,
        call: u64,
        index: usize,
        record: RecordId,
        writes: Writes,
        effects: &mut Vec<Effect>,
    ) -> Result<(), LocalError> {
        let (tier, mut bytes) = (writes.quota_tier(), 0);
        let parts_class = if writes.is_upload() {
            Class::Bulk
        } else {
            writes.class.max(Class::Routine)
        };
        let groups = [
            (false, writes.class, writes.own, writes.kept_fields),
            (true, parts_class, writes.parts, Vec::new()),
            (
                true,
                writes.class,
                writes
                    .superseded
                    .into_iter()
                    .map(|change| *change)
                    .collect(),
                Vec::new(),
            ),
        ];
        // Validate and encode every group before signing any, so that a rejected operation writes nothing.
        let mut checked = Vec::new();
        let token_name = self
            .calls
            .pending
            .get(&call)
            .and_then(|pending| pending.options.token_name.clone());
        for (is_secondary, class, changes, kept) in groups {
            let Some(first) = changes.first() else {
                continue;
            };
            assert!(
                changes
                    .iter()
                    .all(|change| change.audience() == first.audience()),
                "all changes of a record have the same audience"
            );
            let readers = self.readers_of(first)?;
            let changes: Vec<_> = changes
                .into_iter()
                .map(|change| self.encode_with_time(now, change, token_name.as_deref()))
                .collect::<Result<_, _>>()?;
            bytes += self.replica.publication_bytes(&changes, readers.as_deref());
            checked.push((is_secondary, class, readers, changes, kept));
        }
        self.replica
            .check_local_quota(tier, bytes)
            .map_err(LocalError::QuotaExceeded)?;
        self.calls.touched.insert(record);
        for (is_secondary, class, readers, changes, kept) in checked {
            if is_secondary && let Some(pending) = self.calls.pending.get_mut(&call) {
                pending.outstanding += 1;
            }
            self.calls.next_token += 1;
            let token = self.calls.next_token;
            self.calls.publications.insert(
                token,
                Publication {
                    call,
                    index,
                    kept_fields: kept,
                    is_secondary,
                    receipt: None,
                },
            );
            self.replica.handle(
                now,
                Input::Publish {
                    token,
                    readers,
                    class,
                    changes,
                },
                effects,
            );
        }
        Ok(())
    }

    /// Queues statements for signing in the next round.
    ///
    /// The result is not tracked. If the statements are rejected, a later scan finds that they are still needed.
    pub(crate) fn queue_statements(&mut self, changes: Vec<Vec<u8>>) {
        // Token 0 never matches a client's publication, because those start at 1.
        self.queued_inputs
            .extend((!changes.is_empty()).then_some(Input::Publish {
                token: 0,
                readers: None,
                class: Class::Priority,
                changes,
            }));
    }

    /// Encodes a change, adding an explicit creation time if the HLC is ahead of the wall clock.
    ///
    /// The HLC follows the timestamps of other nodes, and a small correction of the clock does not reset it.
    pub(crate) fn encode_with_time(
        &self,
        now: Now,
        mut change: Change,
        token_name: Option<&str>,
    ) -> Result<Vec<u8>, LocalError> {
        if self.replica.latest_hlc().wall().0 > now.wall.0.saturating_add(STAMP_AHEAD_MS_MAX) {
            change.set_authored_at(now.wall);
        }
        encode_change(&change, token_name)
    }

    fn evaluate_op(
        &self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
        op: LocalOp,
        call: u64,
    ) -> Result<Outcome, LocalError> {
        if let Health::ReadOnly { reason, .. } = self.disk.store_health() {
            return Err(LocalError::read_only(reason));
        }
        if let Some(error) = self.admission_error() {
            return Err(LocalError::NotAdmitted(error));
        }
        let charter = self.replica.trust().charter();
        if charter
            .current()
            .member(self.me.member)
            .is_none_or(|member| member.role == MemberRole::Observer)
        {
            return Err(LocalError::Observer(self.me.member));
        }
        let unreadable = |error: ProjectionError| LocalError::Unreadable(format!("{error:#}"));
        let options = &self
            .calls
            .pending
            .get(&call)
            .ok_or(LocalError::NotFound(record))?
            .options;
        if let LocalOp::DeleteNow {
            statements,
            signature,
            ..
        } = op
        {
            return self.delete_now(record, statements, signature);
        }
        if let LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. } = &op {
            if self.backlog.erasure.own.contains(&record) {
                return Err(LocalError::Erased(record));
            }
            let id = snapshot.id(record)?.filter(|id| id.created > Position(0));
            let view = if id.is_some() {
                self.projector
                    .views
                    .view(snapshot, record)
                    .map_err(unreadable)?
            } else {
                None
            };
            let is_republished = self.check_tombstones(snapshot, record, create, view.as_ref())?;
            return match (op, id.zip(view).filter(|_| !is_republished)) {
                (
                    LocalOp::Create {
                        create,
                        parts,
                        class,
                    }
                    | LocalOp::Upsert {
                        create,
                        parts,
                        class,
                        ..
                    },
                    None,
                ) => {
                    if options.versions.is_some() {
                        return Err(LocalError::NotFound(record));
                    }
                    let parts = parts.into_iter().map(Change::Create).collect();
                    let create = self.with_serial(now, record, *create);
                    Ok(Outcome::Writes(Writes {
                        parts,
                        ..Writes::one(class, Change::Create(create))
                    }))
                }
                (op, Some((id, view))) => self.create_existing(snapshot, op, id, &view, options),
                (op, None) => Err(LocalError::NotFound(op.record(self.me.member))),
            };
        }
        let loaded = self
            .projector
            .views
            .record(snapshot, record)
            .map_err(unreadable)?;
        let visible = loaded.and_then(|loaded| loaded.view().map(|view| (loaded, view)));
        let Some((loaded, view)) = visible else {
            return Err(LocalError::NotFound(record));
        };
        let view = self
            .projector
            .views
            .with_tombstone(snapshot, view)
            .map_err(unreadable)?;
        let view = self.projector.views.with_charter(snapshot, view);
        options.check(self.me.member, &view)?;
        if let LocalOp::Erase { reason, .. } = &op {
            return self.erase(snapshot, &view, reason);
        }
        if let (LocalOp::Readdress { request, .. }, Some(alert)) = (&op, view.as_alert()) {
            return self.readdress(now, snapshot, &loaded, alert, request.clone(), options);
        }
        let op = match (op, view.as_alert()) {
            (LocalOp::Attach { upload, .. }, Some(alert)) => {
                return self.attach(snapshot, &loaded, alert, *upload);
            }
            (op, _) => op,
        };
        let parts = |alert: &AlertView| {
            self.projector
                .views
                .stored_parts(snapshot, alert)
                .map_err(unreadable)
        };
        match op.into_writes(self.editor(), &loaded, &view, parts, now.wall)? {
            Some(writes) => Ok(Outcome::Writes(writes)),
            None => {
                let latest = snapshot.id(record)?.map_or(Position(0), |id| id.latest);
                self.existing_receipt(snapshot, record, latest)
                    .map(Outcome::Unchanged)
            }
        }
    }

    /// Adds a serial number to `create` if it creates an alert outside an exercise and a number is available.
    pub(crate) fn with_serial(&self, now: Now, record: RecordId, mut create: Create) -> Create {
        let serials = self
            .serials
            .as_ref()
            .filter(|_| create.kind == RecordKind::Alert && !is_exercise(&create));
        let serial = serials.and_then(|serials| serials.allocate(record, now.wall));
        create.ops.extend(serial.map(|text| Op::Set {
            field: SERIAL.to_owned(),
            value: Value::Text(text),
        }));
        create
    }

    /// Returns the reason why this node may not publish, if the current charter no longer admits it.
    pub(crate) fn admission_error(&self) -> Option<NotAdmitted> {
        let trust = self.replica.trust();
        if trust.member(&self.me.key) == Some(self.me.member) {
            return None;
        }
        NotAdmitted::check(trust.charter(), self.replica.certificate()).err()
    }

    /// Builds the receipt for a change that is already stored at `position`.
    pub(crate) fn existing_receipt(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        position: Position,
    ) -> Result<Receipt, LocalError> {
        let row = snapshot.stream_row(position)?;
        let row = row.ok_or_else(|| {
            LocalError::Unreadable(format!("stream position {position} is missing"))
        })?;
        Ok(Receipt {
            record,
            position,
            log: row.log,
            seq: row.seq,
            changed: false,
            created: false,
            kept_fields: Vec::new(),
            without_key: self.members_without_key(row.key, Some(record)),
            limit_used_percent: None,
        })
    }

    /// Returns the audience members that cannot decrypt a change sealed with `key`, or any earlier change of the `edited`
    /// record.
    fn members_without_key(&self, key: Option<KeyId>, edited: Option<RecordId>) -> Vec<MemberCode> {
        let views = self.views();
        if key.is_none() {
            return Vec::new();
        }
        let earlier = edited.and_then(|record| {
            views
                .source_entries(&views.reader.snapshot().ok()?, record)
                .ok()
        });
        let keys = earlier
            .iter()
            .flatten()
            .filter_map(|entry| entry.key)
            .chain(key);
        views
            .origins
            .members_without_key(keys, self.replica.trust().charter())
    }
}
