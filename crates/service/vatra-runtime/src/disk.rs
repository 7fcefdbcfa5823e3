//! The use of disk space, and the reserve that keeps the store writable.

use std::path::Path;
use std::{fs, io};

use anyhow::ensure;

/// Disk space that is reserved for the store. Bundles and backups never use it.
pub(crate) const RESERVED_BYTES: u64 = 256 << 20;

/// Returns the bytes available to this process on the file system that contains `path`.
pub fn free_space(path: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(path).ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the total size of the files in `dir` and its subdirectories, in bytes.
pub fn directory_size(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for item in fs::read_dir(dir)? {
        let item = item?;
        let metadata = item.metadata()?;
        bytes += if metadata.is_dir() {
            directory_size(&item.path())?
        } else {
            metadata.len()
        };
    }

    Ok(bytes)
}

/// Checks that the file system of `dir` has space for `bytes` bytes plus a reserve for the node's writes.
pub(crate) fn check_space(dir: &Path, bytes: u64) -> anyhow::Result<()> {
    let free = free_space(dir).unwrap_or(u64::MAX);
    let needed = bytes.saturating_add(RESERVED_BYTES);
    ensure!(
        free >= needed,
        "not enough space in {} for another store: {free} bytes free, {needed} required; free up disk space",
        dir.display()
    );
    Ok(())
}
