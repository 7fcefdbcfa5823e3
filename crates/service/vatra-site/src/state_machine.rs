//! The openraft state machine and its snapshots.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use crate::format::{self, FormatError};
use crate::ledger::Ledger;
use crate::log_store::{SNAPSHOT, write};
use crate::messages::{LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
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
            snapshot: self.state.clone(),
        }
    }
}

/// The state of the current Raft group, as far as this node has applied it. Every change is merged into the ledger.
#[derive(Debug)]
pub(crate) struct AppliedState {
    state: RwLock<SiteState>,
    ledger: Arc<Ledger>,
    /// The index of a log entry that has made the secret of a sink obsolete, or erased the name of a claimant. The log up
    /// to that entry, and any earlier snapshot, must be deleted.
    pub(crate) compact_to: Mutex<Option<u64>>,
}

impl AppliedState {
    pub(crate) fn new(ledger: Arc<Ledger>) -> AppliedState {
        AppliedState {
            state: RwLock::default(),
            ledger,
            compact_to: Mutex::default(),
        }
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        read(&self.state.read())
    }

    pub(crate) fn replace(&self, state: SiteState) {
        self.ledger.merge(&state);
        *self.state.write() = state;
    }

    fn apply(&self, index: u64, command: Command) -> Outcome {
        let scope = command.scope();
        let mut state = self.state.write();
        let mut before = state.fragment(&scope);
        let outcome = state.apply(command);
        let after = state.fragment(&scope);
        drop(state);

        // Merging the new fragment into the old one reveals what the command has changed.
        let changes = before.merge(&after);
        if changes.secrets {
            *self.compact_to.lock() = Some(index);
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
    members: StoredMembership,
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
    ) -> Result<StateMachine, FormatError> {
        let state = stored
            .as_ref()
            .map(|stored| format::decode(&stored.state, "the site state"))
            .transpose()?;
        applied_state.replace(state.unwrap_or_default());

        // The index may belong to the log of another group. Reapplying the entries sets it again if necessary.
        *applied_state.compact_to.lock() = None;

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
) -> io::Result<()> {
    let row = (SNAPSHOT.to_vec(), Some(format::encode(&stored)));
    write(host, vec![row]).await?;
    *slot.lock() = Some(stored);
    Ok(())
}

impl RaftSnapshotBuilder<Types> for PendingSnapshot {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        save(&*self.host, &self.saved, self.next.clone()).await?;
        Ok(self.next.snapshot())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = PendingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            let outcome = match entry.payload {
                EntryPayload::Blank => Outcome::Done,
                EntryPayload::Normal(command) => self.state.apply(entry.log_id.index, command),
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(Some(entry.log_id), members);
                    Outcome::Done
                }
            };

            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }

        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> PendingSnapshot {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.members.clone(),
        };

        let state = self.state.read(format::encode);
        PendingSnapshot {
            host: self.host.clone(),
            next: StoredSnapshot { meta, state },
            saved: self.saved.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Vec<u8>) -> io::Result<()> {
        let stored = StoredSnapshot {
            meta: meta.clone(),
            state: snapshot,
        };
        let state = format::decode(&stored.state, "the site state")
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;

        save(&*self.host, &self.saved, stored).await?;
        self.applied = meta.last_log_id;
        self.members = meta.last_membership.clone();
        self.state.replace(state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.saved.lock().as_ref().map(StoredSnapshot::snapshot))
    }
}
