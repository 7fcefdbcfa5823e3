//! The bytes of a run: an envelope that every header version shares, around a body that depends on the version.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::{EntriesFrame, Run, WireSlot};
use crate::codec;
use crate::entry::{ENTRY_VERSION, EntryError};
use crate::ids::LogId;

const SLOT_PRESENT: u8 = 0;
const SLOT_ERASED: u8 = 1;
const SLOT_COMPRESSED: u8 = 2;

/// A run of any header version, as it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EncodedRun {
    /// Header version of all entries in the run.
    pub version: u8,
    /// Log that the entries belong to.
    pub log: LogId,
    /// Sequence number of the first entry.
    pub first: u64,
    /// Number of entries. It is at most the length of `body`.
    pub count: u64,
    /// The entries, in a layout that `version` defines.
    pub body: Vec<u8>,
}

impl EncodedRun {
    /// Decodes a run of this version.
    ///
    /// # Errors
    /// Fails if the run has another version, or if its body is not exactly `count` entries.
    pub fn decode(&self) -> Result<Run, codec::DecodeError> {
        let invalid = |reason: &str| codec::DecodeError {
            what: "a run",
            reason: reason.to_owned(),
        };
        if self.version != ENTRY_VERSION {
            return Err(invalid(&EntryError::Version(self.version).to_string()));
        }

        let mut rest = self.body.as_slice();
        let prev = codec::take(&mut rest).ok_or_else(|| invalid("prev is truncated"))?;
        let mut entries = Vec::new();
        for _ in 0..self.count {
            let entry = codec::take(&mut rest).ok_or_else(|| invalid("an entry is malformed"))?;
            entries.push(entry);
        }

        if !rest.is_empty() {
            return Err(invalid("bytes follow the last entry"));
        }

        Ok(Run {
            log: self.log,
            first: self.first,
            prev,
            entries,
        })
    }
}

impl Run {
    /// Encodes the run.
    #[must_use]
    pub fn encode(&self) -> EncodedRun {
        EncodedRun {
            version: ENTRY_VERSION,
            log: self.log,
            first: self.first,
            count: self.entries.len() as u64,
            body: codec::encode(&Body(self)),
        }
    }
}

/// The body of a run. Its entries have no length prefix, because the envelope counts them.
struct Body<'r>(&'r Run);

impl Encode for Body<'_> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.prev.encode(encoder)?;
        for entry in &self.0.entries {
            entry.encode(encoder)?;
        }
        Ok(())
    }
}

impl Encode for EntriesFrame {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let mut runs = Vec::from_iter(self.runs.iter().map(Run::encode));
        runs.extend(self.newer_runs.iter().cloned());

        self.request.encode(encoder)?;
        self.logs.encode(encoder)?;
        runs.encode(encoder)
    }
}

impl<Context> Decode<Context> for EntriesFrame {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut frame = EntriesFrame {
            request: Decode::decode(decoder)?,
            logs: Decode::decode(decoder)?,
            runs: Vec::new(),
            newer_runs: Vec::new(),
        };

        let runs: Vec<EncodedRun> = Decode::decode(decoder)?;
        for run in runs {
            // The count of a skipped run is reported and summed, so it needs a bound.
            if run.count > run.body.len() as u64 {
                return Err(DecodeError::Other("a run has more entries than bytes"));
            }

            if run.version > ENTRY_VERSION {
                frame.newer_runs.push(run);
            } else {
                let invalid =
                    |error: codec::DecodeError| DecodeError::OtherString(error.to_string());
                frame.runs.push(run.decode().map_err(invalid)?);
            }
        }

        Ok(frame)
    }
}

bincode::impl_borrow_decode!(EntriesFrame);

impl Encode for WireSlot {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            WireSlot::Present(bytes) => (SLOT_PRESENT, bytes).encode(encoder),
            WireSlot::Erased(hash) => (SLOT_ERASED, hash).encode(encoder),
            WireSlot::Compressed(count, changes) => {
                (SLOT_COMPRESSED, count, changes).encode(encoder)
            }
        }
    }
}

impl<Context> Decode<Context> for WireSlot {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let kind: u8 = Decode::decode(decoder)?;
        match kind {
            SLOT_PRESENT => Ok(WireSlot::Present(Decode::decode(decoder)?)),
            SLOT_ERASED => Ok(WireSlot::Erased(Decode::decode(decoder)?)),
            SLOT_COMPRESSED => {
                let count = Decode::decode(decoder)?;
                Ok(WireSlot::Compressed(count, Decode::decode(decoder)?))
            }
            _ => Err(DecodeError::Other("unknown kind of change slot")),
        }
    }
}

bincode::impl_borrow_decode!(WireSlot);
