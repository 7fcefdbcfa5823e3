//! Whose the files are that root makes.
//!
//! A node runs as a user of its own, and its operator gives commands as root. Files that belong to root would keep the
//! node from starting, so what root makes is given to the owner of the directory around it.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;

use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat, statat};
use rustix::io::Errno;
use rustix::path::Arg;

/// Makes a directory and those around it that are missing, open to their owner only; one that is there is kept as it is.
///
/// # Errors
/// What the file system said.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    const OWNER_ONLY: u32 = 0o700;
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let outermost = dir.ancestors().take_while(is_missing).last();
    DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(dir)?;
    outermost.map_or(Ok(()), inherit_owner)
}

/// Gives a new file, or a directory with all that is in it, to the owner of the directory that it is in. Only root makes
/// files for others: for any other user nothing is done.
///
/// # Errors
/// What the file system said.
pub fn inherit_owner(path: &Path) -> io::Result<()> {
    chown_like(path, parent(path))
}

/// The same, to the owner of a directory elsewhere.
///
/// # Errors
/// What the file system said.
pub fn chown_like(path: &Path, reference: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(reference)?;
    Ok(chown_recursive(CWD, path, (owner.uid(), owner.gid()))?)
}

/// Follows no link: the owner of the directory could have put one there that leads to a file of the system.
fn chown_recursive(dir: BorrowedFd<'_>, name: impl Arg + Copy, owner: (u32, u32)) -> Result<(), Errno> {
    let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    // Not every file system knows owners; where nothing is to be changed, nothing can fail.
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

/// The directory that a file is in.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;

    /// Nobody's on most systems, and in any case not root's.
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
