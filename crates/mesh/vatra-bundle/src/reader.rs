//! Streaming bundle reader. Verifies each section, including every entry signature, before returning its content.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{AdmitError, Charter, CharterError, LogEnd, Writer};
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::{EntriesFrame, LogDescriptor, NewerEntries, NewerFormat, Run};
use vatra_protocol::{
    CheckedEntry, EntryError, ForkProof, LogId, MemberCode, Public, Seq, Sha256, codec,
};

use crate::error::ReadError;
use crate::manifest::{BundleId, Manifest, SignedManifest, StatementError, Trailer};
use crate::section::{
    CHUNK_INFLATED_BYTES_MAX, OPTIONAL_BIT, SECTION_CHARTER, SECTION_ENTRIES, SECTION_FORK_PROOFS,
    SECTION_MANIFEST, SECTION_TRAILER, Section, SectionReader,
};

/// Resource limits for reading one bundle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimits {
    /// Maximum total size of all chunks after decompression, in bytes.
    ///
    /// A low limit rejects legitimate bundles. A high limit lets a federation member consume CPU time with a
    /// decompression bomb.
    pub inflated_bytes_max: u64,
}

/// A log that is described in a bundle, with the certificate of its origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedLog {
    /// Identifier of the log.
    pub id: LogId,
    /// Descriptor of the log as it appears in the bundle.
    pub descriptor: LogDescriptor,
    /// Certificate of the log's origin, admitted by at least one epoch of the charter.
    pub certificate: NodeCertificate,
}

impl DescribedLog {
    /// Returns the entries that remain valid, or `None` if no cutoff applies to the log.
    pub(crate) fn end(&self, charter: &Charter) -> Option<LogEnd> {
        let writer = Writer::new(&self.certificate, self.descriptor.incarnation);
        charter.log_end(writer, &self.id)
    }
}

/// A batch of entries, each verified against its origin's key.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// Logs that this chunk describes for the first time.
    pub logs: Vec<DescribedLog>,
    /// Entries in bundle order.
    pub entries: Vec<Arc<CheckedEntry>>,
    /// Entries that were refused, because their header or their origin's certificate is of a later version.
    pub newer: Vec<NewerEntries>,
    /// Size of the chunk after decompression, in bytes.
    pub inflated_bytes: usize,
}

/// The content of one section between the charter and the trailer.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum BundleItem {
    /// A chunk of verified entries.
    Entries(Chunk),
    /// Fork proofs, each verified against the key of its log's origin. If the exporter is revoked, those of revoked
    /// keys are left out. So are those of logs whose certificates are of a later version.
    Forks(Vec<ForkProof>),
    /// An optional section of an unknown kind, which the caller may skip.
    Optional { kind: u8, payload: Vec<u8> },
}

/// Streaming reader that verifies one bundle.
#[derive(Debug)]
pub struct BundleReader<R> {
    sections: SectionReader<R>,
    limits: ReadLimits,
    packer: Packer,
    manifest: SignedManifest,
    charter_bytes: Vec<u8>,
    charter: Charter,
    has_newer_charter: bool,
    unread_charter: Option<CharterError>,
    is_exporter_revoked: bool,
    ignored_fork_proofs: u64,
    enclosed_epoch: u64,
    logs: BTreeMap<LogId, (MemberCode, Public)>,
    /// The logs whose certificates are of a later version.
    newer_logs: BTreeMap<LogId, NewerFormat>,
    inflated_bytes: u64,
    entries: u64,
    is_finished: bool,
}

impl<R: Read> BundleReader<R> {
    /// Reads the manifest and the charter, and verifies that the exporter is or was admitted.
    ///
    /// `local` is the reader's charter. The bundle must belong to the same federation, and is verified against the
    /// merge of both charters. If `local` is `None`, the bundle is verified against its own charter, which proves only
    /// that it is self-consistent.
    ///
    /// # Errors
    /// Returns a [`ReadError`] if the stream is not a valid bundle, belongs to another federation, has a diverged
    /// charter, or was exported by a node that no epoch admits.
    pub fn open(
        input: R,
        local: Option<&Charter>,
        limits: ReadLimits,
    ) -> Result<BundleReader<R>, ReadError> {
        let mut sections = SectionReader::open(input)?;
        let first = expect_section(&mut sections, SECTION_MANIFEST)?;
        let manifest = SignedManifest::open(&first.payload)
            .map_err(|error| statement_error(error, "manifest", &first))?;
        let founding = manifest.manifest.founding;
        let other = |founding: [u8; 32]| ReadError::OtherFederation {
            found: hex::encode(&founding[..4]),
        };

        // Reject a bundle from another federation before reading its charter.
        if local.is_some_and(|local| local.founding_hash() != founding) {
            return Err(other(founding));
        }

        let second = expect_section(&mut sections, SECTION_CHARTER)?;
        if Sha256::digest(&second.payload) != manifest.manifest.charter_hash {
            return Err(ReadError::ContentMismatch { what: "charter" });
        }

        let (enclosed, mut unread_charter) =
            Charter::decode_readable(&second.payload).map_err(ReadError::Charter)?;
        if enclosed.founding_hash() != founding {
            return Err(other(enclosed.founding_hash()));
        }

        let enclosed_epoch = enclosed.current().epoch;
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

        // An archive must outlive the key that exported it, so a certificate of any epoch will do.
        let is_exporter_revoked = effective.admit(&manifest.certificate).is_err();
        if is_exporter_revoked {
            let refusal = |error| match unread_charter.clone() {
                Some(unread) => ReadError::Charter(unread),
                None => ReadError::Exporter(error),
            };
            effective
                .admit_log(&manifest.certificate)
                .map_err(refusal)?;

            // A thief of the key can append anything, so only an epoch that a majority has signed is believed.
            let is_signed = || {
                effective
                    .merged(&second.payload)
                    .is_ok_and(|merged| merged.unread_epoch.is_some())
            };
            unread_charter = unread_charter.filter(|_| is_signed());
        }

        Ok(BundleReader {
            sections,
            limits,
            packer: Packer::new(),
            manifest,
            charter_bytes: second.payload,
            charter: effective,
            has_newer_charter,
            unread_charter,
            is_exporter_revoked,
            ignored_fork_proofs: 0,
            enclosed_epoch,
            logs: BTreeMap::new(),
            newer_logs: BTreeMap::new(),
            inflated_bytes: 0,
            entries: 0,
            is_finished: false,
        })
    }

    /// Returns the bundle id.
    #[must_use]
    pub fn id(&self) -> BundleId {
        self.manifest.id
    }

    /// Returns the verified manifest.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest.manifest
    }

    /// Returns the certificate of the exporting node, which some epoch of the charter admits.
    #[must_use]
    pub fn exporter(&self) -> &NodeCertificate {
        self.manifest.certificate.certificate()
    }

    /// Returns whether the charter no longer admits the exporter: its key was rotated or revoked, its member was
    /// removed, or the root key that certified it was replaced.
    ///
    /// A thief may have written such a bundle. Its manifest proves nothing, and its entries must be selected with a
    /// [`ChainFinder`](crate::ChainFinder).
    #[must_use]
    pub fn is_exporter_revoked(&self) -> bool {
        self.is_exporter_revoked
    }

    /// Returns the number of fork proofs so far that were left out, because both their key and the exporter are revoked.
    #[must_use]
    pub fn ignored_fork_proofs(&self) -> u64 {
        self.ignored_fork_proofs
    }

    /// Returns the charter that the bundle is verified against.
    #[must_use]
    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    /// Returns the bundle's encoded charter if it adds to the local charter, or if no local charter was given.
    #[must_use]
    pub fn newer_charter(&self) -> Option<&[u8]> {
        self.has_newer_charter
            .then_some(self.charter_bytes.as_slice())
    }

    /// Returns the encoding of the bundle's own charter.
    #[must_use]
    pub fn charter_bytes(&self) -> &[u8] {
        &self.charter_bytes
    }

    /// Returns the error for a part of the bundle's charter that needs a later version, and is therefore not in effect.
    ///
    /// If the exporter is revoked, that can only be an epoch that a majority has signed.
    #[must_use]
    pub fn unread_charter(&self) -> Option<&CharterError> {
        self.unread_charter.as_ref()
    }

    /// Returns the number of the last readable epoch in the bundle's own charter.
    #[must_use]
    pub fn enclosed_epoch(&self) -> u64 {
        self.enclosed_epoch
    }

    /// Returns the number of entries read so far, including the refused ones.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.entries
    }

    /// Returns the number of bytes read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.sections.offset
    }

    /// Reads and verifies the next item.
    ///
    /// Returns `None` once the signed trailer has been verified. Only then is the bundle known to be complete.
    ///
    /// # Errors
    /// Returns a [`ReadError`] at the first check that fails. The reader must not be used after an error.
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
            kind if kind & OPTIONAL_BIT != 0 => Ok(Some(BundleItem::Optional {
                kind,
                payload: section.payload,
            })),
            kind => Err(ReadError::Misplaced {
                offset: section.offset,
                kind,
            }),
        }
    }

    fn verify_trailer(&mut self, section: &Section) -> Result<(), ReadError> {
        let end = Trailer::open(&section.payload, &self.manifest.public)
            .map_err(|error| statement_error(error, "trailer", section))?;

        // The trailer has already been read as a section, but it signs only the sections before it.
        if end.chain != self.sections.chain_before {
            return Err(ReadError::ContentMismatch { what: "sections" });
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

        // A later version may append bytes to the frame.
        let frame: EntriesFrame = codec::decode_extensible(&plain, "a chunk")
            .map_err(|error| malformed(error.to_string()))?;
        if frame.request.is_some()
            || (frame.runs.is_empty() && frame.newer_runs.is_empty())
            || frame.runs.iter().any(|run| run.entries.is_empty())
        {
            return Err(malformed(
                "a chunk must contain entries and must not carry a request id".into(),
            ));
        }

        let mut chunk = Chunk {
            inflated_bytes: plain.len(),
            ..Chunk::default()
        };
        for descriptor in &frame.logs {
            chunk.logs.extend(self.register_log(offset, descriptor)?);
        }

        for run in frame.runs {
            match self.newer_logs.get(&run.log) {
                Some(format) => chunk.newer.push(run.refuse(format.clone())),
                None => self.open_run(offset, run, &mut chunk.entries)?,
            }
        }

        for run in frame.newer_runs {
            let log = run.log;
            let member = match (self.logs.get(&log), self.newer_logs.get(&log)) {
                (Some((member, _)), _) => *member,
                (None, Some(format)) => format.member,
                (None, None) => return Err(ReadError::UndescribedLog { offset, log }),
            };
            chunk.newer.push(run.refuse(member));
        }

        let refused: u64 = chunk.newer.iter().map(|run| run.range.len()).sum();
        self.entries += chunk.entries.len() as u64 + refused;
        Ok(chunk)
    }

    fn open_proofs(&mut self, section: &Section) -> Result<Vec<ForkProof>, ReadError> {
        let offset = section.offset;
        let proofs: Vec<ForkProof> = codec::decode_extensible(&section.payload, "fork proofs")
            .map_err(|error| ReadError::Malformed {
                offset,
                what: error.to_string(),
            })?;

        let mut accepted = Vec::new();
        for proof in proofs {
            // The entries of such a log are refused too, and that is reported.
            if self.newer_format(&proof.log).is_some() {
                continue;
            }

            let (log, public) = self.admit_log(offset, &proof.log)?;
            proof
                .check(log.id, &public)
                .map_err(|source| ReadError::Fork {
                    log: log.id,
                    source,
                })?;

            // Whoever holds a revoked key can sign two conflicting entries at any time.
            if self.is_exporter_revoked && log.end(&self.charter).is_some() {
                self.ignored_fork_proofs += 1;
            } else {
                accepted.push(proof);
            }
        }

        Ok(accepted)
    }

    fn register_log(
        &mut self,
        offset: u64,
        descriptor: &LogDescriptor,
    ) -> Result<Option<DescribedLog>, ReadError> {
        let mut described = None;
        if let Some((id, format)) = self.newer_format(descriptor) {
            self.newer_logs.insert(id, format);
        } else {
            let (log, public) = self.admit_log(offset, descriptor)?;
            let earlier = self.logs.insert(log.id, (log.certificate.member, public));
            described = earlier.is_none().then_some(log);
        }

        if self.logs.len() + self.newer_logs.len() > crate::BUNDLE_LOGS_MAX {
            let what = format!(
                "the bundle describes more than {} logs",
                crate::BUNDLE_LOGS_MAX
            );
            return Err(ReadError::Malformed { offset, what });
        }

        Ok(described)
    }

    /// Returns the described log and the reason for refusing its entries, if only a later version can admit it.
    fn newer_format(&self, descriptor: &LogDescriptor) -> Option<(LogId, NewerFormat)> {
        descriptor.newer_format().or_else(|| {
            // The epoch that this version cannot read may admit the origin.
            self.unread_charter.as_ref()?;
            let signed = SignedCertificate::decode(&descriptor.certificate).ok()?;
            self.charter.admit_log(&signed).err()?;

            let certificate = signed.certificate();
            let format = NewerFormat::unread_origin(certificate.member);
            Some((certificate.log(descriptor.incarnation), format))
        })
    }

    /// Returns the described log and its origin's key, if any epoch of the charter admits the origin.
    fn admit_log(
        &self,
        offset: u64,
        descriptor: &LogDescriptor,
    ) -> Result<(DescribedLog, Public), ReadError> {
        let malformed = |what: String| ReadError::Malformed { offset, what };
        let signed = SignedCertificate::decode(&descriptor.certificate)
            .map_err(|error| malformed(error.to_string()))?;
        let certificate = signed.certificate().clone();
        let id = certificate.log(descriptor.incarnation);
        let rejected = |source: AdmitError| ReadError::Origin { log: id, source };
        self.charter.admit_log(&signed).map_err(rejected)?;

        let public =
            Public::new(&certificate.key.0).map_err(|error| malformed(error.to_string()))?;
        Ok((
            DescribedLog {
                id,
                descriptor: descriptor.clone(),
                certificate,
            },
            public,
        ))
    }

    fn open_run(
        &self,
        offset: u64,
        run: Run,
        entries: &mut Vec<Arc<CheckedEntry>>,
    ) -> Result<(), ReadError> {
        let log = run.log;
        let (_, public) = self
            .logs
            .get(&log)
            .ok_or(ReadError::UndescribedLog { offset, log })?;

        let reject = |(seq, source): (Seq, EntryError)| ReadError::Entry {
            log,
            seq: seq.0,
            source,
        };

        // A block is compressed as a whole, so it contains no compressed changes.
        entries.extend(run.check(public, &mut 0).map_err(reject)?);
        Ok(())
    }
}

fn expect_section<R: Read>(
    sections: &mut SectionReader<R>,
    kind: u8,
) -> Result<Section, ReadError> {
    let section = sections.read()?;
    if section.kind == kind {
        Ok(section)
    } else {
        Err(ReadError::Misplaced {
            offset: section.offset,
            kind: section.kind,
        })
    }
}

fn statement_error(error: StatementError, what: &'static str, section: &Section) -> ReadError {
    match error {
        StatementError::Malformed(part) => ReadError::Malformed {
            offset: section.offset,
            what: format!("{what}: {part}"),
        },
        StatementError::Newer(source) => ReadError::Exporter(AdmitError::Certificate(source)),
        StatementError::Signature(source) => ReadError::Signature { what, source },
    }
}
