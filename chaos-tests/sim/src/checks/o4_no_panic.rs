//! O4: no input causes a panic.

use std::any::Any;

use vatra_core::CoreInput;
use vatra_replica::Input;

/// Formats a caught panic as a violation. `at` names the input that was being processed.
#[must_use]
pub fn describe(node: usize, at: &str, panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message");
    format!("node {node} panicked while processing {at}: {text} (O4)")
}

/// Returns a short description of `input` for a panic report.
#[must_use]
pub fn name(input: &CoreInput) -> &'static str {
    let CoreInput::Replica(input) = input else {
        return "a local call";
    };
    match input {
        Input::LinkUp { .. } => "a link-up event",
        Input::LinkDown { .. } => "a link-down event",
        Input::RoundTrip { .. } => "a round-trip measurement",
        Input::Message { .. } => "a message",
        Input::Beacon { .. } => "a beacon",
        Input::Entries { .. } => "entries",
        Input::Tick => "a tick",
        _ => "another input",
    }
}
