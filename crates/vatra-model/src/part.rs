//! Parts of alerts: records that hold the indicators for which the core of an alert has no room.
//!
//! The core names its parts: for each member that made some, how many indicators each holds. Their ids follow from
//! that, so nobody needs an index of parts, and what the core does not name is no part of the alert.

use std::fmt;

use crate::audience::Audience;
use crate::change::{Create, IdSource, RecordKind, record_id};
use crate::ids::{MemberCode, RecordId};

/// Which part of which alert a record is: what makes its id unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartName {
    /// The alert.
    pub alert: RecordId,
    /// Its number among the parts of the same owner, from 1.
    pub number: u16,
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "part:{}:{}", self.alert, self.number)
    }
}

impl PartName {
    /// What a create of the part is named by.
    #[must_use]
    pub fn id_source(self) -> IdSource {
        IdSource::External(self.to_string())
    }

    /// The part that a create names; `None` when it names none in exactly this way.
    #[must_use]
    pub fn from_id_source(id_source: &IdSource) -> Option<PartName> {
        let IdSource::External(text) = id_source else { return None };
        let (alert, number) = text.strip_prefix("part:")?.split_once(':')?;
        let name = PartName { alert: alert.parse().ok()?, number: number.parse().ok()? };
        (name.number > 0 && name.to_string() == *text).then_some(name)
    }
}

/// A part of an alert, as the alert's core names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartRef {
    /// The member that made it.
    pub owner: MemberCode,
    /// Its number among the parts of this owner, from 1.
    pub number: u16,
    /// The record.
    pub id: RecordId,
    /// Indicators that it holds.
    pub indicators: u32,
}

/// Id of a part. Its writers are those of the alert, so nobody else can make or change it.
#[must_use]
pub fn part_id(name: PartName, writers: &[MemberCode], owner: MemberCode, audience: Option<Audience>) -> RecordId {
    let create = Create {
        kind: RecordKind::Part,
        writers: writers.to_vec(),
        id_source: name.id_source(),
        ops: Vec::new(),
        audience,
    };
    record_id(owner, &create)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_part_names_parse() {
        let name = PartName { alert: RecordId([0xab; 16]), number: 7 };
        assert_eq!(name.to_string(), format!("part:{}:7", "ab".repeat(16)));
        assert_eq!(PartName::from_id_source(&name.id_source()), Some(name));
        let id = "ab".repeat(16);
        for other in
            [format!("part:{id}:07"), format!("part:{id}:0"), format!("part:{id}"), id.clone(), format!("part:{id}:+7")]
        {
            assert_eq!(PartName::from_id_source(&IdSource::External(other.clone())), None, "{other}");
        }
        assert_eq!(PartName::from_id_source(&IdSource::Nonce([0; 16])), None);
    }
}
