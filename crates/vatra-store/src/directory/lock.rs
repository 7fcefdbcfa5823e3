//! One process at a time: the locks of a store's directory, which a read-only disk gives as well.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::{OpenError, io_error};
use crate::owner::inherit_owner;

/// The locked directory and, where there is one, the locked file `LOCK`.
pub(crate) type Locks = (File, Option<File>);

/// Locks the file `LOCK`, which other machines see too where they share the disk, and which names the holder; and the
/// directory itself, because a read-only disk without that file takes no new one.
pub(super) fn lock(dir: &Path) -> Result<Locks, OpenError> {
    let path = dir.join("LOCK");
    let mut file = open_lock_file(&path).map_err(io_error(&path, "open"))?;
    let directory = File::open(dir).map_err(io_error(dir, "open"))?;
    let is_taken = match &file {
        // Some file systems lock no directories.
        Some(file) => is_taken(file).map_err(io_error(&path, "lock"))? || is_taken(&directory).unwrap_or(false),
        None => is_taken(&directory).map_err(io_error(dir, "lock"))?,
    };
    if is_taken {
        let mut text = String::new();
        let read = file.and_then(|file| file.take(32).read_to_string(&mut text).ok());
        let pid = read.and_then(|_| text.trim().parse().ok()).filter(|pid| is_running(*pid));
        return Err(OpenError::Locked { dir: dir.to_path_buf(), pid });
    }
    if let Some(file) = &mut file {
        // The number is for people; where the disk takes no writes, that of an earlier process stays.
        let _ = file.set_len(0).and_then(|()| file.rewind()).and_then(|()| writeln!(file, "{}", std::process::id()));
    }
    Ok((directory, file))
}

fn is_running(pid: u32) -> bool {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw);
    pid.is_some_and(|pid| rustix::process::test_kill_process(pid) != Err(rustix::io::Errno::SRCH))
}

/// Locks a file, unless another process has.
fn is_taken(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Opens the file, and makes it where there is none; `None` if there is none and none can be made.
fn open_lock_file(path: &Path) -> io::Result<Option<File>> {
    const OWNER_ONLY: u32 = 0o600;
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(OWNER_ONLY);
    options.open(path).and_then(|file| inherit_owner(path).map(|()| Some(file))).or_else(|error| {
        match File::open(path) {
            Ok(file) => Ok(Some(file)),
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(_) => Err(error),
        }
    })
}
