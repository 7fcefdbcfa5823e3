//! Row types and their fixed on-disk key and value layouts. All integers are big-endian.

use vatra_protocol::limits::SUMMARY_BYTES;
use vatra_protocol::{EntryHash, KeyId, LogId, Position, RecordId, Seq, WallMs};

/// A stored entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRow {
    /// The log of the entry.
    pub log: LogId,
    /// The entry's sequence number.
    pub seq: Seq,
    /// The entry, in the caller's encoding.
    pub bytes: Vec<u8>,
}

/// A row that lists an entry past a fork under its log.
///
/// The entry itself is stored under [`vatra_protocol::fork::stray_log`], so that stream rows can reference it like any
/// other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrayRow {
    /// The forked log.
    pub log: LogId,
    /// The sequence number that the entry claims.
    pub seq: Seq,
    /// The entry's hash. Several entries may claim the same sequence number.
    pub hash: EntryHash,
    /// Metadata in the caller's encoding.
    pub bytes: Vec<u8>,
}

/// A row of the stream, which maps a local position to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamRow {
    /// The stream position, counted from 1.
    pub position: Position,
    /// The log that contains the change.
    pub log: LogId,
    /// The sequence number of the entry.
    pub seq: Seq,
    /// The index of the change in the entry.
    pub change_index: u16,
    /// The record that the change belongs to.
    pub record: RecordId,
    /// The event kind, defined by the caller. The store interprets only the [`StreamRow::NOTICE`] bit.
    pub kind: u8,
    /// Filter data in the caller's encoding.
    pub summary: [u8; SUMMARY_BYTES],
    /// The local time at which this node stored the change.
    pub received: WallMs,
    /// The previous `summary`, if the change altered it.
    pub before: Option<[u8; SUMMARY_BYTES]>,
    /// The key that the entry is sealed with, if any.
    pub key: Option<KeyId>,
    /// The nonce with which the caller has encrypted the summaries, if any.
    pub nonce: Option<[u8; 12]>,
}

impl StreamRow {
    /// Flag in `kind` that marks a notice: an event for a record that has not changed.
    ///
    /// A notice references an earlier change. It is not part of the record's history and does not affect its ID row.
    pub const NOTICE: u8 = 0x80;

    /// Returns whether the row is a notice rather than a change.
    #[must_use]
    pub fn is_notice(&self) -> bool {
        self.kind & StreamRow::NOTICE != 0
    }
}

/// The stream positions of a record's first and latest change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRow {
    /// The position of the record's first change, or 0 if it has no stream row yet.
    pub created: Position,
    /// The position of the record's latest change, or 0 if it has no stream row yet.
    pub latest: Position,
    /// Flags defined by the caller. The store interprets only [`IdRow::HAS_DOCUMENT`].
    pub flags: [u8; 8],
}

impl IdRow {
    /// Flag in `flags[0]`: the record has a document row. It is the only flag that is restored when a corrupt ID
    /// row is rebuilt from the stream.
    pub const HAS_DOCUMENT: u8 = 1;
    /// A tombstone. In a commit, it deletes the record's ID row and document.
    pub const DELETED: IdRow = IdRow {
        created: Position(0),
        latest: Position(0),
        flags: [0xff; 8],
    };
}

/// The key of a store-wide value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetaKey(&'static str);

impl MetaKey {
    /// The store's random ID, which forms the first half of every cursor.
    pub const STORE_ID: MetaKey = MetaKey("store id");
    /// The incarnation in which this node writes.
    pub const INCARNATION: MetaKey = MetaKey("incarnation");
    /// The digest of all views.
    pub const DIGEST: MetaKey = MetaKey("digest");
    /// The current charter.
    pub const CHARTER: MetaKey = MetaKey("charter");
    /// The addresses of other nodes.
    pub const ADDRESS_BOOK: MetaKey = MetaKey("whereabouts");
    /// The certificates that other nodes have presented.
    pub const CERTIFICATES: MetaKey = MetaKey("certificates");
    /// The addresses to which host names were last resolved.
    pub const RESOLVED_NAMES: MetaKey = MetaKey("resolved-names");

    /// Indicates, in the caller's encoding, that [`crate::Reader::compact`] may be due. Compaction deletes this value.
    pub const GARBAGE: MetaKey = MetaKey("garbage");
    /// The end of the stream at the time of the last deletion of stream rows. Gaps up to this position are expected.
    pub(crate) const GAPS_UP_TO: MetaKey = MetaKey("thinned to");

    /// Creates a caller-defined key. The name is part of the disk format.
    #[must_use]
    pub const fn new(name: &'static str) -> MetaKey {
        MetaKey(name)
    }

    pub(crate) fn as_bytes(&self) -> &'static [u8] {
        self.0.as_bytes()
    }
}

pub(crate) const ENTRY_KEY_BYTES: usize = LogId::LEN + 8;
const STRAY_KEY_BYTES: usize = ENTRY_KEY_BYTES + EntryHash::LEN;
const HISTORY_KEY_BYTES: usize = RecordId::LEN + 8;
/// Size of a stream row's value without the optional previous summary, key id and nonce.
const STREAM_VALUE_BYTES: usize = 16 + 8 + 2 + 16 + 1 + SUMMARY_BYTES + 8;
pub(crate) const ID_VALUE_BYTES: usize = 8 + 8 + 8;

pub(crate) fn entry_key(log: LogId, seq: Seq) -> [u8; ENTRY_KEY_BYTES] {
    joined(&[&log.0, &seq.0.to_be_bytes()])
}

pub(crate) fn parse_entry_key(key: &[u8]) -> Option<(LogId, Seq)> {
    let mut fields = FieldReader(key);
    let parsed = (LogId(fields.take()?), Seq(fields.u64()?));
    fields.end(parsed)
}

pub(crate) fn stray_key(log: LogId, seq: Seq, hash: EntryHash) -> [u8; STRAY_KEY_BYTES] {
    joined(&[&log.0, &seq.0.to_be_bytes(), &hash.0])
}

pub(crate) fn parse_stray_key(key: &[u8]) -> Option<(LogId, Seq, EntryHash)> {
    let mut fields = FieldReader(key);
    let parsed = (
        LogId(fields.take()?),
        Seq(fields.u64()?),
        EntryHash(fields.take()?),
    );
    fields.end(parsed)
}

pub(crate) fn history_key(record: RecordId, position: Position) -> [u8; HISTORY_KEY_BYTES] {
    joined(&[&record.0, &position.0.to_be_bytes()])
}

pub(crate) fn parse_history_key(key: &[u8]) -> Option<(RecordId, Position)> {
    let mut fields = FieldReader(key);
    let parsed = (RecordId(fields.take()?), Position(fields.u64()?));
    fields.end(parsed)
}

pub(crate) fn position_key(position: Position) -> [u8; 8] {
    position.0.to_be_bytes()
}

pub(crate) fn parse_position_key(key: &[u8]) -> Option<Position> {
    key.try_into().ok().map(u64::from_be_bytes).map(Position)
}

impl StreamRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let fixed: [u8; STREAM_VALUE_BYTES] = joined(&[
            &self.log.0,
            &self.seq.0.to_be_bytes(),
            &self.change_index.to_be_bytes(),
            &self.record.0,
            &[self.kind],
            &self.summary,
            &self.received.0.to_be_bytes(),
        ]);
        let before: &[u8] = match &self.before {
            Some(before) => before,
            None => &[],
        };
        let key: &[u8] = match &self.key {
            Some(key) => &key.0,
            None => &[],
        };
        let nonce: &[u8] = match &self.nonce {
            Some(nonce) => nonce,
            None => &[],
        };

        [&fixed[..], before, key, nonce].concat()
    }

    pub(crate) fn decode(position: Position, value: &[u8]) -> Option<StreamRow> {
        let mut fields = FieldReader(value);
        let row = StreamRow {
            position,
            log: LogId(fields.take()?),
            seq: Seq(fields.u64()?),
            change_index: u16::from_be_bytes(fields.take()?),
            record: RecordId(fields.take()?),
            kind: u8::from_be_bytes(fields.take()?),
            summary: fields.take()?,
            received: WallMs(fields.u64()?),
            // Each optional field is longer than the later ones together, so the remaining length shows which are present.
            before: fields.take(),
            key: fields.take().map(KeyId),
            nonce: fields.take(),
        };
        fields.end(row)
    }
}

impl IdRow {
    pub(crate) fn encode(&self) -> [u8; ID_VALUE_BYTES] {
        joined(&[
            &self.created.0.to_be_bytes(),
            &self.latest.0.to_be_bytes(),
            &self.flags,
        ])
    }

    pub(crate) fn decode(value: &[u8]) -> Option<IdRow> {
        let mut fields = FieldReader(value);
        let row = IdRow {
            created: Position(fields.u64()?),
            latest: Position(fields.u64()?),
            flags: fields.take()?,
        };
        fields.end(row)
    }
}

/// Concatenates `parts`, which must fill the array exactly.
pub(crate) fn joined<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let mut bytes = [0; N];
    let mut rest = &mut bytes[..];
    for part in parts {
        let (head, tail) = rest.split_at_mut(part.len());
        head.copy_from_slice(part);
        rest = tail;
    }
    assert!(rest.is_empty(), "the parts must fill the row exactly");

    bytes
}

/// A cursor that reads fixed-width fields from the front of a slice.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl FieldReader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*field)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_be_bytes)
    }

    fn end<T>(self, parsed: T) -> Option<T> {
        self.0.is_empty().then_some(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream_row() -> StreamRow {
        StreamRow {
            position: Position(9),
            log: LogId([1; 16]),
            seq: Seq(2),
            change_index: 3,
            record: RecordId([4; 16]),
            kind: 5,
            summary: [6; SUMMARY_BYTES],
            received: WallMs(7),
            before: None,
            key: None,
            nonce: None,
        }
    }

    #[test]
    fn rows_and_keys_round_trip() {
        for before in [None, Some([8; SUMMARY_BYTES])] {
            let key = Some(KeyId([9; 16]));
            for (key, nonce) in [(None, None), (key, None), (key, Some([10; 12]))] {
                let row = StreamRow {
                    before,
                    key,
                    nonce,
                    ..stream_row()
                };
                assert_eq!(StreamRow::decode(row.position, &row.encode()), Some(row));
                assert_eq!(StreamRow::decode(row.position, &row.encode()[1..]), None);
            }
        }

        let id = IdRow {
            created: Position(1),
            latest: Position(2),
            flags: [3; 8],
        };
        assert_eq!(IdRow::decode(&id.encode()), Some(id));
        assert_eq!(IdRow::decode(&[0; 25]), None);
        assert_eq!(
            parse_entry_key(&entry_key(LogId([1; 16]), Seq(2))),
            Some((LogId([1; 16]), Seq(2)))
        );

        let hash = EntryHash([3; 32]);
        assert_eq!(
            parse_stray_key(&stray_key(LogId([1; 16]), Seq(2), hash)),
            Some((LogId([1; 16]), Seq(2), hash))
        );

        let key = history_key(RecordId([1; 16]), Position(2));
        assert_eq!(
            parse_history_key(&key),
            Some((RecordId([1; 16]), Position(2)))
        );
    }

    #[test]
    fn layouts_match_golden_bytes() {
        let hex = |bytes: &[u8]| {
            bytes
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        };
        assert_eq!(
            hex(&stream_row().encode()),
            "01010101010101010101010101010101000000000000000200030404040404040404040404040404040405\
             06060606060606060606060606060606060606060606060606060606060606060000000000000007"
        );
        assert_eq!(
            hex(&entry_key(LogId([1; 16]), Seq(2))),
            "010101010101010101010101010101010000000000000002"
        );
    }

    #[test]
    fn key_order_matches_numeric_order() {
        assert!(entry_key(LogId([1; 16]), Seq(255)) < entry_key(LogId([1; 16]), Seq(256)));
        assert!(position_key(Position(255)) < position_key(Position(256)));
    }
}
