//! The hash chain over the commits that extend the stream.
//!
//! A store that is reverted to a snapshot keeps its ID, and then assigns its positions to other events. The chain tells
//! the two histories apart. It detects accidents and not forgery, so the hash is not cryptographic.

use vatra_protocol::Position;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rows::{StreamRow, joined, parse_position_key};

/// Identifies a commit together with all earlier ones. The default value stands for the empty stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CommitId {
    /// The position of the commit's last stream row.
    pub end: Position,
    /// The hash of all stream rows up to that position.
    pub hash: u64,
}

impl CommitId {
    /// Returns the ID of the commit that appends `rows` to this one.
    pub(crate) fn extended(self, rows: &[StreamRow]) -> CommitId {
        let mut id = self;
        for row in rows {
            // Every subscriber sees the hash, and erasure keeps it. So it must not depend on the content of a record.
            let source: [u8; 35] = joined(&[
                &row.log.0,
                &row.seq.0.to_be_bytes(),
                &row.change_index.to_be_bytes(),
                &[row.kind],
                &row.received.0.to_be_bytes(),
            ]);

            id.end = row.position;
            id.hash = xxh3_64_with_seed(&source, id.hash);
        }
        id
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Option<CommitId> {
        let end = parse_position_key(key)?;
        let hash = u64::from_be_bytes(value.try_into().ok()?);
        Some(CommitId { end, hash })
    }
}

/// The end of the chain, in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChainEnd {
    /// The last commit that the writer knows to be durable.
    pub(crate) completed: CommitId,
    /// The commit that the writer has started last. Snapshots show it shortly before the writer learns of its success.
    pub(crate) started: CommitId,
}
