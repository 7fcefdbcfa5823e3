//! Commands whose processes cannot outlive the test.
//!
//! Each command runs in a process group of its own, so that a signal reaches a whole pipeline. The leader of the group is
//! a watchdog that reads from a pipe. If this process dies, even by SIGKILL, the pipe closes and the watchdog kills the
//! group.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{fs, io};

use rustix::process::{Pid, Signal, kill_process_group};

/// It ignores the signals that a script may send to its own group.
const WATCHDOG: &str = "trap '' HUP INT TERM; read -r line; kill -s KILL 0";

/// A running command and its descendants. Dropping it kills them.
pub(super) struct ProcessGroup {
    /// It is not reaped before the drop, so the ID of the group cannot be reused.
    watchdog: Child,
    child: Option<Child>,
}

/// What the kernel says about a process or a thread.
struct Stat {
    is_busy: bool,
    group: u32,
}

impl Stat {
    /// Reads the file `stat` in a directory of `/proc`. See proc_pid_stat(5).
    fn read(dir: &Path) -> Option<Stat> {
        let bytes = fs::read(dir.join("stat")).ok()?;
        let text = String::from_utf8_lossy(&bytes);

        // The name of the program comes first, in brackets, and may contain any character.
        let mut fields = text.rsplit_once(") ")?.1.split(' ');
        Some(Stat {
            is_busy: matches!(fields.next()?, "R" | "D"),
            group: fields.nth(1)?.parse().ok()?,
        })
    }
}

impl ProcessGroup {
    pub(super) fn spawn(command: &mut Command) -> io::Result<ProcessGroup> {
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;

        let mut group = ProcessGroup {
            watchdog,
            child: None,
        };
        command.process_group(group.id().as_raw_nonzero().get());
        group.child = Some(command.stdin(Stdio::null()).spawn()?);
        Ok(group)
    }

    pub(super) fn id(&self) -> Pid {
        Pid::from_child(&self.watchdog)
    }

    /// Returns whether a thread of the group is running, or waiting for a processor or a disk.
    pub(super) fn is_busy(&self) -> bool {
        let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
        let group = self.watchdog.id();

        let members = entries(Path::new("/proc"))
            .filter(|process| Stat::read(&process.path()).is_some_and(|it| it.group == group));
        let mut threads = members.flat_map(|process| entries(&process.path().join("task")));
        threads.any(|thread| Stat::read(&thread.path()).is_some_and(|it| it.is_busy))
    }

    /// Returns the status of the command, if it has exited.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.id(), Signal::KILL);
        for process in self.child.iter_mut().chain([&mut self.watchdog]) {
            // The command may have left its group.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn group_is_busy_only_while_a_descendant_computes() {
        let spawn = |line| ProcessGroup::spawn(Command::new("sh").args(["-c", line])).unwrap();
        let busy = spawn("sleep 600 | while :; do :; done");
        let idle = spawn("sleep 600 | sleep 600");

        let started = Instant::now();
        while idle.is_busy() || !busy.is_busy() {
            assert!(started.elapsed() < Duration::from_secs(60));
        }
    }
}
