//! The view of a part of an alert.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::audience::Audience;
use crate::ids::{ChangeId, MemberCode, RecordId};
use crate::schema::alert_elements::Indicator;
use crate::view::{Conflicts, WallUs};

/// Indicators for which an alert's core has no room. People see it as a piece of its alert only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartView {
    /// The record.
    pub id: RecordId,
    /// The alert that it belongs to.
    pub alert: RecordId,
    /// Its number among the parts of this owner, from 1.
    pub number: u16,
    /// The member that made it.
    pub owner: MemberCode,
    /// The members that may write it: those of the alert.
    pub writers: Vec<MemberCode>,
    /// The members that alone can read it, the owner among them; absent for the whole federation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audience: Option<Audience>,
    /// What to look for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indicators: Vec<Indicator>,
    /// When it last changed, by the changer's clock; different for different states.
    pub modified_at: WallUs,
    /// Its newest changes: what an edit of it rests on.
    pub version: Vec<ChangeId>,
    /// Concurrent values that nobody has settled yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub conflicts: Conflicts,
    /// Something of it was written by a newer version and is not shown.
    pub newer_than_node: bool,
    /// A change of it lies past a fork.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forked: bool,
}
