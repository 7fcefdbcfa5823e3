//! Small rows that every commit or start renews.

use vatra_model::erasure::ErasureLedger;
use vatra_model::{Hlc, Incarnation, WallMs, codec};
use vatra_store::{MetaKey, Reader};

use crate::Result;

/// What changes with every commit: digest, stamp, counts.
pub const STATE: MetaKey = MetaKey::new("state");

/// What every commit renews.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct StateRow {
    /// Digest over all views.
    pub digest: [u8; 32],
    /// The highest stamp given or seen.
    pub hlc: Hlc,
    /// Alerts shown.
    pub alerts: u64,
    /// Contacts shown.
    pub contacts: u64,
}

/// Which incarnation of the store this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct IncarnationRow {
    /// Its number.
    pub number: Incarnation,
    /// When it began.
    pub opened: WallMs,
    /// Starts of the node in it, this one included.
    pub boot: u64,
}

/// What the last commit left of digest, stamp and counts.
pub fn stored_state(reader: &Reader) -> Result<StateRow> {
    let bytes = reader.meta(STATE)?;
    Ok(bytes.map(|bytes| codec::decode(&bytes, "the store state")).transpose()?.unwrap_or_default())
}

/// The incarnation that a store was last written in; none if it is new.
pub fn current_incarnation(reader: &Reader) -> Result<Option<IncarnationRow>> {
    let bytes = reader.meta(MetaKey::INCARNATION)?;
    Ok(bytes.map(|bytes| codec::decode(&bytes, "the store incarnation")).transpose()?)
}

/// What members have erased and pruned.
pub const ERASURE_LEDGER: MetaKey = MetaKey::new("forgotten");

/// Reads that.
pub fn stored_erasure_ledger(reader: &Reader) -> Result<ErasureLedger> {
    Ok(ErasureLedger::decode(&reader.meta(ERASURE_LEDGER)?.unwrap_or_default())?)
}

/// How many changes were dropped since the store was compacted; `u64::MAX` once one was erased.
pub fn garbage(reader: &Reader) -> Result<u64> {
    Ok(reader.meta(MetaKey::GARBAGE)?.map_or(Ok(0), |row| codec::decode(&row, "the garbage count"))?)
}
