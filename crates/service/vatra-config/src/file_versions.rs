//! Detection of changes to the files that a running node loads by itself.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Change stamps of a list of files. They differ if a file has new content or permissions, or was replaced or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileVersions(Vec<Option<FileVersion>>);

/// The ctime of a file in seconds and nanoseconds, and its inode.
type FileVersion = (i64, i64, u64);

impl FileVersions {
    /// Reads the stamps of `paths`. Call this before reading the files, so that a change in between is detected later.
    ///
    /// Follows symbolic links, because Kubernetes updates a mounted file by switching a link to its directory.
    pub(crate) fn of(paths: impl IntoIterator<Item: AsRef<Path>>) -> FileVersions {
        let mut versions = Vec::new();
        for path in paths {
            let file = fs::metadata(path).ok();
            versions.push(file.map(|file| (file.ctime(), file.ctime_nsec(), file.ino())));
        }
        FileVersions(versions)
    }
}
