//! The open pages that no sibling may know of, which this node must close even after a crash.
//!
//! While two nodes page at once, the site keeps only one of their reports. Each node therefore saves its own pages in a
//! file until it is the only pager again. The file also has the statements for which the site's state has no room, and which
//! this node must therefore correct.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use vatra_config::layout::OPEN_PAGES_FILE;
use vatra_config::state_file::StateFile;
use vatra_sinks::PagerReport;
use vatra_site::SUBSCRIPTIONS_MAX;

/// Maximum size of the pages of one pager, which are not compressed here.
const PAGER_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The content of the file: the pages of each pager, by its name.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct SavedPages(BTreeMap<String, PagerReport>);

impl StateFile for SavedPages {
    const BYTES_MAX: usize = SUBSCRIPTIONS_MAX * PAGER_BYTES_MAX;

    fn parse(bytes: &[u8]) -> Option<SavedPages> {
        serde_json::from_slice(bytes).ok()
    }
}

pub(crate) struct UnsharedPages {
    path: PathBuf,
    /// What the previous process has left, until its pagers have started.
    inherited: Mutex<SavedPages>,
    current: watch::Sender<SavedPages>,
}

impl UnsharedPages {
    /// Reads the file in the node directory `dir`.
    pub(crate) fn load(dir: &Path) -> UnsharedPages {
        let path = dir.join(OPEN_PAGES_FILE);
        let saved = SavedPages::read_or_log(&path).unwrap_or_default();
        UnsharedPages {
            path,
            inherited: Mutex::new(saved.clone()),
            current: watch::Sender::new(saved),
        }
    }

    /// Returns the pages of the pager `name` that the previous process has left. Later calls return none.
    pub(crate) fn take_inherited(&self, name: &str) -> PagerReport {
        self.inherited.lock().0.remove(name).unwrap_or_default()
    }

    /// Replaces the pages of the pager `name` with those of `report`. It does not wait for the disk.
    pub(crate) fn set(&self, name: &str, report: &PagerReport) {
        let mut pages = PagerReport::default();
        pages.add_work(report);

        self.current.send_if_modified(|saved| {
            if !pages.has_work() {
                return saved.0.remove(name).is_some();
            }

            let previous = saved.0.insert(name.to_owned(), pages.clone());
            previous != Some(pages)
        });
    }

    /// Forgets the pagers for whose names `exists` returns `false`.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.current.send_if_modified(|saved| {
            let count = saved.0.len();
            saved.0.retain(|name, _| exists(name));
            saved.0.len() < count
        });
    }

    /// Returns a task that writes each change to the file.
    pub(crate) fn writer(&self) -> impl Future<Output = ()> + use<> {
        let path = self.path.clone();
        let mut changes = self.current.subscribe();
        async move {
            while changes.changed().await.is_ok() {
                let text = serde_json::json!(*changes.borrow_and_update()).to_string();
                let path = path.clone();
                let write = move || SavedPages::replace(&path, text.as_bytes());
                if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                    tracing::warn!(%error, "failed to save the open pages");
                }
            }
        }
    }
}
