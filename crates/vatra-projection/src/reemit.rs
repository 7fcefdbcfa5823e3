//! Events that are told again. Readers of the stream go past an event whose entry cannot be read; once the entry is put back,
//! all its events are told again, so that damage leaves no hole in a subscription (P7 in docs/promises.md).

use vatra_model::Position;
use vatra_store::{ReadError, Snapshot};

use crate::Result;

/// What the keys of the rows begin with that say which events are due; the position follows.
const PREFIX: &[u8] = b"again/";

/// The key of the row that says that the event at a position is due.
pub fn key(position: Position) -> Vec<u8> {
    [PREFIX, &position.0.to_be_bytes()].concat()
}

/// Events that are due after a position, lowest first, at most so many, and whether there are more. A damaged row is as
/// good as a whole one: its key says all.
pub fn due(snapshot: &Snapshot, after: Position, max: usize) -> Result<(Vec<Position>, bool), ReadError> {
    let page = snapshot.index_with_prefix(PREFIX, Some(&key(after)), max)?;
    let position = |key: &[u8]| Some(Position(u64::from_be_bytes(key.strip_prefix(PREFIX)?.try_into().ok()?)));
    let intact = page.rows.iter().filter_map(|(key, _)| position(key));
    let mut all: Vec<Position> = intact.chain(page.corrupt.iter().filter_map(|row| position(&row.key))).collect();
    all.sort_unstable();
    Ok((all, page.has_more))
}
