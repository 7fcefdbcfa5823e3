//! The changes that the mesh itself writes: the opening of a log, and the announcement of a content key.
//!
//! The mesh treats the changes of records as opaque bytes. All changes are CBOR (RFC 8949) maps with integer keys from
//! one range, which `docs/reference/protocol.md`, section 3, describes.

use minicbor::{Decoder, Encoder};

use crate::cbor::{self, ChangeError};
use crate::ids::{Incarnation, LogId};
use crate::limits::{CHANGE_BYTES_MAX, PREDECESSORS_MAX};

/// Maximum number of top-level keys in a change, including unknown keys.
pub const CHANGE_KEYS_MAX: usize = 64;
/// The key under which every change states its type.
pub const KEY_TYPE: u64 = 0;
/// The type of a [`LogOpen`].
pub const TYPE_OPEN: u64 = 3;

const TYPE_ANNOUNCEMENT: u64 = 5;

const KEY_CERTIFICATE: u64 = 9;
const KEY_INCARNATION: u64 = 10;
const KEY_WRAPS: u64 = 13;
const KEY_HEAD: u64 = 14;
const KEY_PREDECESSORS: u64 = 20;

/// The result of encoding a change into memory, which cannot fail.
pub type EncodeResult = Result<(), minicbor::encode::Error<!>>;
/// The encoder of a change.
pub type Writer<'a> = Encoder<&'a mut Vec<u8>>;

/// The change in entry 0 of a log, which identifies the origin and the preceding logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOpen {
    /// Encoded certificate of the origin.
    pub certificate: Vec<u8>,
    /// Incarnation of the origin's store that writes this log.
    pub incarnation: Incarnation,
    /// Earlier logs of the origin's member, with the number of entries that the origin stored. Sorted, and at most
    /// [`crate::limits::PREDECESSORS_MAX`].
    pub predecessors: Vec<(LogId, u64)>,
}

impl LogOpen {
    /// Encodes the change as a CBOR map.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_open(&mut Encoder::new(&mut bytes), self).expect("writing to a Vec cannot fail");
        bytes
    }
}

/// The content of an entry that announces a content key. The `vatra-seal` crate creates and opens it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyAnnouncement {
    /// The content key, wrapped for each reader.
    pub wraps: Vec<u8>,
    /// The list of readers, encrypted with the content key.
    pub head: Vec<u8>,
}

impl KeyAnnouncement {
    /// Returns the changes of the announcing entry: the encoding, split into parts of the maximum size of a change.
    ///
    /// There is one part for up to 16 readers, and at most three.
    #[must_use]
    pub fn to_changes(&self) -> Vec<Vec<u8>> {
        self.encode()
            .chunks(CHANGE_BYTES_MAX)
            .map(<[u8]>::to_vec)
            .collect()
    }

    /// Encodes the announcement as a CBOR map.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_announcement(&mut Encoder::new(&mut bytes), self)
            .expect("writing to a Vec cannot fail");
        bytes
    }

    /// Decodes the concatenated changes of an entry as a key announcement. Returns `None` if it is not one.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<KeyAnnouncement> {
        let mut d = Decoder::new(bytes);
        let mut fields = ControlFields::default();
        read_keys(&mut d, |d, key| fields.read_value(d, key)).ok()?;
        if d.position() != bytes.len() || fields.kind? != TYPE_ANNOUNCEMENT {
            return None;
        }

        Some(KeyAnnouncement {
            wraps: fields.wraps?,
            head: fields.head?,
        })
    }
}

/// The fields of a change that this module defines, collected before the type of the change is known.
#[derive(Debug, Default)]
pub struct ControlFields {
    /// The type of the change.
    pub kind: Option<u64>,
    certificate: Option<Vec<u8>>,
    incarnation: Option<Incarnation>,
    predecessors: Vec<(LogId, u64)>,
    wraps: Option<Vec<u8>>,
    head: Option<Vec<u8>>,
}

impl ControlFields {
    /// Reads the value of `key`. Skips it if the key is unknown, so that newer versions can add keys.
    ///
    /// # Errors
    /// Fails if the value is malformed.
    pub fn read_value(&mut self, d: &mut Decoder<'_>, key: u64) -> Result<(), ChangeError> {
        match key {
            KEY_TYPE => self.kind = Some(cbor::unsigned(d, "type")?),
            KEY_CERTIFICATE => self.certificate = Some(read_bytes(d, "certificate")?),
            KEY_INCARNATION => {
                self.incarnation = Some(Incarnation(cbor::unsigned(d, "incarnation")?));
            }
            KEY_PREDECESSORS => self.predecessors = read_predecessors(d)?,
            KEY_WRAPS => self.wraps = Some(read_bytes(d, "wraps")?),
            KEY_HEAD => self.head = Some(read_bytes(d, "head")?),
            _ => cbor::skip(d, "an unknown value")?,
        }

        Ok(())
    }

    /// Returns the change that the fields describe, given that its type is [`TYPE_OPEN`].
    ///
    /// # Errors
    /// Fails if a required field is missing.
    pub fn into_open(self) -> Result<LogOpen, ChangeError> {
        let missing = |what| ChangeError::Missing { what };
        Ok(LogOpen {
            certificate: self.certificate.ok_or(missing("certificate"))?,
            incarnation: self.incarnation.ok_or(missing("incarnation"))?,
            predecessors: self.predecessors,
        })
    }
}

/// Reads the map of a change, and calls `read_value` with the decoder at the value of each key.
///
/// # Errors
/// Fails if the map is malformed, has more than [`CHANGE_KEYS_MAX`] keys or repeats one, or if `read_value` fails.
pub fn read_keys<'b>(
    d: &mut Decoder<'b>,
    mut read_value: impl FnMut(&mut Decoder<'b>, u64) -> Result<(), ChangeError>,
) -> Result<(), ChangeError> {
    let mut seen = 0_u64;
    for _ in 0..cbor::map(d, "keys", CHANGE_KEYS_MAX)? {
        let key = cbor::unsigned(d, "a key")?;

        // Decoders would disagree on which of two values counts. No defined key is above 63.
        if key < 64 {
            if seen & (1 << key) != 0 {
                return Err(ChangeError::Malformed {
                    what: "a repeated key",
                });
            }
            seen |= 1 << key;
        }

        read_value(d, key)?;
    }

    Ok(())
}

fn read_bytes(d: &mut Decoder<'_>, what: &'static str) -> Result<Vec<u8>, ChangeError> {
    d.bytes()
        .map(<[u8]>::to_vec)
        .map_err(|_| ChangeError::Malformed { what })
}

fn read_predecessors(d: &mut Decoder<'_>) -> Result<Vec<(LogId, u64)>, ChangeError> {
    let mut predecessors = Vec::new();
    for _ in 0..cbor::array(d, "predecessors", PREDECESSORS_MAX)? {
        if cbor::array(d, "predecessor", 2)? != 2 {
            return Err(ChangeError::Malformed {
                what: "predecessor",
            });
        }
        predecessors.push((
            LogId(cbor::fixed(d, "predecessor log")?),
            cbor::unsigned(d, "predecessor height")?,
        ));
    }

    cbor::sorted(predecessors, "predecessors")
}

fn encode_open(e: &mut Writer<'_>, open: &LogOpen) -> EncodeResult {
    e.map(3 + u64::from(!open.predecessors.is_empty()))?
        .u64(KEY_TYPE)?
        .u64(TYPE_OPEN)?;
    e.u64(KEY_CERTIFICATE)?.bytes(&open.certificate)?;
    e.u64(KEY_INCARNATION)?.u64(open.incarnation.0)?;

    if !open.predecessors.is_empty() {
        e.u64(KEY_PREDECESSORS)?
            .array(open.predecessors.len() as u64)?;
        for (log, height) in &open.predecessors {
            e.array(2)?.bytes(&log.0)?.u64(*height)?;
        }
    }
    Ok(())
}

fn encode_announcement(e: &mut Writer<'_>, announcement: &KeyAnnouncement) -> EncodeResult {
    e.map(3)?.u64(KEY_TYPE)?.u64(TYPE_ANNOUNCEMENT)?;
    e.u64(KEY_WRAPS)?
        .bytes(&announcement.wraps)?
        .u64(KEY_HEAD)?
        .bytes(&announcement.head)?;
    Ok(())
}
