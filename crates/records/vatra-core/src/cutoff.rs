//! The ranges of a log that a store has, which a revocation, a key rotation or a member's removal then keeps (ADR 0070).

use std::collections::BTreeSet;

use vatra_projection::strays;
use vatra_protocol::charter::{LogEnd, PinnedRange};
use vatra_protocol::erasure::Pruned;
use vatra_protocol::{EntryHash, Head, LogId, Seq};
use vatra_store::Reader;

use crate::CoreError;
use crate::boot::rows_from;

/// Returns the entries of `log` that are stored or pruned, on any branch. The entries up to `head` are known to exist.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn stored_ranges(
    reader: &Reader,
    log: LogId,
    head: Head,
    pruned: &Pruned,
) -> Result<LogEnd, CoreError> {
    let mut rows = rows_from(reader, log, head.height, u64::MAX, &mut BTreeSet::new())?;
    rows.extend(strays::listed(reader, log)?);

    let later = rows.iter().map(|row| (row.seq, row.hash)).collect();
    Ok(ranges_of(log, head, later, pruned))
}

/// Returns the ranges that consist of the entries up to `head` and the `later` ones, given by sequence number and hash.
///
/// If a range ends in several branches, it pins the entry that is listed first.
pub fn ranges_of(
    log: LogId,
    head: Head,
    mut later: Vec<(u64, EntryHash)>,
    pruned: &Pruned,
) -> LogEnd {
    later.sort_by_key(|(seq, _)| *seq);

    let mut ranges = Vec::new();
    if let Some(last) = head.height.checked_sub(1) {
        ranges.push(PinnedRange {
            first: Seq(0),
            last: Seq(last),
            hash: head.head,
        });
    }

    let mut next = head.height;
    for (seq, hash) in later {
        // Pruned entries stay in the range, so that they return if their checkpoint becomes void.
        let first = if pruned.next_kept(log, next) >= seq {
            next.min(seq)
        } else {
            seq
        };
        ranges.push(PinnedRange {
            first: Seq(first),
            last: Seq(seq),
            hash,
        });
        next = next.max(seq.saturating_add(1));
    }

    LogEnd::from_iter(ranges)
}
