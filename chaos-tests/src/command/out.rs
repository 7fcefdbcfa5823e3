//! Output for the subcommands. If standard output is closed early, for example by `head`, the command exits silently.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// Exit code when standard output is closed before the verdict is printed. Matches termination by `SIGPIPE`.
pub(super) const CLOSED_EXIT_CODE: u8 = 141;

/// Prints `text` to standard output, without colours if it is not a terminal.
///
/// # Errors
///
/// Fails if the write fails; see [`is_closed_pipe`].
pub(super) fn text(text: impl Display) -> io::Result<()> {
    let mut out = anstream::stdout().lock();
    write!(out, "{text}")?;
    out.flush()
}

/// Prints `text` and a newline to standard output.
///
/// # Errors
///
/// Same as [`text`].
pub(super) fn line(text: impl Display) -> io::Result<()> {
    self::text(format_args!("{text}\n"))
}

/// Prints a line to standard error and ignores write errors.
pub(super) fn note(text: impl Display) {
    drop(writeln!(anstream::stderr().lock(), "{text}"));
}

/// Returns whether `error` was caused by a closed pipe.
pub(super) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes
        .into_iter()
        .any(|cause| cause.kind() == ErrorKind::BrokenPipe)
}
