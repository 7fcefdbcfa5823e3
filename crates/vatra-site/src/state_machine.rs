//! The openraft state machine and its snapshots.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::storage::RaftStateMachine;
use openraft::{
    EntryPayload, ErrorSubject, ErrorVerb, OptionalSend, RaftSnapshotBuilder, StorageError,
    StoredMembership,
};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use vatra_model::codec;

use crate::ledger::Ledger;
use crate::log_store::{SNAPSHOT, write};
use crate::messages::{Entry, LogId, Node, Snapshot, SnapshotMeta, Types};
use crate::site::Host;
use crate::state::{Command, Outcome, SiteState};

/// A snapshot of the site state as of one log entry, in its stored form.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: Vec<u8>,
}

impl StoredSnapshot {
    fn snapshot(&self) -> Snapshot {
        Snapshot {
            meta: self.meta.clone(),
            snapshot: Box::new(Cursor::new(self.state.clone())),
        }
    }
}

/// The state of the current Raft group, as far as this node has applied it. Every change is merged into the ledger.
#[derive(Debug)]
pub(crate) struct AppliedState {
    state: RwLock<SiteState>,
    ledger: Arc<Ledger>,
    /// Whether the Raft log or snapshot contains an obsolete secret of a sink, or the erased name of a claimant.
    pub(crate) has_obsolete_secret: AtomicBool,
}

impl AppliedState {
    pub(crate) fn new(ledger: Arc<Ledger>) -> AppliedState {
        AppliedState {
            state: RwLock::default(),
            ledger,
            has_obsolete_secret: AtomicBool::new(false),
        }
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        read(&self.state.read())
    }

    pub(crate) fn replace(&self, state: SiteState) {
        self.ledger.merge(&state);
        *self.state.write() = state;
    }

    fn apply(&self, command: Command) -> Outcome {
        let scope = command.scope();
        let mut state = self.state.write();
        let mut before = state.fragment(&scope);
        let outcome = state.apply(command);
        let after = state.fragment(&scope);
        drop(state);
        if before.merge(&after).secrets {
            self.has_obsolete_secret.store(true, Ordering::Relaxed);
        }

        self.ledger.merge(&after);
        outcome
    }
}

/// The Raft state machine of one node.
pub(crate) struct StateMachine {
    host: Arc<dyn Host>,
    state: Arc<AppliedState>,
    applied: Option<LogId>,
    members: StoredMembership<u64, Node>,
    saved: Arc<Mutex<Option<StoredSnapshot>>>,
}

/// A point-in-time snapshot that is waiting to be written.
pub(crate) struct PendingSnapshot {
    host: Arc<dyn Host>,
    next: StoredSnapshot,
    saved: Arc<Mutex<Option<StoredSnapshot>>>,
}

impl StateMachine {
    /// Restores the state from the last snapshot. Raft then reapplies the later entries.
    pub(crate) fn new(
        host: Arc<dyn Host>,
        applied_state: Arc<AppliedState>,
        stored: Option<StoredSnapshot>,
    ) -> Result<StateMachine, codec::DecodeError> {
        let state = stored
            .as_ref()
            .map(|stored| codec::decode_serde(&stored.state, "the site state"))
            .transpose()?;
        applied_state.replace(state.unwrap_or_default());

        let meta = stored
            .as_ref()
            .map(|stored| stored.meta.clone())
            .unwrap_or_default();
        Ok(StateMachine {
            host,
            state: applied_state,
            applied: meta.last_log_id,
            members: meta.last_membership,
            saved: Arc::new(Mutex::new(stored)),
        })
    }
}

async fn save(
    host: &dyn Host,
    slot: &Mutex<Option<StoredSnapshot>>,
    stored: StoredSnapshot,
) -> Result<(), StorageError<u64>> {
    let row = (SNAPSHOT.to_vec(), Some(codec::encode_serde(&stored)));
    let written = write(host, vec![row]).await;
    written.map_err(|error| {
        StorageError::from_io_error(ErrorSubject::Snapshot(None), ErrorVerb::Write, error)
    })?;
    *slot.lock() = Some(stored);
    Ok(())
}

impl RaftSnapshotBuilder<Types> for PendingSnapshot {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError<u64>> {
        save(&*self.host, &self.saved, self.next.clone()).await?;
        Ok(self.next.snapshot())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = PendingSnapshot;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, StoredMembership<u64, Node>), StorageError<u64>> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcome>, StorageError<u64>>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut outcomes = Vec::new();
        for entry in entries {
            self.applied = Some(entry.log_id);
            outcomes.push(match entry.payload {
                EntryPayload::Blank => Outcome::Done,
                EntryPayload::Normal(command) => self.state.apply(command),
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(Some(entry.log_id), members);
                    Outcome::Done
                }
            });
        }

        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> PendingSnapshot {
        let last = self.applied.map_or(0, |last| last.index);
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.members.clone(),
            snapshot_id: last.to_string(),
        };

        let state = self.state.read(codec::encode_serde);
        PendingSnapshot {
            host: self.host.clone(),
            next: StoredSnapshot { meta, state },
            saved: self.saved.clone(),
        }
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<Cursor<Vec<u8>>>, StorageError<u64>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<u64>> {
        let stored = StoredSnapshot {
            meta: meta.clone(),
            state: snapshot.into_inner(),
        };
        let state = codec::decode_serde(&stored.state, "the site state").map_err(|error| {
            let error = std::io::Error::new(std::io::ErrorKind::InvalidData, error);
            StorageError::from_io_error(ErrorSubject::Snapshot(None), ErrorVerb::Read, error)
        })?;

        save(&*self.host, &self.saved, stored).await?;
        self.applied = meta.last_log_id;
        self.members = meta.last_membership.clone();
        self.state.replace(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError<u64>> {
        Ok(self.saved.lock().as_ref().map(StoredSnapshot::snapshot))
    }
}
