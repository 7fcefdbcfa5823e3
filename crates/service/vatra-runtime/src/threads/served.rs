//! The latest version timestamp that TAXII or a feed has served, kept in a file next to the store.
//!
//! After a clock that was ahead is corrected, only the versions up to this time have to stay in the future.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use vatra_config::layout::SERVED_FILE;
use vatra_protocol::WallMs;

/// The file `served` in the node directory, and the time that it contains.
pub struct ServedFile {
    path: PathBuf,
    saved: Mutex<WallMs>,
}

impl ServedFile {
    /// Reads the file in `dir`. A missing or invalid file means that nothing has been served.
    pub(crate) fn load(dir: &Path) -> ServedFile {
        let path = dir.join(SERVED_FILE);
        let saved = std::fs::read_to_string(&path)
            .ok()
            .and_then(|text| WallMs::parse(text.trim()));
        ServedFile {
            path,
            saved: Mutex::new(saved.unwrap_or_default()),
        }
    }

    pub(crate) fn get(&self) -> WallMs {
        *self.saved.lock()
    }

    /// Durably raises the time to `served`. A failure is only logged, because a node with a full disk must keep serving.
    pub fn raise(&self, served: WallMs) {
        let mut saved = self.saved.lock();
        if served > *saved {
            *saved = served;
            if let Err(error) =
                vatra_store::replace_file(&self.path, format!("{served}\n").as_bytes())
            {
                tracing::warn!(path = %self.path.display(), %error, "failed to record the latest served timestamp");
            }
        }
    }
}
