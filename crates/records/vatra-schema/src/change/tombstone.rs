//! Tombstones: the changes that remain of imported records after their pruning or erasure (docs/design/imports.md).

use vatra_protocol::audience::Audience;
use vatra_protocol::control::{EncodeResult, KEY_TYPE, Writer};
use vatra_protocol::ids::{ChangeId, RecordId};

use super::keys::{KEY_ERASED, KEY_RECORD, KEY_STATUS, TYPE_TOMBSTONE};
use crate::enums::AlertStatus;

/// The owner's statement that an imported record has ended, so that importing it again has no effect.
///
/// A tombstone is not part of the record's history, and is therefore neither pruned nor erased with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The record, whose id is derived from its external id.
    pub record: RecordId,
    /// The status with which the record ended. Never `active`.
    pub status: AlertStatus,
    /// The first create of the record, if it was erased. The tombstone has no effect while that change is visible, so
    /// that undoing the erasure restores the record.
    pub erased: Option<ChangeId>,
    /// Whether the change has a status or a key that this version does not know. Not encoded.
    pub is_newer: bool,
    /// Audience of the record. Not encoded: see [`Change::with_audience`](super::Change::with_audience).
    pub audience: Option<Audience>,
}

impl Tombstone {
    pub(super) fn encode(&self, e: &mut Writer<'_>) -> EncodeResult {
        e.map(3 + u64::from(self.erased.is_some()))?
            .u64(KEY_TYPE)?
            .u64(TYPE_TOMBSTONE)?;
        e.u64(KEY_RECORD)?
            .bytes(&self.record.0)?
            .u64(KEY_STATUS)?
            .str(self.status.as_str())?;
        if let Some(create) = &self.erased {
            e.u64(KEY_ERASED)?.bytes(&create.0)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    #[test]
    fn tombstone_golden() {
        let encode = |status, erased| {
            let change = Change::Tombstone(Tombstone {
                record: RecordId([1; 16]),
                status,
                erased,
                is_newer: false,
                audience: None,
            });
            let bytes = change.encode();
            (hex::encode(&bytes), Change::decode(&bytes) == Ok(change))
        };

        let record = "01".repeat(16);
        let create = "02".repeat(16);
        assert_eq!(
            encode(AlertStatus::Resolved, None),
            (format!("a300060650{record}181b687265736f6c766564"), true)
        );
        assert_eq!(
            encode(AlertStatus::Cancelled, Some(ChangeId([2; 16]))),
            (
                format!("a400060650{record}181b6963616e63656c6c6564181c50{create}"),
                true
            )
        );
        assert!(!encode(AlertStatus::Active, None).1);
    }

    #[test]
    fn tombstone_with_unknown_status_still_ends_its_record() {
        let expected = Change::Tombstone(Tombstone {
            record: RecordId([1; 16]),
            status: AlertStatus::Resolved,
            erased: None,
            is_newer: true,
            audience: None,
        });

        // The statuses are the text "over" and an array.
        for status in ["646f766572", "8101"] {
            let encoded = format!("a300060650{}181b{status}", "01".repeat(16));
            let bytes = hex::decode(encoded).expect("hexadecimal");
            assert_eq!(Change::decode(&bytes).as_ref(), Ok(&expected));
        }
    }
}
