//! Points in the event stream, expressed as log heights so that another node can resume from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_projection::lineage::Lineage;
use vatra_protocol::limits::SITE_CURSOR_BYTES_MAX;
use vatra_protocol::{LogId, Position, WallMs};
use vatra_stream::{CURSOR_PARTS_MAX, CursorPart, KeyTag, ResumePoint};

/// Number of logs that a portable cursor can list, if they have fewer than 16,384 entries on average.
pub const CURSOR_LOGS_MAX: usize = 160;

/// A stream position and the log heights that this node had when its stream ended there.
#[derive(Clone, Debug, Default)]
pub struct StreamPoint {
    /// The position of the last stream row.
    pub position: Position,
    /// The height of each log whose events the stream contains.
    pub heights: BTreeMap<LogId, u64>,
    /// The lineage by which the heights are compressed.
    pub lineage: Arc<Lineage>,
    /// The sealing keys for which the stream has all events of those entries.
    pub keys: BTreeSet<KeyTag>,
    /// The subscription's progress for other sealing keys, which this node cannot advance.
    pub carried: Vec<CursorPart>,
    /// The time up to which the stream reports every expiry.
    pub expired_to: WallMs,
}

impl StreamPoint {
    /// Takes the progress for other sealing keys from an `earlier` portable cursor of the same subscription. Their
    /// events then wait for a node that can decrypt them, and are neither skipped nor repeated.
    pub fn carry_over(&mut self, earlier: Option<&str>) {
        let Some(Ok(ResumePoint::Portable(parts))) = earlier.map(str::parse) else {
            return;
        };

        let remainder = |part: CursorPart| {
            let keys = part.keys.as_ref()? - &self.keys;
            (!keys.is_empty()).then_some(CursorPart {
                keys: Some(keys),
                ..part
            })
        };

        // One part of the cursor is reserved for this node's own progress.
        self.carried = parts
            .into_iter()
            .filter_map(remainder)
            .take(CURSOR_PARTS_MAX - 1)
            .collect();
    }

    /// Lowers the heights to those that the `portable` cursor covers too. A cursor that cannot be parsed covers nothing.
    pub fn limit_to(&mut self, portable: &str) {
        let shared = match portable.parse() {
            // The other parts are carried over for sealing keys that their node lacks.
            Ok(ResumePoint::Portable(parts)) => parts.first().map(|it| self.shared_heights(it)),
            _ => None,
        };
        self.heights = shared.unwrap_or_default();
    }

    /// Returns the `portable` cursor without the entries beyond this point, or `None` if it cannot be parsed. Each of
    /// its parts keeps its sealing keys.
    pub fn cap(&self, portable: &str) -> Option<String> {
        let Ok(ResumePoint::Portable(parts)) = portable.parse() else {
            return None;
        };
        let (first, carried) = parts.split_first()?;

        let cap_part = |part: &CursorPart| {
            let heights = self.shared_heights(part);
            CursorPart {
                keys: part.keys.clone(),
                ..self.lineage.compress(&heights, CURSOR_LOGS_MAX)
            }
        };
        let capped = StreamPoint {
            position: self.position,
            heights: self.shared_heights(first),
            lineage: self.lineage.clone(),
            keys: first.keys.clone().unwrap_or_default(),
            carried: carried.iter().map(cap_part).collect(),
            expired_to: self.expired_to,
        };
        capped.portable()
    }

    /// Returns the heights that both this point and `part` cover.
    fn shared_heights(&self, part: &CursorPart) -> BTreeMap<LogId, u64> {
        let covered = self.lineage.expand(part);

        let mut heights = self.heights.clone();
        for (log, height) in &mut heights {
            *height = covered.get(log).map_or(0, |covered| *covered.min(height));
        }
        heights
    }

    /// Encodes the point as a portable cursor.
    ///
    /// Carried parts and logs that do not fit are omitted, so their events may be repeated.
    pub fn portable(&self) -> Option<String> {
        self.portable_within(SITE_CURSOR_BYTES_MAX)
    }

    /// Like [`StreamPoint::portable`], but in at most `bytes_max` bytes.
    pub fn portable_within(&self, bytes_max: usize) -> Option<String> {
        // The encoded size also depends on the heights, so try fewer logs until the cursor fits.
        for logs_max in (0..=CURSOR_LOGS_MAX).rev().step_by(16) {
            let mut parts = vec![CursorPart {
                keys: Some(self.keys.clone()),
                ..self.lineage.compress(&self.heights, logs_max)
            }];
            parts.extend_from_slice(&self.carried);

            while !parts.is_empty() {
                let text = ResumePoint::Portable(parts.clone()).to_string();
                if text.len() <= bytes_max {
                    return Some(text);
                }
                parts.pop();
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a point at `heights`, in logs that have no predecessors.
    fn point_at(heights: BTreeMap<LogId, u64>) -> StreamPoint {
        let mut lineage = Lineage::default();
        let member = "UA".parse().expect("valid member code");
        for log in heights.keys() {
            lineage.insert(
                *log,
                member,
                vatra_protocol::NodeKey([1; 32]),
                Some(Vec::new().into()),
            );
        }

        StreamPoint {
            heights,
            lineage: Arc::new(lineage),
            ..StreamPoint::default()
        }
    }

    #[test]
    fn limited_point_covers_only_what_both_have() {
        let [a, b, c] = [1, 2, 3].map(|number| LogId([number; 16]));
        let other = point_at([(a, 7), (b, 2)].into()).portable().unwrap();

        let mut point = point_at([(a, 5), (b, 5), (c, 5)].into());
        point.limit_to(&other);
        assert_eq!(point.heights, [(a, 5), (b, 2), (c, 0)].into());

        point.limit_to("");
        assert_eq!(point.portable(), point_at(BTreeMap::new()).portable());
    }

    #[test]
    fn cap_lowers_every_part_and_keeps_its_keys() {
        let log = LogId([1; 16]);
        let cursor = |heights: [u64; 3]| {
            let parts = heights
                .into_iter()
                .zip(1..)
                .map(|(height, key)| CursorPart {
                    heights: [(log, height)].into(),
                    checksum: None,
                    keys: Some([KeyTag::of(&[key; 32])].into()),
                });
            ResumePoint::Portable(parts.collect()).to_string()
        };

        let point = point_at([(log, 5)].into());
        assert_eq!(point.cap(&cursor([9, 7, 3])), Some(cursor([5, 5, 3])));
        assert_eq!(point.cap(""), None);
    }

    #[test]
    fn logs_that_do_not_fit_are_omitted() {
        for (height, expected) in [(10_000, CURSOR_LOGS_MAX), (u64::MAX - 1, 112)] {
            let heights = (0..1_000_u128)
                .map(|number| (LogId(number.to_be_bytes()), height))
                .collect();
            let text = point_at(heights).portable().expect("a cursor always fits");
            let Ok(ResumePoint::Portable(parts)) = text.parse() else {
                panic!("invalid cursor {text}")
            };
            assert!(text.len() <= 4_096);
            assert_eq!(parts[0].heights.len(), expected);
        }
    }

    #[test]
    fn progress_for_missing_sealing_keys_is_carried_over() {
        let tags =
            |keys: &[u8]| BTreeSet::from_iter(keys.iter().map(|key| KeyTag::of(&[*key; 32])));
        let part = |height, keys: &[u8]| CursorPart {
            heights: BTreeMap::from([(LogId([1; 16]), height)]),
            checksum: None,
            keys: Some(tags(keys)),
        };

        let mut cursor: Option<String> = None;
        for (height, keys, expected) in [
            (3, &[1, 2][..], vec![part(3, &[1, 2])]),
            (5, &[2], vec![part(5, &[2]), part(3, &[1])]),
            (7, &[], vec![part(7, &[]), part(5, &[2]), part(3, &[1])]),
            (9, &[1, 2], vec![part(9, &[1, 2])]),
        ] {
            let mut point = StreamPoint {
                keys: tags(keys),
                ..point_at(part(height, keys).heights)
            };
            point.carry_over(cursor.as_deref());
            cursor = point.portable();
            assert_eq!(cursor, Some(ResumePoint::Portable(expected).to_string()));
        }
    }
}
