//! Atomic file creation: write under a temporary name, fsync, then rename.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use vatra_config::privileges::as_owner;

/// Returns `path` with `suffix` appended to its last component.
pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path.as_os_str());
    name.push(suffix);
    PathBuf::from(name)
}

/// File that appears under its final name only after `commit`. Dropping it earlier deletes the partial file.
pub(crate) struct AtomicFile {
    path: PathBuf,
    part: PathBuf,
    file: File,
    is_committed: bool,
}

impl AtomicFile {
    /// Creates the temporary `.part` file, replacing any left by an earlier attempt.
    pub(crate) fn create(path: &Path) -> anyhow::Result<AtomicFile> {
        let part = with_suffix(path, ".part");
        let file = as_owner(&part, || {
            // Remove a leftover file rather than write to it: it could be a link. If it remains, creation fails.
            let _ = fs::remove_file(&part);
            File::create_new(&part).with_context(|| part.display().to_string())
        })?;
        Ok(AtomicFile {
            path: path.to_owned(),
            part,
            file,
            is_committed: false,
        })
    }

    /// Syncs the file, renames it to its final name and syncs the directory.
    pub(crate) fn commit(mut self) -> anyhow::Result<()> {
        let file_name = self.path.display().to_string();
        self.file.sync_all().with_context(|| file_name.clone())?;
        as_owner(&self.part, || fs::rename(&self.part, &self.path))
            .with_context(|| file_name.clone())?;
        self.is_committed = true;

        let dir = match self.path.parent() {
            Some(dir) if !dir.as_os_str().is_empty() => dir,
            _ => Path::new("."),
        };

        // Some file systems, such as those on USB drives, do not support fsync on a directory.
        as_owner(dir, || {
            match File::open(dir).and_then(|dir| dir.sync_all()) {
                Err(error) if error.kind() != io::ErrorKind::InvalidInput => {
                    Err(error).context(file_name)
                }
                _ => Ok(()),
            }
        })
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if !self.is_committed {
            // A partial file is useless. If removal fails, its `.part` suffix still marks it as incomplete.
            let _ = as_owner(&self.part, || fs::remove_file(&self.part));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_appears_only_after_commit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.bundle");
        let names = || {
            let mut names: Vec<_> = fs::read_dir(dir.path())
                .unwrap()
                .map(|item| item.unwrap().file_name())
                .collect();
            names.sort();
            names
        };

        let mut file = AtomicFile::create(&path).unwrap();
        file.write_all(b"half").unwrap();
        assert_eq!(names(), ["a.bundle.part"]);

        drop(file);
        assert!(names().is_empty(), "uncommitted file must be removed");

        let mut file = AtomicFile::create(&path).unwrap();
        file.write_all(b"whole").unwrap();
        file.commit().unwrap();
        assert_eq!(names(), ["a.bundle"]);
        assert_eq!(fs::read(&path).unwrap(), b"whole");
    }
}
