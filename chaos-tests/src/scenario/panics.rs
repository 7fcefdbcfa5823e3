//! Panics of a run: caught with their place, so that the core's are told from the harness's own.

use std::any::Any;
use std::cell::RefCell;
use std::sync::Once;

/// A panic that was caught.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CaughtPanic {
    /// File and line.
    pub location: String,
    /// What it said.
    pub message: String,
}

impl CaughtPanic {
    /// Whether it came from the code that runs in a node, not from the simulator around it.
    #[must_use]
    pub(super) fn is_in_core(&self) -> bool {
        !self.location.contains("chaos-tests/") && !self.location.starts_with("src/")
    }
}

thread_local! {
    static LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_CAPTURING: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs something that catches its panics; a panic is not printed, its place is kept.
///
/// # Errors
/// The panic that it caught.
pub(super) fn capture<T>(work: impl FnOnce() -> Result<T, Box<dyn Any + Send>>) -> Result<T, CaughtPanic> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_CAPTURING.with_borrow(|is| *is) {
                let location = info.location().map(|at| format!("{}:{}", at.file(), at.line()));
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
        let location = LOCATION.with_borrow_mut(Option::take).unwrap_or_else(|| "an unknown location".to_owned());
        let text = payload.downcast_ref::<String>().cloned();
        let message = text.or_else(|| payload.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        CaughtPanic { location, message: message.unwrap_or_else(|| "no message".to_owned()) }
    })
}
