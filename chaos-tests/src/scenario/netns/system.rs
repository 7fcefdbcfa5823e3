//! The programs of the system that a run uses, and namespaces made with them.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

/// A command; ordinary users lack the folders of `ip` and others in their path.
pub(super) fn command(words: &str) -> Command {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).env("PATH", std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin");
    command
}

/// Runs a command to its good end; gives what it printed.
pub(super) fn execute(command: &mut Command) -> anyhow::Result<String> {
    Ok(crate::lab::cli::run(command)?
        .expect_code(0)
        .with_context(|| format!("{:?}", Vec::from_iter(command.get_args())))?
        .stdout)
}

/// What is added to this command runs as root of new namespaces, which end with it, with the calling thread, or after so
/// many seconds.
pub(super) fn in_new_namespaces(seconds_max: u64) -> Command {
    let user = if rustix::process::geteuid().is_root() { "" } else { " --map-root-user" };
    // The first process of the namespace takes all others with it. It is `timeout`, which never waits for a failing disk.
    command(&format!(
        "setpriv --pdeathsig KILL unshare{user} --net --pid --mount-proc --kill-child timeout -s KILL {seconds_max}"
    ))
}

/// A namespace of one kind, kept by a process that does nothing else.
pub(super) struct Namespace {
    kind: &'static str,
    keeper: Child,
}

impl Namespace {
    pub(super) fn new(kind: &'static str) -> anyhow::Result<Namespace> {
        let mut keeper = command(&format!("unshare --{kind} sh -c"))
            .arg("echo; exec sleep infinity")
            .stdout(Stdio::piped())
            .spawn()?;
        keeper
            .stdout
            .take()
            .context("standard output is piped")?
            .read_exact(&mut [0])
            .context("failed to create a namespace")?;
        Ok(Namespace { kind, keeper })
    }

    pub(super) fn pid(&self) -> u32 {
        self.keeper.id()
    }

    /// A command that runs in it.
    pub(super) fn command(&self, words: &str) -> Command {
        command(&format!("nsenter --{} --target {} {words}", self.kind, self.pid()))
    }
}

/// Where Debian has libfaketime.
pub(super) fn faketime() -> PathBuf {
    format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH).into()
}

/// Waits until something is so; `false` if the time ran out.
pub(super) fn poll_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep((began.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
    true
}
