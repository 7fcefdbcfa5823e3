//! Parts: records that hold the indicators that do not fit in the core of an alert, or the content of its
//! attachments ([`crate::file`]).
//!
//! The core lists the indicator count of each part, grouped by the member that created it. Part ids are derived from
//! that list, so no index of parts is needed. A part that the core does not list is not part of the alert.

use std::fmt;

use vatra_protocol::audience::Audience;
use vatra_protocol::ids::{MemberCode, RecordId};

use crate::change::{Create, IdSeed, Initiator, RecordKind, record_id};

/// The alert and part number from which a part's record id is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartName {
    /// Alert that the part belongs to.
    pub alert: RecordId,
    /// Hash of the file of which the part holds a chunk, or `None` if it holds indicators.
    pub file: Option<[u8; 32]>,
    /// Number among the parts of the same owner and file, starting at 1.
    pub number: u16,
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "part:{}:{}", self.alert, self.number)?;
        if let Some(file) = &self.file {
            write!(f, ":{}", hex::encode(file))?;
        }
        Ok(())
    }
}

impl PartName {
    /// Returns the id seed for the part's create.
    #[must_use]
    pub fn id_seed(self) -> IdSeed {
        IdSeed::External(self.to_string())
    }

    /// Parses the id seed of a create. Returns `None` unless it is a part name in canonical form.
    #[must_use]
    pub fn from_id_seed(id_seed: &IdSeed) -> Option<PartName> {
        let IdSeed::External(text) = id_seed else {
            return None;
        };

        let (alert, number) = text.strip_prefix("part:")?.split_once(':')?;
        let (number, file) = match number.split_once(':') {
            Some((number, file)) => (number, Some(hex::FromHex::from_hex(file).ok()?)),
            None => (number, None),
        };
        let name = PartName {
            alert: alert.parse().ok()?,
            file,
            number: number.parse().ok()?,
        };
        (name.number > 0 && name.to_string() == *text).then_some(name)
    }
}

/// Reference from the core of an alert to one of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartRef {
    /// Member that created the part.
    pub owner: MemberCode,
    /// Number among the parts of this owner, starting at 1.
    pub number: u16,
    /// Record id of the part.
    pub id: RecordId,
    /// Number of indicators that the core lists for the part.
    pub indicators: u32,
    /// Whether the part no longer belongs to the alert.
    pub is_retired: bool,
}

/// Derives the record id of a part. A part has the same writers as its alert, so no other member can create or edit it.
#[must_use]
pub fn part_id(
    name: PartName,
    writers: &[MemberCode],
    owner: MemberCode,
    audience: Option<Audience>,
) -> RecordId {
    let create = Create {
        kind: RecordKind::Part,
        writers: writers.to_vec(),
        id_seed: name.id_seed(),
        ops: Vec::new(),
        initiator: Initiator::Person,
        audience,
    };
    record_id(owner, &create)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_part_names_parse() {
        let name = PartName {
            alert: RecordId([0xab; 16]),
            file: None,
            number: 7,
        };
        assert_eq!(name.to_string(), format!("part:{}:7", "ab".repeat(16)));
        assert_eq!(PartName::from_id_seed(&name.id_seed()), Some(name));

        let id = "ab".repeat(16);
        for other in [
            format!("part:{id}:07"),
            format!("part:{id}:0"),
            format!("part:{id}"),
            id.clone(),
            format!("part:{id}:+7"),
        ] {
            assert_eq!(
                PartName::from_id_seed(&IdSeed::External(other.clone())),
                None,
                "{other}"
            );
        }

        assert_eq!(PartName::from_id_seed(&IdSeed::Nonce([0; 16])), None);
    }
}
