//! Cache of feed validators and MISP index entries, which makes polling a feed cheap.

mod misp_index;

use std::collections::VecDeque;

use parking_lot::Mutex;
use vatra_schema::enums::Tlp;

pub(crate) use self::misp_index::{IndexEntry, MispIndex};

/// Maximum number of cached files.
const FILES_MAX: usize = 64;

/// What is known about one file for one combination of clearance and filters.
#[derive(Clone, Debug)]
pub(crate) struct CachedFile {
    /// The generation of its source when the file was last known to be current.
    pub(crate) generation: u64,
    pub(crate) etag: String,
    pub(crate) tlp: Tlp,
}

/// The most recently updated files, newest first.
#[derive(Debug, Default)]
pub(crate) struct FeedCache {
    files: Mutex<VecDeque<(String, CachedFile)>>,
    /// Held while a blocklist is prepared, so that polling clients occupy one thread at a time.
    pub(crate) building: tokio::sync::Mutex<()>,
    pub(crate) misp: MispIndex,
}

impl FeedCache {
    pub(crate) fn get(&self, key: &str) -> Option<CachedFile> {
        self.files
            .lock()
            .iter()
            .find(|(known, _)| known == key)
            .map(|(_, file)| file.clone())
    }

    /// Adds or replaces a file.
    pub(crate) fn insert(&self, key: String, file: CachedFile) {
        let mut files = self.files.lock();
        files.retain(|(known, _)| *known != key);
        files.push_front((key, file));
        files.truncate(FILES_MAX);
    }
}
