//! Transfer of a Raft snapshot in chunks, because the site's state can exceed the maximum size of a message.

use serde::{Deserialize, Serialize};

use crate::messages::{Snapshot, SnapshotMeta, Vote};

/// Maximum size of the data in one chunk, in bytes.
const CHUNK_BYTES_MAX: usize = 256 * 1024;
/// Maximum size of a received snapshot, in bytes. The limits of the site's state keep it far below this.
const SNAPSHOT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A part of a snapshot. `vote` and `meta` identify the snapshot, and `offset` is in bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Chunk {
    vote: Vote,
    meta: SnapshotMeta,
    offset: usize,
    data: Vec<u8>,
    is_last: bool,
}

/// Splits a snapshot that the leader with `vote` sends. An encoded state is never empty, so there is a last chunk.
pub(crate) fn split(vote: Vote, snapshot: &Snapshot) -> impl Iterator<Item = Chunk> {
    let parts = snapshot.snapshot.chunks(CHUNK_BYTES_MAX);
    let count = parts.len();
    parts.enumerate().map(move |(index, data)| Chunk {
        vote,
        meta: snapshot.meta.clone(),
        offset: index * CHUNK_BYTES_MAX,
        data: data.to_vec(),
        is_last: index + 1 == count,
    })
}

/// The result of receiving a chunk.
#[derive(Debug)]
pub(crate) enum Received {
    /// More chunks must follow.
    Partial,
    /// The whole snapshot, and the vote of the leader that sent it.
    Complete(Vote, Snapshot),
    /// The chunk does not continue the current transfer. Its sender must start again.
    Rejected,
}

/// The snapshot that this node is receiving.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshot {
    /// The chunks so far, joined into one.
    received: Option<Chunk>,
}

impl IncomingSnapshot {
    /// Adds `chunk` to the current transfer. A first chunk replaces any unfinished transfer.
    pub(crate) fn receive(&mut self, chunk: Chunk) -> Received {
        let is_last = chunk.is_last;
        match &mut self.received {
            _ if chunk.offset == 0 => self.received = Some(chunk),
            Some(received) if received.is_continued_by(&chunk) => received.data.extend(chunk.data),
            _ => return Received::Rejected,
        }

        if is_last && let Some(whole) = self.received.take() {
            let snapshot = Snapshot {
                meta: whole.meta,
                snapshot: whole.data,
            };
            return Received::Complete(whole.vote, snapshot);
        }

        Received::Partial
    }
}

impl Chunk {
    fn is_continued_by(&self, next: &Chunk) -> bool {
        let is_same_snapshot = self.vote == next.vote && self.meta == next.meta;
        is_same_snapshot
            && next.offset == self.data.len()
            && next.offset + next.data.len() <= SNAPSHOT_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(term: u64, bytes: usize) -> Vec<Chunk> {
        let snapshot = Snapshot {
            meta: SnapshotMeta::default(),
            snapshot: vec![7; bytes],
        };
        split(Vote::new(term, 1), &snapshot).collect()
    }

    #[test]
    fn only_consecutive_chunks_of_one_snapshot_are_joined() {
        let bytes = 2 * CHUNK_BYTES_MAX + 1;
        let old = chunks(1, bytes);
        let new = chunks(2, bytes);
        let mut incoming = IncomingSnapshot::default();
        let mut receive = |chunk: &Chunk| incoming.receive(chunk.clone());

        assert!(matches!(receive(&old[1]), Received::Rejected));
        assert!(matches!(receive(&old[0]), Received::Partial));
        assert!(matches!(receive(&new[0]), Received::Partial));
        assert!(matches!(receive(&old[1]), Received::Rejected));
        assert!(matches!(receive(&new[2]), Received::Rejected));
        assert!(matches!(receive(&new[1]), Received::Partial));
        assert!(matches!(receive(&new[1]), Received::Rejected));
        assert!(
            matches!(receive(&new[2]), Received::Complete(_, whole) if whole.snapshot.len() == bytes)
        );
    }

    #[test]
    fn oversized_snapshot_is_rejected() {
        let mut incoming = IncomingSnapshot::default();
        let mut last = Received::Partial;
        for chunk in chunks(1, SNAPSHOT_BYTES_MAX + 1) {
            last = incoming.receive(chunk);
        }

        assert!(matches!(last, Received::Rejected));
    }
}
