//! The write-ahead log of the inbox: a file with one line of JSON for each request whose drafts have not been stored yet.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use serde::de::DeserializeOwned;

use super::storage::create_directory;

const FILE_NAME: &str = "journal";

pub(super) struct Journal {
    directory: PathBuf,
    /// The size of the file, or `None` after a start or a failed write. Nothing can be appended then.
    bytes: Option<usize>,
}

impl Journal {
    pub(super) fn new(directory: PathBuf) -> Journal {
        Journal {
            directory,
            bytes: None,
        }
    }

    /// Returns the size of the file, or `None` if it must be read and cleared first.
    pub(super) fn bytes(&self) -> Option<usize> {
        self.bytes
    }

    /// Appends `line`, which ends with a line feed, and returns when it is on disk.
    pub(super) fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let bytes = self.bytes.take().expect("the journal has been cleared");
        if bytes == 0 {
            create_directory(&self.directory)?;
        }

        let mut options = File::options();
        options.create(true).append(true).mode(0o600);
        let mut file = options.open(self.directory.join(FILE_NAME))?;
        file.write_all(line)?;
        file.sync_data()?;
        if bytes == 0 {
            File::open(&self.directory)?.sync_all()?;
        }

        self.bytes = Some(bytes + line.len());
        Ok(())
    }

    /// Reads the records, oldest first.
    pub(super) fn read<T: DeserializeOwned>(&self) -> io::Result<Vec<T>> {
        let bytes = match fs::read(self.directory.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            bytes => bytes?,
        };

        // A crash can cut the last line short, or leave a hole in it. Its request was not acknowledged.
        let mut lines = Vec::from_iter(bytes.split_inclusive(|byte| *byte == b'\n'));
        lines.pop_if(|last| !last.ends_with(b"\n") || last.contains(&0));

        let records = lines.into_iter().map(serde_json::from_slice);
        records.collect::<Result<_, _>>().map_err(|_| {
            io::Error::other(format!(
                "{FILE_NAME} is corrupt, or another version wrote it; install that version, or move the file away"
            ))
        })
    }

    /// Deletes the file durably.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.bytes = None;
        match fs::remove_file(self.directory.join(FILE_NAME)) {
            Ok(()) => File::open(&self.directory)?.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        self.bytes = Some(0);
        Ok(())
    }
}
