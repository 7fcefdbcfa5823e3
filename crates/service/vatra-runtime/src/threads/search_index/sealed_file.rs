//! The encrypted copy of the index of sealed alerts, which saves a start from decoding all of them
//! (docs/design/outputs.md).
//!
//! The copy may be older than the index, because the indexer compares every document with its list row after loading it.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use vatra_protocol::Sha256;
use vatra_seal::{SealedReader, SealedWriter, SealingKeys};
use vatra_search::{Index, IndexError, SEALED_FILE};

use crate::startup::random;

/// Size of the unsaved documents below which the file is not written, in bytes. A start indexes that much quickly.
const UNSAVED_BYTES_MIN: usize = 1 << 20;
/// Maximum ratio of the size of the file to that of the unsaved documents. This bounds the write amplification.
const AMPLIFICATION_MAX: usize = 16;

/// The file, and how far it has fallen behind the index.
pub(super) struct SealedFile {
    dir: PathBuf,
    /// The fingerprint of the sealing keys that the file needs.
    keys: [u8; 8],
    /// Approximate size of the documents that the file lacks, in bytes.
    unsaved_bytes: usize,
    /// Whether the file may contain the terms of a removed or replaced document.
    has_removed_terms: bool,
}

impl SealedFile {
    /// Loads the index from the file in `dir`. If the file is unusable, deletes it and returns an empty index.
    pub(super) fn open(dir: &Path, keys: &SealingKeys) -> Result<(SealedFile, Index), IndexError> {
        let mut file = SealedFile {
            dir: dir.to_owned(),
            keys: keys.fingerprint(),
            unsaved_bytes: 0,
            has_removed_terms: false,
        };
        if !file.path().try_exists()? {
            return Ok((file, Index::in_memory()?));
        }

        match file.read(keys) {
            Ok(index) => {
                tracing::info!("loaded the index of sealed alerts");
                file.has_removed_terms = index.has_removed_terms()?;
                Ok((file, index))
            }
            Err(error) => {
                // This is expected after an upgrade, and after a change of the sealing keys.
                tracing::info!(
                    error = format!("{error:#}"),
                    "saved index of sealed alerts is unusable; rebuilding it"
                );
                file.delete()?;
                Ok((file, Index::in_memory()?))
            }
        }
    }

    /// Notes that a document of about `bytes` was added to the index.
    pub(super) fn note_addition(&mut self, bytes: usize) {
        self.unsaved_bytes = self.unsaved_bytes.saturating_add(bytes);
    }

    /// Notes that a document was removed from the index.
    pub(super) fn note_removal(&mut self) {
        self.has_removed_terms = true;
    }

    /// Deletes the file if it may contain the terms of a document that `index` no longer has.
    pub(super) fn purge(&mut self, index: &Index) -> io::Result<()> {
        if self.has_removed_terms {
            self.delete()?;
            self.has_removed_terms = false;
            self.unsaved_bytes = index.memory_bytes();
        }

        Ok(())
    }

    /// Replaces the file if it lacks enough of `index`. `check_space` fails if the disk has no room for that many bytes.
    ///
    /// A failure only slows down the next start, so it is logged, and the attempt is repeated when the next save is due.
    pub(super) fn save_if_due(
        &mut self,
        index: &mut Index,
        keys: &SealingKeys,
        check_space: impl FnOnce(u64) -> anyhow::Result<()>,
    ) {
        let bytes = index.memory_bytes();
        if self.keys != keys.fingerprint() {
            self.keys = keys.fingerprint();
            self.note_addition(bytes);
        }
        if self.unsaved_bytes < UNSAVED_BYTES_MIN.max(bytes / AMPLIFICATION_MAX) {
            return;
        }

        self.unsaved_bytes = 0;
        let new = self.path().with_extension("new");
        let saved = check_space(bytes as u64).and_then(|()| self.write(&new, index, keys));
        if let Err(error) = saved {
            // If this fails too, the next purge of the directory deletes the file.
            let _ = fs::remove_file(new);
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to save the index of sealed alerts; the next start may take longer"
            );
        }
    }

    fn read(&self, keys: &SealingKeys) -> anyhow::Result<Index> {
        let (_, secret) = keys.joint_key().context("this node has no sealing key")?;
        let reader = SealedReader::new(File::open(self.path())?, &secret, &version())?;
        Ok(Index::load(BufReader::new(reader))?)
    }

    /// Writes the file `new` and renames it. Like the other index files, it is not synchronised to disk.
    fn write(&mut self, new: &Path, index: &mut Index, keys: &SealingKeys) -> anyhow::Result<()> {
        let (public, _) = keys.joint_key().context("this node has no sealing key")?;
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(new)?;

        let mut writer = SealedWriter::new(file, &public, &version(), &random()?)?;
        index.save(&mut writer)?;
        writer.finish()?;

        let has_removed_terms = index.has_removed_terms()?;
        fs::rename(new, self.path())?;
        self.has_removed_terms = has_removed_terms;
        Ok(())
    }

    fn delete(&self) -> io::Result<()> {
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => File::open(&self.dir)?.sync_all(),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join(SEALED_FILE)
    }
}

/// Returns the context to which the file is bound, so that another release does not load it.
fn version() -> [u8; 32] {
    Sha256::digest(concat!("vatra sealed index ", env!("CARGO_PKG_VERSION")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_schema::view::View;

    use super::*;

    const OLD: [u8; 32] = [1; 32];
    const NEW: [u8; 32] = [2; 32];

    /// Saves an index of five alerts in `dir`.
    fn save(dir: &Path, keys: &SealingKeys) -> (SealedFile, Index) {
        let view: View = serde_json::from_value(json!({
            "record": "alert", "id": "01".repeat(16), "code": "7K2M-9QXA", "owner": "UA", "writers": ["UA"],
            "kind": "campaign", "status": "active", "class": "routine", "title": "Dispatcher", "severity": "minor",
            "tlp": "amber", "sectors": [], "issued_at": "2026-01-15T06:30:00.000Z",
            "modified_at": "2026-01-15T06:30:00.000000Z", "cancel_disputed": false, "newer_than_node": false, "version": [],
        }))
        .unwrap();

        let (mut file, mut index) = SealedFile::open(dir, keys).unwrap();
        for key in 0..5 {
            index.add(key, 0, view.as_alert().unwrap()).unwrap();
        }

        file.note_addition(UNSAVED_BYTES_MIN - 1);
        file.save_if_due(&mut index, keys, |_| Ok(()));
        assert!(!file.path().exists());

        file.note_addition(1);
        file.save_if_due(&mut index, keys, |_| Ok(()));
        (file, index)
    }

    fn is_loaded(dir: &Path, secrets: &[[u8; 32]]) -> bool {
        let (file, index) = SealedFile::open(dir, &SealingKeys::new(secrets)).unwrap();
        let is_loaded = index.searcher().has_term("dispatcher").unwrap();

        assert_eq!(file.path().exists(), is_loaded);
        is_loaded
    }

    #[test]
    fn file_is_deleted_unless_it_is_intact_and_has_the_same_keys() {
        let dir = tempfile::tempdir().unwrap();
        let (file, _) = save(dir.path(), &SealingKeys::new([&OLD, &NEW]));
        let saved = fs::read(file.path()).unwrap();
        assert!(!saved.windows(9).any(|bytes| bytes == b"meta.json"));
        assert!(is_loaded(dir.path(), &[OLD, NEW]));

        for secrets in [&[OLD][..], &[NEW], &[]] {
            fs::write(file.path(), &saved).unwrap();
            assert!(!is_loaded(dir.path(), secrets));
        }

        let mut flipped = saved.clone();
        flipped[2_000] ^= 1;
        for damaged in [&flipped[..], &saved[..saved.len() - 1], &[]] {
            fs::write(file.path(), damaged).unwrap();
            assert!(!is_loaded(dir.path(), &[OLD, NEW]));
        }
    }

    #[test]
    fn purge_deletes_only_a_file_with_removed_terms() {
        let dir = tempfile::tempdir().unwrap();
        let keys = SealingKeys::new([&OLD]);
        let (mut file, mut index) = save(dir.path(), &keys);
        file.purge(&index).unwrap();
        assert!(file.path().exists());

        // The terms of a removed document are saved too, which the next process must know.
        index.remove(0).unwrap();
        file.note_addition(UNSAVED_BYTES_MIN);
        file.save_if_due(&mut index, &keys, |_| Ok(()));

        let (mut file, index) = SealedFile::open(dir.path(), &keys).unwrap();
        file.purge(&index).unwrap();
        assert!(!file.path().exists());
    }

    #[test]
    fn failed_save_keeps_the_earlier_file() {
        let dir = tempfile::tempdir().unwrap();
        let keys = SealingKeys::new([&OLD]);
        let (mut file, mut index) = save(dir.path(), &keys);

        index.remove(0).unwrap();
        file.note_removal();
        file.note_addition(UNSAVED_BYTES_MIN);
        file.save_if_due(&mut index, &keys, |_| anyhow::bail!("the disk is full"));
        assert!(is_loaded(dir.path(), &[OLD]));

        file.purge(&index).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
