//! Node-local progress of deletions, and of restorations after a statement became void.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use super::{Pruned, decode_items, push_item};
use crate::codec::DecodeError;
use crate::{ChangeId, LogId};

/// The state of two-phase deletion that is not replicated. It never affects which changes are hidden.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionProgress {
    /// For each statement that is not due, the time that the node has been running since its arrival, in milliseconds.
    pub ages_ms: BTreeMap<ChangeId, u64>,
    /// For each checkpoint that hid active records, their number, without those that another checkpoint of the same key
    /// counts. While a member has such a checkpoint, none of its checkpoints becomes due.
    pub suspended: BTreeMap<ChangeId, u64>,
    /// Entries that a void statement had hidden, and that have not been applied again yet.
    pub restoring: Pruned,
    /// Entries whose bytes are partly or wholly absent although no valid statement permits it.
    pub missing: Pruned,
}

#[derive(Encode, Decode)]
enum Item {
    Age(ChangeId, u64),
    Suspended(ChangeId, u64),
    Restoring((LogId, u64, u64)),
    Missing((LogId, u64, u64)),
}

impl DeletionProgress {
    /// Encodes the state for local storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let ages = self.ages_ms.iter().map(|(id, age)| Item::Age(*id, *age));
        let suspended = self
            .suspended
            .iter()
            .map(|(id, records)| Item::Suspended(*id, *records));
        let ranges = self
            .restoring
            .ranges()
            .map(Item::Restoring)
            .chain(self.missing.ranges().map(Item::Missing));
        let mut list = Vec::new();
        for item in ages.chain(suspended).chain(ranges) {
            push_item(&mut list, &item);
        }

        list
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// Returns a [`DecodeError`] if the input is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<DeletionProgress, DecodeError> {
        let mut progress = DeletionProgress::default();
        for item in decode_items(bytes, "the deletion progress")? {
            match item {
                Item::Age(id, age) => progress.ages_ms.extend([(id, age)]),
                Item::Suspended(id, records) => progress.suspended.extend([(id, records)]),
                Item::Restoring((log, from, to)) => progress.restoring.insert(log, from, to),
                Item::Missing((log, from, to)) => progress.missing.insert(log, from, to),
            }
        }

        Ok(progress)
    }
}
