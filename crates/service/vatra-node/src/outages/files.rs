//! The files of the record: `outages.jsonl`, which grows until it is compacted, and `alive`, which has one time.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use vatra_config::layout::{ALIVE_FILE, OUTAGES_FILE};
use vatra_protocol::WallMs;
use vatra_store::replace_file;

use super::record::{Line, Record, RunMark};
use super::recorder::{Recorder, Update};

/// Whether a save waits for the disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    /// It survives the process, but not a power failure.
    Cached,
    Synced,
}

pub(super) struct Files {
    record: PathBuf,
    alive: PathBuf,
    /// Whether the record could not be read, and therefore must not be replaced (docs/design/formats.md).
    is_unreadable: bool,
}

impl Files {
    /// Reads the files in the node directory `dir`, and returns a recorder that continues them.
    pub(super) fn open(dir: &Path) -> (Files, Recorder) {
        let mut files = Files {
            record: dir.join(OUTAGES_FILE),
            alive: dir.join(ALIVE_FILE),
            is_unreadable: false,
        };

        let file = files.record.display();
        let bytes = fs::read(&files.record).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::error!(%error, %file, "failed to read the record of outages; saving none until a restart");
                files.is_unreadable = true;
            }
            Vec::new()
        });

        let (mut record, corrupt_count) = Record::parse(&bytes);
        if corrupt_count > 0 {
            tracing::warn!(%file, corrupt_count, "skipped corrupt lines; the time around them is reported as unknown");
        }

        let alive = fs::read_to_string(&files.alive).ok();
        if alive.as_deref() == Some("")
            && let Some(mark) = record.run()
        {
            // A later process has run without saving, so the node did not stay down after this mark.
            record.apply(Line::Run(RunMark {
                is_stopped: false,
                ..mark
            }));
        }

        let alive = alive.and_then(|text| WallMs::parse(text.trim()));
        (files, Recorder::resume(record, alive))
    }

    /// Writes what `recorder` has not saved. Its lock is not held while the disk works.
    pub(super) fn save(
        &self,
        recorder: &Mutex<Recorder>,
        durability: Durability,
    ) -> io::Result<()> {
        if self.is_unreadable {
            self.clear_alive();
            return Err(io::Error::other(
                "it was unreadable at the start, so the node needs a restart",
            ));
        }

        let (update, alive) = {
            let mut recorder = recorder.lock();
            (recorder.take_update(), recorder.alive())
        };
        if let Err(error) = self.write_record(&update, durability) {
            recorder.lock().forget_file();
            self.clear_alive();
            return Err(error);
        }

        // After a crash, the recorded states last until this time, so it must never be ahead of them.
        alive.map_or(Ok(()), |at| self.write_alive(at, durability))
    }

    fn write_record(&self, update: &Update, durability: Durability) -> io::Result<()> {
        match update {
            Update::Replace(lines) => replace_file(&self.record, &encode(lines)?),
            Update::Append(lines) if lines.is_empty() && durability == Durability::Cached => Ok(()),
            Update::Append(lines) => {
                let file = File::options().append(true).open(&self.record)?;
                write(file, &encode(lines)?, durability)
            }
        }
    }

    /// Empties `alive`, so that the next start reports the unsaved time as unknown, and not as downtime.
    fn clear_alive(&self) {
        // This needs no free space. If it fails too, the caller's error already names the disk.
        let _ = File::options().write(true).truncate(true).open(&self.alive);
    }

    /// Overwrites the time in place. All times have one length, and fit into one sector.
    fn write_alive(&self, at: WallMs, durability: Durability) -> io::Result<()> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        write(
            options.open(&self.alive)?,
            format!("{at}\n").as_bytes(),
            durability,
        )
    }
}

fn write(mut file: File, bytes: &[u8], durability: Durability) -> io::Result<()> {
    file.write_all(bytes)?;
    match durability {
        Durability::Cached => Ok(()),
        Durability::Synced => file.sync_data(),
    }
}

pub(super) fn encode(lines: &[Line]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut bytes, line)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}
