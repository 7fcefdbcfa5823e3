//! Selection of the entries that a bundle yields if its exporter is revoked.
//!
//! A signature by a revoked key proves nothing, because a thief may have made it. Only the hashes in the key's cutoff
//! do, so an entry counts if the `prev` fields lead to it from one of them. A bundle may list entries in any order,
//! which is why their headers are collected first and the chains are followed afterwards.

use std::collections::{BTreeMap, BTreeSet};

use vatra_protocol::charter::{Charter, LogEnd};
use vatra_protocol::{CheckedEntry, EntryHash, LogId, Seq};

use crate::error::ReadError;
use crate::reader::Chunk;

/// Collects a bundle's entries of the logs that a cutoff applies to. Each takes 80 bytes of memory.
#[derive(Debug)]
pub struct ChainFinder {
    logs: BTreeMap<LogId, EndedLog>,
    entries: u64,
    entries_max: u64,
    outside_cutoff: u64,
}

/// The entries of a bundle that chain to a cutoff.
#[derive(Debug)]
pub struct Chains {
    logs: BTreeMap<LogId, EndedLog>,
    excluded: u64,
}

/// The reason why a bundle of a revoked exporter does not yield an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// The cutoff of the entry's log does not keep it.
    OutsideCutoff,
    /// No chain of hashes leads from the cutoff to the entry. It is forged, or a later entry is missing.
    Unchained,
}

#[derive(Debug)]
struct EndedLog {
    end: LogEnd,
    /// The bundle's entries within `end`. They are sorted by position before the chains are followed.
    links: Vec<Link>,
}

#[derive(Debug)]
struct Link {
    position: (Seq, EntryHash),
    prev: EntryHash,
    is_chained: bool,
}

impl ChainFinder {
    /// Creates a finder that collects at most `entries_max` entries.
    #[must_use]
    pub fn new(entries_max: u64) -> ChainFinder {
        ChainFinder {
            logs: BTreeMap::new(),
            entries: 0,
            entries_max,
            outside_cutoff: 0,
        }
    }

    /// Collects the entries of the next chunk. Call this for every chunk, with the charter of the reader.
    ///
    /// # Errors
    /// Returns [`ReadError::TooManyRevokedEntries`] if the limit is exceeded.
    pub fn add(&mut self, charter: &Charter, chunk: &Chunk) -> Result<(), ReadError> {
        for log in &chunk.logs {
            if let Some(end) = log.end(charter) {
                let links = Vec::new();
                self.logs.insert(log.id, EndedLog { end, links });
            }
        }

        for entry in &chunk.entries {
            let header = entry.header();
            let Some(log) = self.logs.get_mut(&header.log) else {
                continue;
            };

            if !log.end.covers(header.seq, entry.hash()) {
                self.outside_cutoff += 1;
                continue;
            }

            if self.entries == self.entries_max {
                let limit = self.entries_max;
                return Err(ReadError::TooManyRevokedEntries { limit });
            }

            self.entries += 1;
            log.links.push(Link {
                position: (header.seq, entry.hash()),
                prev: header.prev,
                is_chained: false,
            });
        }

        Ok(())
    }

    /// Follows the hash chains down from the cutoffs.
    ///
    /// Where the bundle lacks an entry of a chain, `stored_prev` is asked for it. It must return the `prev` field of
    /// the entry with exactly this log, sequence number and hash, if the caller has that entry.
    ///
    /// # Errors
    /// Returns the first error of `stored_prev`.
    pub fn finish<E>(
        mut self,
        mut stored_prev: impl FnMut(LogId, Seq, EntryHash) -> Result<Option<EntryHash>, E>,
    ) -> Result<Chains, E> {
        let mut excluded = self.outside_cutoff;
        for (id, log) in &mut self.logs {
            log.links.sort_unstable_by_key(|link| link.position);
            log.mark_chains(|seq, hash| stored_prev(*id, seq, hash))?;

            let collected = log.links.len();
            log.links.retain(|link| link.is_chained);
            excluded += (collected - log.links.len()) as u64;
        }

        Ok(Chains {
            logs: self.logs,
            excluded,
        })
    }
}

impl Chains {
    /// Returns why the bundle does not yield `entry`, or `None` if it does.
    #[must_use]
    pub fn exclusion(&self, entry: &CheckedEntry) -> Option<Exclusion> {
        // Without a cutoff, the key is still valid and its signature suffices.
        let log = self.logs.get(&entry.header().log)?;

        let seq = entry.header().seq;
        if !log.end.covers(seq, entry.hash()) {
            return Some(Exclusion::OutsideCutoff);
        }

        let position = (seq, entry.hash());
        match log
            .links
            .binary_search_by_key(&position, |link| link.position)
        {
            Ok(_) => None,
            Err(_) => Some(Exclusion::Unchained),
        }
    }

    /// Returns the number of entries that the bundle does not yield.
    #[must_use]
    pub fn excluded_count(&self) -> u64 {
        self.excluded
    }
}

impl EndedLog {
    /// Marks the links that are pinned, or that chain to a pinned entry. No chain crosses a gap or a pinned number.
    fn mark_chains<E>(
        &mut self,
        mut stored_prev: impl FnMut(Seq, EntryHash) -> Result<Option<EntryHash>, E>,
    ) -> Result<(), E> {
        for pins in self.end.pins().chunk_by(|a, b| a.seq == b.seq) {
            let top = pins[0].seq;
            let mut expected = BTreeSet::from_iter(pins.iter().map(|pin| pin.hash));

            // The chain is of no interest below the bundle's first entry.
            let lowest = self
                .links
                .first()
                .map_or(u64::MAX, |link| link.position.0.0);
            for seq in (lowest..=top.0).rev().map(Seq) {
                let is_open = seq == top || (self.end.contains(seq) && !self.end.is_pinned(seq));
                if expected.is_empty() || !is_open {
                    break;
                }

                for hash in std::mem::take(&mut expected) {
                    match mark(&mut self.links, (seq, hash)) {
                        Some(prev) => drop(expected.insert(prev)),
                        None => expected.extend(stored_prev(seq, hash)?),
                    }
                }
            }
        }

        Ok(())
    }
}

/// Marks every copy of the entry at `position` in the sorted `links`, and returns its `prev` field if there is one.
fn mark(links: &mut [Link], position: (Seq, EntryHash)) -> Option<EntryHash> {
    let from = links.partition_point(|link| link.position < position);
    let to = links.partition_point(|link| link.position <= position);

    let copies = &mut links[from..to];
    for link in copies.iter_mut() {
        link.is_chained = true;
    }

    copies.first().map(|link| link.prev)
}
