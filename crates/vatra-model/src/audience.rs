//! Audiences: the sets of members that may read a sealed record.

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::charter::CharterEpoch;
use crate::draft::DraftError;
use crate::exercise::Exercise;
use crate::ids::{MemberCode, Realm, digest16};
use crate::limits::MEMBERS_MAX;
use crate::schema::check::{self, CheckResult};
use crate::schema::enums::Tlp;

/// Audience name for all current members and observers. The record is sealed for them.
pub const ALL: &str = "@all";
/// Audience name for the whole federation, including future members. The record is not sealed.
pub const FEDERATION: &str = "@federation";

const FIELD: &str = "audience";
const AUDIENCE_REMEDY: &str = "specify member codes, a charter group, or @all";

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
    /// Resolves member codes and `@group` names to an audience, which always includes `owner`.
    ///
    /// Returns `None` for [`FEDERATION`].
    ///
    /// # Errors
    /// Returns an error if `names` is empty or contains a name that is not defined in `epoch`.
    pub fn resolve(
        names: &[String],
        owner: MemberCode,
        epoch: &CharterEpoch,
    ) -> Result<Option<Audience>, DraftError> {
        check_names(Some(names), Tlp::Clear)?;
        if names == [FEDERATION] {
            return Ok(None);
        }

        let all_codes = || epoch.members.iter().map(|member| member.code);
        let mut members = vec![owner];
        for name in names {
            let group = name
                .strip_prefix('@')
                .and_then(|group| epoch.groups.get(group));
            match (group, all_codes().find(|code| code.as_str() == name)) {
                _ if name == ALL => members.extend(all_codes()),
                (Some(group), _) => members.extend(group.members()),
                (None, Some(code)) => members.push(code),
                (None, None) => {
                    let groups = epoch.groups.keys().map(|group| format!("@{group}"));
                    let known: Vec<String> = all_codes()
                        .map(|code| code.to_string())
                        .chain(groups)
                        .collect();
                    let problem =
                        format!("contains {name:?}, which is not a member or group in the charter");
                    return Err(DraftError::new(
                        FIELD,
                        problem,
                        format!("choose from {}, {ALL}", known.join(", ")),
                    ));
                }
            }
        }

        Audience::try_from(members)
            .map(Some)
            .map_err(|error| DraftError::new(FIELD, error.to_string(), AUDIENCE_REMEDY))
    }

    /// Builds the audience of a draft whose groups have been resolved, and checks that it includes all `writers`.
    pub(crate) fn from_draft(
        codes: Option<Vec<String>>,
        writers: &[MemberCode],
    ) -> Result<Option<Audience>, DraftError> {
        let Some(codes) = codes else { return Ok(None) };
        let members: Option<Vec<MemberCode>> = codes.iter().map(|code| code.parse().ok()).collect();
        let audience = members
            .and_then(|members| Audience::try_from(members).ok())
            .ok_or_else(|| {
                DraftError::new(
                    FIELD,
                    "is not a valid list of member codes",
                    AUDIENCE_REMEDY,
                )
            })?;

        match writers.iter().find(|writer| !audience.contains(**writer)) {
            Some(writer) => {
                let problem = format!("contains {writer}, which is not in the audience");
                Err(DraftError::new(
                    "writers",
                    problem,
                    format!("add {writer} to the audience, or remove it from writers"),
                ))
            }
            None => Ok(Some(audience)),
        }
    }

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

/// Checks that a token of `own` that may address only `allowed` may write to `audience`.
///
/// An `audience` of `None` is the whole federation, and an `allowed` of `None` is an unrestricted token.
///
/// # Errors
/// Returns an error that names the members whom the token may not address.
pub fn check_addressable(
    audience: Option<&Audience>,
    own: MemberCode,
    allowed: Option<&[MemberCode]>,
) -> CheckResult {
    let Some(allowed) = allowed else {
        return Ok(());
    };

    let join = |members: Vec<&MemberCode>| {
        Vec::from_iter(members.into_iter().map(MemberCode::as_str)).join(", ")
    };
    let forbidden = audience.map_or("the whole federation".to_owned(), |audience| {
        join(
            audience
                .members()
                .iter()
                .filter(|member| **member != own && !allowed.contains(member))
                .collect(),
        )
    });

    if forbidden.is_empty() {
        return Ok(());
    }

    let allowed = join(
        allowed
            .iter()
            .filter(|member| **member != own)
            .chain([&own])
            .collect(),
    );
    Err(DraftError::new(
        FIELD,
        format!("includes {forbidden}, which the token is not allowed to address"),
        format!(
            "write only to records whose audience is limited to {allowed}, or use another token"
        ),
    ))
}

/// Validates a draft's audience as far as is possible without a charter.
pub(crate) fn check_names(names: Option<&[String]>, tlp: Tlp) -> CheckResult {
    match names.filter(|names| *names != [FEDERATION]) {
        None if tlp <= Tlp::Green => Ok(()),
        None => Err(DraftError::new(
            FIELD,
            format!("is required when tlp is {tlp}"),
            AUDIENCE_REMEDY,
        )),
        Some([]) => Err(DraftError::new(FIELD, "must not be empty", AUDIENCE_REMEDY)),
        Some(names) => {
            check::each_up_to(FIELD, names, MEMBERS_MAX, |name| check::token("", name, 64))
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
