//! Streaming bundle writer. Buffers at most one chunk of entries in memory.

use std::collections::BTreeSet;
use std::io::{self, Write};

use thiserror::Error;
use vatra_protocol::entry::SIGNED_HEADER_LEN;
use vatra_protocol::limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX};
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{EntriesFrame, LogDescriptor, Run};
use vatra_protocol::{Entry, ForkProof, LogId, Secret, codec};

use crate::manifest::{BundleId, Manifest, Trailer};
use crate::section::{
    CHARTER_SECTION_BYTES_MAX, CHUNK_BYTES_MAX, CHUNK_INFLATED_BYTES_MAX, MANIFEST_BYTES_MAX,
    OPTIONAL_BIT, OPTIONAL_SECTION_BYTES_MAX, SECTION_CHARTER, SECTION_ENTRIES,
    SECTION_FORK_PROOFS, SECTION_MANIFEST, SECTION_TRAILER, SectionWriter,
};

/// Uncompressed size in bytes at which a chunk is written out.
const CHUNK_BYTES: usize = 512 * 1024;
/// Maximum number of fork proofs per section. Each proof has two headers, two signatures and a certificate.
const PROOFS_PER_SECTION: usize = 512;
/// Upper bound on the bytes that an entry adds to a chunk besides its changes: run header, HLC timestamp, signature and
/// log descriptor.
const ENTRY_OVERHEAD_BYTES: usize = 1024;

// The largest chunk must fit the size limit even if it is incompressible.
const _: () = assert!(
    CHUNK_BYTES + ENTRY_BYTES_MAX + ENTRY_CHANGES_MAX * 36 + ENTRY_OVERHEAD_BYTES < CHUNK_BYTES_MAX
);
const _: () = assert!(CHUNK_BYTES_MAX <= CHUNK_INFLATED_BYTES_MAX);
const _: () = assert!(
    PROOFS_PER_SECTION * (ENTRY_OVERHEAD_BYTES + 2 * SIGNED_HEADER_LEN)
        < OPTIONAL_SECTION_BYTES_MAX
);

/// Failure to write a bundle. The partial output is not a valid bundle and must be discarded.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum WriteError {
    /// Writing to the underlying stream failed.
    #[error("failed to write the bundle: {0}")]
    Io(#[from] io::Error),
    /// A section exceeds its size limit.
    #[error("the {what} is {found} bytes long, but a bundle allows at most {limit}")]
    TooLong {
        what: &'static str,
        found: usize,
        limit: usize,
    },
}

/// Statistics of a completed bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteSummary {
    /// Identifier of the bundle.
    pub id: BundleId,
    /// Number of entries.
    pub entries: u64,
    /// Number of sections, excluding the trailer.
    pub sections: u64,
    /// Total size in bytes.
    pub bytes: u64,
}

/// Streaming writer for one bundle.
#[derive(Debug)]
pub struct BundleWriter<'s, W> {
    sections: SectionWriter<W>,
    secret: &'s Secret,
    packer: Packer,
    id: BundleId,
    described: BTreeSet<LogId>,
    logs: Vec<LogDescriptor>,
    pending: Vec<Entry>,
    pending_bytes: usize,
    entries: u64,
}

impl<'s, W: Write> BundleWriter<'s, W> {
    /// Starts a bundle by writing the manifest, signed with `secret`, and the encoded charter.
    ///
    /// # Errors
    /// Returns a [`WriteError`] if the manifest or charter is too large, or if writing fails.
    pub fn begin(
        out: W,
        secret: &'s Secret,
        manifest: &Manifest,
        charter: &[u8],
    ) -> Result<BundleWriter<'s, W>, WriteError> {
        let (signed, id) = manifest.sign(secret);
        check_size("manifest", &signed, MANIFEST_BYTES_MAX)?;
        check_size("charter", charter, CHARTER_SECTION_BYTES_MAX)?;

        let mut sections = SectionWriter::begin(out)?;
        sections.write(SECTION_MANIFEST, &signed)?;
        sections.write(SECTION_CHARTER, charter)?;

        Ok(BundleWriter {
            sections,
            secret,
            packer: Packer::new(),
            id,
            described: BTreeSet::new(),
            logs: Vec::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            entries: 0,
        })
    }

    /// Adds an entry. The `descriptor` of its log is written only with the first entry of that log.
    ///
    /// # Errors
    /// Returns [`WriteError::Io`] if writing a full chunk fails.
    pub fn add(&mut self, entry: Entry, descriptor: &LogDescriptor) -> Result<(), WriteError> {
        if self.described.insert(entry.header.log) {
            self.pending_bytes += descriptor.certificate.len();
            self.logs.push(descriptor.clone());
        }

        self.pending_bytes += entry.header.changes_len as usize + entry.changes.len() * 36 + 128;
        self.pending.push(entry);
        self.entries += 1;

        if self.pending_bytes >= CHUNK_BYTES {
            self.flush_chunk()
        } else {
            Ok(())
        }
    }

    /// Adds fork proofs. Prefer to add them before the entries of the forked logs.
    ///
    /// # Errors
    /// Returns a [`WriteError`] if a section is too large or writing fails.
    pub fn add_fork_proofs(&mut self, proofs: &[ForkProof]) -> Result<(), WriteError> {
        for batch in proofs.chunks(PROOFS_PER_SECTION) {
            self.add_optional(SECTION_FORK_PROOFS, &codec::encode(&batch.to_vec()))?;
        }
        Ok(())
    }

    /// Adds an optional section, which readers may skip.
    ///
    /// # Errors
    /// Returns a [`WriteError`] if `payload` is too large or writing fails.
    ///
    /// # Panics
    /// Panics if `kind` does not have the optional flag (`0x80`) set.
    pub fn add_optional(&mut self, kind: u8, payload: &[u8]) -> Result<(), WriteError> {
        assert!(kind & OPTIONAL_BIT != 0, "section {kind} is not optional");
        check_size("optional section", payload, OPTIONAL_SECTION_BYTES_MAX)?;
        self.flush_chunk()?;
        Ok(self.sections.write(kind, payload)?)
    }

    /// Writes the signed trailer, then flushes and returns the stream.
    ///
    /// # Errors
    /// Returns [`WriteError::Io`] if writing or flushing fails.
    pub fn finish(mut self) -> Result<(W, WriteSummary), WriteError> {
        self.flush_chunk()?;
        let id = self.id;
        let sections = self.sections.count;
        let entries = self.entries;
        let end = Trailer {
            chain: self.sections.chain,
        };
        self.sections
            .write(SECTION_TRAILER, &end.sign(self.secret))?;

        let bytes = self.sections.bytes;
        let mut out = self.sections.into_inner();
        out.flush()?;

        Ok((
            out,
            WriteSummary {
                id,
                entries,
                sections,
                bytes,
            },
        ))
    }

    fn flush_chunk(&mut self) -> Result<(), WriteError> {
        if self.pending.is_empty() {
            return Ok(());
        }

        let logs = std::mem::take(&mut self.logs);
        let frame = EntriesFrame {
            request: None,
            logs,
            runs: runs_of(&self.pending),
            newer_runs: Vec::new(),
        };

        self.pending.clear();
        self.pending_bytes = 0;
        let packed = self.packer.pack_tight(&codec::encode(&frame));
        Ok(self.sections.write(SECTION_ENTRIES, &packed)?)
    }
}

/// Groups consecutive, hash-linked entries of the same log into runs.
fn runs_of(entries: &[Entry]) -> Vec<Run> {
    let follows = |a: &Entry, b: &Entry| {
        a.header.log == b.header.log
            && a.header.seq.next() == Some(b.header.seq)
            && a.header.hash() == b.header.prev
    };
    let groups = entries
        .chunk_by(follows)
        .map(|group| Run::of(&group.iter().collect::<Vec<_>>()));
    groups
        .map(|run| run.expect("chunk_by yields non-empty groups"))
        .collect()
}

fn check_size(what: &'static str, bytes: &[u8], limit: usize) -> Result<(), WriteError> {
    if bytes.len() <= limit {
        Ok(())
    } else {
        Err(WriteError::TooLong {
            what,
            found: bytes.len(),
            limit,
        })
    }
}
