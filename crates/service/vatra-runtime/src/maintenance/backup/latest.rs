//! The record of a node's latest backup, from which `vatra doctor` and the metrics report that backups have stopped.

use std::path::{Path, PathBuf};

use anyhow::Context;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use serde::{Deserialize, Serialize};
use vatra_config::layout::LATEST_BACKUP_FILE;
use vatra_config::state_file::StateFile;
use vatra_protocol::{NodeKey, WallMs};

use super::Manifest;
use crate::maintenance::files::display_path;

/// The latest backup that was made from, or restored to, a node directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct LatestBackup {
    /// The node key in the backup.
    pub node: NodeKey,
    /// Creation time of the backup.
    pub made_at: WallMs,
}

impl StateFile for LatestBackup {
    const BYTES_MAX: usize = 1024;
    const IS_CACHE: bool = true;

    fn parse(bytes: &[u8]) -> Option<LatestBackup> {
        serde_json::from_slice(bytes).ok()
    }
}

impl LatestBackup {
    /// Reads the record in `dir`. Returns `None` if it is missing or unreadable.
    pub fn load(dir: &Path) -> Option<LatestBackup> {
        LatestBackup::read(&dir.join(LATEST_BACKUP_FILE)).ok()?
    }
}

/// Records that `manifest` describes the latest good backup of the node in `dir`.
///
/// # Errors
///
/// Fails on an I/O error.
pub fn record_backup(dir: &Path, manifest: &Manifest) -> anyhow::Result<()> {
    let path = dir.join(LATEST_BACKUP_FILE);
    let latest = LatestBackup {
        node: manifest.node,
        made_at: manifest.made_at,
    };
    LatestBackup::replace(&path, &serde_json::to_vec(&latest)?).with_context(|| display_path(&path))
}

/// Collector that reads the record in a node directory on each scrape, because another process writes it.
#[derive(Debug)]
pub struct BackupCollector(pub(crate) PathBuf);

impl Collector for BackupCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let seconds = LatestBackup::load(&self.0).map_or(0, |latest| latest.made_at.0 / 1000);
        let gauge = ConstGauge::new(seconds.cast_signed());
        let help = "Unix time of the latest backup, or 0";
        gauge.encode(encoder.encode_descriptor(
            "vatra_backup_timestamp_seconds",
            help,
            None,
            gauge.metric_type(),
        )?)
    }
}
