//! Withdrawals: what the consumers of feeds and streams need in order to drop an erased record (ADR 0103).

use vatra_protocol::audience::Audience;
use vatra_protocol::control::{EncodeResult, KEY_TYPE, Writer};
use vatra_protocol::ids::RecordId;

use super::keys::{KEY_RECORD, KEY_RESIDUE, TYPE_WITHDRAWAL};

/// Accompanies an erasure, so that a node that never stores the record can still withdraw it from its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    /// The erased record.
    pub record: RecordId,
    /// The record's filterable fields and some of the salted UUIDs of its exported elements, as the projection encodes them.
    pub residue: Vec<u8>,
    /// Audience of the record. Not encoded: see [`Change::with_audience`](super::Change::with_audience).
    pub audience: Option<Audience>,
}

impl Withdrawal {
    pub(super) fn encode(&self, e: &mut Writer<'_>) -> EncodeResult {
        e.map(3)?.u64(KEY_TYPE)?.u64(TYPE_WITHDRAWAL)?;
        e.u64(KEY_RECORD)?.bytes(&self.record.0)?;
        e.u64(KEY_RESIDUE)?.bytes(&self.residue)?;
        Ok(())
    }
}
