//! Screening of a bundle whose exporter is revoked, before its entries reach the replica.
//!
//! The replica accepts any signed entry within a cutoff, and records a conflicting one as a fork. That suits a sender
//! that the charter admits. Here, the sender may be the thief of the key.

use vatra_api_types::ServiceError;
use vatra_bundle::{ChainFinder, Chains, Exclusion};
use vatra_core::metrics::reject_reason;
use vatra_projection::entry_codec::unpack_header;
use vatra_projection::strays;
use vatra_protocol::erasure::ErasureLedger;
use vatra_protocol::{CheckedEntry, EntryHash, LogId, MemberCode, Seq};
use vatra_replica::Reject;
use vatra_store::Reader;

use super::store_read_error;

/// Reason code of an entry that lacks changes which no known statement removes.
pub(super) const STRIPPED: &str = "stripped";
/// Reason code of an entry that does not chain to its cutoff.
const UNCHAINED: &str = "unchained";

/// What to do with one entry.
pub(super) enum Verdict {
    /// Submit the entry to the replica.
    Submit,
    /// Skip the entry, which this node has stored or pruned.
    Duplicate,
    /// Reject the entry with this reason code and message.
    Reject(&'static str, String),
}

/// The screen for one pass over a bundle.
pub(super) struct Screen<'a> {
    pub(super) chains: &'a Chains,
    pub(super) store: &'a Reader,
    /// The statements that were known when the pass began.
    pub(super) ledger: ErasureLedger,
}

impl Screen<'_> {
    /// Judges an entry of a log of `member`.
    pub(super) fn judge(
        &self,
        member: MemberCode,
        entry: &CheckedEntry,
    ) -> Result<Verdict, ServiceError> {
        let log = entry.header().log;
        let seq = entry.header().seq;
        let removals = self.ledger.for_member(member);

        match self.chains.exclusion(entry) {
            Some(Exclusion::OutsideCutoff) => {
                let reject = Reject::NotEntitled { log, seq: seq.0 };
                Ok(Verdict::Reject(reject_reason(&reject), reject.to_string()))
            }
            Some(Exclusion::Unchained) => {
                let is_pruned = removals.pruned.has_entry(log, seq.0);
                if is_pruned || stored_prev(self.store, log, seq, entry.hash())?.is_some() {
                    return Ok(Verdict::Duplicate);
                }

                let message = format!(
                    "entry {seq} of log {log} does not chain to the cutoff of its revoked key, so it is forged or a \
                     later entry is missing; obtain the later entries of that log, then import this bundle again"
                );
                Ok(Verdict::Reject(UNCHAINED, message))
            }
            None if !removals.permits_omissions(entry) && self.ledger.has_newer(member) => {
                let reject = Reject::erased_by_newer(member, log, seq.0);
                Ok(Verdict::Reject(reject_reason(&reject), reject.to_string()))
            }
            // The replica would reject the entry too, but would also ask the operator to confirm the deletion.
            None if !removals.permits_omissions(entry) => {
                let message = format!(
                    "entry {seq} of log {log} lacks changes that no valid statement removes; obtain it from a peer or \
                     another bundle"
                );
                Ok(Verdict::Reject(STRIPPED, message))
            }
            None => Ok(Verdict::Submit),
        }
    }
}

/// Follows the chains from the cutoffs, through the entries of the bundle and those in `store`.
pub(super) fn find_chains(finder: ChainFinder, store: &Reader) -> Result<Chains, ServiceError> {
    finder.finish(|log, seq, hash| stored_prev(store, log, seq, hash))
}

/// Returns the `prev` field of the stored entry or stray with this hash, or `None` if it is missing or corrupt.
fn stored_prev(
    store: &Reader,
    log: LogId,
    seq: Seq,
    hash: EntryHash,
) -> Result<Option<EntryHash>, ServiceError> {
    let bytes = strays::stray_bytes(store, log, seq, hash)
        .map_err(|error| store_read_error(&error.into()))?;

    match bytes.as_deref().map(unpack_header) {
        Some(Ok((header, found))) if found == hash => Ok(Some(header.prev)),
        _ => Ok(None),
    }
}
