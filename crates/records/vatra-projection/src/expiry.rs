//! Expiry index and watermark for alerts and contacts.
//!
//! Views do not depend on a clock. Instead, each node keeps a watermark: the point in the expiry index up to which it
//! has notified subscribers, by the time that it trusts. Lists, views and events treat a record as expired if it is at or below
//! the watermark. Queries for the present moment compare with that time directly.

use std::sync::Arc;

use vatra_protocol::{RecordId, WallMs, codec};
use vatra_schema::enums::AlertStatus;
use vatra_schema::view::{Summary, View};
use vatra_store::{Commit, MetaKey, ReadError, SmallRows, Snapshot};

use crate::Result;

/// Key prefix of the expiry index. The expiry time and the record ID follow.
const PREFIX: &[u8] = b"expires/";
/// Meta key of the expiry watermark.
const WATERMARK_KEY: MetaKey = MetaKey::new("expired");

/// The time at which a record expires. Values are ordered like the keys of the expiry index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub struct Expiry {
    /// The expiry time.
    pub at: WallMs,
    /// The record that expires.
    pub record: RecordId,
}

impl Expiry {
    /// The lowest possible value.
    pub const FIRST: Expiry = Expiry {
        at: WallMs(0),
        record: RecordId([0; 16]),
    };

    /// Returns the highest possible value with the time `at`.
    pub fn last_at(at: WallMs) -> Expiry {
        Expiry {
            at,
            record: RecordId([0xff; 16]),
        }
    }

    /// Returns the expiry of `view`, or `None` if it never expires.
    pub fn of(view: &View) -> Option<Expiry> {
        Some(Expiry {
            at: view.expires()?,
            record: view.id(),
        })
    }

    /// Returns the value that immediately precedes this one.
    pub fn previous(self) -> Expiry {
        match u128::from_be_bytes(self.record.0).checked_sub(1) {
            Some(record) => Expiry {
                record: RecordId(record.to_be_bytes()),
                ..self
            },
            None => Expiry::last_at(WallMs(self.at.0.saturating_sub(1))),
        }
    }

    /// Returns the key of this value's index row.
    pub fn key(self) -> Vec<u8> {
        [PREFIX, &self.at.0.to_be_bytes(), &self.record.0].concat()
    }

    fn from_key(key: &[u8]) -> Option<Expiry> {
        let (at, record) = key.strip_prefix(PREFIX)?.split_first_chunk()?;
        Some(Expiry {
            at: WallMs(u64::from_be_bytes(*at)),
            record: RecordId::from_slice(record)?,
        })
    }
}

/// Reads the expiry watermark, up to which subscribers have been notified of expired records.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn watermark(snapshot: &Snapshot) -> Result<Expiry, ReadError> {
    let row = match snapshot.meta(WATERMARK_KEY) {
        // Treat a corrupt watermark as missing. The expiry notices are then emitted again.
        Err(ReadError::Corrupt(_)) => None,
        row => row?,
    };
    Ok(row
        .and_then(|row| codec::decode(&row, "the expiry watermark").ok())
        .unwrap_or(Expiry::FIRST))
}

/// Adds the expiry watermark to `commit`.
pub fn save_watermark(commit: &mut Commit, watermark: Expiry) {
    commit.meta.push((WATERMARK_KEY, codec::encode(&watermark)));
}

/// Returns up to `limit` expiries greater than `after`, in ascending order.
pub fn after(snapshot: &Snapshot, after: Expiry, limit: usize) -> Result<Vec<Expiry>, ReadError> {
    let mut expiries = parse_page(snapshot.index_with_prefix(PREFIX, Some(&after.key()), limit)?);
    expiries.sort_unstable();
    Ok(expiries)
}

/// Returns up to `limit` expiries less than or equal to `last`, in descending order.
pub fn up_to(snapshot: &Snapshot, last: Expiry, limit: usize) -> Result<Vec<Expiry>, ReadError> {
    let mut expiries = parse_page(snapshot.index_up_to(PREFIX, &last.key(), limit)?);
    expiries.sort_unstable_by(|a, b| b.cmp(a));
    Ok(expiries)
}

/// Parses the keys of a page. Rows with a checksum mismatch are included, because the key holds all the data.
fn parse_page(page: SmallRows) -> Vec<Expiry> {
    let corrupt = page.corrupt.iter().map(|corruption| &corruption.key);
    page.rows
        .iter()
        .map(|(key, _)| key)
        .chain(corrupt)
        .filter_map(|key| Expiry::from_key(key))
        .collect()
}

/// Returns the summary of `view` that filters match against, with `is_expired` set according to `watermark`.
pub fn summary(view: &View, watermark: Expiry) -> Summary {
    apply_watermark(view.summary(), Expiry::of(view), watermark)
}

/// Returns `summary` with `is_expired` set if the record is active and `expires` is at or below `watermark`.
pub fn apply_watermark(summary: Summary, expires: Option<Expiry>, watermark: Expiry) -> Summary {
    let has_passed = expires.is_some_and(|expiry| expiry <= watermark);
    Summary {
        is_expired: has_passed && summary.status == AlertStatus::Active,
        ..summary
    }
}

/// Appends `"expired":true` to the JSON object `view` if `summary` is expired.
pub fn with_expired_flag(view: Vec<u8>, summary: &Summary) -> Arc<[u8]> {
    // The flag is not a field of the view, because the view's bytes enter the digest, which must not depend on a clock.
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
        let moment = |at, record: u128| Expiry {
            at: WallMs(at),
            record: RecordId(record.to_be_bytes()),
        };
        let all = [
            Expiry::FIRST,
            moment(1, 0),
            moment(1, 255),
            moment(1, 256),
            Expiry::last_at(WallMs(1)),
            moment(2, 0),
        ];
        for pair in all.windows(2) {
            assert!(
                pair[0] < pair[1] && pair[0].key() < pair[1].key(),
                "{pair:?}"
            );
        }

        for moment in all {
            assert_eq!(Expiry::from_key(&moment.key()), Some(moment));
        }
        assert_eq!(moment(2, 0).previous(), Expiry::last_at(WallMs(1)));
        assert_eq!(moment(1, 256).previous(), moment(1, 255));
    }
}
