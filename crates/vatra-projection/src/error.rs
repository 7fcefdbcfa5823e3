//! What can go wrong in working with a store.

use std::error::Error;
use std::fmt;
use std::io;

use vatra_model::change::ChangeError;
use vatra_model::codec::DecodeError;
use vatra_model::entry::EntryError;
use vatra_model::pack::UnpackError;
use vatra_store::ReadError;

/// A store cannot be read, or what stands in it does not hold together. `{:#}` prints the causes as well.
#[derive(Debug)]
pub struct ProjectionError {
    message: String,
    cause: Option<Box<dyn Error + Send + Sync>>,
}

/// Of what fails by the store.
pub type Result<T, E = ProjectionError> = std::result::Result<T, E>;

impl ProjectionError {
    /// What stands in the store does not hold together.
    #[must_use]
    pub fn corrupt(message: impl Into<String>) -> ProjectionError {
        ProjectionError { message: message.into(), cause: None }
    }

    /// Whether reading failed by the disk, so that trying again may help, and not by what stands on it.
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
        self.cause.as_deref().map(|cause| cause as &(dyn Error + 'static))
    }
}

/// Errors that are told as what failed while a store was worked with.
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
    io::Error => "file operation failed",
}

/// Says what was being done when something failed, or was not there.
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
        self.map_err(|error| ProjectionError { message: message(), cause: Some(Box::new(error)) })
    }
}
