//! Exit codes, and the mapping from errors to exit codes.

use std::io;
use std::process::ExitCode;

use thiserror::Error;
use vatra_config::privileges;

use super::{hints, print};

/// Description of the exit codes for `--help` and the manual pages.
pub(crate) const HELP: &str = "\
Exit codes:
  0  success
  1  rejected or failed; nothing was changed unless the message says so
  2  usage error; nothing was attempted
  3  partial success; the failed items are listed on stderr
  4  node unreachable";

/// Outcome of a command. The numeric values are a stable part of the CLI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// The command succeeded.
    Success = 0,
    /// The node rejected the request, or the command failed locally.
    Failure = 1,
    /// The arguments are invalid.
    Usage = 2,
    /// Some items succeeded and others failed.
    Partial = 3,
    /// The node did not respond.
    Unreachable = 4,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Invalid arguments that clap cannot detect. The command has not attempted anything.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct UsageError(pub(crate) String);

/// Returns a usage error with the given message.
pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    UsageError(message.into()).into()
}

/// Prints an error with its causes and any hint, and returns the exit code.
pub(crate) fn report(error: &anyhow::Error) -> Exit {
    if is_closed_pipe(error) {
        // The reader closed the pipe, as `head` does. This is not a failure.
        return Exit::Success;
    }

    let exit = classify(error);
    print::error(&format!("{error:#}"));
    if let Some(remedy) = error.downcast_ref().and_then(hints::for_error) {
        print::hint(&remedy);
    }

    if let Some(user) = privileges::node_user()
        && privileges::is_denied(error)
    {
        print::hint(&format!(
            "root works on this node as {user}; give the node directory to that user with `chown -R`, and check the \
             paths in node.toml and any symbolic links, which that user may have changed"
        ));
    }

    if exit == Exit::Usage {
        print::hint("for usage, run the command with --help");
    }

    exit
}

fn classify(error: &anyhow::Error) -> Exit {
    if error.downcast_ref::<UsageError>().is_some() {
        return Exit::Usage;
    }
    match error.downcast_ref() {
        Some(vatra_client::Error::Usage(_)) => Exit::Usage,
        Some(vatra_client::Error::Unreachable { .. }) => Exit::Unreachable,
        _ => Exit::Failure,
    }
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::BrokenPipe)
}
