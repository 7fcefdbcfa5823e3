//! The audience of a draft: its names, their resolution against the charter, and the audiences that a token may address.

use vatra_protocol::charter::CharterEpoch;
use vatra_protocol::limits::MEMBERS_MAX;
use vatra_protocol::{Audience, FieldError, MemberCode};

use crate::ErrorCode;
use crate::check::{self, CheckResult};
use crate::enums::Tlp;

/// Audience name for all current members and observers. The record is sealed for them.
pub const ALL: &str = "@all";
/// Audience name for the whole federation, including future members. The record is not sealed.
pub const FEDERATION: &str = "@federation";
/// Maximum length of a name in an audience, in bytes. An audience has at most [`MEMBERS_MAX`] names.
pub const AUDIENCE_NAME_BYTES_MAX: usize = 64;

const FIELD: &str = "audience";
const AUDIENCE_REMEDY: &str = "specify member codes, a charter group, or @all";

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
) -> Result<Option<Audience>, FieldError> {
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
                return Err(FieldError::new(
                    FIELD,
                    problem,
                    format!("choose from {}, {ALL}", known.join(", ")),
                ));
            }
        }
    }

    Audience::try_from(members)
        .map(Some)
        .map_err(|error| FieldError::new(FIELD, error.to_string(), AUDIENCE_REMEDY))
}

/// Builds the audience of a draft whose groups have been resolved, and checks that it includes all `writers`.
pub(crate) fn from_draft(
    codes: Option<Vec<String>>,
    writers: &[MemberCode],
) -> Result<Option<Audience>, FieldError> {
    let Some(codes) = codes else { return Ok(None) };
    let members: Option<Vec<MemberCode>> = codes.iter().map(|code| code.parse().ok()).collect();
    let audience = members
        .and_then(|members| Audience::try_from(members).ok())
        .ok_or_else(|| {
            FieldError::new(
                FIELD,
                "is not a valid list of member codes",
                AUDIENCE_REMEDY,
            )
        })?;

    match writers.iter().find(|writer| !audience.contains(**writer)) {
        Some(writer) => {
            let problem = format!("contains {writer}, which is not in the audience");
            Err(FieldError::new(
                "writers",
                problem,
                format!("add {writer} to the audience, or remove it from writers"),
            )
            .with_code(ErrorCode::NotReader))
        }
        None => Ok(Some(audience)),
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
    Err(FieldError::new(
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
        None => Err(FieldError::new(
            FIELD,
            format!("is required when tlp is {tlp}"),
            AUDIENCE_REMEDY,
        )),
        Some([]) => Err(FieldError::new(FIELD, "must not be empty", AUDIENCE_REMEDY)),
        Some(names) => check::each_up_to(FIELD, names, MEMBERS_MAX, |name| {
            check::token("", name, AUDIENCE_NAME_BYTES_MAX)
        }),
    }
}
