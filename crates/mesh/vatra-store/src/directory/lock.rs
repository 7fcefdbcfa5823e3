//! Exclusive locking of a store directory, which also works on a read-only disk.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::{OpenError, io_error};

/// The locked directory and, if it exists, the locked `LOCK` file.
pub(crate) type Locks = (File, Option<File>);

/// Locks both the `LOCK` file and the directory.
///
/// The file lock is visible to other hosts that share the disk, and the file records the holder's process ID. The
/// directory lock covers read-only disks, where a missing `LOCK` file cannot be created.
pub(super) fn lock(dir: &Path) -> Result<Locks, OpenError> {
    let path = dir.join("LOCK");
    let mut file = open_lock_file(&path).map_err(io_error(&path, "open"))?;
    let directory = File::open(dir).map_err(io_error(dir, "open"))?;
    let is_taken = match &file {
        // Some file systems cannot lock directories, so ignore errors from the second lock.
        Some(file) => {
            is_taken(file).map_err(io_error(&path, "lock"))?
                || is_taken(&directory).unwrap_or(false)
        }
        None => is_taken(&directory).map_err(io_error(dir, "lock"))?,
    };
    if is_taken {
        return Err(OpenError::Locked {
            dir: dir.to_path_buf(),
            pid: file.and_then(running_holder),
        });
    }

    if let Some(file) = &mut file {
        // The process ID is informational. On a read-only disk, the ID of an earlier process remains.
        let _ = record_holder(file);
    }

    Ok((directory, file))
}

/// Returns the process ID in the `LOCK` file if that process is running.
fn running_holder(file: File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;

    let pid = text.trim().parse().ok()?;
    if is_running(pid) { Some(pid) } else { None }
}

/// Replaces the contents of the `LOCK` file with the ID of this process.
fn record_holder(file: &mut File) -> std::io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

fn is_running(pid: u32) -> bool {
    let pid = i32::try_from(pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw);
    pid.is_some_and(|pid| rustix::process::test_kill_process(pid) != Err(rustix::io::Errno::SRCH))
}

/// Tries to lock `file`. Returns `true` if it is already locked elsewhere.
fn is_taken(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Opens or creates the lock file. Returns `None` if it does not exist and cannot be created.
fn open_lock_file(path: &Path) -> io::Result<Option<File>> {
    const OWNER_ONLY: u32 = 0o600;

    let mut options = fs::OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(OWNER_ONLY);

    // The file is truncated, and root may be locking a copy of a store that contains links made by the node's user.
    options.custom_flags(rustix::fs::OFlags::NOFOLLOW.bits().cast_signed());
    options
        .open(path)
        .map(Some)
        .or_else(|error| match File::open(path) {
            Ok(file) => Ok(Some(file)),
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(_) => Err(error),
        })
}
