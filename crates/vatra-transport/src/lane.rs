//! Lanes: the streams of a link, one for each urgency.

use std::fmt;

use vatra_model::Class;

/// A stream of a link. Each lane is its own QUIC stream, so a full one never delays another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Lane {
    /// Hellos, frontiers, beacons, digests of what is held and wanted.
    Control = 0,
    /// Entries of class `flash`.
    Flash = 1,
    /// Entries of class `priority`.
    Priority = 2,
    /// Entries of class `routine`.
    Routine = 3,
    /// Entries of class `bulk`, and catch-up.
    Bulk = 4,
}

impl Lane {
    /// Number of lanes of a link.
    pub const COUNT: usize = 5;

    /// All lanes, in the order of their numbers.
    pub const ALL: [Lane; Lane::COUNT] = [Lane::Control, Lane::Flash, Lane::Priority, Lane::Routine, Lane::Bulk];

    /// Place of the lane in [`Lane::ALL`].
    #[must_use]
    pub fn index(self) -> usize {
        self as usize
    }

    pub(crate) fn from_number(number: u8) -> Option<Lane> {
        Lane::ALL.get(usize::from(number)).copied()
    }

    /// What QUIC sends first when there is more than the line takes: higher numbers.
    pub(crate) fn priority(self) -> i32 {
        -i32::from(self as u8)
    }

    /// The lane as people write it.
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
            assert_eq!((lane.index(), Lane::from_number(index as u8)), (index, Some(lane)));
        }
        assert_eq!(Lane::from_number(5), None);
    }

    #[test]
    fn each_class_maps_to_its_lane() {
        assert_eq!(Class::ALL.map(Lane::from), [Lane::Flash, Lane::Priority, Lane::Routine, Lane::Bulk]);
    }
}
