//! Execution of local calls.
//!
//! Each operation of a call either produces changes for the replica to sign, completes immediately, or is deferred to
//! the next round. A call completes when all its changes are durable or rejected.

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::projector::Positions;
use vatra_protocol::charter::{MemberRole, QuotaTier};
use vatra_protocol::{Class, KeyId, LogId, MemberCode, Position, RecordId, Seq};
use vatra_replica::{Effect, Input, Now};
use vatra_schema::view::AlertView;
use vatra_schema::{Change, urgent};
use vatra_store::{Health, ReadError, Snapshot};

use crate::NotAdmitted;
use crate::budget::WriteBudgets;
use crate::local::{
    CallOptions, LocalError, LocalOp, LocalResult, WriteResult, Writes, encode_change,
};
use crate::sealing::ReadersCache;
use crate::tombstones::Remains;
use crate::upsert::Version;
use crate::{NodeCore, Output};

/// The token of the node's own publications, whose results nobody awaits. The tokens of clients start at 1.
pub(crate) const UNTRACKED_TOKEN: u64 = 0;

/// State of the local calls in progress.
#[derive(Default)]
pub(crate) struct Calls {
    pending: BTreeMap<u64, PendingCall>,
    publications: BTreeMap<u64, Publication>,
    next_token: u64,
    pub(crate) readers: ReadersCache,
    pub(crate) budgets: WriteBudgets,
    /// Records changed in this round. Further operations on them are deferred, so that they see the committed result.
    touched: BTreeSet<RecordId>,
    /// The snapshot that the calls of a round share. It is released before the round commits.
    pub(crate) snapshot: Option<Snapshot>,
    /// The entries that the urgent edits of this round depend on, by the class of those edits.
    pub(crate) expedited: BTreeMap<Class, BTreeSet<(LogId, u64)>>,
    /// The entries of the previous round that need a receipt although they are not flash, by their class.
    pub(crate) unconfirmed: BTreeMap<Class, BTreeSet<(LogId, u64)>>,
    deferred: Vec<(OpId, LocalOp)>,
    completed: Vec<(u64, Vec<LocalResult>)>,
}

/// Identifies one operation of a call.
#[derive(Clone, Copy)]
struct OpId {
    call: u64,
    /// Position of the operation in the call.
    index: usize,
}

/// An incomplete call and its results so far.
struct PendingCall {
    options: CallOptions,
    results: Vec<Option<LocalResult>>,
    outstanding: usize,
}

/// A group of changes submitted to the replica for signing, and the operation that they belong to.
struct Publication {
    op: OpId,
    kept_fields: Vec<String>,
    /// Whether the changes affect the record's parts or its other versions. The operation waits for secondary
    /// changes, but its result describes the record itself.
    is_secondary: bool,
    /// The result to return if the changes are statements, which have no stream position.
    written: Option<WriteResult>,
    /// The class of the changes, if a statement must ask for their receipt.
    receipt_class: Option<Class>,
}

/// Changes of one operation that share a class and an audience, and are signed together.
struct ChangeGroup {
    class: Class,
    changes: Vec<Change>,
    /// See [`Publication::is_secondary`].
    is_secondary: bool,
    kept_fields: Vec<String>,
}

impl ChangeGroup {
    /// Divides an operation's changes into groups, some of which may be empty.
    ///
    /// The alert goes first, and its parts are sent no more urgently than routine, or bulk for a file. Parts are large
    /// and must not delay other urgent alerts on a low-bandwidth link. The same applies to the translations that
    /// did not fit in the first change.
    fn split(mut writes: Writes) -> Vec<ChangeGroup> {
        let parts_class = if writes.is_upload() {
            Class::Bulk
        } else {
            writes.class.max(Class::Routine)
        };
        let secondary = |class, changes| ChangeGroup {
            class,
            changes,
            is_secondary: true,
            kept_fields: Vec::new(),
        };

        let can_wait =
            |change: &mut Change| matches!(change, Change::Edit(edit) if edit.can_wait());
        if !writes.own.is_empty() {
            writes.parts.extend(writes.own.extract_if(1.., can_wait));
        }

        let own = ChangeGroup {
            class: writes.class,
            changes: writes.own,
            is_secondary: false,
            kept_fields: writes.kept_fields,
        };
        let mut groups = vec![own, secondary(parts_class, writes.parts)];
        for change in writes.versions {
            groups.push(secondary(writes.class, vec![change]));
        }
        groups
    }

    /// Returns whether the author waits for a receipt that the group's class does not cause. That applies to a question,
    /// a request for help and the parts of a flash alert. `op_class` is the class of the whole operation.
    fn needs_receipt(&self, op_class: Class) -> bool {
        let is_flash_part = op_class == Class::Flash && self.class == Class::Routine;

        self.changes.iter().any(|change| {
            let is_exercise = change
                .audience()
                .is_some_and(|audience| audience.exercise().is_some());
            let is_request = matches!(change, Change::Edit(edit) if urgent::has_request(edit));
            (is_flash_part || is_request) && !is_exercise
        })
    }
}

impl Calls {
    /// Returns whether an operation has been deferred to the next round.
    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Registers a publication and returns the token by which the replica reports its result.
    fn add_publication(&mut self, publication: Publication) -> u64 {
        self.next_token += 1;
        self.publications.insert(self.next_token, publication);
        self.next_token
    }

    fn set_result(&mut self, op: OpId, result: LocalResult) {
        self.complete_one(op, Some(result));
    }

    /// Marks one outstanding item of a call as done, and completes the call if it was the last.
    ///
    /// An error overrides an earlier success. If an alert was stored but its parts were not, the client therefore sees
    /// the error, and retrying the call stores the parts.
    fn complete_one(&mut self, op: OpId, result: Option<LocalResult>) {
        let Some(pending) = self.pending.get_mut(&op.call) else {
            return;
        };

        if let Some(result) = result
            && (result.is_err() || pending.results[op.index].is_none())
        {
            pending.results[op.index] = Some(result);
        }

        pending.outstanding -= 1;
        if pending.outstanding == 0 {
            self.finish(op.call);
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
    /// The record already exists, but some of the changes that accompany it are missing and must be written.
    Incomplete(WriteResult, Writes),
    /// Erasure statements must be written.
    Statements(WriteResult, Vec<Vec<u8>>),
    /// The operation has already taken effect.
    Unchanged(WriteResult),
}

impl Outcome {
    /// Returns the outcome of a repeated create. `missing_parts` are the parts and continuations that the first attempt
    /// failed to store.
    ///
    /// For `versions`, see [`Writes::versions`].
    pub(crate) fn repeated(
        written: WriteResult,
        class: Class,
        missing_parts: Vec<Change>,
        versions: Vec<Change>,
    ) -> Outcome {
        if missing_parts.is_empty() && versions.is_empty() {
            return Outcome::Unchanged(written);
        }
        Outcome::Incomplete(
            written,
            Writes {
                class,
                own: Vec::new(),
                parts: missing_parts,
                kept_fields: Vec::new(),
                versions,
            },
        )
    }
}

/// Maximum lead of the HLC over the wall clock. Beyond this, a change carries an explicit creation time.
const STAMP_AHEAD_MS_MAX: u64 = 1_000;

impl NodeCore {
    /// Registers a call and starts its operations.
    pub(crate) fn begin_call(
        &mut self,
        now: Now,
        call: u64,
        ops: Vec<LocalOp>,
        options: CallOptions,
        effects: &mut Vec<Effect>,
    ) {
        let pending = PendingCall {
            options,
            results: vec![None; ops.len()],
            outstanding: ops.len(),
        };
        self.calls.pending.insert(call, pending);
        if ops.is_empty() {
            self.calls.finish(call);
        }

        let ids = (0..).map(|index| OpId { call, index });
        self.begin_ops(now, ids.zip(ops).collect(), effects);
    }

    /// Starts the operations that were deferred because their record was modified in the previous round.
    pub(crate) fn begin_deferred(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let deferred = std::mem::take(&mut self.calls.deferred);
        self.begin_ops(now, deferred, effects);
    }

    fn begin_ops(&mut self, now: Now, ops: Vec<(OpId, LocalOp)>, effects: &mut Vec<Effect>) {
        if ops.is_empty() {
            return;
        }

        let snapshot = match self.calls.snapshot.take() {
            Some(snapshot) => Ok(snapshot),
            None => self.views().reader.snapshot(),
        };
        for (id, op) in ops {
            let started = match &snapshot {
                Ok(snapshot) => self.begin_op(now, snapshot, id, op, effects),
                Err(error) => Err(self.read_error(error)),
            };
            if let Err(error) = started {
                self.calls.set_result(id, Err(error));
            }
        }
        self.calls.snapshot = snapshot.ok();
    }

    /// Emits the completed calls. Called once every publication of this round has been stored or rejected.
    pub(crate) fn finish_calls(&mut self) {
        self.calls.touched.clear();
        for (call, results) in self.calls.completed.drain(..) {
            self.outputs.push(Output::CallCompleted { call, results });
        }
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
        let (seq, index) = *locations
            .first()
            .expect("a change was published for each token");
        let has_effect = locations
            .iter()
            .all(|(seq, index)| positions.contains_key(&(log, *seq, *index)));

        if let Some(class) = publication.receipt_class {
            let unconfirmed = self.calls.unconfirmed.entry(class).or_default();
            unconfirmed.extend(locations.iter().map(|(seq, _)| (log, seq.0)));
        }

        let result = if !has_effect {
            Some(match publication.written {
                Some(written) => Ok(WriteResult {
                    log,
                    seq,
                    changed: true,
                    ..written
                }),
                None => Err(LocalError::NoEffect),
            })
        } else if publication.is_secondary {
            None
        } else {
            let stored = &positions[&(log, seq, index)];
            let edited = if stored.is_new {
                None
            } else {
                Some(stored.record)
            };
            // A response says nothing about who can read the alert, and must not scan a long thread.
            let rewritten = edited.filter(|_| !stored.is_response);
            Some(Ok(WriteResult {
                record: stored.record,
                position: stored.position,
                log,
                seq,
                changed: true,
                created: stored.is_new,
                kept_fields: publication.kept_fields,
                without_key: self.members_without_key(stored.key, rewritten),
                limit_used_percent: edited.and_then(|record| self.limit_used_percent(record)),
            }))
        };
        self.calls.complete_one(publication.op, result);
    }

    /// Fails a publication with `error`.
    pub(crate) fn fail_publication(&mut self, token: u64, error: LocalError) {
        if let Some(publication) = self.calls.publications.remove(&token) {
            self.calls.set_result(publication.op, Err(error));
        }
    }

    /// Fails every publication that has been submitted to the replica.
    pub(crate) fn fail_all_publications(&mut self, error: &LocalError) {
        for publication in std::mem::take(&mut self.calls.publications).into_values() {
            self.calls.set_result(publication.op, Err(error.clone()));
        }
    }

    /// Converts a read error, attributing it to the disk if the store is read-only.
    fn read_error(&self, error: &ReadError) -> LocalError {
        match self.disk.store_health() {
            Health::ReadOnly { reason, .. } => LocalError::read_only(reason),
            Health::Writable => LocalError::Unreadable(error.to_string()),
        }
    }

    /// Evaluates an operation and submits its changes, or defers it if its record has changed in this round.
    fn begin_op(
        &mut self,
        now: Now,
        snapshot: &Snapshot,
        id: OpId,
        op: LocalOp,
        effects: &mut Vec<Effect>,
    ) -> Result<(), LocalError> {
        let record = op.record(self.me.member);
        if self.calls.touched.contains(&record) {
            self.calls.deferred.push((id, op));
            return Ok(());
        }

        let remains = match op {
            LocalOp::Erase { .. } => Some(Remains::Marks),
            LocalOp::EraseRestricted { status, .. } => Some(Remains::Tombstone(status)),
            _ => None,
        };
        let is_response = matches!(op, LocalOp::Respond { .. });
        let outcome = match op {
            // An observer may resume its own deletions too.
            LocalOp::ConfirmDeletions => self.confirm_deletions(snapshot)?,
            op => self.evaluate_op(now, snapshot, record, op, id.call)?,
        };

        match outcome {
            Outcome::Writes(mut writes) => {
                self.rebase_part_edits(snapshot, &mut writes.parts)?;
                if writes.class == Class::FollowUp && !is_response {
                    writes.class = self.class_of_restriction(snapshot, record);
                }

                let class = writes.class;
                let needed = self.delayed_dependencies(snapshot, &writes);
                self.submit_writes(now, id, record, writes, effects)?;
                self.calls
                    .expedited
                    .entry(class)
                    .or_default()
                    .extend(needed);
            }
            Outcome::Incomplete(written, writes) => {
                self.submit_writes(now, id, record, writes, effects)?;

                // The result describes the first attempt. The call still waits for the parts, and fails if they do.
                self.calls.set_result(id, Ok(written));
            }
            Outcome::Statements(written, statements) => {
                self.calls.touched.insert(record);
                let class = if remains.is_some() {
                    self.class_of_restriction(snapshot, record)
                } else {
                    Class::Priority
                };
                self.submit_statements(now, id, class, written, statements, effects);
                if let Some(remains) = remains {
                    self.publish_erasure_remains(now, snapshot, record, remains, effects);
                }
            }
            Outcome::Unchanged(written) => self.calls.set_result(id, Ok(written)),
        }
        Ok(())
    }

    /// Submits an operation's statements to the replica for signing.
    fn submit_statements(
        &mut self,
        now: Now,
        op: OpId,
        class: Class,
        written: WriteResult,
        statements: Vec<Vec<u8>>,
        effects: &mut Vec<Effect>,
    ) {
        let token = self.calls.add_publication(Publication {
            op,
            kept_fields: Vec::new(),
            is_secondary: false,
            written: Some(written),
            receipt_class: None,
        });
        let input = Input::Publish {
            token,
            readers: None,
            class,
            changes: statements,
        };
        self.replica.handle(now, input, effects);
    }

    /// Submits an operation's changes to the replica for signing.
    fn submit_writes(
        &mut self,
        now: Now,
        op: OpId,
        record: RecordId,
        writes: Writes,
        effects: &mut Vec<Effect>,
    ) -> Result<(), LocalError> {
        let tier = writes.quota_tier();
        let op_class = writes.class;
        let pending = self.calls.pending.get(&op.call);
        let token_name = pending.and_then(|pending| pending.options.token_name.clone());

        // An initial import may need the whole quota, but it has no claim to the reserves.
        let is_exempt_from_budget = tier == QuotaTier::Write
            && pending.is_some_and(|pending| pending.options.may_fill_quota);

        // Validate and encode every group before signing any, so that a rejected operation writes nothing.
        let mut checked = Vec::new();
        let mut bytes = 0;
        for group in ChangeGroup::split(writes) {
            let Some(first) = group.changes.first() else {
                continue;
            };
            assert!(
                group
                    .changes
                    .iter()
                    .all(|change| change.audience() == first.audience()),
                "all changes of a record have the same audience"
            );

            let readers = self.readers_of(first)?;
            let receipt_class = group.needs_receipt(op_class).then_some(group.class);
            let mut changes = Vec::new();
            for change in group.changes {
                changes.push(self.encode_with_time(now, change, token_name.as_deref())?);
            }
            bytes += self.replica.publication_bytes(&changes, readers.as_deref());

            let publication = Publication {
                op,
                kept_fields: group.kept_fields,
                is_secondary: group.is_secondary,
                written: None,
                receipt_class,
            };
            checked.push((publication, group.class, readers, changes));
        }
        self.replica
            .check_local_quota(tier, bytes)
            .map_err(LocalError::QuotaExceeded)?;
        if let Some(name) = token_name
            && !is_exempt_from_budget
        {
            self.charge_budget(now.mono, name, tier, bytes)?;
        }

        self.calls.touched.insert(record);
        for (publication, class, readers, changes) in checked {
            // The call starts with one outstanding item per operation, which covers only the record's own changes.
            if publication.is_secondary
                && let Some(pending) = self.calls.pending.get_mut(&op.call)
            {
                pending.outstanding += 1;
            }

            let token = self.calls.add_publication(publication);
            let input = Input::Publish {
                token,
                readers,
                class,
                changes,
            };
            self.replica.handle(now, input, effects);
        }
        Ok(())
    }

    /// Queues statements for signing in the next round.
    ///
    /// The result is not tracked. If the statements are rejected, a later scan finds that they are still needed.
    pub(crate) fn queue_statements(&mut self, changes: Vec<Vec<u8>>) {
        if changes.is_empty() {
            return;
        }

        self.queued_inputs.push(Input::Publish {
            token: UNTRACKED_TOKEN,
            readers: None,
            class: Class::Priority,
            changes,
        });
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

    /// Decides what an operation on `record` must write, without changing anything.
    fn evaluate_op(
        &self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
        op: LocalOp,
        call: u64,
    ) -> Result<Outcome, LocalError> {
        self.check_may_write()?;
        let Some(PendingCall { options, .. }) = self.calls.pending.get(&call) else {
            return Err(LocalError::NotFound(record));
        };

        match op {
            LocalOp::DeleteNow {
                statements,
                signature,
                ..
            } => self.delete_now(record, statements, signature),
            LocalOp::Create { .. } | LocalOp::Upsert { .. } => {
                self.evaluate_create(now, snapshot, record, op, options)
            }
            _ => self.evaluate_edit(now, snapshot, record, op, options),
        }
    }

    /// Checks that the store is writable and that the charter lets this node write.
    pub(crate) fn check_may_write(&self) -> Result<(), LocalError> {
        if let Health::ReadOnly { reason, .. } = self.disk.store_health() {
            return Err(LocalError::read_only(reason));
        }
        if let Some(error) = self.admission_error() {
            return Err(LocalError::NotAdmitted(error));
        }

        let epoch = self.replica.trust().charter().current();
        match epoch.member(self.me.member) {
            Some(member) if member.role != MemberRole::Observer => Ok(()),
            _ => Err(LocalError::Observer(self.me.member)),
        }
    }

    /// Evaluates a create or an upsert, whose record may or may not exist.
    fn evaluate_create(
        &self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
        op: LocalOp,
        options: &CallOptions,
    ) -> Result<Outcome, LocalError> {
        let (LocalOp::Create { create, .. } | LocalOp::Upsert { create, .. }) = &op else {
            return Err(LocalError::NotFound(record));
        };
        let is_erased = self.backlog.erasure.own.contains(&record);

        // A record whose edits arrived before its create has an ID row, but no position.
        let id = snapshot.id(record)?;
        let id = id.filter(|id| id.created > Position(0) && !is_erased);
        let view = match id {
            Some(_) => self.views().view(snapshot, record)?,
            None => None,
        };

        if let LocalOp::Upsert {
            parts,
            class,
            options: upsert,
            ..
        } = &op
            && let Some(readdressed) =
                self.find_readdressed(snapshot, record, create, view.as_ref())?
        {
            let version = Version {
                create,
                parts,
                class: *class,
                options: *upsert,
            };
            let outcome = self.forward_version(now.wall, snapshot, &readdressed, &version, options);
            if let Some(outcome) = outcome? {
                return Ok(outcome);
            }
        }

        if is_erased {
            return Err(LocalError::Erased(record));
        }
        let is_republished = self.check_tombstones(snapshot, record, create, view.as_ref())?;
        if !is_republished && let (Some(id), Some(view)) = (id, view) {
            return self.create_existing(now.wall, snapshot, op, id, &view, options);
        }

        match op {
            LocalOp::Upsert { options, .. } if options.only.is_some() => {
                Err(LocalError::NotFound(record))
            }
            // A precondition on the version requires an existing record.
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
            } if options.versions.is_none() => {
                let mut writes = Writes::creation(self.me.member, class, *create, parts);
                self.record_publication(&mut writes);
                Ok(Outcome::Writes(writes))
            }
            _ => Err(LocalError::NotFound(record)),
        }
    }

    /// Evaluates an operation on a record that must exist and be visible to the client.
    fn evaluate_edit(
        &self,
        now: Now,
        snapshot: &Snapshot,
        record: RecordId,
        op: LocalOp,
        options: &CallOptions,
    ) -> Result<Outcome, LocalError> {
        let views = self.views();
        let loaded = views
            .record(snapshot, record)?
            .ok_or(LocalError::NotFound(record))?;
        let view = loaded.view().ok_or(LocalError::NotFound(record))?;
        let view = views.with_charter(snapshot, views.with_tombstone(snapshot, view)?);
        options.check(self.me.member, &view)?;

        match (op, view.as_alert()) {
            (LocalOp::Erase { reason, .. }, _) => self.erase(snapshot, &view, &reason),
            (LocalOp::EraseRestricted { reason, .. }, Some(_)) => match reason {
                Some(reason) => self.erase(snapshot, &view, &reason),
                None => self.erase_restricted(snapshot, &view),
            },
            (LocalOp::Readdress { request, .. }, Some(alert)) => {
                let is_dry_run = request.is_dry_run;
                let outcome = self.readdress(now, snapshot, &loaded, alert, request, options)?;
                if !is_dry_run {
                    return Ok(outcome);
                }

                let mut result = self.latest_receipt(snapshot, record)?;
                if let Outcome::Writes(writes) = outcome {
                    result.kept_fields = writes.kept_fields;
                }
                Ok(Outcome::Unchanged(result))
            }
            (LocalOp::Attach { upload, .. }, Some(alert)) => {
                self.attach(snapshot, &loaded, alert, *upload)
            }
            (op, alert) => {
                let parts = |alert: &AlertView| Ok(views.stored_parts(snapshot, alert)?);
                let writes = op.into_writes(self.editor(), &loaded, &view, parts, now.wall)?;
                let Some(mut writes) = writes else {
                    return Ok(Outcome::Unchanged(self.latest_receipt(snapshot, record)?));
                };

                self.overrule_withheld_edits(&view, &mut writes.own);
                let mut writes = writes.classified(&view);

                if let Some(alert) = alert {
                    self.raise_versions(snapshot, alert, &mut writes)?;
                    self.record_edit(&loaded, alert, options.versions.is_some(), &mut writes);
                }
                Ok(Outcome::Writes(writes))
            }
        }
    }

    /// Returns the reason why this node may not publish, if the current charter no longer admits it.
    pub(crate) fn admission_error(&self) -> Option<NotAdmitted> {
        let trust = self.replica.trust();
        if trust.member(&self.me.key) == Some(self.me.member) {
            return None;
        }
        NotAdmitted::check(trust.charter(), self.replica.certificate()).err()
    }

    /// Builds the result for the latest change of `record`.
    pub(crate) fn latest_receipt(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
    ) -> Result<WriteResult, LocalError> {
        let latest = snapshot.id(record)?.map_or(Position(0), |id| id.latest);
        self.existing_write(snapshot, record, latest)
    }

    /// Builds the result for a change that is already stored at `position`.
    pub(crate) fn existing_write(
        &self,
        snapshot: &Snapshot,
        record: RecordId,
        position: Position,
    ) -> Result<WriteResult, LocalError> {
        let row = snapshot.stream_row(position)?;
        let row = row.ok_or_else(|| {
            LocalError::Unreadable(format!("stream position {position} is missing"))
        })?;
        Ok(WriteResult {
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
        let Some(key) = key else {
            return Vec::new();
        };

        let views = self.views();
        let mut keys = vec![key];
        if let Some(record) = edited
            && let Ok(snapshot) = views.reader.snapshot()
            && let Ok(earlier) = views.record_entries(&snapshot, record)
        {
            keys.extend(earlier.iter().filter_map(|entry| entry.key));
        }
        views
            .origins
            .members_without_key(keys, self.replica.trust().charter())
    }
}
