//! Runner for `vatra` commands against one node.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use serde_json::Value;

/// Timeout of a command, in seconds.
const COMMAND_SECONDS_MAX: u64 = 60;

/// Runner for `vatra` commands that use the directory of one node.
pub struct Cli<'a> {
    binary: &'a Path,
    dir: PathBuf,
}

/// The exit code and output of a command.
#[derive(Clone, Debug)]
pub struct CommandOutput {
    /// Exit code, or `None` if a signal terminated the process.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl<'a> Cli<'a> {
    pub(super) fn new(binary: &'a Path, dir: &Path) -> Cli<'a> {
        Cli {
            binary,
            dir: dir.to_owned(),
        }
    }

    /// Runs `vatra` with `arguments` followed by `--dir` and the node's directory.
    pub fn run<I: AsRef<std::ffi::OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = I>,
    ) -> anyhow::Result<CommandOutput> {
        run(Command::new(self.binary)
            .args(arguments)
            .arg("--dir")
            .arg(&self.dir))
    }
}

/// Runs `command` to completion, without the user's `VATRA_API` and `VATRA_TOKEN` settings.
///
/// Kills the command and fails if it exceeds the timeout.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<CommandOutput> {
    // An empty address also keeps the command away from a node that is installed on this host.
    command.env("VATRA_API", "").env_remove("VATRA_TOKEN");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());

    let mut child = command
        .spawn()
        .with_context(|| format!("failed to run {command:?}"))?;

    // Drain both pipes concurrently, so that the child cannot block on a full pipe.
    let out = read_all(child.stdout.take().context("standard output is piped")?);
    let err = read_all(child.stderr.take().context("standard error is piped")?);
    let deadline = Instant::now() + Duration::from_secs(COMMAND_SECONDS_MAX);
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            bail!("{command:?} timed out after {COMMAND_SECONDS_MAX} s");
        }
        std::thread::sleep(Duration::from_millis(2));
    };

    let text = |reader: JoinHandle<Vec<u8>>| {
        let bytes = reader
            .join()
            .map_err(|_| anyhow!("output reader thread panicked"))?;
        anyhow::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };

    Ok(CommandOutput {
        code: status.code(),
        stdout: text(out)?,
        stderr: text(err)?,
    })
}

fn read_all(mut source: impl Read + Send + 'static) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        // Keep the output that was read before an error.
        let _cut_off = source.read_to_end(&mut bytes);
        bytes
    })
}

impl CommandOutput {
    /// Returns `self` if the command exited with `code`, and otherwise an error that includes its output.
    pub fn expect_code(self, code: i32) -> anyhow::Result<CommandOutput> {
        anyhow::ensure!(
            self.code == Some(code),
            "exit code {:?}, expected {code}\nstdout: {}\nstderr: {}",
            self.code,
            self.stdout,
            self.stderr
        );
        Ok(self)
    }

    /// Parses standard output as JSON.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("invalid JSON: {}", self.stdout))
    }
}
