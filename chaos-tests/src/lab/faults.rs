//! Faults that a running process meets in its system calls.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};

/// The system calls that make writes durable.
pub const FLUSHES: &str = "fsync,fdatasync";

/// Allows or forbids all file writes of a process through `RLIMIT_FSIZE`. `None` selects the current process.
///
/// Lowering and restoring the soft limit of one's own processes needs no privileges.
pub fn set_writable(pid: Option<u32>, is_allowed: bool) -> anyhow::Result<()> {
    let pid = pid
        .map(|pid| Pid::from_raw(i32::try_from(pid)?).context("the process ID must be positive"))
        .transpose()?;
    let maximum = getrlimit(Resource::Fsize).maximum;
    let current = if is_allowed { maximum } else { Some(0) };
    prlimit(pid, Resource::Fsize, Rlimit { current, maximum })?;
    Ok(())
}

/// A fault in selected system calls of a process, injected with strace. It ends on drop.
pub struct FailingCalls(Child);

impl FailingCalls {
    /// Injects `fault`, such as `error=EIO` or `delay_enter=600s`, into the comma-separated `calls`.
    ///
    /// # Errors
    ///
    /// Fails if this host does not permit strace to attach.
    pub fn begin(pid: u32, calls: &str, fault: &str) -> anyhow::Result<FailingCalls> {
        let mut strace = Command::new("strace")
            .args(["-f", "-qq", "-o", "/dev/null"])
            .args(["-e", &format!("trace={calls}")])
            .args(["-e", &format!("inject={calls}:{fault}")])
            .args(["-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("strace")?;

        let tracer = format!("TracerPid:\t{}", strace.id());
        loop {
            // strace attaches to one thread at a time. A thread whose status is unreadable has exited.
            let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
            let mut statuses = threads
                .filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
            if statuses.all(|status| status.lines().any(|line| line == tracer)) {
                return Ok(FailingCalls(strace));
            }

            ensure!(
                strace.try_wait()?.is_none(),
                "strace is not permitted to attach to another process"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for FailingCalls {
    fn drop(&mut self) {
        // The kernel detaches from the process and resumes any delayed call. strace may also have exited already.
        let _ = kill_process(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}
