//! The key spaces of a store. Integers in keys are big-endian, so that byte order matches numeric order.

use std::fmt;

/// An ordered key space (table) of an engine. The numbers and names are part of the disk format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// Entries, keyed by log and sequence number.
    Entries = 1,
    /// Log metadata, keyed by log.
    Logs = 2,
    /// Entries past a fork, keyed by log, sequence number and hash.
    Strays = 3,
    /// The positions of each record's first and latest change, keyed by record.
    Ids = 4,
    /// The positions of each record's changes after the first, keyed by record and position.
    History = 5,
    /// Documents of edited records, keyed by record.
    Documents = 6,
    /// The stream of changes, keyed by position.
    Stream = 7,
    /// Small caller-defined rows, such as idempotency keys.
    Index = 8,
    /// Store-wide values, keyed by name.
    Meta = 9,
    /// State agreed by the nodes of the site.
    Site = 10,
    /// ID rows of recent commits that are not yet in [`Space::Ids`], keyed by a running number.
    Recent = 11,
    /// The hash chain over the stream, keyed by the last position of each commit.
    Commits = 12,
}

impl Space {
    /// The number of key spaces.
    pub const COUNT: usize = 12;

    /// All key spaces, in numeric order.
    pub const ALL: [Space; Space::COUNT] = [
        Space::Entries,
        Space::Logs,
        Space::Strays,
        Space::Ids,
        Space::History,
        Space::Documents,
        Space::Stream,
        Space::Index,
        Space::Meta,
        Space::Site,
        Space::Recent,
        Space::Commits,
    ];

    /// Returns the name used on disk and in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Space::Entries => "entries",
            Space::Logs => "logs",
            Space::Strays => "strays",
            Space::Ids => "ids",
            Space::History => "history",
            Space::Documents => "documents",
            Space::Stream => "stream",
            Space::Index => "index",
            Space::Meta => "meta",
            Space::Site => "site",
            Space::Recent => "recent",
            Space::Commits => "commits",
        }
    }

    /// Returns the index of this key space in [`Space::ALL`].
    #[must_use]
    pub(crate) const fn slot(self) -> usize {
        self as usize - 1
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_order_of_all() {
        for (slot, space) in Space::ALL.into_iter().enumerate() {
            assert_eq!(space.slot(), slot);
        }
    }
}
