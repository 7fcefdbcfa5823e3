//! Stream cursors and their text encoding.
//!
//! A cursor `<store id>.<history>.<tag>.<position>` is valid only in the store that issued it, and only while that store
//! has the same [`History`]. Only the items of a named stream have a tag, and the cursor of a list page has neither.
//!
//! A portable cursor `p1.<frontier>` encodes the subscriber's frontier (a version vector with one height per log) and is
//! valid on any node. A node delivers sealed events only for the sealing keys that it has, so the frontier can differ by
//! key: see [`CursorPart`].

mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use thiserror::Error;
use vatra_protocol::text::excerpt;
use vatra_protocol::{LogId, Position};
use vatra_store::CommitId;

pub use self::progress::SavedProgress;

/// Maximum length of an encoded cursor, in bytes. Comparable to typical HTTP header size limits.
pub const CURSOR_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of parts in a portable cursor.
pub const CURSOR_PARTS_MAX: usize = 8;
/// Prefix of a version 1 portable cursor.
const PORTABLE_PREFIX: &str = "p1.";

/// Identifier of a store's sequence of positions. A restored or cloned store gets a new ID, because its positions refer
/// to different events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub [u8; 16]);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex::encode(self.0))
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StoreId({self})")
    }
}

/// A resume position in the stream of one store. Covers all events up to and including `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Store that issued the cursor.
    pub store: StoreId,
    /// The history to which `position` refers. No stream resumes from a cursor without one.
    pub history: Option<History>,
    /// Identifies the item in an acknowledgement. Requires `history`.
    pub tag: Option<DeliveryTag>,
    /// Last position that the subscriber has processed.
    pub position: Position,
}

/// The state of a node that a subscriber may have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// The node's key. It shows that a cursor of another store is from before a restore, and not from a sibling.
    pub node: KeyTag,
    /// The last commit when the cursor was issued. An old event carries the current view of its record, so the commit
    /// of the event itself would not suffice.
    pub commit: CommitId,
}

/// Identifies one item of one connection to a named subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryTag(pub(crate) u64);

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.", self.store)?;

        if let Some(History { node, commit }) = self.history {
            let node = u32::from_be_bytes(node.0);
            write!(f, "{node:08x}{:016x}{:016x}.", commit.end.0, commit.hash)?;
        }
        if let Some(DeliveryTag(tag)) = self.tag {
            write!(f, "{tag:016x}.")?;
        }

        write!(f, "{}", self.position)
    }
}

/// A cursor of either kind, as presented by a resuming subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResumePoint {
    /// A position in one store.
    Cursor(Cursor),
    /// The subscriber's frontier. It has received every event that at least one of the parts covers.
    Portable(Vec<CursorPart>),
}

/// The first bytes of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyTag([u8; 4]);

impl KeyTag {
    /// Returns the tag of a public key.
    #[must_use]
    pub fn of(key: &[u8; 32]) -> KeyTag {
        KeyTag([key[0], key[1], key[2], key[3]])
    }
}

/// The events that a subscriber has received from a node with certain sealing keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorPart {
    /// The number of contiguous entries of each log that the part covers. The event provider adds the logs that these
    /// imply.
    pub heights: BTreeMap<LogId, u64>,
    /// The checksum of the references between node keys by which `heights` imply other logs, if there are any.
    pub checksum: Option<[u8; 16]>,
    /// The sealing keys whose events the part covers, or `None` for all. It always covers unsealed events.
    pub keys: Option<BTreeSet<KeyTag>>,
}

impl fmt::Display for CursorPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::new();
        for (log, height) in &self.heights {
            bytes.extend_from_slice(&log.0);
            write_number(&mut bytes, *height);
        }
        bytes.extend(self.checksum.iter().flatten());

        write!(
            f,
            "{PORTABLE_PREFIX}{}",
            BASE64_URL_SAFE_NO_PAD.encode(bytes)
        )?;

        let Some(keys) = &self.keys else {
            return Ok(());
        };

        write!(
            f,
            ".{}",
            BASE64_URL_SAFE_NO_PAD.encode(Vec::from_iter(keys.iter().flat_map(|tag| tag.0)))
        )
    }
}

/// Error returned for a cursor that cannot be used with this store. No events are lost; the subscriber decides how to
/// continue.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum CursorError {
    /// The text is not a cursor in a supported format. Retrying will not help.
    #[error("invalid cursor {found:?}: expected the cursor of an event or a page")]
    Malformed {
        /// The invalid text, truncated to 80 characters.
        found: String,
    },
    /// The cursor was issued by another store, whose positions are meaningless here. Reconnect to that node, or restart
    /// with `from=start`.
    #[error("the cursor belongs to store {found}, but this is store {ours}")]
    ForeignStore {
        /// Store that issued the cursor.
        found: StoreId,
        ours: StoreId,
    },
    /// The cursor is ahead of the store, because it was edited or the store lost its most recent data. Restart with
    /// `from=start`.
    #[error("the cursor is at position {position}, but the store ends at {last}")]
    BeyondEnd {
        /// Position of the cursor.
        position: Position,
        /// Last position of the store.
        last: Position,
    },
    /// The store does not have the commit that the cursor names, for example because its machine was reverted to a
    /// snapshot. Restart with `from=start`.
    #[error("the cursor refers to a history that this store does not have")]
    DiscardedHistory,
    /// The cursor is [bare](Cursor::bare), so no stream resumes from it. Restart with `from=start`.
    #[error("the subscription has been reset, or the cursor is for the next page of a list")]
    NoHistory,
    /// The cursor does not belong to an open connection to the subscription on this node, nor to one that has closed
    /// since the latest began. Reconnect.
    #[error("the cursor is not from a current connection to this subscription on this node")]
    UnknownTag,
}

impl CursorError {
    fn malformed(text: &str) -> CursorError {
        let found = excerpt(text);
        CursorError::Malformed { found }
    }
}

impl Cursor {
    /// Returns a cursor without a history, such as that of a list page.
    #[must_use]
    pub fn bare(store: StoreId, position: Position) -> Cursor {
        Cursor {
            store,
            history: None,
            tag: None,
            position,
        }
    }

    /// Validates the cursor against the store `ours`, which ends at `last`, and returns its position. For a
    /// stream, use [`Hub::check`](crate::Hub::check), which also validates the history.
    ///
    /// # Errors
    /// Returns [`CursorError::ForeignStore`] or [`CursorError::BeyondEnd`]. An unusable cursor is never silently
    /// accepted.
    pub fn resolve(&self, ours: StoreId, last: Position) -> Result<Position, CursorError> {
        match *self {
            Cursor { store, .. } if store != ours => {
                Err(CursorError::ForeignStore { found: store, ours })
            }
            Cursor { position, .. } if position > last => {
                Err(CursorError::BeyondEnd { position, last })
            }
            Cursor { position, .. } => Ok(position),
        }
    }
}

impl fmt::Display for ResumePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ResumePoint::Cursor(cursor) => cursor.fmt(f),
            ResumePoint::Portable(parts) => {
                f.write_str(&Vec::from_iter(parts.iter().map(ToString::to_string)).join("~"))
            }
        }
    }
}

impl FromStr for ResumePoint {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<ResumePoint, CursorError> {
        let malformed = || CursorError::malformed(text);
        if text.len() > CURSOR_BYTES_MAX {
            return Err(malformed());
        }

        let parsed = if text.starts_with(PORTABLE_PREFIX) {
            let parts: Option<Vec<_>> = text.split('~').map(parse_part).collect();
            parts
                .filter(|parts| parts.len() <= CURSOR_PARTS_MAX)
                .map(ResumePoint::Portable)
        } else {
            parse_cursor(text).map(ResumePoint::Cursor)
        };
        parsed.ok_or_else(malformed)
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Cursor, CursorError> {
        parse_cursor(text).ok_or_else(|| CursorError::malformed(text))
    }
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let (fields, position) = text.rsplit_once('.')?;
    let mut fields = fields.split('.');
    let mut cursor = Cursor::bare(StoreId(parse_hex(fields.next()?)?), Position(0));

    if let Some(history) = fields.next() {
        cursor.history = Some(parse_history(history)?);
    }
    if let Some(tag) = fields.next() {
        cursor.tag = Some(DeliveryTag(u64::from_be_bytes(parse_hex(tag)?)));
    }

    // Accept only the canonical form of the position: no sign and no leading zeros.
    let is_canonical = position.bytes().all(|b| b.is_ascii_digit())
        && (position == "0" || !position.starts_with('0'));
    if !is_canonical || fields.next().is_some() {
        return None;
    }

    cursor.position = Position(position.parse().ok()?);
    Some(cursor)
}

fn parse_history(text: &str) -> Option<History> {
    let node = KeyTag(parse_hex(text.get(..8)?)?);
    let end = Position(u64::from_be_bytes(parse_hex(text.get(8..24)?)?));
    let hash = u64::from_be_bytes(parse_hex(text.get(24..)?)?);

    let commit = CommitId { end, hash };
    Some(History { node, commit })
}

fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

fn parse_part(text: &str) -> Option<CursorPart> {
    let text = text.strip_prefix(PORTABLE_PREFIX)?;
    let Some((heights, keys)) = text.split_once('.') else {
        return parse_heights(text, None);
    };
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(keys).ok()?;
    let (tags, rest) = bytes.as_chunks();
    if !rest.is_empty() || !tags.is_sorted_by(|a, b| a < b) {
        return None;
    }

    let keys = tags.iter().copied().map(KeyTag).collect();
    parse_heights(heights, Some(keys))
}

/// Appends `number` in unsigned LEB128.
fn write_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    bytes.push(number.to_le_bytes()[0]);
}

/// Removes a number in unsigned LEB128 from the front of `bytes`. Accepts only its shortest form.
fn read_number(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().position(|byte| *byte < 0x80)? + 1;
    let (digits, rest) = bytes.split_at(length);
    *bytes = rest;

    let number = digits
        .iter()
        .rev()
        .fold(0, |number: u64, byte| number << 7 | u64::from(byte & 0x7f));

    let mut shortest = Vec::new();
    write_number(&mut shortest, number);
    (shortest == digits).then_some(number)
}

fn parse_heights(text: &str, keys: Option<BTreeSet<KeyTag>>) -> Option<CursorPart> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
    let mut heights = BTreeMap::new();
    let mut rest = &bytes[..];
    let mut checksum = None;
    while !rest.is_empty() {
        // A log ID is followed by its height, so 16 bytes at the end can only be the checksum.
        if let Ok(last) = rest.try_into() {
            checksum = Some(last);
            break;
        }

        let (log, tail) = rest.split_first_chunk()?;
        rest = tail;
        let height = read_number(&mut rest)?;

        // Require strictly ascending log IDs, so that each frontier has exactly one encoding.
        if heights
            .last_key_value()
            .is_some_and(|(last, _)| *last >= LogId(*log))
        {
            return None;
        }

        heights.insert(LogId(*log), height);
    }

    Some(CursorPart {
        heights,
        checksum,
        keys,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OURS: StoreId = StoreId([7; 16]);

    fn resume_point(position: u64, store: StoreId) -> ResumePoint {
        ResumePoint::Cursor(Cursor::bare(store, Position(position)))
    }

    #[test]
    fn cursor_accepts_only_canonical_text() {
        let text = "07070707070707070707070707070707.42";
        assert_eq!(text.parse(), Ok(resume_point(42, OURS)));
        assert_eq!(resume_point(42, OURS).to_string(), text);

        for bad in [
            "",
            "42",
            "07.42",
            ".",
            "07070707070707070707070707070707.",
            "p1.!",
            "p1.AAAA",
            "p1..AA",
            "p1.~",
            "p1.~x",
        ] {
            assert!(
                matches!(
                    bad.parse::<ResumePoint>(),
                    Err(CursorError::Malformed { .. })
                ),
                "{bad:?} was accepted"
            );
        }

        for position in ["+1", "-1", "01", "1 ", "18446744073709551616"] {
            let text = format!("{OURS}.{position}");
            assert!(
                text.parse::<ResumePoint>().is_err(),
                "{text:?} was accepted"
            );
        }
    }

    #[test]
    fn resolve_rejects_foreign_store_and_future_position() {
        let cursor = |position, store| Cursor::bare(store, Position(position));
        assert_eq!(cursor(5, OURS).resolve(OURS, Position(5)), Ok(Position(5)));
        assert_eq!(cursor(0, OURS).resolve(OURS, Position(0)), Ok(Position(0)));
        assert_eq!(
            cursor(6, OURS).resolve(OURS, Position(5)),
            Err(CursorError::BeyondEnd {
                position: Position(6),
                last: Position(5)
            })
        );

        let other = StoreId([8; 16]);
        assert_eq!(
            cursor(1, other).resolve(OURS, Position(5)),
            Err(CursorError::ForeignStore {
                found: other,
                ours: OURS
            })
        );
    }

    fn resume_points() -> impl Strategy<Value = ResumePoint> {
        let heights = prop::collection::btree_map(any::<[u8; 16]>(), any::<u64>(), 0..8);
        let keys = prop::option::of(prop::collection::btree_set(
            any::<[u8; 4]>().prop_map(KeyTag),
            0..4,
        ));
        let checksum = any::<Option<[u8; 16]>>();
        let part = (heights, checksum, keys).prop_map(|(heights, checksum, keys)| CursorPart {
            heights: heights
                .into_iter()
                .map(|(log, height)| (LogId(log), height))
                .collect(),
            checksum,
            keys,
        });

        let cursor =
            any::<([u8; 4], u64, u64, Option<u64>)>().prop_map(|(node, end, hash, tag)| {
                let node = KeyTag(node);
                let end = Position(end);
                let commit = CommitId { end, hash };
                ResumePoint::Cursor(Cursor {
                    history: Some(History { node, commit }),
                    tag: tag.map(DeliveryTag),
                    ..Cursor::bare(OURS, Position(42))
                })
            });

        prop_oneof![
            cursor,
            (any::<[u8; 16]>(), any::<u64>())
                .prop_map(|(store, position)| resume_point(position, StoreId(store))),
            prop::collection::vec(part, 1..4).prop_map(ResumePoint::Portable),
        ]
    }

    proptest! {
        #[test]
        fn resume_point_round_trips_through_text(point in resume_points()) {
            prop_assert_eq!(point.to_string().parse(), Ok(point));
        }

        #[test]
        fn accepted_text_is_canonical(text in "(p1\\.)?[0-9a-zA-Z._-]{0,60}") {
            if let Ok(point) = text.parse::<ResumePoint>() {
                prop_assert_eq!(point.to_string().to_lowercase(), text.to_lowercase());
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in any::<String>()) {
            let _result = text.parse::<ResumePoint>();
        }
    }
}
