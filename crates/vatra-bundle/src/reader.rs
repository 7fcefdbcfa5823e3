//! Reading a bundle: nothing is given out that was not checked, down to each entry's signature.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use vatra_model::certificate::{NodeCertificate, SignedCertificate};
use vatra_model::charter::{AdmitError, Charter};
use vatra_model::codec;
use vatra_model::limits::LOGS_MAX;
use vatra_model::pack::Packer;
use vatra_model::wire::{EntriesFrame, LogDescriptor, Run};
use vatra_model::{CheckedEntry, EntryError, ForkProof, LogId, Public, Seq};

use crate::error::ReadError;
use crate::manifest::{BundleId, Manifest, SignedManifest, StatementError, Trailer};
use crate::section::{
    CHUNK_INFLATED_BYTES_MAX, OPTIONAL_BIT, SECTION_CHARTER, SECTION_ENTRIES, SECTION_FORK_PROOFS, SECTION_MANIFEST,
    SECTION_TRAILER, Section, SectionReader,
};

/// Bounds on one reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Unpacked bytes of all chunks. Too low refuses honest bundles, too high lets a member of the federation keep a
    /// processor busy.
    pub inflated_bytes_max: u64,
}

/// A log that a bundle has entries of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedLog {
    /// Its id.
    pub id: LogId,
    /// What the bundle says of it.
    pub descriptor: LogDescriptor,
    /// Whose it is; an epoch of the charter admits it.
    pub certificate: NodeCertificate,
}

/// Some entries, each checked against its origin's key.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// Logs that are named here for the first time.
    pub logs: Vec<DescribedLog>,
    /// The entries, in the order of the bundle.
    pub entries: Vec<Arc<CheckedEntry>>,
    /// Bytes of the chunk, unpacked.
    pub inflated_bytes: usize,
}

/// What follows the charter.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum BundleItem {
    /// Entries.
    Entries(Chunk),
    /// Proofs of forks, each checked against its log's origin.
    Forks(Vec<ForkProof>),
    /// A section that readers may skip.
    Optional { kind: u8, payload: Vec<u8> },
}

/// Reads one bundle.
#[derive(Debug)]
pub struct BundleReader<R> {
    sections: SectionReader<R>,
    limits: ReadLimits,
    packer: Packer,
    manifest: SignedManifest,
    charter_bytes: Vec<u8>,
    charter: Charter,
    has_newer_charter: bool,
    logs: BTreeMap<LogId, (LogDescriptor, Public)>,
    inflated_bytes: u64,
    entries: u64,
    is_finished: bool,
}

impl<R: Read> BundleReader<R> {
    /// Reads a bundle up to its charter and checks who made it.
    ///
    /// `ours` is the charter of the reader: the bundle must be of the same federation, and what the two
    /// charters say together counts. Without one, the bundle is checked against the charter that it brings, which shows that it
    /// agrees with itself and no more.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn open(input: R, local: Option<&Charter>, limits: ReadLimits) -> Result<BundleReader<R>, ReadError> {
        let mut sections = SectionReader::open(input)?;
        let first = expect_section(&mut sections, SECTION_MANIFEST)?;
        let manifest =
            SignedManifest::open(&first.payload).map_err(|error| statement_error(error, "manifest", &first))?;
        let founding = manifest.manifest.founding;
        let other = |founding: [u8; 32]| ReadError::OtherFederation { found: hex::encode(&founding[..4]) };
        // A foreign bundle is told before its charter is read.
        if local.is_some_and(|local| local.founding_hash() != founding) {
            return Err(other(founding));
        }
        let second = expect_section(&mut sections, SECTION_CHARTER)?;
        if <[u8; 32]>::from(Sha256::digest(&second.payload)) != manifest.manifest.charter_hash {
            return Err(ReadError::ContentMismatch { what: "charter" });
        }
        let enclosed = Charter::decode(&second.payload).map_err(ReadError::Charter)?;
        if enclosed.founding_hash() != founding {
            return Err(other(enclosed.founding_hash()));
        }
        let (effective, has_newer_charter) = match local {
            None => (enclosed, true),
            Some(local) => {
                let merged = local.merged(&second.payload).map_err(ReadError::Charter)?;
                if merged.diverged.is_some() {
                    return Err(ReadError::CharterDiverged);
                }
                let is_newer = merged.charter.is_some();
                (merged.charter.unwrap_or_else(|| local.clone()), is_newer)
            }
        };
        effective.admit(&manifest.certificate).map_err(ReadError::Exporter)?;
        Ok(BundleReader {
            sections,
            limits,
            packer: Packer::new(),
            manifest,
            charter_bytes: second.payload,
            charter: effective,
            has_newer_charter,
            logs: BTreeMap::new(),
            inflated_bytes: 0,
            entries: 0,
            is_finished: false,
        })
    }

    /// The bundle's name.
    #[must_use]
    pub fn id(&self) -> BundleId {
        self.manifest.id
    }

    /// What its maker says of it.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest.manifest
    }

    /// The maker, whom the charter in force admits.
    #[must_use]
    pub fn exporter(&self) -> &NodeCertificate {
        self.manifest.certificate.certificate()
    }

    /// The charter that the bundle is checked against.
    #[must_use]
    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    /// The bundle's charter as it came, if it is newer than the reader's.
    #[must_use]
    pub fn newer_charter(&self) -> Option<&[u8]> {
        self.has_newer_charter.then_some(self.charter_bytes.as_slice())
    }

    /// Entries given out so far; after the end, all of them.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.entries
    }

    /// Bytes read so far; after the end, all of them.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.sections.offset
    }

    /// The next part; `None` once the signed end was read, which says that the bundle is whole.
    ///
    /// # Errors
    /// [`ReadError`] at the first thing that does not hold. Nothing more can be read then.
    pub fn next_item(&mut self) -> Result<Option<BundleItem>, ReadError> {
        if self.is_finished {
            return Ok(None);
        }
        let section = self.sections.read()?;
        match section.kind {
            SECTION_ENTRIES => Ok(Some(BundleItem::Entries(self.open_chunk(&section)?))),
            SECTION_FORK_PROOFS => Ok(Some(BundleItem::Forks(self.open_proofs(&section)?))),
            SECTION_TRAILER => {
                self.verify_trailer(&section)?;
                self.is_finished = true;
                Ok(None)
            }
            kind if kind & OPTIONAL_BIT != 0 => Ok(Some(BundleItem::Optional { kind, payload: section.payload })),
            kind => Err(ReadError::Misplaced { offset: section.offset, kind }),
        }
    }

    fn verify_trailer(&mut self, section: &Section) -> Result<(), ReadError> {
        let end = Trailer::open(&section.payload, &self.manifest.public)
            .map_err(|error| statement_error(error, "trailer", section))?;
        let mismatch = |what| Err(ReadError::ContentMismatch { what });
        if end.id != self.manifest.id {
            return mismatch("bundle");
        }
        if end.chain != self.sections.chain_before || end.sections != self.sections.count - 1 {
            return mismatch("sections");
        }
        if end.entries != self.entries {
            return mismatch("entries");
        }
        self.sections.finish()
    }

    fn open_chunk(&mut self, section: &Section) -> Result<Chunk, ReadError> {
        let offset = section.offset;
        let malformed = |what: String| ReadError::Malformed { offset, what };
        let plain = self
            .packer
            .unpack(&section.payload, CHUNK_INFLATED_BYTES_MAX)
            .map_err(|error| malformed(error.to_string()))?;
        let limit = self.limits.inflated_bytes_max;
        self.inflated_bytes += plain.len() as u64;
        if self.inflated_bytes > limit {
            return Err(ReadError::DecompressedTooLarge { limit });
        }
        let frame: EntriesFrame = codec::decode(&plain, "a chunk").map_err(|error| malformed(error.to_string()))?;
        if frame.request.is_some() || frame.runs.is_empty() || frame.runs.iter().any(|run| run.entries.is_empty()) {
            return Err(malformed("a chunk must contain entries and must not carry a request id".into()));
        }
        let mut chunk = Chunk { inflated_bytes: plain.len(), ..Chunk::default() };
        for descriptor in &frame.logs {
            chunk.logs.extend(self.register_log(offset, descriptor)?);
        }
        for run in frame.runs {
            self.open_run(offset, run, &mut chunk.entries)?;
        }
        self.entries += chunk.entries.len() as u64;
        Ok(chunk)
    }

    fn open_proofs(&mut self, section: &Section) -> Result<Vec<ForkProof>, ReadError> {
        let offset = section.offset;
        let proofs: Vec<ForkProof> = codec::decode(&section.payload, "fork proofs")
            .map_err(|error| ReadError::Malformed { offset, what: error.to_string() })?;
        for proof in &proofs {
            let (log, public) = self.admit_log(offset, &proof.log)?;
            proof.check(log.id, &public).map_err(|source| ReadError::Fork { log: log.id, source })?;
        }
        Ok(proofs)
    }

    fn register_log(&mut self, offset: u64, descriptor: &LogDescriptor) -> Result<Option<DescribedLog>, ReadError> {
        let (log, public) = self.admit_log(offset, descriptor)?;
        if self.logs.contains_key(&log.id) {
            return Ok(None);
        }
        if self.logs.len() >= LOGS_MAX {
            let what = format!("the bundle describes more than {LOGS_MAX} logs");
            return Err(ReadError::Malformed { offset, what });
        }
        self.logs.insert(log.id, (descriptor.clone(), public));
        Ok(Some(log))
    }

    /// Whose log it is, if an epoch of the charter admits that.
    fn admit_log(&self, offset: u64, descriptor: &LogDescriptor) -> Result<(DescribedLog, Public), ReadError> {
        let malformed = |what: String| ReadError::Malformed { offset, what };
        let signed =
            SignedCertificate::decode(&descriptor.certificate).map_err(|error| malformed(error.to_string()))?;
        let certificate = signed.certificate().clone();
        let id = certificate.described_log(descriptor);
        let rejected = |source: AdmitError| ReadError::Origin { log: id, source };
        self.charter.admit_log(&signed).map_err(rejected)?;
        let public = Public::new(&certificate.key.0).map_err(|error| malformed(error.to_string()))?;
        Ok((DescribedLog { id, descriptor: descriptor.clone(), certificate }, public))
    }

    fn open_run(&self, offset: u64, run: Run, entries: &mut Vec<Arc<CheckedEntry>>) -> Result<(), ReadError> {
        let log = run.log;
        let (descriptor, public) = self.logs.get(&log).ok_or(ReadError::UndescribedLog { offset, log })?;
        let reject = |(seq, source): (Seq, EntryError)| ReadError::Entry { log, seq: seq.0, source };
        entries.extend(run.check(descriptor.realm, public).map_err(reject)?);
        Ok(())
    }
}

fn expect_section<R: Read>(sections: &mut SectionReader<R>, kind: u8) -> Result<Section, ReadError> {
    let section = sections.read()?;
    if section.kind == kind {
        Ok(section)
    } else {
        Err(ReadError::Misplaced { offset: section.offset, kind: section.kind })
    }
}

fn statement_error(error: StatementError, what: &'static str, section: &Section) -> ReadError {
    match error {
        StatementError::Malformed(part) => {
            ReadError::Malformed { offset: section.offset, what: format!("{what}: {part}") }
        }
        StatementError::Signature(source) => ReadError::Signature { what, source },
    }
}
