//! Cutoffs: what remains valid when a right to write ends (docs/design/trust.md).

use std::collections::{BTreeMap, BTreeSet};

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::epoch::{decode_code, expect_array, open_array};
use super::log_end::Tie;
use super::{
    CHARTER_BYTES_MAX, Charter, CharterError, LogEnd, PinnedEntry, PinnedRange, TRUSTED_NODES_MAX,
    Writer,
};
use crate::cbor;
use crate::certificate::{CertificateError, SignedCertificate};
use crate::ids::{ChangeId, EntryHash, Incarnation, LogId, MemberCode, Seq};

/// The entries and statements that remain valid when a right to write ends. The default keeps nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cutoff {
    /// The valid entries of each log. Logs that are not listed have no valid entries.
    pub logs: BTreeMap<LogId, LogEnd>,
    /// Change ids of the erasures and checkpoints that remain valid. All others are void, even in a valid entry.
    pub statements: BTreeSet<ChangeId>,
}

/// What a node stores of one log, from which a cutoff is drafted.
#[derive(Clone, Debug)]
pub struct StoredHead {
    /// Certificate of the log's writer.
    pub certificate: SignedCertificate,
    /// Incarnation in which the log was written.
    pub incarnation: Incarnation,
    /// A cutoff that keeps all stored entries of the log and all its valid statements.
    pub cutoff: Cutoff,
}

/// The cutoff of a member that an epoch removes, demotes to observer or gives a new root key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCutoff {
    /// The affected member.
    pub member: MemberCode,
    /// Nodes that remain admitted under the new root key, and whose logs remain valid. At most [`TRUSTED_NODES_MAX`].
    pub trusted: Vec<SignedCertificate>,
    /// What remains valid of the member's other logs, except those that an earlier member cutoff has ended.
    pub cutoff: Cutoff,
}

impl StoredHead {
    /// Returns the cutoff to draft. If `charter` has already ended the log, it [pins no new branch](LogEnd::without_new_pins).
    #[must_use]
    pub fn cutoff_under(&self, charter: &Charter) -> Cutoff {
        let writer = Writer::new(self.certificate.certificate(), self.incarnation);

        let mut cutoff = self.cutoff.clone();
        for (log, stored) in &mut cutoff.logs {
            if let Some(end) = charter.log_end(writer, log) {
                *stored = stored.without_new_pins(&end);
            }
        }
        cutoff
    }
}

impl FromIterator<(LogId, Seq, EntryHash)> for Cutoff {
    /// Builds a cutoff that keeps each log up to the given entry, and keeps no statements.
    fn from_iter<I: IntoIterator<Item = (LogId, Seq, EntryHash)>>(logs: I) -> Cutoff {
        Cutoff {
            logs: logs
                .into_iter()
                .map(|(log, seq, hash)| (log, LogEnd::after(seq, hash)))
                .collect(),
            ..Cutoff::default()
        }
    }
}

impl Cutoff {
    /// Keeps the entries of `log` that `end` covers, and no others.
    pub fn keep(&mut self, log: LogId, end: LogEnd) {
        if end.ranges().is_empty() {
            self.logs.remove(&log);
        } else {
            self.logs.insert(log, end);
        }
    }

    /// Returns the entries of `log` that remain valid.
    pub fn end_of(&self, log: &LogId) -> LogEnd {
        self.logs.get(log).cloned().unwrap_or_default()
    }

    /// Removes everything that `other` does not keep. See [`LogEnd::intersection`].
    pub fn intersect(&mut self, other: &Cutoff) {
        self.intersect_by(other, Tie::LowerHashes);
    }

    pub(super) fn intersect_by(&mut self, other: &Cutoff, tie: Tie) {
        for (log, end) in std::mem::take(&mut self.logs) {
            self.keep(log, end.intersection_by(&other.end_of(&log), tie));
        }
        self.statements.retain(|id| other.statements.contains(id));
    }

    /// Adds the logs and statements of `other`, which must be a cutoff of different logs.
    pub fn append(&mut self, other: &Cutoff) {
        self.logs.extend(other.logs.clone());
        self.statements.extend(&other.statements);
    }

    /// Returns whether `other` keeps everything that this cutoff keeps.
    pub(super) fn is_within(&self, other: &Cutoff) -> bool {
        self.logs.iter().all(|(log, end)| {
            other
                .logs
                .get(log)
                .is_some_and(|other| end.is_within(other))
        }) && self.statements.is_subset(&other.statements)
    }

    /// Encodes `[[[log, [[first, last, hash, pins], ..]], ..], [statement, ..]]`, omitting `pins` if it is empty.
    pub(super) fn encode<W: Write>(
        &self,
        e: &mut Encoder<W>,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(2)?.array(self.logs.len() as u64)?;
        for (log, end) in &self.logs {
            e.array(2)?
                .bytes(&log.0)?
                .array(end.ranges().len() as u64)?;
            for range in end.ranges() {
                let pins = end.branch_pins_of(range);
                e.array(3 + u64::from(!pins.is_empty()))?
                    .u64(range.first.0)?
                    .u64(range.last.0)?
                    .bytes(&range.hash.0)?;

                if !pins.is_empty() {
                    e.array(pins.len() as u64)?;
                }
                for pin in pins {
                    e.array(2)?.u64(pin.seq.0)?.bytes(&pin.hash.0)?;
                }
            }
        }

        e.array(self.statements.len() as u64)?;
        for id in &self.statements {
            e.bytes(&id.0)?;
        }
        Ok(())
    }

    /// Decodes a cutoff. Its length is bounded only by the size of the input.
    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Cutoff, CharterError> {
        let unsorted = CharterError::Malformed {
            what: "a cut must be sorted and free of duplicates",
        };
        expect_array(d, "cut", 2)?;

        let mut cutoff = Cutoff::default();
        for _ in 0..cbor::array(d, "logs of a cut", CHARTER_BYTES_MAX)? {
            expect_array(d, "log of a cut", 2)?;
            let log = LogId(cbor::fixed(d, "log of a cut")?);
            if cutoff
                .logs
                .last_key_value()
                .is_some_and(|(last, _)| *last >= log)
            {
                return Err(unsorted);
            }

            cutoff.logs.insert(log, decode_ranges(d)?);
        }

        for _ in 0..cbor::array(d, "statements of a cut", CHARTER_BYTES_MAX)? {
            let id = ChangeId(cbor::fixed(d, "statement of a cut")?);
            if cutoff.statements.last().is_some_and(|last| *last >= id) {
                return Err(unsorted);
            }
            cutoff.statements.insert(id);
        }

        Ok(cutoff)
    }
}

impl MemberCutoff {
    /// Encodes `[member, [certificate, ..], cutoff]`.
    pub(super) fn encode<W: Write>(
        &self,
        e: &mut Encoder<W>,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.array(3)?
            .str(self.member.as_str())?
            .array(self.trusted.len() as u64)?;
        for certificate in &self.trusted {
            e.bytes(&certificate.encode())?;
        }
        self.cutoff.encode(e)
    }

    /// Returns whether the next item is a member cutoff. A revocation starts with a byte string instead of a text.
    pub(super) fn is_next(d: &Decoder<'_>) -> bool {
        let mut probe = d.clone();
        probe.array().is_ok() && probe.str().is_ok()
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<MemberCutoff, CharterError> {
        expect_array(d, "member cut", 3)?;
        let member = decode_code(d)?;
        let mut trusted = Vec::new();
        for _ in 0..cbor::array(d, "trusted nodes", TRUSTED_NODES_MAX)? {
            trusted.push(decode_trusted(d)?);
        }

        Ok(MemberCutoff {
            member,
            trusted,
            cutoff: Cutoff::decode(d)?,
        })
    }
}

fn decode_trusted(d: &mut Decoder<'_>) -> Result<SignedCertificate, CharterError> {
    let what = "certificate of a trusted node";
    let bytes = cbor::bytes(d, what, CHARTER_BYTES_MAX)?;
    SignedCertificate::decode(bytes).map_err(|error| match error {
        CertificateError::Newer { node, addition, .. } => CharterError::Newer {
            addition: format!("{addition} in the certificate of the trusted node {node}"),
        },
        _ => CharterError::Malformed { what },
    })
}

fn decode_ranges(d: &mut Decoder<'_>) -> Result<LogEnd, CharterError> {
    let mut ranges = Vec::new();
    let mut pins = Vec::new();
    for _ in 0..cbor::array(d, "ranges of a cut", CHARTER_BYTES_MAX)? {
        let items = open_array(d, "range of a cut", 3, 4)?;
        let range = PinnedRange {
            first: Seq(cbor::unsigned(d, "first valid seq")?),
            last: Seq(cbor::unsigned(d, "last valid seq")?),
            hash: EntryHash(cbor::fixed(d, "last valid hash")?),
        };
        if items == 4 {
            pins.extend(decode_pins(d, &range)?);
        }
        ranges.push(range);
    }

    let end = LogEnd::from_iter(ranges.iter().copied());
    if ranges.is_empty() || end.ranges() != ranges {
        return Err(CharterError::Malformed {
            what: "the ranges of a log must be sorted and separated by gaps",
        });
    }

    Ok(end.with_pins(pins))
}

/// Decodes the further pins of `range`. They have only one encoding, because a member's revocation is signed as it is
/// encoded again.
fn decode_pins(d: &mut Decoder<'_>, range: &PinnedRange) -> Result<Vec<PinnedEntry>, CharterError> {
    let mut pins = Vec::new();
    for _ in 0..cbor::array(d, "pins of a cut", CHARTER_BYTES_MAX)? {
        expect_array(d, "pin of a cut", 2)?;
        pins.push(PinnedEntry {
            seq: Seq(cbor::unsigned(d, "pinned seq")?),
            hash: EntryHash(cbor::fixed(d, "pinned hash")?),
        });
    }

    let is_in_range = |pin: &PinnedEntry| {
        (range.first..range.last).contains(&pin.seq)
            || (pin.seq == range.last && pin.hash > range.hash)
    };
    if pins.is_empty() || !pins.is_sorted_by(|a, b| a < b) || !pins.iter().all(is_in_range) {
        return Err(CharterError::Malformed {
            what: "the pins of a range must be sorted, lie in it, and follow its hash at its last entry",
        });
    }

    Ok(pins)
}
