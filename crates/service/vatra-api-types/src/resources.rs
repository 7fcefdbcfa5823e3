//! The requests and responses of each resource.

mod attention;
mod audiences;
mod bundles;
mod claims;
mod desk;
mod doctor;
mod erasures;
mod events;
mod exercises;
mod false_positives;
mod files;
mod finding_code;
mod imports;
mod inbox;
mod indicators;
mod links;
mod login;
mod logs;
mod maintenance;
mod members;
mod outages;
mod quarantine;
mod records;
mod search;
mod sinks;
mod site;
mod sources;
mod status;
mod subscriptions;
mod threads;

pub use attention::*;
pub use audiences::*;
pub use bundles::*;
pub use claims::*;
pub use desk::*;
pub use doctor::*;
pub use erasures::*;
pub use events::*;
pub use exercises::*;
pub use false_positives::*;
pub use files::*;
pub use finding_code::*;
pub use imports::*;
pub use inbox::*;
pub use indicators::*;
pub use links::*;
pub use login::*;
pub use logs::*;
pub use maintenance::*;
pub use members::*;
pub use outages::*;
pub use quarantine::*;
pub use records::*;
pub use search::*;
pub use sinks::*;
pub use site::*;
pub use sources::*;
pub use status::*;
pub use subscriptions::*;
pub use threads::*;

use crate::Problem;
use crate::limits::REASON_CHARS_MAX;

/// Checks that `reason` is a non-blank single line of at most [`REASON_CHARS_MAX`] characters.
///
/// # Errors
/// The error names the field `reason`.
pub fn check_reason(reason: &str) -> Result<(), Problem> {
    let chars = reason.chars().count();
    if reason.trim().is_empty() || chars > REASON_CHARS_MAX || reason.chars().any(char::is_control)
    {
        let detail =
            format!("reason must be one line of 1 to {REASON_CHARS_MAX} characters (got {chars})");
        return Err(Problem::field("reason", detail).with_limit(REASON_CHARS_MAX as u64));
    }
    Ok(())
}

/// Represents an incarnation as 16 hexadecimal digits, because not all JSON parsers support 64-bit integers.
mod incarnation_hex {
    use serde::{Deserialize as _, Deserializer, Serializer, de};
    use vatra_protocol::Incarnation;

    pub(super) fn serialize<S: Serializer>(
        incarnation: &Incarnation,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:016x}", incarnation.0))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Incarnation, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16)
            .map(Incarnation)
            .map_err(de::Error::custom)
    }
}
