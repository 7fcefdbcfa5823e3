//! Stream cursors and their text encoding.
//!
//! A cursor `<store id>.<position>` is valid only in the store that issued it. A portable cursor `p1.<frontier>`
//! encodes the subscriber's frontier (a version vector with one height per log) and is valid on any node. A node delivers
//! sealed events only for the sealing keys that it has, so the frontier can differ by key: see [`CursorPart`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use thiserror::Error;
use vatra_protocol::{LogId, Position};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor {
    /// Store that issued the cursor.
    pub store: StoreId,
    /// Last position that the subscriber has processed.
    pub position: Position,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.store, self.position)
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

/// The first bytes of a public sealing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyTag([u8; 4]);

impl KeyTag {
    /// Returns the tag of a public sealing key.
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
            write_height(&mut bytes, *height);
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
    #[error("invalid cursor {found:?}: expected <32 hexadecimal characters>.<position>")]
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
}

impl Cursor {
    /// Validates the cursor against the store `ours`, which ends at `last`, and returns the position after which to
    /// resume.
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
        let malformed = || CursorError::Malformed {
            found: text.chars().take(80).collect(),
        };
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
        parse_cursor(text).ok_or_else(|| CursorError::Malformed {
            found: text.chars().take(80).collect(),
        })
    }
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let (store, position) = text.split_once('.')?;
    let mut id = [0; 16];
    hex::decode_to_slice(store, &mut id).ok()?;
    // Accept only the canonical form of the position: no sign and no leading zeros.
    let is_canonical = position.bytes().all(|b| b.is_ascii_digit())
        && (position == "0" || !position.starts_with('0'));
    if !is_canonical {
        return None;
    }

    Some(Cursor {
        store: StoreId(id),
        position: Position(position.parse().ok()?),
    })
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

/// Appends `height` in unsigned LEB128.
fn write_height(bytes: &mut Vec<u8>, mut height: u64) {
    while height >= 0x80 {
        bytes.push(height.to_le_bytes()[0] | 0x80);
        height >>= 7;
    }
    bytes.push(height.to_le_bytes()[0]);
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
        let digits;
        (digits, rest) = tail.split_at(tail.iter().position(|byte| *byte < 0x80)? + 1);

        let height = digits
            .iter()
            .rev()
            .fold(0, |height: u64, byte| height << 7 | u64::from(byte & 0x7f));

        // Require the shortest form and strictly ascending log IDs, so that each frontier has exactly one encoding.
        let mut shortest = Vec::new();
        write_height(&mut shortest, height);
        if shortest != digits
            || heights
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
        ResumePoint::Cursor(Cursor {
            store,
            position: Position(position),
        })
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
        let cursor = |position, store| Cursor {
            store,
            position: Position(position),
        };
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

        prop_oneof![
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
