//! Durable read positions in the audit log, for forwarding.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::Path;

use serde::{Deserialize, Serialize};
use vatra_config::state_file::StateFile;

use super::AuditLine;

/// The position of the last line that a reader has processed. The default value is before the oldest line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Name of the file that contains the line.
    file: String,
    /// Offset of the line's first byte.
    offset: u64,
    /// Hash of the line.
    hash: String,
}

/// The contents of a cursor file.
#[derive(Serialize, Deserialize)]
pub struct SavedCursor {
    reader: String,
    cursor: Cursor,
}

impl StateFile for SavedCursor {
    const BYTES_MAX: usize = 4096;

    fn parse(bytes: &[u8]) -> Option<SavedCursor> {
        serde_json::from_slice(bytes).ok()
    }
}

impl Cursor {
    /// Loads the cursor that `reader` saved at `path`. If there is none or it is unreadable, returns the default, which
    /// repeats lines instead of skipping them.
    pub fn load(path: &Path, reader: &str) -> Cursor {
        match SavedCursor::read_or_log(path) {
            Some(saved) if saved.reader == reader => saved.cursor,
            _ => Cursor::default(),
        }
    }

    /// Replaces the file at `path` atomically, unless it is unreadable.
    pub fn save(&self, path: &Path, reader: &str) -> io::Result<()> {
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }

        let saved = SavedCursor {
            reader: reader.to_owned(),
            cursor: self.clone(),
        };
        SavedCursor::replace(path, &serde_json::to_vec(&saved)?)
    }

    /// Returns up to `limit` of the following lines in the audit log of `dir`, each with its own cursor.
    ///
    /// If the cursor's line no longer exists, for example after a power failure, reading restarts at the beginning of
    /// its file, or of the log if that file is gone. Corrupt lines are skipped; they break the chain at the receiver.
    pub fn read_after(&self, dir: &Path, limit: usize) -> io::Result<Vec<(AuditLine, Cursor)>> {
        let files = super::files(dir)?;
        let first = files.iter().position(|path| file_name(path) == self.file);

        let mut lines = Vec::new();
        let mut bytes = Vec::new();
        for path in &files[first.unwrap_or(0)..] {
            let file = file_name(path);
            let mut reader = BufReader::new(File::open(path)?);
            let mut offset = if file == self.file {
                self.seek_past_line(&mut reader)?
            } else {
                0
            };

            while let length @ 1.. = read_line(&mut reader, &mut bytes)? {
                if let Ok(line) = serde_json::from_slice::<AuditLine>(&bytes) {
                    let cursor = Cursor {
                        file: file.clone(),
                        offset,
                        hash: line.hash.clone(),
                    };
                    lines.push((line, cursor));
                }

                if lines.len() == limit {
                    return Ok(lines);
                }

                offset += length;
            }
        }
        Ok(lines)
    }

    /// Moves `reader` past the cursor's line, or to the start of the file if that line is gone. Returns the new offset.
    fn seek_past_line(&self, reader: &mut BufReader<File>) -> io::Result<u64> {
        reader.seek(SeekFrom::Start(self.offset))?;
        let mut bytes = Vec::new();
        let length = read_line(reader, &mut bytes)?;

        match serde_json::from_slice::<AuditLine>(&bytes) {
            Ok(line) if length > 0 && line.hash == self.hash => Ok(self.offset + length),
            _ => {
                reader.rewind()?;
                Ok(0)
            }
        }
    }
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

/// Reads one line into `bytes` and returns its length, or 0 if no complete line is left.
fn read_line(reader: &mut impl BufRead, bytes: &mut Vec<u8>) -> io::Result<u64> {
    bytes.clear();
    let length = reader.read_until(b'\n', bytes)?;
    Ok(if bytes.ends_with(b"\n") {
        length as u64
    } else {
        0
    })
}
