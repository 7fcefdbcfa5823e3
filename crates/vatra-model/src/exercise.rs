//! Exercises. Their records are sealed for the members that take part, in logs of the exercise's own realm (ADR 0058).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Realm;
use crate::draft::DraftError;
use crate::ids::digest16;

/// Longest name of an exercise.
pub const NAME_BYTES_MAX: usize = 32;
/// What a name looks like.
pub const NAME_PATTERN: &str = "^[A-Za-z0-9-]{1,32}$";
/// The external id of the alert that announces an exercise. Its owner is the controller, its audience takes part, and the
/// exercise ends when it does.
pub const ANNOUNCEMENT: &str = "exercise";
/// Every title of an exercise is shown with this before it.
pub const TITLE_PREFIX: &str = "EXERCISE ";

/// The exercise that a record belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Exercise {
    /// Its realm.
    pub id: Realm,
    /// Its name, in capitals.
    pub name: String,
}

impl Exercise {
    /// The exercise of a name, whatever its case.
    ///
    /// # Errors
    /// The name does not fit [`NAME_PATTERN`].
    pub fn from_name(name: &str) -> Result<Exercise, DraftError> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(DraftError::new(
                "exercise",
                "is not a valid exercise name",
                format!("use 1 to {NAME_BYTES_MAX} letters, digits and hyphens"),
            ));
        }
        let name = name.to_ascii_uppercase();
        // The first letters keep any name from giving the realm of operations.
        let [a, b, c, d, e, f, ..] = digest16("vatra exercise v1", &[name.as_bytes()]);
        Ok(Exercise { id: Realm([b'e', b'x', a, b, c, d, e, f]), name })
    }
}
