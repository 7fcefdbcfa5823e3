//! The saved progress of a named subscription or a sink, and its text encoding.
//!
//! The text is a [`Cursor`] for the prefix without gaps. If later positions are done too, `+` and their ranges follow in
//! Base64. Each range is two LEB128 numbers: its distance from the previous range, and its length minus one.

use std::str::FromStr;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use vatra_protocol::Position;

use super::{Cursor, CursorError, read_number, write_number};
use crate::PositionSet;

/// The positions of one store that a consumer has acknowledged or accepted, or that were filtered out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedProgress {
    /// Names the history to which `done` refers. Its position is the end of the prefix of `done`.
    pub cursor: Cursor,
    /// The positions that are not delivered again.
    pub done: PositionSet,
}

impl SavedProgress {
    /// Encodes the progress, without the last ranges if the text would exceed `bytes_max`. Their events are then
    /// repeated.
    #[must_use]
    pub fn encode(&self, bytes_max: usize) -> String {
        let cursor = self.cursor.to_string();
        let text_bytes_max = bytes_max.saturating_sub(cursor.len() + 1);
        let range_bytes_max = text_bytes_max / 4 * 3;

        let mut bytes = Vec::new();
        let mut previous = self.done.prefix_end();
        for range in self.done.ranges() {
            let fitting = bytes.len();
            write_number(&mut bytes, range.start().0 - previous.0);
            write_number(&mut bytes, range.end().0 - range.start().0);
            if bytes.len() > range_bytes_max {
                bytes.truncate(fitting);
                break;
            }

            previous = *range.end();
        }

        if bytes.is_empty() {
            return cursor;
        }
        format!("{cursor}+{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for SavedProgress {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<SavedProgress, CursorError> {
        let (cursor, ranges) = text.split_once('+').unwrap_or((text, ""));
        let cursor: Cursor = cursor.parse()?;
        let done = parse_ranges(cursor.position, ranges);
        let done = done.ok_or_else(|| CursorError::malformed(text))?;
        Ok(SavedProgress { cursor, done })
    }
}

fn parse_ranges(prefix_end: Position, text: &str) -> Option<PositionSet> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
    let mut rest = &bytes[..];
    let mut done = PositionSet::up_to(prefix_end);

    while !rest.is_empty() {
        let first = done.last().0.checked_add(read_number(&mut rest)?)?;
        let last = first.checked_add(read_number(&mut rest)?)?;
        done.insert(Position(first)..=Position(last));
    }
    Some(done)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::StoreId;

    proptest! {
        #[test]
        fn text_has_all_ranges_that_fit_and_no_other_position(
            ranges in prop::collection::vec((1..100_000_u64, 0..300_u64), 0..40),
            bytes_max in 40..300_usize,
        ) {
            let mut done = PositionSet::default();
            for (first, extra) in ranges {
                done.insert(Position(first)..=Position(first + extra));
            }
            let cursor = Cursor::bare(StoreId([7; 16]), done.prefix_end());
            let progress = SavedProgress { cursor, done };
            prop_assert_eq!(progress.encode(usize::MAX).parse(), Ok(progress.clone()));

            let text = progress.encode(bytes_max);
            let shortened: SavedProgress = text.parse().unwrap();
            let count = shortened.done.ranges().count();
            prop_assert!(text.len() <= bytes_max);
            prop_assert!(shortened.done.ranges().eq(progress.done.ranges().take(count)));
        }
    }
}
