//! Conversion of a reading node to a relay: removal of everything that reveals restricted records
//! (docs/design/delivery.md).

use std::{fs, io};

use anyhow::Context;
use vatra_config::layout::{
    ACCEPTED_SINKS_FILE, AUDIT_CURSORS_DIR, RETIRED_KEYS_FILE, SEALING_DIR,
};
use vatra_config::{NodeConfig, ledger_file};
use vatra_store::Commit;

use super::files::remove_dir;
use super::{Reading, backup, rebuild};
use crate::clock::wall;
use crate::startup;

/// Deletes a stopped node's sealing keys, the secrets of its earlier keys, its inbox and its copy of the site's sinks,
/// and rebuilds its store without the sealed records. Can be repeated after an interruption.
///
/// The caller must then replace the node key, which still opens the node's backups.
pub(crate) fn strip_for_relay(config: &NodeConfig) -> anyhow::Result<()> {
    if config.store.path.exists() {
        remove_site_rows(config)?;

        let mut keyless = config.clone();
        keyless.sealing.keys = Default::default();
        rebuild(&keyless, Reading::Engine, wall(), &mut |_, _| {})?;
    }

    ledger_file::keep_policy(&config.dir)?;
    backup::remove_snapshots(config);
    remove_dir(&config.store.index_path())?;
    remove_dir(&config.store.inbox_path())?;
    remove_dir(&config.dir.join(AUDIT_CURSORS_DIR))?;

    // Delete each file, because the directory may be a link.
    let mut files = vatra_config::sealing::files_in(&config.dir.join(SEALING_DIR))?;
    files.extend([RETIRED_KEYS_FILE, ACCEPTED_SINKS_FILE].map(|name| config.dir.join(name)));
    for path in files {
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.with_context(|| path.display().to_string())?,
        }
    }
    remove_dir(&config.dir.join(SEALING_DIR))
}

fn remove_site_rows(config: &NodeConfig) -> anyhow::Result<()> {
    let mut store = startup::open_store(config)?;
    let rows = store.reader().site_rows()?.rows;

    let mut commit = Commit::default();
    commit
        .site
        .extend(rows.into_iter().map(|(key, _)| (key, None)));
    if !commit.is_empty() {
        store.commit(&commit)?;
    }
    Ok(())
}
