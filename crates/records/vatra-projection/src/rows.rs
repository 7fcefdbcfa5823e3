//! Meta rows that are updated by commits or at startup.

use vatra_protocol::erasure::{DeletionProgress, ErasureLedger};
use vatra_protocol::{Hlc, Incarnation, WallMs, codec};
use vatra_store::{MetaKey, Reader};

use crate::Result;

/// Meta key of the [`StateRow`].
pub const STATE: MetaKey = MetaKey::new("state");

/// Store-wide state that is updated by every projected commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct StateRow {
    /// The digest of all views.
    pub digest: [u8; 32],
    /// The highest HLC timestamp issued or observed.
    pub hlc: Hlc,
    /// The number of visible alerts.
    pub alerts: u64,
    /// The number of visible contacts.
    pub contacts: u64,
}

/// The store's current incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct IncarnationRow {
    /// The incarnation number.
    pub number: Incarnation,
    /// The time at which the incarnation was opened.
    pub opened: WallMs,
    /// The number of node starts in this incarnation, including the current one.
    pub boot: u64,
}

/// Reads the state as of the last commit. Returns the default for a new store.
pub fn stored_state(reader: &Reader) -> Result<StateRow> {
    let bytes = reader.meta(STATE)?;
    Ok(bytes
        .map(|bytes| codec::decode(&bytes, "the store state"))
        .transpose()?
        .unwrap_or_default())
}

/// Reads the incarnation in which the store was last written, or `None` for a new store.
pub fn current_incarnation(reader: &Reader) -> Result<Option<IncarnationRow>> {
    let bytes = reader.meta(MetaKey::INCARNATION)?;
    Ok(bytes
        .map(|bytes| codec::decode(&bytes, "the store incarnation"))
        .transpose()?)
}

/// Meta key of the set of changes that members have erased and pruned.
pub const ERASURE_LEDGER: MetaKey = MetaKey::new("forgotten");

/// Reads the set of changes that members have erased and pruned.
pub fn stored_erasure_ledger(reader: &Reader) -> Result<ErasureLedger> {
    Ok(ErasureLedger::decode(
        &reader.meta(ERASURE_LEDGER)?.unwrap_or_default(),
    )?)
}

/// Meta key of the [`DeletionProgress`].
pub const DELETION_PROGRESS: MetaKey = MetaKey::new("deletion progress");

/// Reads the progress of deletions and restorations.
pub fn stored_deletion_progress(reader: &Reader) -> Result<DeletionProgress> {
    Ok(DeletionProgress::decode(
        &reader.meta(DELETION_PROGRESS)?.unwrap_or_default(),
    )?)
}

/// Reads the number of changes dropped since the last compaction, or `u64::MAX` if any of them was erased.
pub fn garbage(reader: &Reader) -> Result<u64> {
    Ok(reader
        .meta(MetaKey::GARBAGE)?
        .map_or(Ok(0), |row| codec::decode(&row, "the garbage count"))?)
}

/// Meta key of the schema fingerprint under which the store's rows were derived.
pub const SCHEMA: MetaKey = MetaKey::new("schema");
