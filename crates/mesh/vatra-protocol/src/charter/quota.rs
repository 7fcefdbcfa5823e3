//! The storage quota: how many bytes of entries a member and each of its node keys may keep on every node
//! (docs/design/storage.md).
//!
//! Usage is one number per node key. What may still be written or stored depends on how far it exceeds the quota, in
//! steps of one sixteenth. Every threshold of a receiver lies above every threshold of a writer, so a receiver accepts
//! all that an honest writer has signed, in any order of arrival.

use crate::entry::{Entry, Slot};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

/// Bytes charged for the header, signature and key of an entry.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// Bytes charged for the stream and index rows of a change.
const CHANGE_OVERHEAD_BYTES: u64 = 128;
/// Bytes charged for a log, whose state every node keeps in memory.
const LOG_BYTES_MAX: u64 = 256 * KIB;
/// Number of empty logs that fit in a node's share, however small the share is.
const NODE_LOGS_MIN: u64 = 16_384;

/// The storage quota that a charter epoch sets. Sizes are counted before compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quota {
    /// Bytes that all node keys of one member may use together.
    pub member_bytes: u64,
    /// Bytes that one node key may use.
    pub node_bytes: u64,
}

/// The reason for which bytes are added, which determines how much of the reserve they may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaTier {
    /// A local write that may not use the reserve.
    Write,
    /// A local write of a flash alert or a response.
    WriteUrgent,
    /// A local write that ends an alert.
    WriteEnding,
    /// An entry from another node or a bundle.
    Receive,
    /// A flash entry, key announcement, statement or new log from another node or a bundle.
    ReceiveUrgent,
}

impl Quota {
    /// The quota of an epoch that sets none. One node can import 1,000,000 alerts of 4,000 bytes each.
    pub const DEFAULT: Quota = Quota {
        member_bytes: 8 * GIB,
        node_bytes: 4 * GIB,
    };
    /// The smallest share of a node, in bytes.
    pub const BYTES_MIN: u64 = MIB;
    /// The largest quota of a member, in bytes.
    pub const BYTES_MAX: u64 = 1024 * 1024 * GIB;

    /// Checks the bounds.
    ///
    /// # Errors
    /// Returns a description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        for (name, bytes) in [
            ("quota of a member", self.member_bytes),
            ("share of a node", self.node_bytes),
        ] {
            if !(Quota::BYTES_MIN..=Quota::BYTES_MAX).contains(&bytes) {
                let min = format_bytes(Quota::BYTES_MIN);
                let max = format_bytes(Quota::BYTES_MAX);
                return Err(format!(
                    "the {name} is {}, but must be {min} to {max}",
                    format_bytes(bytes)
                ));
            }
        }

        if self.node_bytes > self.member_bytes {
            return Err("the share of a node must not exceed the quota of a member".into());
        }
        Ok(())
    }

    /// Returns the bytes charged for each log, in addition to its entries.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        (self.node_bytes / NODE_LOGS_MIN).min(LOG_BYTES_MAX)
    }
}

impl Default for Quota {
    fn default() -> Quota {
        Quota::DEFAULT
    }
}

impl QuotaTier {
    /// Returns whether `bytes` may be added to `used` under a quota or share of `limit` bytes.
    #[must_use]
    pub fn admits(self, limit: u64, used: u64, bytes: u64) -> bool {
        let step = limit / 16;
        let threshold = limit + self as u64 * step;
        let total = used.saturating_add(bytes);
        if self >= QuotaTier::Receive {
            return total <= threshold;
        }
        // The last write may cross the threshold, so that a full quota is visible as such on every node.
        used < threshold && total <= threshold + step / 2
    }
}

/// Returns the bytes charged for an entry with `changes` changes whose stored encoding is `encoded_len` bytes long.
#[must_use]
pub fn charged_bytes(changes: usize, encoded_len: usize) -> u64 {
    ENTRY_OVERHEAD_BYTES + CHANGE_OVERHEAD_BYTES * changes as u64 + encoded_len as u64
}

impl Entry {
    /// Returns the bytes that this entry uses of its origin's quota. An erased change counts as its hash.
    #[must_use]
    pub fn charged_bytes(&self) -> u64 {
        let len = |slot: &Slot| 4 + slot.bytes().map_or(32, <[u8]>::len);
        charged_bytes(self.changes.len(), self.changes.iter().map(len).sum())
    }
}

/// Formats a size with a binary unit and at most one decimal, such as `512 KiB` or `1.5 GiB`.
#[must_use]
pub fn format_bytes(bytes: u64) -> String {
    let units = [
        (1024 * GIB, "TiB"),
        (GIB, "GiB"),
        (MIB, "MiB"),
        (KIB, "KiB"),
    ];
    match units.into_iter().find(|(size, _)| bytes >= *size) {
        None => format!("{bytes} bytes"),
        Some((size, unit)) if bytes.is_multiple_of(size) => format!("{} {unit}", bytes / size),
        Some((size, unit)) => format!("{}.{} {unit}", bytes / size, bytes % size * 10 / size),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn default_share_admits_one_million_records_of_4000_bytes() {
        // An entry has at most 128 KiB, so it carries 32 such alerts.
        let import = charged_bytes(32, 32 * 4_004) * 1_000_000 / 32 + Quota::DEFAULT.log_bytes();
        assert!(import < Quota::DEFAULT.node_bytes, "{import}");
    }

    #[test]
    fn bounds_are_checked() {
        let check = |member_bytes, node_bytes| {
            Quota {
                member_bytes,
                node_bytes,
            }
            .check()
        };
        assert_eq!(check(MIB, MIB), Ok(()));
        assert_eq!(Quota::DEFAULT.check(), Ok(()));
        assert_eq!(
            check(GIB, MIB / 2),
            Err("the share of a node is 512 KiB, but must be 1 MiB to 1024 TiB".into())
        );
        assert!(check(MIB, 2 * MIB).is_err() && check(u64::MAX, MIB).is_err());
        assert_eq!(format_bytes(3 * GIB / 2), "1.5 GiB");
    }

    proptest! {
        #[test]
        fn receiver_accepts_all_that_a_writer_admitted(
            writes in prop::collection::vec((0..3_usize, 1..200_000_u64), 0..200),
        ) {
            let tiers = [
                QuotaTier::Write,
                QuotaTier::WriteUrgent,
                QuotaTier::WriteEnding,
            ];

            let mut used = 0;
            for (tier, bytes) in writes {
                used += if tiers[tier].admits(MIB, used, bytes) {
                    bytes
                } else {
                    0
                };
            }

            prop_assert!(QuotaTier::Receive.admits(MIB, 0, used));
            prop_assert!(!QuotaTier::ReceiveUrgent.admits(MIB, MIB + MIB / 4, 1));
        }
    }
}
