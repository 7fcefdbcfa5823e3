//! Classification of engine failures as a full disk, an I/O error or corruption.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::engine::{EngineError, ReadOnlyReason};

/// Returns the reason that commits are rejected after `error`.
pub(crate) fn reason(error: &EngineError) -> ReadOnlyReason {
    match error {
        EngineError::Full(_) => ReadOnlyReason::Full,
        EngineError::Corrupt { .. } => ReadOnlyReason::Corrupt,
        EngineError::ReadOnly(reason) => *reason,
        EngineError::Io(error) => ReadOnlyReason::from_io(error),
        EngineError::Reopened | EngineError::Closed => ReadOnlyReason::Io,
    }
}

/// Converts an I/O error, distinguishing a full disk from other failures.
pub(crate) fn from_io(error: io::Error) -> EngineError {
    match ReadOnlyReason::from_io(&error) {
        ReadOnlyReason::Full => EngineError::Full(error),
        // An engine reports a damaged header or page number in this way. The operating system never does.
        _ if matches!(
            error.kind(),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
        ) =>
        {
            EngineError::Corrupt {
                location: "the database file",
                detail: error.to_string(),
            }
        }
        _ => EngineError::Io(error),
    }
}

/// Runs engine code and converts a panic into a corruption error. Engines may panic on corrupt files.
pub(crate) fn guarded<T>(
    location: &'static str,
    run: impl FnOnce() -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    catch_engine_panic(run).unwrap_or_else(|panic| Err(from_panic(location, &*panic)))
}

/// Runs engine code and catches any panic. The panic hook can detect this with [`panics_are_errors`].
pub(crate) fn catch_engine_panic<T>(run: impl FnOnce() -> T) -> std::thread::Result<T> {
    let before = CAUGHT.replace(true);
    let result = catch_unwind(AssertUnwindSafe(run));
    CAUGHT.set(before);
    result
}

thread_local! {
    static CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether a panic on this thread would currently be converted into a store error.
///
/// Engines may panic on corrupt files. A panic hook can call this to stay silent, so that users see only the error.
#[must_use]
pub fn panics_are_errors() -> bool {
    CAUGHT.get()
}

pub(crate) fn from_panic(
    location: &'static str,
    panic: &(dyn std::any::Any + Send),
) -> EngineError {
    let text = if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.as_str()
    } else {
        "no details"
    };

    let detail = format!("internal engine failure: {text}");
    EngineError::Corrupt { location, detail }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_panic_becomes_corruption_error() {
        let mut is_silenced = false;
        let result: Result<(), _> = guarded("the database file", || {
            is_silenced = panics_are_errors();
            panic!("injected");
        });

        assert!(matches!(result, Err(EngineError::Corrupt { .. })));
        assert!(is_silenced);
        assert!(!panics_are_errors());
    }
}
