//! Accounting of the stored bytes of each log, for the storage quota (docs/design/storage.md).
//!
//! One index row holds the bytes of 256 consecutive sequence numbers of a log, including its strays. The rows are
//! updated in the commit that writes, rewrites or deletes the entries. Startup therefore reads one row per 256 entries,
//! and the part of a log before any end is found by reading at most 256 entries.

use std::collections::BTreeMap;

use vatra_protocol::charter::charged_bytes;
use vatra_protocol::entry::SIGNED_HEADER_LEN;
use vatra_protocol::fork::stray_log;
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::{LogId, Seq, pack};
use vatra_store::{Commit, PAGE_ROWS_MAX, PageLimits, ReadError, Snapshot};

use crate::Result;
use crate::entry_codec::unpack_header;
use crate::origins::Origins;

/// Key prefix of the rows in the index. The log ID and the first sequence number (big-endian) follow.
const PREFIX: &[u8] = b"usage/";
/// Number of sequence numbers that one row covers.
const BUCKET_ENTRIES: u64 = 256;

/// A log and the first sequence number that a row covers.
type Bucket = (LogId, u64);

/// Returns the stored bytes of each log, without the entries beyond the end that the charter sets.
///
/// # Errors
/// Fails if the store cannot be read. A corrupt row is recounted from its entries.
pub fn load(snapshot: &Snapshot, origins: &Origins) -> Result<BTreeMap<LogId, u64>> {
    let mut usage = BTreeMap::new();
    let mut after = None::<Vec<u8>>;
    loop {
        let page = snapshot.index_with_prefix(PREFIX, after.as_deref(), PAGE_ROWS_MAX)?;
        let rows = page
            .rows
            .iter()
            .map(|(key, value)| (key, parse_value(value)));
        let corrupt = page
            .corrupt
            .iter()
            .map(|corruption| (&corruption.key, None));
        for (key, bytes) in rows.chain(corrupt) {
            let Some((log, first)) = parse_key(key) else {
                continue;
            };

            let next = first.saturating_add(BUCKET_ENTRIES);
            let end = end_of(origins, &log);
            *usage.entry(log).or_default() += match bytes {
                _ if end <= first => 0,
                Some(bytes) if next <= end => bytes,
                // The row is corrupt, or the log ends within its range.
                _ => count(snapshot, log, first, next.min(end))?,
            };
        }

        match page.last {
            Some(last) if page.has_more => after = Some(last),
            _ => return Ok(usage),
        }
    }
}

/// Adds the usage rows for the entries that `commit` writes and deletes. Returns the change in each log's valid bytes.
pub(crate) fn account(
    snapshot: &Snapshot,
    origins: &Origins,
    commit: &mut Commit,
) -> Result<BTreeMap<LogId, i64>> {
    let written = commit
        .entries
        .iter()
        .map(|row| ((row.log, row.seq), measure(&row.bytes)));
    let deleted = commit.deleted.entries.iter().map(|key| (*key, None));
    let mut buckets = BTreeMap::<Bucket, i64>::new();
    let mut valid = BTreeMap::new();

    // A commit can write and delete the same entry. The map keeps only the last state, so that it is counted once.
    for ((stored, seq), new) in written.chain(deleted).collect::<BTreeMap<_, _>>() {
        let old = match snapshot.entry(stored, seq) {
            Ok(bytes) => bytes.as_deref().and_then(measure),
            // The entry is being repaired, and was counted when it was first stored.
            Err(ReadError::Corrupt(_)) => continue,
            Err(error) => return Err(error.into()),
        };
        let Some((log, _)) = new.or(old) else {
            continue;
        };

        let bytes = |entry: Option<(LogId, u64)>| entry.map_or(0, |(_, bytes)| bytes.cast_signed());
        let change = bytes(new) - bytes(old);
        *buckets
            .entry((log, seq.0 - seq.0 % BUCKET_ENTRIES))
            .or_default() += change;

        if seq.0 < end_of(origins, &log) {
            *valid.entry(log).or_default() += change;
        }
    }

    for ((log, first), change) in buckets.into_iter().filter(|(_, change)| *change != 0) {
        let key = [PREFIX, &log.0, &first.to_be_bytes()].concat();
        let before = match snapshot.index(&key) {
            Ok(value) => value.as_deref().and_then(parse_value).unwrap_or(0),
            Err(ReadError::Corrupt(_)) => {
                count(snapshot, log, first, first.saturating_add(BUCKET_ENTRIES))?
            }
            Err(error) => return Err(error.into()),
        };
        let after = before.saturating_add_signed(change);
        commit
            .index
            .push((key, (after > 0).then(|| after.to_be_bytes().to_vec())));
    }

    Ok(valid)
}

fn end_of(origins: &Origins, log: &LogId) -> u64 {
    origins.end_of(log).map_or(u64::MAX, |end| end.height())
}

/// Returns the log of a stored entry and the bytes charged for it, without decompressing it.
fn measure(bytes: &[u8]) -> Option<(LogId, u64)> {
    let (header, _) = unpack_header(bytes).ok()?;
    let len = pack::unpacked_len(bytes.get(SIGNED_HEADER_LEN..)?)?;
    Some((header.log, charged_bytes(header.change_count.into(), len)))
}

/// Sums the readable entries and strays of `log` in the non-empty range `from..to`.
fn count(snapshot: &Snapshot, log: LogId, mut from: u64, to: u64) -> Result<u64> {
    let charged = |bytes: &[u8]| measure(bytes).map_or(0, |(_, bytes)| bytes);
    let mut total = 0;
    let strays = snapshot
        .strays(log, PageLimits::rows(STORED_STRAYS_MAX))?
        .rows;
    let in_range = strays
        .iter()
        .filter(|stray| (from..to).contains(&stray.seq.0));
    for stray in in_range {
        match snapshot.entry(stray_log(log, stray.hash), stray.seq) {
            Ok(bytes) => total += bytes.as_deref().map_or(0, charged),
            Err(ReadError::Corrupt(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }

    loop {
        let page =
            snapshot.entries(log, Seq(from), Seq(to - 1), PageLimits::rows(PAGE_ROWS_MAX))?;
        total += page.rows.iter().map(|row| charged(&row.bytes)).sum::<u64>();
        match page.last {
            Some(last) if page.has_more && last.0 + 1 < to => from = last.0 + 1,
            _ => return Ok(total),
        }
    }
}

fn parse_key(key: &[u8]) -> Option<Bucket> {
    let (log, first) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
    Some((LogId(*log), parse_value(first)?))
}

fn parse_value(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}
