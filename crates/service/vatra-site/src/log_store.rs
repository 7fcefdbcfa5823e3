//! Raft log storage, backed by key-value rows in the node's store.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use vatra_protocol::Incarnation;
use vatra_protocol::codec::DecodeError;

use crate::format::{self, FormatError};
use crate::messages::{Entry, LogId, Types, Vote};
use crate::site::Host;
use crate::state::SiteState;
use crate::state_machine::StoredSnapshot;

/// A stored row, as key and value.
pub type Row = (Vec<u8>, Vec<u8>);
/// A row to write, or to delete if the value is `None`.
pub type RowChange = (Vec<u8>, Option<Vec<u8>>);

const SELF: &[u8] = b"self";
const VOTE: &[u8] = b"vote";
const PURGED: &[u8] = b"purged";
pub(crate) const SNAPSHOT: &[u8] = b"snapshot";
const LOG: &[u8] = b"log/";

fn log_key(index: u64) -> Vec<u8> {
    [LOG, &index.to_be_bytes()].concat()
}

/// This node's Raft ID, and the store incarnation that it is valid for.
///
/// A store that was lost, restored or cloned may have forgotten a vote or an acknowledged entry. Its node must then
/// rejoin under a new ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftIdentity {
    pub(crate) id: u64,
    pub(crate) incarnation: Incarnation,
}

/// The persistent Raft state of this node.
#[derive(Debug, Default)]
pub(crate) struct PersistentState {
    pub(crate) identity: Option<RaftIdentity>,
    vote: Option<Vote>,
    purged: Option<LogId>,
    pub(crate) snapshot: Option<StoredSnapshot>,
    entries: BTreeMap<u64, Entry>,
}

impl PersistentState {
    pub(crate) fn read(rows: Vec<Row>) -> Result<PersistentState, FormatError> {
        let mut stored = PersistentState::default();
        for (key, value) in rows {
            match &key[..] {
                SELF => {
                    stored.identity =
                        Some(format::decode(&value, "the Raft identity of this node")?)
                }
                VOTE => stored.vote = Some(format::decode(&value, "the Raft vote")?),
                PURGED => {
                    stored.purged = Some(format::decode(&value, "the last purged Raft log ID")?)
                }
                SNAPSHOT => stored.snapshot = Some(format::decode(&value, "the Raft snapshot")?),
                key if key.starts_with(LOG) => {
                    let entry: Entry = format::decode(&value, "a Raft log entry")?;
                    stored.entries.insert(entry.log_id.index, entry);
                }
                _ => {
                    return Err(FormatError::Malformed(DecodeError {
                        what: "a Raft row",
                        reason: "its key is unknown".to_owned(),
                    }));
                }
            }
        }

        Ok(stored)
    }

    /// Rebuilds the site state by replaying the whole local log on top of the snapshot. Other nodes may have later
    /// entries.
    pub(crate) fn state(&self) -> Result<SiteState, FormatError> {
        let mut state = match &self.snapshot {
            Some(stored) => format::decode(&stored.state, "the site state")?,
            None => SiteState::default(),
        };

        let last = self
            .snapshot
            .as_ref()
            .and_then(|stored| stored.meta.last_log_id)
            .map_or(0, |last| last.index + 1);
        for entry in self.entries.range(last..).map(|(_, entry)| entry) {
            if let openraft::EntryPayload::Normal(command) = &entry.payload {
                state.apply(command.clone());
            }
        }

        Ok(state)
    }
}

/// Checks that this release can read the rows that a site has stored.
///
/// # Errors
///
/// Returns the problem with the first row that it cannot read.
pub fn check_rows(rows: Vec<Row>) -> Result<(), FormatError> {
    PersistentState::read(rows)?.state().map(drop)
}

/// Writes `rows` and waits until they are durable.
pub(crate) async fn write(host: &dyn Host, rows: Vec<RowChange>) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    host.write(rows, done);
    match written.await {
        Ok(result) => result.map_err(io::Error::other),
        Err(_) => Err(io::Error::other("the node is stopping")),
    }
}

/// Deletes the `old` rows and stores a new identity, which leaves this node outside any group.
pub(crate) async fn reset(host: &dyn Host, old: &[Row], identity: RaftIdentity) -> io::Result<()> {
    let mut rows: Vec<RowChange> = old.iter().map(|(key, _)| (key.clone(), None)).collect();
    rows.retain(|(key, _)| key != SELF);
    rows.push((SELF.to_vec(), Some(format::encode(&identity))));
    write(host, rows).await
}

/// The Raft log. It is short, so a full copy is kept in memory.
#[derive(Clone)]
pub(crate) struct LogStore {
    host: Arc<dyn Host>,
    log: Arc<Mutex<PersistentState>>,
}

impl LogStore {
    pub(crate) fn new(host: Arc<dyn Host>, stored: PersistentState) -> LogStore {
        LogStore {
            host,
            log: Arc::new(Mutex::new(stored)),
        }
    }

    fn log(&self) -> MutexGuard<'_, PersistentState> {
        self.log.lock()
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self
            .log()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.log();
        let last = log.entries.last_key_value().map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: log.purged,
            last_log_id: last.or(log.purged),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let row = (VOTE.to_vec(), Some(format::encode(vote)));
        write(&*self.host, vec![row]).await?;
        self.log().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let rows = entries
            .iter()
            .map(|entry| (log_key(entry.log_id.index), Some(format::encode(entry))))
            .collect();

        self.log()
            .entries
            .extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        write(&*self.host, rows).await?;
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let first_removed = last_kept.map_or(0, |last| last.index + 1);
        let removed = self.log().entries.split_off(&first_removed);
        let rows = removed.into_keys().map(|index| (log_key(index), None));
        write(&*self.host, rows.collect()).await
    }

    async fn purge(&mut self, to: LogId) -> io::Result<()> {
        let removed: Vec<u64> = {
            let mut log = self.log();
            let kept = log.entries.split_off(&(to.index + 1));
            log.purged = Some(to);
            std::mem::replace(&mut log.entries, kept)
                .into_keys()
                .collect()
        };
        let mut rows: Vec<RowChange> = removed
            .into_iter()
            .map(|index| (log_key(index), None))
            .collect();
        rows.push((PURGED.to_vec(), Some(format::encode(&to))));
        write(&*self.host, rows).await
    }
}
