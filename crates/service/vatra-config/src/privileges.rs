//! Privilege dropping for commands that run as root, and suppression of core dumps.
//!
//! The node's user can rewrite `node.toml` and replace any file of the node directory with a symbolic link, so root
//! must not follow those paths. A command calls [`become_node_user`] before it does anything else, and accesses the
//! paths that the operator named through [`as_owner`]. A process that was not started by root is unaffected.
//!
//! Linux keeps credentials per thread, and a new thread inherits those of its creator. See docs/design/access.md.

mod account;
mod control;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{Mode, OFlags};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{self, DumpableBehavior, Resource, Rlimit, Uid};

use self::account::Account;

/// Node directory and user selected by [`become_node_user`].
static NODE: OnceLock<(PathBuf, Account)> = OnceLock::new();
/// Aliases created by [`make_reachable`], at most one for each command-line argument.
static ALIASES: Mutex<Vec<Alias>> = Mutex::new(Vec::new());

/// Path under `/proc/self/fd` that leads to `original` through an open directory.
struct Alias {
    original: PathBuf,
    path: PathBuf,
    _directory: OwnedFd,
}

/// Disables core dumps of this process, and prevents other processes of its user from reading its memory.
///
/// # Errors
///
/// Fails if a system call is rejected.
pub fn disable_core_dumps() -> io::Result<()> {
    // Before Linux 6.4, rustix reads its parameters from `/proc/self/auxv` on first use. That file belongs to root once
    // the process is not dumpable.
    let _cached = rustix::param::page_size();

    // The limit survives `exec`, but the kernel ignores it if core dumps are piped to a program. The flag covers those.
    process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;

    // The systemd units set the limit themselves, and filter the system calls that change limits.
    if process::getrlimit(Resource::Core).maximum != Some(0) {
        process::setrlimit(
            Resource::Core,
            Rlimit {
                current: Some(0),
                maximum: Some(0),
            },
        )?;
    }

    Ok(())
}

/// Switches from root to the user and groups of the node in `dir`, which need not exist yet.
///
/// Does nothing if root alone controls the node. Call this before any thread is started.
///
/// # Errors
///
/// Fails if other users can write to a node that belongs to root, or if the process may not change its credentials.
pub fn become_node_user(dir: &Path) -> anyhow::Result<()> {
    if can_switch()
        && let Some(user) = control::node_user(dir)?
    {
        user.assume().with_context(|| {
            format!("failed to switch to {user}; run this command as that user")
        })?;
        NODE.get_or_init(|| (dir.to_owned(), user));
    }
    Ok(())
}

/// Makes the switch of [`become_node_user`] irreversible. Afterwards, [`as_owner`] also runs as the node's user.
///
/// # Errors
///
/// Fails if the process may not change its credentials.
pub fn renounce_root() -> anyhow::Result<()> {
    let Some((_, user)) = NODE.get() else {
        return Ok(());
    };
    user.assume_permanently()
        .with_context(|| format!("failed to switch to {user}; run this command as that user"))
}

/// Returns the ID of the user who started the command.
pub fn operator_uid() -> u32 {
    NODE.get()
        .map_or_else(process::getuid, |_| Uid::ROOT)
        .as_raw()
}

/// Describes the user that [`become_node_user`] has switched to, such as `user vatra (uid 998)`.
pub fn node_user() -> Option<String> {
    NODE.get().map(|(_, user)| user.to_string())
}

/// Runs `access` as the user who controls `path`, or as root if no other user can change where `path` leads.
///
/// `path` must come from the operator, never from a node's files, and `access` must use no path outside it.
///
/// # Errors
///
/// Returns the error of `access`, with a remedy if it was denied to another user than root. Also fails if the process
/// may not change its credentials.
pub fn as_owner<T, E: Into<anyhow::Error>>(
    path: &Path,
    access: impl FnOnce() -> Result<T, E>,
) -> anyhow::Result<T> {
    as_user(
        path,
        || Ok(control::of(path)?.map(|control| control.user)),
        access,
    )
}

/// Like [`as_owner`], but for a directory that may be a node directory: selects the user as [`become_node_user`] does.
///
/// # Errors
///
/// Fails in the same cases as those two functions.
pub fn as_node_user<T, E: Into<anyhow::Error>>(
    dir: &Path,
    access: impl FnOnce() -> Result<T, E>,
) -> anyhow::Result<T> {
    as_user(dir, || control::node_user(dir), access)
}

/// Returns whether one of the causes of `error` is a denied access.
pub fn is_denied(error: &anyhow::Error) -> bool {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == ErrorKind::PermissionDenied)
}

/// Creates an [`alias`] for `path` if its user cannot search one of the directories above its own, as with a container
/// volume that is accessed from the host. Returns whether `path` has an alias.
///
/// # Errors
///
/// Fails if the process may not change its credentials or open a directory.
pub fn make_reachable(path: &Path) -> anyhow::Result<bool> {
    if !can_switch() {
        return Ok(false);
    }

    let _previous = Account::root().assume_for_scope()?;
    let (user, directory, rest) = match (control::of(path)?, NODE.get()) {
        (Some(control), _) => (control.user, control.directory, control.rest),
        (None, Some((dir, user))) if dir == path => (
            user.clone(),
            rustix::fs::open(dir, OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?,
            PathBuf::new(),
        ),
        (None, _) => return Ok(false),
    };
    let mut alias = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    alias.extend(&rest);
    user.assume()
        .with_context(|| format!("failed to switch to {user}; run this command as that user"))?;

    let is_denied = |path: &Path| {
        fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    if !is_denied(path) || is_denied(&alias) {
        return Ok(false);
    }

    // A node re-executes itself to rebuild its store, and then needs the alias again.
    fcntl_setfd(&directory, FdFlags::empty())?;
    aliases().push(Alias {
        original: path.to_owned(),
        path: alias,
        _directory: directory,
    });
    Ok(true)
}

/// Returns the alias that [`make_reachable`] has created for `path`, or else `path` itself.
pub fn alias(path: &Path) -> PathBuf {
    aliases()
        .iter()
        .find(|alias| alias.original == path)
        .map_or(path, |alias| &alias.path)
        .to_owned()
}

/// Replaces each [`alias`] in `text` with the path that the operator named.
pub fn without_aliases(text: &str) -> String {
    // Later aliases have higher descriptors. Replace them first, because `fd/3` is a prefix of `fd/30`.
    aliases().iter().rev().fold(text.to_owned(), |text, alias| {
        text.replace(
            &*alias.path.to_string_lossy(),
            &alias.original.to_string_lossy(),
        )
    })
}

fn aliases() -> MutexGuard<'static, Vec<Alias>> {
    ALIASES.lock()
}

fn can_switch() -> bool {
    process::getuid().is_root()
}

/// Runs `select` as root, then runs `access` as the selected user, or as root if there is none.
fn as_user<T, E: Into<anyhow::Error>>(
    path: &Path,
    select: impl FnOnce() -> anyhow::Result<Option<Account>>,
    access: impl FnOnce() -> Result<T, E>,
) -> anyhow::Result<T> {
    if !can_switch() {
        return access().map_err(Into::into);
    }

    let _previous = Account::root().assume_for_scope()?;
    let Some(user) = select()? else {
        return access().map_err(Into::into);
    };

    user.assume()
        .with_context(|| format!("failed to switch to {user}; run this command as that user"))?;
    access().map_err(|error| match error.into() {
        error if is_denied(&error) => error.context(format!(
            "{user} controls the path {}, so root accesses it only as that user; give it to that user, or use a \
             directory that only root can change",
            path.display()
        )),
        error => error,
    })
}
