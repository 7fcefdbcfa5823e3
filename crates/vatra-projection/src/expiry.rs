//! When records cease to count: an alert expires, a contact ends.
//!
//! Views know no clock, so every node notes by its own how far it has told its readers of that. Whether a record is
//! expired in lists, views and events follows from that mark, or from the clock where somebody asks just now.

use std::sync::Arc;

use vatra_model::schema::enums::AlertStatus;
use vatra_model::view::{Summary, View};
use vatra_model::{RecordId, WallMs, codec};
use vatra_store::{Commit, MetaKey, ReadError, SmallRows, Snapshot};

use crate::Result;

/// What the keys of index rows begin with that tell when records cease to count; the time and the record follow.
const PREFIX: &[u8] = b"expires/";
/// Up to where readers were told.
const WATERMARK_KEY: MetaKey = MetaKey::new("expired");

/// The moment at which one record ceases to count, in the order of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub struct Expiry {
    /// When.
    pub at: WallMs,
    /// Which record.
    pub record: RecordId,
}

impl Expiry {
    /// Before every other.
    pub const FIRST: Expiry = Expiry { at: WallMs(0), record: RecordId([0; 16]) };

    /// The last that may be at a moment.
    pub fn last_at(at: WallMs) -> Expiry {
        Expiry { at, record: RecordId([0xff; 16]) }
    }

    /// When a view ceases to count, if it ever does.
    pub fn of(view: &View) -> Option<Expiry> {
        Some(Expiry { at: view.expires()?, record: view.id() })
    }

    /// The one right before this.
    pub fn previous(self) -> Expiry {
        match u128::from_be_bytes(self.record.0).checked_sub(1) {
            Some(record) => Expiry { record: RecordId(record.to_be_bytes()), ..self },
            None => Expiry::last_at(WallMs(self.at.0.saturating_sub(1))),
        }
    }

    /// The key of its index row.
    pub fn key(self) -> Vec<u8> {
        [PREFIX, &self.at.0.to_be_bytes(), &self.record.0].concat()
    }

    fn from_key(key: &[u8]) -> Option<Expiry> {
        let (at, record) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
        Some(Expiry { at: WallMs(u64::from_be_bytes(*at)), record: RecordId::from_slice(record)? })
    }
}

/// Up to where this store has told its readers of expired records.
///
/// # Errors
/// The store cannot be read.
pub fn watermark(snapshot: &Snapshot) -> Result<Expiry, ReadError> {
    let row = match snapshot.meta(WATERMARK_KEY) {
        // One that is damaged says nothing: then records are told of once more.
        Err(ReadError::Corrupt(_)) => None,
        row => row?,
    };
    Ok(row.and_then(|row| codec::decode(&row, "the expiry watermark").ok()).unwrap_or(Expiry::FIRST))
}

/// Notes that with a commit.
pub fn save_watermark(commit: &mut Commit, watermark: Expiry) {
    commit.meta.push((WATERMARK_KEY, codec::encode(&watermark)));
}

/// The first after one, in order.
pub fn after(snapshot: &Snapshot, after: Expiry, limit: usize) -> Result<Vec<Expiry>, ReadError> {
    let mut expiries = parse_page(snapshot.index_with_prefix(PREFIX, Some(&after.key()), limit)?);
    expiries.sort_unstable();
    Ok(expiries)
}

/// The last up to and including one, the latest first.
pub fn up_to(snapshot: &Snapshot, last: Expiry, limit: usize) -> Result<Vec<Expiry>, ReadError> {
    let mut expiries = parse_page(snapshot.index_up_to(PREFIX, &last.key(), limit)?);
    expiries.sort_unstable_by(|a, b| b.cmp(a));
    Ok(expiries)
}

/// What stands in a key is whole even if the empty value's checksum is not.
fn parse_page(page: SmallRows) -> Vec<Expiry> {
    let corrupt = page.corrupt.iter().map(|corruption| &corruption.key);
    page.rows.iter().map(|(key, _)| key).chain(corrupt).filter_map(|key| Expiry::from_key(key)).collect()
}

/// What filters see of a view in a store that has told its readers so far.
pub fn summary(view: &View, watermark: Expiry) -> Summary {
    apply_watermark(view.summary(), Expiry::of(view), watermark)
}

/// The same of a view's own summary.
pub fn apply_watermark(summary: Summary, expires: Option<Expiry>, watermark: Expiry) -> Summary {
    let has_passed = expires.is_some_and(|expiry| expiry <= watermark);
    Summary { is_expired: has_passed && summary.status == AlertStatus::Active, ..summary }
}

/// A view's JSON as readers get it: beside its fields it says whether the record is expired.
pub fn with_expired_flag(view: Vec<u8>, summary: &Summary) -> Arc<[u8]> {
    let mut json = view;
    if summary.is_expired && json.pop_if(|last| *last == b'}').is_some() {
        json.extend_from_slice(b",\"expired\":true}");
    }
    json.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_order_matches_key_order() {
        let moment = |at, record: u128| Expiry { at: WallMs(at), record: RecordId(record.to_be_bytes()) };
        let all =
            [Expiry::FIRST, moment(1, 0), moment(1, 255), moment(1, 256), Expiry::last_at(WallMs(1)), moment(2, 0)];
        for pair in all.windows(2) {
            assert!(pair[0] < pair[1] && pair[0].key() < pair[1].key(), "{pair:?}");
        }
        for moment in all {
            assert_eq!(Expiry::from_key(&moment.key()), Some(moment));
        }
        assert_eq!(moment(2, 0).previous(), Expiry::last_at(WallMs(1)));
        assert_eq!(moment(1, 256).previous(), moment(1, 255));
    }
}
