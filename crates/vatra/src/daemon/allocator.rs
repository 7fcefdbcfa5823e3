//! Settings for the allocator of glibc, which keep a node's memory proportional to its data.
//!
//! By default, glibc stops returning large buffers to the kernel once it has seen one freed. Each of its arenas then
//! retains several megabytes, and short-lived threads, such as those of the search index, fill one arena after another.
//! Fixed thresholds turn this off; see mallopt(3). Without unsafe code, they can be set only before a process starts.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

/// Marks a process that has been re-executed. The settings cannot serve as the mark, because glibc removes them from the
/// environment of a program that has file capabilities.
const TUNED_ENV_VAR: &str = "VATRA_ALLOCATOR_TUNED";

const SETTINGS: [(&str, usize); 2] = [
    // Above the size of a frame, so that replication does not map and unmap its buffers.
    ("MALLOC_MMAP_THRESHOLD_", 512 << 10),
    ("MALLOC_TRIM_THRESHOLD_", 1 << 20),
];

/// Re-executes this process once, with the settings that the operator has not chosen.
///
/// Call it before the process starts a thread or changes its user.
pub(crate) fn restart_with_settings() {
    if !cfg!(target_env = "gnu") || env::var_os(TUNED_ENV_VAR).is_some() {
        return;
    }

    let error = match own_command() {
        Ok(mut command) => {
            command.env(TUNED_ENV_VAR, "1");
            for (name, bytes) in SETTINGS {
                if env::var_os(name).is_none() {
                    command.env(name, bytes.to_string());
                }
            }
            command.exec()
        }
        Err(error) => error,
    };
    eprintln!("warning: failed to configure the allocator; the node will use more memory: {error}");
}

/// Returns the command that started this process, as the kernel saw it. It may have been the dynamic loader.
fn own_command() -> io::Result<Command> {
    let executable = env::current_exe()?;

    // The process is named after the path that is executed, so keep a symbolic link.
    let path = Path::new(OsStr::from_bytes(rustix::param::linux_execfn().to_bytes()));
    let is_same = path.canonicalize().is_ok_and(|target| target == executable);
    let mut command = Command::new(if is_same {
        Path::new(".").join(path)
    } else {
        executable
    });

    let line = fs::read("/proc/self/cmdline")?;
    let line = line.strip_suffix(b"\0").unwrap_or(&line);
    let mut arguments = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
    command.arg0(arguments.next().unwrap_or_default());
    command.args(arguments);
    Ok(command)
}
