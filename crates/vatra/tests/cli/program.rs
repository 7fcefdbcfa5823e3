//! Runner for the `vatra` binary.

use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Runs the binary in `home`, without the user's `VATRA_API` and `VATRA_TOKEN` settings.
pub(crate) fn run(home: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_vatra"))
        .args(arguments)
        .current_dir(home)
        // An empty address also keeps the command away from a node that is installed on this host.
        .env("VATRA_API", "")
        .env_remove("VATRA_TOKEN")
        .stdin(Stdio::null())
        .output()
        .expect("failed to run vatra")
}

pub(crate) fn vatra(home: &Path, line: &str) -> Output {
    run(home, &Vec::from_iter(line.split_whitespace()))
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(crate) fn succeed(home: &Path, line: &str) -> String {
    let output = vatra(home, line);
    assert_eq!(output.status.code(), Some(0), "{line}: {}", stderr(&output));
    String::from_utf8(output.stdout).expect("output is UTF-8")
}

/// Runs a command that must exit with code 1 and returns its standard error.
pub(crate) fn fail(home: &Path, line: &str) -> String {
    let output = vatra(home, line);
    assert_eq!(
        output.status.code(),
        Some(1),
        "{line}: {}{}",
        stdout(&output),
        stderr(&output)
    );
    stderr(&output)
}
