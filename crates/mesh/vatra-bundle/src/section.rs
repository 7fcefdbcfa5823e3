//! Hash-chained framing. Each section consists of a kind, a length, a payload and a hash over the stream so far.
//!
//! The hashes locate corruption before a payload is parsed. They do not prevent forgery by themselves: the signed
//! trailer does that by covering the last hash.

use std::io::{self, ErrorKind, Read, Write};

use vatra_protocol::Sha256;
use vatra_protocol::charter::CHARTER_BYTES_MAX;
use vatra_protocol::keys::LABEL_BUNDLE;
use vatra_protocol::limits::{FRAME_BYTES_MAX, FRAME_INFLATED_BYTES_MAX};

use crate::error::ReadError;

/// Magic number at the start of a bundle. It includes bytes that a text-mode transfer would alter.
pub const BUNDLE_MAGIC: [u8; 8] = *b"\x89VTB\r\n\x1a\n";
/// Format version that this crate reads and writes.
pub const FORMAT_VERSION: u8 = 3;

/// Kind of the first section, the signed manifest.
pub(crate) const SECTION_MANIFEST: u8 = 1;
/// Kind of the second section, the charter.
pub(crate) const SECTION_CHARTER: u8 = 2;
/// Kind of a section that contains a compressed chunk of entries.
pub(crate) const SECTION_ENTRIES: u8 = 3;
/// Kind of the last section, the signed trailer.
pub(crate) const SECTION_TRAILER: u8 = 4;
/// Flag that marks a section kind as optional. A reader may skip optional kinds that it does not know.
pub(crate) const OPTIONAL_BIT: u8 = 0x80;
/// Kind of the optional section that contains fork proofs.
pub const SECTION_FORK_PROOFS: u8 = OPTIONAL_BIT | 1;

/// Maximum number of logs that one bundle describes. An exporter leaves further logs to the next bundle.
pub const BUNDLE_LOGS_MAX: usize = 2 * crate::RECEIPT_LOGS_MAX;
/// Maximum size of a signed manifest in bytes. Large enough for the maximum number of log ranges.
pub const MANIFEST_BYTES_MAX: usize = 512 * 1024;
/// Maximum size of the charter section in bytes.
pub const CHARTER_SECTION_BYTES_MAX: usize = CHARTER_BYTES_MAX;
/// Maximum compressed size of a chunk of entries in bytes.
pub const CHUNK_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Maximum decompressed size of a chunk of entries in bytes.
pub const CHUNK_INFLATED_BYTES_MAX: usize = FRAME_INFLATED_BYTES_MAX;
/// Maximum size of an optional section in bytes.
pub const OPTIONAL_SECTION_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the trailer in bytes.
const TRAILER_BYTES_MAX: usize = 512;

/// Running SHA-256 hash over a prefix of the sections.
type Chain = [u8; 32];

/// Returns the initial value of the hash chain.
fn initial_hash() -> Chain {
    let mut hash = Sha256::new();
    hash.update(LABEL_BUNDLE.as_bytes());
    hash.update(BUNDLE_MAGIC);
    hash.update([FORMAT_VERSION]);
    hash.finalize()
}

fn next_hash(chain: &Chain, head: &[u8; 5], payload: &[u8]) -> Chain {
    let mut hash = Sha256::new();
    hash.update(chain);
    hash.update(head);
    hash.update(payload);
    hash.finalize()
}

/// Returns the maximum payload size for a section kind, or `None` for an unknown mandatory kind.
fn bytes_max(kind: u8) -> Option<usize> {
    match kind {
        SECTION_MANIFEST => Some(MANIFEST_BYTES_MAX),
        SECTION_CHARTER => Some(CHARTER_SECTION_BYTES_MAX),
        SECTION_ENTRIES => Some(CHUNK_BYTES_MAX),
        SECTION_TRAILER => Some(TRAILER_BYTES_MAX),
        _ if kind & OPTIONAL_BIT != 0 => Some(OPTIONAL_SECTION_BYTES_MAX),
        _ => None,
    }
}

/// Writer that frames sections and maintains the hash chain.
#[derive(Debug)]
pub(crate) struct SectionWriter<W> {
    out: W,
    pub(crate) chain: Chain,
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl<W: Write> SectionWriter<W> {
    pub(crate) fn begin(mut out: W) -> io::Result<SectionWriter<W>> {
        out.write_all(&BUNDLE_MAGIC)?;
        out.write_all(&[FORMAT_VERSION])?;
        Ok(SectionWriter {
            out,
            chain: initial_hash(),
            count: 0,
            bytes: BUNDLE_MAGIC.len() as u64 + 1,
        })
    }

    /// Writes a section. Panics if `payload` exceeds the size limit for `kind`.
    pub(crate) fn write(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        assert!(
            bytes_max(kind).is_some_and(|max| payload.len() <= max),
            "section {kind} exceeds its size limit"
        );

        let len = u32::try_from(payload.len()).expect("section size limits are below 4 GiB");
        let mut head = [kind, 0, 0, 0, 0];
        head[1..].copy_from_slice(&len.to_le_bytes());
        self.chain = next_hash(&self.chain, &head, payload);
        self.out.write_all(&head)?;
        self.out.write_all(payload)?;
        self.out.write_all(&self.chain)?;
        self.count += 1;
        self.bytes += (head.len() + payload.len() + self.chain.len()) as u64;
        Ok(())
    }

    pub(crate) fn into_inner(self) -> W {
        self.out
    }
}

/// A section whose chain hash has been verified.
#[derive(Debug)]
pub(crate) struct Section {
    pub(crate) kind: u8,
    /// Byte offset of the section in the stream.
    pub(crate) offset: u64,
    pub(crate) payload: Vec<u8>,
}

/// Reader that splits a stream into sections and verifies the hash chain.
#[derive(Debug)]
pub(crate) struct SectionReader<R> {
    input: R,
    /// Chain hash before the most recently read section.
    pub(crate) chain_before: Chain,
    pub(crate) chain: Chain,
    pub(crate) offset: u64,
}

impl<R: Read> SectionReader<R> {
    pub(crate) fn open(input: R) -> Result<SectionReader<R>, ReadError> {
        let chain = initial_hash();
        let mut reader = SectionReader {
            input,
            chain_before: chain,
            chain,
            offset: 0,
        };

        let mut head = [0; BUNDLE_MAGIC.len() + 1];
        match reader.fill(&mut head) {
            Err(ReadError::Truncated { .. }) => return Err(ReadError::NotABundle),
            filled => filled?,
        }

        let (magic, version) = head.split_at(BUNDLE_MAGIC.len());
        if magic != BUNDLE_MAGIC {
            return Err(ReadError::NotABundle);
        }
        if version != [FORMAT_VERSION] {
            return Err(ReadError::Version { found: version[0] });
        }

        Ok(reader)
    }

    pub(crate) fn read(&mut self) -> Result<Section, ReadError> {
        let offset = self.offset;
        let mut head = [0; 5];
        self.fill(&mut head)?;

        let [kind, length @ ..] = head;
        let found = u32::from_le_bytes(length);
        let limit = bytes_max(kind).ok_or(ReadError::UnknownSection { offset, kind })?;

        // The length is untrusted, so check it before allocating.
        let len = usize::try_from(found).unwrap_or(usize::MAX);
        if len > limit {
            return Err(ReadError::TooLong {
                offset,
                kind,
                found,
                limit,
            });
        }

        let mut payload = vec![0; len];
        self.fill(&mut payload)?;
        let mut stored = [0; 32];
        self.fill(&mut stored)?;

        let chain = next_hash(&self.chain, &head, &payload);
        if chain != stored {
            return Err(ReadError::Corrupt { offset });
        }

        self.chain_before = std::mem::replace(&mut self.chain, chain);
        Ok(Section {
            kind,
            offset,
            payload,
        })
    }

    /// Checks that the stream ends after the last section.
    pub(crate) fn finish(&mut self) -> Result<(), ReadError> {
        let offset = self.offset;
        match self.fill(&mut [0]) {
            Err(ReadError::Truncated { .. }) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => Err(ReadError::Trailing { offset }),
        }
    }

    fn fill(&mut self, mut bytes: &mut [u8]) -> Result<(), ReadError> {
        while !bytes.is_empty() {
            match self.input.read(bytes) {
                Ok(0) => {
                    return Err(ReadError::Truncated {
                        offset: self.offset,
                    });
                }
                Ok(count) => {
                    self.offset += count as u64;
                    bytes = &mut bytes[count..];
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(ReadError::Io(error)),
            }
        }

        Ok(())
    }
}
