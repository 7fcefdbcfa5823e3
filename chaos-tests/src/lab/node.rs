//! A lab node: its directory and the control of its process.

use std::fs::{self, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::client::Client;
use super::usage::{self, Usage};

/// Number of bytes from the end of a log that failure messages include.
const LOG_TAIL_BYTES: u64 = 4_000;
/// Maximum time for a graceful shutdown, in seconds, as guaranteed by `vatra node run`.
pub const STOP_SECONDS_MAX: u64 = 5;

/// A node of a lab. Its directory persists while its process is started and stopped.
pub struct Node {
    name: String,
    member: String,
    dir: PathBuf,
    mesh: SocketAddr,
    api: SocketAddr,
    client: Client,
    log: PathBuf,
    environment: Vec<(String, String)>,
    launcher: Vec<String>,
    logs_json: bool,
    process: Option<Child>,
}

impl Node {
    pub(crate) fn open(
        name: &str,
        member: &str,
        dir: &Path,
        mesh: SocketAddr,
        api: SocketAddr,
        log: PathBuf,
    ) -> anyhow::Result<Node> {
        let token_path = dir.join("admin.token");
        let token =
            fs::read_to_string(&token_path).with_context(|| token_path.display().to_string())?;
        Ok(Node {
            name: name.to_owned(),
            member: member.to_owned(),
            dir: dir.to_owned(),
            mesh,
            api,
            client: Client::new(api, token.trim()),
            log,
            environment: Vec::new(),
            launcher: Vec::new(),
            logs_json: false,
            process: None,
        })
    }

    /// Sets an environment variable for all later starts of the process.
    pub fn set_environment(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Makes the process log one JSON object per line at all later starts.
    pub fn use_json_log(&mut self) {
        self.logs_json = true;
    }

    /// Sets the program and arguments that precede the `vatra` binary at all later starts.
    pub(super) fn set_launcher(&mut self, words: &[&str]) {
        self.launcher = words.iter().map(|&word| word.to_owned()).collect();
    }

    /// Returns the node's name, for example `ua-1`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the member code, for example `UA`.
    pub fn member(&self) -> &str {
        &self.member
    }

    /// Returns the directory that contains the node's configuration, keys, token and store.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the mesh address.
    pub fn mesh(&self) -> SocketAddr {
        self.mesh
    }

    /// Returns the API address (TCP).
    pub fn api(&self) -> SocketAddr {
        self.api
    }

    /// Returns the API client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Replaces a peer address in the node's configuration. Takes effect at the next start.
    pub fn replace_peer_address(&self, before: SocketAddr, now: SocketAddr) -> anyhow::Result<()> {
        let path = self.dir.join("node.toml");
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let old = format!("address = \"{before}\"");
        let new = format!("address = \"{now}\"");
        anyhow::ensure!(text.contains(&old), "{} has no peer at {before}", self.name);
        fs::write(&path, text.replace(&old, &new)).with_context(|| path.display().to_string())
    }

    /// Sets `store.engine`, which applies to the next store that the node creates.
    pub fn set_engine(&self, engine: &str) -> anyhow::Result<()> {
        let path = self.dir().join("node.toml");
        let mut config = std::fs::read_to_string(&path)?;
        for known in ["redb", "sled"] {
            config = config.replace(
                &format!("engine = {known:?}"),
                &format!("engine = {engine:?}"),
            );
        }

        Ok(std::fs::write(path, config)?)
    }

    /// Returns the process ID, if the node is running.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Returns whether the process has been started and not yet reaped.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the CPU time and memory usage of the running process.
    pub fn usage(&self) -> anyhow::Result<Usage> {
        usage::of_process(
            self.pid()
                .with_context(|| format!("{} is not running", self.name))?,
        )
    }

    /// Returns the disk usage of the node's store, in bytes.
    pub fn disk_bytes(&self) -> anyhow::Result<u64> {
        usage::disk_bytes(&self.dir.join("store"))
    }

    /// Returns the end of the node's log.
    pub fn log_tail(&self) -> String {
        let tail = || -> std::io::Result<String> {
            let mut file = fs::File::open(&self.log)?;
            let length = file.metadata()?.len();
            file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        tail().unwrap_or_else(|error| format!("{}: {error}", self.log.display()))
    }

    /// Returns the node's entire log.
    pub fn log(&self) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(
            &fs::read(&self.log).with_context(|| self.log.display().to_string())?,
        )
        .into_owned())
    }

    /// Starts the node without waiting for its API.
    pub fn start(&mut self, binary: &Path) -> anyhow::Result<()> {
        let Some((program, arguments)) = self.launcher.split_first() else {
            return self.start_with(Command::new(binary));
        };
        let mut command = Command::new(program);
        command.args(arguments).arg(binary);
        self.start_with(command)
    }

    /// Starts the node with `command`, which must end with the `vatra` binary. The `node run` arguments are appended.
    pub(crate) fn start_with(&mut self, mut command: Command) -> anyhow::Result<()> {
        if self.is_running() {
            bail!("{} is already running", self.name);
        }

        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .with_context(|| self.log.display().to_string())?;
        command.args(["node", "run", "--dir"]).arg(&self.dir);
        if self.logs_json {
            command.args(["--log-format", "json"]);
        }

        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);

        // Lab nodes must not send notifications to the host's service manager.
        command
            .env_remove("NOTIFY_SOCKET")
            .env_remove("WATCHDOG_USEC");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));

        self.process = Some(
            command
                .spawn()
                .with_context(|| format!("failed to start {command:?}"))?,
        );
        Ok(())
    }

    /// Returns the exit status if the process has exited on its own.
    pub fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        match &mut self.process {
            Some(process) => Ok(process.try_wait()?),
            None => Ok(None),
        }
    }

    /// Releases the process handle if the process has exited on its own, and returns whether it has.
    pub fn reap(&mut self) -> anyhow::Result<bool> {
        let has_ended = self.exit_status()?.is_some();
        if has_ended {
            self.process = None;
        }
        Ok(has_ended)
    }

    /// Sends `SIGTERM`, waits for the process to exit, and returns its exit status and the elapsed time.
    ///
    /// # Errors
    ///
    /// Kills the process and fails if it does not exit within [`STOP_SECONDS_MAX`].
    pub fn stop(&mut self) -> anyhow::Result<(ExitStatus, Duration)> {
        let begin = Instant::now();
        self.signal(Signal::TERM)?;
        let deadline = begin + Duration::from_secs(STOP_SECONDS_MAX);
        while Instant::now() < deadline {
            if let Some(status) = self.exit_status()? {
                self.process = None;
                return Ok((status, begin.elapsed()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }

        self.kill()?;
        bail!(
            "{} did not stop within {STOP_SECONDS_MAX} s of SIGTERM\n{}",
            self.name,
            self.log_tail()
        )
    }

    /// Kills the process with `SIGKILL`. This resembles a power failure, except that unsynced writes are not lost.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Suspends the process with `SIGSTOP`. Its sockets stay open, but it does not respond.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes a suspended process.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends `SIGHUP`, which makes the node reload its configuration.
    pub fn reload(&self) -> anyhow::Result<()> {
        self.signal(Signal::HUP)
    }

    fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let process = self
            .process
            .as_ref()
            .with_context(|| format!("{} is not running", self.name))?;
        kill_process(Pid::from_child(process), signal)
            .with_context(|| format!("failed to signal {}", self.name))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // An error means that the process has already exited.
            let _gone = process.kill();
            let _gone = process.wait();
        }
    }
}
