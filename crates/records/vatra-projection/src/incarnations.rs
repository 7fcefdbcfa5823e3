//! Incarnation history of a store, and requests to open a new incarnation.
//!
//! An incarnation is a period during which a store's history is unbroken. Replication never reads the
//! history. A request is written to an offline store when it is restored or rebuilt, or its key is rotated. It is
//! stored inside that store so that the two cannot be separated.

use vatra_protocol::{Incarnation, WallMs, codec};
use vatra_replica::IncarnationReason;
use vatra_store::{Commit, MetaKey, Reader};

use crate::error::Context;
use crate::{ProjectionError, Result};

/// Maximum number of incarnations in the history. The oldest are discarded first.
pub const INCARNATIONS_MAX: usize = 16;

const INCARNATIONS: MetaKey = MetaKey::new("lives");
const REQUEST_KEY: MetaKey = MetaKey::new("life order");

/// The reason recorded when peers reveal that another process may be writing with this node's key.
///
/// This text is persisted and compared, so it must not change.
pub const REVEALED: &str = "peers showed entries of this node that its store lacked";

/// Formats an incarnation as it appears in logs, status output and `vatra doctor`: 16 hexadecimal digits.
pub fn format_incarnation(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// Returns the text recorded for an incarnation that is opened while the node is running.
pub fn describe_reason(reason: IncarnationReason) -> &'static str {
    match reason {
        IncarnationReason::StaleStore => REVEALED,
        IncarnationReason::ClockSetBack => {
            "the clock was set back, and the previous log has timestamps in the future"
        }
        IncarnationReason::Pruned => "logs of the previous incarnation were pruned",
        IncarnationReason::Unconfirmed => {
            "no peer confirmed after startup that the store has this node's complete log"
        }
        IncarnationReason::Readmitted => "the charter has restored this node's right to write",
        IncarnationReason::Corrupt => {
            "part of this node's log is corrupt and no peer could restore it safely"
        }
    }
}

/// One item of a store's incarnation history.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct IncarnationInfo {
    /// The incarnation number.
    pub number: Incarnation,
    /// The time at which the incarnation was opened.
    pub opened: WallMs,
    /// The reason it was opened, or `None` for the first incarnation and where no reason was recorded.
    pub reason: Option<String>,
}

/// A request, written by an operator command, to open a new incarnation at the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncarnationRequest {
    /// The store was restored from a backup of this node.
    Restored,
    /// The node's key was rotated.
    Rekeyed,
    /// The store that the node last ran was rebuilt, and has lost nothing.
    Repaired,
    /// The store was rebuilt from one that had lost entries, or that may be an older copy.
    Salvaged,
}

impl IncarnationRequest {
    /// Returns the reason to record in the incarnation history. It is compared later, so it must not change.
    pub fn reason(self) -> &'static str {
        match self {
            IncarnationRequest::Restored => {
                "the store was restored from a backup by `vatra node restore`"
            }
            IncarnationRequest::Rekeyed => "the node key was rotated by `vatra node rotate-key`",
            IncarnationRequest::Repaired => "the store was rebuilt from its entries",
            IncarnationRequest::Salvaged => "the store was rebuilt from a damaged or outdated one",
        }
    }

    fn byte(self) -> u8 {
        match self {
            IncarnationRequest::Restored => 1,
            IncarnationRequest::Rekeyed => 3,
            IncarnationRequest::Repaired => 4,
            IncarnationRequest::Salvaged => 5,
        }
    }

    /// Reads the pending request, if the store has one.
    ///
    /// # Errors
    /// Fails if the store cannot be read or the request is unknown to this version.
    pub fn read(reader: &Reader) -> Result<Option<IncarnationRequest>> {
        match reader.meta(REQUEST_KEY)?.as_deref() {
            None | Some([]) => Ok(None),
            Some([1]) => Ok(Some(IncarnationRequest::Restored)),
            Some([3]) => Ok(Some(IncarnationRequest::Rekeyed)),
            Some([4]) => Ok(Some(IncarnationRequest::Repaired)),
            Some([5]) => Ok(Some(IncarnationRequest::Salvaged)),
            Some(other) => {
                let message = format!(
                    "the store contains an incarnation request ({} bytes) that this version does not support",
                    other.len()
                );
                Err(ProjectionError::corrupt(message))
            }
        }
    }

    /// Adds the request to `commit`.
    pub fn save(self, commit: &mut Commit) {
        commit.meta.push((REQUEST_KEY, vec![self.byte()]));
    }

    /// Clears the pending request. Pass the commit that opens the new incarnation.
    pub fn clear(commit: &mut Commit) {
        commit.meta.push((REQUEST_KEY, Vec::new()));
    }
}

/// Reads the incarnation history, oldest first.
pub fn read(reader: &Reader) -> Result<Vec<IncarnationInfo>> {
    match reader.meta(INCARNATIONS)? {
        None => Ok(Vec::new()),
        Some(bytes) => codec::decode(&bytes, "the incarnation history")
            .context("incarnation history is corrupt; run `vatra fsck`"),
    }
}

/// Returns the earlier incarnations in `history` that the latest one continues, because only lossless rebuilds lie
/// between them.
pub fn rebuilt_from(history: &[IncarnationInfo]) -> Vec<Incarnation> {
    let repaired = Some(IncarnationRequest::Repaired.reason());
    history
        .windows(2)
        .rev()
        .take_while(|pair| pair[1].reason.as_deref() == repaired)
        .map(|pair| pair[0].number)
        .collect()
}

/// Appends `incarnation` to the history and adds the result to `commit`, which must be the commit that opens it.
///
/// If it is already the latest item, that item keeps its original reason.
pub fn append(
    commit: &mut Commit,
    mut incarnations: Vec<IncarnationInfo>,
    incarnation: IncarnationInfo,
) {
    if incarnations
        .last()
        .is_none_or(|last| last.number != incarnation.number)
    {
        incarnations.push(incarnation);
    }

    let surplus = incarnations.len().saturating_sub(INCARNATIONS_MAX);
    incarnations.drain(..surplus);
    commit
        .meta
        .push((INCARNATIONS, codec::encode(&incarnations)));
}

#[cfg(test)]
mod tests {
    use vatra_store::{MemoryDisk, Store};

    use super::*;

    fn incarnation(number: u64, reason: Option<&str>) -> IncarnationInfo {
        IncarnationInfo {
            number: Incarnation(number),
            opened: WallMs(number),
            reason: reason.map(str::to_owned),
        }
    }

    #[test]
    fn history_skips_duplicates_and_discards_oldest() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        for number in 0..=INCARNATIONS_MAX as u64 {
            for reason in [Some("first"), Some("again")] {
                let mut commit = Commit::default();
                append(
                    &mut commit,
                    read(&store.reader()).unwrap(),
                    incarnation(number, reason),
                );
                store.commit(&commit).unwrap();
            }
        }

        let incarnations = read(&store.reader()).unwrap();
        let expected: Vec<IncarnationInfo> = (1..=INCARNATIONS_MAX as u64)
            .map(|number| incarnation(number, Some("first")))
            .collect();
        assert_eq!(incarnations, expected);
    }

    #[test]
    fn only_lossless_rebuilds_continue_an_incarnation() {
        let repaired = Some(IncarnationRequest::Repaired.reason());
        let history = [
            incarnation(1, None),
            incarnation(2, repaired),
            incarnation(3, Some(IncarnationRequest::Salvaged.reason())),
            incarnation(4, repaired),
            incarnation(5, repaired),
        ];

        assert_eq!(rebuilt_from(&history), [4, 3].map(Incarnation));
        assert!(rebuilt_from(&history[..3]).is_empty());
    }

    #[test]
    fn request_persists_until_cleared() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        assert_eq!(IncarnationRequest::read(&store.reader()).unwrap(), None);

        for request in [IncarnationRequest::Restored, IncarnationRequest::Rekeyed] {
            let mut commit = Commit::default();
            request.save(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(
                IncarnationRequest::read(&store.reader()).unwrap(),
                Some(request)
            );
        }

        let mut commit = Commit::default();
        IncarnationRequest::clear(&mut commit);
        store.commit(&commit).unwrap();
        assert_eq!(IncarnationRequest::read(&store.reader()).unwrap(), None);
    }
}
