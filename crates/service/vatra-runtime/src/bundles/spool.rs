//! Temporary file that contains an uploaded bundle while it is verified and applied.
//!
//! The file's size is bounded by the configured limit and by the free disk space.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use vatra_api_types::{BundleImportProgress, BundleStage, ServiceError, ServiceErrorKind};
use vatra_config::NodeConfig;
use vatra_config::bundle_keys::{BundleKeys, ENCRYPTED_MAGIC};
use vatra_seal::{SEALED_MAGIC, SealedReader};
use vatra_store::ReadOnlyReason;

use crate::bundles::{BundleProgressSender, BundleUpload, bundle_too_large};
use crate::disk::RESERVED_BYTES;

/// Number of received bytes between checks of the free disk space.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 16 << 20;

/// An uploaded bundle on disk. The file is deleted on drop.
pub(super) struct Spool {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl Spool {
    /// Writes an upload of at most `bytes_max` bytes to `path`, replacing any leftover file.
    pub(super) fn receive(
        path: &Path,
        bytes_max: u64,
        upload: &mut BundleUpload,
        progress: &BundleProgressSender,
    ) -> Result<Spool, ServiceError> {
        let mut spool = Spool::create(path).map_err(|error| spool_write_error(&error))?;
        let mut next_check = 0;
        while let Some(chunk) = upload.chunks.blocking_recv() {
            let chunk = chunk?;
            spool.bytes += chunk.len() as u64;
            if spool.bytes > bytes_max {
                return Err(bundle_too_large(bytes_max));
            }

            if spool.bytes >= next_check {
                next_check = spool.bytes + SPACE_CHECK_INTERVAL_BYTES;
                check_space(path)?;
            }

            spool
                .file
                .write_all(&chunk)
                .map_err(|error| spool_write_error(&anyhow::Error::new(error)))?;
            progress.send_replace(Some(BundleImportProgress {
                stage: BundleStage::Receive,
                done: spool.bytes,
                total: 0,
            }));
        }

        Ok(spool)
    }

    fn create(path: &Path) -> anyhow::Result<Spool> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| path.display().to_string());
            }
            _ => {}
        }

        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options
            .open(path)
            .with_context(|| path.display().to_string())?;
        Ok(Spool {
            path: path.to_owned(),
            file,
            bytes: 0,
        })
    }

    /// Returns the size of the bundle in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a reader positioned at the start of the bundle.
    ///
    /// An encrypted bundle is decrypted with the sealing keys of `config`; `founding` is the federation's founding hash.
    pub(super) fn reader(
        &self,
        config: &NodeConfig,
        founding: &[u8; 32],
    ) -> io::Result<Box<dyn io::Read>> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        let mut file = BufReader::with_capacity(64 * 1024, file);
        if file.fill_buf()?.starts_with(&SEALED_MAGIC) {
            return Ok(Box::new(SealedReader::new(
                file,
                &config.sealing.keys,
                founding,
            )?));
        }
        if file.fill_buf()?.starts_with(&ENCRYPTED_MAGIC) {
            let keys = BundleKeys::of_node(&config.dir).map_err(|error| invalid_keys(&error))?;
            return Ok(Box::new(keys.decrypt(file)?));
        }
        Ok(Box::new(file))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "failed to remove bundle spool file; the next import will remove it");
        }
    }
}

fn invalid_keys(error: &anyhow::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("failed to read the sealing keys: {error:#}"),
    )
}

fn check_space(path: &Path) -> Result<(), ServiceError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let free = match rustix::fs::statvfs(dir) {
        Ok(disk) => disk.f_bavail.saturating_mul(disk.f_frsize),
        Err(error) => return Err(spool_write_error(&anyhow::Error::new(error))),
    };
    if free < RESERVED_BYTES + SPACE_CHECK_INTERVAL_BYTES {
        let detail = format!(
            "not enough disk space for the bundle: {free} bytes are free, and {RESERVED_BYTES} are reserved for the \
             store"
        );
        return Err(ServiceError::new(ServiceErrorKind::StoreFull, detail)
            .with_limit(RESERVED_BYTES)
            .with_remedy("free up space on the disk that contains the node directory"));
    }

    Ok(())
}

fn spool_write_error(error: &anyhow::Error) -> ServiceError {
    let reason = error
        .downcast_ref()
        .map_or(ReadOnlyReason::Io, ReadOnlyReason::from_io);
    let kind = if reason == ReadOnlyReason::Full {
        ServiceErrorKind::StoreFull
    } else {
        ServiceErrorKind::Unavailable
    };
    ServiceError::new(
        kind,
        format!("failed to write the bundle to a temporary file: {error:#}"),
    )
    .with_remedy(
        "make sure that the node directory is writable and has enough free space for the bundle",
    )
}
