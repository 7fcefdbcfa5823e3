//! The incarnations of a node's store: which there were, when each was opened and why, and an order to open the next.
//!
//! An incarnation is one unbroken life of a store. The notes are for people: no rule of replication reads them. The order
//! is written into a store that is not open in a node, when it is restored, cloned or repaired, and is part of that copy,
//! so that it cannot be left behind.

use vatra_model::{Incarnation, WallMs, codec};
use vatra_replica::IncarnationReason;
use vatra_store::{Commit, MetaKey, Reader};

use crate::error::Context;
use crate::{ProjectionError, Result};

/// Incarnations that are remembered; more say nothing that the latest do not.
pub const INCARNATIONS_MAX: usize = 16;

const INCARNATIONS: MetaKey = MetaKey::new("lives");
const REQUEST_KEY: MetaKey = MetaKey::new("life order");

/// Why an incarnation is opened while the node runs: another process may write in its name. Notes of older versions go on
/// after this.
pub const REVEALED: &str = "peers showed entries of this node that its store lacked";

/// An incarnation as people read it everywhere: in logs, status and doctor.
pub fn format_incarnation(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// Why an incarnation is opened while the node runs.
pub fn describe_reason(reason: IncarnationReason) -> &'static str {
    match reason {
        IncarnationReason::StaleStore => REVEALED,
        IncarnationReason::Pruned => "logs of the previous incarnation were pruned",
        IncarnationReason::Unconfirmed => "no peer confirmed after startup that the store has this node's complete log",
        IncarnationReason::Corrupt => "part of this node's log is corrupt and no peer could restore it",
    }
}

/// One incarnation of the store.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct IncarnationInfo {
    /// Its number.
    pub number: Incarnation,
    /// When it began.
    pub opened: WallMs,
    /// Why it was opened; `None` for the first, and where it was not noted.
    pub reason: Option<String>,
}

/// What an operator's command asks of the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncarnationRequest {
    /// A backup of this node's store was put in place of it.
    Restored,
    /// The store came from another node.
    Cloned,
    /// The node has got a new key.
    Rekeyed,
    /// The store was made anew from what could be read of its entries.
    Repaired,
}

impl IncarnationRequest {
    /// Why the incarnation is opened.
    pub fn reason(self) -> &'static str {
        match self {
            IncarnationRequest::Restored => "the store was restored from a backup by `vatra node restore`",
            IncarnationRequest::Cloned => "the store was cloned from another node by `vatra node clone`",
            IncarnationRequest::Rekeyed => "the node key was rotated by `vatra node rotate-key`",
            IncarnationRequest::Repaired => "the store was rebuilt from its entries because derived data was corrupt",
        }
    }

    fn byte(self) -> u8 {
        match self {
            IncarnationRequest::Restored => 1,
            IncarnationRequest::Cloned => 2,
            IncarnationRequest::Rekeyed => 3,
            IncarnationRequest::Repaired => 4,
        }
    }

    /// The order that a store carries, if any.
    pub fn read(reader: &Reader) -> Result<Option<IncarnationRequest>> {
        match reader.meta(REQUEST_KEY)?.as_deref() {
            None | Some([]) => Ok(None),
            Some([1]) => Ok(Some(IncarnationRequest::Restored)),
            Some([2]) => Ok(Some(IncarnationRequest::Cloned)),
            Some([3]) => Ok(Some(IncarnationRequest::Rekeyed)),
            Some([4]) => Ok(Some(IncarnationRequest::Repaired)),
            Some(other) => {
                let message = format!(
                    "the store contains an incarnation request ({} bytes) that this version does not support",
                    other.len()
                );
                Err(ProjectionError::corrupt(message))
            }
        }
    }

    /// Puts the order into a store's next commit.
    pub fn save(self, commit: &mut Commit) {
        if self == IncarnationRequest::Cloned {
            // They are the incarnations of the other node, and tell nothing of this one.
            commit.meta.push((INCARNATIONS, codec::encode(&Vec::<IncarnationInfo>::new())));
        }
        commit.meta.push((REQUEST_KEY, vec![self.byte()]));
    }

    /// Marks an order as carried out, in the commit that carries it out.
    pub fn clear(commit: &mut Commit) {
        commit.meta.push((REQUEST_KEY, Vec::new()));
    }
}

/// The incarnations noted in a store, the latest last.
pub fn read(reader: &Reader) -> Result<Vec<IncarnationInfo>> {
    match reader.meta(INCARNATIONS)? {
        None => Ok(Vec::new()),
        Some(bytes) => {
            codec::decode(&bytes, "the incarnation history").context("incarnation history is corrupt; run `vatra fsck`")
        }
    }
}

/// Notes an incarnation in the commit that opens it. One that is noted already keeps its reason.
pub fn append(commit: &mut Commit, mut incarnations: Vec<IncarnationInfo>, incarnation: IncarnationInfo) {
    if incarnations.last().is_none_or(|last| last.number != incarnation.number) {
        incarnations.push(incarnation);
    }
    let surplus = incarnations.len().saturating_sub(INCARNATIONS_MAX);
    incarnations.drain(..surplus);
    commit.meta.push((INCARNATIONS, codec::encode(&incarnations)));
}

#[cfg(test)]
mod tests {
    use vatra_store::{MemoryDisk, Store};

    use super::*;

    fn incarnation(number: u64, reason: Option<&str>) -> IncarnationInfo {
        IncarnationInfo { number: Incarnation(number), opened: WallMs(number), reason: reason.map(str::to_owned) }
    }

    #[test]
    fn history_skips_duplicates_and_discards_oldest() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        for number in 0..=INCARNATIONS_MAX as u64 {
            for reason in [Some("first"), Some("again")] {
                let mut commit = Commit::default();
                append(&mut commit, read(&store.reader()).unwrap(), incarnation(number, reason));
                store.commit(&commit).unwrap();
            }
        }
        let incarnations = read(&store.reader()).unwrap();
        let expected: Vec<IncarnationInfo> =
            (1..=INCARNATIONS_MAX as u64).map(|number| incarnation(number, Some("first"))).collect();
        assert_eq!(incarnations, expected);
    }

    #[test]
    fn clone_request_clears_history() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        for (request, remaining) in [(IncarnationRequest::Restored, 1), (IncarnationRequest::Cloned, 0)] {
            let mut commit = Commit::default();
            append(&mut commit, Vec::new(), incarnation(1, Some("first")));
            store.commit(&commit).unwrap();
            let mut commit = Commit::default();
            request.save(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(read(&store.reader()).unwrap().len(), remaining, "{request:?}");
        }
    }

    #[test]
    fn request_persists_until_cleared() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        assert_eq!(IncarnationRequest::read(&store.reader()).unwrap(), None);
        for request in [IncarnationRequest::Restored, IncarnationRequest::Cloned] {
            let mut commit = Commit::default();
            request.save(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(IncarnationRequest::read(&store.reader()).unwrap(), Some(request));
        }
        let mut commit = Commit::default();
        IncarnationRequest::clear(&mut commit);
        store.commit(&commit).unwrap();
        assert_eq!(IncarnationRequest::read(&store.reader()).unwrap(), None);
    }
}
