//! A service under test: its processes, its files and its dump command.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use vatra_api_types::Filters;
use vatra_client::reqwest::Url;

use super::federation::Account;
use super::patience::Patience;
use super::process::ProcessGroup;
use super::proxy::Proxy;
use super::replica::Replica;
use super::suite::Commands;
use crate::cli::exit::usage;
use crate::cli::{input, print};

/// Maximum size of the output of a dump command, in bytes.
const DUMP_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Interval at which a running dump command is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Maximum length of a line of a log in a message, in characters.
const LINE_CHARS_MAX: usize = 200;

/// The dump command has used up the whole timeout.
#[derive(Debug, thiserror::Error)]
#[error("did not end within {}", humantime::format_duration(*.0))]
pub(super) struct DumpTimeout(Duration);

pub(super) struct Service {
    commands: Commands,
    /// The name of its token and of its subscription.
    pub(super) account: String,
    pub(super) proxy: Proxy,
    /// The directory with its log, its last dump and its own files.
    dir: PathBuf,
    variables: [(&'static str, OsString); 5],
    running: Option<ProcessGroup>,
}

impl Service {
    /// Creates the service's directory in `home`, without starting it.
    pub(super) fn new(
        commands: Commands,
        account: Account,
        filters: &Filters,
        proxy: Proxy,
        home: &Path,
    ) -> anyhow::Result<Service> {
        // A service may change its working directory.
        let dir = std::path::absolute(home.join("services").join(&commands.name))?;
        let state_dir = dir.join("state");
        fs::create_dir_all(&state_dir)
            .with_context(|| format!("failed to create {}", state_dir.display()))?;

        let url = Url::parse_with_params("http://localhost", &filters.0)?;
        let variables = [
            ("VATRA_API", proxy.urls.join(",").into()),
            ("VATRA_TOKEN", account.token.into()),
            ("VATRA_SUBSCRIPTION", account.name.clone().into()),
            ("VATRA_FILTER", url.query().unwrap_or_default().into()),
            ("VATRA_STATE_DIR", state_dir.into()),
        ];

        Ok(Service {
            commands,
            account: account.name,
            proxy,
            dir,
            variables,
            running: None,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.commands.name
    }

    /// Returns the file with the service's standard output and standard error.
    pub(super) fn log_path(&self) -> PathBuf {
        self.dir.join("output.log")
    }

    /// Starts the service, after killing any earlier process.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        self.kill();

        let path = self.log_path();
        let log = File::options().create(true).append(true).open(&path);
        let log = log.with_context(|| format!("failed to open {}", path.display()))?;

        let mut command = self.command(&self.commands.run);
        command.stdout(log.try_clone()?).stderr(log);
        let group = ProcessGroup::spawn(&mut command).map_err(|error| {
            let program = self.commands.run[0].display();
            usage(format!(
                "failed to start {program}: {error}; give the program and each argument as separate words after --"
            ))
        })?;

        self.running = Some(group);
        Ok(())
    }

    /// Sends SIGKILL to all processes of the service.
    pub(super) fn kill(&mut self) {
        // Once the group is dropped, its ID may belong to other processes.
        self.proxy.traffic().kill_at_acknowledgement = None;
        self.running = None;
    }

    /// Has the proxy kill the service at the first acknowledgement that follows a new event.
    pub(super) fn kill_at_next_acknowledgement(&self) {
        let mut traffic = self.proxy.traffic();
        traffic.forget();
        if traffic.is_named {
            traffic.kill_at_acknowledgement = self.running.as_ref().map(ProcessGroup::id);
        }
    }

    /// Describes how the service has ended, if it has done so by itself.
    pub(super) fn exit(&mut self) -> Option<String> {
        let status = self.running.as_mut()?.exit_status()?;
        Some(describe_exit(status, &self.log_path()))
    }

    /// Returns whether the service is computing, or waiting for a processor, a disk or a node's response.
    pub(super) fn is_busy(&self) -> bool {
        let has_open_request = self.proxy.traffic().open_requests > 0;
        has_open_request || self.running.as_ref().is_some_and(ProcessGroup::is_busy)
    }

    /// Runs the dump command, until it has been idle for `timeout` or `is_cancelled` holds. An error describes its fault.
    pub(super) fn dump(
        &self,
        timeout: Duration,
        is_cancelled: impl Fn() -> bool,
    ) -> anyhow::Result<Replica> {
        let output_path = self.dir.join("dump.json");
        let errors_path = self.dir.join("dump.log");
        let output = File::create(&output_path)?;

        let mut command = self.command(&self.commands.dump);
        command.stdout(output.try_clone()?);
        command.stderr(File::create(&errors_path)?);
        let mut group = ProcessGroup::spawn(&mut command).context("could not be started")?;

        let mut patience = Patience::new(timeout);
        loop {
            thread::sleep(POLL_INTERVAL);
            let status = group.exit_status();
            ensure!(
                output.metadata()?.len() <= DUMP_BYTES_MAX,
                "printed more than {DUMP_BYTES_MAX} bytes"
            );

            match status {
                Some(status) if status.success() => break,
                Some(status) => bail!(describe_exit(status, &errors_path)),
                None if patience.is_exhausted() || is_cancelled() => bail!(DumpTimeout(timeout)),
                None => patience.observe(Instant::now(), group.is_busy()),
            }
        }

        let text = input::read_text(&output_path, DUMP_BYTES_MAX);
        text.and_then(|text| Replica::parse(&text))
            .context("printed something else than alerts")
    }

    fn command(&self, words: &[OsString]) -> Command {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(self.variables.clone());
        command
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Describes the end of a command, with the last line of its `log`, which usually has the cause.
fn describe_exit(status: ExitStatus, log: &Path) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);

    match text.lines().rfind(|line| !line.trim().is_empty()) {
        Some(line) => format!(
            "ended ({status}) after printing: {}",
            print::truncate(line.trim(), LINE_CHARS_MAX)
        ),
        None => format!("ended ({status})"),
    }
}
