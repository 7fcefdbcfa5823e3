//! The ranges of a log that a store has, which a revocation, a key rotation or a member's removal then keeps
//! (docs/design/trust.md).

use std::collections::{BTreeMap, BTreeSet};

use vatra_projection::strays;
use vatra_protocol::charter::{LogEnd, PinnedEntry, PinnedRange};
use vatra_protocol::erasure::Pruned;
use vatra_protocol::{EntryHash, Head, LogId, Seq};
use vatra_replica::{AheadRow, branches};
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
    let rows = stored_rows(reader, log, head.height)?;
    let fork_seq = strays::forks(reader)?.get(&log).map(|fork| fork.seq);
    Ok(ranges_of(log, head, rows, fork_seq, pruned))
}

/// Returns the stored entries of `log` on all branches, from the sequence number `from` or from the first stray.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn stored_rows(reader: &Reader, log: LogId, from: u64) -> Result<Vec<AheadRow>, CoreError> {
    // A fork may have been found since the caller chose `from`.
    let strays = strays::listed(reader, log)?;
    let from = strays.iter().map(|row| row.seq).fold(from, u64::min);

    let mut rows = rows_from(reader, log, from, u64::MAX, &mut BTreeSet::new())?;
    rows.extend(strays);
    Ok(rows)
}

/// Returns the pins that keep only the branch which leads to the entry `last`, as far down as `rows` shows its chain.
pub fn branch_to(last: PinnedEntry, rows: &[AheadRow], fork_seq: u64) -> Vec<PinnedEntry> {
    let ambiguous = numbers_to_pin(rows, Some(fork_seq));
    let prevs = BTreeMap::from_iter(rows.iter().map(|row| ((row.seq, row.hash), row.prev)));

    let mut pins = Vec::new();
    let mut hash = last.hash;
    for seq in (0..=last.seq.0).rev() {
        let Some(prev) = prevs.get(&(seq, hash)) else {
            break;
        };

        if ambiguous.contains(&seq) {
            pins.push(PinnedEntry {
                seq: Seq(seq),
                hash,
            });
        }
        hash = *prev;
    }

    pins
}

/// Returns the ranges that consist of the entries up to `head` and the `later` ones.
///
/// All entries are pinned at the end of each range, at the fork point, and wherever they are
/// [ambiguous](branches::ambiguous).
pub fn ranges_of(
    log: LogId,
    head: Head,
    mut later: Vec<AheadRow>,
    fork_seq: Option<u64>,
    pruned: &Pruned,
) -> LogEnd {
    later.sort_by_key(|row| row.seq);

    let mut ranges = Vec::new();
    if let Some(last) = head.height.checked_sub(1) {
        ranges.push(PinnedRange {
            first: Seq(0),
            last: Seq(last),
            hash: head.head,
        });
    }

    let mut next = head.height;
    for &AheadRow { seq, hash, .. } in &later {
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

    // A head that has skipped pruned entries does not have the hash of the last one.
    if let Some(seq) = head.height.checked_sub(1)
        && !pruned.has_entry(log, seq)
        && later.first().is_some_and(|row| row.seq == head.height)
    {
        later.push(AheadRow {
            seq,
            hash: head.head,
            prev: EntryHash::ZERO,
        });
    }

    let end = LogEnd::from_iter(ranges);
    let ambiguous = numbers_to_pin(&later, fork_seq);
    let pinned = later.iter().filter(|row| ambiguous.contains(&row.seq));
    end.with_pins(pinned.map(|row| PinnedEntry {
        seq: Seq(row.seq),
        hash: row.hash,
    }))
}

/// Returns the ambiguous numbers of `rows`, and the fork point.
///
/// A node may store only one branch, because it has refused the other or has yet to receive it. Its cutoff must still
/// show that the fork is decided.
fn numbers_to_pin(rows: &[AheadRow], fork_seq: Option<u64>) -> BTreeSet<u64> {
    let mut numbers = branches::ambiguous(rows.iter().copied());
    numbers.extend(fork_seq);
    numbers
}
