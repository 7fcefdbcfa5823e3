//! Audiences: the sets of members that may read a sealed record.

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::exercise::Exercise;
use crate::ids::{MemberCode, Realm, digest16};
use crate::limits::MEMBERS_MAX;

/// The members that may read a sealed record: 1 to 64 member codes, sorted and without duplicates. The same members
/// form a distinct audience in each exercise.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "Vec<MemberCode>", into = "Vec<MemberCode>")]
pub struct Audience(Arc<[MemberCode]>, Option<Arc<Exercise>>);

/// Error for a list of member codes that is empty or too long to be an audience.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("an audience must have 1 to {MEMBERS_MAX} members")]
pub struct AudienceError;

impl Audience {
    /// Returns the same members scoped to `exercise`, or to normal operations if it is `None`.
    #[must_use]
    pub fn with_exercise(self, exercise: Option<Exercise>) -> Audience {
        Audience(self.0, exercise.map(Arc::new))
    }

    /// Returns the exercise that this audience belongs to, if any.
    #[must_use]
    pub fn exercise(&self) -> Option<&Exercise> {
        self.1.as_deref()
    }

    /// Returns the realm of this audience's entries.
    #[must_use]
    pub fn realm(&self) -> Realm {
        self.exercise().map_or(Realm::OPS, |exercise| exercise.id)
    }

    /// Returns the members in sorted order.
    #[must_use]
    pub fn members(&self) -> &[MemberCode] {
        &self.0
    }

    /// Returns the member codes as strings, in the form used by drafts.
    #[must_use]
    pub fn codes(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Returns whether the audience includes `member`.
    #[must_use]
    pub fn contains(&self, member: MemberCode) -> bool {
        self.0.contains(&member)
    }

    /// Returns whether `new` has a member that this audience does not. `None` is the whole federation.
    #[must_use]
    pub fn is_widened_by(&self, new: Option<&Audience>) -> bool {
        new.is_none_or(|new| new.members().iter().any(|member| !self.contains(*member)))
    }

    /// Returns the hash of the audience, which is an input to record ids.
    ///
    /// The members can be recovered from it by guessing, so it must never be sent unencrypted.
    #[must_use]
    pub fn name(&self) -> [u8; 16] {
        let codes: Vec<u8> = self.0.iter().flat_map(MemberCode::padded).collect();
        match &self.1 {
            None => digest16("vatra audience v1", &[&codes]),
            Some(exercise) => digest16("vatra exercise audience v1", &[&exercise.id.0, &codes]),
        }
    }
}

impl TryFrom<Vec<MemberCode>> for Audience {
    type Error = AudienceError;

    fn try_from(mut members: Vec<MemberCode>) -> Result<Audience, AudienceError> {
        members.sort_unstable();
        members.dedup();
        if (1..=MEMBERS_MAX).contains(&members.len()) {
            Ok(Audience(members.into(), None))
        } else {
            Err(AudienceError)
        }
    }
}

impl From<Audience> for Vec<MemberCode> {
    fn from(audience: Audience) -> Vec<MemberCode> {
        audience.0.to_vec()
    }
}

impl fmt::Display for Audience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.codes().join(", "))
    }
}
