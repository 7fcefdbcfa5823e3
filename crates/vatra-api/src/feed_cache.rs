//! Cache of feed validators, blocklists and MISP index entries, which makes polling a feed cheap.

mod misp_index;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use vatra_model::WallMs;
use vatra_model::schema::enums::Tlp;
use vatra_node::read::Exported;

pub(crate) use self::misp_index::{IndexEntry, MispIndex};

/// Maximum number of cached files.
const FILES_MAX: usize = 64;
/// Maximum total size of the cached blocklists, in bytes, apart from the newest one that does not fit.
const BYTES_MAX: usize = 64 << 20;

/// What is known about one file for one combination of clearance and filters.
#[derive(Clone, Debug)]
pub(crate) struct CachedFile {
    /// The archive's generation when the file was last known to be current.
    pub(crate) generation: u64,
    /// A hash of the versions of the records from which the file was built.
    pub(crate) inputs: u128,
    /// The time at which the file changes even if no record does.
    pub(crate) valid_until: Option<WallMs>,
    pub(crate) etag: String,
    pub(crate) tlp: Tlp,
    /// The body of a blocklist.
    pub(crate) content: Option<Exported<Bytes>>,
}

/// The most recently updated files, newest first.
#[derive(Debug, Default)]
pub(crate) struct FeedCache {
    files: Mutex<VecDeque<(String, CachedFile)>>,
    /// Held while a blocklist is built, which bounds memory and lets concurrent clients share the result.
    pub(crate) building: Arc<tokio::sync::Mutex<()>>,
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

    /// Adds or replaces a file, and drops the bodies that exceed [`BYTES_MAX`], except for the newest of them.
    ///
    /// Building a large list can exceed the request timeout, so the list must stay cached for the client's retry.
    pub(crate) fn insert(&self, key: String, file: CachedFile) {
        let mut files = self.files.lock();
        files.retain(|(known, _)| *known != key);
        files.push_front((key, file));
        files.truncate(FILES_MAX);

        let mut bytes_left = BYTES_MAX;
        let mut is_exceeded = false;
        for (_, file) in files.iter_mut() {
            match bytes_left.checked_sub(
                file.content
                    .as_ref()
                    .map_or(0, |content| content.size_bytes()),
            ) {
                Some(left) => bytes_left = left,
                None if is_exceeded => file.content = None,
                None => is_exceeded = true,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_oversized_list_stays_cached() {
        let cache = FeedCache::default();
        let insert = |key: &str, bytes: usize| {
            let content = Some(Exported::unrestricted(vec![0; bytes].into()));
            let etag = String::new();
            let tlp = Tlp::Clear;
            cache.insert(
                key.into(),
                CachedFile {
                    generation: 0,
                    inputs: 0,
                    valid_until: None,
                    etag,
                    tlp,
                    content,
                },
            );
        };
        let has_body = |key| cache.get(key).is_some_and(|file| file.content.is_some());

        insert("older", 10);
        insert("large", BYTES_MAX + 1);
        insert("newer", 10);
        assert_eq!(
            ["older", "large", "newer"].map(has_body),
            [true, true, true]
        );
        insert("second large", BYTES_MAX + 1);
        assert_eq!(
            ["older", "large", "newer", "second large"].map(has_body),
            [true, false, true, true]
        );
    }
}
