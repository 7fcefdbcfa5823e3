//! `vatra node backup`, `restore` and `end-recovery`.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use serde_json::json;
use vatra_api_types::routes::{EndRecovery, WriteSnapshot};
use vatra_client::blocking::wait;
use vatra_config::privileges::as_owner;
use vatra_config::root_recipient::RootRecipient;
use vatra_config::{ConfigFile, NodeConfig, TOKENS_FILE, read_charter, sealing};
use vatra_founding::{MemberKeys, PublicMember};
use vatra_runtime::maintenance::{self, BackupArchive, Manifest, Restoration};
use vatra_store::{OpenError, StoreLock};

use super::exit::Exit;
use super::fsck::with_progress;
use super::input;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "The backup is one file with the store, configuration, keys, tokens, sinks, sources, inbox and audit log. It is \
    encrypted with age to the node's key, to the member's root key and to backup.recipients in node.toml."
)]
pub(crate) struct BackupArgs {
    /// Node directory. The node may be running.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Backup file to create or, with --keep, the directory in which to create it.
    #[arg(long, value_name = "PATH", required_unless_present = "from")]
    to: Option<PathBuf>,
    /// Name the file after the node and the time, and afterwards delete all but this node's newest COUNT backups.
    #[arg(long, value_name = "COUNT", requires = "to")]
    keep: Option<NonZeroUsize>,
    /// Check that the backup restores, in a temporary directory inside --dir. The node is not changed.
    #[arg(long)]
    verify: bool,
    /// Verify this existing backup instead of creating one.
    #[arg(long, value_name = "FILE", conflicts_with = "to", requires = "verify")]
    from: Option<PathBuf>,
    /// Key directory of the member, whose root key decrypts the backup if --dir does not have the node's key.
    #[arg(long, value_name = "DIR", requires = "from")]
    member: Option<PathBuf>,
    /// File with an age identity that decrypts the backup, in place of --member.
    #[arg(long, value_name = "FILE", requires = "from")]
    identity: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The store keeps its own entries and gains those of the backup. Other files are installed only if they are missing, so later changes to tokens, \
    sinks and the audit log are kept."
)]
pub(crate) struct RestoreArgs {
    /// Node directory, which is created if necessary. The node must be stopped.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Source: a backup made by `vatra node backup`, or a copy of the node directory or of its store.
    #[arg(long, value_name = "PATH")]
    from: PathBuf,
    /// Key directory of the member, whose root key decrypts the backup if --dir does not have the node's key. Sealing keys
    /// that are newer than the backup are installed from it.
    #[arg(long, value_name = "DIR")]
    member: Option<PathBuf>,
    /// File with an age identity that decrypts the backup, in place of --member.
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

pub(crate) fn backup(
    args: &BackupArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let (file, created) = match (&args.from, &args.to) {
        (Some(from), _) => (from.clone(), None),
        (None, to) => {
            let to = to.as_ref().context("--to is required")?;
            let (file, manifest) = create(args, to, target)?;
            (file, Some(manifest))
        }
    };

    let mut verified = None;
    let mut entries = None;
    if args.verify {
        let keys = args.member.as_deref().map(MemberKeys::load).transpose()?;
        let backup = BackupArchive {
            file: &file,
            root: keys.as_ref().map(|keys| &keys.root),
            identity: args.identity.as_deref(),
        };
        let (manifest, count) = with_progress("rows", |progress| {
            maintenance::verify_backup(&args.dir, backup, progress)
        })?;
        verified = Some(manifest);
        entries = Some(count);
    }

    // The backup is good even if the node's disk is full or read-only.
    if let Some(manifest) = &created
        && let Err(error) = maintenance::record_backup(&args.dir, manifest)
    {
        print::warning(&format!(
            "failed to record the time of the backup: {error:#}"
        ));
    }
    let Manifest {
        node,
        name,
        member,
        federation,
        made_at,
        ..
    } = created.or(verified).context("--from requires --verify")?;
    // Delete old backups only now that the new one is known to be good.
    let deleted = match (&args.to, args.keep) {
        (Some(dir), Some(keep)) => as_owner(dir, || prune(dir, &name, &file, keep))?,
        _ => 0,
    };

    if out.is_json() {
        out.json(&json!({
            "file": file, "node": node, "name": name, "member": member, "federation": federation, "created_at": made_at,
            "verified_entries": entries, "deleted": deleted,
        }))?;
        return Ok(Exit::Success);
    }

    if args.from.is_none() {
        out.line(&format!(
            "backed up {name} of {member} to {}",
            file.display()
        ))?;
    }

    if let Some(entries) = entries {
        out.line(&format!(
            "verified: the backup of {name} from {made_at} restores, with {entries} entries"
        ))?;
    }

    if deleted > 0 {
        out.line(&format!("deleted {deleted} older backups"))?;
    }
    Ok(Exit::Success)
}

fn create(args: &BackupArgs, to: &Path, target: &Target) -> anyhow::Result<(PathBuf, Manifest)> {
    let config = NodeConfig::load(&args.dir)?;
    let now = input::now();
    let digits: String = now
        .to_string()
        .chars()
        .filter(char::is_ascii_digit)
        .chain(['0'; 3])
        .take(TIME_DIGITS)
        .collect();
    let file = if args.keep.is_some() {
        to.join(format!("{}-{digits}.age", config.name))
    } else {
        to.to_owned()
    };

    let is_running = match StoreLock::acquire(&config.store.path) {
        Err(OpenError::Locked { .. }) => true,
        // A running node can still read a store that has been deleted.
        Ok(None) => target.is_responding(),
        Ok(Some(_)) | Err(_) => false,
    };
    let manifest = if is_running {
        // The node sends nothing until the snapshot is complete, so use a long timeout.
        let api = target.connect_with_timeout(Duration::from_secs(3_600))?;
        target.maintain(&api, |api| wait(api.download(WriteSnapshot {})))?;
        maintenance::back_up_snapshot(&config, &file, now)?
    } else {
        maintenance::back_up(&config, &file, now)?
    };

    if let Err(reason) = RootRecipient::load(&config.dir, &config.charter, config.member) {
        print::warning(&format!(
            "the member's root key cannot decrypt the backup ({reason:#}); write that file with `vatra member \
             backup-recipient`, and copy it to the node directory"
        ));
    }

    if !config.is_relay_only && sealing::node_keys(&config.dir)?.is_empty() {
        print::warning("the backup contains no sealing key, because the node directory has none");
    }

    for path in maintenance::external_files(&config)? {
        print::warning(&format!(
            "the backup omits {}, which is not a path inside the node directory",
            path.display()
        ));
    }

    Ok((file, manifest))
}

/// Number of digits in the time of a file name, from the year to the milliseconds.
const TIME_DIGITS: usize = 17;

/// Deletes the oldest backups of the node `name` in `dir` until `keep` remain, and returns their number. Never deletes
/// `newest`, even if the clock has been set back.
fn prune(dir: &Path, name: &str, newest: &Path, keep: NonZeroUsize) -> anyhow::Result<usize> {
    let mut older = Vec::new();
    for item in fs::read_dir(dir)?.flatten() {
        let path = item.path();
        if path != newest && backup_time(&path, name).is_some() {
            older.push(path);
        }
    }
    older.sort();
    older.truncate(older.len().saturating_sub(keep.get() - 1));

    for path in &older {
        fs::remove_file(path).with_context(|| path.display().to_string())?;
    }

    Ok(older.len())
}

/// Returns the time in the file name of a backup of the node `name`, or `None` if `path` is not such a backup.
fn backup_time<'a>(path: &'a Path, name: &str) -> Option<&'a str> {
    let file_name = path.file_name()?.to_str()?;
    let time = file_name
        .strip_prefix(name)?
        .strip_prefix('-')?
        .strip_suffix(".age")?;
    if time.len() != TIME_DIGITS || !time.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    Some(time)
}

pub(crate) fn restore(args: &RestoreArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let from = &args.from;
    let now = input::now();
    let metadata =
        as_owner(from, || fs::metadata(from)).with_context(|| from.display().to_string())?;
    let mut restored = if metadata.is_dir() {
        let config = NodeConfig::load(&args.dir)?;
        with_progress("steps", |progress| {
            maintenance::restore_copy(&config, from, now, progress)
        })?
    } else {
        let keys = args.member.as_deref().map(MemberKeys::load).transpose()?;
        let backup = BackupArchive {
            file: from,
            root: keys.as_ref().map(|keys| &keys.root),
            identity: args.identity.as_deref(),
        };
        with_progress("steps", |progress| {
            maintenance::restore_archive(&args.dir, backup, now, progress)
        })?
    };

    // The node is restored by now, so a failure must not hide that.
    if let Some(keys_dir) = &args.member
        && let Err(error) = install_newer_keys(&args.dir, keys_dir, &mut restored)
    {
        print::warning(&format!(
            "failed to install the newer sealing keys from --member: {error:#}; install them with `vatra node key add`"
        ));
    }
    warn_about_restore(&restored);

    if out.is_json() {
        out.json(&json!({
            "store": restored.store, "entries": restored.rebuilt.entries, "kept": restored.rebuilt.kept,
            "loss": restored.rebuilt.loss, "installed": restored.installed,
            "omitted_tokens": restored.omitted_tokens, "created_at": restored.manifest.map(|manifest| manifest.made_at),
        }))?;
        return Ok(Exit::Success);
    }

    print_restored(&restored, out)?;
    let dir = args.dir.display();
    print::hint(&format!(
        "start the node: it opens a new incarnation and recovers its later entries from its peers; check \
             progress with `vatra doctor --dir {dir}`"
    ));
    Ok(Exit::Success)
}

/// Installs the sealing keys from the member's `keys_dir` that are current or unknown in the charter of the node in `dir`.
///
/// The keys that the charter has replaced are left out, because the operator may have deleted them from the node.
fn install_newer_keys(
    dir: &Path,
    keys_dir: &Path,
    restored: &mut Restoration,
) -> anyhow::Result<()> {
    let identity = ConfigFile::read(dir)?.identity()?;
    let node = identity.certificate.certificate();
    if node.is_relay {
        return Ok(());
    }

    let code = PublicMember::read(keys_dir)?.code;
    anyhow::ensure!(
        code == node.member,
        "{} contains the keys of {code}, but the node belongs to {}",
        keys_dir.display(),
        node.member
    );

    let charter = read_charter(&dir.join(&identity.charter_file))?;
    let installed = sealing::node_keys(dir)?;
    for key in as_owner(keys_dir, || sealing::keys_in(keys_dir))? {
        let id = key.public();
        let is_replaced =
            charter.knows_sealing_key(code, &id) && charter.sealing_key(code) != Some(id);
        if is_replaced || installed.iter().any(|own| own.public() == id) {
            continue;
        }

        let name = sealing::file_name(&key);
        if sealing::is_read_only(dir) {
            if !restored.omitted_keys.contains(&name) {
                restored.omitted_keys.push(name);
            }
        } else if installed.is_empty() {
            // Such a node gets its keys as systemd credentials, which are meant to keep them off its disk.
            print::note(&format!(
                "the node keeps no sealing key in its directory, so {name} was not installed; make sure that the \
                 service's credentials have it"
            ));
        } else {
            sealing::add(dir, &[key])?;
            restored.installed.push(name);
        }
    }

    Ok(())
}

pub(crate) fn end_recovery(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let result = target.connect()?.call(EndRecovery {})?;
    let line = if result.was_recovering {
        "ended the recovery: feeds are served again, and may be outdated until the node catches up"
    } else {
        "the node is not recovering"
    };

    out.json_or_line(&result, line)?;
    Ok(Exit::Success)
}

/// Tells the operator how the keys, the tokens and the audit log may differ from what they expect.
fn warn_about_restore(restored: &Restoration) {
    if !restored.omitted_keys.is_empty() {
        print::warning(&format!(
            "the directory of the sealing keys is read-only, so these keys were not installed, and the \
             node cannot show what is sealed to them: {}",
            restored.omitted_keys.join(", ")
        ));
        print::hint(
            "unless you have retired them, add them from the member's key directory to the mounted sealing keys",
        );
    }

    if !restored.omitted_tokens.is_empty() {
        let names = print::sanitize(&restored.omitted_tokens.join(", "));
        print::note(&format!(
            "the node's own list of tokens was kept, so these tokens in the backup are not valid: {names}"
        ));
    }

    if restored.installed.iter().any(|name| name == TOKENS_FILE) {
        print::warning(
            "tokens that were revoked after the backup may be valid again; review `vatra token list`",
        );
    }

    if restored.is_new {
        print::note(
            "the audit log ends at the time of the backup; later lines exist only where they were forwarded",
        );
    }
}

fn print_restored(restored: &Restoration, out: &mut Printer) -> anyhow::Result<()> {
    if let Some(Manifest {
        node,
        name,
        member,
        made_at,
        ..
    }) = &restored.manifest
    {
        out.line(&format!(
            "backup: {} of {member}, key {}.., made at {made_at}",
            print::sanitize(name),
            node.short()
        ))?;
    }

    super::rebuild::print_outcome(&restored.rebuilt, out)?;
    if !restored.installed.is_empty() {
        out.line(&format!(
            "installed: {}",
            print::sanitize(&restored.installed.join(", "))
        ))?;
    }

    Ok(())
}
