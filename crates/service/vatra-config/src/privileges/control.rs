//! Detection of the user who controls a path, that is, who can change which file it leads to.
//!
//! The path is resolved one component at a time. A symbolic link is followed only if root alone can have placed it.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat, readlinkat};
use rustix::io::Errno;

use super::NODE;
use super::account::Account;
use crate::layout::{AUDIT_DIR, SEALING_DIR, STORE_DIR};
use crate::{ADMIN_TOKEN_FILE, CONFIG_FILE, ConfigFile, TOKENS_FILE};

/// Maximum number of symbolic links in one path, as in Linux.
const LINKS_MAX: usize = 40;
const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

/// The user other than root who controls a path.
pub(super) struct Control {
    pub(super) user: Account,
    /// Directory in which the user's control begins.
    pub(super) directory: OwnedFd,
    /// The path relative to `directory`.
    pub(super) rest: PathBuf,
}

/// Returns the user who controls `path`, or `None` if only root does. The path need not exist.
///
/// If directories of several users are nested, the owner of the innermost one is returned.
pub(super) fn of(path: &Path) -> anyhow::Result<Option<Control>> {
    resolve(path).with_context(|| path.display().to_string())
}

/// Returns the user of the node in `dir`, or `None` if the node belongs to root.
///
/// That is the user who controls the directory or, if only root does, the owner of one of the node's files.
pub(super) fn node_user(dir: &Path) -> anyhow::Result<Option<Account>> {
    if let Some(control) = of(dir)? {
        return Ok(Some(control.user));
    }

    let fixed = [
        CONFIG_FILE,
        STORE_DIR,
        TOKENS_FILE,
        ADMIN_TOKEN_FILE,
        SEALING_DIR,
        AUDIT_DIR,
    ]
    .map(|name| dir.join(name));
    if let Some(user) = first_owner(&fixed)? {
        return Ok(Some(user));
    }

    ensure_exclusive(dir)?;

    // Only root can have written this configuration. If it is invalid, the command itself reports that.
    let Ok(file) = ConfigFile::read(dir) else {
        return Ok(None);
    };

    let mut configured = Vec::new();
    if let Ok(identity) = file.identity() {
        configured.push(dir.join(identity.key_file));
        configured.push(dir.join(identity.charter_file));
    }

    let user = first_owner(&configured)?;
    if user.is_none() {
        ensure_exclusive(&dir.join(STORE_DIR))?;
    }

    Ok(user)
}

/// Returns the first user other than root who controls or owns one of `paths`.
fn first_owner(paths: &[PathBuf]) -> anyhow::Result<Option<Account>> {
    for path in paths {
        if let Some(control) = of(path)? {
            return Ok(Some(control.user));
        }
        if let Some(file) = fs::metadata(path).ok().filter(|file| !is_root(file.uid())) {
            return Ok(Some(Account::of_owner(file.uid(), file.gid())));
        }
    }
    Ok(None)
}

/// Fails if users other than root can write to the directory `dir`, which belongs to root.
fn ensure_exclusive(dir: &Path) -> anyhow::Result<()> {
    let is_shared = fs::metadata(dir).is_ok_and(|found| {
        found.is_dir()
            && (found.mode() & OTHERS_WRITE != 0
                || (found.mode() & GROUP_WRITE != 0 && found.gid() != 0))
    });
    ensure!(
        !is_shared,
        "{0} belongs to root, but other users can write to it; give it to the node's user with `chown -R`, or run \
         `chmod go-w {0}`",
        dir.display()
    );
    Ok(())
}

/// Returns whether `uid` is root. In a user namespace, the files of the host's root have the same ID as `/`.
fn is_root(uid: u32) -> bool {
    uid == 0 || fs::metadata("/").is_ok_and(|top| top.uid() == uid)
}

fn resolve(path: &Path) -> anyhow::Result<Option<Control>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = openat(CWD, "/", flags, Mode::empty())?;

    // The first component of an absolute path is `/`, for which `openat` ignores the directory.
    let mut pending = std::path::absolute(path)?;
    let mut control = None::<Control>;
    let mut links = 0;
    loop {
        let mut components = pending.components();
        let Some(name) = components.next() else {
            return Ok(control);
        };

        let rest = components.as_path().to_owned();
        let entry = match openat(&directory, name.as_os_str(), flags, Mode::empty()) {
            Ok(entry) => entry,
            Err(Errno::NOENT | Errno::ACCESS) => return Ok(control),
            Err(error) => return Err(error.into()),
        };
        let found = fstat(&entry)?;
        let owner =
            || (!is_root(found.st_uid)).then(|| Account::of_owner(found.st_uid, found.st_gid));
        match FileType::from_raw_mode(found.st_mode) {
            FileType::Directory => {
                let writer = || {
                    let (_, user) = NODE
                        .get()
                        .filter(|_| control.is_none() && found.st_mode & STICKY == 0)?;
                    let group = if user.is_in_group(found.st_gid) {
                        GROUP_WRITE
                    } else {
                        0
                    };
                    (found.st_mode & (group | OTHERS_WRITE) != 0).then(|| user.clone())
                };

                let is_new = |user: &Account| {
                    control
                        .as_ref()
                        .is_none_or(|control| control.user.uid != user.uid)
                };
                if let Some(user) = owner().or_else(writer).filter(is_new) {
                    control = Some(Control {
                        user,
                        directory: entry.try_clone()?,
                        rest: rest.clone(),
                    });
                }

                directory = entry;
                pending = rest;
            }
            _ if control.is_some() => return Ok(control),
            FileType::Symlink if is_root(found.st_uid) => {
                links += 1;
                if links > LINKS_MAX {
                    bail!("too many levels of symbolic links");
                }
                let target = readlinkat(&entry, "", Vec::new())?;
                pending = Path::new(std::ffi::OsStr::from_bytes(target.as_bytes())).join(rest);
            }
            kind => {
                // In a directory such as `/tmp`, the owner of a file can replace it with a link.
                let is_replaceable =
                    kind == FileType::Symlink || fstat(&directory)?.st_mode & OTHERS_WRITE != 0;
                return Ok(owner().filter(|_| is_replaceable).map(|user| Control {
                    user,
                    directory,
                    rest: pending,
                }));
            }
        }
    }
}
