//! Wrappers for the system tools that the lab uses, and namespaces created with them.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

/// Builds a command from a space-separated line. Adds the `sbin` directories, which unprivileged users lack, to `PATH`.
pub(crate) fn command(words: &str) -> Command {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).env(
        "PATH",
        std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin",
    );
    command
}

/// Runs `command` and returns its standard output. Fails unless it exits with code 0.
pub(crate) fn execute(command: &mut Command) -> anyhow::Result<String> {
    Ok(super::cli::run(command)?
        .expect_code(0)
        .with_context(|| format!("{:?}", Vec::from_iter(command.get_args())))?
        .stdout)
}

/// Returns a command prefix that runs its arguments as root in new network, PID and mount namespaces.
///
/// The namespaces are destroyed when the command exits, when the calling thread exits, or after `seconds_max` seconds.
pub(crate) fn in_new_namespaces(seconds_max: u64) -> Command {
    let user = if rustix::process::geteuid().is_root() {
        ""
    } else {
        " --map-root-user"
    };
    // When PID 1 of a namespace exits, the kernel kills all other processes in it. PID 1 is `timeout`, which never
    // blocks on a failing disk.
    command(&format!(
        "setpriv --pdeathsig KILL unshare{user} --net --pid --mount-proc --kill-child timeout -s KILL {seconds_max}"
    ))
}

/// A Linux namespace of one kind, kept alive by an idle process.
pub(crate) struct Namespace {
    kind: &'static str,
    keeper: Child,
}

impl Namespace {
    pub(crate) fn new(kind: &'static str) -> anyhow::Result<Namespace> {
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

    pub(crate) fn pid(&self) -> u32 {
        self.keeper.id()
    }

    /// Builds a command that runs in this namespace.
    pub(crate) fn command(&self, words: &str) -> Command {
        command(&format!(
            "nsenter --{} --target {} {words}",
            self.kind,
            self.pid()
        ))
    }
}

/// Returns the path of libfaketime on Debian.
pub(crate) fn faketime() -> PathBuf {
    format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    )
    .into()
}

/// Polls `condition` until it holds. Returns `false` if `timeout` expires first.
pub(crate) fn poll_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() >= timeout {
            return false;
        }
        std::thread::sleep(
            (began.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50)),
        );
    }

    true
}
