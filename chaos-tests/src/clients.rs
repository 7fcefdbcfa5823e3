//! Clients of the API that are programs of Python, some of them with a browser. `make client-tools` installs what they need;
//! without it, or without chromium, whoever wants them is told why there are none.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::lab::Client;

/// Where `make client-tools` put the programs.
const TOOLS_ENV: &str = "VATRA_CLIENT_TOOLS";

/// Folder of the installed programs.
pub fn tools_dir() -> Option<PathBuf> {
    let dir = env::var_os(TOOLS_ENV).map(PathBuf::from).filter(|dir| dir.join("st").exists());
    if dir.is_none() {
        eprintln!("skipped: {TOOLS_ENV} does not name a directory that contains schemathesis; run this through make");
    }
    dir
}

/// Folder of our own programs.
pub fn scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients")
}

/// A program that works with a browser on the consoles of these nodes.
pub fn browser_command(program: &str, options: &[&str], nodes: &[&Client]) -> Option<Command> {
    let tools = tools_dir()?;
    let browser = ["chromium", "chromedriver"].map(|name| Path::new("/usr/bin").join(name));
    if let Some(missing) = browser.iter().find(|program| !program.exists()) {
        eprintln!("skipped: {} is missing; install the packages chromium and chromium-driver", missing.display());
        return None;
    }
    let mut command = Command::new(tools.join("python"));
    command.arg(scripts_dir().join(program)).args(options).args(browser).env("PYTHONDONTWRITEBYTECODE", "1");
    for client in nodes {
        command.args([&client.url(), client.token()]);
    }
    Some(command)
}

/// Runs a program to its good end; gives what it printed.
///
/// # Errors
/// It did not run or did not end well, with all that it said.
pub fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{command:?}: {}\n{out}\n{err}", output.status);
    Ok(out.into_owned())
}
