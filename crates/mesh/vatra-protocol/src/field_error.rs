//! The error for invalid input, which names the field and the remedy.

use thiserror::Error;

/// Validation error in a request or setting. Nothing was changed, and the user must correct the named field.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {problem}; {remedy}")]
pub struct FieldError {
    /// Path of the field, such as `references[2].url`. Empty if the error concerns the whole document.
    pub field: String,
    /// Description of the problem, phrased to follow the field name, with the limit and the actual value.
    pub problem: String,
    /// Advice on how to fix the problem.
    pub remedy: String,
    /// Machine-readable cause.
    pub code: Option<&'static str>,
}

impl FieldError {
    /// Creates an error for `field`.
    #[must_use]
    pub fn new(
        field: impl Into<String>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> FieldError {
        FieldError {
            field: field.into(),
            problem: problem.into(),
            remedy: remedy.into(),
            code: None,
        }
    }

    /// Sets the machine-readable cause.
    #[must_use]
    pub fn with_code(mut self, code: impl Into<&'static str>) -> FieldError {
        self.code = Some(code.into());
        self
    }

    /// Prefixes the field path with the path of the enclosing value.
    #[must_use]
    pub fn within(mut self, outer: &str) -> FieldError {
        self.field = match self.field.is_empty() {
            true => outer.to_owned(),
            false if self.field.starts_with('[') => format!("{outer}{}", self.field),
            false => format!("{outer}.{}", self.field),
        };
        self
    }
}
