//! File operations on store directories: listing, durable copying and checks of free space.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use vatra_config::privileges::as_owner;
use vatra_store::create_private_dir;

use crate::disk::check_space;

/// Runtime files of the process that has the store open, which are excluded from copies.
const RUNTIME_FILES: [&str; 2] = ["LOCK", "ballast"];
/// Maximum number of files in a store.
const FILES_MAX: usize = 10_000;

/// Store directory, with the origin of its path. The origin determines as which user root accesses it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Location<'a> {
    /// The path derives from the node's configuration, and is accessed as the node's user.
    Configured(&'a Path),
    /// The operator named the path, and it is accessed as the user who controls it.
    Named(&'a Path),
}

impl Location<'_> {
    /// Runs `access` on the path `relative` inside the directory.
    fn access<T>(
        self,
        relative: &Path,
        access: impl FnOnce(&Path) -> io::Result<T>,
    ) -> anyhow::Result<T> {
        let (Location::Configured(dir) | Location::Named(dir)) = self;
        let path = dir.join(relative);
        let access = || access(&path).with_context(|| display_path(&path));
        match self {
            Location::Configured(_) => access(),
            Location::Named(_) => as_owner(&path, access),
        }
    }
}

/// Copies and syncs the files of a store.
pub(super) fn copy_store(from: Location<'_>, to: Location<'_>) -> anyhow::Result<()> {
    copy_subtree(from, to, Path::new(""), &mut 0)?;
    to.access(Path::new(".."), |parent| File::open(parent)?.sync_all())
}

fn copy_subtree(
    from: Location<'_>,
    to: Location<'_>,
    relative: &Path,
    files: &mut usize,
) -> anyhow::Result<()> {
    to.access(relative, create_private_dir)?;
    let mut items = from.access(relative, |dir| fs::read_dir(dir))?;
    let mut next = |_: &Path| {
        items
            .next()
            .map(|item| item.and_then(|item| Ok((item.file_type()?, item))))
            .transpose()
    };
    while let Some((kind, item)) = from.access(relative, &mut next)? {
        let relative = relative.join(item.file_name());
        if kind.is_dir() {
            copy_subtree(from, to, &relative, files)?;
        } else if kind.is_file() && !RUNTIME_FILES.iter().any(|name| relative == Path::new(name)) {
            ensure!(
                *files < FILES_MAX,
                "{} is not part of a store: there are more than {FILES_MAX} files",
                item.path().display()
            );
            *files += 1;
            copy_file(from, to, &relative)?;
        }
    }

    to.access(relative, |dir| File::open(dir)?.sync_all())
}

fn copy_file(from: Location<'_>, to: Location<'_>, path: &Path) -> anyhow::Result<()> {
    let mut source = from.access(path, |file| File::open(file))?;
    to.access(path, |file| {
        // Do not copy the mode: it could make a set-user-ID program of a file that now belongs to root.
        let mut copy = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?;
        io::copy(&mut source, &mut copy)?;
        copy.sync_all()
    })
}

/// Appends the file `path`, or the regular files below it, to `files`, each after its name relative to `name`.
pub(super) fn list_files(
    path: &Path,
    name: &Path,
    files: &mut Vec<(PathBuf, PathBuf)>,
) -> io::Result<()> {
    if fs::metadata(path)?.is_file() {
        files.push((name.to_owned(), path.to_owned()));
        return Ok(());
    }

    for item in fs::read_dir(path)? {
        let item = item?;
        // A link to a directory could form a cycle.
        let is_wanted = item.path().is_file() || item.file_type().is_ok_and(|kind| kind.is_dir());
        if is_wanted
            && !RUNTIME_FILES
                .iter()
                .any(|runtime| item.file_name() == *runtime)
        {
            match list_files(&item.path(), &name.join(item.file_name()), files) {
                // A running node deletes files of its inbox and audit log.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                listed => listed?,
            }
        }
    }

    Ok(())
}

/// Removes the runtime files from a closed store, and syncs the remaining files.
pub(super) fn finalize_store(store: &Path) -> anyhow::Result<()> {
    for name in RUNTIME_FILES {
        match fs::remove_file(store.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| display_path(store));
            }
            _ => {}
        }
    }

    let mut files = Vec::new();
    list_files(store, Path::new(""), &mut files).with_context(|| display_path(store))?;
    for (_, path) in &files {
        sync(path).and_then(|()| sync_parent(path))?;
    }
    Ok(())
}

/// Returns the sibling path `STORE.SUFFIX` of a store directory.
pub(super) fn sibling_path(store: &Path, suffix: &str) -> PathBuf {
    let mut name = store.file_name().unwrap_or_default().to_owned();
    name.push(".");
    name.push(suffix);
    store.with_file_name(name)
}

pub(super) fn remove_dir(dir: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| display_path(dir))
        }
        _ => Ok(()),
    }
}

pub(super) fn sync(path: &Path) -> anyhow::Result<()> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .with_context(|| display_path(path))
}

pub(super) fn sync_parent(path: &Path) -> anyhow::Result<()> {
    sync(parent_dir(path))
}

pub(super) fn display_path(path: &Path) -> String {
    path.display().to_string()
}

/// Checks that a store of `bytes` bytes can be created next to `store`, on the same file system, leaving space for the
/// node's writes.
pub(super) fn check_staging_space(store: &Path, bytes: u64) -> anyhow::Result<()> {
    check_store_location(store)?;
    check_space(parent_dir(store), bytes)
}

/// Checks that `store` is missing or is an ordinary part of the node directory.
///
/// Backups and rebuilds create a second store next to it, and a rebuild exchanges the two by renaming them.
///
/// # Errors
/// Fails if `store` is a symbolic link or a mount point.
pub fn check_store_location(store: &Path) -> anyhow::Result<()> {
    let problem = if store.is_symlink() {
        "a symbolic link"
    } else if store.exists() && is_mount_point(store).with_context(|| display_path(store))? {
        "a mount point"
    } else {
        return Ok(());
    };

    bail!(
        "{} is {problem}, which prevents backups and rebuilds; make it an ordinary directory, and to use a separate \
         disk, mount that on the node directory {}",
        store.display(),
        parent_dir(store).display()
    )
}

fn is_mount_point(path: &Path) -> io::Result<bool> {
    // A bind mount has the device number of its source, so only this attribute reveals it. Linux has it since 5.8.
    if let Ok(status) = statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        && status
            .stx_attributes_mask
            .contains(StatxAttributes::MOUNT_ROOT)
    {
        return Ok(status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    }

    let device = fs::metadata(path)?.dev();
    let parent_device = fs::metadata(parent_dir(path))?.dev();
    Ok(device != parent_device)
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
