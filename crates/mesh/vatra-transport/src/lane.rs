//! Lanes: the prioritised streams of a link.

use std::fmt;

use vatra_protocol::Class;

/// A prioritised channel within a link. Each lane uses its own streams, so a lane that the application does not
/// read does not block another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Lane {
    /// Control messages: hellos, frontiers, beacons, and digests of stored and wanted entries.
    Control = 0,
    /// Entries of the `flash` class.
    Flash = 1,
    /// Entries of the `priority` class.
    Priority = 2,
    /// Entries of the `routine` class.
    Routine = 3,
    /// Entries of the `bulk` class, and catch-up (anti-entropy) traffic.
    Bulk = 4,
}

impl Lane {
    /// Number of lanes per link.
    pub const COUNT: usize = 5;

    /// All lanes in numerical order, from most to least urgent.
    pub const ALL: [Lane; Lane::COUNT] = [
        Lane::Control,
        Lane::Flash,
        Lane::Priority,
        Lane::Routine,
        Lane::Bulk,
    ];

    /// Returns the lane's index in [`Lane::ALL`].
    #[must_use]
    pub fn index(self) -> usize {
        self as usize
    }

    pub(crate) fn from_number(number: u8) -> Option<Lane> {
        Lane::ALL.get(usize::from(number)).copied()
    }

    /// Returns the lane's lower-case name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Lane::Control => "control",
            Lane::Flash => "flash",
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
        assert_eq!(Lane::from_number(5), None);
    }

    #[test]
    fn each_class_maps_to_its_lane() {
        assert_eq!(
            Class::ALL.map(Lane::from),
            [Lane::Flash, Lane::Priority, Lane::Routine, Lane::Bulk]
        );
    }
}
