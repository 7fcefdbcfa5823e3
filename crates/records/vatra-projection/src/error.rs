//! The error type of this crate.

use std::error::Error;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use vatra_protocol::ChangeError;
use vatra_protocol::codec::DecodeError;
use vatra_protocol::entry::EntryError;
use vatra_protocol::pack::UnpackError;
use vatra_store::ReadError;

/// An error that occurs when the store cannot be accessed or its contents are inconsistent.
///
/// The alternate format (`{:#}`) also prints the chain of causes.
#[derive(Debug)]
pub struct ProjectionError {
    message: String,
    cause: Option<Box<dyn Error + Send + Sync>>,
}

/// A result whose error type defaults to [`ProjectionError`].
pub type Result<T, E = ProjectionError> = std::result::Result<T, E>;

impl ProjectionError {
    /// Creates an error that reports corrupt or inconsistent store contents.
    #[must_use]
    pub fn corrupt(message: impl Into<String>) -> ProjectionError {
        ProjectionError {
            message: message.into(),
            cause: None,
        }
    }

    /// Returns whether the error was caused by a failed read in the storage engine, rather than by corrupt data.
    ///
    /// Retrying the operation may succeed in that case.
    #[must_use]
    pub fn is_io(&self) -> bool {
        let mut cause = self.source();
        while let Some(error) = cause {
            if let Some(read) = error.downcast_ref::<ReadError>() {
                return matches!(read, ReadError::Engine(_));
            }
            cause = error.source();
        }
        false
    }
}

impl fmt::Display for ProjectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        let mut cause = self.source().filter(|_| f.alternate());
        while let Some(error) = cause {
            write!(f, ": {error}")?;
            cause = error.source();
        }
        Ok(())
    }
}

impl Error for ProjectionError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause
            .as_deref()
            .map(|cause| cause as &(dyn Error + 'static))
    }
}

/// Implements `From` for each error type, with a fixed message and the original error as the source.
macro_rules! from_errors {
    ($($error:ty => $message:literal),+ $(,)?) => {
        $(impl From<$error> for ProjectionError {
            fn from(error: $error) -> ProjectionError {
                ProjectionError { message: $message.to_owned(), cause: Some(Box::new(error)) }
            }
        })+
    };
}

from_errors! {
    ReadError => "failed to read the store",
    DecodeError => "failed to decode a row",
    UnpackError => "failed to unpack an entry",
    EntryError => "invalid entry",
    ChangeError => "failed to decode a change",
}

/// Converts an error or a missing value into a [`ProjectionError`] with a message.
pub(crate) trait Context<T> {
    fn context(self, message: &str) -> Result<T>;
    fn with_context(self, message: impl FnOnce() -> String) -> Result<T>;
}

impl<T> Context<T> for Option<T> {
    fn context(self, message: &str) -> Result<T> {
        self.ok_or_else(|| ProjectionError::corrupt(message))
    }

    fn with_context(self, message: impl FnOnce() -> String) -> Result<T> {
        self.ok_or_else(|| ProjectionError::corrupt(message()))
    }
}

impl<T, E: Error + Send + Sync + 'static> Context<T> for Result<T, E> {
    fn context(self, message: &str) -> Result<T> {
        self.with_context(|| message.to_owned())
    }

    fn with_context(self, message: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| ProjectionError {
            message: message(),
            cause: Some(Box::new(error)),
        })
    }
}

/// Runs `read`, and reports a panic in it as corruption with the description `problem`.
pub(crate) fn catch_panic<T>(problem: &'static str, read: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|_| Err(ProjectionError::corrupt(problem)))
}
