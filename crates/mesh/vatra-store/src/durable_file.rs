//! Atomic replacement of small files. After a power failure, a file has either its old or its new content.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::fsync;

/// Atomically replaces the file at `path`, and returns once the new content is durable.
///
/// An existing file keeps its mode. A new file gets mode `0600`.
///
/// # Errors
/// Returns any file system error. The file then has either its old or its new content, never a mixture.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    let mode = fs::metadata(path).map_or(0o600, |before| before.mode() & 0o777);

    // Remove any leftover temporary file rather than write to it: it could be a symbolic link.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)?;
    if let Err(error) = file
        .write_all(content)
        .and_then(|()| fsync::sync_all(&file))
    {
        // Do not let partial files accumulate on a full disk.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    drop(file);

    fs::rename(&temporary, path)?;
    sync_parent(path)
}

/// Creates `dir` and any missing parents with mode `0700`. Existing directories are unchanged.
///
/// # Errors
/// Returns any file system error.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Calls fsync on a directory, which makes its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    fsync::sync_all(&File::open(directory)?)
}

/// Calls fsync on the parent of `path`, which makes the directory entry of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(
        path.parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new(".")),
    )
}

fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fsync::tests::with_failing_fsync;

    #[test]
    fn content_is_synced_before_the_rename() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace(&path, b"old").unwrap();

        let result = with_failing_fsync(&temporary(&path), || replace(&path, b"new"));
        assert!(result.is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert!(!temporary(&path).exists());
    }

    #[test]
    fn directory_is_synced_after_the_rename() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");

        let result = with_failing_fsync(dir.path(), || replace(&path, b"new"));
        assert!(result.is_err());
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
