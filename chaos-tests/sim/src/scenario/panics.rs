//! Panic capture with source locations, which distinguish panics of the node core from panics of the harness.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Once;

/// A captured panic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CaughtPanic {
    /// Source file and line.
    pub location: String,
    /// The panic message.
    pub message: String,
}

impl CaughtPanic {
    /// Returns whether the panic originated in node code rather than in this crate.
    #[must_use]
    pub(super) fn is_in_core(&self) -> bool {
        !self.location.contains("chaos-tests/") && !self.location.starts_with("src/")
    }
}

thread_local! {
    static LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_CAPTURING: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs `work`, which must catch its own panics, and records the location of a panic instead of printing it.
///
/// # Errors
///
/// Returns the panic that `work` caught.
pub(super) fn capture<T>(
    work: impl FnOnce() -> Result<T, Box<dyn Any + Send>>,
) -> Result<T, CaughtPanic> {
    static HOOK: Once = Once::new();

    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_CAPTURING.with_borrow(|is| *is) {
                let location = info
                    .location()
                    .map(|at| format!("{}:{}", at.file(), at.line()));
                LOCATION.with_borrow_mut(|slot| *slot = location);
            } else {
                before(info);
            }
        }));
    });
    IS_CAPTURING.with_borrow_mut(|is| *is = true);
    let outcome = work();
    IS_CAPTURING.with_borrow_mut(|is| *is = false);

    outcome.map_err(|payload| {
        let location = LOCATION
            .with_borrow_mut(Option::take)
            .unwrap_or_else(|| "an unknown location".to_owned());
        let text = payload.downcast_ref::<String>().cloned();
        let message = text.or_else(|| {
            payload
                .downcast_ref::<&str>()
                .map(|text| (*text).to_owned())
        });
        CaughtPanic {
            location,
            message: message.unwrap_or_else(|| "no message".to_owned()),
        }
    })
}
