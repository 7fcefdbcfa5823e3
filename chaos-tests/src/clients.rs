//! Runner for the Python API clients, some of which drive a browser.
//!
//! `make test-all` installs their dependencies. If those or Chromium are missing, the functions here panic in CI.
//! Elsewhere they report a skip and return `None`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::lab::Client;
use crate::prerequisites::{has_file, skip_outside_ci};

/// Environment variable that names the directory in which `make test-all` installed the tools.
const TOOLS_ENV: &str = "VATRA_CLIENT_TOOLS";

/// Returns the directory of the installed tools, or `None` if they are not installed.
pub fn tools_dir() -> Option<PathBuf> {
    let dir = env::var_os(TOOLS_ENV)
        .map(PathBuf::from)
        .filter(|dir| dir.join("st").exists());
    if dir.is_none() {
        skip_outside_ci(format_args!(
            "{TOOLS_ENV} does not name a directory with schemathesis; run `make test-all`"
        ));
    }
    dir
}

/// Resolves a path that is relative to `chaos-tests/` in this repository.
pub fn source_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Builds the command for a script that drives a browser against the consoles of `nodes`.
///
/// Returns `None` if the client tools, Chromium or its driver are not installed.
pub fn browser_command(program: &str, options: &[&str], nodes: &[&Client]) -> Option<Command> {
    let tools = tools_dir()?;
    let browser = ["chromium", "chromedriver"].map(|name| Path::new("/usr/bin").join(name));
    if !browser.iter().all(|program| has_file(program)) {
        return None;
    }

    let mut command = Command::new(tools.join("python"));
    command
        .arg(source_path("browser").join(program))
        .args(options)
        .args(browser)
        .env("PYTHONDONTWRITEBYTECODE", "1");

    for client in nodes {
        command.args([&client.url(), client.token()]);
    }

    Some(command)
}

/// Runs `command` to completion and returns its standard output.
///
/// # Errors
///
/// Fails if the command cannot be started or exits unsuccessfully. In the latter case the error includes its output.
pub fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command
        .output()
        .with_context(|| format!("failed to run {command:?}"))?;
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{command:?}: {}\n{out}\n{err}",
        output.status
    );

    Ok(out.into_owned())
}
