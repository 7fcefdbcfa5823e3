//! Opens the store, the fence and the crash marker of a node directory, and starts the core on them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use thiserror::Error;
use vatra_config::layout::{CRASH_MARKER_FILE, FENCE_FILE};
use vatra_config::{EngineKind, NodeConfig};
use vatra_core::boot::{CoreConfig, FirstStart, newest_charter};
use vatra_core::{NodeCore, NotAdmitted, StartError};
use vatra_formats::Formats;
use vatra_replica::{Now, Workers};
use vatra_store::{Fence, MemoryDisk, OpenError, OpenOptions, Store};
use vatra_stream::StoreId;

use crate::crash_marker::CrashMarkerFile;
use crate::metrics::Metrics;
use crate::metrics::disk_wait::DiskWait;
use crate::saved_peers::SavedPeers;

/// Starts a core on `store`. The core reports its writes to `disk_wait`.
pub(crate) fn start_core(
    config: &NodeConfig,
    store: Store,
    metrics: &Metrics,
    disk_wait: Arc<DiskWait>,
    first_start: FirstStart,
    version: &str,
    now: Now,
) -> anyhow::Result<(NodeCore, StoreId)> {
    let fence = Fence::load(&fence_path(&config.dir))
        .context("failed to load the fence file, which records the latest start of this node")?;

    let current_charter = newest_charter(&store.reader(), &config.charter)?;
    NotAdmitted::check(&current_charter, &config.certificate).map_err(StartError::NotAdmitted)?;

    let mut crash_marker = CrashMarkerFile::open(&crash_marker_path(config));
    crash_marker.observer = disk_wait.clone();

    let listed = config.peers.iter().map(|peer| peer.certificate.clone());
    let mut certificates = SavedPeers::read(&store.reader())?.certificates;
    certificates.extend(listed);

    let core_config = CoreConfig {
        formats: &Formats,
        secret: config.key.secret(),
        certificate: config.certificate.clone(),
        charter: config.charter.clone(),
        certificates,
        software: version.to_owned(),
        seed: random()?,
        sealing: config.sealing.clone(),
        crash_marker: Box::new(crash_marker),
        disk_observer: disk_wait,
        metrics: metrics.core.clone(),
        first_start,
    };
    Ok(NodeCore::start(store, fence, core_config, now)?)
}

/// Time to wait for another process to release the store. `vatra doctor` briefly opens the store of a stopped node.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens or creates the node's store.
pub(crate) fn open_waiting_for_lock(config: &NodeConfig) -> Result<Store, OpenError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match open_store(config) {
            Err(OpenError::Locked { .. }) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_TIMEOUT / 100)
            }
            result => return result,
        }
    }
}

/// Opens the node's store without starting a core. Used at startup and by offline checks.
pub(crate) fn open_store(config: &NodeConfig) -> Result<Store, OpenError> {
    open_store_at(config, &config.store.path)
}

/// Opens the store at `path` with the node's configured engine.
pub(crate) fn open_store_at(config: &NodeConfig, path: &Path) -> Result<Store, OpenError> {
    let options = OpenOptions {
        engine: match config.store.engine {
            EngineKind::Redb => vatra_store::EngineKind::Redb,
            EngineKind::Sled => vatra_store::EngineKind::Sled,
            EngineKind::Memory => vatra_store::EngineKind::Memory,
        },
        cache_bytes: config.store.cache_mib << 20,
        compress_entry: vatra_projection::entry_codec::compress_entry,
    };

    if config.store.engine == EngineKind::Memory {
        return Store::open_memory(&MemoryDisk::new()).map_err(|source| OpenError::Engine {
            dir: path.to_owned(),
            source,
        });
    }

    Store::open(path, options)
}

/// Returns the path of the fence file. It is outside the store directory, so that restoring the store does not also
/// roll back the fence.
pub(crate) fn fence_path(dir: &Path) -> PathBuf {
    dir.join(FENCE_FILE)
}

/// Returns the path of the crash marker file in the node directory.
pub fn crash_marker_path(config: &NodeConfig) -> PathBuf {
    config.dir.join(CRASH_MARKER_FILE)
}

/// Returns random bytes from the operating system.
pub fn random<const N: usize>() -> Result<[u8; N], RandomError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(RandomError)?;
    Ok(bytes)
}

/// The operating system did not provide random bytes.
#[derive(Debug, Error)]
#[error("failed to get random bytes from the operating system: {0}")]
pub struct RandomError(getrandom::Error);

/// Maximum number of threads for the parallel stages of a round. With more, the sequential stage would dominate anyway.
const WORKERS_MAX: usize = 8;

/// Starts one worker thread per CPU.
pub(crate) fn start_workers() -> anyhow::Result<Workers> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Workers::start(cores.min(WORKERS_MAX), "vatra-worker").context("failed to start worker threads")
}
