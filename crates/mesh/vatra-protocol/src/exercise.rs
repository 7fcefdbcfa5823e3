//! Exercises. Their records are sealed for the participants and stored in entries of a separate realm
//! (docs/design/sealing.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::digest16;
use crate::{FieldError, Realm};

/// Maximum length of an exercise name in bytes.
pub const NAME_BYTES_MAX: usize = 32;
/// Regular expression for valid exercise names.
pub const NAME_PATTERN: &str = "^[A-Za-z0-9-]{1,32}$";

/// The exercise that a record belongs to.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
pub struct Exercise {
    /// Identifier of the exercise's realm.
    pub id: Realm,
    /// Name of the exercise in upper case.
    pub name: String,
}

impl Exercise {
    /// Returns the exercise with this name. Names are case-insensitive.
    ///
    /// # Errors
    /// Returns an error if the name does not match [`NAME_PATTERN`].
    pub fn from_name(name: &str) -> Result<Exercise, FieldError> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(FieldError::new(
                "exercise",
                "is not a valid exercise name",
                format!("use 1 to {NAME_BYTES_MAX} letters, digits and hyphens"),
            ));
        }

        let name = name.to_ascii_uppercase();
        // The `ex` prefix ensures that no name maps to the operations realm.
        let [a, b, c, d, e, f, ..] = digest16("vatra exercise v1", &[name.as_bytes()]);
        Ok(Exercise {
            id: Realm([b'e', b'x', a, b, c, d, e, f]),
            name,
        })
    }
}
