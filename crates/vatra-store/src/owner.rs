//! Ownership of files created by root.
//!
//! A node runs as a dedicated user, but operators often run commands as root. Files owned by root would prevent the
//! node from starting, so they are transferred to the owner of their parent directory.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat, statat};
use rustix::io::Errno;
use rustix::path::Arg;

/// Creates `dir` and any missing parents with mode `0700`. Existing directories are unchanged.
///
/// # Errors
/// Returns any file system error.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    const OWNER_ONLY: u32 = 0o700;
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let outermost = dir.ancestors().take_while(is_missing).last();
    DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(dir)?;
    outermost.map_or(Ok(()), inherit_owner)
}

/// Recursively transfers `path` to the owner of its parent directory. Does nothing unless the process runs as root.
///
/// # Errors
/// Returns any file system error.
pub fn inherit_owner(path: &Path) -> io::Result<()> {
    chown_like(path, parent(path))
}

/// Recursively transfers `path` to the owner of `reference`. Does nothing unless the process runs as root.
///
/// # Errors
/// Returns any file system error.
pub fn chown_like(path: &Path, reference: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(reference)?;
    Ok(chown_recursive(CWD, path, (owner.uid(), owner.gid()))?)
}

/// Changes the owner recursively without following symbolic links, which the directory's owner could point at system
/// files.
fn chown_recursive(dir: BorrowedFd<'_>, name: impl Arg + Copy, owner: (u32, u32)) -> Result<(), Errno> {
    let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    // Skip the call if the owner is already correct: some file systems do not support ownership.
    if (stat.st_uid, stat.st_gid) != owner {
        let (user, group) = (Uid::from_raw(owner.0), Gid::from_raw(owner.1));
        chownat(dir, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let child = match openat(dir, name, flags, Mode::empty()) {
        Ok(child) => child,
        Err(Errno::NOTDIR | Errno::LOOP) => return Ok(()),
        Err(error) => return Err(error),
    };
    for item in Dir::read_from(&child)? {
        let item = item?;
        if !matches!(item.file_name().to_bytes(), b"." | b"..") {
            chown_recursive(child.as_fd(), item.file_name(), owner)?;
        }
    }
    Ok(())
}

/// Returns the parent directory of `path`, or `.` for a bare file name.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    /// The ID of `nobody` on most systems. Any ID other than root's works.
    const OTHER: u32 = 65_534;

    #[test]
    fn files_created_by_root_inherit_directory_owner() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: changing file ownership requires root");
            return;
        }
        let home = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let owner = |path: &Path| fs::symlink_metadata(path).map(|found| (found.uid(), found.gid())).unwrap();
        chown(home.path(), Some(OTHER), Some(OTHER)).unwrap();
        let deep = home.path().join("node/store/deep");
        create_private_dir(&deep).unwrap();
        for made in ["node", "node/store", "node/store/deep"] {
            assert_eq!(owner(&home.path().join(made)), (OTHER, OTHER), "{made}");
        }
        let (file, link) = (deep.join("file"), deep.join("link"));
        fs::write(&file, "x").unwrap();
        fs::write(elsewhere.path().join("file"), "x").unwrap();
        symlink(elsewhere.path(), &link).unwrap();
        inherit_owner(&home.path().join("node")).unwrap();
        assert_eq!((owner(&file), owner(&link)), ((OTHER, OTHER), (OTHER, OTHER)));
        assert_eq!(owner(&elsewhere.path().join("file")), (0, 0), "symbolic links must not be followed");
    }
}
