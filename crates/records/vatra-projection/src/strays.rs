//! Storage of forked (equivocating) logs: fork proofs, strays and headers.
//!
//! Entries stored before a fork was known stay under their log ID. Later entries are stored under a storage ID of their
//! own ([`stray_log`]), so that several can have the same sequence number. A small row for each stray lists it under
//! its log.

use std::collections::BTreeMap;

use vatra_protocol::entry::{HEADER_LEN, SIGNED_HEADER_LEN};
use vatra_protocol::fork::{ForkProof, SignedHeader, stray_log};
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::{EntryHash, LogId, Seq, codec};
use vatra_replica::branches::LocalPinsByLog;
use vatra_replica::{AheadRow, CheckedFork};
use vatra_store::{MetaKey, PAGE_ROWS_MAX, PageLimits, ReadError, Reader, Snapshot, StrayRow};

use crate::Result;
use crate::entry_codec::unpack_header;
use crate::error::Context;

/// Key prefix of fork proofs in the index. The log ID follows.
const FORK_PREFIX: &[u8] = b"fork/";
/// Maximum number of bytes that a scan reads per page.
const PAGE_BYTES: usize = 16 << 20;

/// Meta key of the local pins of all logs.
pub(crate) const LOCAL_PINS: MetaKey = MetaKey::new("local pins");

/// Reads the local pins. An unreadable row counts as empty, because the replica derives the pins from the strays again.
pub fn local_pins(snapshot: &Snapshot) -> LocalPinsByLog {
    let row = snapshot.meta(LOCAL_PINS).ok().flatten();
    row.and_then(|row| codec::decode(&row, "the local pins").ok())
        .unwrap_or_default()
}

/// Returns the index row that stores the proof of `fork`.
pub fn fork_row(fork: &CheckedFork) -> (Vec<u8>, Option<Vec<u8>>) {
    (
        [FORK_PREFIX, &fork.log.0].concat(),
        Some(codec::encode(&fork.proof)),
    )
}

/// Returns the row that lists a stray. The entry itself is stored under [`stray_log`].
pub fn stray_row(log: LogId, seq: Seq, hash: EntryHash, prev: EntryHash) -> StrayRow {
    StrayRow {
        log,
        seq,
        hash,
        bytes: prev.0.to_vec(),
    }
}

/// Reads all stored forks, by log. Signatures are not verified: the caller must do so before trusting a proof.
pub fn forks(reader: &Reader) -> Result<BTreeMap<LogId, CheckedFork>> {
    let mut forks = BTreeMap::new();
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = reader.index_with_prefix(FORK_PREFIX, after.as_deref(), PAGE_ROWS_MAX)?;
        for corruption in &page.corrupt {
            tracing::error!(%corruption, "corrupt fork proof; it will be fetched again from peers");
        }

        for (key, value) in &page.rows {
            let log = key
                .strip_prefix(FORK_PREFIX)
                .and_then(LogId::from_slice)
                .context("invalid key of a fork proof")?;
            let proof: ForkProof = codec::decode(value, "a fork proof")?;
            let place = proof
                .fork_point(log)
                .context("stored fork proof is invalid")?;
            forks.insert(
                log,
                CheckedFork {
                    log,
                    seq: place,
                    proof,
                },
            );
        }

        match page.last {
            Some(last) if page.has_more => after = Some(last),
            _ => return Ok(forks),
        }
    }
}

/// Returns the readable strays of `log` that are stored under their own storage IDs.
pub fn listed(reader: &Reader, log: LogId) -> Result<Vec<AheadRow>> {
    let page = reader.strays(
        log,
        PageLimits {
            rows_max: STORED_STRAYS_MAX,
            bytes_max: PAGE_BYTES,
        },
    )?;
    for corruption in &page.corrupt {
        tracing::error!(%corruption, "corrupt stray row; the stray will be fetched again from peers");
    }

    let row = |row: StrayRow| {
        let prev = EntryHash::from_slice(&row.bytes)?;
        Some(AheadRow {
            seq: row.seq.0,
            hash: row.hash,
            prev,
        })
    };

    // Treat an unreadable stray as missing, so that it is fetched again from peers.
    let is_readable = |row: &AheadRow| {
        matches!(
            reader.entry(stray_log(log, row.hash), Seq(row.seq)),
            Ok(Some(_))
        )
    };

    Ok(page
        .rows
        .into_iter()
        .filter_map(row)
        .filter(is_readable)
        .collect())
}

/// Reads the packed bytes of a stray from its log or from its own storage ID. Returns `None` if it is missing or
/// corrupt.
pub fn stray_bytes(
    reader: &Reader,
    log: LogId,
    seq: Seq,
    hash: EntryHash,
) -> Result<Option<Vec<u8>>, ReadError> {
    let has_hash = |bytes: &Vec<u8>| unpack_header(bytes).is_ok_and(|(_, found)| found == hash);
    let read = |name: LogId| match reader.entry(name, seq) {
        Err(ReadError::Corrupt(_)) => Ok(None),
        read => read,
    };
    match read(log)?.filter(has_hash) {
        Some(bytes) => Ok(Some(bytes)),
        None => read(stray_log(log, hash)),
    }
}

/// Extracts the signed header from a stored entry.
pub fn signed_header(bytes: &[u8]) -> Option<SignedHeader> {
    let header = *bytes.first_chunk::<HEADER_LEN>()?;
    let signature = bytes.get(HEADER_LEN..SIGNED_HEADER_LEN)?.try_into().ok()?;
    Some(SignedHeader { header, signature })
}

/// Returns up to `count_max` signed headers of `log`, starting at sequence number `from`. Gaps and corrupt entries are
/// skipped.
pub fn headers(
    reader: &Reader,
    log: LogId,
    from: u64,
    count_max: usize,
) -> Result<Vec<SignedHeader>> {
    let mut headers = Vec::new();
    let mut next = Seq(from);
    while headers.len() < count_max {
        let rows_max = (count_max - headers.len()).min(PAGE_ROWS_MAX);
        let page = reader.entries(
            log,
            next,
            Seq(u64::MAX),
            PageLimits {
                rows_max,
                bytes_max: PAGE_BYTES,
            },
        )?;
        headers.extend(page.rows.iter().filter_map(|row| signed_header(&row.bytes)));

        match page.last.and_then(Seq::next) {
            Some(after) if page.has_more => next = after,
            _ => break,
        }
    }

    Ok(headers)
}

/// Returns whether `name` is the storage ID of the stray with `hash` in `log`.
pub fn is_storage_id_of(name: LogId, log: LogId, hash: EntryHash) -> bool {
    stray_log(log, hash) == name
}

/// Returns the hash of the last trunk entry of a log that forks at `fork_seq`, or `None` if there is no such readable
/// entry.
pub fn trunk_hash(snapshot: &Snapshot, log: LogId, fork_seq: u64) -> Option<EntryHash> {
    let last = Seq(fork_seq.checked_sub(1)?);
    let bytes = snapshot.entry(log, last).ok().flatten()?;
    unpack_header(&bytes).ok().map(|(_, hash)| hash)
}
