//! Lanes: the prioritised streams of a link.

use std::fmt;

use crate::class::Class;

/// A prioritised channel within a link. Each lane uses its own streams, so a lane that the application does not
/// read does not block another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Lane {
    /// Control messages: hellos, frontiers, beacons, and digests of stored and wanted entries.
    Control = 0,
    /// New entries of the `flash` class.
    Flash = 1,
    /// New entries of the `follow-up` class.
    FollowUp = 2,
    /// Urgent entries that the peer has missed and requested, and the entries that they depend on.
    FlashCatchUp = 3,
    /// Urgent entries that are pushed in quantity: those of an import, and those that the sender had missed.
    FlashBacklog = 4,
    /// Entries of the `priority` class.
    Priority = 5,
    /// Entries of the `routine` class.
    Routine = 6,
    /// Entries of the `bulk` class, and the remaining catch-up (anti-entropy) traffic.
    Bulk = 7,
}

impl Lane {
    /// Number of lanes in this version.
    pub const COUNT: usize = 8;

    /// Maximum number of lanes in any version, and so of the streams that a peer may open.
    pub const COUNT_MAX: usize = 32;

    /// All lanes in numerical order, from most to least urgent.
    pub const ALL: [Lane; Lane::COUNT] = [
        Lane::Control,
        Lane::Flash,
        Lane::FollowUp,
        Lane::FlashCatchUp,
        Lane::FlashBacklog,
        Lane::Priority,
        Lane::Routine,
        Lane::Bulk,
    ];

    /// Returns the lane that carries the response to a catch-up request for `class`.
    ///
    /// Missed urgent entries have their own lane, so that they neither delay a new one nor wait for an import.
    #[must_use]
    pub fn of_response(class: Class) -> Lane {
        match class {
            Class::Flash | Class::FollowUp => Lane::FlashCatchUp,
            class => Lane::from(class),
        }
    }

    /// Returns the lane's index in [`Lane::ALL`].
    #[must_use]
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns the lane with this wire number, or `None` if this version does not know it.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Lane> {
        Lane::ALL.get(usize::from(number)).copied()
    }

    /// Returns the lane's lower-case name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Lane::Control => "control",
            Lane::Flash => "flash",
            Lane::FollowUp => "follow-up",
            Lane::FlashCatchUp => "flash-catch-up",
            Lane::FlashBacklog => "flash-backlog",
            Lane::Priority => "priority",
            Lane::Routine => "routine",
            Lane::Bulk => "bulk",
        }
    }
}

impl From<Class> for Lane {
    fn from(class: Class) -> Lane {
        match class {
            Class::Flash => Lane::Flash,
            Class::FollowUp => Lane::FollowUp,
            Class::Priority => Lane::Priority,
            Class::Routine => Lane::Routine,
            Class::Bulk => Lane::Bulk,
        }
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lane_numbers_match_indexes() {
        for (index, lane) in Lane::ALL.into_iter().enumerate() {
            assert_eq!(
                (lane.index(), Lane::from_number(index as u8)),
                (index, Some(lane))
            );
        }
        assert_eq!(Lane::from_number(8), None);
    }

    #[test]
    fn each_class_maps_to_its_lane() {
        assert_eq!(
            Class::OF_ENTRIES.map(Lane::from),
            [
                Lane::Flash,
                Lane::FollowUp,
                Lane::Priority,
                Lane::Routine,
                Lane::Bulk
            ]
        );
    }

    #[test]
    fn missed_flash_entries_rank_between_new_flash_and_priority_entries() {
        let missed = Lane::of_response(Class::Flash);
        assert!(Lane::from(Class::FollowUp) < missed);
        assert!(missed < Lane::from(Class::Priority));
    }
}
