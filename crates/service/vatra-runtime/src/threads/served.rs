//! The latest version timestamp that TAXII or a feed has served, kept in a file next to the store.
//!
//! After a clock that was ahead is corrected, only the versions up to this time have to stay in the future.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use vatra_config::layout::SERVED_FILE;
use vatra_config::state_file::StateFile;
use vatra_projection::listing::Revision;
use vatra_protocol::{Position, WallMs};

/// The file `served` in the node directory, and the time that it contains.
pub struct ServedFile {
    path: PathBuf,
    saved: Mutex<WallMs>,
    /// The time in the file when the node started.
    time_at_start: WallMs,
    /// The last stream position when the node started.
    end_at_start: Position,
    /// See [`ServedFile::write_only_after`].
    prerequisite: OnceLock<Prerequisite>,
}

type Prerequisite = Box<dyn Fn() -> io::Result<()> + Send + Sync>;

/// The content of the file.
pub struct ServedTime(pub WallMs);

impl StateFile for ServedTime {
    const BYTES_MAX: usize = 64;

    fn parse(bytes: &[u8]) -> Option<ServedTime> {
        WallMs::parse(str::from_utf8(bytes).ok()?.trim()).map(ServedTime)
    }
}

impl ServedFile {
    /// Reads the file in `dir`. Without a readable file, no time is known to have been served.
    pub(crate) fn load(dir: &Path, end_at_start: Position) -> ServedFile {
        let path = dir.join(SERVED_FILE);
        let saved = ServedTime::read_or_log(&path).map_or(WallMs(0), |it| it.0);
        ServedFile {
            path,
            saved: Mutex::new(saved),
            time_at_start: saved,
            end_at_start,
            prerequisite: OnceLock::new(),
        }
    }

    /// Leaves the file as it is whenever `prerequisite` fails. It runs before each write. Only the first call has an effect.
    pub fn write_only_after(
        &self,
        prerequisite: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) {
        self.prerequisite.get_or_init(|| Box::new(prerequisite));
    }

    pub(crate) fn get(&self) -> WallMs {
        *self.saved.lock()
    }

    /// Returns whether an earlier run of the node may have served `revision`.
    pub fn was_served_before_start(&self, revision: &Revision) -> bool {
        // The time alone would also cover new revisions if it comes from a clock that was ahead.
        revision.added <= self.time_at_start && revision.position <= self.end_at_start
    }

    /// Durably raises the time to `served`. A failure is only logged, because a node with a full disk must keep serving.
    pub fn raise(&self, served: WallMs) {
        let mut saved = self.saved.lock();
        if served > *saved {
            *saved = served;
            if let Err(error) = self.write(served) {
                tracing::warn!(path = %self.path.display(), %error, "failed to record the latest served timestamp");
            }
        }
    }

    fn write(&self, served: WallMs) -> io::Result<()> {
        if let Some(prerequisite) = self.prerequisite.get() {
            prerequisite()?;
        }

        ServedTime::replace(&self.path, format!("{served}\n").as_bytes())
    }
}
